//! What commands make of hash fields that have expired but are not removed yet. The rules are those
//! of [keys](Overdue).

use super::context::{Context, Outcome, Overdue, Stop};
use crate::kv::collection::Collection;
use crate::kv::data::value::Value;
use crate::kv::store::Store;

impl Context<'_> {
    pub fn has_overdue_fields(&self, value: &Value) -> bool {
        self.is_overdue(value.first_field_end())
    }

    fn is_overdue(&self, end: Option<u64>) -> bool {
        end.is_some_and(|end| end < self.ttl_time())
    }

    /// Hides the expired fields of a hash. A query stops instead, if it would notice them: `names`
    /// are the fields that it looks at, or `None` for all.
    #[inline]
    pub fn visible(&self, hash: Collection, names: Option<&[&[u8]]>) -> Outcome<Collection> {
        if !self.is_overdue(hash.first_field_end()) {
            return Ok(hash);
        }
        let is_expired = |name: &&[u8]| hash.is_field_expired(name, self.ttl_time());
        if self.overdue == Overdue::Stops && names.is_none_or(|all| all.iter().any(is_expired)) {
            return Err(Stop::NeedsLog);
        }
        Ok(hash.at_time(self.ttl_time()))
    }

    /// Removes those of the named fields that have expired, so that a write does not build on them.
    pub fn expire_fields<'a>(&mut self, key: &[u8], names: impl Iterator<Item = &'a [u8]>) {
        // The key is looked up only if any field is overdue, which is rare.
        let has_due_hash = |keys: &&Store| keys.due_hash(self.at).is_some();
        let value = self.keys().filter(has_due_hash).and_then(|keys| keys.value(key));
        if value.is_some_and(|value| self.has_overdue_fields(value)) {
            let at = self.at;
            self.keys_mut().expire_named(at, key, names);
        }
    }
}
