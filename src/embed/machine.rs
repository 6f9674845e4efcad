//! Joins a [`State`] and the store's session table into a [`StateMachine`].

use std::fmt;
use std::io;
use std::sync::{Arc, LazyLock, Weak};
use std::time::Duration;

use bytes::Bytes;

use super::encoding::{self, Logged};
use super::panics::contain;
use super::{State, digest, snapshot};
use crate::kv::sessions::Sessions;
use crate::kv::{Command, Kv, Limits, Query, Reply, Transacted, Transaction};
use crate::machine::{At, Gate, SnapshotComparison, StateMachine};
use crate::raft::Index;
use crate::users::Principal;
use crate::wire::{codec, embedded};

/// More than the log entries of a millisecond, so a fork's session ids exceed all earlier ones.
const IDS_PER_MS: u64 = 1000;

/// The state machine of a node that replicates `S`. Pass `Machine::<S>::default()` to
/// [`Node::start`](crate::node::Node::start).
#[derive(Clone)]
pub struct Machine<S> {
    pub(super) state: Arc<S>,
    pub(super) sessions: Sessions,
    /// The last command that was applied.
    pub(super) last: At,
    /// The index of the last fork; 0 without one.
    pub(super) forked: Index,
    /// A session's id is its log index plus this. A restored cluster repeats the indexes of the
    /// lost history, whose clients must not reach the sessions of other clients.
    pub(super) offset: u64,
    /// The cluster version.
    pub(super) version: u32,
    pub(super) verify_interval: Option<Duration>,
    /// The cluster time of the last checkpoint. Snapshots omit it, so a restarted leader may
    /// compare the replicas early.
    pub(super) checkpoint_ms: u64,
    /// The copy that the last checkpoint made, until the node takes it.
    pub(super) checkpoint: Option<Box<Self>>,
    /// Set only in such a copy, which is written as its summary.
    pub(super) copy_token: Option<Arc<()>>,
    /// The token of the last copy, which lives until the node has hashed that copy.
    pub(super) last_copy: Weak<()>,
}

impl<S> fmt::Debug for Machine<S> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Machine")
            .field("version", &self.version)
            .field("last", &self.last)
            .finish_non_exhaustive()
    }
}

impl<S: State> Default for Machine<S> {
    fn default() -> Self {
        Self {
            state: Arc::default(),
            sessions: Sessions::default(),
            last: At { index: 0, time_ms: 0 },
            forked: 0,
            offset: 0,
            version: 1,
            verify_interval: Some(Kv::VERIFY_INTERVAL),
            checkpoint_ms: 0,
            checkpoint: None,
            copy_token: None,
            last_copy: Weak::new(),
        }
    }
}

impl<S: State> Machine<S> {
    /// This node's copy of the state, which may lag. [`Client::query`](super::Client::query) reads
    /// the current one.
    pub fn state(&self) -> &S {
        &self.state
    }

    /// Sets how often the replicas are compared while this node leads. The default is ten minutes.
    /// With `None` or zero, they are compared only on request.
    ///
    /// Give all nodes the same interval: a busy node with a shorter one may skip a request.
    pub fn with_verify_interval(mut self, interval: Option<Duration>) -> Self {
        self.verify_interval = interval.filter(|interval| !interval.is_zero());
        self
    }

    /// Each copy makes the next command clone the state, and a replayed log may have thousands of
    /// periodic checkpoints. So those are skipped while an earlier copy is in use.
    fn apply_checkpoint(&mut self) {
        let now_ms = self.last.time_ms;
        let is_periodic = self.due().is_some_and(|(due_ms, _)| due_ms <= now_ms);
        self.checkpoint_ms = now_ms;
        if is_periodic && self.last_copy.strong_count() > 0 {
            return;
        }

        let token = Arc::new(());
        self.last_copy = Arc::downgrade(&token);
        self.checkpoint = Some(Box::new(Self { copy_token: Some(token), ..self.snapshot() }));
    }

    /// The index of the last command, as the store would report it.
    fn revision(&self) -> Reply {
        Reply::Transacted(Transacted {
            held: true,
            revision: self.last.index,
            outcomes: Vec::new(),
        })
    }

    /// The last command's time, and its index plus the offset of session ids.
    pub(super) fn session_time(&self) -> At {
        At { index: self.last.index + self.offset, ..self.last }
    }
}

impl<S: State> StateMachine for Machine<S> {
    type Reply = Reply;
    type Snapshot = Self;
    type Events = ();

    fn newest_level(&self) -> u32 {
        // A heartbeat response has eight bits for the version.
        const { assert!(matches!(S::VERSION, 1..=255), "VERSION must be 1 to 255") };
        S::VERSION
    }

    fn level(&self) -> u32 {
        self.version
    }

    fn level_of(command: &[u8]) -> u32 {
        encoding::split_version(command).0
    }

    fn raise(cluster_version: u32) -> Option<Bytes> {
        Some(encoding::raise(cluster_version))
    }

    fn restore_stored(
        &self,
        input: &mut (impl io::Read + io::Seek),
        cluster_version: u32,
    ) -> io::Result<Self> {
        Ok(snapshot::read_all(input, cluster_version)?.with_verify_interval(self.verify_interval))
    }

    fn check_command(command: &[u8], cluster_version: u32) -> Result<(), String> {
        encoding::check_fields::<S>(command, cluster_version)
    }

    fn check_snapshot<R: io::Read + io::Seek + Send>(
        open: impl FnOnce() -> io::Result<R>,
    ) -> io::Result<()> {
        snapshot::check_received::<S>(&mut open()?)
    }

    fn snapshot_trial() -> Option<fn(&mut (dyn io::Read + Send)) -> io::Result<()>> {
        Some(snapshot::trial::<S>)
    }

    fn snapshot_comparison(machine: &Self) -> Option<SnapshotComparison> {
        snapshot::comparison(machine)
    }

    fn identity(&self) -> String {
        format!("embedded {} v1", S::NAME)
    }

    fn gate(&self) -> Gate {
        Arc::new(|command| Logged::<S>::decode(command).map(drop))
    }

    fn apply(&mut self, at: At, command: &Bytes) -> Reply {
        self.last = at;
        let now = self.session_time();
        let limits = Limits::default();
        let sessions = &mut self.sessions;
        let anyone = Principal::Anonymous;
        sessions.purge_expired(at.time_ms, &limits);

        match Logged::<S>::decode(command) {
            Err(why) => Reply::Refused(why),
            Ok(Logged::Open) => sessions.open(now, anyone, &limits),
            Ok(Logged::Close(id)) => sessions.close(now, anyone, id, &limits),
            Ok(Logged::Execute(ticket, command)) => {
                sessions.execute_once(now, anyone, ticket.numbers(), &limits, || {
                    let reply = Arc::make_mut(&mut self.state).apply(at, command);
                    // A refusal would tell the client that the command had no effect.
                    Reply::Value(encoding::encode_reply(&reply))
                })
            }
            Ok(Logged::Checkpoint) => {
                self.apply_checkpoint();
                self.revision()
            }
            Ok(Logged::Raise { version }) => {
                while self.version < version {
                    self.version += 1;
                    Arc::make_mut(&mut self.state).upgrade(self.version);
                }
                Reply::Done
            }
            Ok(Logged::Fork { unix_ms }) => {
                *sessions = Sessions::default();
                let offset = unix_ms.saturating_mul(IDS_PER_MS).min(u64::MAX / 2);
                self.offset = self.offset.max(offset);
                self.forked = at.index;
                Reply::Done
            }
        }
    }

    fn fork(&self, after: Index, unix_ms: u64) -> Option<Bytes> {
        (self.forked <= after).then(|| encoding::fork(unix_ms))
    }

    fn query(&self, _: u64, query: &Bytes) -> Reply {
        // `kvcli backup` asks this to learn which commands its file must hold.
        if *query == Query::Transact(Transaction::default()).to_bytes() {
            return self.revision();
        }

        let answer = encoding::decode_query::<S>(query)
            .and_then(|query| contain("query", || self.state.query(query)));
        let encoded = answer.and_then(|answer| encoding::encode_checked("answer", &answer));
        encoded.map_or_else(Reply::Refused, |bytes| Reply::Value(Some(bytes)))
    }

    fn weight(reply: &Reply) -> usize {
        codec::encoded_len(reply)
    }

    fn encode_reply(reply: &Reply, out: &mut Vec<u8>) {
        codec::encode(reply, out);
    }

    fn due(&self) -> Option<(u64, Bytes)> {
        static CHECKPOINT: LazyLock<Bytes> = LazyLock::new(|| {
            let session = embedded::CHECKPOINT_SESSION;
            Command::CloseSession { session }.to_bytes()
        });
        let interval_ms = u64::try_from(self.verify_interval?.as_millis()).ok()?;
        Some((self.checkpoint_ms.checked_add(interval_ms)?, CHECKPOINT.clone()))
    }

    fn take_checkpoint(&mut self) -> Option<(Index, Self)> {
        self.checkpoint.take().map(|copy| (copy.last.index, *copy))
    }

    fn snapshot(&self) -> Self {
        Self { checkpoint: None, ..self.clone() }
    }

    fn write_snapshot(machine: &Self, out: &mut dyn io::Write) -> io::Result<()> {
        if machine.copy_token.is_none() {
            return snapshot::write(machine, out);
        }

        out.write_all(embedded::SUMMARY_MARK)?;
        let summary = digest::summarize(machine, &mut || out.write(&[]).map(drop))?;
        out.write_all(&codec::to_bytes(&summary))
    }

    fn restore(&self, input: &mut dyn io::Read) -> io::Result<Self> {
        Ok(snapshot::read(input)?.with_verify_interval(self.verify_interval))
    }

    fn digest(&self) -> u64 {
        // A state that cannot be encoded fails its snapshots, and the node reports that.
        digest::summarize(self, &mut || Ok(())).map_or(0, |summary| summary.digest)
    }

    fn events(&self) {}

    fn gauges(&self) -> Vec<(&'static str, u64)> {
        vec![
            ("sessions", self.sessions.len() as u64),
            ("duplicates", self.sessions.duplicates()),
            (embedded::GAUGE, 1),
        ]
    }
}
