//! The members' memory and disk space, as the leader knows them.
//!
//! Followers report both in the upper bits of a heartbeat response's `max_version`, because
//! released messages cannot get new fields. The core never sees those bits. The leader logs the
//! smallest memory limit, and refuses growing commands while it or a quorum is short of either. It
//! also moves the eviction threshold by the members' [headroom](super::headroom).

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;

use super::Replica;
use super::headroom::Headroom;
use crate::machine::{Caches, OutageCommands, Resources, StateMachine};
use crate::raft::{EntryId, Envelope, Member, Message, NodeId, RoleName};

/// How long writes wait for a snapshot or a defragmentation before the state releases memory.
const RELEASE_AFTER_MS: u64 = 2000;
/// After the eviction threshold has moved, reports may describe the former one for this long.
const LOWER_AFTER_MS: u64 = 5000;
/// How long all members must have ample headroom before the eviction threshold rises by a step.
const RAISE_AFTER_MS: u64 = 60_000;

/// Whether a node has its disk's [reserve](crate::node::disk::reserve) free, and memory to spare.
/// Ordered from best to worst.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Space {
    #[default]
    Enough,
    /// Not yet: a snapshot, a defragmentation or an eviction is in progress.
    Compacting,
    /// Not until keys are deleted or the node gets more memory.
    NoMemory,
    /// Not until keys are deleted or the disk grows.
    Low,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Report {
    space: Space,
    /// 0 without a limit.
    memory_mib: u32,
    headroom: Headroom,
}

impl Report {
    /// Bits 0 to 7 are the cluster version, 8 marks a report, 9 and 10 are the space.
    const MARK: u32 = 1 << 8;
    const SPACE_AT: u32 = 9;
    const MEMORY_AT: u32 = 11;
    /// The store's cluster versions leave bits 6 and 7 free. Those of other state machines may not.
    const HEADROOM_AT: u32 = 6;

    fn new(space: Space, memory: Option<u64>) -> Self {
        let max_mib = u64::from(u32::MAX >> Self::MEMORY_AT);
        let memory_mib = memory.map_or(0, |bytes| (bytes >> 20).clamp(1, max_mib) as u32);
        Self { space, memory_mib, headroom: Headroom::Adequate }
    }

    fn pack(self) -> u32 {
        let space = match self.space {
            Space::Enough => 0,
            Space::Compacting => 1,
            Space::Low => 2,
            Space::NoMemory => 3,
        };
        let headroom = (self.headroom as u32) << Self::HEADROOM_AT;
        headroom | Self::MARK | space << Self::SPACE_AT | self.memory_mib << Self::MEMORY_AT
    }

    fn unpack(max_version: u32) -> Option<Self> {
        let space = match max_version >> Self::SPACE_AT & 3 {
            0 => Space::Enough,
            1 => Space::Compacting,
            2 => Space::Low,
            _ => Space::NoMemory,
        };
        let memory_mib = max_version >> Self::MEMORY_AT;
        // The numbers are the discriminants of `Headroom`, which `pack` writes.
        let headroom = match max_version >> Self::HEADROOM_AT & 3 {
            1 => Headroom::Short,
            2 => Headroom::Ample,
            _ => Headroom::Adequate,
        };
        (max_version & Self::MARK != 0).then_some(Self { space, memory_mib, headroom })
    }

    fn memory(self) -> Option<u64> {
        (self.memory_mib > 0).then_some(u64::from(self.memory_mib) << 20)
    }
}

#[derive(Debug)]
pub(crate) struct MemberResources {
    /// `None` if the state machine takes no reports.
    limit_memory: Option<fn(Option<u64>) -> Option<Bytes>>,
    may_grow: fn(&[u8]) -> bool,
    own: Option<Resources>,
    own_space: Space,
    /// What this node's memory allows, as of the last tick.
    memory_space: Space,
    headroom: Headroom,
    reports: BTreeMap<NodeId, Report>,
    /// The space that decides whether growing commands are admitted, as of the last tick.
    cluster_space: Space,
    /// The last tick at which `cluster_space` was [`Space::Enough`].
    enough_at: u64,
    /// The tick at which the eviction threshold last changed.
    threshold_moved_at: u64,
    /// The tick since which this node has led, and all members have had ample headroom.
    ample_since: u64,
    /// The last memory limit, threshold or release that this node proposed.
    proposed: EntryId,
}

impl Default for MemberResources {
    fn default() -> Self {
        Self {
            limit_memory: None,
            may_grow: |_| true,
            own: None,
            own_space: Space::Enough,
            memory_space: Space::Enough,
            headroom: Headroom::Adequate,
            reports: BTreeMap::new(),
            cluster_space: Space::Enough,
            enough_at: 0,
            threshold_moved_at: 0,
            ample_since: 0,
            proposed: EntryId::ZERO,
        }
    }
}

impl MemberResources {
    pub fn of<S: StateMachine>(machine: &S) -> Self {
        Self {
            limit_memory: S::limit_memory(None).map(|_| S::limit_memory as _),
            may_grow: S::may_grow,
            own: machine.resources(),
            ..Self::default()
        }
    }

    /// The state machine's bound on the size of a snapshot.
    pub fn snapshot_bytes(&self) -> Option<u64> {
        self.own.map(|own| own.snapshot_bytes)
    }

    pub fn releasable_bytes(&self) -> u64 {
        self.own.map_or(0, |own| own.releasable_bytes)
    }

    pub fn caches(&self) -> Caches {
        self.own.and_then(|own| own.caches).unwrap_or_default()
    }

    pub fn memory_limit(&self) -> Option<u64> {
        self.own?.memory_limit
    }

    /// See [`Resources::unix_offset_ms`].
    pub fn unix_offset_ms(&self) -> Option<i64> {
        self.own?.unix_offset_ms
    }

    pub fn outage_commands(&self) -> Option<OutageCommands> {
        self.own?.outage_commands
    }

    /// See [`Resources::last_outage_ms`].
    pub fn last_outage(&self) -> Duration {
        Duration::from_millis(self.own.map_or(0, |own| own.last_outage_ms))
    }

    pub fn allows_follower_reads(&self) -> bool {
        self.own.is_some_and(|own| own.allows_follower_reads)
    }

    pub fn has_version_11_messages(&self) -> bool {
        self.own.is_some_and(|own| own.has_version_11_messages)
    }

    pub fn user_commands(&self) -> Option<crate::users::pending::Decoder> {
        self.own?.user_commands
    }

    /// Whether a leader must refuse this command for lack of disk space or memory.
    pub fn refuses(&self, command: &[u8]) -> bool {
        self.cluster_space != Space::Enough && (self.may_grow)(command)
    }

    /// Whether it is refused only until compaction ends.
    pub fn delays(&self, command: &[u8]) -> bool {
        self.is_compacting() && self.refuses(command)
    }

    pub fn is_compacting(&self) -> bool {
        self.cluster_space == Space::Compacting
    }

    fn space(&self) -> Space {
        self.own_space.max(self.memory_space)
    }

    /// This node's report of its resources; `None` until the cluster version allows reports.
    fn own_report(&self) -> Option<Report> {
        let own = self.own.filter(|own| own.is_shared)?;
        Some(Report { headroom: self.headroom, ..Report::new(self.space(), own.memory_limit) })
    }

    pub fn add_reports(&self, messages: &mut [Envelope]) {
        let Some(report) = self.limit_memory.and(self.own_report()) else {
            return;
        };
        for envelope in messages {
            if let Message::HeartbeatReply { max_version, .. } = &mut envelope.message {
                *max_version |= report.pack();
            }
        }
    }

    pub fn take_report(&mut self, envelope: &mut Envelope) {
        if self.limit_memory.is_some()
            && let Message::HeartbeatReply { max_version, .. } = &mut envelope.message
            && let Some(report) = Report::unpack(*max_version)
        {
            *max_version &= Report::MARK - 1;
            if self.own.is_some_and(|own| own.caches.is_some()) {
                *max_version &= (1 << Report::HEADROOM_AT) - 1;
            }
            self.reports.insert(envelope.from, report);
        }
    }
}

impl<W> Replica<W> {
    /// Records the state machine's resources at the applied index.
    pub(crate) fn note_resources(&mut self, own: Option<Resources>) {
        let was_shared = self.resources.own_report().is_some();
        let threshold = self.eviction_threshold();
        self.resources.own = own;
        if self.eviction_threshold() != threshold {
            self.resources.threshold_moved_at = self.ticks;
            self.resources.ample_since = self.ticks;
        }

        let bytes = own.map_or(0, |own| own.snapshot_bytes);
        self.snapshot_policy.note_bound(bytes);
        self.memory.note_store(bytes);

        // The limits are proposed without waiting for a tick, so that no client's write enters the
        // log between the raise of the cluster version and the quota.
        if !was_shared {
            self.propose_limits();
        }
        self.propose_unix_offset();
    }

    pub(crate) fn note_space(&mut self, space: Space) {
        self.resources.own_space = space;
        // The leader does not wait for a tick, because the writes of one tick can use up the
        // reserve of a small disk.
        if space != Space::Enough && self.raft.role() == RoleName::Leader {
            self.resources.cluster_space = self.resources.cluster_space.max(Space::Compacting);
        }
    }

    pub(crate) fn own_space(&self) -> Space {
        self.resources.own_space
    }

    /// The space that decides whether growing commands are admitted, and the nodes that cause it.
    pub(crate) fn shortage(&self) -> (Space, Vec<NodeId>) {
        let space = self.resources.cluster_space;
        let members = self.raft.configuration().configuration.contacts();
        let causes = members.filter(|member| self.space_of(member) == space);
        (space, causes.map(|member| member.id).collect())
    }

    fn space_of(&self, member: &Member) -> Space {
        if member.id == self.raft.id() {
            return self.resources.space();
        }
        let report = self.resources.reports.get(&member.id);
        report.map_or(Space::Enough, |report| report.space)
    }

    pub(super) fn tick_resources(&mut self) {
        self.pace_writes();
        self.resources.memory_space = self.memory_space();
        self.resources.headroom = self.headroom();

        let may_rise = self.resources.headroom == Headroom::Ample
            && self.raft.role() == RoleName::Leader
            && self.headrooms().all(|headroom| headroom == Headroom::Ample);
        if !may_rise {
            self.resources.ample_since = self.ticks;
        }

        let members = &self.raft.configuration().configuration;
        self.resources.reports.retain(|id, _| members.contact(*id).is_some());
        if self.raft.role() != RoleName::Leader {
            self.resources.cluster_space = Space::Enough;
            self.resources.enough_at = self.ticks;
            return;
        }

        // A write needs room on this leader and on a quorum, so the worse of the two counts. If
        // only the leader lacks room, a successor can take the writes, and they are held instead of
        // refused.
        let quorum_has = |space| members.has_quorum(|member| self.space_of(member) <= space);
        let of_quorum = [Space::Enough, Space::Compacting, Space::NoMemory];
        let of_quorum = of_quorum.into_iter().find(|space| quorum_has(*space));
        self.resources.cluster_space = match self.successor_with_space() {
            Some(to) => {
                if self.disk_health.may_hand_over(to, &self.raft) {
                    self.raft.transfer(Some(to));
                }
                Space::Compacting
            }
            None => of_quorum.map_or(Space::Low, |space| space.max(self.resources.space())),
        };

        self.propose_limits();
    }

    /// A voter that should lead, because this node is low on space and a live quorum is not.
    fn successor_with_space(&self) -> Option<NodeId> {
        if self.own_space() != Space::Low {
            return None;
        }
        let members = &self.raft.configuration().configuration;
        let heard = self.raft.heard();
        let is_able =
            |member: &Member| self.space_of(member) == Space::Enough && heard.contains(&member.id);
        let able = members.voters().filter(|voter| is_able(voter));
        let best = self.raft.best_successor(able.map(|voter| voter.id))?;
        members.has_quorum(is_able).then_some(best)
    }

    /// The headroom of each member. A silent one neither lowers nor raises the threshold.
    fn headrooms(&self) -> impl Iterator<Item = Headroom> {
        let heard = self.raft.heard();
        let members = self.raft.configuration().configuration.contacts();
        members.map(move |member| match self.resources.reports.get(&member.id) {
            _ if member.id == self.raft.id() => self.resources.headroom,
            Some(report) if heard.contains(&member.id) => report.headroom,
            _ => Headroom::Adequate,
        })
    }

    /// The command that moves the eviction threshold, if one is due. Every member holds all keys,
    /// so a single one that is short lowers the threshold.
    fn threshold_command(&self) -> Option<&'static [u8]> {
        let caches = self.resources.caches();
        let ms_since = |tick: u64| (self.ticks - tick) * self.raft.tick_ms();
        if caches.can_shrink
            && ms_since(self.resources.threshold_moved_at) >= LOWER_AFTER_MS
            && self.headrooms().any(|headroom| headroom == Headroom::Short)
        {
            return Some(caches.lower);
        }
        let has_room = ms_since(self.resources.ample_since) >= RAISE_AFTER_MS;
        (caches.threshold.is_some() && has_room).then_some(caches.raise)
    }

    /// Lowers the logged limit at once. Raises it only when every member has reported, because a
    /// silent one may be the smallest. With the right limit, proposes a
    /// [release](Resources::release) if space is short, or else moves the eviction threshold.
    fn propose_limits(&mut self) {
        if self.resources.cluster_space == Space::Enough {
            self.resources.enough_at = self.ticks;
        }

        let resources = &self.resources;
        let Some(limit_command) = resources.limit_memory else {
            return;
        };
        let Some(own) = resources.own_report() else {
            return;
        };

        let proposed = resources.proposed;
        let is_pending =
            proposed.term == self.raft.term() && proposed.index > self.raft.applied_index();
        if is_pending || !self.knows_cluster_version() || self.awaits_lineage() {
            return;
        }

        let logged = resources.own.and_then(|own| own.smallest_memory_limit);
        let members = self.raft.configuration().configuration.contacts();
        let others = members.filter(|member| member.id != self.raft.id());
        let reports = others.map(|member| resources.reports.get(&member.id));
        let limits = reports.map(|report| report.map_or(logged, |report| report.memory()));
        let smallest = limits.chain([own.memory()]).flatten().min();

        // Writes that outrun a snapshot wait briefly, which must not cost watchers their history.
        let short_ms = (self.ticks - resources.enough_at) * self.raft.tick_ms();
        let lacks_space = match resources.cluster_space {
            Space::Enough => false,
            Space::Compacting => short_ms >= RELEASE_AFTER_MS,
            Space::NoMemory | Space::Low => true,
        };
        let release = if lacks_space { resources.own.and_then(|own| own.release) } else { None };

        let command = if smallest == logged {
            release.or_else(|| self.threshold_command()).map(Bytes::from_static)
        } else {
            limit_command(smallest)
        };
        if let Some(id) = command.and_then(|command| self.propose_internal(command)) {
            self.resources.proposed = id;
        }
    }
}

#[cfg(test)]
mod tests;
