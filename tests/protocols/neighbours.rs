//! One client's expensive requests beside the requests of others.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::Duration;

use raftkv::client::{Clerk, Options};
use raftkv::kv::{Command, Kv, Limits, Op, Reply, Step, Transaction};
use raftkv::raft::{Payload, Raft};
use raftkv::testkit::store::with_redis_hook;
use raftkv::users::Change;
use raftkv::wire::client::{Answer, Ask, Response};
use raftkv::wire::handshake::Login;
use serde_json::json;

use crate::common::native::{Raw, clerk_at};
use crate::common::resp::{Client, strings};
use crate::common::{Nodes, PATIENCE, add_users, gateway, grpc, wait_for, wait_until};

/// Keeps a Redis request that contains the word `paused` running until the test resumes it.
struct Pause {
    /// How many nodes run the request.
    reached: AtomicUsize,
    is_over: AtomicBool,
}

impl Pause {
    const fn new() -> Self {
        Self { reached: AtomicUsize::new(0), is_over: AtomicBool::new(false) }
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

#[test]
fn a_renewal_whose_early_reply_was_lost_is_answered_again_by_any_leader() {
    static PAUSE: Pause = Pause::new();
    let store = || with_redis_hook(Kv::new(Limits::default()), |request| PAUSE.hook(request));
    let nodes = Nodes::steady_of_store(3, store);
    let submit = |command: &Command| {
        wait_for(|| {
            let mut raw = Raw::open(nodes.address(nodes.leader()));
            raw.send(Ask::Submit(command.to_bytes()));
            match raw.receive::<Response>().answer {
                Answer::Reply(reply) => Ok(Reply::decode(&reply).unwrap()),
                other => Err(format!("no reply: {other:?}")),
            }
        })
    };
    let clerk = clerk_at(vec![nodes.address(0).to_string()], PATIENCE);
    let lease = clerk.grant(Duration::from_secs(600)).unwrap();
    let Reply::Opened(session) = submit(&Command::OpenSession) else {
        panic!("no session");
    };
    let renewal = Command::Execute {
        session,
        seq: 1,
        lowest_unanswered: 1,
        op: Op::Transact(Transaction {
            then: vec![Step::Renew { lease }],
            ..Transaction::default()
        }),
    };
    let mut slow = nodes.client(0);
    slow.write(b"MULTI\r\nINCR paused\r\nZINTERCARD 2 a b\r\n");
    (0..3).for_each(|_| drop(slow.answer()));
    slow.send("EXEC");
    PAUSE.during_all(3, || {
        let first = submit(&renewal);
        assert!(matches!(first, Reply::Transacted(_)), "{first:?}");
        // A retry finds an entry only after the leader has had the entry for a few ticks.
        let retry_later = || {
            let leader = &nodes.nodes[nodes.leader()];
            let until = leader.ticks() + 20;
            wait_until("no ticks", || leader.ticks() > until);
            assert_eq!(submit(&renewal), first);
        };
        retry_later();
        let former = nodes.leader();
        wait_until("no other node leads", || {
            nodes.nodes[former].resign(PATIENCE) && nodes.leader() != former
        });
        retry_later();
    });
    assert_eq!(slow.answer(), "*2\r\n:1\r\n:0\r\n");
}

/// Whether a committed command that is not applied yet contains this word.
fn has_committed(raft: &Raft, word: &[u8]) -> bool {
    let has_word = |command: &[u8]| command.windows(word.len()).any(|it| it == word);
    let mut entries = (raft.applied_index() + 1..=raft.commit()).filter_map(|it| raft.entry(it));
    entries.any(|it| matches!(&it.payload, Payload::Command(command) if has_word(command)))
}

fn clerk_of_ann(at: SocketAddr) -> Clerk {
    let login = Login { user: "ann".into(), password: "ann's".into() };
    let options = Options { login: Some(login), deadline: PATIENCE, ..Options::default() };
    Clerk::with_options([at.to_string()], options).unwrap()
}

fn token_of(name: &str, at: SocketAddr) -> String {
    let login = json!({"name": name, "password": format!("{name}'s")});
    let (status, reply) = gateway::Client::connect(at, "").call("auth/authenticate", login);
    assert_eq!(status, 200, "{reply}");
    reply["token"].as_str().unwrap().into()
}

/// Logs in at each of three nodes, and renews ann's lease on new connections of each protocol.
fn renew_everywhere(nodes: &Nodes, lease: u64) {
    assert!(lease < 128, "the id must fit into one byte of protobuf");
    for place in 0..3 {
        let at = nodes.address(place);
        clerk_of_ann(at).renew(lease).unwrap();
        // The issuing node may have to log its key first.
        let token = token_of("ann", nodes.address((place + 1) % 3));
        let mut stream = gateway::Client::connect(at, &token);
        let request = json!({"ID": lease.to_string()}).to_string();
        assert_eq!(stream.stream("lease/keepalive", &request), 200);
        assert_eq!(stream.chunk().unwrap()["result"]["TTL"], "120");
        let mut client = grpc::Client::connect(at, &token);
        let reply = client.call("Lease/LeaseKeepAlive", &[8, lease as u8]);
        assert_eq!(reply.unwrap().last(), Some(&120));
    }
}

#[test]
#[cfg(feature = "lua")]
fn a_user_logs_in_and_renews_at_any_node_while_a_script_runs() {
    static PAUSE: Pause = Pause::new();
    let store = || with_redis_hook(Kv::new(Limits::default()), |request| PAUSE.hook(request));
    let nodes = Nodes::steady_of_store(3, store);
    add_users(nodes.address(0));
    let lease = clerk_of_ann(nodes.address(0)).grant(Duration::from_secs(120));
    let mut slow = nodes.client(0);
    slow.call(&["AUTH", "admin", "admin's"]);
    slow.send("EVAL return(redis.call(ARGV[1],KEYS[1])) 1 paused INCR");
    PAUSE.during(|| renew_everywhere(&nodes, lease.unwrap()));
    assert_eq!(slow.answer(), ":1\r\n");
}

#[test]
fn during_a_transaction_a_user_logs_in_and_renews_at_any_node_but_a_replaced_password_fails() {
    static PAUSE: Pause = Pause::new();
    let store = || with_redis_hook(Kv::new(Limits::default()), |request| PAUSE.hook(request));
    let nodes = Nodes::steady_of_store(3, store);
    let admin = add_users(nodes.address(0));
    let lease = clerk_of_ann(nodes.address(0)).grant(Duration::from_secs(120));
    let token = token_of("eve", nodes.address(0));
    let mut outdated = Vec::new();
    let mut slow = nodes.client(0);
    slow.call(&["AUTH", "admin", "admin's"]);
    slow.write(b"MULTI\r\nINCR paused\r\nZINTERCARD 2 a b\r\n");
    (0..3).for_each(|_| drop(slow.answer()));
    slow.send("EXEC");
    let change =
        Op::ChangeUsers(Change::Password { name: "eve".into(), password: "replaced".into() });
    std::thread::scope(|scope| {
        PAUSE.during_all(3, || {
            scope.spawn(move || assert_eq!(admin.execute(change), Ok(Reply::Done)));
            wait_until("the change is not committed", || {
                nodes.nodes[0].with_raft(|raft| has_committed(raft, b"replaced"))
            });
            for place in 0..3 {
                let mut client = gateway::Client::connect(nodes.address(place), &token);
                client.post("lease/leases", "{}");
                outdated.push(client);
            }
            renew_everywhere(&nodes, lease.unwrap());
        });
    });
    for mut client in outdated {
        assert_eq!(client.http.answer(true).status, 401, "an outdated token is accepted");
    }
}

#[test]
fn while_leases_exist_a_reply_does_not_wait_for_a_later_transaction_of_its_batch() {
    static FIRST: Pause = Pause::new();
    static SECOND: Pause = Pause::new();
    let nodes = node_with(|request| {
        if request.windows(6).any(|it| it == b"second") {
            SECOND.hook(request);
        } else {
            FIRST.hook(request);
        }
    });
    let admin = add_users(nodes.address(0));
    admin.grant(Duration::from_secs(600)).unwrap();
    let [mut first, mut quick, mut second] = ["admin", "admin", "ann"].map(|name| {
        let mut client = nodes.client(0);
        client.call(&["AUTH", name, format!("{name}'s").as_str()]);
        client
    });
    let await_commit = |word: &'static [u8]| {
        let is_committed = |raft: &Raft| has_committed(raft, word);
        wait_until("not committed", || nodes.nodes[0].with_raft(is_committed));
    };
    first.send("ZINTERSTORE a/first 2 a/paused a/b");
    FIRST.during(|| {
        quick.send("SET a/quick v");
        await_commit(b"quick");
        second.send("ZINTERSTORE a/second 2 a/paused a/b");
        await_commit(b"second");
    });
    SECOND.during(|| assert_eq!(quick.answer(), "+OK\r\n"));
    assert_eq!(second.answer(), ":0\r\n");
}
