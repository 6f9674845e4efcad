//! Internal commands for `CONFIG` and `kvcli quota`: the replicated settings `maxmemory` and
//! `maxmemory-policy`.

use super::prelude::*;
use crate::kv::MIN_QUOTA;
use crate::kv::keyspace::eviction::Policy;

#[rustfmt::skip]
pub const ROWS: Rows = &[
    row("getmemory name value [name value ...]", READ | INTERNAL | SINCE_V6, NONE, get,
        "Returns the settings, with the given values for those that are not set"),
    row("setmemory name value [name value ...]", WRITE | INTERNAL | SINCE_V6, NONE, set,
        "Sets maxmemory, in bytes, and maxmemory-policy"),
];

fn pairs<'a>(words: Words<'a>) -> Outcome<&'a [[&'a [u8]; 2]]> {
    match words[1..].as_chunks() {
        (pairs, []) => Ok(pairs),
        _ => Err(SYNTAX.into()),
    }
}

fn get(cx: &mut Context, words: Words) -> Outcome {
    let eviction = &cx.keyspace.eviction;
    let settings = pairs(words)?.iter().map(|[name, given]| {
        let value = match (*name, eviction.maxmemory) {
            (b"maxmemory", Some(bytes)) => Value::text(bytes.to_string()),
            (b"maxmemory-policy", _) => Value::text(eviction.policy().name()),
            _ => Value::copied(given),
        };
        (Value::copied(name), value)
    });
    cx.room.pairs(Shape::Map, settings)
}

fn set(cx: &mut Context, words: Words) -> Outcome {
    cx.allow_admin()?;

    let eviction = &cx.keyspace.eviction;
    let mut maxmemory = eviction.maxmemory;
    let mut policy = eviction.policy();
    for [name, value] in pairs(words)? {
        match *name {
            b"maxmemory" => {
                let bytes = at_least(value, 0, NOT_POSITIVE)? as u64;
                maxmemory = (bytes > 0).then_some(bytes);
            }
            b"maxmemory-policy" => {
                policy = Policy::named(value).map_err(|why| format!("ERR the policy {why}"))?;
            }
            // The client's address, for the audit log.
            b"client" => {}
            _ => return Err(SYNTAX.into()),
        }
    }

    // A size whose unit was forgotten would evict all keys.
    if policy != Policy::default() && maxmemory.is_some_and(|bytes| bytes < MIN_QUOTA) {
        return Err("ERR with an eviction policy, maxmemory must be 0 or at least 64kb".into());
    }

    let changed = maxmemory.filter(|_| maxmemory != cx.keyspace.eviction.maxmemory);
    let result = cx.keyspace.change_settings(|keyspace| {
        keyspace.check_cluster_quota(changed)?;
        keyspace.eviction.maxmemory = maxmemory;
        keyspace.eviction.set_policy(policy);
        Ok(())
    });
    result.map_err(|why| format!("ERR {why}"))?;
    Ok(Value::OK)
}
