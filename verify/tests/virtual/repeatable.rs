//! Checks that runs are deterministic.

use raftkv::testkit::scaled;
use raftkv_verify::course::faults;
use raftkv_verify::sim::Trace;

use super::seeds::Test;

#[test]
fn the_same_seed_gives_the_same_run() {
    let test = Test {
        servers: 5,
        clients: 0,
        body: scaled::<fn(&mut _)>(faults::unreliable_agree, faults::unreliable_churn),
    };
    let hash = |seed| test.from(seed, Trace::Hash);
    let first = hash(1);
    assert_eq!(first, hash(1));
    assert_ne!(first, hash(2));
}
