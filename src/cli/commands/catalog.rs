//! The command table, which drives parsing, help, completion and hints, and the shell's built-ins.

use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;

use super::{backup, doctor, lease, lock, member, tls, top, txn, user, verify, watch};
use crate::cli::parse::parser::{Arguments, Command};
use crate::cli::parse::{duration, lexer};
use crate::kv::LeaseId;

/// The syntax and help of a command.
#[derive(Debug)]
pub struct Spec {
    /// The command's name.
    pub name: &'static str,
    /// Other names for the same command.
    pub aliases: &'static [&'static str],
    /// One usage line; ` | ` separates alternative forms.
    pub usage: &'static str,
    /// What the command does, on one line.
    pub summary: &'static str,
    /// More about the command, for `help COMMAND`; may be empty.
    pub details: &'static str,
    /// Examples that a user can type as they are.
    pub examples: &'static [&'static str],
    /// The options of the command, in addition to [`COMMON`].
    pub options: &'static [Opt],
    /// The kind of each operand of the command, in order.
    pub operands: &'static [Operand],
    /// How many operands the command needs at least.
    pub required: usize,
    /// Whether the last operand may be repeated.
    pub repeats: bool,
    /// Builds the command. The parser has already checked the number of operands.
    pub build: fn(&mut Arguments) -> Result<Command, String>,
}

/// An option of a command of kvcli.
#[derive(Debug)]
pub struct Opt {
    /// The long name, including `--`.
    pub name: &'static str,
    /// The short name, including `-`.
    pub short: Option<&'static str>,
    /// The name of the option's value in help, if the option has a value.
    pub value: Option<&'static str>,
    /// Whether the option may be given several times.
    pub repeats: bool,
    /// What the option does, on one line.
    pub summary: &'static str,
}

impl Opt {
    /// An option without a short name and without a value.
    pub const fn flag(name: &'static str, summary: &'static str) -> Self {
        Opt {
            name,
            short: None,
            value: None,
            repeats: false,
            summary,
        }
    }

    /// A long option with a value, which help calls `value`.
    pub const fn taking(name: &'static str, value: &'static str, summary: &'static str) -> Self {
        Opt {
            value: Some(value),
            ..Self::flag(name, summary)
        }
    }

    /// As [`taking`](Self::taking), for an option that may be given several times.
    pub const fn repeated(name: &'static str, value: &'static str, summary: &'static str) -> Self {
        Opt {
            repeats: true,
            ..Self::taking(name, value, summary)
        }
    }
}

/// The kind of an operand, by which completion finds candidates.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Operand {
    /// A key or key prefix.
    Key,
    /// A free-form value, without completion.
    Value,
    /// The name of a command.
    Command,
    /// One word of a given list, which completion offers.
    OneOf(&'static [&'static str]),
    /// A transaction expression. Option parsing ends at its first word.
    Sentence,
    /// A local program and its arguments, after `--`. Read with [`Arguments::program`].
    Program,
}

impl Spec {
    /// All names of the command: the name and the aliases.
    pub fn names(&self) -> impl Iterator<Item = &'static str> + use<> {
        std::iter::once(self.name).chain(self.aliases.iter().copied())
    }

    /// The kind of the operand at this zero-based position, if there is one.
    pub fn operand(&self, place: usize) -> Option<Operand> {
        match self.operands.get(place) {
            None if self.repeats => self.operands.last().copied(),
            found => found.copied(),
        }
    }

    /// Whether the command can run a program.
    pub fn runs_program(&self) -> bool {
        self.operands.last() == Some(&Operand::Program)
    }

    /// The maximum number of operands; `None` if the last one repeats.
    pub fn most(&self) -> Option<usize> {
        let most = self.operands.len() - usize::from(self.runs_program());
        (!self.repeats).then_some(most)
    }
}

/// Finds a command by one of its names, in upper or lower case.
pub fn find(name: &[u8]) -> Option<&'static Spec> {
    COMMANDS.iter().find(|spec| {
        spec.names()
            .any(|known| known.as_bytes().eq_ignore_ascii_case(name))
    })
}

/// The options that every command has.
pub static COMMON: &[Opt] = &[
    Opt {
        short: Some("-o"),
        ..Opt::taking(
            "--output",
            "raw|json|table",
            "output format for this command",
        )
    },
    Opt {
        short: Some("-h"),
        ..Opt::flag("--help", "show help for the command")
    },
];

/// All commands, in the order in which help lists them.
pub static COMMANDS: &[Spec] = &[
    super::keys::GET,
    super::keys::PUT,
    super::keys::APPEND,
    super::keys::INCR,
    super::keys::DECR,
    super::keys::DELETE,
    super::keys::CAS,
    super::keys::SCAN,
    txn::SPEC,
    super::ttl::EXPIRE,
    super::ttl::PERSIST,
    super::ttl::TTL,
    lease::SPEC,
    watch::SPEC,
    lock::LOCK,
    lock::ELECT,
    lock::HOLDER,
    super::nodes::STATUS,
    top::SPEC,
    doctor::SPEC,
    verify::SPEC,
    super::nodes::TRANSFER,
    super::nodes::SNAPSHOT,
    backup::args::BACKUP,
    backup::args::RESTORE,
    member::args::SPEC,
    user::args::SPEC,
    tls::SPEC,
    super::builtin::TIMING,
    super::builtin::OUTPUT,
    super::builtin::HELP,
    super::builtin::EXIT,
];

/// The lowest key above all keys that start with the prefix; `None` if there is no such key.
pub fn prefix_end(prefix: &[u8]) -> Option<Bytes> {
    let last = prefix.iter().rposition(|&byte| byte != 0xff)?;
    let mut end = prefix[..=last].to_vec();
    end[last] += 1;
    Some(end.into())
}

/// Parses UTF-8 text. Here and below, `what` names the argument in errors.
pub(crate) fn text<'a>(bytes: &'a [u8], what: &str) -> Result<&'a str, String> {
    std::str::from_utf8(bytes).map_err(|_| format!("{what} is not UTF-8"))
}

/// Parses an integer.
pub(crate) fn number<N: FromStr>(bytes: &[u8], what: &str) -> Result<N, String> {
    let shown = lexer::word(bytes);
    let number = text(bytes, what)?.parse();
    number.map_err(
        |_| match bytes.iter().all(u8::is_ascii_digit) && !bytes.is_empty() {
            true => format!("{what} is out of range: {shown}"),
            false => format!("{what} must be an integer, not {shown}"),
        },
    )
}

/// Parses a duration.
pub(crate) fn duration(bytes: &[u8], what: &str) -> Result<Duration, String> {
    duration::parse(text(bytes, what)?).map_err(|problem| format!("{what}: {problem}"))
}

/// Parses a lease ID.
pub(crate) fn lease_id(bytes: &[u8]) -> Result<LeaseId, String> {
    match number(bytes, "the lease ID")? {
        0 => Err("no lease has the id 0".into()),
        id => Ok(id),
    }
}

/// Negates the amount of a `decr`.
pub(crate) fn negative(amount: i64) -> Result<i64, String> {
    let negative = amount.checked_neg();
    negative.ok_or_else(|| format!("{amount} is out of range for a decrement"))
}
