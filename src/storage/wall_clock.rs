//! The file `clock`: maps the cluster time of entries to this node's wall clock. The offline
//! commands use the file to date entries if the snapshot and the log do not give the cluster's Unix
//! clock, as below cluster version 7. Without the file, `--before-time` would refuse such entries.
//!
//! Cluster time stands still while there is no leader, so its offset from the wall clock changes
//! with each term. The offset also changes if a stalled leader holds cluster time back, or if the
//! wall clock is set. One offset would therefore misdate entries, so the node records each offset
//! that it observes. The node learns the cluster time with a delay, which makes an observed offset
//! too high. A lower offset is therefore more accurate, and corrects the earlier observations.
//!
//! Each line is an [`Anchor`]: term, cluster time and offset. The file is overwritten without a
//! sync, and a line that cannot be read is ignored: nothing but the display of times, and the
//! choice of an entry by its time, depends on it.

use std::fmt;
use std::sync::Arc;

use crate::raft::{Entry, Term};

use super::disk::{DataDir, Disk};
use super::error::StorageError;

pub(super) const NAME: &str = "clock";

/// With its newline a line divides a sector, so a torn write leaves whole lines.
const LINE: usize = 63;

/// Older anchors are dropped.
const MAX_ANCHORS: usize = 1024;

/// An offset that is higher by up to this many milliseconds is taken for a delay.
const DELAY_MS: u64 = 200;

/// An offset that is lower by up to this many milliseconds is not worth a write.
const NOISE_MS: u64 = 5;

/// From `from_ms` of cluster time on, Unix time in this term was `offset_ms` ahead of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Anchor {
    term: Term,
    from_ms: u64,
    offset_ms: u64,
}

/// The anchors of one node.
#[derive(Clone, Debug, Default)]
pub(crate) struct WallClock {
    /// Oldest first.
    anchors: Vec<Anchor>,
    /// From the latest request that carried a time, for a term without anchors.
    inferred: Option<Anchor>,
}

impl WallClock {
    /// Empty if there is no file, as in a directory of 0.3.0.
    pub fn read(disk: Arc<dyn Disk>) -> Self {
        let bytes = DataDir::new(disk).read_if_present(NAME).ok().flatten();
        let parse = |line: &str| {
            let mut numbers = line.strip_suffix('\n')?.split_whitespace();
            let mut next = || numbers.next()?.parse().ok();
            Some(Anchor { term: next()?, from_ms: next()?, offset_ms: next()? })
        };
        let text = String::from_utf8(bytes.unwrap_or_default()).unwrap_or_default();
        Self { anchors: text.split_inclusive('\n').filter_map(parse).collect(), inferred: None }
    }

    pub fn write(&self, disk: Arc<dyn Disk>) -> Result<(), StorageError> {
        let dir = DataDir::new(disk);
        let file = match dir.open(NAME) {
            Err(error) if error.is_not_found() => dir.create_unfinished(NAME),
            opened => opened,
        }?;

        let line = |anchor: &Anchor| {
            let numbers = format!("{} {} {}", anchor.term, anchor.from_ms, anchor.offset_ms);
            format!("{numbers:LINE$}\n").into_bytes()
        };
        let mut bytes: Vec<u8> = self.anchors.iter().flat_map(line).collect();
        // Blank out the anchors that were dropped.
        bytes.resize(bytes.len().max(file.len()? as usize), b' ');
        file.write(&bytes, 0)
    }

    /// Records the offset of the cluster time from `from_ms` on. Returns whether anything changed.
    pub fn observe(&mut self, term: Term, mut from_ms: u64, offset_ms: u64) -> bool {
        let last = |all: &[Anchor]| all.last().filter(|anchor| anchor.term == term).copied();
        let is_too_high = |anchor: &mut Anchor| {
            anchor.term == term && anchor.offset_ms > offset_ms.saturating_add(NOISE_MS)
        };

        // A delay can only make an observed offset too high. A lower offset therefore replaces the
        // latest higher anchors of its term, and applies from where they began.
        let mut is_changed = false;
        while let Some(corrected) = self.anchors.pop_if(is_too_high) {
            from_ms = corrected.from_ms;
            is_changed = true;
        }

        if last(&self.anchors)
            .is_none_or(|anchor| offset_ms.saturating_sub(anchor.offset_ms) > DELAY_MS)
        {
            let excess = (self.anchors.len() + 1).saturating_sub(MAX_ANCHORS);
            self.anchors.drain(..excess);
            self.anchors.push(Anchor { term, from_ms, offset_ms });
            is_changed = true;
        }
        is_changed
    }

    /// When the entry was logged; `None` if that is unknown. Pass entries in log order. `sent_ms`
    /// is the Unix time that the entry's request carries, if any. It is more exact than an anchor,
    /// but comes from another clock, so it counts only if the two agree or there is no anchor.
    pub fn time_of(&mut self, entry: &Entry, sent_ms: Option<u64>) -> Option<UnixMs> {
        let term = entry.id.term;
        let from_ms = entry.time_ms;
        if let Some(offset_ms) = sent_ms.and_then(|sent| sent.checked_sub(from_ms)) {
            self.inferred = Some(Anchor { term, from_ms, offset_ms });
        }

        let start = self.anchors.partition_point(|anchor| anchor.term < term);
        let mut of_term = self.anchors[start..].iter().take_while(|anchor| anchor.term == term);
        let first = of_term.next();
        let anchor = of_term.filter(|anchor| anchor.from_ms <= from_ms).last().or(first);
        let anchor = anchor.or(self.inferred.as_ref().filter(|inferred| inferred.term == term))?;
        Some(UnixMs::near(from_ms.saturating_add(anchor.offset_ms), sent_ms))
    }
}

/// A wall-clock time, shown in UTC as RFC 3339.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct UnixMs(pub u64);

impl UnixMs {
    /// Reads RFC 3339 with a zone, or Unix seconds.
    #[cfg(feature = "cli")]
    pub fn parse(text: &str) -> Result<Self, String> {
        let ms = match text.parse::<jiff::Timestamp>() {
            Ok(time) => u64::try_from(time.as_millisecond()).ok(),
            Err(_) => text
                .parse::<f64>()
                .ok()
                .filter(|seconds| (0.0..1e11).contains(seconds))
                .map(|seconds| (seconds * 1000.0).round() as u64),
        };
        ms.map(Self).ok_or_else(|| {
            "write a date and time with a zone, such as 2026-03-01T14:05:00Z or \
         2026-03-01T15:05:00+01:00, or Unix seconds"
                .into()
        })
    }

    /// `sent_ms` if that is close to `mapped_ms`; see [`WallClock::time_of`].
    pub fn near(mapped_ms: u64, sent_ms: Option<u64>) -> Self {
        let sent_ms = sent_ms.filter(|sent| sent.abs_diff(mapped_ms) <= DELAY_MS / 2);
        Self(sent_ms.unwrap_or(mapped_ms))
    }
}

impl fmt::Display for UnixMs {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        #[cfg(feature = "cli")]
        if let Ok(Ok(time)) = i64::try_from(self.0).map(jiff::Timestamp::from_millisecond) {
            return write!(f, "{time:.3}");
        }
        write!(f, "Unix time {}.{:03}", self.0 / 1000, self.0 % 1000)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{EntryId, Payload};

    fn time(clock: &mut WallClock, term: Term, time_ms: u64, sent: Option<u64>) -> Option<u64> {
        let entry = Entry { id: EntryId { term, index: 1 }, time_ms, payload: Payload::Empty };
        clock.time_of(&entry, sent).map(|time| time.0)
    }

    #[test]
    fn a_pause_moves_later_entries_and_a_delay_moves_none() {
        let mut clock = WallClock::default();
        // The node catches up, is delayed once, and then the leader pauses for a minute.
        for (from_ms, offset_ms) in [(100, 9000), (200, 5000), (300, 5900), (400, 5000)] {
            assert!(clock.observe(1, from_ms, offset_ms));
        }
        assert!(!clock.observe(1, 500, 5050));
        assert!(clock.observe(1, 600, 65_000));
        assert!(clock.observe(3, 700, 90_000));
        for (term, at, wall) in [(1, 50, 5050), (1, 350, 5350), (1, 600, 65_600)] {
            assert_eq!(time(&mut clock, term, at, None), Some(wall));
        }
        assert_eq!(time(&mut clock, 3, 690, None), Some(90_690));
        assert_eq!(time(&mut clock, 2, 650, None), None);
    }

    #[test]
    fn the_time_in_a_request_counts_only_if_no_anchor_contradicts_it() {
        let mut clock = WallClock::default();
        clock.observe(1, 0, 5000);
        assert_eq!(time(&mut clock, 1, 100, Some(5090)), Some(5090));
        assert_eq!(time(&mut clock, 1, 100, Some(9000)), Some(5100));
        assert_eq!(time(&mut clock, 2, 200, None), None);
        assert_eq!(time(&mut clock, 2, 300, Some(9000)), Some(9000));
        assert_eq!(time(&mut clock, 2, 400, None), Some(9100));
    }

    #[test]
    fn the_number_of_anchors_is_bounded() {
        let mut clock = WallClock::default();
        (1..5000).for_each(|term| assert!(clock.observe(term, term, term)));
        assert_eq!(clock.anchors.len(), MAX_ANCHORS);
    }
}
