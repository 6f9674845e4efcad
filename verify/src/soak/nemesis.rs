//! Injects and heals one fault at a time. Checks progress after each fault, and during those that
//! leave a majority connected.

use std::io::{self, Write};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use parking_lot::Mutex;

use super::Programs;
use super::clients::History;
use super::plan::{Fault, Kind};
use super::testbed::Testbed;
use super::workload::Keys;
use raftkv::raft::NodeId;
use raftkv::testkit::{self, Quality, Way};

/// The cluster must make progress within this time.
pub const PROGRESS_TIMEOUT: Duration = Duration::from_secs(30);
/// Progress means that this many new operations were answered.
const PROGRESS_ANSWERS: usize = 20;
const STEP: Duration = Duration::from_millis(50);
/// A longer gap between two steps means that the test runner itself was stalled.
const STALL_THRESHOLD: Duration = Duration::from_secs(5);

/// The record of an injected fault.
pub struct Event {
    pub kind: Kind,
    /// When the fault started, and when progress resumed after it, in microseconds since the start.
    pub begun_us: u64,
    pub over_us: u64,
    /// Details for the report.
    pub note: String,
}

/// Injects the faults of a plan.
pub struct Nemesis<'a> {
    pub testbed: &'a mut Testbed,
    pub history: &'a History,
    pub keys: &'a Keys,
    /// The process ID of `kvcli`, or 0 if it is not running.
    pub client: &'a Mutex<u32>,
    /// The current programs, and the older ones in an upgrade test.
    pub programs: (&'a Programs, Option<&'a Programs>),
    /// The node with a small disk, if one could be mounted.
    pub small_disk: Option<NodeId>,
    /// The node that is currently allowed to exit.
    pub may_exit: Option<NodeId>,
    /// The highest cluster version of the older release, once one of its nodes has reported it.
    pub older_version: Option<u32>,
    /// Set by a signal handler to stop the run.
    pub interrupted: &'a AtomicBool,
    /// When this thread last ran.
    pub ran_us: u64,
    /// How long this thread was stalled by the machine. This time does not count towards timeouts.
    pub stalled_us: u64,
}

/// The error describes why the run failed.
pub type Verdict<T> = Result<T, String>;

pub fn error_text(error: io::Error) -> String {
    error.to_string()
}

impl Nemesis<'_> {
    /// Injects a fault, heals it, and waits for progress.
    pub fn inject(&mut self, fault: &Fault) -> Verdict<Event> {
        let begun_us = self.history.now_us();
        let note = self.apply(fault)?;
        self.heal()?;
        self.await_progress("after the fault")?;
        let over_us = self.history.now_us();
        self.pause(fault.rest)?;
        Ok(Event { kind: fault.kind, begun_us, over_us, note })
    }

    fn apply(&mut self, fault: &Fault) -> Verdict<String> {
        let leader = self.leader()?;
        let others: Vec<_> =
            self.testbed.nodes.ids().into_iter().filter(|id| *id != leader).collect();
        let other = others[fault.choice as usize % others.len()];
        match fault.kind {
            Kind::KillLeader => self.crash(&[leader], fault),
            Kind::KillFollower => self.crash(&[other], fault),
            Kind::KillAll => self.crash(&self.testbed.nodes.ids(), fault),
            Kind::StopLeader => self.stop(leader, fault),
            Kind::StopFollower => self.stop(other, fault),
            Kind::FreezeLeader => self.freeze(leader, fault),
            Kind::FreezeFollower => self.freeze(other, fault),
            Kind::FreezeClient => self.freeze_client(fault),
            Kind::LateFollower => self.lag_follower(leader, other, fault),
            Kind::WipedDirectory => self.wipe(other, fault),
            Kind::FullDisk => self.fill_disk(fault),
            Kind::Transfer => self.transfer(leader, fault),
            Kind::Upgrade | Kind::Downgrade | Kind::LateDowngrade => self.change_version(fault),
            _ => self.bad_network(leader, &others, fault),
        }
    }

    /// Heals all faults and restarts the nodes that are down.
    pub fn heal(&mut self) -> Verdict<()> {
        self.keys.flood.store(false, Ordering::Relaxed);
        self.testbed.heal().map_err(error_text)?;
        self.signal_client("CONT")?;
        self.testbed.launch_all().map_err(error_text)
    }

    fn crash(&mut self, ids: &[NodeId], fault: &Fault) -> Verdict<String> {
        self.testbed.nodes.kill(ids.iter().copied()).map_err(error_text)?;
        if ids.len() == 1 {
            self.hold(fault)?;
        } else {
            self.pause(fault.hold / 4)?;
        }
        Ok(node_list(ids))
    }

    /// Sends SIGTERM and expects a clean exit. Waits for the node to answer first, because a
    /// process that has just been launched has no signal handler yet.
    pub fn shut_down(&mut self, id: NodeId) -> Verdict<()> {
        self.until(&format!("node {id} did not start"), &|this: &Self| {
            this.testbed.status(id).is_some()
        })?;
        let status = self.testbed.nodes.stop(id).map_err(error_text)?.status;
        if !status.success() {
            return Err(format!("node {id} did not shut down cleanly: {status}"));
        }
        Ok(())
    }

    fn stop(&mut self, id: NodeId, fault: &Fault) -> Verdict<String> {
        self.shut_down(id)?;
        self.hold(fault)?;
        Ok(node_list(&[id]))
    }

    fn freeze(&mut self, id: NodeId, fault: &Fault) -> Verdict<String> {
        self.testbed.freeze(id).map_err(error_text)?;
        self.hold(fault)?;
        Ok(node_list(&[id]))
    }

    fn freeze_client(&mut self, fault: &Fault) -> Verdict<String> {
        self.signal_client("STOP")?;
        self.hold(fault)?;
        Ok(String::new())
    }

    fn signal_client(&self, name: &str) -> Verdict<()> {
        match *self.client.lock() {
            0 => Ok(()),
            pid => testkit::signal(pid, name).map_err(error_text),
        }
    }

    fn transfer(&mut self, leader: NodeId, fault: &Fault) -> Verdict<String> {
        let result = self.testbed.transfer();
        self.hold(fault)?;
        let took = match self.testbed.leader() {
            Some(id) => format!("from {leader} to {id}"),
            None => format!("from {leader}"),
        };
        // A concurrent election can reject the transfer or lose its reply.
        Ok(result.map_or_else(|error| format!("{took}: {error}"), |()| took.clone()))
    }

    /// Kills a follower, makes the others take snapshots, and restarts it behind a slow link.
    fn lag_follower(&mut self, leader: NodeId, id: NodeId, fault: &Fault) -> Verdict<String> {
        self.testbed.nodes.kill([id]).map_err(error_text)?;
        self.keys.flood.store(true, Ordering::Relaxed);
        self.hold(fault)?;
        for other in self.testbed.nodes.ids() {
            if other != id {
                self.testbed.take_snapshot(other);
            }
        }
        let slow = Quality { bytes_per_second: 200_000, ..Quality::default() };
        for from in self.testbed.nodes.ids() {
            if let Some(cable) = self.testbed.cables.get(&(from, id)) {
                cable.set(slow);
            }
        }
        self.keys.flood.store(false, Ordering::Relaxed);
        self.testbed.nodes.launch([id]).map_err(error_text)?;
        self.hold(fault)?;
        Ok(format!("node {id}, with leader {leader}"))
    }

    /// Restarts a node with an empty directory, as if its disk were not mounted, and checks that it
    /// cannot join. Then puts the original directory back.
    fn wipe(&mut self, id: NodeId, fault: &Fault) -> Verdict<String> {
        self.testbed.nodes.kill([id]).map_err(error_text)?;
        self.testbed.move_data(id, true).map_err(error_text)?;
        let seen = self.testbed.log(id).len();
        self.testbed.nodes.launch([id]).map_err(error_text)?;
        self.hold(fault)?;
        let new = |this: &Self| this.testbed.log(id)[seen..].to_string();
        self.until("the wiped node was not refused", &|this: &Self| {
            new(this).contains("another data ")
        })?;
        if new(self).contains("it may vote") {
            return Err(format!("node {id} may vote with a wiped data directory"));
        }
        if let Some(end) = self.testbed.nodes.ended(id).map_err(error_text)? {
            let status = end.status;
            return Err(format!("wiped node {id} exited unexpectedly: {status}"));
        }
        self.testbed.nodes.kill([id]).map_err(error_text)?;
        self.testbed.move_data(id, false).map_err(error_text)?;
        Ok(format!("node {id}: refused"))
    }

    fn fill_disk(&mut self, fault: &Fault) -> Verdict<String> {
        let Some(id) = self.small_disk else {
            return Ok("skipped: cannot mount a small disk".into());
        };
        fill(&mut self.testbed.filler(id).map_err(error_text)?);
        self.keys.flood.store(true, Ordering::Relaxed);
        let outcome = self.check_full_disk(id, fault);
        self.keys.flood.store(false, Ordering::Relaxed);
        self.testbed.remove_filler(id).map_err(error_text)?;
        let note = outcome?;
        let is_over = |this: &Self| {
            thread::sleep(STEP);
            this.no_space(id).is_none()
        };
        self.until("the node did not notice the freed disk space", &is_over)?;
        Ok(note)
    }

    /// Checks progress while a disk is full, before and after the node reports it.
    fn check_full_disk(&mut self, id: NodeId, fault: &Fault) -> Verdict<String> {
        let begun_us = self.history.now_us();
        self.await_progress("while a disk is full")?;
        while self.history.now_us() - begun_us < 2 * fault.hold.as_micros() as u64 {
            self.pause(STEP)?;
            if let Some(reason) = self.no_space(id) {
                self.await_progress("after a node reported a full disk")?;
                self.hold(fault)?;
                return Ok(format!("node {id} kept running: {reason}"));
            }
        }
        Ok(format!("node {id} had enough preallocated space"))
    }

    /// The reason in a node's status, if it reports a full disk.
    fn no_space(&self, id: NodeId) -> Option<String> {
        self.testbed.status(id)?.disk.no_space
    }

    /// Injects a network fault.
    fn bad_network(&mut self, leader: NodeId, others: &[NodeId], fault: &Fault) -> Verdict<String> {
        let choice = fault.choice as usize;
        let other = others[choice % others.len()];
        let minority = others.len() / 2;
        let mut rotated = others.to_vec();
        rotated.rotate_left(choice % others.len());
        let note = match fault.kind {
            Kind::IsolateLeader => self.partition(&[leader], fault),
            Kind::IsolateFollower => self.partition(&[other], fault),
            Kind::LeaderInMinority => {
                let group = [&[leader], &rotated[..minority - 1]].concat();
                self.partition(&group, fault)
            }
            Kind::LeaderInMajority => self.partition(&rotated[..minority], fault),
            Kind::Bridge => self.bridge(leader, &rotated, fault),
            Kind::MuteLeader => self.drop_traffic(|from, _| from == leader, leader),
            Kind::DeafLeader => self.drop_traffic(|_, to| to == leader, leader),
            Kind::Throttle => self.throttle(other),
            Kind::ClientNetwork => self.bad_client_network(fault),
            _ => self.bad_links(fault),
        };
        self.hold(fault)?;
        Ok(note)
    }

    /// Partitions a group from the other nodes.
    fn partition(&self, group: &[NodeId], fault: &Fault) -> String {
        let is_cut = |from, to| group.contains(&from) != group.contains(&to);
        self.cut(is_cut, fault);
        format!("{} partitioned{}", node_list(group), traffic_note(fault))
    }

    fn cut(&self, is_cut: impl Fn(NodeId, NodeId) -> bool, fault: &Fault) {
        let quality = match fault.drops_traffic {
            true => Quality::vanishing(),
            false => Quality::waiting(),
        };
        for ((from, to), cable) in &self.testbed.cables {
            if is_cut(*from, *to) {
                cable.set(quality);
            }
        }
    }

    /// Splits the cluster into two halves that only one node, the bridge, can both reach.
    fn bridge(&self, leader: NodeId, others: &[NodeId], fault: &Fault) -> String {
        let mut nodes = [&[leader], others].concat();
        let bridge = nodes.remove(fault.choice as usize % nodes.len());
        let half = &nodes[..nodes.len() / 2];
        let is_cut = |from: NodeId, to: NodeId| {
            from != bridge && to != bridge && half.contains(&from) != half.contains(&to)
        };
        self.cut(is_cut, fault);
        format!("bridge node {bridge}, {} on one side{}", node_list(half), traffic_note(fault))
    }

    fn drop_traffic(&self, is_dropped: impl Fn(NodeId, NodeId) -> bool, leader: NodeId) -> String {
        for ((from, to), cable) in &self.testbed.cables {
            if is_dropped(*from, *to) {
                // A node sends only on connections that it opened.
                cable.set_way(Way::There, Quality::vanishing());
            }
        }
        node_list(&[leader])
    }

    fn throttle(&self, id: NodeId) -> String {
        for ((_, to), cable) in &self.testbed.cables {
            if *to == id {
                cable.set(Quality { bytes_per_second: 100_000, ..Quality::default() });
            }
        }
        node_list(&[id])
    }

    fn bad_links(&self, fault: &Fault) -> String {
        let permille = fault.permille;
        let (mean, jitter) = (Duration::from_millis(75), Duration::from_millis(50));
        let (quality, note) = match fault.kind {
            Kind::Delay => (Quality::delayed(mean, jitter), String::new()),
            Kind::Loss => {
                let quality = Quality {
                    stalled_permille: 3 * permille,
                    broken_permille: permille / 10,
                    refused_permille: 5 * permille,
                    ..Quality::default()
                };
                let note = format!(
                    "per 1000: {} chunks delayed, {} resets, {} connections refused",
                    quality.stalled_permille, quality.broken_permille, quality.refused_permille
                );
                (quality, note)
            }
            _ => {
                let quality = Quality { corrupted_permille: permille, ..Quality::default() };
                (quality, format!("{permille} of 1000 chunks"))
            }
        };
        self.testbed.cables.values().for_each(|cable| cable.set(quality));
        note
    }

    fn bad_client_network(&self, fault: &Fault) -> String {
        for cable in self.testbed.client_cables.values() {
            cable.set(Quality {
                max_delay: Duration::from_millis(50),
                corrupted_permille: fault.permille,
                broken_permille: fault.permille,
                accept_delay: Duration::from_millis(20),
                ..Quality::default()
            });
        }
        format!("{} of 1000 chunks corrupted, as many resets", fault.permille)
    }

    /// Waits for progress during a fault, and for the rest of the fault's duration.
    pub fn hold(&mut self, fault: &Fault) -> Verdict<()> {
        let begun_us = self.history.now_us();
        self.await_progress("during the fault")?;
        let held = Duration::from_micros(self.history.now_us() - begun_us);
        self.pause(fault.hold.saturating_sub(held))
    }

    /// Waits until enough operations that start from now on have been answered.
    pub fn await_progress(&mut self, when: &str) -> Verdict<()> {
        let (history, begun_us) = (self.history, self.history.now_us());
        let answered = |_: &Self| history.answers_since(begun_us, PROGRESS_ANSWERS, STEP);
        self.until(&format!("fewer than {PROGRESS_ANSWERS} answers {when}"), &answered)
    }

    fn leader(&mut self) -> Verdict<NodeId> {
        self.until("no leader", &|this: &Self| {
            let found = this.testbed.leader().is_some();
            if !found {
                thread::sleep(STEP);
            }
            found
        })?;
        // The leader may have stepped down since; then any node will do.
        Ok(self.testbed.leader().unwrap_or(1))
    }

    /// Polls a condition. Fails with `failure` after [`PROGRESS_TIMEOUT`].
    pub fn until(&mut self, failure: &str, condition: &dyn Fn(&Self) -> bool) -> Verdict<()> {
        self.step()?;
        let begun_us = self.ran_us - self.stalled_us;
        while !condition(self) {
            self.step()?;
            if self.ran_us - self.stalled_us - begun_us > PROGRESS_TIMEOUT.as_micros() as u64 {
                return Err(format!("{failure} (waited {PROGRESS_TIMEOUT:?})"));
            }
        }
        Ok(())
    }

    fn pause(&mut self, time: Duration) -> Verdict<()> {
        let end_us = self.history.now_us() + time.as_micros() as u64;
        while self.history.now_us() < end_us {
            self.step()?;
            thread::sleep(STEP.min(time));
        }
        Ok(())
    }

    /// Measures stalls, and fails on an interrupt, a history write error or an unexpected exit.
    fn step(&mut self) -> Verdict<()> {
        let (before, now) = (self.ran_us, self.history.now_us());
        self.ran_us = now;
        if now - before > STALL_THRESHOLD.as_micros() as u64 {
            self.stalled_us += now - before;
        }
        if self.interrupted.load(Ordering::SeqCst) {
            return Err("interrupted".into());
        }
        match self.history.failure() {
            Some(error) => Err(format!("the history cannot be written: {error}")),
            None => Ok(()),
        }?;
        match self.testbed.unexpected_exit(self.may_exit).map_err(error_text)? {
            Some(failure) => Err(failure),
            None => Ok(()),
        }
    }
}

/// Writes until the disk is full.
fn fill(file: &mut std::fs::File) {
    let zeros = vec![0; 1 << 16];
    while file.write_all(&zeros).is_ok() {}
}

fn traffic_note(fault: &Fault) -> &'static str {
    match fault.drops_traffic {
        true => ", traffic dropped",
        false => ", traffic buffered",
    }
}

fn node_list(ids: &[NodeId]) -> String {
    let ids: Vec<_> = ids.iter().map(NodeId::to_string).collect();
    match ids.len() {
        1 => format!("node {}", ids[0]),
        _ => format!("nodes {}", ids.join(", ")),
    }
}
