use super::peers::peer_hello;
use super::*;
use crate::net::conn::writer::{Bounds, WhenFull, Writer};

/// How long to wait for something that must not happen.
const A_WHILE: Duration = Duration::from_millis(200);

#[test]
fn requests_in_flight_are_limited_per_client_without_blocking_others() {
    let limits = Limits { max_in_flight: 8, ..Limits::default() };
    let node = Node::with_limits(limits, false);
    let (mut flooding, mut other) = (node.client(), node.client());
    for id in 0..100 {
        flooding.ask(&submit(id, "x"));
    }
    let mut in_flight: Vec<ReplyTo> = (0..8).map(|_| node.next_request().1).collect();
    other.ask(&submit(1000, "x"));
    let (request, reply) = node.next_request();
    assert_eq!(request.id, 1000, "the ninth request was let through");
    reply.send(Answer::Busy);
    assert_eq!(other.answer().id, 1000);
    assert!(node.told.recv_timeout(A_WHILE).is_err());

    let mut answered = 0;
    while answered < 100 {
        let client = in_flight[0].client().clone();
        assert!(client.in_flight.load(Ordering::SeqCst) <= 8);
        in_flight.remove(0).send(Answer::Busy);
        answered += 1;
        in_flight.extend(node.told.try_iter().filter_map(|told| match told {
            Told::Request(_, reply) => Some(reply),
            Told::Peer(_) => None,
        }));
        if in_flight.is_empty() && answered < 100 {
            in_flight.push(node.next_request().1);
        }
    }
    for id in 0..100 {
        assert_eq!(flooding.answer().id, id);
    }
}

#[test]
fn a_request_dropped_without_an_answer_frees_its_slot() {
    let limits = Limits { max_in_flight: 1, ..Limits::default() };
    let node = Node::with_limits(limits, false);
    let mut client = node.client();
    for id in 0..50 {
        client.ask(&submit(id, "x"));
    }
    for id in 0..50 {
        let (request, reply) = node.next_request();
        assert_eq!(request.id, id);
        drop(reply);
    }
}

#[test]
fn a_client_that_does_not_read_gets_backpressure() {
    const ANSWER: usize = 64 << 10;
    const BOUND: usize = 1 << 20;
    const REQUESTS: u64 = 1000;
    let limits = Limits { client_queue_bytes: BOUND, max_in_flight: 4, ..Limits::default() };
    let node = Node::with_limits(limits, false);
    let (mut deaf, mut other) = (node.client(), node.client());
    for id in 0..REQUESTS {
        deaf.ask(&submit(id, "x"));
    }
    let large = Answer::Reply(vec![0; ANSWER].into());
    let mut served = 0;
    let mut serve = |reply: ReplyTo| {
        let client = reply.client().clone();
        reply.send(large.clone());
        served += 1;
        assert!(served < REQUESTS, "all requests were read");
        let queued = client.writer.queued();
        assert!(queued <= BOUND + 4 * (ANSWER + 32), "{queued} bytes wait");
    };
    while let Ok(Told::Request(_, reply)) = node.told.recv_timeout(A_WHILE) {
        serve(reply);
    }
    other.ask(&submit(REQUESTS, "x"));
    // On a busy machine the pause does not prove that the deaf client is throttled yet.
    loop {
        let (request, reply) = node.next_request();
        if request.id == REQUESTS {
            reply.send(Answer::Busy);
            break;
        }
        serve(reply);
    }
    assert_eq!(other.answer().id, REQUESTS);

    let reading = thread::spawn(move || {
        for id in 0..REQUESTS {
            assert_eq!(deaf.answer().id, id);
        }
    });
    for _ in served..REQUESTS {
        node.next_request().1.send(large.clone());
    }
    reading.join().unwrap();
}

#[test]
fn a_reply_queue_overflow_closes_only_that_clients_connection() {
    let limits = Limits { client_queue_bytes: 1 << 20, ..Limits::default() };
    let node = Node::with_limits(limits, false);
    let (mut deaf, mut other) = (node.client(), node.client());
    for id in 0..100 {
        deaf.ask(&submit(id, "x"));
    }
    let replies: Vec<ReplyTo> = (0..100).map(|_| node.next_request().1).collect();
    let client = replies[0].client().clone();
    for reply in replies {
        reply.send(Answer::Reply(vec![0; 1 << 20].into()));
        assert!(client.writer.queued() <= 9 << 20);
    }
    assert_eq!(client.writer.queued(), 0, "given up, and the memory with it");
    deaf.expect_closed();
    other.ask(&submit(1, "x"));
    node.next_request().1.send(Answer::Busy);
    assert_eq!(other.answer().id, 1);
}

#[test]
fn a_flood_of_requests_does_not_keep_another_client_waiting() {
    const FLOOD: u64 = 4000;
    let node = Node::start_with_room(1, config(1), false);
    let (mut flooding, mut other) = (node.client(), node.client());
    // The test service blocks the loop until all these requests, and then the other client's
    // request, have arrived.
    for id in 0..FLOOD {
        flooding.ask(&submit(id, "x"));
    }
    other.ask(&submit(FLOOD, "x"));
    let before = (0..).find(|_| node.next_request().0.id == FLOOD);
    assert!(before < Some(1100), "{before:?} requests came first");
}

#[test]
fn clients_beyond_the_limit_are_refused_and_peers_are_still_accepted() {
    let limits = Limits { max_clients: 2, ..Limits::default() };
    let node = Node::with_limits(limits, true);
    let mut clients = [node.client(), node.client()];
    let mut third = Remote::connect(node.address);
    third.write(&opening(&hello(Caller::Client)));
    match third.read().unwrap() {
        Welcome::Refused(why) => assert!(why.contains("2 clients"), "{why}"),
        welcome => panic!("{welcome:?}"),
    }
    third.expect_closed();
    let peer = peer_hello(2);
    let _peer = Remote::open(node.address, &peer);
    clients.iter_mut().for_each(|client| client.round_trip(1));

    let [gone, _stays] = clients;
    drop(gone);
    // There is room for another client only when the loop has noticed that the first one is gone.
    let again = (0..1000).any(|_| {
        let mut client = Remote::connect(node.address);
        client.write(&opening(&hello(Caller::Client)));
        matches!(client.read().unwrap(), Welcome::Accepted { .. })
    });
    assert!(again, "the place of a client that left stays taken");
}

#[test]
fn connections_beyond_the_limit_are_closed_until_a_slot_is_free() {
    let limits = Limits { max_clients: 0, ..Limits::default() };
    let node = Node::with_limits(limits, true);
    let peers = (0..64).map(|_| Remote::open(node.address, &peer_hello(2)));
    let peers: Vec<Remote> = peers.collect();
    Remote::connect(node.address).expect_closed();
    drop(peers);
    let peer = opening(&peer_hello(2));
    let again = (0..1000).any(|_| {
        let mut remote = Remote::connect(node.address);
        remote.socket.write_all(&peer).is_ok() && matches!(remote.read(), Ok(Welcome::Peer(_)))
    });
    assert!(again, "nobody is let in any more");
}

/// Otherwise a client that opens connections and sends nothing would keep all others out.
#[test]
fn silent_connections_are_evicted_oldest_first() {
    let limits = Limits { max_clients: 2, beside_clients: 2, ..Limits::default() };
    let node = Node::with_limits(limits, true);
    let mut served = node.client();
    let mut silent: Vec<Remote> = (0..3).map(|_| Remote::connect(node.address)).collect();
    let mut next = node.client();
    silent.remove(0).expect_closed();
    served.round_trip(1);
    next.round_trip(1);
    // The others keep their slots: a connection that completes its handshake is served.
    silent[1].write(&opening(&peer_hello(2)));
    assert!(matches!(silent[1].read(), Ok(Welcome::Peer(_))));
}

#[test]
fn the_connection_limit_leaves_file_descriptors_for_the_process() {
    for files in [0, 1, 2, 10, 100, 256, 1024, 4096, 5000, usize::MAX] {
        let limits = Limits::default().fitted(files, 0);
        let accepted = limits.max_clients + limits.beside_clients;
        assert!(accepted + (files / 2).min(256) <= files, "{files}");
    }
    assert_eq!(Limits::default().fitted(65_536, 0), Limits::default());
}

#[test]
fn a_stalled_full_writer_is_disconnected_and_reports_it() {
    let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let outlet_of = |when_full| {
        let socket = TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        socket.set_nonblocking(true).unwrap();
        let writer = Writer::new(Bounds { queue: 1000, when_full, keep: 0 });
        let socket = Arc::new(mio::net::TcpStream::from_std(socket));
        writer.open(socket, None, &[]);
        writer
    };
    let fill = |writer: &Writer| {
        let chunk = vec![0u8; 1 << 20];
        // Fill the kernel's buffers first, and then the outlet's own.
        let filled = (0..1000).any(|_| {
            writer.send([&chunk]);
            writer.queued() >= 1000
        });
        assert!(filled);
        writer.send([&chunk]);
    };
    let patient = outlet_of(WhenFull::Drop(PATIENCE));
    fill(&patient);
    assert!(patient.is_open() && patient.queued() < 3 << 20);
    assert!(patient.close().is_none());

    let impatient = outlet_of(WhenFull::Drop(Duration::ZERO));
    fill(&impatient);
    assert!(!impatient.is_open());
    let why = impatient.close().expect("a reason");
    assert!(why.to_string().contains("it took none of the"), "{why}");
    assert!(why.is_stall(), "the peer would not be redialled with small segments");
}
