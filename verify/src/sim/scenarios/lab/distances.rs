//! Measures write and election latency with multi-region delays, for `docs/operate/sizing.md`.

use std::time::Duration;

use super::{Ended, Lab, Setup};
use crate::sim::{Time, Trace};
use raftkv::kv::Command;
use raftkv::raft::{Raft, RoleName, Term};

/// The regions. A cluster of `n` nodes uses the first `n`.
pub const PLACES: [&str; 7] =
    ["Frankfurt", "Virginia", "Oregon", "Tokyo", "São Paulo", "Singapore", "Sydney"];

/// Approximate round-trip times between the regions, in milliseconds.
const ROUND_TRIPS: [[u64; 7]; 7] = [
    [0, 90, 150, 225, 205, 160, 290],
    [90, 0, 65, 150, 115, 220, 200],
    [150, 65, 0, 100, 175, 165, 140],
    [225, 150, 100, 0, 260, 70, 105],
    [205, 115, 175, 260, 0, 330, 310],
    [160, 220, 165, 70, 330, 0, 95],
    [290, 200, 140, 105, 310, 95, 0],
];

/// The time allowed for a write, including an election.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The layout of a cluster.
#[derive(Clone, Copy, Debug)]
pub struct Spread {
    /// How many nodes it has.
    pub nodes: usize,
    /// Whether they are in [`PLACES`]; if not, a millisecond apart.
    pub is_wide: bool,
    /// The shortest election timeout, in milliseconds.
    pub election_ms: u64,
}

/// The measurements of one run. Times are in milliseconds.
#[derive(Clone, Copy, Debug)]
pub struct Shown {
    /// How long a write took at the leader.
    pub write: f64,
    /// How long writes were unavailable after the leader crashed.
    pub outage: f64,
    /// The increase of the term during twenty seconds without faults.
    pub needless: u64,
}

/// Runs one seed: the cluster writes, idles, and then loses its leader.
///
/// # Panics
/// If it elects no leader within a minute, or a check of the simulator fails.
pub fn run(spread: Spread, seed: u64) -> Shown {
    let setup = Setup { seed, servers: spread.nodes, clients: 0, trace: Trace::Off };
    let way = |from: usize, to: usize| {
        if spread.is_wide { ROUND_TRIPS[from][to] * 1000 / 2 } else { 500 }
    };
    let ways_from = |from| (0..spread.nodes).map(|to| way(from, to)).collect();
    let delays: Vec<Vec<Time>> = (0..spread.nodes).map(ways_from).collect();
    let mut lab = Lab::far_apart(setup, delays, spread.election_ms);
    lab.write();
    let (first, write) = lab.write();
    let before = lab.term(first);
    let alone = lab.after(Duration::from_secs(20));
    lab.run_to(alone);
    let (last, _) = lab.write();
    let needless = lab.term(last) - before;
    let gone = lab.now();
    lab.crash(last);
    lab.write();
    Shown { write, outage: (lab.now() - gone) as f64 / 1e3, needless }
}

impl Lab {
    fn term(&self, server: usize) -> Term {
        self.with_raft(server, Raft::term).unwrap_or_default()
    }

    /// Waits until a leader executes a command. Returns that leader, and the latency in
    /// milliseconds.
    fn write(&mut self) -> (usize, f64) {
        let command = Command::OpenSession.to_bytes();
        let mut in_flight = None;
        let has_written = self.run_until(TIMEOUT, |lab| {
            if let Some((server, _, ticket)) = in_flight
                && lab.is_up(server)
            {
                match lab.ended(ticket) {
                    Some(Ended::Reply(_)) => return true,
                    Some(_) => in_flight = None,
                    None => return false,
                }
            }
            let leads = |server: &usize| {
                let role = lab.with_raft(*server, Raft::role);
                role == Some(RoleName::Leader)
            };
            if let Some(server) = (0..lab.servers()).filter(leads).max_by_key(|n| lab.term(*n))
                && let Some(submitted) = lab.submit(server, command.clone())
            {
                in_flight = Some((server, lab.now(), submitted.ticket));
            }
            false
        });
        assert!(has_written, "no write succeeded within {TIMEOUT:?}");
        let (server, began, _) = in_flight.expect("it was written");
        (server, (self.now() - began) as f64 / 1e3)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Kills the leader ten times, each time just after its predecessor has restarted. Returns how
    /// many of the elections took one term.
    fn elections_in_one_term(nodes: usize, round_trip_ms: u64, seed: u64) -> usize {
        let setup = Setup { seed, servers: nodes, clients: 0, trace: Trace::Off };
        let one_way = round_trip_ms * 500;
        let election_ms = (round_trip_ms * 5 / 2).max(250);
        let mut lab = Lab::far_apart(setup, vec![vec![one_way; nodes]; nodes], election_ms);
        let takes_one_term = |_: &u32| {
            let (old, _) = lab.write();
            let term = lab.term(old);
            lab.crash(old);
            // The connections end, and a round trip later new ones are refused.
            lab.run_to(lab.now() + 3 * one_way);
            for server in (0..nodes).filter(|server| *server != old) {
                let jitter = lab.below(5000);
                lab.run_to(lab.now() + jitter);
                let told = lab.world.input(server, |shared, _| {
                    shared.update(|replica| replica.report_unreachable(old as u64 + 1));
                });
                assert!(told.is_ok());
            }
            let (new, _) = lab.write();
            lab.start(old);
            lab.term(new) == term + 1
        };
        (0..10).filter(takes_one_term).count()
    }

    #[test]
    fn nine_of_ten_killed_leaders_are_replaced_in_one_term() {
        for nodes in [3, 5] {
            for round_trip_ms in [1, 60, 100, 400] {
                let of_seed = |seed| elections_in_one_term(nodes, round_trip_ms, seed);
                let quick: usize = (1..=5).map(of_seed).sum();
                println!("{nodes} nodes, {round_trip_ms} ms: {quick} of 50");
                assert!(quick >= 45, "too many votes were split");
            }
        }
    }

    #[test]
    fn write_latency_follows_the_nearest_quorum_and_distance_causes_no_election() {
        let shown = |is_wide| {
            let spread = Spread { nodes: 3, is_wide, election_ms: 250 };
            run(spread, 1)
        };
        let (near, far) = (shown(false), shown(true));
        // The closest two of the three regions have a round-trip time of 65 ms.
        assert!(near.write < 30.0 && (65.0..180.0).contains(&far.write));
        assert_eq!((near.needless, far.needless), (0, 0));
        assert!(near.outage < far.outage);
    }
}
