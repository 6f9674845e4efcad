//! A cluster whose nodes run two versions of a state machine, on nodes with threads.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicU32, Ordering};

use bytes::Bytes;

use super::PATIENCE;
use crate::machine::{At, Gate, StateMachine};
use crate::raft::{MemberRole, NodeId};
use crate::testkit::{Cluster, address};
use crate::wire::client::{Answer, Ask};
use crate::wire::members::ChangeRequest;

/// Adds numbers. The first version knows `add`, the second one also `double`, and `second`, which
/// allows it.
#[derive(Clone)]
struct Sum {
    newest: u32,
    level: u32,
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
        self.level
    }

    fn level_of(command: &[u8]) -> u32 {
        match command {
            b"add" => 1,
            _ => 2,
        }
    }

    fn raise(level: u32) -> Option<Bytes> {
        (level == 2).then(|| "second".into())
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
            _ => self.level = 2,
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
        (self.level, self.sum)
    }

    fn events(&self) {}

    fn write_snapshot((level, sum): &(u32, u64), out: &mut dyn io::Write) -> io::Result<()> {
        out.write_all(&level.to_le_bytes())?;
        out.write_all(&sum.to_le_bytes())
    }

    fn restore(&self, input: &mut dyn io::Read) -> io::Result<Self> {
        let (mut level, mut sum) = ([0; 4], [0; 8]);
        input.read_exact(&mut level)?;
        input.read_exact(&mut sum)?;
        Ok(Self {
            newest: self.newest,
            level: u32::from_le_bytes(level),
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
    let cluster =
        Cluster::start(3, move || Sum { newest: version.load(Ordering::SeqCst), level: 1, sum: 0 });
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
    cluster.wait_for("the level to be raised", |cluster| {
        let level = |id| cluster.node(id).status().level;
        cluster.ids().all(|id| level(id) == 2).then_some(())
    });
    assert_eq!(submit(&cluster, "double"), sum(4));

    newest.store(1, Ordering::SeqCst);
    cluster.add(4, MemberRole::Joining);
    let change = ChangeRequest::Add { id: 4, address: address(4), role: MemberRole::Joining };
    let why = cluster.wait_for("the older node to be refused", |cluster| {
        let (change, force) = (change.clone(), false);
        match cluster.node(cluster.leader()?).ask(&Ask::Change { change, force }, PATIENCE) {
            Answer::Invalid(sentence) => Some(sentence),
            _ => None,
        }
    });
    assert!(why.contains("node 4 runs an older version than this"), "{why}");
}
