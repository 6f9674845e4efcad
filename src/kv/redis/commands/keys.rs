//! Commands for a key of any type.

use super::prelude::*;
use crate::kv::data::stamp::Until;
use crate::kv::data::value;
use crate::kv::policy::authorize::Authorizer;
use crate::kv::policy::cluster_version::V10_OUTAGES;
use crate::kv::redis::context::denied;
use crate::kv::store::Totals;
use crate::resp::number::integer;
use crate::users::{Range, Right};

#[rustfmt::skip]
pub const ROWS: Rows = &[
    row("copy source destination [DB database] [REPLACE]", DERIVE, TWO, copy,
        "Copies a value and its time to live to another key"),
    row("del key [key ...]", WRITE, ALL, del, "Deletes keys"),
    row("exists key [key ...]", READ, ALL, exists, "Counts the given keys that exist"),
    row("memory USAGE [key [SAMPLES count]]", READ, SECOND, memory,
        "Estimates the memory that a key takes"),
    row("move key database", WRITE, ONE, move_key, "Moves a key to another database"),
    row("object ENCODING|FREQ|IDLETIME|REFCOUNT [key]", READ, SECOND, object,
        "Tells how Redis would store a value"),
    row("rename key new-name", GROW, TWO, rename, "Renames a key"),
    row("renamenx key new-name", GROW, TWO, rename, "Renames a key if the new name is free"),
    row("touch key [key ...]", READ, ALL, exists, "Counts the given keys that exist"),
    row("type key", READ, ONE, type_of, "Returns the type of a value"),
    row("unlink key [key ...]", WRITE, ALL, del, "Deletes keys"),
];

const SAME: &str = "ERR source and destination objects are the same";

fn del(cx: &mut Context, words: Words) -> Outcome {
    let deleted = words[1..].iter().map(|key| cx.delete(key).map(i64::from));
    deleted.sum::<Outcome<_>>().map(Value::Int)
}

fn exists(cx: &mut Context, words: Words) -> Outcome {
    let found = words[1..].iter().map(|key| cx.exists(key).map(i64::from));
    found.sum::<Outcome<_>>().map(Value::Int)
}

pub(super) fn type_name(value: &value::Value) -> &'static str {
    value.kind().map_or("string", Kind::name)
}

fn type_of(cx: &mut Context, words: Words) -> Outcome {
    Ok(Value::Simple(cx.value(words[1])?.map_or("none", type_name).into()))
}

/// The value and expiry of `from`, after checking that they may be moved or copied to `database`.
fn transferable(cx: &Context, from: &[u8], database: u8) -> Outcome<Option<(value::Value, Until)>> {
    let until = cx.until(from)?;
    if let Some(Until::Lease(lease)) = until {
        if database != 0 {
            return Err("ERR a key with a lease cannot leave database 0".into());
        }
        let authorizer =
            Authorizer { users: cx.users, principal: cx.principal, store: &cx.keyspace.db0 };
        if !cx.has_full_access {
            authorizer.attach(lease).map_err(denied)?;
        }
    }
    Ok(cx.value(from)?.cloned().zip(until))
}

fn rename(cx: &mut Context, words: Words) -> Outcome {
    let (from, to) = (words[1], words[2]);
    let replaces = is(words[0], "rename");
    let (value, until) = transferable(cx, from, cx.database)?.ok_or(NO_KEY)?;
    let moves = from != to && (replaces || !cx.exists(to)?);
    if moves {
        cx.check_key(to)?;
        // The key leaves its lease first, so there is room for the new name.
        cx.delete_as("rename_from", from)?;
        cx.put(to, value, until, "rename_to")?;
    }
    Ok(if replaces { Value::OK } else { Value::flag(moves) })
}

fn move_key(cx: &mut Context, words: Words) -> Outcome {
    let key = words[1];
    let target = database(words[2])?;
    if target == cx.database {
        return Err(SAME.into());
    }

    // A denial after the deletion would lose the key.
    let allowed = cx.users.allow_in(Some(target), cx.principal, Right::Write, Range::one(key));
    allowed.map_err(denied)?;

    let found = transferable(cx, key, target)?;
    let is_free = !cx.within(target, |cx| cx.exists(key))?;
    let Some((value, until)) = found.filter(|_| is_free) else {
        return Ok(Value::Int(0));
    };

    cx.delete_as("move_from", key)?;
    cx.within(target, |cx| cx.put(key, value, until, "move_to")).map(|()| Value::Int(1))
}

fn copy(cx: &mut Context, words: Words) -> Outcome {
    let (from, to) = (words[1], words[2]);
    let mut options = Options(&words[3..]);
    let mut target = cx.database;
    let mut replaces = false;
    while options.remain() {
        if options.flag("replace") {
            replaces = true;
        } else {
            target = database(options.value("db").ok_or(SYNTAX)?)?;
        }
    }

    if (from, cx.database) == (to, target) {
        return Err(SAME.into());
    }
    cx.allow_in([Some(target)], Right::Write, Range::one(to))?;

    let found = transferable(cx, from, target)?;
    let is_free = replaces || !cx.within(target, |cx| cx.exists(to))?;
    let Some((value, until)) = found.filter(|_| is_free) else {
        return Ok(Value::Int(0));
    };

    // Copying is O(1), but a snapshot stores the copy in full, so its size counts as work.
    cx.charge_v5(value.size() / 64)?;
    budget::work(value.size() / 2);

    if let (Until::Lease(lease), Some(details)) = (until, cx.keyspace.db0.details()) {
        let max_keys = details.max_lease_keys();
        let full =
            |_| format!("ERR lease {lease} has {max_keys} keys already, the limit for one lease");
        details.check_room(lease, to).map_err(full)?;
    }

    cx.within(target, |cx| cx.put(to, value, until, "copy_to")).map(|()| Value::Int(1))
}

/// The encoding that Redis would choose for a new value, with its default thresholds.
fn encoding(value: &value::Value) -> &'static str {
    let Some(all) = value.collection() else {
        return match value.len() {
            ..=20 if integer(&value.to_bytes()).is_some() => "int",
            ..=44 => "embstr",
            _ => "raw",
        };
    };

    let is_short = |bytes: &[u8]| bytes.len() <= 64;
    match all.kind {
        Kind::List => "quicklist",
        Kind::Stream => "stream",
        Kind::Set if super::sets::integers(&all).is_some() => "intset",
        Kind::Hash
            if all.len() <= 512
                && all.fields().all(|(name, value)| is_short(name) && is_short(value)) =>
        {
            all.first_field_end().map_or("listpack", |_| "listpackex")
        }
        Kind::SortedSet
            if all.len() <= 128 && all.scored(0..128).all(|(member, _)| is_short(member)) =>
        {
            "listpack"
        }
        Kind::Set | Kind::Hash => "hashtable",
        Kind::SortedSet => "skiplist",
    }
}

fn object(cx: &mut Context, words: Words) -> Outcome {
    let eviction = cx.keyspace.eviction_of(cx.database);
    if words.len() == 3 && is(words[1], "freq") && eviction.policy().is_lfu() {
        let uses = eviction.frequency(cx.database, words[2]);
        return Ok(cx.value(words[2])?.map_or(Value::Null, |_| Value::Int(uses.into())));
    }

    let describe: fn(&value::Value) -> Outcome = match (
        &*text(words[1]).to_ascii_lowercase(),
        words.len(),
    ) {
        ("encoding", 3) => |value| Ok(Value::text(encoding(value))),
        ("refcount", 3) => |_| Ok(Value::Int(1)),
        ("idletime", 3) if cx.version < V10_OUTAGES => |_| Ok(Value::Int(0)),
        ("idletime", 3) => |_| Err("ERR idle time is not tracked".into()),
        ("freq", 3) => |_| {
            Err("ERR An LFU maxmemory policy is not selected, access frequency not tracked. Please \
                 note that when switching between policies at runtime LRU and LFU data will take \
                 some time to adjust.".into())
        },
        _ => return unknown_subcommand(cx, words),
    };
    cx.value(words[2])?.map_or(Ok(Value::Null), describe)
}

fn memory(cx: &mut Context, words: Words) -> Outcome {
    let Some(key) = words.get(2).filter(|_| is(words[1], "usage")) else {
        return unknown_subcommand(cx, words);
    };
    let version = cx.version;
    let usage =
        |value: &value::Value| Value::count(Totals::of(key, value).charge(version) as usize);
    Ok(cx.value(key)?.map_or(Value::Null, usage))
}
