//! Blocked Redis clients. A simulated client is the front end of one node for them: the production
//! [`Waiters`] follow that node's feed, and each attempt is an operation of the history.

use std::collections::BTreeMap;
use std::time::Duration;

use super::history::{Action, End};
use super::workload::redis::DATABASE;
use crate::sim::check::redis::{last_read, outcome};
use crate::sim::redis::{self, Op, QUEUE};
use crate::sim::world::{Event, World};
use crate::sim::{Failure, Time};
use raftkv::kv::Revision;
use raftkv::machine::StateMachine;
use raftkv::raft::{Raft, RoleName};
use raftkv::testkit::RedisRequest;
use raftkv::testkit::waiters::{Demand, Feed, Id, Outcome, Output, Wait, Waiters};

/// The mean time between two reads of the feed, and the mean timeout of a wait that has one.
const FEED_PAUSE: Time = 40_000;
const TIMEOUT: Time = 1_000_000;

/// The blocked clients of one front end.
pub(super) struct Blocked {
    node: usize,
    /// The clients lose their connections when this incarnation of the node ends.
    incarnation: u64,
    waiters: Waiters<()>,
    feed: Feed,
    commands: BTreeMap<Id, Op>,
    /// The attempts in flight, by their index in the history.
    attempts: BTreeMap<usize, Id>,
    /// The highest revision in any result.
    newest: Revision,
}

impl World {
    /// Passes on the result of a pop. Returns whether it was an attempt of a blocked client.
    pub(super) fn pop_ended(&mut self, c: usize, record: usize) -> bool {
        let (Action::Redis(op @ (Op::Pop | Op::Move)), Some((_, end))) =
            (&self.history[record].action, &self.history[record].end)
        else {
            return false;
        };
        let (op, result) = (op.clone(), result_of(op, end));
        if let Some(blocked) = &mut self.clients[c].blocked
            && let Some(id) = blocked.attempts.remove(&record)
        {
            if let Outcome::Empty(revision) | Outcome::Served { revision, .. } = result {
                blocked.newest = blocked.newest.max(revision);
            }
            self.stats.woken += u64::from(matches!(result, Outcome::Served { .. }));
            blocked.waiters.result(id, result);
            return true;
        }
        if let Outcome::Empty(revision) = result
            && self.plan.max_blocked > 0
        {
            self.block(c, op, revision);
        }
        false
    }

    fn block(&mut self, c: usize, op: Op, unseen: Revision) {
        if self.clients[c].blocked.is_none() {
            let node = self.random.below(self.nodes.len() as u64) as usize;
            self.clients[c].blocked = Some(Blocked {
                node,
                incarnation: self.nodes[node].incarnation,
                waiters: Waiters::default(),
                feed: Feed::default(),
                commands: BTreeMap::new(),
                attempts: BTreeMap::new(),
                newest: 0,
            });
            self.schedule_feed(c);
        }
        let deadline = Duration::from_micros(self.now + self.random.exponential(TIMEOUT));
        let deadline = self.random.chance(0.5).then_some(deadline);
        let blocked = self.clients[c].blocked.as_mut().expect("it was created");
        if blocked.commands.len() < self.plan.max_blocked {
            self.last_id += 1;
            let wait = Wait { database: DATABASE, keys: vec![QUEUE.into()], demand: Demand::List };
            blocked.waiters.block(self.last_id, wait, deadline, Some(unseen));
            blocked.commands.insert(self.last_id, op);
            blocked.newest = blocked.newest.max(unseen);
        }
    }

    fn schedule_feed(&mut self, c: usize) {
        let at = self.now + 1 + self.random.exponential(FEED_PAUSE);
        self.queue.add(at, Event::Feed(c, self.clients[c].incarnation));
    }

    /// One round of the `feed` thread.
    pub(in crate::sim) fn read_feed(&mut self, c: usize, incarnation: u64) -> Result<(), Failure> {
        let is_alive = self.clients[c].incarnation == incarnation;
        let Some(mut blocked) = self.clients[c].blocked.take_if(|_| is_alive) else {
            return Ok(());
        };
        let node = &self.nodes[blocked.node];
        let is_connected = node.incarnation == blocked.incarnation && !blocked.waiters.is_empty();
        let Some(running) = node.running.as_ref().filter(|_| is_connected && self.may_begin(c))
        else {
            return Ok(());
        };
        let has_leader = |raft: &Raft| raft.role() == RoleName::Leader || raft.hears_leader();
        let (state, has_leader) = (running.state(), running.shared.with_raft(has_leader));
        let last = blocked.feed.follow(state.events(), &mut blocked.waiters);
        blocked.waiters.set_leader(has_leader);
        blocked.waiters.time_out(self.time());
        let mut due = Vec::new();
        for output in blocked.waiters.poll() {
            match output {
                Output::Attempt { id, .. } => due.push((id, blocked.commands[&id].clone())),
                Output::Reply(id, ()) | Output::TimedOut(id) | Output::Close(id) => {
                    blocked.commands.remove(&id);
                }
                Output::Blocked(_) => {}
                other => unreachable!("{other:?} after a first attempt"),
            }
        }
        let is_idle = has_leader && due.is_empty() && blocked.attempts.is_empty();
        if is_idle && last >= blocked.newest && !blocked.commands.is_empty() {
            let queue = last_read(&state, Op::Read(QUEUE.into())).outcome;
            if queue != redis::Outcome::Elements(Vec::new()) {
                let detail =
                    format!("client {c} is still blocked at revision {last}, with {queue:?}");
                return Err(Failure::new("a blocked client is woken", detail));
            }
        }
        self.clients[c].blocked = Some(blocked);
        for (id, op) in due {
            let blocked = self.clients[c].blocked.as_mut().expect("it was put back");
            // Register the attempt first, because the operation may end at once.
            blocked.attempts.insert(self.history.len(), id);
            self.begin(c, Action::Redis(op));
        }
        self.schedule_feed(c);
        Ok(())
    }
}

fn result_of(op: &Op, end: &End) -> Outcome<()> {
    let reply = match end {
        End::Reply(reply) => reply,
        End::NotExecuted(_) => return Outcome::NotExecuted,
        End::Unknown(_) => return Outcome::Unknown,
    };
    match (outcome(op, reply), RedisRequest::revision(reply)) {
        (redis::Outcome::Popped(None), Some(revision)) => Outcome::Empty(revision),
        (redis::Outcome::Popped(Some(_)), Some(revision)) => {
            Outcome::Served { revision, key: QUEUE.into(), reply: () }
        }
        _ => Outcome::Failed(()),
    }
}
