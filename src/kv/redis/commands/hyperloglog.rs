//! Strings as [HyperLogLog sketches](crate::kv::redis::sketch), which count distinct elements.

use std::sync::OnceLock;

use super::prelude::*;
use crate::kv::data::value;
use crate::kv::policy::cluster_version::V8_ISOLATION;
use crate::kv::redis::sketch::edit::Edit;
use crate::kv::redis::sketch::{self, REGISTERS, Register, Sketch};
use crate::users::{Range, Right};

#[rustfmt::skip]
pub const ROWS: Rows = &[
    row("pfadd key [element ...]", GROW | SLOW | SINCE_V6, ONE, pfadd,
        "Adds elements to a HyperLogLog"),
    row("pfcount key [key ...]", READ | SLOW | SINCE_V6, ALL, pfcount,
        "Estimates the number of distinct elements in HyperLogLogs"),
    row("pfdebug ENCODING|GETREG|TODENSE key", GROW | SLOW | SINCE_V6, SECOND, pfdebug,
        "Shows the encoding or the registers of a HyperLogLog, or makes it dense"),
    row("pfmerge destination [source ...]", DERIVE | SINCE_V6, ALL, pfmerge,
        "Adds the elements of HyperLogLogs to another"),
];

/// Decodes the sketch that a key holds; `None` if the key is missing.
fn load(cx: &Context, key: &[u8]) -> Outcome<Option<Sketch>> {
    cx.string(key)?.map(decode).transpose()
}

fn decode(value: &value::Value) -> Outcome<Sketch> {
    let bytes = value.read(0..sketch::MAX_BYTES);
    let len = bytes.len();
    let sketch = Sketch::decode(bytes)?;
    // A command holds two sketches at most, however many keys it reads.
    budget::free(len);
    Ok(sketch)
}

fn store(cx: &mut Context, key: &[u8], sketch: Sketch) -> Outcome<()> {
    cx.set_string_as("pfadd", key, &sketch.encode(), None)
}

fn union(cx: &Context, keys: Words) -> Outcome<Sketch> {
    let mut union = load(cx, keys[0])?.unwrap_or_default();
    // Raising a dense register needs no search. Only a query may change the form and the charges.
    if cx.is_query {
        union.make_dense();
    }
    for key in &keys[1..] {
        union.merge(&load(cx, key)?.unwrap_or_default(), cx.is_query);
    }
    Ok(union)
}

fn pfadd(cx: &mut Context, words: Words) -> Outcome {
    let key = words[1];
    let stored = cx.string(key)?;

    // Earlier cluster versions charge for the whole sketch, and give it no pages.
    if cx.version >= V8_ISOLATION
        && let Some(edit) = stored.and_then(|value| Edit::adding(value, &words[2..]))
    {
        match edit {
            Edit::Unchanged => return Ok(Value::flag(false)),
            Edit::Replace(bytes) => cx.set_string_as("pfadd", key, &bytes, None)?,
            Edit::Overwrite(parts) => {
                let parts =
                    Vec::from_iter(parts.iter().map(|(offset, bytes)| (*offset, &bytes[..])));
                cx.overwrite("pfadd", key, 0, &parts)?;
            }
        }
        return Ok(Value::flag(true));
    }

    let found = stored.map(decode).transpose()?;
    let mut is_changed = found.is_none();
    let mut sketch = found.unwrap_or_default();
    for element in &words[2..] {
        is_changed |= sketch.raise(Register::of_element(element));
    }
    if is_changed {
        store(cx, key, sketch)?;
    }
    Ok(Value::flag(is_changed))
}

fn pfcount(cx: &mut Context, words: Words) -> Outcome {
    let [_, key] = words else {
        return Ok(Value::Int(union(cx, &words[1..])?.count(None)));
    };

    let value = cx.string(key)?;
    let cache = value.and_then(value::Value::cached_count);
    Ok(Value::Int(match cache.and_then(OnceLock::get) {
        // A logged command must be charged for decoding on all replicas.
        Some(count) if cx.is_query => *count,
        _ => value.map(decode).transpose()?.unwrap_or_default().count(cache),
    }))
}

fn pfmerge(cx: &mut Context, words: Words) -> Outcome {
    cx.allow(Right::Write, Range::one(words[1]))?;
    let union = union(cx, &words[1..])?;
    store(cx, words[1], union).map(|()| Value::OK)
}

fn pfdebug(cx: &mut Context, words: Words) -> Outcome {
    let action = words[1];
    let key = words[2];
    let mut sketch = load(cx, key)?.ok_or("ERR The specified key does not exist")?;
    if is(action, "encoding") {
        let name = if sketch.is_dense() { "dense" } else { "sparse" };
        Ok(Value::Simple(name.into()))
    } else if is(action, "getreg") {
        let mut ranks = vec![0; REGISTERS];
        sketch.visit(|register| ranks[usize::from(register.index)] = register.rank);
        let ranks = ranks.into_iter().map(|rank| Value::Int(rank.into()));
        cx.room.array(ranks)
    } else if is(action, "todense") {
        let was_sparse = sketch.make_dense();
        if was_sparse {
            store(cx, key, sketch)?;
        }
        Ok(Value::flag(was_sparse))
    } else {
        Err(format!("ERR Unknown PFDEBUG subcommand '{}'", text(action)).into())
    }
}
