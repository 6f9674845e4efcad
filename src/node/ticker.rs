//! The ticker: turns elapsed time into the ticks that drive elections, heartbeats and timeouts.
//!
//! A timer wakes the `ticker` thread for each tick, and a nudge only to stop it. A step locks
//! `sending` and the replica, delivers the ticks, and sends the resulting messages. It also ends
//! overdue requests, and during a slow command it answers renewals and logins
//! [early](super::apply_loop::early). It never waits for a log write or the machine lock, so a slow
//! disk or state machine does not stop heartbeats.

use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use super::NodeError;
use super::apply_loop::{early, marker};
use super::auth::confirmer;
use super::auth::lookahead::Lookahead;
use super::config::Timing;
use super::nudge::Task;
use super::replica::resources::Space;
use super::runtime::starvation::Starvation;
use super::runtime::sync::{self, Nudged};
use super::shared::Shared;
use crate::machine::StateMachine;
use crate::memory::process::resident_bytes;
use crate::raft::Term;

/// Feeds ticks to the replica.
pub struct Ticker {
    tick: Duration,
    /// The most ticks in one step.
    max_burst: u64,
    /// When the next tick is due.
    next: Instant,
    /// [`SPACE_RETRY`] in ticks.
    retry_every: u64,
    /// Ticks until the next retry.
    retry_in: u64,
    retries: u64,
    starvation: Starvation,
    lookahead: Lookahead,
    /// The node's count of served requests at the last step.
    served: u64,
}

/// How often a full disk is checked for space.
const SPACE_RETRY: Duration = Duration::from_millis(500);

/// A disk with enough space is checked once in this many retries: other programs may fill it.
const RESERVE_CHECK: u64 = 20;

impl Ticker {
    /// A ticker whose first tick is due one tick after `now`.
    pub fn new(timing: &Timing, now: Instant) -> Self {
        let tick = timing.tick.max(Duration::from_nanos(1));
        let per_retry = SPACE_RETRY.as_nanos() / tick.as_nanos();
        let retry_every = u64::try_from(per_retry).unwrap_or(u64::MAX).max(1);
        let per_heartbeat = timing.heartbeat.as_nanos() / tick.as_nanos();
        Self {
            tick,
            max_burst: u64::try_from(per_heartbeat).unwrap_or(u64::MAX).max(1),
            next: now + tick,
            retry_every,
            retry_in: retry_every,
            retries: 0,
            starvation: Starvation::default(),
            lookahead: Lookahead::default(),
            served: 0,
        }
    }

    /// Delivers the ticks that are due by `now`, and returns when the next is due.
    ///
    /// After a process pause (SIGSTOP, suspend), at most one heartbeat interval is made up for.
    /// Otherwise the node would time out before reading a live leader's queued messages.
    pub fn step<S: StateMachine>(&mut self, shared: &Shared<S>, now: Instant) -> Instant {
        if now < self.next {
            return self.next;
        }

        let ticks = self.take_due_ticks(now);
        self.retry_disk(shared, ticks);
        let leader_time = self.deliver(shared, ticks);

        // The remaining steps have no timer of their own.
        shared.check_starting();
        super::membership::state::review(shared);
        marker::tick(shared, leader_time);
        early::answer(shared);
        if shared.watches.is_due(shared.uptime()) {
            shared.wake(Task::Watch);
        }
        self.advance_confirmations(shared);

        self.next
    }

    /// Moves the next tick past `now`. Returns how many of the elapsed ticks are to be delivered.
    fn take_due_ticks(&mut self, now: Instant) -> u64 {
        let late = now.saturating_duration_since(self.next);
        let passed =
            1 + u64::try_from(late.as_nanos() / self.tick.as_nanos()).unwrap_or(u64::MAX - 1);
        let passed_ticks = u32::try_from(passed).unwrap_or(u32::MAX);
        self.next += self.tick.saturating_mul(passed_ticks);
        passed.min(self.max_burst)
    }

    /// Once per [`SPACE_RETRY`], retries the file writes that have failed, and checks the free
    /// space if that is due.
    fn retry_disk<S: StateMachine>(&mut self, shared: &Shared<S>, ticks: u64) {
        self.retry_in = self.retry_in.saturating_sub(ticks);
        if self.retry_in > 0 {
            return;
        }
        self.retry_in = self.retry_every;

        if let Some(task) = shared.files.retry_full_disk() {
            shared.wake(task);
        }
        if shared.files.retry_members() {
            shared.wake(Task::Io);
        }

        self.retries += 1;
        if self.retries % RESERVE_CHECK == 1 || shared.replica().own_space() != Space::Enough {
            shared.check_space();
        }
    }

    /// Feeds the ticks to the replica, with the state of the disk and of the other threads, and
    /// sends the resulting messages. Returns [`marker::leader_time`] as of the last tick.
    fn deliver<S: StateMachine>(&mut self, shared: &Shared<S>, ticks: u64) -> Option<(Term, u64)> {
        let disk = shared.files.disk_state();
        let unix_ms = shared.files.snapshots.now_ms();
        let is_stalled = shared.execution.event_loop_stall.step(self.tick);
        let do_renewals_wait = shared.execution.command_stall.step(self.tick) || is_stalled;

        let has_front_ends = shared.has_front_ends.load(Ordering::Relaxed);
        let served = shared.counters.requests.served();
        let has_served = std::mem::replace(&mut self.served, served) != served;
        // An embedding program may look at the state without a request.
        let is_listening = has_served || shared.watches.count() > 0 || !has_front_ends;

        shared.update_and_send(|replica| {
            replica.note_wall_clock(unix_ms, has_front_ends);
            if is_listening {
                replica.listen_for_commits();
            }
            for _ in 0..ticks {
                replica.note_disk(disk);
                replica.limit_time(do_renewals_wait);
                replica.note_stall(is_stalled);
                if is_stalled || self.starvation.excuses_tick() {
                    replica.extend_timeout();
                }
                replica.tick();
            }
            shared
                .batch_limit
                .store(replica.batch_limit().unwrap_or(usize::MAX), Ordering::Relaxed);
            marker::leader_time(replica.raft())
        })
    }

    /// Answers the logins and other requests that wait for a confirmation, if they have one by now
    /// or have waited too long.
    fn advance_confirmations<S: StateMachine>(&mut self, shared: &Shared<S>) {
        if !shared.confirmations.is_awaited() {
            return;
        }

        let uptime = shared.uptime();
        let leader = shared.followed_leader();
        shared.confirmations.expire(uptime, leader);
        confirmer::release_confirmed(shared);
        self.lookahead.tick(shared);
    }

    /// Runs until the node stops.
    pub(super) fn run<S: StateMachine>(
        mut self,
        shared: &Shared<S>,
        nudged: &Nudged,
    ) -> Result<(), NodeError> {
        let mut threshold = None;
        while !shared.is_stopping() {
            let now = sync::now();
            self.starvation.note(now.saturating_duration_since(self.next), now);
            measure_memory(shared, &mut threshold);
            let next = self.step(shared, now);

            let wait = next.saturating_duration_since(sync::now());
            if !wait.is_zero() {
                nudged.wait_for(wait);
            }
        }
        Ok(())
    }
}

/// Not part of a step, because the simulator's nodes share one process.
fn measure_memory<S: StateMachine>(shared: &Shared<S>, logged_threshold: &mut Option<u64>) {
    let is_needed = shared.replica().needs_resident();
    if is_needed && let Some(bytes) = resident_bytes() {
        let mut replica = shared.replica();
        replica.note_resident(bytes);
        let is_defragmenting = replica.defragmentation_effort().is_some();
        let threshold = replica.eviction_threshold();
        drop(replica);

        log_threshold(std::mem::replace(logged_threshold, threshold), threshold);
        if is_defragmenting {
            shared.execution.is_slice_due.store(true, Ordering::Relaxed);
            shared.wake(Task::Apply);
        }
    }
}

fn log_threshold(before: Option<u64>, now: Option<u64>) {
    match now {
        _ if now == before => {}
        Some(bytes) if before.is_none_or(|before| bytes < before) => log::warn!(
            "a node is short of memory, so caches evict while the store takes over {} MiB; lower \
             their quotas, or add memory",
            bytes >> 20
        ),
        Some(bytes) => log::info!("the eviction threshold rises to {} MiB", bytes >> 20),
        None => log::info!("caches can use their whole quotas again"),
    }
}
