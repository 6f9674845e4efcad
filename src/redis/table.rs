//! A command's metadata and handler.

use bytes::Bytes;

use super::commands::COMMANDS;
use super::plan::Plan;
use super::talk::Talk;
use super::value::Value;

/// One row of the command table.
#[derive(Debug)]
pub struct Spec {
    /// Lowercase.
    pub name: &'static str,
    /// The argument count, including the name. A negative value is a minimum.
    pub arity: i64,
    /// The flags that `COMMAND INFO` reports.
    pub flags: &'static [&'static str],
    /// Key positions: first, last (-1 for the final argument) and step.
    pub keys: (i64, i64, i64),
    /// The group that `COMMAND DOCS` reports.
    pub group: &'static str,
    /// The arguments after the name, with optional ones in brackets.
    pub words: &'static str,
    pub summary: &'static str,
    pub act: Act,
}

impl Spec {
    /// Whether the command is allowed in RESP2 subscribed mode, where a client cannot distinguish
    /// other replies from messages.
    pub fn is_for_listeners(&self) -> bool {
        let is_question = self.name == "pubsub";
        self.group == "pubsub" && !is_question || matches!(self.name, "ping" | "quit" | "reset")
    }
}

/// The flag of a command that is not allowed inside `MULTI`.
pub const ALONE: &str = "no_multi";

/// Takes the command name and arguments, after the arity check.
#[derive(Clone, Copy, Debug)]
pub enum Act {
    /// A key command that depends only on its arguments.
    Store(fn(&[Bytes]) -> Plan),
    /// A command that needs the client or server state.
    Talk(fn(&mut Talk, &[Bytes]) -> Plan),
}

/// Derives [`Spec::arity`] from a command's syntax.
pub const fn arity(words: &str) -> i64 {
    let bytes = words.as_bytes();
    let (mut at, mut depth, mut count, mut is_open) = (0, 0, 1, false);
    while at < bytes.len() {
        match bytes[at] {
            b'[' => (depth, is_open) = (depth + 1, true),
            b']' => depth -= 1,
            b' ' => {}
            _ if depth == 0 && (at == 0 || bytes[at - 1] == b' ') => count += 1,
            _ => {}
        }
        at += 1;
    }
    if is_open { -count } else { count }
}

/// The longest name of a command.
const LONGEST: usize = 16;

/// Looks up a command by name, ignoring case.
pub fn named(name: &[u8]) -> Option<&'static Spec> {
    let mut small = [0; LONGEST];
    let small = small.get_mut(..name.len())?;
    small.copy_from_slice(name);
    small.make_ascii_lowercase();
    let found = COMMANDS.binary_search_by(|spec| spec.name.as_bytes().cmp(small));
    found.ok().map(|place| &COMMANDS[place])
}

/// Looks up a command and checks its arity, or returns the error reply.
pub fn find(words: &[Bytes]) -> Result<&'static Spec, Value> {
    let Some(spec) = words.first().and_then(|name| named(name)) else {
        return Err(unknown(words));
    };
    let count = words.len() as i64;
    match spec.arity {
        arity if arity >= 0 && count != arity || count < -arity => Err(too_few(spec.name)),
        _ => Ok(spec),
    }
}

pub fn too_few(command: &str) -> Value {
    Value::error(format!(
        "ERR wrong number of arguments for '{command}' command"
    ))
}

/// Clients match this text to detect features.
fn unknown(words: &[Bytes]) -> Value {
    const SHOWN: usize = 128;
    let shown = |word: &[u8], room: usize| {
        String::from_utf8_lossy(&word[..word.len().min(room)]).into_owned()
    };
    let name = words
        .first()
        .map_or(String::new(), |name| shown(name, SHOWN));
    let mut rest = String::new();
    for word in words.iter().skip(1) {
        if rest.len() >= SHOWN {
            break;
        }
        let word = shown(word, SHOWN - rest.len());
        rest += &format!("'{word}' ");
    }
    Value::error(format!(
        "ERR unknown command '{name}', with args beginning with: {rest}"
    ))
}

/// The reply to a subcommand that the handler did not accept: the `HELP` text, or an error.
pub fn unknown_part(command: &str, part: &[u8]) -> Value {
    let spec = named(command.as_bytes());
    if let Some(spec) = spec.filter(|_| part.eq_ignore_ascii_case(b"HELP")) {
        let lines = [format!("{command} {}", spec.words), spec.summary.into()];
        return Value::Array(lines.map(|line| Value::Simple(line.into())).into());
    }
    let parts = spec.and_then(|spec| spec.words.split([' ', ']']).next());
    let mut parts = parts.unwrap_or("").trim_start_matches('[').split('|');
    if let Some(part) = parts.find(|known| known.as_bytes().eq_ignore_ascii_case(part)) {
        return too_few(&format!("{command}|{part}").to_ascii_lowercase());
    }
    let part = String::from_utf8_lossy(&part[..part.len().min(128)]);
    Value::error(format!(
        "ERR unknown subcommand or wrong number of arguments for '{part}'. Try {command} HELP."
    ))
}

/// A command's key arguments.
pub fn keys_of<'a>(spec: &Spec, words: &'a [Bytes]) -> impl Iterator<Item = &'a Bytes> + use<'a> {
    let (first, last, step) = spec.keys;
    let last = if last < 0 {
        words.len() as i64 + last
    } else {
        last
    };
    let count = if first > 0 { last - first + 1 } else { 0 };
    let keys = words
        .iter()
        .skip(first.max(0) as usize)
        .take(count.max(0) as usize);
    keys.step_by(step.max(1) as usize)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_table_is_in_order_so_that_every_command_is_found() {
        assert!(COMMANDS.is_sorted_by_key(|spec| spec.name));
        for spec in COMMANDS {
            assert!(spec.name.len() <= LONGEST);
            let found = named(spec.name.to_ascii_uppercase().as_bytes());
            assert!(found.is_some_and(|found| found.name == spec.name));
        }
        assert!(named(b"lpush").is_none());
        assert!(named(&[b'a'; 1000]).is_none());
    }

    #[test]
    fn errors_are_those_that_clients_compare() {
        let error = |line: &str| {
            let words: Vec<Bytes> = line
                .split(' ')
                .map(|word| Bytes::from(word.to_string()))
                .collect();
            match find(&words) {
                Err(Value::Error(text)) => text.into_owned(),
                _ => panic!("{line} is no error"),
            }
        };
        assert_eq!(
            error("LPUSH a b"),
            "ERR unknown command 'LPUSH', with args beginning with: 'a' 'b' "
        );
        assert_eq!(
            error("Get"),
            "ERR wrong number of arguments for 'get' command"
        );
        assert_eq!(
            error("set a"),
            "ERR wrong number of arguments for 'set' command"
        );
    }

    #[test]
    fn the_keys_of_a_command_are_where_the_table_says() {
        let keys = |line: &str| {
            let words: Vec<Bytes> = line
                .split(' ')
                .map(|word| Bytes::from(word.to_string()))
                .collect();
            let spec = find(&words).unwrap();
            let keys: Vec<Bytes> = keys_of(spec, &words).cloned().collect();
            keys
        };
        assert_eq!(keys("mset a 1 b 2"), ["a", "b"]);
        assert_eq!(keys("del a b c"), ["a", "b", "c"]);
        assert_eq!(keys("get a"), ["a"]);
        assert!(keys("ping").is_empty());
    }
}
