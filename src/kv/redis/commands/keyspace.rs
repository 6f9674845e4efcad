//! Commands for whole databases. Below cluster version 10, a flush deletes each key, and the front
//! end repeats `FLUSHSOME` until none remains.
//!
//! A `SCAN` cursor is a number, but a position in the store is a key. So the cursor is a hash of
//! the next key, with that key's approximate rank in its upper bits. If the key is not found near
//! that rank, the scan restarts: keys may repeat, but none is missed. The front end remembers
//! recent cursors' keys and passes them to `SCANFROM`, which needs no search.

use std::cell::Cell;
use std::ops::Range;

use super::keys::type_name;
use super::prelude::*;
use crate::kv::data::key::MapKey;
use crate::kv::data::stamp::Until;
use crate::kv::data::value;
use crate::kv::history::Now;
use crate::kv::history::feed::FLUSH;
use crate::kv::policy::cluster_version;
use crate::kv::redis::context::Caller;
use crate::kv::redis::context::denied;
use crate::kv::redis::request::DATABASES;
use crate::kv::store::{Map, Store};
use crate::kv::{Digest, MAX_DELETED};
use crate::machine::At;
use crate::resp::glob::Pattern;
use crate::users::{self, Right};

/// `SWAPDB` exchanges two databases as a whole if they have more keys together.
const MAX_MOVED: usize = 1000;

#[rustfmt::skip]
pub const ROWS: Rows = &[
    row("dbsize", READ, NONE, dbsize, "Counts the keys of the database"),
    row("flushall [ASYNC|SYNC]", WRITE | SLOW, NONE, flush, "Deletes the keys of all databases"),
    row("flushdb [ASYNC|SYNC]", WRITE | SLOW, NONE, flush, "Deletes the keys of the database"),
    row("flushsome FLUSHDB|FLUSHALL", WRITE | SLOW | INTERNAL, NONE, flush_some,
        "Deletes some keys, and returns how many remain"),
    row("keys pattern", READ | SLOW, NONE, keys, "Returns all keys that match a pattern"),
    row("randomkey", READ, NONE, randomkey, "Returns any key"),
    row("scan cursor [MATCH pattern] [COUNT count] [TYPE type]", READ | SLOW, NONE, scan,
        "Returns some keys, and a cursor for the next ones"),
    row("scanfrom key cursor [option ...]", READ | SLOW | INTERNAL, NONE, scan_from,
        "As SCAN, from a key unless that is empty. Also returns the next key"),
    row("swapdb database database", WRITE | SLOW, NONE, swapdb, "Exchanges two databases"),
];

/// Cursor width. Some clients store the cursor in a double.
const BITS: u32 = 53;
/// How many of these bits are the key's hash. The others are its rank, divided by [`BUCKET`].
const HASH_BITS: u32 = 43;
const BUCKET: usize = 1024;
/// A cursor stores the rank modulo this, which leaves more bits for the hash. Trying every rank
/// with that remainder is cheap.
const PERIOD: usize = BUCKET << (BITS - HASH_BITS);
/// How far on either side of the cursor's bucket each pass looks for the key.
const MARGINS: [usize; 2] = [512, 32 << 10];

/// From cluster version 6, a step of a flush deletes names of about this many bytes.
const FLUSH_BYTES: isize = 1 << 20;

/// The selected database's keys, and the ranks of those with the pattern's literal prefix.
fn candidates(cx: &Context, pattern: &Pattern) -> Outcome<(Map, Range<usize>)> {
    let (start, end) = pattern.range();
    cx.allow(Right::Read, users::Range::new(&start, end.as_deref()))?;
    let map = contents(cx, cx.database);
    let ranks = map.rank(&start[..])..end.map_or(map.len(), |end| map.rank(&end[..]));
    Ok((map, ranks))
}

/// The keys from a rank on, until the budget is exceeded.
fn keys_from(map: &Map, rank: usize) -> impl Iterator<Item = (MapKey, &value::Value)> {
    budget::search(map.len(), 0);
    map.iter_from(rank).take_while(|(key, _)| {
        budget::work(60 + key.len());
        budget::check().is_ok()
    })
}

/// The keys with these ranks that pass the filters.
fn matching(cx: &Context, map: &Map, ranks: Range<usize>, scan: &Scan) -> Outcome {
    let mut found = Packer::default();
    let mut room = cx.room;
    for (key, value) in keys_from(map, ranks.start).take(ranks.len()) {
        cx.charge_v5(1 + key.len() / 64)?;
        if cx.is_live(value)?
            && scan.matches(&key)
            && scan.kind.is_none_or(|kind| is(kind, type_name(value)))
        {
            room.push(&mut found, &key[..])?;
        }
    }
    Ok(found.finish(Shape::Array))
}

fn keys(cx: &mut Context, words: Words) -> Outcome {
    let scan = Scan { pattern: pattern(words[1])?, count: 0, kind: None };
    let (map, ranks) = candidates(cx, &scan.pattern)?;
    matching(cx, &map, ranks, &scan)
}

/// The lower bits of a cursor that resumes at `key`.
fn hash_of(key: &[u8]) -> u64 {
    let hash = Digest::of(&[key]);
    // 0 is where a scan begins and ends.
    ((hash ^ (hash >> BITS)) % (1 << HASH_BITS)).max(1)
}

/// The rank of a cursor's key; that of the first key if it is not found.
fn locate(cx: &Context, map: &Map, ranks: &Range<usize>, cursor: u64) -> Outcome<usize> {
    let bucket = (cursor >> HASH_BITS) as usize * BUCKET % PERIOD;
    let hash = cursor % (1 << HASH_BITS);
    for margin in MARGINS.into_iter().filter(|_| cursor != 0) {
        for near in (ranks.start + bucket..ranks.end + margin).step_by(PERIOD) {
            let start = near.saturating_sub(margin).max(ranks.start);
            let end = (near + BUCKET + margin).min(ranks.end);
            for (rank, (key, _)) in (start..end).zip(keys_from(map, start)) {
                cx.charge_v5(1 + key.len() / 64)?;
                if hash_of(&key) == hash {
                    return Ok(rank);
                }
            }
        }
    }
    Ok(ranks.start)
}

/// The reply to `SCAN` with these arguments, and the next key.
fn page(cx: &Context, from: &[u8], words: Words) -> Outcome<(Value, Value)> {
    let cursor = cursor(words[0])?;
    let scan = Scan::parse(&words[1..], true)?;
    let (map, ranks) = candidates(cx, &scan.pattern)?;

    let script_cursor = cx.script_cursor.as_ref().filter(|_| cx.caller == Caller::Script);
    let resumed = script_cursor.and_then(Cell::take);
    let resumed = resumed.filter(|(name, _)| *name == (cx.database, cursor));
    let start = match resumed.as_ref().map_or(from, |(_, key)| key) {
        [] => locate(cx, &map, &ranks, cursor)?,
        key => map.rank(key).clamp(ranks.start, ranks.end),
    };

    // Long keys end a page early, so that every page fits into a reply.
    let mut bytes = 0;
    let keys = keys_from(&map, start).take(scan.count.min(ranks.end - start));
    let fitting = keys.take_while(|(key, _)| {
        let before = bytes;
        bytes += key.len();
        before < cx.limits.max_scan_bytes
    });
    let end = start + fitting.count();
    let found = matching(cx, &map, start..end, &scan)?;

    Ok(match map.nth(end).filter(|_| end < ranks.end) {
        Some((key, _)) => {
            let bucket = ((end - ranks.start) % PERIOD / BUCKET) as u64;
            let cursor = bucket << HASH_BITS | hash_of(&key);
            if let Some(script_cursor) = script_cursor {
                script_cursor.set(Some(((cx.database, cursor), key.convert())));
            }
            (Scan::reply(cursor, found), Value::copied(&key))
        }
        None => (Scan::reply(0, found), Value::Null),
    })
}

fn scan(cx: &mut Context, words: Words) -> Outcome {
    page(cx, b"", &words[1..]).map(|(reply, _)| reply)
}

fn scan_from(cx: &mut Context, words: Words) -> Outcome {
    page(cx, words[1], &words[2..]).map(|(reply, next)| Value::Array(vec![reply, next]))
}

fn size(cx: &Context, database: u8) -> usize {
    cx.keyspace.database(database).map_or(0, |keys| keys.len())
}

fn dbsize(cx: &mut Context, _: Words) -> Outcome {
    cx.users.allow_database(cx.principal, cx.database).map_err(denied)?;
    Ok(Value::count(size(cx, cx.database)))
}

fn randomkey(cx: &mut Context, _: Words) -> Outcome {
    cx.allow(Right::Read, users::Range::ALL)?;
    let rank = cx.random_below(size(cx, cx.database));
    let map = contents(cx, cx.database);
    for (key, value) in keys_from(&map, rank).chain(keys_from(&map, 0).take(rank)) {
        cx.charge_v5(1)?;
        if cx.is_live(value)? {
            return Ok(Value::copied(&key));
        }
    }
    Ok(Value::Null)
}

/// The databases that `FLUSHDB` or `FLUSHALL` empties.
fn flushed(cx: &Context, command: &[u8]) -> Outcome<Range<u8>> {
    let databases =
        if is(command, "flushall") { 0..DATABASES } else { cx.database..cx.database + 1 };
    cx.allow_in(databases.clone().map(Some), Right::Write, users::Range::ALL)?;
    Ok(databases)
}

/// The keys of a database as they are now.
fn contents(cx: &Context, database: u8) -> Map {
    let keys = cx.keyspace.database(database);
    keys.map(|keys| keys.map().clone()).unwrap_or_default()
}

/// Deletes the first keys of a database, as long as `admits` accepts them.
fn drain(keys: &mut Store, at: At, mut admits: impl FnMut(&[u8]) -> bool) {
    while let Some((key, _)) = keys.map().nth(0)
        && admits(&key)
        && budget::check().is_ok()
    {
        keys.with_event(FLUSH, |keys| keys.remove(at, &key, Now::Deleted));
    }
}

/// As [`drain`], for a flush.
fn flush_keys(cx: &mut Context, database: u8, admits: impl FnMut(&[u8]) -> bool) {
    let at = cx.at;
    if size(cx, database) > 0 {
        cx.keyspace
            .database_mut(database)
            .deleting_range((b"", None), |keys| drain(keys, at, admits));
    }
}

/// Limits the keys that one atomic operation changes, because all other clients wait for it.
fn check_atomic(cx: &Context, keys: usize, advice: &str) -> Outcome<()> {
    const MOST: usize = 10 * MAX_DELETED;
    if keys > MOST {
        return Err(Stop::Refused(format!(
            "ERR this would change more than {MOST} keys at once; {advice}"
        )));
    }
    cx.charge_v5(10 * keys)
}

/// Empties databases at once. As many as fit into one step lose their keys one by one, which
/// disturbs no watcher and no client of other keys. The others are replaced.
fn flush_whole(cx: &mut Context, databases: Range<u8>) {
    let mut room = (MAX_DELETED, FLUSH_BYTES);
    for database in databases {
        let keys = cx.keyspace.database(database).into_iter().flat_map(|keys| keys.iter());
        let left = keys.map(|(key, _)| key.len() as isize).try_fold(room, |(keys, bytes), len| {
            (keys > 0 && bytes > 0).then(|| (keys - 1, bytes - len))
        });

        if let Some(left) = left {
            room = left;
            flush_keys(cx, database, |_| true);
        } else {
            // Every node then visits all its blocked and caching clients, and perhaps all leases.
            let details = cx.keyspace.database(database).and_then(|keys| keys.details());
            let leases = details.map_or(0, |details| details.deadlines.leases());
            budget::work(1000 * MAX_MOVED + 100 * leases);
            cx.keyspace.flush(cx.at, database);
        }
    }
}

fn flush(cx: &mut Context, words: Words) -> Outcome {
    if !matches!(&words[1..], [] | [_])
        || words.get(1).is_some_and(|mode| !is(mode, "async") && !is(mode, "sync"))
    {
        return Err(SYNTAX.into());
    }

    let databases = flushed(cx, words[0])?;
    if cx.version >= cluster_version::V10_OUTAGES {
        flush_whole(cx, databases);
        return Ok(Value::OK);
    }

    let keys = databases.clone().map(|database| size(cx, database)).sum();
    check_atomic(cx, keys, "send it outside transactions and scripts")?;
    databases.for_each(|database| flush_keys(cx, database, |_| true));
    Ok(Value::OK)
}

fn flush_some(cx: &mut Context, words: Words) -> Outcome {
    let databases = flushed(cx, words[1])?;
    if cx.version >= cluster_version::V10_OUTAGES {
        flush_whole(cx, databases);
        return Ok(Value::Int(0));
    }

    let mut left = MAX_DELETED;
    cx.charge_v5(10 * left)?;

    // The step must fit the smallest budget, or a flush could never finish.
    let mut bytes_left = if !cx.is_v5_or_older() { FLUSH_BYTES } else { isize::MAX };
    for database in databases.clone() {
        flush_keys(cx, database, |key| {
            let is_admitted = left > 0 && bytes_left > 0;
            left = left.saturating_sub(1);
            bytes_left -= key.len() as isize;
            is_admitted
        });
    }
    Ok(Value::count(databases.map(|database| size(cx, database)).sum()))
}

/// Moves the keys of database 0 one by one, because native clients watch them. Small databases are
/// moved that way too, which disturbs no client of other keys.
fn swapdb(cx: &mut Context, words: Words) -> Outcome {
    integer_arg(words[1]).map_err(|_| "ERR invalid first DB index")?;
    integer_arg(words[2]).map_err(|_| "ERR invalid second DB index")?;
    let pair = [database(words[1])?, database(words[2])?];
    cx.allow_in(pair.map(Some), Right::Write, users::Range::ALL)?;
    if pair[0] == pair[1] {
        return Ok(Value::OK);
    }

    let keys = size(cx, pair[0]) + size(cx, pair[1]);
    if cx.version >= cluster_version::V7_DATABASES && !pair.contains(&0) && keys > MAX_MOVED {
        // Every node then visits all its blocked and caching clients.
        budget::work(1000 * MAX_MOVED);
        cx.keyspace.swap(cx.at, pair);
        return Ok(Value::OK);
    }

    check_atomic(cx, keys, "use MOVE")?;
    if pair.contains(&0)
        && keys_from(cx.keyspace.db0.map(), 0)
            .any(|(_, value)| matches!(value.until(), Until::Lease(_)))
    {
        return Err("ERR a key with a lease cannot leave database 0".into());
    }

    let contents = pair.map(|database| contents(cx, database));
    for database in pair {
        if size(cx, database) > 0 {
            drain(cx.keyspace.database_mut(database), cx.at, |_| true);
        }
    }
    for (database, keys) in pair.into_iter().rev().zip(contents) {
        for (key, value) in keys_from(&keys, 0) {
            cx.within(database, |cx| cx.put(&key, value.clone(), value.until(), "move_to"))?;
        }
    }
    Ok(Value::OK)
}
