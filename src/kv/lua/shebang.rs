//! The first line of a script or a function library, such as `#!lua flags=no-writes`.

use super::Script;
use crate::resp::{Value, shown};

/// The longest name of a library or a function, in bytes.
const MAX_NAME: usize = 1024;

/// What a script or a function declares about itself: one bit for each of [`Flags::NAMES`].
#[derive(Clone, Copy, Default)]
pub struct Flags(pub u8);

impl Flags {
    /// The order is part of the format of snapshots.
    pub const NAMES: [&str; 5] =
        ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

    pub fn is_read_only(self) -> bool {
        self.0 & 1 != 0
    }

    pub fn allows_oom(self) -> bool {
        self.0 & 2 != 0
    }

    pub fn names(self) -> impl Iterator<Item = &'static str> {
        let all = Self::NAMES.into_iter().enumerate();
        all.filter_map(move |(bit, name)| (self.0 >> bit & 1 == 1).then_some(name))
    }
}

/// Whether a library or a function may have this name.
pub fn is_name(name: &[u8]) -> bool {
    let is_valid = |byte: &u8| byte.is_ascii_alphanumeric() || *byte == b'_';
    (1..=MAX_NAME).contains(&name.len()) && name.iter().all(is_valid)
}

fn error(before: &str, word: &[u8], after: &str) -> Value {
    let word = String::from_utf8_lossy(shown(word));
    Value::error(format!("ERR {before}{word}{after}"))
}

impl<'a> Script<'a> {
    /// The text without a shebang. The line break stays, so that lines keep their numbers.
    pub(super) fn code(&self) -> &'a [u8] {
        if !self.body.starts_with(b"#!") {
            return self.body;
        }
        let end = self.body.iter().position(|byte| *byte == b'\n');
        &self.body[end.unwrap_or(self.body.len())..]
    }

    /// The engine and the options of the shebang.
    fn shebang(&self) -> Option<(&'a [u8], impl Iterator<Item = &'a [u8]> + use<'a>)> {
        let line = self.body[..self.body.len() - self.code().len()].strip_prefix(b"#!")?;
        let mut words = line.split(u8::is_ascii_whitespace);
        Some((words.next()?, words.filter(|word| !word.is_empty())))
    }

    /// The flags of a script; `None` if it has no shebang. The error is a reply.
    pub fn flags(&self) -> Result<Option<Flags>, Value> {
        let Some((engine, options)) = self.shebang() else {
            return Ok(None);
        };
        if engine != b"lua" {
            return Err(error("Unexpected engine in script shebang: #!", engine, ""));
        }

        let mut flags = Flags::default();
        for option in options {
            let names = option.strip_prefix(b"flags=");
            let names = names.ok_or_else(|| error("Unknown lua shebang option: ", option, ""))?;
            let names = names.split(|byte| *byte == b',');
            for name in names.filter(|name| !name.is_empty()) {
                let bit = Flags::NAMES.iter().position(|known| known.as_bytes() == name);
                let unknown = || error("Unexpected flag in script shebang: ", name, "");
                flags.0 |= 1 << bit.ok_or_else(unknown)?;
            }
        }
        Ok(Some(flags))
    }

    /// Whether the script declares the flag `no-writes`.
    pub fn is_read_only(&self) -> bool {
        matches!(self.flags(), Ok(Some(flags)) if flags.is_read_only())
    }

    /// The name that the code of a library gives itself. The error is a reply.
    pub fn library_name(&self) -> Result<&'a [u8], Value> {
        let shebang = self.shebang();
        let (engine, options) = shebang.ok_or(Value::error("ERR Missing library metadata"))?;
        if self.code().is_empty() {
            return Err(Value::error("ERR Invalid library metadata"));
        }

        let mut name = None;
        for option in options {
            let parts = option.split_at_checked(5);
            let parts = parts.filter(|(key, _)| key.eq_ignore_ascii_case(b"name="));
            let invalid = || error("Invalid metadata value given: ", option, "");
            if name.replace(parts.ok_or_else(invalid)?.1).is_some() {
                return Err(Value::error(
                    "ERR Invalid metadata value, name argument was given multiple times",
                ));
            }
        }

        let name = match name.ok_or(Value::error("ERR Library name was not given"))? {
            [b'"', name @ .., b'"'] | [b'\'', name @ .., b'\''] | name => name,
        };
        if name.len() > MAX_NAME {
            let error = format!("ERR The name of a library is limited to {MAX_NAME} bytes");
            Err(Value::error(error))
        } else if !is_name(name) {
            Err(Value::error(
                "ERR Library names can only contain letters, numbers, or underscores(_) and must \
                 be at least one character long",
            ))
        } else if !engine.eq_ignore_ascii_case(b"lua") {
            Err(error("Engine '", engine, "' not found"))
        } else {
            Ok(name)
        }
    }
}
