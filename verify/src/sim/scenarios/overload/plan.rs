//! The plan of an overload run.
//!
//! Values, chunks and bandwidths are about an eighth of the real ones, so transfers take as long
//! and runs stay cheap: 1 MiB at 1.5 MB/s stands for 8 MiB at 100 Mbit/s. The election timeout is
//! the product's own.

use raftkv::kv::{Kv, Limits};
use raftkv::machine::StateMachine;

use crate::sim::network::Quality;
use crate::sim::world::capacity::Capacity;
use crate::sim::world::plan::{Plan, Snapshots};
use crate::sim::world::random::Random;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;

/// A cluster without faults. In one run of four its disks are small, otherwise its memory is.
pub(super) fn draw(random: &mut Random) -> Plan {
    let nodes = *random.pick(&[1, 3, 3, 3, 3, 5]);
    let mut plan = Plan::calm(nodes, *random.pick(&[1, 4, 8, 16]));
    plan.value_bytes = *random.pick(&[128 * KIB, 512 * KIB, MIB]);
    plan.network = Quality::good();
    plan.max_version = Kv::new(Limits::default()).newest_level();
    plan.sync = *random.pick(&[200, 2000]);
    plan.segment_bytes = 256 * KIB;
    plan.compare_every = 16;
    plan.attempt_timeout = *random.pick(&[300_000, 1_000_000]);
    plan.max_append_bytes = *random.pick(&[128 << 10, 1 << 20]);
    plan.max_uncommitted_bytes = *random.pick(&[2 << 20, 8 << 20]);
    plan.snapshots = Snapshots {
        log_bytes: Some(*random.pick(&[2 * MIB, 8 * MIB])),
        trailing_bytes: *random.pick(&[0, 1 << 20]),
        keeps_matched: false,
        piece_bytes: 64 << 10,
        sync_bytes: 512 * KIB,
        part_bytes: 32 * KIB,
        window_bytes: 128 * KIB,
    };
    let rate = *random.pick(&[1_500_000, 1_500_000, 15_000_000]);
    let mut peer_rates = vec![rate; nodes];
    peer_rates[random.below(nodes as u64) as usize] /= *random.pick(&[1, 2]);
    plan.capacity = Capacity {
        peer_rates,
        client_rate: Some(*random.pick(&[rate, 15_000_000])),
        disk_rate: Some(*random.pick(&[12_000_000, 60_000_000])),
        ..Capacity::default()
    };
    if random.chance(0.25) {
        limit_disks(&mut plan, random)
    } else {
        limit_memory(&mut plan, random)
    }
    plan
}

/// The smallest limit, at any node, gives a quota of two to four of the largest values.
fn limit_memory(plan: &mut Plan, random: &mut Random) {
    let smallest = (plan.value_bytes * random.between(12, 24)).next_multiple_of(MIB);
    let others = [None, Some(2 * smallest), Some(smallest + MIB)];
    let mut memory: Vec<_> = (0..plan.nodes).map(|_| *random.pick(&others)).collect();
    memory[random.below(plan.nodes as u64) as usize] = Some(smallest);
    plan.capacity.memory = memory;
}

/// Gives the nodes small disks. As in production, the log's reserve is four times the limit on
/// uncommitted bytes, so that accepted writes still fit when a disk runs low.
fn limit_disks(plan: &mut Plan, random: &mut Random) {
    let bytes = random.between(12, 16) * MIB;
    plan.capacity.disk_bytes = Some(bytes);
    plan.value_bytes = plan.value_bytes.min(256 * KIB);
    plan.max_uncommitted_bytes = bytes as usize / 16;
}
