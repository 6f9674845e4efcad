//! Self-repair: a node replaces its damaged data directory without an operator.
//!
//! As in `kvnode`, a node that finds damage at startup asks its peers whether it could rejoin. If
//! so, it sets the directory aside, keeps the newest valid snapshot and joins as a new member. This
//! is production code ([`RejoinCheck`], [`DamagedFolder`]), and may crash at any operation.
//!
//! Without automatic rejoin, the node stays down until it gets an empty directory (`data_loss.rs`).

use std::sync::Arc;
use std::time::Duration;

use super::snapshot_name;
use crate::sim::check::durable::Durable;
use crate::sim::check::{Promised, member};
use crate::sim::membership::{Talk, place_of};
use crate::sim::node::disk::{DATA, data_folder};
use crate::sim::world::trace::trace;
use crate::sim::world::{Event, World};
use crate::sim::{Failure, Time};
use raftkv::node::steps::{RejoinCheck, Verdict};
use raftkv::raft::{Configuration, EntryId, HardState, Member};
use raftkv::storage::{DamagedFolder, Recovered, Storage, StorageError};
use raftkv::wire::members::MembersReport;

/// How long a node goes on asking, how long it waits for an answer, and how long it rests between
/// two rounds: as long as `kvnode`.
const PATIENCE: Time = 10_000_000;
const ROUND: Time = 2_000_000;
const PAUSE: Time = 200_000;
/// How many operations it takes to set a directory aside, or some more.
const MAX_OPERATIONS: u64 = 60;

/// A report as an answer carries it.
type Report = Box<MembersReport>;

/// A node that does not run, because its directory is damaged, and asks the others.
pub(crate) struct Inquiry {
    damaged: DamagedFolder,
    asking: RejoinCheck,
    since: Time,
    /// Tells the present round from others.
    round: u64,
    /// When it began.
    round_since: Time,
    /// How many have not answered in this round.
    waits_for: usize,
    reports: Vec<Report>,
}

impl World {
    /// A node does not start, because its directory is damaged: it begins to ask.
    pub(crate) fn found_damaged(&mut self, n: usize, error: &StorageError) -> Result<(), Failure> {
        trace!(self, "node {} does not start: {error}", n + 1);
        if !self.plan.greets || !self.plan.rejoins {
            return Ok(());
        }
        let machine = Arc::new(self.nodes[n].machine.clone());
        let found =
            DamagedFolder::find_in(machine, DATA, &self.identity(n), self.storage_options());
        let damaged = match found {
            Ok(Some(damaged)) => damaged,
            Ok(None) => {
                let sentence = format!("node {}: {error}; then its folder is sound", n + 1);
                return Err(Failure::new("damage is noticed", sentence));
            }
            Err(error) => {
                trace!(self, "node {} cannot say what is wrong: {error}", n + 1);
                self.restart_later(n);
                return Ok(());
            }
        };
        let founders = self.founders().filter(|_| n < self.plan.nodes);
        self.nodes[n].inquiry = Some(Inquiry {
            asking: RejoinCheck::of(&self.node_config(n), &damaged),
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

    /// The next round of questions. A node that knows nobody to ask stays down.
    fn ask_others(&mut self, n: usize) {
        self.last_id += 1;
        let round = self.last_id;
        let Some(mut inquiry) = self.nodes[n].inquiry.take() else {
            return;
        };
        let others = inquiry
            .asking
            .addresses()
            .iter()
            .filter_map(|at| place_of(at));
        let others: Vec<usize> = others.collect();
        if others.is_empty() {
            return;
        }
        (inquiry.round, inquiry.round_since) = (round, self.now);
        inquiry.waits_for = others.len();
        inquiry.reports.clear();
        self.nodes[n].inquiry = Some(inquiry);
        for to in others {
            self.say(n, to, Talk::HowAreYou(n, round));
        }
        self.queue.add(self.now + ROUND, Event::Asked(n, round));
    }

    /// Another node has answered, or nobody listens at its address.
    pub(crate) fn hear_report(&mut self, n: usize, round: u64, report: Option<Box<MembersReport>>) {
        let inquiry = self.nodes[n].inquiry.as_mut();
        let Some(inquiry) = inquiry.filter(|inquiry| inquiry.round == round) else {
            return;
        };
        inquiry.reports.extend(report);
        inquiry.waits_for = inquiry.waits_for.saturating_sub(1);
        if inquiry.waits_for == 0 {
            self.queue.add(self.now + PAUSE, Event::Asked(n, round));
        }
    }

    /// A round of questions is over: the product decides what follows.
    pub(crate) fn has_asked(&mut self, n: usize, round: u64) -> Result<(), Failure> {
        let Some(inquiry) = &mut self.nodes[n].inquiry else {
            return Ok(());
        };
        if inquiry.round != round {
            return Ok(());
        }
        let since = inquiry.since;
        let asked_for = inquiry.round_since - since;
        let time = Duration::from_micros(asked_for);
        let verdict = inquiry.asking.decide(&inquiry.reports, &[], time);
        trace!(self, "node {} has asked the others: {verdict:?}", n + 1);
        match verdict {
            Verdict::Willing => {
                self.others_are_there(n, since)?;
                self.set_aside(n)
            }
            Verdict::NotNow(_) if asked_for < PATIENCE => {
                self.ask_others(n);
                Ok(())
            }
            Verdict::NotNow(_) | Verdict::Never(_) => {
                self.nodes[n].inquiry = None;
                self.restart_later(n);
                Ok(())
            }
        }
    }

    /// A node may give up what is left of its directory only if a majority of the others was there,
    /// or was heard, since it began to ask: in one of the configurations at least, for the leader
    /// need not know the newest.
    fn others_are_there(&self, n: usize, since: Time) -> Result<(), Failure> {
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
        let sentence = format!("node {} would begin anew", n + 1);
        let check = "a folder is given up only if a majority of the others is there";
        Err(Failure::new(check, sentence))
    }

    /// The node sets its directory aside, and starts with the new one soon after. It may go down
    /// before that is done.
    fn set_aside(&mut self, n: usize) -> Result<(), Failure> {
        let Some(inquiry) = self.nodes[n].inquiry.take() else {
            return Ok(());
        };
        let newest = self.newest_whole(n);
        self.failed_reads(n);
        let machine = self.nodes[n].machine.clone();
        let is_interrupted = self.faults_go_on && self.random.chance(0.3);
        if is_interrupted {
            let operations = self.random.below(MAX_OPERATIONS);
            machine.stop_at(machine.operations() + operations);
        }
        let done = inquiry.damaged.set_aside();
        machine.heal();
        let cannot_read = !self.failed_reads(n).is_empty();
        match done {
            Ok(done) if !is_interrupted => {
                let kept = done.snapshot.map(|info| info.meta.last);
                trace!(self, "node {} begins anew with {kept:?}", n + 1);
                if kept != newest && !cannot_read {
                    let sentence = format!("node {} keeps {kept:?}, not {newest:?}", n + 1);
                    return Err(Failure::new("the newest whole snapshot is kept", sentence));
                }
            }
            Ok(_) | Err(StorageError::Io { .. } | StorageError::NoSpace { .. }) => {
                trace!(self, "node {} goes down while it begins anew", n + 1);
                if is_interrupted && self.random.chance(0.5) {
                    self.nodes[n].lose_power();
                }
            }
            Err(error) => {
                let sentence = format!("node {}: {error}", n + 1);
                return Err(Failure::new("a damaged folder can be set aside", sentence));
            }
        }
        self.nodes[n].disk = data_folder(&self.nodes[n].machine);
        self.restart_later(n);
        Ok(())
    }

    /// The newest snapshot of a node in which no bit has flipped, if the members were in the log by
    /// then.
    fn newest_whole(&self, n: usize) -> Option<EntryId> {
        let disk = &self.nodes[n].disk;
        let found = self.snapshots_on_disk(n).into_iter();
        let whole = found.filter(|last| disk.flipped_bits(&snapshot_name(*last)).is_empty());
        let newest = whole.max_by_key(|last| (last.index, last.term));
        newest.filter(|last| self.checks.members.are_logged_at(last.index))
    }

    /// A node starts with another directory than it had: with the one that took the place of its
    /// damaged directory. It must hold nothing that the damaged one had promised.
    pub(crate) fn check_self_repair(
        &mut self,
        n: usize,
        storage: &Storage,
        found: &Recovered,
    ) -> Result<(), Failure> {
        let forgotten = HardState {
            term: found.base.term,
            vote: None,
        };
        let keeps_nothing = found.hard_state == forgotten && found.entries.is_empty();
        // A read that fails here, as one is to fail now and then, says nothing.
        let asks = storage
            .address_book()
            .map_or(true, |book| book.begins_anew());
        if !keeps_nothing || !asks {
            let sentence = format!(
                "node {} begins anew with {:?}, behind {} with {} entries",
                n + 1,
                found.hard_state,
                found.base,
                found.entries.len()
            );
            let check = "who begins anew has promised nothing";
            return Err(Failure::new(check, sentence));
        }
        let snapshot = found.snapshot.as_ref().map(|info| info.meta.last);
        let node = &mut self.nodes[n];
        let former = member(n, node);
        let begun = Durable::after_self_repair(forgotten, snapshot);
        let durable = std::mem::replace(&mut node.durable, begun);
        self.lost.extend(former.map(|who| (who, durable)));
        (node.promised, node.admitted) = (Promised::default(), false);
        (node.damaged, node.at_risk) = (false, false);
        self.stats.self_repairs += 1;
        Ok(())
    }
}
