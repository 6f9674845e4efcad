//! Blocked clients at several front ends of one store. One thread runs them all, so that the
//! number of log entries is exact.

use std::collections::VecDeque;

use super::*;
use crate::client::OVERDUE;
use crate::frontend::Frontend;
use crate::frontend::forwarder::OUTAGE;
use crate::frontend::forwarder::tests::lose_leader;
use crate::machine::StateMachine;
use crate::net::{FakeNodeApi, ProtocolServer, SharedBytes, TestConnection};
use crate::redis::acceptor::{Acceptor, new_server};
use crate::testkit::FakeNode;

/// A wait, and a write that satisfies it. K stands for the key.
const HANDOVERS: [(&str, &str); 6] = [
    ("BRPOP other K 0", "LPUSH K job"),
    ("BLMOVE K done LEFT LEFT 0", "RPUSH K job"),
    ("BLMPOP 0 1 K LEFT", "RPUSH K job"),
    ("BZPOPMIN K 0", "ZADD K 1 job"),
    ("BZMPOP 0 1 K MAX", "ZINCRBY K 1 job"),
    ("XREADGROUP GROUP g c BLOCK 0 STREAMS K >", "XADD K * f job"),
];

/// The ways to send a write.
const FORMS: &[&str] = &[
    "WRITE",
    "MULTI;SADD queues name;WRITE;EXEC",
    "INCR n;MULTI;INCR n;EXEC;WRITE;GET n",
    #[cfg(feature = "lua")]
    "EVAL \"return redis.call(unpack(ARGV))\" 2 other K WRITE",
];

/// A callback that waits for a log index.
type Reader = (u64, Box<dyn FnOnce() + Send>);

struct Node {
    acceptor: Acceptor,
    listeners: Listeners,
}

struct Cluster {
    store: FakeNode,
    nodes: Vec<Node>,
    readers: Arc<Mutex<Vec<Reader>>>,
    now: Arc<Mutex<Duration>>,
}

impl Cluster {
    /// Starts a cluster, and creates the consumer group if `write` is a stream command. Without the
    /// group, `XREADGROUP` would fail instead of blocking.
    fn for_write(size: usize, write: &str) -> Self {
        let mut cluster = Self::new(size);
        if write.starts_with('X') {
            cluster.run(0, "XGROUP CREATE K g $ MKSTREAM");
        }
        cluster
    }

    fn new(size: usize) -> Self {
        crate::util::time_slice::make_unlimited();
        let mut cluster = Self {
            store: FakeNode::new(),
            nodes: Vec::new(),
            readers: Arc::default(),
            now: Arc::default(),
        };
        for place in 0..size {
            cluster.nodes.push(cluster.new_node());
            // Opens the node's session.
            cluster.run(place, "DEL other");
        }
        cluster
    }

    fn local_node(&self) -> LocalNode {
        let readers = self.readers.clone();
        let watched = self.store.clone();
        let copied = self.store.clone();
        LocalNode::from(FakeNodeApi {
            events: Box::new(move |index, then| {
                let node = watched.clone();
                let call = move || then(node.last_index(), Box::new(node.store().events()));
                let reader: Reader = (index, Box::new(call));
                readers.lock().push(reader);
            }),
            copy: Box::new(move || Some(Box::new(copied.store()))),
            ..FakeNodeApi::default()
        })
    }

    fn new_node(&self) -> Node {
        let now = self.now.clone();
        let clock = Box::new(move || *now.lock());
        let frontend = Frontend::without_thread(self.store.context(), clock).unwrap();
        let notifier = Notifier::new(Multiplexer::new(1, "").unwrap().waker().unwrap());
        notifier.node.get_or_init(|| self.local_node());
        let server = Arc::new(new_server(frontend, Arc::new(notifier)));
        let threads = Vec::new();
        Node {
            listeners: Listeners::new(&server.notifier, &server.router),
            acceptor: Acceptor { server, threads },
        }
    }

    /// Gives each node's event loop and `feed` thread a round. Returns whether any had work.
    fn step(&mut self) -> bool {
        let mut has_work = false;
        let replies = &mut Replies::new();
        for node in &mut self.nodes {
            let server = &node.acceptor.server;
            let listeners = &mut node.listeners;
            has_work |= server.notifier.run_jobs(listeners, replies, Duration::default);
            has_work |= listeners.reader.has_undelivered();
            listeners.deliver(&server.router.context, replies);
            listeners.blocked.advance(listeners.now, replies);
            listeners.request_feed();
            has_work |= server.router.flush() | node.acceptor.flush(&mut self.store);
        }
        replies.flush();
        let last = self.store.last_index();
        let due: Vec<Reader> = self.readers.lock().extract_if(.., |it| it.0 <= last).collect();
        has_work |= !due.is_empty();
        due.into_iter().for_each(|(_, call)| call());
        has_work
    }

    /// Starts inline commands, separated by semicolons, on a new connection.
    fn start(&mut self, place: usize, commands: &str) -> TestConnection {
        let mut client = TestConnection::new(&self.nodes[place].acceptor, &mut self.store).unwrap();
        client.send((commands.replace(';', "\r\n") + "\r\n").as_bytes());
        client.hear(&mut self.store);
        client
    }

    /// As [`start`](Self::start), and carries out all that follows.
    fn run(&mut self, place: usize, commands: &str) -> TestConnection {
        let mut client = self.start(place, commands);
        while self.step() | client.hear(&mut self.store) {}
        client
    }

    fn entries_of(&mut self, place: usize, commands: &str) -> u64 {
        let before = self.store.last_index();
        self.run(place, commands);
        self.store.last_index() - before
    }
}

fn received(client: &mut TestConnection) -> String {
    String::from_utf8(client.receive().unwrap()).unwrap()
}

#[test]
fn a_push_wakes_only_the_first_waiter_whose_pop_has_its_own_entry() {
    for (wait, write) in HANDOVERS {
        let mut cluster = Cluster::for_write(2, write);
        let mut queue = VecDeque::from([cluster.run(0, wait)]);
        for form in FORMS {
            let commands = form.replace("WRITE", write);
            for place in 0..2 {
                queue.push_back(cluster.run(0, wait));
                assert_eq!(cluster.entries_of(place, &commands), 2, "{commands}");
                let reply = received(&mut queue.pop_front().unwrap());
                assert!(reply.contains("job"), "{commands}: {reply}");
                assert_eq!(received(&mut queue[0]), "", "{commands}");
            }
        }
    }
}

#[test]
fn the_node_of_a_push_does_not_decide_which_waiter_gets_the_element() {
    for (wait, write) in HANDOVERS {
        let [first, second] = [0, 1].map(|producer| {
            let mut cluster = Cluster::for_write(2, write);
            let waiters = [0, 1].map(|place| cluster.run(place, wait));
            cluster.run(producer, write);
            waiters.map(|mut it| received(&mut it).contains("job"))
        });
        assert!(first == second && first[0] != first[1], "{wait}: {first:?}, {second:?}");
    }
}

#[test]
#[cfg(feature = "lua")]
fn a_write_that_leaves_nothing_to_pop_adds_no_entry_and_ends_no_wait() {
    let mut cluster = Cluster::new(1);
    let mut waiter = cluster.run(0, "BZPOPMIN marker 0");
    for script in [
        "return redis.call('INCR', 'count')",
        "redis.call('ZADD', KEYS[1], 1, 'early') return redis.call('DEL', KEYS[1])",
        "return redis.call('SET', KEYS[1], 'string')",
        "redis.call('DEL', KEYS[1]) error('failed')",
    ] {
        let command = format!("EVAL \"{script}\" 1 marker");
        assert_eq!(cluster.entries_of(0, &command), 1, "{script}");
    }
    cluster.run(0, "DEL marker;ZADD marker 1 job");
    assert!(received(&mut waiter).contains("job"));
}

#[test]
fn a_push_that_has_not_committed_delays_no_timeout_and_keeps_its_element() {
    for (wait, write) in HANDOVERS {
        for form in FORMS {
            let mut cluster = Cluster::for_write(1, write);
            let mut waiter = cluster.run(0, &wait.replace(" 0", " 1"));
            let _producer = cluster.start(0, &form.replace("WRITE", write));
            let node = &mut cluster.nodes[0];
            node.acceptor.server.router.flush();
            node.listeners.blocked.advance(Duration::from_secs(1), &mut Replies::new());
            assert_eq!(received(&mut waiter), "*-1\r\n", "no timeout of {wait} behind {form}");
            while cluster.step() {}
            let reply = received(&mut cluster.run(0, wait));
            assert!(reply.contains("job"), "{wait} after {form}: {reply}");
        }
    }
}

#[test]
fn a_waiter_that_leaves_during_an_outage_takes_nothing() {
    for [first, delayed] in [["BLPOP jobs 0", "RPUSH jobs job"], ["RPUSH jobs job", "BLPOP jobs 0"]]
    {
        let mut cluster = Cluster::new(1);
        let _clients = [cluster.run(0, first), cluster.start(0, delayed)];
        let server = cluster.nodes[0].acceptor.server.clone();
        server.router.flush();
        *cluster.now.lock() = OUTAGE;
        lose_leader(&server.router.forwarder, OUTAGE);
        let mut clients = server.clients();
        clients.sort_by_key(|it| it.id);
        let waiter = &clients[usize::from(delayed.starts_with('B'))];
        waiter.conn.cut("it has left");
        server.frontend.flush(&mut cluster.store);
        while cluster.step() {}
        let length = received(&mut cluster.run(0, "LLEN jobs"));
        assert_eq!(length, ":1\r\n", "the job is lost with a delayed {delayed}");
    }
}

#[test]
fn a_short_delay_drops_the_pop_but_not_the_push_of_clients_that_have_hung_up() {
    let mut cluster = Cluster::new(1);
    let _waiter = cluster.run(0, "BLPOP jobs 0");
    let _producer = cluster.start(0, "RPUSH jobs job");
    let server = cluster.nodes[0].acceptor.server.clone();
    server.router.flush();
    *cluster.now.lock() = OVERDUE;
    for client in server.clients() {
        client.conn.cut("it has left");
    }
    server.frontend.flush(&mut cluster.store);
    while cluster.step() {}
    assert_eq!(received(&mut cluster.run(0, "LLEN jobs")), ":1\r\n");
}

#[test]
fn a_refused_push_ends_no_wait() {
    let mut cluster = Cluster::new(1);
    let mut waiter = cluster.run(0, "BLPOP jobs 0");
    cluster.store.is_disk_full = true;
    assert!(received(&mut cluster.run(0, "RPUSH jobs early")).starts_with("-OOM"));
    assert_eq!(received(&mut waiter), "");
    cluster.store.is_disk_full = false;
    cluster.run(0, "RPUSH jobs late");
    assert!(received(&mut waiter).contains("late"));
}

#[test]
fn short_and_long_messages_keep_their_places_among_several_held_confirmations() {
    let mut cluster = Cluster::new(1);
    let mut client = cluster.run(0, "PING");
    received(&mut client);
    let clients = cluster.nodes[0].acceptor.server.clients();
    let info = clients.iter().max_by_key(|it| it.id).unwrap();
    for long in ["a", "b", "c"] {
        let parts = ["a", "b", "c"].map(|name| {
            info.unconfirmed.add(1);
            info.unconfirmed.hold(format!("+{name}\r\n").into_bytes(), false);
            let len = if name == long { SharedBytes::SHORT } else { 1 };
            let text = name.repeat(len);
            let part = format!("+{name}\r\n*1\r\n${len}\r\n{text}\r\n");
            let mut message = Message::new(vec![Value::Bulk(text.into())]);
            info.push_message(&mut message, None, &mut Replies::new());
            part
        });
        for part in parts {
            info.confirm(1, &mut Replies::new());
            let found = received(&mut client);
            assert!(
                found == part,
                "a message must follow its own confirmation; {long} is long: {found:.60}"
            );
        }
    }
}
