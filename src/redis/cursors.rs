//! The cache of `SCAN` cursors.

use std::collections::{HashMap, VecDeque};

use bytes::Bytes;
use parking_lot::Mutex;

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
    keys: HashMap<Issued, Bytes>,
    /// Eviction order, oldest first.
    order: VecDeque<Issued>,
    bytes: usize,
}

impl Cursors {
    pub fn remember(&self, cursor: Issued, key: &[u8]) {
        let state = &mut *self.0.lock();
        state.bytes += key.len();
        match state.keys.insert(cursor.clone(), Bytes::copy_from_slice(key)) {
            Some(former) => state.bytes -= former.len(),
            None => state.order.push_back(cursor),
        }

        while state.bytes > MAX_KEY_BYTES || state.order.len() > MAX_CURSORS {
            let forgotten = state.order.pop_front().and_then(|oldest| state.keys.remove(&oldest));
            state.bytes -= forgotten.map_or(0, |key| key.len());
        }
    }

    /// Empty if the cursor is unknown.
    pub fn key(&self, cursor: &Issued) -> Bytes {
        self.0.lock().keys.get(cursor).cloned().unwrap_or_default()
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
        cursors.remember(of(1, 0), b"a");
        assert_eq!(cursors.key(&of(1, 0)), "a");
        assert_eq!(cursors.key(&of(2, 0)), "");
        for cursor in (1..70).flat_map(|cursor| [cursor, cursor]) {
            cursors.remember(of(1, cursor), &[0; 64 << 10]);
        }
        assert_eq!(cursors.key(&of(1, 0)), "");
        let state = cursors.0.lock();
        assert_eq!((state.bytes, state.keys.len(), state.order.len()), (MAX_KEY_BYTES, 64, 64));
    }
}
