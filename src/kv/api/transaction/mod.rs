//! Atomic if/then/else transactions over any keys. A transaction is one command, so its
//! intermediate states are never visible.
//!
//! Everything that the store can do beyond the five operations of [`Op`](crate::kv::Op) is a step:
//! a put on the condition that the key has a certain version is a transaction with one condition
//! and one step, and an increment is a transaction with one step.
//!
//! A transaction whose steps only read may be sent as a [`Query`](crate::kv::Query), which takes no
//! entry of the log.

use std::fmt;
use std::marker::PhantomData;

use bytes::Bytes;
use serde::de::{self, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize};

use crate::kv::api::numbers::{LeaseId, Revision};
pub(in crate::kv) use outcome::OUTCOME_OVERHEAD;
pub use outcome::{Expiry, Failure, Outcome, Transacted, Versioned};

mod outcome;

// Command results depend on these limits, so changing one needs a new cluster version.

/// How many conditions and steps a transaction may have, all together.
pub const MAX_STEPS: usize = 10_000;

/// The longest list that is decoded. Shorter ones above [`MAX_STEPS`] get a clearer error.
const MOST_READ: usize = 64 << 10;

/// How many keys the steps [`DeleteRange`](StepOf::DeleteRange) of one transaction remove at most.
/// Removing more at once would hold up everything else.
pub const MAX_DELETED: usize = 10_000;

/// How many keys a lease can have below cluster version 7. From then on it can have 100,000. They
/// are removed atomically, and removing more at once would delay all other requests.
pub const MAX_LEASE_KEYS: usize = 10_000;

pub(in crate::kv) const fn max_lease_keys(is_v7_or_newer: bool) -> usize {
    if is_v7_or_newer { 100_000 } else { MAX_LEASE_KEYS }
}

/// A transaction that owns its keys and values, as a client builds it.
pub type Transaction = TransactionOf<Bytes>;
/// A condition that owns its key and value.
pub type Condition = ConditionOf<Bytes>;
/// What a condition compares, with a value of its own.
pub type Test = TestOf<Bytes>;
/// A step that owns its key and value.
pub type Step = StepOf<Bytes>;

/// Conditions, and what to do if they hold and if not. Generic over the type `B` of keys and
/// values, like [`CommandOf`](crate::kv::CommandOf).
///
/// All conditions are checked before the first step. The steps are taken in order, and each one
/// sees what the ones before it have done.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound(deserialize = "B: Deserialize<'de>"))]
pub struct TransactionOf<B> {
    /// The conditions. An empty list holds.
    #[serde(deserialize_with = "bounded")]
    pub conditions: Vec<ConditionOf<B>>,
    /// The steps to take if all conditions hold.
    #[serde(deserialize_with = "bounded")]
    pub then: Vec<StepOf<B>>,
    /// The steps to take if a condition does not hold.
    #[serde(deserialize_with = "bounded")]
    pub otherwise: Vec<StepOf<B>>,
    /// What happens when a step [fails](Failure).
    pub on_failure: OnFailure,
}

/// Reads a list of at most [`MOST_READ`] items. A longer one is refused before any item is read:
/// items of two bytes on the wire take a hundred in memory.
fn bounded<'de, D: Deserializer<'de>, T: Deserialize<'de>>(input: D) -> Result<Vec<T>, D::Error> {
    struct Items<T>(PhantomData<T>);

    impl<'de, T: Deserialize<'de>> Visitor<'de> for Items<T> {
        type Value = Vec<T>;

        fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
            write!(f, "at most {MOST_READ} conditions or steps")
        }

        fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Vec<T>, A::Error> {
            let len = items.size_hint().unwrap_or(0);
            if len > MOST_READ {
                return Err(de::Error::invalid_length(len, &self));
            }

            let mut all = Vec::with_capacity(len);
            while let Some(item) = items.next_element()? {
                all.push(item);
            }
            Ok(all)
        }
    }

    input.deserialize_seq(Items(PhantomData))
}

/// What happens when a step [fails](Failure).
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum OnFailure {
    /// Roll back the transaction, and report which step failed and why.
    #[default]
    Undo,
    /// Report [`Outcome::Failed`] for the step and continue. Exceeding a [shared
    /// limit](Failure::concerns_all) still rolls back the transaction.
    GoOn,
}

/// A condition on one key. A missing key has the version 0 and the revisions 0. It has no value, so
/// no condition on its value holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ConditionOf<B> {
    /// The key.
    pub key: B,
    /// The operator, with the key's property on the left and `test` on the right.
    pub is: Comparison,
    /// What is compared, and with what.
    pub test: TestOf<B>,
}

/// What a condition compares.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum TestOf<B> {
    /// The value, byte by byte.
    Value(B),
    /// The [version](Versioned::version).
    Version(u64),
    /// The revision of the [last change](Versioned::modified).
    Modified(Revision),
    /// The revision at which the key [was created](Versioned::created).
    Created(Revision),
    /// The remaining TTL, in milliseconds of cluster time: 0 for a missing key, [`u64::MAX`] for a
    /// permanent or leased one.
    TimeLeft(u64),
}

/// A comparison operator.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[allow(missing_docs)]
pub enum Comparison {
    Equal,
    NotEqual,
    Less,
    Greater,
}

/// A step of a transaction, generic over the type `B` of its key and value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum StepOf<B> {
    /// Reads a key. Outcome: [`Outcome::Found`].
    Get {
        /// The key to read.
        key: B,
    },
    /// Reads the keys of a range in order. Outcome: [`Outcome::Records`].
    Range {
        /// The first key of the range, inclusive. Empty: from the first key of all.
        start: B,
        /// The end of the range, exclusive. `None`: to the last key of all.
        end: Option<B>,
        /// How many keys to read at most; 0: as many as the server allows.
        limit: u32,
        /// Whether to leave the values out.
        keys_only: bool,
    },
    /// Sets a value. Outcome: [`Outcome::Put`].
    Put {
        /// The key to set.
        key: B,
        /// The value to set.
        value: B,
        /// The key's TTL or lease.
        life: Life,
    },
    /// Appends to a value; a missing key counts as empty. Outcome: [`Outcome::Length`].
    Append {
        /// The key whose value grows.
        key: B,
        /// The bytes to add.
        value: B,
    },
    /// Adds to a value that is a decimal 64-bit integer; a missing key counts as 0. Outcome:
    /// [`Outcome::Sum`].
    Add {
        /// The key whose value is a number.
        key: B,
        /// The increment, which may be negative.
        amount: i64,
    },
    /// Removes a key. Outcome: [`Outcome::Deleted`].
    Delete {
        /// The key to remove.
        key: B,
    },
    /// Removes the first keys of a range, at most [`MAX_DELETED`], or fewer if they have many
    /// bytes. Outcome: [`Outcome::DeletedRange`].
    DeleteRange {
        /// The first key of the range, inclusive. Empty: from the first key of all.
        start: B,
        /// The end of the range, exclusive. `None`: to the last key of all.
        end: Option<B>,
    },
    /// Sets a key's TTL or lease, without changing its version or revisions or notifying watchers.
    /// Outcome: [`Outcome::Expiry`].
    Expire {
        /// The key.
        key: B,
        /// The key's TTL or lease.
        life: Life,
    },
    /// Grants a lease, at most one per transaction. Outcome: [`Outcome::Granted`].
    Grant {
        /// How long the lease lasts without being renewed, in milliseconds of cluster time.
        ttl_ms: u64,
    },
    /// Restarts a lease's TTL. Outcome: [`Outcome::Renewed`].
    Renew {
        /// The lease.
        lease: LeaseId,
    },
    /// Ends a lease, and removes its keys; a transaction ends one at most. Outcome:
    /// [`Outcome::Revoked`].
    Revoke {
        /// The lease.
        lease: LeaseId,
    },
    /// Overwrites part of a value, which grows if the part reaches beyond its end. A gap is filled
    /// with zeros, and a missing key counts as empty. An empty part changes nothing. Outcome:
    /// [`Outcome::Length`].
    Overwrite {
        /// The key whose value changes.
        key: B,
        /// Where the part begins, in bytes from the start of the value.
        offset: u64,
        /// The bytes to write.
        value: B,
    },
    /// Adds to a value that is a decimal number, such as `-2.5` or `1e3`; a missing key counts as
    /// 0. Outcome: [`Outcome::Decimal`].
    AddDecimal {
        /// The key whose value is a number.
        key: B,
        /// What to add, a decimal number, too.
        amount: B,
    },
    /// Copies a value with its remaining TTL or its lease. Outcome: [`Outcome::Copied`].
    Copy {
        /// The key to copy. If it is missing, nothing changes.
        from: B,
        /// The key that gets the value.
        to: B,
    },
    /// As [`Copy`](Self::Copy), and removes the first key, unless both are the same. Outcome:
    /// [`Outcome::Copied`].
    Rename {
        /// The key to rename. If it is missing, nothing changes.
        from: B,
        /// Its new name. A key that has this name already is replaced.
        to: B,
    },
}

/// The key's TTL or lease.
///
/// A [`Duration`](std::time::Duration) converts into a TTL. A bare number converts into the lease
/// with that id, not into seconds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Life {
    /// The key does not expire.
    #[default]
    UntilDeleted,
    /// Keeps the key's expiry. A new key does not expire.
    AsBefore,
    /// A TTL in milliseconds, which runs on while the cluster is down. It may end slightly late.
    For(u64),
    /// The key expires with this lease.
    Lease(LeaseId),
    /// The key expires with the lease that an earlier step of the transaction granted.
    Granted,
}

impl Condition {
    /// The key is missing.
    pub fn missing(key: impl Into<Bytes>) -> Self {
        Self::version(key, 0)
    }

    /// The key has this version; 0: it is missing.
    pub fn version(key: impl Into<Bytes>, version: u64) -> Self {
        Self::equal(key, Test::Version(version))
    }

    /// The key has not changed since this revision; 0: it is missing.
    pub fn unchanged(key: impl Into<Bytes>, modified: Revision) -> Self {
        Self::equal(key, Test::Modified(modified))
    }

    /// The key has this value.
    pub fn value(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Self {
        Self::equal(key, Test::Value(value.into()))
    }

    fn equal(key: impl Into<Bytes>, test: Test) -> Self {
        Self { key: key.into(), is: Comparison::Equal, test }
    }
}

impl<B> TransactionOf<B> {
    /// The steps of both branches.
    pub(crate) fn all_steps(&self) -> impl Iterator<Item = &StepOf<B>> {
        self.then.iter().chain(&self.otherwise)
    }
}

impl<B> StepOf<B> {
    /// Whether the step changes nothing, so that a query may have it.
    pub fn only_reads(&self) -> bool {
        matches!(self, Self::Get { .. } | Self::Range { .. })
    }

    /// Whether there is a state in which the step [fails](Failure).
    pub(in crate::kv) fn can_fail(&self) -> bool {
        let by_itself = matches!(
            self,
            Self::Append { .. } | Self::Add { .. } | Self::Renew { .. } | Self::Revoke { .. }
        );
        by_itself || self.can_exceed()
    }

    /// Whether there is a state in which the step reaches a limit that
    /// [all steps share](Failure::concerns_all).
    pub(in crate::kv) fn can_exceed(&self) -> bool {
        match self {
            Self::Get { .. }
            | Self::Range { .. }
            | Self::Overwrite { .. }
            | Self::AddDecimal { .. }
            | Self::Copy { .. } => true,
            Self::Put { life, .. } | Self::Expire { life, .. } => {
                matches!(life, Life::Lease(_) | Life::Granted)
            }
            Self::Append { .. }
            | Self::Add { .. }
            | Self::Delete { .. }
            | Self::DeleteRange { .. }
            | Self::Grant { .. }
            | Self::Renew { .. }
            | Self::Revoke { .. }
            | Self::Rename { .. } => false,
        }
    }
}

impl Comparison {
    /// Whether `present` compares with `wanted` in this way.
    pub(crate) fn holds<T: Ord + ?Sized>(self, present: &T, wanted: &T) -> bool {
        match self {
            Self::Equal => present == wanted,
            Self::NotEqual => present != wanted,
            Self::Less => present < wanted,
            Self::Greater => present > wanted,
        }
    }
}
