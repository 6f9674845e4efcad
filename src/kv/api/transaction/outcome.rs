//! The results and failures of transaction steps.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::kv::api::numbers::{LeaseId, Revision};

/// The answer to a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transacted {
    /// The revision of all that the transaction has changed. For a transaction that only reads, the
    /// revision of the state that it has read: no later change has a lower one, or the same.
    pub revision: Revision,
    /// Whether all conditions held, so that [`then`](super::TransactionOf::then) was done.
    pub held: bool,
    /// What each step has done, in the order of the steps.
    pub outcomes: Vec<Outcome>,
}

/// What a step of a transaction has done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    /// The key that was read; `None` if it is missing.
    Found(Option<Versioned>),
    /// The keys of the range that were read.
    Records {
        /// The keys in ascending order, with values and metadata.
        records: Vec<(Bytes, Versioned)>,
        /// The first key of the range that was not read; `None` if all were.
        next: Option<Bytes>,
    },
    /// The value is set; the key has this version now.
    Put(u64),
    /// How long the value is after the append or the overwrite, in bytes.
    Length(u64),
    /// The number after the addition.
    Sum(i64),
    /// Whether the key existed.
    Deleted(bool),
    /// Keys of a range were removed.
    DeletedRange {
        /// How many.
        deleted: u64,
        /// Whether the range has more keys.
        more: bool,
    },
    /// Whether the key existed.
    Expiry(bool),
    /// The lease was created.
    Granted(LeaseId),
    /// The lease was renewed for this TTL, in milliseconds.
    Renewed(u64),
    /// The lease was revoked, and this many keys were deleted.
    Revoked(u64),
    /// The step has changed nothing; see [`OnFailure::GoOn`](super::OnFailure::GoOn).
    Failed(Failure),
    /// The decimal number after the addition, as the key has it now.
    Decimal(Bytes),
    /// Whether the source key existed.
    Copied(bool),
}

/// A value with its key's metadata.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Versioned {
    /// The value.
    pub value: Bytes,
    /// 1 when the key is created or recreated, plus 1 for each change.
    pub version: u64,
    /// The revision that created the key.
    pub created: Revision,
    /// The revision of the last change.
    pub modified: Revision,
    /// When the key expires.
    pub expiry: Expiry,
}

/// When the key expires.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expiry {
    /// The key does not expire.
    Never,
    /// The remaining TTL, in milliseconds of cluster time. 0: deletion is imminent.
    In(u64),
    /// The key expires with this lease.
    Lease(LeaseId),
}

/// Why a step of a transaction could not be done.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
pub enum Failure {
    /// The value is not an integer.
    #[error("the value is not a decimal integer of 64 bits")]
    NotANumber,
    /// The sum overflows 64 bits.
    #[error("the sum does not fit into 64 bits")]
    Overflow,
    /// The value would be longer than a value may be.
    #[error("the value would have {len} bytes; the limit is {limit} (max_value_bytes)")]
    TooLong {
        /// How many bytes it would have.
        len: u64,
        /// How many it may have.
        limit: u64,
    },
    /// There is no such lease: it has expired, was revoked, or never existed.
    #[error("there is no lease {0}: it has expired, was revoked, or never existed")]
    NoLease(LeaseId),
    /// The lease has as many keys as a lease can have.
    #[error("lease {0} has as many keys as one lease can have: grant another")]
    LeaseFull(LeaseId),
    /// All answers of the transaction together would have more than this many bytes.
    #[error("the answers of the transaction have more than {0} bytes together; read less at once")]
    AnswersTooLong(u64),
    /// All ranges that the transaction reads would have more than this many keys together.
    #[error(
        "the transaction reads more than {0} keys of ranges (max_scan_items); read less at once"
    )]
    TooManyKeys(u64),
    /// The value to add to, or the amount, is not a decimal number.
    #[error("the value or the amount is not a decimal number")]
    NotADecimal,
    /// The sum is larger than any decimal number that the store can have.
    #[error("the sum is not a finite number")]
    Infinite,
    /// All values that the transaction copies and overwrites would have more than this many bytes
    /// together.
    #[error(
        "the values that the transaction copies or writes over have more than {0} bytes together; \
         change less at once"
    )]
    CopiesTooLong(u64),
}

impl Failure {
    /// Whether a limit that all steps share was exceeded. That rolls back the transaction even with
    /// [`OnFailure::GoOn`](super::OnFailure::GoOn): the step is not at fault, and later steps may
    /// rely on it. A get and a delete would lose the value if only the get failed.
    pub fn concerns_all(&self) -> bool {
        match self {
            Self::LeaseFull(_)
            | Self::AnswersTooLong(_)
            | Self::TooManyKeys(_)
            | Self::CopiesTooLong(_) => true,
            Self::NotANumber
            | Self::Overflow
            | Self::TooLong { .. }
            | Self::NoLease(_)
            | Self::NotADecimal
            | Self::Infinite => false,
        }
    }
}

impl Expiry {
    /// The remaining TTL as [`Test::TimeLeft`](super::TestOf::TimeLeft) sees it, in milliseconds;
    /// [`u64::MAX`] without one.
    pub fn left_ms(self) -> u64 {
        match self {
            Self::In(left_ms) => left_ms,
            Self::Never | Self::Lease(_) => u64::MAX,
        }
    }
}

impl Transacted {
    /// About how much the answer takes up, in bytes.
    pub(in crate::kv) fn weight(&self) -> usize {
        self.outcomes.iter().map(Outcome::weight).sum()
    }
}

impl Outcome {
    /// About how much the outcome takes up, in bytes: in memory, while a session keeps it, and on
    /// the network.
    pub(in crate::kv) fn weight(&self) -> usize {
        OUTCOME_OVERHEAD
            + match self {
                Self::Found(Some(found)) => found.value.len(),
                Self::Decimal(number) => number.len(),
                Self::Records { records, next } => {
                    let weight = |(key, found): &(Bytes, Versioned)| {
                        OUTCOME_OVERHEAD + key.len() + found.value.len()
                    };
                    let next = next.as_ref().map_or(0, Bytes::len);
                    next + records.iter().map(weight).sum::<usize>()
                }
                _ => 0,
            }
    }
}

/// The weight of an empty outcome, in bytes, so that their number is bounded, too. Changing it
/// needs a new cluster version.
pub(in crate::kv) const OUTCOME_OVERHEAD: usize = 64;
