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
use std::io::{self, BufRead, BufReader, BufWriter, Read, Write};

use super::etcd;
use super::keyspace::Keyspace;
use super::policy::cluster_version;
use super::redis::execute::MAX_RESPONSE;
use super::redis::state::RedisState;
use super::sessions::Sessions;
use super::store::{Store, Totals};
use crate::kv::api::command::Reply;
use crate::kv::api::transaction::{MAX_STEPS, OUTCOME_OVERHEAD};
use crate::kv::data::key::MapKey;
use crate::kv::data::stamp::Stamp;
use crate::kv::data::tree::Builder;
use crate::kv::data::value::Value;
use crate::kv::policy::limits::Limits;
use crate::kv::policy::quota::QuotaState;
use crate::kv::replicated::maintenance_state::MaintenanceState;
use crate::kv::sessions::session::SessionState;
use crate::machine::At;
use crate::users::{User, UserId, Users};
use crate::wire::codec;
use collections::COLLECTION;
use extension::Extension;

mod collections;
mod databases;
mod details;
pub(super) mod extension;
mod history;
#[cfg(feature = "cli")]
pub(super) mod records;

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

/// How many bytes an encoded reply has besides its value at most: a reply without a value holds at
/// most a message.
const REPLY_BESIDES_VALUE: usize = 1024;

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

struct Writer<'a>(BufWriter<&'a mut dyn Write>);

impl Writer<'_> {
    fn state(&mut self, state: &Snapshot) -> io::Result<()> {
        if state.version >= cluster_version::V8_ISOLATION {
            self.extension(state)?;
        }
        self.bytes(&MAGIC)?;

        if let Some(maintenance) = state.maintenance {
            self.u32(match state.version {
                ..cluster_version::V4_QUOTA => WITH_MAINTENANCE,
                cluster_version::V4_QUOTA => WITH_QUOTA,
                cluster_version::V5_REDIS => WITH_REDIS,
                cluster_version::V6_BUDGET => WITH_BUDGET,
                cluster_version::V7_DATABASES.. => WITH_DATABASES,
            })?;
            self.u64(maintenance.offset)?;
            self.u64(maintenance.checkpoint_ms)?;
            if let Some(quota) = &maintenance.quota {
                let quota = codec::to_bytes(quota);
                self.bytes(&[quota.len() as u8])?;
                self.bytes(&quota)?;
            }
            self.numbers(state.etcd.iter().flat_map(etcd::State::numbers))?;
            if state.version >= cluster_version::V7_DATABASES {
                self.u64(maintenance.imported)?;
                self.u64(state.keyspace.clock.offset_ms.unwrap_or(i64::MIN).cast_unsigned())?;
            }
        }

        let details = state.keyspace.db0.details();
        let has_users = !state.users.is_empty();
        self.u32(match details {
            None => PLAIN,
            Some(_) if has_users => WITH_USERS,
            Some(_) => DETAILED,
        })?;
        self.at(state.last)?;
        if has_users {
            self.with_len(&codec::to_bytes(&state.users.iter().collect::<Vec<_>>()))?;
        }

        match details {
            Some(details) => {
                self.detailed_store(&state.keyspace.db0, details, has_users, state.etcd)?
            }
            None => self.store(&state.keyspace.db0, |_, _| Ok(()))?,
        }

        if state.version >= cluster_version::V5_REDIS {
            self.redis_state(state)?;
        }
        if state.version >= cluster_version::V7_DATABASES {
            self.databases(state)?;
        }
        self.sessions(state)?;
        self.0.flush()
    }

    fn bytes(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.0.write_all(bytes)
    }

    fn u64(&mut self, number: u64) -> io::Result<()> {
        self.bytes(&number.to_le_bytes())
    }

    fn u32(&mut self, number: usize) -> io::Result<()> {
        let number = u32::try_from(number)
            .expect("no key, value or reply is longer than the largest message");
        self.bytes(&number.to_le_bytes())
    }

    fn numbers(&mut self, numbers: impl IntoIterator<Item = u64>) -> io::Result<()> {
        numbers.into_iter().try_for_each(|number| self.u64(number))
    }

    /// Writes bytes after their length.
    fn with_len(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.u32(bytes.len())?;
        self.bytes(bytes)
    }

    fn at(&mut self, at: At) -> io::Result<()> {
        self.numbers([at.index, at.time_ms])
    }

    /// Writes keys and values. `stamp` writes the stamp of a value, if the format has one.
    fn store(
        &mut self,
        store: &Store,
        stamp: impl Fn(&mut Self, &Value) -> io::Result<()>,
    ) -> io::Result<()> {
        self.u64(store.len() as u64)?;
        for (key, value) in store.iter() {
            self.u32(key.len())?;
            let collection = value.collection();
            let len = value.len() | if value.is_paged() { PAGED } else { 0 };
            self.u32(collection.as_ref().map_or(len, |_| COLLECTION))?;
            stamp(self, value)?;
            self.bytes(&key)?;
            collection.iter().try_for_each(|collection| self.collection(collection))?;
            value.pieces().try_for_each(|piece| self.bytes(piece))?;
        }
        Ok(())
    }

    fn sessions(&mut self, state: &Snapshot) -> io::Result<()> {
        let live = || state.sessions.live(state.last.time_ms, state.session_ttl_ms);
        self.u64(state.sessions.duplicates())?;
        self.u64(live().count() as u64)?;

        let mut encoded = Vec::new();
        for (id, session) in live() {
            self.u64(id)?;
            if !state.users.is_empty() {
                self.u64(session.owner)?;
            }
            self.at(session.last_used)?;
            self.u64(session.lowest_unanswered())?;
            self.u64(session.kept().replies)?;
            for (seq, reply) in session.replies() {
                encoded.clear();
                codec::encode(reply, &mut encoded);
                self.u64(*seq)?;
                self.with_len(&encoded)?;
            }
        }
        Ok(())
    }
}

struct Reader<'a> {
    input: BufReader<&'a mut dyn Read>,
    limits: &'a Limits,
    extension: Option<Extension>,
    is_forked: bool,
    /// Set by [`version`](Self::version), from the format version of the state.
    cluster_version: u32,
    etcd: Option<etcd::State>,
    /// The offset of the Unix clock; `None` below cluster version 7.
    unix_offset_ms: Option<i64>,
    /// The database that is being read.
    database: u8,
}

impl<'a> Reader<'a> {
    fn new(input: &'a mut dyn Read, limits: &'a Limits) -> io::Result<Self> {
        let mut reader = Self {
            input: BufReader::with_capacity(BUFFER, input),
            limits,
            extension: None,
            is_forked: false,
            cluster_version: cluster_version::V1_PLAIN,
            etcd: None,
            unix_offset_ms: None,
            database: 0,
        };

        let mut magic = reader.array()?;
        if magic == codec::extension::MAGIC {
            reader.extension = Some(reader.extension()?);
            magic = reader.array()?;
        }
        if magic != MAGIC {
            return Err(invalid("it does not begin with `rkvstate`"));
        }
        Ok(reader)
    }

    fn has_collections(&self) -> bool {
        self.cluster_version >= cluster_version::V5_REDIS
    }

    fn is_v6_or_newer(&self) -> bool {
        self.cluster_version >= cluster_version::V6_BUDGET
    }

    /// Reads what cluster versions 3 to 6 put in front of the state, and the version of the rest.
    fn version(&mut self) -> io::Result<(usize, Option<MaintenanceState>)> {
        let version = self.u32()?;
        self.cluster_version = match version {
            WITH_DATABASES if let Some(extension) = &self.extension => extension.cluster_version,
            _ if self.extension.is_some() => {
                return Err(invalid(format!("version {version} has no extension")));
            }
            DETAILED | WITH_USERS => cluster_version::V2_DETAILED,
            WITH_MAINTENANCE => cluster_version::V3_MAINTENANCE,
            WITH_QUOTA => cluster_version::V4_QUOTA,
            WITH_REDIS => cluster_version::V5_REDIS,
            WITH_BUDGET => cluster_version::V6_BUDGET,
            WITH_DATABASES => cluster_version::V7_DATABASES,
            _ => cluster_version::V1_PLAIN,
        };
        if self.cluster_version < cluster_version::V3_MAINTENANCE {
            return Ok((version, None));
        }

        let mut maintenance = MaintenanceState {
            offset: self.u64()?,
            imported: 0,
            eviction_threshold: self
                .extension
                .as_ref()
                .and_then(|extension| extension.eviction_threshold),
            checkpoint_ms: self.u64()?,
            quota: (version >= WITH_QUOTA).then(|| self.quota()).transpose()?,
        };

        if self.is_v6_or_newer() {
            self.etcd = Some(etcd::State {
                since: self.u64()?,
                compacted: self.u64()?,
                history_bytes: Some(self.u64()?).filter(|bytes| *bytes != 0),
            });
        }
        if self.cluster_version >= cluster_version::V7_DATABASES {
            maintenance.imported = self.u64()?;
            if maintenance.imported > maintenance.offset {
                return Err(invalid("its imports have added more than its offset"));
            }
            self.unix_offset_ms =
                Some(self.u64()?.cast_signed()).filter(|offset_ms| *offset_ms != i64::MIN);
        }

        self.is_forked = maintenance.offset_of_forks() > 0;
        match self.u32()? {
            version @ (DETAILED | WITH_USERS) => Ok((version, Some(maintenance))),
            inner => Err(invalid(format!("version {version} cannot contain version {inner}"))),
        }
    }

    fn quota(&mut self) -> io::Result<QuotaState> {
        let [len] = self.array()?;
        let bytes = self.bytes(len.into())?;
        let quota = codec::decode(&bytes).ok();
        let quota = quota.filter(|quota| codec::to_bytes(quota) == bytes);
        quota.ok_or_else(|| invalid("the quota is not in the form in which the store writes it"))
    }

    fn fill(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        self.input.read_exact(bytes).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => invalid(TOO_SHORT),
            _ => error,
        })
    }

    fn array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut array = [0; N];
        self.fill(&mut array)?;
        Ok(array)
    }

    fn u64(&mut self) -> io::Result<u64> {
        self.array().map(u64::from_le_bytes)
    }

    fn u32(&mut self) -> io::Result<usize> {
        Ok(u32::from_le_bytes(self.array()?) as usize)
    }

    /// Reads the next `len` bytes. Compare `len` with a limit before the call: this allocates all
    /// of it.
    fn bytes(&mut self, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len];
        self.fill(&mut bytes)?;
        Ok(bytes)
    }

    /// As [`bytes`](Self::bytes), without an allocation if they are in the buffer.
    fn with_bytes<T>(&mut self, len: usize, read: impl FnOnce(&[u8]) -> T) -> io::Result<T> {
        let Some(buffered) = self.input.buffer().get(..len) else {
            return Ok(read(&self.bytes(len)?));
        };
        let result = read(buffered);
        self.input.consume(len);
        Ok(result)
    }

    fn at(&mut self) -> io::Result<At> {
        Ok(At { index: self.u64()?, time_ms: self.u64()? })
    }

    /// Reads keys and values. `stamp` reads a stamp if the format has one. `visit` gets each key
    /// with its stamp, and may refuse it.
    fn store(
        &mut self,
        mut stamp: impl FnMut(&mut Self) -> io::Result<Option<Stamp>>,
        mut visit: impl FnMut(&MapKey, Option<Stamp>) -> Result<(), String>,
    ) -> io::Result<Store> {
        let mut map = Builder::new();
        let mut totals = Totals::default();
        let mut previous_key = MapKey::new(b"");

        let count = self.u64()?;
        for number in 1..=count {
            let in_item = |reason| invalid(format!("key {number} of {count}: {reason}"));
            let key_len = self.u32()?;
            let (value_len, is_paged) = self.stored_len()?;
            self.limits.check_key_len(key_len).map_err(in_item)?;
            let is_collection = value_len == COLLECTION && self.has_collections();
            if !is_collection {
                self.check_string(value_len).map_err(in_item)?;
            }

            let stamp = stamp(self)?;
            let key = self.with_bytes(key_len, MapKey::new)?;
            if key <= previous_key {
                return Err(in_item("it does not follow the one before it".into()));
            }
            visit(&key, stamp).map_err(in_item)?;
            previous_key = key.clone();

            let value = if is_collection {
                Value::of_collection(self.collection()?, stamp)
            } else if is_paged {
                self.value(value_len, stamp)?.into_paged()
            } else {
                self.value(value_len, stamp)?
            };
            let value = value.marked_long(self.limits.max_value_bytes);
            if value.is_paged() != is_paged {
                return Err(in_item("it is too short for pages".into()));
            }
            totals.insert(&key, &value);
            map.push(key, value);
        }

        let mut store = Store::restored(map.finish(), totals);
        store.version = self.cluster_version;
        Ok(store)
    }

    /// The length of a key's value, and whether the value is paged.
    fn stored_len(&mut self) -> io::Result<(usize, bool)> {
        let len = self.u32()?;
        let is_v7_or_newer = self.cluster_version >= cluster_version::V7_DATABASES;
        let is_paged = is_v7_or_newer && len != COLLECTION && len & PAGED != 0;
        Ok((if is_paged { len - PAGED } else { len }, is_paged))
    }

    fn check_string(&self, len: usize) -> Result<(), String> {
        if len <= self.limits.max_string_bytes(self.cluster_version, u64::MAX) {
            Ok(())
        } else {
            self.limits.check_value("the value", len)
        }
    }

    fn value(&mut self, len: usize, stamp: Option<Stamp>) -> io::Result<Value> {
        if len < BUFFER {
            self.with_bytes(len, |bytes| Value::copied(bytes, stamp))
        } else {
            let bytes =
                if len > self.limits.max_value_bytes { self.long(len)? } else { self.bytes(len)? };
            Ok(Value::restored(bytes, stamp))
        }
    }

    fn users(&mut self, last: At) -> io::Result<Users> {
        let len = self.u32()?;
        if len > MAX_USERS_BYTES {
            return Err(invalid("it has more users than there can be"));
        }
        let bytes = self.long(len)?;
        let users = codec::decode::<Vec<User>>(&bytes);
        let users = users.map_err(|error| invalid(format!("the users: {error}")))?;
        if users.is_empty() || codec::to_bytes(&users) != bytes {
            return Err(invalid("the users are not in the form in which the store writes them"));
        }
        Users::restored(users, last.index).map_err(invalid)
    }

    fn sessions(&mut self, last: At, have_owners: bool) -> io::Result<Sessions> {
        let mut sessions = Sessions::with_duplicates(self.u64()?);
        let count = self.u64()?;
        for number in 1..=count {
            let id = self.u64()?;
            let owner = if have_owners { self.u64()? } else { 0 };
            let session = self.session(id, owner)?;
            sessions
                .restore(id, session, last, self.limits)
                .map_err(|reason| invalid(format!("session {number} of {count}: {reason}")))?;
        }
        sessions.check_restored(self.limits).map_err(invalid)?;
        Ok(sessions)
    }

    fn session(&mut self, id: u64, owner: UserId) -> io::Result<SessionState> {
        let in_session = |reason| invalid(format!("session {id}: {reason}"));
        let last_used = self.at()?;
        let lowest_unanswered = self.u64()?;
        let mut session =
            SessionState::restored(owner, last_used, lowest_unanswered).map_err(in_session)?;

        for _ in 0..self.u64()? {
            let seq = self.u64()?;
            let reply = self.reply()?;
            session.restore(seq, reply, self.limits, self.has_collections()).map_err(in_session)?;
        }
        Ok(session)
    }

    fn reply(&mut self) -> io::Result<Reply> {
        let len = self.u32()?;
        let max_len = self.limits.max_answers() + MAX_STEPS * OUTCOME_OVERHEAD;
        let max_len = if self.has_collections() { max_len.max(MAX_RESPONSE) } else { max_len };
        if len > max_len + REPLY_BESIDES_VALUE {
            return Err(invalid(format!("a reply of {len} bytes is too long")));
        }

        // The answers of a transaction may be long.
        let bytes = self.long(len)?;
        let reply = Reply::decode(&bytes).map_err(|error| invalid(format!("a reply: {error}")))?;
        // The codec also accepts a number in more bytes than it needs. Such a reply is refused:
        // otherwise two different streams would hold the same state.
        if codec::to_bytes(&reply) == bytes {
            Ok(reply)
        } else {
            Err(invalid("a reply is not in the form in which the store writes it"))
        }
    }

    /// Reads `len` bytes, allocating as they arrive, because the length is untrusted.
    fn long(&mut self, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        let mut input = self.input.by_ref().take(len as u64);
        input.read_to_end(&mut bytes)?;
        if bytes.len() == len { Ok(bytes) } else { Err(invalid(TOO_SHORT)) }
    }

    fn end(&mut self) -> io::Result<()> {
        let mut rest = Vec::new();
        match self.input.by_ref().take(1).read_to_end(&mut rest)? {
            0 => Ok(()),
            _ => Err(invalid("bytes are left over after its end")),
        }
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
