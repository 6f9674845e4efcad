//! Reads the keys of a snapshot one at a time, without building the store.

use std::io::{self, Read};

use bytes::Bytes;

use super::collections::COLLECTION;
use super::{DETAILED, PLAIN, Reader, Snapshot, WITH_USERS, invalid};
use crate::kv::collection::Collection;
use crate::kv::data::stamp::{Stamp, Until};
use crate::kv::data::value::Value;
use crate::kv::keyspace::outages::Outages;
use crate::kv::store::Details;
use crate::kv::{Expiry, Limits, Revision};
use crate::machine::At;
use crate::users::Users;

#[derive(Clone)]
pub(crate) struct Record {
    pub database: u8,
    pub key: Bytes,
    pub content: Content,
    pub expiry: Expiry,
}

#[derive(Clone)]
pub(crate) enum Content {
    String(Bytes),
    Collection(Collection),
}

impl Record {
    fn of(database: u8, key: &[u8], value: &Value, now_ms: u64) -> Self {
        let content = value
            .collection()
            .map_or_else(|| Content::String(value.to_bytes()), Content::Collection);
        let expiry = expiry(value.stamp(), now_ms);
        Self { database, key: Bytes::copy_from_slice(key), content, expiry }.at_time(now_ms)
    }

    /// Leaves out the hash fields that have expired at `now_ms`, and counts the TTLs of the others
    /// from then. A hash without other fields has no time left.
    fn at_time(mut self, now_ms: u64) -> Self {
        if let Content::Collection(collection) = self.content {
            if collection.has_expired(now_ms) {
                self.expiry = Expiry::In(0);
            }
            self.content = Content::Collection(collection.at_time(now_ms));
        }
        self
    }
}

fn expiry(stamp: Option<Stamp>, now_ms: u64) -> Expiry {
    match stamp.map(|stamp| stamp.until) {
        None | Some(Until::Deleted) => Expiry::Never,
        Some(Until::Time(end)) => Expiry::In(end.saturating_sub(now_ms)),
        Some(Until::Lease(id)) => Expiry::Lease(id),
    }
}

impl Snapshot {
    /// Reads only the start of a state: its users, its last revision, its index offset, and the
    /// offset of its Unix clock.
    pub(in crate::kv) fn head(
        input: &mut dyn Read,
        limits: &Limits,
    ) -> io::Result<(Users, Revision, u64, Option<i64>)> {
        let mut reader = Reader::new(input, limits)?;
        let (version, maintenance) = reader.version()?;
        let last = reader.at()?;
        let users = (version == WITH_USERS).then(|| reader.users(last));
        let users = users.transpose()?.unwrap_or_default();
        let offset = maintenance.map_or(0, |maintenance| maintenance.offset);
        Ok((users, last.index, offset, reader.unix_offset_ms))
    }

    /// As [`Records`], for a state in memory. TTLs count from the cluster time `now_ms`.
    pub(crate) fn records(&self, now_ms: u64) -> impl Iterator<Item = Record> {
        let now_ms = self.keyspace.ttl_time(now_ms);
        self.keyspace.all().flat_map(move |store| {
            store.iter().map(move |(key, value)| Record::of(store.database(), &key, value, now_ms))
        })
    }
}

/// A snapshot's keys, in ascending order within each database.
pub(crate) struct Records<'a> {
    reader: Reader<'a>,
    last: At,
    /// The first revision with stamps, if the format has them.
    details: Option<Details>,
    /// `None` after the last one.
    database: Option<u8>,
    /// The unread keys of this database.
    left: u64,
}

impl<'a> Records<'a> {
    pub(crate) fn new(input: &'a mut dyn Read, limits: &'a Limits) -> io::Result<Self> {
        let mut reader = Reader::new(input, limits)?;
        let (version, _) = reader.version()?;
        let last = reader.at()?;
        let mut records = Self { reader, last, details: None, database: Some(0), left: 0 };
        match version {
            PLAIN => records.left = records.reader.u64()?,
            DETAILED => records.begin_database(false)?,
            WITH_USERS => {
                records.reader.users(last)?;
                records.begin_database(true)?;
            }
            _ => return Err(invalid(format!("it has the unknown version {version}"))),
        }
        Ok(records)
    }

    pub(crate) fn revision(&self) -> Revision {
        self.last.index
    }

    /// The Unix time from which the TTLs count, if the cluster has a Unix clock.
    pub(crate) fn unix_ms(&self) -> Option<i64> {
        let offset_ms = self.outages().latest_offset(self.reader.unix_offset_ms?);
        Some(offset_ms.saturating_add_unsigned(self.last.time_ms))
    }

    fn ttl_time(&self) -> u64 {
        self.last.time_ms.saturating_add(self.outages().total_ms)
    }

    fn outages(&self) -> Outages {
        self.reader.extension.as_ref().map(|extension| extension.outages).unwrap_or_default()
    }

    fn begin_database(&mut self, have_owners: bool) -> io::Result<()> {
        self.details = Some(self.reader.details(self.last, have_owners)?);
        self.left = self.reader.u64()?;
        Ok(())
    }

    fn read(&mut self) -> io::Result<Option<Record>> {
        while let Some(database) = self.database.take() {
            if self.left > 0 {
                self.left -= 1;
                self.database = Some(database);
                return Ok(Some(self.record(database)?.at_time(self.ttl_time())));
            }

            if let Some(details) = self.details.as_ref().filter(|_| self.reader.has_collections()) {
                self.reader.history(details, self.last, None)?;
                self.database = self.reader.next_database(database)?;
            }
            if self.database.is_some() {
                self.begin_database(false)?;
            }
        }
        Ok(None)
    }

    fn record(&mut self, database: u8) -> io::Result<Record> {
        let now_ms = self.ttl_time();
        let reader = &mut self.reader;
        let key_len = reader.u32()?;
        let value_len = reader.stored_len()?.0;
        let limits = reader.limits;
        limits.check_key_len(key_len).map_err(invalid)?;
        let stamp = self.details.as_ref().map(|details| reader.stamp(details.since, self.last));
        let expiry = expiry(stamp.transpose()?.flatten(), now_ms);

        let key = reader.bytes(key_len)?.into();
        let content = if value_len == COLLECTION && reader.has_collections() {
            Content::Collection(reader.collection()?)
        } else {
            reader.check_string(value_len).map_err(invalid)?;
            Content::String(reader.long(value_len)?.into())
        };
        Ok(Record { database, key, content, expiry })
    }
}

impl Iterator for Records<'_> {
    type Item = io::Result<Record>;

    fn next(&mut self) -> Option<Self::Item> {
        self.read().transpose()
    }
}
