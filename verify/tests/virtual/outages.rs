//! TTLs under outages, paused leaders and wall clocks that jump. No key expires early or comes
//! back, and none outlives an outage.

use std::time::Duration;

use bytes::Bytes;
use raftkv::kv::{Life, Op, Reply, Step, Transaction};
use raftkv::testkit::resp::Resp;
use raftkv_verify::course::Procedures;
use raftkv_verify::sim::lab::{Every, Lab, Setup, T};
use raftkv_verify::sim::{Action, Trace};

const SERVERS: [usize; 3] = [0, 1, 2];
const HOUR_MS: i64 = 3_600_000;
/// How far cluster time may gain on virtual time in a run, through stalls within steps.
const MAX_EARLY_MS: u64 = 100;
/// Each outage extends a TTL by its ignored second, and by the delays of the clocks' reports.
const LATE_PER_FAULT_MS: u64 = 1200;

struct Token {
    key: Bytes,
    /// The key must exist before this virtual time, in milliseconds, and be missing after the next.
    valid_until: u64,
    gone_from: u64,
    is_gone: bool,
}

impl Token {
    /// Checks a read that found this TTL, or nothing.
    fn check(&mut self, called: u64, replied: u64, left_ms: Option<u64>) {
        let key = &self.key;
        let early_ms = self.valid_until.saturating_sub(replied + left_ms.unwrap_or(0));
        assert!(early_ms == 0, "{key:?} expires early by {early_ms} ms at {replied} ms");
        if let Some(left_ms) = left_ms {
            assert!(!self.is_gone, "{key:?} comes back");
            let late_ms = (called + left_ms).saturating_sub(self.gone_from);
            assert!(late_ms == 0, "{key:?} outlives its TTL by {late_ms} ms at {called} ms");
        }
        self.is_gone = left_ms.is_none();
    }
}

struct Run {
    lab: Lab,
    tokens: Vec<Token>,
    /// The fields of the hash `fields`.
    fields: Vec<Token>,
}

impl Run {
    fn new(seed: u64, servers: usize) -> Self {
        let lab = Lab::with_wall_clocks(Setup { seed, servers, clients: 1, trace: Trace::Off });
        Self { lab, tokens: Vec::new(), fields: Vec::new() }
    }

    fn now_ms(&self) -> u64 {
        self.lab.now() / 1000
    }

    fn wait(&mut self, time: Duration) {
        self.lab.run_to(self.lab.after(time));
    }

    fn call(&mut self, action: Action) -> Reply {
        let call = self.lab.begin(0, action);
        let has_ended = self.lab.run_until(20 * T, |lab| lab.record(call).end.is_some());
        let record = self.lab.record(call);
        assert!(has_ended, "{record:?}");
        record.reply().unwrap_or_else(|| panic!("{record:?}")).clone()
    }

    fn add_token(&mut self, ttl_ms: u64) {
        let key = Bytes::from(format!("token{}", self.tokens.len()));
        let valid_until = self.now_ms() + ttl_ms - MAX_EARLY_MS;
        let put = Step::Put { key: key.clone(), value: "valid".into(), life: Life::For(ttl_ms) };
        self.call(Action::Execute(Op::Transact(Transaction {
            then: vec![put],
            ..Transaction::default()
        })));
        let gone_from = self.now_ms() + ttl_ms + MAX_EARLY_MS;
        self.tokens.push(Token { key, valid_until, gone_from, is_gone: false });
    }

    fn add_field(&mut self, ttl_ms: u64) {
        let name = format!("field{}", self.fields.len());
        let valid_until = self.now_ms() + ttl_ms - MAX_EARLY_MS;
        let words = ["HSETEX", "fields", "PX", &ttl_ms.to_string(), "FIELDS", "1", &name, "valid"];
        assert_eq!(self.lab.redis(&words), Resp::Int(1));
        let gone_from = self.now_ms() + ttl_ms + MAX_EARLY_MS;
        self.fields.push(Token { key: name.into(), valid_until, gone_from, is_gone: false });
    }

    fn allow_lateness(&mut self, ms: u64) {
        self.tokens.iter_mut().chain(&mut self.fields).for_each(|token| token.gone_from += ms);
    }

    /// As [`check_tokens`](Self::check_tokens), by the TTL that each field has left. That shows a
    /// wrong deadline long before it is reached.
    fn check_fields(&mut self) {
        for place in 0..self.fields.len() {
            if self.fields[place].is_gone && place + 4 < self.fields.len() {
                continue;
            }
            let called = self.now_ms();
            let reply =
                self.lab.redis(&["HPTTL", "fields", "FIELDS", "1", &format!("field{place}")]);
            let Resp::Array(replies) = &reply else { panic!("{reply:?}") };
            let [Resp::Int(left_ms @ (-2 | 0..))] = replies[..] else { panic!("{reply:?}") };
            let replied = self.now_ms();
            self.fields[place].check(called, replied, u64::try_from(left_ms).ok());
        }
    }

    /// Checks that no key expires early, comes back or outlives its TTL. Only the newest keys are
    /// read, because the last fault is most likely to have changed their expiry.
    fn check_tokens(&mut self) {
        for place in (0..self.tokens.len()).rev().take(8) {
            let called = self.now_ms();
            let is_gone =
                self.call(Action::Get(self.tokens[place].key.clone())) == Reply::Value(None);
            let replied = self.now_ms();
            let token = &mut self.tokens[place];
            // A get shows no TTL, so assume the least that is right.
            let left_ms = (!is_gone).then(|| token.valid_until.saturating_sub(replied));
            token.check(called, replied, left_ms);
        }
    }

    fn outage(&mut self, time: Duration) {
        SERVERS.into_iter().for_each(|server| self.lab.crash(server));
        self.wait(time);
        SERVERS.into_iter().for_each(|server| self.lab.start(server));
        self.allow_lateness(LATE_PER_FAULT_MS);
    }

    /// Sets all wall clocks wrong for long enough that the leader follows them, and right again.
    fn jump(&mut self, error_ms: i64) {
        for error_ms in [error_ms, 0] {
            SERVERS.into_iter().for_each(|server| self.lab.set_wall_clock(server, error_ms));
            self.wait(5 * T);
            self.check_tokens();
        }
    }
}

fn run(seed: u64) -> usize {
    let mut run = Run::new(seed, SERVERS.len());
    if seed.is_multiple_of(2) {
        run.lab.snapshot(Every::Entries(12));
    }

    for _ in 0..6 {
        for ttl_ms in [500 + run.lab.below(2000), 3000 + run.lab.below(15_000)] {
            run.add_token(ttl_ms);
        }
        let time = Duration::from_millis(200 + run.lab.below(6000));
        let fault = run.lab.below(6);
        println!("seed {seed}, {} ms: fault {fault} for {time:?}", run.now_ms());
        match fault {
            0 => {
                let leader = run.lab.check_one_leader();
                run.lab.pause(leader, time);
                run.allow_lateness(LATE_PER_FAULT_MS);
                run.check_tokens();
                run.wait(time);
            }
            1 => run.jump(-HOUR_MS),
            2 => {
                // A minority's clock has no effect, whoever is elected.
                let server = run.lab.below(3) as usize;
                run.lab.set_wall_clock(server, HOUR_MS);
                run.outage(time);
                run.check_tokens();
                run.lab.set_wall_clock(server, 0);
                run.wait(5 * T);
            }
            _ => run.outage(time),
        }
        run.check_tokens();
    }

    // Last, because later outages are not counted until they add up to the jump.
    run.add_token(30_000);
    run.jump(HOUR_MS);
    run.lab.check_states_equal_replay();
    run.tokens.iter().filter(|token| token.is_gone).count()
}

#[test]
fn ttls_end_on_time_through_outages_and_wrong_clocks() {
    assert!(crate::seeds::all().map(run).sum::<usize>() > 0);
}

/// A cluster in which one server's wall clock is wrong, by an error that changes.
struct WrongClock {
    run: Run,
    wrong: usize,
    error_ms: i64,
    /// Each earlier error, and the virtual time at which it ended.
    earlier: Vec<(i64, u64)>,
}

impl WrongClock {
    /// Whether a quorum of the servers is up and has the right time.
    fn knows_time(&self) -> bool {
        let lab = &self.run.lab;
        let right = (0..lab.servers()).filter(|server| *server != self.wrong && lab.is_up(*server));
        right.count() > lab.servers() / 2
    }

    fn set_error(&mut self) {
        let lab = &mut self.run.lab;
        let small_ms = lab.below(5000) as i64;
        let error_ms = [-HOUR_MS, -HOUR_MS, -small_ms, -small_ms, 0, small_ms, HOUR_MS];
        let error_ms = error_ms[lab.below(error_ms.len() as u64) as usize];
        println!("server {} is {error_ms} ms ahead", self.wrong);
        lab.set_wall_clock(self.wrong, error_ms);
        self.earlier.push((self.error_ms, self.run.now_ms()));
        self.error_ms = error_ms;
    }

    /// How far the logged upper bound may be above the true time.
    fn ahead_ms(&self) -> u64 {
        let now_ms = self.run.now_ms();
        let errors = || self.earlier.iter().copied().chain([(self.error_ms, now_ms)]);
        // A server reports its highest reading for four seconds, and the leader keeps that as long.
        let is_read = |ended_ms| now_ms < ended_ms + 8000 && !self.knows_time();
        let read = errors().filter_map(|(ms, ended_ms)| is_read(ended_ms).then_some(ms));
        let read_ms = read.fold(0, i64::max);
        // A leader does not log a change of less than a second.
        let logged = errors().map(|(ms, _)| ms).filter(|ms| *ms < read_ms + 1000);
        logged.fold(read_ms, i64::max).unsigned_abs()
    }

    /// How far a new leader's first lower bound may be below the true time.
    fn behind_ms(&self) -> u64 {
        // It waits for the other clocks, unless this one is only a little behind.
        let is_outvoted = self.knows_time() && self.error_ms <= -1000;
        if is_outvoted { 0 } else { self.error_ms.min(0).unsigned_abs() }
    }

    /// Starts and stops servers so that this many are up, among them the one with the wrong clock.
    fn keep_up(&mut self, count: usize) {
        let lab = &mut self.run.lab;
        for place in 0..lab.servers() {
            let server = (self.wrong + place) % lab.servers();
            match (place < count, lab.is_up(server)) {
                (true, false) => lab.start(server),
                (false, true) => lab.crash(server),
                _ => {}
            }
        }
    }

    fn disturb(&mut self) {
        let lab = &mut self.run.lab;
        let servers = lab.servers();
        let quorum = servers / 2 + 1;
        let count = [quorum, quorum, servers - 1, servers][lab.below(4) as usize];
        let time = Duration::from_millis(1500 + lab.below(12_000));
        let fault = lab.below(8);
        println!("{} ms: fault {fault} for {time:?}, then {count} servers", self.run.now_ms());
        match fault {
            0 => self.set_error(),
            1 => self.keep_up(count),
            2 => {
                (0..servers).for_each(|server| self.run.lab.pause(server, time));
                self.run.wait(time);
                // Readings age only while their server runs.
                self.earlier.iter_mut().for_each(|(_, ms)| *ms += time.as_millis() as u64);
            }
            3 => {
                // The operator restarts the server, perhaps with a better clock.
                self.run.lab.crash(self.wrong);
                self.run.wait(T);
                self.set_error();
                self.run.lab.start(self.wrong);
            }
            _ => {
                self.keep_up(0);
                self.run.wait(time);
                if fault < 6 {
                    self.set_error();
                }
                self.keep_up(count);
            }
        }
        if matches!(fault, 0 | 1 | 3) {
            // The leader may have stayed, and still have readings of servers that are down.
            self.run.wait(5 * T);
        }
    }

    fn round(&mut self) {
        let ttl_ms = 1000 + self.run.lab.below(6000);
        self.run.add_token(ttl_ms);
        self.run.add_field(ttl_ms);
        self.run.add_field(100_000);

        let (began_ms, ahead_ms) = (self.run.now_ms(), self.ahead_ms());
        self.disturb();
        self.run.call(Action::Get("ready".into()));
        let lost_ms = (ahead_ms + self.behind_ms()).min(self.run.now_ms() - began_ms);
        self.run.allow_lateness(lost_ms + LATE_PER_FAULT_MS);
        self.run.check_tokens();
        // The leader compares the clocks of all servers that are up, and stays.
        self.run.wait(T);
        self.run.check_fields();
    }
}

#[test]
fn one_wrong_clock_expires_nothing_early_and_shortens_an_outage_by_at_most_its_error() {
    for seed in crate::seeds::all() {
        for servers in [3, 5] {
            println!("seed {seed}, {servers} servers");
            let mut run = Run::new(seed, servers);
            if seed.is_multiple_of(2) {
                run.lab.snapshot(Every::Entries(40));
            }
            let wrong = run.lab.below(servers as u64) as usize;
            let mut cluster = WrongClock { run, wrong, error_ms: 0, earlier: Vec::new() };
            cluster.set_error();
            (0..10).for_each(|_| cluster.round());
            cluster.keep_up(servers);
            cluster.run.wait(T);
            cluster.run.lab.check_states_equal_replay();
        }
    }
}

#[test]
fn a_pause_of_all_servers_counts_against_ttls_and_a_step_of_their_clocks_does_not() {
    for seed in crate::seeds::all() {
        for servers in [1, 3] {
            let mut run = Run::new(seed, servers);
            for error_ms in [0, HOUR_MS] {
                run.add_token(2000);
                run.add_field(100_000);
                for server in 0..servers {
                    run.lab.pause(server, 5 * T);
                    run.lab.set_wall_clock(server, error_ms);
                }
                run.wait(5 * T - T / 100);
                run.allow_lateness(LATE_PER_FAULT_MS);
                // This read already waits when the servers wake.
                run.check_tokens();
                run.check_fields();
            }
        }
    }
}

/// A command that is submitted at the leader itself does not wait for the term's first offset.
#[test]
fn a_key_that_is_written_before_the_first_offset_keeps_its_ttl() {
    for (seed, ends_term) in crate::seeds::all().zip([true, false].into_iter().cycle()) {
        let mut run = Run::new(seed, SERVERS.len());
        let leader = run.lab.check_one_leader();
        let open = run.lab.submit(leader, raftkv::kv::Command::OpenSession.to_bytes()).unwrap();
        run.lab.snapshot(Every::Entries(1));
        run.wait(T);
        run.outage(20 * T);

        let put = Step::Put { key: "lock".into(), value: "mine".into(), life: Life::For(15_000) };
        let op = Op::Transact(Transaction { then: vec![put], ..Transaction::default() });
        let (session, seq, lowest_unanswered) = (open.entry.index, 1, 1);
        let command =
            raftkv::kv::Command::Execute { session, seq, lowest_unanswered, op }.to_bytes();
        // Nodes do not report an invalid wall clock, so the leader cannot log the clock offset
        // before the put.
        SERVERS.into_iter().for_each(|server| run.lab.set_wall_clock(server, i64::MAX));
        let leader = run.lab.check_one_leader();
        let put = run.lab.submit(leader, command).unwrap();
        assert!(run.lab.run_until(T, |lab| lab.executed_entry(put.entry) == 3));

        if ends_term {
            run.outage(T / 10);
        }
        SERVERS.into_iter().for_each(|server| run.lab.set_wall_clock(server, 0));
        run.wait(3 * T);
        let lock = run.call(Action::Get("lock".into()));
        assert_eq!(lock, Reply::Value(Some("mine".into())), "an earlier outage expires a new key");
    }
}
