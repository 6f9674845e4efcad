//! The map of keys and values, in the order of the keys, and the operations on it.
//!
//! From cluster version 2 it also keeps key metadata, expiry and history ([`Details`]). All writes
//! go through [`Store::set`] or [`Store::remove`], which keep these consistent with the map.

use bytes::Bytes;

use super::history::{History, Now, Unshared, unshared_by_append, unshared_by_overwrite};
use crate::kv::api::command::{OpOf, Reply};
use crate::kv::api::numbers::{LeaseId, Revision};
use crate::kv::api::transaction::{Failure, max_lease_keys};
use crate::kv::data::digest::Digest;
use crate::kv::data::key::MapKey;
use crate::kv::data::stamp::{Stamp, Until};
use crate::kv::data::tree::{Journaled, Tree};
use crate::kv::data::value::Value;
use crate::kv::history::feed::{Cause, Effect, Notice};
use crate::kv::policy::budget;
use crate::kv::policy::limits::Limits;
use crate::kv::store::expiry::{Deadlines, Due};
use crate::machine::At;
use crate::users::UserId;

mod allowance;
mod collections;
mod deadline;
pub(super) mod defragment;
mod deletions;
mod derived;
pub(super) mod expiry;
mod field_expiry;
mod growth;
mod overdue;
mod reading;
pub(super) mod savepoint;
mod steps;
mod totals;

#[cfg(feature = "cli")]
pub(crate) use deletions::{DeletedKeys, Deletion};
pub(crate) use deletions::{Recorded, key_hash};
pub(super) use growth::{FEW_STEPS, STEP_GROWTH, most_growth};
pub(super) use overdue::ReadTime;
pub(super) use totals::Totals;

/// How many keys one command expires, so that mass expiry cannot stall the node. The keys of a
/// lease always go together. Changing this needs a new cluster version.
pub(super) const EXPIRED_AT_ONCE: usize = 1024;

/// The work of changing a key, besides finding it.
const CHANGE_WORK: usize = 1000;

/// The capacity that the buffer of notices keeps between commands.
const NOTICE_BUFFER: usize = 4096;

pub(super) type Map = Tree<MapKey, Value>;

/// The keys and values of the store. The map is persistent: a clone takes O(1) and shares its nodes
/// with the original until one of the two changes them. This makes a snapshot cheap.
#[derive(Clone, Default)]
pub(super) struct Store {
    map: Journaled<MapKey, Value>,
    totals: Totals,
    /// Versions, expiry and history of the keys. `None` at cluster version 1, at which the store
    /// has only keys and values.
    details: Option<Details>,
    /// The cluster version, from 7 on. It selects the charges against the quota.
    pub version: u32,
    /// The Redis database. Only 0 is visible to native clients, so only 0 keeps a history.
    database: u8,
    /// The encoded [`Notice`]s of the current command, until its caller takes them.
    pub notices: Vec<u8>,
    /// See [`with_event`](Self::with_event).
    event: &'static str,
    /// The range deletions and creations since a replay has last taken them; `None` at a node.
    pub recorded: Option<Vec<Recorded>>,
}

/// The state that cluster version 2 adds.
#[derive(Clone)]
pub(super) struct Details {
    /// The revision of the last fork, or else of the raise to cluster version 2. Older keys count
    /// as created and modified by it, so neither command has to rewrite them.
    pub since: Revision,
    /// As `since`, without the forks from cluster version 7. Stamps keep their earlier revisions
    /// across those, which clients see only in the order of sorted keys.
    pub ordered_since: Revision,
    pub deadlines: Deadlines,
    pub history: History,
}

/// Charges the [budget] for changing a key in a map of `len` keys, and in the index of deadlines.
fn charge_change(len: usize, key: &[u8]) {
    budget::search(len, 2 * key.len());
    budget::work(CHANGE_WORK);
}

impl Details {
    pub fn new(since: Revision) -> Self {
        Self {
            since,
            ordered_since: since,
            deadlines: Deadlines::default(),
            history: History::after(since),
        }
    }

    /// The stamp of a key with this value.
    pub fn stamp(&self, value: &Value) -> Stamp {
        Stamp::visible(value.stamp(), self.since)
    }

    /// The stamp that is stored with a value, as every replica has it.
    pub fn stored_stamp(&self, value: &Value) -> Stamp {
        Stamp::visible(value.stamp(), self.ordered_since)
    }

    /// The stamp from which a key's next one follows. A key with a lease shows its stored `created`
    /// after the next fork, so that must not be below the one that clients have seen.
    fn former_stamp(&self, value: &Value, until: Option<Until>) -> Stamp {
        let mut stamp = self.stored_stamp(value);
        if matches!(until, Some(Until::Lease(_))) {
            stamp.created = self.stamp(value).created;
            stamp.modified = stamp.modified.max(stamp.created);
        }
        stamp
    }

    /// Refuses a lease from before the last fork. The discarded history may have ended it, and
    /// given its locks to others.
    pub fn check_current(&self, lease: LeaseId) -> Result<(), Failure> {
        if self.deadlines.lease(lease).map_or(lease, |record| record.granted) < self.since {
            return Err(Failure::NoLease(lease));
        }
        Ok(())
    }

    pub fn max_lease_keys(&self) -> usize {
        max_lease_keys(self.history.retention.is_some())
    }

    /// Checks that a key can get this lease.
    pub fn check_room(&self, lease: LeaseId, key: &[u8]) -> Result<(), Failure> {
        self.deadlines.check_room(lease, key, self.max_lease_keys())
    }

    /// The stamp of a key that is unchanged since the raise to cluster version 2.
    pub fn first_stamp(&self) -> Stamp {
        Stamp::next(None, self.ordered_since, Until::Deleted)
    }
}

impl Store {
    /// How many keys the store has.
    pub fn len(&self) -> usize {
        self.map.len()
    }

    /// How many bytes all keys and values have together.
    pub fn bytes(&self) -> u64 {
        self.totals.bytes
    }

    /// The state that cluster version 2 adds to the store; `None` at cluster version 1.
    pub fn details(&self) -> Option<&Details> {
        self.details.as_ref()
    }

    /// The index of TTLs and leases; `None` at cluster version 1.
    pub fn deadlines(&self) -> Option<&Deadlines> {
        Some(&self.details()?.deadlines)
    }

    pub fn lease(&self, id: LeaseId) -> Option<&expiry::Lease> {
        self.deadlines()?.lease(id)
    }

    /// Enables cluster version 2. Idempotent.
    pub fn raise(&mut self, at: At) {
        self.details.get_or_insert_with(|| Details::new(at.index));
    }

    /// Starts a new history at the revision `at.index`.
    pub fn fork(&mut self, at: At) {
        let details = self.details_mut();
        details.since = at.index;
        if details.history.retention.is_none() {
            details.ordered_since = at.index;
        }
        details.history.fork(at);
        // The old cluster may have renewed any lease just now, and its holder relies on that.
        details.deadlines.renew_all(at.time_ms);
    }

    /// Empties the store without visiting its keys, and returns it as it was. Its leases stay. Its
    /// history ends, because that would otherwise lack the deletions.
    pub fn take_keys(&mut self, at: At) -> Self {
        let details = self.details().map(|details| Details {
            deadlines: details.deadlines.without_keys(),
            history: details.history.restarted(at),
            ..*details
        });
        let empty = Self {
            details,
            version: self.version,
            database: self.database,
            notices: std::mem::take(&mut self.notices),
            recorded: self.recorded.clone(),
            ..Self::default()
        };
        std::mem::replace(self, empty)
    }

    /// Makes this user the owner of a lease, if the lease exists.
    pub fn set_lease_owner(&mut self, id: LeaseId, owner: UserId) {
        if let Some(details) = &mut self.details {
            details.deadlines.set_owner(id, owner);
        }
    }

    /// Executes an operation. Its keys and values are slices of `source`, the command's bytes, so
    /// that a large value can be kept without a copy.
    pub fn execute(&mut self, at: At, source: &Bytes, op: OpOf<&[u8]>, limits: &Limits) -> Reply {
        self.expire_hidden(at, &op);
        if let Some(refusal) = self.refuse_collection(&op, at.time_ms) {
            return refusal;
        }

        let reply = match op {
            OpOf::Get { key } => Reply::Value(self.get(key)),
            OpOf::Put { key, value } => {
                self.put(at, source, key, value, Some(Until::Deleted));
                Reply::Done
            }
            OpOf::Append { key, value } => match self.append(at, source, key, value, limits) {
                Ok(len) => Reply::Appended(len as u64),
                Err(reason) => Reply::Refused(reason),
            },
            OpOf::Delete { key } => Reply::Deleted(self.remove(at, key, Now::Deleted)),
            OpOf::Cas { key, expected, value } => {
                Reply::Swapped(self.cas(at, source, key, expected, value))
            }
            OpOf::Transact(transaction) => self.transact(at, source, transaction, limits),
            OpOf::ChangeUsers(_) => unreachable!("the store does not have the users"),
        };
        self.trim(limits);
        reply
    }

    /// Deletes a bounded number of expired keys, then leases: the order below cluster version 4.
    pub fn expire_keys_first(&mut self, at: At, limits: &Limits) {
        self.expire(at, EXPIRED_AT_ONCE, Deadlines::due_key_first, limits);
    }

    /// Deletes the `count` expired keys and leases that have the earliest deadlines, and as many
    /// expired hash fields.
    pub fn expire_earliest(&mut self, at: At, count: usize, limits: &Limits) {
        self.without_credit(|store| store.expire_fields(at, count));
        self.expire(at, count, Deadlines::due, limits);
    }

    /// As [`expire_earliest`](Self::expire_earliest), but leaves the leases.
    pub fn expire_keys(&mut self, at: At, count: usize, limits: &Limits) {
        self.without_credit(|store| store.expire_fields(at, count));
        self.expire(at, count, Deadlines::due_key, limits);
    }

    /// Ends expired leases until `count` keys are deleted. An empty lease counts as one key.
    pub fn expire_leases(&mut self, at: At, count: usize, limits: &Limits) {
        self.expire(at, count, Deadlines::due_lease, limits);
    }

    fn expire(
        &mut self,
        at: At,
        mut left: usize,
        next: fn(&Deadlines, u64) -> Option<Due>,
        limits: &Limits,
    ) {
        while left > 0
            && let Some(due) = self.deadlines().and_then(|deadlines| next(deadlines, at.time_ms))
        {
            let removed = match due {
                Due::Key(key) => usize::from(self.remove(at, &key, Now::Expired)),
                Due::Lease(id) => self.end_lease(at, id, Now::Expired).unwrap_or(0) as usize,
            };
            left = left.saturating_sub(removed.max(1));
        }
        self.trim(limits);
    }

    /// Sets [`History::adds_credit`], and returns its previous value.
    pub fn set_adds_credit(&mut self, adds_credit: bool) -> bool {
        let details = self.details.as_mut();
        details
            .is_some_and(|details| std::mem::replace(&mut details.history.adds_credit, adds_credit))
    }

    /// Makes changes that the client of the current command has not asked for.
    fn without_credit(&mut self, change: impl FnOnce(&mut Self)) {
        let before = self.set_adds_credit(false);
        change(self);
        self.set_adds_credit(before);
    }

    /// Drops the oldest changes if the history exceeds its limit.
    pub fn trim(&mut self, limits: &Limits) {
        if let Some(details) = &mut self.details {
            details.history.trim(limits.history_bytes);
        }
    }

    /// The value of a key; `None` if the key is missing.
    pub fn get(&self, key: &[u8]) -> Option<Bytes> {
        self.map.get(key).map(Value::to_bytes)
    }

    /// A key's expiry; `None` if it is missing, and at cluster version 1.
    pub fn until(&self, key: &[u8]) -> Option<Until> {
        let (value, details) = self.map.get(key).zip(self.details.as_ref())?;
        Some(details.stamp(value).until)
    }

    /// The reply to a query for a key; `None` if its value is longer than `room` bytes.
    pub fn get_within(&self, key: &[u8], settled_ms: u64, room: usize) -> Option<Reply> {
        self.refuse_key(key, settled_ms).or_else(|| match self.live(key, settled_ms) {
            Some(value) if value.len() > room => None,
            value => Some(Reply::Value(value.map(Value::to_bytes))),
        })
    }

    /// Sets a key to what `make` builds from the old value and the new stamp. `until: None` keeps
    /// the expiry. Returns the key's new version; 0 at cluster version 1.
    pub fn set(
        &mut self,
        at: At,
        name: &[u8],
        until: Option<Until>,
        make: impl FnOnce(Option<&Value>, Option<Stamp>) -> Value,
    ) -> u64 {
        self.edit(at, name, until, |old, stamp| Some((make(old.as_deref(), stamp), None)))
    }

    /// As [`set`](Self::set), for a value that may share memory with the old one.
    ///
    /// `make` may change an old collection in place, because the history keeps no collection. If it
    /// returns `None`, the key keeps its stamp, and nobody is notified.
    fn edit(
        &mut self,
        at: At,
        name: &[u8],
        until: Option<Until>,
        make: impl FnOnce(Option<&mut Value>, Option<Stamp>) -> Option<(Value, Option<Unshared>)>,
    ) -> u64 {
        charge_change(self.len(), name);
        let (key, mut place) = match self.map.entry_mut(name) {
            Some((key, place)) => (key, Some(place)),
            None => (MapKey::new(name), None),
        };

        let mut stamps = None;
        if let Some(details) = &self.details {
            let former = place.as_deref().map(|value| details.former_stamp(value, until));
            let former_until = former.map_or(Until::Deleted, |former| former.until);
            let stamp = Stamp::next(former, at.index, until.unwrap_or(former_until));
            stamps = Some((stamp, former_until));
        }

        let old = place.as_deref();
        let old_placeholder = old.filter(|_| self.database == 0).and_then(Value::placeholder);
        let old_field_end = old.and_then(Value::first_field_end);
        old.inspect(|old| self.totals.remove(name, old));
        let made = make(place.as_deref_mut(), stamps.map(|(stamp, _)| stamp));

        let previous = place.as_deref();
        let current = made.as_ref().map(|(value, _)| value).or(previous);
        current.inspect(|current| self.totals.insert(name, current));
        if let Some(details) = &mut self.details {
            let field_end = current.and_then(Value::first_field_end);
            details.deadlines.fields_moved(&key, old_field_end, field_end);
        }
        let Some((value, unshared)) = made else {
            return 0;
        };

        if let (Some(details), Some((stamp, former_until))) = (&mut self.details, stamps) {
            details.deadlines.moved(&key, former_until, stamp.until);
            if self.database == 0 {
                let new_placeholder = value.placeholder();
                let unshared = unshared.filter(|_| new_placeholder.is_none());
                let value = new_placeholder.as_ref().unwrap_or(&value);
                let previous = old_placeholder.as_ref().or(previous);
                details.history.set(at.index, name, value, previous, unshared);
            }
        }

        let cause = Cause {
            // The effect has the event of a collection.
            event: value.kind().map_or(self.event, |_| "").as_bytes(),
            is_new: previous.is_none(),
            sets_ttl: self.event.is_empty() && matches!(until, Some(Until::Time(_))),
        };
        let effect = value.kind_and_len().map_or(Effect::Set, |(kind, len)| {
            Effect::Changed(kind, len as u64, self.event.as_bytes())
        });

        match place {
            Some(place) => *place = value,
            None => {
                self.map.insert(key, value);
                if let Some(recorded) = &mut self.recorded {
                    recorded.push(Recorded::Creation(key_hash(self.database, name)));
                }
            }
        }
        self.notify_with(at, name, effect, cause);
        stamps.map_or(0, |(stamp, _)| stamp.version)
    }

    /// Runs `act`, and gives its changes this name in Redis keyspace events.
    pub fn with_event<T>(&mut self, event: &'static str, act: impl FnOnce(&mut Self) -> T) -> T {
        self.event = event;
        let result = act(self);
        self.event = "";
        result
    }

    /// Adds a notice to those of the current command.
    pub fn notify(&mut self, at: At, name: &[u8], effect: Effect) {
        self.notify_with(at, name, effect, Cause::named(self.event));
    }

    fn notify_with(&mut self, at: At, name: &[u8], effect: Effect, cause: Cause) {
        let revision = at.index;
        let database = self.database;
        let before = self.notices.len();
        Notice { revision, database, name, effect, cause }.encode(&mut self.notices);
        // The notices' buffer doubles as it grows, and the feed copies it.
        budget::retain(3 * (self.notices.len() - before));
    }

    /// Appends the notices so far to `out`.
    pub fn move_notices(&mut self, out: &mut Vec<u8>) {
        // A large message must neither be copied nor keep its memory.
        if self.notices.len() > NOTICE_BUFFER && out.is_empty() {
            *out = std::mem::take(&mut self.notices);
        }
        out.append(&mut self.notices);
        self.notices.shrink_to(NOTICE_BUFFER);
    }

    /// Begins a command with many changes.
    pub fn begin(&mut self) {
        let version = self.version;
        self.details_mut().history.begin(version);
    }

    /// Ends a command with many changes.
    pub fn settle(&mut self, at: At, limits: &Limits) {
        self.details_mut().history.settle(at.index);
        self.trim(limits);
    }

    /// Sets a key's expiry without counting that as a change. Returns whether the key exists.
    pub fn set_until(&mut self, at: At, key: &[u8], until: Until) -> bool {
        charge_change(self.len(), key);
        let Some(((stored, value), details)) = self.map.entry_mut(key).zip(self.details.as_mut())
        else {
            return false;
        };

        let former = details.former_stamp(value, Some(until));
        value.restamp(Some(Stamp { until, ..former }));
        details.deadlines.moved(&stored, former.until, until);
        if former.until != until {
            let event = if until == Until::Deleted { "persist" } else { "expire" };
            self.notify_with(at, key, Effect::Ttl, Cause::named(event));
        }
        true
    }

    /// Deletes a key. Returns whether it existed.
    pub fn remove(&mut self, at: At, key: &[u8], now: Now) -> bool {
        let effect = match now {
            Now::Expired => Effect::Expired,
            _ => Effect::Deleted,
        };
        self.remove_with(at, key, now, effect)
    }

    /// Deletes a key to make room. Native watchers see a deletion.
    pub fn evict(&mut self, at: At, key: &[u8]) {
        self.without_credit(|store| _ = store.remove_with(at, key, Now::Deleted, Effect::Evicted));
    }

    fn remove_with(&mut self, at: At, key: &[u8], now: Now, effect: Effect) -> bool {
        charge_change(self.len(), key);
        let Some((key, previous)) = self.map.remove(key) else {
            return false;
        };

        self.totals.remove(&key, &previous);
        let placeholder = previous.placeholder();
        self.notify(at, &key, effect);

        if let Some(details) = &mut self.details {
            let former_until = details.stamp(&previous).until;
            details.deadlines.moved(&key, former_until, Until::Deleted);
            let first = previous.first_field_end();
            details.deadlines.fields_moved(&key, first, None);
            if self.database == 0 {
                let previous = placeholder.unwrap_or(previous);
                details.history.remove(at.index, &key, now, previous);
            }
        }
        true
    }

    pub fn put(
        &mut self,
        at: At,
        source: &Bytes,
        key: &[u8],
        part: &[u8],
        until: Option<Until>,
    ) -> u64 {
        self.set(at, key, until, |_, stamp| Value::new(source, part, stamp))
    }

    /// The gate has checked the key and the part to append. The length of the value after the
    /// append depends on the state, which the gate does not see, so that length is checked here.
    pub fn append(
        &mut self,
        at: At,
        source: &Bytes,
        key: &[u8],
        part: &[u8],
        limits: &Limits,
    ) -> Result<usize, String> {
        let len = self.map.get(key).map_or(0, Value::len) + part.len();
        limits.check_value("the value after the append", len)?;
        self.append_unchecked(at, source, key, part, limits);
        Ok(len)
    }

    /// As [`append`](Self::append), for a string that may become [long](Value::marked_long).
    pub fn append_unchecked(
        &mut self,
        at: At,
        source: &Bytes,
        key: &[u8],
        part: &[u8],
        limits: &Limits,
    ) {
        self.edit(at, key, None, |present, stamp| {
            let present = present.as_deref();
            let unshared = present.map(|value| unshared_by_append(part.len(), value.is_paged()));
            let value = match present {
                // Clones in O(1).
                Some(present) => {
                    let mut value = present.clone();
                    value.append(source, part, stamp);
                    value
                }
                None => Value::new(source, part, stamp),
            };
            Some((value.marked_long(limits.max_value_bytes), unshared))
        });
    }

    /// Changes parts of a string, and keeps its expiry. See [`Value::overwritten`].
    pub fn overwrite_parts(
        &mut self,
        at: At,
        key: &[u8],
        len: usize,
        parts: &[(usize, &[u8])],
        limits: &Limits,
    ) {
        let marks_pages = self.details().is_some_and(|details| details.history.retention.is_some());
        let version = self.version;
        self.edit(at, key, None, |old, stamp| {
            let old = old.as_deref();
            let value = Value::overwritten(old, len, parts, stamp, version);
            let value = value.marked_long(limits.max_value_bytes);
            let unshared = old.map(|old| unshared_by_overwrite(old, parts));
            Some((if marks_pages { value.into_paged() } else { value }, unshared))
        });
    }

    fn cas(
        &mut self,
        at: At,
        source: &Bytes,
        key: &[u8],
        expected: Option<&[u8]>,
        value: &[u8],
    ) -> Result<(), Option<Bytes>> {
        let present = self.map.get(key);
        let as_expected = match (present, expected) {
            (Some(present), Some(expected)) => present.equals(expected),
            (None, None) => true,
            _ => false,
        };
        if !as_expected {
            return Err(present.map(Value::to_bytes));
        }
        self.put(at, source, key, value, Some(Until::Deleted));
        Ok(())
    }

    /// All keys of the store and their values, in ascending order of the keys.
    pub fn iter(&self) -> impl Iterator<Item = (MapKey, &Value)> {
        self.map.iter()
    }

    /// The keys and values, for access by rank.
    pub fn map(&self) -> &Map {
        &self.map
    }

    /// A store of cluster version 1 with these keys and values.
    pub fn restored(map: Map, totals: Totals) -> Self {
        Self { map: map.into(), totals, ..Self::default() }
    }

    /// The number of the Redis database.
    pub fn database(&self) -> u8 {
        self.database
    }

    /// Makes the store a Redis database other than 0.
    pub fn numbered(self, database: u8) -> Self {
        Self { database, ..self }
    }

    /// Completes a store that was read from a snapshot of cluster version 2.
    pub fn with_details(mut self, details: Details) -> Self {
        self.details = Some(details);
        self.index_field_ends();
        self
    }

    /// Adds all keys and values to a digest, and from cluster version 2 what is known besides.
    /// Stores with equal content give the same digest, whichever commands they have executed.
    pub fn digest(&self, digest: &mut Digest) {
        digest.number(self.map.len() as u64);
        for (key, value) in self.map.iter() {
            digest.number(key.len() as u64);
            digest.bytes(&key);
            value.digest(digest);
            if let Some(details) = &self.details {
                details.stored_stamp(value).digest(digest);
            }
        }

        if let Some(details) = &self.details {
            digest.number(details.since);
            details.deadlines.digest(digest);
            details.history.digest(digest);
        }
    }
}

#[cfg(test)]
mod tests;
