//! The TTLs of a hash's fields, from cluster version 6.
//!
//! Deadlines are in cluster time. As with keys, a field has expired once its deadline is *less*
//! than the time, and stays stored until a logged command removes it. A mass expiry takes many
//! commands, so readers use a [view](Collection::at_time) that hides the expired fields.

use super::Collection;
use super::packed::{Entry, Packed};
use crate::kv::policy::budget::{self, Exceeded};

/// The longest TTL, and the latest Unix time, that a field can have. Redis has the same limit.
pub(in crate::kv) const MAX_FIELD_TTL_MS: u64 = (1 << 46) - 1;

/// The bytes of a deadline, which is big-endian so that it sorts.
const END: usize = 8;
/// What a hash with TTLs counts against the quota besides its entries: it is never stored inline.
const OVERHEAD: usize = 320;

/// Never empty: a hash without TTLs has none.
#[derive(Clone, Debug, Default)]
pub(in crate::kv) struct FieldTtls {
    /// The deadline of each field, by name.
    pub by_name: Packed,
    /// The deadline followed by the name, in ascending order.
    pub by_end: Packed,
    /// The time of a view. A stored hash has none.
    now_ms: Option<u64>,
}

fn end_key(end: u64, name: &[u8]) -> Vec<u8> {
    [&end.to_be_bytes()[..], name].concat()
}

fn end_in(bytes: &[u8]) -> Option<u64> {
    bytes.first_chunk().copied().map(u64::from_be_bytes)
}

impl FieldTtls {
    pub fn of(by_name: Packed, by_end: Packed) -> Self {
        Self { by_name, by_end, now_ms: None }
    }

    pub(super) fn size(&self) -> usize {
        OVERHEAD + Collection::size_of(self.by_name.bytes() + self.by_end.bytes())
    }

    fn count_expired(&self, now_ms: u64) -> usize {
        self.by_end.count_below(&now_ms.to_be_bytes())
    }
}

impl Collection {
    /// A view of the hash for reading, without the fields that have expired at `now_ms`.
    pub fn at_time(mut self, now_ms: u64) -> Self {
        if let Some(ttls) = &mut self.ttls {
            ttls.now_ms = Some(now_ms);
        }
        self
    }

    pub fn has_field_ttls(&self) -> bool {
        self.ttls.is_some()
    }

    /// The earliest deadline of a field.
    pub fn first_field_end(&self) -> Option<u64> {
        end_in(self.ttls.as_ref()?.by_end.whole_range(0..1).next()?.0)
    }

    /// The deadline of a field, even if it has passed.
    pub fn field_end(&self, name: &[u8]) -> Option<u64> {
        end_in(self.ttls.as_ref()?.by_name.value_of(name)?)
    }

    pub fn is_field_expired(&self, name: &[u8], now_ms: u64) -> bool {
        self.field_end(name).is_some_and(|end| end < now_ms)
    }

    /// Whether this is a hash whose fields have all expired.
    pub fn has_expired(&self, now_ms: u64) -> bool {
        let stored = self.items.len() + self.index.len();
        self.ttls.as_ref().is_some_and(|ttls| ttls.count_expired(now_ms) == stored)
    }

    pub fn count_expired(&self, now_ms: u64) -> usize {
        self.ttls.as_ref().map_or(0, |ttls| ttls.count_expired(now_ms))
    }

    /// The name of the field that has expired first.
    pub fn first_expired(&self, now_ms: u64) -> Option<&[u8]> {
        let (key, _) = self.ttls.as_ref()?.by_end.get(0)?;
        (end_in(key)? < now_ms).then(|| &key[END..])
    }

    /// Sets the deadline of a field, which must exist.
    pub fn set_field_end(&mut self, name: &[u8], end: u64) {
        self.persist_field(name);
        let ttls = self.ttls.get_or_insert_default();
        ttls.by_name.put(name, &end.to_be_bytes());
        ttls.by_end.put(&end_key(end, name), b"");
        self.is_changed = true;
    }

    /// Removes the TTL of a field. Returns whether it had one.
    pub fn persist_field(&mut self, name: &[u8]) -> bool {
        let Some((end, ttls)) = self.field_end(name).zip(self.ttls.as_mut()) else {
            return false;
        };

        ttls.by_name.remove(name);
        ttls.by_end.remove(&end_key(end, name));
        self.ttls.take_if(|ttls| ttls.by_name.is_empty());
        self.is_changed = true;
        true
    }

    /// The time of a [view](Self::at_time) of a hash with field TTLs.
    pub(in crate::kv) fn view_ms(&self) -> Option<u64> {
        self.ttls.as_ref()?.now_ms
    }

    /// The TTL of a field in a view, in milliseconds. At least 1, because 0 would be no valid TTL.
    pub(super) fn field_ttl(&self, name: &[u8]) -> Option<u64> {
        let now_ms = self.view_ms()?;
        Some(self.field_end(name)?.saturating_sub(now_ms).max(1))
    }

    #[inline]
    pub(super) fn is_hidden(&self, name: &[u8]) -> bool {
        self.view_ms().is_some_and(|now_ms| self.is_field_expired(name, now_ms))
    }

    #[inline]
    pub(super) fn count_hidden(&self) -> usize {
        let view = self.ttls.as_ref().zip(self.view_ms());
        view.map_or(0, |(ttls, now_ms)| ttls.count_expired(now_ms))
    }

    /// The fields with these ranks among those that are not hidden.
    pub(in crate::kv) fn nth_fields(
        &self,
        ranks: Vec<usize>,
    ) -> Result<impl Iterator<Item = Entry<'_>>, Exceeded> {
        // For each hidden field in order, how many visible ones come before it.
        let mut gaps = Vec::new();
        if let Some(ttls) = &self.ttls {
            let hidden = ttls.by_end.range(0..self.count_hidden());
            gaps = budget::collect::<_, 8>(hidden.map(|(key, _)| self.rank_of(&key[END..])))?;
            budget::sort(gaps.len(), 0)?;
            gaps.sort_unstable();
            for (hidden_before, rank) in gaps.iter_mut().enumerate() {
                *rank -= hidden_before;
            }
        }

        let stored_rank = move |rank| rank + gaps.partition_point(|gap| *gap <= rank);
        let ranks = ranks.into_iter().map(stored_rank);
        Ok(ranks.filter_map(|rank| self.nth_field(rank)))
    }

    /// Checks the TTLs of a hash from a snapshot, whose fields are valid.
    pub(super) fn has_valid_ttls(&self, ttls: &FieldTtls) -> bool {
        let is_listed = |(name, end): Entry| {
            end.len() == END
                && self.field(name).is_some()
                && ttls.by_end.value_of(&[end, name].concat()) == Some(b"")
        };
        !ttls.by_name.is_empty()
            && ttls.by_name.len() == ttls.by_end.len()
            && ttls.by_name.iter().all(is_listed)
    }
}
