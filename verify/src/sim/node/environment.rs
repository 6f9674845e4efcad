//! A simulated node's environment. It buffers outgoing messages, replies and wake-ups for the event
//! loop, and wraps the store to record the states that the checks compare.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use raftkv::kv::{self, Kv, Reply};
use raftkv::machine::{At, Gate, Resources, StateMachine};
use raftkv::net::Advertised;
use raftkv::node::steps::{Clock, Environment, Exclusion, Task, Waiter as ToAnswer};
use raftkv::node::{ApplyBudgets, Outcome, ProbeCallback, Transport};
use raftkv::raft::{Contact, Envelope, Index, NodeId};
use raftkv::users::Users;
use raftkv::wire::client::Answer;
use raftkv::wire::members::MemberList;

use super::Waiter;
use super::clock;

/// What has come out of a node since the world looked last.
#[derive(Default)]
pub(crate) struct Outside {
    messages: Mutex<Vec<Envelope>>,
    answers: Mutex<Vec<(Waiter, Outcome<Reply>)>>,
    woken: Mutex<Vec<Task>>,
    /// Whether there is something to be persisted of whom the node has met.
    registry_writer_woken: AtomicBool,
    /// Whom the node speaks to.
    contacts: Mutex<Vec<Contact>>,
    /// What it tells clients and other nodes of the members.
    list: Mutex<Option<MemberList>>,
    announced: OnceLock<Arc<Advertised>>,
    /// What another node has said of it last.
    exclusion: Mutex<Option<Exclusion>>,
    /// The addresses of which it wants to know who is there.
    probes: Mutex<Vec<ProbeCallback>>,
    /// What became of changes that it was asked for.
    told: Mutex<Vec<Answer>>,
}

impl Transport for Outside {
    fn send(&self, messages: Vec<Envelope>) {
        self.messages.lock().extend(messages);
    }

    fn members(&self, contacts: Vec<Contact>, list: MemberList) {
        *self.contacts.lock() = contacts;
        if let Some(announced) = self.announced.get() {
            announced.announce(list.clone());
        }
        *self.list.lock() = Some(list);
    }

    fn probe(&self, _: NodeId, _: &str, then: ProbeCallback) {
        self.probes.lock().push(then);
    }
}

impl Outside {
    /// The environment of a node whose output comes here, on the virtual clock.
    pub fn environment(self: &Arc<Self>, shares: ApplyBudgets) -> Environment {
        let outside = self.clone();
        Environment {
            transport: self.clone(),
            wake: Box::new(move |task| outside.woken.lock().push(task)),
            on_stop: Box::new(|| {}),
            clock: Clock {
                now: clock::now,
                rest: clock::rest,
            },
            shares,
        }
    }

    /// The registry writer is to look whether there is something to be persisted.
    pub fn wake_registry_writer(&self) {
        self.registry_writer_woken.store(true, Ordering::Relaxed);
    }

    /// Whether the registry writer was woken since the last call.
    pub fn take_registry_writer_woken(&self) -> bool {
        self.registry_writer_woken.swap(false, Ordering::Relaxed)
    }

    /// What a node answers to, so that its answer comes here.
    pub fn to_answer(self: &Arc<Self>, from: Waiter) -> ToAnswer<Reply> {
        let outside = self.clone();
        ToAnswer::Local(Box::new(move |outcome| {
            outside.answers.lock().push((from, outcome));
        }))
    }

    /// Begins to announce that the node founds its cluster with ids of this digest.
    pub fn announce(&self, founding: u64) -> Arc<Advertised> {
        let announced = self
            .announced
            .get_or_init(|| Arc::new(Advertised::new(founding)));
        announced.clone()
    }

    /// Another node has said that this one is outside of the cluster.
    pub fn set_exclusion(&self, exclusion: &Exclusion) {
        *self.exclusion.lock() = Some(exclusion.clone());
    }

    pub fn take_exclusion(&self) -> Option<Exclusion> {
        self.exclusion.lock().take()
    }

    pub fn with_contacts(&self, look: impl FnOnce(&[Contact])) {
        look(&self.contacts.lock());
    }

    /// The list that clients are told, if its index is greater than that of the one they have.
    pub fn list_after(&self, known: Index) -> Option<MemberList> {
        let list = self.list.lock();
        list.as_ref().filter(|list| list.index > known).cloned()
    }

    pub fn take_probes(&self) -> Vec<ProbeCallback> {
        std::mem::take(&mut self.probes.lock())
    }

    pub fn tell(&self, answer: Answer) {
        self.told.lock().push(answer);
    }

    pub fn take_told(&self) -> Vec<Answer> {
        std::mem::take(&mut self.told.lock())
    }

    pub fn take_messages(&self) -> Vec<Envelope> {
        std::mem::take(&mut self.messages.lock())
    }

    pub fn take_answers(&self) -> Vec<(Waiter, Outcome<Reply>)> {
        std::mem::take(&mut self.answers.lock())
    }

    pub fn take_woken(&self) -> Vec<Task> {
        std::mem::take(&mut self.woken.lock())
    }
}

/// A state that a machine has been in. A copy of the store is made in O(1).
pub(crate) enum State {
    /// After the entry at this index.
    After(Index, Kv),
    /// As a snapshot gave it.
    Restored(Kv),
}

/// The store, which notes the states that are to be compared.
pub(crate) struct Watched {
    pub kv: Kv,
    states: Arc<Mutex<Vec<State>>>,
    /// The states at every so manieth index are noted.
    every: u64,
    /// The newest cluster version that this node can execute.
    newest_level: u32,
}

impl Watched {
    pub fn new(kv: Kv, every: u64, newest_level: u32) -> Self {
        Self {
            kv,
            states: Arc::default(),
            every,
            newest_level,
        }
    }

    /// The states since the last call.
    pub fn take_states(&self) -> Vec<State> {
        std::mem::take(&mut self.states.lock())
    }
}

impl StateMachine for Watched {
    type Reply = Reply;
    type Snapshot = kv::Snapshot;
    type Events = <Kv as StateMachine>::Events;

    const QUICK: bool = Kv::QUICK;

    fn newest_level(&self) -> u32 {
        self.newest_level
    }

    fn level(&self) -> u32 {
        self.kv.level()
    }

    fn level_of(command: &[u8]) -> u32 {
        Kv::level_of(command)
    }

    fn raise(level: u32) -> Option<Bytes> {
        Kv::raise(level)
    }

    fn identity(&self) -> String {
        self.kv.identity()
    }

    fn gate(&self) -> Gate {
        self.kv.gate()
    }

    fn apply(&mut self, at: At, command: &Bytes) -> Reply {
        let reply = self.kv.apply(at, command);
        if at.index.is_multiple_of(self.every) {
            let state = State::After(at.index, self.kv.clone());
            self.states.lock().push(state);
        }
        reply
    }

    fn is_slow(command: &[u8]) -> bool {
        Kv::is_slow(command)
    }

    fn needs_evaluation(command: &[u8]) -> bool {
        Kv::needs_evaluation(command)
    }

    fn evaluate(&self, at: At, command: &Bytes) -> Bytes {
        self.kv.evaluate(at, command)
    }

    /// The copy applies uncommitted entries, so its states are kept apart and never compared.
    fn copy(&self) -> Option<Self> {
        Some(Self::new(self.kv.copy()?, self.every, self.newest_level))
    }

    fn due(&self) -> Option<(u64, Bytes)> {
        self.kv.due()
    }

    fn resources(&self) -> Option<Resources> {
        self.kv.resources()
    }

    fn limit_memory(bytes: Option<u64>) -> Option<Bytes> {
        Kv::limit_memory(bytes)
    }

    fn may_grow(command: &[u8]) -> bool {
        Kv::may_grow(command)
    }

    fn request_id(command: &[u8]) -> Option<u128> {
        Kv::request_id(command)
    }

    fn fork(&self, after: Index, unix_ms: u64) -> Option<Bytes> {
        self.kv.fork(after, unix_ms)
    }

    fn index_offset(&self) -> u64 {
        self.kv.index_offset()
    }

    fn take_checkpoint(&mut self) -> Option<(Index, Self::Snapshot)> {
        self.kv.take_checkpoint()
    }

    fn users(&self) -> Users {
        self.kv.users()
    }

    fn query(&self, now_ms: u64, query: &Bytes) -> Reply {
        self.kv.query(now_ms, query)
    }

    fn query_within(&self, now_ms: u64, query: &Bytes, room: usize) -> Option<Reply> {
        self.kv.query_within(now_ms, query, room)
    }

    fn weight(reply: &Reply) -> usize {
        Kv::weight(reply)
    }

    fn encode_reply(reply: &Reply, out: &mut Vec<u8>) {
        Kv::encode_reply(reply, out);
    }

    fn snapshot(&self) -> kv::Snapshot {
        self.kv.snapshot()
    }

    fn events(&self) -> Self::Events {
        self.kv.events()
    }

    fn write_snapshot(snapshot: &kv::Snapshot, out: &mut dyn io::Write) -> io::Result<()> {
        Kv::write_snapshot(snapshot, out)
    }

    fn restore(&self, input: &mut dyn io::Read) -> io::Result<Self> {
        let kv = self.kv.restore(input)?;
        self.states.lock().push(State::Restored(kv.clone()));
        let states = self.states.clone();
        Ok(Self {
            kv,
            states,
            ..*self
        })
    }

    fn digest(&self) -> u64 {
        self.kv.digest()
    }

    fn gauges(&self) -> Vec<(&'static str, u64)> {
        self.kv.gauges()
    }
}
