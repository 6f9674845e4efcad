//! Tests of event loops that speak TLS.

use super::peers::deliver;
use super::*;
use crate::tls::tests::secrets::{SECRET, Secrets};
use crate::tls::tests::{Certificates, read};
use crate::tls::{Credentials, Settings, Stream};
use crate::wire::handshake::MAX_HELLO;

fn speaking(id: NodeId, tls: Settings) -> Config {
    showing(id, read(tls))
}

fn showing(id: NodeId, tls: Arc<Credentials>) -> Config {
    Config {
        tls: Some(tls),
        // Where the port is does not matter: certificates name hosts.
        address: dead_address().to_string(),
        ..config(id)
    }
}

/// Starts node 1, which knows node 2 at this address.
fn calling(address: SocketAddr, config: Config) -> Node {
    let peers = vec![(2, address.to_string())];
    Node::start(Config { peers, ..config }, false)
}

/// A client that speaks TLS. It says hello, and returns what it hears.
fn welcomed(node: &Node, tls: Settings) -> io::Result<(Stream, Vec<u8>)> {
    let session = read(tls).call(&node.address.to_string()).unwrap();
    let socket = TcpStream::connect(node.address)?;
    socket.set_read_timeout(Some(PATIENCE))?;
    let stream = Stream::new(socket, session);
    stream.say(&opening(&hello(Caller::Client)))?;
    let heard = hear(&stream)?;
    Ok((stream, heard))
}

fn hear(mut stream: &Stream) -> io::Result<Vec<u8>> {
    let mut bytes = vec![0; 1 << 20];
    loop {
        match stream.read(&mut bytes) {
            Ok(0) => return Err(io::ErrorKind::UnexpectedEof.into()),
            Ok(len) => {
                bytes.truncate(len);
                return Ok(bytes);
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err(error),
        }
    }
}

#[test]
fn nodes_and_clients_communicate_over_tls() {
    let certificates = Certificates::new();
    let node = || certificates.node("127.0.0.1");
    let second = Node::start(speaking(2, node()), true);
    let first = calling(second.address, speaking(1, node()));
    deliver(&first, &second, 2);
    let (stream, _) = welcomed(&second, certificates.settings()).unwrap();
    // Longer than a record, and than what the outlet encrypts at a time.
    let long = vec![5; 700_000];
    stream.say(&frame_of(&submit(1, long.clone()))).unwrap();
    let mut heard = Vec::new();
    let answer: Response = loop {
        heard.extend(hear(&stream).unwrap());
        if let Some((payload, _)) = frame::split(&heard, frame::MAX_PAYLOAD).unwrap() {
            break codec::decode(payload).unwrap();
        }
    };
    assert_eq!(answer.answer, Answer::Reply(long.into()));
}

#[test]
fn shared_replies_arrive_whole_and_in_order_with_and_without_tls() {
    let certificates = Certificates::new();
    let optional = Settings { is_optional: true, ..certificates.node("127.0.0.1") };
    let node = Node::start(speaking(1, optional), false);
    let (encrypted, _) = welcomed(&node, certificates.settings()).unwrap();
    let plain = TcpStream::connect(node.address).unwrap();
    plain.set_read_timeout(Some(PATIENCE)).unwrap();
    let plain = Stream::new(plain, None);
    plain.say(&opening(&hello(Caller::Client))).unwrap();
    hear(&plain).unwrap();
    // Two of these exceed a socket's buffer.
    let start = Bytes::from((0..251).collect::<Vec<u8>>().repeat(12_000));
    let shared = crate::net::SharedBytes::new(start.clone());
    for stream in [encrypted, plain] {
        let mut expected = Vec::new();
        for id in 1..=9 {
            stream.say(&frame_of(&submit(id, "x"))).unwrap();
            let ((_, reply), mut replies) = (node.next_request(), Replies::new());
            // The unshared large replies make the output go on in a new buffer.
            let is_shared = id % 3 > 0 && id < 6;
            let is_large = is_shared || (7..9).contains(&id);
            let whole = [if is_large { &start[..] } else { b"" }, b"rest"].concat();
            let answer = Answer::Reply(whole.into());
            if is_shared {
                reply.queue_shared(&shared, b"rest", &mut replies);
            } else {
                reply.queue(answer.clone(), &mut replies);
            }
            let members = None;
            expected.extend(frame_of(&Response { id, answer, members }));
        }
        let mut heard = vec![0; expected.len()];
        (&stream).read_exact(&mut heard).unwrap();
        assert!(heard == expected, "the frames differ");
    }
}

#[test]
fn a_plaintext_client_is_told_to_use_tls_unless_tls_is_optional() {
    let certificates = Certificates::new();
    let node = Node::start(speaking(1, certificates.node("127.0.0.1")), true);
    let mut client = Remote::connect(node.address);
    client.write(&opening(&hello(Caller::Client)));
    match client.read().unwrap() {
        Welcome::Refused(why) => assert!(why.contains("encrypted connections only"), "{why}"),
        other => panic!("{other:?}"),
    }
    client.expect_closed();
    let optional = Settings { is_optional: true, ..certificates.node("127.0.0.1") };
    let node = Node::start(speaking(1, optional), true);
    node.client().round_trip(1);
    assert!(welcomed(&node, certificates.settings()).is_ok());
}

#[test]
fn a_connected_client_does_not_wait_behind_queued_handshakes() {
    const CALLERS: u64 = 100;
    let certificates = Certificates::new();
    let optional = Settings { is_optional: true, ..certificates.node("127.0.0.1") };
    let node = Node::start_with_room(1, speaking(1, optional), false);
    let connect = |_| Remote::connect(node.address);
    let mut callers: Vec<Remote> = (0..CALLERS).map(connect).collect();
    let mut client = node.client();
    // Unlike a command, this request reaches the service within its connection's turn.
    let status = |id| Request { ask: Ask::Status, ..submit(id, "") };
    // The test service blocks the loop at the second request, until all the others have arrived.
    for (id, caller) in (0..).zip(&mut callers) {
        caller.write(&[opening(&hello(Caller::Client)), frame_of(&status(id))].concat());
    }
    client.ask(&status(CALLERS));
    let before = (0..).find(|_| {
        // Makes each handshake as slow as one with cryptography.
        let _ = channel::after(Duration::from_millis(2)).recv();
        node.next_request().0.id == CALLERS
    });
    assert!(before < Some(20), "{before:?} handshakes came first");
}

#[test]
fn nodes_switch_to_tls_one_at_a_time() {
    let certificates = Certificates::new();
    let optional = || Settings { is_optional: true, ..certificates.node("127.0.0.1") };
    let plain = Node::start(config(2), false);
    let changing = calling(plain.address, speaking(1, optional()));
    deliver(&changing, &plain, 2);
    let changed = Node::start(speaking(2, certificates.node("127.0.0.1")), false);
    let changing = calling(changed.address, speaking(1, optional()));
    deliver(&changing, &changed, 2);
}

/// A client's certificate is signed by the same authority, and must not make its owner a node.
#[test]
fn a_client_certificate_does_not_authenticate_a_node() {
    let certificates = Certificates::new();
    let second = Node::start(speaking(2, certificates.node("127.0.0.1")), false);
    let first = calling(second.address, speaking(1, certificates.client()));
    let refused = calling(second.address, speaking(1, certificates.settings()));
    for node in [&first, &refused] {
        expect_silence(node, &second);
    }
}

/// Node 2 takes nothing from this node 1.
fn expect_silence(from: &Node, second: &Node) {
    for round in 0..20 {
        from.peers.send(&[heartbeat(1, 2, round)]);
        let told = second.told.recv_timeout(Duration::from_millis(10));
        assert!(told.is_err(), "a message was taken");
    }
    assert!(from.welcomes.is_empty());
}

#[test]
fn peers_need_the_secret_and_clients_need_neither_it_nor_tls() {
    let (secrets, certificates) = (Secrets::new(), Certificates::new());
    let second = Node::start(showing(2, secrets.node(SECRET)), true);
    let unknown_peers = [
        config(1),
        showing(1, secrets.node("another secret of more than 24 characters")),
        speaking(1, certificates.node("127.0.0.1")),
    ];
    for peer in unknown_peers {
        expect_silence(&calling(second.address, peer), &second);
    }
    second.client().round_trip(1);
    let first = calling(second.address, showing(1, secrets.node(SECRET)));
    deliver(&first, &second, 2);
    // Nor does a node that has the secret say anything to one that has not.
    for without_secret in [config(2), speaking(2, certificates.node("127.0.0.1"))] {
        let without_secret = Node::start(without_secret, false);
        let first = calling(without_secret.address, showing(1, secrets.node(SECRET)));
        expect_silence(&first, &without_secret);
    }
}

#[test]
fn probing_a_node_with_a_secret_requires_the_secret() {
    let secrets = Secrets::new();
    let node = Node::start(showing(1, secrets.node(SECRET)), false);
    let probe = opening(&hello(Caller::Probe { to: 1 }));
    let mut plain = Remote::connect(node.address);
    plain.write(&probe);
    match plain.read().unwrap() {
        Welcome::Refused(why) => assert!(why.contains("--cluster-secret-file"), "{why}"),
        other => panic!("{other:?}"),
    }
    let session = secrets.node(SECRET).call("127.0.0.1:1").unwrap();
    let stream = Stream::new(TcpStream::connect(node.address).unwrap(), session);
    stream.say(&probe).unwrap();
    let heard = hear(&stream).unwrap();
    let (payload, _) = frame::split(&heard, MAX_HELLO).unwrap().unwrap();
    let told: Welcome = codec::decode(payload).unwrap();
    assert!(matches!(told, Welcome::Peer(_)), "{told:?}");
}

#[test]
fn a_connection_survives_a_certificate_reload() {
    let (certificates, others) = (Certificates::new(), Certificates::new());
    let settings = certificates.node("127.0.0.1");
    let config = speaking(1, settings.clone());
    let tls = config.tls.clone().unwrap();
    let node = Node::start(config, true);
    let (stream, _) = welcomed(&node, certificates.settings()).unwrap();
    // The files are those of another authority now.
    let new = others.node("127.0.0.1");
    std::fs::copy(&new.authority, &settings.authority).unwrap();
    let (new, old) = (new.own.unwrap(), settings.own.unwrap());
    std::fs::copy(new.0, old.0).unwrap();
    std::fs::copy(new.1, old.1).unwrap();
    tls.reload().unwrap();
    stream.say(&frame_of(&submit(1, "ping"))).unwrap();
    hear(&stream).unwrap();
    assert!(welcomed(&node, others.settings()).is_ok());
}

#[test]
fn an_unfinished_handshake_times_out() {
    let certificates = Certificates::new();
    let mut config = speaking(1, certificates.node("127.0.0.1"));
    config.limits.handshake = Duration::from_millis(100);
    let node = Node::start(config, true);
    for bytes in [&[0x16][..], &[0x16, 3, 1, 2, 0, 1]] {
        let mut client = Remote::connect(node.address);
        client.write(bytes);
        client.expect_closed();
    }
}

#[test]
fn an_unfinished_tls_handshake_is_treated_like_a_silent_connection() {
    let certificates = Certificates::new();
    let mut config = speaking(1, certificates.node("127.0.0.1"));
    config.limits.handshake = Duration::from_secs(2);
    let node = Node::start(config, true);
    let session = read(certificates.settings()).call(&node.address.to_string());
    let socket = TcpStream::connect(node.address).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    let stream = Stream::new(socket, session.unwrap());
    thread::scope(|scope| {
        let welcome = scope.spawn(|| hear(&stream));
        // Each takes as long as a greeting may take.
        for _ in 0..2 {
            let mut slow = Remote::connect(node.address);
            slow.write(&[0x16]);
            slow.expect_closed();
        }
        stream.say(&opening(&hello(Caller::Client))).unwrap();
        assert!(!welcome.join().unwrap().unwrap().is_empty());
    });
}

#[test]
fn a_handshake_that_was_abandoned_in_the_queue_is_not_answered() {
    let certificates = Certificates::new();
    let net = Net::bind(speaking(1, certificates.node("127.0.0.1"))).unwrap();
    let session = read(certificates.settings()).call(&net.local_addr().to_string());
    let socket = TcpStream::connect(net.local_addr()).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    let stream = Stream::new(socket, session.unwrap());
    stream.say(&[]).unwrap();
    stream.socket().shutdown(std::net::Shutdown::Write).unwrap();
    let _node = Node::run(1, net, 1 << 10, true);
    assert_eq!(stream.socket().peek(&mut [0]).unwrap(), 0);
}
