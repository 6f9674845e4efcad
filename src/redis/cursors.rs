//! The cache of `SCAN` cursors.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::kv::redis::MAX_SCAN_COUNT;
use crate::users::Principal;

/// How many cursors are cached.
const MAX_CURSORS: usize = 16 << 10;
/// The total length of their keys.
const MAX_KEY_BYTES: usize = 4 << 20;

/// A cursor, with who got it for which database. Other users may not be allowed to see its key.
type Issued = (Principal, u8, Bytes);

/// The keys of recently issued cursors. With its key, a scan needs no search, and goes on even if
/// that key was deleted.
#[derive(Default)]
pub struct Cursors(Mutex<State>);

#[derive(Default)]
struct State {
    keys: HashMap<Issued, (Bytes, Progress)>,
    /// Eviction order, oldest first.
    order: VecDeque<Issued>,
    bytes: usize,
}

/// How far a scan has come. Keys are visited in order, so a scan would never end if new ones were
/// added behind it faster than it reads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Progress {
    /// How many more keys it may visit before its pages grow.
    allowance: u64,
    last_count: u64,
}

impl Progress {
    pub fn of_new_scan(database_size: u64) -> Self {
        Self { allowance: 2 * database_size + 1, last_count: 0 }
    }

    /// The `COUNT` of the next page, for which the client has `asked`.
    pub fn next_count(self, asked: u64) -> u64 {
        if self.allowance > 0 { asked } else { asked.max(2 * self.last_count) }
    }

    pub fn after_page(self, count: u64) -> Self {
        let last_count = count.min(MAX_SCAN_COUNT as u64);
        Self { allowance: self.allowance.saturating_sub(last_count), last_count }
    }
}

impl Cursors {
    pub fn remember(&self, cursor: Issued, key: &[u8], progress: Progress) {
        let state = &mut *self.0.lock();
        state.bytes += key.len();
        match state.keys.insert(cursor.clone(), (Bytes::copy_from_slice(key), progress)) {
            Some((former, _)) => state.bytes -= former.len(),
            None => state.order.push_back(cursor),
        }

        while state.bytes > MAX_KEY_BYTES || state.order.len() > MAX_CURSORS {
            let forgotten = state.order.pop_front().and_then(|oldest| state.keys.remove(&oldest));
            state.bytes -= forgotten.map_or(0, |(key, _)| key.len());
        }
    }

    pub fn find(&self, cursor: &Issued) -> Option<(Bytes, Progress)> {
        self.0.lock().keys.get(cursor).cloned()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cursor_resolves_to_its_key_for_its_user_until_it_is_evicted() {
        let (cursors, of) = (Cursors::default(), |user, cursor: u8| {
            (Principal::NodeFor(user), 0, Bytes::from(vec![cursor]))
        });
        let progress = Progress::of_new_scan(5);
        cursors.remember(of(1, 0), b"a", progress);
        assert_eq!(cursors.find(&of(1, 0)), Some(("a".into(), progress)));
        assert_eq!(cursors.find(&of(2, 0)), None);
        for cursor in (1..70).flat_map(|cursor| [cursor, cursor]) {
            cursors.remember(of(1, cursor), &[0; 64 << 10], progress);
        }
        assert_eq!(cursors.find(&of(1, 0)), None);
        let state = cursors.0.lock();
        assert_eq!((state.bytes, state.keys.len(), state.order.len()), (MAX_KEY_BYTES, 64, 64));
    }

    #[test]
    fn the_pages_of_a_scan_double_once_it_has_visited_more_than_twice_the_keys_of_its_start() {
        for (visited, count) in [(19, 5), (20, 5), (21, 10), (22, 10)] {
            let progress = Progress::of_new_scan(10).after_page(visited - 5).after_page(5);
            assert_eq!(progress.next_count(5), count, "after {visited} keys");
            assert_eq!(progress.next_count(11), 11, "a page is smaller than the client has asked");
        }
    }

    #[test]
    fn a_count_above_the_largest_page_counts_as_that_page() {
        let most = MAX_SCAN_COUNT as u64;
        for (count, next) in [(most - 1, 2 * most - 2), (most, 2 * most), (u64::MAX, 2 * most)] {
            assert_eq!(Progress::of_new_scan(0).after_page(count).next_count(1), next);
            assert_eq!(Progress::of_new_scan(most).after_page(count).next_count(1), 1);
        }
    }
}
