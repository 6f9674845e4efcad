//! Conditions on a string's value, for `SET` and `DELEX`.

use xxhash_rust::xxh3::Xxh3;

use super::prelude::*;
use crate::kv::data::value;

#[rustfmt::skip]
pub const ROWS: Rows = &[
    row("delex key [IFEQ value|IFNE value|IFDEQ digest|IFDNE digest]", WRITE | SINCE_V7, ONE, delex,
        "Deletes a key if its value meets a condition"),
    row("digest key", READ | SLOW | SINCE_V7, ONE, digest, "Returns the XXH3 hash of a value"),
];

#[derive(Clone, Copy)]
pub(super) struct Condition<'a> {
    pub name: &'static str,
    operand: &'a [u8],
}

impl<'a> Condition<'a> {
    pub fn take(options: &mut Options<'a>) -> Option<Self> {
        let mut names = ["ifeq", "ifne", "ifdeq", "ifdne"].into_iter();
        names.find_map(|name| options.value(name).map(|operand| Self { name, operand }))
    }

    /// A missing key fails `IFEQ` and `IFDEQ`, and passes `IFNE` and `IFDNE`.
    pub fn holds(self, value: Option<&value::Value>) -> Outcome<bool> {
        let is_equal = match value {
            None => false,
            Some(value) if !self.name.starts_with("ifd") => value.equals(self.operand),
            Some(_) if self.operand.len() != 16 => {
                return Err("ERR must be exactly 16 hexadecimal characters".into());
            }
            Some(value) => digest_of(value).as_bytes().eq_ignore_ascii_case(self.operand),
        };
        Ok(is_equal == self.name.ends_with("eq"))
    }
}

fn digest_of(value: &value::Value) -> String {
    budget::work(value.len() / 4);
    let mut hasher = Xxh3::new();
    value.pieces().for_each(|piece| hasher.update(piece));
    format!("{:016x}", hasher.digest())
}

fn digest(cx: &mut Context, words: Words) -> Outcome {
    let digest = cx.string(words[1])?.map(digest_of);
    Ok(digest.map_or(Value::Null, Value::text))
}

fn delex(cx: &mut Context, words: Words) -> Outcome {
    if !matches!(words.len(), 2 | 4) {
        return Err(wrong_arity("delex").into());
    }

    if let Some(value) = cx.value(words[1])?.filter(|_| words.len() == 4) {
        if value.kind().is_some() {
            return Err("ERR Key should be of string type if conditions are specified".into());
        }
        let condition = Condition::take(&mut Options(&words[2..]))
            .ok_or("ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE")?;
        if !condition.holds(Some(value))? {
            return Ok(Value::Int(0));
        }
    }

    cx.delete(words[1]).map(Value::flag)
}
