//! Decodes a new or received snapshot before it replaces the log.
//!
//! A program can write a state that it cannot read, or that it reads differently. All nodes would
//! then lose their logs to snapshots from which none of them restores that state.

use std::error::Error;
use std::io::{self, ErrorKind, Read, Seek, SeekFrom};
use std::sync::atomic::{AtomicBool, Ordering};

use crate::health::gauges::{SNAPSHOT_UNCHECKED, SNAPSHOT_UNREADABLE};
use crate::machine::{SnapshotComparison, StateMachine};
use crate::memory::pressure::HIGH;
use crate::memory::process::{memory_limit, resident_bytes};
use crate::node::shared::Shared;
use crate::storage::Sealed;

/// The most memory that a decoded state is assumed to take for each byte of its encoding.
const MAX_EXPANSION: u64 = 64;

/// The result of the last snapshot's trial.
#[derive(Default)]
pub(crate) struct LastTrial {
    has_failed: AtomicBool,
    was_skipped: AtomicBool,
}

impl LastTrial {
    pub fn gauge(&self) -> Option<(&'static str, u64)> {
        if self.has_failed.load(Ordering::Relaxed) {
            return Some((SNAPSHOT_UNREADABLE, 1));
        }
        self.was_skipped.load(Ordering::Relaxed).then_some((SNAPSHOT_UNCHECKED, 1))
    }

    /// Fails if the snapshot must not replace the log.
    fn run(&self, has_room: bool, decode: impl FnOnce() -> io::Result<()>) -> io::Result<()> {
        self.was_skipped.store(!has_room, Ordering::Relaxed);
        if !has_room {
            if self.has_failed.load(Ordering::Relaxed) {
                let why = "an earlier one was unreadable, and there is no memory to check this one";
                return Err(io::Error::other(why));
            }
            log::warn!("a snapshot is not checked, because a second state may not fit in memory");
            return Ok(());
        }

        match decode() {
            Err(error) if error.kind() == ErrorKind::InvalidData => {
                self.has_failed.store(true, Ordering::Relaxed);
                Err(io::Error::other(format!("no node could restore the state, because {error}")))
            }
            Err(error) => Err(error),
            Ok(()) => {
                self.has_failed.store(false, Ordering::Relaxed);
                Ok(())
            }
        }
    }
}

/// Fails if the snapshot must not replace the log.
pub(super) fn check<S: StateMachine>(
    shared: &Shared<S>,
    sealed: &Sealed,
    comparison: Option<SnapshotComparison>,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    let Some(decode) = S::snapshot_trial() else {
        return Ok(());
    };
    let file = sealed.open()?;
    let memory = resident_bytes().zip(memory_limit());
    let has_room = memory.is_none_or(|(used, limit)| fits(file.state_bytes(), used, limit));
    let mut file = UntilStop { file, shared };
    // A comparison decodes the snapshot too.
    let trial = || match comparison {
        Some(compare) => compare(&mut file),
        None => decode(&mut file),
    };
    Ok(shared.counters.last_trial.run(has_room, trial)?)
}

/// Fails with [`ErrorKind::InvalidData`] if the machine refuses the leader's snapshot.
///
/// This needs no check for room: the install holds the old and the new state at once too.
pub(crate) fn check_received<S: StateMachine>(
    shared: &Shared<S>,
    sealed: &Sealed,
) -> io::Result<()> {
    S::check_snapshot(|| Ok(UntilStop { file: sealed.open().map_err(io::Error::other)?, shared }))
}

/// Whether a second state fits beside the `used` memory, which holds the first. All nodes take a
/// snapshot at about the same entry, so they would run out of memory together.
fn fits(encoded_bytes: u64, used: u64, limit: u64) -> bool {
    let second = used.min(encoded_bytes.saturating_mul(MAX_EXPANSION));
    used + second <= limit / 100 * HIGH
}

/// Fails once the node stops, which would otherwise wait for a large state.
struct UntilStop<'a, R, S: StateMachine> {
    file: R,
    shared: &'a Shared<S>,
}

impl<R: Read, S: StateMachine> Read for UntilStop<'_, R, S> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.shared.is_stopping() {
            return Err(io::Error::other("the read was cancelled"));
        }
        self.file.read(buffer)
    }
}

impl<R: Seek, S: StateMachine> Seek for UntilStop<'_, R, S> {
    fn seek(&mut self, to: SeekFrom) -> io::Result<u64> {
        self.file.seek(to)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MIB: u64 = 1 << 20;

    #[test]
    fn a_trial_needs_room_for_a_second_state_and_not_for_the_rest_of_the_program() {
        assert!(fits(100 * MIB, 400 * MIB, 1000 * MIB));
        assert!(!fits(100 * MIB, 450 * MIB, 1000 * MIB));
        assert!(fits(MIB, 700 * MIB, 1000 * MIB));
    }

    #[test]
    fn a_snapshot_without_a_trial_counts_unless_the_last_trial_has_failed() {
        let last = LastTrial::default();
        let skip = || last.run(false, || panic!("there is no room"));
        assert!(skip().is_ok());
        assert_eq!(last.gauge(), Some((SNAPSHOT_UNCHECKED, 1)));

        assert!(last.run(true, || Err(ErrorKind::InvalidData.into())).is_err());
        assert!(skip().is_err(), "an unreadable state replaces the log");
        assert_eq!(last.gauge(), Some((SNAPSHOT_UNREADABLE, 1)));

        assert!(last.run(true, || Ok(())).is_ok());
        assert!(last.run(true, || Err(ErrorKind::TimedOut.into())).is_err());
        assert_eq!(last.gauge(), None, "a disk's error is not the program's");
    }

    #[test]
    fn a_second_state_fits_up_to_the_byte_at_which_the_memory_pressure_is_high() {
        let (limit, high) = (1000 * MIB, 10 * HIGH * MIB);
        for (encoded_bytes, most_used) in [
            (0, high),
            (MIB, high - MAX_EXPANSION * MIB),
            (100 * MIB, high / 2),
            (u64::MAX, high / 2),
        ] {
            let fit = [most_used - 1, most_used, most_used + 1]
                .map(|used| fits(encoded_bytes, used, limit));
            assert_eq!(fit, [true, true, false], "{encoded_bytes} bytes");
        }
    }

    #[test]
    fn only_a_trial_that_succeeds_ends_the_report_of_an_unreadable_snapshot() {
        let last = LastTrial::default();
        assert_eq!(last.gauge(), None);
        assert!(last.run(true, || Err(ErrorKind::InvalidData.into())).is_err());
        assert!(last.run(true, || Err(ErrorKind::TimedOut.into())).is_err());
        assert_eq!(last.gauge(), Some((SNAPSHOT_UNREADABLE, 1)));

        assert!(last.run(true, || Ok(())).is_ok());
        assert!(last.run(false, || Ok(())).is_ok(), "an old failure keeps the log forever");
    }
}
