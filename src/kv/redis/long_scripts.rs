//! Lets a script work through a large collection: it gets more time, and logs only what it changes.

use std::time::Duration;

use super::context::{Context, Outcome};
use super::execute::writing::has_notices;
use super::request::CallRef;
use crate::kv::lua;
use crate::kv::policy::cluster_version::V8_ISOLATION;
use crate::resp::Value;

/// This many calls earn a script its time limit once more.
const CALLS_PER_LIMIT: u32 = 10_000;
/// This many elements of a reply earn as much as one call, for passing them to Lua.
const ELEMENTS_PER_CALL: usize = 10;
/// The most time that the scripts of one request can earn. BullMQ needs it for a million jobs on a
/// slow CPU, and repeats a script that fails.
const MAX_OVERTIME: Duration = Duration::from_secs(30);

/// Below cluster version 8, only these writes are left out of the log.
const REMOVALS: [&str; 6] = ["del", "hdel", "lrem", "srem", "unlink", "zrem"];

/// Commands whose replies can be long without any data.
const SAMPLES: [&str; 3] = ["hrandfield", "srandmember", "zrandmember"];

/// Extends the time limit for each successful write, but for no more than the script has data to
/// process: its arguments, the elements of its longest reply, or the keys that it has deleted. An
/// endless loop therefore still ends, and a user without grants gets no extra time.
#[derive(Clone, Copy)]
pub(super) struct Overtime {
    step: Duration,
    left: Duration,
    keys_before: usize,
    /// The number of calls that may earn time, and of those that have.
    allowed: usize,
    granted: usize,
}

fn key_count(cx: &Context) -> usize {
    cx.keyspace.all().map(|store| store.len()).sum()
}

impl Overtime {
    pub fn new(time_limit: Option<Duration>) -> Self {
        Self {
            step: time_limit.unwrap_or_default() / CALLS_PER_LIMIT,
            left: MAX_OVERTIME,
            keys_before: 0,
            allowed: 0,
            granted: 0,
        }
    }

    /// Begins a script. Its start earns time too, because a transaction may hold very many.
    pub fn begin(mut self, cx: &Context, words: usize) -> Self {
        self.keys_before = key_count(cx);
        self.allowed = words;
        self.granted = 0;
        if cx.users.lacks_grants(cx.principal) {
            self.left = Duration::ZERO;
        }
        self.grant(1);
        self
    }

    pub fn count_call(&mut self, cx: &Context, call: CallRef, is_write: bool, result: &Outcome) {
        let elements = match result {
            Err(_) => return,
            _ if is_one_of(call, &SAMPLES) => 0,
            // `XREAD` lists streams here, whose number says nothing about the script's work.
            Ok(Value::Groups(_)) => 0,
            Ok(reply) => reply.head().map_or(0, |(_, len)| len),
        };

        let deleted = self.keys_before.saturating_sub(key_count(cx));
        self.grant(elements.saturating_sub(self.allowed) / ELEMENTS_PER_CALL);
        self.allowed = self.allowed.max(elements).max(deleted);
        if is_write && self.granted < self.allowed {
            self.grant(1);
        }
    }

    fn grant(&mut self, calls: usize) {
        if calls == 0 {
            return;
        }
        let time = (self.step * u32::try_from(calls).unwrap_or(u32::MAX)).min(self.left);
        self.left -= time;
        self.granted += calls;
        #[cfg(test)]
        EARNED.set(EARNED.get() + time);
        lua::extend_time(time);
    }
}

fn is_one_of(call: CallRef, names: &[&str]) -> bool {
    names.contains(&call.spec.name)
}

/// For a `DEL` or `UNLINK` of several keys that is about to run: the same without the missing keys.
pub(super) fn without_missing_keys<'a>(cx: &Context, call: CallRef<'a>) -> Option<Vec<&'a [u8]>> {
    if call.words.len() <= 2 || !is_one_of(call, &["del", "unlink"]) {
        return None;
    }
    let keys = cx.keyspace.database(call.database)?.map();
    let existing = call.words[1..].iter().filter(|key| keys.get(**key).is_some());
    Some(call.words[..1].iter().chain(existing).copied().collect())
}

/// Whether the result proves that a write which caused no notice has changed nothing.
pub(super) fn reports_no_change(cx: &Context, call: CallRef, result: &Outcome) -> bool {
    if cx.version < V8_ISOLATION {
        return matches!(result, Ok(Value::Int(0))) && is_one_of(call, &REMOVALS);
    }

    let is_nothing = match result {
        Ok(Value::Int(0) | Value::Null | Value::NullArray) => true,
        Ok(Value::Array(items) | Value::Set(items)) => items.is_empty(),
        Ok(Value::Pairs(pairs)) => pairs.is_empty(),
        _ => false,
    };
    is_nothing && has_notices(call.spec, call.words)
}

#[cfg(test)]
thread_local! {
    /// The time that the scripts of this thread have earned.
    pub(crate) static EARNED: std::cell::Cell<Duration> = std::cell::Cell::default();
}

#[cfg(feature = "lua")]
#[cfg(test)]
mod tests {
    use crate::kv::Limits;
    use crate::kv::data::digest::mix;
    use crate::testkit::{RedisNode, scaled};

    /// Writes to one key `@`, for each type. `?` is a small number, and `#` a new one.
    const WRITES: [&str; 6] = [
        "SET @ # NX;SET @ # XX;SET @ # GET;SETNX @ #;GETDEL @;PERSIST @;EXPIRE @ #000",
        "HSET @ ? #;HSETNX @ ? #;HDEL @ ?;UNLINK @",
        "LPUSH @ ?;LPUSHX @ ?;LREM @ 0 ?;RPOP @;RPOPLPUSH @ other;LPOP @ ?;BLPOP @ 1",
        "SADD @ ?;SREM @ ?;SMOVE @ other ?;SINTERSTORE @ missing",
        "ZADD @ ? 1;ZADD @ GT ? ?;ZREM @ ?;ZPOPMIN @;ZPOPMAX @ ?;ZREMRANGEBYRANK @ ? 9",
        "XADD @ # a b;XTRIM @ MAXLEN ?;XTRIM @ MAXLEN ~ ?;XDEL @ 1;DEL @",
    ];
    const STATE: &str = "DUMP the-key\r\nTTL the-key";
    const SCRIPT: &str = "EVAL \"return redis.call(unpack(ARGV))\" 0";

    #[test]
    fn a_script_logs_exactly_the_writes_that_change_something() {
        for (seed, writes) in (0_u64..).zip(WRITES) {
            let writes: Vec<_> = writes.split(';').collect();
            let mut node = RedisNode::new(Limits::default()).unwrap();
            let client = node.connect().unwrap();
            // Returns the replies, and whether the key has entered the log.
            let mut ask = |database: u8, command: &str| {
                let start = node.log().len();
                node.send(client, format!("SELECT {database}\r\n{command}\r\n").as_bytes());
                node.run();
                let mut parts = node.log()[start..].iter().flat_map(|it| it.1.windows(7));
                let is_logged = parts.any(|part| part == b"the-key");
                (node.receive(client).unwrap(), is_logged)
            };
            let mut before = ask(0, STATE).0;
            for step in 1..scaled(50, 400) {
                let random = mix(seed << 32 | step) as usize;
                let write = writes[random % writes.len()]
                    .replace('@', "the-key")
                    .replace('?', &(random / 1000 % 3).to_string())
                    .replace('#', &step.to_string());
                // Database 1 gets the same command without a script.
                ask(1, &format!("MULTI\r\n{write}\r\nEXEC"));
                let (_, is_logged) = ask(0, &format!("{SCRIPT} {write}"));
                let after = ask(0, STATE).0;
                assert_eq!(after, ask(1, STATE).0, "a write is lost: {step}, {write}");
                assert_eq!(is_logged, after != before, "{step}, {write}");
                before = after;
            }
        }
    }
}
