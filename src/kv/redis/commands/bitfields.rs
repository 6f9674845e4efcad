//! `BITFIELD`: integers of any width at any offset of a string.

use std::collections::BTreeMap;

use super::bits::{bit, offset, set_bit};
use super::prelude::*;
use crate::resp::number::integer;

#[rustfmt::skip]
pub const ROWS: Rows = &[
    row("bitfield key [GET type offset|SET type offset value|INCRBY type offset amount|\
        OVERFLOW WRAP|SAT|FAIL ...]", GROW | SLOW, ONE, bitfield, "Changes integers in a bitmap"),
    row("bitfield_ro key [GET type offset ...]", READ | SLOW, ONE, bitfield,
        "Reads integers in a bitmap"),
];

#[derive(Clone, Copy)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

#[derive(Clone, Copy, PartialEq)]
enum Action {
    Get,
    Set(i64),
    Add(i64),
}

struct Field {
    is_signed: bool,
    width: usize,
    offset: usize,
    overflow: Overflow,
    action: Action,
}

impl Field {
    fn parse(kind: &[u8], place: &[u8], overflow: Overflow) -> Outcome<Self> {
        let (is_signed, width) = match kind.split_first().map(|(sign, bits)| (sign, integer(bits)))
        {
            Some((b'i', Some(width @ 1..=64))) => (true, width),
            Some((b'u', Some(width @ 1..=63))) => (false, width),
            _ => {
                return Err(
                    "ERR Invalid bitfield type. Use something like i16 u8. Note that u64 is \
                             not supported but i64 is."
                        .into(),
                );
            }
        };

        let offset = match place.strip_prefix(b"#") {
            Some(index) => offset(index, width)?,
            None => offset(place, 1)?,
        };
        Ok(Self { is_signed, width: width as usize, offset, overflow, action: Action::Get })
    }

    fn least(&self) -> i128 {
        if self.is_signed { -1 << (self.width - 1) } else { 0 }
    }

    fn wrapped(&self, number: i128) -> i128 {
        (number - self.least()).rem_euclid(1 << self.width) + self.least()
    }

    /// The bytes of the string that hold the field.
    fn places(&self) -> std::ops::Range<usize> {
        self.offset / 8..(self.offset + self.width).div_ceil(8)
    }

    /// `bytes` are those at its [`places`](Self::places).
    fn apply(&self, bytes: &mut [u8]) -> Value {
        let bits = self.offset % 8..self.offset % 8 + self.width;
        let old =
            self.wrapped(bits.clone().fold(0, |all, at| all << 1 | i128::from(bit(bytes, at))));
        let wanted = match self.action {
            Action::Get => return Value::Int(old as i64),
            Action::Set(value) if self.is_signed => i128::from(value),
            Action::Set(value) => i128::from(value as u64),
            Action::Add(amount) => old + i128::from(amount),
        };

        let new = match self.overflow {
            Overflow::Wrap => self.wrapped(wanted),
            Overflow::Saturate => wanted.clamp(self.least(), self.least() + (1 << self.width) - 1),
            Overflow::Fail if self.wrapped(wanted) == wanted => wanted,
            Overflow::Fail => return Value::Null,
        };

        for (shift, at) in bits.rev().enumerate() {
            set_bit(bytes, at, new >> shift & 1 == 1);
        }
        Value::Int(if matches!(self.action, Action::Set(_)) { old } else { new } as i64)
    }
}

fn fields(words: Words) -> Outcome<Vec<Field>> {
    budget::allocate(48 * words.len());
    let mut options = Options(words);
    let mut overflow = Overflow::Wrap;
    let mut fields = Vec::new();

    while options.remain() {
        if let Some([kind, place]) = options.take("get") {
            fields.push(Field::parse(kind, place, overflow)?);
        } else if let Some([kind, place, value]) = options.take("set") {
            let field = Field::parse(kind, place, overflow)?;
            fields.push(Field { action: Action::Set(integer_arg(value)?), ..field });
        } else if let Some([kind, place, amount]) = options.take("incrby") {
            let field = Field::parse(kind, place, overflow)?;
            fields.push(Field { action: Action::Add(integer_arg(amount)?), ..field });
        } else {
            overflow = match options.value("overflow").ok_or(SYNTAX)? {
                name if is(name, "wrap") => Overflow::Wrap,
                name if is(name, "sat") => Overflow::Saturate,
                name if is(name, "fail") => Overflow::Fail,
                _ => return Err("ERR Invalid OVERFLOW type specified".into()),
            };
        }
    }
    Ok(fields)
}

fn bitfield(cx: &mut Context, words: Words) -> Outcome {
    let key = words[1];
    let fields = fields(&words[2..])?;
    let written = fields.iter().filter(|field| field.action != Action::Get);
    let len = written.map(|field| field.places().end).max();
    if len.is_some() && is(words[0], "bitfield_ro") {
        return Err("ERR BITFIELD_RO only supports the GET subcommand".into());
    }

    let padded = cx.padded_length(key, len.unwrap_or(0))?;
    // The bytes that differ from the stored ones, by their places.
    let old = cx.string(key)?;
    let mut changed = BTreeMap::new();
    let replies = cx.room.array(fields.iter().map(|field| {
        let mut stored = old.map_or(Vec::new(), |old| old.read(field.places()));
        stored.resize(field.places().len(), 0);
        budget::work(400 * stored.len());
        let current = |(place, byte): (usize, &u8)| *changed.get(&place).unwrap_or(byte);
        let mut bytes: Vec<u8> = field.places().zip(&stored).map(current).collect();
        let reply = field.apply(&mut bytes);

        for (place, (byte, stored)) in field.places().zip(bytes.into_iter().zip(stored)) {
            if byte == stored {
                changed.remove(&place);
            } else if changed.insert(place, byte).is_none() {
                budget::allocate(48);
            }
        }
        reply
    }))?;

    if len.is_some() && (!changed.is_empty() || old.is_none_or(|old| old.len() < padded)) {
        let parts = changed.iter();
        let parts: Vec<_> = parts.map(|(at, byte)| (*at, std::slice::from_ref(byte))).collect();
        cx.overwrite("setbit", key, padded, &parts)?;
    }
    Ok(replies)
}
