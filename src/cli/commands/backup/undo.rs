//! `kvcli undo`: lists the range deletions and flushes in a cluster's past, and brings back the
//! keys of one. Only a replay tells which deletions took effect, and what they removed.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::ops::ControlFlow;
use std::{fs, io};

use bytes::Bytes;
use serde_json::{Value, json};

use super::args::{RestoreArgs, UndoArgs};
use super::past::Past;
use super::restore::{Restore, Restored};
use super::saved_keys::{self, SavedKeys};
use crate::audit::steps::{Step, Unfinished};
use crate::cli::confirm;
use crate::cli::error::{Failure, exit, write_line};
use crate::cli::interrupt::Interrupt;
use crate::cli::output::Forms;
use crate::cli::output::format::new_table;
use crate::cli::parse::lexer;
use crate::client::Clerk;
use crate::history::{History, ReplayError};
use crate::kv::{DeletedKeys, Deletion, Kv, describe};
use crate::machine::StateMachine;
use crate::raft::{Entry, Index, Payload, SnapshotMeta};
use crate::storage::{Identity, UnixMs};
use crate::users::prefix_end;
use crate::wire::json::text;

/// Finds the deletion to which each step belongs.
#[derive(Default)]
struct Steps {
    unfinished: Unfinished,
    hasher: RandomState,
}

impl Steps {
    /// The steps of the entry that was just applied, each with the id of its deletion and its user.
    fn take(&mut self, entry: &Entry, store: &mut Kv) -> Vec<(Index, String, Deletion)> {
        let steps = store.take_deletions();
        let (Payload::Command(command), [_, ..]) = (&entry.payload, &steps[..]) else {
            return Vec::new();
        };
        let users = store.users();
        let user = describe::user(command, |id| users.get(id).map(|user| &user.name[..]));

        let with_id = |deletion: Deletion| {
            let step = Step {
                // A deletion that was interrupted and repeated has several sessions.
                session: self.hasher.hash_one(&user),
                ranges: self.hasher.hash_one((deletion.database, &deletion.start, &deletion.end)),
                has_more: deletion.has_more,
                is_empty: deletion.count == 0 && !deletion.has_more,
            };
            let id = self.unfinished.follow(step, entry.id.index, entry.time_ms)?;
            Some((id, user.trim_matches('"').into(), deletion))
        };
        steps.into_iter().filter_map(with_id).collect()
    }
}

/// What one deletion has removed from one database.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Row {
    id: Index,
    database: u8,
    start: Bytes,
    end: Option<Bytes>,
    user: String,
}

impl Row {
    fn of(id: Index, user: String, step: &Deletion) -> Self {
        Self { id, database: step.database, start: step.start.clone(), end: step.end.clone(), user }
    }

    fn range(&self) -> String {
        let start = lexer::excerpt(&self.start);
        match &self.end {
            None if matches!(*self.start, [] | [0]) => "all".into(),
            end if *end == prefix_end(&self.start) => format!("prefix {start}"),
            None => format!("from {start}"),
            Some(end) => format!("from {start} to {}", lexer::excerpt(end)),
        }
    }
}

/// The answer to `undo` without an id: the time and the number of keys of each row.
#[derive(Debug, Default)]
pub struct Deletions {
    rows: BTreeMap<Row, (Option<UnixMs>, usize)>,
    /// The first entry that is left.
    first: Index,
}

fn shown(time: Option<UnixMs>) -> String {
    time.map_or("unknown".into(), |time| time.to_string())
}

impl Forms for Deletions {
    fn raw(&self) -> Vec<String> {
        let line = |(row, (time, keys)): (&Row, &(_, usize))| {
            let Row { id, database, start, end, user } = row;
            let end = end.as_ref().map(|end| format!(" end={}", lexer::word(end)));
            let (time, user, start) =
                (shown(*time), lexer::word(user.as_bytes()), lexer::word(start));
            format!(
                "id={id} time={time} user={user} db={database} keys={keys} start={start}{}",
                end.unwrap_or_default()
            )
        };
        self.rows.iter().map(line).collect()
    }

    fn json(&self) -> Value {
        let rows = self.rows.iter().map(|(row, (time, keys))| {
            json!({
                "id": row.id, "time": time.map(|time| time.to_string()), "user": row.user,
                "db": row.database, "keys": keys, "start": text(&row.start),
                "end": row.end.as_deref().map(text),
            })
        });
        json!({ "deletions": Vec::from_iter(rows) })
    }

    fn table(&self) -> String {
        if self.rows.is_empty() {
            return format!(
                "no range deletion or flush since entry {}, the oldest that is left",
                self.first
            );
        }
        let mut table = new_table();
        table.set_header(["id", "time", "user", "db", "range", "keys"]);
        for (row, (time, keys)) in &self.rows {
            table.add_row([
                row.id.to_string(),
                shown(*time),
                row.user.clone(),
                row.database.to_string(),
                row.range(),
                keys.to_string(),
            ]);
        }
        format!("{table}\nkvcli undo ID brings the missing keys back")
    }
}

fn note(text: &str) {
    write_line(&mut io::stderr(), &format!("kvcli: note: {text}"));
}

/// Lists the deletions that can still be undone, oldest first.
pub(crate) fn list(clerk: &Clerk, interrupt: &Interrupt) -> Result<Deletions, Failure> {
    let past = Past::open(clerk, None, interrupt)?;
    let mut deletions = Deletions::default();
    let mut next = past.base_from(0)?;
    deletions.first = next.unwrap_or(past.last) + 1;
    let mut unread = None;
    while let Some(base) = next {
        let mut replay = past.replay_towards(base)?;
        unread = unread.or(replay.skipped.drain(..).next());
        replay.state.take_deletions();
        let mut steps = Steps::default();
        let result = replay.run(past.last, |entry, store| {
            // If the snapshot `base` is damaged, the replay starts from an older one. The entries
            // up to `base` would then be counted twice.
            let found = steps.take(entry, store).into_iter().filter(|_| entry.id.index > base);
            for (id, user, step) in found {
                let time = store.unix_ms().map(UnixMs);
                deletions.rows.entry(Row::of(id, user, &step)).or_insert((time, 0)).1 += step.count;
            }
            ControlFlow::Continue(())
        });
        next = match result {
            Ok(()) => None,
            Err(ReplayError::Missing(index)) => past.base_from(index.max(base + 1))?,
            Err(error) => return Err(past.explain(error)),
        };
    }

    // An unread snapshot may hide deletions, and an empty list would tell the operator to give up.
    if let Some(failure) = unread.filter(|_| deletions.rows.is_empty()) {
        return Err(failure);
    }

    for problem in past.problems() {
        write_line(
            &mut io::stderr(),
            &format!("kvcli: warning: a node's log was not read: {problem}"),
        );
    }
    Ok(deletions)
}

/// What a replay has found of one deletion.
struct Found {
    identity: Identity,
    meta: SnapshotMeta,
    ranges: BTreeSet<String>,
}

/// Replays a deletion. Returns a store that has only the deleted keys.
fn find(past: &Past, id: Index, database: Option<u8>) -> Result<(Kv, Found), Failure> {
    let place = database.map_or(String::new(), |number| format!(" in database {number}"));
    let no_deletion = || Failure::Unfinished {
        message: format!("no deletion has the id {id}{place}: kvcli undo lists them"),
        code: exit::NO,
    };
    if !(2..=past.last).contains(&id) {
        return Err(no_deletion());
    }

    let mut replay = past.replay_towards(id - 1)?;
    replay.state.take_deletions();
    let mut steps = Steps::default();
    let mut unfinished = BTreeSet::new();
    let mut ranges = BTreeSet::new();
    let mut deleted = DeletedKeys::default();
    let result = replay.run(past.last, |entry, store| {
        for (owner, user, step) in steps.take(entry, store) {
            if owner != id || database.is_some_and(|number| number != step.database) {
                continue;
            }
            let row = Row::of(id, user, &step);
            ranges.insert(format!("{} in database {}", row.range(), row.database));
            _ = if step.has_more { unfinished.insert(row) } else { unfinished.remove(&row) };
            deleted.add(step);
        }
        let is_done = entry.id.index >= id && unfinished.is_empty();
        if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    result.map_err(|error| past.explain(error))?;
    if deleted.is_empty() {
        return Err(no_deletion());
    }

    replay.state.keep_only(deleted);
    Ok((replay.state, Found { identity: past.identity().clone(), meta: replay.meta, ranges }))
}

/// Restores the missing keys of a deletion, in one database or in all. `may_ask` is set if standard
/// input is a terminal.
pub(crate) fn run(
    clerk: &Clerk,
    id: Index,
    database: Option<u8>,
    args: &UndoArgs,
    may_ask: bool,
    interrupt: &Interrupt,
) -> Result<Restored, Failure> {
    if !(may_ask || args.is_confirmed || args.is_dry_run) {
        return Err(Failure::Input(
            "undo asks before it writes: in a script, add --yes or --dry-run".into(),
        ));
    }

    let members = clerk.members()?.configuration;
    let saved = SavedKeys::of(members.configuration.lineage(), id, database);
    let earlier = saved.find();
    let past = Past::open(clerk, None, interrupt)?;
    let (keys, found) = match earlier {
        Some(file) => {
            let keys = saved_keys::read(file, &members.configuration, &past)?;
            note(&format!("using the keys that an earlier undo has saved in {}", file.display()));
            (keys, None)
        }
        None => {
            let (keys, mut found) = find(&past, id, database)?;
            found.meta.configuration.configuration = members.configuration;
            (keys, Some(found))
        }
    };
    drop(past);

    let options = RestoreArgs {
        is_missing_only: true,
        includes_leased: args.includes_leased,
        is_dry_run: true,
        ..RestoreArgs::default()
    };
    let restore = Restore::new(clerk, &keys, id - 1 + keys.index_offset(), &options, interrupt)?;
    let plan = restore.check(&[], false)?;
    if plan.leased > 0 && !args.includes_leased {
        note("--leased also restores the keys whose lease still exists");
    }
    if args.is_dry_run {
        return Ok(plan);
    }
    if !args.is_confirmed {
        let ranges = found.iter().flat_map(|found| &found.ranges).map(|range| format!(", {range}"));
        let question = format!(
            "Deleted at {}{}.\n{}.\nKeys that were deleted on purpose since then come back too. \
             Restore the missing keys",
            shown(keys.unix_ms().map(UnixMs)),
            String::from_iter(ranges),
            plan.table()
        );
        confirm::ask_to(&question, "restored", &clerk.servers(), interrupt)?;
    }

    let file = match &found {
        Some(found) => saved.write(&found.identity, &found.meta, &keys)?,
        None => earlier.expect("the keys have one of two sources"),
    };
    let name = file.display();
    if found.is_some() {
        note(&format!(
            "the keys are saved in {name}. If this is interrupted, repeat it in the same directory"
        ));
    }
    let restored = restore.finish(&plan)?;
    if restored.leased + restored.differing > 0 {
        note(&format!(
            "{name} is kept, because it has the old values of the skipped keys. Read them with \
             kvcli --backup FILE show KEY, and then delete it"
        ));
    } else if let Err(error) = fs::remove_file(file) {
        note(&format!("{name} is no longer needed, but cannot be deleted: {error}"));
    }
    Ok(restored)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_range_is_called_all_or_a_prefix_only_if_it_is_exactly_that() {
        for (start, end, expected) in [
            ("", None, "all"),
            ("\0", None, "all"),
            ("\0", Some("b"), "from"),
            ("\0\0", None, "from"),
            ("a/", None, "from"),
            ("a/", Some("a/z"), "from"),
            ("a/", Some("a0"), "prefix"),
            ("a/", Some("a0\0"), "from"),
        ] {
            let (start, end) = (Bytes::from(start), end.map(Bytes::from));
            let row = Row { id: 2, database: 0, start, end, user: String::new() };
            assert_eq!(row.range().split(' ').next(), Some(expected), "{row:?}");
        }
    }
}
