//! Emulates the Lua scripts of common lock and cache libraries. There is no interpreter.
//!
//! A script is recognised by its [tokens](Tokens), and [`handlers`] does its work natively, usually
//! as one conditional transaction. It is therefore atomic, and applied once across leader changes.
//!
//! The `EVALSHA` cache is per node. Other nodes reply `NOSCRIPT`, and libraries then resend the
//! text, as they do after a Redis restart.

mod handlers;
mod lexer;

use std::collections::BTreeMap;
use std::fmt::Write;

use bytes::Bytes;
use parking_lot::Mutex;
use ring::digest::{SHA1_FOR_LEGACY_USE_ONLY, digest};

use super::commands::limits::check_keys;
use super::commands::strings::increment_by;
use super::exec::plan::{Plan, exists};
use super::resp::parser::integer_arg;
use super::resp::value::Value;
use super::time::Unit;
use crate::kv::Condition;
use handlers::{
    add_if_there, count_in_window, look, prolong, release, release_all, release_or_miss, reset,
    reset_unless_over, set_if_free, take, take_all, take_or_reset,
};
use lexer::Tokens;

/// Longer scripts are not tokenised. Known ones have a few hundred bytes.
const MAX_TEXT: usize = 4 << 10;

/// The capacity of the script cache. Each library needs a few entries.
const MAX_KNOWN: usize = 1024;

/// A script that is recognised.
pub struct Script {
    /// Its text, in parts, because some scripts begin alike.
    text: &'static [&'static str],
    /// The minimum numbers of keys and arguments.
    needs: (usize, usize),
    /// The handler, which takes the keys and the arguments.
    plan: fn(&[Bytes], &[Bytes]) -> Plan,
}

/// How the scripts of redis-py begin.
const OWN: &str = "local token = redis.call('get', KEYS[1])
    if not token or token ~= ARGV[1] then return 0 end";

/// How redis-py computes a lock's new TTL.
const PROLONG: &str = "local expiration = redis.call('pttl', KEYS[1])
    if not expiration then expiration = 0 end
    if expiration < 0 then return 0 end
    local newttl = ARGV[2]
    if ARGV[3] == '0' then newttl = ARGV[2] + expiration end";

/// All scripts that are recognised, as the libraries send them, in a layout of our own.
static SCRIPTS: &[Script] = &[
    // The script from the Redis manual, which most libraries use.
    Script {
        text: &["if redis.call('get', KEYS[1]) == ARGV[1]
            then return redis.call('del', KEYS[1]) else return 0 end"],
        needs: (1, 1),
        plan: release,
    },
    Script {
        text: &["if redis.call('get', KEYS[1]) == ARGV[1]
            then return redis.call('pexpire', KEYS[1], ARGV[2]) else return 0 end"],
        needs: (1, 2),
        plan: |keys, args| reset(keys, args, Unit::Millis),
    },
    Script {
        text: &["if redis.call('get', KEYS[1]) == ARGV[1]
            then return redis.call('expire', KEYS[1], ARGV[2]) else return 0 end"],
        needs: (1, 2),
        plan: |keys, args| reset(keys, args, Unit::Seconds),
    },
    // redis-py. Older versions do not check that the new TTL is positive.
    Script {
        text: &[OWN, "redis.call('del', KEYS[1]) return 1"],
        needs: (1, 1),
        plan: release,
    },
    Script {
        text: &[OWN, "redis.call('pexpire', KEYS[1], ARGV[2]) return 1"],
        needs: (1, 2),
        plan: |keys, args| reset(keys, args, Unit::Millis),
    },
    Script {
        text: &[
            OWN,
            "if tonumber(ARGV[2]) > 0 then redis.call('pexpire', KEYS[1], ARGV[2]) end return 1",
        ],
        needs: (1, 2),
        plan: reset_unless_over,
    },
    Script {
        text: &[
            OWN,
            PROLONG,
            "redis.call('pexpire', KEYS[1], newttl) return 1",
        ],
        needs: (1, 3),
        plan: |keys, args| prolong(keys, args, false),
    },
    Script {
        text: &[
            OWN,
            PROLONG,
            "if tonumber(newttl) <= 0 then return 1 end",
            "redis.call('pexpire', KEYS[1], newttl) return 1",
        ],
        needs: (1, 3),
        plan: |keys, args| prolong(keys, args, true),
    },
    // redsync.
    Script {
        text: &["local val = redis.call('get', KEYS[1])
            if val == ARGV[1] then return redis.call('del', KEYS[1])
            elseif val == false then return -1 else return 0 end"],
        needs: (1, 1),
        plan: release_or_miss,
    },
    Script {
        text: &["if redis.call('get', KEYS[1]) == ARGV[1]
            then return redis.call('pexpire', KEYS[1], ARGV[2])
            elseif redis.call('set', KEYS[1], ARGV[1], 'px', ARGV[2], 'nx') then return 1
            else return 0 end"],
        needs: (1, 2),
        plan: |keys, args| take(keys, args, Value::flag),
    },
    // redlock for Node.js. It can lock several keys at a time.
    Script {
        text: &["for i, key in ipairs(KEYS) do
                if redis.call('exists', key) == 1 then return 0 end
            end
            for i, key in ipairs(KEYS) do redis.call('set', key, ARGV[1], 'px', ARGV[2]) end
            return #KEYS"],
        needs: (1, 2),
        plan: |keys, args| {
            let free = keys.iter().map(|key| exists(key, false));
            take_all(keys, args, free.collect())
        },
    },
    Script {
        text: &["for i, key in ipairs(KEYS) do
                if redis.call('get', key) ~= ARGV[1] then return 0 end
            end
            for i, key in ipairs(KEYS) do redis.call('set', key, ARGV[1], 'px', ARGV[2]) end
            return #KEYS"],
        needs: (1, 2),
        plan: |keys, args| {
            let own = keys
                .iter()
                .map(|key| Condition::value(key.clone(), args[0].clone()));
            take_all(keys, args, own.collect())
        },
    },
    Script {
        text: &["local count = 0
            for i, key in ipairs(KEYS) do
                if redis.call('get', key) == ARGV[1] then
                    redis.pcall('del', key) count = count + 1
                end
            end
            return count"],
        needs: (1, 1),
        plan: release_all,
    },
    // redis-semaphore, its mutex.
    Script {
        text: &["local key = KEYS[1] local identifier = ARGV[1]
            if redis.call('get', key) == identifier then return redis.call('del', key) end
            return 0"],
        needs: (1, 1),
        plan: release,
    },
    Script {
        text: &[
            "local key = KEYS[1] local identifier = ARGV[1] local lockTimeout = ARGV[2]
            local value = redis.call('get', key)
            if value == identifier then redis.call('pexpire', key, lockTimeout) return 1 end
            return 0",
        ],
        needs: (1, 2),
        plan: |keys, args| reset(keys, args, Unit::Millis),
    },
    // redlock for Ruby.
    Script {
        text: &[
            "if (redis.call('exists', KEYS[1]) == 0 and ARGV[3] == 'yes')
                or redis.call('get', KEYS[1]) == ARGV[1]
            then return redis.call('set', KEYS[1], ARGV[1], 'px', ARGV[2]) end",
        ],
        needs: (1, 3),
        plan: take_or_reset,
    },
    Script {
        text: &["return { redis.call('get', KEYS[1]), redis.call('pttl', KEYS[1]) }"],
        needs: (1, 0),
        plan: look,
    },
    // Laravel's cache. Its locks use the manual's script.
    Script {
        text: &["return redis.call('exists', KEYS[1]) < 1
            and redis.call('setex', KEYS[1], ARGV[2], ARGV[1])"],
        needs: (1, 2),
        plan: set_if_free,
    },
    // django-redis counters.
    Script {
        text: &["local exists = redis.call('exists', KEYS[1])
            if (exists == 1) then return redis.call('incrby', KEYS[1], ARGV[1])
            else return false end"],
        needs: (1, 1),
        plan: add_if_there,
    },
    Script {
        text: &["return redis.call('incrby', KEYS[1], ARGV[1])"],
        needs: (1, 1),
        plan: |keys, args| increment_by(&[Bytes::new(), keys[0].clone(), args[0].clone()]),
    },
    // The fixed-window rate limiter of limits.
    Script {
        text: &["local current local amount = tonumber(ARGV[2])
            current = redis.call('incrby', KEYS[1], amount)
            if tonumber(current) == amount then redis.call('expire', KEYS[1], ARGV[1]) end
            return current"],
        needs: (1, 2),
        plan: count_in_window,
    },
];

impl Script {
    /// Finds the script with this text, ignoring whitespace, comments and quote style.
    fn recognise(text: &[u8]) -> Option<&'static Self> {
        if text.len() > MAX_TEXT {
            return None;
        }
        let tokens: Vec<_> = Tokens::of(text).collect();
        SCRIPTS.iter().find(|script| {
            let parts = script.text.iter().map(|part| Tokens::of(part.as_bytes()));
            parts.flatten().eq(tokens.iter().copied())
        })
    }

    /// Plans a call from `numkeys key... arg...`.
    pub fn call(&self, args: &[Bytes]) -> Plan {
        let count = match integer_arg(&args[0]) {
            Ok(..0) => return Value::error("ERR Number of keys can't be negative").into(),
            Ok(count) => usize::try_from(count).unwrap_or(usize::MAX),
            Err(error) => return error.into(),
        };
        let Some((keys, args)) = args[1..].split_at_checked(count) else {
            let error = "ERR Number of keys can't be greater than number of args";
            return Value::error(error).into();
        };
        if let Err(error) = check_keys(keys.len()) {
            return error.into();
        }
        if keys.len() < self.needs.0 || args.len() < self.needs.1 {
            return Value::error("ERR this script needs more keys or arguments").into();
        }
        (self.plan)(keys, args)
    }
}

/// The scripts that this node has seen, by lowercase hex SHA-1.
#[derive(Default)]
pub struct ScriptCache(Mutex<BTreeMap<String, &'static Script>>);

impl ScriptCache {
    /// Caches a script and returns it with its digest.
    pub fn load(&self, text: &[u8]) -> Result<(String, &'static Script), Value> {
        let script = Script::recognise(text).ok_or(Value::error(
            "ERR scripts are not executed here, except known lock scripts: see docs/redis.md",
        ))?;
        let mut name = String::with_capacity(40);
        for byte in digest(&SHA1_FOR_LEGACY_USE_ONLY, text).as_ref() {
            // Writing into memory does not fail.
            let _ = write!(name, "{byte:02x}");
        }
        let mut known = self.0.lock();
        if known.len() >= MAX_KNOWN && !known.contains_key(&name) {
            // Eviction is safe: libraries resend their scripts.
            known.clear();
        }
        known.insert(name.clone(), script);
        Ok((name, script))
    }

    pub fn by_name(&self, name: &[u8]) -> Option<&'static Script> {
        let name = std::str::from_utf8(name).ok()?.to_ascii_lowercase();
        self.0.lock().get(&name).copied()
    }

    pub fn clear(&self) {
        self.0.lock().clear();
    }
}

#[cfg(test)]
mod tests;
