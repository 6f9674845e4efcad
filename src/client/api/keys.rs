//! Key operations built on transactions: versions, TTLs, counters and range deletes.

use bytes::Bytes;

use super::txn::only;
use crate::client::clerk::{Clerk, own};
use crate::client::error::Error;
use crate::kv::{Condition, Expiry, Life, Outcome, Scan, Step, Versioned};
use crate::users::prefix_end;
use crate::util::plural::counted;

/// The outcome of a conditional put.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum PutOutcome {
    /// The value is set. The key has this version now.
    Put(u64),
    /// The version did not match. Holds the unchanged value; `None` if the key is missing.
    OtherVersion(Option<Versioned>),
}

impl Clerk {
    /// Reads a value with its version, revisions and expiry; `None` if missing. Linearizable.
    ///
    /// # Errors
    /// As for [`get`](Self::get).
    pub fn get_versioned(&self, key: impl AsRef<[u8]>) -> Result<Option<Versioned>, Error> {
        match only(self.txn().get(key).commit()?)? {
            Outcome::Found(found) => Ok(found),
            other => Err(Error::bad_answer(&other, "a get")),
        }
    }

    /// Sets a value with a TTL ([`Duration`](std::time::Duration)) or a lease
    /// ([`Lease::id`](crate::client::Lease::id)). Returns the key's new version.
    ///
    /// A bare number is the id of a lease, not a number of seconds.
    ///
    /// # Errors
    /// Any [`Error`]; [`Error::kind`] tells whether the value may have been set.
    pub fn put_with(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        life: impl Into<Life>,
    ) -> Result<u64, Error> {
        match only(self.txn().put_with(key, value, life).commit()?)? {
            Outcome::Put(version) => Ok(version),
            other => Err(Error::bad_answer(&other, "a put")),
        }
    }

    /// Sets a value if the key has this version; 0: if it is missing.
    ///
    /// ```
    /// use raftkv::client::PutOutcome;
    /// use raftkv::testkit::Cluster;
    ///
    /// let cluster = Cluster::of_stores(3);
    /// let clerk = cluster.clerk();
    /// assert_eq!(clerk.put_if("leader", "a", 0)?, PutOutcome::Put(1));
    /// let PutOutcome::OtherVersion(Some(present)) = clerk.put_if("leader", "b", 0)? else {
    ///     panic!("somebody else was first");
    /// };
    /// assert_eq!((&present.value[..], present.version), (&b"a"[..], 1));
    /// # Ok::<(), raftkv::client::Error>(())
    /// ```
    ///
    /// # Errors
    /// Any [`Error`]; [`Error::kind`] tells whether the value may have been set.
    pub fn put_if(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        version: u64,
    ) -> Result<PutOutcome, Error> {
        self.put_if_with(key, value, version, Life::UntilDeleted)
    }

    /// Like [`put_if`](Self::put_if), with a TTL or a lease.
    ///
    /// # Errors
    /// Any [`Error`]; [`Error::kind`] tells whether the value may have been set.
    pub fn put_if_with(
        &self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        version: u64,
        life: impl Into<Life>,
    ) -> Result<PutOutcome, Error> {
        let key = own(key);
        let txn = self.txn().when(Condition::version(key.clone(), version));
        let txn = txn.put_with(&key, value, life).otherwise().get(&key);
        match only(txn.commit()?)? {
            Outcome::Put(version) => Ok(PutOutcome::Put(version)),
            Outcome::Found(present) => Ok(PutOutcome::OtherVersion(present)),
            other => Err(Error::bad_answer(&other, "a put")),
        }
    }

    /// Adds to a value that is a decimal integer, and returns the sum. A missing key counts as 0.
    ///
    /// # Errors
    /// Any [`Error`]. [`Error::No`], with nothing changed, if the value or the sum is not an `i64`.
    pub fn add(&self, key: impl AsRef<[u8]>, amount: i64) -> Result<i64, Error> {
        match only(self.txn().add(key, amount).commit()?)? {
            Outcome::Sum(sum) => Ok(sum),
            other => Err(Error::bad_answer(&other, "an addition")),
        }
    }

    /// Sets a key's TTL or lease; [`Life::UntilDeleted`] clears it. Returns whether the key exists.
    ///
    /// # Errors
    /// Any [`Error`]; [`Error::kind`] tells whether it may have been changed.
    pub fn expire(&self, key: impl AsRef<[u8]>, life: impl Into<Life>) -> Result<bool, Error> {
        let key = own(key);
        let life = life.into();
        match only(self.txn().step(Step::Expire { key, life }).commit()?)? {
            Outcome::Expiry(is_there) => Ok(is_there),
            other => Err(Error::bad_answer(&other, "a change of a key's expiry")),
        }
    }

    /// Reads a key's expiry; `None` if the key is missing. Linearizable.
    ///
    /// # Errors
    /// As for [`get`](Self::get).
    pub fn expiry(&self, key: impl AsRef<[u8]>) -> Result<Option<Expiry>, Error> {
        let key = own(key);
        // The value is not needed, and may be large.
        let scan = Scan::range(key.clone(), None).with_limit(1).keys_only();
        match only(self.txn().scan(scan).commit()?)? {
            Outcome::Records { records, .. } => {
                let mut found = records.into_iter().filter(|(found, _)| *found == key);
                Ok(found.next().map(|(_, found)| found.expiry))
            }
            other => Err(Error::bad_answer(&other, "a scan")),
        }
    }

    /// Removes all keys that begin with the prefix, and returns their number.
    ///
    /// # Errors
    /// As for [`delete_range`](Self::delete_range).
    pub fn delete_prefix(&self, prefix: impl AsRef<[u8]>) -> Result<u64, Error> {
        let start = own(prefix);
        let end = prefix_end(&start);
        self.delete_range(start, end)
    }

    /// Removes the keys from `start` (inclusive) to `end` (exclusive), and returns their number.
    /// They are removed atomically if they are not more than
    /// [`MAX_DELETED`](crate::kv::MAX_DELETED); more are removed in several transactions.
    ///
    /// # Errors
    /// Any [`Error`]; [`Error::kind`] tells whether keys may have been removed. It is
    /// [`Error::Incomplete`] if some certainly were.
    pub fn delete_range(&self, start: Bytes, end: Option<Bytes>) -> Result<u64, Error> {
        let stop = self.shared.cancel_token();
        let mut all = 0;
        loop {
            let batch = if stop.is_set() {
                Err(Error::Cancelled { maybe_executed: false })
            } else {
                self.delete_some(start.clone(), end.clone())
            };
            let (deleted, more) = batch.map_err(|error| match all {
                0 => error,
                _ => {
                    error.after(counted(all, "key was", "keys were") + " deleted before the error")
                }
            })?;

            all += deleted;
            if !more {
                return Ok(all);
            }
        }
    }

    /// Removes the first keys from `start` (inclusive) to `end` (exclusive), atomically and at most
    /// [`MAX_DELETED`](crate::kv::MAX_DELETED). Returns their number, and whether there are more.
    ///
    /// # Errors
    /// Any [`Error`]; [`Error::kind`] tells whether the keys may have been removed.
    pub fn delete_some(&self, start: Bytes, end: Option<Bytes>) -> Result<(u64, bool), Error> {
        let txn = self.txn().step(Step::DeleteRange { start, end });
        match only(txn.commit()?)? {
            Outcome::DeletedRange { deleted, more } => Ok((deleted, more)),
            other => Err(Error::bad_answer(&other, "a delete of a range")),
        }
    }
}
