//! The overload scenario: clients write large values faster than links and disks can carry them,
//! fill the store, and empty it again. No message is lost; at most one follower is down for a time.
//!
//! `plan` draws the machines. `invariants`, `retries` and `copies` add to the usual checks.

mod copies;
mod invariants;
mod plan;
mod retries;

use std::collections::BTreeMap;

use bytes::Bytes;
use raftkv::kv::Op;

pub(crate) use copies::Copies;

use crate::sim::client::history::{Action, End};
use crate::sim::client::workload::redis;
use crate::sim::world::World;
use crate::sim::world::random::Random;
use crate::sim::world::trace::trace;
use crate::sim::{Failure, Options, RedisOp, Report, Time, caught};
use invariants::Invariants;

const SECOND: Time = 1_000_000;
/// The time for the first election, and for the leader to hear every member's memory limit.
const WARM_UP: Time = 2 * SECOND;
/// How long compaction may take to make room on small disks.
const RECOVERY_LIMIT: Time = 30 * SECOND;
/// The operations of each of the three rounds of mixed load.
const ROUND: usize = 24;
/// One in this many operations of a round is a Redis command.
const REDIS_EVERY: usize = 3;
/// The keys of the mixed load.
const KEYS: u64 = 6;
/// More operations than this in a run mean that the store never fills up.
const MAX_OPERATIONS: usize = 1000;

/// Runs one seed.
pub(in crate::sim) fn run(options: Options) -> Report {
    let mut random = Random::new(options.seed);
    let plan = plan::draw(&mut random);
    let mut world = World::of(options, plan, random);
    let failure = caught(|| Script::start(&mut world)?.play()).err();
    if let Some(failure) = &failure {
        trace!(world, "FAILED: {failure}");
    }
    Report {
        seed: options.seed,
        failure,
        trace_hash: world.tracer.hash(),
        stats: world.stats(),
        occurred: occurred(&world),
    }
}

fn occurred(world: &World) -> BTreeMap<&'static str, u64> {
    let stats = &world.stats;
    let refusal = match world.plan.capacity.disk_bytes {
        Some(_) => "refused by a full disk",
        None => "refused by the quota",
    };
    BTreeMap::from([
        (refusal, stats.store_full),
        ("attempt", stats.attempts),
        ("Redis command", stats.redis),
        ("script", stats.scripts),
        ("snapshot installed", stats.installs),
    ])
}

struct Script<'a> {
    world: &'a mut World,
    invariants: Invariants,
    /// Incompressible bytes. Each value is a slice at a different offset.
    noise: Bytes,
    /// The keys below this number may exist.
    keys: u64,
}

impl<'a> Script<'a> {
    fn start(world: &'a mut World) -> Result<Self, Failure> {
        trace!(world, "{:#?}", world.plan);
        // The script supplies all faults and operations.
        world.in_fault_phase = false;
        world.closing = true;
        world.copies = Some(Copies::default());
        world.must_progress = (0..world.nodes.len()).collect();
        world.live_nodes = world.must_progress.clone();
        for node in &world.nodes {
            node.disk.set_capacity(world.plan.capacity.disk_bytes);
            node.disk.report_free_bytes();
        }
        world.start_all()?;
        while world.now < WARM_UP {
            world.next()?;
        }
        let words = 0..world.plan.value_bytes / 8 + MAX_OPERATIONS as u64;
        let noise = words.flat_map(|_| world.random.number().to_le_bytes());
        Ok(Self { noise: noise.collect(), invariants: Invariants::new(world), world, keys: KEYS })
    }

    fn play(mut self) -> Result<(), Failure> {
        self.mixed_load()?;
        let absent = self.stop_a_follower();
        self.mixed_load()?;
        if let Some(n) = absent {
            self.world.nodes[n].retired = false;
            self.world.start(n)?;
        }
        self.mixed_load()?;
        self.fill()?;
        self.redis_load()?;
        self.empty()?;
        self.write_again()?;
        self.settle()
    }

    fn next(&mut self) -> Result<(), Failure> {
        self.world.next()?;
        self.invariants.check(self.world)
    }

    /// Each client begins an operation as soon as its last one has ended, until `draw` has no more.
    /// All must succeed, except that a full store refuses puts and Redis writes.
    fn offer(&mut self, mut draw: impl FnMut(&mut Self) -> Option<Action>) -> Result<(), Failure> {
        let first = self.world.history.len();
        loop {
            for c in 0..self.world.clients.len() {
                if self.world.clients[c].is_idle()
                    && let Some(action) = draw(self)
                {
                    self.world.begin(c, action);
                }
            }
            if self.world.clients.iter().all(|client| client.is_idle()) {
                break;
            }
            self.next()?;
        }
        for record in &self.world.history[first..] {
            let may_grow = match &record.action {
                Action::Redis(op) => !matches!(op, RedisOp::Read(_) | RedisOp::Pop | RedisOp::Poll),
                action => matches!(action, Action::Execute(Op::Put { .. })),
            };
            let is_refused = record.end.as_ref().is_some_and(|(_, end)| self.is_full(end));
            if record.reply().is_none() && !(may_grow && is_refused) {
                let detail = format!("{:?} for {:?}", record.end, record.action);
                return Err(Failure::new("an overloaded cluster serves", detail));
            }
        }
        Ok(())
    }

    /// Whether a write ended because the store is full. A full disk keeps a retry out of the log,
    /// so a write that is in doubt stays so until its deadline.
    fn is_full(&self, end: &End) -> bool {
        let has_small_disks = self.world.plan.capacity.disk_bytes.is_some();
        match end {
            End::Reply(_) => false,
            End::NotExecuted(why) if has_small_disks => why.contains("disk full"),
            End::NotExecuted(why) => why.contains("memory quota exceeded"),
            End::Unknown(_) => has_small_disks && self.world.stats.store_full > 0,
        }
    }

    fn put(&self, number: u64, bytes: u64) -> Action {
        let start = self.world.history.len();
        let value = self.noise.slice(start..start + bytes as usize);
        let key = key(number);
        Action::Execute(Op::Put { key, value })
    }

    fn redis_command(&mut self) -> Action {
        let element = self.world.history.len().to_string();
        Action::Redis(redis::draw(&mut self.world.random, false, element))
    }

    /// Runs only Redis commands, which a full store must execute or refuse atomically.
    fn redis_load(&mut self) -> Result<(), Failure> {
        let mut round = 0..ROUND / REDIS_EVERY;
        self.offer(|script| round.next().map(|_| script.redis_command()))
    }

    /// Mostly large puts, and small requests that queue behind them.
    fn mixed_load(&mut self) -> Result<(), Failure> {
        let mut round = 0..ROUND;
        self.offer(|script| {
            if round.next()? % REDIS_EVERY == 1 {
                return Some(script.redis_command());
            }
            let largest = script.world.plan.value_bytes;
            let random = &mut script.world.random;
            let number = random.below(KEYS);
            let large = random.between(largest / 4, largest);
            Some(match random.below(8) {
                0 => Action::Get(key(number)),
                1 => Action::Execute(Op::Delete { key: key(number) }),
                2 | 3 => script.put(number, 100),
                _ => script.put(number, large),
            })
        })
    }

    /// In half of the runs a follower misses some of the load, and may then need a snapshot.
    fn stop_a_follower(&mut self) -> Option<usize> {
        let world = &mut *self.world;
        let nodes = world.nodes.len() as u64;
        if nodes < 3 || world.random.chance(0.5) {
            return None;
        }
        let n =
            (world.find_leader()? + world.random.between(1, nodes - 1) as usize) % nodes as usize;
        trace!(world, "node {} is stopped", n + 1);
        world.nodes[n].retired = true;
        world.crash(n, false);
        Some(n)
    }

    /// Adds keys until a write is refused.
    fn fill(&mut self) -> Result<(), Failure> {
        let before = self.world.stats.store_full;
        self.offer(|script| {
            let world = &script.world;
            if world.stats.store_full > before || world.history.len() >= MAX_OPERATIONS {
                return None;
            }
            script.keys += 1;
            Some(script.put(script.keys - 1, script.world.plan.value_bytes / 2))
        })?;
        if self.world.stats.store_full > before {
            return Ok(());
        }
        let detail = format!("{} keys were written", self.keys);
        Err(Failure::new("a full store refuses writes", detail))
    }

    /// Reads one key of the full store, then deletes every key.
    fn empty(&mut self) -> Result<(), Failure> {
        let deletes = (0..self.keys).map(|number| Op::Delete { key: key(number) });
        let read = std::iter::once(Action::Get(key(KEYS)));
        let mut actions = read.chain(deletes.map(Action::Execute));
        self.offer(|_| actions.next())
    }

    /// The emptied store must accept the largest value: at once, or on small disks after
    /// compaction.
    fn write_again(&mut self) -> Result<(), Failure> {
        let disks = self.world.plan.capacity.disk_bytes;
        let latest = self.world.now + disks.map_or(0, |_| RECOVERY_LIMIT);
        loop {
            let mut put = Some(self.put(0, self.world.plan.value_bytes));
            self.offer(|_| put.take())?;
            let record = self.world.history.last().expect("it has just ended");
            if record.reply().is_some() {
                return Ok(());
            }
            if self.world.now > latest {
                let detail = format!("a put to the empty store ends with {:?}", record.end);
                return Err(Failure::new("deletes make room", detail));
            }
            let again = self.world.now + SECOND;
            while self.world.now < again {
                self.next()?;
            }
        }
    }

    /// All nodes must catch up and reach the same state, so they refused the same writes.
    fn settle(&mut self) -> Result<(), Failure> {
        let latest = self.world.now + RECOVERY_LIMIT;
        let all = 0..self.world.nodes.len();
        while self.world.now < latest && !all.clone().all(|n| self.world.has_caught_up(n)) {
            self.next()?;
        }
        self.world.until_settled()?;
        all.into_iter().try_for_each(|n| {
            let (last, state) = (self.world.checks.last(), self.world.running(n).state());
            self.world.checks.snapshot(n, last, &state)
        })
    }
}

fn key(number: u64) -> Bytes {
    format!("m{number}").into()
}
