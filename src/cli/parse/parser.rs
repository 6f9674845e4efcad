//! Turns words into a command, in the same way for the shell, a pipe and the command line.
//!
//! The command's `Spec` in the catalog defines the options and operands that it accepts.

use bytes::Bytes;

use super::invocation::{Invocation, Target};
use super::lexer::{self, Word};
use super::request::{Command, Format};
use super::spec::{Arguments, Operand, Spec, nearest};
use super::{transaction, values};
use crate::cli::commands::catalog;
use crate::cli::error::UsageError;
use crate::kv::LeaseId;
use crate::redis::names;
use crate::util::input::quote;

impl Invocation {
    /// Parses the words of a command, whose name is the first; `None` if there are none.
    pub fn parse(words: &[Word]) -> Result<Option<Self>, UsageError> {
        if words.is_empty() {
            return Ok(None);
        }

        let (command, target, format) = parse_command(words)?;
        Ok(Some(Self {
            command,
            target,
            format,
            padded_leases: padded_leases(words),
            long_words: long_words(words),
        }))
    }

    /// Parses a line; `None` if it is blank or a comment.
    pub fn parse_line(line: &[u8]) -> Result<Option<Self>, UsageError> {
        Self::parse(&split(line)?)
    }
}

fn long_words(words: &[Word]) -> Vec<Vec<u8>> {
    let long = words.iter().filter(|word| quote::is_long(&word.bytes));
    long.map(|word| word.bytes.clone()).collect()
}

/// Finds lease IDs of 16 digits: the operand of the `lease` command, and what follows `--lease` or,
/// in a transaction, `lease`.
fn padded_leases(words: &[Word]) -> Vec<(LeaseId, LeaseId)> {
    let name = catalog::find(&words[0].bytes).map(|spec| (spec.name, spec.operands));
    let is_lease = name.is_some_and(|(name, _)| name == "lease");
    let is_expression = name.is_some_and(|(_, operands)| operands == [Operand::Expression]);

    let ids = words.windows(2).filter_map(|pair| {
        let (before, word) = (&pair[0].bytes[..], &pair[1].bytes[..]);
        let follows = is_lease || before == b"--lease" || is_expression && before == b"lease";
        let id = word.strip_prefix(b"--lease=").or(follows.then_some(word))?;
        let id = str::from_utf8(id).ok().filter(|digits| digits.len() == 16)?;
        id.parse().ok().zip(LeaseId::from_str_radix(id, 16).ok())
    });
    ids.filter(|(decimal, hex)| decimal != hex).collect()
}

fn take_target(spec: &Spec, arguments: &mut Arguments) -> Result<Target, String> {
    match spec.name {
        // These read their own `--db`.
        "restore" | "import" | "export" if arguments.has("--db") => Ok(Target::Selected),
        "restore" | "import" | "export" => Ok(Target::All(spec.name)),
        _ => match arguments.take("--db") {
            Some(number) => values::database(&number).map(Target::Named),
            None => Ok(Target::Selected),
        },
    }
}

fn split(line: &[u8]) -> Result<Vec<Word>, UsageError> {
    let words = lexer::split(line).map_err(|error| UsageError(error.to_string()))?;
    // Only `delete` takes any number of keys. To other commands, a comment is a surplus argument.
    if words.iter().any(|word| !word.quoted && word.bytes.starts_with(b"#"))
        && let Some(spec) = catalog::find(&words[0].bytes).filter(|spec| spec.name == "delete")
        && Arguments::collect(spec, &words[1..]).is_ok_and(|arguments| arguments.operands.len() > 1)
    {
        let why = "nothing was deleted: put a comment on its own line, or a key that begins with \
                   # in quotes";
        return Err(UsageError(why.into()));
    }
    Ok(words)
}

/// Whether the command continues on the next line, like a transaction that ends with `and`.
pub fn goes_on(line: &[u8]) -> bool {
    let Ok(words) = lexer::split(line) else {
        return false;
    };

    let spec = words.first().and_then(|name| catalog::find(&name.bytes));
    let Some(spec) = spec.filter(|spec| spec.operands == [Operand::Expression]) else {
        return false;
    };
    let arguments = Arguments::collect(spec, &words[1..]);
    arguments.is_ok_and(|mut arguments| {
        !arguments.flag("--help") && transaction::goes_on(&arguments.operands)
    })
}

/// Guesses whether a malformed line belongs to a `txn` command that spans several lines. The caller
/// then ends the script. Otherwise the script would run a later step, such as `delete b`, as a
/// separate command without the transaction's condition.
///
/// A typo can hide the `and` that continues a line. The function therefore also returns true for a
/// line with `if`, `then` or `else`, unless the line has valid branches.
pub(crate) fn is_transaction_fragment(line: &[u8]) -> bool {
    let resembles = |word: Option<&[u8]>, names: &[&str]| {
        let word = String::from_utf8_lossy(word.unwrap_or_default());
        nearest(&word, names.iter().copied()).is_some()
    };

    // A forgotten `and` ends a transaction early, and the next step, such as `put d 1 and`, fails
    // as a separate command. More steps follow that command.
    if ends_with_connective(line) {
        return true;
    }

    let first = names_in(line).next().unwrap_or_default();
    if catalog::find(first).is_some_and(|spec| spec.name != "txn") {
        return false;
    }

    let continues = match intended_command(line) {
        Some("txn") => resembles(names_in(line).next_back(), &["and"]),
        Some(_) => false,
        None => resembles(Some(first), &["then", "else"]),
    };
    let is_conditional = match lexer::split(line) {
        Ok(words) => {
            // A keyword may be quoted, but a quoted sentence is a value.
            let mut single = words.iter().filter(|word| !word.bytes.contains(&b' '));
            single.any(|word| has_condition_keyword(&word.bytes)) && !has_valid_branches(&words)
        }
        Err(_) => has_condition_keyword(line),
    };
    continues || first.eq_ignore_ascii_case(b"and") || is_conditional
}

/// Whether the last word is an unquoted `and`, `then` or `else`.
pub(crate) fn ends_with_connective(text: &[u8]) -> bool {
    let last = text.trim_ascii_end().rsplit(u8::is_ascii_whitespace).next();
    last.is_some_and(|word| matches!(&*word.to_ascii_lowercase(), b"and" | b"then" | b"else"))
}

/// Splits `text` at everything but letters and digits, so that stray punctuation hides no keyword.
fn names_in(text: &[u8]) -> impl DoubleEndedIterator<Item = &[u8]> {
    let names = text.split(|byte| !byte.is_ascii_alphanumeric());
    names.filter(|name| !name.is_empty())
}

fn has_condition_keyword(text: &[u8]) -> bool {
    names_in(text).any(|name| matches!(&*name.to_ascii_lowercase(), b"if" | b"then" | b"else"))
}

/// Parses a transaction's branches behind a placeholder condition. Valid branches show that the
/// transaction ends on this line, so the script can safely run the next line.
///
/// The branches start at the first `then`. Starting at the last `then` would accept the comment in
/// `txn if missing a then # only then delete b` as a branch.
fn has_valid_branches(words: &[Word]) -> bool {
    let branches = words
        .iter()
        .skip_while(|word| !word.bytes.eq_ignore_ascii_case(b"then"))
        .map(|word| word.bytes.clone().into());
    let condition = ["if", "exists", "key"].map(Bytes::from);
    transaction::read(&condition.into_iter().chain(branches).collect::<Vec<_>>()).is_ok()
}

/// The command that a line names or resembles, even if the line is malformed.
pub(crate) fn intended_command(line: &[u8]) -> Option<&'static str> {
    let name = names_in(line).next()?;
    let resembled = || {
        // `select` comes first to win a tie with `elect`: missing it does more harm.
        let names = catalog::commands().flat_map(Spec::names);
        let names = std::iter::once("select").chain(names);
        catalog::find(nearest(&String::from_utf8_lossy(name), names)?.as_bytes())
    };
    catalog::find(name).or_else(resembled).map(|spec| spec.name)
}

/// Checks the words against the command's `Spec`. Also returns the values of `--db` and `--output`.
fn parse_command(words: &[Word]) -> Result<(Command, Target, Option<Format>), UsageError> {
    let (name, rest) = (&words[0], &words[1..]);
    if let Some(hint) = equivalent(name, rest) {
        return Err(UsageError(hint.into()));
    }
    let spec =
        catalog::find(&name.bytes).ok_or_else(|| UsageError(catalog::unknown(&name.bytes)))?;

    let usage = |problem: String| {
        let problem = quote::shorten(&problem, &long_words(words));
        UsageError(format!("{problem} (usage: {}; more: help {})", spec.usage, spec.name))
    };
    let mut arguments = Arguments::collect(spec, rest).map_err(usage)?;
    if arguments.flag("--help") {
        return Ok((Command::Help(Some(spec.name)), Target::Selected, None));
    }

    let format = arguments.take("--output");
    let format = format.as_deref().map(Format::parse).transpose();
    let format = format.map_err(usage)?;

    let given = arguments.operands.len();
    if given < spec.required {
        if let Some(advice) = catalog::advice(&name.bytes) {
            return Err(UsageError(advice.into()));
        }
        return Err(usage(match given {
            0 => format!("{} requires an argument", spec.name),
            _ => format!("{} requires at least {} arguments", spec.name, spec.required),
        }));
    }
    if let Some(most) = spec.most().filter(|most| given > *most) {
        let redis = if names::is_served(&name.bytes) {
            ", or use redis-cli for the Redis command of this name"
        } else {
            ""
        };
        return Err(usage(format!(
            "argument {} of {} is unexpected; quote arguments that contain spaces{redis}",
            most + 1,
            spec.name
        )));
    }

    let target = take_target(spec, &mut arguments).map_err(usage)?;
    Ok(((spec.build)(&mut arguments).map_err(usage)?, target, format))
}

/// The hint for a command in the syntax of etcdctl or redis-cli.
fn equivalent(name: &Word, rest: &[Word]) -> Option<&'static str> {
    let options = rest.iter().filter(|word| !word.quoted);
    let mut options = options.take_while(|word| word.bytes != b"--");
    let first = rest.first().map(|word| &word.bytes[..]);
    match (&name.bytes.to_ascii_lowercase()[..], first) {
        (b"get", _) if options.any(|word| word.bytes == b"--prefix") => {
            Some("get has no option --prefix: use scan PREFIX")
        }
        (b"snapshot", Some(b"save")) => Some("snapshot writes no file: use backup FILE"),
        (b"snapshot", Some(b"restore")) => {
            Some("snapshot reads no file: use restore FILE, or kvnode restore for a new cluster")
        }
        _ => None,
    }
}

#[cfg(test)]
mod tests;
