//! The format of the store's state in a snapshot, as a stream of bytes.
//!
//! All numbers are little-endian. Keys, sessions and replies are written in ascending order, so
//! that equal states give equal bytes, even if different commands have led to them.
//!
//! | bytes | what |
//! | --- | --- |
//! | | *in versions 9 to 12, at cluster versions 8 to 11:* the [extension]; a state of version 8 follows |
//! | 8 | `rkvstate` |
//! | 4 | version of this format: 1 at cluster version 1, as 0.1.0 writes and reads it, 2 at cluster version 2, 3 if there are users; 4 at cluster version 3, 5 at cluster version 4, 6 at cluster version 5, 7 at cluster version 6, 8 from cluster version 7 |
//! | 8, 8 | *from version 4 on:* revision minus log index; cluster time of the last checkpoint |
//! | 1 | *from version 5 on:* length of the quota |
//! | | *from version 5 on:* the quota and the smallest memory limit, in the form of [`codec`] |
//! | 8, 8, 8 | *from version 7 on:* revision of the raise to cluster version 6; revision of the last etcd compaction; size of the history, or 0 |
//! | 8 | *from version 8 on:* the part of the offset that imports have added since the last fork |
//! | 8 | *from version 8 on:* the first half of the Unix clock below, for tools that read only the start |
//! | 4 | *from version 4 on:* 2 or 3, the version of all that follows |
//! | 8, 8 | revision of the last command applied, and its cluster time in milliseconds |
//! | 4 | *in version 3:* length of the users |
//! | | *in version 3:* the users, ascending by their ids, in the form of [`codec`] |
//! | 8 | *from version 2 on:* the revision of the last fork, or of the raise to cluster version 2 |
//! | 8 | *from version 8 on, in database 0:* the same, without the forks at cluster version 7 |
//! | 8 | *from version 2 on:* number of leases |
//! | 8, 8, 8 | for each lease, ascending: id, TTL, end, in milliseconds of cluster time |
//! | 8 | *in version 3, and always from version 8 on:* and the id of the user who made it; 0: no owner; all ones: imported |
//! | 8 | *from version 7 on, for an id of at least 2⁵³:* and the revision that created it |
//! | 8 | number of keys |
//! | | for each key, ascending: |
//! | 4, 4 | length of the key, length of the value; *from version 8 on* plus 2³¹ if the value has pages |
//! | 1 | *from version 2 on:* length of the stamp; 0 if the key has not changed since cluster version 2 |
//! | | the stamp, the key, the value |
//! | | *from version 6 on:* a length of 2³² - 1 marks a collection, whose value is its type (1), then its items and its index, each as its size (LEB128) and its packed entries |
//! | | *from version 7 on:* the type 130 is a hash with two more such parts: the deadlines of its fields by name, and by time |
//! | | *from version 8 on, in database 0:* the [history], in place of all up to the next database |
//! | 8 | *from version 2 on:* the last revision whose changes are compacted |
//! | 8 | *from version 2 on:* number of later changes |
//! | | for each change, in order: |
//! | 8, 4, 1 | revision, length of the key, its new state: 0 deleted, 1 expired, 2 a value |
//! | | the key; the value, if it has one: its length (4), length of the stamp (1), stamp, value |
//! | 1 | whether there was a value before; if so, its length (4), *after the raise to cluster version 6* the length of its stamp (1) and the stamp, and the value |
//! | 1 | *from version 6 on:* for each further database its number, then all from the revision of the last fork to here; then 0 |
//! | 8, 8 | *from version 7 on:* Unix time minus cluster time in milliseconds, or -2⁶³; Unix time of the last Redis request in microseconds |
//! | 8 | *from version 6 on:* length of the recent removals, the scripts and the subscribers; then these. From version 7, the loaded scripts and the function libraries come before the subscribers |
//! | 4 | *from version 7 on:* length of the directory of unfinished uploads; then the directory, and the parts in its order |
//! | 8, 8, 8 | *from version 7 on:* the eviction policy; `maxmemory` or 0; number of keys evicted, ever |
//! | 8, 8 | *from version 7 on:* the period by which counts of uses decay; number of keys with recorded uses |
//! | 8, 8, 4, 4 | for each, ascending: hash of database and key, revision of the last use, count, its period |
//! | 4 | *from version 8 on:* length of the grants in single databases, the keys for tokens, the users' compactions and etcd's roles; then these, in the form of [`codec`] |
//! | 8 | *from version 8 on:* number of databases with their own settings; for each, ascending, its number (8) and all from the eviction policy to the recorded uses |
//! | 8 | *from version 8 on:* number of lists of recent deletions and TTL changes |
//! | 8, 8, 8 | for each, ascending: three times the database, plus 1 for TTL changes or 2 for swaps; the last revision dropped; number of keys |
//! | 8, 8 | for each key, by age in runs of 32,768, ascending within a run: hash, revision |
//! | 8 | number of repeated operations that sessions answered, ever |
//! | 8 | number of sessions that have not expired; only these are written |
//! | | for each session, by ascending id: |
//! | 8 | id |
//! | 8 | *in version 3:* the id of the user whose session it is; 0 for those of nodes |
//! | 8, 8 | index and cluster time of its last use |
//! | 8 | lowest sequence number not answered |
//! | 8 | number of replies kept |
//! | | for each reply, by ascending sequence number: |
//! | 8, 4 | sequence number, length of the reply |
//! | | the reply in the form of [`codec`] |
//!
//! The stream ends with the last session. The stream has no checksums, because the snapshot's file
//! has them. The reader still checks the stream as if it were forged: it allocates nothing for a
//! length before the length is within the limits, and it refuses a state that breaks an invariant
//! of the store or the sessions.

use std::fmt;
use std::io::{self, BufWriter, Read, Write};

use super::etcd;
use super::keyspace::Keyspace;
use super::policy::cluster_version;
use super::redis::state::RedisState;
use super::sessions::Sessions;
use crate::kv::policy::limits::Limits;
use crate::kv::replicated::maintenance_state::MaintenanceState;
use crate::machine::At;
use crate::users::Users;
use reader::Reader;
use writer::Writer;

mod collections;
mod databases;
mod details;
pub(super) mod extension;
mod history;
mod reader;
#[cfg(feature = "cli")]
pub(super) mod records;
mod writer;

const MAGIC: [u8; 8] = *b"rkvstate";

/// The version of the format at cluster version 1.
const PLAIN: usize = 1;
/// The version of the format at cluster version 2.
const DETAILED: usize = 2;
/// The version of the format if there are users.
const WITH_USERS: usize = 3;
/// The version of the format at cluster version 3.
const WITH_MAINTENANCE: usize = 4;
/// The version of the format at cluster version 4.
const WITH_QUOTA: usize = 5;

/// The version of the format at cluster version 5.
const WITH_REDIS: usize = 6;
/// The version of the format at cluster version 6.
const WITH_BUDGET: usize = 7;
/// The version of the format at cluster version 7.
const WITH_DATABASES: usize = 8;
/// The version of the format at cluster version 8.
const WITH_ISOLATION: usize = 9;
/// As [`WITH_ISOLATION`], at cluster version 9.
const WITH_CORRECTIONS: usize = 10;
/// The version of the format at cluster version 10.
const WITH_OUTAGES: usize = 11;
/// The version of the format at cluster version 11.
const WITH_BOUNDS: usize = 12;

/// Added to the length of a [paged](Value::is_paged) value.
const PAGED: usize = 1 << 31;

/// How many bytes the users can take.
const MAX_USERS_BYTES: usize = 512 << 20;

const TOO_SHORT: &str = "it ends before all of it is there";

/// The size of the buffers between the state and the stream, in bytes. It is small because the
/// snapshot thread pauses between two writes, to leave the CPU to other threads: filling one buffer
/// must not take long.
const BUFFER: usize = 16 << 10;

/// The state of a [`Kv`](super::Kv) at one moment. To make or clone one takes O(1).
#[derive(Clone)]
pub struct Snapshot {
    pub(super) last: At,
    /// How long a session lives without being used, in milliseconds of cluster time; it tells which
    /// sessions have expired. It is a limit and not part of the state, so it is not written.
    pub(super) session_ttl_ms: u64,
    /// The cluster version.
    pub(super) version: u32,
    pub(super) keyspace: Keyspace,
    pub(super) users: Users,
    pub(super) sessions: Sessions,
    pub(super) maintenance: Option<MaintenanceState>,
    pub(super) redis: RedisState,
    pub(super) etcd: Option<etcd::State>,
    pub(super) compactions: etcd::Compactions,
}

impl fmt::Debug for Snapshot {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Snapshot")
            .field("version", &self.version)
            .field("last", &self.last)
            .finish_non_exhaustive()
    }
}

impl Snapshot {
    /// Whether replicas compare this state by XXH3 instead of SHA-256.
    pub(crate) fn has_xxh3_digest(&self) -> bool {
        self.version >= cluster_version::V8_ISOLATION
    }

    pub(super) fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        let mut out = Writer(BufWriter::with_capacity(BUFFER, out));
        let result = out.state(self);
        if result.is_err() {
            // Take the `BufWriter` apart without writing its buffer: dropping it would write the
            // rest of its buffer to the output that has just failed.
            let _unwritten = out.0.into_parts();
        }
        result
    }

    /// Reads a state from `input`, which must contain nothing else.
    pub(super) fn read(input: &mut dyn Read, limits: &Limits) -> io::Result<Self> {
        let mut input = Reader::new(input, limits)?;
        let (version, maintenance) = input.version()?;
        let last = input.at()?;
        let users = match version {
            WITH_USERS => input.users(last)?,
            _ => Users::default(),
        };

        let store = match version {
            PLAIN => input.store(|_| Ok(None), |_, _| Ok(()))?,
            DETAILED | WITH_USERS => input.detailed_store(last, !users.is_empty())?,
            _ => return Err(unknown_version(version as u64)),
        };
        if let Some((maintenance, details)) = maintenance.zip(store.details())
            && (maintenance.offset_of_forks() >= details.since
                || maintenance.offset >= last.index
                || maintenance.checkpoint_ms > last.time_ms)
        {
            return Err(invalid("its last fork or checkpoint lies in the future"));
        }

        let mut keyspace = Keyspace::default();
        keyspace.db0 = store;
        keyspace.activity.last_write = last.index;
        let redis = input.has_collections().then(|| input.redis_state(&mut keyspace, last));
        let redis = redis.transpose()?.unwrap_or_default();
        if input.etcd.is_some_and(|etcd| etcd.since.max(etcd.compacted) > last.index) {
            return Err(invalid("its last compaction lies in the future"));
        }

        let mut state = Self {
            last,
            session_ttl_ms: limits.session_ttl_ms,
            version: input.cluster_version,
            keyspace,
            users,
            sessions: Sessions::default(),
            maintenance,
            redis,
            etcd: input.etcd,
            compactions: Default::default(),
        };

        if state.version >= cluster_version::V7_DATABASES {
            input.databases(&mut state)?;
            if input.unix_offset_ms != state.keyspace.clock.offset_ms {
                return Err(invalid("it has two offsets of the Unix clock"));
            }
        }

        state.sessions = input.sessions(last, !state.users.is_empty())?;
        if let Some(extension) = input.extension.take() {
            if state.etcd.is_none_or(|etcd| etcd.compacted < extension.erased) {
                return Err(invalid("it has erased more than was compacted"));
            }
            state.keyspace.db0.details_mut().history.erased = extension.erased;
            state.keyspace.change_outages(|outages| *outages = extension.outages);
            state.keyspace.division = Some(extension.division);
            state.users.raise_to_v8();
            state.users.restore_limits(&extension.user_limits).map_err(invalid)?;
        }
        input.end()?;
        Ok(state)
    }
}

fn unknown_version(version: u64) -> io::Error {
    invalid(format!(
        "it has the format version {version}; this program reads versions {PLAIN} to \
         {WITH_BOUNDS}"
    ))
}

fn invalid(reason: impl Into<String>) -> io::Error {
    let reason: String = reason.into();
    io::Error::new(io::ErrorKind::InvalidData, format!("invalid store snapshot: {reason}"))
}
