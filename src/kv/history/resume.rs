//! Decides whether a watch can continue at its position, for all protocols.
//!
//! - In the history, it always can.
//! - In the [tail](super::tail), it can if enough is left of each of its own changes.
//! - Before the tail, it can if its keys have not changed until the history begins. Their stamps
//!   and the [deletions](super::deletions) prove that.

use std::ops::Range;

use super::query::Events;
use super::{Event, History};
use crate::kv::api::watch::{Position, Values, Watch};
use crate::kv::data::stamp::{Revision, Stamp};
use crate::kv::data::value::ValueRef;

/// A watch of more keys cannot resume before the history. Reading their stamps would hold up the
/// node's other watches.
const MAX_CHECKED_KEYS: usize = 1 << 20;

#[derive(Clone, Copy, Debug)]
pub(crate) enum Resume {
    /// The node has all changes of the watch.
    Continue,
    /// The watch must end with an error.
    Lost,
    /// Only a complete copy can tell, by [`Events::quiet_positions`].
    Unverified,
}

/// How much is left of a change, or how much a watch needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::kv) enum Detail {
    Key,
    /// Also the new value with its version, or the kind of removal.
    NewState,
    /// Also the previous value, if there was one.
    BothStates,
    /// Also the [write](super::Meta::begins_write) that it belongs to, by which etcd merges events.
    Whole,
}

impl Detail {
    /// What is left of a change that is no longer whole.
    pub(super) fn left(has_new_state: bool, had_previous: bool) -> Self {
        match (has_new_state, had_previous) {
            (false, _) => Self::Key,
            (true, true) => Self::NewState,
            (true, false) => Self::BothStates,
        }
    }
}

impl From<Values> for Detail {
    fn from(values: Values) -> Self {
        match values {
            Values::None | Values::New => Self::NewState,
            Values::NewAndPrevious => Self::BothStates,
        }
    }
}

impl History {
    /// Whether a watch can continue at `from`. Before the history, that differs between nodes.
    pub fn resume(&self, watch: &Watch, from: Position, need: Detail) -> Resume {
        if from.revision > self.forgotten {
            return Resume::Continue;
        }
        if self.needs_verification(from.revision) {
            return Resume::Unverified;
        }
        let lacks = |it: Event| watch.contains(it.key) && self.tail.would_keep(&it) < need;
        let is_lost = from.revision <= self.tail.forgotten(self.forgotten)
            || self.tail.lacks(watch, from, need)
            || self.just_dropped(from).any(lacks);
        if is_lost {
            Resume::Lost
        } else {
            Resume::Continue
        }
    }

    /// Whether a watch at this revision is [unverified](Resume::Unverified). Below cluster version
    /// 7 there is no record of deletions to verify it with.
    pub(super) fn needs_verification(&self, revision: Revision) -> bool {
        self.retention.is_some() && revision <= self.tail.forgotten(self.forgotten)
    }

    /// The keys of the dropped changes from `revision` on; `None` if they are not all known.
    pub fn dropped_keys(&self, revision: Revision) -> Option<impl Iterator<Item = &[u8]>> {
        let latest = self.just_dropped(Position::before(revision));
        let keys = self
            .tail
            .keys_since(revision)
            .chain(latest.map(|event| event.key));
        (revision > self.tail.forgotten(self.forgotten)).then_some(keys)
    }

    /// The dropped changes from `from` on whose block has not moved to the tail yet.
    fn just_dropped(&self, from: Position) -> impl Iterator<Item = Event<'_>> {
        let events = self.in_blocks(from).map(|(_, event)| event);
        events.take_while(|event| event.revision <= self.forgotten)
    }
}

impl Events {
    /// The positions before the history from which a watch has missed nothing. Such a watch can
    /// continue at the end of that range.
    pub(in crate::kv) fn quiet_positions(&self, watch: &Watch) -> Range<Revision> {
        let end = self.history.as_ref().map_or(0, |it| it.forgotten() + 1);
        self.last_dropped(watch).map_or(end, |it| it + 1)..end
    }

    /// None of the changes that the history has dropped concerns a watch's keys after this
    /// revision. `None` if that is unknown, as always unless this copy is complete.
    ///
    /// A key's last dropped change is a deletion, or it made the value that the key had when the
    /// history begins. The key still has that value, or its next change has it as the previous one.
    fn last_dropped(&self, watch: &Watch) -> Option<Revision> {
        let (history, (keys, fork)) = self.history.as_ref().zip(self.keys.as_ref())?;
        let (start, end) = (&watch.start[..], watch.end.as_deref());
        let deleted = history.retention.as_ref()?.deletions.latest(start, end);
        let count = (end.map_or(keys.len(), |end| keys.rank(end))).saturating_sub(keys.rank(start));
        (count <= MAX_CHECKED_KEYS).then_some(())?;
        let dropped = |value: ValueRef| {
            let modified = Stamp::visible(value.stamp(), *fork).modified;
            (modified <= history.forgotten()).then_some(modified)
        };
        let values = keys.range(start, end).map(|(_, value)| value.by_ref());
        let unchanged = values.filter_map(dropped).max();
        if unchanged.is_some() && watch.is_one_key() {
            return unchanged;
        }
        let from = Position::before(history.forgotten() + 1);
        let changed = self.with_changes(history, watch, from, |found| {
            found.filter_map(|(_, it)| dropped(it.previous?)).max()
        });
        Some(deleted).max(unchanged).max(changed)
    }
}
