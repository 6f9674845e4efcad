//! The plan of a run, generated from its seed.

use std::fmt;
use std::time::Duration;

use crate::sim::Random;

/// The kinds of fault.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// `kill -9` of the leader, followed by a restart.
    KillLeader,
    /// `kill -9` of a follower.
    KillFollower,
    /// `kill -9` of all nodes at once.
    KillAll,
    /// SIGTERM to the leader, which must exit cleanly.
    StopLeader,
    /// SIGTERM to a follower.
    StopFollower,
    /// SIGSTOP of the leader for several election timeouts.
    FreezeLeader,
    /// SIGSTOP of a follower.
    FreezeFollower,
    /// SIGSTOP of the `kvcli` client.
    FreezeClient,
    /// The leader is partitioned from all other nodes.
    IsolateLeader,
    /// A follower is partitioned from all other nodes.
    IsolateFollower,
    /// A partition with the leader in the minority. With three nodes, the leader is isolated.
    LeaderInMinority,
    /// A partition with the leader in the majority.
    LeaderInMajority,
    /// Two groups that are connected only through one node.
    Bridge,
    /// Messages from the leader are dropped.
    MuteLeader,
    /// Messages to the leader are dropped.
    DeafLeader,
    /// A delay of 75 ± 50 ms between all nodes.
    Delay,
    /// Packet loss, seen as retransmission delays, resets and refused connections.
    Loss,
    /// Corrupted bytes between nodes.
    Corruption,
    /// The links to one follower are limited to 100 kB/s.
    Throttle,
    /// Corrupted bytes, delays and resets between clients and nodes.
    ClientNetwork,
    /// A follower falls behind and needs a snapshot over a slow link.
    LateFollower,
    /// A follower restarts with an empty directory and must be refused; then it gets its own back.
    WipedDirectory,
    /// One node's disk is full.
    FullDisk,
    /// A leadership transfer.
    Transfer,
    /// A node of the older release restarts with this release, on the same directory.
    Upgrade,
    /// An upgraded node restarts with the older release.
    Downgrade,
    /// The older release starts after the upgrade is complete, and must refuse the directory.
    LateDowngrade,
}

/// The faults of a run without an upgrade.
pub const KINDS: [Kind; 24] = [
    Kind::KillLeader,
    Kind::KillFollower,
    Kind::KillAll,
    Kind::StopLeader,
    Kind::StopFollower,
    Kind::FreezeLeader,
    Kind::FreezeFollower,
    Kind::FreezeClient,
    Kind::IsolateLeader,
    Kind::IsolateFollower,
    Kind::LeaderInMinority,
    Kind::LeaderInMajority,
    Kind::Bridge,
    Kind::MuteLeader,
    Kind::DeafLeader,
    Kind::Delay,
    Kind::Loss,
    Kind::Corruption,
    Kind::Throttle,
    Kind::ClientNetwork,
    Kind::LateFollower,
    Kind::WipedDirectory,
    Kind::FullDisk,
    Kind::Transfer,
];

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Kind::KillLeader => "kill -9 of the leader",
            Kind::KillFollower => "kill -9 of a follower",
            Kind::KillAll => "kill -9 of all nodes",
            Kind::StopLeader => "SIGTERM to the leader",
            Kind::StopFollower => "SIGTERM to a follower",
            Kind::FreezeLeader => "SIGSTOP of the leader",
            Kind::FreezeFollower => "SIGSTOP of a follower",
            Kind::FreezeClient => "SIGSTOP of a client",
            Kind::IsolateLeader => "leader isolated",
            Kind::IsolateFollower => "follower isolated",
            Kind::LeaderInMinority => "leader in a minority",
            Kind::LeaderInMajority => "leader in the majority",
            Kind::Bridge => "one node between two groups",
            Kind::MuteLeader => "messages from the leader dropped",
            Kind::DeafLeader => "messages to the leader dropped",
            Kind::Delay => "delay of 75 ± 50 ms",
            Kind::Loss => "packet loss",
            Kind::Corruption => "corrupted bytes",
            Kind::Throttle => "slow link to a follower",
            Kind::ClientNetwork => "faulty client network",
            Kind::LateFollower => "snapshot over a slow link",
            Kind::WipedDirectory => "wiped data directory",
            Kind::FullDisk => "full disk",
            Kind::Transfer => "leadership transfer",
            Kind::Upgrade => "upgrade of a node",
            Kind::Downgrade => "rollback of a node",
            Kind::LateDowngrade => "rollback after the completed upgrade",
        })
    }
}

/// One fault of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Fault {
    pub kind: Kind,
    /// The minimum duration.
    pub hold: Duration,
    /// The fault-free pause afterwards.
    pub rest: Duration,
    /// Whether a partition drops traffic or buffers it.
    pub drops_traffic: bool,
    /// The rate of network faults per 1000 chunks, from 10 to 100.
    pub permille: u32,
    /// Selects the affected node.
    pub choice: u64,
}

/// The cluster, clients and faults of a run.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Plan {
    pub nodes: u64,
    /// The number of Clerks that start with the nodes' direct addresses.
    pub direct: usize,
    /// The number of Clerks that start with proxy addresses. They may discover others.
    pub proxied: usize,
    pub snapshot_log_bytes: u64,
    /// The faults in order; more than fit in the run.
    pub faults: Vec<Fault>,
}

impl Plan {
    /// Generates the plan for a seed, with enough faults for `seconds`.
    pub fn draw(seed: u64, seconds: u64) -> Self {
        let mut random = Random::new(seed);
        let nodes = *random.pick(&[3, 3, 5]);
        let direct = random.between(3, 5) as usize;
        let proxied = random.between(1, 3) as usize;
        let snapshot_log_bytes = *random.pick(&[64 << 10, 256 << 10, 1 << 20]);
        let mut faults = Vec::new();
        // Every kind occurs once before any repeats, so that short runs cover many kinds. A fault
        // takes more than a second on average.
        while faults.len() as u64 <= seconds {
            let mut kinds = KINDS;
            random.shuffle(&mut kinds);
            faults.extend(kinds.map(|kind| Fault {
                kind,
                hold: Duration::from_millis(random.between(500, 4000)),
                rest: Duration::from_millis(random.between(100, 1000)),
                drops_traffic: random.chance(0.5),
                permille: random.between(10, 100) as u32,
                choice: random.number(),
            }));
        }
        Self { nodes, direct, proxied, snapshot_log_bytes, faults }
    }
}

/// The faults in a mixed-version cluster. None needs a proxy, which the older release cannot be
/// configured to use.
const UPGRADE_FAULTS: [Kind; 7] = [
    Kind::KillLeader,
    Kind::StopLeader,
    Kind::LateFollower,
    Kind::KillAll,
    Kind::FreezeLeader,
    Kind::LateFollower,
    Kind::Transfer,
];

impl Plan {
    /// The plan for a rolling upgrade of three nodes, with a fault after each step. Two nodes are
    /// upgraded, rolled back and upgraded again. After the third is upgraded, a rollback must fail.
    pub fn upgrade(seed: u64, seconds: u64) -> Self {
        let mut random = Random::new(seed);
        let mut nodes = [1, 2, 3];
        random.shuffle(&mut nodes);
        let [first, second, last] = nodes;
        let steps = [
            (Kind::Upgrade, first),
            (Kind::Upgrade, second),
            (Kind::Downgrade, first),
            (Kind::Downgrade, second),
            (Kind::Upgrade, second),
            (Kind::Upgrade, first),
            (Kind::Upgrade, last),
        ];
        let mut between_steps = UPGRADE_FAULTS;
        random.shuffle(&mut between_steps);
        let time = Duration::from_secs(seconds) / (2 * UPGRADE_FAULTS.len() as u32);
        let mut fault = |(kind, choice)| Fault {
            kind,
            hold: time / 2,
            rest: time / 4,
            drops_traffic: false,
            permille: 10,
            choice: if choice == 0 { random.number() } else { choice },
        };
        let between_steps = between_steps.map(|kind| (kind, 0));
        let both = steps.into_iter().zip(between_steps);
        let mut faults: Vec<_> = both.flat_map(|(a, b)| [a, b]).map(&mut fault).collect();
        faults.push(fault((Kind::LateDowngrade, first)));
        Self { nodes: 3, direct: 4, proxied: 0, snapshot_log_bytes: 64 << 10, faults }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_seed_determines_the_plan() {
        assert_eq!(Plan::draw(7, 60), Plan::draw(7, 60));
        assert_ne!(Plan::draw(7, 60), Plan::draw(8, 60));
    }

    #[test]
    fn a_longer_run_of_a_seed_begins_like_a_shorter_one() {
        let (short, long) = (Plan::draw(7, 30), Plan::draw(7, 300));
        assert!(long.faults.starts_with(&short.faults));
        assert!(long.faults.len() > 300);
    }

    #[test]
    fn every_fault_occurs_once_before_any_repeats() {
        let mut first: Vec<_> = Plan::draw(7, 60).faults.iter().map(|f| f.kind).collect();
        first.truncate(KINDS.len());
        first.sort_unstable();
        assert_eq!(first, KINDS);
    }
}
