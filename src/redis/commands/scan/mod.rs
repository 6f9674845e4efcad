//! `SCAN`.
//!
//! A Redis cursor is a number, but a position in the store is a key. The cursor is therefore a hash
//! of the next key, with the key's approximate rank in its upper bits. The issuing node caches that
//! key. On a cache miss, any node looks for it around that rank, and then from the start.
//!
//! The rank is only a hint: it counts the keys that the scan has passed, and writes shift the true
//! one. If the key was deleted, the scan restarts; on a hash collision it resumes at the first
//! match. Keys may thus repeat, but none present throughout is missed, unless a later key has the
//! same 43-bit hash and the search does not pass the cursor's own key first.

use std::collections::{HashMap, VecDeque};
use std::ops::Range;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::keys::next_keys;
use super::keyspace::{PAGE, page};
use crate::client::Error;
use crate::kv::{Digest, Outcome, Page, Reply, Seek, Step};
use crate::redis::errors::{SYNTAX, cluster_error, unexpected_reply};
use crate::redis::exec::batch::{PagedScan, ScanOperation};
use crate::redis::exec::plan::{Operation, Plan, Round, TxnFragment};
use crate::redis::glob::Pattern;
use crate::redis::resp::parser::integer_arg;
use crate::redis::resp::value::Value;
use crate::users::Principal;

/// Limits of the cursor cache: key bytes and entries.
const MAX_CURSORS: (usize, usize) = (4 << 20, 16 << 10);

/// Cursor width. Some clients store the cursor in a double.
const BITS: u32 = 53;
/// How many of these bits are the key's hash. The others are its rank, divided by [`BUCKET`].
const HASH_BITS: u32 = 43;
const BUCKET: u64 = 1024;
/// A cursor holds the rank modulo this. Trying each multiple is cheap, and spares bits of the hash.
const PERIOD: u64 = BUCKET << (BITS - HASH_BITS);
/// How far on either side of the cursor's bucket each pass looks for the key.
const MARGINS: [u64; 2] = [512, 32 << 10];

/// Where a scan continues.
#[derive(Clone, Debug, PartialEq)]
struct Place {
    key: Bytes,
    /// About how many keys of the scanned range precede it.
    rank: u64,
}

/// Recently issued cursors and their keys.
#[derive(Default)]
pub struct Cursors {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Keyed by principal too, because other users may not be allowed to see the key.
    keys: HashMap<(Principal, u64), Place>,
    /// Eviction order, oldest first.
    order: VecDeque<(Principal, u64)>,
    bytes: usize,
}

/// The lower bits of a cursor that resumes at `key`. Cursors of 0.2.0 have the same ones.
fn hash_of(key: &[u8]) -> u64 {
    let mut digest = Digest::new();
    digest.bytes(key);
    let hash = digest.finish();
    // 0 is where a scan begins and ends.
    ((hash ^ (hash >> BITS)) % (1 << HASH_BITS)).max(1)
}

fn cursor_at(place: &Place) -> u64 {
    (place.rank % PERIOD / BUCKET) << HASH_BITS | hash_of(&place.key)
}

impl Cursors {
    fn issue(&self, principal: Principal, place: Place) -> u64 {
        let mut state = self.state.lock();
        let state = &mut *state;
        let cursor = cursor_at(&place);
        let added = place.key.len();
        match state.keys.insert((principal, cursor), place) {
            Some(former) => state.bytes -= former.key.len(),
            None => state.order.push_back((principal, cursor)),
        }
        state.bytes += added;
        while state.bytes > MAX_CURSORS.0 || state.order.len() > MAX_CURSORS.1 {
            let oldest = state.order.pop_front();
            let forgotten = oldest.and_then(|oldest| state.keys.remove(&oldest));
            state.bytes -= forgotten.map_or(0, |place| place.key.len());
        }
        cursor
    }

    fn place(&self, principal: Principal, cursor: u64) -> Option<Place> {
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
    let mut scan = Scan {
        cursors: cursors.clone(),
        principal,
        pattern,
        count,
        is_string,
        end,
        start: Place {
            key: first,
            rank: 0,
        },
    };
    if cursor != 0 {
        match cursors.place(principal, cursor) {
            Some(place) if place.key >= scan.start.key => scan.start = place,
            Some(_) => {}
            None => return Plan::Operation(Box::new(Locate::new(cursor, scan))),
        }
    }
    TxnFragment::new(vec![scan.step()], move |done| scan.to_reply(done.next()?)).into()
}

/// One page of a scan.
struct Scan {
    cursors: Arc<Cursors>,
    principal: Principal,
    pattern: Pattern,
    count: u32,
    is_string: bool,
    start: Place,
    end: Option<Bytes>,
}

impl Scan {
    fn step(&self) -> Step {
        next_keys(&self.start.key, &self.end, self.count)
    }

    /// The next cursor and the matching keys.
    fn to_reply(&self, outcome: Outcome) -> Result<Value, Value> {
        let (keys, next) = page(outcome)?;
        let rank = self.start.rank + keys.len() as u64;
        let keys = keys.into_iter();
        let found = keys.filter(|key| self.is_string && self.pattern.matches(key));
        let next = next.map(|key| Place { key, rank });
        let cursor = next.map_or(0, |next| self.cursors.issue(self.principal, next));
        Ok(Value::Array(vec![
            Value::text(cursor.to_string()),
            Value::Array(found.map(Value::Bulk).collect()),
        ]))
    }
}

/// Looks for the key of an uncached cursor in windows around its rank, then hands over to `search`.
struct Locate {
    /// The first rank of the cursor's bucket, modulo [`PERIOD`].
    bucket: u64,
    /// The margins of this pass and the later ones. Empty once `search` has taken over.
    margins: &'static [u64],
    /// The multiple of [`PERIOD`] that is being tried.
    base: u64,
    /// The next rank to read, if the window takes several pages.
    resume: u64,
    search: ScanOperation<Search>,
}

impl Locate {
    fn new(cursor: u64, scan: Scan) -> Self {
        Self {
            bucket: (cursor >> HASH_BITS) * BUCKET % PERIOD,
            margins: &MARGINS,
            base: 0,
            resume: 0,
            search: ScanOperation(Search {
                hash: Some(cursor % (1 << HASH_BITS)),
                first: scan.start.clone(),
                scan,
            }),
        }
    }

    /// The ranks of the current window that are still unread; `None` after the last pass.
    fn window(&self) -> Option<Range<u64>> {
        let (margin, bucket) = (*self.margins.first()?, self.base + self.bucket);
        Some(bucket.saturating_sub(margin).max(self.resume)..bucket + BUCKET + margin)
    }

    fn on_page(&mut self, window: Range<u64>, page: Page) {
        self.resume = window.start + page.items.len() as u64;
        let keys = page.items.into_iter().map(|item| item.key);
        if self.search.0.find(window.start, keys) {
            self.margins = &[];
        } else if page.next.is_none() {
            (self.margins, self.base, self.resume) = (&self.margins[1..], 0, 0);
        } else if self.resume >= window.end {
            self.base += PERIOD;
        }
    }
}

impl Operation for Locate {
    fn next(&mut self, answer: Option<Result<Reply, Error>>) -> Round {
        let Some(window) = self.window() else {
            return self.search.next(answer);
        };
        match answer {
            None => {}
            Some(Ok(Reply::Page(page))) => self.on_page(window, page),
            Some(Err(Error::No { .. })) => self.margins = &[],
            Some(Ok(_)) => return Round::Reply(vec![unexpected_reply("expected a page")]),
            Some(Err(error)) => return Round::Reply(vec![cluster_error(&error)]),
        }
        let Some(window) = self.window() else {
            return self.search.next(None);
        };
        Round::Seek(Seek {
            start: self.search.0.first.key.clone(),
            end: self.search.0.scan.end.clone(),
            skip: window.start,
            wraps: false,
            limit: (window.end - window.start).min(PAGE.into()) as u32,
        })
    }
}

/// Searches for the key of an uncached cursor from the start, then resumes the scan there.
struct Search {
    /// `None` once the position is found.
    hash: Option<u64>,
    first: Place,
    scan: Scan,
}

impl Search {
    /// Moves the scan to the cursor's key, if it is among these, which begin at `rank`.
    fn find(&mut self, rank: u64, keys: impl IntoIterator<Item = Bytes>) -> bool {
        let mut ranked = (rank..).zip(keys);
        let Some((rank, key)) = ranked.find(|(_, key)| Some(hash_of(key)) == self.hash) else {
            return false;
        };
        (self.scan.start, self.hash) = (Place { key, rank }, None);
        true
    }
}

impl PagedScan for Search {
    fn step(&self) -> Step {
        match self.hash {
            Some(_) => next_keys(&self.scan.start.key, &self.scan.end, PAGE),
            None => self.scan.step(),
        }
    }

    fn on_page(&mut self, outcome: Outcome) -> Option<Value> {
        if self.hash.is_none() {
            return Some(self.scan.to_reply(outcome).unwrap_or_else(|error| error));
        }
        let (keys, next) = match page(outcome) {
            Ok(page) => page,
            Err(error) => return Some(error),
        };
        let rank = self.scan.start.rank + keys.len() as u64;
        if !self.find(self.scan.start.rank, keys) {
            match next {
                Some(key) => self.scan.start = Place { key, rank },
                None => (self.scan.start, self.hash) = (self.first.clone(), None),
            }
        }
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
mod tests;
