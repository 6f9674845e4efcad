//! Writes results to standard output in the selected format.

use std::io::{self, Write};
use std::mem;
use std::rc::Rc;

use bytes::Bytes;
use serde_json::{Value, json};

use super::Forms;
use super::escape::Output;
use super::format::{new_table, shortened, shown};
use crate::cli::commands::member::Done;
use crate::cli::commands::member::list::Listing;
use crate::cli::commands::snapshot::{self, SnapshotResult};
use crate::cli::commands::status::Report;
use crate::cli::error::exit;
use crate::cli::parse::lexer;
use crate::cli::parse::request::Format;
use crate::kv::Item;
use crate::util::plural::counted;
use crate::wire::json::text;

/// The answer to one command. There is none for a scan, whose items are written as they arrive.
#[derive(Clone, Debug)]
pub enum Answer {
    /// The command was executed, and has no other result.
    Done,
    /// The answer of `get`: the value, or `None` if the key is missing.
    Value(Option<Bytes>),
    /// The answer of `append`: the length of the value after it, in bytes.
    Length(u64),
    /// The answer of `incr` and `decr`: the sum.
    Number(i64),
    /// The answer of `delete`, which may name several keys.
    Deleted {
        /// How many of the named keys existed and were removed.
        removed: u64,
        /// How many keys the command named; `None`: it named a range.
        named: Option<u64>,
    },
    /// The answer of `cas`: `Ok` if the value was replaced, else the value that the key has, or
    /// `None` if the key is missing.
    Swapped(Result<(), Option<Bytes>>),
    /// The answer of `status`.
    Status { report: Box<Report>, verbose: bool },
    /// The answer of `snapshot`: the result at each node that was asked to take a snapshot.
    Snapshots(Vec<SnapshotResult>),
    /// The answer of `member list`.
    Members(Listing),
    /// The answer of the other `member` commands, when the change is done.
    MembersChanged(Done),
    /// The answer of another command.
    Of(Rc<dyn Forms>),
    /// The answer of `help`: an explanation, in a long and in a short form.
    Help {
        /// The whole explanation: several lines, without the last newline.
        long: String,
        /// The explanation in one line, for a pipe.
        short: String,
    },
}

impl Answer {
    /// The exit code of kvcli after this answer.
    pub fn code(&self) -> u8 {
        match self {
            Answer::Value(None) | Answer::Swapped(Err(_)) => exit::NO,
            Answer::Status { report, .. } if !report.has_quorum() => exit::UNAVAILABLE,
            Answer::Snapshots(taken) => snapshot::code(taken),
            Answer::Of(forms) => forms.code(),
            _ => exit::DONE,
        }
    }
}

/// How kvcli was invoked. This decides about trailing newlines and how a missing value is printed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Style {
    /// One command on the command line.
    Single {
        /// Whether standard output is a terminal.
        terminal: bool,
    },
    /// Commands from a pipe, with one output line each.
    Piped,
    /// The interactive shell.
    Shell,
}

/// Writes answers in one of the formats.
pub struct Printer<'a> {
    out: Output<'a>,
    style: Style,
    /// The format in which the next answer is written.
    pub format: Format,
    /// Whether the output is in the middle of the answer to a scan.
    scanning: bool,
    /// Whether the current scan has printed an item.
    begun: bool,
}

impl<'a> Printer<'a> {
    pub fn new(out: &'a mut dyn Write, style: Style, format: Format) -> Self {
        Self {
            out: Output { inner: out, is_terminal: false },
            style,
            format,
            scanning: false,
            begun: false,
        }
    }

    /// Escapes control characters in all output if it goes to a terminal.
    pub(crate) fn on_terminal(mut self, is_terminal: bool) -> Self {
        self.out.is_terminal = is_terminal;
        self
    }

    /// The output, for a command with a format of its own.
    pub(crate) fn stream(&mut self) -> &mut dyn Write {
        &mut self.out
    }

    /// Whether kvcli was called with a single command.
    pub fn is_single(&self) -> bool {
        matches!(self.style, Style::Single { .. })
    }

    /// Whether the commands come from a pipe or a file.
    pub fn is_piped(&self) -> bool {
        self.style == Style::Piped
    }

    /// Whether a missing key prints nothing, and so needs a note on standard error.
    pub fn hides_missing(&self) -> bool {
        self.is_single() && self.format == Format::Raw
    }

    /// Clears the screen for table output at a terminal.
    pub fn clear(&mut self) -> io::Result<()> {
        let is_screen = matches!(self.style, Style::Shell | Style::Single { terminal: true });
        if is_screen && self.format == Format::Table {
            self.out.inner.write_all(b"\x1b[H\x1b[J")
        } else {
            Ok(())
        }
    }

    pub fn answer(&mut self, answer: &Answer) -> io::Result<()> {
        match self.format {
            Format::Json => self.line(&to_json(answer).to_string()),
            Format::Raw => self.raw(answer),
            Format::Table => self.line(&to_table(answer)),
        }
    }

    fn raw(&mut self, answer: &Answer) -> io::Result<()> {
        let piped = self.is_piped();
        let separator = if piped { " " } else { "\n" };
        match (answer, self.style) {
            (Answer::Value(value), Style::Single { terminal }) => {
                self.out.write_all(value.as_deref().unwrap_or_default())?;
                if terminal && value.is_some() {
                    self.out.write_all(b"\n")?;
                }
                self.out.flush()
            }
            (Answer::Deleted { removed, .. }, _) => self.line(&removed.to_string()),
            (Answer::Length(length), _) => self.line(&length.to_string()),
            (Answer::Swapped(Err(present)), _) => {
                self.line(&format!("(differs) {}", shown(present.as_ref())))
            }
            (Answer::Status { report, .. }, _) => self.line(&report.lines().join(separator)),
            (Answer::Snapshots(all), _) => {
                let lines: Vec<_> = all.iter().map(SnapshotResult::line).collect();
                self.line(&lines.join(separator))
            }
            (Answer::Members(listing), _) => self.line(&listing.lines().join(separator)),
            (Answer::MembersChanged(_), _) => self.line("ok"),
            (Answer::Of(forms), _) if piped => self.line(&forms.raw().join(" ")),
            (Answer::Of(forms), _) => forms.raw().iter().try_for_each(|line| self.line(line)),
            (Answer::Help { short, .. }, _) if piped => self.line(short),
            _ => self.line(&to_table(answer)),
        }
    }

    fn line(&mut self, text: &str) -> io::Result<()> {
        writeln!(self.out, "{text}")?;
        self.out.flush()
    }

    pub fn scan_begins(&mut self) -> io::Result<()> {
        self.scanning = true;
        self.begun = false;
        match self.format {
            Format::Json => self.out.write_all(b"{\"items\":["),
            Format::Raw | Format::Table => Ok(()),
        }
    }

    /// Writes some items of a scan. `types` names the type of each collection among them.
    pub(crate) fn scan_items(
        &mut self,
        items: &[Item],
        types: &[Option<String>],
        keys_only: bool,
    ) -> io::Result<()> {
        if self.format == Format::Table {
            self.begun |= !items.is_empty();
            return match items {
                [] => Ok(()),
                items => self.line(&item_table(items, types, keys_only)),
            };
        }

        for (place, item) in items.iter().enumerate() {
            let kind = types.get(place).and_then(Option::as_ref);
            let separator = match (self.format, self.style) {
                _ if !self.begun => "",
                (Format::Json, _) => ",",
                (_, Style::Piped) => " ",
                _ => "\n",
            };
            self.begun = true;
            write!(self.out, "{separator}")?;

            match (self.format, keys_only) {
                (Format::Json, true) => write!(self.out, "{}", json!({"key": text(&item.key)})),
                (Format::Json, false) if kind.is_some() => {
                    let item = json!({"key": text(&item.key), "type": kind, "value": null});
                    write!(self.out, "{item}")
                }
                (Format::Json, false) => {
                    let (key, value) = (text(&item.key), text(&item.value));
                    write!(self.out, "{}", json!({"key": key, "value": value}))
                }
                (_, true) => write!(self.out, "{}", lexer::word(&item.key)),
                (_, false) => {
                    let (key, value) = (lexer::word(&item.key), lexer::word(&item.value));
                    let value = kind.map_or(value, |kind| format!("({kind})").into());
                    write!(self.out, "{key} {value}")
                }
            }?;
        }
        Ok(())
    }

    /// Ends the answer to a scan; `next` is the key at which another scan can go on.
    pub fn scan_ends(&mut self, next: Option<&Bytes>) -> io::Result<()> {
        self.scanning = false;
        match (self.format, mem::take(&mut self.begun)) {
            (Format::Json, _) => {
                let next = next.map_or(Value::Null, |next| text(next));
                self.line(&format!("],\"next\":{next}}}"))
            }
            (Format::Table, true) => Ok(()),
            (Format::Raw, true) => self.line(""),
            // Scripts expect one line per key, but a pipe expects one line per command.
            (Format::Raw, false) if self.style != Style::Piped => self.out.flush(),
            (Format::Raw | Format::Table, false) => self.line("(empty)"),
        }
    }

    /// Terminates or replaces the output of a failed command, so that even a partial scan is one
    /// line in a pipe and valid JSON. The caller prints the error to standard error.
    pub fn failed(&mut self, kind: &str, message: &str) -> io::Result<()> {
        let error = json!({"kind": kind, "message": message});
        let piped = self.is_piped();
        let scanning = mem::take(&mut self.scanning);
        let begun = mem::take(&mut self.begun);

        match self.format {
            Format::Json if scanning => self.line(&format!("],\"error\":{error}}}")),
            Format::Json if piped => self.line(&json!({"error": error}).to_string()),
            Format::Raw if begun && piped => self.line(" (error)"),
            Format::Raw if begun => self.line(""),
            Format::Raw | Format::Table if piped => self.line("(error)"),
            _ => Ok(()),
        }
    }
}

fn to_table(answer: &Answer) -> String {
    match answer {
        Answer::Done | Answer::Swapped(Ok(())) => "ok".into(),
        Answer::Value(value) => shown(value.as_ref()),
        Answer::Length(length) => counted(length, "byte", "bytes"),
        Answer::Number(number) => number.to_string(),
        Answer::Deleted { removed: 0, named: Some(1) } => "(missing)".into(),
        Answer::Deleted { named: Some(1), .. } => "ok".into(),
        Answer::Deleted { removed, named: Some(named) } => {
            format!("{removed} of {named} keys removed")
        }
        Answer::Deleted { removed, .. } => format!("{} removed", counted(removed, "key", "keys")),
        Answer::Swapped(Err(None)) => "not set: the key is missing".into(),
        Answer::Swapped(Err(present)) => {
            format!("not set: the value is {}", shown(present.as_ref()))
        }
        Answer::Status { report, verbose } => report.table(*verbose),
        Answer::Snapshots(all) => {
            let lines: Vec<_> = all.iter().map(SnapshotResult::message).collect();
            lines.join("\n")
        }
        Answer::Members(listing) => listing.table(),
        Answer::MembersChanged(done) => done.message.clone(),
        Answer::Of(forms) => forms.table(),
        Answer::Help { long, .. } => long.clone(),
    }
}

fn item_table(items: &[Item], types: &[Option<String>], keys_only: bool) -> String {
    let mut table = new_table();
    table.set_header(if keys_only { vec!["key"] } else { vec!["key", "value"] });
    for (place, item) in items.iter().enumerate() {
        let mut row = vec![lexer::word(&item.key).into_owned()];
        if !keys_only {
            row.push(match types.get(place) {
                Some(Some(kind)) => format!("({kind})"),
                _ => shortened(&item.value),
            });
        }
        table.add_row(row);
    }
    table.to_string()
}

fn to_json(answer: &Answer) -> Value {
    let value = |value: &Option<Bytes>| value.as_deref().map_or(Value::Null, text);
    match answer {
        Answer::Done => json!({"ok": true}),
        Answer::Value(found) => json!({"value": value(found)}),
        Answer::Length(length) => json!({"length": length}),
        Answer::Number(number) => json!({"number": number}),
        Answer::Deleted { removed, .. } => json!({"deleted": removed}),
        Answer::Swapped(Ok(())) => json!({"swapped": true}),
        Answer::Swapped(Err(present)) => json!({"swapped": false, "value": value(present)}),
        Answer::Status { report, .. } => report.json(),
        Answer::Snapshots(all) => {
            json!({"snapshots": all.iter().map(SnapshotResult::json).collect::<Vec<_>>()})
        }
        Answer::Members(listing) => listing.json(),
        Answer::MembersChanged(done) => {
            json!({"ok": true, "index": done.index, "new": done.is_new})
        }
        Answer::Of(forms) => forms.json(),
        Answer::Help { long, .. } => json!({"help": long}),
    }
}
