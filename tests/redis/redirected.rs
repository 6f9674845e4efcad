//! With the role `actual`, clients that can find the leader themselves are sent there.

use raftkv::client::Clerk;
use raftkv::wire::members::ChangeRequest;

use crate::common::{Nodes, wait_until};

#[test]
fn a_cluster_client_is_redirected_to_the_leader_but_can_read_at_any_node() {
    let nodes = Nodes::with_actual_roles(3);
    let leader = nodes.leader();
    let mut client = nodes.client((leader + 1) % 3);
    let moved = format!("-MOVED 866 {}\r\n", nodes.address(leader));
    // A follower serves a client that has not asked for the cluster's nodes: such a client may not
    // understand MOVED.
    assert_eq!(client.ask("SET hello 1"), "+OK\r\n");
    assert!(client.ask("CLUSTER SLOTS").starts_with('*'));
    for (command, answer) in [
        ("GET hello", &moved[..]),
        ("READONLY", "+OK\r\n"),
        ("GET hello", "$1\r\n1\r\n"),
        ("SET hello 2", &moved),
        ("READWRITE", "+OK\r\n"),
        ("GET hello", &moved),
    ] {
        assert_eq!(client.ask(command), answer, "{command}");
    }
}

/// If the follower served the second `INCR`, the client would send the redirected `SET` to the
/// leader afterwards, and the `SET` would wipe out an acknowledged write.
#[test]
fn equal_commands_of_a_pipeline_are_all_sent_to_the_leader() {
    let nodes = Nodes::with_actual_roles(3);
    let leader = nodes.leader();
    let mut client = nodes.client((leader + 1) % 3);
    assert_eq!(client.ask("SET hello 1"), "+OK\r\n");
    assert!(client.ask("CLUSTER SLOTS").starts_with('*'));
    client.write(b"SET hello 0\r\nINCR hello\r\nINCR hello\r\n");
    let moved = format!("-MOVED 866 {}\r\n", nodes.address(leader));
    for _ in 0..3 {
        assert_eq!(client.answer(), moved);
    }
}

/// The former leader would send the client back, and so on without end.
#[test]
fn a_node_that_has_become_the_leader_sends_no_client_to_the_former_one() {
    let nodes = Nodes::with_actual_roles(3);
    let next = (nodes.leader() + 1) % 3;
    let mut client = nodes.client(next);
    assert_eq!(client.ask("SET hello 1"), "+OK\r\n");
    assert!(client.ask("CLUSTER SLOTS").starts_with('*'));
    nodes.make_leader(next);
    client.wait_for("ROLE", "master");
    assert_eq!(client.ask("GET hello"), "$1\r\n1\r\n");
}

/// A removed node never campaigns and hears of no new leader: its last one may be gone for good.
#[test]
fn a_removed_node_sends_no_client_to_a_leader_that_it_does_not_hear() {
    let nodes = Nodes::with_actual_roles(3);
    let leader = nodes.leader();
    let removed = (leader + 1) % 3;
    let mut client = nodes.client(removed);
    assert_eq!(client.ask("SET hello 1"), "+OK\r\n");
    assert_eq!(client.ask("CLIENT CAPA redirect"), "+OK\r\n");
    let clerk = Clerk::connect([nodes.address(leader).to_string()]).unwrap();
    let remove = ChangeRequest::Remove(removed as u64 + 1);
    clerk.change_members(remove, false).unwrap();
    wait_until("the client is still sent away", || client.ask("GET hello") == "$1\r\n1\r\n");
}

#[test]
fn a_transaction_does_not_overtake_a_redirected_write() {
    let nodes = Nodes::with_actual_roles(3);
    let mut client = nodes.client((nodes.leader() + 1) % 3);
    assert_eq!(client.ask("SET hello 1"), "+OK\r\n");
    assert!(client.ask("CLUSTER SLOTS").starts_with('*'));
    client.write(b"SET hello 0\r\nMULTI\r\nINCR hello\r\nEXEC\r\n");
    for start in ["-MOVED", "+OK", "-MOVED", "-EXECABORT"] {
        let reply = client.answer();
        assert!(reply.starts_with(start), "{reply}");
    }
}
