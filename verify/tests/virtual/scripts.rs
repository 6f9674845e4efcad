//! Scripts at a leader that is deposed and elected again, which random faults rarely arrange. The
//! simulator's checks judge the history.

use std::ops::Range;
use std::time::Duration;

use raftkv_verify::course::Procedures;
use raftkv_verify::sim::lab::{Call, Lab, Setup};
use raftkv_verify::sim::{Action, LOCK_TTL_MS, RedisOp, ScriptCoverage, Trace, Variant};

const SERVERS: [usize; 3] = [0, 1, 2];
/// The clients that stay with an isolated leader, and those that find the next one.
const MINORITY: Range<usize> = 0..6;
const MAJORITY: Range<usize> = 6..8;

/// Begins a script, and lets a few milliseconds pass.
fn begin(lab: &mut Lab, client: usize, variant: Variant) -> Call {
    let op = RedisOp::Count { key: "journal".into(), element: lab.now().to_string(), variant };
    let call = lab.begin(client, Action::Redis(op));
    let pause = Duration::from_millis(1 + lab.below(10));
    lab.run_to(lab.after(pause));
    call
}

#[track_caller]
fn finish(lab: &mut Lab, calls: &[Call]) {
    let have_replies = |lab: &mut Lab| calls.iter().all(|it| lab.record(*it).reply().is_some());
    assert!(lab.run_until(Duration::from_secs(10), have_replies), "a script has no reply");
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
    let calls = MINORITY.zip(variants).map(|(client, variant)| begin(lab, client, *variant));
    let calls: Vec<_> = calls.collect();
    lab.check_one_leader();
    let write = begin(lab, MAJORITY.start, Variant::Always);
    finish(lab, &[write]);
    run_any(lab, MAJORITY);
    for call in &calls {
        let record = lab.record(*call);
        assert!(record.reply().is_none(), "an isolated leader answers {record:?}");
    }
    lab.connect(old);
    let new = lab.check_one_leader();
    lab.transfer(new, Some(old));
    finish(lab, &calls);
    MINORITY.for_each(|client| lab.connect_client(client, &SERVERS));
}

/// Reads densely around the end of a lock, so that some scripts run after its deadline, but before
/// the leader's next tick logs the expiry.
fn read_while_locks_expire(lab: &mut Lab) {
    for variant in [Variant::Never, Variant::ReadOnly, Variant::IfExpired] {
        let soon_before = lab.after(Duration::from_millis(LOCK_TTL_MS as u64 - 10));
        let write = begin(lab, 0, Variant::Always);
        finish(lab, &[write]);
        lab.run_to(soon_before);
        let calls: Vec<_> = MINORITY.map(|client| begin(lab, client, variant)).collect();
        finish(lab, &calls);
    }
}

fn run(seed: u64) -> ScriptCoverage {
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
    lab.stats().script_coverage
}

#[test]
fn scripts_are_linearizable_at_a_deposed_and_reelected_leader() {
    let coverage: Vec<_> = crate::seeds::all().map(run).collect();
    println!("{coverage:?}");
    assert!(coverage.iter().any(|it| it.unlogged > 0));
    assert!(coverage.iter().any(|it| it.condition_false > 0));
    assert!(coverage.iter().any(|it| it.saw_expiry > 0));
    assert!(coverage.iter().any(|it| it.failed_after_write > 0));
    assert!(coverage.iter().any(|it| it.on_lost_entry > 0));
    assert!(coverage.iter().any(|it| it.after_lost_entry > 0));
}
