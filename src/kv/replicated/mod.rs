//! The store and the sessions as one state machine.
//!
//! Everything here runs on every replica for every entry of the log, so it must be deterministic:
//! what a command does depends on the command, its index, its cluster time, the state, and the
//! limits, which are the same on all nodes.

use std::io;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;

use super::describe;
use super::etcd::{self, request::Envelope as EtcdEnvelope};
use super::redis::request::{self, Envelope};
use super::redis::state::{RedisState, read_sample};
use super::redis::table::{GROW, SCRIPT, SLOW};
use crate::kv::api::command::{Command, CommandOf, Query, Reply};
use crate::kv::api::maintenance::{Maintenance, MaintenanceState};
use crate::kv::data::digest::Digest;
use crate::kv::history::feed::Feed;
use crate::kv::history::query::Events;
use crate::kv::policy::budget::{Budget, MAX_WORK};
use crate::kv::policy::cluster_version;
use crate::kv::policy::limits::Limits;
use crate::kv::policy::quota::{Quota, QuotaState};
use crate::kv::policy::required_version;

use super::sessions::Sessions;
use super::snapshot::Snapshot;
use super::store::Store;
use crate::audit::Record;
use crate::kv::api::transaction::Transaction;
use crate::kv::data::stamp::Revision;
use crate::machine::{At, Gate, Resources, StateMachine};
use crate::users::{Principal, Users};
use crate::wire::codec;

use native_requests::logged_users;

pub(super) mod audit;
mod etcd_requests;
mod eviction;
mod maintenance_commands;
mod native_requests;
pub(super) mod redis_requests;

/// How many bytes a reply counts for in [`Kv::weight`](StateMachine::weight), in addition to the
/// value or the page in it. Without this overhead, any number of empty replies would count as no
/// work.
const REPLY_OVERHEAD: usize = 64;

/// While anything has a deadline, the leader logs a command at least this often, in milliseconds.
/// Only the log keeps cluster time, so this bounds what a restart of all nodes adds to a TTL.
const LOG_TIME_MS: u64 = 1000;

/// The key/value store that the cluster replicates. A clone is made in O(1).
///
/// ```
/// use bytes::Bytes;
/// use raftkv::kv::{Command, Kv, Limits, Op, Query, Reply};
/// use raftkv::machine::{At, StateMachine};
///
/// let mut kv = Kv::new(Limits::default());
/// let at = |index| At { index, time_ms: 0 };
///
/// let opened = kv.apply(at(1), &Command::OpenSession.to_bytes());
/// assert_eq!(opened, Reply::Opened(1));
///
/// let append = Command::Execute {
///     session: 1,
///     seq: 1,
///     lowest_unanswered: 1,
///     op: Op::Append { key: "greeting".into(), value: "hello".into() },
/// };
/// assert_eq!(kv.apply(at(2), &append.to_bytes()), Reply::Appended(5));
///
/// // The network repeats the command: it gets the same answer, and nothing happens twice.
/// assert_eq!(kv.apply(at(3), &append.to_bytes()), Reply::Appended(5));
///
/// let get = Query::Get { key: "greeting".into() };
/// assert_eq!(kv.query(0, &get.to_bytes()), Reply::Value(Some(Bytes::from("hello"))));
/// ```
#[derive(Clone)]
pub struct Kv {
    /// The limits in force: their `history_bytes` follows the replicated setting.
    limits: Limits,
    /// The size of the history without that setting. It is part of the identity.
    default_history_bytes: usize,
    store: Store,
    users: Users,
    sessions: Sessions,
    /// The revision and the cluster time of the last command applied; zeros if there was none.
    last: At,
    /// `None` below cluster version 3.
    maintenance: Option<MaintenanceState>,
    /// `None` below cluster version 5.
    redis: Option<RedisState>,
    /// `None` below cluster version 6.
    etcd: Option<etcd::State>,
    /// Not replicated.
    feed: Feed,
    /// A buffer for the notices of one command.
    notices: Vec<u8>,
    /// The audit records of the last command, until the node takes them. Not replicated.
    audited: Vec<Record>,
    /// A setting of this replica, which counts while it leads.
    script_time_limit: Option<Duration>,
    /// A setting of this replica, which counts while it leads.
    verify_interval: Option<Duration>,
    /// A setting of this replica.
    memory_limit: Option<u64>,
    /// The work of the budget. Only tests change it.
    max_work: u64,
    /// The latest checkpoint with its log index, until the node takes it.
    checkpoint: Option<Box<(u64, Snapshot)>>,
}

impl Kv {
    /// How often replicas compare their state by default.
    pub const VERIFY_INTERVAL: Duration = Duration::from_secs(600);

    /// How long a Redis script may run by default.
    pub const SCRIPT_TIME_LIMIT: Duration = Duration::from_secs(1);

    /// The longest that a Redis script can be allowed to run. Its client's node waits a little
    /// longer.
    pub const MAX_SCRIPT_TIME_LIMIT: Duration = Duration::from_secs(3);

    /// An empty store.
    ///
    /// # Panics
    /// If the limits do not pass [`Limits::validate`]. If a person has chosen the limits, call
    /// `validate` first and show its error.
    pub fn new(limits: Limits) -> Self {
        if let Err(error) = limits.validate() {
            panic!("these limits cannot work: {error}");
        }
        Self {
            default_history_bytes: limits.history_bytes,
            limits,
            store: Store::default(),
            users: Users::default(),
            sessions: Sessions::default(),
            last: At {
                index: 0,
                time_ms: 0,
            },
            maintenance: None,
            redis: None,
            etcd: None,
            feed: Feed::default(),
            notices: Vec::new(),
            audited: Vec::new(),
            script_time_limit: Some(Self::SCRIPT_TIME_LIMIT),
            verify_interval: Some(Self::VERIFY_INTERVAL),
            memory_limit: None,
            max_work: MAX_WORK,
            checkpoint: None,
        }
    }

    /// Sets how often replicas compare their state while this one leads; `None`: only on request.
    #[must_use]
    pub fn with_verify_interval(mut self, interval: Option<Duration>) -> Self {
        self.verify_interval = interval;
        self
    }

    /// Sets how long a Redis script may run while this replica leads, up to
    /// [`MAX_SCRIPT_TIME_LIMIT`](Self::MAX_SCRIPT_TIME_LIMIT); `None` refuses all scripts. Other
    /// writes wait while a script runs.
    #[must_use]
    pub fn with_script_time_limit(mut self, limit: Option<Duration>) -> Self {
        self.script_time_limit = limit.map(|limit| limit.min(Self::MAX_SCRIPT_TIME_LIMIT));
        self
    }

    /// Sets how much memory this replica's process may use, such as
    /// [`memory_limit()`](crate::node::memory_limit). The smallest member's limit determines the
    /// [automatic quota](super::Quota::Automatic). By default there is none.
    #[must_use]
    pub fn with_memory_limit(mut self, bytes: Option<u64>) -> Self {
        self.memory_limit = bytes;
        self
    }

    pub(crate) fn with_max_work(mut self, work: u64) -> Self {
        self.max_work = work;
        self
    }

    /// An empty store with the limits that an [identity](StateMachine::identity) names, such as the
    /// one that a data directory was made with. `None` if it is not the identity of this version's
    /// store.
    pub fn of_identity(identity: &str) -> Option<Self> {
        let mut limits = Limits::default();
        for word in identity.split_once(':')?.1.split_whitespace() {
            let (name, value) = word.split_once('=')?;
            limits = limits.with(name, value.parse().ok()?)?;
        }
        limits.validate().ok()?;
        // If the identity leaves a limit out, or names another version of the store, then the store
        // made here has another identity and is not returned.
        Some(Self::new(limits)).filter(|store| store.identity() == identity)
    }

    #[cfg(feature = "cli")]
    pub(crate) fn limits(&self) -> &Limits {
        &self.limits
    }

    /// The index and the cluster time of the last command that was applied; zeros if there was
    /// none.
    pub fn last(&self) -> At {
        At {
            index: self.last.index - self.index_offset(),
            ..self.last
        }
    }

    /// The revision of the last command that was applied; 0 if there was none.
    pub fn revision(&self) -> Revision {
        self.last.index
    }

    /// The limits with this size of the history, or with its default.
    fn limits_with(&self, history_bytes: Option<u64>) -> Limits {
        Limits {
            history_bytes: history_bytes.map_or(self.default_history_bytes, |it| it as usize),
            ..self.limits.clone()
        }
    }

    /// Applies the quota's limit on the replies that sessions keep.
    fn limit_replies(&mut self) {
        if let Some(bytes) = self
            .quota()
            .and_then(|quota| quota.reply_bytes(&self.limits))
        {
            self.sessions.limit_replies(bytes);
        }
    }

    /// The bytes that count against the quota.
    fn usage(&self) -> u64 {
        self.store.usage() + self.usage_outside_database_0()
    }

    pub(crate) fn usage_outside_database_0(&self) -> u64 {
        self.redis.as_ref().map_or(0, RedisState::usage)
    }

    /// `None` below cluster version 4.
    fn quota(&self) -> Option<QuotaState> {
        let mut quota = self.maintenance?.quota?;
        if let Some(bytes) = self.redis.as_ref().and_then(|it| it.eviction.maxmemory) {
            quota.setting = Quota::Bytes(bytes);
        }
        Some(quota)
    }

    fn budget(&self) -> Budget {
        Budget::new(self.max_work, self.quota())
    }

    /// The budget of logged commands; `None` below cluster version 6.
    fn logged_budget(&self) -> Option<Budget> {
        let is_v6 = self.redis.as_ref().is_some_and(|redis| redis.is_v6);
        is_v6.then(|| self.budget())
    }

    /// Called before each command is applied: records its revision and cluster time, and removes a
    /// few expired sessions from memory. Returns `at` with the revision in place of the log index.
    fn advance(&mut self, mut at: At) -> At {
        at.index += self.index_offset();
        assert!(
            at.index > self.last.index && at.time_ms >= self.last.time_ms,
            "a command is applied at {at:?} after one at {:?}: index and time must not go back",
            self.last
        );
        self.last = at;
        self.audited.clear();
        self.sessions.purge_expired(at.time_ms, &self.limits);
        if let Some(redis) = &mut self.redis {
            redis.uploads.expire(at.time_ms);
        }
        at
    }
}

impl StateMachine for Kv {
    type Reply = Reply;
    type Snapshot = Snapshot;
    type Events = Events;

    const QUICK: bool = true;

    fn newest_level(&self) -> u32 {
        cluster_version::NEWEST
    }

    fn level(&self) -> u32 {
        match self.store.details() {
            Some(_) if self.logged_budget().is_some() => cluster_version::BUDGET,
            Some(_) if self.redis.is_some() => cluster_version::REDIS,
            Some(_) if self.quota().is_some() => cluster_version::QUOTA,
            Some(_) if self.maintenance.is_some() => cluster_version::MAINTENANCE,
            Some(_) => cluster_version::DETAILED,
            None => cluster_version::PLAIN,
        }
    }

    fn level_of(command: &[u8]) -> u32 {
        required_version::of(command)
    }

    fn raise(level: u32) -> Option<Bytes> {
        Some(Command::Raise { level }.to_bytes())
    }

    fn identity(&self) -> String {
        let limits = self.limits_with(None);
        let limits: String = (limits.in_identity())
            .map(|(name, limit)| format!(" {name}={limit}"))
            .collect();
        format!("raftkv store, version 1:{limits}")
    }

    fn gate(&self) -> Gate {
        let limits = self.limits.clone();
        Arc::new(move |command| match Maintenance::decode(command) {
            Some(_) => Ok(()),
            None if let Some(envelope) = Envelope::open(command) => {
                redis_requests::admit(&envelope)
            }
            None if let Some(envelope) = EtcdEnvelope::open(command) => {
                etcd_requests::admit(&envelope)
            }
            None if read_sample::decode(command).is_some() => Ok(()),
            None => limits.admit(command).map(drop),
        })
    }

    fn describe(command: &[u8]) -> String {
        describe::command(command)
    }

    fn describe_query(query: &[u8]) -> String {
        describe::query(query)
    }

    fn apply(&mut self, at: At, command: &Bytes) -> Reply {
        let at = self.advance(at);
        if let Some((principal, command)) = Maintenance::decode(command) {
            return self.maintain(principal, command);
        }
        if let Some(envelope) = Envelope::open(command) {
            return self.apply_redis(at, command, &envelope);
        }
        if let Some(reads) = read_sample::decode(command) {
            return self.apply_reads(at, command, &reads);
        }
        let reply = match EtcdEnvelope::open(command) {
            Some(envelope) => self.apply_etcd(at, &envelope),
            None => self.apply_native(at, command),
        };
        match &mut self.redis {
            Some(redis) => redis.take_notices(&mut self.store, &mut self.notices),
            None => self.store.move_notices(&mut self.notices),
        }
        self.feed
            .push(at.index, &self.notices, self.limits.history_bytes);
        self.notices.clear();
        self.notices.shrink_to(4096);
        reply
    }

    fn is_slow(command: &[u8]) -> bool {
        if let Some(envelope) = EtcdEnvelope::open(command) {
            return envelope.is_slow();
        }
        if let Some((_, command)) = Maintenance::decode(command) {
            return matches!(command, Maintenance::HistorySize { .. });
        }
        Envelope::open(command).is_some_and(|it| it.traits.are(SLOW) || it.traits.is_costly())
    }

    fn needs_evaluation(command: &[u8]) -> bool {
        Envelope::open(command).is_some_and(|it| it.traits.are(SCRIPT))
    }

    fn evaluate(&self, at: At, command: &Bytes) -> Bytes {
        let result = self.evaluate_redis(at, command, false);
        result
            .and_then(|mut all| all.pop())
            .unwrap_or_else(|| command.clone())
    }

    fn evaluate_in_parts(&self, at: At, command: &Bytes) -> Vec<Bytes> {
        self.evaluate_redis(at, command, true)
            .unwrap_or_else(|| vec![command.clone()])
    }

    fn copy(&self) -> Option<Self> {
        Some(self.clone())
    }

    /// The next expiry, checkpoint or command for eviction, whichever comes first.
    fn due(&self) -> Option<(u64, Bytes)> {
        // The node asks after every batch, so the command is encoded only once.
        static CHECKPOINT: LazyLock<Bytes> =
            LazyLock::new(|| Principal::Node.with_header(&Maintenance::Checkpoint.to_bytes()));
        let first = self.store.details()?.deadlines.first();
        let expiry = self
            .redis
            .as_ref()
            .map_or(first, |it| it.first_deadline(&self.store));
        let expiry = expiry.map(|first| first.min(self.last.time_ms.saturating_add(LOG_TIME_MS)));
        let next = match self.checkpoint_due() {
            Some(due) if expiry.is_none_or(|first| due < first) => Some((due, CHECKPOINT.clone())),
            _ => expiry.map(|due| (due, Command::Expire.to_bytes())),
        };
        let all = next.into_iter().chain(self.eviction_due());
        all.min_by_key(|(due, _)| *due)
    }

    fn resources(&self) -> Option<Resources> {
        let history = self.store.details().map_or(0, |it| it.history.bytes());
        // A key's overhead in memory exceeds its overhead in a snapshot.
        let size = |redis: &RedisState| redis.encoded_size() + redis.uploads.reserved();
        let redis = self.redis.as_ref().map_or(0, size);
        let snapshot_bytes = self.usage() + redis + history as u64 + self.sessions.kept().bytes;
        Some(Resources {
            memory_limit: self.memory_limit,
            snapshot_bytes,
            is_shared: self.quota().is_some(),
            smallest_memory_limit: self.quota().and_then(|quota| quota.memory),
            unix_offset_ms: self.redis.as_ref().and_then(|redis| redis.clock.offset_ms),
            // Eviction ranks keys by the reads that the leader sees.
            allows_follower_reads: (self.redis.as_ref())
                .is_some_and(|redis| redis.is_v6 && redis.eviction.sample.is_none()),
        })
    }

    fn limit_memory(bytes: Option<u64>) -> Option<Bytes> {
        Some(Principal::Node.with_header(&Maintenance::MemoryLimit { bytes }.to_bytes()))
    }

    fn set_unix_clock(offset_ms: i64, may_go_back: bool) -> Option<Bytes> {
        let command = Maintenance::Clock {
            offset_ms,
            may_go_back,
        };
        Some(Principal::Node.with_header(&command.to_bytes()))
    }

    fn may_grow(command: &[u8]) -> bool {
        if let Some(envelope) = Envelope::open(command) {
            return envelope.traits.are(GROW);
        }
        if let Some(envelope) = EtcdEnvelope::open(command) {
            return envelope.may_grow();
        }
        let command = Principal::read(command).map(|(_, command)| CommandOf::decode(command));
        matches!(command, Ok(Ok(CommandOf::Execute { op, .. })) if op.may_grow())
    }

    fn request_id(command: &[u8]) -> Option<u128> {
        let numbers = Envelope::open(command).map(|it| it.numbers);
        if let Some(numbers) = numbers.or_else(|| Some(EtcdEnvelope::open(command)?.numbers)) {
            return Some(u128::from(numbers.session) << 64 | u128::from(numbers.seq));
        }
        let (_, command) = Principal::read(command).ok()?;
        let (variant, session, seq) = codec::decode_prefix::<(u32, u64, u64)>(command).ok()?;
        (variant == cluster_version::EXECUTE).then(|| u128::from(session) << 64 | u128::from(seq))
    }

    fn fork(&self, after: u64, unix_ms: u64) -> Option<Bytes> {
        let offset = self.index_offset();
        let details = self.store.details().filter(|_| offset > 0);
        let last_fork = details.map_or(0, |details| details.since - offset);
        (last_fork <= after)
            .then(|| Principal::Node.with_header(&Maintenance::Fork { unix_ms }.to_bytes()))
    }

    fn index_offset(&self) -> u64 {
        self.maintenance.map_or(0, |state| state.offset)
    }

    fn take_checkpoint(&mut self) -> Option<(u64, Snapshot)> {
        self.checkpoint.take().map(|checkpoint| *checkpoint)
    }

    fn take_audit_records(&mut self) -> Vec<Record> {
        let with_revision = |record: Record| record.with("revision", self.last.index);
        self.audited.drain(..).map(with_revision).collect()
    }

    fn query(&self, now_ms: u64, query: &Bytes) -> Reply {
        let answer = self.query_within(now_ms, query, usize::MAX);
        answer.expect("no answer weighs more than all memory")
    }

    /// A query that is malformed or breaks a limit is answered however little `room` there is,
    /// because the answer is one message.
    fn query_within(&self, now_ms: u64, query: &Bytes, room: usize) -> Option<Reply> {
        let room = room.saturating_sub(REPLY_OVERHEAD);
        if let Ok((principal, [request::PREFIX, body @ ..])) = Principal::read(query) {
            return self.query_redis(now_ms, (principal, query), body, room);
        }
        if let Ok((principal, [etcd::request::PREFIX, body @ ..])) = Principal::read(query) {
            return self.query_etcd(now_ms, principal, body, room);
        }
        self.query_native(now_ms, query, room)
    }

    fn weight(reply: &Reply) -> usize {
        REPLY_OVERHEAD
            + match reply {
                Reply::Value(Some(value)) | Reply::Swapped(Err(Some(value))) => value.len(),
                Reply::Page(page) => page.weight(),
                Reply::Transacted(transacted) => transacted.weight(),
                _ => 0,
            }
    }

    fn encode_reply(reply: &Reply, out: &mut Vec<u8>) {
        codec::encode(reply, out);
    }

    /// Copies the state in O(1): the copy shares the memory of the store and the sessions.
    fn snapshot(&self) -> Snapshot {
        Snapshot {
            last: self.last,
            session_ttl_ms: self.limits.session_ttl_ms,
            store: self.store.clone(),
            users: self.users.clone(),
            sessions: self.sessions.clone(),
            maintenance: self.maintenance,
            redis: self.redis.clone(),
            etcd: self.etcd,
        }
    }

    fn users(&self) -> Users {
        self.users.clone()
    }

    fn users_after(&self, commands: &mut dyn Iterator<Item = (u64, &Bytes)>) -> Users {
        logged_users(self, commands)
    }

    fn revision_query() -> Option<Bytes> {
        static EMPTY: LazyLock<Bytes> =
            LazyLock::new(|| Query::Transact(Transaction::default()).to_bytes());
        Some(EMPTY.clone())
    }

    fn revision_in(reply: &[u8]) -> Option<u64> {
        match codec::decode(reply).ok()? {
            Reply::Transacted(transacted) => Some(transacted.revision),
            // Cluster version 1 has neither revisions nor users.
            Reply::NotYet => Some(0),
            _ => None,
        }
    }

    fn events(&self) -> Events {
        Events::new(
            self.last.index,
            self.index_offset(),
            self.store.details(),
            &self.users,
            &self.feed,
        )
        .with_etcd(
            self.etcd
                .zip(self.store.details())
                .map(|(it, details)| it.view(details)),
        )
    }

    fn write_snapshot(snapshot: &Snapshot, out: &mut dyn io::Write) -> io::Result<()> {
        snapshot.write(out)
    }

    fn restore(&self, input: &mut dyn io::Read) -> io::Result<Self> {
        let Snapshot {
            last,
            store,
            users,
            sessions,
            maintenance,
            redis,
            etcd,
            ..
        } = Snapshot::read(input, &self.limits_with(None))?;
        Ok(Self {
            limits: self.limits_with(etcd.and_then(|it| it.history_bytes)),
            default_history_bytes: self.default_history_bytes,
            store,
            users,
            sessions,
            last,
            maintenance,
            redis,
            etcd,
            feed: Feed::after(last.index),
            notices: Vec::new(),
            audited: Vec::new(),
            script_time_limit: self.script_time_limit,
            verify_interval: self.verify_interval,
            memory_limit: self.memory_limit,
            max_work: self.max_work,
            checkpoint: None,
        })
    }

    /// The users stay, so that nobody gains access. At revision 0, no reader takes it for current.
    fn discard(&mut self) {
        (self.store, self.sessions) = Default::default();
        (self.redis, self.checkpoint, self.maintenance) = (None, None, None);
        self.last.index = 0;
    }

    /// A hash of the state that commands have changed, and of nothing else, so replicas that have
    /// applied the same index have the same digest. The limits are left out because they are part
    /// of the identity.
    fn digest(&self) -> u64 {
        let mut digest = Digest::new();
        digest.number(self.last.index);
        digest.number(self.last.time_ms);
        if let Some(state) = self.maintenance {
            digest.number(state.offset);
            digest.number(state.checkpoint_ms);
            if let Some(quota) = &state.quota {
                digest.bytes(&codec::to_bytes(quota));
            }
        }
        self.store.digest(&mut digest);
        self.redis
            .iter()
            .for_each(|redis| redis.digest(&mut digest));
        if let Some((etcd, details)) = self.etcd.zip(self.store.details()) {
            etcd.digest(details, &mut digest);
        }
        if !self.users.is_empty() {
            digest.bytes(&codec::to_bytes(&self.users.iter().collect::<Vec<_>>()));
        }
        (self.sessions).digest(self.last.time_ms, self.limits.session_ttl_ms, &mut digest);
        digest.finish()
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        self.redis_counters()
    }

    fn gauges(&self) -> Vec<(&'static str, u64)> {
        let (kept, details) = (self.sessions.kept(), self.store.details());
        let quota = self.quota().unwrap_or_default();
        let mut gauges = vec![
            ("keys", self.store.len() as u64),
            ("bytes", self.store.bytes()),
            ("sessions", self.sessions.len() as u64),
            ("replies", kept.replies),
            ("reply_bytes", kept.bytes),
            ("duplicates", self.sessions.duplicates()),
            (
                "expiring_keys",
                details.map_or(0, |it| it.deadlines.keys() as u64),
            ),
            (
                "leases",
                details.map_or(0, |it| it.deadlines.leases() as u64),
            ),
            ("changes", details.map_or(0, |it| it.history.len() as u64)),
            (
                "change_bytes",
                details.map_or(0, |it| it.history.bytes() as u64),
            ),
            ("used_bytes", self.usage()),
            ("quota_bytes", quota.bytes(&self.limits).unwrap_or(0)),
            (
                "automatic_quota_bytes",
                quota.automatic(&self.limits).unwrap_or(0),
            ),
            ("memory_limit_bytes", self.memory_limit.unwrap_or(0)),
            ("history_limit_bytes", self.limits.history_bytes as u64),
        ];
        self.add_redis_gauges(&mut gauges);
        gauges
    }
}

#[cfg(test)]
mod tests;
