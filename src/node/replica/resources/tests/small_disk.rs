//! Compaction near the disk reserve, on a node without threads whose sizes the test sets.

use std::sync::Arc;

use super::GIB;
use crate::kv::{Kv, Limits};
use crate::machine::Resources;
use crate::node::disk::reserve;
use crate::node::nudge::channels;
use crate::node::replica::apply_batch::ApplyBudgets;
use crate::node::replica::resources::Space;
use crate::node::runtime::clock::Clock;
use crate::node::runtime::sync;
use crate::node::shared::Environment;
use crate::node::startup::data_dir::open;
use crate::node::startup::parts::assemble;
use crate::node::tests::{Nowhere, config};
use crate::storage::{Disk, SimDisk};

const STORE: u64 = 4 * GIB;

/// Whether a node with `log` bytes of log, and `room` bytes beyond its reserve, wants a snapshot.
fn compacts(log: u64, room: u64) -> bool {
    let simulated = Arc::new(SimDisk::new(1));
    let disk: Arc<dyn Disk> = simulated.clone();
    let store = Kv::new(Limits::default());
    let opened = open(&config(), &disk, &store).unwrap();
    let core = config().raft(opened.seed).unwrap();
    let (wake, _receivers) = channels();
    let env = Environment {
        transport: Arc::new(Nowhere),
        wake,
        on_stop: Box::new(|| {}),
        clock: Clock::default(),
        shares: ApplyBudgets::default(),
    };
    let opened = (opened.storage, opened.recovered);
    let parts = assemble(config(), core, store, opened, env, sync::now()).unwrap();
    let shared = &*parts.shared;
    shared
        .replica()
        .note_resources(Some(Resources { snapshot_bytes: STORE, ..Resources::default() }));
    shared.replica().applying = 1;
    shared.replica().snapshot_policy.applied(log as usize);

    // The first check only computes the reserve.
    simulated.report_free_bytes();
    simulated.set_capacity(Some(100 * STORE));
    reserve::check(shared);
    simulated.set_capacity(Some(shared.files.reserve_bytes() + room));
    reserve::check(shared);
    let replica = shared.replica();
    assert_eq!(replica.own_space(), Space::Enough, "writes must not wait");
    replica.snapshot_pending()
}

#[test]
fn a_long_log_is_compacted_before_it_reaches_the_disk_reserve() {
    assert!(compacts(STORE / 4, STORE / 8));
    assert!(!compacts(STORE / 4, STORE / 2), "the log has room");
    assert!(!compacts(STORE / 16, STORE / 8), "it would free little");
}
