//! `kvcli show`: the type, length, TTL and first elements of a key in any database.

use bytes::Bytes;
use serde_json::{Value, json};

use super::database::DB;
use crate::cli::error::Failure;
use crate::cli::output::Forms;
use crate::cli::output::format::{duration, new_table, shortened};
use crate::cli::parse::lexer;
use crate::cli::parse::request::Command;
use crate::cli::parse::spec::{Arguments, Operand, Opt, Spec};
use crate::client::{Clerk, Error, Preview, Start};
use crate::kv::{Expiry, Item};

pub const SPEC: Spec = Spec {
    name: "show",
    usage: "show KEY [--db N] [--limit N]",
    summary: "show a key of any Redis type",
    details: "Shows the type, length, TTL and first elements. Elements are cut after 1 KiB; export \
              writes them whole. Exits with 1 if the key is missing.",
    examples: &["show jobs"],
    options: &[DB, Opt::taking("--limit", "N", "show up to N elements; default: 20")],
    operands: &[Operand::Key],
    required: 1,
    build: |arguments| Args::parse(arguments).map(Command::Show),
    ..Spec::BASE
};

#[cfg_attr(test, derive(Debug, PartialEq))]
pub struct Args {
    pub key: Bytes,
    limit: u32,
}

impl Args {
    pub fn parse(arguments: &mut Arguments) -> Result<Self, String> {
        let (default, most) = Preview::ROWS;
        let limit = arguments.number::<u64>("--limit")?;
        if limit > Some(most.into()) {
            return Err(format!("--limit is at most {most}: use kvcli export for more"));
        }
        Ok(Self {
            key: arguments.required("KEY")?,
            limit: limit.map_or(default, |limit| limit as u32),
        })
    }
}

/// `None` if the key is missing.
#[derive(Debug)]
pub struct Shown(Option<Preview>);

pub fn run(clerk: &Clerk, database: u8, args: &Args) -> Result<Shown, Failure> {
    let keys = [args.key.clone()];
    let mut previews = clerk.previews(database, &keys, args.limit)?;
    Ok(Shown(previews.pop().flatten()))
}

/// The type of each item of a scan that is a collection or a long string. A scan returns those as
/// empty strings.
pub fn collection_types(
    clerk: &Clerk,
    database: u8,
    items: &[Item],
) -> Result<Vec<Option<String>>, Error> {
    let empty = items.iter().filter(|item| item.value.is_empty());
    let keys: Vec<Bytes> = empty.map(|item| item.key.clone()).collect();
    let mut previews = clerk.previews(database, &keys, 0)?.into_iter();

    let types = items.iter().map(|item| {
        if !item.value.is_empty() {
            return None;
        }
        // A key that was deleted since the scan has no preview.
        let preview = previews.next().flatten()?;
        (!preview.is_string() || preview.length > 0).then_some(preview.kind)
    });
    Ok(types.collect())
}

/// The words of a row, quoted as in commands. `(...)` follows whatever is cut.
fn words(row: &Start<Vec<Start<Bytes>>>, skip: usize) -> String {
    let word = |word: &Start<Bytes>| {
        let mark = if word.is_cut() { "(...)" } else { "" };
        format!("{}{mark}", lexer::word(&word.start))
    };
    let rest = (row.start.len() < row.length).then(|| "(...)".into());
    let all: Vec<String> = row.start.iter().skip(skip).map(word).chain(rest).collect();
    all.join(" ")
}

fn cell(word: &Start<Bytes>) -> String {
    let text = shortened(&word.start);
    match text.rsplit_once("... (") {
        Some((start, _)) if word.is_cut() => format!("{start}... ({} bytes)", word.length),
        _ => text,
    }
}

impl Forms for Shown {
    fn is_no(&self) -> bool {
        self.0.is_none()
    }

    fn raw(&self) -> Vec<String> {
        let Some(key) = &self.0 else {
            return vec!["(missing)".into()];
        };
        let expiry = match key.expiry {
            Expiry::Never => String::new(),
            Expiry::In(ms) => format!(" ttl_ms={ms}"),
            Expiry::Lease(id) => format!(" lease={id}"),
        };
        let kind = &key.kind;
        let length = key.length;
        let shown = key.rows.len();
        let head = format!("type={kind} length={length} shown={shown}{expiry}");
        let rows = key.rows.iter().map(|row| words(row, 0));
        [head].into_iter().chain(rows).collect()
    }

    fn json(&self) -> Value {
        self.0.as_ref().map_or(json!({"type": null}), Preview::json)
    }

    fn table(&self) -> String {
        let Some(key) = &self.0 else {
            return "(missing)".into();
        };

        let header: &[&str] = match &*key.kind {
            "string" => &["value"],
            "hash" => &["field", "value"],
            "set" => &["member"],
            "zset" => &["member", "score"],
            "stream" => &["id", "fields and values"],
            _ => &["element"],
        };

        let mut text = format!("{}, length {}", key.kind, key.length);
        match key.expiry {
            Expiry::Never => text += ", no TTL",
            Expiry::In(ms) => text += &format!(", TTL {}", duration(ms)),
            Expiry::Lease(id) => text += &format!(", lease {id}"),
        }
        if key.rows.is_empty() {
            return text;
        }
        if !key.is_string() && (key.rows.len() as u64) < key.length {
            text += &format!("; the first {}:", key.rows.len());
        }

        let mut table = new_table();
        table.set_header(header);
        for row in &key.rows {
            let mut cells: Vec<String> = row.start.iter().map(cell).collect();
            if key.kind == "stream" {
                let fields = words(row, 1);
                let end = fields.floor_char_boundary(100);
                let mark = if end < fields.len() { "..." } else { "" };
                cells.truncate(1);
                cells.push(format!("{}{mark}", &fields[..end]));
            }
            table.add_row(cells);
        }
        format!("{text}\n{table}")
    }
}
