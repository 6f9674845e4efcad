//! How a command reaches keys. Every access is authorized here, because scripts and `SORT` compute
//! the names of their keys.

use std::borrow::Cow;
use std::cell::Cell;

use bytes::Bytes;

use super::execute::Setting;
use super::response::Wait;
use super::room::{MAX_REPLY, Room};
use super::state::RedisState;
use crate::kv::collection::{Collection, Kind};
use crate::kv::data::digest::mix;
use crate::kv::data::key::Key;
use crate::kv::data::stamp::Until;
use crate::kv::data::tree::PREFETCHED;
use crate::kv::data::value;
use crate::kv::history::Now;
use crate::kv::history::feed::Effect;
use crate::kv::keyspace::Keyspace;
use crate::kv::keyspace::shares::Share;
use crate::kv::policy::budget::{self, Exceeded};
use crate::kv::policy::cluster_version;
use crate::kv::policy::limits::Limits;
use crate::kv::policy::quota::ceiling;
use crate::kv::store::{ReadTime, Store};
use crate::machine::At;
use crate::resp::{TOO_LONG, Value, WRONG_TYPE};
use crate::users::{Principal, Range, Right, Users};

/// Why a command ended without a normal reply. A command must return this before its first change,
/// because it may not be rolled back. The exception is an exceeded [budget].
#[derive(Debug)]
pub(super) enum Stop {
    /// An error that concerns only this command.
    Error(Cow<'static, str>),
    /// Also aborts a transaction, whose later commands may rely on this one. A script can catch it.
    Refused(String),
    /// Also aborts a transaction or a script.
    Limit(String),
    Blocked(Box<Wait>),
    /// A query found a key that has expired but is not deleted yet, or would change the store.
    NeedsLog,
}

/// How Redis words a refusal at `maxmemory`.
pub(super) const OVER_MAXMEMORY: &str = "OOM command not allowed when used memory > 'maxmemory'.";

/// The work of checking one of a principal's permissions.
pub(super) fn permission_work(users: &Users, principal: Principal) -> usize {
    let grants = users.of(principal).into_iter().flat_map(|user| {
        let limited = users.database_grants(user.id).iter();
        user.grants.iter().chain(limited.map(|limited| &limited.grant))
    });
    grants.map(|grant| 10 + grant.prefix.len() / 16).sum()
}

pub(super) fn refusal(why: impl std::fmt::Display) -> Stop {
    Stop::Refused(format!("ERR {why}"))
}

pub(super) fn denied(why: String) -> Stop {
    Stop::Refused(format!("NOPERM {why}"))
}

pub(super) type Outcome<T = Value> = Result<T, Stop>;

impl From<&'static str> for Stop {
    fn from(text: &'static str) -> Self {
        Self::Error(text.into())
    }
}

impl From<String> for Stop {
    fn from(text: String) -> Self {
        Self::Error(text.into())
    }
}

impl From<Exceeded> for Stop {
    fn from(exceeded: Exceeded) -> Self {
        Self::Limit(format!("ERR {exceeded}"))
    }
}

impl From<Value> for Stop {
    fn from(error: Value) -> Self {
        match error {
            Value::Error(text) => Self::Error(text),
            _ => "ERR the command failed".into(),
        }
    }
}

pub(super) const NEEDS_V6: &str = "ERR this command needs cluster version 6: upgrade all nodes";
pub(super) const NEEDS_V7: &str = "ERR this command needs cluster version 7: upgrade all nodes";

/// The database and the cursor of a script's last `SCAN`, and the key at which that resumes.
type ScanCursor = ((u8, u64), Key);

/// Where a command comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Caller {
    /// A client that may block until a key changes.
    Blocking,
    /// A client that has blocked, and tries again.
    Woken,
    Client,
    Script,
}

impl Caller {
    pub fn can_wait(self) -> bool {
        matches!(self, Self::Blocking | Self::Woken)
    }
}

/// What happens when a command meets a key that has expired but is not deleted yet.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Overdue {
    /// No deadline has passed, so lookups skip the expiry check.
    Impossible,
    /// The query fails with [`Stop::NeedsLog`], and the front end resends it through the log. A
    /// query must not report the key as missing by the leader's clock alone: a new leader with a
    /// slower clock would return the key again.
    Stops,
    /// A logged request treats the key as missing. Log entries carry a time that never goes back,
    /// so every replica and every later leader agrees.
    IsMissing,
}

pub(super) struct Context<'a> {
    pub keyspace: &'a mut Keyspace,
    pub state: &'a mut RedisState,
    /// The cluster version.
    pub version: u32,
    pub limits: &'a Limits,
    /// See [`Limits::max_string_bytes`].
    pub max_string: usize,
    pub users: &'a Users,
    pub principal: Principal,
    pub has_full_access: bool,
    pub permission_work: usize,
    /// The request, whose large values the store may share.
    pub source: &'a Bytes,
    /// The revision and the cluster time.
    pub at: At,
    /// The Unix time for expiry and stream ids. It is constant during a request.
    pub unix_ms: i64,
    /// The cluster's quota.
    pub quota: Option<u64>,
    pub overdue: Overdue,
    /// Whether the request is neither logged nor streamed.
    pub is_query: bool,
    /// The memory of the whole budget, if the read gets only a part of that memory.
    pub undivided_memory: Option<usize>,
    /// `None` unless the leader evaluates the request: a logged `SCAN` must be charged for finding
    /// its cursor's key on every replica.
    pub script_cursor: Option<Cell<Option<ScanCursor>>>,

    // The current job, unit and command.
    pub database: u8,
    pub caller: Caller,
    pub room: Room,
    /// See [`charge_v5`](Self::charge_v5).
    pub elements_left: Cell<u64>,
    pub random: u64,
    lookups: Cell<Lookups>,
}

/// The current job's keyspace hits and misses. The response carries the counts, because the
/// client's node reports them in `INFO` and does not execute the commands.
#[derive(Clone, Copy, Default)]
struct Lookups {
    hits: u64,
    misses: u64,
    /// How many more lookups of the current command count.
    left: usize,
}

impl<'a> Context<'a> {
    pub fn new(
        keyspace: &'a mut Keyspace,
        state: &'a mut RedisState,
        setting: Setting<'a>,
    ) -> Self {
        let Setting { version, limits, users, principal, source, at, quota, budget } = setting;
        Self {
            keyspace,
            state,
            version,
            limits,
            max_string: limits.max_string_bytes(version, budget.map_or(0, |budget| budget.memory)),
            users,
            principal,
            has_full_access: users.allow_all(principal).is_ok(),
            permission_work: permission_work(users, principal),
            source,
            at,
            unix_ms: 0,
            quota,
            overdue: Overdue::Impossible,
            is_query: false,
            undivided_memory: None,
            script_cursor: None,
            database: 0,
            caller: Caller::Client,
            room: Room::new(MAX_REPLY),
            elements_left: Cell::new(0),
            random: 0,
            lookups: Cell::default(),
        }
    }

    /// Counts the next lookups as hits or misses: one for each key that the command names.
    pub fn count_lookups(&mut self, keys: usize) {
        self.lookups.get_mut().left = keys;
    }

    /// The hits and the misses since the last call.
    pub fn take_lookups(&mut self) -> (u64, u64) {
        let Lookups { hits, misses, .. } = self.lookups.take();
        (hits, misses)
    }

    /// The cluster's Unix time. Below cluster version 6 there is none, and the wall clock of the
    /// client's node counts.
    pub fn unix_us_or(&self, sent_us: u64) -> u64 {
        self.keyspace.clock.unix_us(self.at, self.version).unwrap_or(sent_us)
    }

    /// The [TTL time](crate::kv::keyspace::outages), in which keys and fields have their deadlines.
    pub fn ttl_time(&self) -> u64 {
        self.keyspace.ttl_time(self.at.time_ms)
    }

    /// The times for a native read, which never [stops](Overdue::Stops).
    pub fn read_time(&self) -> ReadTime {
        match self.overdue {
            Overdue::Stops => {
                ReadTime { now_ms: self.at.time_ms, settled_ms: self.keyspace.settled_ms }
            }
            Overdue::Impossible | Overdue::IsMissing => ReadTime::logged(self.at),
        }
    }

    /// Requires a permission in the selected database.
    pub fn allow(&self, right: Right, range: Range<'_>) -> Outcome<()> {
        self.allow_in([Some(self.database)], right, range)
    }

    /// Requires a permission in each of these databases; see [`Users::allow_in`]. The charge does
    /// not depend on their number, which keeps it as in cluster version 6.
    pub fn allow_in(
        &self,
        databases: impl IntoIterator<Item = Option<u8>>,
        right: Right,
        range: Range<'_>,
    ) -> Outcome<()> {
        if self.has_full_access {
            return Ok(());
        }
        budget::work(self.permission_work);
        let allow = |database| self.users.allow_in(database, self.principal, right, range);
        databases.into_iter().try_for_each(allow).map_err(denied)
    }

    pub fn allow_admin(&self) -> Outcome<()> {
        self.users.allow_all(self.principal).map_err(denied)
    }

    /// Refuses a name that no key can have.
    pub fn check_key(&self, key: &[u8]) -> Outcome<()> {
        self.limits.check_key(key).map_err(refusal)
    }

    /// A number below `bound`, from SplitMix64.
    pub fn random_below(&mut self, bound: usize) -> usize {
        self.random = self.random.wrapping_add(0x9e37_79b9_7f4a_7c15);
        ((u128::from(mix(self.random)) * bound as u128) >> 64) as usize
    }

    /// The selected database; `None` if it was never written to. Does not check permissions.
    pub fn keys(&self) -> Option<&Store> {
        self.keyspace.database(self.database)
    }

    /// At the first of each group of a command's keys, loads that group into the CPU's cache.
    pub fn prefetch(&self, keys: &[&[u8]], next: usize) {
        if let Some(store) = self.keys().filter(|_| next.is_multiple_of(PREFETCHED)) {
            store.prefetch_keys(keys[next..].iter().copied().take(PREFETCHED));
        }
    }

    /// The selected database. Does not check permissions.
    pub fn keys_mut(&mut self) -> &mut Store {
        self.keyspace.database_mut(self.database)
    }

    /// Checks write permission on the key, and returns the selected database.
    pub fn writing(&mut self, key: &[u8]) -> Outcome<&mut Store> {
        self.allow(Right::Write, Range::one(key))?;
        Ok(self.keys_mut())
    }

    /// Runs `act` with another database selected.
    pub fn within<T>(&mut self, database: u8, act: impl FnOnce(&mut Self) -> T) -> T {
        let selected = std::mem::replace(&mut self.database, database);
        let result = act(self);
        self.database = selected;
        result
    }

    pub fn value(&self, key: &[u8]) -> Outcome<Option<&value::Value>> {
        budget::check()?;
        self.allow(Right::Read, Range::one(key))?;
        let value = match self.keys().and_then(|keys| keys.value(key)) {
            Some(value) if self.is_live(value)? => Some(value),
            _ => None,
        };

        if value.is_some() {
            self.keyspace.eviction_of(self.database).note_read(self.database, key);
        }
        if let Lookups { hits, misses, left: left @ 1.. } = self.lookups.get() {
            let is_hit = u64::from(value.is_some());
            let (hits, misses) = (hits + is_hit, misses + 1 - is_hit);
            self.lookups.set(Lookups { hits, misses, left: left - 1 });
        }

        Ok(value)
    }

    /// Whether a value has not expired. See [`Overdue`].
    pub fn is_live(&self, value: &value::Value) -> Outcome<bool> {
        let has_no_fields = |hash: &Collection| hash.has_expired(self.ttl_time());
        let has_expired =
            || self.is_past(value) || value.expiring_hash().is_some_and(has_no_fields);
        match self.overdue {
            Overdue::Stops if has_expired() => Err(Stop::NeedsLog),
            Overdue::IsMissing => Ok(!has_expired()),
            _ => Ok(true),
        }
    }

    /// Whether the key's own TTL has run out.
    fn is_past(&self, value: &value::Value) -> bool {
        matches!(value.until(), Until::Time(end) if end < self.ttl_time())
    }

    /// Deletes a key that has expired, so that a write does not build on its value or its TTL.
    pub fn expire(&mut self, key: &[u8]) -> Outcome<()> {
        if let Some(value) = self.keys().and_then(|keys| keys.value(key))
            && !self.is_live(value)?
        {
            let at = self.at;
            if self.is_past(value) {
                self.keys_mut().remove(at, key, Now::Expired);
            } else {
                self.keys_mut().expire_named(at, key, std::iter::empty());
            }
        }
        Ok(())
    }

    /// The bytes that count against the quota.
    pub fn usage(&self) -> u64 {
        self.keyspace.usage()
    }

    /// The usage and the quota of a share; `None` if it has no quota.
    pub fn usage_and_quota(&self, share: Share) -> Option<(u64, u64)> {
        let quota = self.keyspace.quota_of(share, self.quota)?;
        Some((self.keyspace.usage_in(share), quota))
    }

    /// How many bytes can be added to the selected database before it reaches the [`ceiling`] of
    /// its quota.
    pub fn growth_left(&self) -> usize {
        self.growth_left_in(self.keyspace.share_of(self.database))
    }

    pub fn growth_left_in(&self, share: Share) -> usize {
        let left =
            self.usage_and_quota(share).map(|(usage, quota)| ceiling(quota).saturating_sub(usage));
        left.and_then(|left| left.try_into().ok()).unwrap_or(usize::MAX)
    }

    /// The refusal of a write. With `maxmemory` set, clients look for the error text of Redis.
    pub fn over_quota(&self, share: Share, usage: u64, quota: u64) -> Stop {
        Stop::Refused(match (share, self.keyspace.eviction.maxmemory) {
            (Share::Own(number), _) => {
                format!("{OVER_MAXMEMORY} Database {number} would take {usage} of {quota} bytes")
            }
            (Share::Shared, Some(_)) => {
                format!("{OVER_MAXMEMORY} The store would take {usage} of {quota} bytes")
            }
            (Share::Shared, None) => format!("OOM {}", self.keyspace.refusal(share, usage, quota)),
        })
    }

    /// Whether `maxmemory` was lowered so far that the usage is beyond its [`ceiling`], and nothing
    /// is being evicted.
    pub fn is_beyond_maxmemory(&self) -> bool {
        let eviction = self.keyspace.eviction_of(self.database);
        eviction.maxmemory.is_some() && !eviction.is_on() && self.growth_left() == 0
    }

    /// Refuses to add more than [`growth_left`](Self::growth_left).
    pub fn check_growth(&self, bytes: usize) -> Outcome<()> {
        let share = self.keyspace.share_of(self.database);
        match self.usage_and_quota(share) {
            Some((usage, quota)) if bytes > self.growth_left() => {
                Err(self.over_quota(share, usage + bytes as u64, quota))
            }
            _ => Ok(()),
        }
    }

    pub fn exists(&self, key: &[u8]) -> Outcome<bool> {
        Ok(self.value(key)?.is_some())
    }

    /// How long a key lives; `None` if the key is missing.
    pub fn until(&self, key: &[u8]) -> Outcome<Option<Until>> {
        Ok(self.value(key)?.map(value::Value::until))
    }

    /// A key's value, which must be a string.
    pub fn string(&self, key: &[u8]) -> Outcome<Option<&value::Value>> {
        match self.value(key)? {
            Some(value) if value.kind().is_some() => Err(WRONG_TYPE.into()),
            value => Ok(value),
        }
    }

    /// A string as contiguous bytes; empty if the key is missing.
    pub fn bytes(&self, key: &[u8]) -> Outcome<Bytes> {
        let value = self.string(key)?;
        let len = value.map_or(0, value::Value::len);
        self.charge_v5(len / 64)?;
        self.check_copy(len)?;
        Ok(value.map(value::Value::to_bytes).unwrap_or_default())
    }

    /// Fails before `bytes` are allocated if they would exceed the budget. A check after the
    /// allocation suffices for one value, but a long string can take half of the budget.
    pub fn check_copy(&self, bytes: usize) -> Outcome<()> {
        if bytes > self.limits.max_value_bytes {
            budget::check_allocation(bytes)?;
        }
        Ok(())
    }

    /// A string as a reply.
    pub fn reply_with(&self, value: Option<&value::Value>) -> Outcome {
        let mut room = self.room;
        room.take(value.map_or(0, value::Value::len))?;
        Ok(value.map_or(Value::Null, |value| Value::Bulk(value.to_bytes())))
    }

    /// `until: None` keeps the TTL.
    pub fn set_string(&mut self, key: &[u8], value: &[u8], until: Option<Until>) -> Outcome<()> {
        self.set_string_as("", key, value, until)
    }

    /// As [`set_string`](Self::set_string), with another keyspace event than `set`.
    pub fn set_string_as(
        &mut self,
        event: &'static str,
        key: &[u8],
        value: &[u8],
        until: Option<Until>,
    ) -> Outcome<()> {
        self.check_key(key)?;
        self.check_length(value.len())?;
        let at = self.at;
        let source = self.source;
        let max_len = self.limits.max_value_bytes;
        let make =
            |_: Option<&_>, stamp| value::Value::new(source, value, stamp).marked_long(max_len);
        self.writing(key)?.with_event(event, |keys| keys.set(at, key, until, make));
        Ok(())
    }

    /// The length of a string once it is padded with zeros to at least `len` bytes.
    pub fn padded_length(&self, key: &[u8], len: usize) -> Outcome<usize> {
        let string = self.string(key)?;
        let old = string.map_or(0, value::Value::len);
        self.charge_v5(old / 64)?;
        if len > old {
            self.check_length(len)?;
        }

        // The first overwrite copies the whole string into pages.
        let paged = string.filter(|string| string.is_paged()).map_or(0, |_| old);
        self.check_copy(len.max(old) - paged)?;
        self.charge_v5(len / 64)?;
        Ok(len.max(old))
    }

    /// See [`Store::overwrite_parts`].
    pub fn overwrite(
        &mut self,
        event: &'static str,
        key: &[u8],
        len: usize,
        parts: &[(usize, &[u8])],
    ) -> Outcome<()> {
        self.check_key(key)?;
        let at = self.at;
        let limits = self.limits;
        let keys = self.writing(key)?;
        keys.with_event(event, |keys| keys.overwrite_parts(at, key, len, parts, limits));
        Ok(())
    }

    pub fn check_length(&self, len: usize) -> Outcome<()> {
        if len > self.max_string { Err(TOO_LONG.into()) } else { Ok(()) }
    }

    /// Returns whether the key existed.
    pub fn delete(&mut self, key: &[u8]) -> Outcome<bool> {
        self.delete_as("", key)
    }

    /// As [`delete`](Self::delete), with another keyspace event than `del`.
    pub fn delete_as(&mut self, event: &'static str, key: &[u8]) -> Outcome<bool> {
        let at = self.at;
        let remove = |keys: &mut Store| keys.remove(at, key, Now::Deleted);
        Ok(self.exists(key)? && self.writing(key)?.with_event(event, remove))
    }

    /// Adds a keyspace event to a stream that the command has updated.
    pub fn stream_event(&mut self, event: &'static str, key: &[u8]) {
        let at = self.at;
        let keys = self.keys_mut();
        keys.with_event(event, |keys| keys.notify(at, key, Effect::StreamEvent));
    }

    /// Replaces a key of any type.
    pub fn put(
        &mut self,
        key: &[u8],
        mut value: value::Value,
        until: Until,
        event: &'static str,
    ) -> Outcome<()> {
        self.check_key(key)?;
        let at = self.at;
        self.writing(key)?.with_event(event, |keys| {
            keys.set(at, key, Some(until), |_, stamp| {
                value.restamp(stamp);
                value
            })
        });
        Ok(())
    }

    /// A key's collection, which is empty if the key is missing.
    pub fn read(&self, key: &[u8], kind: Kind) -> Outcome<Collection> {
        self.visible(self.stored(key, kind)?, None)
    }

    /// As [`read`](Self::read), for a command that looks only at the named fields.
    pub fn read_fields(&self, key: &[u8], kind: Kind, names: &[&[u8]]) -> Outcome<Collection> {
        self.visible(self.stored(key, kind)?, Some(names))
    }

    fn stored(&self, key: &[u8], kind: Kind) -> Outcome<Collection> {
        let found = self.collection(key)?.unwrap_or(Collection::new(kind));
        if found.kind != kind {
            return Err(WRONG_TYPE.into());
        }
        Ok(found)
    }

    /// A key's collection of any type, with its expired fields; `None` if the key is missing.
    pub fn collection(&self, key: &[u8]) -> Outcome<Option<Collection>> {
        let Some(value) = self.value(key)? else {
            return Ok(None);
        };
        // A collection of one leaf is copied.
        budget::allocate(256 + value.size().min(1024));
        Ok(Some(value.collection().ok_or(WRONG_TYPE)?))
    }

    pub fn is_v7_or_newer(&self) -> bool {
        self.version >= cluster_version::V7_DATABASES
    }

    /// Whether sets of integers and stream entries get their compact forms.
    pub fn packs(&self) -> bool {
        self.is_v7_or_newer()
    }

    /// See [`Store::update`].
    pub fn update<T>(
        &mut self,
        key: &[u8],
        kind: Kind,
        event: &'static str,
        change: impl FnOnce(&mut Collection) -> Outcome<T>,
    ) -> Outcome<T> {
        let at = self.at;
        let is_v6_or_newer = !self.is_v5_or_older();
        let packs = self.packs();
        let mut is_only_read = false;
        let change = |collection: &mut Collection| {
            let is_new = !collection.exists();
            let result = change(collection);
            if packs && is_new {
                collection.pack_integers();
            }
            if is_v6_or_newer {
                collection.index_if_long();
            }
            is_only_read = !is_new && !collection.is_changed;
            result
        };

        let result = self.writing(key)?.update(at, key, kind, event, change);
        // The key keeps its stamp, so eviction would take the key for idle.
        if is_only_read {
            self.keyspace.eviction_of(self.database).note_read(self.database, key);
        }
        result.ok_or(WRONG_TYPE)?
    }

    /// Stores the result of a command such as `SUNIONSTORE`, and replies with its length.
    pub fn save(&mut self, key: &[u8], mut collection: Collection, event: &'static str) -> Outcome {
        self.allow(Right::Write, Range::one(key))?;
        if self.packs() {
            collection.pack_integers();
        }

        let len = collection.len();
        if len == 0 {
            self.delete(key)?;
        } else {
            self.put(key, value::Value::of_collection(collection, None), Until::Deleted, event)?;
        }
        Ok(Value::count(len))
    }

    /// Whether a woken client keeps waiting for a key because it now has another type, as in Redis.
    pub fn skips(&self, key: &[u8], kind: Kind) -> Outcome<bool> {
        Ok(self.caller == Caller::Woken
            && self.value(key)?.is_some_and(|value| value.kind() != Some(kind)))
    }

    /// As [`read`](Self::read), but a key that the client [skips](Self::skips) is empty.
    pub fn read_awaited(&self, key: &[u8], kind: Kind) -> Outcome<Collection> {
        if self.skips(key, kind)? { Ok(Collection::new(kind)) } else { self.read(key, kind) }
    }

    /// Ends a blocking command that found nothing. A caller that cannot wait gets `nothing`.
    pub fn block(&self, kind: Kind, keys: &[&[u8]], timeout_ms: u64, nothing: Value) -> Outcome {
        if !self.caller.can_wait() {
            return Ok(nothing);
        }
        // The response repeats the keys, and may repeat the command.
        { self.room }.take(keys.iter().map(|key| 2 * key.len() + 64).sum())?;
        let keys = keys.iter().map(|key| Bytes::copy_from_slice(key)).collect();
        Err(Stop::Blocked(Box::new(Wait { kind, keys, timeout_ms, words: Vec::new() })))
    }
}
