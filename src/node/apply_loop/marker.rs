//! The `marker` thread, which writes what an operator needs after a fatal or mistaken entry: the
//! [entry being applied](super::tracker), and how cluster time maps to the [wall clock](WallClock).
//!
//! The ticker observes both. It must not wait for the disk, so it leaves the writes to this thread.

use std::sync::Arc;

use super::tracker::warn_of_no_marker;
use crate::kv::describe;
use crate::machine::StateMachine;
use crate::node::NodeError;
use crate::node::runtime::sync::{self, Mutex, Nudged, Nudger};
use crate::node::shared::Shared;
use crate::raft::{Entry, Payload, Raft, Term};
use crate::storage::{ApplyMark, ApplyMarker, Disk, WallClock};

/// What the ticker shares with the thread; empty if the thread does not run.
#[derive(Default)]
pub(crate) struct Observations(std::sync::OnceLock<(Nudger, Mutex<Observed>)>);

struct Observed {
    clock: WallClock,
    is_changed: bool,
    /// The term and the cluster time at the last tick.
    last: Option<(Term, u64)>,
}

impl Observations {
    pub fn wake(&self) {
        if let Some((nudger, _)) = self.0.get() {
            nudger.nudge();
        }
    }
}

/// The term and the cluster time, if that time comes from the leader of this term.
pub(crate) fn leader_time(raft: &Raft) -> Option<(Term, u64)> {
    (raft.last().term == raft.term()).then(|| (raft.term(), raft.time_ms()))
}

/// Checks for a slow entry, and compares cluster time with the wall clock. Wakes the marker's task
/// if there is something to record. Call on each tick, with the current [`leader_time`].
pub(crate) fn tick<S: StateMachine>(shared: &Shared<S>, now: Option<(Term, u64)>) {
    let Some((nudger, observed)) = shared.execution.observations.0.get() else {
        return;
    };
    let mut observed = observed.lock();
    let mut has_work = shared.execution.tracker.tick();

    // A follower's cluster time is current only just after a message has moved it.
    if let (Some((_, before)), Some((term, time_ms))) = (observed.last, now)
        && before < time_ms
        && let Some(offset_ms) = shared.files.snapshots.now_ms().checked_sub(time_ms)
        && observed.clock.observe(term, before + 1, offset_ms)
    {
        observed.is_changed = true;
        has_work = true;
    }
    observed.last = now;

    drop(observed);
    if has_work {
        nudger.nudge();
    }
}

/// The thread, before it runs.
pub(crate) struct Marker {
    disk: Arc<dyn Disk>,
    nudged: Nudged,
}

impl Marker {
    /// Reports the entry on which the last run died, if any. Call before an entry is applied.
    pub fn start<S: StateMachine>(shared: &Shared<S>, disk: Arc<dyn Disk>) -> Self {
        let clock = WallClock::read(disk.clone());
        match ApplyMarker::open(disk.clone()) {
            Ok((marker, last_mark)) => {
                if let Some(last_mark) = last_mark.filter(|last_mark| last_mark.deaths > 0) {
                    report(shared, &last_mark, clock.clone());
                }
                let last = shared.with_raft(Raft::last).index;
                let tracker = &shared.execution.tracker;
                tracker.start(marker, last_mark, last, disk.dir());
            }
            Err(error) => warn_of_no_marker(disk.dir(), &error),
        }

        let (nudger, nudged) = sync::nudges();
        let observed = Mutex::new(Observed { clock, is_changed: false, last: None });
        let observations = &shared.execution.observations;
        observations.0.get_or_init(|| (nudger, observed));
        Self { disk, nudged }
    }

    /// Runs until the node stops.
    pub fn run<S: StateMachine>(self, shared: &Shared<S>) -> Result<(), NodeError> {
        let execution = &shared.execution;
        while !shared.is_stopping() {
            self.nudged.wait();
            execution.tracker.mark_slow();

            let changed = execution.observations.0.get().and_then(|(_, observed)| {
                let mut observed = observed.lock();
                std::mem::take(&mut observed.is_changed).then(|| observed.clock.clone())
            });
            if let Some(Err(error)) = changed.map(|clock| clock.write(self.disk.clone())) {
                log::debug!("cannot record the wall clock: {error}");
            }
        }

        // The lock waits for the last batch, which may still kill the node.
        execution.with_machine(|_| execution.tracker.close());
        Ok(())
    }
}

fn report<S: StateMachine>(shared: &Shared<S>, last_mark: &ApplyMark, mut clock: WallClock) {
    let (index, term) = (last_mark.suspect.index, last_mark.suspect.term);
    let entry = shared.with_raft(|raft| raft.entry(index).cloned());
    let entry = entry.or_else(|| {
        let mut log = shared.files.old_entries.lock().another();
        log.read_committed(index, last_mark.suspect, 0).ok()?.pop()
    });
    // A follower can apply an entry and die before it has written the entry. Its log may then have
    // no entry at that index, or one of another term.
    let what = match entry.filter(|entry| entry.id == last_mark.suspect) {
        Some(entry) => describe_entry(shared, &entry, &mut clock),
        None => "it is not in this node's log, so inspect another node".into(),
    };

    let (level, verdict) = match last_mark.deaths {
        1 => (
            log::Level::Warn,
            "After a kill -9 or a power failure, that may be a coincidence".into(),
        ),
        deaths => (
            log::Level::Error,
            format!("That has happened {deaths} times, so the entry is probably the cause"),
        ),
    };

    let data = shared.config.data.display();
    log::log!(
        level,
        "this node died while applying entry {index} of term {term} ({what}). {verdict}. \
         `kvnode inspect {data} --from {index} --to {index}` lists its commands. If it keeps \
         stopping the nodes, give them more memory, or drop it and all later entries with \
         `kvnode recover {data} --before-index {index}`; see docs/operate/recovery.md"
    );
}

fn describe_entry<S: StateMachine>(
    shared: &Shared<S>,
    entry: &Entry,
    clock: &mut WallClock,
) -> String {
    let Payload::Command(command) = &entry.payload else {
        return "it holds no command".into();
    };
    let time = match clock.time_of(entry, describe::sent_ms(command)) {
        Some(time) => format!("time {time}"),
        None => format!("cluster time {} ms", entry.time_ms),
    };

    // The log may have removed the user since, or added it after the snapshot.
    let users = [shared.known_users.applied(), shared.known_users.newest()];
    let name = |id| Some(users.iter().find_map(|known| known.get(id))?.name.as_str());
    let user = describe::user(command, name);
    format!("{time}, user {user}, command {}", S::describe(command))
}
