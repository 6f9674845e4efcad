//! Keys that hold a [`Collection`], and what native requests make of them.
//!
//! Released clients know only strings. To them such a key exists, has a version and a TTL, can be
//! deleted or overwritten, and is empty in scans and watches. Reading or extending its value is
//! refused. The same holds for a [long](Value::marked_long) string.

use std::ops::Deref;

use super::{Store, charge_change};
use crate::kv::api::command::{OpOf, Reply};
use crate::kv::api::transaction::{StepOf, TestOf, TransactionOf};
use crate::kv::collection::{Collection, Kind};
use crate::kv::data::value::Value;
use crate::kv::history::Now;
use crate::kv::history::feed::Effect;
use crate::kv::policy::budget;
use crate::kv::refusals::WRONG_TYPE;
use crate::machine::At;

impl Store {
    pub fn value(&self, key: &[u8]) -> Option<&Value> {
        budget::search(self.len(), key.len());
        self.map.get(key)
    }

    /// Calls `change` with a key's collection, which is empty if the key is missing. A collection
    /// that ends up empty is deleted. `None` if the key has another type.
    pub fn update<T>(
        &mut self,
        at: At,
        key: &[u8],
        kind: Kind,
        event: &'static str,
        change: impl FnOnce(&mut Collection) -> T,
    ) -> Option<T> {
        let len = self.len();
        let mut result = None;
        let mut is_emptied = false;
        let make = |mut old: Option<&mut Value>, stamp| {
            let mut collection = match &mut old {
                // Taken out of the value, its nodes are unshared and are changed in place.
                Some(old) => (old.kind() == Some(kind)).then(|| old.take_collection())??,
                None => Collection::new(kind),
            };
            result = Some(change(&mut collection));

            if let Some(old) = old.as_mut().filter(|_| !collection.is_changed) {
                old.restore_collection(collection);
                return None;
            }
            is_emptied = !collection.exists();
            (!is_emptied).then(|| {
                // Charges are frozen, so a change still pays for a second search.
                charge_change(len, key);
                (Value::replacing(old, collection, stamp), None)
            })
        };
        self.with_event(event, |keys| keys.edit(at, key, None, make));

        if is_emptied && self.value(key).is_some() {
            self.notify(at, key, Effect::Changed(kind, 0, event.as_bytes()));
            self.remove(at, key, Now::Deleted);
        }
        result
    }

    /// The refusal of a native operation that needs a string and names a collection.
    pub(super) fn refuse_collection(&self, op: &OpOf<&[u8]>, now_ms: u64) -> Option<Reply> {
        match op {
            OpOf::Get { key } | OpOf::Append { key, .. } | OpOf::Cas { key, .. } => {
                self.refuse_key(key, now_ms)
            }
            OpOf::Transact(transaction) => self.refuse_transaction(transaction, now_ms),
            OpOf::Put { .. } | OpOf::Delete { .. } | OpOf::ChangeUsers(_) => None,
        }
    }

    /// Judges both branches by the state before the transaction. No step can create a collection,
    /// because copying and renaming one are refused too.
    pub fn refuse_transaction<B: Deref<Target = [u8]>>(
        &self,
        transaction: &TransactionOf<B>,
        settled_ms: u64,
    ) -> Option<Reply> {
        if self.totals.redis_only == 0 {
            return None;
        }

        let compared = transaction.conditions.iter();
        let compared = compared
            .filter(|condition| matches!(condition.test, TestOf::Value(_)))
            .map(|condition| &condition.key);
        let read = transaction.all_steps().filter_map(|step| match step {
            StepOf::Get { key }
            | StepOf::Append { key, .. }
            | StepOf::Add { key, .. }
            | StepOf::Overwrite { key, .. }
            | StepOf::AddDecimal { key, .. }
            | StepOf::Copy { from: key, .. }
            | StepOf::Rename { from: key, .. } => Some(key),
            _ => None,
        });
        compared.chain(read).find_map(|key| self.refuse_key(key, settled_ms))
    }

    pub(super) fn refuse_key(&self, key: &[u8], settled_ms: u64) -> Option<Reply> {
        let value = (self.totals.redis_only > 0).then(|| self.value(key))??;
        if self.hides(value, settled_ms) {
            return None;
        }
        let Some(kind) = value.kind() else {
            return value.is_redis_only().then(|| {
                Reply::Refused(format!(
                    "{WRONG_TYPE}: \"{}\" holds a string of {} bytes, which exceeds \
                     max_value_bytes; use a Redis client",
                    crate::resp::shown(key).escape_ascii(),
                    value.len()
                ))
            });
        };
        Some(Reply::Refused(format!(
            "{WRONG_TYPE}: \"{}\" holds a Redis {}, not a string; use a Redis client or kvcli show",
            crate::resp::shown(key).escape_ascii(),
            kind.name()
        )))
    }
}
