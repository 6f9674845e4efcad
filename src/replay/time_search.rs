//! Finds the place of a time in a log whose clock may have been wrong.
//!
//! An entry's Unix time is its cluster time, which never goes back, plus an offset. The offset
//! rises after an outage, and rises or falls when a clock is set. So the log may pass a time more
//! than once: its clock may run through that time, or jump over it.
//!
//! A time has a place if the clock has run through it exactly once. If it never has, a jump counts
//! as an outage, unless a setback shows that the clock was wrong on one side of the jump.

use crate::raft::Index;
use crate::storage::UnixMs;

/// A smaller change of the offset is noise: requests carry their own times. A leader sets the clock
/// back only by a second or more.
const NOISE_MS: i128 = 500;

/// An entry whose time is known.
#[derive(Clone, Copy)]
pub(crate) struct Point {
    pub index: Index,
    pub time: UnixMs,
    pub cluster_ms: u64,
}

impl Point {
    fn offset_ms(self) -> i128 {
        i128::from(self.time.0) - i128::from(self.cluster_ms)
    }
}

/// Two successive points.
#[derive(Clone, Copy)]
pub(crate) struct Interval {
    pub from: Point,
    pub to: Point,
}

impl Interval {
    pub fn is_setback(&self) -> bool {
        self.to.offset_ms() < self.from.offset_ms() - NOISE_MS
    }

    pub fn describe(&self) -> String {
        format!("at entry {}, from {} to {}", self.to.index, self.from.time, self.to.time)
    }

    fn jumps_over(&self, time: UnixMs) -> bool {
        let reached = self.from.offset_ms() + i128::from(self.to.cluster_ms);
        self.to.offset_ms() > self.from.offset_ms() + NOISE_MS && reached < i128::from(time.0)
    }

    /// Whether this setback takes back a part of an earlier jump, or a later jump makes up for it.
    fn cancels(&self, jump: &Self) -> bool {
        if self.to.index > jump.to.index {
            return self.to.offset_ms() < jump.to.offset_ms() - NOISE_MS;
        }
        (jump.from.offset_ms()..jump.to.offset_ms()).contains(&(self.from.offset_ms() - NOISE_MS))
    }
}

/// Why a time between two points cannot be assigned to an entry.
#[derive(Clone, Copy)]
pub(crate) enum Obstacle {
    Gap,
    /// The first command whose time is unknown.
    Undated(Index),
}

pub(crate) enum Place {
    /// The first entry from that time on.
    Entry(Index),
    BeforeStart,
    /// The log's last point is earlier.
    AfterEnd(Point),
    Unknown(Obstacle),
    /// The first entries after each place where the log passes the time.
    Ambiguous(Vec<Index>),
}

/// An interval in which the log passes the time.
struct Crossing {
    interval: Interval,
    obstacle: Option<Obstacle>,
}

pub(crate) struct Search {
    time: UnixMs,
    /// The state before this entry is the earliest that can be restored.
    earliest: Index,
    /// The index after that of the last entry.
    next: Index,
    pub first: Option<Point>,
    pub last: Option<Point>,
    /// The gap or the undated command between `last` and the next point, if any.
    obstacle: Option<Obstacle>,
    /// Whether the log has reached the time since the last setback.
    has_passed: bool,
    crossings: Vec<Crossing>,
    setbacks: Vec<Interval>,
}

impl Search {
    pub fn new(time: UnixMs, earliest: Index) -> Self {
        Self {
            time,
            earliest,
            next: 0,
            first: None,
            last: None,
            obstacle: None,
            has_passed: false,
            crossings: Vec::new(),
            setbacks: Vec::new(),
        }
    }

    /// Adds the next entry, whose time is unknown.
    pub fn add_undated(&mut self, index: Index, is_command: bool) {
        self.advance(index);
        if is_command {
            self.obstacle.get_or_insert(Obstacle::Undated(index));
        }
    }

    /// Adds the next entry, or the last entry of a backup. Ignores an index that was added before.
    pub fn add(&mut self, to: Point) {
        if self.last.is_some_and(|last| to.index <= last.index) {
            return;
        }
        // No state before `earliest` can be restored, so crossings and setbacks up to there are
        // dropped. The point itself stays, as the start of the next interval.
        if to.index < self.earliest {
            *self = Self::new(self.time, self.earliest);
        }

        self.advance(to.index);
        self.first.get_or_insert(to);
        let obstacle = self.obstacle.take();
        let is_reached = to.time >= self.time;
        let from = self.last.replace(to);
        let interval = Interval { from: from.unwrap_or(to), to };

        // If the very first point has reached the time, the time lies before the log, unless an
        // undated command precedes that point.
        if is_reached && !self.has_passed && (from.is_some() || obstacle.is_some()) {
            self.crossings.push(Crossing { interval, obstacle });
        }
        if interval.is_setback() {
            self.setbacks.push(interval);
            self.has_passed = false;
        }
        self.has_passed |= is_reached;
    }

    fn advance(&mut self, index: Index) {
        if self.last.is_some() && index > self.next {
            self.obstacle = Some(Obstacle::Gap);
        }
        self.next = index + 1;
    }

    /// The first setback that takes the clock back over the time, or that cancels a jump over it.
    pub fn setback(&self) -> Option<&Interval> {
        self.setbacks.iter().find(|setback| {
            let is_cancelled = |crossing: &Crossing| {
                crossing.interval.jumps_over(self.time) && setback.cancels(&crossing.interval)
            };
            setback.to.time < self.time && self.time <= setback.from.time
                || self.crossings.iter().any(is_cancelled)
        })
    }

    pub fn place(&self) -> Place {
        let runs =
            self.crossings.iter().filter(|crossing| !crossing.interval.jumps_over(self.time));
        let crossing = match (&Vec::from_iter(runs)[..], &self.crossings[..]) {
            ([only], _) => *only,
            ([], [outage]) if self.setback().is_none() => outage,
            (_, []) => {
                return match (self.obstacle, self.last) {
                    _ if self.has_passed => Place::BeforeStart,
                    (Some(obstacle), _) => Place::Unknown(obstacle),
                    (None, Some(last)) => Place::AfterEnd(last),
                    (None, None) => Place::Unknown(Obstacle::Gap),
                };
            }
            (_, crossings) => {
                return Place::Ambiguous(
                    crossings.iter().map(|crossing| crossing.interval.to.index).collect(),
                );
            }
        };
        let found = Place::Entry(crossing.interval.to.index);
        crossing.obstacle.map_or(found, Place::Unknown)
    }

    /// The first entry from the time on, or why the log does not tell.
    pub fn first_entry(&self) -> Result<Index, String> {
        let time = self.time;
        Err(match self.place() {
            Place::Entry(index) => return Ok(index),
            Place::Ambiguous(indexes) => {
                let indexes = Vec::from_iter(indexes.iter().map(Index::to_string));
                format!(
                    "{time} is ambiguous, because the clock was wrong: it passed that time at \
                     entry {}",
                    indexes.join(" and at entry ")
                )
            }
            Place::Unknown(Obstacle::Undated(index)) => format!(
                "the time of entry {index} is unknown, because no clock was recorded in that term"
            ),
            Place::Unknown(Obstacle::Gap) => {
                format!("it does not have the state at {time}, which is in a gap of the log")
            }
            Place::AfterEnd(last) => format!(
                "no entry is from {time} or later: entry {} at the end is from {}. To keep all \
                 entries, omit --before-time",
                last.index, last.time
            ),
            Place::BeforeStart => format!(
                "it does not have the state at {time}: the earliest point is before entry {}{}",
                self.earliest,
                self.first.map(|first| format!(", or after {}", first.time)).unwrap_or_default()
            ),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Searches entries, each of which has its index, its cluster time and its Unix time.
    fn search(earliest: Index, log: &[(Index, u64, u64)], time: u64) -> Search {
        let mut search = Search::new(UnixMs(time), earliest);
        for &(index, cluster_ms, unix_ms) in log {
            search.add(Point { index, time: UnixMs(unix_ms), cluster_ms });
        }
        search
    }

    fn place(search: &Search) -> String {
        match search.place() {
            Place::Entry(index) => index.to_string(),
            Place::BeforeStart => "early".into(),
            Place::AfterEnd(_) => "late".into(),
            Place::Unknown(Obstacle::Gap) => "gap".into(),
            Place::Unknown(Obstacle::Undated(index)) => format!("{index} is undated"),
            Place::Ambiguous(indexes) => format!("{indexes:?}"),
        }
    }

    #[test]
    fn only_the_times_that_a_setback_repeats_are_ambiguous() {
        let log = [(1, 1000, 1000), (2, 8000, 8000), (3, 8000, 5000), (4, 12_000, 9000)];
        for (time, expected) in [
            (1000, "early"),
            (1001, "2"),
            (5000, "2"),
            (5001, "[2, 4]"),
            (8000, "[2, 4]"),
            (8001, "4"),
            (9000, "4"),
            (9001, "late"),
        ] {
            let search = search(2, &log, time);
            assert_eq!(place(&search), expected, "{time}");
            assert_eq!(search.setback().is_some(), expected == "[2, 4]", "{time}");
        }
    }

    #[test]
    fn a_clock_that_falls_by_less_than_half_a_second_is_not_set_back() {
        for (fall, expected) in [(499, "2"), (501, "[2, 4]")] {
            let log = [(1, 0, 0), (2, 2000, 2000), (3, 2000, 2000 - fall), (4, 4000, 4000 - fall)];
            assert_eq!(place(&search(2, &log, 2000)), expected, "{fall}");
        }
    }

    #[test]
    fn a_jump_counts_as_an_outage_unless_a_setback_cancels_it() {
        let log = [(1, 1000, 1000), (2, 2000, 9000), (3, 3000, 3000), (4, 4000, 4000)];
        for (time, in_outage, with_setback) in [
            (2000, "2", "2"),
            (2001, "2", "[2]"),
            (3000, "2", "[2]"),
            (3001, "2", "4"),
            (4000, "2", "4"),
            (4001, "2", "[2]"),
            (9000, "2", "[2]"),
            (9001, "late", "late"),
        ] {
            assert_eq!(place(&search(2, &log[..2], time)), in_outage, "{time}");
            assert_eq!(place(&search(2, &log, time)), with_setback, "{time}");
        }
    }

    #[test]
    fn a_time_has_no_place_in_a_gap_or_before_the_earliest_state() {
        let log = [1, 2, 3, 5, 6].map(|index| (index, 10 * index, 10 * index));
        for (earliest, time, expected) in [
            (2, 20, "2"),
            (3, 20, "early"),
            (3, 21, "3"),
            (3, 30, "3"),
            (3, 31, "gap"),
            (3, 50, "gap"),
            (3, 51, "6"),
        ] {
            assert_eq!(place(&search(earliest, &log, time)), expected, "{earliest}, {time}");
        }
    }

    #[test]
    fn an_undated_entry_hides_a_time_only_if_it_is_a_command() {
        for (is_command, at_end, between) in
            [(false, "late", "3"), (true, "2 is undated", "2 is undated")]
        {
            let mut search = search(2, &[(1, 10, 10)], 20);
            search.add_undated(2, is_command);
            assert_eq!(place(&search), at_end);
            search.add(Point { index: 3, time: UnixMs(30), cluster_ms: 30 });
            assert_eq!(place(&search), between);
        }
    }
}
