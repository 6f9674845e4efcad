use super::*;
use crate::client::tests::rerouting::{NEVER, failover, wait_for};
use crate::kv::Op;
use crate::testkit::FakeNode;

/// The etcd front end uses the same forwarder.
#[test]
fn a_write_leaves_a_silent_leader_without_a_timeout_and_is_executed_once() {
    let mut node = FakeNode::new();
    let (routes, context) = failover(&node);
    let multiplexer = Multiplexer::new(1, "").unwrap();
    let forwarder =
        Forwarder::new(context, multiplexer.start(), multiplexer.waker().unwrap()).unwrap();
    *forwarder.dispatcher.lock() = Dispatcher::new(routes, NEVER, NEVER);

    let (tell, told) = crossbeam::channel::bounded(1);
    let (key, value) = ("k".into(), "v".into());
    let append = Outgoing::Native(RequestKind::Write(Op::Append { key, value }));
    forwarder.request(Principal::Nobody, append, move |result, _| {
        tell.send(result).unwrap()
    });
    forwarder.flush(&mut node);
    let result = std::thread::scope(|scope| {
        scope.spawn(|| forwarder.forward(multiplexer).unwrap());
        scopeguard::defer!(forwarder.stop());
        wait_for("the new leader's reply", || told.try_recv().ok())
    });
    assert_eq!(result, Ok(Reply::Appended(1)));
}
