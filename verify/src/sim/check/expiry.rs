//! Checks that nothing expires early by a client's clock. The model checks expiry against cluster
//! time; this checks that cluster time never gains on the clients' clocks.

use super::Checks;
use super::replay::Replay;
use crate::sim::Failure;
use crate::sim::client::history::Record;

/// What a leader reads from its clock within one step may be so much later than the step: a step is
/// held up for 3 ms now and then, and each look at the clock takes up to 50 us, of which a long
/// step makes a hundred (`node/clock.rs`). The next leader goes on from there. Besides, times are
/// cut to milliseconds.
const HELD_UP_US: i64 = 10_000;

/// `pace` is how fast the clocks of nodes run at the most, in tenths of the clients'. Whatever a
/// client asked for lasts from its entry on; the client counts from its call.
pub fn check(
    checks: &Checks,
    records: &[Record],
    replay: &Replay,
    pace: i64,
) -> Result<(), Failure> {
    let mut calls: Vec<(u64, i64)> = records
        .iter()
        .filter_map(|record| Some((replay.execution(record)?.index, record.called as i64)))
        .collect();
    calls.sort_unstable();
    let mut calls = calls.into_iter().peekable();
    // The least that cluster time was ahead of a call, and the entry of that call.
    let mut least = (i64::MAX, 0);
    let (mut term, mut leaders) = (0, 0);
    for committed in &checks.canonical {
        let id = committed.entry.id;
        leaders += i64::from(id.term != term);
        term = id.term;
        let time = committed.entry.time_ms as i64 * 10_000 / pace - HELD_UP_US * leaders;
        let ahead = time - committed.at as i64;
        if ahead > least.0.saturating_add(HELD_UP_US) {
            let sentence = format!(
                "cluster time gains {} us on a client between its call of entry {} and entry {}",
                ahead - least.0,
                least.1,
                id.index
            );
            return Err(Failure::new("nothing ends early", sentence));
        }
        while let Some((_, called)) = calls.next_if(|(index, _)| *index == id.index) {
            least = least.min((time - called, id.index));
        }
    }
    Ok(())
}
