//! Keeps the state machine's Unix clock, which is cluster time plus a logged offset, at the time of
//! a majority of the voters.
//!
//! Cluster time stands still without a leader, so each leader logs a new offset, and requests wait
//! for that entry. The entry has two bounds: the offset is the latest time that a quorum has
//! reached, and the *ceiling* the earliest that a quorum has not passed. The true time lies between
//! them if one clock in each quorum is right. The clock goes back only if the ceiling is far below.
//!
//! An outage, by which the store shortens TTLs, is a term's first offset minus the ceiling before
//! it. So is the first offset after a pause of the leader's process. One wrong clock therefore ends
//! no key early, and makes an outage count short by at most its error.
//!
//! An outage must not shorten the TTLs that were set after it. So the ceiling
//! [becomes infinite](Replica::ignore_outage) before a command that has not waited for the offset.
//! At cluster version 10, which logs no ceiling, it also does while the bounds are far apart.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::Replica;
use crate::machine::{
    ClockBounds, INFINITE_CEILING, OUTAGE_MARGIN_MS, OutageCommands, StateMachine,
};
use crate::raft::{Envelope, Extension, Index, Member, Message, NodeId, RoleName, Term};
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
/// The store ignores this much of each outage.
const MARGIN_MS: i64 = OUTAGE_MARGIN_MS as i64;
/// The logged ceiling may be this far off: the margin covers that, and a report's delay.
const TOLERANCE_MS: i64 = MARGIN_MS - MAX_DELAY_US / 1000;

/// A member's Unix time minus this node's uptime, in microseconds. A delay only lowers a reading,
/// so the highest recent one is the most exact.
#[derive(Clone, Copy, Debug, Default)]
struct Readings {
    current: Option<i64>,
    previous: Option<i64>,
}

/// The offsets between which the true one lies, if a majority of the voters has the right time.
#[derive(Clone, Copy)]
struct Bounds {
    /// Of the latest time that a quorum has reached.
    reached: i64,
    /// Of the earliest time that a quorum has not passed.
    not_passed: i64,
}

impl Bounds {
    /// Whether a later term would take the error of this offset for an outage, without a ceiling.
    fn is_far_above(self, offset_ms: i64) -> bool {
        self.not_passed > offset_ms.saturating_add(TOLERANCE_MS)
    }
}

/// Time that cluster time has missed, and for which the leader has yet to log an offset.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outage {
    /// Before this term. Only the wall clocks show its length.
    Election,
    /// Of this process, in milliseconds by its monotonic clock.
    Pause(i64),
    /// A client's command has followed it, so it must shorten no TTL.
    Uncounted,
}

/// What this node has logged about the clock in one term.
#[derive(Clone, Copy, Debug)]
struct Leadership {
    term: Term,
    outage: Option<Outage>,
    /// The tick from which this node could log an offset for the last outage.
    able_since: Option<u64>,
    /// Whether the term began with the pending fork of a restore or a recovery.
    began_with_fork: bool,
    /// The cluster version before the first raise of this term.
    raised_from: Option<u32>,
    /// The ceiling after the last clock command of this term.
    ceiling_ms: Option<i64>,
    /// The entry of the last offset, and the clock's offset after it.
    proposed: Option<(Index, i64)>,
    /// The entry of the last outage's offset, for which reads wait; 0 for none.
    outage_end: Index,
    /// Whether that entry may shorten TTLs, and the operator has not been told yet.
    is_unreported: bool,
}

impl Leadership {
    fn new(term: Term) -> Self {
        Self {
            term,
            outage: Some(Outage::Election),
            able_since: None,
            began_with_fork: false,
            raised_from: None,
            ceiling_ms: None,
            proposed: None,
            outage_end: 0,
            is_unreported: false,
        }
    }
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
    leadership: Option<Leadership>,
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

    fn leadership(&self) -> Leadership {
        let term = self.raft.term();
        let current = self.unix_clock.leadership.filter(|leadership| leadership.term == term);
        current.unwrap_or(Leadership::new(term))
    }

    fn leadership_mut(&mut self) -> &mut Leadership {
        let current = self.leadership();
        self.unix_clock.leadership.insert(current)
    }

    /// For how many ticks this node has led and been able to log an offset for the last outage.
    fn ticks_with_clock(&self) -> Option<u64> {
        if self.own_unix_us().is_none() || self.raft.role() != RoleName::Leader {
            return None;
        }
        let since = self.leadership().able_since.filter(|_| !self.awaits_log_for_outage());
        Some(since.map_or(0, |tick| self.ticks - tick))
    }

    /// Whether the cluster may be about to reach a version that counts the outage before this term.
    fn awaits_log_for_outage(&self) -> bool {
        if self.resources.outage_commands().is_some() {
            return false;
        }
        // Only cluster version 10 charges an outage to TTLs. A leader that was restored from an
        // older backup therefore logs its first offset after raising the version. Otherwise the
        // backup's age would not count, and keys that have expired since would be valid again.
        let Leadership { began_with_fork, outage, .. } = self.leadership();
        self.may_have_unapplied_raise()
            || began_with_fork && outage == Some(Outage::Election) && self.expects_raise()
    }

    /// Call before this leader proposes a higher cluster version.
    pub(super) fn note_raise(&mut self) {
        let cluster_version = self.cluster_version();
        self.leadership_mut().raised_from.get_or_insert(cluster_version);
    }

    /// Treats the time that cluster time has just dropped as an outage. Its offset is logged at
    /// once, so that it precedes the input of whichever thread has woken first.
    pub(super) fn note_pause(&mut self, dropped: Duration) {
        let dropped_ms = dropped.as_millis() as i64;
        if dropped_ms <= MARGIN_MS || self.resources.outage_commands().is_none() {
            return;
        }
        let leadership = self.leadership_mut();
        leadership.able_since = None;
        leadership.outage = match leadership.outage {
            None => Some(Outage::Pause(dropped_ms)),
            Some(Outage::Pause(earlier_ms)) => Some(Outage::Pause(earlier_ms + dropped_ms)),
            longer => longer,
        };
        self.propose_unix_offset();
    }

    /// Keeps an outage whose offset is not logged yet from shortening TTLs. Call before a client's
    /// command enters the log.
    pub(super) fn ignore_outage(&mut self) {
        if self.raft.role() == RoleName::Leader && self.leadership().outage.is_some() {
            self.leadership_mut().outage = Some(Outage::Uncounted);
            // This term may end without the offset, and the next would then count the outage.
            self.log_infinite_ceiling();
        }
    }

    fn log_infinite_ceiling(&mut self) {
        if self.leadership().ceiling_ms != Some(INFINITE_CEILING)
            && self.logged_offset().is_some()
            && let Some(commands) = self.resources.outage_commands()
            && self.propose_internal((commands.ignore)()).is_some()
        {
            self.leadership_mut().ceiling_ms = Some(INFINITE_CEILING);
        }
    }

    /// Whether reads must wait for the offset of an outage, which may expire keys, if the entries
    /// up to `readable` precede them.
    pub(super) fn reads_await_unix_offset(&self, readable: Index) -> bool {
        let may_have_clock =
            self.resources.unix_offset_ms().is_some() || !self.knows_cluster_version();
        readable < self.leadership().outage_end || may_have_clock && self.awaits_unix_offset()
    }

    /// Whether commands must wait for the offset of an outage. After an election timeout they go on
    /// with the old one, which is too low at worst.
    pub(super) fn awaits_unix_offset(&self) -> bool {
        let is_early = |ticks| ticks < u64::from(self.raft.election_ticks());
        self.leadership().outage.is_some() && self.ticks_with_clock().is_some_and(is_early)
    }

    /// The latest time that a quorum has reached, in microseconds; `None` without their reports.
    fn quorum_unix_us(&self) -> Option<u64> {
        let members = &self.raft.configuration().configuration;
        let time = members.quorum_value(|member| self.unix_clock.time_of(member.id).unwrap_or(0));
        let is_near = |own: &u64| (0..=MAX_DELAY_US).contains(&(*own as i64 - time as i64));
        (time > 0).then(|| self.own_unix_us().filter(is_near).unwrap_or(time))
    }

    fn bounds(&self) -> Option<Bounds> {
        let offset_of = |unix_us: u64| (unix_us / 1000) as i64 - self.raft.time_ms() as i64;
        let members = &self.raft.configuration().configuration;
        // Inverting the bits reverses the order, so the highest value that a quorum has reached
        // becomes the lowest time that a quorum has not passed. A voter without a report may have
        // any time, and counts as infinitely late.
        let inverted = |member: &Member| self.unix_clock.time_of(member.id).map_or(0, |time| !time);
        Some(Bounds {
            reached: offset_of(self.quorum_unix_us()?),
            not_passed: offset_of(!members.quorum_value(inverted)),
        })
    }

    /// The offset after this leader's last proposal, until that is applied.
    fn unapplied_offset(&self) -> Option<i64> {
        let (index, offset_ms) = self.leadership().proposed?;
        (index > self.raft.applied_index()).then_some(offset_ms)
    }

    fn logged_offset(&self) -> Option<i64> {
        self.unapplied_offset().or(self.resources.unix_offset_ms())
    }

    /// The offset to log now, and whether it may set the clock back.
    fn wanted_offset(&self, bounds: Bounds, ticks: u64) -> Option<(i64, bool)> {
        let Bounds { reached, not_passed } = bounds;
        let leadership = self.leadership();
        match leadership.outage {
            Some(Outage::Election | Outage::Uncounted) => return Some((reached, false)),
            // The monotonic length of the pause caps the offset. Otherwise a wall clock that was
            // set forward meanwhile would lengthen the outage, and keys would expire early.
            Some(Outage::Pause(ms)) => {
                return Some((reached.min(self.logged_offset()?.saturating_add(ms)), false));
            }
            None => {}
        }

        let logged = self.logged_offset()?;
        // This cannot wait for the last entry to be applied: clients write during a stall too.
        let ceiling = self.ceiling(bounds, logged.max(reached));
        if ceiling.abs_diff(leadership.ceiling_ms?) > TOLERANCE_MS.unsigned_abs() {
            return Some((reached, false));
        }

        if self.unapplied_offset().is_some() {
            return None;
        }
        if reached > logged.saturating_add(MAX_BEHIND_MS) {
            return Some((reached, false));
        }

        // The first reports may all be delayed.
        let is_ahead = not_passed < logged.saturating_sub(MAX_AHEAD_MS);
        (is_ahead && ticks >= self.period_ticks()).then_some((not_passed, true))
    }

    /// The ceiling that this cluster version can record beside this offset of the clock.
    fn ceiling(&self, bounds: Bounds, offset_ms: i64) -> i64 {
        match self.resources.outage_commands() {
            Some(commands) if commands.has_ceiling => bounds.not_passed,
            Some(_) if bounds.is_far_above(offset_ms) => INFINITE_CEILING,
            _ => offset_ms,
        }
    }

    /// Logs the bounds if they are due.
    pub(super) fn propose_unix_offset(&mut self) {
        // Until the log is applied, a fork that is long past may seem to be pending.
        if self.is_forking() && self.knows_cluster_version() {
            self.leadership_mut().began_with_fork = true;
        }
        let Some(ticks) = self.ticks_with_clock() else {
            return;
        };
        self.leadership_mut().able_since = Some(self.ticks - ticks);

        // An evaluation from before a pause has seen expired keys, and is better repeated.
        let outage = self.leadership().outage;
        let is_reserved =
            self.evaluations.is_reserved() && !matches!(outage, Some(Outage::Pause(_)));
        if self.awaits_lineage() || self.awaits_log_for_outage() || is_reserved {
            return;
        }
        let Some(bounds) = self.bounds() else {
            return;
        };
        let Some((offset_ms, may_go_back)) = self.wanted_offset(bounds, ticks) else {
            return;
        };

        // The report of a further voter may narrow the bounds, and then the whole outage counts.
        let is_wide = self.resources.outage_commands().is_some()
            && bounds.is_far_above(self.offset_after(offset_ms, may_go_back));
        if is_wide && outage == Some(Outage::Election) && self.awaits_unix_offset() {
            return;
        }

        if self.log_bounds(bounds, offset_ms, may_go_back).is_some() && outage.is_some() {
            self.leadership_mut().outage = None;
            self.release_held();
        }
    }

    /// The clock's offset once this one is applied.
    fn offset_after(&self, offset_ms: i64, may_go_back: bool) -> i64 {
        let floor = self.logged_offset().filter(|_| !may_go_back);
        floor.map_or(offset_ms, |floor| floor.max(offset_ms))
    }

    /// Whether the next offset ends an outage that shortens TTLs.
    fn ends_outage(&self, commands: OutageCommands) -> bool {
        let Leadership { outage, began_with_fork, raised_from, .. } = self.leadership();
        match outage {
            // An outage before a raise happened under the rules of the lower version. A backup has
            // aged under any version.
            Some(Outage::Election) => {
                began_with_fork || raised_from.is_none_or(|from| from >= commands.since)
            }
            Some(Outage::Pause(_)) => true,
            Some(Outage::Uncounted) | None => false,
        }
    }

    /// Returns `None` if the log does not take the entry.
    fn log_bounds(&mut self, bounds: Bounds, offset_ms: i64, may_go_back: bool) -> Option<Index> {
        let offset_after = self.offset_after(offset_ms, may_go_back);
        let ceiling_ms = self.ceiling(bounds, offset_after);
        let commands = self.resources.outage_commands();
        let ends_outage = commands.is_some_and(|commands| self.ends_outage(commands));
        let command = match commands {
            Some(commands) => {
                (commands.set)(ClockBounds { offset_ms, ceiling_ms, may_go_back, ends_outage })
            }
            None => self.unix_clock.command?(offset_ms, may_go_back)?,
        };

        let index = self.propose_internal(command)?.index;
        let leadership = self.leadership_mut();
        leadership.proposed = Some((index, offset_after));
        if leadership.outage.is_some() {
            leadership.outage_end = index;
            leadership.is_unreported = ends_outage;
        }
        if ceiling_ms == INFINITE_CEILING {
            // The offset has cleared the ceiling, and cluster version 10 needs a second entry.
            leadership.ceiling_ms = Some(offset_after);
            self.log_infinite_ceiling();
        } else {
            leadership.ceiling_ms = Some(ceiling_ms);
        }
        Some(index)
    }

    /// By how much the outage that this leader has logged has shortened TTLs, once it is applied.
    pub(crate) fn take_counted_outage(&mut self) -> Option<Duration> {
        let Leadership { is_unreported, outage_end, .. } = self.leadership();
        if !is_unreported || self.raft.applied_index() < outage_end {
            return None;
        }
        self.leadership_mut().is_unreported = false;
        Some(self.resources.last_outage()).filter(|counted| !counted.is_zero())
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

#[cfg(test)]
mod tests;
