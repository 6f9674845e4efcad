//! One client's expensive requests beside the requests of others.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use raftkv::kv::{Kv, Limits};
use raftkv::testkit::store::with_redis_hook;
use serde_json::json;

use crate::common::native::clerk_at;
use crate::common::resp::{Client, strings};
use crate::common::{Nodes, PATIENCE, gateway, wait_until};

/// Keeps a Redis request that contains the word `paused` running until the test resumes it.
struct Pause {
    /// How many nodes run the request.
    reached: AtomicUsize,
    is_over: AtomicBool,
}

impl Pause {
    const fn new() -> Self {
        Self {
            reached: AtomicUsize::new(0),
            is_over: AtomicBool::new(false),
        }
    }

    fn hook(&self, request: &[u8]) {
        if request.windows(6).any(|it| it == b"paused") {
            self.reached.fetch_add(1, Ordering::SeqCst);
            wait_until("not resumed", || self.is_over.load(Ordering::SeqCst));
        }
    }

    /// Waits for the request, and resumes it once `work` has returned.
    fn during(&self, work: impl FnOnce()) {
        self.during_all(1, work);
    }

    /// As [`during`](Self::during), once so many nodes run the request.
    fn during_all(&self, nodes: usize, work: impl FnOnce()) {
        let is_reached = || self.reached.load(Ordering::SeqCst) >= nodes;
        wait_until("the request has not begun", is_reached);
        work();
        self.is_over.store(true, Ordering::SeqCst);
    }
}

fn node_with(hook: fn(&[u8])) -> Nodes {
    Nodes::of_store(|| with_redis_hook(Kv::new(Limits::default()), hook))
}

/// Grants a lease. The result renews it with the native protocol and with etcd's.
fn renewals(nodes: &Nodes) -> impl FnOnce() {
    let at = nodes.address(0);
    let clerk = clerk_at(vec![at.to_string()], PATIENCE);
    let lease = clerk.grant(Duration::from_secs(600)).unwrap();
    move || {
        clerk.renew(lease).unwrap();
        let request = json!({"ID": lease.to_string()});
        let mut stream = gateway::Client::connect(at, "");
        assert_eq!(stream.stream("lease/keepalive", &request.to_string()), 200);
        let reply = stream.chunk().unwrap();
        assert_eq!(reply["result"]["TTL"], "600", "{reply}");
    }
}

/// Fills the sorted set `large`, and returns a command that takes long to read it.
fn expensive_read(client: &mut Client) -> &'static str {
    for first in (0..20_000).step_by(5000) {
        let members = (first..first + 5000).map(|member| format!(" {member} {member}"));
        client.ask(&format!("ZADD large{}", members.collect::<String>()));
    }
    "ZINTERCARD 2 large large"
}

#[test]
fn an_expensive_read_at_any_node_sees_the_writes_before_it() {
    let nodes = Nodes::steady(3);
    let mut writer = nodes.client(nodes.leader());
    let read = expensive_read(&mut writer);
    for (place, added) in (0..3).cycle().zip(1..=9) {
        writer.ask(&format!("ZADD large 0 new{added}"));
        let mut reader = nodes.client(place);
        reader.write(format!("ZCARD large\r\n{read}\r\nSET k {added}\r\n{read}\r\n").as_bytes());
        let count = format!(":{}\r\n", 20_000 + added);
        let replies = [(); 4].map(|()| reader.answer());
        assert_eq!(replies, [&count, &count, "+OK\r\n", &count]);
    }
    let members = strings(&nodes.client(0).ask("ZRANGE large 0 -1"));
    assert_eq!(members.len(), 20_009);
}

#[test]
fn an_expensive_read_holds_no_lock_that_a_write_needs() {
    static PAUSE: Pause = Pause::new();
    let nodes = node_with(|request| PAUSE.hook(request));
    let (mut reader, mut writer) = (nodes.client(0), nodes.client(0));
    let read = expensive_read(&mut writer);
    reader.write(format!("MULTI\r\nGET paused\r\n{read}\r\n").as_bytes());
    (0..3).for_each(|_| drop(reader.answer()));
    reader.send("EXEC");
    PAUSE.during(|| assert_eq!(writer.ask("SET k v"), "+OK\r\n"));
    assert_eq!(reader.answer(), "*2\r\n$-1\r\n:20000\r\n");
}

#[test]
#[cfg(feature = "lua")]
fn leases_are_renewed_while_a_script_runs() {
    static PAUSE: Pause = Pause::new();
    let nodes = node_with(|request| PAUSE.hook(request));
    let (mut slow, renew) = (nodes.client(0), renewals(&nodes));
    slow.send("EVAL return(redis.call(ARGV[1],KEYS[1])) 1 paused INCR");
    PAUSE.during(renew);
    assert_eq!(slow.answer(), ":1\r\n");
}

#[test]
fn leases_are_renewed_while_a_transaction_runs() {
    static PAUSE: Pause = Pause::new();
    let nodes = node_with(|request| PAUSE.hook(request));
    let (mut slow, renew) = (nodes.client(0), renewals(&nodes));
    slow.write(b"MULTI\r\nINCR paused\r\nZINTERCARD 2 a b\r\n");
    (0..3).for_each(|_| drop(slow.answer()));
    slow.send("EXEC");
    PAUSE.during(renew);
    assert_eq!(slow.answer(), "*2\r\n:1\r\n:0\r\n");
}

#[test]
fn a_node_that_is_elected_during_a_transaction_renews_leases() {
    static PAUSE: Pause = Pause::new();
    let store = || with_redis_hook(Kv::new(Limits::default()), |request| PAUSE.hook(request));
    let nodes = Nodes::steady_of_store(3, store);
    let (mut slow, renew) = (nodes.client(0), renewals(&nodes));
    slow.write(b"MULTI\r\nINCR paused\r\nZINTERCARD 2 a b\r\n");
    (0..3).for_each(|_| drop(slow.answer()));
    slow.send("EXEC");
    PAUSE.during_all(3, || {
        let former = nodes.leader();
        wait_until("no other node leads", || {
            nodes.nodes[former].resign(PATIENCE) && nodes.leader() != former
        });
        renew();
    });
    assert_eq!(slow.answer(), "*2\r\n:1\r\n:0\r\n");
}
