//! Scripts at a leader that is deposed and elected again, which random faults rarely arrange. The
//! simulator's checks judge the history.

use std::ops::Range;
use std::time::Duration;

use raftkv_verify::course::Procedures;
use raftkv_verify::sim::lab::{Call, Lab, Setup};
use raftkv_verify::sim::{Action, RedisOp, Trace, Variant};

const SEEDS: u64 = if cfg!(debug_assertions) { 1 } else { 20 };
const SERVERS: [usize; 3] = [0, 1, 2];
/// The clients that stay with an isolated leader, and those that find the next one.
const MINORITY: Range<usize> = 0..6;
const MAJORITY: Range<usize> = 6..8;

/// Begins a script, and lets a few milliseconds pass.
fn begin(lab: &mut Lab, client: usize, variant: Variant) -> Call {
    let op = RedisOp::Count {
        key: "journal".into(),
        element: lab.now().to_string(),
        variant,
    };
    let call = lab.begin(client, Action::Redis(op));
    let pause = Duration::from_millis(1 + lab.below(10));
    lab.run_to(lab.after(pause));
    call
}

#[track_caller]
fn finish(lab: &mut Lab, calls: &[Call]) {
    let have_replies = |lab: &mut Lab| calls.iter().all(|it| lab.record(*it).reply().is_some());
    assert!(
        lab.run_until(Duration::from_secs(10), have_replies),
        "a script has no reply"
    );
}

/// Runs a script of a random variant at each client.
fn run_any(lab: &mut Lab, clients: Range<usize>) {
    let calls = clients.map(|client| {
        let variant = Variant::ALL[lab.below(Variant::ALL.len() as u64) as usize];
        begin(lab, client, variant)
    });
    let calls: Vec<_> = calls.collect();
    finish(lab, &calls);
}

/// Isolates the leader while it gets these scripts, and makes it lead again before their retries.
fn depose_and_reelect(lab: &mut Lab, variants: &[Variant]) {
    let old = lab.check_one_leader();
    run_any(lab, MINORITY);
    lab.disconnect(old);
    MINORITY.for_each(|client| lab.connect_client(client, &[old]));
    let calls = MINORITY
        .zip(variants)
        .map(|(client, variant)| begin(lab, client, *variant));
    let calls: Vec<_> = calls.collect();
    lab.check_one_leader();
    let write = begin(lab, MAJORITY.start, Variant::Always);
    finish(lab, &[write]);
    run_any(lab, MAJORITY);
    for call in &calls {
        let record = lab.record(*call);
        assert!(
            record.reply().is_none(),
            "an isolated leader answers {record:?}"
        );
    }
    lab.connect(old);
    let new = lab.check_one_leader();
    lab.transfer(new, Some(old));
    finish(lab, &calls);
    MINORITY.for_each(|client| lab.connect_client(client, &SERVERS));
}

/// Runs scripts one after the other for several times the TTL of their lock.
fn read_while_locks_expire(lab: &mut Lab) {
    for variant in [Variant::IfExpired, Variant::IfEven, Variant::Never].repeat(8) {
        let call = begin(lab, 0, variant);
        finish(lab, &[call]);
        let pause = Duration::from_millis(lab.below(100));
        lab.run_to(lab.after(pause));
    }
}

#[test]
fn scripts_are_linearizable_at_a_deposed_and_reelected_leader() {
    for seed in 1..=SEEDS {
        println!("seed {seed}");
        let lab = &mut Lab::with_duplicates(Setup {
            seed,
            servers: SERVERS.len(),
            clients: MAJORITY.end,
            trace: Trace::Off,
        });
        lab.check_one_leader();
        depose_and_reelect(lab, &Variant::ALL);
        // Without a write before them, only a quorum can tell that these reads are stale.
        depose_and_reelect(lab, &[Variant::ReadOnly, Variant::Never]);
        read_while_locks_expire(lab);
        // The last duplicates arrive, and the last lock expires.
        lab.run_to(lab.after(Duration::from_secs(1)));
        let last = begin(lab, 0, Variant::ReadOnly);
        finish(lab, &[last]);
        lab.check_history();
        let met = lab.stats().script_coverage;
        let counts = [
            met.condition_false,
            met.saw_expiry,
            met.failed_after_write,
            met.on_lost_entry,
            met.after_lost_entry,
        ];
        assert!(!counts.contains(&0), "{met:?}");
    }
}
