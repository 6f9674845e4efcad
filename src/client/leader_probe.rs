//! Finds a new leader while a Clerk's calls wait for a silent one.
//!
//! Once a call is overdue, a thread asks another member to [name the next
//! leader](Routing::AwaitLeader). The call then leaves its attempt for that leader, once per term.
//! A leader that is only slow or distant therefore gets no second copy of a request, and all calls
//! of a Clerk cost the followers one request a second.

use std::fmt;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use super::inner::State;
use super::transport::{Stop, Transport};
use crate::raft::Term;
use crate::util::latency::MAX_ALLOWANCE;
use crate::wire::client::{Answer, Ask};
use crate::wire::routing::Routing;

/// How often an overdue call checks for a new leader.
pub(super) const CHECK_INTERVAL: Duration = Duration::from_millis(10);

const POLL_TIMEOUT: Duration = Duration::from_secs(1);

/// The least time between two polls that bring no news.
const MIN_INTERVAL: Duration = Duration::from_millis(50);

/// The thread ends if no call has been overdue for this long.
const LINGER: Duration = Duration::from_millis(100);

pub(super) struct LeaderProbe {
    transport: Arc<dyn Transport>,
    clerk: Arc<Mutex<State>>,
    /// Changes when the Clerk is dropped.
    epoch: Arc<AtomicU64>,
    /// `None` while no thread runs.
    search: Mutex<Option<Search>>,
}

struct Search {
    /// The server that an overdue call last waited for, and when.
    suspect: (Option<usize>, Instant),
    /// The term of the first leader that was named.
    first_term: Option<Term>,
    /// The latest leader that was named.
    leader: Option<(Term, usize)>,
}

/// One call's view of the probe.
#[derive(Clone)]
pub(super) struct Overdue {
    probe: Arc<LeaderProbe>,
    /// When the call becomes overdue.
    since: Instant,
    /// The latest term whose leader the call has tried.
    tried: Arc<AtomicU64>,
    /// The server of the current attempt.
    server: Option<usize>,
    /// Whether the attempt is left only for a leader that was elected meanwhile.
    needs_election: bool,
}

impl LeaderProbe {
    pub fn new(transport: Arc<dyn Transport>, clerk: Arc<Mutex<State>>) -> Arc<Self> {
        Arc::new(Self { transport, clerk, epoch: Arc::default(), search: Mutex::default() })
    }

    /// For a call that is overdue after `delay`.
    pub fn after(self: &Arc<Self>, delay: Duration) -> Option<Overdue> {
        Some(Overdue {
            probe: self.clone(),
            since: Instant::now().checked_add(delay)?,
            tried: Arc::default(),
            server: None,
            needs_election: false,
        })
    }

    /// Ends the thread.
    pub fn close(&self) {
        self.epoch.fetch_add(1, Ordering::SeqCst);
    }

    fn run(&self, stop: &Stop) {
        let mut term = 0;
        let mut turn = None;
        while let Some(suspect) = self.suspect(stop) {
            let began = Instant::now();
            let member = self.other_member(suspect, turn);
            let leader = member.as_ref().and_then(|member| self.ask(&member.1, term, stop));
            turn = member.map(|member| member.0 + usize::from(leader.is_none()));

            if let Some(search) = &mut *self.search.lock() {
                search.first_term = search.first_term.or(leader.map(|leader| leader.0));
                search.leader = leader.filter(|leader| leader.0 >= term);
            }

            match leader {
                Some((new, _)) if new > term => term = new,
                _ => thread::sleep(MIN_INTERVAL.saturating_sub(began.elapsed())),
            }
        }
    }

    /// The server that calls wait for. `None` ends the search.
    fn suspect(&self, stop: &Stop) -> Option<Option<usize>> {
        let mut search = self.search.lock();
        search.take_if(|search| search.suspect.1.elapsed() > LINGER || stop.is_set());
        Some(search.as_ref()?.suspect.0)
    }

    /// The first member from `turn` on that is not the suspect. Clerks start at random, so that
    /// they share the followers.
    fn other_member(&self, suspect: Option<usize>, turn: Option<usize>) -> Option<(usize, String)> {
        let routes = &mut self.clerk.lock().routes;
        let count = routes.servers().len();
        let first = turn.unwrap_or_else(|| routes.random_below(count as u64) as usize);
        let mut in_turn = (0..count).map(|step| routes.member_from(first + step));
        let server = in_turn.find(|server| Some(*server) != suspect)?;
        Some((server, routes.address(server).to_string()))
    }

    fn ask(&self, address: &str, term: Term, stop: &Stop) -> Option<(Term, usize)> {
        let ask = Ask::Query(Bytes::new());
        let routing = Routing::AwaitLeader(term);
        let answered = self.transport.call(address, &ask, routing.encode(0), POLL_TIMEOUT, stop);
        let answered = answered.ok()?;

        let routes = &mut self.clerk.lock().routes;
        // A server sends each member list once on a connection.
        routes.heard(routes.index_of(address), &answered).ok()?;

        let Answer::NotLeader(refusal) = answered.answer else {
            return None;
        };
        Some((refusal.term, routes.learn(&refusal.leader?.1)?))
    }
}

impl Overdue {
    /// The same call during an attempt at `server`.
    pub fn at(&self, server: usize, needs_election: bool) -> Self {
        Self { server: Some(server), needs_election, ..self.clone() }
    }

    pub fn has_begun(&self) -> bool {
        Instant::now() >= self.since
    }

    /// A leader that the call should try instead, and its term. Keeps the probe running.
    pub fn new_leader(&self) -> Option<(Term, usize)> {
        if !self.has_begun() {
            return None;
        }

        let mut search = self.probe.search.lock();
        let now = Instant::now();
        let Some(search) = &mut *search else {
            let probe = self.probe.clone();
            let stop = Stop::after(&self.probe.epoch);
            let builder = thread::Builder::new().name("leader-probe".into());
            // Without a thread, the attempt ends at its timeout.
            *search = builder
                .spawn(move || probe.run(&stop.with_slack(MAX_ALLOWANCE)))
                .ok()
                .map(|_| Search { suspect: (self.server, now), first_term: None, leader: None });
            return None;
        };

        search.suspect = (self.server.or(search.suspect.0), now);
        let (term, leader) = search.leader?;
        if self.server == Some(leader) || self.needs_election && search.first_term == Some(term) {
            self.note_tried(term);
        }
        (term > self.tried.load(Ordering::Relaxed)).then_some((term, leader))
    }

    pub fn note_tried(&self, term: Term) {
        self.tried.fetch_max(term, Ordering::Relaxed);
    }
}

impl fmt::Debug for Overdue {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "overdue from {:?}", self.since)
    }
}
