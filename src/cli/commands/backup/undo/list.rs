//! `kvcli undo` without an id: lists the range deletions and flushes in a cluster's past.

use std::collections::BTreeMap;

use serde_json::{Value, json};

use super::super::past::Past;
use super::shown;
use super::walk::{Event, Row, walk};
use crate::cli::error::{Failure, warn};
use crate::cli::interrupt::Interrupt;
use crate::cli::output::Forms;
use crate::cli::output::format::new_table;
use crate::cli::parse::lexer;
use crate::client::Clerk;
use crate::raft::Index;
use crate::storage::UnixMs;
use crate::wire::json::text;

/// The answer to `undo` without an id: the time and the number of keys of each row.
#[derive(Debug, Default)]
pub struct Deletions {
    rows: BTreeMap<Row, (Option<UnixMs>, usize)>,
    /// The first entry that is left.
    first: Index,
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

/// Lists the deletions that the logs and archives still have, oldest first.
pub(crate) fn list(clerk: &Clerk, interrupt: &Interrupt) -> Result<Deletions, Failure> {
    let past = Past::open(clerk, None, interrupt)?;
    let base = past.base_from(0)?;
    let mut rows = BTreeMap::new();
    let walked = walk(&past, base, |_, store, event| {
        if let Event::Step(row, step) = event {
            rows.entry(row).or_insert((store.unix_ms().map(UnixMs), 0)).1 += step.count;
        }
    })?;

    // An unread snapshot may hide deletions, and an empty list would tell the operator to give up.
    if let Some(failure) = walked.unread.filter(|_| rows.is_empty()) {
        return Err(failure);
    }

    for problem in past.problems() {
        warn(&format!("a node's log was not read: {problem}"));
    }
    Ok(Deletions { rows, first: base.unwrap_or(past.last) + 1 })
}
