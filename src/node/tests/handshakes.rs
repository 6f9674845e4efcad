//! The event loop must not wait for a stalled peers file, or for many status requests.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;

use serde::Serialize;
use serde::de::DeserializeOwned;

use super::disk::WatchedDisk;
use super::*;
use crate::node::peers::handshake_rules::founding_digest;
use crate::wire::client::{Answer, Ask, Request, Response};
use crate::wire::handshake::{
    Caller, Hello, MAGIC, MAX_HELLO, PeerHello, Standing, VERSION, Welcome,
};
use crate::wire::{codec, frame};

/// A connection on which a test sends and reads the frames of the protocol itself.
pub(super) struct Raw(TcpStream);

impl Raw {
    pub fn open(node: &Handle<impl StateMachine>, caller: Caller) -> Self {
        let mut raw = Self::on(TcpStream::connect(node.address().unwrap()).unwrap());
        raw.0.write_all(&MAGIC).unwrap();
        raw.send(&Hello { version: VERSION, cluster: "raftkv".to_string(), caller });
        raw
    }

    /// Uses a connection that is open.
    pub fn on(socket: TcpStream) -> Self {
        socket.set_read_timeout(Some(PATIENCE)).unwrap();
        Self(socket)
    }

    /// Reads the hello of whoever has opened the connection.
    pub fn caller(&mut self) -> Caller {
        let mut magic = [0; MAGIC.len()];
        self.0.read_exact(&mut magic).unwrap();
        self.receive::<Hello>().caller
    }

    /// Reads the hello of a node that has opened the connection.
    pub fn called(&mut self) -> PeerHello {
        match self.caller() {
            Caller::Peer(peer) => peer,
            other => panic!("{other:?}"),
        }
    }

    pub fn send(&mut self, value: &impl Serialize) {
        let mut bytes = Vec::new();
        frame::put(value, &mut bytes);
        self.0.write_all(&bytes).unwrap();
    }

    pub fn receive<T: DeserializeOwned>(&mut self) -> T {
        let mut bytes = Vec::new();
        loop {
            if let Some((payload, _)) = frame::split(&bytes, MAX_HELLO).unwrap() {
                return codec::decode(payload).unwrap();
            }
            let mut byte = [0];
            let read = self.0.read_exact(&mut byte);
            read.expect("an answer comes, whatever the disk does");
            bytes.push(byte[0]);
        }
    }

    /// Waits until the other side has closed the connection.
    pub fn await_end(&mut self) {
        let read = self.0.read_to_end(&mut Vec::new());
        assert!(!read.is_err_and(|error| error.kind() == ErrorKind::WouldBlock), "it stays open");
    }

    /// Whether no byte has arrived on the connection.
    fn has_nothing(&mut self) -> bool {
        self.0.set_nonblocking(true).unwrap();
        let read = self.0.read(&mut [0]);
        self.0.set_nonblocking(false).unwrap();
        read.is_err_and(|error| error.kind() == ErrorKind::WouldBlock)
    }
}

/// Node 1 of three; nothing listens at the addresses of the others.
pub(super) fn node(disk: &WatchedDisk) -> Handle<Machine> {
    node_among(disk, [2, 3])
}

/// Node 1 of three; the others listen at these ports.
pub(super) fn node_among(disk: &WatchedDisk, [second, third]: [u16; 2]) -> Handle<Machine> {
    let members = [(1, 1), (2, second), (3, third)];
    let members = members.map(|(id, port)| (id, format!("127.0.0.1:{port}")));
    let mut config = Config::new(1, members, "in memory");
    config.listen = Some("127.0.0.1:0".to_string());
    let machine = Machine(Box::new(|| {}), |_| Ok(()));
    Node::serve(config, machine, &disk.disk()).unwrap()
}

pub(super) fn peer(from: u64, dir: u128) -> Caller {
    Caller::Peer(peer_hello(from, dir))
}

pub(super) fn peer_hello(from: u64, dir: u128) -> PeerHello {
    PeerHello {
        from,
        to: 1,
        machine: "a test's machine".to_string(),
        dir,
        to_dir: None,
        address: String::new(),
        lineage: 0,
        configuration: 0,
        founding: founding_digest([1, 2, 3]),
        admitted: false,
    }
}

pub(super) fn standing(welcome: &Welcome) -> &Standing {
    match welcome {
        Welcome::Peer(welcome) if welcome.id == 1 => &welcome.standing,
        other => panic!("{other:?}"),
    }
}

fn is_witness(welcome: &Welcome) -> bool {
    *standing(welcome) == Standing::Witness
}

fn is_non_member(welcome: &Welcome) -> bool {
    matches!(standing(welcome), Standing::Stranger { .. })
}

/// A status must not wait for the disk, and a peer is welcomed only once its directory id is on
/// disk.
#[test]
fn a_peer_is_welcomed_once_it_is_recorded_and_no_other_client_waits_for_that() {
    let disk = WatchedDisk::new();
    let node = node(&disk);
    let hang = disk.hang("peers");
    let mut second = Raw::open(&node, peer(2, 7));
    disk.wait_for_hanging_write();
    let mut third = Raw::open(&node, peer(3, 8));
    let mut client = Raw::open(&node, Caller::Client);
    assert!(matches!(client.receive(), Welcome::Accepted { id: 1, .. }));
    client.send(&Request { id: 5, timeout_ms: 1000, known: 0, ask: Ask::Status });
    let response: Response = client.receive();
    assert_eq!(response.id, 5);
    assert!(second.has_nothing() && third.has_nothing());
    let mut again = Raw::open(&node, peer(2, 9));
    drop(hang);
    for peer in [&mut second, &mut third] {
        assert!(is_witness(&peer.receive()));
    }
    assert!(is_non_member(&again.receive()), "the directory 7 came first");
}

/// The node remembers what it has written: nothing has to be written for a peer that it knows.
#[test]
fn a_known_peer_is_welcomed_while_the_disk_hangs() {
    let disk = WatchedDisk::new();
    let first = node(&disk);
    assert!(is_witness(&Raw::open(&first, peer(2, 7)).receive()));
    first.shutdown();
    let next = node(&disk);
    let hang = disk.hang("peers");
    assert!(is_witness(&Raw::open(&next, peer(2, 7)).receive()));
    assert!(is_non_member(&Raw::open(&next, peer(2, 8)).receive()));
    drop(hang);
}

/// A status is expensive, and heartbeats would wait behind hundreds of them.
#[test]
fn concurrent_status_requests_share_one_computation() {
    const ASKED: u64 = 400;
    let node = node(&WatchedDisk::new());
    let mut client = Raw::open(&node, Caller::Client);
    assert!(matches!(client.receive(), Welcome::Accepted { id: 1, .. }));
    let mut requests = Vec::new();
    for id in 0..ASKED {
        let request = Request { id, timeout_ms: 1000, known: 0, ask: Ask::Status };
        frame::put(&request, &mut requests);
    }
    client.0.write_all(&requests).unwrap();
    let mut moments = BTreeSet::new();
    for id in 0..ASKED {
        let response: Response = client.receive();
        assert_eq!(response.id, id);
        match response.answer {
            Answer::Status(status) => moments.insert(status.uptime_ms),
            other => panic!("{other:?}"),
        };
    }
    // The requests may arrive in a few parts, and each part gets a status of its own.
    assert!(moments.len() <= 4, "{moments:?}");
}
