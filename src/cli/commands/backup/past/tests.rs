use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use super::*;
use crate::client::{Answered, CallError, Options, Stop, Transport};
use crate::kv::Limits;
use crate::machine::StateMachine;
use crate::raft::{EntryId, Payload};

const LAST: Index = 20;

/// A deadline that only a failing test reaches.
const LONG: Duration = Duration::from_secs(60);

/// Nodes 1 and 2. Given a node, the function returns the first entry of its log, which ends with
/// [`LAST`], or `None` while the node is busy.
struct Logs<F>(F);

fn address(node: NodeId) -> String {
    format!("127.0.0.1:{node}")
}

impl<F: Fn(NodeId) -> Option<Index> + Send + Sync + 'static> Transport for Logs<F> {
    fn call(
        &self,
        server: &str,
        ask: &Ask,
        _: Index,
        _: Duration,
        _: &Stop,
    ) -> Result<Answered, CallError> {
        let Ask::Replay(request) = ask else { panic!("only the log is read") };
        let What::Entries { from } = codec::decode::<Request>(request).unwrap().what else {
            panic!("a snapshot is downloaded in vain");
        };
        let Some(first) = self.0(if server == address(1) { 1 } else { 2 }) else {
            return Ok(Answer::Busy.into());
        };
        let entry =
            |index| Entry { id: EntryId { term: 1, index }, time_ms: 0, payload: Payload::Empty };
        let entries = Vec::from_iter((from..=LAST).filter(|_| from >= first).map(entry));
        Ok(Answer::Reply(codec::to_bytes(&entries)).into())
    }
}

/// The nodes also have snapshots up to the entries 5, 10 and 20, written at 100 times their index.
fn with_logs(logs: impl Transport + 'static, deadline: Duration, check: impl FnOnce(&Past)) {
    let options = Options { deadline, ..Options::default() };
    let clerk = Clerk::over(Arc::new(logs), [1, 2].map(address), options).unwrap();
    let source = |node| {
        let snapshots = [5, 10, LAST].map(|base| (base, 100 * base)).into();
        Source { node, address: address(node), is_archived: false, snapshots }
    };
    let machine = Kv::new(Limits::default()).identity();
    check(&Past {
        clerk: &clerk,
        interrupt: &Interrupt::that_ends(),
        sources: Vec::from([1, 2].map(source)).into(),
        archives: RefCell::default(),
        problems: RefCell::default(),
        received: RefCell::default(),
        guard: MemoryGuard::new(),
        identity: Identity { cluster: "c".into(), node: 0, machine },
        last: LAST,
    });
}

fn with_log_from(first: Index, check: impl FnOnce(&Past)) {
    with_logs(Logs(move |_| Some(first)), LONG, check);
}

#[test]
fn an_entry_is_gone_only_if_a_node_says_so_and_busy_nodes_are_named() {
    let (has, lacks, busy) = (Some(1), Some(2), None);
    // The node that sends entry 1, and how many nodes the user is told to wait for.
    for (logs, expected) in [
        ([has, busy], Some((Some(1), 0))),
        ([lacks, has], Some((Some(2), 0))),
        ([busy, has], Some((Some(2), 0))),
        ([lacks, lacks], Some((None, 0))),
        ([lacks, busy], Some((None, 1))),
        ([busy, lacks], Some((None, 1))),
        ([busy, busy], None),
    ] {
        with_logs(Logs(move |node| logs[node as usize - 1]), RETRY_INTERVAL, |past| {
            let sender = past.chunk(1).ok().map(|found| found.map(|_| past.last_node()));
            assert_eq!(sender.map(|node| (node, past.problems().len())), expected, "{logs:?}");
        });
    }
}

#[test]
fn a_busy_node_is_asked_again_although_another_lacks_the_entry() {
    let asked = AtomicU64::new(0);
    let logs = Logs(move |node| match node {
        1 => Some(2),
        _ => (asked.fetch_add(1, Ordering::Relaxed) >= 2).then_some(1),
    });
    with_logs(logs, LONG, |past| {
        assert!(past.chunk(1).unwrap().is_some());
        assert!(past.problems().is_empty());
    });
}

#[test]
fn a_search_by_time_starts_from_a_snapshot_that_was_written_strictly_earlier() {
    with_log_from(1, |past| {
        let base = |time| past.base_written_before(UnixMs(time)).unwrap();
        assert_eq!([499, 500, 501, 1000, 1001].map(base), [0, 0, 5, 5, 10]);
    });
}

#[test]
fn a_base_is_usable_only_if_the_log_has_its_next_entry_or_ends_there() {
    for (first, from, expected) in [
        (1, 0, Some(0)),
        (2, 0, Some(5)),
        (6, 0, Some(5)),
        (7, 0, Some(10)),
        (12, 0, Some(LAST)),
        (1, 5, Some(5)),
        (1, 6, Some(10)),
        (1, LAST + 1, None),
    ] {
        with_log_from(first, |past| {
            assert_eq!(past.base_from(from).unwrap(), expected, "log from {first}, {from}");
        });
    }
}

#[test]
fn a_point_in_a_gap_of_the_log_is_refused_before_a_snapshot_is_downloaded() {
    for last in [4, 6, 9] {
        with_log_from(7, |past| {
            let message = past.replay_towards(last).err().unwrap().to_string();
            assert!(message.contains("is before entry 11."), "{last}: {message}");
        });
    }
}
