//! The command table: the name, arguments and flags of each command.

use std::sync::LazyLock;

use super::commands::GROUPS;
use super::context::{Context, Outcome};
use crate::resp::number::integer;
use crate::resp::{Value, shown, wrong_arity};

/// A command's properties, as bits.
pub type Flags = u16;

pub const READ: Flags = 1;
/// Needs a log entry.
pub const WRITE: Flags = 1 << 1;
/// A write that the quota and the disk reserve can refuse.
pub const GROW: Flags = WRITE | 1 << 2;
/// Its time depends on the size of its keys' values, so it is not applied on the event loop.
pub const SLOW: Flags = 1 << 3;
/// Is [`SLOW`] if it has an optional argument.
pub const COUNTED: Flags = 1 << 4;
/// Reads several keys and then writes one, so it needs write permission on that one only.
pub const DERIVE: Flags = GROW | SLOW | 1 << 13;
/// Unknown at cluster version 5, so a request with it enters the log only from version 6.
pub const SINCE_V6: Flags = 1 << 6;
/// Likewise from cluster version 7.
pub const SINCE_V7: Flags = SINCE_V6 | 1 << 5;
/// Needs the Lua engine.
pub const SCRIPT: Flags = GROW | 1 << 7;
/// Sent by nodes, and unknown to clients.
pub const INTERNAL: Flags = 1 << 8;
pub const NO_MULTI: Flags = 1 << 9;
pub const ADMIN: Flags = 1 << 10;
/// May wait for a key.
pub const BLOCK: Flags = 1 << 11;
/// Is [`SINCE_V6`] if it has an optional argument, because its arity was fixed before.
pub const OPTION_SINCE_V6: Flags = 1 << 12;
/// Takes an element, which is lost if the client does not get the reply.
pub const POP: Flags = 1 << 14;

/// Where a command's keys are among its words.
#[derive(Clone, Copy, Debug)]
pub enum Keys {
    /// The first, the last (negative: from the end) and the step.
    Range(usize, isize, usize),
    /// The word at this index is the number of keys that follow it.
    Counted(usize),
    /// A destination, then as `Counted(2)`.
    StoreCounted,
    /// The first half of the words after `STREAMS`.
    Streams,
}

pub const NONE: Keys = Keys::Range(0, 0, 0);
pub const ONE: Keys = Keys::Range(1, 1, 1);
pub const TWO: Keys = Keys::Range(1, 2, 1);
pub const ALL: Keys = Keys::Range(1, -1, 1);
/// All but a timeout at the end.
pub const ALL_BUT_LAST: Keys = Keys::Range(1, -2, 1);
/// The word after a subcommand.
pub const SECOND: Keys = Keys::Range(2, 2, 1);

/// A command as a table lists it. `H` is its handler.
#[derive(Clone, Copy)]
pub struct Row<H> {
    /// The name in lowercase, then the arguments, with optional ones in brackets.
    pub usage: &'static str,
    pub flags: Flags,
    pub keys: Keys,
    pub handler: H,
    pub summary: &'static str,
}

/// Takes the command's name and arguments, after the arity check.
pub(super) type Handler = fn(&mut Context<'_>, &[&[u8]]) -> Outcome;

pub(super) const fn row(
    usage: &'static str,
    flags: Flags,
    keys: Keys,
    handler: Handler,
    summary: &'static str,
) -> Row<Handler> {
    Row { usage, flags, keys, handler, summary }
}

/// What `COMMAND` reports of a command.
#[derive(Debug)]
pub struct Spec {
    /// The command's index in its table.
    pub place: usize,
    pub name: &'static str,
    /// The number of words, including the name. A negative value is a minimum.
    pub arity: i64,
    pub flags: Flags,
    pub keys: Keys,
    pub group: &'static str,
    pub syntax: &'static str,
    pub summary: &'static str,
}

/// Commands sorted by name.
pub struct Table<H> {
    /// A hash table of indexes into `commands`, with linear probing. A general hash map or a
    /// binary search would take longer than many commands.
    slots: Box<[u16; SLOTS]>,
    commands: Vec<(Spec, H)>,
}

/// Several times the number of commands, so that most lookups take one probe.
const SLOTS: usize = 2048;
const FREE: u16 = u16::MAX;

/// The slots at which to look for a name, whatever its case.
#[inline]
fn probes(name: &[u8]) -> impl Iterator<Item = usize> + use<> {
    let letter = |place: usize| name.get(place).map_or(0, |byte| byte | 0x20);
    // These letters and the length tell nearly all names apart, and need no loop.
    let sample = [0, 1, name.len() / 2, name.len().wrapping_sub(1)].map(letter);
    let hash = (u32::from_le_bytes(sample) ^ (name.len() as u32) << 5).wrapping_mul(0x9e37_79b1);
    ((hash >> (32 - SLOTS.ilog2())) as usize..).map(|slot| slot % SLOTS)
}

impl<H: Copy> Table<H> {
    pub fn new(groups: &[(&'static str, &[Row<H>])]) -> Self {
        let mut commands = Vec::new();
        for (group, rows) in groups {
            commands.extend(rows.iter().map(|row| {
                let (name, syntax) = row.usage.split_once(' ').unwrap_or((row.usage, ""));
                let Row { flags, keys, summary, .. } = *row;
                let arity = arity(syntax);
                (Spec { place: 0, name, arity, flags, keys, group, syntax, summary }, row.handler)
            }));
        }
        commands.sort_by_key(|(spec, _)| spec.name);

        let mut slots = Box::new([FREE; SLOTS]);
        for (place, (spec, _)) in commands.iter_mut().enumerate() {
            spec.place = place;
            let slot = probes(spec.name.as_bytes()).find(|slot| slots[*slot] == FREE);
            slots[slot.expect("there are more slots than commands")] = place as u16;
        }
        Self { slots, commands }
    }

    /// Looks up a command, ignoring case.
    #[inline]
    pub fn get(&self, name: &[u8]) -> Option<(&Spec, H)> {
        // The table's names are in lowercase already.
        let is_named = |own: &[u8]| {
            own.len() == name.len()
                && own.iter().zip(name).all(|(own, byte)| *own == byte.to_ascii_lowercase())
        };
        probes(name)
            .map_while(|slot| self.commands.get(usize::from(self.slots[slot])))
            .find(|(spec, _)| is_named(spec.name.as_bytes()))
            .map(|(spec, handler)| (spec, *handler))
    }

    /// The handler of one of this table's commands.
    pub fn handler(&self, spec: &Spec) -> H {
        self.commands[spec.place].1
    }

    pub fn specs(&self) -> impl Iterator<Item = &Spec> {
        self.commands.iter().map(|(spec, _)| spec)
    }
}

pub(super) static COMMANDS: LazyLock<Table<Handler>> = LazyLock::new(|| Table::new(GROUPS));

/// Looks up a command of the store, including internal ones.
pub fn spec(name: &[u8]) -> Option<&'static Spec> {
    COMMANDS.get(name).map(|(spec, _)| spec)
}

/// The store's commands, including internal ones.
pub fn specs() -> impl Iterator<Item = &'static Spec> {
    COMMANDS.specs()
}

/// The store's commands that clients may send.
pub fn public_specs() -> impl Iterator<Item = &'static Spec> {
    specs().filter(|spec| !spec.is(INTERNAL))
}

/// The arity as in `COMMAND INFO`: the number of required words, negated if more may follow.
pub fn arity(syntax: &str) -> i64 {
    let mut depth = 0;
    let mut count = 1;
    for word in syntax.split_whitespace() {
        count += i64::from(depth == 0 && !word.starts_with('['));
        depth += word.matches('[').count();
        depth -= word.matches(']').count();
    }
    if syntax.contains('[') { -count } else { count }
}

impl Spec {
    /// Whether the command has all these flags.
    pub fn is(&self, flags: Flags) -> bool {
        self.flags & flags == flags
    }

    /// The flags of a call with this many words.
    pub fn flags_with(&self, words: usize) -> Flags {
        let mut flags = self.flags;
        if words as u64 > self.arity.unsigned_abs() {
            flags |= if self.is(COUNTED) { SLOW } else { 0 };
            flags |= if self.is(OPTION_SINCE_V6) { SINCE_V6 } else { 0 };
        }
        flags
    }

    pub fn accepts(&self, words: usize) -> bool {
        words as i64 == self.arity || self.arity < 0 && words as i64 >= -self.arity
    }

    /// The keys of a call. If its arguments are malformed, some may be missing.
    #[inline]
    pub fn keys<'a, B: AsRef<[u8]>>(
        &self,
        words: &'a [B],
    ) -> impl Iterator<Item = &'a B> + use<'a, B> {
        let counted = |place: usize| {
            let count = words.get(place).and_then(|word| integer(word.as_ref()));
            let count = count.and_then(|count| usize::try_from(count).ok());
            place + 1..count.unwrap_or(0).saturating_add(place + 1)
        };

        let (first, places, step) = match self.keys {
            Keys::Range(0, ..) => (None, 0..0, 1),
            Keys::Range(first, last @ 0.., step) => (None, first..last as usize + 1, step),
            Keys::Range(first, last, step) => {
                (None, first..words.len().saturating_add_signed(last + 1), step)
            }
            Keys::Counted(place) => (None, counted(place), 1),
            Keys::StoreCounted => (words.get(1), counted(2), 1),
            Keys::Streams => {
                // The group or the consumer may be called "streams".
                let skip = if self.is(WRITE) { 4 } else { 1 };
                let is_start = |word: &B| word.as_ref().eq_ignore_ascii_case(b"streams");
                let found = words.iter().skip(skip).position(is_start);
                let start = found.map_or(words.len(), |place| skip + place + 1);
                (None, start..start + (words.len() - start) / 2, 1)
            }
        };

        let keys = words.get(places).unwrap_or_default();
        first.into_iter().chain(keys.iter().step_by(step))
    }

    /// The reply to a subcommand that the handler did not accept: the `HELP` text, or an error.
    pub fn unknown_subcommand(&self, words: &[impl AsRef<[u8]>]) -> Value {
        let command = self.name.to_ascii_uppercase();
        let name = words[1].as_ref();
        let is_help = name.eq_ignore_ascii_case(b"HELP");
        if is_help && words.len() == 2 {
            let lines = [
                format!("{command} <subcommand> [<argument> ...]"),
                format!("{command} {}", self.syntax),
                self.summary.into(),
            ];
            return Value::Array(lines.map(|line| Value::Simple(line.into())).into());
        }

        let names = self.syntax.split([' ', ']']).next();
        let mut names = names.unwrap_or("").trim_start_matches('[').split('|');
        let is_known = is_help || names.any(|known| known.as_bytes().eq_ignore_ascii_case(name));
        let name = String::from_utf8_lossy(shown(name));
        if is_known {
            wrong_arity(&format!("{command}|{name}").to_ascii_lowercase())
        } else {
            Value::error(format!("ERR unknown subcommand '{name}'. Try {command} HELP."))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_is_found_in_any_case_and_with_no_other_byte() {
        for known in specs() {
            for place in 0..known.name.len() {
                for byte in 0..=u8::MAX {
                    let mut name = known.name.to_ascii_uppercase().into_bytes();
                    name[place] = byte;
                    let found = spec(&name).map(|spec| spec.name.as_bytes());
                    assert!(found.is_none_or(|found| found.eq_ignore_ascii_case(&name)));
                    assert!(found.is_some() || !known.name.as_bytes().eq_ignore_ascii_case(&name));
                }
            }
        }
        assert!(spec(b"").is_none() && spec(b"\0get").is_none() && spec(b"getget").is_none());
    }
}
