//! Describes a command's syntax, and sorts its words into options and operands.

use std::str::FromStr;

use bytes::Bytes;

use super::lexer::Word;
use super::request::Command;
use super::values;

/// The syntax and help of a command.
#[derive(Debug)]
pub struct Spec {
    pub name: &'static str,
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

impl Spec {
    /// Defaults for `..Spec::BASE`: no aliases, options or operands. Each command sets `build`.
    pub(crate) const BASE: Self = Self {
        name: "",
        aliases: &[],
        usage: "",
        summary: "",
        details: "",
        examples: &[],
        options: &[],
        operands: &[],
        required: 0,
        repeats: false,
        build: |_| unreachable!("each command has its own"),
    };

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

/// An option of a command of kvcli.
#[derive(Debug)]
pub struct Opt {
    /// The long name, including `--`.
    pub name: &'static str,
    /// The short name, including `-`.
    pub short: Option<&'static str>,
    /// The name of the option's value in help, if the option has a value.
    pub value: Option<&'static str>,
    pub repeats: bool,
    /// What the option does, on one line.
    pub summary: &'static str,
}

impl Opt {
    /// An option without a short name and without a value.
    pub const fn flag(name: &'static str, summary: &'static str) -> Self {
        Opt { name, short: None, value: None, repeats: false, summary }
    }

    /// A long option with a value, which help calls `value`.
    pub const fn taking(name: &'static str, value: &'static str, summary: &'static str) -> Self {
        Opt { value: Some(value), ..Self::flag(name, summary) }
    }

    /// As [`taking`](Self::taking), for an option that may be given several times.
    pub const fn repeated(name: &'static str, value: &'static str, summary: &'static str) -> Self {
        Opt { repeats: true, ..Self::taking(name, value, summary) }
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
    Expression,
    /// A local program and its arguments, after `--`. Read with [`Arguments::program`].
    Program,
}

/// The options that every command has.
pub static COMMON: &[Opt] = &[
    Opt {
        short: Some("-o"),
        ..Opt::taking("--output", "raw|json|table", "output format for this command")
    },
    Opt { short: Some("-h"), ..Opt::flag("--help", "show help for the command") },
];

/// A command's operands and options. `Spec::build` consumes them.
#[derive(Debug, Default)]
pub struct Arguments {
    pub(super) operands: Vec<Bytes>,
    options: Vec<(&'static str, Bytes)>,
    /// The program and its arguments after `--`, for commands that run one.
    program: Vec<Bytes>,
}

impl Arguments {
    pub(super) fn collect(spec: &'static Spec, words: &[Word]) -> Result<Self, String> {
        let mut arguments = Self::default();
        let count = words.len();
        let mut words = words.iter();
        let mut options_end = false;
        let is_expression = spec.operands == [Operand::Expression];
        while let Some(word) = words.next() {
            if options_end || word.quoted || !is_option(&word.bytes) {
                let operand = Bytes::copy_from_slice(&word.bytes);
                arguments.operands.push(operand);
                options_end |= is_expression;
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
            let option = find_option(spec, name, count - words.len())?;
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

    /// As [`take`](Self::take), for an integer.
    pub fn number<N: FromStr>(&mut self, name: &str) -> Result<Option<N>, String> {
        self.take(name).map(|value| values::number(&value, name)).transpose()
    }

    /// As [`take`](Self::take), for a count that cannot be 0.
    pub fn positive(&mut self, name: &str) -> Result<Option<u64>, String> {
        match self.number(name)? {
            Some(0) => Err(format!("{name} must be at least 1")),
            number => Ok(number),
        }
    }

    pub fn has(&self, name: &str) -> bool {
        self.options.iter().any(|(given, _)| *given == name)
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

    pub fn operands(&mut self) -> Vec<Bytes> {
        std::mem::take(&mut self.operands)
    }
}

/// Whether the word starts with `--`, or with `-` and a letter. `-5` and `-` are data.
fn is_option(word: &[u8]) -> bool {
    matches!(word, [b'-', b'-', ..]) || matches!(word, [b'-', c, ..] if c.is_ascii_alphabetic())
}

/// The error names the word's `position`, because the word may be a secret that begins with `-`.
fn find_option(spec: &'static Spec, name: &[u8], position: usize) -> Result<&'static Opt, String> {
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
        format!("argument {position} is no option of {}: {hint}", spec.name)
    })
}

/// The closest candidate by edit distance, if any is close enough to suggest. Of equally close
/// ones, it prefers one that begins with the typed word: `dec` means `decr`, not `del`.
pub(crate) fn nearest<'a>(
    typed: &str,
    candidates: impl Iterator<Item = &'a str>,
) -> Option<&'a str> {
    let typed: String = typed.to_lowercase().chars().take(32).collect();
    candidates
        .map(|candidate| (strsim::osa_distance(&typed, candidate), candidate))
        .filter(|(distance, candidate)| {
            // Without its dashes, or any short option would resemble `--db`.
            let length = candidate.trim_start_matches('-').len();
            *distance <= 1 + length / 4 && *distance < typed.chars().count()
        })
        .min_by_key(|(distance, candidate)| (*distance, !candidate.starts_with(&typed)))
        .map(|(_, candidate)| candidate)
}
