//! Watches: long polls for events. Requests pass through the [`inbox`] into the [`registry`].
//!
//! Any node answers from its applied state, which is committed and ordered alike everywhere. No
//! client state is kept between polls, so the next may go to another node.
//!
//! **No event is missed.** A watch is counted, then queued, and then the thread is woken and checks
//! it against a fresh copy of the events. A batch applied after that copy sees the count and wakes
//! the thread again.
//!
//! A node without a leader may be partitioned. It refuses new watches at once and waiting ones
//! after an election timeout, so that clients move on.
//!
//! Watches must not slow commits. Without any, a batch costs one atomic load. The thread yields
//! between answers, and identical waiting watches share one encoded answer. A large answer is
//! in memory once, however many connections send it.

pub(crate) mod inbox;
pub(crate) mod registry;
pub(crate) mod stall;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use super::NodeError;
use super::auth::confirmation::Stale;
use super::nudge::Task;
use super::outcome::{Outcome, Waiter};
use super::replica::Replica;
use super::replica::output::End;
use super::runtime::scheduling::ThreadPolicy;
use super::runtime::sync::{Nudged, thread};
use super::shared::Shared;
use crate::machine::{Events, StateMachine};
use crate::net::{Deduplicator, Replies};
use crate::raft::Index;
use crate::wire::client::{Answer, UnknownCause};
use inbox::{Arrival, Client};
use registry::WatchRegistry;

/// How often to check for disconnected clients and a lost leader.
const SWEEP_INTERVAL: Duration = Duration::from_millis(100);

/// A watch ends early by 1/`EARLY` of its timeout, at most [`SWEEP_INTERVAL`], so that the answer
/// arrives in time.
const EARLY: u32 = 8;

/// The thread yields after this many answers.
const ANSWERS_AT_ONCE: usize = 16;

/// How many changed names are matched against the waiting watches at a time.
const NAMES_AT_ONCE: usize = 4096;

/// The most watches per [`SWEEP_INTERVAL`] that end early to advance their position, on average.
const ADVANCED_PER_SWEEP: u64 = 200;

type Question<S> = <<S as StateMachine>::Events as Events<<S as StateMachine>::Reply>>::Question;

/// Clients that wait for the same answer, with their deadlines.
type Clients<R> = Vec<(Duration, Client<R>)>;

/// Implements [`Shared::watch`].
pub fn watch<S: StateMachine>(
    shared: &Shared<S>,
    question: Bytes,
    timeout: Duration,
    waiter: Waiter<S::Reply>,
) {
    let Some(permit) = shared.watches.reserve(question.len()) else {
        return shared.fail_requests(vec![(waiter, End::Busy)]);
    };

    let timeout = timeout.min(shared.config.max_request_time);
    let arrival = Arrival {
        question,
        end: shared.uptime() + timeout - (timeout / EARLY).min(SWEEP_INTERVAL),
        client: Client { waiter, _permit: permit },
    };

    match shared.watches.put(arrival) {
        None => shared.wake(Task::Watch),
        Some(late) => {
            let end = End::Unknown(UnknownCause::ShuttingDown);
            shared.fail_requests(vec![(late.client.waiter, end)]);
        }
    }
}

/// The refusal for watches, if this node has no leader or withholds its data.
fn refusal<S: StateMachine>(shared: &Shared<S>) -> Option<End> {
    let leader = shared.followed_leader();
    let replica = shared.replica();
    Some(match leader {
        Ok(_) if !replica.withholds_data() => return None,
        Ok(leader) if leader == shared.config.id => End::Busy,
        Err(Stale::Stopping) => End::Unknown(UnknownCause::ShuttingDown),
        _ => replica.not_leader(),
    })
}

/// Answers watches.
pub struct Watcher<S: StateMachine> {
    waiting: WatchRegistry<Question<S>, Client<S::Reply>>,
    /// No event up to this index matches a waiting watch.
    looked: Index,
    /// When this thread first noticed that there is no leader.
    leaderless_since: Option<Duration>,
    swept_at: Duration,
    /// When watches with an outdated position were last answered.
    advanced_at: Duration,
    /// When this thread may next ask the leader for its commits.
    listen_at: Duration,
    sent: Deduplicator,
}

impl<S: StateMachine> Watcher<S> {
    pub(super) fn new() -> Self {
        Self {
            waiting: WatchRegistry::new(),
            looked: 0,
            leaderless_since: None,
            swept_at: Duration::ZERO,
            advanced_at: Duration::ZERO,
            listen_at: Duration::ZERO,
            sent: Deduplicator::default(),
        }
    }

    /// Answers all watches that have events or have expired.
    pub fn step(&mut self, shared: &Shared<S>) {
        // The ticker asks too, but a first listener must not wait for it.
        if shared.watches.count() > 0 && shared.uptime() >= self.listen_at {
            self.listen_at = shared.uptime() + shared.config.timing.heartbeat;
            shared.update_and_send(Replica::listen_for_commits);
        }

        if shared.watches.has_readers() {
            let (last, events) = shared.execution.latest_events();
            if let Some(then) = shared.watches.take_reader(last) {
                then(last, Box::new(events));
                if shared.watches.has_readers() {
                    shared.wake(Task::Watch);
                }
            }
        }

        let arrived = shared.watches.take_arrived();
        if !(arrived.is_empty() && self.waiting.is_empty()) {
            let (last, events) = shared.execution.latest_events();
            let now = shared.uptime();
            let refusal = refusal(shared);
            self.leaderless_since = refusal.and(self.leaderless_since.or(Some(now)));

            let mut answers = Answers::new(shared);
            answers.sent = std::mem::take(&mut self.sent);
            // `respond` looks only at the events since the last step. A new watch may start at an
            // earlier position, so `register_new` checks it separately.
            self.respond(&events, &mut answers);
            self.looked = last;
            self.register_new(arrived, &events, refusal, &mut answers);

            if self.sweep_at().is_some_and(|sweep_at| now >= sweep_at) {
                self.sweep(now, &events, refusal, &mut answers);
                if refusal.is_none() {
                    self.advance(now, &events, &mut answers);
                }
            }
            self.sent = answers.sent;
        }

        shared.watches.wake_at(self.sweep_at());
    }

    /// When the next sweep is due; `None` without watches.
    fn sweep_at(&self) -> Option<Duration> {
        let first_end = self.waiting.earliest()?;
        Some(first_end.min(self.swept_at + SWEEP_INTERVAL))
    }

    /// Answers the waiting watches that match new events.
    fn respond(&mut self, events: &S::Events, answers: &mut Answers<'_, S>) {
        if self.waiting.is_empty() {
            return;
        }

        let mut names = BTreeSet::new();
        let mut asked = BTreeSet::new();
        let reaches_back = events.since(self.looked, &mut |name| {
            names.insert(name.to_vec());
            if names.len() == NAMES_AT_ONCE {
                asked.extend(self.waiting.about(&std::mem::take(&mut names)));
            }
        });
        asked.extend(if reaches_back { self.waiting.about(&names) } else { self.waiting.all() });

        for asked in asked {
            let question = self.waiting.question(&asked);
            let looked = Some(self.looked);
            if let Some(reply) =
                question.and_then(|question| answers.find(events, question, looked))
            {
                answers.send(self.waiting.take(&asked), &Outcome::Reply(reply));
            }
        }
    }

    /// Answers new watches, or registers them.
    fn register_new(
        &mut self,
        arrived: Vec<Arrival<S::Reply>>,
        events: &S::Events,
        refusal: Option<End>,
        answers: &mut Answers<'_, S>,
    ) {
        // Identical requests are grouped, so that their answer is found and encoded only once.
        let mut questions: BTreeMap<Bytes, Clients<S::Reply>> = BTreeMap::new();
        for arrival in arrived {
            let group = questions.entry(arrival.question).or_default();
            group.push((arrival.end, arrival.client));
        }

        for (asked, clients) in questions {
            let outcome = match (refusal, S::Events::read(&asked)) {
                (Some(end), _) => Outcome::Ended(end),
                (None, Err(reason)) => Outcome::Invalid(reason),
                (None, Ok(question)) => match answers.find(events, &question, None) {
                    Some(reply) => Outcome::Reply(reply),
                    None => {
                        let names = S::Events::names(&question);
                        self.waiting.add(asked, question, names, clients);
                        continue;
                    }
                },
            };
            answers.send(clients.into_iter().map(|(_, client)| client), &outcome);
        }
    }

    /// Ends expired and abandoned watches, or all of them if the node seems partitioned.
    fn sweep(
        &mut self,
        now: Duration,
        events: &S::Events,
        refusal: Option<End>,
        answers: &mut Answers<'_, S>,
    ) {
        self.swept_at = now;
        let leaderless = self.leaderless_since.map(|since| now - since);
        let is_cut_off =
            leaderless.is_some_and(|time| time >= answers.shared.config.timing.election);
        let until = if is_cut_off { Duration::MAX } else { now };

        let has_left = |client: &Client<S::Reply>| client.waiter.has_left();
        self.waiting.end(until, has_left, |question, clients| {
            let outcome = match refusal {
                Some(end) => Outcome::Ended(end),
                None => Outcome::Reply(events.nothing(question)),
            };
            answers.send(clients, &outcome);
        });
    }

    /// Ends the watches whose position is outdated with a new one. Their clients could otherwise
    /// not resume after this node fails.
    fn advance(&mut self, now: Duration, events: &S::Events, answers: &mut Answers<'_, S>) {
        let sweeps = answers.shared.watches.count() / ADVANCED_PER_SWEEP;
        if now < self.advanced_at + SWEEP_INTERVAL * sweeps as u32 {
            return;
        }
        self.advanced_at = now;

        for asked in self.waiting.all() {
            if let Some(question) = self.waiting.question(&asked)
                && events.is_outdated(question)
            {
                let outcome = Outcome::Reply(events.nothing(question));
                answers.send(self.waiting.take(&asked), &outcome);
            }
        }
    }

    /// Runs until the node stops.
    pub(super) fn run(mut self, shared: &Shared<S>, nudged: &Nudged) -> Result<(), NodeError> {
        let mut thread_policy = ThreadPolicy::new();
        while !shared.is_stopping() {
            thread_policy.adjust(&shared.scheduling);
            self.step(shared);
            nudged.wait();
        }

        let arrived = shared.watches.close();
        let arrived = arrived.into_iter().map(|arrival| arrival.client);
        let outcome = Outcome::Ended(End::Unknown(UnknownCause::ShuttingDown));
        let mut answers = Answers::new(shared);
        answers.send(arrived, &outcome);
        for asked in self.waiting.all() {
            answers.send(self.waiting.take(&asked), &outcome);
        }
        Ok(())
    }
}

/// Sends answers, a few at a time.
struct Answers<'a, S: StateMachine> {
    shared: &'a Shared<S>,
    replies: Replies,
    queued: usize,
    sent: Deduplicator,
    /// Taken when the first request of a step needs it.
    complete: Option<S::Events>,
}

impl<'a, S: StateMachine> Answers<'a, S> {
    fn new(shared: &'a Shared<S>) -> Self {
        Self {
            shared,
            replies: Replies::new(),
            queued: 0,
            sent: Deduplicator::default(),
            complete: None,
        }
    }

    /// The answer to a request; `None` if it must wait.
    fn find(
        &mut self,
        events: &S::Events,
        question: &Question<S>,
        looked: Option<Index>,
    ) -> Option<S::Reply> {
        if !events.needs_complete(question, looked) {
            return events.answer(question, looked);
        }
        let take = || self.shared.execution.with_machine(S::complete_events);
        self.complete.get_or_insert_with(take).answer(question, looked)
    }

    /// Encodes the outcome once and sends it to all these clients.
    fn send(
        &mut self,
        clients: impl IntoIterator<Item = Client<S::Reply>>,
        outcome: &Outcome<S::Reply>,
    ) {
        let answer = self.shared.answer(outcome.clone());
        let large = match &answer {
            Answer::Reply(bytes) => self.sent.split(bytes),
            _ => None,
        };

        for client in clients {
            match (client.waiter, &large) {
                (Waiter::Remote(to), _) if to.has_left() => {}
                (Waiter::Remote(to), Some((start, rest))) => {
                    to.queue_shared(start, rest, &mut self.replies);
                }
                (Waiter::Remote(to), None) => to.queue(answer.clone(), &mut self.replies),
                (Waiter::Local(respond), _) => respond(outcome.clone()),
            }

            // One event can answer thousands of watches. The thread yields between them, so that
            // they do not slow commits.
            self.queued += 1;
            if self.queued.is_multiple_of(ANSWERS_AT_ONCE) {
                self.replies.flush();
                thread::yield_now();
            }
        }
    }
}
