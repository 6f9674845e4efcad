//! etcd watchers. Each has one stream on one node, served by the product's watch engine. It moves
//! to another node at random, and resumes after the last revision that it saw in a header.

use std::time::Duration;

use super::{CLUSTER_VERSION, Clients, draw_keys};
use crate::sim::world::random::Random;
use crate::sim::world::trace::trace;
use crate::sim::world::{Event, World};
use crate::sim::{Failure, Time};
use raftkv::kv::Revision;
use raftkv::machine::StateMachine;
use raftkv::testkit::etcd::{Keys, WatchEvent, WatchResponse, WatchStream};

const WATCHERS: usize = 2;
const WATCHES: usize = 3;
/// The mean time between two turns of an engine.
const PAUSE: Time = 30_000;

#[derive(Default)]
pub(super) struct Watcher {
    /// The node and its incarnation.
    node: Option<(usize, u64)>,
    stream: WatchStream,
    /// A watch's id is its place here, plus 1.
    watches: Vec<Watch>,
}

struct Watch {
    keys: Keys,
    /// The first revision that it has not been told about; 0 for "from now on".
    next: Revision,
    /// Until its creation is answered: the committed revision when it was requested.
    requested_at: Option<Revision>,
}

/// What a response has told a watch.
#[derive(Debug)]
pub(super) enum Claim {
    /// These are all changes of the keys in the revisions `from..=through`.
    Complete { keys: Keys, from: Revision, through: Revision, events: Vec<WatchEvent> },
    /// The watch cannot continue at `from`, only at `first`. The log was committed up to `now`.
    Compacted { keys: Keys, from: Revision, first: Revision, now: Revision },
}

impl World {
    pub(in crate::sim) fn start_etcd_watchers(&mut self) {
        for w in 0..WATCHERS {
            self.etcd.watchers.push(Watcher::default());
            self.queue.add(self.now, Event::EtcdWatcher(w));
        }
    }

    /// Whether every watch has been told about the highest revision in any reply.
    pub(in crate::sim) fn etcd_watchers_caught_up(&self) -> bool {
        let mut watches = self.etcd.watchers.iter().flat_map(|it| &it.watches);
        watches.all(|watch| watch.next > self.etcd.newest)
    }

    /// One turn of a watcher and its engine.
    pub(in crate::sim) fn watch_etcd(&mut self, w: usize) -> Result<(), Failure> {
        let next_turn = self.now + 1 + self.random.exponential(PAUSE);
        self.queue.add(next_turn, Event::EtcdWatcher(w));
        if self.checks.latest().level() < CLUSTER_VERSION {
            return Ok(());
        }
        let Some(n) = self.connect_watcher(w) else {
            return Ok(());
        };
        let events = self.running(n).state().complete_events();
        let committed = self.checks.revision();
        let stream = &mut self.etcd.watchers[w].stream;
        if self.random.chance(0.2) {
            stream.stall(self.in_fault_phase && self.random.chance(0.3));
        }
        if self.random.chance(0.2) {
            stream.request_progress();
        }
        for response in stream.turn(Duration::from_micros(self.now), &events, committed) {
            trace!(self, "watcher {w} receives from node {}: {response:?}", n + 1);
            self.etcd.receive(w, &response, committed)?;
        }
        Ok(())
    }

    /// Sometimes moves a watcher to another node. Returns its node, if that can take a turn.
    fn connect_watcher(&mut self, w: usize) -> Option<usize> {
        let is_up = |(n, incarnation): &(usize, u64)| {
            self.nodes[*n].incarnation == *incarnation && self.nodes[*n].running.is_some()
        };
        if let Some((n, _)) = self.etcd.watchers[w].node.filter(is_up) {
            let may_move = self.in_fault_phase || !self.has_caught_up(n);
            if !(may_move && self.random.chance(0.03)) {
                return self.running(n).paused.is_none().then_some(n);
            }
        }
        let n = self.random.below(self.nodes.len() as u64) as usize;
        self.etcd.watchers[w].node = Some((n, self.nodes[n].incarnation));
        let (committed, may_restart) = (self.checks.revision(), self.in_fault_phase);
        self.etcd.open(w, &mut self.random, committed, may_restart);
        None
    }
}

impl Clients {
    /// Opens a new stream. Its watches resume, or restart in the past, present or future.
    fn open(&mut self, w: usize, random: &mut Random, committed: Revision, may_restart: bool) {
        let (mut stream, mut watches) = (WatchStream::default(), Vec::new());
        for place in 0..WATCHES {
            let old = self.watchers[w].watches.get(place);
            let (keys, next) = match old.filter(|_| !may_restart || random.chance(0.8)) {
                Some(old) => (old.keys.clone(), old.next),
                None if random.chance(0.2) => (draw_keys(random), 0),
                None => (draw_keys(random), self.draw_revision(random)),
            };
            stream.create(place as i64 + 1, &keys, next);
            watches.push(Watch { keys, next, requested_at: Some(committed) });
        }
        (self.watchers[w].stream, self.watchers[w].watches) = (stream, watches);
    }

    fn receive(&mut self, w: usize, told: &WatchResponse, now: Revision) -> Result<(), Failure> {
        let Watcher { stream, watches, .. } = &mut self.watchers[w];
        for (id, watch) in (1..).zip(watches) {
            let is_for_all = told.watch_id == -1 && !told.created && watch.requested_at.is_none();
            if told.watch_id != id && !is_for_all {
                continue;
            }
            let (from, through) = (watch.next, told.revision);
            let requested_at = watch.requested_at.take();
            let is_in_order = match requested_at {
                Some(committed) => told.created && (from != 0 || through >= committed),
                None => !told.created && (told.canceled.is_some() || through + 1 >= from),
            };
            if !is_in_order || through > now {
                let detail = format!(
                    "a watch at revision {from}, requested at {requested_at:?}, received {told:?} \
                     at revision {now}"
                );
                return Err(Failure::new("an etcd watch never goes back", detail));
            }
            if let Some(first) = told.canceled {
                let keys = watch.keys.clone();
                self.claims.push(Claim::Compacted { keys, from, first, now });
                (watch.next, watch.requested_at) = (first, Some(now));
                stream.create(id, &watch.keys, first);
                continue;
            }
            // A compaction error that follows the creation is about the requested start.
            if from == 0 || !told.created {
                watch.next = through + 1;
            }
            if from != 0 {
                self.claims.push(Claim::Complete {
                    keys: watch.keys.clone(),
                    from,
                    through,
                    events: told.events.clone(),
                });
            }
        }
        if told.created {
            self.count("watch created", 1);
        } else if told.events.is_empty() && told.canceled.is_none() {
            self.count("watch progress", 1);
        }
        Ok(())
    }
}
