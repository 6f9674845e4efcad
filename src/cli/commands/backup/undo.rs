//! `kvcli undo`: lists the range deletions and flushes in a cluster's past, and brings back the
//! keys of one. Only a replay tells which deletions took effect, and what they removed.

use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::ops::ControlFlow;

use bytes::Bytes;
use serde_json::{Value, json};

use super::args::{RestoreArgs, UndoArgs};
use super::past::Past;
use super::replay::{MemoryGuard, Replay};
use super::restore::{Restore, Restored};
use crate::audit::steps::{Step, Unfinished};
use crate::cli::confirm;
use crate::cli::error::{Failure, exit, write_line};
use crate::cli::interrupt::Interrupt;
use crate::cli::output::Forms;
use crate::cli::output::format::{new_table, text};
use crate::cli::parse::lexer;
use crate::client::Clerk;
use crate::kv::{Deletion, Kv, describe};
use crate::machine::StateMachine;
use crate::raft::{Entry, Index, Payload};
use crate::storage::UnixMs;
use crate::users::prefix_end;

/// Finds the deletion to which each step belongs.
#[derive(Default)]
struct Steps {
    unfinished: Unfinished,
    hasher: RandomState,
}

impl Steps {
    /// The steps of the entry that was just applied, each with the id of its deletion and its user.
    fn take(&mut self, entry: &Entry, store: &mut Kv) -> Vec<(Index, String, Deletion)> {
        let (Payload::Command(command), steps @ [_, ..]) =
            (&entry.payload, &store.take_deletions()[..])
        else {
            return Vec::new();
        };
        let users = store.users();
        let user = describe::user(command, |id| users.get(id).map(|user| &user.name[..]));

        let with_id = |deletion: &Deletion| {
            let step = Step {
                // A deletion that was interrupted and repeated has several sessions.
                session: self.hasher.hash_one(&user),
                ranges: self.hasher.hash_one((deletion.database, &deletion.start, &deletion.end)),
                has_more: deletion.has_more,
                is_empty: deletion.count == 0 && !deletion.has_more,
            };
            let id = self.unfinished.follow(step, entry.id.index, entry.time_ms)?;
            Some((id, user.trim_matches('"').into(), deletion.clone()))
        };
        steps.iter().filter_map(with_id).collect()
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

/// Lists the deletions that can still be undone, oldest first.
pub(crate) fn list(clerk: &Clerk, interrupt: &Interrupt) -> Result<Deletions, Failure> {
    let mut past = Past::open(clerk, None, interrupt)?;
    let mut deletions = Deletions::default();
    let guard = MemoryGuard::new();
    let mut next = past.base_after(None)?;
    deletions.first = next.unwrap_or(past.last) + 1;
    while let Some(base) = next {
        let mut replay = Replay::start(&mut past, base, guard)?;
        let mut steps = Steps::default();
        let last = past.last;
        let is_whole = replay.run(&mut past, last, |entry, store| {
            for (id, user, step) in steps.take(entry, store) {
                let time = store.unix_ms().map(UnixMs);
                deletions.rows.entry(Row::of(id, user, &step)).or_insert((time, 0)).1 += step.count;
            }
            Ok(ControlFlow::Continue(()))
        })?;
        next = if is_whole { None } else { past.base_after(Some(replay.index()))? };
    }

    for problem in past.problems() {
        write_line(
            &mut io::stderr(),
            &format!("kvcli: warning: a node's log was not read: {problem}"),
        );
    }
    Ok(deletions)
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
    let mut past = Past::open(clerk, None, interrupt)?;
    let place = database.map_or(String::new(), |number| format!(" in database {number}"));
    let no_deletion = || Failure::Unfinished {
        message: format!("no deletion has the id {id}{place}: kvcli undo lists them"),
        code: exit::NO,
    };
    if !(2..=past.last).contains(&id) {
        return Err(no_deletion());
    }

    let base = past.base_for(id - 1)?;
    let guard = MemoryGuard::new();
    let mut replay = Replay::start(&mut past, base, guard)?;
    let mut steps = Steps::default();
    let mut unfinished = BTreeSet::new();
    let mut ranges = BTreeSet::new();
    // A key that was written between two steps and deleted again gets its later value.
    let mut records = BTreeMap::new();
    let last = past.last;
    let is_whole = replay.run(&mut past, last, |entry, store| {
        for (owner, user, step) in steps.take(entry, store) {
            if owner != id || database.is_some_and(|number| number != step.database) {
                continue;
            }
            for (count, record) in step.records(store.ttl_time_at(UnixMs::now().0)).enumerate() {
                records.insert((record.database, record.key.clone()), record);
                if count.is_multiple_of(1024) {
                    guard.check()?;
                }
            }
            let row = Row::of(id, user, &step);
            ranges.insert(format!("{} in database {}", row.range(), row.database));
            _ = if step.has_more { unfinished.insert(row) } else { unfinished.remove(&row) };
        }
        let is_done = entry.id.index >= id && unfinished.is_empty();
        Ok(if is_done { ControlFlow::Break(()) } else { ControlFlow::Continue(()) })
    })?;
    if !is_whole {
        return Err(past.gone(replay.index() + 1)?);
    }
    if records.is_empty() {
        return Err(no_deletion());
    }

    let revision = id - 1 + replay.store.index_offset();
    let time = shown(replay.store.unix_ms().map(UnixMs));
    drop(replay);
    let options = RestoreArgs {
        is_missing_only: true,
        includes_leased: args.includes_leased,
        is_dry_run: true,
        ..RestoreArgs::default()
    };
    let each = |visit: &mut dyn FnMut(_) -> _| records.values().cloned().try_for_each(visit);
    let restore = Restore::new(clerk, &each, revision, &options, interrupt)?;
    let plan = restore.check(&[], false)?;
    let note = |text: String| write_line(&mut io::stderr(), &format!("kvcli: note: {text}"));
    if plan.existing.is_some_and(|count| count > 0) {
        note(format!("for the old values of skipped keys: kvcli backup FILE --before-index {id}"));
    }
    if plan.leased > 0 && !args.includes_leased {
        note("--leased also restores the keys whose lease still exists".into());
    }
    if args.is_dry_run {
        return Ok(plan);
    }
    if !args.is_confirmed {
        let question = format!(
            "Deleted at {time}: {}.\n{}.\nKeys that were deleted on purpose since then come back \
             too. Restore the missing keys",
            Vec::from_iter(ranges).join(", "),
            plan.table()
        );
        confirm::ask_to(&question, "restored", &clerk.servers(), interrupt)?;
    }
    restore.finish(&plan)
}
