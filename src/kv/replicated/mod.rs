//! The store and the sessions as one state machine.
//!
//! Everything here runs on every replica for every entry of the log, so it must be deterministic:
//! what a command does depends on the command, its index, its cluster time, the state, and the
//! limits, which are the same on all nodes.

use std::fmt;
use std::io;
use std::sync::{Arc, LazyLock};
use std::time::Duration;

use bytes::Bytes;

use super::describe;
use super::etcd;
use super::keyspace::Keyspace;
use super::redis::execute::reading::Read;
use super::redis::request;
use super::redis::state::RedisState;
use super::redis::table::{GROW, SCRIPT, SLOW};
use crate::kv::api::administration::Administration;
use crate::kv::api::command::{Command, CommandOf, Query, Reply};
use crate::kv::api::logged::{Logged, native_command, user_command};
use crate::kv::api::maintenance::{Maintenance, Quota};
use crate::kv::data::digest::Digest;
use crate::kv::history::feed::Feed;
use crate::kv::history::query::Events;
use crate::kv::policy::budget::Budget;
use crate::kv::policy::cluster_version;
use crate::kv::policy::limits::Limits;
use crate::kv::policy::quota::QuotaState;
use crate::kv::policy::required_version;
use crate::kv::replicated::maintenance_state::MaintenanceState;

use super::sessions::Sessions;
use super::snapshot::Snapshot;
use crate::audit::Record;
use crate::kv::api::numbers::Revision;
use crate::kv::api::transaction::Transaction;
use crate::machine::speculation::Factory;
use crate::machine::{At, EarlyReplies, Gate, Resources, StateMachine};
use crate::users::pending::Decoder;
use crate::users::{Principal, Users};
use crate::wire::codec;

use evaluation::Speculative;
use local::Local;
use native_requests::LoggedUsers;

mod administration;
pub(super) mod audit;
mod changed_keys;
mod consumer_groups;
mod database_gauges;
mod early_renewals;
mod etcd_requests;
mod evaluation;
mod eviction;
mod eviction_threshold;
mod history_size;
mod imports;
mod key_sizes;
mod local;
mod maintenance_commands;
pub(super) mod maintenance_state;
pub(super) mod native_requests;
pub(super) mod redis_requests;
mod renewals;
mod single_requests;
#[cfg(feature = "cli")]
mod undo;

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
    /// The cluster version.
    version: u32,
    keyspace: Keyspace,
    users: Users,
    sessions: Sessions,
    /// The revision and the cluster time of the last command applied; zeros if there was none.
    last: At,
    /// `None` below cluster version 3.
    maintenance: Option<MaintenanceState>,
    redis: RedisState,
    /// `None` below cluster version 6.
    etcd: Option<etcd::State>,
    compactions: etcd::Compactions,
    /// Every other field is equal on all replicas at the same index.
    local: Local,
}

impl fmt::Debug for Kv {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Kv")
            .field("version", &self.version)
            .field("last", &self.last)
            .finish_non_exhaustive()
    }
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
            version: cluster_version::V1_PLAIN,
            keyspace: Keyspace::default(),
            users: Users::default(),
            sessions: Sessions::default(),
            last: At { index: 0, time_ms: 0 },
            maintenance: None,
            redis: RedisState::default(),
            etcd: None,
            compactions: Arc::default(),
            local: Local::default(),
        }
    }

    /// Sets how often replicas compare their state while this one leads; `None`: only on request.
    #[must_use]
    pub fn with_verify_interval(mut self, interval: Option<Duration>) -> Self {
        self.local.verify_interval = interval;
        self
    }

    /// Sets how long a Redis script may run while this replica leads, up to
    /// [`MAX_SCRIPT_TIME_LIMIT`](Self::MAX_SCRIPT_TIME_LIMIT); `None` refuses all scripts. Other
    /// writes wait while a script runs.
    #[must_use]
    pub fn with_script_time_limit(mut self, limit: Option<Duration>) -> Self {
        self.local.script_time_limit = limit.map(|limit| limit.min(Self::MAX_SCRIPT_TIME_LIMIT));
        self
    }

    /// Sets how much memory this replica's process may use, such as
    /// [`memory_limit()`](crate::node::memory_limit). The smallest member's limit determines the
    /// [automatic quota](super::Quota::Automatic). By default there is none.
    #[must_use]
    pub fn with_memory_limit(mut self, bytes: Option<u64>) -> Self {
        self.local.memory_limit = bytes;
        self
    }

    #[cfg(any(test, feature = "unstable"))]
    pub(crate) fn with_max_work(mut self, work: u64) -> Self {
        self.local.max_work = work;
        self
    }

    #[cfg(all(any(test, feature = "unstable"), feature = "cli"))]
    pub(crate) fn with_redis_hook(mut self, hook: fn(&[u8])) -> Self {
        self.local.redis_hook = hook;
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
        At { index: self.last.index - self.index_offset(), ..self.last }
    }

    /// Whether the state has reached the cluster version from which clients are served.
    #[cfg(feature = "cli")]
    pub(crate) fn has_served_version(&self) -> bool {
        self.version >= cluster_version::OLDEST_SERVED
    }

    /// The Unix time at which the last applied command was logged. `None` until a leader has logged
    /// the offset between cluster time and Unix time.
    #[cfg(feature = "cli")]
    pub(crate) fn unix_ms(&self) -> Option<u64> {
        self.keyspace.clock.unix_ms(self.last)
    }

    /// As [`unix_ms`](Self::unix_ms), but an upper bound. The TTLs of saved keys count from it.
    #[cfg(feature = "cli")]
    pub(crate) fn latest_unix_ms(&self) -> Option<u64> {
        self.keyspace.latest_unix_ms(self.last)
    }

    /// Converts a later Unix time to cluster time, so that a restore can tell which TTLs have ended
    /// since this state. Without a logged offset, returns the time of the last command.
    #[cfg(feature = "cli")]
    pub(crate) fn time_at(&self, unix_ms: u64) -> u64 {
        let since_ms = self.latest_unix_ms().map_or(0, |last_ms| unix_ms.saturating_sub(last_ms));
        self.last.time_ms + since_ms
    }

    /// The revision of the last command that was applied; 0 if there was none.
    pub fn revision(&self) -> Revision {
        self.last.index
    }

    /// Implements [`StateMachine::complete_events`].
    pub(crate) fn events_with_keys(&self) -> Events {
        let mut events = self.events();
        let store = &self.keyspace.db0;
        events.keys = store.details().map(|details| (store.map().clone(), details.since));
        events
    }

    /// The limits with this size of the history, or with its default.
    fn limits_with(&self, history_bytes: Option<u64>) -> Limits {
        Limits {
            history_bytes: history_bytes.map_or(self.default_history_bytes, |bytes| bytes as usize),
            ..self.limits.clone()
        }
    }

    /// Applies the quota's limit on the replies that sessions keep.
    fn limit_replies(&mut self) {
        if let Some(bytes) = self.quota().and_then(|quota| quota.reply_bytes(&self.limits)) {
            self.sessions.limit_replies(bytes);
        }
    }

    #[cfg(any(test, feature = "unstable"))]
    pub(crate) fn usage_outside_database_0(&self) -> u64 {
        self.keyspace.usage() - self.keyspace.db0.usage()
    }

    /// The state of the cluster's quota; `None` below cluster version 4.
    fn quota(&self) -> Option<QuotaState> {
        let mut quota = self.maintenance?.quota?;
        if let Some(bytes) = self.keyspace.eviction.maxmemory {
            quota.setting = Quota::Bytes(bytes);
        }
        Some(quota)
    }

    /// The cluster's quota in force.
    fn quota_bytes(&self) -> Option<u64> {
        self.quota()?.bytes(&self.limits, self.version)
    }

    fn budget(&self) -> Budget {
        Budget::new(self.local.max_work, self.quota())
    }

    /// The budget of logged commands; `None` below cluster version 6.
    fn logged_budget(&self) -> Option<Budget> {
        (self.version >= cluster_version::V6_BUDGET).then(|| self.budget())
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
        self.local.audited.clear();
        self.local.before_compaction.take_if(|(_, until)| *until <= at.time_ms);
        self.keyspace.clear_replacements();
        self.sessions.purge_expired(at.time_ms, &self.limits);
        self.redis.uploads.expire(at.time_ms);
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
        self.version
    }

    fn level_of(command: &[u8]) -> u32 {
        required_version::of(command)
    }

    fn raise(cluster_version: u32) -> Option<Bytes> {
        Some(Command::Raise { cluster_version }.to_bytes())
    }

    fn identity(&self) -> String {
        let limits = self.limits_with(None);
        let limits: String =
            limits.in_identity().map(|(name, limit)| format!(" {name}={limit}")).collect();
        format!("raftkv store, version 1:{limits}")
    }

    fn gate(&self) -> Gate {
        let limits = self.limits.clone();
        Arc::new(move |command| match Logged::open(command) {
            Logged::Native => limits.admit(command).map(drop),
            Logged::Redis(envelope) => redis_requests::admit(&envelope),
            Logged::Etcd(envelope) => etcd_requests::admit(&envelope),
            Logged::Administration(_, command) => command.check(),
            Logged::Maintenance(..) | Logged::Reads(_) => Ok(()),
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
        let logged = Logged::open(command);
        self.settle_time(&logged, command);

        if let Logged::Redis(envelope) = &logged
            && envelope.evaluated_ms.is_some()
            && self.version >= cluster_version::V8_ISOLATION
        {
            self.begin_evaluated(at.time_ms);
            let reply = self.apply_redis(at, command, envelope);
            self.end_evaluated(command.len());
            return reply;
        }

        self.size_history(command.len());
        if let Logged::Redis(envelope) = &logged {
            return self.apply_redis(at, command, envelope);
        }

        self.apply_single(at, command, logged)
    }

    fn is_slow(command: &[u8]) -> bool {
        match Logged::open(command) {
            Logged::Redis(envelope) => envelope.traits.are(SLOW) || envelope.traits.is_costly(),
            Logged::Etcd(envelope) => envelope.is_slow(),
            Logged::Maintenance(_, command) => {
                matches!(command, Maintenance::HistorySize { .. } | Maintenance::ReleaseHistory)
            }
            Logged::Native => native_requests::is_slow(command),
            Logged::Administration(_, command) => {
                matches!(command, Administration::Import(..) | Administration::ChangeRoles(..))
            }
            Logged::Reads(_) => false,
        }
    }

    fn needs_evaluation(command: &[u8]) -> bool {
        matches!(Logged::open(command), Logged::Redis(request) if request.traits.are(SCRIPT))
    }

    fn evaluate(&self, at: At, command: &Bytes) -> Bytes {
        let result = self.evaluate_redis(at, command, false);
        result.and_then(|mut all| all.pop()).unwrap_or_else(|| command.clone())
    }

    fn evaluate_in_parts(&self, at: At, command: &Bytes) -> Vec<Bytes> {
        self.evaluate_redis(at, command, true).unwrap_or_else(|| vec![command.clone()])
    }

    fn commutes_with_evaluation(command: &[u8], cluster_version: u32) -> bool {
        cluster_version >= cluster_version::V7_DATABASES
            && renewals::only_renews(command, cluster_version)
    }

    fn early_replies(&self) -> Option<EarlyReplies<Reply>> {
        let mut early = early_renewals::EarlyRenewals::of(self)?;
        Some(Box::new(move |at, command| early.reply(at, command)))
    }

    fn copy(&self) -> Option<Self> {
        Some(self.clone())
    }

    /// The next expiry, checkpoint, or step of an eviction or compaction, whichever comes first.
    fn due(&self) -> Option<(u64, Bytes)> {
        // The node asks after every batch, so the command is encoded only once.
        static CHECKPOINT: LazyLock<Bytes> = LazyLock::new(|| Maintenance::Checkpoint.by_node());

        let expiry = self.pending_compaction().map(|_| self.last.time_ms);
        let expiry = expiry.or_else(|| self.keyspace.first_deadline());
        // Only a later command frees the values that a compaction has erased.
        let kept_until = self.local.before_compaction.as_ref().map(|(_, until)| *until);
        let expiry = expiry.into_iter().chain(kept_until).min();
        let expiry = expiry.map(|first| first.min(self.last.time_ms.saturating_add(LOG_TIME_MS)));
        let next = match self.checkpoint_due() {
            Some(due) if expiry.is_none_or(|first| due < first) => Some((due, CHECKPOINT.clone())),
            _ => expiry.map(|due| (due, Command::Expire.to_bytes())),
        };
        let all = next.into_iter().chain(self.eviction_due());
        all.min_by_key(|(due, _)| *due)
    }

    fn resources(&self) -> Option<Resources> {
        let history = self.keyspace.db0.details().map(|details| &details.history);
        let retained = history.map_or(0, |history| history.retained_bytes());
        let size = self.limits.history_bytes;
        let (history, limit) =
            history.map_or((0, size), |history| (history.bytes(), history.limit(size)));

        // A key's overhead in memory exceeds its overhead in a snapshot.
        let redis = match self.version {
            ..cluster_version::V5_REDIS => 0,
            _ => self.redis.encoded_size(&self.keyspace) + self.redis.uploads.reserved(),
        };
        let snapshot_bytes =
            self.keyspace.usage() + redis + history as u64 + self.sessions.kept().bytes;

        Some(Resources {
            memory_limit: self.local.memory_limit,
            snapshot_bytes,
            is_shared: self.quota().is_some(),
            has_version_11_messages: self.version >= cluster_version::V11_BOUNDS,
            min_cluster_version: cluster_version::OLDEST_SERVED,
            caches: Some(self.caches()),
            speculation: Some(Factory(Speculative::of)),
            smallest_memory_limit: self.quota().and_then(|quota| quota.memory),
            unix_offset_ms: self.keyspace.clock.offset_ms,
            outage_commands: self.outage_commands(),
            last_outage_ms: self.local.last_outage_ms,
            user_commands: (self.version >= cluster_version::V6_BUDGET)
                .then_some(Decoder(user_command)),
            // Eviction ranks keys by the reads that the leader sees.
            allows_follower_reads: self.version >= cluster_version::V6_BUDGET
                && self.keyspace.evictions().all(|eviction| eviction.sample.is_none()),
            // The history keeps the values of a large deletion until a later write. If the node
            // counted those bytes near its limit, it would refuse the write that frees them.
            releasable_bytes: (history.saturating_sub(limit) + retained) as u64,
            release: (history.min(limit) > size).then(|| &history_size::RELEASE[..]),
        })
    }

    fn defragment(&mut self) -> bool {
        self.keyspace.defragment(&mut self.local.defragmented)
    }

    fn limit_memory(bytes: Option<u64>) -> Option<Bytes> {
        Some(Maintenance::MemoryLimit { bytes }.by_node())
    }

    fn set_unix_clock(offset_ms: i64, may_go_back: bool) -> Option<Bytes> {
        Some(Maintenance::Clock { offset_ms, may_go_back }.by_node())
    }

    fn may_grow(command: &[u8]) -> bool {
        match Logged::open(command) {
            Logged::Native => {
                let command = native_command(command);
                matches!(command, Some(CommandOf::Execute { op, .. }) if op.may_grow())
            }
            Logged::Redis(envelope) => envelope.traits.are(GROW),
            Logged::Etcd(envelope) => envelope.may_grow(),
            Logged::Administration(_, command) => matches!(command, Administration::Import(..)),
            Logged::Maintenance(..) | Logged::Reads(_) => false,
        }
    }

    fn request_id(command: &[u8]) -> Option<u128> {
        let numbers = Logged::open(command).numbers(command)?;
        Some(u128::from(numbers.session) << 64 | u128::from(numbers.seq))
    }

    fn fork(&self, after: u64, unix_ms: u64) -> Option<Bytes> {
        let offset = self.maintenance.map_or(0, MaintenanceState::offset_of_forks);
        let last_fork = match self.keyspace.db0.details() {
            Some(details) if offset > 0 => details.since - offset,
            _ => 0,
        };

        let fork = match self.version {
            cluster_version::V7_DATABASES.. => Maintenance::ShortFork { unix_ms },
            _ => Maintenance::Fork { unix_ms },
        };
        (last_fork <= after).then(|| fork.by_node())
    }

    fn index_offset(&self) -> u64 {
        self.maintenance.map_or(0, |state| state.offset)
    }

    fn take_checkpoint(&mut self) -> Option<(u64, Snapshot)> {
        self.local.checkpoint.take().map(|checkpoint| *checkpoint)
    }

    fn offsets_in(snapshot: &Snapshot) -> Option<(u64, u64)> {
        snapshot.maintenance.map(|state| (state.offset, state.imported))
    }

    fn take_audit_records(&mut self) -> Vec<Record> {
        let with_revision = |record: Record| record.with("revision", self.last.index);
        self.local.audited.drain(..).map(with_revision).collect()
    }

    fn take_garbage(&mut self) -> Option<Box<dyn Send>> {
        self.keyspace.take_flushed()
    }

    fn query(&self, now_ms: u64, query: &Bytes) -> Reply {
        let answer = self.query_within(now_ms, query, usize::MAX);
        answer.expect("no answer weighs more than all memory")
    }

    /// A query that is malformed or breaks a limit is answered however little `room` there is,
    /// because the answer is one message. A Redis request is a batch, whose short replies need no
    /// room: its work is limited instead.
    fn query_within(&self, now_ms: u64, query: &Bytes, room: usize) -> Option<Reply> {
        let room = room.saturating_sub(REPLY_OVERHEAD);
        match Principal::read(query) {
            Ok((principal, [first @ (request::PREFIX | request::CAPPED), body @ ..])) => {
                let read = match *first {
                    request::CAPPED => Read::Capped { room },
                    _ => Read::Whole { room },
                };
                self.query_redis(now_ms, principal, query, body, read)
            }
            Ok((principal, [etcd::request::PREFIX, body @ ..])) => {
                self.query_etcd(now_ms, principal, body, room)
            }
            Ok(opened) => self.query_single(now_ms, query, opened, room),
            Err(_) => self.query_native(now_ms, query, room),
        }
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
            version: self.version,
            keyspace: self.keyspace.clone(),
            users: self.users.clone(),
            sessions: self.sessions.clone(),
            maintenance: self.maintenance,
            redis: self.redis.clone(),
            etcd: self.etcd,
            compactions: self.compactions.clone(),
        }
    }

    fn users(&self) -> Users {
        self.users.clone()
    }

    fn users_after(&self, commands: &mut dyn Iterator<Item = (u64, &Bytes)>) -> Users {
        let mut users = LoggedUsers::of(self);
        users.note(commands);
        users.finish()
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
        let details = self.keyspace.db0.details();
        let mut events = Events::new(
            self.last.index,
            self.index_offset(),
            self.local.offset_since,
            details,
            &self.users,
            &self.local.feed,
        );
        events.etcd = self.etcd.zip(details).map(|(etcd, details)| etcd.view(details));
        events.compactions = Some(self.compactions.clone());
        events.before_compaction = self.local.before_compaction.as_ref().map(|kept| kept.0.clone());
        events
    }

    fn complete_events(&self) -> Events {
        self.events_with_keys()
    }

    fn write_snapshot(snapshot: &Snapshot, out: &mut dyn io::Write) -> io::Result<()> {
        snapshot.write(out)
    }

    fn restore(&self, input: &mut dyn io::Read) -> io::Result<Self> {
        let state = Snapshot::read(input, &self.limits_with(None))?;
        let Snapshot { last, maintenance, etcd, .. } = state;

        Ok(Self {
            limits: self.limits_with(etcd.and_then(|etcd| etcd.history_bytes)),
            default_history_bytes: self.default_history_bytes,
            version: state.version,
            keyspace: state.keyspace,
            users: state.users,
            sessions: state.sessions,
            last,
            maintenance,
            redis: state.redis,
            etcd,
            compactions: state.compactions,
            local: Local {
                offset_since: maintenance.map_or(0, |state| state.settled_index(last.index)),
                feed: Feed::after(last.index),
                ..self.local.settings_only()
            },
        })
    }

    /// The users stay, so that nobody gains access. At revision 0, no reader takes it for current.
    fn discard(&mut self) {
        self.keyspace = Keyspace::default();
        self.redis = RedisState::default();
        self.sessions = Sessions::default();
        self.local.checkpoint = None;
        self.maintenance = None;
        self.version = cluster_version::V1_PLAIN;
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
            if state.imported > 0 {
                digest.number(state.imported);
            }
            if let Some(quota) = &state.quota {
                digest.bytes(&codec::to_bytes(quota));
            }
            if let Some(bytes) = state.eviction_threshold {
                digest.number(bytes);
            }
        }

        self.keyspace.db0.digest(&mut digest);
        if self.version >= cluster_version::V5_REDIS {
            self.redis.digest(&self.keyspace, self.version, &mut digest);
        }
        if let Some((etcd, details)) = self.etcd.zip(self.keyspace.db0.details()) {
            etcd.digest(details, &mut digest);
        }

        if !self.users.is_empty() {
            digest.bytes(&codec::to_bytes(&self.users.iter().collect::<Vec<_>>()));
        }

        if self.version >= cluster_version::V7_DATABASES {
            digest.bytes(&self.snapshot().encode_of_users());
            digest.numbers(self.keyspace.numbers_since_v7());
        }
        if let Some(division) = &self.keyspace.division {
            digest.numbers(division.numbers());
        }
        if self.version >= cluster_version::V10_OUTAGES {
            digest.numbers(self.keyspace.numbers_since_v10(self.version));
        }
        digest.numbers(self.users.limit_numbers());

        self.sessions.digest(self.last.time_ms, self.limits.session_ttl_ms, &mut digest);
        digest.finish()
    }

    fn counters(&self) -> Vec<(&'static str, u64)> {
        self.database_counters()
    }

    fn gauges(&self) -> Vec<(&'static str, u64)> {
        let kept = self.sessions.kept();
        let details = self.keyspace.db0.details();
        let quota = self.quota().unwrap_or_default();
        let mut gauges = vec![
            ("keys", self.keyspace.db0.len() as u64),
            ("bytes", self.keyspace.db0.bytes()),
            ("sessions", self.sessions.len() as u64),
            ("replies", kept.replies),
            ("reply_bytes", kept.bytes),
            ("duplicates", self.sessions.duplicates()),
            ("expiring_keys", details.map_or(0, |details| details.deadlines.keys() as u64)),
            ("leases", details.map_or(0, |details| details.deadlines.leases() as u64)),
            ("changes", details.map_or(0, |details| details.history.len() as u64)),
            ("change_bytes", details.map_or(0, |details| details.history.bytes() as u64)),
            ("used_bytes", self.keyspace.usage()),
            ("quota_bytes", quota.bytes(&self.limits, self.version).unwrap_or(0)),
            ("automatic_quota_bytes", quota.automatic(&self.limits, self.version).unwrap_or(0)),
            ("memory_limit_bytes", self.local.memory_limit.unwrap_or(0)),
        ];

        if self.version >= cluster_version::V7_DATABASES {
            let offset = self.maintenance.map_or(0, MaintenanceState::offset_of_forks);
            gauges.push(("fork_offset", offset));
        }
        let threshold = self.eviction_threshold().unwrap_or(0);
        if self.version >= cluster_version::V8_ISOLATION {
            gauges.push(("eviction_threshold_bytes", threshold));
        }

        self.add_history_gauges(&mut gauges);
        self.add_database_gauges(&mut gauges);
        gauges
    }
}

#[cfg(test)]
mod tests;
