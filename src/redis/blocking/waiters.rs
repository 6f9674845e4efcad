//! Decides which blocked client tries its command, and when its wait ends. Pure: it has no clock,
//! thread or socket. The caller reports what happens, then carries out what [`Waiters::poll`]
//! returns.
//!
//! Clients wait in a queue for each key, in the order of their ids. Each queue has an estimate of
//! how many waiters its key can satisfy. The estimate comes from the feed and from the results of
//! attempts, which arrive in any order, so each source carries its revision. An estimate that is
//! too high costs an attempt. It is never zero unless the key was empty at a revision that the feed
//! continues from, so no wake-up is lost.
//!
//! - **Order.** A queue sends its first waiters together, and no more until they have returned. A
//!   new client that has others ahead of it sends a *probe*, which takes nothing.
//! - **No duplicates.** A waiter has one request in flight, and its wait does not end meanwhile. An
//!   attempt with an unknown outcome is not repeated.
//! - **Timeouts.** A wait times out only if a request has found its keys empty. If none can, the
//!   connection is closed.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use bytes::Bytes;

/// Names a wait. Clients with lower ids are served first.
pub type Id = u64;
type Revision = u64;

/// The length of `Waiters::recent`.
const SLOTS: usize = 4096;

/// How long after its deadline a client may still wait to learn whether its keys are empty.
const GRACE: Duration = Duration::from_secs(4);

/// What a client waits for.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Demand {
    /// An element of a list.
    List,
    /// A member of a sorted set.
    SortedSet,
    /// A stream entry that no other consumer of this group has received.
    Group(Bytes),
    /// Stream entries, which every reader gets.
    Entries,
}

/// The keys of a blocking command.
#[derive(Clone, Debug)]
pub struct Wait {
    /// The database of the keys.
    pub database: u8,
    /// In the command's order.
    pub keys: Vec<Bytes>,
    /// What the client takes from one of them.
    pub demand: Demand,
}

/// A change of a key, from the feed.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub enum Change {
    /// The key is a list of this length.
    List(u64),
    /// The key is a sorted set of this size.
    SortedSet(u64),
    /// One entry was added to a stream.
    Entry,
    /// Any other change. It may have removed or replaced a stream, or moved one of its groups.
    Other,
}

/// The result of an attempt or a probe. `R` is a reply, which the machine only passes on.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub enum Outcome<R> {
    /// The command has taken something.
    Served {
        /// That of its log entry.
        revision: Revision,
        /// The key that it took from.
        key: Bytes,
        /// For the client.
        reply: R,
    },
    /// The command found nothing. It has seen all changes before this revision.
    Empty(Revision),
    /// The probe has succeeded.
    Probed {
        /// It has seen all changes before this revision.
        unseen: Revision,
        /// The length of each key; empty for a stream.
        lengths: Vec<u64>,
    },
    /// The store has replied with an error.
    Failed(R),
    /// The request did not reach a leader.
    NotExecuted,
    /// The attempt may have been executed.
    Unknown,
}

/// What the caller must do.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Output<R> {
    /// Send the command, and report its [`Outcome`]. Attempts must be sent in order.
    Attempt {
        /// The waiter.
        id: Id,
        /// Whether the store has yet to check the types of the keys.
        is_first: bool,
    },
    /// Check the client's keys without taking anything, and report the [`Outcome`].
    Probe(Id),
    /// The client counts as blocked from now on.
    Blocked(Id),
    /// The wait has ended with this reply.
    Reply(Id, R),
    /// The wait has ended at its deadline.
    TimedOut(Id),
    /// The wait has ended, and the connection must be closed.
    Close(Id),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// The store has not seen the command.
    New,
    /// The probe has failed. The command itself gets the error that the client expects.
    Suspect,
    Waiting,
    Probing,
    Attempting,
}

struct Waiter<R> {
    wait: Wait,
    deadline: Option<Duration>,
    state: State,
    /// Its last request has seen all changes before this revision. `None` before the first result.
    unseen: Option<Revision>,
    /// The first value of `unseen`. A state from this revision on is not older than the command.
    first_seen: Option<Revision>,
    /// Whether a request has found all its keys empty. Only then is a timeout the right reply.
    has_found_nothing: bool,
    /// Whether its deadline and the [`GRACE`] have passed.
    is_overdue: bool,
    is_announced: bool,
    /// How the wait ends, unless a request in flight succeeds. Requests cannot be cancelled.
    ending: Option<Output<R>>,
}

/// The clients that wait for one key with one demand.
struct Queue {
    database: u8,
    demand: Demand,
    waiters: BTreeSet<Id>,
    /// How many waiters the key may satisfy.
    supply: u64,
    /// The revision of the key's last change in the feed, or an upper bound on it.
    changed: Revision,
    /// `supply` includes all changes before this revision, which may be ahead of the feed.
    unseen: Revision,
    /// How many consumers of a group were served since one found nothing.
    streak: u64,
}

/// The blocked clients of a node.
pub struct Waiters<R> {
    all: BTreeMap<Id, Waiter<R>>,
    queues: BTreeMap<Bytes, Vec<Queue>>,
    deadlines: BTreeSet<(Duration, Id)>,
    /// The waiters and the keys that the next poll looks at.
    unsettled: BTreeSet<Id>,
    to_check: BTreeSet<Bytes>,
    /// The revision of the last change, by key hash. A key may change after an attempt has found
    /// nothing and before its client is queued.
    recent: Vec<Revision>,
    /// The feed may have skipped changes up to this revision.
    skipped: Revision,
    has_leader: bool,
}

impl<R> fmt::Debug for Waiters<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Waiters").field("waiting", &self.all.len()).finish_non_exhaustive()
    }
}

fn slot(key: &[u8]) -> usize {
    crc32c::crc32c(key) as usize % SLOTS
}

impl<R> Waiter<R> {
    fn is_in_flight(&self) -> bool {
        matches!(self.state, State::Probing | State::Attempting)
    }

    fn attempt(&mut self, id: Id) -> Output<R> {
        self.state = State::Attempting;
        Output::Attempt { id, is_first: self.unseen.is_none() }
    }
}

impl Queue {
    fn is_for(&self, wait: &Wait) -> bool {
        self.database == wait.database && self.demand == wait.demand
    }

    /// The waiter directly ahead of this one, if the two compete.
    fn ahead_of(&self, id: Id) -> Option<Id> {
        let ahead = self.waiters.range(..id).next_back();
        ahead.copied().filter(|_| self.demand != Demand::Entries)
    }

    fn change(&mut self, revision: Revision, change: Change) {
        self.changed = self.changed.max(revision);
        if revision < self.unseen {
            return;
        }
        self.supply = match (&self.demand, change) {
            (Demand::List, Change::List(len)) | (Demand::SortedSet, Change::SortedSet(len)) => len,
            (Demand::List | Demand::SortedSet, _) => 0,
            (_, Change::Entry) => self.supply + 1,
            _ => self.waiters.len() as u64,
        };
    }

    /// Records the supply that a request found, unless something newer is known.
    fn observe(&mut self, unseen: Revision, supply: u64) {
        if unseen > self.changed && unseen >= self.unseen {
            self.unseen = unseen;
            self.supply = supply;
            self.streak = 0;
        } else if matches!(self.demand, Demand::Group(_)) && self.supply > 1 {
            self.supply -= 1;
        }
    }

    fn served(&mut self, revision: Revision) {
        if matches!(self.demand, Demand::Group(_)) {
            // The feed does not say how many entries a group has left. So consumers are woken until
            // one finds nothing, twice as many each time.
            self.streak += 1;
            self.supply = self.supply.saturating_sub(1).max(self.streak);
        } else if revision > self.changed && revision >= self.unseen {
            self.supply = self.supply.saturating_sub(1);
        }
    }
}

impl<R> Default for Waiters<R> {
    fn default() -> Self {
        Self {
            all: BTreeMap::new(),
            queues: BTreeMap::new(),
            deadlines: BTreeSet::new(),
            unsettled: BTreeSet::new(),
            to_check: BTreeSet::new(),
            recent: vec![0; SLOTS],
            skipped: 0,
            has_leader: true,
        }
    }
}

/// The inputs.
impl<R> Waiters<R> {
    /// Adds a client. If its command has already found nothing, `unseen` is the first revision that
    /// the command may have missed.
    pub fn block(
        &mut self,
        id: Id,
        wait: Wait,
        deadline: Option<Duration>,
        unseen: Option<Revision>,
    ) {
        for key in &wait.keys {
            // A slice would keep the command alive after its client has left.
            let queues = self.queues.entry(Bytes::copy_from_slice(key)).or_default();
            let place = queues.iter().position(|queue| queue.is_for(&wait));
            let place = place.unwrap_or(queues.len());
            if place == queues.len() {
                queues.reserve_exact(1);
                queues.push(Queue {
                    database: wait.database,
                    demand: wait.demand.clone(),
                    waiters: BTreeSet::new(),
                    // If the first waiter is served, the feed reports what is left.
                    supply: 1,
                    changed: self.recent[slot(key)].max(self.skipped),
                    unseen: 0,
                    streak: 0,
                });
            }
            queues[place].waiters.insert(id);
        }

        self.deadlines.extend(deadline.map(|at| (at, id)));
        let waiter = Waiter {
            wait,
            deadline,
            state: State::New,
            unseen: None,
            first_seen: None,
            has_found_nothing: false,
            is_overdue: false,
            is_announced: false,
            ending: None,
        };
        self.all.insert(id, waiter);
        self.unsettled.insert(id);

        if let Some(unseen) = unseen {
            self.result(id, Outcome::Empty(unseen));
        }
    }

    /// Records a change from the feed. Changes come in the order of their revisions.
    pub fn changed(&mut self, revision: Revision, database: u8, key: &[u8], change: Change) {
        self.recent[slot(key)] = revision;
        let Some(queues) = self.queues.get_mut(key) else {
            return;
        };
        for queue in queues.iter_mut().filter(|queue| queue.database == database) {
            queue.change(revision, change);
        }
        self.to_check.insert(Bytes::copy_from_slice(key));
    }

    /// Records that the feed starts or continues at this revision, without the changes before it.
    pub fn skip_to(&mut self, revision: Revision) {
        self.skip(revision.saturating_sub(1), |_| true);
    }

    /// Records that any key of a database may have changed.
    pub fn all_changed(&mut self, revision: Revision, database: u8) {
        self.skip(revision, |queue| queue.database == database);
    }

    fn skip(&mut self, skipped: Revision, is_concerned: impl Fn(&Queue) -> bool) {
        self.skipped = self.skipped.max(skipped);
        for (key, queues) in &mut self.queues {
            let queues = queues.iter_mut().filter(|queue| queue.unseen <= skipped);
            for queue in queues.filter(|queue| is_concerned(queue)) {
                queue.changed = queue.changed.max(skipped);
                queue.supply = queue.waiters.len() as u64;
                self.to_check.insert(key.clone());
            }
        }
    }

    /// Nothing is sent without a leader: a request in flight would delay its client's timeout.
    pub fn set_leader(&mut self, has_leader: bool) {
        self.has_leader = has_leader;
    }

    /// Records the result of an attempt or a probe.
    pub fn result(&mut self, id: Id, outcome: Outcome<R>) {
        let Some(waiter) = self.all.get_mut(&id) else {
            return;
        };
        if let Outcome::Empty(unseen) | Outcome::Probed { unseen, .. } = &outcome {
            waiter.first_seen.get_or_insert(*unseen);
        }

        let was_probing = waiter.state == State::Probing;
        waiter.state = State::Waiting;
        let wait = &waiter.wait;
        let queues = &mut self.queues;
        match outcome {
            Outcome::Served { revision, key, reply } => {
                update(queues, wait, &key, |queue| queue.served(revision));
                waiter.ending = Some(Output::Reply(id, reply));
            }
            Outcome::Empty(unseen) => {
                for key in &wait.keys {
                    update(queues, wait, key, |queue| queue.observe(unseen, 0));
                }
                waiter.unseen = Some(unseen);
                waiter.has_found_nothing = true;
            }
            Outcome::Probed { unseen, lengths } => {
                for (key, len) in wait.keys.iter().zip(&lengths) {
                    update(queues, wait, key, |queue| queue.observe(unseen, *len));
                }
                waiter.unseen = Some(unseen);
                waiter.has_found_nothing = lengths.iter().max() == Some(&0);
            }
            Outcome::Failed(_) if was_probing => waiter.state = State::Suspect,
            Outcome::Failed(reply) => waiter.ending = Some(Output::Reply(id, reply)),
            Outcome::Unknown if !was_probing => waiter.ending = Some(Output::Close(id)),
            Outcome::Unknown | Outcome::NotExecuted => {
                if waiter.unseen.is_none() {
                    waiter.state = State::New;
                }
            }
        }

        self.to_check.extend(waiter.wait.keys.iter().cloned());
        self.unsettled.insert(id);
    }

    /// Ends the waits whose deadlines have passed.
    pub fn time_out(&mut self, now: Duration) {
        while self.first_deadline().is_some_and(|at| at <= now)
            && let Some((at, id)) = self.deadlines.pop_first()
            && let Some(waiter) = self.all.get_mut(&id)
        {
            waiter.is_overdue = waiter.ending.is_some();
            if !waiter.is_overdue {
                waiter.ending = Some(Output::TimedOut(id));
                waiter.deadline = Some(at + GRACE);
                self.deadlines.insert((at + GRACE, id));
            }
            self.unsettled.insert(id);
        }
    }

    /// Ends a wait with this reply, unless an attempt in flight succeeds.
    pub fn unblock(&mut self, id: Id, reply: R) {
        self.interrupt(id, Output::Reply(id, reply));
    }

    /// Ends the wait of a client that has left or must leave. It makes no further attempt.
    pub fn disconnect(&mut self, id: Id) {
        self.interrupt(id, Output::Close(id));
    }

    fn interrupt(&mut self, id: Id, ending: Output<R>) {
        if let Some(waiter) = self.all.get_mut(&id) {
            waiter.ending.take_if(|ending| matches!(ending, Output::TimedOut(_)));
            waiter.ending.get_or_insert(ending);
            self.unsettled.insert(id);
        }
    }
}

fn update(
    queues: &mut BTreeMap<Bytes, Vec<Queue>>,
    wait: &Wait,
    key: &[u8],
    change: impl FnOnce(&mut Queue),
) {
    let mut of_key = queues.get_mut(key).into_iter().flatten();
    if let Some(queue) = of_key.find(|queue| queue.is_for(wait)) {
        change(queue);
    }
}

/// The outputs.
impl<R> Waiters<R> {
    /// Whether no client waits.
    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// The first revision whose changes a waiter needs.
    pub fn first_unseen(&self) -> Option<Revision> {
        self.all.values().filter_map(|waiter| waiter.unseen).min()
    }

    /// When to call [`time_out`](Self::time_out) next.
    pub fn first_deadline(&self) -> Option<Duration> {
        self.deadlines.first().map(|(at, _)| *at)
    }

    /// What follows from the inputs so far.
    pub fn poll(&mut self) -> Vec<Output<R>> {
        let mut outputs = Vec::new();
        let mut unsettled = std::mem::take(&mut self.unsettled);
        unsettled.retain(|id| !self.end_if_due(*id, &mut outputs));

        if self.has_leader {
            let supplied = self.supplied();
            self.to_check.clear();
            for id in supplied.union(&unsettled) {
                outputs.extend(self.start(*id, supplied.contains(id)));
            }
        }

        for id in unsettled {
            self.announce(id, &mut outputs);
        }
        outputs
    }

    /// The revision from which a state is at least as recent as all that is known of a waiter.
    pub(crate) fn known_revision(&self, id: Id) -> Option<Revision> {
        let waiter = self.all.get(&id)?;
        let queues = self.queues_of(&waiter.wait);
        let revisions = queues.map(|queue| queue.changed.max(queue.unseen.saturating_sub(1)));
        revisions.chain(waiter.first_seen).max()
    }

    /// Ends a wait that has its ending and no request in flight. Returns whether it has ended.
    fn end_if_due(&mut self, id: Id, outputs: &mut Vec<Output<R>>) -> bool {
        let Some(waiter) = self.all.get_mut(&id) else {
            return true;
        };
        let is_unchecked =
            !waiter.has_found_nothing && matches!(waiter.ending, Some(Output::TimedOut(_)));
        if waiter.ending.is_none() || waiter.is_in_flight() || is_unchecked && !waiter.is_overdue {
            return false;
        }

        outputs.extend(if is_unchecked { Some(Output::Close(id)) } else { waiter.ending.take() });
        self.remove(id);
        true
    }

    fn remove(&mut self, id: Id) {
        let Some(waiter) = self.all.remove(&id) else {
            return;
        };
        if let Some(at) = waiter.deadline {
            self.deadlines.remove(&(at, id));
        }

        for key in waiter.wait.keys {
            let Some(queues) = self.queues.get_mut(&key) else {
                continue;
            };
            queues.retain_mut(|queue| !queue.waiters.remove(&id) || !queue.waiters.is_empty());
            if queues.is_empty() {
                self.queues.remove(&key);
                self.to_check.remove(&key);
            } else {
                // This waiter may have left the key's element to the next one.
                self.to_check.insert(Bytes::copy_from_slice(&key));
            }
        }
    }

    fn queues_of<'a>(&'a self, wait: &'a Wait) -> impl Iterator<Item = &'a Queue> {
        let queues = wait.keys.iter().filter_map(|key| self.queues.get(key));
        queues.flatten().filter(|queue| queue.is_for(wait))
    }

    /// The waiters for which the keys to check may have something.
    fn supplied(&self) -> BTreeSet<Id> {
        let mut due = BTreeSet::new();
        let queues = self.to_check.iter().filter_map(|key| self.queues.get(key));
        for queue in queues.flatten() {
            let is_waiting = |id: &&Id| self.all[id].state == State::Waiting;
            let waiters = queue.waiters.iter();
            if queue.demand == Demand::Entries {
                let has_missed = |id: &&Id| self.all[id].unseen <= Some(queue.changed);
                due.extend(waiters.filter(is_waiting).filter(has_missed));
            } else {
                due.extend(waiters.take(queue.supply as usize).take_while(is_waiting));
            }
        }
        due
    }

    /// The request that a waiter sends now, if any.
    fn start(&mut self, id: Id, is_supplied: bool) -> Option<Output<R>> {
        let waiter = self.all.get(&id)?;
        let queues = || self.queues_of(&waiter.wait);
        let is_first = queues().all(|queue| queue.ahead_of(id).is_none());
        // A client that is woken for one key could take the element of another.
        let would_overtake = queues().filter(|queue| queue.supply > 0).any(|queue| {
            let ahead = queue.ahead_of(id);
            ahead.is_some_and(|ahead| self.all[&ahead].state != State::Attempting)
        });

        let waiter = self.all.get_mut(&id)?;
        match waiter.state {
            State::Probing | State::Attempting => None,
            // Its timeout has passed, but its keys may never have been empty.
            _ if waiter.ending.is_some() => Some(waiter.attempt(id)),
            State::New if !is_first => {
                waiter.state = State::Probing;
                Some(Output::Probe(id))
            }
            State::New | State::Suspect => Some(waiter.attempt(id)),
            State::Waiting if !is_supplied => None,
            State::Waiting if would_overtake => {
                self.to_check.extend(waiter.wait.keys.iter().cloned());
                None
            }
            State::Waiting => Some(waiter.attempt(id)),
        }
    }

    /// Reports a client as blocked, unless its next request is imminent.
    fn announce(&mut self, id: Id, outputs: &mut Vec<Output<R>>) {
        let Some(waiter) = self.all.get(&id).filter(|waiter| !waiter.is_in_flight()) else {
            return;
        };
        let has_enough = |queue: &Queue| {
            queue.demand != Demand::Entries && queue.supply >= queue.waiters.len() as u64
        };
        let is_imminent = self.has_leader && self.queues_of(&waiter.wait).any(has_enough);

        let is_due = !waiter.is_announced && !is_imminent;
        let is_settled = waiter.state == State::Waiting && waiter.ending.is_none();
        if !is_settled || !waiter.is_announced && is_imminent {
            self.unsettled.insert(id);
        }
        if is_due && let Some(waiter) = self.all.get_mut(&id) {
            waiter.is_announced = true;
            outputs.push(Output::Blocked(id));
        }
    }
}

#[cfg(test)]
mod tests;
