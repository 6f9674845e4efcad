//! Commands that read or write hash fields, and set their TTLs or delete them in the same step.

use super::expiry::Unit;
use super::field_expiry::{BAD_COUNT, left_ms, names};
use super::prelude::*;
use crate::resp::number::integer;

#[rustfmt::skip]
pub const ROWS: Rows = &[
    // Replies can exceed their limit after the first change, so these need the rollback of `SLOW`.
    row("hgetdel key FIELDS numfields field [field ...]", WRITE | SLOW | SINCE_V7, ONE, hgetdel,
        "Returns the values of fields, and deletes them"),
    row("hgetex key [EX seconds|PX ms|EXAT unix-time|PXAT unix-time-ms|PERSIST] FIELDS numfields \
        field [field ...]", GROW | SLOW | SINCE_V7, ONE, hgetex,
        "Returns the values of fields, and sets their TTL"),
    row("hsetex key [FNX|FXX] [EX seconds|PX ms|EXAT unix-time|PXAT unix-time-ms|KEEPTTL] FIELDS \
        numfields field value [field value ...]", GROW | SINCE_V7, ONE, hsetex,
        "Sets fields and their TTL"),
];

#[derive(Clone, Copy, PartialEq, Eq)]
enum Ttl {
    Keep,
    Remove,
    /// A cluster time.
    Until(u64),
    /// The time is past, so the fields are deleted.
    Past,
}

/// The arguments of `HGETEX` and `HSETEX`, which may come in any order.
struct Arguments<'a> {
    ttl: Option<Ttl>,
    /// Whether all fields must exist (`FXX`), or none (`FNX`).
    exist: Option<bool>,
    fields: Words<'a>,
}

impl<'a> Arguments<'a> {
    fn parse(cx: &Context, words: Words<'a>, sets: bool) -> Outcome<Self> {
        let mut rest = &words[2..];
        let mut ttl = None;
        let mut exist = None;
        let mut fields = None;
        let (flag, flag_ttl) = if sets { ("KEEPTTL", Ttl::Keep) } else { ("PERSIST", Ttl::Remove) };

        while let [word, after @ ..] = rest {
            rest = after;
            let unit = Unit::of_option(word);
            if is(word, "fields") {
                let count = after.first().and_then(|word| integer(word));
                let count = count.filter(|count| (1..=i32::MAX.into()).contains(count));
                let len = count.ok_or("ERR invalid number of fields")? as usize;
                let split = after[1..].split_at_checked(len * (1 + usize::from(sets)));
                let (named, after) = split.ok_or("ERR wrong number of arguments")?;
                if fields.replace(named).is_some() {
                    return Err("ERR FIELDS keyword specified multiple times".into());
                }
                rest = after;
            } else if unit.is_some() || word.eq_ignore_ascii_case(flag.as_bytes()) {
                if ttl.replace(flag_ttl).is_some() {
                    let all = format!("EX, PX, EXAT, PXAT or {flag}");
                    return Err(format!("ERR Only one of {all} arguments can be specified").into());
                }
                if let Some(unit) = unit {
                    let (time, after) = after.split_first().ok_or("ERR missing expire time")?;
                    ttl = Some(match left_ms(cx, words[0], time, unit)? {
                        ..1 => Ttl::Past,
                        left => Ttl::Until(cx.ttl_time().saturating_add_signed(left)),
                    });
                    rest = after;
                }
            } else if sets && (is(word, "fxx") || is(word, "fnx")) {
                if exist.replace(is(word, "fxx")).is_some() {
                    return Err("ERR Only one of FXX or FNX arguments can be specified".into());
                }
            } else {
                return Err(format!("ERR unknown argument: {}", text(word)).into());
            }
        }

        let fields = fields.ok_or("ERR missing FIELDS argument")?;
        Ok(Self { ttl, exist, fields })
    }
}

impl Ttl {
    fn apply(self, hash: &mut Collection, name: &[u8]) {
        match self {
            Self::Keep => {}
            Self::Remove => _ = hash.persist_field(name),
            Self::Until(end) => hash.set_field_end(name, end),
            Self::Past => _ = hash.remove_field(name),
        }
    }
}

/// Returns each field's value and then changes the field's TTL. The read comes first, because a
/// time in the past deletes the field.
fn get_and(cx: &mut Context, key: &[u8], names: Words, ttl: Ttl) -> Outcome {
    let event = match ttl {
        Ttl::Past => "hdel",
        Ttl::Until(_) => "hexpire",
        Ttl::Keep | Ttl::Remove => "hpersist",
    };

    cx.expire_fields(key, names.iter().copied());
    let room = cx.room;
    cx.update(key, Kind::Hash, event, |hash| {
        let values = names.iter().map(|name| {
            let value = hash.field(name).map(Value::copied);
            if value.is_some() {
                ttl.apply(hash, name);
            }
            value.unwrap_or(Value::Null)
        });
        room.array(values)
    })
}

fn hgetdel(cx: &mut Context, words: Words) -> Outcome {
    // The type is checked before the arguments.
    cx.read_fields(words[1], Kind::Hash, &[])?;
    get_and(cx, words[1], names(&words[2..], BAD_COUNT)?, Ttl::Past)
}

fn hgetex(cx: &mut Context, words: Words) -> Outcome {
    cx.read_fields(words[1], Kind::Hash, &[])?;
    let Arguments { ttl, fields, .. } = Arguments::parse(cx, words, false)?;
    get_and(cx, words[1], fields, ttl.unwrap_or(Ttl::Keep))
}

fn hsetex(cx: &mut Context, words: Words) -> Outcome {
    let Arguments { ttl, exist, fields } = Arguments::parse(cx, words, true)?;
    let pairs = fields.as_chunks::<2>().0;
    let ttl = ttl.unwrap_or(Ttl::Remove);

    cx.expire_fields(words[1], pairs.iter().map(|[name, _]| *name));
    cx.update(words[1], Kind::Hash, "hset", |hash| {
        let fails = |wanted| pairs.iter().any(|[name, _]| hash.field(name).is_some() != wanted);
        if exist.is_some_and(fails) {
            return Ok(Value::Int(0));
        }

        for [name, value] in pairs {
            hash.update_field(name, value);
            ttl.apply(hash, name);
        }
        Ok(Value::Int(1))
    })
}
