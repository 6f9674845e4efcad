//! `--before-index` and `--before-time`: where `recover`, `backup` and `restore` stop in the log.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use super::entries::Log;
use super::exit::{Exit, failed};
use crate::raft::{Index, Payload};
use crate::storage::archive::Base;
use crate::storage::{ApplyMark, ReadOnlyDisk, UnixMs};

/// The first entry to leave out.
#[derive(clap::Args)]
#[group(multiple = false)]
pub struct StopPoint {
    /// Leave out the log entry with this index and all later ones. kvnode inspect --entries lists
    /// the indexes.
    #[arg(long, value_name = "INDEX")]
    before_index: Option<Index>,
    /// Leave out the first entry from this time on and all later ones. RFC 3339 with a zone, such
    /// as 2026-03-01T14:05:00Z, or Unix seconds.
    #[arg(long, value_name = "TIME", value_parser = parse_time)]
    before_time: Option<UnixMs>,
}

pub(super) fn parse_time(text: &str) -> Result<UnixMs, String> {
    let ms = match text.parse::<jiff::Timestamp>() {
        Ok(time) => u64::try_from(time.as_millisecond()).ok(),
        Err(_) => (text.parse::<f64>().ok())
            .filter(|seconds| (0.0..1e11).contains(seconds))
            .map(|seconds| (seconds * 1000.0).round() as u64),
    };
    ms.map(UnixMs).ok_or_else(|| {
        "write a date and time with a zone, such as 2026-03-01T14:05:00Z or \
         2026-03-01T15:05:00+01:00, or Unix seconds"
            .into()
    })
}

/// By how much a backup's own time, from one node's clock, may precede that of its last entry.
const MAX_SKEW_MS: u64 = 3_600_000;

impl StopPoint {
    pub(super) fn is_given(&self) -> bool {
        self.before_index.is_some() || self.before_time.is_some()
    }

    /// As [`index`](Self::index), in any log.
    pub(super) fn index_in(&self, log: &Log<'_>) -> Result<Option<Index>, (Exit, String)> {
        let at_time = self.before_time.map(|time| first_at(log, time));
        Ok(at_time.transpose()?.or(self.before_index))
    }

    /// The index of the first entry to leave out; `None` if the whole log is wanted.
    pub(super) fn index(&self, folder: &Path) -> Result<Option<Index>, (Exit, String)> {
        let index = match self.before_time {
            Some(time) => Some(first_at(&Log::open(folder).map_err(failed)?, time)?),
            None => self.before_index,
        };
        // Applying the entry may kill this process too, so the warning comes first.
        if let Some(mark) = ApplyMark::left_in(Arc::new(ReadOnlyDisk::new(folder)))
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

/// The first entry at or after `time`. Fails unless the commands before it are known to be earlier.
fn first_at(log: &Log<'_>, time: UnixMs) -> Result<Index, (Exit, String)> {
    let (earliest, from) = match log {
        Log::Node(_, reader, _) => (reader.earliest_stop().map_err(failed)?.unwrap_or(0), 0),
        Log::Archived(it) => {
            let is_earlier = |it: &&Base| it.info.created_ms.saturating_add(MAX_SKEW_MS) < time.0;
            let bases = it.archive.bases();
            (
                bases[0].index() + 1,
                bases.iter().rfind(is_earlier).map_or(0, Base::index),
            )
        }
    };
    // The last entry before `time`, the first command of unknown time after it, and the result.
    let (mut earlier, mut unknown, mut found) = (None, None, None);
    let (mut earliest_time, mut next) = (None, 0);
    let read = log.for_each(from, |listed| {
        let index = listed.entry.id.index;
        // An entry in a gap may be the first from `time` on.
        if std::mem::replace(&mut next, index + 1) != index && found.is_none() {
            (earlier, unknown) = (None, None);
        }
        if index == earliest {
            earliest_time = listed.time;
        }
        match listed.time {
            _ if found.is_some() && index >= earliest => return ControlFlow::Break(()),
            _ if found.is_some() => {}
            Some(at) if at >= time => found = Some(index),
            Some(at) => (earlier, unknown) = (Some((index, at)), None),
            None if matches!(listed.entry.payload, Payload::Command(_)) => {
                unknown.get_or_insert(index);
            }
            None => {}
        }
        ControlFlow::Continue(())
    });
    read.map_err(failed)?;
    let problem = match (earlier, unknown, found) {
        (Some(_), None, Some(index)) if index >= earliest => return Ok(index),
        (None, _, Some(_)) | (None, None, _) | (Some(_), None, Some(_))
            if let Log::Archived(it) = log =>
        {
            format!("it does not have the state at {time}: {}", it.choices())
        }
        (_, Some(index), _) => format!(
            "the time of entry {index} is unknown, because this node did not record its clock in \
             that term"
        ),
        (Some((index, at)), None, None) => {
            format!(
                "no entry is from {time} or later: entry {index} at the end is from {at}. To keep \
                 all entries, omit --before-time"
            )
        }
        _ => {
            let at = earliest_time.map_or(String::new(), |at| format!(", which is from {at}"));
            format!(
                "it does not have the state at {time}: the earliest point is before entry \
                 {earliest}{at}"
            )
        }
    };
    let folder = log.path().display();
    let advice = "Choose an entry with kvnode inspect --entries, and use --before-index";
    let message = format!("{folder}: {problem}. {advice}. Nothing was changed");
    Err((Exit::Usage, message))
}

/// The lines that show the operator where the log is cut. `last` is its end before the cut.
pub(super) fn describe_cut(folder: &Path, index: Index, last: Index) -> String {
    // A backup can be made from a damaged log, which cannot be listed.
    match Log::open(folder) {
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
        match at < index {
            true => ControlFlow::Continue(()),
            false => ControlFlow::Break(()),
        }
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
