use crate::client::tests::rerouting::wait_for;
use crate::frontend::forwarder::tests::at_silent_leader;
use crate::net::TestConnection;
use crate::testkit::FakeNode;

#[test]
fn a_put_leaves_a_silent_leader_without_a_timeout_and_is_executed_once() {
    let mut node = FakeNode::new();
    let acceptor = crate::frontend::http::serve(&at_silent_leader(&node), None).unwrap();
    let mut client = TestConnection::new(&*acceptor, &mut node).unwrap();
    client.send(b"PUT /keys/k HTTP/1.1\r\nhost: localhost\r\n");
    // A second execution would fail this precondition.
    client.send(b"if-none-match: *\r\ncontent-length: 1\r\n\r\nv");
    client.hear(&mut node);
    let response = wait_for("the new leader's reply", || {
        acceptor.flush(&mut node);
        Some(client.receive().unwrap()).filter(|it| !it.is_empty())
    });
    assert!(response.starts_with(b"HTTP/1.1 20"), "{}", response.escape_ascii());
}
