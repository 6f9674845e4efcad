//! `--before-index` and `--before-time`: where `recover`, `backup` and `restore` stop in the log.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use super::archived::Archived;
use super::entries::Log;
use super::exit::{Failure, failed};
use crate::kv::Kv;
use crate::kv::describe::LogContext;
use crate::machine::At;
use crate::raft::{Index, Payload};
use crate::storage::archive::Base;
use crate::storage::time_search::{Obstacle, Place, Point, Search};
use crate::storage::{ApplyMark, ReadOnlyDisk, UnixMs};

/// The first entry to leave out.
#[derive(clap::Args, Default)]
#[group(multiple = false)]
pub struct StopPoint {
    /// Leave out the log entry with this index and all later ones. kvnode inspect --entries lists
    /// the indexes.
    #[arg(long, value_name = "INDEX")]
    before_index: Option<Index>,
    /// Leave out the first entry from this time on and all later ones. RFC 3339 with a zone, such
    /// as 2026-03-01T14:05:00Z, or Unix seconds.
    #[arg(long, value_name = "TIME", value_parser = UnixMs::parse)]
    before_time: Option<UnixMs>,
}

impl StopPoint {
    pub(super) fn is_given(&self) -> bool {
        self.before_index.is_some() || self.before_time.is_some()
    }

    /// Where the point is in this lineage; `None` if no point is given.
    pub(super) fn place_in(&self, archived: &Archived) -> Option<Place> {
        let place = match self.before_time {
            Some(time) => search_in(&Log::Archived(archived), time).ok()?.place(),
            None => Place::Entry(self.before_index?),
        };
        Some(match place {
            Place::Entry(index) if index <= archived.archive.bases()[0].index() => {
                Place::BeforeStart
            }
            // An index after the end may be that of an entry that is not archived yet.
            Place::Entry(index) if !archived.has_state_before(index) => {
                Place::Unknown(Obstacle::Gap)
            }
            other => other,
        })
    }

    /// As [`index`](Self::index), in any log.
    pub(super) fn index_in(&self, log: &Log<'_>) -> Result<Option<Index>, Failure> {
        let at_time = self.before_time.map(|time| first_at(log, time));
        Ok(at_time.transpose()?.or(self.before_index))
    }

    /// The index of the first entry to leave out; `None` if the whole log is wanted.
    pub(super) fn index(&self, dir: &Path) -> Result<Option<Index>, Failure> {
        let index = match self.before_time {
            Some(time) => Some(first_at(&Log::open(dir).map_err(failed)?, time)?),
            None => self.before_index,
        };

        // Applying the entry may kill this process too, so the warning comes first.
        if let Some(mark) = ApplyMark::left_in(Arc::new(ReadOnlyDisk::new(dir)))
            && mark.deaths > 0
            && index.is_none_or(|index| index > mark.suspect.index)
        {
            let suspect = mark.suspect.index;
            eprintln!(
                "kvnode: warning: the node may have died on entry {suspect}. If this command dies \
                 too, repeat it with --before-index {suspect}"
            );
        }
        Ok(index)
    }
}

/// Reads the whole log, because any later entry may show that the clock was wrong.
pub(super) fn search_in(log: &Log<'_>, time: UnixMs) -> Result<Search, Failure> {
    let bases: &[Base] = match log {
        Log::Node(..) => &[],
        Log::Archived(archived) => archived.archive.bases(),
    };
    let earliest = match log {
        Log::Node(_, reader, _) => reader.earliest_stop().map_err(failed)?.unwrap_or(0),
        Log::Archived(_) => bases[0].index() + 1,
    };

    let mut search = Search::new(time, earliest);
    let mut backups = bases.iter().filter_map(last_point).peekable();
    let read = log.for_each(0, |listed| {
        let index = listed.entry.id.index;
        while let Some(point) = backups.next_if(|point| point.index < index) {
            search.add(point);
        }
        match listed.point() {
            Some(point) => search.add(point),
            None => search.add_undated(index, matches!(listed.entry.payload, Payload::Command(_))),
        }
        ControlFlow::Continue(())
    });
    backups.for_each(|point| search.add(point));

    // The state before an entry does not need the log after it.
    if !matches!(search.place(), Place::Entry(_)) {
        read.map_err(failed)?;
    }
    Ok(search)
}

/// Reads the head of a backup; `None` if it is damaged, or not the store's.
pub(super) fn context_of(base: &Base) -> Option<LogContext> {
    let store = Kv::of_identity(&base.identity.machine)?;
    LogContext::of(&mut base.read().ok()?, store.limits()).ok()
}

/// The last entry of a backup, by the cluster's clock. The archive may begin only after it.
fn last_point(base: &Base) -> Option<Point> {
    let context = context_of(base)?;
    let at = At { index: base.index(), time_ms: base.info.meta.time_ms };
    Some(Point { index: at.index, time: UnixMs(context.unix_ms(at)?), cluster_ms: at.time_ms })
}

/// The first entry at or after `time`. Fails unless the commands before it are known to be earlier.
fn first_at(log: &Log<'_>, time: UnixMs) -> Result<Index, Failure> {
    let search = search_in(log, time)?;
    if let Some(setback) = search.setback() {
        eprintln!(
            "kvnode: warning: the cluster's clock was set back {}, so entries before or after that \
             have wrong times",
            setback.describe()
        );
    }

    let problem = match (search.place(), log) {
        (Place::Entry(index), _) => return Ok(index),
        (Place::Ambiguous(indexes), _) => {
            let indexes = Vec::from_iter(indexes.iter().map(Index::to_string));
            format!(
                "{time} is ambiguous, because the clock was wrong: it passed that time at entry {}",
                indexes.join(" and at entry ")
            )
        }
        (Place::Unknown(Obstacle::Undated(index)), _) => format!(
            "the time of entry {index} is unknown, because this node did not record its clock in \
             that term"
        ),
        (Place::AfterEnd(last), _) => format!(
            "no entry is from {time} or later: entry {} at the end is from {}. To keep all \
             entries, omit --before-time",
            last.index, last.time
        ),
        (_, Log::Archived(archived)) => {
            format!("it does not have the state at {time}: {}", archived.choices())
        }
        (_, Log::Node(..)) => {
            let after = search.first.map(|first| format!(", or after {}", first.time));
            format!(
                "it does not have the state at {time}: the earliest point is before entry {}{}",
                search.earliest,
                after.unwrap_or_default()
            )
        }
    };

    let dir = log.path().display();
    let advice = "Choose an entry with kvnode inspect --entries, and use --before-index";
    let message = format!("{dir}: {problem}. {advice}. Nothing was changed");
    Err(Failure::usage(message))
}

/// The lines that show the operator where the log is cut. `last` is its end before the cut.
pub(super) fn describe_cut(dir: &Path, index: Index, last: Index) -> String {
    // A backup can be made from a damaged log, which cannot be listed.
    match Log::open(dir) {
        Ok(log) => describe_cut_in(&log, index, last),
        Err(_) => left_out(index, last),
    }
}

pub(super) fn describe_cut_in(log: &Log<'_>, index: Index, last: Index) -> String {
    let mut text = String::new();
    let _ = log.for_each(index.saturating_sub(1), |listed| {
        let at = listed.entry.id.index;
        if at + 1 == index {
            text += &format!("last kept  {}\n", listed.summary());
        } else if at == index {
            text += &format!("first cut  {}\n", listed.summary());
        }
        if at < index { ControlFlow::Continue(()) } else { ControlFlow::Break(()) }
    });

    match log {
        // Unlike a node's log, an archive may end before the cluster's last write.
        Log::Archived(_) if index > last => {
            text + &format!("left out   any later writes: the archive ends with entry {last}\n")
        }
        _ => text + &left_out(index, last),
    }
}

fn left_out(index: Index, last: Index) -> String {
    if index > last {
        format!("left out   nothing: the log ends with entry {last}\n")
    } else {
        format!("left out   entries {index} to {last}, even if they were acknowledged\n")
    }
}

#[cfg(test)]
mod tests;
