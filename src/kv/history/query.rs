//! Answers watches from the [history](crate::kv::history).
//!
//! A response says where to resume. All replicas have the same history, so the next request may go
//! to any node without missing or repeating a change.
//!
//! A watch reads all changes since its position, which is cheapest if there are few of either. Once
//! watches have read as much as sorting the history costs, it is indexed by key for the others.

use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use crate::kv::api::command::Reply;
use crate::kv::api::numbers::Revision;
use crate::kv::api::watch::{Change, Changed, Changes, Position, Values, Watch};
use crate::kv::data::stamp::Stamp;
use crate::kv::data::value::ValueRef;
use crate::kv::etcd::{Compactions, View};
use crate::kv::history::feed::Feed;
use crate::kv::history::{Event, History, KeyIndex, Now};
use crate::kv::policy::authorize;
use crate::kv::store::{Details, Map};
use crate::machine::{self, Names};
use crate::users::{Principal, Users};

/// The size limit of a response, in bytes. The first change is included whatever its size.
const MAX_BYTES: usize = 1 << 20;

/// What a change counts for in an answer besides its key and values, in bytes.
const CHANGE_OVERHEAD: usize = 64;

/// Indexing a change takes about as long as reading this many.
const INDEX_COST: usize = 16;

/// A watch of more keys cannot resume before the history. Reading their stamps would hold up the
/// node's other watches.
const MAX_CHECKED_KEYS: usize = 1 << 20;

/// The latest changes of the store, as they are after one command. A copy is made in O(1).
#[derive(Clone, Debug)]
pub struct Events {
    /// The revision of the last command.
    pub(in crate::kv) last: Revision,
    /// Revision minus log index: the node passes in log indexes.
    offset: u64,
    /// An import changed the offset at this log index, so earlier indexes have no known revision.
    offset_since: u64,
    /// For authorization.
    pub(in crate::kv) users: Users,
    /// `None` at cluster version 1.
    pub(in crate::kv) history: Option<History>,
    lookup: Arc<Lookup>,
    /// Only in a [complete](crate::machine::StateMachine::complete_events) copy: the keys, and the
    /// revision of the last fork.
    pub(in crate::kv) keys: Option<(Map, Revision)>,
    feed: Feed,
    /// `None` below cluster version 6.
    pub(in crate::kv) etcd: Option<View>,
    pub(in crate::kv) compactions: Option<Compactions>,
    /// The copy from just before a recent compaction erased anything. It lets a node that applies
    /// writes and their compaction together serve the watches that were not behind.
    pub(crate) before_compaction: Option<Arc<Events>>,
}

#[derive(Debug, Default)]
struct Lookup {
    /// How many changes watches have read without the index.
    read: AtomicUsize,
    index: OnceLock<KeyIndex>,
}

impl Events {
    pub(in crate::kv) fn new(
        last: Revision,
        offset: u64,
        offset_since: u64,
        details: Option<&Details>,
        users: &Users,
        feed: &Feed,
    ) -> Self {
        Self {
            last,
            offset,
            offset_since,
            users: users.clone(),
            history: details.map(|details| details.history.clone()),
            lookup: Arc::default(),
            keys: None,
            feed: feed.clone(),
            etcd: None,
            compactions: None,
            before_compaction: None,
        }
    }

    /// An empty response that advances the position.
    fn nothing_for(&self, watch: &Watch) -> Changes {
        Changes { changes: Vec::new(), next: watch.from.max(Position::before(self.last + 1)) }
    }

    /// Answers a watch; `None` if no change matches. None matched up to the log index `looked`.
    fn answer_watch(&self, watch: &Watch, looked: Option<Revision>) -> Option<Reply> {
        let Some(history) = &self.history else {
            return Some(Reply::NotYet);
        };
        history.note_watcher();

        let reply = self.answer_from(history, watch, looked)?;
        // Without its previous value, a change would look like the creation of its key.
        let lacks_previous = watch.values == Values::NewAndPrevious
            && matches!(&reply, Reply::Changes(page) if page.changes[0].revision <= history.erased);
        let first_whole = history.forgotten().max(history.erased) + 1;
        Some(if lacks_previous { Reply::Forgotten(first_whole) } else { reply })
    }

    fn answer_from(
        &self,
        history: &History,
        watch: &Watch,
        looked: Option<Revision>,
    ) -> Option<Reply> {
        let mut from = self.position(watch, looked);
        if let Some(after) = history.gap(watch, from.revision) {
            if from.revision > history.compacted.forgotten() {
                let first = history.compacted.first_change(watch, from);
                if first.is_none_or(|first| first > after) {
                    from = Position::before(after + 1);
                } else {
                    return compacted_page(history, watch, from);
                }
            } else if self.last_dropped(watch).is_some_and(|dropped| dropped < from.revision) {
                from = Position::before(history.forgotten() + 1);
            } else {
                return Some(Reply::Forgotten(history.forgotten() + 1));
            }
        }

        self.with_changes(history, watch, from, |found| self.page(watch, found))
    }

    /// Where a watch continues if nothing matched up to the log index `looked`.
    fn position(&self, watch: &Watch, looked: Option<Revision>) -> Position {
        let looked = looked.filter(|looked| *looked >= self.offset_since);
        let looked = looked.map(|looked| Position::before(looked + self.offset + 1));
        looked.map_or(watch.from, |next| watch.from.max(next))
    }

    /// Calls `consume` with the changes of a watch's keys from `from` on.
    fn with_changes<'a, T>(
        &self,
        history: &'a History,
        watch: &Watch,
        from: Position,
        consume: impl FnOnce(&mut dyn Iterator<Item = (Position, Event<'a>)>) -> T,
    ) -> T {
        let is_worth_index = self.lookup.read.load(Ordering::Relaxed) > INDEX_COST * history.len();
        if is_worth_index && from.revision > history.forgotten() {
            let index = self.lookup.index.get_or_init(|| KeyIndex::new(history));
            // In a range with many changes, reading soon fills the response.
            if let Some(mut found) = index.find(history, watch, from, history.len() / INDEX_COST) {
                return consume(&mut found);
            }
        }

        let mut place = from;
        let mut read = 0;
        let events = history.for_watchers(from.revision, from.skip as usize);
        let result = consume(&mut events.filter_map(|event| {
            let position = place.max(Position::before(event.revision));
            place = Position { skip: position.skip + 1, ..position };
            read += 1;
            watch.contains(event.key).then_some((position, event))
        }));
        self.lookup.read.fetch_add(read, Ordering::Relaxed);
        result
    }

    /// None of the changes that the history has dropped concerns a watch's keys after this
    /// revision. `None` if that is unknown, as always unless this copy is complete.
    ///
    /// A key's last dropped change is a deletion, or it made the value that the key had when the
    /// history begins. The key still has that value, or its next change has it as the previous one.
    pub(in crate::kv) fn last_dropped(&self, watch: &Watch) -> Option<Revision> {
        let (history, (keys, fork)) = self.history.as_ref().zip(self.keys.as_ref())?;
        let (start, end) = (&watch.start[..], watch.end.as_deref());
        let deleted = history.retention.as_ref()?.deletions.latest(start, end);
        let count = end.map_or(keys.len(), |end| keys.rank(end)).saturating_sub(keys.rank(start));
        if count > MAX_CHECKED_KEYS {
            return None;
        }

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
            found.filter_map(|(_, event)| dropped(event.previous?)).max()
        });
        Some(deleted).max(unchanged).max(changed)
    }

    /// The feed, and the revision up to which it goes.
    pub(crate) fn into_feed(self) -> (Feed, Revision) {
        (self.feed, self.last)
    }

    /// The response with as many of these changes as fit; `None` if there are none.
    fn page<'a>(
        &self,
        watch: &Watch,
        found: impl Iterator<Item = (Position, Event<'a>)>,
    ) -> Option<Reply> {
        let mut next = self.nothing_for(watch).next;
        let mut room = room(watch);
        let mut changes = Vec::new();
        for (position, event) in found {
            let weight = event.weight_in(watch);
            if weight > room && !changes.is_empty() {
                next = position;
                break;
            }
            room = room.saturating_sub(weight);
            changes.push(event.change(watch.values));
        }

        (!changes.is_empty()).then_some(Reply::Changes(Changes { changes, next }))
    }
}

/// How many bytes of changes a response may have.
fn room(watch: &Watch) -> usize {
    match watch.limit_bytes as usize {
        0 => MAX_BYTES,
        requested => requested.min(MAX_BYTES),
    }
}

/// The response from the compacted changes; `None` if none of them matches.
fn compacted_page(history: &History, watch: &Watch, from: Position) -> Option<Reply> {
    let mut next = Position::before(history.forgotten() + 1);
    let mut changes = Vec::new();
    let mut room = room(watch);
    for found in history.compacted.find(watch, from) {
        let Some((position, change)) = found else {
            return Some(Reply::Forgotten(next.revision));
        };
        let value = match &change.now {
            Changed::Put { value, .. } => value.len(),
            Changed::Deleted | Changed::Expired => 0,
        };
        let weight = CHANGE_OVERHEAD + change.key.len() + value;
        if weight > room && !changes.is_empty() {
            next = position;
            break;
        }
        room = room.saturating_sub(weight);
        changes.push(change);
    }

    (!changes.is_empty()).then_some(Reply::Changes(Changes { changes, next }))
}

impl machine::Events<Reply> for Events {
    type Question = (Principal, Watch);

    fn read(question: &Bytes) -> Result<(Principal, Watch), String> {
        let (principal, question) = Principal::read(question)?;
        let watch = Watch::decode(question);
        let watch = watch.map_err(|error| format!("invalid watch request: {error}"))?;
        Ok((principal, watch))
    }

    fn names((_, watch): &(Principal, Watch)) -> Names {
        let (start, end) = (watch.start.clone(), watch.end.clone());
        if watch.is_one_key() { Names::One(start) } else { Names::Range { start, end } }
    }

    fn since(&self, index: Revision, tell: &mut dyn FnMut(&[u8])) -> bool {
        let Some(history) = &self.history else {
            return false;
        };
        history.note_watcher();
        if index < self.offset_since {
            return false;
        }
        let revision = index + self.offset;
        let events = history.since(revision + 1, 0);
        events.for_each(|event| tell(event.key));
        history.compacted.keys_since(revision + 1).for_each(tell);
        history.compacted.forgotten() <= revision
    }

    /// Authorizes each time: the permission may have been revoked while the request waited.
    fn answer(
        &self,
        (principal, watch): &(Principal, Watch),
        looked: Option<Revision>,
    ) -> Option<Reply> {
        match authorize::watch(&self.users, *principal, watch) {
            Ok(()) => self.answer_watch(watch, looked),
            Err(why) => Some(Reply::Denied(why)),
        }
    }

    fn needs_complete(&self, (_, watch): &(Principal, Watch), looked: Option<Revision>) -> bool {
        let from = self.position(watch, looked).revision;
        self.history.as_ref().is_some_and(|history| {
            history.retention.is_some()
                && from <= history.compacted.forgotten()
                && history.gap(watch, from).is_some()
        })
    }

    fn nothing(&self, (_, watch): &(Principal, Watch)) -> Reply {
        Reply::Changes(self.nothing_for(watch))
    }

    fn is_outdated(&self, (_, watch): &(Principal, Watch)) -> bool {
        let forgotten = self.history.as_ref().map(History::forgotten);
        forgotten.is_some_and(|forgotten| watch.from.revision <= forgotten)
    }
}

impl<'a> Event<'a> {
    fn weight_in(&self, watch: &Watch) -> usize {
        let now = if watch.values == Values::None { 0 } else { self.new_len() };
        let previous = self.previous_for(watch.values).map_or(0, ValueRef::len);
        CHANGE_OVERHEAD + self.key.len() + now + previous
    }

    fn previous_for(&self, values: Values) -> Option<ValueRef<'a>> {
        let is_requested = values == Values::NewAndPrevious;
        self.previous.filter(|_| is_requested)
    }

    fn change(&self, values: Values) -> Change {
        Change {
            revision: self.revision,
            key: Bytes::copy_from_slice(self.key),
            now: match self.now {
                Now::Value(value) => Changed::Put {
                    value: match values {
                        Values::None => Bytes::new(),
                        Values::New | Values::NewAndPrevious => value.to_bytes(),
                    },
                    // Each change gives the value a stamp.
                    version: value.stamp().map_or(1, |stamp| stamp.version),
                },
                Now::Deleted => Changed::Deleted,
                Now::Expired => Changed::Expired,
            },
            previous: self.previous_for(values).map(ValueRef::to_bytes),
        }
    }
}

#[cfg(test)]
mod tests;
