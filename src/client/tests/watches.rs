//! Watches of a Clerk that gets no answer.

use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use crate::client::cause::{HANDSHAKE_TIMED_OUT, TIMED_OUT};
use crate::client::{Answered, CallError, Clerk, Ended, Error, Options, Stop, Transport, Watcher};
use crate::kv::{Reply, Revision, Transacted, Watch};
use crate::raft::Index;
use crate::testkit::{Cluster, Link};
use crate::wire::client::{Answer, Ask, UnknownCause};
use crate::wire::codec;

/// A deadline that no test reaches.
const HOUR: Duration = Duration::from_secs(3600);

type Script = Box<dyn FnMut(&str, Duration, &Stop) -> Result<Answer, CallError> + Send>;

/// A transport that answers by a script, which gets the server, the timeout and the stop.
struct Scripted(Mutex<Script>);

impl Scripted {
    fn set(
        &self,
        script: impl FnMut(&str, Duration, &Stop) -> Result<Answer, CallError> + Send + 'static,
    ) {
        *self.0.lock() = Box::new(script);
    }
}

impl Transport for Scripted {
    fn call(
        &self,
        server: &str,
        _: &Ask,
        _: Index,
        timeout: Duration,
        stop: &Stop,
    ) -> Result<Answered, CallError> {
        self.0.lock()(server, timeout, stop).map(Answered::from)
    }
}

/// A watcher whose start has failed, and which has reported that.
fn unbegun(deadline: Duration) -> (Clerk, Watcher, Arc<Scripted>) {
    let refuse: Script = Box::new(|_, _, _| Ok(Answer::Invalid("not now".into())));
    let transport = Arc::new(Scripted(Mutex::new(refuse)));
    let options = Options { deadline, attempt_timeout: HOUR, ..Options::default() };
    let clerk = Clerk::over(transport.clone(), ["a:1", "b:1", "c:1"], options).unwrap();

    let mut watcher = clerk.watch(Watch::key("k", 0));
    assert!(matches!(watcher.next(), Some(Err(_))));
    assert_eq!(watcher.position(), 0);
    (clerk, watcher, transport)
}

/// What a frozen server does with a request that has a short timeout.
fn time_out(timeout: Duration) -> Result<Answer, CallError> {
    assert!(timeout < HOUR / 2, "the request outlasts the caller's timeout");
    std::thread::sleep(timeout);
    Err(CallError::Lost("timed out".into()))
}

/// The answer to a watcher's read of the current revision.
fn read_at(revision: Revision) -> Answer {
    let read = Transacted { revision, held: true, outcomes: Vec::new() };
    Answer::Reply(codec::to_bytes(&Reply::Transacted(read)))
}

/// Whether a short call begins the watch, which the call must then report.
fn begins_at(revision: Revision, watcher: &mut Watcher) -> bool {
    let ended = watcher.next_within(Duration::from_millis(5));
    let has_begun = Watcher::position(watcher) == revision;
    match ended {
        Err(Ended::Quiet) if !has_begun => false,
        Err(Ended::Failed(Error::Forgotten { first, .. })) if has_begun => first == revision,
        other => panic!("{other:?} from {watcher:?}"),
    }
}

#[test]
fn the_timeout_ends_the_wait_of_a_watcher_that_has_not_begun() {
    let (_clerk, mut watcher, transport) = unbegun(HOUR);
    transport.set(|_, timeout, _| time_out(timeout));

    let ended = watcher.next_within(Duration::from_millis(20));
    assert!(matches!(ended, Err(Ended::Quiet)), "{ended:?}");
}

#[test]
fn a_stop_or_a_cancellation_ends_the_wait_of_a_watcher_that_has_not_begun() {
    for is_stopped in [true, false] {
        let (clerk, mut watcher, transport) = unbegun(HOUR);
        let stopper = watcher.stopper();
        let canceller = clerk.canceller();
        transport.set(move |_, _, stop| {
            if is_stopped {
                stopper.stop();
            } else {
                canceller.cancel();
            }
            assert!(stop.is_set(), "the request goes on");
            Err(CallError::Lost("cancelled".into()))
        });

        match watcher.next_within(Duration::MAX) {
            Err(Ended::Stopped) => assert!(is_stopped),
            Err(Ended::Failed(Error::Cancelled { .. })) => assert!(!is_stopped),
            other => panic!("{other:?}"),
        }
    }
}

#[test]
fn short_calls_of_a_watcher_that_has_not_begun_add_up_to_an_outage() {
    let deadline = Duration::from_millis(200);
    let (_clerk, mut watcher, transport) = unbegun(deadline);
    transport.set(|_, _, _| Err(CallError::NotSent("down".into())));

    let mut calls = (0..1000).map(|_| watcher.next_within(Duration::from_millis(20)));
    match calls.find(|result| !matches!(result, Err(Ended::Quiet))) {
        Some(Err(Ended::Failed(Error::Unavailable { waited, .. }))) => assert!(waited >= deadline),
        other => panic!("{other:?}"),
    }
}

#[test]
fn short_calls_begin_a_watch_whichever_server_alone_answers() {
    for alive in ["a:1", "b:1", "c:1"] {
        let (_clerk, mut watcher, transport) = unbegun(HOUR);
        let mut reply = Some(read_at(7));
        transport.set(move |server, timeout, _| match reply.take_if(|_| server == alive) {
            Some(reply) => Ok(reply),
            None => time_out(timeout),
        });

        let has_begun = (0..100).any(|_| begins_at(8, &mut watcher));
        assert!(has_begun, "{alive}");
    }
}

#[test]
fn short_calls_begin_a_watch_however_a_slow_server_times_out() {
    let failures = [
        Err(CallError::NotSent(TIMED_OUT.into())),
        Err(CallError::NotSent(HANDSHAKE_TIMED_OUT.into())),
        Err(CallError::Lost(TIMED_OUT.into())),
        Ok(Answer::Unknown(UnknownCause::Timeout)),
    ];
    for failure in failures {
        let (_clerk, mut watcher, transport) = unbegun(HOUR);
        let name = format!("{failure:?}");
        let mut reply = Some(read_at(7));
        let read_time = Duration::from_millis(300);
        transport.set(move |_, timeout, _| match reply.take_if(|_| timeout >= read_time) {
            Some(reply) => Ok(reply),
            None => {
                std::thread::sleep(timeout.min(read_time));
                failure.clone()
            }
        });

        let has_begun = (0..20).any(|_| begins_at(8, &mut watcher));
        assert!(has_begun, "{name}");
    }
}

#[test]
fn short_calls_begin_a_watch_at_a_near_leader_with_distant_followers() {
    let cluster = Cluster::of_stores(3);
    let deadline = Duration::from_secs(1);
    let clerk = cluster.clerk_with(Options { deadline, ..Options::default() });
    cluster.set_all_links(Link::CUT);
    let mut watcher = clerk.watch(Watch::key("k", 0));
    assert!(matches!(watcher.next(), Some(Err(_))));

    let delay = Duration::from_millis(40);
    cluster.set_all_links(Link { min_delay: delay, max_delay: delay, ..Link::default() });
    cluster.wait_for("the start of the watch", |_| {
        assert!(watcher.next_within(Duration::from_millis(5)).is_err());
        (watcher.position() > 0).then_some(())
    });
}

#[test]
fn short_calls_stay_short_while_no_server_listens() {
    let (_clerk, mut watcher, transport) = unbegun(HOUR);
    transport.set(|_, timeout, _| {
        assert!(timeout < Duration::from_secs(1), "{timeout:?}");
        Err(CallError::NotSent(ErrorKind::ConnectionRefused.to_string()))
    });

    for _ in 0..8 {
        assert!(matches!(watcher.next_within(Duration::from_millis(5)), Err(Ended::Quiet)));
    }
}

#[test]
fn a_timeout_of_zero_fetches_changes_and_a_timely_start_reports_no_loss() {
    let cluster = Cluster::of_stores(3);
    let clerk = cluster.clerk();
    let mut watcher = clerk.watch(Watch::key("k", 0));
    clerk.put("k", "v").unwrap();

    let changeset = cluster.wait_for("the change", |_| match watcher.next_within(Duration::ZERO) {
        Err(Ended::Quiet) => None,
        result => Some(result.unwrap()),
    });
    assert_eq!(changeset.changes[0].key, "k");
}

#[test]
fn a_watch_that_starts_late_reports_possible_losses_once_and_goes_on() {
    let cluster = Cluster::of_stores(1);
    let options = Options { deadline: Duration::from_millis(200), ..Options::default() };
    let clerk = cluster.clerk_with(options);
    cluster.crash(1);
    let mut watcher = clerk.watch(Watch::key("k", 0));
    cluster.restart(1);
    let writer = cluster.clerk();
    writer.put("k", "missed").unwrap();

    let mut next = || {
        cluster.wait_for("the watcher", |_| match watcher.next_within(Duration::ZERO) {
            Err(Ended::Failed(Error::Unavailable { .. })) => None,
            Err(Ended::Quiet) => (watcher.position() > 0).then_some(Err(Ended::Quiet)),
            result => Some(result),
        })
    };
    let Err(Ended::Failed(error @ Error::Forgotten { .. })) = next() else {
        panic!("the watcher hides a missed change");
    };
    assert!(error.to_string().contains("may have missed"), "{error}");

    let revision = writer.txn().put("k", "seen").commit().unwrap().revision;
    let told = std::iter::repeat_with(next).find(|next| !matches!(next, Err(Ended::Quiet)));
    assert_eq!(told.unwrap().unwrap().revision, revision);
}

#[test]
fn the_end_of_a_watch_is_an_error_with_the_message_of_its_cause() {
    let cause = Error::Cancelled { maybe_executed: false };
    let message = cause.to_string();
    let ended: Box<dyn std::error::Error + Send + Sync> = Ended::Failed(cause).into();
    assert_eq!(ended.to_string(), message);
}

/// Each call began to count again for how long no server had answered. So who waited a second at a
/// time was told forever that nothing has changed.
#[test]
fn a_watcher_that_polls_with_short_timeouts_reports_an_unreachable_cluster() {
    let nobody = super::server::dead_address();
    let options = Options { deadline: Duration::from_millis(300), ..Options::default() };
    let clerk = Clerk::with_options([nobody], options).unwrap();
    let mut watcher = clerk.watch(Watch::key("k", 1));
    let mut calls = (0..100).map(|_| watcher.next_within(Duration::from_millis(20)));
    let ended = calls.find(|result| !matches!(result, Err(Ended::Quiet)));
    let is_told = matches!(ended, Some(Err(Ended::Failed(Error::Unavailable { .. }))));
    assert!(is_told, "{ended:?}");
}
