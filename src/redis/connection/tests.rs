use std::net::SocketAddr;
use std::time::Duration;

use mio::{Poll, Token, Waker};
use parking_lot::Mutex;

use super::*;
use crate::frontend::Frontend;
use crate::kv::Limits;
use crate::net::{ConnectionHandle, NodeContext, ProtocolServer, TestConnection};
use crate::raft::{Envelope, NodeId};
use crate::redis::acceptor::new_server;
use crate::redis::pubsub::notifier::Notifier;
use crate::redis::router::tests::ask;
use crate::redis::test_acceptor::host_for;
use crate::testkit::{FakeNode, RedisNode};
use crate::wire::client::Request;
use crate::wire::handshake::{Hello, PeerWelcome, Welcome};

/// A node that is never asked anything.
struct IdleNode;

impl Service for IdleNode {
    fn hello(&mut self, _: &Hello, _: SocketAddr) -> Option<Welcome> {
        None
    }

    fn welcomed(&mut self, _: &PeerWelcome, _: &str) {}

    fn report_unreachable(&mut self, _: NodeId) {}

    fn peer(&mut self, _: Envelope) {}

    fn request(&mut self, _: Request, _: ReplyTo) {}

    fn flush(&mut self) {}
}

/// A node that confirms logins, but whose leader refuses every request with this answer.
struct FailingNode(Answer);

impl Service for FailingNode {
    fn hello(&mut self, _: &Hello, _: SocketAddr) -> Option<Welcome> {
        None
    }

    fn welcomed(&mut self, _: &PeerWelcome, _: &str) {}

    fn report_unreachable(&mut self, _: NodeId) {}

    fn peer(&mut self, _: Envelope) {}

    fn request(&mut self, _: Request, reply: ReplyTo) {
        reply.send(self.0.clone());
    }

    fn flush(&mut self) {}
}

/// Keeps the handle of the connection that it accepts.
struct HandleKeeper(Arc<Server>, Mutex<Option<Arc<ClientInfo>>>);

impl ProtocolServer for HandleKeeper {
    fn knows(&self, _: &[u8]) -> Option<bool> {
        Some(true)
    }

    fn receive(&self, conn: ConnectionHandle) -> Box<dyn ConnectionHandler> {
        let info = Arc::new(ClientInfo::new(1, conn));
        *self.1.lock() = Some(info.clone());
        Box::new(Connection::new(self.0.clone(), info))
    }

    fn turn_away(&self) -> Vec<u8> {
        Vec::new()
    }
}

/// A connection for tests that call its steps and inspect its fields.
fn bare_connection() -> Connection {
    let context = NodeContext {
        cluster: "c".into(),
        address: "127.0.0.1:1".into(),
        listens: ([127, 0, 0, 1], 1).into(),
        admin: None,
        names: Vec::new(),
        tls: None,
        requires_login: false,
        api: Arc::new(crate::net::FakeNodeApi::default()),
    };
    let waker = || Waker::new(Poll::new().unwrap().registry(), Token(0)).unwrap();
    let frontend = Frontend::without_thread(context, Box::new(Default::default)).unwrap();
    let server = new_server(frontend, Arc::new(Notifier::new(waker())));
    let keeper = HandleKeeper(Arc::new(server), Mutex::default());
    TestConnection::new(&keeper, &mut IdleNode).unwrap();
    Connection::new(keeper.0, keeper.1.into_inner().unwrap())
}

fn parse(connection: &mut Connection, sent: &str) {
    let mut input = ReadBuffer::default();
    input.append(sent.as_bytes());
    assert!(connection.read(&mut input).is_ok());
}

/// The replies to `sent`, delivered in one write.
fn told(sent: &str) -> String {
    let mut node = RedisNode::new(Limits::default()).unwrap();
    let client = node.connect().unwrap();
    node.send(client, sent.as_bytes());
    node.run();
    String::from_utf8(node.receive(client).unwrap()).unwrap()
}

/// The client would wait for its answer until it sends something else.
#[test]
fn a_command_after_any_number_of_empty_lines_is_answered() {
    assert_eq!(told(&("\r\n".repeat(5000) + "PING\r\n")), "+PONG\r\n");
    let refused = "-ERR Protocol error: invalid multibulk length\r\n";
    assert_eq!(told("\r\n*x\r\n"), refused);
    assert_eq!(told("PING\r\n\r\n*x\r\n"), format!("+PONG\r\n{refused}"));
}

/// What a [`FailingNode`] replies to `PING` and `line`, and whether the connection stays open.
fn told_after_refusal(answer: Answer, line: &str) -> (String, bool) {
    let now = Arc::new(Mutex::new(Duration::ZERO));
    let clock = now.clone();
    let context = FakeNode::new().context();
    let frontend = Frontend::without_thread(context, Box::new(move || *clock.lock()));
    let host = host_for(frontend.unwrap()).unwrap();
    let mut node = FailingNode(answer);
    let mut client = TestConnection::new(&*host, &mut node).unwrap();

    client.send(format!("PING\r\n{line}\r\n").as_bytes());
    for _ in 0..100 {
        client.hear(&mut node);
        host.flush(&mut node);
        *now.lock() += Duration::from_secs(1);
    }
    (String::from_utf8(client.receive().unwrap()).unwrap(), client.is_open())
}

/// These commands read the leader's revision besides, and that read can fail alone.
#[test]
fn a_listener_is_closed_if_its_login_is_confirmed_but_its_read_fails() {
    for line in ["SUBSCRIBE news", "CLIENT TRACKING ON"] {
        assert_eq!(told_after_refusal(Answer::Busy, line), ("+PONG\r\n".into(), false), "{line}");
    }
}

/// A new connection would be refused too.
#[test]
fn a_tracking_client_gets_an_error_that_no_outage_has_caused() {
    let told = told_after_refusal(Answer::Invalid("never".into()), "CLIENT TRACKING ON");
    assert_eq!(told, ("+PONG\r\n-ERR never\r\n".into(), true));
}

/// Each extra entry would cost the client a replication round.
#[test]
fn a_pipeline_is_one_entry_whether_it_reads_writes_or_has_conditions() {
    crate::util::time_slice::make_unlimited();
    let mut node = RedisNode::new(Limits::default()).unwrap();
    let client = node.connect().unwrap();
    node.send(client, b"SET a 1\r\n");
    node.run();
    for commands in [
        "SET a 1\r\nGET a\r\n",
        "INCR b\r\nTTL b\r\n",
        "SETNX a 1\r\nSETNX c 1\r\n",
        "SET d 1 NX EX 100\r\nRENAME d e\r\n",
        "EXPIRE a 100 NX\r\nDEL a\r\n",
    ] {
        let before = node.log().len();
        node.send(client, commands.repeat(50).as_bytes());
        node.run();
        assert_eq!(node.log().len(), before + 1, "{commands:?}");
        let answers = String::from_utf8(node.receive(client).unwrap()).unwrap();
        assert!(!answers.contains("-ERR"), "{answers}");
    }
}

#[test]
fn config_get_shares_a_batch_and_sees_each_earlier_config_set() {
    crate::util::time_slice::make_unlimited();
    let mut node = RedisNode::new(Limits::default()).unwrap();
    let client = node.connect().unwrap();
    ask(&mut node, client, "SET a 0");
    let before = node.log().len();
    let replies =
        ask(&mut node, client, "INCR a;CONFIG GET timeout;CONFIG GET maxmemory-p*;INCR a");
    assert_eq!(replies, ":1 *2 $7 timeout $1 0 *2 $16 maxmemory-policy $10 noeviction :2");
    assert_eq!(node.log().len(), before + 1);

    for (name, value) in [("timeout", "7"), ("maxmemory", "70000000")] {
        let line = format!("INCR a;CONFIG GET {name};CONFIG SET {name} {value};CONFIG GET {name}");
        let replies = ask(&mut node, client, &line);
        let (first, second) = replies.split_once("+OK").unwrap();
        let has_value = |reply: &str| reply.trim_end().ends_with(&format!(" {value}"));
        assert!(!has_value(first) && has_value(second), "{replies}");
    }
}

/// What several clients send at the same time may be one transaction, in which all changes have one
/// revision.
#[test]
fn a_write_by_another_client_in_the_same_batch_as_watch_is_detected() {
    let mut node = RedisNode::new(Limits::default()).unwrap();
    let [before, watching, behind] = [0; 3].map(|_| node.connect().unwrap());
    node.send(before, b"SET a 2\r\n");
    node.send(watching, b"WATCH a\r\nGET a\r\nSET b 1\r\n");
    node.send(behind, b"SET a 3\r\n");
    node.run();
    let seen = String::from_utf8(node.receive(watching).unwrap()).unwrap();
    node.send(watching, b"MULTI\r\nSET a 9\r\nEXEC\r\n");
    node.run();
    let is_done = node.receive(watching).unwrap().ends_with(b"*1\r\n+OK\r\n");
    let is_old = seen.contains("$1\r\n2\r\n");
    assert!(!is_done || !is_old, "it has seen {seen:?}");
}

#[test]
fn commands_of_many_words_wait_unparsed_while_the_budget_is_used_up() {
    let mut node = RedisNode::new(Limits::default()).unwrap();
    let command = format!("EXISTS{}\r\n", " a".repeat(20_000));
    let clients: Vec<_> = (0..20).map(|_| node.connect().unwrap()).collect();
    for &client in &clients {
        node.send(client, command.as_bytes());
        node.held_bytes_after_reading(client);
    }
    let other = node.connect().unwrap();
    node.send(other, b"INFO stats\r\n");
    node.run();
    let info = String::from_utf8(node.receive(other).unwrap()).unwrap();
    let (_, parsed) = info.split_once("total_net_input_bytes:").unwrap();
    let parsed: usize = parsed.lines().next().unwrap().parse().unwrap();
    assert_eq!(parsed / command.len(), 16);
    for client in clients {
        assert_eq!(node.receive(client).unwrap(), b":0\r\n");
    }
}

#[test]
fn a_client_that_does_not_read_holds_up_no_command_of_many_words() {
    let mut node = RedisNode::new(Limits::default()).unwrap();
    let other = node.connect().unwrap();
    node.send(other, b"SETRANGE a 1000000 x\r\n");
    node.run();
    node.receive(other).unwrap();
    let gets = "GET a\r\n".repeat(50);
    let exists = format!("EXISTS{}\r\n", " b".repeat(30_000));
    for _ in 0..3 {
        let stalled = node.connect().unwrap();
        node.send(stalled, format!("{gets}{}", exists.repeat(4)).as_bytes());
        node.run();
    }
    node.send(other, exists.as_bytes());
    node.run();
    assert_eq!(node.receive(other).unwrap(), b":0\r\n");
}

/// The replies together exceed the output buffer limit.
#[test]
fn a_slow_reader_gets_a_reply_to_every_command() {
    let mut node = RedisNode::new(Limits::default()).unwrap();
    let client = node.connect().unwrap();
    let len = 4 << 20;
    node.send(client, format!("SETRANGE a {} x\r\n", len - 1).as_bytes());
    node.send(client, &b"GET a\r\n".repeat(80));
    let mut received = 0;
    while received < 80 * len {
        node.run();
        let bytes = node.receive(client).unwrap().len();
        assert!(bytes > 0, "the node has stopped after {received} bytes");
        received += bytes;
    }
}

#[test]
fn parsed_commands_count_as_client_buffers_only_behind_a_blocking_command() {
    let held_behind = |first: &str| {
        let mut node = RedisNode::new(Limits::default()).unwrap();
        let client = node.connect().unwrap();
        // `INFO` cannot join a pipeline, so it waits for the first reply.
        let waiting = format!("INFO{}\r\n", " a".repeat(100)).repeat(100);
        node.send(client, format!("{first}\r\n{waiting}").as_bytes());
        node.held_bytes_after_reading(client)
    };
    assert!(held_behind("BLPOP a 0") > 100 * 100 * b"\x01a".len());
    assert_eq!(held_behind("GET a"), 0);
}

#[test]
fn a_blocking_command_does_not_keep_the_buffer_of_its_pipeline() {
    let mut connection = bare_connection();
    let blpop = "*3\r\n$5\r\nBLPOP\r\n$1\r\na\r\n$1\r\n0\r\n";
    parse(&mut connection, &format!("*1\r\n$4\r\nPING\r\n{blpop}"));
    let buffer = connection.backlog.encoded();
    assert!(!buffer.is_unique());
    let next = connection.gather(None, &mut Gathered::new(Instant::now()));
    assert!(matches!(&next, Next::Alone(_, args) if args.to_vec() == ["BLPOP", "a", "0"]));
    assert!(buffer.is_unique());
}

#[test]
fn a_long_pipeline_is_parsed_in_parts() {
    let exists = format!("EXISTS {}\r\n", "k".repeat(1000));
    let replies = told(&format!("INFO stats\r\n{}", exists.repeat(1000)));
    let (_, parsed) = replies.split_once("total_net_input_bytes:").unwrap();
    let parsed: usize = parsed.lines().next().unwrap().parse().unwrap();
    assert!(parsed < 300_000, "{parsed}");
    assert!(replies.ends_with(&":0\r\n".repeat(1000)));
}

#[test]
fn a_large_command_is_not_parsed_before_those_ahead_of_it_have_run() {
    let echo = format!("*2\r\n$4\r\nECHO\r\n$99999\r\n{}\r\n", "v".repeat(99_999));
    let replies = told(&format!("\r\n\r\n*2\r\n$4\r\nINFO\r\n$5\r\nstats\r\n{echo}"));
    let (_, parsed) = replies.split_once("total_net_input_bytes:").unwrap();
    let parsed: usize = parsed.lines().next().unwrap().parse().unwrap();
    assert!(parsed < 1000, "{parsed}");
    assert!(replies.ends_with("vvv\r\n"));
}
