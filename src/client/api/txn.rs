//! The transaction builder.

use std::fmt;
use std::time::Duration;

use crate::client::clerk::{Clerk, own};
use crate::client::error::Error;
use crate::kv::{
    Condition, LeaseId, Life, Op, Query, Reply, Scan, Step, StepOf, Transacted, Transaction,
};

/// A transaction builder; see [`Clerk::txn`].
#[must_use = "nothing is done before `commit`"]
pub struct Txn<'a> {
    clerk: &'a Clerk,
    transaction: Transaction,
    /// Whether steps go to the else branch.
    otherwise: bool,
}

/// Shows only counts, because keys and values may be secret.
impl fmt::Debug for Txn<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Txn")
            .field("conditions", &self.transaction.conditions.len())
            .field("then", &self.transaction.then.len())
            .field("otherwise", &self.transaction.otherwise.len())
            .finish_non_exhaustive()
    }
}

impl<'a> Txn<'a> {
    pub(crate) fn new(clerk: &'a Clerk) -> Self {
        Txn { clerk, transaction: Transaction::default(), otherwise: false }
    }

    /// Adds a condition. The store checks all conditions before it takes the first step, so a
    /// condition never sees what a step of the same transaction wrote.
    pub fn when(mut self, condition: Condition) -> Self {
        self.transaction.conditions.push(condition);
        self
    }

    /// Starts the else branch: the following steps run if a condition is false.
    pub fn otherwise(mut self) -> Self {
        self.otherwise = true;
        self
    }

    /// Adds any step.
    pub fn step(mut self, step: Step) -> Self {
        if self.otherwise {
            self.transaction.otherwise.push(step)
        } else {
            self.transaction.then.push(step)
        }
        self
    }

    /// Reads a key.
    pub fn get(self, key: impl AsRef<[u8]>) -> Self {
        self.step(Step::Get { key: own(key) })
    }

    /// Sets a value.
    pub fn put(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        self.put_with(key, value, Life::UntilDeleted)
    }

    /// Sets a value with a TTL or a lease. A bare number is the id of a lease, not seconds.
    pub fn put_with(
        self,
        key: impl AsRef<[u8]>,
        value: impl AsRef<[u8]>,
        life: impl Into<Life>,
    ) -> Self {
        self.step(Step::Put { key: own(key), value: own(value), life: life.into() })
    }

    /// Appends to a value; a missing key counts as empty.
    pub fn append(self, key: impl AsRef<[u8]>, value: impl AsRef<[u8]>) -> Self {
        let (key, value) = (own(key), own(value));
        self.step(Step::Append { key, value })
    }

    /// Adds to a number; a missing key counts as 0.
    pub fn add(self, key: impl AsRef<[u8]>, amount: i64) -> Self {
        let key = own(key);
        self.step(Step::Add { key, amount })
    }

    /// Removes a key.
    pub fn delete(self, key: impl AsRef<[u8]>) -> Self {
        self.step(Step::Delete { key: own(key) })
    }

    /// Overwrites part of a value, starting at a byte offset.
    ///
    /// ```
    /// # use raftkv::{kv::Outcome, testkit::Cluster};
    /// # let cluster = Cluster::of_stores(1);
    /// # let clerk = cluster.clerk();
    /// clerk.put("greeting", "hello world")?;
    /// let done = clerk.txn().overwrite("greeting", 6, "raft!").commit()?;
    /// assert_eq!(done.outcomes, [Outcome::Length(11)]);
    /// assert_eq!(clerk.get("greeting")?.as_deref(), Some(&b"hello raft!"[..]));
    /// # Ok::<(), raftkv::client::Error>(())
    /// ```
    pub fn overwrite(self, key: impl AsRef<[u8]>, offset: u64, value: impl AsRef<[u8]>) -> Self {
        let (key, value) = (own(key), own(value));
        self.step(Step::Overwrite { key, offset, value })
    }

    /// Adds to a decimal number, exactly; a missing key counts as 0.
    ///
    /// ```
    /// # use raftkv::{kv::Outcome, testkit::Cluster};
    /// # let cluster = Cluster::of_stores(1);
    /// # let clerk = cluster.clerk();
    /// let done = clerk.txn().add_decimal("sum", "0.1").add_decimal("sum", "0.2").commit()?;
    /// assert_eq!(done.outcomes[1], Outcome::Decimal("0.3".into()));
    /// # Ok::<(), raftkv::client::Error>(())
    /// ```
    pub fn add_decimal(self, key: impl AsRef<[u8]>, amount: impl AsRef<[u8]>) -> Self {
        let key = own(key);
        let amount = own(amount);
        self.step(Step::AddDecimal { key, amount })
    }

    /// Copies a value to another key, with its TTL or lease.
    ///
    /// ```
    /// # use raftkv::{kv::{Condition, Outcome}, testkit::Cluster};
    /// # let cluster = Cluster::of_stores(1);
    /// # let clerk = cluster.clerk();
    /// clerk.put("config", "v1")?;
    /// let done = clerk
    ///     .txn()
    ///     .when(Condition::missing("backup"))
    ///     .copy("config", "backup")
    ///     .put("config", "v2")
    ///     .commit()?;
    /// assert_eq!(done.outcomes[0], Outcome::Copied(true));
    /// # Ok::<(), raftkv::client::Error>(())
    /// ```
    pub fn copy(self, from: impl AsRef<[u8]>, to: impl AsRef<[u8]>) -> Self {
        let (from, to) = (own(from), own(to));
        self.step(Step::Copy { from, to })
    }

    /// Renames a key, replacing the destination.
    pub fn rename(self, from: impl AsRef<[u8]>, to: impl AsRef<[u8]>) -> Self {
        let (from, to) = (own(from), own(to));
        self.step(Step::Rename { from, to })
    }

    /// Reads a range of keys; [`Scan::limit`] and [`Scan::keys_only`] count.
    pub fn scan(self, scan: Scan) -> Self {
        self.step(Step::Range {
            start: scan.start,
            end: scan.end,
            limit: scan.limit,
            keys_only: scan.keys_only,
        })
    }

    /// Executes the transaction atomically and exactly once. A read-only one needs no log entry.
    ///
    /// # Errors
    /// Any [`Error`]. [`Error::No`] if a step could not be done: then nothing was changed.
    /// [`Error::kind`] tells whether the transaction may have been executed.
    pub fn commit(self) -> Result<Transacted, Error> {
        self.clerk.transact(self.transaction)
    }
}

impl From<LeaseId> for Life {
    fn from(lease: LeaseId) -> Self {
        Life::Lease(lease)
    }
}

/// A TTL, in whole milliseconds, rounded up.
impl From<Duration> for Life {
    fn from(ttl: Duration) -> Self {
        Life::For(milliseconds(ttl))
    }
}

pub(crate) fn milliseconds(time: Duration) -> u64 {
    let rounded_up = time.as_nanos().div_ceil(1_000_000);
    u64::try_from(rounded_up).unwrap_or(u64::MAX).max(1)
}

impl Clerk {
    /// Starts an atomic if/then/else transaction over any keys.
    ///
    /// ```
    /// use raftkv::kv::{Condition, Outcome};
    /// use raftkv::testkit::Cluster;
    ///
    /// let cluster = Cluster::of_stores(3);
    /// let clerk = cluster.clerk();
    ///
    /// // Moves 5 from one account to the other, if the first one has not changed meanwhile.
    /// clerk.put("alice", "12")?;
    /// let alice = clerk.get_versioned("alice")?.expect("it was just put");
    /// let done = clerk
    ///     .txn()
    ///     .when(Condition::version("alice", alice.version))
    ///     .add("alice", -5)
    ///     .add("bob", 5)
    ///     .otherwise()
    ///     .get("alice")
    ///     .commit()?;
    /// assert!(done.held);
    /// assert_eq!(done.outcomes, [Outcome::Sum(7), Outcome::Sum(5)]);
    /// # Ok::<(), raftkv::client::Error>(())
    /// ```
    pub fn txn(&self) -> Txn<'_> {
        Txn::new(self)
    }

    /// Executes a prebuilt transaction; see [`Txn::commit`].
    ///
    /// # Errors
    /// As for [`Txn::commit`].
    pub fn transact(&self, transaction: Transaction) -> Result<Transacted, Error> {
        let (then, otherwise) = (&transaction.then, &transaction.otherwise);
        let has_one_step = then.len() <= 1 && otherwise.len() <= 1;
        let reply = if then.iter().chain(otherwise).all(StepOf::only_reads) {
            self.query(&Query::Transact(transaction))
        } else {
            self.execute(Op::Transact(transaction))
        };

        match reply.map_err(
            |error| {
                if has_one_step { error.without_step_number() } else { error }
            },
        )? {
            Reply::Transacted(transacted) => Ok(transacted),
            other => Err(Error::bad_answer(&other, "a transaction")),
        }
    }
}

/// The only outcome of a transaction with one step.
pub(crate) fn only(transacted: Transacted) -> Result<crate::kv::Outcome, Error> {
    let [outcome] = <[_; 1]>::try_from(transacted.outcomes)
        .map_err(|outcomes| Error::bad_answer(&outcomes, "a transaction with one step"))?;
    Ok(outcome)
}
