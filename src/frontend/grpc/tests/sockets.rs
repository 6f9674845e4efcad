//! The plug-in on an event loop, with calls that the test's thread answers.

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use crossbeam::channel::{Receiver, Sender, bounded};

use super::*;
use crate::frontend::grpc::{Call, Head, Service, acceptor};
use crate::net::{self, Net, ReplyTo, Stopper};
use crate::raft::{DirectoryId, Envelope, NodeId};
use crate::wire::client::Request;
use crate::wire::handshake::{Hello, PeerWelcome, Welcome};

const PATIENCE: Duration = Duration::from_secs(20);
const HANDSHAKE: Duration = Duration::from_secs(1);

struct NoNode;

impl net::Service for NoNode {
    fn hello(&mut self, _: &Hello, _: SocketAddr) -> Option<Welcome> {
        None
    }
    fn welcomed(&mut self, _: &PeerWelcome, _: &str) {}
    fn report_unreachable(&mut self, _: NodeId) {}
    fn peer(&mut self, _: Envelope) {}
    fn request(&mut self, _: Request, _: ReplyTo) {}
    fn flush(&mut self) {}
}

/// Answers `/now` within the callback, and hands other calls to the test.
#[derive(Clone)]
struct Relay {
    opened: Sender<Call>,
    closed: Sender<u32>,
    must_hurry: Arc<AtomicBool>,
}

impl Service for Relay {
    fn open(&mut self, call: Call, head: Head) {
        match &*head.path {
            "/now" => call.respond(Ok(Bytes::new())),
            _ => self.opened.send(call).unwrap(),
        }
    }
    fn message(&mut self, _: u32, _: Bytes) {}
    fn half_close(&mut self, _: u32) {}
    fn close(&mut self, call: u32) {
        self.closed.send(call).unwrap();
    }
    fn must_hurry(&self) -> bool {
        self.must_hurry.load(Ordering::SeqCst)
    }
}

fn config() -> net::Config {
    net::Config {
        listen: ([127, 0, 0, 1], 0).into(),
        admin: None,
        id: 1,
        cluster: String::new(),
        machine: String::new(),
        dir: DirectoryId::default(),
        address: String::new(),
        founding: 0,
        peers: Vec::new(),
        reach: Default::default(),
        tls: None,
        limits: net::Limits { handshake: HANDSHAKE, ..net::Limits::default() },
        loops: 3,
    }
}

/// A server, and one client with wide windows.
struct Pair {
    socket: TcpStream,
    opened: Receiver<Call>,
    closed: Receiver<u32>,
    must_hurry: Arc<AtomicBool>,
    stopper: Stopper,
    thread: Option<JoinHandle<()>>,
}

impl Pair {
    fn new() -> Self {
        Self::connect(false)
    }

    fn connect(needs_login: bool) -> Self {
        let (opened, closed) = (bounded(64), bounded(64));
        let must_hurry = Arc::new(AtomicBool::new(needs_login));
        let relay = Relay { opened: opened.0, closed: closed.0, must_hurry: must_hurry.clone() };
        let mut net = Net::bind(config()).unwrap();
        net.limit_client_buffers(64 << 20);
        net.receive_guests(acceptor(Limits::default(), move |_| Box::new(relay.clone())));
        let mut pair = Self {
            socket: TcpStream::connect(net.local_addr()).unwrap(),
            opened: opened.1,
            closed: closed.1,
            must_hurry,
            stopper: net.stopper(),
            thread: Some(thread::spawn(move || net.run(NoNode).unwrap())),
        };
        pair.socket.set_read_timeout(Some(PATIENCE)).unwrap();
        pair.socket.set_write_timeout(Some(PATIENCE)).unwrap();
        let wide = settings(&[(setting::INITIAL_WINDOW_SIZE, 1 << 30)]);
        pair.write(&[PREFACE, &wide, &window(0, 1 << 30)].concat());
        pair.expect(&["settings", "0 window 16711681", "ack"]);
        pair
    }

    fn write(&mut self, bytes: &[u8]) {
        self.socket.write_all(bytes).unwrap();
    }

    fn call(&mut self, request: &[u8]) -> Call {
        self.write(request);
        self.opened.recv_timeout(PATIENCE).unwrap()
    }

    fn read(&mut self) -> String {
        let mut bytes = vec![0; frame::HEADER];
        self.socket.read_exact(&mut bytes).unwrap();
        let len = usize::from(u16::from_be_bytes([bytes[1], bytes[2]]));
        bytes.resize(frame::HEADER + len, 0);
        self.socket.read_exact(&mut bytes[frame::HEADER..]).unwrap();
        describe(&frames(&bytes)[0])
    }

    #[track_caller]
    fn expect(&mut self, starts: &[&str]) {
        for start in starts {
            let line = self.read();
            assert!(line.starts_with(start), "{line} instead of {start}");
        }
    }

    fn next_closed(&self) -> u32 {
        self.closed.recv_timeout(PATIENCE).unwrap()
    }
}

impl Drop for Pair {
    fn drop(&mut self) {
        self.stopper.stop();
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

#[test]
fn calls_are_answered_within_callbacks_and_from_other_threads() {
    let mut pair = Pair::new();
    pair.write(&unary(1, "/now", b""));
    pair.expect(&["1 headers 200", "1 data 5", "1 end 0"]);
    assert_eq!(pair.next_closed(), 1);

    let call = pair.call(&unary(3, "/a", b""));
    call.send(Bytes::new());
    pair.expect(&["3 headers 200", "3 data 5"]);
    call.finish(Status::OK);
    pair.expect(&["3 end 0"]);
    assert_eq!(pair.next_closed(), 3);
    assert!(call.is_closed());

    drop(pair.call(&unary(5, "/a", b"")));
    pair.expect(&["5 end 200 14"]);
}

#[test]
fn a_deadline_passes_without_input() {
    let mut pair = Pair::new();
    let call = pair.call(&open_with(1, "/a", &[("grpc-timeout", "30m")]));
    pair.expect(&["1 end 200 4"]);
    assert_eq!(pair.next_closed(), 1);
    assert!(call.is_closed());
}

#[test]
fn a_large_response_resumes_and_is_overtaken() {
    let mut pair = Pair::new();
    let call = pair.call(&unary(1, "/a", b""));
    call.respond(Ok(vec![0; 48 << 20].into()));
    pair.write(&[ping(), unary(3, "/now", b"")].concat());
    assert_eq!([pair.next_closed(), pair.next_closed()], [1, 3]);
    let lines = std::iter::repeat_with(|| pair.read());
    let lines: Vec<_> = lines.take_while(|line| line != "1 end 0").collect();
    for wanted in ["pong", "3 end 0"] {
        assert!(lines[..lines.len() / 2].iter().any(|line| line == wanted));
    }
    assert_eq!(call.queued_bytes(), 0);
}

#[test]
fn unread_responses_count_towards_the_limit_of_the_node() {
    let mut pair = Pair::new();
    let call = pair.call(&open(1));
    call.send(vec![0; 100 << 20].into());
    let received = std::io::copy(&mut pair.socket, &mut std::io::sink()).unwrap();
    assert!(received < 50 << 20);
}

#[test]
fn a_client_that_pings_without_reading_is_disconnected() {
    let mut pair = Pair::new();
    let _call = pair.call(&open(1));
    // The messages keep this from being a flood.
    let round = [ping().repeat(6), raw(DATA, 0, 1, &prefixed(b""))].concat();
    let batch = round.repeat(1000);
    let error = (0..1000).find_map(|_| pair.socket.write_all(&batch).err());
    assert_ne!(error.unwrap().kind(), std::io::ErrorKind::WouldBlock);
}

#[test]
fn input_that_takes_several_turns_is_served_to_its_end() {
    let mut pair = Pair::new();
    let _call = pair.call(&open(1));
    let messages = raw(DATA, 0, 1, &prefixed(b"").repeat(3000));
    pair.write(&[messages.repeat(50), unary(3, "/now", b"")].concat());
    pair.expect(&["3 headers 200", "3 data 5", "3 end 0"]);
}

#[test]
fn only_unauthenticated_clients_time_out() {
    let mut pair = Pair::new();
    pair.must_hurry.store(true, Ordering::SeqCst);
    let call = pair.call(&open(1));
    pair.write(&ping());
    pair.expect(&["pong"]);
    pair.must_hurry.store(false, Ordering::SeqCst);
    call.send(Bytes::new());
    pair.expect(&["1 headers", "1 data"]);
    assert!(pair.closed.recv_timeout(HANDSHAKE * 3 / 2).is_err());
    assert!(!call.is_closed());

    pair.must_hurry.store(true, Ordering::SeqCst);
    pair.write(&ping());
    pair.expect(&["pong", "goaway 0 after 1"]);
}

#[test]
fn before_its_login_a_connection_times_out_only_with_an_open_call() {
    let mut pair = Pair::connect(true);
    pair.write(&[ping(), unary(1, "/now", b"")].concat());
    pair.expect(&["pong", "1 headers 200", "1 data 5", "1 end 0"]);
    assert!(pair.opened.recv_timeout(HANDSHAKE * 3 / 2).is_err());
    let _call = pair.call(&open(3));
    pair.expect(&["goaway 0 after 3"]);
}

#[test]
fn goaway_precedes_a_stop_and_follows_a_violation() {
    let mut pair = Pair::new();
    let _call = pair.call(&open(7));
    pair.stopper.stop();
    pair.expect(&["goaway 0 after 7"]);

    let mut pair = Pair::new();
    let call = pair.call(&open(1));
    pair.write(&open(2));
    pair.expect(&["goaway 1 after 1"]);
    assert!(call.is_closed());
}

#[test]
fn only_the_whole_preface_is_recognized() {
    let server = acceptor(Limits::default(), |_| unreachable!("nobody connects"));
    assert_eq!(server.knows(&PREFACE[..20]), None);
    assert_eq!(server.knows(&[PREFACE, b"more"].concat()), Some(true));
    assert_eq!(server.knows(b"PING\r\n"), Some(false));
}
