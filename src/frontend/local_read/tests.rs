use std::sync::mpsc;

use parking_lot::Mutex;

use super::*;
use crate::frontend::Frontend;
use crate::frontend::local_state::tests::node_at;
use crate::testkit::FakeNode;

const TOO_LONG: Duration = LONGEST_CALL.saturating_mul(2);

/// The state of the client at a time.
#[derive(Clone, Copy)]
struct Moment(Client, Duration);

const START: Moment = Moment(Client::Waiting, Duration::ZERO);

#[derive(Debug, PartialEq)]
enum End {
    Replied { parts: u64, has_whole_budget: bool },
    Refused(NoState),
}

const WITH_PART: End = End::Replied { parts: BUDGET_PARTS, has_whole_budget: false };
const WITH_WHOLE: End = End::Replied { parts: 1, has_whole_budget: true };

struct TestRead {
    workers: Arc<Workers>,
    now: Arc<Mutex<Moment>>,
    exceeds_at: Option<Moment>,
    end: mpsc::SyncSender<End>,
}

impl Read for TestRead {
    type Output = u64;

    fn attempt(&mut self, _: &Kv, parts: u64) -> Option<u64> {
        let Some(moment) = self.exceeds_at.filter(|_| parts > 1) else {
            return Some(parts);
        };
        *self.now.lock() = moment;
        None
    }

    fn finish(self, result: Result<u64, NoState>) {
        let has_whole_budget = self.workers.is_whole_budget_taken();
        let replied = |parts| End::Replied { parts, has_whole_budget };
        self.end.send(result.map_or_else(End::Refused, replied)).unwrap();
    }
}

/// Runs a read that gets a thread at `start`, and may exceed its part of the budget later.
fn run(start: Moment, exceeds_at: Option<Moment>) -> End {
    let now = Arc::new(Mutex::new(start));
    let timed = now.clone();
    let clock = Box::new(move || timed.lock().1);
    let frontend = Frontend::without_thread(FakeNode::new().context(), clock).unwrap();
    scopeguard::defer!(frontend.stop());
    frontend.forwarder.attach(node_at(1));
    let (end, ended) = mpsc::sync_channel(1);
    let read = TestRead { workers: frontend.workers.clone(), now: now.clone(), exceeds_at, end };
    let driver = Driver {
        forwarder: frontend.forwarder.clone(),
        workers: frontend.workers.clone(),
        client: Arc::new(move || now.lock().0),
        position: Position::Revision(0),
        began: Duration::ZERO,
    };
    let owner = Owner { user: None, client: None, kind: Kind::Read };
    driver.start(owner, read);
    ended.recv_timeout(TOO_LONG).unwrap()
}

#[test]
fn only_a_large_read_takes_the_whole_budget_and_keeps_it_for_its_reply() {
    assert_eq!(run(START, None), WITH_PART);
    assert_eq!(run(START, Some(START)), WITH_WHOLE);
}

#[test]
fn the_state_of_its_client_limits_how_long_a_read_waits() {
    for (client, waited, end) in [
        (Client::Waiting, LONGEST_CALL, WITH_PART),
        (Client::Waiting, TOO_LONG, End::Refused(NoState::TimedOut)),
        (Client::Behind, TOO_LONG, End::Refused(NoState::TimedOut)),
        (Client::HalfClosed, HALF_CLOSED_WAIT, WITH_PART),
        (Client::HalfClosed, LONGEST_CALL, End::Refused(NoState::Stopped)),
        (Client::Closed, Duration::ZERO, End::Refused(NoState::Stopped)),
    ] {
        assert_eq!(run(Moment(client, waited), None), end);
    }
}

#[test]
fn a_long_first_attempt_ends_a_read_only_if_its_client_takes_no_reply() {
    for (client, end) in [
        (Client::Waiting, WITH_WHOLE),
        (Client::HalfClosed, WITH_WHOLE),
        (Client::Behind, End::Refused(NoState::TimedOut)),
        (Client::Closed, End::Refused(NoState::Stopped)),
    ] {
        assert_eq!(run(START, Some(Moment(client, TOO_LONG))), end);
    }
}
