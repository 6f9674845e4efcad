//! Replicates a custom state machine, a counter, on three nodes: `cargo run --example embedded`.
//!
//! The nodes share this process, but use real TCP connections and files. A deployment calls
//! `Node::start` once per machine.

use std::collections::BTreeMap;
use std::error::Error;
use std::hash::{BuildHasher, BuildHasherDefault, DefaultHasher};
use std::net::{SocketAddr, TcpListener};
use std::sync::Arc;
use std::time::{Duration, Instant};
use std::{io, thread};

use bytes::Bytes;
use raftkv::client::{Stop, Tcp, Transport};
use raftkv::machine::{At, Gate, StateMachine};
use raftkv::node::{Config, Node};
use raftkv::raft::Raft;
use raftkv::wire::client::{Answer, Ask};

const CLUSTER: &str = "counter";

#[derive(Clone, Default, Hash)]
struct Counter {
    total: u64,
    /// Each client's latest sequence number and its reply. This is replicated state, so a new
    /// leader recognises a retry too. A real service would expire old clients.
    sessions: BTreeMap<u64, (u64, u64)>,
}

/// A command is `[client, sequence, amount]`, in JSON.
fn decode(command: &[u8]) -> Result<[u64; 3], String> {
    serde_json::from_slice(command).map_err(|error| error.to_string())
}

impl StateMachine for Counter {
    type Reply = u64;
    type Snapshot = Self;
    type Events = ();

    fn identity(&self) -> String {
        "counter v1".into()
    }

    /// Keeps malformed commands out of the log.
    fn gate(&self) -> Gate {
        Arc::new(|command| decode(command).map(drop))
    }

    /// Runs on every replica, so it must be deterministic.
    fn apply(&mut self, _: At, command: &Bytes) -> u64 {
        let [client, sequence, amount] = decode(command).expect("the gate has checked it");
        let (latest, reply) = self.sessions.entry(client).or_default();
        if sequence > *latest {
            self.total = self.total.saturating_add(amount);
            (*latest, *reply) = (sequence, self.total);
        }
        *reply
    }

    fn query(&self, _: u64, _: &Bytes) -> u64 {
        self.total
    }

    fn encode_reply(reply: &u64, out: &mut Vec<u8>) {
        out.extend(reply.to_le_bytes());
    }

    /// Commands wait for this copy. A large state needs a persistent map, such as `imbl::OrdMap`.
    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn write_snapshot(state: &Self, out: &mut dyn io::Write) -> io::Result<()> {
        Ok(serde_json::to_writer(out, &(state.total, &state.sessions))?)
    }

    fn restore(&self, input: &mut dyn io::Read) -> io::Result<Self> {
        let (total, sessions) = serde_json::from_reader(input)?;
        Ok(Self { total, sessions })
    }

    fn digest(&self) -> u64 {
        BuildHasherDefault::<DefaultHasher>::new().hash_one(self)
    }

    fn events(&self) {}

    fn gauges(&self) -> Vec<(&'static str, u64)> {
        vec![("total", self.total)]
    }
}

struct Client {
    tcp: Tcp,
    servers: Vec<String>,
    /// The position in `servers` of the node that answered last.
    leader: usize,
}

impl Client {
    /// Tries the servers in turn. A failed attempt may have been applied, so every retry sends the
    /// same sequence number.
    fn call(&mut self, request: &Ask) -> Result<u64, Box<dyn Error>> {
        let deadline = Instant::now() + Duration::from_secs(60);
        while Instant::now() < deadline {
            let (server, timeout) = (&self.servers[self.leader], Duration::from_secs(2));
            let response = self.tcp.call(server, request, 0, timeout, &Stop::never());
            match response.map(|response| response.answer) {
                Ok(Answer::Reply(reply)) => return Ok(u64::from_le_bytes(reply[..].try_into()?)),
                Ok(Answer::Invalid(why)) => return Err(why.into()),
                _ => self.leader = (self.leader + 1) % self.servers.len(),
            }
            thread::sleep(Duration::from_millis(20));
        }
        Err("no leader answered; the outcome is unknown".into())
    }
}

/// Runs one node at each address, and returns the final total.
pub(crate) fn run(addresses: &[SocketAddr]) -> Result<u64, Box<dyn Error>> {
    let data = tempfile::tempdir()?;
    let servers: Vec<String> = addresses.iter().map(ToString::to_string).collect();
    let members: BTreeMap<u64, String> = (1..).zip(servers.clone()).collect();
    let mut nodes = Vec::new();
    for &id in members.keys() {
        let mut config = Config::new(id, members.clone(), data.path().join(id.to_string()));
        config.cluster = CLUSTER.into();
        nodes.push(Node::start(config, Counter::default())?);
    }
    // A new cluster tolerates a failure only once every node's data directory is in the log.
    let is_bootstrapped = |raft: &Raft| {
        let logged = raft.configuration();
        let mut voters = logged.configuration.voters();
        logged.index <= raft.commit()
            && !logged.configuration.is_joint()
            && voters.all(|voter| voter.folder.is_some())
    };
    if !nodes
        .iter()
        .all(|node| node.wait_until(Duration::from_secs(60), is_bootstrapped))
    {
        return Err("the cluster did not start".into());
    }

    let mut client = Client {
        tcp: Tcp::new(CLUSTER),
        servers,
        leader: 0,
    };
    // Client 1 numbers its commands from 1, and sends one at a time.
    let add = |sequence: u64, amount: u64| Ask::Submit(format!("[1,{sequence},{amount}]").into());
    println!("add 5: {}", client.call(&add(1, 5))?);

    // No leadership transfer takes place, so the others see a crash.
    nodes[client.leader].shutdown();
    println!("stopped the leader, node {}", client.leader + 1);

    println!("retry add 5: {} (applied once)", client.call(&add(1, 5))?);
    println!("add 2: {}", client.call(&add(2, 2))?);
    let total = client.call(&Ask::Query(Bytes::new()))?;
    println!("read from node {}: {total}", client.leader + 1);
    Ok(total)
}

fn main() -> Result<(), Box<dyn Error>> {
    // Port 0 has the system pick free ports.
    let listeners = [(); 3].map(|()| TcpListener::bind("127.0.0.1:0"));
    let addresses = listeners.into_iter().map(|listener| listener?.local_addr());
    run(&addresses.collect::<io::Result<Vec<_>>>()?).map(drop)
}
