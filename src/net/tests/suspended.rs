//! Suspended connections get a turn when their wait ends, and no other.

use std::sync::atomic::AtomicUsize;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::*;

/// A request of one byte, which is in flight until the test drops it.
struct Held {
    byte: u8,
    /// The bytes of input behind it.
    behind: usize,
    conn: ConnectionHandle,
    _pause: ReadPause,
}

#[derive(Clone)]
struct Server {
    requests: Sender<Held>,
    /// How often the event loop has looked at a connection that had to wait.
    visits: Arc<AtomicUsize>,
}

struct Handler {
    server: Server,
    conn: ConnectionHandle,
}

impl ProtocolServer for Server {
    fn knows(&self, _: &[u8]) -> Option<bool> {
        Some(true)
    }

    fn receive(&self, conn: ConnectionHandle) -> Box<dyn ConnectionHandler> {
        let server = self.clone();
        Box::new(Handler { server, conn })
    }

    fn turn_away(&self) -> Vec<u8> {
        Vec::new()
    }
}

impl ConnectionHandler for Handler {
    fn hear(&mut self, input: &mut ReadBuffer, _: &mut dyn Service) -> ReadOutcome {
        let held = Held {
            byte: input.take(1)[0],
            behind: input.bytes().len(),
            conn: self.conn.clone(),
            _pause: self.conn.hold(),
        };
        match self.server.requests.send(held) {
            Ok(()) => ReadOutcome::Message,
            Err(_) => ReadOutcome::Farewell(None),
        }
    }

    fn is_behind(&self) -> bool {
        false
    }

    fn reads_ahead(&self, _: usize) -> bool {
        self.server.visits.fetch_add(1, Ordering::SeqCst);
        false
    }
}

fn start() -> (Node, Receiver<Held>, Arc<AtomicUsize>) {
    let (requests, received) = channel::bounded(1 << 10);
    let visits = Arc::new(AtomicUsize::new(0));
    let mut net = Net::bind(config(1)).unwrap();
    net.receive_guests(Box::new(Server { requests, visits: visits.clone() }));
    (Node::run(1, net, 1 << 10, true), received, visits)
}

#[test]
fn a_reply_resumes_its_own_connection_and_visits_no_other() {
    const CLIENTS: u8 = 50;
    const ROUNDS: usize = 100;
    let (node, requests, visits) = start();
    let next = || requests.recv_timeout(PATIENCE).expect("a wake-up was lost");
    let mut remotes = Vec::new();
    let mut held = Vec::new();
    for client in 0..CLIENTS {
        let mut remote = Remote::connect(node.address);
        remote.write(&[128 + client; 2 * ROUNDS]);
        remotes.push(remote);
        held.push(next());
    }
    let mut random = ChaCha8Rng::seed_from_u64(1);
    let mut started = held.len();
    for _ in 0..ROUNDS {
        node.stopper.signals.wake();
        let mut answered = Vec::new();
        for _ in 0..=random.next_u32() % 3 {
            let place = random.next_u32() as usize % held.len();
            answered.push(held.swap_remove(place).byte);
        }
        for _ in &answered {
            let request = next();
            assert!(answered.contains(&request.byte));
            held.push(request);
        }
        started += answered.len();
    }
    let visits = visits.load(Ordering::SeqCst);
    assert!(visits <= 2 * started, "{visits} visits for {started} requests");
}

#[test]
fn a_client_that_is_blocked_in_sending_is_read_once_its_output_piles_up() {
    let (node, requests, _) = start();
    let mut socket = TcpStream::connect(node.address).unwrap();
    socket.set_write_timeout(Some(Duration::from_millis(100))).unwrap();
    let chunk = vec![128; 1 << 20];
    assert!((0..64).any(|_| socket.write_all(&chunk).is_err()));
    let request = requests.recv_timeout(PATIENCE).unwrap();
    for _ in 0..12 {
        request.conn.say(|out| out.extend_from_slice(&chunk));
    }
    socket.set_write_timeout(Some(PATIENCE)).unwrap();
    socket.write_all(&chunk).expect("a wake-up was lost");
}

#[test]
fn the_hang_up_of_a_suspended_client_is_reported_before_and_after_it_happens() {
    let (node, requests, _) = start();
    for is_cut in [false, true] {
        let mut remote = Remote::connect(node.address);
        remote.write(&[128, 128]);
        let request = requests.recv_timeout(PATIENCE).unwrap();
        let (early, reported) = channel::bounded(2);
        let late = early.clone();
        request.conn.on_hang_up(move || early.send(()).unwrap());
        assert!(reported.is_empty());
        if is_cut {
            request.conn.cut("the test closes it");
        } else {
            drop(remote);
        }
        reported.recv_timeout(PATIENCE).unwrap();
        request.conn.on_hang_up(move || late.send(()).unwrap());
        reported.recv_timeout(PATIENCE).unwrap();
        // Drops its second request.
        request.conn.cut("the test closes it");
    }
}

#[test]
fn input_that_arrives_during_a_request_is_read_before_the_next_one() {
    let (node, requests, _) = start();
    let mut remote = Remote::connect(node.address);
    remote.write(&[128; 2]);
    let first = requests.recv_timeout(PATIENCE).unwrap();
    remote.write(&[128; 5]);
    // The event loop has seen that input by the time it answers another client.
    node.client().round_trip(1);
    drop(first);
    assert_eq!(requests.recv_timeout(PATIENCE).unwrap().behind, 5);
}

#[test]
fn a_throttled_client_goes_on_although_most_of_its_requests_keep_waiting() {
    let limits = Limits { max_in_flight: 8, ..Limits::default() };
    let node = Node::with_limits(limits, false);
    let mut client = node.client();
    let frames = (0..9).flat_map(|id| frame_of(&submit(id, "x")));
    client.write(&Vec::from_iter(frames));
    let mut waiting = Vec::from_iter((0..8).map(|_| node.next_request()));
    // The client's turn has ended by the time another one is welcomed.
    node.client();
    waiting.pop();
    assert_eq!(node.next_request().0.id, 8);
}
