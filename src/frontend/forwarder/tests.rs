use super::*;
use crate::client::tests::rerouting::{NEVER, failover, wait_for};
use crate::frontend::Frontend;
use crate::kv::Op;
use crate::testkit::FakeNode;

/// A follower whose leader executes a write and falls silent, and whose requests never time out.
pub(crate) fn at_silent_leader(node: &FakeNode) -> Arc<Frontend> {
    let (routes, context) = failover(node);
    without_timeouts(routes, context)
}

pub(crate) fn without_timeouts(routes: Routes, mut context: NodeContext) -> Arc<Frontend> {
    // Accepts the name that the test's servers have.
    context.cluster.clear();
    let frontend = Frontend::start(context, |it| Ok(it.clone())).unwrap();
    *frontend.forwarder.dispatcher.lock() = Dispatcher::new(routes, NEVER, NEVER);
    frontend
}

/// Makes the forwarder find its node without a leader at this time.
pub(crate) fn lose_leader(forwarder: &Forwarder, now: Duration) {
    let mut dispatcher = forwarder.dispatcher.lock();
    forwarder.policy.lock().follow(now, &mut dispatcher, None, |_| true);
}

#[test]
fn a_write_leaves_a_silent_leader_without_a_timeout_and_is_executed_once() {
    let mut node = FakeNode::new();
    let frontend = at_silent_leader(&node);
    scopeguard::defer!(frontend.stop());
    let (tell, told) = crossbeam::channel::bounded(1);
    let (key, value) = ("k".into(), "v".into());
    let append = Outgoing::Native(RequestKind::Write(Op::Append { key, value }));
    frontend
        .forwarder
        .request(Principal::Anonymous, append, move |result, _| tell.send(result).unwrap());
    frontend.flush(&mut node);
    let result = wait_for("the new leader's reply", || told.try_recv().ok());
    assert_eq!(result, Ok(Reply::Appended(1)));
}
