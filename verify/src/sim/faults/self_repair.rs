//! Self-repair: a node replaces its damaged data directory without an operator.
//!
//! As in `kvnode`, a node that finds damage at startup asks its peers whether it could rejoin. If
//! so, it sets the directory aside, keeps the newest valid snapshot and joins as a new member. This
//! is production code ([`RejoinCheck`], [`DamagedDir`]), and may crash at any operation.
//!
//! Without automatic rejoin, the node stays down until it gets an empty directory (`data_loss.rs`).

use std::sync::Arc;
use std::time::Duration;

use super::snapshot_name;
use crate::sim::check::durable::Durable;
use crate::sim::check::{Promises, member};
use crate::sim::membership::{MembershipPacket, place_of};
use crate::sim::world::trace::trace;
use crate::sim::world::{Event, World};
use crate::sim::{Failure, Time};
use raftkv::node::steps::{RejoinCheck, Verdict};
use raftkv::raft::{Configuration, EntryId, HardState, Member};
use raftkv::storage::{DamagedDir, Recovered, Storage, StorageError};
use raftkv::wire::members::MembersReport;

/// As in `kvnode`: how long a node keeps asking, its timeout per round, and its pause between
/// rounds.
const TIMEOUT: Time = 10_000_000;
const ROUND: Time = 2_000_000;
const PAUSE: Time = 200_000;
/// An upper bound on the disk operations needed to set a directory aside.
const MAX_OPERATIONS: u64 = 90;

type Report = Box<MembersReport>;

/// The state of a stopped node that asks its peers whether it may replace its damaged directory.
pub(crate) struct SelfRepair {
    damaged: DamagedDir,
    asking: RejoinCheck,
    since: Time,
    /// The id of the current round.
    round: u64,
    /// When the current round began.
    round_since: Time,
    /// How many peers have not yet answered in this round.
    waits_for: usize,
    reports: Vec<Report>,
}

impl World {
    /// Begins self-repair after a start has failed on a damaged data directory.
    pub(crate) fn found_damaged(&mut self, n: usize, error: &StorageError) -> Result<(), Failure> {
        trace!(self, "node {} fails to start: {error}", n + 1);
        if !self.plan.has_handshakes || !self.plan.rejoins {
            return Ok(());
        }
        let disk = Arc::new(self.nodes[n].disk.clone());
        let found = DamagedDir::find_on(disk, &self.identity(n), self.storage_options());
        let damaged = match found {
            Ok(Some(damaged)) => damaged,
            Ok(None) => {
                let detail =
                    format!("node {}: {error}; but a second inspection found no damage", n + 1);
                return Err(Failure::new("corruption is detected", detail));
            }
            Err(error) => {
                trace!(self, "node {} cannot inspect its data directory: {error}", n + 1);
                self.restart_later(n);
                return Ok(());
            }
        };
        let founders = self.founders().filter(|_| n < self.plan.nodes);
        // These nodes save no address setting, so any would count as changed. A wildcard is none.
        let mut config = self.node_config(n);
        config.address = Some("0.0.0.0:0".into());
        self.nodes[n].repair = Some(SelfRepair {
            asking: RejoinCheck::of(&config, &damaged),
            damaged: damaged.with_founders(Configuration::founding(founders)),
            since: self.now,
            round: 0,
            round_since: 0,
            waits_for: 0,
            reports: Vec::new(),
        });
        self.ask_others(n);
        Ok(())
    }

    /// Begins a round of requests to the peers. A node that knows no peers stays down.
    fn ask_others(&mut self, n: usize) {
        self.last_id += 1;
        let round = self.last_id;
        let Some(mut repair) = self.nodes[n].repair.take() else {
            return;
        };
        let others = repair.asking.addresses().iter().filter_map(|at| place_of(at));
        let others: Vec<usize> = others.collect();
        if others.is_empty() {
            return;
        }
        repair.round = round;
        repair.round_since = self.now;
        repair.waits_for = others.len();
        repair.reports.clear();
        self.nodes[n].repair = Some(repair);
        for to in others {
            self.send_membership(n, to, MembershipPacket::AskReport(n, round));
        }
        self.queue.add(self.now + ROUND, Event::RejoinRoundEnds(n, round));
    }

    /// Records a peer's report; `None` if it refused the connection.
    pub(crate) fn record_report(
        &mut self,
        n: usize,
        round: u64,
        report: Option<Box<MembersReport>>,
    ) {
        let repair = self.nodes[n].repair.as_mut();
        let Some(repair) = repair.filter(|repair| repair.round == round) else {
            return;
        };
        repair.reports.extend(report);
        repair.waits_for = repair.waits_for.saturating_sub(1);
        if repair.waits_for == 0 {
            self.queue.add(self.now + PAUSE, Event::RejoinRoundEnds(n, round));
        }
    }

    /// Ends a round. The product's [`RejoinCheck`] decides what happens next.
    pub(crate) fn end_rejoin_round(&mut self, n: usize, round: u64) -> Result<(), Failure> {
        let Some(repair) = &mut self.nodes[n].repair else {
            return Ok(());
        };
        if repair.round != round {
            return Ok(());
        }
        let since = repair.since;
        let asked_for = repair.round_since - since;
        let time = Duration::from_micros(asked_for);
        let verdict = repair.asking.decide(&repair.reports, &[], time);
        trace!(self, "node {}: rejoin check: {verdict:?}", n + 1);
        match verdict {
            Verdict::Willing => {
                self.check_majority_is_up(n, since)?;
                self.set_aside(n)
            }
            Verdict::NotNow(_) if asked_for < TIMEOUT => {
                self.ask_others(n);
                Ok(())
            }
            Verdict::NotNow(_) | Verdict::Never(_) => {
                self.nodes[n].repair = None;
                self.restart_later(n);
                Ok(())
            }
        }
    }

    /// Checks that a node discards its data directory only if a majority without it was up, or was
    /// heard from, since it began to ask. Any known configuration counts, because the leader may
    /// not know the newest.
    fn check_majority_is_up(&self, n: usize, since: Time) -> Result<(), Failure> {
        let is_there = |voter: &Member| {
            let at = voter.id as usize - 1;
            let other = &self.nodes[at];
            at != n && (other.running.is_some() || other.heard_until >= since)
        };
        let founders = Configuration::founding(self.founders());
        let mut known = self.checks.members.all().chain([&founders]);
        if known.any(|it| Self::has_majorities(it, is_there)) {
            return Ok(());
        }
        let detail = format!("node {} is about to discard its data directory", n + 1);
        let check = "self-repair needs a majority of the other nodes";
        Err(Failure::new(check, detail))
    }

    /// Sets the damaged directory aside and schedules a restart. The node may crash in between.
    fn set_aside(&mut self, n: usize) -> Result<(), Failure> {
        let Some(repair) = self.nodes[n].repair.take() else {
            return Ok(());
        };
        let newest = self.newest_intact_snapshot(n);
        self.failed_reads(n);
        let disk = self.nodes[n].disk.clone();
        let is_interrupted = self.in_fault_phase && self.random.chance(0.3);
        if is_interrupted {
            let operations = self.random.below(MAX_OPERATIONS);
            disk.stop_at(disk.operations() + operations);
        }
        let done = repair.damaged.set_aside();
        disk.heal();
        let cannot_read = !self.failed_reads(n).is_empty();
        match done {
            Ok(done) if !is_interrupted => {
                let kept = done.snapshot.map(|info| info.meta.last);
                trace!(
                    self,
                    "node {} replaces its data directory, keeping snapshot {kept:?}",
                    n + 1
                );
                if kept != newest && !cannot_read {
                    let detail = format!("node {} keeps {kept:?}, not {newest:?}", n + 1);
                    return Err(Failure::new(
                        "self-repair keeps the newest intact snapshot",
                        detail,
                    ));
                }
            }
            Ok(_) | Err(StorageError::Io { .. } | StorageError::NoSpace { .. }) => {
                trace!(self, "node {} crashes during self-repair", n + 1);
                if is_interrupted && self.random.chance(0.5) {
                    self.nodes[n].lose_power();
                }
            }
            Err(error) => {
                let detail = format!("node {}: {error}", n + 1);
                return Err(Failure::new("a damaged directory can be set aside", detail));
            }
        }
        self.nodes[n].finish_replacement();
        self.restart_later(n);
        Ok(())
    }

    /// A node's newest intact snapshot, provided that it contains a logged configuration.
    fn newest_intact_snapshot(&self, n: usize) -> Option<EntryId> {
        let disk = &self.nodes[n].disk;
        let found = self.snapshots_on_disk(n).into_iter();
        let whole = found.filter(|last| disk.flipped_bits(&snapshot_name(*last)).is_empty());
        let newest = whole.max_by_key(|last| (last.index, last.term));
        newest.filter(|last| self.checks.members.are_logged_at(last.index))
    }

    /// Checks the first start after a self-repair. The new data directory must hold no vote or
    /// entry of the damaged one.
    pub(crate) fn check_self_repair(
        &mut self,
        n: usize,
        storage: &Storage,
        found: &Recovered,
        unread: &[EntryId],
    ) -> Result<(), Failure> {
        // Self-repair stores the kept snapshot's term as the node's term. If a read error makes the
        // node start without that snapshot, the term must not count as left from the old directory.
        let on_disk = self.snapshots_on_disk(n);
        let hidden = unread.iter().copied().find(|last| on_disk.contains(last));
        let snapshot = found.snapshot.as_ref().map(|info| info.meta.last);
        let snapshot = snapshot.or(hidden);
        let forgotten = HardState { term: snapshot.map_or(0, |last| last.term), vote: None };
        let keeps_nothing = found.hard_state == forgotten && found.entries.is_empty();
        // An injected read error proves nothing here.
        let asks = storage.address_book().map_or(true, |book| book.is_join_pending());
        if !keeps_nothing || !asks {
            let detail = format!(
                "node {} restarted after self-repair with {:?}, snapshot {} and {} entries",
                n + 1,
                found.hard_state,
                found.base,
                found.entries.len()
            );
            let check = "self-repair keeps no vote or entry";
            return Err(Failure::new(check, detail));
        }
        let node = &mut self.nodes[n];
        let former = member(n, node);
        let begun = Durable::after_self_repair(forgotten, snapshot);
        let durable = std::mem::replace(&mut node.durable, begun);
        self.lost.extend(former.map(|who| (who, durable)));
        node.promises = Promises::default();
        node.admitted = false;
        node.self_repaired = true;
        node.damaged = false;
        node.at_risk = false;
        self.stats.self_repairs += 1;
        Ok(())
    }
}
