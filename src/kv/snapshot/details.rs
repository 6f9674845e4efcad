//! The snapshot sections of cluster version 2: leases, key metadata and the watch history.

use std::io;

use super::{Reader, Writer, invalid};
use crate::kv::api::transaction::max_lease_keys;
use crate::kv::data::stamp::{FIRST_CHOSEN_LEASE, Stamp, Until};
use crate::kv::data::value::Value;
use crate::kv::etcd;
use crate::kv::history::{Event, History, Now};
use crate::kv::policy::cluster_version;
use crate::kv::store::{Details, Store};
use crate::machine::At;

pub(super) const BAD_STAMP: &str = "a key has an invalid stamp";
const TOO_MANY: &str = "it has more changes than it may keep (history_bytes)";

impl Writer<'_> {
    pub(super) fn detailed_store(
        &mut self,
        store: &Store,
        details: &Details,
        have_owners: bool,
        etcd: Option<etcd::State>,
    ) -> io::Result<()> {
        self.u64(details.since)?;
        let retention = details.history.retention.as_ref().zip(etcd);
        if retention.is_some() {
            self.u64(details.ordered_since)?;
        }

        // An imported lease has an owner even in a cluster without users.
        let have_owners = have_owners || retention.is_some();
        self.u64(details.deadlines.leases() as u64)?;
        for (id, lease) in details.deadlines.leases_from(0) {
            self.numbers([id, lease.ttl_ms, lease.ends_ms])?;
            if have_owners {
                self.u64(lease.owner)?;
            }
            if id >= FIRST_CHOSEN_LEASE {
                self.u64(lease.granted)?;
            }
        }

        let first = details.first_stamp();
        self.store(store, |out, value| {
            // A key that has the first stamp again has the same bytes as one that never changed.
            out.stamp(Some(details.stored_stamp(value)).filter(|stamp| *stamp != first))
        })?;

        if let Some((retention, etcd)) = retention {
            return self.shared_history(store, details, retention, etcd);
        }
        self.u64(details.history.forgotten())?;
        self.u64(details.history.len() as u64)?;
        details.history.iter().try_for_each(|event| {
            let previous_stamp = etcd.and_then(|etcd| etcd.previous_stamp(&event, details));
            self.event(&event, previous_stamp)
        })
    }

    pub(super) fn stamp(&mut self, stamp: Option<Stamp>) -> io::Result<()> {
        let mut bytes = [0; Stamp::MAX_BYTES];
        let len = stamp.map_or(0, |stamp| stamp.encode(&mut bytes));
        self.bytes(&[len as u8])?;
        self.bytes(&bytes[..len])
    }

    fn event(&mut self, event: &Event, previous_stamp: Option<Stamp>) -> io::Result<()> {
        self.u64(event.revision)?;
        self.u32(event.key.len())?;
        let (kind, value) = match event.now {
            Now::Deleted => (0, None),
            Now::Expired => (1, None),
            Now::Value(value) => (2, Some(value)),
        };
        self.bytes(&[kind])?;
        self.bytes(event.key)?;

        if let Some(value) = value {
            self.u32(value.len())?;
            self.stamp(value.stamp())?;
            value.pieces().try_for_each(|piece| self.bytes(piece))?;
        }

        self.bytes(&[u8::from(event.previous.is_some())])?;
        if let Some(previous) = event.previous {
            self.u32(previous.len())?;
            if previous_stamp.is_some() {
                self.stamp(previous_stamp)?;
            }
            previous.pieces().try_for_each(|piece| self.bytes(piece))?;
        }
        Ok(())
    }
}

impl Reader<'_> {
    /// Reads what precedes a database's keys: the last fork and the leases.
    pub(super) fn details(&mut self, last: At, have_owners: bool) -> io::Result<Details> {
        let since = self.u64()?;
        if since == 0 || since > last.index {
            return Err(invalid(format!("cluster version 2 starts at invalid revision {since}")));
        }
        let mut details = Details::new(since);
        if self.has_shared_history() {
            details.ordered_since = self.u64()?;
            if !(1..=since).contains(&details.ordered_since) {
                return Err(invalid("the order of its keys begins after its last fork"));
            }
        }

        let have_owners = have_owners || self.has_shared_history();
        let mut previous_id = 0;
        for _ in 0..self.u64()? {
            let id = self.u64()?;
            let ttl_ms = self.u64()?;
            let ends_ms = self.u64()?;
            let owner = if have_owners { self.u64()? } else { 0 };
            let is_chosen = self.is_v6_or_newer() && id >= FIRST_CHOSEN_LEASE;
            let granted = if is_chosen { self.u64()? } else { id };
            if id <= previous_id || granted > last.index || ttl_ms == 0 {
                return Err(invalid(format!("lease {id} is invalid")));
            }
            details.deadlines.grant_as(id, granted, ttl_ms, ends_ms);
            details.deadlines.set_owner(id, owner);
            previous_id = id;
        }
        Ok(details)
    }

    pub(super) fn detailed_store(&mut self, last: At, have_owners: bool) -> io::Result<Store> {
        let mut details = self.details(last, have_owners)?;
        let since = details.ordered_since;
        let first = details.first_stamp();
        let max_keys = max_lease_keys(self.cluster_version >= cluster_version::V7_DATABASES);

        let deadlines = &mut details.deadlines;
        let mut expiring = Vec::new();
        let store = self.store(
            |input| match input.stamp(since, last)? {
                Some(stamp) if stamp == first => Err(invalid("a key's first stamp is written out")),
                Some(stamp) if stamp != stamp.as_of_fork(since) => Err(invalid(BAD_STAMP)),
                stamp => Ok(stamp),
            },
            |key, stamp| {
                let until = stamp.map_or(Until::Deleted, |stamp| stamp.until);
                if let Until::Lease(id) = until {
                    let room = deadlines.check_room(id, key, max_keys);
                    room.map_err(|failure| failure.to_string())?;
                }
                match until {
                    Until::Time(end) => expiring.push((end, key.convert())),
                    _ => deadlines.moved(key, Until::Deleted, until),
                }
                Ok(())
            },
        )?;

        deadlines.restore_keys(expiring);
        details.history = self.history(&details, last, Some(&store))?;
        Ok(store.with_details(details))
    }

    /// Reads a stamp, and checks that commands between `since` and `last` can have given it.
    pub(super) fn stamp(&mut self, since: u64, last: At) -> io::Result<Option<Stamp>> {
        let [len] = self.array()?;
        if len == 0 {
            return Ok(None);
        }
        if usize::from(len) > Stamp::MAX_BYTES {
            return Err(invalid("a stamp is too long"));
        }

        let bytes = &mut [0; Stamp::MAX_BYTES][..len.into()];
        self.fill(bytes)?;
        let stamp = Stamp::decode(bytes).filter(|stamp| {
            let mut again = [0; Stamp::MAX_BYTES];
            let len = stamp.encode(&mut again);
            let earliest = if self.is_forked { 1 } else { since };
            let in_order = earliest <= stamp.created && stamp.modified <= last.index;
            again[..len] == *bytes && in_order && stamp.version > 0
        });
        stamp.map(Some).ok_or_else(|| invalid(BAD_STAMP))
    }

    /// Only database 0 has a history, and comes first.
    fn has_shared_history(&self) -> bool {
        self.cluster_version >= cluster_version::V7_DATABASES && self.database == 0
    }

    /// Without the store, the history is only checked and skipped.
    pub(super) fn history(
        &mut self,
        details: &Details,
        last: At,
        store: Option<&Store>,
    ) -> io::Result<History> {
        if self.has_shared_history() {
            return self.shared_history(details, last, store);
        }

        let since = details.since;
        let forgotten = self.u64()?;
        if forgotten < since || forgotten > last.index {
            return Err(invalid("it has forgotten changes that were never made"));
        }

        let mut history = History::after(forgotten);
        let setting = self.etcd.and_then(|etcd| etcd.history_bytes);
        let max_bytes = setting.map_or(self.limits.history_bytes, |bytes| bytes as usize);
        for _ in 0..self.u64()? {
            let revision = self.u64()?;
            let earliest = history.last().max(forgotten.saturating_add(1));
            if revision < earliest || revision > last.index {
                return Err(invalid("the latest changes are not in order"));
            }
            // Only the last revision may have more changes than there is room for.
            if revision > earliest && history.bytes() > max_bytes {
                return Err(invalid(TOO_MANY));
            }
            self.event(revision, since, last, &mut history)?;
        }

        let stored_len = history.len();
        history.trim(max_bytes);
        if history.len() == stored_len { Ok(history) } else { Err(invalid(TOO_MANY)) }
    }

    /// Reads one change and adds it to the history. Refuses a change that the store cannot have
    /// made: replicas that restored it would differ from the others.
    fn event(
        &mut self,
        revision: u64,
        since: u64,
        last: At,
        history: &mut History,
    ) -> io::Result<()> {
        let key_len = self.u32()?;
        self.limits.check_key_len(key_len).map_err(invalid)?;
        let [kind] = self.array()?;
        let key = self.bytes(key_len)?;

        let value;
        let now = match kind {
            0 => Now::Deleted,
            1 => Now::Expired,
            2 => {
                let len = self.value_len()?;
                let stamp = self.stamp(since, last)?;
                if stamp.is_none_or(|stamp| stamp.modified != revision) {
                    return Err(invalid("a change has another stamp than the one that it gave"));
                }
                value = self.value(len, stamp)?;
                Now::Value(value.by_ref())
            }
            _ => return Err(invalid(format!("a change is of the unknown kind {kind}"))),
        };

        let previous = match self.array()? {
            [0] => None,
            [1] => {
                let len = self.value_len()?;
                let has_stamp = self.etcd.is_some_and(|etcd| revision > etcd.since);
                let stamp = has_stamp.then(|| self.stamp(since, last)).transpose()?;
                if stamp.is_some_and(|stamp| stamp != Some(Stamp::visible(stamp, since))) {
                    return Err(invalid(BAD_STAMP));
                }
                Some(self.value(len, stamp.flatten())?)
            }
            _ => {
                return Err(invalid("a change is not in the form in which the store writes it"));
            }
        };

        let previous = previous.as_ref().map(Value::by_ref);
        history.push(Event::new(revision, &key, now, previous));
        Ok(())
    }

    pub(super) fn value_len(&mut self) -> io::Result<usize> {
        let len = self.u32()?;
        self.limits.check_value("a value that has changed", len).map_err(invalid)?;
        Ok(len)
    }
}
