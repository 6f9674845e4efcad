//! `SCAN`.
//!
//! A Redis cursor is a number, but a position in the store is a key. The cursor is therefore a hash
//! of the next key. The issuing node caches that key; on a cache miss, any node finds it by
//! scanning from the start.
//!
//! If the key was deleted, the scan restarts; on a hash collision it resumes at the first match.
//! Both keep the `SCAN` guarantee: keys may repeat, but none present throughout is missed.

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::keys::next_keys;
use super::keyspace::{PAGE, page};
use crate::kv::{Digest, Outcome, Step};
use crate::redis::errors::SYNTAX;
use crate::redis::exec::batch::{PagedScan, ScanOperation};
use crate::redis::exec::plan::{Plan, TxnFragment};
use crate::redis::glob::Pattern;
use crate::redis::resp::parser::integer_arg;
use crate::redis::resp::value::Value;
use crate::users::Principal;

/// Limits of the cursor cache: key bytes and entries.
const MAX_CURSORS: (usize, usize) = (4 << 20, 16 << 10);

/// Cursor width. Some clients store the cursor in a double.
const BITS: u32 = 53;

/// Recently issued cursors and their keys.
#[derive(Default)]
pub struct Cursors {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Keyed by principal too, because other users may not be allowed to see the key.
    keys: HashMap<(Principal, u64), Bytes>,
    /// Eviction order, oldest first.
    order: VecDeque<(Principal, u64)>,
    bytes: usize,
}

/// The cursor that resumes at `key`.
fn cursor_at(key: &[u8]) -> u64 {
    let mut digest = Digest::new();
    digest.bytes(key);
    let hash = digest.finish();
    // 0 is where a scan begins and ends.
    ((hash ^ (hash >> BITS)) & ((1 << BITS) - 1)).max(1)
}

impl Cursors {
    fn issue(&self, principal: Principal, key: Bytes) -> u64 {
        let mut state = self.state.lock();
        let state = &mut *state;
        let cursor = cursor_at(&key);
        let added = key.len();
        match state.keys.insert((principal, cursor), key) {
            Some(former) => state.bytes -= former.len(),
            None => state.order.push_back((principal, cursor)),
        }
        state.bytes += added;
        while state.bytes > MAX_CURSORS.0 || state.order.len() > MAX_CURSORS.1 {
            let oldest = state.order.pop_front();
            let forgotten = oldest.and_then(|oldest| state.keys.remove(&oldest));
            state.bytes -= forgotten.map_or(0, |key| key.len());
        }
        cursor
    }

    fn key(&self, principal: Principal, cursor: u64) -> Option<Bytes> {
        self.state.lock().keys.get(&(principal, cursor)).cloned()
    }
}

/// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`
pub fn scan(cursors: &Arc<Cursors>, principal: Principal, args: &[Bytes]) -> Plan {
    let text = std::str::from_utf8(&args[1]);
    let Some(cursor) = text.ok().and_then(|text| text.parse::<u64>().ok()) else {
        return Value::error("ERR invalid cursor").into();
    };
    let (pattern, count, is_string) = match options(&args[2..]) {
        Ok(options) => options,
        Err(error) => return error.into(),
    };
    let (first, end) = pattern.range();
    let known = match cursor {
        0 => Some(first.clone()),
        cursor => cursors
            .key(principal, cursor)
            .map(|key| key.max(first.clone())),
    };
    let scan = Scan {
        cursors: cursors.clone(),
        principal,
        pattern,
        count,
        is_string,
        end,
        start: known.clone().unwrap_or(first.clone()),
    };
    match known {
        Some(_) => {
            let steps = vec![scan.step()];
            TxnFragment::new(steps, move |done| scan.to_reply(done.next()?)).into()
        }
        None => ScanOperation::plan(Search {
            cursor: Some(cursor),
            first,
            scan,
        }),
    }
}

/// One page of a scan.
struct Scan {
    cursors: Arc<Cursors>,
    principal: Principal,
    pattern: Pattern,
    count: u32,
    is_string: bool,
    start: Bytes,
    end: Option<Bytes>,
}

impl Scan {
    fn step(&self) -> Step {
        next_keys(&self.start, &self.end, self.count)
    }

    /// The next cursor and the matching keys.
    fn to_reply(&self, outcome: Outcome) -> Result<Value, Value> {
        let (keys, next) = page(outcome)?;
        let keys = keys.into_iter();
        let found = keys.filter(|key| self.is_string && self.pattern.matches(key));
        let cursor = next.map_or(0, |next| self.cursors.issue(self.principal, next));
        Ok(Value::Array(vec![
            Value::text(cursor.to_string()),
            Value::Array(found.map(Value::Bulk).collect()),
        ]))
    }
}

/// Searches for the key of an uncached cursor, then resumes the scan there.
struct Search {
    /// `None` once the position is found.
    cursor: Option<u64>,
    first: Bytes,
    scan: Scan,
}

impl PagedScan for Search {
    fn step(&self) -> Step {
        match self.cursor {
            Some(_) => next_keys(&self.scan.start, &self.scan.end, PAGE),
            None => self.scan.step(),
        }
    }

    fn on_page(&mut self, outcome: Outcome) -> Option<Value> {
        let Some(cursor) = self.cursor else {
            return Some(self.scan.to_reply(outcome).unwrap_or_else(|error| error));
        };
        let (keys, next) = match page(outcome) {
            Ok(page) => page,
            Err(error) => return Some(error),
        };
        let found = keys.into_iter().find(|key| cursor_at(key) == cursor);
        if found.is_some() || next.is_none() {
            self.cursor = None;
        }
        self.scan.start = found.or(next).unwrap_or_else(|| self.first.clone());
        None
    }
}

/// Parses `MATCH`, `COUNT`, and whether `TYPE` admits strings.
fn options(args: &[Bytes]) -> Result<(Pattern, u32, bool), Value> {
    let (mut pattern, mut count, mut is_string) = (Bytes::from_static(b"*"), 10, true);
    let (pairs, rest) = args.as_chunks::<2>();
    for [option, value] in pairs {
        match &option.to_ascii_uppercase()[..] {
            b"MATCH" => pattern = value.clone(),
            b"COUNT" => match integer_arg(value)? {
                ..1 => return Err(Value::error(SYNTAX)),
                request => count = u32::try_from(request).unwrap_or(PAGE).min(PAGE),
            },
            b"TYPE" => is_string = value.eq_ignore_ascii_case(b"string"),
            _ => return Err(Value::error(SYNTAX)),
        }
    }
    match rest {
        [] => Ok((Pattern::new(&pattern)?, count, is_string)),
        _ => Err(Value::error(SYNTAX)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ANN: Principal = Principal::NodeFor(1);

    #[test]
    fn a_cursor_leads_to_its_key_until_it_is_forgotten() {
        let cursors = Cursors::default();
        let first = cursors.issue(ANN, "a".into());
        let second = cursors.issue(ANN, "b".into());
        assert_eq!(first, cursor_at(b"a"), "as at every node");
        assert!(first != second && first > 0 && first < 1 << BITS);
        assert_eq!(cursors.key(ANN, first).as_deref(), Some(&b"a"[..]));
        assert_eq!(
            cursors.key(Principal::NodeFor(2), first),
            None,
            "it is hers"
        );
        assert_eq!(cursors.key(ANN, second).as_deref(), Some(&b"b"[..]));
        assert_eq!(cursors.key(ANN, 0), None);
        for number in 0..70 {
            let mut key = vec![b'k'; 64 << 10];
            key[0] = number;
            cursors.issue(ANN, key.clone().into());
            cursors.issue(ANN, key.into());
        }
        assert_eq!(cursors.key(ANN, first), None);
        let state = cursors.state.lock();
        let bytes: usize = state.keys.values().map(Bytes::len).sum();
        assert_eq!((state.bytes, state.order.len()), (bytes, state.keys.len()));
        assert!(bytes <= MAX_CURSORS.0 && bytes > MAX_CURSORS.0 / 2);
    }
}
