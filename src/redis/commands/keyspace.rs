//! Whole-keyspace commands: `KEYS`, `RANDOMKEY`, `DBSIZE` and `FLUSHDB`.

use std::hash::{BuildHasher, RandomState};

use bytes::Bytes;

use super::keys::next_keys;
use crate::client::{Error, RequestKind};
use crate::kv::{Outcome, Query, Reply, Seek, Step};
use crate::redis::errors::{SYNTAX, cluster_error, step_failure, unexpected_reply};
use crate::redis::exec::batch::{PagedScan, ScanOperation};
use crate::redis::exec::plan::{Operation, Plan, Round};
use crate::redis::glob::Pattern;
use crate::redis::resp::value::{Strings, Value};

/// How many keys one step reads.
pub const PAGE: u32 = 10_000;

/// Byte limit on a `KEYS` reply.
const MAX_ANSWER: usize = 64 << 20;

/// `KEYS pattern`
pub fn find(args: &[Bytes]) -> Plan {
    let pattern = match Pattern::new(&args[1]) {
        Ok(pattern) => pattern,
        Err(error) => return error.into(),
    };
    let (start, end) = pattern.range();
    ScanOperation::plan(Find {
        pattern,
        start,
        end,
        found: Strings::default(),
        bytes: 0,
    })
}

struct Find {
    pattern: Pattern,
    start: Bytes,
    end: Option<Bytes>,
    found: Strings,
    /// The reply size so far.
    bytes: usize,
}

impl PagedScan for Find {
    fn step(&self) -> Step {
        next_keys(&self.start, &self.end, PAGE)
    }

    fn on_page(&mut self, outcome: Outcome) -> Option<Value> {
        let (records, next) = match page(outcome) {
            Ok(page) => page,
            Err(error) => return Some(error),
        };
        for key in records.into_iter().filter(|key| self.pattern.matches(key)) {
            self.bytes += key.len() + 8;
            self.found.push(&key);
        }
        if self.bytes > MAX_ANSWER {
            return Some(Value::error("ERR too many keys for one reply: use SCAN"));
        }
        match next {
            Some(next) => {
                self.start = next;
                None
            }
            None => Some(Value::Strings(std::mem::take(&mut self.found))),
        }
    }
}

/// `RANDOMKEY`
pub fn random(_: &[Bytes]) -> Plan {
    Plan::Operation(Box::new(RandomRank { fallback: None }))
}

/// Picks the key at a random rank.
struct RandomRank {
    /// Takes over if the leader cannot read by rank.
    fallback: Option<ScanOperation<Random>>,
}

impl Operation for RandomRank {
    fn next(&mut self, answer: Option<Result<Reply, Error>>) -> Round {
        if let Some(scan) = &mut self.fallback {
            return scan.next(answer);
        }
        let reply = match answer {
            None => {
                return Round::Seek(Seek {
                    start: Bytes::new(),
                    end: None,
                    skip: random_number(),
                    wraps: true,
                    limit: 1,
                });
            }
            Some(Err(Error::No { .. })) => {
                let scan = ScanOperation(Random::default());
                return self.fallback.insert(scan).next(None);
            }
            Some(Ok(Reply::Page(mut page))) => page
                .items
                .pop()
                .map_or(Value::Null, |item| Value::Bulk(item.key)),
            Some(Ok(_)) => unexpected_reply("expected a page"),
            Some(Err(error)) => cluster_error(&error),
        };
        Round::Reply(vec![reply])
    }
}

/// The standard library has no random numbers, but random hashes.
fn random_number() -> u64 {
    RandomState::new().hash_one(0)
}

/// Picks a key uniformly by reservoir sampling.
#[derive(Default)]
struct Random {
    start: Bytes,
    seen: u64,
    chosen: Option<Bytes>,
}

impl PagedScan for Random {
    fn step(&self) -> Step {
        next_keys(&self.start, &None, PAGE)
    }

    fn on_page(&mut self, outcome: Outcome) -> Option<Value> {
        let (keys, next) = match page(outcome) {
            Ok(page) => page,
            Err(error) => return Some(error),
        };
        self.seen += keys.len() as u64;
        let drawn = random_number() % self.seen.max(1);
        if let Some(key) = keys.get(drawn as usize) {
            self.chosen = Some(key.clone());
        }
        match next {
            Some(next) => {
                self.start = next;
                None
            }
            None => Some(self.chosen.take().map_or(Value::Null, Value::Bulk)),
        }
    }
}

/// The keys of a page, and where the next one begins.
pub fn page(outcome: Outcome) -> Result<(Vec<Bytes>, Option<Bytes>), Value> {
    match outcome {
        Outcome::Records { records, next } => {
            let keys = records.into_iter().map(|(key, _)| key);
            Ok((keys.collect(), next))
        }
        Outcome::Failed(failure) => Err(step_failure(&failure)),
        _ => Err(unexpected_reply("expected a range result")),
    }
}

/// `FLUSHDB [ASYNC | SYNC]`
pub fn flush(args: &[Bytes]) -> Plan {
    let is_known =
        |arg: &Bytes| arg.eq_ignore_ascii_case(b"ASYNC") || arg.eq_ignore_ascii_case(b"SYNC");
    match &args[1..] {
        [] => ScanOperation::plan(Flush),
        [arg] if is_known(arg) => ScanOperation::plan(Flush),
        _ => Value::error(SYNTAX).into(),
    }
}

/// `DBSIZE`
pub fn size(_: &[Bytes]) -> Plan {
    Plan::Operation(Box::new(Size))
}

struct Size;

impl Operation for Size {
    fn next(&mut self, answer: Option<Result<Reply, Error>>) -> Round {
        Round::Reply(vec![match answer {
            None => return Round::Request(RequestKind::Read(Query::Size)),
            Some(Ok(Reply::Size { keys, .. })) => Value::Int(keys as i64),
            Some(Ok(_)) => unexpected_reply("expected a size"),
            Some(Err(error)) => cluster_error(&error),
        }])
    }
}

struct Flush;

impl PagedScan for Flush {
    fn step(&self) -> Step {
        Step::DeleteRange {
            start: Bytes::new(),
            end: None,
        }
    }

    fn on_page(&mut self, outcome: Outcome) -> Option<Value> {
        match outcome {
            Outcome::DeletedRange { more: true, .. } => None,
            Outcome::DeletedRange { more: false, .. } => Some(Value::OK),
            Outcome::Failed(failure) => Some(step_failure(&failure)),
            _ => Some(unexpected_reply("expected a delete result")),
        }
    }
}
