//! Detects that a node hears its leader but gets no further, as when its disk hangs.
//!
//! Clients that wait for this node's log would otherwise wait in silence, although small reads and
//! writes there still work. A node that is busy applying is not stalled.

use std::sync::Arc;
use std::time::Duration;

use crate::machine::StateMachine;
use crate::net::ConfirmTimeout;
use crate::node::auth::confirmation::Stale;
use crate::node::auth::confirmer;
use crate::node::shared::Shared;
use crate::raft::Index;

/// How often the node compares itself with the leader, while clients wait.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// How long the node may lag without committing anything.
const LIMIT: Duration = Duration::from_secs(3);

#[derive(Default)]
pub(crate) struct Stall {
    commit: Index,
    /// Since when the leader is known to be ahead of `commit`.
    behind_since: Option<Duration>,
    next_probe: Duration,
}

impl Stall {
    /// Records the commit index. Returns whether the node has lagged at that index for [`LIMIT`].
    fn is_stalled(&mut self, now: Duration, commit: Index) -> bool {
        if std::mem::replace(&mut self.commit, commit) != commit {
            self.behind_since = None;
        }
        self.behind_since.is_some_and(|since| now >= since + LIMIT)
    }

    /// Returns whether a probe is due, and if so schedules the next probe.
    fn begin_probe(&mut self, now: Duration) -> bool {
        let is_due = now >= self.next_probe;
        if is_due {
            self.next_probe = now + PROBE_INTERVAL;
        }
        is_due
    }

    /// A probe that began at this time and commit index has found the leader ahead.
    fn found_behind(&mut self, began: Duration, commit: Index) {
        if commit == self.commit {
            self.behind_since.get_or_insert(began);
        }
    }
}

/// Returns whether the node has lagged behind the leader for [`LIMIT`] without committing anything.
///
/// This function must not block, so it only starts a probe of the leader, and later calls see the
/// result. A caller that asks once never learns of a stall.
pub(in crate::node) fn is_stalled<S: StateMachine>(shared: &Arc<Shared<S>>) -> bool {
    let (commit, applied) = shared.with_raft(|raft| (raft.commit(), raft.applied_index()));
    let now = shared.uptime();
    let mut stall = shared.stall.lock();
    let is_stalled = stall.is_stalled(now, commit);
    let must_probe = applied == commit && stall.begin_probe(now);
    drop(stall);

    if must_probe {
        let node = Arc::downgrade(shared);
        let timeout = PROBE_INTERVAL;
        confirmer::confirm(shared, ConfirmTimeout::WhileLed(timeout), move |result| {
            if let (Err(Stale::Lagging), Some(node)) = (result, node.upgrade()) {
                node.stall.lock().found_behind(now, commit);
            }
        });
    }
    is_stalled
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_is_stalled_only_while_it_lags_at_one_commit_index() {
        let (mut stall, at) = (Stall::default(), Duration::from_millis);
        assert!(!stall.is_stalled(at(0), 7));
        assert!(!stall.is_stalled(at(60_000), 7), "an idle node is stalled");
        stall.found_behind(at(60_000), 7);
        stall.found_behind(at(61_000), 7);
        assert!(!stall.is_stalled(at(62_999), 7));
        assert!(stall.is_stalled(at(63_000), 7));
        assert!(!stall.is_stalled(at(63_001), 8), "a slow node is stalled");
        stall.found_behind(at(62_000), 7);
        assert!(!stall.is_stalled(at(70_000), 8));
    }
}
