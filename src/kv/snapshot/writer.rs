//! Writes the store's snapshot. The cluster version selects the [format](super), because a member
//! that still runs an older release could not install a snapshot in the newest one.

use std::io::{self, BufWriter, Write};

use super::collections::COLLECTION;
use super::{
    DETAILED, MAGIC, PAGED, PLAIN, Snapshot, WITH_BUDGET, WITH_DATABASES, WITH_MAINTENANCE,
    WITH_QUOTA, WITH_REDIS, WITH_USERS,
};
use crate::kv::data::value::Value;
use crate::kv::etcd;
use crate::kv::policy::cluster_version;
use crate::kv::store::Store;
use crate::machine::At;
use crate::wire::codec;

pub(super) struct Writer<'a>(pub(super) BufWriter<&'a mut dyn Write>);

impl Writer<'_> {
    pub(super) fn state(&mut self, state: &Snapshot) -> io::Result<()> {
        if state.version >= cluster_version::V8_ISOLATION {
            self.extension(state)?;
        }
        self.bytes(&MAGIC)?;

        if let Some(maintenance) = state.maintenance {
            self.u32(match state.version {
                ..cluster_version::V4_QUOTA => WITH_MAINTENANCE,
                cluster_version::V4_QUOTA => WITH_QUOTA,
                cluster_version::V5_REDIS => WITH_REDIS,
                cluster_version::V6_BUDGET => WITH_BUDGET,
                cluster_version::V7_DATABASES.. => WITH_DATABASES,
            })?;
            self.u64(maintenance.offset)?;
            self.u64(maintenance.checkpoint_ms)?;
            if let Some(quota) = &maintenance.quota {
                let quota = codec::to_bytes(quota);
                self.bytes(&[quota.len() as u8])?;
                self.bytes(&quota)?;
            }
            self.numbers(state.etcd.iter().flat_map(etcd::State::numbers))?;
            if state.version >= cluster_version::V7_DATABASES {
                self.u64(maintenance.imported)?;
                self.u64(state.keyspace.clock.offset_ms.unwrap_or(i64::MIN).cast_unsigned())?;
            }
        }

        let details = state.keyspace.db0.details();
        let has_users = !state.users.is_empty();
        self.u32(match details {
            None => PLAIN,
            Some(_) if has_users => WITH_USERS,
            Some(_) => DETAILED,
        })?;
        self.at(state.last)?;
        if has_users {
            self.with_len(&codec::to_bytes(&state.users.iter().collect::<Vec<_>>()))?;
        }

        match details {
            Some(details) => {
                self.detailed_store(&state.keyspace.db0, details, has_users, state.etcd)?
            }
            None => self.store(&state.keyspace.db0, |_, _| Ok(()))?,
        }

        if state.version >= cluster_version::V5_REDIS {
            self.redis_state(state)?;
        }
        if state.version >= cluster_version::V7_DATABASES {
            self.databases(state)?;
        }
        self.sessions(state)?;
        self.0.flush()
    }

    pub(super) fn bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all(bytes)
    }

    pub(super) fn u64(&mut self, number: u64) -> io::Result<()> {
        self.bytes(&number.to_le_bytes())
    }

    pub(super) fn u32(&mut self, number: usize) -> io::Result<()> {
        let number = u32::try_from(number)
            .expect("no key, value or reply is longer than the largest message");
        self.bytes(&number.to_le_bytes())
    }

    pub(super) fn numbers(&mut self, numbers: impl IntoIterator<Item = u64>) -> io::Result<()> {
        numbers.into_iter().try_for_each(|number| self.u64(number))
    }

    /// Writes bytes after their length.
    pub(super) fn with_len(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.u32(bytes.len())?;
        self.bytes(bytes)
    }

    pub(super) fn at(&mut self, at: At) -> io::Result<()> {
        self.numbers([at.index, at.time_ms])
    }

    /// Writes keys and values. `stamp` writes the stamp of a value, if the format has one.
    pub(super) fn store(
        &mut self,
        store: &Store,
        stamp: impl Fn(&mut Self, &Value) -> io::Result<()>,
    ) -> io::Result<()> {
        self.u64(store.len() as u64)?;
        for (key, value) in store.iter() {
            self.u32(key.len())?;
            let collection = value.collection();
            let len = value.len() | if value.is_paged() { PAGED } else { 0 };
            self.u32(collection.as_ref().map_or(len, |_| COLLECTION))?;
            stamp(self, value)?;
            self.bytes(&key)?;
            collection.iter().try_for_each(|collection| self.collection(collection))?;
            value.pieces().try_for_each(|piece| self.bytes(piece))?;
        }
        Ok(())
    }

    pub(super) fn sessions(&mut self, state: &Snapshot) -> io::Result<()> {
        let live = || state.sessions.live(state.last.time_ms, state.session_ttl_ms);
        self.u64(state.sessions.duplicates())?;
        self.u64(live().count() as u64)?;

        let mut encoded = Vec::new();
        for (id, session) in live() {
            self.u64(id)?;
            if !state.users.is_empty() {
                self.u64(session.owner)?;
            }
            self.at(session.last_used)?;
            self.u64(session.lowest_unanswered())?;
            self.u64(session.kept().replies)?;
            for (seq, reply) in session.replies() {
                encoded.clear();
                codec::encode(reply, &mut encoded);
                self.u64(*seq)?;
                self.with_len(&encoded)?;
            }
        }
        Ok(())
    }
}
