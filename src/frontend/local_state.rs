//! Gives an expensive read a copy of this node's state, so that the read delays no write.
//!
//! The leader has named the position at which it would have read. Any later state is as
//! linearizable.

use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use crate::kv::{Kv, Revision};
use crate::net::LocalNode;

/// How often a read that waits for the node checks whether it is still wanted.
const POLL: Duration = Duration::from_millis(50);

/// What the node must have applied.
#[derive(Clone, Copy)]
pub enum Position {
    #[cfg(feature = "cli")]
    Index(u64),
    /// This index, and the cluster version from which the store serves. No leader has seen the
    /// read, so none has held it until that version.
    #[cfg(feature = "cli")]
    Unconfirmed(u64),
    Revision(Revision),
}

impl Position {
    /// The index that a state must reach next; `None` if the state has this position.
    fn awaited_by(self, state: &Kv) -> Option<u64> {
        let applied = state.last().index;
        match self {
            #[cfg(feature = "cli")]
            Self::Index(index) | Self::Unconfirmed(index) if index > applied => Some(index),
            #[cfg(feature = "cli")]
            Self::Unconfirmed(_) if !state.has_served_version() => Some(applied + 1),
            // A fork makes revisions jump, so the revision's index is unknown until it is applied.
            Self::Revision(revision) if revision > state.revision() => Some(applied + 1),
            _ => None,
        }
    }
}

/// Runs a capped read on the state itself. `None` if the read would have to wait, or gives up.
#[cfg(feature = "cli")]
pub fn read_now<T>(
    node: &LocalNode,
    position: Position,
    read: impl Fn(&Kv) -> Option<T>,
) -> Option<T> {
    let mut result = None;
    node.api.try_with_store(&mut |state| {
        let state = state.downcast_ref().filter(|state| position.awaited_by(state).is_none());
        result = state.and_then(&read);
    });
    result
}

/// Why a read gets no copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoState {
    /// The node stops, or the client has left.
    Stopped,
    /// The node's log does not advance.
    Stalled,
    /// The read has waited too long for a thread, for its client or for the log.
    TimedOut,
}

/// Waits until the node has applied `position`, for as long as `check` succeeds.
pub fn copy_at(
    node: Option<&LocalNode>,
    position: Position,
    check: impl Fn() -> Result<(), NoState>,
) -> Result<Box<Kv>, NoState> {
    let node = node.ok_or(NoState::Stopped)?;
    let copy = || {
        let copy = node.api.copy().and_then(|state| state.downcast::<Kv>().ok());
        copy.ok_or(NoState::Stopped)
    };

    loop {
        check()?;
        let state = copy()?;
        let Some(next) = position.awaited_by(&state) else {
            return Ok(state);
        };
        drop(state);

        let (sender, is_applied) = mpsc::sync_channel(1);
        node.api.events(next, Box::new(move |_, _| _ = sender.try_send(())));
        while let Err(error) = is_applied.recv_timeout(POLL) {
            if error == RecvTimeoutError::Disconnected {
                return Err(NoState::Stopped);
            }
            check()?;
            if node.api.is_stalled() {
                return Err(NoState::Stalled);
            }
        }
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use std::sync::Arc;

    use parking_lot::Mutex;

    use super::*;
    use crate::kv::{Command, Limits};
    use crate::machine::{At, StateMachine};
    use crate::net::FakeNodeApi;

    /// The index of a fork, from which on revisions differ from indexes.
    const FORK: u64 = 3;

    fn state_at(applied: u64) -> Kv {
        let mut kv = Kv::new(Limits::default());
        for index in 1..=applied {
            let command = match index {
                1 => Command::Raise { cluster_version: kv.newest_level() }.to_bytes(),
                FORK => kv.fork(FORK - 1, 1_800_000_000_000).unwrap(),
                _ => Command::OpenSession.to_bytes(),
            };
            kv.apply(At { index, time_ms: 0 }, &command);
        }
        kv
    }

    /// A node that applies only the entries that a read waits for.
    pub(crate) fn node_at(applied: u64) -> LocalNode {
        api_at(applied).into()
    }

    fn api_at(applied: u64) -> FakeNodeApi {
        let state = Arc::new(Mutex::new(state_at(applied)));
        let copied = state.clone();
        FakeNodeApi {
            events: Box::new(move |index, then| {
                assert!(index < 10, "a read waits for an entry that may never come");
                *state.lock() = state_at(index);
                then(index, Box::new(()));
            }),
            copy: Box::new(move || Some(Box::new(copied.lock().clone()))),
            ..FakeNodeApi::default()
        }
    }

    #[test]
    fn a_copy_is_taken_as_soon_as_the_leaders_position_is_applied() {
        for applied in 1..=5 {
            for wanted in 1..=5 {
                for position in [
                    Position::Revision(state_at(wanted).revision()),
                    #[cfg(feature = "cli")]
                    Position::Index(wanted),
                ] {
                    let copy = copy_at(Some(&node_at(applied)), position, || Ok(()));
                    assert_eq!(
                        copy.map(|it| it.last().index),
                        Ok(applied.max(wanted)),
                        "a read gets a copy of the wrong state"
                    );
                }
            }
        }
    }

    #[test]
    #[cfg(feature = "cli")]
    fn an_unconfirmed_read_waits_for_the_raise_of_a_new_cluster() {
        let copy = copy_at(Some(&node_at(0)), Position::Unconfirmed(0), || Ok(())).unwrap();
        assert_eq!((copy.last().index, copy.level()), (1, copy.newest_level()));
    }

    #[test]
    #[cfg(feature = "cli")]
    fn a_read_runs_at_once_only_on_a_state_that_has_its_position() {
        let read = |applied, floor| {
            read_now(&node_at(applied), Position::Unconfirmed(floor), |kv| Some(kv.last().index))
        };
        assert_eq!([read(2, 2), read(2, 1)], [Some(2); 2]);
        assert_eq!([read(2, 3), read(0, 0)], [None; 2]);
    }

    #[test]
    fn a_stalled_node_refuses_a_read_instead_of_serving_its_old_state() {
        let waiting = Mutex::new(Vec::new());
        let node = LocalNode::from(FakeNodeApi {
            events: Box::new(move |_, then| waiting.lock().push(then)),
            is_stalled: true,
            ..api_at(1)
        });
        let copy = copy_at(Some(&node), Position::Revision(2), || Ok(()));
        assert_eq!(copy.err(), Some(NoState::Stalled));
    }
}
