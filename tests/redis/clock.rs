//! The cluster's clock, while the wall clocks of the nodes differ.

use std::io;
use std::net::SocketAddr;
use std::path::Path;
use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::{Instant, SystemTime};

use raftkv::kv::{Kv, Limits, Maintenance, Reply};
use raftkv::machine::{At, StateMachine};
use raftkv::node::{Config, Handle, Node};
use raftkv::storage::{Disk, DiskFile, SimDisk};
use raftkv::testkit::{RedisNode, RedisRequest, free_addresses};

use crate::common::resp::{Client, PATIENCE};

const HOUR: i64 = 3_600_000;
/// How far a time may be off on a busy machine. Every skew here is much larger.
const SLACK: i64 = 60_000;

/// The time of a correct node. It is a day ahead, so that it differs from the time in requests.
fn now_ms() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().unwrap().as_millis() as i64 + 24 * HOUR
}

/// A node reads its wall clock from its disk.
struct Skewed(SimDisk, Arc<AtomicI64>);

impl Disk for Skewed {
    fn folder(&self) -> &Path {
        self.0.folder()
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.0.list()
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        self.0.create(name)
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        self.0.open(name)
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.0.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.0.remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.0.sync_dir()
    }

    fn unique_id(&self) -> u64 {
        self.0.unique_id()
    }

    fn now_ms(&self) -> u64 {
        (now_ms() + self.1.load(Ordering::SeqCst)) as u64
    }
}

struct Cluster {
    nodes: Vec<Handle<Kv>>,
    skews: [Arc<AtomicI64>; 3],
}

impl Cluster {
    fn start(skews: [i64; 3]) -> Self {
        let (skews, addresses) = (
            skews.map(|it| Arc::new(it.into())),
            free_addresses(3).unwrap(),
        );
        let start = |(id, skew): (u64, &Arc<AtomicI64>)| {
            let members = (1..).zip(addresses.iter().map(SocketAddr::to_string));
            let mut config = Config::new(id, members, "unused");
            config.hosts = vec![raftkv::redis::host];
            let disk = Arc::new(Skewed(SimDisk::new(id), skew.clone()));
            Node::start_with(config, Kv::new(Limits::default()), |_| Ok(disk)).unwrap()
        };
        let nodes: Vec<_> = (1..).zip(&skews).map(start).collect();
        let has_clock = |kv: &Kv| kv.resources().unwrap().unix_offset_ms.is_some();
        until("no clock", || {
            nodes.iter().all(|it| it.with_machine(has_clock))
        });
        Self { nodes, skews }
    }

    fn client(&self, place: usize) -> Client {
        Client::connect(self.nodes[place].address().unwrap())
    }

    fn make_leader(&self, place: usize) {
        let transfer = format!("RAFT TRANSFER {}", place + 1);
        until("the leader does not change", || {
            let mut clients = (0..3).map(|place| self.client(place));
            let leader = clients.position(|mut it| it.ask("ROLE").contains("master"));
            if let Some(leader) = leader.filter(|leader| *leader != place) {
                self.client(leader).ask(&transfer);
            }
            leader == Some(place)
        });
    }
}

fn until(failure: &str, mut holds: impl FnMut() -> bool) {
    let deadline = Instant::now() + PATIENCE;
    while !holds() {
        assert!(Instant::now() < deadline, "{failure}");
        std::thread::park_timeout(PATIENCE / 2000);
    }
}

/// The numbers in a reply, with the two parts of a stream id as two.
fn numbers(reply: &str) -> Vec<i64> {
    assert!(!reply.starts_with('-'), "{reply}");
    let words = reply.split(['\r', '\n', ':', '-']);
    words.filter_map(|word| word.parse().ok()).collect()
}

fn time_us(reply: &str) -> i64 {
    let parts = numbers(reply);
    parts[0] * 1_000_000 + parts[1]
}

#[test]
fn one_wrong_clock_changes_no_time_even_at_the_leader() {
    let cluster = Cluster::start([HOUR, 0, -HOUR]);
    let mut last = 0;
    for leader in [0, 2, 1] {
        cluster.make_leader(leader);
        for mut client in (0..3).map(|place| cluster.client(place)) {
            let scripted =
                cfg!(feature = "lua").then(|| client.eval("return redis.call('TIME')", "0"));
            for time in scripted
                .iter()
                .chain([&client.ask("TIME")])
                .map(|it| time_us(it))
            {
                assert!(
                    (time / 1000 - now_ms()).abs() < SLACK,
                    "TIME is not the majority's"
                );
                assert!(time >= last, "the time goes back");
                last = time;
            }
            let id = numbers(&client.ask("XADD stream * f v"))[0];
            assert!((id - now_ms()).abs() < SLACK, "stream id {id}");
            client.ask(&format!("SET lock x PXAT {}", now_ms() + HOUR / 2));
            let left = numbers(&client.ask("PTTL lock"))[0];
            assert!((left - HOUR / 2).abs() < SLACK, "TTL {left}");
        }
    }
    let skew = || cluster.nodes[1].status().gauge("clock_skew_ms").unwrap() as i64;
    until("no skew is reported", || (skew() - HOUR).abs() < SLACK);
}

#[test]
fn the_clock_follows_a_majority_forward_and_back() {
    let cluster = Cluster::start([0; 3]);
    let mut client = cluster.client(2);
    client.ask("SET key x EX 600");
    for skew in [HOUR, 0] {
        for clock in &cluster.skews[..2] {
            clock.store(skew, Ordering::SeqCst);
        }
        until("the clock does not follow the majority", || {
            (time_us(&client.ask("TIME")) / 1000 - now_ms() - skew).abs() < SLACK
        });
        assert_eq!(client.ask("EXISTS key"), ":1\r\n");
    }
}

#[test]
fn absolute_times_are_exact_and_the_clock_is_replicated() {
    let mut kv = RedisNode::new(Limits::default()).unwrap().store().clone();
    let apply = |kv: &mut Kv, time_ms, command: &bytes::Bytes| {
        let index = kv.last().index + 1;
        kv.apply(At { index, time_ms }, command)
    };
    let ask = |kv: &Kv, now_ms, words: &[&str]| {
        let query = RedisRequest::new(0, words).unwrap().query().unwrap();
        let reply = RedisRequest::reply(&kv.query(now_ms, &query)).unwrap();
        String::from_utf8(reply).unwrap()
    };
    apply(&mut kv, 0, &Kv::set_unix_clock(5_000_000, false).unwrap());
    apply(&mut kv, 0, &Kv::set_unix_clock(4_000_000, false).unwrap());
    let forged = Maintenance::Clock {
        offset_ms: 0,
        may_go_back: true,
    };
    assert!(matches!(
        apply(&mut kv, 0, &forged.to_bytes()),
        Reply::Denied(_)
    ));
    apply(&mut kv, 0, &raftkv::kv::Command::OpenSession.to_bytes());
    let session = kv.revision();
    let set = RedisRequest::new(0, &["SET", "key", "x", "PXAT", "5012345"]).unwrap();
    for seq in 1..=2 {
        apply(&mut kv, 7, &set.command(session, seq));
    }
    let mut bytes = Vec::new();
    Kv::write_snapshot(&kv.snapshot(), &mut bytes).unwrap();
    let restored = kv.restore(&mut &bytes[..]).unwrap();
    assert_eq!(restored.digest(), kv.digest());
    assert_eq!(time_us(&ask(&restored, 7, &["clock"])), 5_000_007_002);
    assert_eq!(ask(&restored, 345, &["PTTL", "key"]), ":12000\r\n");
    assert_eq!(ask(&restored, 999, &["PEXPIRETIME", "key"]), ":5012345\r\n");
}
