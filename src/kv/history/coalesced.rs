//! The changes of a heavy command, reduced to one per key while the command runs.
//!
//! Keeping every change until the command ends would keep every intermediate value in memory.

use super::{Event, Now};
use crate::kv::data::key::Key;
use crate::kv::data::rope::CHUNK;
use crate::kv::data::stamp::Revision;
use crate::kv::data::tree::Tree;
use crate::kv::data::value::Value;
use crate::kv::policy::budget;

/// The bytes charged for each changed key, in addition to the key and its copied value. They cover
/// the tree entry and the later history record, so that many small keys cannot exceed the budget.
const OVERHEAD: usize = 256;

/// The net change of each key that the command has written. A clone takes O(1).
#[derive(Clone, Debug, Default)]
pub(super) struct Coalesced(Tree<Key, Change>);

#[derive(Clone, Debug)]
struct Change {
    /// The position of the key's first change. Events are emitted in this order.
    order: usize,
    /// The value before the first change.
    previous: Option<Value>,
    /// The value after the last change.
    value: Option<Value>,
    has_expired: bool,
}

/// The bytes that the history copies to record `value`. The history shares large values instead.
fn copied_len(value: Option<&Value>) -> usize {
    value
        .map(Value::len)
        .filter(|len| *len < CHUNK)
        .unwrap_or(0)
}

impl Coalesced {
    /// Records a change. `value` is `None` for a removal.
    pub fn add(
        &mut self,
        key: Key,
        previous: Option<Value>,
        value: Option<Value>,
        has_expired: bool,
    ) {
        budget::search(self.0.len(), key.len());
        let value_len = copied_len(value.as_ref());
        if let Some(change) = self.0.get_mut(&key) {
            budget::retain(value_len.saturating_sub(copied_len(change.value.as_ref())));
            (change.value, change.has_expired) = (value, has_expired);
            return;
        }
        // The block's copy of the previous value takes the place of the original.
        budget::work(copied_len(previous.as_ref()));
        budget::retain(OVERHEAD + 2 * key.len() + value_len);
        let change = Change {
            order: self.0.len(),
            previous,
            value,
            has_expired,
        };
        self.0.insert(key, change);
    }

    /// Calls `push` with one event for each key, in the order of their first changes. Each value is
    /// released right after its event.
    pub fn drain(self, revision: Revision, mut push: impl FnMut(Event)) {
        let mut changes = Vec::with_capacity(self.0.len());
        // A key that was missing, and is missing again, has not changed.
        let changed = (self.0.iter()).filter(|(_, it)| it.previous.is_some() || it.value.is_some());
        changes.extend(changed.map(|(key, change)| (key.clone(), change.clone())));
        drop(self);
        changes.sort_unstable_by_key(|(_, change)| change.order);
        for (key, change) in changes {
            let now = match &change.value {
                Some(value) => Now::Value(value.by_ref()),
                None if change.has_expired => Now::Expired,
                None => Now::Deleted,
            };
            let previous = change.previous.as_ref().map(Value::by_ref);
            push(Event::new(revision, &key, now, previous));
        }
    }
}
