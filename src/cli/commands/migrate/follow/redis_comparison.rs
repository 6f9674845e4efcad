//! Compares a database of Redis with its copy, and gives the copy's keys their exact TTLs.
//!
//! No client writes any more, but keys and fields still expire at the source. So a key that seems
//! to differ is compared again, after the source's deletions are applied.

use std::io;

use bytes::Bytes;

use super::redis::{Following, Replica};
use super::redis_commands::Command;
use super::{Comparison, DIFFERENT, EXTRA, MISSING, Source};
use crate::cli::commands::migrate::rdb::unix_ms;
use crate::cli::commands::migrate::redis::{unexpected, unreadable};
use crate::cli::commands::migrate::redis_server::{Cursor, Server};
use crate::cli::error::Failure;
use crate::cli::loader::Key;
use crate::cli::resp::{Client, Reply};
use crate::client::{Error, Replies, transaction};
use crate::kv::MAX_STRING;
use crate::kv::collection::rows::RowType;
use crate::kv::redis::rdb::{self, Fingerprint, Payload, Visitor};
use crate::resp::Value;
use crate::resp::number::integer;

/// How often a key is compared before it counts as different.
const ATTEMPTS: usize = 3;
/// The commands in one request.
const BATCH: usize = 2000;

/// What is compared of a value at the source.
#[derive(Default)]
struct Summary {
    fingerprint: Fingerprint,
    /// A HyperLogLog caches its count, so equal ones can differ in their bytes.
    is_hyperloglog: bool,
    /// Each field with a TTL, and the Unix time at which it expires.
    field_ends: Vec<(Bytes, i64)>,
    /// -1 without a TTL.
    ttl_ms: i64,
    /// Why the value cannot be compared.
    problem: Option<String>,
}

impl Visitor for Summary {
    fn string(&mut self, bytes: Vec<u8>) -> Result<(), rdb::Error> {
        self.is_hyperloglog = bytes.starts_with(b"HYLL");
        self.fingerprint = Fingerprint::of_string([&bytes[..]].into_iter());
        Ok(())
    }

    fn row(&mut self, row_type: RowType, row: &[&[u8]]) -> Result<(), rdb::Error> {
        if let (RowType::Hash, [field, _, end]) = (row_type, row) {
            let end = integer(end).unwrap_or(i64::MAX);
            self.field_ends.push((Bytes::copy_from_slice(field), end));
        }
        self.fingerprint.add_row(row_type, row);
        Ok(())
    }

    fn omit(&mut self, _: &str) {}

    fn refuse(&mut self, why: String) {
        self.problem = Some(why);
    }
}

/// `None` for a key that is gone.
fn summarize(redis: &mut Client, keys: &[Bytes]) -> io::Result<Vec<Option<Summary>>> {
    for key in keys {
        redis.queue(&[b"PTTL", key]);
        redis.queue(&[b"DUMP", key]);
    }
    let summaries = keys.iter().map(|_| {
        let mut summary = Summary::default();
        let (ttl_ms, problem) = match (redis.read()?, redis.read()?) {
            (Reply::Integer(-2), _) | (_, Reply::Null) => return Ok(None),
            (Reply::Integer(ttl_ms), Reply::Text(bytes)) => {
                let decoded = Payload::open(&bytes).map(|it| it.decode(MAX_STRING, &mut summary));
                let unknown = || Err(rdb::Error::Unsupported("its format".into()));
                (
                    ttl_ms,
                    decoded
                        .unwrap_or_else(unknown)
                        .err()
                        .map(|it| it.to_string()),
                )
            }
            (Reply::Integer(ttl_ms), Reply::TooLong(len)) => {
                (ttl_ms, Some(format!("it has {len} bytes")))
            }
            (Reply::Integer(_), other) | (other, _) => return Err(unexpected(other)),
        };
        (summary.ttl_ms, summary.problem) = (ttl_ms, summary.problem.take().or(problem));
        Ok(Some(summary))
    });
    summaries.collect()
}

fn command(name: &'static str, key: &Bytes) -> Command {
    vec![name.into(), key.clone()]
}

impl Replica<'_> {
    /// Runs each list of commands as a transaction.
    fn run(&self, all: impl IntoIterator<Item = Vec<Command>>) -> Result<Vec<Replies>, Error> {
        let jobs = all.into_iter().map(|it| transaction(self.database, it));
        let (mut jobs, mut replies) = (jobs.peekable(), Vec::new());
        while jobs.peek().is_some() {
            replies.extend(self.clerk.redis(jobs.by_ref().take(BATCH).collect())?);
        }
        Ok(replies)
    }

    fn run_one(&self, command: Command) -> Result<Value, Error> {
        let replies = self.run([vec![command]])?.pop().unwrap_or(Ok(Vec::new()));
        Ok(replies?.pop().unwrap_or(Value::Null))
    }

    /// Returns the keys that differ, each with the way in which it does.
    fn compare(&mut self, keys: Vec<Bytes>) -> Result<Vec<(Bytes, String)>, Failure> {
        let summaries = self.ask(|redis| summarize(redis, &keys))?;
        let read = |key| vec![command("fingerprint", key), command("pttl", key)];
        let (copies, mut differing, mut ttls) =
            (self.run(keys.iter().map(read))?, Vec::new(), Vec::new());
        for ((key, summary), copy) in keys.into_iter().zip(summaries).zip(copies) {
            let Some(summary) = summary else {
                continue;
            };
            let how = match (&summary.problem, copy.as_deref()) {
                (_, Ok([Value::Null, _])) => Some(MISSING.into()),
                (Some(why), _) => Some(format!("cannot be compared: {why}")),
                (_, Err(error)) => Some(format!("cannot be compared: {error}")),
                (_, Ok([Value::Int(fingerprint), Value::Int(ttl_ms)])) => {
                    let is_equal = *fingerprint == summary.fingerprint.to_integer()
                        || summary.is_hyperloglog && self.has_same_count(&key)?;
                    let expires_alike = (*ttl_ms < 0) == (summary.ttl_ms < 0);
                    let how = if is_equal {
                        "has another TTL in raftkv"
                    } else {
                        DIFFERENT
                    };
                    (!is_equal || !expires_alike).then(|| how.into())
                }
                (_, Ok(_)) => Some(DIFFERENT.into()),
            };
            ttls.extend(exact_ttls(&key, summary));
            differing.extend(how.map(|how| (key, how)));
        }
        // A key of another type refuses its fields' TTLs, and is reported already.
        self.run(ttls.into_iter().map(|command| vec![command]))?;
        Ok(differing)
    }

    fn has_same_count(&mut self, key: &Bytes) -> Result<bool, Failure> {
        let count = self.ask(|redis| redis.call(&[b"PFCOUNT", key]))?;
        let copy = self.run_one(command("pfcount", key)).ok();
        Ok(matches!(count, Reply::Integer(count) if copy == Some(Value::Int(count))))
    }

    /// A page of the copy's keys, and the next cursor.
    fn scan_copy(&self, cursor: Bytes) -> Result<(Bytes, Vec<Bytes>), Error> {
        let words = vec!["scan".into(), cursor, "count".into(), "1000".into()];
        let page = self.run_one(words)?;
        let word = |value: &Value| match value {
            Value::Bulk(bytes) => Some(bytes.clone()),
            _ => None,
        };
        let page = match &page {
            Value::Array(page) if let [cursor, Value::Array(keys)] = &page[..] => {
                word(cursor).zip(keys.iter().map(word).collect())
            }
            _ => None,
        };
        page.ok_or_else(|| Error::BadAnswer("the reply to SCAN is malformed".into()))
    }
}

fn exact_ttls(key: &Bytes, summary: Summary) -> impl Iterator<Item = Command> + use<> {
    let (key, now_ms, number) = (key.clone(), unix_ms(), |it: i64| {
        Bytes::from(it.max(1).to_string())
    });
    let own =
        (summary.ttl_ms >= 0).then(|| vec!["pexpire".into(), key.clone(), number(summary.ttl_ms)]);
    let fields = summary.field_ends.into_iter().map(move |(field, end)| {
        let left = number(end - now_ms);
        vec![
            "hpexpire".into(),
            key.clone(),
            left,
            "fields".into(),
            "1".into(),
            field,
        ]
    });
    fields.chain(own)
}

pub(super) fn run(source: &mut Following, comparison: &mut Comparison) -> Result<(), Failure> {
    let (database, writes) = (source.0.database, source.progress().writes);
    let url = source.0.url;
    let failed = |error: io::Error| unreadable(url, &error);
    let mut server = Server::open(url, super::MAX_OUTAGE).map_err(failed)?;
    let mut cursor = Cursor::default();
    while let Some(keys) = server.scan(&mut cursor, b"*").map_err(failed)? {
        comparison.count(keys.len());
        let mut differing = source.0.compare(keys)?;
        for _ in 1..ATTEMPTS {
            // Under writes, a key would differ again and again.
            if !differing.is_empty() && source.progress().writes == writes {
                source.catch_up()?;
                differing = source
                    .0
                    .compare(differing.into_iter().map(|it| it.0).collect())?;
            }
        }
        for (name, how) in differing {
            comparison.differs(&Key { database, name }, &how);
        }
    }
    find_extra_keys(source, comparison)
}

fn find_extra_keys(source: &mut Following, comparison: &mut Comparison) -> Result<(), Failure> {
    source.catch_up()?;
    let size = source.0.ask(|redis| redis.call(&[b"DBSIZE"]))?;
    let own = source.0.run_one(vec!["dbsize".into()])?;
    if comparison.differing == 0 && matches!(size, Reply::Integer(size) if own == Value::Int(size))
    {
        return Ok(());
    }
    let (mut cursor, database) = (Bytes::from("0"), source.0.database);
    loop {
        let mut keys;
        (cursor, keys) = source.0.scan_copy(cursor)?;
        let found = source.0.ask(|redis| {
            keys.iter().for_each(|key| redis.queue(&[b"EXISTS", key]));
            keys.iter()
                .map(|_| redis.read())
                .collect::<io::Result<Vec<_>>>()
        });
        let mut found = found?.into_iter();
        keys.retain(|_| !matches!(found.next(), Some(Reply::Integer(1))));
        if !keys.is_empty() {
            source.catch_up()?;
        }
        let remain = source
            .0
            .run(keys.iter().map(|key| vec![command("exists", key)]))?;
        for (name, replies) in keys.into_iter().zip(remain) {
            if replies? != [Value::Int(0)] {
                comparison.differs(&Key { database, name }, EXTRA);
            }
        }
        if cursor == "0" {
            return Ok(());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ttls(summary: Summary) -> Vec<i64> {
        let commands = exact_ttls(&"k".into(), summary);
        commands.map(|words| integer(&words[2]).unwrap()).collect()
    }

    #[test]
    fn a_key_in_its_last_millisecond_loses_its_grace_too() {
        for (ttl_ms, expected) in [(-1, &[][..]), (0, &[1]), (2, &[2])] {
            assert_eq!(
                ttls(Summary {
                    ttl_ms,
                    ..Summary::default()
                }),
                expected
            );
        }
    }

    #[test]
    fn each_field_with_a_ttl_gets_the_time_until_its_end() {
        let mut summary = Summary {
            ttl_ms: -1,
            ..Summary::default()
        };
        let end = unix_ms() + 600_000;
        summary.row(RowType::Hash, &[b"stays", b"v"]).unwrap();
        for end in [1, end] {
            summary
                .row(RowType::Hash, &[b"f", b"v", end.to_string().as_bytes()])
                .unwrap();
        }
        let ttls = ttls(summary);
        let expected = end - unix_ms()..=600_000;
        assert!(
            matches!(ttls[..], [1, left] if expected.contains(&left)),
            "{ttls:?}"
        );
    }
}
