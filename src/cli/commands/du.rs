//! `kvcli du`: what fills the memory, by prefix and by key.

use bytes::Bytes;
use comfy_table::{CellAlignment, Table};
use serde_json::Value;

use crate::cli::error::Failure;
use crate::cli::interrupt::Interrupt;
use crate::cli::output::Forms;
use crate::cli::output::format::{new_table, percent, progress_bar, size};
use crate::cli::parse::lexer;
use crate::cli::parse::request::Command;
use crate::cli::parse::spec::{Arguments, Operand, Opt, Spec};
use crate::client::{Clerk, SizeReport};
use crate::kv::key_sizes::Size;
use crate::util::plural::counted;

pub const SPEC: Spec = Spec {
    name: "du",
    usage: "du [PREFIX] [--db N] [--limit N]",
    summary: "show what fills the memory",
    details: "Sums up the keys by the next / or : after PREFIX, largest first, and lists the \
              largest keys. Sizes are what the quota counts. \"no TTL\" is the share of keys with \
              neither a TTL nor a lease. It covers the keys that you may read, and is not a \
              snapshot. Only the first 1 KiB of a name after PREFIX is used.",
    examples: &["du", "du session: --db 1"],
    options: &[
        Opt::taking("--db", "N", "only this database; default: the selected one, or all"),
        Opt::taking("--limit", "N", "list up to N prefixes and N keys; default: 20"),
    ],
    operands: &[Operand::Key],
    build: |arguments| Args::parse(arguments).map(Command::Du),
    ..Spec::BASE
};

#[cfg_attr(test, derive(Debug, PartialEq))]
pub struct Args {
    pub prefix: Bytes,
    limit: u16,
}

impl Args {
    fn parse(arguments: &mut Arguments) -> Result<Self, String> {
        let (default, most) = SizeReport::ROWS;
        let limit = arguments.number::<u64>("--limit")?;
        if limit.is_some_and(|limit| limit == 0 || limit > most.into()) {
            return Err(format!("--limit must be from 1 to {most}"));
        }
        Ok(Self {
            prefix: arguments.operand().unwrap_or_default(),
            limit: limit.map_or(default, |limit| limit as u16),
        })
    }
}

/// Measures one database, or with `None` all.
pub fn run(
    clerk: &Clerk,
    database: Option<u8>,
    args: &Args,
    interrupt: &Interrupt,
) -> Result<SizeReport, Failure> {
    let mut sizes = SizeReport::new(database, args.prefix.clone(), args.limit);
    let bar = progress_bar("measuring {spinner} {pos} keys, {msg}, {elapsed}");
    while !clerk.measure(&mut sizes)? {
        interrupt.check()?;
        bar.set_message(size(sizes.total.bytes));
        bar.set_position(sizes.total.keys);
    }
    Ok(sizes)
}

/// A table whose last column is a name, and whose columns before `text_from` are numbers.
fn table_of<const N: usize>(
    header: [&str; N],
    text_from: usize,
    rows: impl Iterator<Item = [String; N]>,
) -> Table {
    let mut table = new_table();
    table.set_header(header).add_rows(rows);
    for column in table.column_iter_mut().take(text_from) {
        column.set_cell_alignment(CellAlignment::Right);
    }
    table
}

impl SizeReport {
    /// A name as commands take it, followed by `(...)` if it is cut.
    fn word(&self, name: &[u8], is_cut: bool) -> String {
        let mark = if is_cut { "(...)" } else { "" };
        format!("{}{mark}", lexer::word(&self.whole(name)))
    }

    fn cell(&self, name: &[u8]) -> String {
        const SHOWN: usize = 100;
        self.word(&name[..name.len().min(SHOWN)], name.len() > SHOWN)
    }

    fn group_table(&self) -> Table {
        let row = |sum: Size, database: String, name: String| {
            let share = format!("{}%", percent(sum.bytes, self.total.bytes));
            let no_ttl = self.without_ttl(sum).map(|keys| format!("{}%", percent(keys, sum.keys)));
            let no_ttl = no_ttl.unwrap_or("-".into());
            [size(sum.bytes), share, sum.keys.to_string(), no_ttl, database, name]
        };
        let groups = self.groups.iter().map(|group| {
            let name = group.name.as_ref().map(|name| self.cell(name));
            let name = name.unwrap_or_else(|| "(keys without a further / or :)".into());
            row(group.size, group.database.to_string(), name)
        });
        let (count, sum) = self.rest();
        let rest = (count > 0).then(|| row(sum, String::new(), format!("({count} more)")));
        table_of(["memory", "share", "keys", "no TTL", "db", "prefix"], 5, groups.chain(rest))
    }

    fn key_table(&self) -> Table {
        let rows = self.largest_keys.iter().map(|key| {
            let (length, database) = (key.length.to_string(), key.database.to_string());
            [size(key.bytes), length, database, key.kind.clone(), self.cell(&key.name)]
        });
        table_of(["memory", "length", "db", "type", "largest keys"], 3, rows)
    }
}

impl Forms for SizeReport {
    fn raw(&self) -> Vec<String> {
        let fields = |sum: Size| format!("bytes={} keys={}", sum.bytes, sum.keys);
        let used = self.used_bytes.map_or(String::new(), |bytes| format!(" used_bytes={bytes}"));
        let mut total = format!("total {} partial={}{used}", fields(self.total), self.is_partial);
        total.extend(self.without_ttl(self.total).map(|keys| format!(" keys_without_ttl={keys}")));

        let mut lines = vec![total];
        for (database, sum) in &self.databases {
            lines.push(format!("database {} db={database}", fields(*sum)));
        }
        for group in &self.groups {
            let start = format!("{} db={}", fields(group.size), group.database);
            lines.push(match &group.name {
                Some(name) => format!("prefix {start} {}", self.word(name, false)),
                None => format!("ungrouped {start}"),
            });
        }
        if let (count @ 1.., sum) = self.rest() {
            lines.push(format!("rest {} groups={count}", fields(sum)));
        }
        lines.extend(self.largest_keys.iter().map(|key| {
            let (bytes, length, kind) = (key.bytes, key.length, &key.kind);
            let name = self.word(&key.name, key.is_cut);
            format!("key bytes={bytes} length={length} db={} type={kind} {name}", key.database)
        }));
        lines
    }

    fn json(&self) -> Value {
        SizeReport::json(self)
    }

    fn table(&self) -> String {
        let describe =
            |sum: Size| format!("{} in {}", size(sum.bytes), counted(sum.keys, "key", "keys"));
        let mut lines = Vec::new();
        if self.total.keys > 0 {
            lines.extend([self.group_table().to_string(), self.key_table().to_string()]);
        }
        if self.databases.len() > 1 {
            let line = |(number, sum): (&u8, &Size)| format!("db {number}: {}", describe(*sum));
            lines.extend(self.databases.iter().map(line));
        }

        let only = if self.is_partial { " that you may read" } else { "" };
        lines.push(format!("total: {}{only}", describe(self.total)));
        lines.extend(self.used_bytes.map(|bytes| {
            format!(
                "The quota counts {} for all keys, leases, functions and eviction records.\n\
                 The history, the log and clients take memory besides.",
                size(bytes)
            )
        }));
        lines.join("\n")
    }
}
