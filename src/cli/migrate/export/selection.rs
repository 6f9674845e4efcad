//! Reads a few keys of any type and database in one read-only transaction.
//!
//! A transaction has to name its keys, so they are listed first. The transaction lists them again,
//! and its result counts only if the two lists are equal.

use bytes::Bytes;

use super::super::pattern;
use super::Page;
use crate::cli::loader::deadline::parse_time;
use crate::client::{Clerk, Error, Preview};
use crate::kv::collection::Collection;
use crate::kv::collection::rows::{Parsed, RowType};
use crate::kv::redis::rdb::{self, Payload, Visitor};
use crate::kv::redis::request::{Call, DATABASES, Job, Mode};
use crate::kv::{Content, Record};
use crate::resp::Value;

/// The most keys, and the most bytes of their values. Writes wait while the leader reads them.
const MAX_KEYS: usize = 1000;
const MAX_BYTES: u64 = 8 << 20;
/// How often keys may be created or deleted between the two lists, before a snapshot is used.
const ATTEMPTS: usize = 8;

fn call(database: u8, words: &[&[u8]]) -> Call {
    Call { database, words: words.iter().map(|word| Bytes::copy_from_slice(word)).collect() }
}

/// The keys with the prefix; `None` if they have to come from a snapshot.
pub fn read(clerk: &Clerk, prefix: &[u8]) -> Result<Option<Page>, Error> {
    let (pattern, count) = (pattern(prefix), MAX_KEYS.to_string());
    let scan = [b"scan", &b"0"[..], b"count", count.as_bytes(), b"match", &pattern];
    let scans = || (0..DATABASES).map(|database| call(database, &scan));
    let run = |calls: Vec<_>| {
        let job = Job::of(Mode::Transaction(Vec::new()), calls);
        let (replies, revision) = clerk.redis_with_revisions(vec![job])?.remove(0);
        // The store refuses a reply that is too large.
        Ok::<_, Error>(replies.ok().map(|replies| (replies, revision)))
    };

    for _ in 0..ATTEMPTS {
        let Some((pages, _)) = run(scans().collect())? else { break };
        let Some(keys) = keys_of(&pages).filter(|keys| keys.len() <= MAX_KEYS) else { break };

        let sizes = keys.iter().map(|(database, key)| call(*database, &[b"memory", b"usage", key]));
        let Some((sizes, _)) = run(sizes.collect())? else { break };
        let size = |size: &Value| if let Value::Int(bytes) = size { *bytes as u64 } else { 0 };
        if sizes.iter().map(size).sum::<u64>() > MAX_BYTES {
            break;
        }

        let reads = keys.iter().flat_map(|(database, key)| {
            [call(*database, &[b"preview", key, b"0"]), call(*database, &[b"dump", key])]
        });
        let calls = scans().chain([call(0, &[b"clock"])]).chain(reads);
        let Some((replies, revision)) = run(calls.collect())? else { break };
        if let Some([clock, reads @ ..]) = replies.strip_prefix(&pages[..]) {
            let Some(time_ms) = parse_time(clock) else { break };
            let records = keys.into_iter().zip(reads.as_chunks().0);
            let records = records.map(|(key, replies)| record(key, replies, time_ms.cast_signed()));
            return Ok(records.collect::<Option<_>>().map(|records| Page { records, revision }));
        }
    }
    Ok(None)
}

/// The keys in the page of each database; `None` unless each is the last page.
fn keys_of(pages: &[Value]) -> Option<Vec<(u8, Bytes)>> {
    let mut keys = Vec::new();
    for (database, page) in (0..).zip(pages) {
        let Value::Array(page) = page else { return None };
        let [cursor, Value::Array(found)] = &page[..] else { return None };
        if *cursor != Value::text("0") {
            return None;
        }
        for key in found {
            let Value::Bulk(key) = key else { return None };
            keys.push((database, key.clone()));
        }
    }
    Some(keys)
}

fn record(
    (database, key): (u8, Bytes),
    [preview, dump]: &[Value; 2],
    now_ms: i64,
) -> Option<Record> {
    let expiry = Preview::from_value(preview).ok()??.expiry;
    let Value::Bulk(payload) = dump else { return None };
    let mut decoder = Decoder { now_ms, content: None };
    Payload::visit(payload, &mut decoder).ok()?;
    let content = match decoder.content? {
        Content::Collection(collection) => Content::Collection(collection.at_time(0)),
        string => string,
    };
    Some(Record { database, key, content, expiry })
}

/// Builds the value of a payload. The TTLs of its fields count from the time 0.
struct Decoder {
    now_ms: i64,
    content: Option<Content>,
}

impl Visitor for Decoder {
    fn string(&mut self, bytes: Vec<u8>) -> Result<(), rdb::Error> {
        self.content = Some(Content::String(bytes.into()));
        Ok(())
    }

    fn row(&mut self, row_type: RowType, row: &[&[u8]]) -> Result<(), rdb::Error> {
        let new = || Content::Collection(Collection::new(row_type.kind()));
        let Content::Collection(collection) = self.content.get_or_insert_with(new) else {
            return Err(rdb::Error::Stopped);
        };

        let mut parsed = row_type.parse(row).or(Err(rdb::Error::Stopped))?;
        match &mut parsed {
            Parsed::ExpiringField(_, _, ms) => *ms = ms.saturating_add_signed(-self.now_ms).max(1),
            // A payload lacks the time at which a consumer was last active.
            Parsed::Consumer(..) => return Err(rdb::Error::Stopped),
            _ => {}
        }
        collection.add_row(parsed, 0, false).or(Err(rdb::Error::Stopped))
    }

    // The store's own payloads have nothing that it cannot hold.
    fn omit(&mut self, _: &str) {}

    fn refuse(&mut self, _: String) {}
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::loader::tests::{run, store};

    fn selected(clerk: &Clerk) -> Option<usize> {
        read(clerk, b"k").unwrap().map(|page| page.records.len())
    }

    #[test]
    fn up_to_1000_keys_of_all_databases_together_need_no_snapshot() {
        let clerk = store("MSET a v z v");
        assert_eq!(selected(&clerk), Some(0));
        let pairs = String::from_iter((0..1000).map(|number| format!(" k{number} v")));
        run(&clerk, &format!("MSET{pairs}"));
        assert_eq!(selected(&clerk), Some(1000));
        run(&clerk, "SET k v");
        assert_eq!(selected(&clerk), None);
        run(&clerk, "MOVE k 15");
        assert_eq!(selected(&clerk), None);
        run(&clerk, "DEL k0");
        assert_eq!(selected(&clerk), Some(1000));
    }

    #[test]
    fn values_of_over_8_mib_together_need_a_snapshot() {
        let clerk = store("");
        // A key takes a little more than its value.
        let half = 4 << 20;
        run(&clerk, &format!("SETRANGE k1 {half} v; SETRANGE k2 {} v", half - (128 << 10)));
        assert_eq!(selected(&clerk), Some(2));
        run(&clerk, &format!("SETRANGE k2 {half} v"));
        assert_eq!(selected(&clerk), None);
    }
}
