//! The batches that a replica hands to the state machine, and their size limits.

use std::any::Any;
use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;

use crate::machine::StateMachine;
use crate::memory::Claim;
use crate::raft::{Entry, Index, Payload, ReadId, SnapshotMeta};
use crate::util::fair_queue::{User, user_of};

/// Larger answers are left to the `apply` thread. Finding that out costs about ten small reads.
const LARGE_FROM: usize = 16 << 10;

/// After this time a batch takes no further read of a kind. A short reply can take long to compute.
const READ_TIME: Duration = Duration::from_millis(2);

/// The limits on one apply batch.
#[derive(Clone, Copy, Debug)]
pub struct ApplyBudget {
    /// Approximate bytes of log entries.
    pub log_bytes: usize,
    /// Approximate bytes of read answers. A count would not do: a scan outweighs thousands of gets.
    pub reply_bytes: usize,
    /// An answer of more bytes counts as large.
    pub large_from: usize,
    /// The kinds of work allowed.
    pub takes: ApplyScope,
}

impl ApplyBudget {
    /// No limits.
    #[cfg(any(test, feature = "unstable"))]
    pub const EVERYTHING: Self = Self {
        log_bytes: usize::MAX,
        reply_bytes: usize::MAX,
        large_from: usize::MAX,
        takes: ApplyScope::All,
    };
}

/// The budgets of a node's threads.
#[derive(Clone, Copy, Debug)]
pub struct ApplyBudgets {
    /// For the `apply` thread: large enough to amortize locking, and small enough that replies,
    /// which are sent after the batch, are not delayed much.
    pub own: ApplyBudget,
    /// For applying inline on the RPC loop or the log writer.
    pub here: ApplyBudget,
}

impl Default for ApplyBudgets {
    fn default() -> Self {
        Self {
            own: ApplyBudget {
                log_bytes: 1 << 20,
                reply_bytes: 256 << 10,
                large_from: LARGE_FROM,
                takes: ApplyScope::All,
            },
            here: ApplyBudget {
                log_bytes: 128 << 10,
                reply_bytes: 128 << 10,
                large_from: LARGE_FROM,
                takes: ApplyScope::Short,
            },
        }
    }
}

/// Which kinds of work a thread takes on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ApplyScope {
    /// No snapshot installs or large reads, which would delay heartbeats.
    Short,
    /// Everything. For the `apply` thread, which no other task waits for.
    All,
}

/// What the state machine does next: installs, executes and answers, in this order.
#[derive(Debug)]
pub struct ApplyBatch<W> {
    /// A snapshot on disk that replaces the state.
    pub install: Option<SnapshotMeta>,
    /// Committed entries in log order, each with the waiter for its reply, if there is one.
    pub entries: Vec<(Entry, Option<W>)>,
    /// Whether this node is the leader.
    pub leads: bool,
    /// The current cluster time: never lower than that of any of the entries.
    pub now_ms: u64,
    /// Reads to answer after these entries.
    pub reads: ReadyReads<W>,
}

impl<W> ApplyBatch<W> {
    /// Whether there is nothing to do.
    pub fn is_empty(&self) -> bool {
        self.install.is_none() && self.entries.is_empty() && self.reads.is_empty()
    }

    /// Whether the batch has a command or a read. Only such a batch measures the machine's speed.
    pub(crate) fn runs_machine(&self) -> bool {
        let is_command = |entry: &Entry| matches!(entry.payload, Payload::Command(_));
        !self.reads.is_empty() || self.entries.iter().any(|(entry, _)| is_command(entry))
    }
}

impl<W> Default for ApplyBatch<W> {
    fn default() -> Self {
        Self {
            install: None,
            entries: Vec::new(),
            leads: false,
            now_ms: 0,
            reads: ReadyReads::default(),
        }
    }
}

/// Reads that may be answered now. Those that a thread does not answer go back to the replica.
#[derive(Debug)]
pub struct ReadyReads<W> {
    /// Reads of unknown size.
    pub(crate) untried: VecDeque<Read<W>>,
    /// Reads whose answers proved to be large in an earlier batch.
    pub(crate) large: VecDeque<Read<W>>,
    /// Reads that proved large in this batch. They queue behind the other large ones.
    pub(crate) found_large: VecDeque<Read<W>>,
    /// The user of the large reads, and the time that their answers have taken.
    pub(super) charge: Option<(User, Duration)>,
}

impl<W> Default for ReadyReads<W> {
    fn default() -> Self {
        Self {
            untried: VecDeque::new(),
            large: VecDeque::new(),
            found_large: VecDeque::new(),
            charge: None,
        }
    }
}

impl<W> ReadyReads<W> {
    /// Whether there is no read.
    pub fn is_empty(&self) -> bool {
        self.untried.is_empty() && self.large.is_empty() && self.found_large.is_empty()
    }

    /// Answers reads within the budget, at cluster time `now_ms`.
    ///
    /// A read that proves large is set aside for the `apply` thread. Small and large reads each get
    /// the full budget, so neither kind starves the other. `ran` receives each query with its
    /// execution time, so that the user is charged even for a read that was set aside.
    pub(crate) fn answer<S: StateMachine>(
        &mut self,
        machine: &S,
        now_ms: u64,
        budget: &ApplyBudget,
        clock: impl Fn() -> Duration,
        ran: impl Fn(&Bytes, Duration),
        mut reply: impl FnMut(W, Bytes, S::Reply),
    ) {
        if self.is_empty() {
            return;
        }

        let mut produced = 0;
        let mut now = clock();
        let mut began = now;
        let has_room = |produced, took| produced < budget.reply_bytes && took < READ_TIME;
        let end_attempt = |query: &Bytes, since: Duration| {
            let now = clock();
            ran(query, now.saturating_sub(since));
            now
        };

        while (produced == 0 || has_room(produced, now.saturating_sub(began)))
            && let Some(read) = self.untried.pop_front()
        {
            let answer = match read.prepared::<S>() {
                Some(answer) => (S::weight(&answer) <= budget.large_from).then_some(answer),
                None => machine.query_within(now_ms, &read.query, budget.large_from),
            };
            now = end_attempt(&read.query, now);
            if let Some(answer) = answer {
                // A long query costs time even if its answer is short.
                produced += S::weight(&answer).max(read.query.len());
                reply(read.waiter, read.query, answer);
            } else {
                // The machine has gathered about this many bytes before it gave up.
                produced += budget.large_from;
                self.found_large.push_back(read);
            }
        }

        produced = 0;
        began = now;
        while (produced == 0 || has_room(produced, now.saturating_sub(began)))
            && let Some(read) = self.large.pop_front()
        {
            let prepared = read.prepared::<S>();
            let answer = prepared.unwrap_or_else(|| machine.query(now_ms, &read.query));
            produced += S::weight(&answer).max(1);
            // Encoding a large reply is part of its time.
            reply(read.waiter, read.query.clone(), answer);
            now = end_attempt(&read.query, now);
            self.charge = Some((user_of(&read.query), now.saturating_sub(began)));
        }
    }

    pub(crate) fn into_waiters(self) -> impl Iterator<Item = W> {
        let large = self.large.into_iter().chain(self.found_large);
        self.untried.into_iter().chain(large).map(|read| read.waiter)
    }
}

/// A pending read.
#[derive(Debug)]
pub struct Read<W> {
    pub(super) id: ReadId,
    /// The index that must be applied first. The confirmation raises it to the read index.
    pub(super) index: Index,
    pub(super) deadline: u64,
    /// The client's query.
    pub query: Bytes,
    /// The waiter for the answer.
    pub waiter: W,
    /// Set if `query` is a command that the leader has evaluated.
    pub(super) prepared: Option<Box<Prepared>>,
}

impl<W> Read<W> {
    fn prepared<S: StateMachine>(&self) -> Option<S::Reply> {
        let reply = self.prepared.as_ref()?.reply.downcast_ref::<S::Reply>();
        Some(reply.expect("the machine has made this reply").clone())
    }
}

/// The reply to a command whose evaluation has changed nothing.
#[derive(Debug)]
pub(crate) struct Prepared {
    reply: Box<dyn Any + Send + Sync>,
    _claim: Option<Claim>,
}

impl Prepared {
    pub fn new(reply: Box<dyn Any + Send + Sync>, claim: Option<Claim>) -> Self {
        Self { reply, _claim: claim }
    }
}

#[cfg(test)]
mod tests;
