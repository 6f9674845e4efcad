//! Peer handshakes with a running node.

use std::net::{SocketAddr, TcpListener};
use std::sync::mpsc::sync_channel;
use std::time::Instant;

use socket2::{Domain, Socket, Type};

use super::disk::WatchedDisk;
use super::handshakes::{Raw, node, node_among, peer, peer_hello, standing};
use super::*;
use crate::health::gauges;
use crate::node::peers::tcp::call;
use crate::raft::{DirectoryId, Index, NodeId};
use crate::wire::client::Ask;
use crate::wire::handshake::{Caller, PeerHello, PeerWelcome, Standing, Welcome};
use crate::wire::members::ChangeRequest;

/// Another node, as the test plays it.
struct Other {
    id: NodeId,
    listener: TcpListener,
}

impl Other {
    fn new(id: NodeId) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        Self { id, listener }
    }

    fn port(&self) -> u16 {
        self.listener.local_addr().unwrap().port()
    }

    /// Waits until the node calls, and welcomes it so.
    fn welcomes(&self, standing: Standing) -> (Raw, PeerHello) {
        let (sender, accepted) = sync_channel(1);
        let listener = self.listener.try_clone().unwrap();
        // Detached, because the node may never connect.
        std::thread::spawn(move || sender.send(listener.accept()));
        let accepted = accepted.recv_timeout(PATIENCE).expect("the node calls");
        let mut raw = Raw::on(accepted.unwrap().0);
        let hello = raw.called();
        raw.send(&Welcome::Peer(PeerWelcome {
            cluster: "raftkv".to_string(),
            id: self.id,
            machine: hello.machine.clone(),
            max_version: 1,
            dir: self.id.into(),
            lineage: 0,
            is_blank: false,
            standing,
        }));
        (raw, hello)
    }
}

fn non_member(configuration: Index, known: Option<DirectoryId>) -> Standing {
    Standing::Stranger {
        configuration,
        known: known.map(|dir| (Some(dir), "127.0.0.1:9".to_string())),
    }
}

fn refusal(mut raw: Raw) -> String {
    match raw.receive() {
        Welcome::Refused(why) => why,
        other => panic!("{other:?}"),
    }
}

#[test]
fn a_caller_that_expects_another_directory_or_machine_is_refused() {
    let node = node(&WatchedDisk::new());
    let dir = node.shared.with_raft(|raft| raft.member().dir);
    let meant = |to_dir| PeerHello { to_dir: Some(to_dir), ..peer_hello(2, 7) };
    let why = refusal(Raw::open(&node, Caller::Peer(meant(dir ^ 1))));
    assert!(why.contains("lost its directory, or runs twice"), "{why}");
    let other = PeerHello { machine: "another one".to_string(), ..meant(dir) };
    let why = refusal(Raw::open(&node, Caller::Peer(other)));
    assert!(why.contains("\"another one\""), "{why}");
    let welcome = Raw::open(&node, Caller::Peer(meant(dir))).receive();
    assert_eq!(*standing(&welcome), Standing::Witness);
}

#[test]
fn nodes_that_were_given_different_lists_refuse_each_other() {
    let node = node(&WatchedDisk::new());
    let other_list = PeerHello { founding: 7, ..peer_hello(2, 7) };
    let why = refusal(Raw::open(&node, Caller::Peer(other_list)));
    assert!(why.contains("the same list"), "{why}");
}

#[test]
fn a_probe_gets_the_directory_id_and_whether_the_directory_is_empty() {
    let node = node(&WatchedDisk::new());
    let dir = node.shared.with_raft(|raft| raft.member().dir);
    match Raw::open(&node, Caller::Probe { to: 1 }).receive() {
        Welcome::Peer(welcome) => {
            assert_eq!((welcome.id, welcome.dir), (1, dir));
            assert_eq!(welcome.machine, "a test's machine");
            assert!(welcome.is_blank);
        }
        other => panic!("{other:?}"),
    }
    let why = refusal(Raw::open(&node, Caller::Probe { to: 2 }));
    assert!(why.contains("this is node 1, not node 2"), "{why}");
}

/// Neither `Member` nor `Stranger` means that the peer has recorded this node's directory.
#[test]
fn only_witnesses_can_admit_a_node() {
    let (second, third) = (Other::new(2), Other::new(3));
    let node = node_among(&WatchedDisk::new(), [second.port(), third.port()]);
    let is_admitted = || node.shared.with_raft(|raft| raft.is_admitted());
    for standing in [Standing::Member, non_member(0, Some(9))] {
        let one = second.welcomes(standing.clone());
        let other = third.welcomes(standing);
        let own = node.shared.with_raft(|raft| raft.member().dir);
        assert_eq!((one.1.dir, other.1.dir), (own, own));
    }
    // The node has dialled them again, so it has read what they said before.
    let _one = second.welcomes(Standing::Witness);
    let other = third.welcomes(non_member(0, None));
    drop(other);
    let (_other, _) = third.welcomes(Standing::Member);
    assert!(!is_admitted(), "it needs both");
    drop(_other);
    let _other = third.welcomes(Standing::Witness);
    let deadline = Instant::now() + PATIENCE;
    while !is_admitted() {
        assert!(Instant::now() < deadline, "it is not admitted by both");
        std::thread::yield_now();
    }
}

#[test]
fn a_node_that_learns_that_the_cluster_exists_never_bootstraps_it_again() {
    let disk = WatchedDisk::new();
    let (second, third) = (Other::new(2), Other::new(3));
    let node = node_among(&disk, [second.port(), third.port()]);
    let welcome = Raw::open(&node, peer(3, 30)).receive();
    assert_eq!(*standing(&welcome), Standing::Witness);
    let (_second, hello) = second.welcomes(non_member(5, None));
    assert_ne!(hello.founding, 0);
    let deadline = Instant::now() + PATIENCE;
    while *standing(&Raw::open(&node, peer(3, 30)).receive()) == Standing::Witness {
        assert!(Instant::now() < deadline, "it still founds");
    }
    let (_third, hello) = third.welcomes(Standing::Witness);
    assert_eq!(hello.to, 3);
    // The thread `peers` ends when it has written that the node founds no more.
    let founds = || node.shared.membership.is_founding();
    while founds() {
        assert!(Instant::now() < deadline, "it is not written down");
        std::thread::yield_now();
    }
    node.shutdown();
    let again = node_among(&disk, [second.port(), third.port()]);
    let welcome = Raw::open(&again, peer(2, 20)).receive();
    assert_eq!(*standing(&welcome), Standing::Member);
    assert_eq!(third.welcomes(Standing::Member).1.founding, 0);
}

/// A node starts at its new address and is moved afterwards. Peers that do not know it reply to the
/// address that it advertises.
#[test]
fn a_node_moved_at_runtime_advertises_its_new_address() {
    let mut config = Config::new(1, [(1, "127.0.0.1:1".to_string())], "in memory");
    config.listen = Some("127.0.0.1:0".to_string());
    let machine = Machine(Box::new(|| {}), |_| Ok(()));
    let node = Node::serve(config, machine, &WatchedDisk::new().disk()).unwrap();
    let moved = node.address().unwrap().to_string();
    let change = ChangeRequest::Move { id: 1, address: moved.clone() };
    let ask = Ask::Change { change, force: false };
    let deadline = Instant::now() + PATIENCE;
    while node.shared.membership.address_of(1).as_ref() != Some(&moved) {
        let answer = node.ask(&ask, PATIENCE);
        // At first the directory of the founder is being entered into the log.
        assert!(Instant::now() < deadline, "{answer:?}");
    }
    let other = Other::new(5);
    let caller = PeerHello {
        address: format!("127.0.0.1:{}", other.port()),
        founding: 0,
        ..peer_hello(5, 5)
    };
    let _caller = Raw::open(&node, Caller::Peer(caller));
    assert_eq!(other.welcomes(Standing::Member).1.address, moved);
}

#[test]
fn the_status_names_unconnected_peers_and_has_a_process_number_for_each_start() {
    // It refuses connections, because it does not listen.
    let third = Socket::new(Domain::IPV4, Type::STREAM, None).unwrap();
    third.bind(&SocketAddr::from(([127, 0, 0, 1], 0)).into()).unwrap();
    let third_port = third.local_addr().unwrap().as_socket().unwrap().port();
    let disk = WatchedDisk::new();

    let processes = [(); 2].map(|()| {
        let second = Other::new(2);
        let node = node_among(&disk, [second.port(), third_port]);
        let _connection = second.welcomes(Standing::Witness);
        let address = node.address().unwrap().to_string();
        let ask = || call("raftkv", None, Caller::Client, &address, &Ask::Status, PATIENCE);
        let (Ok(Answer::Status(status)), Ok(Answer::Status(again))) = (ask(), ask()) else {
            panic!("no status");
        };

        let unconnected = [1, 2, 3].map(|id| status.gauge(&gauges::unconnected(id)));
        assert_eq!(unconnected, [None, None, Some(1)]);
        assert_eq!(again.gauge(gauges::PROCESS), status.gauge(gauges::PROCESS));
        status.gauge(gauges::PROCESS).expect("a process number")
    });
    assert_ne!(processes[0], processes[1], "a copy would pass for its original");
}
