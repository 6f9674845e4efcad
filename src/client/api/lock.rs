//! Fair distributed locks, built on leases.
//!
//! Each contender puts a unique key under the lock's prefix, with a lease granted in the same
//! transaction. The key with the lowest create revision holds the lock. Each waiter watches only
//! its predecessor, so a release wakes one waiter. The holder polls its own key, because
//! the lease outlives a deleted key.

use std::fmt;
use std::hash::{BuildHasher, RandomState};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::lease::{self, Lease};
use super::txn::milliseconds;
use super::watch::Ended;
use crate::client::clerk::{Clerk, own};
use crate::client::error::Error;
use crate::client::inner::ClerkInner;
use crate::client::transport::Stop;
use crate::kv::{
    Changed, Comparison, Condition, Life, Outcome, Query, Reply, Revision, Scan, Step, Test,
    Transaction, Versioned, Watch,
};

/// How often a waiter checks its own lease.
const LEASE_CHECK: Duration = Duration::from_secs(1);

/// How long a waiter pauses while its own lease is in doubt.
const PAUSE: Duration = Duration::from_millis(50);

/// The length of the random suffix of a contender's key.
const UNIQUE: usize = 32;

/// A lock that is held until it is dropped; see [`Clerk::lock`].
///
/// # Losing the lock
/// The lock is lost if its [`Lease`] is, or if its key is deleted. The holder checks the key every
/// third of the TTL, so the next holder may start that much earlier than this one notices. Use
/// [`token`](Self::token) or [`condition`](Self::condition) to guard writes.
///
/// A loss is final once [`is_held`](Self::is_held), [`left`](Self::left) or
/// [`wait_until_lost`](Self::wait_until_lost) has reported it. The lock then passes on when this
/// value is dropped, or when the lease expires. Call [`Clerk::lock`] to queue again.
#[must_use = "dropping a `Lock` releases it; keep it in a variable while you work"]
pub struct Lock {
    lease: Lease,
    token: Revision,
    key: Bytes,
}

impl fmt::Debug for Lock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lock")
            .field("lease", &self.lease)
            .field("token", &self.token)
            .finish_non_exhaustive()
    }
}

impl Clerk {
    /// Acquires a lock, first come, first served. A holder that dies or cannot reach the cluster
    /// loses it after `ttl`. Returns `None` after `timeout`; [`Duration::MAX`] waits indefinitely.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use raftkv::testkit::Cluster;
    ///
    /// let cluster = Cluster::of_stores(3);
    /// let clerk = cluster.clerk();
    /// let (ttl, wait) = (Duration::from_secs(10), Duration::ZERO);
    ///
    /// let lock = clerk.lock("backup", "host 1", ttl, wait)?.expect("nobody has it");
    /// assert!(clerk.lock("backup", "host 2", ttl, wait)?.is_none());
    /// let first = lock.token();
    /// drop(lock);
    /// let lock = clerk.lock("backup", "host 2", ttl, wait)?.expect("it is free again");
    /// assert!(lock.token() > first);
    /// # Ok::<(), raftkv::client::Error>(())
    /// ```
    ///
    /// [`lock_holder`](Self::lock_holder) returns `who`, so a lock also serves for leader election.
    ///
    /// # Errors
    /// Any [`Error`]. If the outcome is unknown, the lock may stay taken for `ttl`.
    pub fn lock(
        &self,
        name: impl AsRef<[u8]>,
        who: impl AsRef<[u8]>,
        ttl: Duration,
        timeout: Duration,
    ) -> Result<Option<Lock>, Error> {
        let prefix = prefix_of(name.as_ref());
        let who = own(who);
        let deadline = Instant::now().checked_add(timeout);
        let cancelled = self.shared.cancel_token();
        loop {
            // On an early return, dropping the lock removes its key from the queue.
            let lock = self.enqueue(&prefix, &who, ttl)?;
            match self.wait_for_turn(&prefix, &lock, deadline, &cancelled)? {
                Turn::Acquired => {
                    // Not earlier: a waiter keeps its place through an outage.
                    let (shared, condition) = (self.shared.clone(), lock.condition());
                    lock.lease.hold_lock(move || is_key_gone(&shared, &condition));
                    return Ok(Some(lock));
                }
                Turn::TimedOut => return Ok(None),
                Turn::Lost => log::warn!("lost the place in a queue for a lock; queueing again"),
            }
        }
    }

    /// Puts a key at the end of the queue for a lock, with a lease of its own.
    fn enqueue(&self, prefix: &Bytes, who: &Bytes, ttl: Duration) -> Result<Lock, Error> {
        let key = Bytes::from([&prefix[..], unique().as_bytes()].concat());
        let asked = lease::now();
        let grant = Step::Grant { ttl_ms: milliseconds(ttl) };
        let txn = self.txn().step(grant).put_with(&key, who, Life::Granted);
        let made = txn.commit()?;

        let [Outcome::Granted(id), Outcome::Put(_)] = made.outcomes[..] else {
            return Err(Error::bad_answer(&made, "the request for a lock"));
        };
        Ok(Lock { lease: Lease::keep(&self.shared, id, asked, ttl), token: made.revision, key })
    }

    /// Waits until no key is left in the queue before the key of `lock`.
    fn wait_for_turn(
        &self,
        prefix: &Bytes,
        lock: &Lock,
        deadline: Option<Instant>,
        cancelled: &Stop,
    ) -> Result<Turn, Error> {
        loop {
            let (queue, seen_at) = self.queue(Scan::prefix(prefix.clone()).keys_only())?;
            // Without its key in the queue, this waiter and its successor would both get the lock.
            if !queue.iter().any(|(key, found)| *key == lock.key && found.created == lock.token) {
                return Ok(Turn::Lost);
            }

            let earlier = queue.into_iter();
            let earlier = earlier.filter(|(_, found)| found.created < lock.token);
            let predecessor = earlier.max_by_key(|(_, found)| found.created);
            if !lock.is_held() {
                if deadline.is_some_and(|deadline| Instant::now() >= deadline) {
                    return Ok(Turn::TimedOut);
                }
                self.shared.pause(PAUSE);
                continue;
            }

            let Some((predecessor, _)) = predecessor else {
                return Ok(Turn::Acquired);
            };
            let watch = Watch::key(predecessor, seen_at + 1);
            if !self.wait_for_delete(watch, lock, deadline, cancelled)? {
                return Ok(Turn::TimedOut);
            }
        }
    }

    /// The holder's value and fencing token; `None` if the lock is free.
    ///
    /// # Errors
    /// As for [`get`](Self::get).
    pub fn lock_holder(&self, name: impl AsRef<[u8]>) -> Result<Option<(Bytes, Revision)>, Error> {
        let (queue, _) = self.queue(Scan::prefix(prefix_of(name.as_ref())))?;
        let first = queue.into_iter().min_by_key(|(_, found)| found.created);
        Ok(first.map(|(_, found)| (found.value, found.created)))
    }

    /// Reads the contenders' keys in pages. Also returns the revision of the first page: a watch
    /// that starts after it misses nothing.
    fn queue(&self, scan: Scan) -> Result<(Vec<(Bytes, Versioned)>, Revision), Error> {
        let key_len = scan.start.len() + UNIQUE;
        let mut all = Vec::new();
        let mut seen_at = None;
        let mut rest = Some(scan);

        while let Some(scan) = rest.take() {
            let mut read = self.txn().scan(scan.clone()).commit()?;
            seen_at.get_or_insert(read.revision);
            match read.outcomes.pop() {
                Some(Outcome::Records { records, next }) => {
                    // Another lock may have a longer name that begins with this one.
                    let own = records.into_iter().filter(|(key, _)| key.len() == key_len);
                    all.extend(own);
                    rest = next.map(|start| Scan { start, ..scan });
                }
                other => return Err(Error::bad_answer(&other, "a scan")),
            }
        }

        Ok((all, seen_at.unwrap_or(0)))
    }

    /// Waits until the watched key is deleted or the queue must be read again. False on timeout.
    fn wait_for_delete(
        &self,
        watch: Watch,
        lock: &Lock,
        deadline: Option<Instant>,
        cancelled: &Stop,
    ) -> Result<bool, Error> {
        let mut watcher = self.watch(watch);
        // Losing the lease loses the place in the queue.
        while lock.is_held() {
            if cancelled.is_set() {
                return Err(Error::Cancelled { maybe_executed: false });
            }

            let left = deadline
                .map_or(LEASE_CHECK, |deadline| deadline.saturating_duration_since(Instant::now()));
            if left.is_zero() {
                return Ok(false);
            }
            match watcher.next_within(left.min(LEASE_CHECK)) {
                Ok(revision) => {
                    let last = revision.changes.last();
                    if last.is_some_and(|change| !matches!(change.now, Changed::Put { .. })) {
                        return Ok(true);
                    }
                }
                Err(Ended::Quiet) => {}
                // Keep waiting for as long as the lease lasts.
                Err(Ended::Failed(Error::Unavailable { .. })) => {}
                // The history was compacted: read the queue again.
                Err(Ended::Failed(Error::Forgotten { .. })) => return Ok(true),
                Err(Ended::Failed(error)) => return Err(error),
                Err(Ended::Stopped) => return Ok(false),
            }
        }
        Ok(true)
    }
}

impl Lock {
    /// The fencing token, which rises with each holder. Send it with each request to the protected
    /// system, which must refuse tokens below the highest it has seen. A paused former holder can
    /// then do no harm.
    ///
    /// Tokens also rise across a restore or a recovery, if the nodes' wall clocks are right.
    pub fn token(&self) -> Revision {
        self.token
    }

    /// A transaction condition that is true while the lock is held. It replaces the fencing token
    /// for data in the store itself.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use raftkv::testkit::Cluster;
    ///
    /// let cluster = Cluster::of_stores(3);
    /// let clerk = cluster.clerk();
    /// let ttl = Duration::from_secs(10);
    /// let lock = clerk.lock("report", "host 1", ttl, Duration::MAX)?.expect("it waits");
    /// let done = clerk.txn().when(lock.condition()).put("report", "page 1").commit()?;
    /// assert!(done.held);
    /// # Ok::<(), raftkv::client::Error>(())
    /// ```
    pub fn condition(&self) -> Condition {
        Condition { key: self.key.clone(), is: Comparison::Equal, test: Test::Created(self.token) }
    }

    /// This holder's key.
    pub fn key(&self) -> &Bytes {
        &self.key
    }

    /// Whether the lock is still held: its lease cannot have expired, and its key was not found
    /// deleted. Once false, it [stays false](Self#losing-the-lock).
    pub fn is_held(&self) -> bool {
        self.lease.is_held()
    }

    /// How long the lock lasts without another renewal; zero if lost. See [`Lease::left`].
    pub fn left(&self) -> Duration {
        self.lease.left()
    }

    /// Waits until the lock is lost, at most for `timeout`. Returns whether it is lost.
    pub fn wait_until_lost(&self, timeout: Duration) -> bool {
        self.lease.wait_until_lost(timeout)
    }

    /// Releases the lock, as dropping it does.
    ///
    /// # Errors
    /// As for [`Lease::revoke`].
    pub fn release(self) -> Result<(), Error> {
        self.lease.revoke()
    }
}

/// The result of waiting in a lock's queue.
enum Turn {
    Acquired,
    TimedOut,
    /// The waiter's lease ended, or its key was deleted.
    Lost,
}

/// Whether the cluster answers that a lock's key was deleted, or deleted and created again. An
/// error, such as a timeout or a denied read, says nothing about the key.
fn is_key_gone(shared: &ClerkInner, condition: &Condition) -> bool {
    let check = Transaction { conditions: vec![condition.clone()], ..Transaction::default() };
    let held = shared.query(Query::Transact(check).to_bytes()).and_then(|reply| match reply {
        Reply::Transacted(checked) => Ok(checked.held),
        other => Err(Error::bad_answer(&other, "the check of a lock")),
    });

    match held {
        Ok(held) => !held,
        Err(error) => {
            log::warn!("the key of a lock could not be checked: {error}");
            false
        }
    }
}

/// The prefix of a lock's keys.
fn prefix_of(name: &[u8]) -> Bytes {
    [b"lock/", name, b"/"].concat().into()
}

/// A random key suffix.
fn unique() -> String {
    let random = || RandomState::new().hash_one(std::process::id());
    format!("{:016x}{:016x}", random(), random())
}
