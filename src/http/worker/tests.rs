use super::*;
use crate::client::tests::rerouting::{NEVER, failover, wait_for};
use crate::http::Acceptor;
use crate::net::TestConnection;
use crate::testkit::FakeNode;

#[test]
fn a_put_leaves_a_silent_leader_without_a_timeout_and_is_executed_once() {
    let mut node = FakeNode::new();
    let (routes, context) = failover(&node);
    let multiplexer = Multiplexer::new(1, "").unwrap();
    let forwarder = Forwarder::new(&context).unwrap().with_routes(routes, NEVER);
    let worker = Arc::new(Worker {
        context,
        has_gateway: false,
        dial_address: OnceLock::new(),
        inbox: Mutex::default(),
        checks: Mutex::default(),
        waker: multiplexer.waker().unwrap(),
        is_stopping: AtomicBool::new(false),
    });
    let acceptor = Acceptor {
        worker: worker.clone(),
        thread: Some(thread::spawn(move || {
            worker.run(multiplexer, forwarder, None).unwrap()
        })),
    };

    let mut client = TestConnection::new(&acceptor, &mut node).unwrap();
    client.send(b"PUT /keys/k HTTP/1.1\r\nhost: localhost\r\n");
    // A second execution would fail this precondition.
    client.send(b"if-none-match: *\r\ncontent-length: 1\r\n\r\nv");
    client.hear(&mut node);
    let response = wait_for("the new leader's reply", || {
        Some(client.receive().unwrap()).filter(|it| !it.is_empty())
    });
    assert!(
        response.starts_with(b"HTTP/1.1 20"),
        "{}",
        response.escape_ascii()
    );
}
