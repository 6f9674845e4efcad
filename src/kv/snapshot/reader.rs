//! Decodes the header, keys, users and sessions of a snapshot, in the [format](super) of any
//! release. The bytes come from a disk or a peer, so malformed input is an error and not a panic.

use std::io::{self, BufRead, BufReader, Read};

use super::collections::COLLECTION;
use super::extension::Extension;
use super::{
    BUFFER, DETAILED, MAGIC, MAX_USERS_BYTES, PAGED, TOO_SHORT, WITH_BUDGET, WITH_DATABASES,
    WITH_MAINTENANCE, WITH_QUOTA, WITH_REDIS, WITH_USERS, invalid,
};
use crate::kv::api::command::Reply;
use crate::kv::api::transaction::{MAX_STEPS, OUTCOME_OVERHEAD};
use crate::kv::data::key::MapKey;
use crate::kv::data::stamp::Stamp;
use crate::kv::data::tree::Builder;
use crate::kv::data::value::Value;
use crate::kv::etcd;
use crate::kv::policy::cluster_version;
use crate::kv::policy::limits::Limits;
use crate::kv::policy::quota::QuotaState;
use crate::kv::redis::execute::MAX_RESPONSE;
use crate::kv::replicated::maintenance_state::MaintenanceState;
use crate::kv::sessions::Sessions;
use crate::kv::sessions::session::SessionState;
use crate::kv::store::{Store, Totals};
use crate::machine::At;
use crate::users::{User, UserId, Users};
use crate::wire::codec;

/// How many bytes an encoded reply has besides its value at most: a reply without a value holds at
/// most a message.
const REPLY_BESIDES_VALUE: usize = 1024;

pub(super) struct Reader<'a> {
    pub(super) input: BufReader<&'a mut dyn Read>,
    pub(super) limits: &'a Limits,
    pub(super) extension: Option<Extension>,
    pub(super) is_forked: bool,
    /// Set by [`version`](Self::version), from the format version of the state.
    pub(super) cluster_version: u32,
    pub(super) etcd: Option<etcd::State>,
    /// The offset of the Unix clock; `None` below cluster version 7.
    pub(super) unix_offset_ms: Option<i64>,
    /// The database that is being read.
    pub(super) database: u8,
}

impl<'a> Reader<'a> {
    pub(super) fn new(input: &'a mut dyn Read, limits: &'a Limits) -> io::Result<Self> {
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

    pub(super) fn has_collections(&self) -> bool {
        self.cluster_version >= cluster_version::V5_REDIS
    }

    pub(super) fn is_v6_or_newer(&self) -> bool {
        self.cluster_version >= cluster_version::V6_BUDGET
    }

    /// Reads what cluster versions 3 to 6 put in front of the state, and the version of the rest.
    pub(super) fn version(&mut self) -> io::Result<(usize, Option<MaintenanceState>)> {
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

    pub(super) fn fill(&mut self, bytes: &mut [u8]) -> io::Result<()> {
        self.input.read_exact(bytes).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => invalid(TOO_SHORT),
            _ => error,
        })
    }

    pub(super) fn array<const N: usize>(&mut self) -> io::Result<[u8; N]> {
        let mut array = [0; N];
        self.fill(&mut array)?;
        Ok(array)
    }

    pub(super) fn u64(&mut self) -> io::Result<u64> {
        self.array().map(u64::from_le_bytes)
    }

    pub(super) fn u32(&mut self) -> io::Result<usize> {
        Ok(u32::from_le_bytes(self.array()?) as usize)
    }

    /// Reads the next `len` bytes. Compare `len` with a limit before the call: this allocates all
    /// of it.
    pub(super) fn bytes(&mut self, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; len];
        self.fill(&mut bytes)?;
        Ok(bytes)
    }

    /// As [`bytes`](Self::bytes), without an allocation if they are in the buffer.
    pub(super) fn with_bytes<T>(
        &mut self,
        len: usize,
        read: impl FnOnce(&[u8]) -> T,
    ) -> io::Result<T> {
        let Some(buffered) = self.input.buffer().get(..len) else {
            return Ok(read(&self.bytes(len)?));
        };
        let result = read(buffered);
        self.input.consume(len);
        Ok(result)
    }

    pub(super) fn at(&mut self) -> io::Result<At> {
        Ok(At { index: self.u64()?, time_ms: self.u64()? })
    }

    /// Reads keys and values. `stamp` reads a stamp if the format has one. `visit` gets each key
    /// with its stamp, and may refuse it.
    pub(super) fn store(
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
    pub(super) fn stored_len(&mut self) -> io::Result<(usize, bool)> {
        let len = self.u32()?;
        let is_v7_or_newer = self.cluster_version >= cluster_version::V7_DATABASES;
        let is_paged = is_v7_or_newer && len != COLLECTION && len & PAGED != 0;
        Ok((if is_paged { len - PAGED } else { len }, is_paged))
    }

    pub(super) fn check_string(&self, len: usize) -> Result<(), String> {
        if len <= self.limits.max_string_bytes(self.cluster_version, u64::MAX) {
            Ok(())
        } else {
            self.limits.check_value("the value", len)
        }
    }

    pub(super) fn value(&mut self, len: usize, stamp: Option<Stamp>) -> io::Result<Value> {
        if len < BUFFER {
            self.with_bytes(len, |bytes| Value::copied(bytes, stamp))
        } else {
            let bytes =
                if len > self.limits.max_value_bytes { self.long(len)? } else { self.bytes(len)? };
            Ok(Value::restored(bytes, stamp))
        }
    }

    pub(super) fn users(&mut self, last: At) -> io::Result<Users> {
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

    pub(super) fn sessions(&mut self, last: At, have_owners: bool) -> io::Result<Sessions> {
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
    pub(super) fn long(&mut self, len: usize) -> io::Result<Vec<u8>> {
        let mut bytes = Vec::new();
        let mut input = self.input.by_ref().take(len as u64);
        input.read_to_end(&mut bytes)?;
        if bytes.len() == len { Ok(bytes) } else { Err(invalid(TOO_SHORT)) }
    }

    pub(super) fn end(&mut self) -> io::Result<()> {
        let mut rest = Vec::new();
        match self.input.by_ref().take(1).read_to_end(&mut rest)? {
            0 => Ok(()),
            _ => Err(invalid("bytes are left over after its end")),
        }
    }
}
