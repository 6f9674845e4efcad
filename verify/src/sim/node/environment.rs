//! A simulated node's environment. It buffers outgoing messages, replies and wake-ups for the event
//! loop, and wraps the store to record the states that the checks compare.

use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;
use parking_lot::Mutex;
use raftkv::kv::{Kv, Reply};
use raftkv::machine::{At, EarlyReplies, StateMachine};
use raftkv::net::Advertised;
use raftkv::node::steps::{Clock, Environment, Exclusion, Task, Waiter as ToAnswer};
use raftkv::node::{ApplyBudgets, Outcome, ProbeCallback, Transport};
use raftkv::raft::{Contact, Envelope, Index, NodeId};
use raftkv::wire::client::Answer;
use raftkv::wire::members::MemberList;

use super::Waiter;
use super::clock;
use crate::sim::hooks::{Hooked, Hooks};

/// A node's output since the event loop last collected it.
#[derive(Default)]
pub(crate) struct Outbox {
    messages: Mutex<Vec<Envelope>>,
    answers: Mutex<Vec<(Waiter, Outcome<Reply>)>>,
    woken: Mutex<Vec<Task>>,
    /// Whether the peer registry has changes to persist.
    registry_writer_woken: AtomicBool,
    /// The peers that the node dials.
    contacts: Mutex<Vec<Contact>>,
    /// The member list that it advertises to clients and peers.
    list: Mutex<Option<MemberList>>,
    announced: OnceLock<Arc<Advertised>>,
    /// The latest report from a peer that this node is not a member.
    exclusion: Mutex<Option<Exclusion>>,
    /// The callbacks of address probes that the node has requested.
    probes: Mutex<Vec<ProbeCallback>>,
    /// Its replies to administrative requests, such as membership changes.
    admin_answers: Mutex<Vec<Answer>>,
}

impl Transport for Outbox {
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

    fn reached_at(&self, address: &str) {
        if let Some(announced) = self.announced.get() {
            announced.reached_at(address);
        }
    }

    fn probe(&self, _: NodeId, _: &str, then: ProbeCallback) {
        self.probes.lock().push(then);
    }
}

impl Outbox {
    /// An environment that collects the node's output here and uses the virtual clock.
    pub fn environment(self: &Arc<Self>, shares: ApplyBudgets) -> Environment {
        let outbox = self.clone();
        Environment {
            transport: self.clone(),
            wake: Box::new(move |task| outbox.woken.lock().push(task)),
            on_stop: Box::new(|| {}),
            clock: Clock { now: clock::now, rest: clock::rest },
            shares,
        }
    }

    pub fn wake_registry_writer(&self) {
        self.registry_writer_woken.store(true, Ordering::Relaxed);
    }

    /// Whether the registry writer was woken since the last call.
    pub fn take_registry_writer_woken(&self) -> bool {
        self.registry_writer_woken.swap(false, Ordering::Relaxed)
    }

    /// A reply handle that collects the outcome here, addressed to `from`.
    pub fn reply_handle(self: &Arc<Self>, from: Waiter) -> ToAnswer<Reply> {
        let outbox = self.clone();
        ToAnswer::Local(Box::new(move |outcome| {
            outbox.answers.lock().push((from, outcome));
        }))
    }

    /// Starts advertising the digest of the founders' ids.
    pub fn announce(&self, founding: u64) -> Arc<Advertised> {
        let announced = self.announced.get_or_init(|| Arc::new(Advertised::new(founding)));
        announced.clone()
    }

    /// Records a peer's report that this node is not a member.
    pub fn set_exclusion(&self, exclusion: &Exclusion) {
        *self.exclusion.lock() = Some(exclusion.clone());
    }

    pub fn take_exclusion(&self) -> Option<Exclusion> {
        self.exclusion.lock().take()
    }

    pub fn with_contacts(&self, read: impl FnOnce(&[Contact])) {
        read(&self.contacts.lock());
    }

    /// The advertised member list, if it is newer than the index `known`.
    pub fn list_after(&self, known: Index) -> Option<MemberList> {
        let list = self.list.lock();
        list.as_ref().filter(|list| list.index > known && !list.members.is_empty()).cloned()
    }

    pub fn take_probes(&self) -> Vec<ProbeCallback> {
        std::mem::take(&mut self.probes.lock())
    }

    pub fn push_admin_answer(&self, answer: Answer) {
        self.admin_answers.lock().push(answer);
    }

    pub fn take_admin_answers(&self) -> Vec<Answer> {
        std::mem::take(&mut self.admin_answers.lock())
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

/// A recorded state of the store. Copying a store is O(1).
pub(crate) enum State {
    /// After the entry at this index.
    After(Index, Kv),
    /// Restored from a snapshot.
    Restored(Kv),
}

/// The store of a simulated node.
pub(crate) type Recorded = Hooked<StateRecorder>;

/// Records the states that the checks compare.
pub(crate) struct StateRecorder {
    states: Arc<Mutex<Vec<State>>>,
    early_replies: Arc<Mutex<Vec<(Index, Reply)>>>,
    /// A state is recorded at each index that is a multiple of this.
    every: u64,
    /// The highest cluster version that this node supports.
    max_version: u32,
}

impl Recorded {
    pub fn new(kv: Kv, every: u64, max_version: u32) -> Self {
        let hooks = StateRecorder {
            states: Arc::default(),
            early_replies: Arc::default(),
            every,
            max_version,
        };
        Self { kv, hooks }
    }

    /// The early replies since the last call, each with the index of its command.
    pub fn take_early_replies(&self) -> Vec<(Index, Reply)> {
        std::mem::take(&mut self.hooks.early_replies.lock())
    }

    /// The states recorded since the last call.
    pub fn take_states(&self) -> Vec<State> {
        std::mem::take(&mut self.hooks.states.lock())
    }
}

impl Hooks for StateRecorder {
    fn apply(&mut self, kv: &mut Kv, at: At, command: &Bytes) -> Reply {
        let reply = kv.apply(at, command);
        if at.index.is_multiple_of(self.every) {
            self.states.lock().push(State::After(at.index, kv.clone()));
        }
        reply
    }

    fn restored(&self, _header: &[u8], kv: &Kv) -> Self {
        self.states.lock().push(State::Restored(kv.clone()));
        Self { states: self.states.clone(), early_replies: self.early_replies.clone(), ..*self }
    }

    /// The copy applies uncommitted entries, so its states are kept apart and never compared.
    fn for_copy(&self) -> Option<Self> {
        Some(Self { states: Arc::default(), early_replies: Arc::default(), ..*self })
    }

    fn early_replies(&self, kv: &Kv) -> Option<EarlyReplies<Reply>> {
        let mut replies = kv.early_replies()?;
        let recorded = self.early_replies.clone();
        Some(Box::new(move |at, command| {
            let reply = replies(at, command)?;
            recorded.lock().push((at.index, reply.clone()));
            Some(reply)
        }))
    }

    fn newest_level(&self, _kv: &Kv) -> u32 {
        self.max_version
    }
}
