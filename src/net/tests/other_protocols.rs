//! Clients that speak another protocol, and may lose their place while they are connected.

use super::peers::peer_hello;
use super::*;

/// A protocol of one letter. Its clients have to hurry while `hurry` is set.
struct Letters {
    hurry: Arc<AtomicBool>,
    /// How long each new connection keeps the event loop busy.
    work: Duration,
}

impl ProtocolServer for Letters {
    fn knows(&self, _: &[u8]) -> Option<bool> {
        Some(true)
    }

    fn receive(&self, line: ConnectionHandle) -> Box<dyn ConnectionHandler> {
        let _ = channel::after(self.work).recv();
        let hurry = self.hurry.clone();
        line.keep_while_idle(|| true);
        Box::new(Reader { hurry, line })
    }

    fn turn_away(&self) -> Vec<u8> {
        Vec::new()
    }
}

struct Reader {
    hurry: Arc<AtomicBool>,
    line: ConnectionHandle,
}

impl ConnectionHandler for Reader {
    fn hear(&mut self, input: &mut ReadBuffer, _: &mut dyn Service) -> ReadOutcome {
        let letters = input.bytes().len();
        let said = input.take(letters);
        self.line.say(|out| out.extend_from_slice(&said));
        ReadOutcome::Message
    }

    fn is_behind(&self) -> bool {
        false
    }

    fn must_hurry(&self) -> bool {
        self.hurry.load(Ordering::SeqCst)
    }
}

/// Otherwise places would be lost, or counted twice, whenever a cluster gets its first user.
#[test]
fn a_client_that_gets_a_login_deadline_later_is_counted_once() {
    let hurry = Arc::new(AtomicBool::new(false));
    let mut net = Net::bind(config(1)).unwrap();
    let host = Letters { hurry: hurry.clone(), work: Duration::ZERO };
    net.receive_guests(Box::new(host));
    let (clients, node) = (net.client_count(), Node::run(1, net, 1 << 10, true));
    let said = |socket: &mut TcpStream| {
        socket.write_all(b"x").unwrap();
        socket.read_exact(&mut [0]).unwrap();
    };
    let are = |count: usize| {
        let start = std::time::Instant::now();
        while clients.get() != count {
            assert!(start.elapsed() < PATIENCE, "{} and not {count}", clients.get());
            thread::yield_now();
        }
    };
    for (first, later) in [(false, true), (true, false)] {
        let mut socket = TcpStream::connect(node.address).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        hurry.store(first, Ordering::SeqCst);
        said(&mut socket);
        are(usize::from(!first));
        hurry.store(later, Ordering::SeqCst);
        if first {
            said(&mut socket);
            are(1);
        }
        drop(socket);
        are(0);
    }
}

#[test]
fn a_handshake_that_waits_for_its_turn_does_not_time_out() {
    let mut config = config(1);
    config.limits.handshake = Duration::from_millis(50);
    let mut net = Net::bind(config).unwrap();
    let (hurry, work) = (Arc::default(), Duration::from_millis(15));
    net.receive_guests(Box::new(Letters { hurry, work }));
    let connect = |_| {
        let mut socket = TcpStream::connect(net.local_addr()).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        socket.write_all(b"x").unwrap();
        socket
    };
    let sockets: Vec<_> = (0..20).map(connect).collect();
    let _node = Node::run(1, net, 1 << 10, true);
    for mut socket in sockets {
        assert!(socket.read_exact(&mut [0]).is_ok(), "it timed out in the queue");
    }
}

#[test]
fn connections_that_are_idle_before_their_login_stay_until_the_room_is_needed() {
    let mut config = config(1);
    config.limits.handshake = Duration::from_millis(500);
    config.limits.max_clients = 2;
    config.limits.beside_clients = 2;
    let mut net = Net::bind(config).unwrap();
    net.receive_guests(Box::new(Letters {
        hurry: Arc::new(AtomicBool::new(true)),
        work: Duration::ZERO,
    }));
    let node = Node::run(1, net, 1 << 10, true);
    let is_served = |mut socket: &TcpStream| {
        let mut echo = [0];
        socket.write_all(b"x").is_ok() && socket.read_exact(&mut echo).is_ok() && echo == *b"x"
    };
    let connect = || {
        let socket = TcpStream::connect(node.address).unwrap();
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        assert!(is_served(&socket), "idle connections keep others out");
        socket
    };
    let first = connect();
    let mut stalled = Remote::connect(node.address);
    stalled.write(&MAGIC);
    stalled.expect_closed();
    assert!(is_served(&first), "an idle connection timed out");

    let _others = [(); 8].map(|()| connect());
    assert!(!is_served(&first));
    node.client().round_trip(1);
    let mut peer = Remote::connect(node.address);
    peer.write(&opening(&peer_hello(2)));
    assert!(matches!(peer.read(), Ok(Welcome::Peer(_))));
}
