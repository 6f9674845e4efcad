//! Users with many connections each, in virtual time. The disk and the state machine take time in
//! proportion to the bytes.

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;
use proptest::prelude::*;

use crate::node::replica::Replica;
use crate::node::replica::apply_batch::{ApplyBatch, ApplyBudget};
use crate::node::replica::evaluation::{Round, Verdict};
use crate::node::replica::output::{End, Ready, ReadyFilter};
use crate::raft::{Config, Configuration, Entry, HardState, Raft, RoleName, WriteId};
use crate::users::{Change, LimitChange, Principal, UserId, Users};
use crate::util::fair_queue::time_of_bytes;

const MS: Duration = Duration::from_millis(1);
const TICK: Duration = Duration::from_millis(10);
const MEASURED: Duration = Duration::from_millis(700);
const TIMEOUT_TICKS: u64 = 1_000_000;

/// The first byte of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Write,
    Slow,
    Script,
    Renewal,
    Read,
}

impl Kind {
    fn is_of(self, command: &[u8]) -> bool {
        Principal::read(command).is_ok_and(|(_, body)| body.first() == Some(&(self as u8)))
    }
}

/// Connections that each repeat one request.
#[derive(Clone, Copy, Debug)]
struct Load {
    user: UserId,
    kind: Kind,
    connections: usize,
    bytes: usize,
    /// The time that the state machine or the evaluator needs.
    work: Duration,
    /// The time between a reply and the next request.
    rest: Duration,
}

fn flood(kind: Kind, connections: usize, bytes: usize, work: Duration) -> Load {
    Load { user: 2, kind, connections, bytes, work, rest: Duration::ZERO }
}

fn light(kind: Kind) -> Load {
    Load { user: 3, rest: 5 * MS, ..flood(kind, 1, 30, Duration::ZERO) }
}

/// Batches of Redis commands.
fn small_writes() -> Load {
    flood(Kind::Write, 50, 16 << 10, MS / 10)
}

fn large_values() -> Load {
    flood(Kind::Write, 4, 4 << 20, MS)
}

struct Connection {
    load: usize,
    request: Bytes,
    /// When the request in flight was sent, or else when the next will be.
    at: Duration,
    is_waiting: bool,
}

/// A sole leader, whose waiters are the numbers of connections.
struct World {
    replica: Replica<usize>,
    now: Duration,
    next_tick: Duration,
    sync_time: Duration,
    loads: Vec<Load>,
    connections: Vec<Connection>,
    /// Each with its end.
    write: Option<(Duration, WriteId)>,
    batch: Option<(Duration, ApplyBatch<usize>)>,
    round: Option<(Duration, Round, Vec<Duration>)>,
    /// By load: the connections in the order of their requests, and the latencies so far.
    sent: Vec<VecDeque<usize>>,
    latencies: Vec<Vec<Duration>>,
    refusals: usize,
}

pub(super) fn users_with_share(share: Option<u8>) -> Users {
    let mut users = Users::default();
    users.begin(1, "admin", "").unwrap();
    let add = Change::Add { name: "flood".into(), password: String::new(), grants: Vec::new() };
    users.change(2, Principal::Node, &add).unwrap();
    let change = LimitChange { name: "flood".into(), share: Some(share), connections: None };
    users.change_limits(&change).unwrap();
    users
}

impl World {
    fn new(loads: &[Load], sync_time: Duration) -> Self {
        let config = Config::new(1, Configuration::of_voters([1]), 1);
        let raft = Raft::new(config, HardState::default(), Vec::new());
        let mut replica = Replica::new(raft, usize::MAX, None);
        replica.turns.is_slow = |command| Kind::Slow.is_of(command);
        replica.evaluations.is_needed = |command| Kind::Script.is_of(command);
        replica.evaluations.commutes = |command, _| Kind::Renewal.is_of(command);
        while replica.raft().role() != RoleName::Leader {
            replica.tick();
            if let Some(write) = replica.output(ReadyFilter::WRITE).write {
                replica.durable(write.id);
            }
        }

        let mut connections = Vec::new();
        for (number, load) in loads.iter().enumerate() {
            let mut body = vec![number as u8; load.bytes];
            body[0] = load.kind as u8;
            let request = Principal::NodeFor(load.user).with_header(&body.into());
            connections.extend((0..load.connections).map(|_| Connection {
                load: number,
                request: request.clone(),
                at: Duration::ZERO,
                is_waiting: false,
            }));
        }
        Self {
            replica,
            now: Duration::ZERO,
            next_tick: TICK,
            sync_time,
            loads: loads.to_vec(),
            connections,
            write: None,
            batch: None,
            round: None,
            sent: vec![VecDeque::new(); loads.len()],
            latencies: vec![Vec::new(); loads.len()],
            refusals: 0,
        }
    }

    fn with_share(mut self, share: u8) -> Self {
        self.replica.note_users(users_with_share(Some(share)));
        self
    }

    /// Forgets the latencies so far, and runs for this long.
    fn run(&mut self, time: Duration) -> &mut Self {
        self.latencies.iter_mut().for_each(Vec::clear);
        let end = self.now + time;
        while self.now < end {
            self.now = self.next_event();
            self.replica.clock_shows(self.now);
            if self.now == self.next_tick {
                self.replica.tick();
                self.next_tick += TICK;
            }
            self.sync();
            self.apply();
            self.send();
            self.evaluate();
            self.sync();
            self.apply();
        }
        self
    }

    fn next_event(&self) -> Duration {
        let idle = self.connections.iter().filter(|connection| !connection.is_waiting);
        let ends = [
            self.write.as_ref().map(|write| write.0),
            self.batch.as_ref().map(|batch| batch.0),
            self.round.as_ref().map(|round| round.0),
        ];
        let all = idle.map(|connection| connection.at).chain(ends.into_iter().flatten());
        // No thread reacts at once, which also bounds the number of events.
        all.fold(Duration::MAX, Duration::min).max(self.now + MS / 10).min(self.next_tick)
    }

    fn send(&mut self) {
        for (number, connection) in self.connections.iter_mut().enumerate() {
            if !connection.is_waiting && connection.at <= self.now {
                (connection.at, connection.is_waiting) = (self.now, true);
                self.sent[connection.load].push_back(number);
                let request = connection.request.clone();
                match self.loads[connection.load].kind {
                    Kind::Read => self.replica.query(request, TIMEOUT_TICKS, number),
                    _ => self.replica.submit_or_hold(request, TIMEOUT_TICKS, number),
                }
            }
        }
    }

    fn work_of(&self, command: &[u8]) -> Duration {
        self.loads[usize::from(command[command.len() - 1])].work
    }

    fn evaluate(&mut self) {
        if let Some((_, round, times)) = self.round.take_if(|(end, ..)| *end <= self.now) {
            self.replica.charge_round(&round, &times);
            let effects = round.commands[..times.len()].iter();
            let effects = effects.map(|(_, script)| Verdict::Write(script.clone()));
            self.replica.finish_round(&round, effects.collect());
        }
        if let Some(round) = self.replica.begin_round(self.replica.raft().last().index) {
            let mut times = Vec::new();
            for (_, script) in &round.commands {
                if times.iter().sum::<Duration>() <= round.max_time {
                    times.push(self.work_of(script));
                }
            }
            self.round = Some((self.now + times.iter().sum::<Duration>(), round, times));
        }
    }

    fn output(&mut self, wanted: ReadyFilter) -> Ready<usize> {
        let mut ready = self.replica.output(wanted);
        for (number, end) in ready.ended.drain(..) {
            assert!(matches!(end, End::OverShare { .. }), "{end:?}");
            self.refusals += 1;
            let connection = &mut self.connections[number];
            self.sent[connection.load].retain(|other| *other != number);
            (connection.at, connection.is_waiting) = (self.now + 100 * MS, false);
        }
        ready
    }

    fn sync(&mut self) {
        if let Some((_, id)) = self.write.take_if(|(end, _)| *end <= self.now) {
            self.replica.durable(id);
        }
        if self.write.is_none()
            && let Some(write) = self.output(ReadyFilter::WRITE).write
        {
            let bytes = write.entries.iter().map(Entry::weight).sum();
            self.write = Some((self.now + self.sync_time + time_of_bytes(bytes) / 2, write.id));
        }
    }

    /// The effects of a script take no time.
    fn apply_time(&self, waiter: Option<usize>) -> Duration {
        let load = waiter.map(|number| self.loads[self.connections[number].load]);
        load.filter(|load| load.kind != Kind::Script).map_or(Duration::ZERO, |load| load.work)
    }

    fn apply(&mut self) {
        if let Some((_, batch)) = self.batch.take_if(|(end, _)| *end <= self.now) {
            let times = batch.entries.iter();
            let times = times.map(|(entry, waiter)| (entry.id.index, self.apply_time(*waiter)));
            self.replica.note_apply_times(Vec::from_iter(times).into_iter());
            self.replica.applied(self.replica.applying(), None);
            let writers = batch.entries.into_iter().filter_map(|(_, waiter)| waiter);
            writers.chain(batch.reads.into_waiters()).for_each(|number| self.answer(number));
        }
        if self.batch.is_none() {
            let batch = self.output(ReadyFilter::work(ApplyBudget::EVERYTHING)).work;
            let time = |(entry, waiter): &(Entry, _)| {
                self.apply_time(*waiter) + time_of_bytes(entry.weight()) / 2
            };
            let end = self.now + batch.entries.iter().map(time).sum::<Duration>();
            self.batch = (!batch.is_empty()).then_some((end, batch));
        }
    }

    fn answer(&mut self, number: usize) {
        let connection = &mut self.connections[number];
        assert_eq!(self.sent[connection.load].pop_front(), Some(number), "a request has overtaken");
        self.latencies[connection.load].push(self.now - connection.at);
        (connection.at, connection.is_waiting) =
            (self.now + self.loads[connection.load].rest, false);
    }

    fn median(&self, load: usize) -> Duration {
        let mut latencies = self.latencies[load].clone();
        latencies.sort();
        latencies[latencies.len() / 2]
    }

    fn count(&self, load: usize) -> f64 {
        self.latencies[load].len() as f64
    }
}

/// A world with the latencies of [`MEASURED`], after the first probe.
fn settled(loads: &[Load], sync_time: Duration) -> World {
    let mut world = World::new(loads, sync_time);
    world.run(1100 * MS).run(MEASURED);
    world
}

#[test]
fn no_flood_raises_another_users_median_fivefold() {
    let alone = settled(&[light(Kind::Write)], MS / 2).median(0);
    for flood in [
        small_writes(),
        large_values(),
        flood(Kind::Write, 200, 100, MS / 100),
        flood(Kind::Write, 50, 100, MS),
        flood(Kind::Slow, 8, 100, 30 * MS),
        flood(Kind::Script, 50, 100, MS / 2),
        flood(Kind::Script, 4, 100, 50 * MS),
    ] {
        for kind in [Kind::Write, Kind::Read] {
            let median = settled(&[light(kind), flood], MS / 2).median(0);
            assert!(median <= 5 * alone, "{kind:?} takes {median:?} beside {flood:?}");
        }
    }
}

#[test]
fn small_writes_and_quick_scripts_keep_most_of_their_rate_on_any_disk() {
    let queue = flood(Kind::Script, 32, 500, MS / 20);
    for sync_time in [MS / 2, 5 * MS] {
        for (flood, kept) in [(small_writes(), 0.6), (queue, 0.9)] {
            // Within one user nobody takes turns.
            let own = Load { user: flood.user, ..light(Kind::Write) };
            let alone = settled(&[flood, own], sync_time).count(0);
            let beside = settled(&[flood, light(Kind::Write)], sync_time).count(0);
            assert!(beside >= kept * alone, "{beside} of {alone}: {flood:?}, {sync_time:?}");
        }
    }
}

#[test]
fn a_user_who_is_alone_again_has_the_whole_log() {
    let alone = settled(&[large_values()], MS / 2).count(0);
    let once = Load { rest: Duration::from_secs(100), ..light(Kind::Read) };
    let mut world = settled(&[large_values(), once], MS / 2);
    assert!(world.count(0) < 0.6 * alone);
    assert!(world.run(500 * MS).run(MEASURED).count(0) >= 0.9 * alone);
}

#[test]
fn a_share_bounds_the_time_of_a_user_who_is_alone() {
    for flood in [small_writes(), large_values(), flood(Kind::Script, 4, 100, 10 * MS)] {
        for share in [5, 25] {
            let mut world = World::new(&[flood], MS / 2).with_share(share);
            let count = world.run(1500 * MS).run(4000 * MS).count(0);
            let each = flood.work + time_of_bytes(flood.bytes);
            let percent = 100.0 * count * each.as_secs_f64() / 4.0;
            let share = f64::from(share);
            assert!((0.7 * share..1.1 * share).contains(&percent), "{percent}%: {flood:?}");
        }
    }
}

#[test]
fn a_user_far_beyond_its_share_is_refused_but_renews_and_goes_on_once_it_is_lifted() {
    let own = |kind| Load { user: 2, ..light(kind) };
    let script = flood(Kind::Script, 1, 100, 200 * MS);
    let mut world = World::new(&[script, own(Kind::Write), own(Kind::Renewal)], MS).with_share(1);
    world.run(300 * MS).run(500 * MS);
    assert_eq!([world.count(0), world.count(1)], [0.0; 2]);
    assert!(world.refusals >= 8 && world.count(2) > 70.0);

    world.replica.note_users(users_with_share(None));
    world.run(500 * MS);
    assert!(world.count(0) > 0.0 && world.count(1) > 0.0);
}

#[test]
fn a_renewal_waits_for_no_pause() {
    let renewals = Load { user: 2, ..light(Kind::Renewal) };
    let mut world = World::new(&[renewals, large_values()], MS).with_share(5);
    let longest = world.run(2000 * MS).latencies[0].iter().max().copied();
    assert!(longest.is_some_and(|longest| longest < 30 * MS), "{longest:?}");
}

fn loads() -> impl Strategy<Value = Load> {
    let kinds = [Kind::Write, Kind::Slow, Kind::Script, Kind::Renewal, Kind::Read];
    (2..6_u64, prop::sample::select(kinds.to_vec()), 1..6_usize, 3..20_u32, 0..13_u32, 0..3_u32)
        .prop_map(|(user, kind, connections, bytes, work, rest)| {
            let is_light = matches!(kind, Kind::Renewal | Kind::Read);
            let (bytes, work) = if is_light { (30, 0) } else { (1 << bytes, 1 << work) };
            Load {
                user,
                kind,
                connections,
                bytes,
                work: Duration::from_micros(work),
                rest: rest * MS,
            }
        })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(8))]

    /// [`World::answer`] checks the order.
    #[test]
    fn nobody_starves_and_the_commands_of_a_load_keep_their_order(
        loads in prop::collection::vec(loads(), 2..7),
        share in 30..=100_u8,
    ) {
        let mut world = World::new(&loads, MS / 2).with_share(share);
        for _ in 0..2 {
            world.run(MEASURED);
            for (number, load) in loads.iter().enumerate() {
                prop_assert!(world.count(number) >= load.connections as f64, "{load:?} starves");
            }
        }
    }
}
