//! Turns words into a command, in the same way for the shell, a pipe and the command line.
//!
//! The command's `Spec` in the catalog defines the options and operands that it accepts.

use std::path::PathBuf;

use bytes::Bytes;

use super::lexer::{self, Word};
use super::transaction;
use crate::cli::commands::backup;
use crate::cli::commands::catalog::{self, COMMON, Operand, Opt, Spec};
use crate::cli::commands::lease::Order;
use crate::cli::commands::lock::Holding;
use crate::cli::commands::tls::Wanted;
use crate::cli::commands::user;
use crate::cli::commands::watch::Watching;
use crate::kv::{Life, Transaction};
use crate::raft::NodeId;
use crate::wire::members::ChangeRequest;

/// A command of kvcli, checked as far as that is possible without a cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Read the value of a key.
    Get {
        /// The key to read.
        key: Bytes,
        /// Whether to include the key's metadata.
        meta: bool,
    },
    /// Set the value of a key.
    Put {
        /// The key to set.
        key: Bytes,
        /// The value to set.
        value: Input,
        /// The version that the key must have, 0 if it must be missing; `None`: whatever it is.
        version: Option<u64>,
        /// The TTL or lease.
        life: Life,
    },
    /// Increment an integer value.
    Add {
        /// The key whose value is a number.
        key: Bytes,
        /// The increment, which may be negative.
        amount: i64,
    },
    /// Add to the end of a value.
    Append {
        /// The key whose value grows.
        key: Bytes,
        /// The bytes to add.
        value: Input,
    },
    /// Remove keys, one after the other.
    Delete {
        /// The keys to remove; at least one.
        keys: Vec<Bytes>,
    },
    /// Remove all keys of a range.
    DeleteRange {
        /// The first key of the range, inclusive. Empty: from the first key of all.
        start: Bytes,
        /// The end of the range, exclusive. `None`: to the last key of all.
        end: Option<Bytes>,
    },
    /// Set a value if the present value is the expected one.
    Cas {
        /// The key to set.
        key: Bytes,
        /// The value that must be present; `None`: the key must be missing.
        expected: Option<Bytes>,
        /// The value to set if the present value is the expected one.
        value: Bytes,
    },
    /// Read a range of keys in order.
    Scan(Range),
    /// Run a transaction.
    Transact(Transaction),
    /// Set or remove a key's TTL.
    Expire {
        /// The key.
        key: Bytes,
        /// The new TTL or lease.
        life: Life,
    },
    /// Show a key's TTL.
    Ttl {
        /// The key.
        key: Bytes,
    },
    /// Manage leases.
    Lease(Order),
    /// Watch keys.
    Watch(Watching),
    /// Run a program while holding a lock.
    Hold(Holding),
    /// Show the holder of a lock.
    Holder {
        /// The name of the lock.
        name: Bytes,
    },
    /// Ask every node for its status.
    Status {
        /// Show the gauges of each node's state machine, too.
        verbose: bool,
    },
    /// Show live node statistics.
    Top,
    /// Diagnose the cluster.
    Doctor,
    /// Transfer the leadership of the cluster.
    Transfer {
        /// The node that is to lead; `None`: the node whose log is most up to date.
        to: Option<NodeId>,
    },
    /// Have nodes take a snapshot.
    Snapshot {
        /// The node that is to take a snapshot; `None`: all nodes.
        id: Option<NodeId>,
    },
    /// Take or restore a backup.
    Backup(backup::Order),
    /// List the members.
    Members,
    /// Change the members, and wait until that is done.
    ChangeMembers {
        /// The change.
        change: ChangeRequest,
        /// Proceed even if the new configuration has no reachable quorum.
        force: bool,
    },
    /// Show or change the users.
    User(user::Order),
    /// Generate certificates.
    Tls(Wanted),
    /// Turn latency output on or off.
    Timing(bool),
    /// Set the format of all later answers.
    Output(Format),
    /// Explain the command of this name; `None`: list all commands.
    Help(Option<&'static str>),
    /// Leave kvcli.
    Exit,
}

/// Where kvcli takes a value from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// The value was given as a word of the command.
    Here(Bytes),
    /// The value is the content of this file; `-` is standard input.
    File(PathBuf),
}

/// The range of keys that a scan reads, and how many of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Range {
    /// The first key of the range, inclusive. Empty: from the first key of all.
    pub start: Bytes,
    /// The end of the range, exclusive. `None`: to the last key of all.
    pub end: Option<Bytes>,
    /// How many keys of the range to read.
    pub extent: Extent,
    /// Whether to read the keys without their values.
    pub keys_only: bool,
}

/// How many keys a scan reads at most.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    /// One page: as many keys as the server returns for one request.
    Page,
    /// Up to this many keys, from as many pages as that takes.
    Limit(u64),
    /// All keys of the range, with as many requests as that takes.
    All,
}

/// The format in which kvcli writes answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// Plain values and lines, for scripts
    Raw,
    /// One JSON object per result
    Json,
    /// Human-readable tables and text
    Table,
}

impl Format {
    /// The names of the formats, as users type them.
    pub const NAMES: &'static [&'static str] = &["raw", "json", "table"];

    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, String> {
        match bytes {
            b"raw" => Ok(Self::Raw),
            b"json" => Ok(Self::Json),
            b"table" => Ok(Self::Table),
            other => Err(format!(
                "{} is not an output format; use raw, json or table",
                lexer::word(other)
            )),
        }
    }
}

/// A command, with the format in which its answer is to be written.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Request {
    /// The command to execute.
    pub command: Command,
    /// The format of this one answer; `None`: the format that the session has set.
    pub format: Option<Format>,
}

/// A syntax error, with advice on how to fix it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct UsageError(pub String);

/// Turns a line into a command. `None` if the line is blank or a comment.
pub fn parse_line(line: &[u8]) -> Result<Option<Request>, UsageError> {
    let words = lexer::split(line).map_err(|error| UsageError(error.to_string()))?;
    match words.is_empty() {
        true => Ok(None),
        false => parse(&words).map(Some),
    }
}

/// Whether the command continues on the next line, like a transaction that ends with `and`.
pub fn goes_on(line: &[u8]) -> bool {
    let Ok(words) = lexer::split(line) else {
        return false;
    };
    let spec = words.first().and_then(|name| catalog::find(&name.bytes));
    let Some(spec) = spec.filter(|spec| spec.operands == [Operand::Sentence]) else {
        return false;
    };
    let arguments = Arguments::collect(spec, &words[1..]);
    arguments.is_ok_and(|arguments| {
        arguments.options.iter().all(|(name, _)| *name != "--help")
            && transaction::goes_on(&arguments.operands)
    })
}

/// Turns words into a command. The first word is the command's name.
pub fn parse(words: &[Word]) -> Result<Request, UsageError> {
    let (name, rest) = words
        .split_first()
        .ok_or_else(|| UsageError("a command is missing: try help".into()))?;
    let spec = catalog::find(&name.bytes).ok_or_else(|| unknown_command(&name.bytes))?;
    let usage = |problem: String| {
        UsageError(format!(
            "{problem} (usage: {}; more: help {})",
            spec.usage, spec.name
        ))
    };
    let mut arguments = Arguments::collect(spec, rest).map_err(usage)?;
    if arguments.flag("--help") {
        let command = Command::Help(Some(spec.name));
        return Ok(Request {
            command,
            format: None,
        });
    }
    let format = arguments.take("--output");
    let format = format.as_deref().map(Format::parse).transpose();
    let format = format.map_err(usage)?;
    let given = arguments.operands.len();
    if given < spec.required {
        return Err(usage(match given {
            0 => format!("{} requires an argument", spec.name),
            _ => format!(
                "{} requires at least {} arguments",
                spec.name, spec.required
            ),
        }));
    }
    if let Some(surplus) = spec.most().and_then(|most| arguments.operands.get(most)) {
        let surplus = lexer::word(surplus);
        return Err(usage(format!(
            "{} got the unexpected argument {surplus}; quote arguments that contain spaces",
            spec.name
        )));
    }
    let command = (spec.build)(&mut arguments).map_err(usage)?;
    Ok(Request { command, format })
}

/// A command's operands and options. `Spec::build` consumes them.
#[derive(Debug, Default)]
pub struct Arguments {
    operands: Vec<Bytes>,
    options: Vec<(&'static str, Bytes)>,
    /// The program and its arguments after `--`, for commands that run one.
    program: Vec<Bytes>,
}

impl Arguments {
    fn collect(spec: &'static Spec, words: &[Word]) -> Result<Self, String> {
        let mut arguments = Self::default();
        let mut words = words.iter();
        let mut options_end = false;
        let is_sentence = spec.operands == [Operand::Sentence];
        while let Some(word) = words.next() {
            if options_end || word.quoted || !is_option(&word.bytes) {
                let operand = Bytes::copy_from_slice(&word.bytes);
                arguments.operands.push(operand);
                options_end |= is_sentence;
                continue;
            }
            if word.bytes == b"--" && spec.runs_program() {
                let program = words.map(|word| Bytes::copy_from_slice(&word.bytes));
                arguments.program = program.collect();
                break;
            }
            if word.bytes == b"--" {
                options_end = true;
                continue;
            }
            let (name, inline) = match word.bytes.iter().position(|&byte| byte == b'=') {
                Some(at) => (&word.bytes[..at], Some(&word.bytes[at + 1..])),
                None => (&word.bytes[..], None),
            };
            let option = find_option(spec, name)?;
            let value = match (option.value, inline) {
                (None, None) => Bytes::new(),
                (None, Some(_)) => return Err(format!("{} takes no value", option.name)),
                (Some(_), Some(value)) => Bytes::copy_from_slice(value),
                (Some(what), None) => match words.next() {
                    Some(value) => Bytes::copy_from_slice(&value.bytes),
                    None => return Err(format!("{} requires a value: {what}", option.name)),
                },
            };
            let mut given = arguments.options.iter();
            if !option.repeats && given.any(|(name, _)| *name == option.name) {
                return Err(format!("{} is given twice", option.name));
            }
            arguments.options.push((option.name, value));
        }
        Ok(arguments)
    }

    /// Takes out the value of the option with this name, if the option was given.
    pub fn take(&mut self, name: &str) -> Option<Bytes> {
        let at = self.options.iter().position(|(given, _)| *given == name)?;
        Some(self.options.swap_remove(at).1)
    }

    /// Takes out the values of an option that may be given several times, in their order.
    pub fn take_all(&mut self, name: &str) -> Vec<Bytes> {
        let taken = self.options.extract_if(.., |(given, _)| *given == name);
        taken.map(|(_, value)| value).collect()
    }

    /// Takes out an option that has no value. Returns whether it was given.
    pub fn flag(&mut self, name: &str) -> bool {
        self.take(name).is_some()
    }

    /// Takes out the first operand, if there is one.
    pub fn operand(&mut self) -> Option<Bytes> {
        (!self.operands.is_empty()).then(|| self.operands.remove(0))
    }

    /// Takes out the first operand. If there is none, returns an error that calls it `what`.
    pub fn required(&mut self, what: &str) -> Result<Bytes, String> {
        self.operand().ok_or_else(|| format!("{what} is missing"))
    }

    /// Takes out the program to run, with its arguments.
    pub fn program(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.program)
    }

    /// Takes all operands out.
    pub fn operands(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.operands)
    }
}

/// Whether the word starts with `--`, or with `-` and a letter. `-5` and `-` are data.
fn is_option(word: &[u8]) -> bool {
    matches!(word, [b'-', b'-', ..]) || matches!(word, [b'-', c, ..] if c.is_ascii_alphabetic())
}

fn find_option(spec: &'static Spec, name: &[u8]) -> Result<&'static Opt, String> {
    let mut all = spec.options.iter().chain(COMMON);
    let found = all.find(|option| {
        option.name.as_bytes() == name || option.short.is_some_and(|short| short.as_bytes() == name)
    });
    found.ok_or_else(|| {
        let name = String::from_utf8_lossy(name);
        let names = spec.options.iter().chain(COMMON).map(|option| option.name);
        let hint = match nearest(&name, names) {
            Some(near) => format!("did you mean {near}?"),
            None => {
                "put -- before it if it is data; kvcli's own options, such as --cluster, go before \
                     the command"
                    .into()
            }
        };
        format!(
            "{} has no option {}: {hint}",
            spec.name,
            name.escape_debug()
        )
    })
}

fn unknown_command(name: &[u8]) -> UsageError {
    let shown = lexer::word(name);
    let names = catalog::COMMANDS.iter().flat_map(Spec::names);
    UsageError(match nearest(&String::from_utf8_lossy(name), names) {
        Some(near) => format!("unknown command {shown}: did you mean {near}?"),
        None => format!("unknown command {shown}: run help for a list"),
    })
}

/// The closest candidate by edit distance, if any is close enough to suggest.
fn nearest<'a>(typed: &str, candidates: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let typed: Vec<char> = typed.to_lowercase().chars().take(32).collect();
    candidates
        .map(|candidate| (distance(&typed, candidate), candidate))
        .filter(|(distance, candidate)| {
            *distance <= 1 + candidate.len() / 4 && *distance < typed.len()
        })
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, candidate)| candidate)
}

/// The Damerau-Levenshtein distance: insertions, deletions, substitutions and transpositions.
fn distance(typed: &[char], candidate: &str) -> usize {
    let candidate: Vec<char> = candidate.chars().collect();
    let mut rows: Vec<Vec<usize>> = vec![(0..=typed.len()).collect()];
    for (i, c) in candidate.iter().enumerate() {
        let mut row = vec![i + 1];
        for (j, t) in typed.iter().enumerate() {
            let mut best = rows[i][j] + usize::from(t != c);
            best = best.min(rows[i][j + 1] + 1).min(row[j] + 1);
            if i > 0 && j > 0 && *t == candidate[i - 1] && typed[j - 1] == *c {
                best = best.min(rows[i - 1][j - 1] + 1);
            }
            row.push(best);
        }
        rows.push(row);
    }
    rows[candidate.len()][typed.len()]
}

#[cfg(test)]
mod tests;
