//! Simulated watch clients. Like `client::Watching`, each resumes at the next node from its last
//! position, also if a node is down, partitioned, lagging or has installed a snapshot.

use std::time::Duration;

use bytes::Bytes;

use crate::sim::node::Waiter;
use crate::sim::world::plan::Plan;
use crate::sim::world::random::Random;
use crate::sim::world::trace::trace;
use crate::sim::world::{Event, World};
use crate::sim::{Failure, Time};
use raftkv::client::CallError;
use raftkv::kv::{Change, Position, Reply, Revision, Values, Watch};
use raftkv::machine::{Events, StateMachine};
use raftkv::wire::client::{Answer, Ask};

/// The range of timeouts for a watch request.
const MIN_TIMEOUT: Time = 100_000;
const MAX_TIMEOUT: Time = 800_000;
/// The mean time between a reply and the next request.
const PAUSE: Time = 50_000;

/// A watch client.
pub(crate) struct Watcher {
    /// Its next request.
    watch: Watch,
    /// The node that it asked last.
    node: usize,
    /// The attempt that it is waiting for.
    asked: Option<u64>,
    /// What it has received. A new segment begins wherever the history was compacted past its
    /// position.
    pub told: Vec<Segment>,
}

/// A gapless sequence of changes that a watcher received.
pub(crate) struct Segment {
    /// The first request of the segment.
    pub watch: Watch,
    pub changes: Vec<Change>,
    /// The position up to which the segment is complete.
    pub next: Position,
}

impl Watcher {
    /// A watcher of all keys or a few, from revision 1.
    pub fn drawn(random: &mut Random) -> Self {
        let watch = match random.below(4) {
            0 => Watch::key("t0", 1),
            1 => Watch::prefix("x", 1),
            _ => Watch::prefix("", 1),
        };
        Self {
            watch: Watch {
                values: *random.pick(&[Values::None, Values::New, Values::NewAndPrevious]),
                limit_bytes: *random.pick(&[0, 0, 1, 500]),
                ..watch
            },
            node: 0,
            asked: None,
            told: Vec::new(),
        }
    }

    /// Starts a new segment at this revision.
    fn begin(&mut self, first: Revision) {
        self.watch.from = Position::before(first);
        self.told.push(Segment {
            watch: self.watch.clone(),
            changes: Vec::new(),
            next: self.watch.from,
        });
    }
}

impl Segment {
    pub fn is_about(&self, key: &Bytes) -> bool {
        is_about(&self.watch, key)
    }
}

fn is_about(watch: &Watch, key: &[u8]) -> bool {
    *watch.start <= *key && watch.end.as_ref().is_none_or(|end| *key < **end)
}

impl World {
    pub(crate) fn draw_watchers(plan: &Plan, random: &mut Random) -> Vec<Watcher> {
        let watchers = 0..plan.watchers;
        watchers.map(|_| Watcher::drawn(random)).collect()
    }

    pub(crate) fn start_watchers(&mut self) {
        for w in 0..self.watchers.len() {
            let first = self.random.below(MAX_TIMEOUT);
            self.queue.add(first, Event::Watcher(w, None));
        }
    }

    /// Sends a watcher's next request, if it is still waiting for the attempt `asked`.
    pub(crate) fn watch(&mut self, w: usize, asked: Option<u64>) {
        if self.watchers[w].asked != asked {
            return;
        }
        if self.random.chance(0.5) {
            let all: Vec<usize> = if self.in_fault_phase {
                (0..self.nodes.len()).collect()
            } else {
                self.live_nodes.clone()
            };
            self.watchers[w].node = *self.random.pick(&all);
        }
        self.last_id += 1;
        let attempt = self.last_id;
        let watcher = &mut self.watchers[w];
        if !self.in_fault_phase {
            // With one change per reply, catching up would exceed the time allowed.
            watcher.watch.limit_bytes = 0;
        }
        watcher.asked = Some(attempt);
        let (node, question) = (watcher.node, watcher.watch.to_bytes());
        let timeout = self.random.between(MIN_TIMEOUT, MAX_TIMEOUT);
        let client = w % self.clients.len();
        let from = Waiter { client, attempt };
        let wait = Duration::from_micros(timeout);
        self.request(from, node, 0, wait, Ask::Watch(question));
        let late = Event::Watcher(w, Some(attempt));
        self.queue.add(self.now + timeout, late);
    }

    /// The watcher that is waiting for this attempt, if any.
    pub(crate) fn watcher_of(&self, attempt: u64) -> Option<usize> {
        let waits = |watcher: &Watcher| watcher.asked == Some(attempt);
        self.watchers.iter().position(waits)
    }

    pub(crate) fn handle_watch_answer(
        &mut self,
        w: usize,
        result: Result<Answer, CallError>,
    ) -> Result<(), Failure> {
        let committed = self.checks.last().index;
        let watcher = &mut self.watchers[w];
        watcher.asked = None;
        let reply = match result {
            Ok(Answer::Reply(bytes)) => Reply::decode(&bytes).ok(),
            _ => None,
        };
        trace!(self, "watcher {w} receives from node {}: {reply:?}", self.watchers[w].node + 1);
        let watcher = &mut self.watchers[w];
        match reply {
            Some(Reply::Changes(told)) => {
                let last = told.changes.last().map_or(0, |change| change.revision);
                if last > committed {
                    let detail = format!("received revision {last} at commit index {committed}");
                    return Err(Failure::new("a watch delivers only committed changes", detail));
                }
                if watcher.told.is_empty() {
                    watcher.begin(watcher.watch.from.revision);
                }
                watcher.watch.from = told.next;
                let part = watcher.told.last_mut().expect("it has begun");
                part.changes.extend(told.changes);
                part.next = told.next;
                self.stats.watched += 1;
            }
            Some(Reply::Forgotten(first)) => watcher.begin(first),
            _ => {}
        }
        let pause = 1 + self.random.exponential(PAUSE);
        self.queue.add(self.now + pause, Event::Watcher(w, None));
        Ok(())
    }

    /// Whether every watcher has received all changes to its keys.
    pub(crate) fn watchers_caught_up(&self) -> bool {
        let latest = self.checks.latest();
        let events = latest.events();
        let has_caught_up = |watcher: &Watcher| {
            let mut is_news = false;
            let known = watcher.watch.from.revision - 1;
            let mut tell = |key: &[u8]| is_news |= is_about(&watcher.watch, key);
            let reaches_back = Events::<Reply>::since(&events, known, &mut tell);
            reaches_back && !is_news
        };
        latest.level() == 1 || self.watchers.iter().all(has_caught_up)
    }
}
