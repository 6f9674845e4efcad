//! Joins a [`State`] and the store's session table into a [`StateMachine`].

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::encoding::{self, Logged};
use super::panics::contain;
use super::{State, snapshot};
use crate::kv::sessions::Sessions;
use crate::kv::{Limits, Query, Reply, Transacted, Transaction};
use crate::machine::{At, Gate, StateMachine};
use crate::raft::Index;
use crate::users::Principal;
use crate::wire::codec;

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
    /// Is added to log indexes to make session ids. A restored cluster repeats the indexes of the
    /// lost history, whose clients must not reach the sessions of other clients.
    pub(super) offset: u64,
    /// The cluster version.
    pub(super) version: u32,
}

impl<S: State> Default for Machine<S> {
    fn default() -> Self {
        Self {
            state: Arc::default(),
            sessions: Sessions::default(),
            last: At {
                index: 0,
                time_ms: 0,
            },
            forked: 0,
            offset: 0,
            version: 1,
        }
    }
}

impl<S: State> Machine<S> {
    /// This node's copy of the state, which may lag. [`Client::query`](super::Client::query) reads
    /// the current one.
    pub fn state(&self) -> &S {
        &self.state
    }

    /// The last command, as the sessions count it.
    pub(super) fn session_time(&self) -> At {
        At {
            index: self.last.index + self.offset,
            ..self.last
        }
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

    fn raise(level: u32) -> Option<Bytes> {
        Some(encoding::raise(level))
    }

    fn identity(&self) -> String {
        format!("embedded {} v1", S::NAME)
    }

    fn gate(&self) -> Gate {
        Arc::new(|command| Logged::<S>::decode(command).map(drop))
    }

    fn apply(&mut self, at: At, command: &Bytes) -> Reply {
        self.last = at;
        let (now, limits) = (self.session_time(), Limits::default());
        let (sessions, anyone) = (&mut self.sessions, Principal::Nobody);
        sessions.purge_expired(at.time_ms, &limits);
        match Logged::<S>::decode(command) {
            Err(why) => Reply::Refused(why),
            Ok(Logged::Open) => sessions.open(now, anyone, &limits),
            Ok(Logged::Close(id)) => sessions.close(now, (anyone, id), &limits),
            Ok(Logged::Execute(ticket, command)) => {
                let numbers = (ticket.seq, ticket.lowest_unanswered);
                sessions.once(now, (anyone, ticket.session), numbers, &limits, || {
                    let reply = Arc::make_mut(&mut self.state).apply(at, command);
                    // A refusal would tell the client that the command had no effect.
                    Reply::Value(encoding::encode("reply", &reply).ok())
                })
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
            return Reply::Transacted(Transacted {
                held: true,
                revision: self.last.index,
                outcomes: Vec::new(),
            });
        }
        let answer = encoding::decode_query::<S>(query)
            .and_then(|query| contain("query", || self.state.query(query)));
        let encoded = answer.and_then(|answer| encoding::encode("answer", &answer));
        encoded.map_or_else(Reply::Refused, |bytes| Reply::Value(Some(bytes)))
    }

    fn weight(reply: &Reply) -> usize {
        codec::encoded_len(reply)
    }

    fn encode_reply(reply: &Reply, out: &mut Vec<u8>) {
        codec::encode(reply, out);
    }

    fn snapshot(&self) -> Self {
        self.clone()
    }

    fn write_snapshot(machine: &Self, out: &mut dyn io::Write) -> io::Result<()> {
        snapshot::write(machine, out)
    }

    fn restore(&self, input: &mut dyn io::Read) -> io::Result<Self> {
        snapshot::read(input)
    }

    /// Hashes a snapshot, so replicas agree only if the state has no unordered collection.
    fn digest(&self) -> u64 {
        let mut hasher = xxhash_rust::xxh3::Xxh3Default::new();
        // A state that cannot be encoded fails its snapshots, and the node reports that.
        _ = snapshot::write(self, &mut hasher);
        hasher.digest()
    }

    fn events(&self) {}

    fn gauges(&self) -> Vec<(&'static str, u64)> {
        vec![
            ("sessions", self.sessions.len() as u64),
            ("duplicates", self.sessions.duplicates()),
        ]
    }
}
