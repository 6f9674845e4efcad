//! Leases by their ids, for those that are not renewed by a thread of this process.

use std::time::Duration;

use bytes::Bytes;

use super::clerk::Clerk;
use super::error::Error;
use super::txn::{milliseconds, only};
use crate::kv::{Lease, LeaseId, Outcome, Query, Reply, Step};

impl Clerk {
    /// Grants a lease that expires after `ttl` unless it is [renewed](Self::renew).
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use raftkv::testkit::Cluster;
    ///
    /// let cluster = Cluster::of_stores(3);
    /// let clerk = cluster.clerk();
    /// let lease = clerk.grant(Duration::from_secs(60))?;
    /// clerk.put_with("services/web/1", "10.0.0.5:80", lease)?;
    ///
    /// // Another process that knows the id can go on with the lease.
    /// assert_eq!(clerk.renew(lease)?, Duration::from_secs(60));
    /// assert_eq!(clerk.lease_keys(lease)?, ["services/web/1"]);
    /// assert_eq!(clerk.revoke(lease)?, 1);
    /// assert!(clerk.renew(lease).is_err());
    /// # Ok::<(), raftkv::client::Error>(())
    /// ```
    ///
    /// # Errors
    /// Any [`Error`]. If the outcome is unknown, there may be a lease that ends after `ttl`.
    pub fn grant(&self, ttl: Duration) -> Result<LeaseId, Error> {
        let ttl_ms = milliseconds(ttl);
        match only(self.txn().step(Step::Grant { ttl_ms }).commit()?)? {
            Outcome::Granted(id) => Ok(id),
            other => Err(Error::bad_answer(&other, "the grant of a lease")),
        }
    }

    /// Restarts the TTL of a lease, and returns that TTL.
    ///
    /// # Errors
    /// Any [`Error`]. [`Error::No`] if the lease does not exist.
    pub fn renew(&self, lease: LeaseId) -> Result<Duration, Error> {
        match only(self.txn().step(Step::Renew { lease }).commit()?)? {
            Outcome::Renewed(ttl_ms) => Ok(Duration::from_millis(ttl_ms)),
            other => Err(Error::bad_answer(&other, "the renewal of a lease")),
        }
    }

    /// Ends a lease and deletes its keys atomically. Returns the number of keys.
    ///
    /// # Errors
    /// Any [`Error`]. [`Error::No`] if the lease does not exist.
    pub fn revoke(&self, lease: LeaseId) -> Result<u64, Error> {
        match only(self.txn().step(Step::Revoke { lease }).commit()?)? {
            Outcome::Revoked(keys) => Ok(keys),
            other => Err(Error::bad_answer(&other, "the end of a lease")),
        }
    }

    /// Lists all leases by ascending id. A long list is read in pages, which are not one snapshot.
    ///
    /// # Errors
    /// As for [`get`](Self::get).
    pub fn leases(&self) -> Result<Vec<Lease>, Error> {
        let (mut all, mut from) = (Vec::new(), 0);
        loop {
            let part = self.leases_from(from, 0)?;
            let Some(last) = part.last() else {
                return Ok(all);
            };
            from = last.id + 1;
            all.extend(part);
        }
    }

    /// Looks up a lease; `None` if it does not exist.
    ///
    /// # Errors
    /// As for [`get`](Self::get).
    pub fn find_lease(&self, id: LeaseId) -> Result<Option<Lease>, Error> {
        let found = self.leases_from(id, 1)?.pop();
        Ok(found.filter(|lease| lease.id == id))
    }

    fn leases_from(&self, from: LeaseId, limit: u32) -> Result<Vec<Lease>, Error> {
        match self.query(&Query::Leases { from, limit })? {
            Reply::Leases(leases) => Ok(leases),
            other => Err(Error::bad_answer(&other, "a question for leases")),
        }
    }

    /// Lists the keys attached to a lease, in order.
    ///
    /// # Errors
    /// As for [`get`](Self::get). [`Error::No`] if the lease does not exist.
    pub fn lease_keys(&self, lease: LeaseId) -> Result<Vec<Bytes>, Error> {
        let (mut all, mut rest) = (Vec::new(), Some(Bytes::new()));
        while let Some(start) = rest.take() {
            match self.query(&Query::LeaseKeys { lease, start })? {
                Reply::Page(page) => {
                    all.extend(page.items.into_iter().map(|item| item.key));
                    rest = page.next;
                }
                other => return Err(Error::bad_answer(&other, "a question for keys")),
            }
        }
        Ok(all)
    }
}
