//! Reads the keys of a snapshot one at a time, without building the store.

use std::io::{self, Read};

use bytes::Bytes;

use super::{DETAILED, PLAIN, Reader, WITH_USERS, invalid};
use crate::kv::stamp::Until;
use crate::kv::{Expiry, Limits, Revision};
use crate::machine::At;

/// A snapshot's keys in ascending order, with their values and expiry.
pub(crate) struct Records<'a> {
    reader: Reader<'a>,
    last: At,
    /// The first revision with stamps, if the format has them.
    since: Option<Revision>,
    left: u64,
}

impl<'a> Records<'a> {
    pub(crate) fn new(input: &'a mut dyn Read, limits: &'a Limits) -> io::Result<Self> {
        let mut reader = Reader::new(input, limits)?;
        let (version, _) = reader.version()?;
        let last = reader.at()?;
        let mut since = None;
        match version {
            PLAIN => {}
            DETAILED | WITH_USERS => {
                let has_users = version == WITH_USERS;
                if has_users {
                    reader.users(last)?;
                }
                since = Some(reader.u64()?);
                for _lease in 0..reader.u64()? {
                    reader.bytes(if has_users { 32 } else { 24 })?;
                }
            }
            _ => return Err(invalid(format!("it has the unknown version {version}"))),
        }
        let left = reader.u64()?;
        Ok(Self {
            reader,
            last,
            since,
            left,
        })
    }

    pub(crate) fn revision(&self) -> Revision {
        self.last.index
    }

    fn read(&mut self) -> io::Result<(Bytes, Bytes, Expiry)> {
        let reader = &mut self.reader;
        let (key_len, value_len) = (reader.u32()?, reader.u32()?);
        let limits = reader.limits;
        limits.check_key_len(key_len).map_err(invalid)?;
        limits.check_value("a value", value_len).map_err(invalid)?;
        let stamp = self.since.map(|since| reader.stamp(since, self.last));
        let expiry = match stamp.transpose()?.flatten().map(|stamp| stamp.until) {
            None | Some(Until::Deleted) => Expiry::Never,
            Some(Until::Time(end)) => Expiry::In(end.saturating_sub(self.last.time_ms)),
            Some(Until::Lease(id)) => Expiry::Lease(id),
        };
        let (key, value) = (reader.bytes(key_len)?, reader.bytes(value_len)?);
        Ok((key.into(), value.into(), expiry))
    }
}

impl Iterator for Records<'_> {
    type Item = io::Result<(Bytes, Bytes, Expiry)>;

    fn next(&mut self) -> Option<Self::Item> {
        self.left = self.left.checked_sub(1)?;
        Some(self.read())
    }
}
