//! The procedures shared by the course's tests, with the course's timeouts.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::{Arena, Scripted};
use crate::sim::Time;
use crate::sim::lab::Submitted;
use raftkv::raft::Term;

/// The time limit for committing a command, including retries.
pub(super) const AGREEMENT_TIMEOUT: Duration = Duration::from_secs(10);
/// The time limit of one attempt.
const ATTEMPT_TIMEOUT: Duration = Duration::from_secs(2);
/// The pause before a retry when there is no leader.
const NO_LEADER_PAUSE: Duration = Duration::from_millis(50);
/// The time limit for finding a leader.
const LEADER_TIMEOUT: Duration = Duration::from_secs(5);

/// A task that runs at scheduled times during a scenario.
pub trait Actor<A> {
    /// When the actor runs next; [`Time::MAX`] if it has finished.
    fn due(&self) -> Time;

    /// Runs one step, which must move [`due`](Self::due) into the future.
    fn act(&mut self, arena: &mut A);
}

/// Gets one command committed. Tries the connected servers in turn until one accepts it, resubmits
/// it after two seconds, and fails after ten.
#[derive(Debug)]
pub struct Agreement {
    command: Bytes,
    servers: usize,
    retry: bool,
    deadline: Time,
    due: Time,
    /// The current attempt and its deadline.
    submitted: Option<(Submitted, Time)>,
    /// The server to try next.
    first: usize,
    place: Option<u64>,
}

impl Agreement {
    /// `servers` is how many must execute the command; `retry` allows resubmitting it.
    pub fn new(arena: &impl Arena, command: Bytes, servers: usize, retry: bool) -> Self {
        Self {
            command,
            servers,
            retry,
            deadline: arena.after(AGREEMENT_TIMEOUT),
            due: arena.now(),
            submitted: None,
            first: 0,
            place: None,
        }
    }

    /// The command's position among all commands, once enough servers have executed it.
    pub fn place(&self) -> Option<u64> {
        self.place
    }

    fn watch(&mut self, arena: &impl Arena, submitted: Submitted, until: Time) {
        if arena.executed_entry(submitted.entry) >= self.servers {
            self.place = Some(arena.place(submitted.entry.index));
            self.due = Time::MAX;
        } else if arena.now() < until {
            self.due = arena.after(arena.poll_interval());
        } else {
            let entry = submitted.entry;
            assert!(self.retry, "no agreement on {:?} at {entry}", self.command);
            self.submitted = None;
            self.due = arena.now();
        }
    }

    fn submit(&mut self, arena: &mut impl Arena) {
        for _ in 0..arena.servers() {
            let server = self.first;
            self.first = arena.server_after(server, 1);
            if arena.is_connected(server)
                && let Some(submitted) = arena.submit(server, self.command.clone())
            {
                self.submitted = Some((submitted, arena.after(ATTEMPT_TIMEOUT)));
                self.due = arena.after(arena.poll_interval());
                return;
            }
        }
        self.due = arena.after(NO_LEADER_PAUSE);
    }
}

impl<A: Arena> Actor<A> for Agreement {
    fn due(&self) -> Time {
        self.due
    }

    fn act(&mut self, arena: &mut A) {
        match self.submitted {
            Some((submitted, until)) => self.watch(arena, submitted, until),
            None => {
                let command = &self.command;
                assert!(arena.now() < self.deadline, "no agreement on {command:?}");
                self.submit(arena);
            }
        }
    }
}

/// Agreement procedures and assertions for any [`Arena`].
pub trait Procedures: Arena {
    /// Submits a new command, with retries, until at least `servers` have executed it. Returns its
    /// position among all commands.
    ///
    /// # Panics
    /// On a timeout.
    fn agree(&mut self, servers: usize) -> u64 {
        let command = self.fresh();
        self.agree_on(command, servers, true)
    }

    /// Like [`agree`](Self::agree), without retries.
    ///
    /// # Panics
    /// On a timeout.
    fn agree_without_retry(&mut self, servers: usize) -> u64 {
        let command = self.fresh();
        self.agree_on(command, servers, false)
    }

    /// Like [`agree`](Self::agree), with the given command.
    ///
    /// # Panics
    /// On a timeout.
    fn agree_on(&mut self, command: Bytes, servers: usize, retry: bool) -> u64 {
        let agreement = Agreement::new(self, command, servers, retry);
        self.agree_concurrently(agreement, &mut Vec::new())
    }

    /// Completes one agreement while `others` also run, and removes those that have completed.
    ///
    /// # Panics
    /// On a timeout.
    fn agree_concurrently(&mut self, agreement: Agreement, others: &mut Vec<Agreement>) -> u64 {
        others.push(agreement);
        loop {
            let due = |other: &Agreement| other.due;
            let next = others.iter().map(due).min().unwrap_or(self.now());
            let wait = next.saturating_sub(self.now());
            self.run_with(Duration::from_micros(wait), others);
            let last = others.last().and_then(Agreement::place);
            if let Some(place) = last {
                others.retain(|other| other.place().is_none());
                return place;
            }
        }
    }

    /// Waits until all these agreements have completed.
    ///
    /// # Panics
    /// On a timeout.
    fn await_agreements(&mut self, agreements: &mut [Agreement]) {
        while agreements.iter().any(|a| a.place().is_none()) {
            self.run_with(self.poll_interval(), agreements);
        }
    }

    /// Waits until `servers` have executed an entry. Returns false if a server passes `term` first.
    ///
    /// # Panics
    /// On a timeout.
    fn wait_in_term(&mut self, submitted: Submitted, servers: usize, term: Term) -> bool {
        let mut pause = Duration::from_millis(10);
        for _ in 0..30 {
            if self.executed_entry(submitted.entry) >= servers {
                return true;
            }
            let mut terms = (0..self.servers()).filter_map(|server| self.term(server));
            if terms.any(|known| known > term) {
                return false;
            }
            self.run_for(pause);
            pause = (pause * 2).min(Duration::from_secs(1));
        }
        panic!("too few servers executed {}", submitted.entry);
    }

    /// Runs the actors for the given time.
    fn run_with(&mut self, time: Duration, actors: &mut [impl Actor<Self>]) {
        let end = self.after(time);
        loop {
            let next = actors.iter_mut().min_by_key(|actor| actor.due());
            match next.filter(|actor| actor.due() <= end) {
                Some(actor) => {
                    self.run_to(actor.due());
                    actor.act(self);
                }
                None => return self.run_to(end),
            }
        }
    }

    /// Polls for about five seconds until all connected servers follow the leader with the highest
    /// term, and returns that leader.
    ///
    /// # Panics
    /// If there is no such leader.
    fn check_one_leader(&mut self) -> usize {
        let end = self.after(LEADER_TIMEOUT);
        while self.now() < end {
            let pause = self.leader_poll_interval();
            self.run_for(pause);
            let leaders = self.leaders();
            let Some((term, leader)) = leaders.last_key_value() else {
                continue;
            };
            let views = self.connected().into_iter();
            let mut views = views.filter_map(|server| self.view(server));
            if views.all(|view| view.term == *term && view.leader == Some(*leader)) {
                return *leader;
            }
        }
        panic!("servers {:?} have no common leader", self.connected());
    }

    /// The connected leaders, by term.
    ///
    /// # Panics
    /// If a term has two leaders.
    fn leaders(&self) -> BTreeMap<Term, usize> {
        let mut leaders = BTreeMap::new();
        for server in self.connected() {
            if let Some(view) = self.view(server).filter(|view| view.leads) {
                let other = leaders.insert(view.term, server);
                assert_eq!(other, None, "two leaders in term {}", view.term);
            }
        }
        leaders
    }

    /// The term that all connected servers are in.
    ///
    /// # Panics
    /// If their terms differ.
    fn check_terms(&self) -> Term {
        let connected = self.connected().into_iter();
        let terms: Vec<Term> = connected.filter_map(|server| self.term(server)).collect();
        assert!(terms.iter().all(|term| *term == terms[0]), "{terms:?}");
        terms[0]
    }

    /// Asserts that no connected server is a leader.
    fn check_no_leader(&self) {
        let leaders = self.leaders();
        assert!(leaders.is_empty(), "leaders without a majority: {leaders:?}");
    }

    /// Waits until each server's log has at most `max_bytes` bytes, the course's limit on the saved
    /// Raft state. The wait lets a snapshot in progress finish.
    ///
    /// # Panics
    /// If a log stays larger.
    fn check_log_bytes(&mut self, servers: &[usize], max_bytes: usize) {
        let small = |arena: &Self, server: &usize| arena.log_bytes(*server) <= max_bytes;
        let are_small =
            self.run_until(ATTEMPT_TIMEOUT, |arena| servers.iter().all(|s| small(arena, s)));
        assert!(are_small, "a log has more than {max_bytes} bytes");
    }

    /// Waits until every server has a snapshot if `exist` is set, or checks that none has
    /// otherwise.
    ///
    /// # Panics
    /// On a timeout.
    fn check_snapshots(&mut self, exist: bool) {
        let right = self.run_until(ATTEMPT_TIMEOUT, |arena| {
            (0..arena.servers()).all(|server| (arena.snapshot_index(server) > 0) == exist)
        });
        assert!(right, "expected has_snapshot = {exist} on every server");
    }
}

impl<A: Arena> Procedures for A {}
