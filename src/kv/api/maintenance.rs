//! The commands that concern the store as a whole: forks, checkpoints, the quota and the clock.
//!
//! # Forks
//!
//! A restore or a recovery discards the end of the old cluster's history. Clients may still hold
//! revisions, session ids and lease ids from that part. All of these are log indexes, which the new
//! cluster uses again. So a fork makes the store add an offset to every log index, such that
//! revisions continue at a number that follows the wall clock. The clock advances faster than a
//! cluster logs entries on average, so that number is above every revision of the old cluster, and
//! of any earlier fork of it.
//!
//! Up to cluster version 6, the number counts microseconds since 1970, and has 16 digits. Lua's
//! JSON writes 14. So from version 7 it counts [`SHORT_PER_MS`] for each millisecond since 2026,
//! and has 14 digits until 2038.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::kv::api::numbers::Revision;
use crate::users::Principal;
use crate::wire::codec;

/// The first byte of these commands. No variant of [`Command`](crate::kv::Command) has this number.
pub(in crate::kv) const PREFIX: u8 = 249;

/// The clock counts up to this revision, in the year 2112. As many again remain below 2^53, up to
/// which JSON readers keep integers exact.
const MAX_CLOCK: Revision = 1 << 52;

/// The start of 2026, in milliseconds since 1970.
const SHORT_EPOCH_MS: u64 = 1_767_225_600_000;
const SHORT_PER_MS: u64 = 250;
/// A cluster with this revision has counted microseconds, and its revisions must not go back.
const FIRST_LONG: Revision = 1_000_000_000_000_000;

/// How far revisions jump at least if the clock is behind them.
const FALLBACK_JUMP: u64 = 1 << 40;

/// How much memory the store's contents may take.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Quota {
    /// Derived from the memory limit of the smallest member.
    #[default]
    Automatic,
    /// This many bytes.
    Bytes(u64),
    /// No limit: a node that runs out of memory is killed.
    Unlimited,
}

/// A command that concerns the store as a whole. It needs no session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub enum Maintenance {
    /// Starts a new history; see [`StateMachine::fork`](crate::machine::StateMachine::fork). Only
    /// nodes may submit it.
    Fork {
        /// The leader's wall clock, in milliseconds since 1970.
        unix_ms: u64,
    },
    /// Makes all replicas compare their state as of this command. Needs an administrator. The reply
    /// is that of an empty transaction, with the revision.
    Checkpoint,
    /// Sets the memory quota. Needs an administrator, and cluster version 4. The reply is as for a
    /// checkpoint.
    Quota(Quota),
    /// Records the memory limit of the smallest member, from which the automatic quota is derived.
    /// Only nodes may submit it. Needs cluster version 4.
    MemoryLimit {
        /// `None` if no member has a limit.
        bytes: Option<u64>,
    },
    /// Sets the Unix clock of Redis commands. Only nodes may submit it. Needs cluster version 6.
    Clock {
        /// Unix time minus cluster time.
        offset_ms: i64,
        /// Whether a lower offset replaces the current one.
        may_go_back: bool,
    },
    /// Sets the size of the history, from which watches and etcd's reads of the past are served.
    /// Needs an administrator, and cluster version 6. The reply is as for a checkpoint.
    HistorySize {
        /// `None`: [`Limits::history_bytes`](crate::kv::Limits::history_bytes).
        bytes: Option<u64>,
    },
    /// As [`Fork`](Self::Fork), to a revision of at most 14 digits unless it has more already.
    /// Needs cluster version 7.
    ShortFork {
        /// The leader's wall clock, in milliseconds since 1970.
        unix_ms: u64,
    },
    /// Makes the history give back borrowed memory, because nodes lack disk space or memory. Only
    /// nodes may submit it. Needs cluster version 7.
    ReleaseHistory,
    /// Announces that a client begins to restore keys from a backup, for the audit log. Changes
    /// nothing. Needs the right to write some key of `database`, and cluster version 7. The reply
    /// is as for a checkpoint.
    Restore {
        /// The first database with keys to restore.
        database: u8,
        /// How many keys are selected in all databases.
        keys: u64,
        /// The backup's revision.
        revision: Revision,
    },
    /// Moves the usage above which caches evict by one step, as the members' resident memory
    /// requires. Only nodes may submit it. Needs cluster version 8.
    EvictionThreshold {
        /// Whether the threshold falls or rises.
        lower: bool,
    },
    /// As [`Clock`](Self::Clock), for the first offset of a term, or after a pause. Its rise is the
    /// time without a leader, which counts against the TTLs of keys. Needs cluster version 10.
    EndOutage {
        /// Unix time minus cluster time.
        offset_ms: i64,
    },
    /// Keeps the next offset from shortening TTLs, because clients write before it. Only nodes may
    /// submit it. Needs cluster version 10.
    IgnoreOutage,
    /// Replaces [`Clock`](Self::Clock) and [`EndOutage`](Self::EndOutage) from cluster version 11.
    /// Only nodes may submit it.
    ClockBounds {
        /// Unix time minus cluster time is at least this. The Unix clock follows it.
        offset_ms: i64,
        /// It is at most this. The next outage counts from here.
        ceiling_ms: i64,
        /// Whether a lower offset replaces the current one.
        may_go_back: bool,
        /// Whether the offset's rise above the last ceiling counts against the TTLs of keys.
        ends_outage: bool,
    },
}

impl Maintenance {
    /// Encodes the command, to be sent to a server.
    pub fn to_bytes(self) -> Bytes {
        codec::to_bytes(&(PREFIX, self))
    }

    /// Encodes the command with a node as its sender.
    pub(in crate::kv) fn by_node(self) -> Bytes {
        Principal::Node.with_header(&self.to_bytes())
    }

    /// The revision of this command, if any but a fork would have the revision `next`.
    pub(in crate::kv) fn revision(self, next: Revision) -> Revision {
        let (unix_ms, clock) = match self {
            Self::ShortFork { unix_ms } if next < FIRST_LONG => {
                let elapsed_ms = unix_ms.saturating_sub(SHORT_EPOCH_MS);
                (unix_ms, elapsed_ms.saturating_mul(SHORT_PER_MS))
            }
            Self::Fork { unix_ms } | Self::ShortFork { unix_ms } => {
                (unix_ms, unix_ms.saturating_mul(1000))
            }
            _ => return next,
        };

        if clock.min(MAX_CLOCK) > next {
            return clock.min(MAX_CLOCK);
        }

        // This clock or that of an earlier fork is wrong. Adding the time still orders two
        // restores of one backup.
        next.saturating_add(FALLBACK_JUMP + unix_ms.min(MAX_CLOCK / 1000))
    }

    /// Decodes a command with its principal; `None` if it is not a valid one of this type.
    pub(in crate::kv) fn decode(command: &[u8]) -> Option<(Principal, Self)> {
        let (principal, command) = Principal::read(command).ok()?;
        Some((principal, codec::decode(command.strip_prefix(&[PREFIX])?).ok()?))
    }
}
