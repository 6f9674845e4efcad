//! Runs commands at this node, on a temporary store with a copy of the keys that they use.
//!
//! Their changes are then written as a native transaction, on the condition that none of those
//! keys has changed. Otherwise they run again. So lock libraries keep their scripts during an
//! upgrade, though a contended key makes them retry.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use super::fragment::{delete, expire, get, put};
use super::{transacted, turns, unchanged};
use crate::client::{Cause, RequestKind};
use crate::frontend::forwarder::{Outgoing, REQUEST_TIMEOUT};
use crate::kv::redis::request::{Call, Job, Mode, Watched};
use crate::kv::redis::response::{self, End, JobResult};
use crate::kv::redis::scripts::{NO_SCRIPT, SCRIPTS_OFF, intercept, keys_and_arguments};
use crate::kv::redis::table;
use crate::kv::{
    Command, Expiry, Kv, Life, Limits, Op, Outcome, Query, Reply, Revision, SessionSeq, Step,
    Transaction, Versioned,
};
use crate::lua::{Script, TimeBudget};
use crate::machine::{At, StateMachine};
use crate::net::Replies;
use crate::redis::errors::{cluster_error, unexpected_reply};
use crate::redis::router::Router;
use crate::redis::router::{Task, new_request};
use crate::resp::{Value, sha1_hex};
use crate::wire::replica::gauge;

/// The size of the script cache.
const MAX_SCRIPT_BYTES: usize = 4 << 20;

/// The scripts that this node has seen, by name. Libraries resend theirs after `NOSCRIPT`.
#[derive(Default)]
pub struct ScriptCache(Mutex<BTreeMap<String, Bytes>>);

impl ScriptCache {
    fn load(&self, body: &[u8], time: &mut TimeBudget) -> Result<String, Value> {
        let name = sha1_hex(body);
        time.compile(Script { name: &name, body })?;

        let mut all = self.0.lock();
        if all.values().map(|body| body.len() + 1024).sum::<usize>() > MAX_SCRIPT_BYTES {
            all.clear();
        }
        all.insert(name.clone(), Bytes::copy_from_slice(body));
        Ok(name)
    }

    fn get(&self, name: &[u8]) -> Option<Bytes> {
        self.0.lock().get(&str::from_utf8(name).ok()?.to_ascii_lowercase()).cloned()
    }
}

/// Why commands could not run to their end.
enum Interrupted {
    /// They use keys that were not read.
    Missing(Vec<Bytes>),
    NeedsUpgrade,
    Limit(String),
}

/// The temporary store.
struct Sandbox<'a> {
    store: Kv,
    index: u64,
    read: &'a BTreeMap<Bytes, Option<Versioned>>,
    scripts: &'a ScriptCache,
    /// `None` if scripts are off, and while one runs.
    time: Option<TimeBudget>,
}

impl Sandbox<'_> {
    /// `command` takes a sequence number in the store's one session.
    fn apply(&mut self, command: impl FnOnce(u64) -> Bytes) -> Reply {
        self.index += 1;
        self.store.apply(At { index: self.index, time_ms: 0 }, &command(self.index))
    }

    fn fill(&mut self) {
        let level = self.store.newest_level();
        self.apply(|_| Command::OpenSession.to_bytes());
        self.apply(|_| Command::Raise { level }.to_bytes());

        for (key, found) in self.read.iter().filter_map(|(key, found)| Some((key, found.as_ref()?)))
        {
            let life = match found.expiry {
                Expiry::In(left_ms) => Life::For(left_ms.max(1)),
                Expiry::Never | Expiry::Lease(_) => Life::UntilDeleted,
            };
            let op = Op::Transact(Transaction {
                then: vec![put(key, &found.value, life)],
                ..Transaction::default()
            });
            self.apply(|seq| {
                Command::Execute { session: 1, seq, lowest_unanswered: seq, op }.to_bytes()
            });
        }
    }

    fn call(&mut self, call: &Call<Bytes>) -> Result<Value, Interrupted> {
        let spec = table::spec(&call.words[0])
            .filter(|_| call.database == 0)
            .ok_or(Interrupted::NeedsUpgrade)?;
        let keys: Vec<Bytes> = spec.keys(&call.words).cloned().collect();
        let is_served = matches!(spec.group, "string" | "bitmap" | "generic") && !keys.is_empty();
        if spec.group != "scripting"
            && (!is_served || matches!(spec.name, "move" | "sort" | "sort_ro"))
        {
            return Err(Interrupted::NeedsUpgrade);
        }

        if keys.iter().any(|key| !self.read.contains_key(key)) {
            return Err(Interrupted::Missing(keys));
        }

        match spec.name {
            // This cluster version has no function libraries.
            "flushlibraries" => return Ok(Value::OK),
            "listlibraries" => return Ok(Value::Array(Vec::new())),
            _ if spec.is(table::SINCE_V6) => return Err(Interrupted::NeedsUpgrade),
            _ => {}
        }
        if spec.group == "scripting" {
            return self.scripting(spec.name, &call.words).unwrap_or_else(Ok);
        }

        let body = new_request(vec![Job::of(Mode::Pipeline, [call.clone()])]).encode();
        let reply =
            self.apply(|seq| SessionSeq { session: 1, seq, lowest_unanswered: seq }.command(&body));
        // `COPY` can name another database.
        let has_other_database = self.store.gauges().iter().any(|(name, _)| name.starts_with("db"));
        let reply = response::decode(&reply).and_then(|mut results| results.pop()?.replies.pop());
        reply.filter(|_| !has_other_database).ok_or(Interrupted::NeedsUpgrade)
    }

    fn scripting(
        &mut self,
        command: &str,
        words: &[Bytes],
    ) -> Result<Result<Value, Interrupted>, Value> {
        let time = self.time.as_mut().ok_or(Value::error(SCRIPTS_OFF));
        let name = match command {
            "hasscripts" => {
                let is_cached = |name: &Bytes| Value::flag(self.scripts.get(name).is_some());
                return Ok(Ok(Value::Array(words[1..].iter().map(is_cached).collect())));
            }
            "flushscripts" => {
                self.scripts.0.lock().clear();
                return Ok(Ok(Value::OK));
            }
            "loadscript" => {
                return time
                    .and_then(|time| self.scripts.load(&words[1], time))
                    .map(|name| Ok(Value::text(name)));
            }
            "evalsha" | "evalsha_ro" => String::from_utf8_lossy(&words[1]).to_ascii_lowercase(),
            _ => self.scripts.load(&words[1], time?)?,
        };

        let words: Vec<&[u8]> = words[2..].iter().map(|word| &word[..]).collect();
        let input = keys_and_arguments(&words)?;
        let body = self.scripts.get(name.as_bytes()).ok_or(Value::error(NO_SCRIPT))?;
        let script = Script { name: &name, body: &body };
        let is_read_only = command.ends_with("_ro") || script.is_read_only();

        let mut database = 0;
        let mut interrupted = None;
        let unix_us = new_request(Vec::new()).unix_us;
        let mut time = self.time.take().ok_or(Value::error(SCRIPTS_OFF))?;
        let reply = time.run(script, input, &mut |words| {
            let reply = intercept(words, &mut database, unix_us, is_read_only).map_or_else(
                || {
                    self.call(&Call {
                        database,
                        words: words.iter().map(|word| Bytes::copy_from_slice(word)).collect(),
                    })
                },
                Ok,
            );
            reply.map_err(|why| interrupted = Some(why)).map_err(|()| String::new())
        });
        self.time = Some(time);
        Ok(reply.map_err(|why| interrupted.unwrap_or(Interrupted::Limit(why))))
    }

    /// The steps that make the cluster's keys like those here. `filled` is the index after `fill`.
    fn changes(&self, filled: Revision) -> Vec<Step> {
        let change = |(key, old): (&Bytes, &Option<Versioned>)| {
            let query =
                Query::Transact(Transaction { then: vec![get(key)], ..Transaction::default() });
            let Some(new) =
                found(transacted(self.store.query(0, &query.to_bytes()))?.outcomes.pop()?)
            else {
                return old.as_ref().map(|_| delete(key));
            };

            let life = match new.expiry {
                now if old
                    .as_ref()
                    .is_some_and(|old| old.expiry.left_ms().max(1) == now.left_ms()) =>
                {
                    Life::AsBefore
                }
                Expiry::In(left_ms) => Life::For(left_ms),
                _ => Life::UntilDeleted,
            };

            if new.modified > filled {
                Some(put(key, &new.value, life))
            } else {
                (life != Life::AsBefore).then(|| expire(key, life))
            }
        };
        self.read.iter().filter_map(change).collect()
    }
}

fn found(outcome: Outcome) -> Option<Versioned> {
    match outcome {
        Outcome::Found(found) => found,
        _ => None,
    }
}

/// A transaction, or the first command of a pipeline, in progress.
struct Attempt {
    router: Arc<Router>,
    task: Task,
    keys: BTreeSet<Bytes>,
    began: Instant,
}

pub fn run(router: &Arc<Router>, task: Task, replies: &mut Replies) {
    let mut attempt =
        Attempt { router: router.clone(), task, keys: BTreeSet::new(), began: Instant::now() };
    let keys = |call: &Call<Bytes>| {
        table::spec(&call.words[0]).map(|spec| spec.keys(&call.words).cloned().collect::<Vec<_>>())
    };
    attempt.keys = attempt.calls().filter_map(keys).flatten().collect();
    let is_first_database = attempt.watched().iter().all(|watched| watched.database == 0);

    // A failed condition would use up the number of a `ONCE` write.
    if attempt.task.once.is_some() || !is_first_database {
        return router.send_anyway(attempt.task);
    }
    attempt.read(replies);
}

impl Attempt {
    fn is_transaction(&self) -> bool {
        matches!(self.task.job.mode, Mode::Transaction(_))
    }

    fn calls(&self) -> impl Iterator<Item = &Call<Bytes>> {
        self.task.job.calls().take(if self.is_transaction() { usize::MAX } else { 1 })
    }

    fn watched(&self) -> &[Watched<Bytes>] {
        match &self.task.job.mode {
            Mode::Transaction(watched) => watched,
            _ => &[],
        }
    }

    fn finish(self, replies: Result<Vec<Value>, Value>, out: &mut Replies) {
        let end = match replies {
            _ if !self.is_transaction() => End::Stopped,
            Ok(_) => End::Committed,
            Err(_) => End::Aborted,
        };
        self.router.deliver(
            self.task,
            JobResult::of(0, replies.unwrap_or_else(|error| vec![error]), end),
            out,
        );
    }

    fn request(
        self,
        request: RequestKind,
        then: impl FnOnce(Self, crate::kv::Transacted, &mut Replies) + Send + 'static,
    ) {
        let forwarder = self.router.forwarder.clone();
        let principal = self.task.principal;
        forwarder.request(
            principal,
            Outgoing::Native(request),
            move |answer, replies| match answer.map(transacted) {
                Ok(Some(done)) => then(self, done, replies),
                Ok(None) => self.finish(Err(unexpected_reply("wrong reply type")), replies),
                Err(error) if error.refusal() == Some(Cause::WrongType) => {
                    self.router.refused(self.task, &error, replies)
                }
                Err(error) => self.finish(Err(cluster_error(&error)), replies),
            },
        );
    }

    fn read(self, replies: &mut Replies) {
        if self.began.elapsed() > REQUEST_TIMEOUT {
            return self.finish(
                Err(Value::error("TRYAGAIN other clients keep changing these keys")),
                replies,
            );
        }

        let read = Transaction {
            conditions: unchanged(self.watched()),
            then: self.keys.iter().map(get).collect(),
            ..Transaction::default()
        };
        self.request(RequestKind::Read(Query::Transact(read)), |attempt, done, replies| {
            if !done.held {
                return attempt.finish(Err(Value::NullArray), replies);
            }
            let read =
                attempt.keys.iter().cloned().zip(done.outcomes.into_iter().map(found)).collect();

            // Lua must not run on the event loop.
            let router = attempt.router.clone();
            let user = attempt.task.principal;
            let job = move |replies: &mut Replies| {
                let wake = attempt.router.context.wake.clone();
                attempt.execute(&read, done.revision, replies);
                wake();
            };
            turns::submit(&router.legacy.turns, user, Box::new(job));
        });
    }

    fn execute(
        mut self,
        read: &BTreeMap<Bytes, Option<Versioned>>,
        revision: Revision,
        out: &mut Replies,
    ) {
        let limit_ms = (self.router.context.look)().status.gauge(gauge::SCRIPT_TIME_LIMIT_MS);
        let time_limit = limit_ms.filter(|ms| *ms > 0).map(Duration::from_millis);
        let store = Kv::new(Limits::default());
        let scripts = &self.router.legacy.scripts;
        let mut sandbox =
            Sandbox { store, index: 0, read, scripts, time: time_limit.map(TimeBudget::new) };
        sandbox.fill();
        let filled = sandbox.index;

        let replies = self.calls().map(|call| sandbox.call(call)).collect();
        let then = sandbox.changes(filled);
        let replies = match replies {
            Ok(replies) if then.is_empty() => return self.finish(Ok(replies), out),
            Ok(replies) => replies,
            Err(Interrupted::Missing(keys)) => {
                self.keys.extend(keys);
                return self.read(out);
            }
            Err(Interrupted::NeedsUpgrade) => return self.router.send_anyway(self.task),
            Err(Interrupted::Limit(why)) => return self.finish(Err(Value::error(why)), out),
        };

        // Write the changes only if no key that was read or watched has changed.
        let read_keys = read.iter().map(|(key, found)| Watched {
            database: 0,
            key: key.clone(),
            revision,
            left_ms: found.as_ref().map(|found| found.expiry.left_ms()),
        });
        let conditions =
            unchanged(&read_keys.chain(self.watched().iter().cloned()).collect::<Vec<_>>());
        let write = Transaction { conditions, then, ..Transaction::default() };
        self.request(RequestKind::Write(Op::Transact(write)), |attempt, done, out| {
            if done.held { attempt.finish(Ok(replies), out) } else { attempt.read(out) }
        });
    }
}
