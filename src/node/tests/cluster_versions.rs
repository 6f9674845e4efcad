//! Clusters of two releases and the minimum cluster version, on nodes with threads.

use std::io;
use std::net::TcpListener;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;

use bytes::Bytes;

use super::PATIENCE;
use super::disk::WatchedDisk;
use super::handshakes::{Raw, peer_hello};
use crate::kv::{Command, Kv, Limits, Query, Reply, Watch};
use crate::machine::{At, Gate, StateMachine};
use crate::node::replica::output::End;
use crate::node::{Config, Node, Outcome};
use crate::raft::{Envelope, MemberRole, Message, NodeId, Payload, Raft};
use crate::testkit::{Cluster, RedisRequest, address};
use crate::wire::client::{Answer, Ask, UnknownCause};
use crate::wire::codec;
use crate::wire::handshake::{Caller, PeerHello, PeerWelcome, Standing, Welcome};
use crate::wire::members::ChangeRequest;

/// Adds numbers. The first version knows `add`, the second one also `double`, and `second`, which
/// allows it.
#[derive(Clone)]
struct Sum {
    newest: u32,
    cluster_version: u32,
    sum: u64,
}

impl StateMachine for Sum {
    type Reply = u64;
    type Snapshot = (u32, u64);
    type Events = ();

    fn newest_level(&self) -> u32 {
        self.newest
    }

    fn level(&self) -> u32 {
        self.cluster_version
    }

    fn level_of(command: &[u8]) -> u32 {
        match command {
            b"add" => 1,
            _ => 2,
        }
    }

    fn raise(cluster_version: u32) -> Option<Bytes> {
        (cluster_version == 2).then(|| "second".into())
    }

    fn identity(&self) -> String {
        "a sum".into()
    }

    fn gate(&self) -> Gate {
        let newest = self.newest;
        Arc::new(move |command| {
            if Self::level_of(command) <= newest { Ok(()) } else { Err("no such command".into()) }
        })
    }

    fn apply(&mut self, _: At, command: &Bytes) -> u64 {
        match &command[..] {
            b"add" => self.sum += 1,
            b"double" => self.sum *= 2,
            _ => self.cluster_version = 2,
        }
        self.sum
    }

    fn query(&self, _: u64, _: &Bytes) -> u64 {
        self.sum
    }

    fn encode_reply(reply: &u64, out: &mut Vec<u8>) {
        out.extend(reply.to_le_bytes());
    }

    fn snapshot(&self) -> (u32, u64) {
        (self.cluster_version, self.sum)
    }

    fn events(&self) {}

    fn write_snapshot(
        (cluster_version, sum): &(u32, u64),
        out: &mut dyn io::Write,
    ) -> io::Result<()> {
        out.write_all(&cluster_version.to_le_bytes())?;
        out.write_all(&sum.to_le_bytes())
    }

    fn restore(&self, input: &mut dyn io::Read) -> io::Result<Self> {
        let (mut cluster_version, mut sum) = ([0; 4], [0; 8]);
        input.read_exact(&mut cluster_version)?;
        input.read_exact(&mut sum)?;
        Ok(Self {
            newest: self.newest,
            cluster_version: u32::from_le_bytes(cluster_version),
            sum: u64::from_le_bytes(sum),
        })
    }

    fn digest(&self) -> u64 {
        self.sum
    }

    fn gauges(&self) -> Vec<(&'static str, u64)> {
        Vec::new()
    }
}

/// Submits a command to the leader, retrying transient refusals.
fn submit(cluster: &Cluster<Sum>, command: &'static str) -> Answer {
    cluster.wait_for("an answer of the leader", |cluster| {
        let ask = Ask::Submit(command.into());
        let answer = cluster.node(cluster.leader()?).ask(&ask, PATIENCE);
        let is_for_now = matches!(answer, Answer::Busy | Answer::NotLeader(_) | Answer::Unknown(_));
        (!is_for_now).then_some(answer)
    })
}

fn sum(sum: u64) -> Answer {
    Answer::Reply(sum.to_le_bytes().to_vec().into())
}

fn lead(cluster: &Cluster<Sum>, id: NodeId) {
    cluster.wait_for("this node to lead", |cluster| {
        let leader = cluster.leader()?;
        cluster.node(leader).ask(&Ask::Transfer(Some(id)), PATIENCE);
        (leader == id).then_some(())
    });
}

#[test]
fn new_commands_wait_for_the_last_upgrade_and_older_nodes_are_then_refused() {
    let newest = Arc::new(AtomicU32::new(1));
    let version = newest.clone();
    let cluster = Cluster::start(3, move || Sum {
        newest: version.load(Ordering::SeqCst),
        cluster_version: 1,
        sum: 0,
    });
    assert_eq!(submit(&cluster, "add"), sum(1));
    newest.store(2, Ordering::SeqCst);
    for id in [1, 2] {
        cluster.crash(id);
        cluster.restart(id);
    }
    lead(&cluster, 1);
    let Answer::Invalid(why) = submit(&cluster, "double") else {
        panic!("node 3 could not execute it");
    };
    let says = "not before all nodes run a version that can execute this command: node 3 ";
    assert!(why.starts_with(says), "{why}");
    assert_eq!(submit(&cluster, "add"), sum(2));

    cluster.crash(3);
    cluster.restart(3);
    cluster.wait_for("the cluster version to be raised", |cluster| {
        let cluster_version = |id| cluster.node(id).status().cluster_version;
        cluster.ids().all(|id| cluster_version(id) == 2).then_some(())
    });
    assert_eq!(submit(&cluster, "double"), sum(4));

    newest.store(1, Ordering::SeqCst);
    cluster.add(4, MemberRole::Joining);
    let change = ChangeRequest::Add { id: 4, address: address(4), role: MemberRole::Joining };
    let why = cluster.wait_for("the older node to be refused", |cluster| {
        let (change, force) = (change.clone(), false);
        match cluster.node(cluster.leader()?).ask(&Ask::Change { change, force }, PATIENCE) {
            Answer::Invalid(message) => Some(message),
            _ => None,
        }
    });
    assert!(why.contains("node 4 runs an older version than this"), "{why}");
}

/// A new cluster of stores whose leader cannot commit a command, such as its raise.
fn stores_before_the_raise() -> Cluster {
    loop {
        let cluster = Cluster::of_stores(3);
        cluster.network().set_filter(|envelope| match &envelope.message {
            Message::Append { entries, .. } => {
                !entries.iter().any(|entry| matches!(entry.payload, Payload::Command(_)))
            }
            _ => true,
        });
        // On a busy machine, the first election can precede the filter.
        if cluster.ids().all(|id| cluster.node(id).with_raft(Raft::term) == 0) {
            return cluster;
        }
    }
}

#[test]
fn a_store_serves_no_data_below_the_minimum_version() {
    const BRIEF: Duration = Duration::from_millis(50);
    let cluster = stores_before_the_raise();
    let leader = cluster.node(cluster.wait_for_leader());
    let revision = Kv::revision_query().unwrap();
    let (get, open) = (Query::Get { key: "k".into() }.to_bytes(), Command::OpenSession.to_bytes());
    let watch = codec::to_bytes(&Watch::prefix("", 0));

    assert!(matches!(leader.query(revision, PATIENCE), Outcome::Reply(_)), "logins must work");
    let read = leader.query(get.clone(), BRIEF);
    assert_eq!(read, Outcome::Ended(End::Unknown(UnknownCause::Timeout)));
    assert_eq!(leader.start(open.clone(), BRIEF).err(), Some(Outcome::Ended(End::Busy)));
    for node in cluster.ids().map(|id| cluster.node(id)) {
        let watched = node.watch(watch.clone(), BRIEF);
        assert!(matches!(watched, Outcome::Ended(_)), "a watch is served: {watched:?}");
    }

    std::thread::scope(|scope| {
        let written = scope.spawn(|| leader.start(open, PATIENCE).map(|open| open.wait(PATIENCE)));
        let read = scope.spawn(|| leader.query(get, PATIENCE));
        cluster.network().clear_filter();
        assert!(matches!(written.join().unwrap(), Ok(Outcome::Reply(Reply::Opened(_)))));
        assert_eq!(read.join().unwrap(), Outcome::Reply(Reply::Value(None)));
    });
}

#[test]
fn a_new_cluster_serves_redis_reads_if_a_founder_dies_just_before_the_raise() {
    let cluster = stores_before_the_raise();
    let founder = cluster.wait_for_leader();
    assert!(cluster.node(founder).wait_until_bootstrapped(PATIENCE));
    cluster.crash(founder);
    assert!(
        cluster
            .ids()
            .filter_map(|id| cluster.node_if_up(id))
            .all(|up| up.status().cluster_version == 1)
    );
    cluster.network().clear_filter();

    let request = RedisRequest::new(0, &["LLEN", "jobs"]).unwrap();
    let reply = cluster.wait_for("a Redis read", |cluster| {
        match cluster.node(cluster.leader()?).query(request.query().unwrap(), PATIENCE) {
            Outcome::Reply(reply) => Some(reply),
            _ => None,
        }
    });
    assert!(matches!(reply, Reply::Value(Some(_))), "{reply:?}");
}

#[test]
fn a_peer_below_the_minimum_version_is_ignored_until_it_is_upgraded() {
    let old = TcpListener::bind("127.0.0.1:0").unwrap();
    let members = [(1, 1), (2, old.local_addr().unwrap().port()), (3, 3)];
    let members = members.map(|(id, port)| (id, format!("127.0.0.1:{port}")));
    let config = Config { listen: Some("127.0.0.1:0".into()), ..Config::new(1, members, "memory") };
    let store = Kv::new(Limits::default());
    let machine = store.identity();
    let node = Node::serve(config, store, &WatchedDisk::new().disk()).unwrap();

    let welcome = |cluster_version| {
        let mut link = Raw::on(old.accept().unwrap().0);
        link.called();
        link.send(&Welcome::Peer(PeerWelcome {
            cluster: "raftkv".into(),
            id: 2,
            machine: machine.clone(),
            max_version: cluster_version,
            dir: 2,
            lineage: 0,
            is_blank: false,
            standing: Standing::Witness,
        }));
        link
    };
    // Returns once the node has read the heartbeat.
    let heartbeat = |from: NodeId, term| {
        let hello = PeerHello { machine: machine.clone(), ..peer_hello(from, from.into()) };
        let mut link = Raw::open(&node, Caller::Peer(hello));
        let to_dir = Some(node.with_raft(|raft| raft.member().dir));
        let message = Message::Heartbeat { round: 0, commit: 0, time_ms: 0, matched_by_all: 0 };
        let envelope = Envelope { from, from_dir: from.into(), to: 1, to_dir, term, message };
        link.send(&envelope);
        link.send(&Envelope { to: 9, ..envelope });
        link.await_end();
    };

    welcome(8).await_end();
    heartbeat(2, 7);
    heartbeat(3, 5);
    assert!(node.wait_until(PATIENCE, |raft| raft.term() > 0));
    assert_eq!(node.with_raft(Raft::term), 5, "the old peer was heard");

    let mut link = welcome(9);
    link.send(&"a surplus, which the node reads after the welcome");
    link.await_end();
    heartbeat(2, 7);
    assert!(node.wait_until(PATIENCE, |raft| raft.term() == 7));
}
