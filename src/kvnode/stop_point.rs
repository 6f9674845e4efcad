//! `--before-index` and `--before-time`: where `recover` and `backup` stop in the log.

use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use super::entries::Log;
use super::exit::{Exit, failed};
use crate::raft::{Index, Payload};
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

fn parse_time(text: &str) -> Result<UnixMs, String> {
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

impl StopPoint {
    /// The index of the first entry to leave out; `None` if the whole log is wanted.
    pub(super) fn index(&self, folder: &Path) -> Result<Option<Index>, (Exit, String)> {
        let index = match self.before_time {
            Some(time) => Some(first_at(folder, time)?),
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
fn first_at(folder: &Path, time: UnixMs) -> Result<Index, (Exit, String)> {
    let log = Log::open(folder).map_err(failed)?;
    let earliest = log.reader.earliest_stop().map_err(failed)?.unwrap_or(0);
    // The last entry before `time`, the first command of unknown time after it, and the result.
    let (mut earlier, mut unknown, mut found) = (None, None, None);
    let mut earliest_time = None;
    let read = log.for_each(|listed| {
        let index = listed.entry.id.index;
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
        (_, Some(index), _) => format!(
            "the time of entry {index} is unknown, because this node did not record its clock in \
             that term"
        ),
        (Some((index, at)), None, None) => {
            format!("no entry is from {time} or later: entry {index} at the end is from {at}")
        }
        _ => {
            let at = earliest_time.map_or(String::new(), |at| format!(", which is from {at}"));
            format!(
                "it does not have the state at {time}: the earliest point is before entry \
                 {earliest}{at}"
            )
        }
    };
    let folder = folder.display();
    let advice = "Choose an entry with kvnode inspect --entries, and use --before-index";
    let message = format!("{folder}: {problem}. {advice}. Nothing was changed");
    Err((Exit::Usage, message))
}

/// The lines that show the operator where the log is cut. `last` is its end before the cut.
pub(super) fn describe_cut(folder: &Path, index: Index, last: Index) -> String {
    let mut text = String::new();
    // A backup can be made from a damaged log, which cannot be listed.
    let _ = Log::open(folder).and_then(|log| {
        log.for_each(|listed| {
            let at = listed.entry.id.index;
            if at + 1 == index {
                text += &format!("last kept  {}\n", listed.summary());
            } else if at == index {
                text += &format!("first cut  {}\n", listed.summary());
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        })
    });
    if index > last {
        text + &format!("left out   nothing: the log ends with entry {last}\n")
    } else {
        text + &format!("left out   entries {index} to {last}, even if they were acknowledged\n")
    }
}

#[cfg(test)]
mod tests;
