//! TTLs under outages, paused leaders and wall clocks that jump. No key expires early or comes
//! back, and none outlives an outage.

use std::time::Duration;

use bytes::Bytes;
use raftkv::kv::{Life, Op, Reply, Step, Transaction};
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

struct Run {
    lab: Lab,
    tokens: Vec<Token>,
}

impl Run {
    fn new(seed: u64) -> Self {
        let lab = Lab::with_wall_clocks(Setup { seed, servers: 3, clients: 1, trace: Trace::Off });
        Self { lab, tokens: Vec::new() }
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

    fn allow_lateness(&mut self, ms: u64) {
        self.tokens.iter_mut().for_each(|token| token.gone_from += ms);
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
            assert!(!is_gone || replied >= token.valid_until, "{:?} expires early", token.key);
            assert!(is_gone || !token.is_gone, "{:?} comes back", token.key);
            assert!(
                is_gone || called <= token.gone_from,
                "{:?} outlives its TTL by {} ms at {called} ms",
                token.key,
                called - token.gone_from
            );
            token.is_gone = is_gone;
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
    let mut run = Run::new(seed);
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

    // Last, because no outage counts until the true time has reached that of the jump.
    run.add_token(30_000);
    run.jump(HOUR_MS);
    run.lab.check_states_equal_replay();
    run.tokens.iter().filter(|token| token.is_gone).count()
}

#[test]
fn ttls_end_on_time_through_outages_and_wrong_clocks() {
    assert!(crate::seeds::all().map(run).sum::<usize>() > 0);
}

/// A command that is submitted at the leader itself does not wait for the term's first offset.
#[test]
fn a_key_that_is_written_before_the_first_offset_keeps_its_ttl() {
    for (seed, ends_term) in crate::seeds::all().zip([true, false].into_iter().cycle()) {
        let mut run = Run::new(seed);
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
