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

/// Reads run in parallel if each needs only one of this many parts of the budget. One that needs
/// more must [take the whole](super::workers::Workers::whole_budget).
pub const BUDGET_PARTS: u64 = 8;

/// What the node must have applied.
#[derive(Clone, Copy)]
pub enum Position {
    #[cfg(feature = "cli")]
    Index(u64),
    Revision(Revision),
}

/// Why a read gets no copy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NoState<E> {
    /// The node stops.
    Stopped,
    /// The node's log does not advance.
    Stalled,
    /// The error of the caller's check.
    Unwanted(E),
}

/// Waits until the node has applied `position`, for as long as `check` succeeds.
pub fn copy_at<E>(
    node: Option<&LocalNode>,
    position: Position,
    check: impl Fn() -> Result<(), E>,
) -> Result<Box<Kv>, NoState<E>> {
    let node = node.ok_or(NoState::Stopped)?;
    let copy = || {
        let copy = (node.copy)().and_then(|it| it.downcast::<Kv>().ok());
        copy.ok_or(NoState::Stopped)
    };
    loop {
        check().map_err(NoState::Unwanted)?;
        let state = copy()?;
        let applied = state.last().index;
        let next = match position {
            #[cfg(feature = "cli")]
            Position::Index(index) if index > applied => index,
            // A fork makes revisions jump, so the revision's index is unknown until it is applied.
            Position::Revision(revision) if revision > state.revision() => applied + 1,
            _ => return Ok(state),
        };
        drop(state);
        let (sender, is_applied) = mpsc::sync_channel(1);
        (node.events)(next, Box::new(move |_, _| _ = sender.try_send(())));
        while let Err(error) = is_applied.recv_timeout(POLL) {
            if error == RecvTimeoutError::Disconnected {
                return Err(NoState::Stopped);
            }
            check().map_err(NoState::Unwanted)?;
            if (node.is_stalled)() {
                return Err(NoState::Stalled);
            }
        }
    }
}
