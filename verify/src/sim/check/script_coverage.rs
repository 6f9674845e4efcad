//! Counts the situations that the checks of scripts need. Tests require a minimum of each, or those
//! checks could pass without running.

use std::collections::BTreeSet;

use raftkv::raft::{EntryId, Payload, Raft};

use super::redis::outcome;
use crate::sim::client::history::{Action, number_of};
use crate::sim::redis::{Op, Outcome, Variant};
use crate::sim::world::World;

/// How often scripts have met each situation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ScriptCoverage {
    /// Scripts that got their reply without a log entry.
    pub unlogged: u64,
    /// Scripts that did not write because their condition was false.
    pub condition_false: u64,
    /// Scripts that only read, and found that the lock had expired.
    pub saw_expiry: u64,
    /// Scripts that raised an error after their writes.
    pub failed_after_write: u64,
    /// Evaluation rounds on an entry that never committed.
    pub on_lost_entry: u64,
    /// Rounds that followed one of those in the same process, after its re-election.
    pub after_lost_entry: u64,
}

/// An evaluation round.
pub(crate) struct Round {
    node: usize,
    incarnation: u64,
    /// The end of the log when the round began.
    last: EntryId,
}

impl World {
    /// Records that a node has begun an evaluation round.
    pub(crate) fn note_round(&mut self, node: usize) {
        let last = self.running(node).shared.with_raft(Raft::last);
        let incarnation = self.nodes[node].incarnation;
        self.checks.rounds.push(Round { node, incarnation, last });
    }

    pub(crate) fn script_coverage(&self) -> ScriptCoverage {
        let mut coverage = ScriptCoverage::default();
        if self.checks.rounds.is_empty() {
            return coverage;
        }
        let mut lost = BTreeSet::new();
        for round in &self.checks.rounds {
            let process = (round.node, round.incarnation);
            if self.checks.id(round.last.index) == Some(round.last) {
                coverage.after_lost_entry += u64::from(lost.remove(&process));
            } else {
                coverage.on_lost_entry += 1;
                lost.insert(process);
            }
        }
        let logged = self.checks.canonical.iter().filter_map(|it| match &it.entry.payload {
            Payload::Command(command) => number_of(command),
            _ => None,
        });
        let logged: BTreeSet<_> = logged.collect();
        for record in &self.history {
            let (Action::Redis(op @ Op::Count { variant, .. }), Some(reply)) =
                (&record.action, record.reply())
            else {
                continue;
            };
            match outcome(op, reply) {
                Outcome::Saw { count, is_locked, .. } => {
                    let is_logged = record.number.is_some_and(|it| logged.contains(&it));
                    let has_condition = matches!(variant, Variant::IfEven | Variant::IfExpired);
                    coverage.unlogged += u64::from(!is_logged);
                    coverage.condition_false += u64::from(has_condition);
                    coverage.saw_expiry += u64::from(count > 0 && !is_locked);
                }
                Outcome::Counted(..) if *variant == Variant::ThenFail => {
                    coverage.failed_after_write += 1
                }
                _ => {}
            }
        }
        coverage
    }
}
