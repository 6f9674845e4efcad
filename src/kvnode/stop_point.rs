//! `--before-index` and `--before-time`: where `recover`, `backup` and `restore` stop in the log.

use std::ops::ControlFlow;
use std::sync::Arc;

use super::archived::Archived;
use super::entries::Log;
use super::exit::{Failure, failed};
use crate::raft::Index;
use crate::replay::dated;
use crate::replay::time_search::{Obstacle, Place, Search};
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

    /// The index of the first entry to leave out; `None` if the whole log is wanted.
    pub(super) fn index(&self, log: &Log<'_>) -> Result<Option<Index>, Failure> {
        let at_time = self.before_time.map(|time| first_at(log, time));
        let index = at_time.transpose()?.or(self.before_index);

        // Applying the entry may kill this process too, so the warning comes first.
        if let Log::Node(dir, _) = log
            && let Some(mark) = ApplyMark::left_in(Arc::new(ReadOnlyDisk::new(dir)))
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

pub(super) fn search_in(log: &Log<'_>, time: UnixMs) -> Result<Search, Failure> {
    dated::search(log.history(), log.history().bases()[0], time).map_err(failed)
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

    search.first_entry().map_err(|mut problem| {
        if let Log::Archived(archived) = log {
            problem += &format!(". {}", archived.choices());
        }
        let dir = log.path().display();
        let advice = "Choose an entry with kvnode inspect --entries, and use --before-index";
        Failure::usage(format!("{dir}: {problem}. {advice}. Nothing was changed"))
    })
}

/// The lines that show the operator where the log is cut. `last` is its end before the cut.
pub(super) fn describe_cut(log: &Log<'_>, index: Index, last: Index) -> String {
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

    text + &match log {
        _ if index <= last => {
            format!("left out   entries {index} to {last}, even if they were acknowledged\n")
        }
        Log::Node(..) => format!("left out   nothing: the log ends with entry {last}\n"),
        // Unlike a node's log, an archive may end before the cluster's last write.
        Log::Archived(_) => {
            format!("left out   any later writes: the archive ends with entry {last}\n")
        }
    }
}

#[cfg(test)]
mod tests;
