use std::time::{Duration, Instant};

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::report::Report;
use super::sampler::{self, Command, HEAVY_WORK, MAX_KEY_BYTES, Sample, Samples, Sampling};
use super::stalls::{MIN_STALL, Stall, Stalls, Wait};
use super::tally::{MAX_ROWS, SECONDS, Tally};
use super::*;
use crate::users::Users;

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// An account in virtual time, in which a step of work takes a nanosecond.
struct Node {
    account: Account,
    now: Instant,
}

impl Node {
    fn new() -> Self {
        let now = Instant::now();
        Self { account: Account::new(now), now }
    }

    /// Runs a request. Each command has its name, its key and its work.
    fn run(&mut self, user: u64, commands: &[(&'static str, &str, u64)]) {
        let sampling = Sampling::begin();
        for (name, key, work) in commands {
            sampler::note(*work, || Command::new(name, 0, [key]));
        }
        let took = Duration::from_nanos(commands.iter().map(|(.., work)| work).sum());
        if let Some(samples) = sampling.take() {
            self.account.charge(self.now, Principal::NodeFor(user), Execution::Read, took, samples);
        }
    }

    fn report(&self) -> Report {
        self.account.report(self.now, &Users::default(), &Default::default())
    }

    /// The figures per second of a command.
    fn figures(&self, command: &str) -> Figures {
        let rows = self.report().commands;
        rows.iter().find(|row| row.source.command == command).unwrap().figures
    }
}

#[track_caller]
fn assert_near(estimate: f64, truth: f64, tolerance: f64) {
    assert!((estimate / truth - 1.0).abs() <= tolerance, "{estimate} estimates {truth}");
}

#[test]
fn estimates_are_close_at_every_rate_and_batch_size() {
    for (requests_per_ms, batch) in [(1, 1), (1, 50), (20, 1), (5, 8)] {
        let mut node = Node::new();
        // The two alternate, which a fixed gap would miss.
        let commands = [("get", "a", 1000), ("set", "b", 4000)].repeat(batch);
        for _ in 0..12_000 {
            node.now += MS;
            (0..requests_per_ms).for_each(|_| node.run(1, &commands));
        }
        let calls = (1000 * requests_per_ms * batch) as f64;
        for (command, seconds) in [("get", 1e-6), ("set", 4e-6)] {
            assert_near(node.figures(command).calls, calls, 0.1);
            assert_near(node.figures(command).time, calls * seconds, 0.1);
        }
    }
}

#[test]
fn one_heavy_command_in_a_batch_gets_its_own_time_and_is_never_missed() {
    for place in [0, 1, 499, 500] {
        let mut node = Node::new();
        let mut commands = vec![("get", "a", 1000); 500];
        (0..100).for_each(|_| node.run(1, &commands));
        commands.insert(place, ("sort", "large", 1000 * HEAVY_WORK));
        node.run(1, &commands);

        let first = &node.report().commands[0];
        assert_eq!(first.source.command, "sort", "the batch's other commands are blamed");
        let window = (SECONDS - 1) as f64;
        assert_near(first.figures.calls, 1.0 / window, 0.001);
        assert_near(first.figures.time, 0.5 / window, 0.001);
    }
}

#[test]
fn a_light_command_is_not_charged_for_waiting_for_a_cpu() {
    let node = Node::new();
    let sampling = Sampling::begin();
    sampler::note(1000, || Command::without_key("get"));
    node.account.charge(
        node.now,
        Principal::Anonymous,
        Execution::Read,
        SECOND,
        sampling.take().unwrap(),
    );
    assert!(node.figures("get").time < 0.001);
}

#[test]
fn a_key_with_a_hundredth_of_the_calls_ranks_first_among_100_000() {
    for seed in 0..3 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut node = Node::new();
        for _ in 0..100_000 {
            node.now += MS / 10;
            let number = random.next_u32() % 101_000;
            let key = if number < 100_000 { number.to_string() } else { "hot".into() };
            node.run(u64::from(number % 3), &[("get", &key, 1000)]);
        }
        assert_eq!(node.report().keys[0].of.name, b"hot", "seed {seed}");
    }
}

#[test]
fn a_command_counts_for_a_random_one_of_its_keys() {
    let node = Node::new();
    for _ in 0..20_000 {
        let sampling = Sampling::begin();
        sampler::note(HEAVY_WORK, || Command::new("mget", 0, ["a", "b", "c", "d"]));
        node.account.charge(
            node.now,
            Principal::Anonymous,
            Execution::Read,
            MS,
            sampling.take().unwrap(),
        );
    }
    let keys = node.report().keys;
    assert_eq!(keys.len(), 4);
    let share = node.figures("mget").calls / 4.0;
    keys.iter().for_each(|key| assert_near(key.figures.calls, share, 0.05));
}

#[test]
fn a_request_has_a_dominant_command_if_heavy_ones_do_most_of_its_work() {
    let light = HEAVY_WORK - 1;
    for (works, expected) in [
        (&[3 * HEAVY_WORK, 4 * HEAVY_WORK, 3 * HEAVY_WORK][..], Some(4 * HEAVY_WORK)),
        (&[light, HEAVY_WORK], Some(HEAVY_WORK)),
        (&[light, 1, HEAVY_WORK], None),
        (&[light, light, HEAVY_WORK], None),
        (&[light; 1000], None),
    ] {
        let sampling = Sampling::begin();
        works.iter().for_each(|work| sampler::note(*work, || Command::without_key("sort")));
        assert_eq!(sampling.take().unwrap().dominant().map(|sample| sample.work), expected);
    }
}

#[test]
fn an_overload_does_not_make_every_client_request_a_sample() {
    let node = Node::new();
    let origin = Origin::new(Principal::Anonymous, 0, "get");
    let caller = Caller { address: ([10, 0, 0, 1], 1).into(), protocol: "redis", origin };
    let mut described = 0;
    for _ in 0..100_000 {
        node.account.count(1, SECOND, || {
            described += 1;
            (node.now, caller)
        });
    }
    assert!(described < 5000, "{described} of 100,000 requests were described");
    assert_near(node.report().clients[0].figures.calls, 100_000.0 / (SECONDS - 1) as f64, 0.01);
}

#[test]
#[cfg(feature = "cli")]
fn a_command_is_attributed_to_an_address_only_if_no_other_sends_it() {
    for (addresses, expected) in [
        (&["10.0.0.1:1"][..], Some("10.0.0.1:1")),
        (&["10.0.0.1:1", "10.0.0.1:2"], Some("10.0.0.1")),
        (&["10.0.0.1:1", "10.0.0.2:1"], None),
    ] {
        // Each connection is at another node.
        let answers = (1..).zip(addresses).map(|(id, address)| {
            let node = Node::new();
            let origin = Origin::new(Principal::Anonymous, 0, "eval");
            let caller = Caller { address: address.parse().unwrap(), protocol: "redis", origin };
            node.account.count(1, SECOND, || (node.now, caller));
            let report = crate::wire::codec::to_bytes(&node.report());
            (id, Ok(crate::wire::client::Answer::Reply(report)))
        });
        let load = report::ClusterLoad::of(answers);
        let source = report::Source { user: None, database: 0, command: "eval".into() };
        assert_eq!(load.client_of(&source).as_deref(), expected);
    }
}

#[test]
fn figures_are_forgotten_after_ten_seconds() {
    let mut node = Node::new();
    node.run(1, &[("get", "a", 1000)]);
    node.now += 10 * SECOND - MS;
    assert_eq!(node.report().keys.len(), 1);
    node.now += MS;
    assert!(node.report().keys.is_empty() && node.report().commands.is_empty());

    // This second reuses the place of the first.
    node.run(1, &[("set", "b", HEAVY_WORK)]);
    assert_eq!(node.report().commands.len(), 1);
}

#[test]
fn memory_is_bounded_and_keeps_the_dominant_row() {
    let mut tally = Tally::new(BY_CALLS);
    let once = Figures { calls: 1.0, ..Figures::default() };
    for row in 1..100_000 {
        tally.add(Duration::ZERO, if row % 100 == 0 { 0 } else { row }, once);
    }
    let rates = tally.rates(Duration::ZERO);
    assert!(rates.len() <= MAX_ROWS, "{} rows", rates.len());
    assert_near(rates[&0].calls, 1000.0 / (SECONDS - 1) as f64, 0.01);

    let sampling = Sampling::begin();
    let key = vec![b'k'; 10 * MAX_KEY_BYTES];
    (0..1_000_000).for_each(|_| sampler::note(1, || Command::new("get", 0, [&key])));
    let samples = sampling.take().unwrap().all;
    assert!(samples.len() < 4000, "one request has {} samples", samples.len());
    assert_eq!(samples[0].command.key.as_ref().unwrap().len(), MAX_KEY_BYTES);
}

#[test]
fn a_thread_keeps_no_samples_unless_it_collects_them() {
    sampler::note(HEAVY_WORK, || unreachable!());
    let abandoned = Sampling::begin();
    sampler::note(HEAVY_WORK, || Command::without_key("sort"));
    drop(abandoned);
    assert!(Sampling::begin().take().is_none());
}

#[test]
fn a_hosts_connections_are_one_client_and_a_slow_client_is_never_missed() {
    let mut node = Node::new();
    let caller = |port, command| Caller {
        address: ([10, 0, 0, 1], port).into(),
        protocol: "redis",
        origin: Origin::new(Principal::Anonymous, 3, command),
    };
    for number in 0..120_000 {
        node.now += MS / 10;
        let port = [1, 2, 2, 3][number % 4];
        node.account.count(5, MS, || (node.now, caller(port, "get")));
    }
    node.account.count(1, SECOND, || (node.now, caller(4, "eval")));

    let [flood, script] = &node.report().clients[..] else { panic!("{:?}", node.report()) };
    assert_eq!((flood.of.address.port(), flood.of.connections), (2, 3));
    assert_near(flood.figures.calls, 50_000.0, 0.01);
    assert_eq!(script.of.address.port(), 4);
}

#[test]
fn a_stall_is_blamed_once_and_only_if_it_has_held_another_request() {
    let start = Instant::now();
    let ended = start + 5 * MIN_STALL;
    let stall = |request, user, holds_reads| Stall {
        began: start,
        ended,
        request,
        principal: Principal::NodeFor(user),
        holds_reads,
        holds_writes: true,
        text: String::new(),
        culprit: Some(Origin::new(Principal::User(user), 0, "eval")),
    };
    let write = Wait { from: start, to: ended + MS, is_read: false };
    let read = Wait { is_read: true, ..write };
    let arriving = |from| Wait { from, ..write };

    // The stalls are requests 1 and 2 of user 1.
    for (request, user, wait, holds_reads, expected) in [
        (3, 2, write, false, 2),
        (3, 1, write, false, 2),
        (1, 1, write, false, 0),
        (3, 2, read, true, 2),
        (3, 2, read, false, 0),
        (3, 2, arriving(ended - MIN_STALL / 2), true, 2),
        (3, 2, arriving(ended - MIN_STALL / 2 + MS), true, 0),
    ] {
        let mut stalls = Stalls::default();
        [1, 2].into_iter().for_each(|request| stalls.add(stall(request, 1, holds_reads)));
        let mut blamed = 0;
        for _ in 0..2 {
            stalls.blame_for(request, Principal::User(user), wait, |_, _| blamed += 1);
        }
        assert_eq!(blamed, expected, "request {request} of user {user}, {holds_reads}");
    }

    let mut stalls = Stalls::default();
    [1, 2].into_iter().for_each(|user| stalls.add(stall(user.into(), user, true)));
    let mut blamed = Vec::new();
    stalls.blame_for(2, Principal::User(2), write, |origin, _| blamed.push(origin.user));
    assert_eq!(blamed, [Principal::User(1)], "two slow users hold each other");
}

#[test]
fn a_command_is_charged_its_whole_time_if_it_is_heavy_or_takes_up_to_two_milliseconds() {
    for (work, took, charged) in [
        (HEAVY_WORK - 1, MS, MS),
        (HEAVY_WORK - 1, 2 * MS, 2 * MS),
        (HEAVY_WORK - 1, 3 * MS, 2 * MS),
        (HEAVY_WORK, 3 * MS, 3 * MS),
    ] {
        for is_call in [true, false] {
            let node = Node::new();
            let command = Command::without_key("get").counted_if(is_call);
            let samples = Samples { all: vec![Sample { command, work, weight: 1 }], work };
            node.account.charge(node.now, Principal::Anonymous, Execution::Read, took, samples);
            let figures = node.figures("get");
            assert_near(figures.time, charged.as_secs_f64() / (SECONDS - 1) as f64, 0.001);
            assert_eq!(figures.calls > 0.0, is_call);
        }
    }
}

#[test]
fn a_key_that_may_have_been_cut_is_marked() {
    for (len, expected) in [(255, (255, false)), (256, (256, true)), (257, (256, true))] {
        let mut node = Node::new();
        node.run(1, &[("get", &"k".repeat(len), HEAVY_WORK)]);
        let key = node.report().keys.remove(0).of;
        assert_eq!((key.name.len(), key.is_cut), expected);
    }
}

#[test]
fn a_client_request_is_counted_without_sampling_from_100_milliseconds_on() {
    let origin = Origin::new(Principal::Anonymous, 0, "get");
    let caller = Caller { address: ([10, 0, 0, 1], 1).into(), protocol: "redis", origin };
    for (took, is_each_counted) in [(99 * MS, false), (100 * MS, true)] {
        let node = Node::new();
        let mut described = 0;
        for _ in 0..200 {
            node.account.count(1, took, || {
                described += 1;
                (node.now, caller)
            });
        }
        assert_eq!(described == 200, is_each_counted, "{took:?}");
    }
}

#[test]
fn the_last_256_stalls_are_kept_and_each_holds_only_its_kinds_of_requests() {
    let start = Instant::now();
    let stall = |number: u32| Stall {
        began: start,
        ended: start + number * MS,
        request: number.into(),
        principal: Principal::Anonymous,
        holds_reads: true,
        holds_writes: false,
        text: String::new(),
        culprit: None,
    };
    let mut stalls = Stalls::default();
    for number in 1..=257 {
        stalls.add(stall(number));
        assert_eq!(stalls.since(start).count(), number.min(256) as usize);
    }
    assert_eq!([256, 257].map(|ms| stalls.since(start + ms * MS).count()), [1, 0]);
    assert_eq!(stalls.last_culprit, None);

    let overlap =
        |is_read| stall(5).overlap(Wait { from: start + MS, to: start + SECOND, is_read });
    assert_eq!([true, false].map(overlap), [4 * MS, Duration::ZERO]);
}

#[test]
fn a_write_is_charged_for_its_bytes_once_and_a_read_never() {
    let time_of_value = crate::util::fair_queue::time_of_bytes(4 << 20).as_secs_f64();
    for (execution, time, write_time, bytes) in [
        (Execution::Write, 0.001 + time_of_value, 0.001 + time_of_value, 4 << 20),
        (Execution::Evaluation, 0.001, 0.001, 0),
        (Execution::Read, 0.001, 0.0, 0),
        (Execution::Replica, 0.0, 0.0, 0),
    ] {
        let node = Node::new();
        let command = Command { bytes: 4 << 20, ..Command::without_key("set") };
        let samples = Samples { all: vec![Sample { command, work: 1, weight: 9 }], work: 1 };
        node.account.charge(node.now, Principal::Anonymous, execution, MS, samples);
        let figures = node.report().commands.pop().map(|row| row.figures).unwrap_or_default();
        let total: f64 = node.account.totals(&Users::default()).values().sum();
        let found = [figures.time, total / 9.0, figures.write_time, figures.bytes];
        for (found, truth) in found.into_iter().zip([time, time, write_time, bytes.into()]) {
            assert!((found - truth).abs() <= truth / 1000.0, "{found} instead of {truth}");
        }
    }
}

#[test]
fn the_products_own_requests_are_in_no_table() {
    let node = Node::new();
    let key = || Command::new("get", 0, ["key"]);
    let own = || Command { is_own: true, ..key() };
    for (principal, command) in [(Principal::Node, key()), (Principal::User(1), own())] {
        let origin = command.origin(principal);
        let samples = Samples { all: vec![Sample { command, work: 1, weight: 1 }], work: 1 };
        node.account.charge(node.now, principal, Execution::Write, MS, samples);
        node.account.blame(node.now, origin, SECOND);
        let caller = Caller { address: ([10, 0, 0, 1], 1).into(), protocol: "native", origin };
        node.account.count(1, SECOND, || (node.now, caller));
    }
    let report = node.report();
    assert_eq!([report.commands.len(), report.keys.len(), report.clients.len()], [0; 3]);
    assert!(node.account.totals(&Users::default()).is_empty());
}

#[test]
#[cfg(feature = "cli")]
fn rare_requests_beside_a_flood_are_not_shown_as_frequent_ones() {
    let mut node = Node::new();
    let caller = |host, command| Caller {
        address: ([10, 0, 0, host], 1).into(),
        protocol: "redis",
        origin: Origin::new(Principal::Anonymous, 0, command),
    };
    for number in 0..50_000_u32 {
        node.now += MS / 5;
        // Each of 250 users, keys and hosts has one request in five seconds.
        let rare = (number % 100 == 0).then_some(1 + number / 100 % 250);
        let (id, command) = rare.map_or((0, "set"), |id| (id, "get"));
        node.run(id.into(), &[(command, &id.to_string(), 1000)]);
        node.account.count(1, MS, || (node.now, caller(id as u8, command)));
    }
    node.run(0, &[("sort", "once", 20 * 1_000_000), ("lrange", "once", 19 * 1_000_000)]);

    let report = node.report();
    assert!(report.keys.len() > 3 && report.clients.len() > 1, "no rare request was sampled");
    let answer = crate::wire::client::Answer::Reply(crate::wire::codec::to_bytes(&report));
    let load = report::ClusterLoad::of([(1, Ok(answer))]);
    let commands = Vec::from_iter(load.commands.iter().map(|row| &*row.source.command));
    assert_eq!(commands, ["set", "sort"]);
    assert_eq!([load.users.len(), load.keys.len(), load.clients.len()], [1; 3]);
}

#[test]
fn a_light_users_latency_is_measured_beside_a_flood_and_many_users_cost_no_more() {
    let node = Node::new();
    for light in 2..200 {
        let periods = (0..100).map(|period| node.now + (100 * light + period) * 100 * MS);
        let measured = periods.filter(|now| {
            let is_due = node.account.latency_sampler(*now);
            assert_eq!([is_due(1), is_due(1)], [true, false]);
            is_due(light.into())
        });
        assert!(measured.count() >= 90, "user {light}");
    }
    let is_due = node.account.latency_sampler(node.now);
    assert_eq!((1..4096).filter(|user| is_due(*user)).count(), 64);
}

#[test]
fn the_totals_name_a_bounded_number_of_users_and_forget_removed_ones() {
    let mut node = Node::new();
    (1..=300).for_each(|user| node.run(user, &[("get", "a", 1_000_000)]));
    let totals = node.account.totals(&Users::default());
    assert_eq!(totals.len(), 1);
    assert_near(totals[&None], (300 - account::MAX_LABELS) as f64 / 1000.0, 0.001);
}
