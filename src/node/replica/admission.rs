//! Decides whether a command is logged, held or refused.

use bytes::Bytes;

use super::Replica;
use super::output::End;
use crate::memory::plan::UNSYNCED_LOG;
use crate::memory::pressure::Pressure;
use crate::raft::{EntryId, RoleName};
use crate::util::fair_queue::{User, user_of};
use crate::wire::client::UnknownCause;

/// A leader refuses commands while this many bytes wait for its own disk.
const MAX_BACKLOG: usize = 64 << 20;

/// Where a command comes from.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Source {
    /// A remote client, which would send a refused command again and again.
    Client,
    /// The embedding program or an evaluation. The command is logged or refused at once.
    Local,
}

/// What happens to a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Admission {
    Log,
    /// The leader [evaluates](super::evaluation) the command first.
    Evaluate,
    /// A [retry](super::retries) waits for the entry of its first copy.
    Duplicate(EntryId),
    /// The command waits for its user's [turn](super::turns).
    AwaitTurn,
    /// The command [waits](super::held), and gets this answer if it can wait no longer.
    Hold(End),
    Refuse(End),
}

impl<W> Replica<W> {
    /// Whether the leader holds clients' writes until memory or disk space is freed. That may
    /// need a snapshot, which never ends if the disk hangs.
    pub(super) fn writes_may_await_snapshot(&self) -> bool {
        self.resources.is_compacting() || self.snapshot_pressure() == Pressure::Critical
    }

    /// Whether the command waits because its user is paused, or has filled its window.
    pub(crate) fn must_wait(&self, command: &[u8]) -> bool {
        self.turns.must_wait(user_of(command)) && self.turn_of(command).is_some()
    }

    pub(super) fn awaits_turn(&self, command: &[u8]) -> bool {
        self.turns.awaits_slow_commands(user_of(command), command) || self.must_wait(command)
    }

    /// Whose turn a command needs. A renewal needs none, because its lease would expire. Nor does
    /// the retry of a request that has had its turn: it only fetches the reply, whose loss would
    /// leave the outcome unknown.
    pub(super) fn turn_of(&self, command: &[u8]) -> User {
        let user = user_of(command);
        user.filter(|_| !self.only_renews(command) && !self.turns.is_served(user, command))
    }

    /// Whether a user pauses after a turn.
    pub(crate) fn is_anybody_paused(&self) -> bool {
        self.turns.is_anybody_paused()
    }

    /// The first rule that applies decides.
    pub(super) fn admission(&self, command: &Bytes, source: Source) -> Admission {
        let leads = self.raft.role() == RoleName::Leader;
        let is_client = source == Source::Client;
        let backlog = self.disk_health.backlog();

        // The refusals for a full disk, the command's cluster version and a fork come before the
        // rules that evaluate a command or hold it for load. A command should not wait only to be
        // refused.
        if self.stopped {
            Admission::Refuse(End::Unknown(UnknownCause::ShuttingDown))
        } else if !leads {
            Admission::Refuse(self.not_leader())
        } else if is_client && let Some(id) = self.retries.find(&self.raft, self.applying, command)
        {
            // A retry adds no entry, so none of the limits below applies to it.
            Admission::Duplicate(id)
        } else if self.disk_health.is_full() {
            Admission::Refuse(End::NoSpace)
        } else if self.withholds_data() {
            if is_client { Admission::Hold(End::Busy) } else { Admission::Refuse(End::Busy) }
        } else if let Err(end) = self.check_version(command) {
            Admission::Refuse(end)
        } else if self.is_forking() {
            Admission::Refuse(End::Busy)
        } else if is_client
            && let Some((percent, pause)) = self.turns.exceeded_share(user_of(command))
            && self.turn_of(command).is_some()
        {
            Admission::Refuse(End::OverShare { percent, pause })
        } else if is_client && self.evaluations.is_needed_for(command) {
            Admission::Evaluate
        } else if is_client && self.awaits_turn(command) {
            Admission::AwaitTurn
        } else if is_client && self.resources.delays(command) {
            Admission::Hold(End::NoSpace)
        } else if is_client
            && (self.awaits_unix_offset()
                || self.snapshot_pressure() == Pressure::Critical
                || backlog >= UNSYNCED_LOG
                || self.awaits_round(command))
        {
            Admission::Hold(End::Busy)
        } else if self.resources.refuses(command) {
            Admission::Refuse(End::NoSpace)
        } else if self.is_overloaded() || backlog >= MAX_BACKLOG {
            Admission::Refuse(End::Busy)
        } else {
            Admission::Log
        }
    }
}
