//! Leases: grant, renew and revoke by id, and [`Lease`], which a thread keeps alive.

use std::fmt;
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::{Condvar, Mutex};
use rustix::time::{ClockId, clock_gettime};

use super::txn::{milliseconds, only};
use crate::client::clerk::Clerk;
use crate::client::error::{Error, Kind};
use crate::client::inner::ClerkInner;
use crate::kv::{self, LeaseId, Op, Outcome, Query, Reply, Step, Transacted, Transaction};

/// Renewals per TTL. Each may take as long as their interval, so one of them can fail.
const RENEWALS: u32 = 3;

/// The shortest time between two renewals, however short the lease is.
const MIN_INTERVAL: Duration = Duration::from_millis(10);

/// The longest sleep between checks of the clock. Sleeps do not count time spent suspended.
const CLOCK_CHECK: Duration = Duration::from_secs(1);

/// Allows the local clock to be 1% slower than the servers'. Quartz clocks differ by under 0.1%.
const DRIFT: u32 = 100;

/// How long dropping a lease waits for the cluster to revoke it.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

/// A lease that a background thread renews; see [`Clerk::lease`]. Its keys are deleted when it is
/// dropped, or when it expires because this process died or cannot reach the cluster.
///
/// # Losing the lease
/// The cluster counts the TTL from executing a renewal, this process from requesting it. So
/// [`is_held`](Self::is_held) turns false before the lease expires. A paused process notices only
/// when it resumes: check `is_held` or, better, send a fencing token
/// ([`Lock::token`](crate::client::Lock::token)) with each write to another system. Only the token
/// helps in a virtual machine whose clock stops while it is paused.
///
/// Renewals continue during an outage. If the lease survives it, `is_held` turns true again.
#[must_use = "dropping a `Lease` revokes it and deletes its keys; keep it in a variable"]
pub struct Lease {
    shared: Arc<ClerkInner>,
    state: Arc<Shared>,
    id: LeaseId,
}

impl fmt::Debug for Lease {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Lease").field("id", &self.id).finish_non_exhaustive()
    }
}

struct Shared {
    held: Mutex<Held>,
    /// Notified when another thread ends the renewals.
    changed: Condvar,
    /// The time between the starts of two renewals.
    interval: Duration,
}

struct Held {
    /// The earliest time at which the lease can expire; see [`now`].
    until: Duration,
    phase: Phase,
    /// Whether the lease belongs to an acquired lock.
    is_lock: bool,
}

/// A lease passes through these in order, and may skip `Lost`.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Phase {
    /// Renewals continue, even after [`Held::until`].
    Renewing,
    /// The lease's lock is lost. The lease is not revoked before it is dropped, because the holder
    /// may need the rest of the TTL to stop its work.
    Lost,
    /// The lease was given up, or the cluster refused to renew it.
    Over,
}

impl Clerk {
    /// Creates a lease for `ttl`, and keeps it alive until it is dropped. To renew a lease in
    /// another way, create it with [`grant`](Self::grant).
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use raftkv::testkit::Cluster;
    ///
    /// let cluster = Cluster::of_stores(3);
    /// let clerk = cluster.clerk();
    /// let lease = clerk.lease(Duration::from_secs(10))?;
    /// clerk.put_with("services/web/1", "10.0.0.5:80", lease.id())?;
    /// assert!(clerk.get("services/web/1")?.is_some());
    /// drop(lease);
    /// assert_eq!(clerk.get("services/web/1")?, None);
    /// # Ok::<(), raftkv::client::Error>(())
    /// ```
    ///
    /// # Errors
    /// Any [`Error`].
    pub fn lease(&self, ttl: Duration) -> Result<Lease, Error> {
        let asked = now();
        let id = self.grant(ttl)?;
        Ok(Lease::keep(&self.shared, id, asked, ttl))
    }

    /// Renews a lease that exists already, such as one granted to another process, until the
    /// returned [`Lease`] is dropped. Dropping it revokes the lease;
    /// [`Lease::leave`] only stops the renewals.
    ///
    /// ```
    /// use std::time::Duration;
    ///
    /// use raftkv::testkit::Cluster;
    ///
    /// let cluster = Cluster::of_stores(3);
    /// let clerk = cluster.clerk();
    /// let id = clerk.grant(Duration::from_secs(10))?;
    /// let kept = clerk.keep_alive(id)?;
    /// assert!(kept.is_held());
    /// kept.leave();
    /// assert!(clerk.find_lease(id)?.is_some());
    /// # Ok::<(), raftkv::client::Error>(())
    /// ```
    ///
    /// # Errors
    /// Any [`Error`]. [`Error::No`] if the lease does not exist.
    pub fn keep_alive(&self, id: LeaseId) -> Result<Lease, Error> {
        let asked = now();
        let ttl = self.renew(id)?;
        Ok(Lease::keep(&self.shared, id, asked, ttl))
    }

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
    /// // Another process that knows the id can renew the lease.
    /// assert_eq!(clerk.renew(lease)?, Duration::from_secs(60));
    /// assert_eq!(clerk.lease_keys(lease)?, ["services/web/1"]);
    /// assert_eq!(clerk.revoke(lease)?, 1);
    /// assert!(clerk.renew(lease).is_err());
    /// # Ok::<(), raftkv::client::Error>(())
    /// ```
    ///
    /// # Errors
    /// Any [`Error`]. If the outcome is unknown, there may be a lease that expires after `ttl`.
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

    /// Revokes a lease and deletes its keys atomically. Returns the number of keys.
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
    pub fn leases(&self) -> Result<Vec<kv::Lease>, Error> {
        let mut all = Vec::new();
        let mut from = 0;
        loop {
            let part = self.leases_from(from, 0)?;
            let Some(last) = part.last() else {
                return Ok(all);
            };

            // An etcd client can choose the highest id.
            let next = last.id.checked_add(1);
            all.extend(part);
            let Some(next) = next else {
                return Ok(all);
            };
            from = next;
        }
    }

    /// Looks up a lease; `None` if it does not exist.
    ///
    /// # Errors
    /// As for [`get`](Self::get).
    pub fn find_lease(&self, id: LeaseId) -> Result<Option<kv::Lease>, Error> {
        let found = self.leases_from(id, 1)?.pop();
        Ok(found.filter(|lease| lease.id == id))
    }

    fn leases_from(&self, from: LeaseId, limit: u32) -> Result<Vec<kv::Lease>, Error> {
        match self.query(&Query::Leases { from, limit })? {
            Reply::Leases(leases) => Ok(leases),
            other => Err(Error::bad_answer(&other, "a query for leases")),
        }
    }

    /// Lists the keys attached to a lease, in order.
    ///
    /// # Errors
    /// As for [`get`](Self::get). [`Error::No`] if the lease does not exist.
    pub fn lease_keys(&self, lease: LeaseId) -> Result<Vec<Bytes>, Error> {
        let mut all = Vec::new();
        let mut rest = Some(Bytes::new());
        while let Some(start) = rest.take() {
            match self.query(&Query::LeaseKeys { lease, start })? {
                Reply::Page(page) => {
                    all.extend(page.items.into_iter().map(|item| item.key));
                    rest = page.next;
                }
                other => return Err(Error::bad_answer(&other, "a query for keys")),
            }
        }
        Ok(all)
    }
}

impl Lease {
    /// Starts renewing a lease that was requested at `asked`; see [`now`].
    pub(crate) fn keep(
        shared: &Arc<ClerkInner>,
        id: LeaseId,
        asked: Duration,
        ttl: Duration,
    ) -> Self {
        let until = asked.saturating_add(certain(ttl));
        let state = Arc::new(Shared {
            held: Mutex::new(Held { until, phase: Phase::Renewing, is_lock: false }),
            changed: Condvar::new(),
            interval: (ttl / RENEWALS).max(MIN_INTERVAL),
        });

        let renewer = Renewer { shared: shared.clone(), state: state.clone(), id, ttl };
        let thread = thread::Builder::new().name(format!("lease {id}"));
        // The thread is detached, and ends with the lease.
        if let Err(error) = thread.spawn(move || renewer.run(asked)) {
            log::error!("lease {id} is not renewed, because no thread can be started: {error}");
        }

        let shared = shared.clone();
        Lease { shared, state, id }
    }

    /// Makes this the lease of an acquired lock. A reported loss is then final, and `is_key_gone`
    /// is called as often as the lease is renewed.
    pub(super) fn hold_lock(&self, is_key_gone: impl Fn() -> bool + Send + 'static) {
        self.state.held.lock().is_lock = true;

        let state = self.state.clone();
        let mut asked = now();
        let check = move || {
            while state.wait_for_interval(asked) {
                asked = now();
                if is_key_gone() {
                    state.advance(Phase::Lost);
                }
            }
        };

        // A read can wait behind slow writes, which renewals overtake. On the renewal thread, it
        // would either delay the next renewal or time out before its answer.
        let id = self.id;
        if let Err(error) = thread::Builder::new().name(format!("lock {id}")).spawn(check) {
            log::error!("the lock with lease {id} is lost: cannot start a thread: {error}");
            self.state.advance(Phase::Lost);
        }
    }

    /// The id with which keys are attached to the lease.
    pub fn id(&self) -> LeaseId {
        self.id
    }

    /// Whether the lease cannot have expired. A revocation shows only at the next renewal.
    pub fn is_held(&self) -> bool {
        !self.left().is_zero()
    }

    /// How long the lease is guaranteed without another renewal, by the local clock; zero if lost.
    ///
    /// It falls below two thirds of the TTL only if a renewal is late. Use it to stop work in time.
    pub fn left(&self) -> Duration {
        self.state.held.lock().report_left()
    }

    /// Waits until the lease is lost, at most for `timeout`. Returns whether it is lost.
    pub fn wait_until_lost(&self, timeout: Duration) -> bool {
        let deadline = now().saturating_add(timeout);
        let mut held = self.state.held.lock();
        loop {
            let left = held.report_left();
            let wait = left.min(deadline.saturating_sub(now()));
            if wait.is_zero() {
                return left.is_zero();
            }
            self.state.changed.wait_for(&mut held, wait.min(CLOCK_CHECK));
        }
    }

    /// Revokes the lease and deletes its keys. Dropping it does the same, but waits at most a
    /// second and returns no error.
    ///
    /// # Errors
    /// Any [`Error`]. Renewals stop in any case, so the lease expires.
    pub fn revoke(self) -> Result<(), Error> {
        self.give_up(self.shared.options.deadline)
    }

    /// Stops renewing the lease without revoking it. It expires unless another client renews it.
    pub fn leave(self) {
        self.state.advance(Phase::Over);
    }

    fn give_up(&self, within: Duration) -> Result<(), Error> {
        let before = self.state.advance(Phase::Over);
        if before == Phase::Over {
            return Ok(());
        }

        let revoke = one(Step::Revoke { lease: self.id });
        match self.shared.execute_within(&revoke, within) {
            // The lease of a lost lock is not renewed, so it may have expired.
            Err(Error::No { .. }) if before == Phase::Lost => Ok(()),
            result => result.map(drop),
        }
    }
}

impl Drop for Lease {
    fn drop(&mut self) {
        if let Err(error) = self.give_up(CLOSE_TIMEOUT) {
            log::warn!("lease {} was not revoked and will expire: {error}", self.id);
        }
    }
}

impl Shared {
    /// Enters `phase` unless the lease is already past it. Returns the phase before.
    fn advance(&self, phase: Phase) -> Phase {
        let mut held = self.held.lock();
        let before = held.phase;
        held.phase = before.max(phase);
        self.changed.notify_all();
        before
    }

    /// Paces the threads that renew the lease and check a lock's key: waits until one interval
    /// after `start`. Returns false as soon as the lease is lost or given up, so that they exit.
    fn wait_for_interval(&self, start: Duration) -> bool {
        let mut held = self.held.lock();
        while held.phase == Phase::Renewing {
            let left = start.saturating_add(self.interval).saturating_sub(now());
            if left.is_zero() {
                return true;
            }
            self.changed.wait_for(&mut held, left.min(CLOCK_CHECK));
        }
        false
    }
}

impl Held {
    /// The time left, for the holder. Reporting zero for a lock ends its renewals.
    fn report_left(&mut self) -> Duration {
        if self.phase != Phase::Renewing {
            return Duration::ZERO;
        }

        let left = self.until.saturating_sub(now());
        // The holder now stops its work. If a later renewal revived the lock, it would block all
        // contenders while no one uses it.
        if left.is_zero() && self.is_lock {
            self.phase = Phase::Lost;
        }
        left
    }
}

/// The time since boot, including suspension, during which the cluster may reassign a lock.
pub(crate) fn now() -> Duration {
    let time = clock_gettime(ClockId::Boottime);
    let seconds = u64::try_from(time.tv_sec).unwrap_or(0);
    Duration::from_secs(seconds) + Duration::from_nanos(time.tv_nsec.unsigned_abs())
}

/// How long a lease certainly lasts by the clock of this machine.
fn certain(ttl: Duration) -> Duration {
    ttl - ttl / DRIFT
}

fn one(step: Step) -> Op {
    Op::Transact(Transaction { then: vec![step], ..Transaction::default() })
}

/// The renewal thread.
struct Renewer {
    shared: Arc<ClerkInner>,
    state: Arc<Shared>,
    id: LeaseId,
    ttl: Duration,
}

impl Renewer {
    /// Renews the lease for as long as it is [`Phase::Renewing`].
    fn run(&self, mut asked: Duration) {
        while self.state.wait_for_interval(asked) {
            asked = now();
            match self.renew() {
                Ok(()) => self.state.held.lock().until = asked.saturating_add(certain(self.ttl)),
                Err(error) if error.kind() == Kind::No => {
                    log::warn!("lease {} is lost: {error}", self.id);
                    self.state.advance(Phase::Over);
                }
                // The next renewal may still be in time.
                Err(error) => log::warn!("lease {} could not be renewed: {error}", self.id),
            }
        }
    }

    /// Renews once, within a third of the TTL, so that there is time for another try.
    fn renew(&self) -> Result<(), Error> {
        let renew = one(Step::Renew { lease: self.id });
        let within = (self.ttl / RENEWALS).min(self.shared.options.deadline);
        match self.shared.execute_within(&renew, within)? {
            Reply::Transacted(Transacted { .. }) => Ok(()),
            other => Err(Error::bad_answer(&other, "the renewal of a lease")),
        }
    }
}
