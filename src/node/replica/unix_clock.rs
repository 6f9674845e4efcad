//! Keeps the state machine's Unix clock, which is cluster time plus a logged offset, at the time of
//! a majority of the voters.
//!
//! Cluster time stands still without a leader, so each leader logs a new offset, and requests wait
//! for that entry. The clock advances only to a time that a quorum has reached, and goes back only
//! if a quorum is far behind it. One wrong clock therefore has no effect, even the leader's.
//!
//! The rise of a term's first offset is the length of the outage before it, by which the store
//! shortens TTLs. It must not shorten those that were set after the outage. So if a client's
//! command does not wait for that offset, the outage is [ignored](Replica::ignore_outage).

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::Replica;
use crate::machine::StateMachine;
use crate::raft::{EntryId, Envelope, Extension, Index, Member, Message, NodeId, RoleName, Term};
use crate::wire::replica::gauge;

/// Later times, after the year 4000, are ignored, so that no sum overflows.
const MAX_UNIX_US: u64 = 1 << 56;
/// A follower reports at most this often within a term.
const REPORT_INTERVAL_US: i64 = 200_000;
/// A reading counts for one to two of these periods.
const PERIOD_MS: u64 = 2000;
/// The leader prefers its own clock, which it reads without delay, up to this far ahead.
const MAX_DELAY_US: i64 = 100_000;
/// The clock is corrected within a term once it is this far behind, or this far ahead.
const MAX_BEHIND_MS: i64 = 20;
const MAX_AHEAD_MS: i64 = 1000;

/// A member's Unix time minus this node's uptime, in microseconds. A delay only lowers a reading,
/// so the highest recent one is the most exact.
#[derive(Clone, Copy, Debug, Default)]
struct Readings {
    current: Option<i64>,
    previous: Option<i64>,
}

#[derive(Debug, Default)]
pub(super) struct UnixClock {
    /// `None` if the state machine has no Unix clock.
    command: Option<fn(i64, bool) -> Option<Bytes>>,
    /// The cluster version that the command needs.
    cluster_version: u32,
    /// Whether this node starts the clock of a cluster that has none.
    may_start: bool,
    uptime_us: i64,
    readings: BTreeMap<NodeId, Readings>,
    /// The term and the uptime of this node's last report.
    reported: Option<(Term, i64)>,
    /// The term in which this node first could log an offset, and the tick at which it could.
    able_since: Option<(Term, u64)>,
    /// The first offset that this node has proposed in a term, and the last.
    first: EntryId,
    proposed: EntryId,
    /// The last term in which a client's command preceded the first offset.
    ignored: Term,
}

impl UnixClock {
    pub fn of<S: StateMachine>() -> Self {
        let sample = S::set_unix_clock(0, false);
        Self {
            command: sample.as_ref().map(|_| S::set_unix_clock as _),
            cluster_version: sample.map_or(0, |command| S::level_of(&command)),
            ..Self::default()
        }
    }

    pub fn note_uptime(&mut self, uptime: Duration) {
        self.uptime_us = uptime.as_micros() as i64;
    }

    fn note(&mut self, id: NodeId, unix_us: u64) {
        if unix_us <= MAX_UNIX_US {
            let current = &mut self.readings.entry(id).or_default().current;
            *current = (*current).max(Some(unix_us as i64 - self.uptime_us));
        }
    }

    /// A member's current Unix time in microseconds.
    fn time_of(&self, id: NodeId) -> Option<u64> {
        let readings = self.readings.get(&id)?;
        u64::try_from(readings.current.max(readings.previous)? + self.uptime_us).ok()
    }
}

impl<W> Replica<W> {
    /// Records this node's wall clock, which was read before the last
    /// [`clock_shows`](Self::clock_shows). A cluster has no Unix clock until nodes that
    /// `serve_front_ends` start it.
    pub(crate) fn note_wall_clock(&mut self, unix_ms: u64, serve_front_ends: bool) {
        self.unix_clock.may_start = serve_front_ends;
        self.unix_clock.note(self.raft.id(), unix_ms.saturating_mul(1000));
    }

    /// This node's Unix time in microseconds, if the cluster has or may have a Unix clock.
    fn own_unix_us(&self) -> Option<u64> {
        let clock = &self.unix_clock;
        let is_wanted = clock.may_start || self.resources.unix_offset_ms().is_some();
        let is_allowed =
            is_wanted && clock.command.is_some() && self.cluster_version() >= clock.cluster_version;
        is_allowed.then(|| clock.time_of(self.raft.id()))?
    }

    /// Puts a report before the first heartbeat response, so that the leader has the report when
    /// that response confirms a read.
    pub(super) fn add_clock_report(&mut self, messages: &mut Vec<Envelope>) {
        let is_response =
            |envelope: &Envelope| matches!(envelope.message, Message::HeartbeatReply { .. });
        let Some(position) = messages.iter().position(is_response) else {
            return;
        };

        let term = messages[position].term;
        let now = self.unix_clock.uptime_us;
        let is_recent = |(report_term, at)| report_term == term && now - at < REPORT_INTERVAL_US;
        if !self.unix_clock.reported.is_some_and(is_recent)
            && let Some(unix_us) = self.own_unix_us()
        {
            let mut report = messages[position].clone();
            if let Message::HeartbeatReply { max_version, .. } = report.message {
                report.message = Extension::ClockReport { unix_us }.into_message(max_version);
            }
            messages.insert(position, report);
            self.unix_clock.reported = Some((term, now));
        }
    }

    /// Returns whether the message is a report.
    pub(super) fn take_clock_report(&mut self, envelope: &Envelope) -> bool {
        let Some(Extension::ClockReport { unix_us }) = Extension::of(&envelope.message) else {
            return false;
        };
        let members = &self.raft.configuration().configuration;
        if envelope.term == self.raft.term() && members.contact(envelope.from).is_some() {
            self.unix_clock.note(envelope.from, unix_us);
            self.propose_unix_offset();
        }
        true
    }

    pub(super) fn tick_unix_clock(&mut self) {
        if self.ticks.is_multiple_of(self.period_ticks()) {
            self.unix_clock.readings.retain(|_, readings| {
                readings.previous = readings.current.take();
                readings.previous.is_some()
            });
        }
        self.propose_unix_offset();
    }

    fn period_ticks(&self) -> u64 {
        (PERIOD_MS / self.raft.tick_ms().max(1)).max(1)
    }

    /// For how many ticks this node has led and been able to log an offset.
    fn ticks_with_clock(&self) -> Option<u64> {
        if self.own_unix_us().is_none() || self.raft.role() != RoleName::Leader {
            return None;
        }
        let since = self.unix_clock.able_since;
        let since =
            since.filter(|(term, _)| *term == self.raft.term() && !self.awaits_log_for_outage());
        Some(since.map_or(0, |(_, tick)| self.ticks - tick))
    }

    /// Whether this leader's unapplied entries may raise the cluster to a version that counts
    /// outages.
    fn awaits_log_for_outage(&self) -> bool {
        self.resources.outage_commands().is_none() && self.may_have_unapplied_raise()
    }

    /// Call before a client's command enters the log.
    pub(super) fn ignore_outage(&mut self) {
        let term = self.raft.term();
        let clock = &mut self.unix_clock;
        if clock.first.term == term || std::mem::replace(&mut clock.ignored, term) == term {
            return;
        }
        // This term may end without an offset, and the next would then count the outage.
        let commands = self.resources.outage_commands();
        if let Some(commands) = commands.filter(|_| self.resources.unix_offset_ms().is_some()) {
            self.propose_internal((commands.ignore)());
        }
    }

    /// Whether reads must wait for this term's first offset, which may expire keys, if the entries
    /// up to `readable` precede them.
    pub(super) fn reads_await_unix_offset(&self, readable: Index) -> bool {
        let may_have_clock =
            self.resources.unix_offset_ms().is_some() || !self.knows_cluster_version();
        readable < self.unix_offset_index() || may_have_clock && self.awaits_unix_offset()
    }

    /// Whether commands must wait for the first offset of this term. After an election timeout they
    /// go on with the old one, which is too low at worst.
    pub(super) fn awaits_unix_offset(&self) -> bool {
        let is_early = |ticks| ticks < u64::from(self.raft.election_ticks());
        self.unix_clock.first.term != self.raft.term()
            && self.ticks_with_clock().is_some_and(is_early)
    }

    /// The index of the first offset of this term; 0 if there is none yet.
    fn unix_offset_index(&self) -> Index {
        let first = self.unix_clock.first;
        if first.term == self.raft.term() { first.index } else { 0 }
    }

    /// The latest time that a quorum has reached, in microseconds; `None` without their reports.
    fn quorum_unix_us(&self) -> Option<u64> {
        let members = &self.raft.configuration().configuration;
        let time = members.quorum_value(|member| self.unix_clock.time_of(member.id).unwrap_or(0));
        let is_near = |own: &u64| (0..=MAX_DELAY_US).contains(&(*own as i64 - time as i64));
        (time > 0).then(|| self.own_unix_us().filter(is_near).unwrap_or(time))
    }

    /// The offset to log now, and whether it may set the clock back.
    fn wanted_offset(&self, ticks: u64) -> Option<(i64, bool)> {
        let offset_of = |unix_us: u64| (unix_us / 1000) as i64 - self.raft.time_ms() as i64;
        let clock = &self.unix_clock;
        let reached = offset_of(self.quorum_unix_us()?);
        if clock.first.term != self.raft.term() {
            return Some((reached, false));
        }

        let is_applied = self.raft.applied_index() >= clock.proposed.index;
        let logged = self.resources.unix_offset_ms()?;
        if !is_applied {
            return None;
        }
        if reached > logged.saturating_add(MAX_BEHIND_MS) {
            return Some((reached, false));
        }

        // The earliest time that a quorum has not passed. The first reports may all be delayed.
        let members = &self.raft.configuration().configuration;
        let inverted = |member: &Member| clock.time_of(member.id).map_or(0, |time| !time);
        let not_passed = offset_of(!members.quorum_value(inverted));
        let is_ahead = not_passed < logged.saturating_sub(MAX_AHEAD_MS);
        (is_ahead && ticks >= self.period_ticks()).then_some((not_passed, true))
    }

    fn offset_command(&self, offset_ms: i64, may_go_back: bool) -> Option<Bytes> {
        let clock = &self.unix_clock;
        let term = self.raft.term();
        // An outage before the raise happened under the rules of the lower version.
        let ends_outage =
            clock.first.term != term && clock.ignored != term && !self.has_raised_in_term();
        match self.resources.outage_commands().filter(|_| ends_outage) {
            Some(commands) => Some((commands.end)(offset_ms)),
            None => clock.command?(offset_ms, may_go_back),
        }
    }

    /// Logs an offset if one is due.
    pub(super) fn propose_unix_offset(&mut self) {
        let Some(ticks) = self.ticks_with_clock() else {
            return;
        };
        self.unix_clock.able_since = Some((self.raft.term(), self.ticks - ticks));
        if !self.awaits_lineage()
            && !self.awaits_log_for_outage()
            && !self.evaluations.is_reserved()
            && let Some((offset_ms, may_go_back)) = self.wanted_offset(ticks)
            && let Some(command) = self.offset_command(offset_ms, may_go_back)
            && let Some(id) = self.propose_internal(command)
        {
            self.unix_clock.proposed = id;
            if self.unix_clock.first.term != id.term {
                self.unix_clock.first = id;
                self.release_held();
            }
        }
    }

    /// At the leader, the largest distance of a clock from the majority's, and its member.
    pub(crate) fn clock_gauges(&self) -> [(&'static str, u64); 2] {
        let quorum_us = self.ticks_with_clock().and_then(|_| self.quorum_unix_us());
        let members = self.raft.configuration().configuration.contacts();
        let skew_of = |id| Some((self.unix_clock.time_of(id)?.abs_diff(quorum_us?) / 1000, id));
        let (skew_ms, id) =
            members.filter_map(|member| skew_of(member.id)).max().unwrap_or_default();
        [(gauge::CLOCK_SKEW_MS, skew_ms), (gauge::CLOCK_SKEW_NODE, id)]
    }
}
