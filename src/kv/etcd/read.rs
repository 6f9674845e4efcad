//! Ranges and comparisons, at the current revision or an earlier one.

use std::cell::Cell;
use std::cmp::Ordering;
use std::collections::BTreeMap;

use bytes::Bytes;

use super::request::{Compare, Field, Keys, MAX_OPS, Op, Range, Test};
use super::response::{KeyValue, Outcome, Refusal};
use super::{View, lease_ids};
use crate::kv::api::numbers::Revision;
use crate::kv::data::key::MapKey;
use crate::kv::data::stamp::Stamp;
use crate::kv::data::value::{Value, ValueRef};
use crate::kv::history::History;
use crate::kv::policy::budget;
use crate::kv::store::Store;
use crate::resp::shown;

/// The work of visiting a key or a change.
const VISIT: usize = 60;
/// How many versions of a key are followed back. For a key with more, the first change after a
/// revision is usually found sooner by reading forward.
const MAX_VERSIONS: usize = 256;
/// The memory of a key in a result, besides its name and value.
const ITEM: usize = 128;
/// The fewest bytes of a key in an encoded reply, besides its name and value.
const ENCODED_ITEM: usize = 6;

type Entry<'a> = (MapKey, ValueRef<'a>);

/// What the keys that have changed since a revision held at that revision.
type Undone<'a> = BTreeMap<&'a [u8], Option<ValueRef<'a>>>;

/// For each key, the revisions of its changes in order, each with the value before it.
pub(super) type Past<'a> = BTreeMap<&'a [u8], Vec<(Revision, Option<ValueRef<'a>>)>>;

#[derive(Clone, Copy)]
pub(super) struct Reader<'a> {
    /// See [`past_of`](Self::past_of).
    pub past: Option<&'a Past<'a>>,
    /// Whether the read is part of a write, which must cost the same on every replica.
    pub is_logged: bool,
    /// Whether a read of one key fails if its value would look empty. A write must not fail so.
    pub checks_type: bool,
    pub store: &'a Store,
    pub view: View,
    /// The last revision that is complete in the store.
    pub last: Revision,
    /// See [`Executor::reply_room`](super::Executor::reply_room).
    pub reply_room: &'a Cell<usize>,
    /// A range ends, as at its limit, once its keys and values have this many bytes.
    pub page_bytes: usize,
}

impl<'a> Reader<'a> {
    /// The rank of the first key of the range, and the number of its keys.
    fn ranks(self, keys: &Keys) -> (usize, usize) {
        let map = self.store.map();
        budget::search(map.len(), keys.key.len() + keys.end.len());
        let start = map.rank(&keys.key[..]);
        let end = keys.upper_bound().map_or(map.len(), |end| map.rank(end));
        (start, end.saturating_sub(start))
    }

    /// The number of keys in the range, and these keys in order. They end early if the budget is
    /// exceeded.
    pub fn current(
        self,
        keys: &Keys,
    ) -> (usize, impl Iterator<Item = (MapKey, &'a Value)> + use<'a>) {
        let one = keys.is_one().then(|| self.store.value(&keys.key)).flatten();
        let ranks = (!keys.is_one()).then(|| self.ranks(keys));
        let count = ranks.map_or(usize::from(one.is_some()), |(_, count)| count);
        let map = self.store.map();
        let many = ranks.into_iter().flat_map(|(start, count)| map.iter_from(start).take(count));
        let all = one.map(|value| (MapKey::new(&keys.key), value)).into_iter().chain(many);
        (count, all.take_while(|_| visit(0)))
    }

    /// Finds the changes of all single keys whose past an operation reads, in one pass over the
    /// history. `None` for up to [`MAX_OPS`] keys, which keep the charges of released cluster
    /// versions: those search the history for each key. Ends early if the budget is exceeded.
    pub fn past_of(self, op: &Op) -> Option<Past<'a>> {
        let readable = self.view.first_readable().max(1)..=self.last;
        let mut oldest = self.last;
        let mut wanted: Vec<Bytes> = Vec::new();
        op.any(&mut |op| {
            if let Op::Range(range) = op
                && range.keys.is_one()
                && readable.contains(&range.revision)
            {
                oldest = oldest.min(range.revision);
                wanted.push(range.keys.key.clone());
            }
            false
        });

        let details = self.store.details().filter(|_| wanted.len() > MAX_OPS)?;
        wanted.sort_unstable();
        let mut past = Past::new();
        let later = details.history.since(oldest + 1, 0);
        for event in later.take_while(|event| visit(event.key.len())) {
            budget::search(wanted.len(), event.key.len());
            if wanted.binary_search_by(|key| key[..].cmp(event.key)).is_ok() {
                budget::allocate(2 * ITEM);
                past.entry(event.key).or_default().push((event.revision, event.previous));
            }
        }
        Some(past)
    }

    /// The history that a read at `revision` needs; `None` for a read of the present.
    fn history_for(self, revision: Revision) -> Result<Option<&'a History>, Refusal> {
        if revision > self.last {
            return Err(Refusal::FutureRevision);
        }
        let Some(details) = self.store.details().filter(|_| revision != 0) else {
            return Ok(None);
        };
        if revision < self.view.first_readable() {
            return Err(Refusal::Compacted);
        }
        Ok(Some(&details.history))
    }

    fn undone(self, history: &'a History, keys: &Keys, revision: Revision) -> Undone<'a> {
        let mut undone = Undone::new();
        if let Some(past) = self.past.filter(|_| keys.is_one()) {
            if let Some((key, changes)) = past.get_key_value(&keys.key[..]) {
                let next = changes.get(changes.partition_point(|change| change.0 <= revision));
                undone.extend(next.map(|(_, previous)| (*key, *previous)));
            }
            return undone;
        }

        if keys.is_one()
            && history.retention.is_some()
            && let Some((key, value)) = self.earlier_version(history, &keys.key, revision)
        {
            undone.extend(key.map(|key| (key, Some(value))));
            return undone;
        }

        let later = history.since(revision + 1, 0);
        for event in later.take_while(|event| visit(event.key.len())) {
            if keys.contains(event.key) {
                budget::search(undone.len(), event.key.len());
                undone.entry(event.key).or_insert_with(|| {
                    budget::allocate(ITEM);
                    event.previous
                });
                if keys.is_one() {
                    break;
                }
            }
        }
        undone
    }

    /// Finds a key's value at a revision by following its stamps back, which passes over the
    /// changes of other keys. Also returns the key if that is not its current value. `None` if the
    /// key was missing since, or has changed often.
    fn earlier_version(
        self,
        history: &'a History,
        key: &[u8],
        revision: Revision,
    ) -> Option<(Option<&'a [u8]>, ValueRef<'a>)> {
        let (mut name, mut value) = (None, self.store.value(key)?.by_ref());
        for _ in 0..MAX_VERSIONS {
            let modified = self.view.stamp(value).modified;
            if modified <= revision {
                return Some((name, value));
            }

            budget::search(history.len(), 0);
            let mut events = history.since(modified, 0);
            let event = events.find(|event| !visit(event.key.len()) || event.key == key)?;
            if event.key != key {
                return None;
            }
            (name, value) = (Some(event.key), event.previous?);
        }
        None
    }

    pub fn range(self, range: &Range) -> Result<Outcome, Refusal> {
        let keys = &range.keys;
        let history = self.history_for(range.revision)?;
        // The work of the history's indexes differs between replicas, so a write must not use them.
        if let Some(history) = history.filter(|_| !self.is_logged && !keys.is_one()) {
            let past = history.past(&keys.key, keys.upper_bound(), range.revision)?;
            let (count, current) = self.current(keys);
            let count = count.saturating_add_signed(-past.created);
            return self.outcome(range, count, overlaid(current, past));
        }

        let undone =
            history.map_or_else(Undone::new, |history| self.undone(history, keys, range.revision));
        let (mut count, current) = self.current(keys);
        for (key, previous) in &undone {
            budget::check()?;
            count += usize::from(previous.is_some());
            count -= usize::from(self.store.value(key).is_some());
        }
        self.outcome(range, count, overlaid(current, undone.into_iter()))
    }

    /// Filters, sorts and limits the `count` entries of a range.
    fn outcome(
        self,
        range: &Range,
        count: usize,
        entries: impl Iterator<Item = Entry<'a>>,
    ) -> Result<Outcome, Refusal> {
        let entries = entries.filter(|(_, value)| self.passes(range, *value));
        let (found, more) = if range.count_only {
            (Vec::new(), false)
        } else if range.sort == Field::Key && !range.is_descending {
            self.first(range, entries)?
        } else {
            self.first(range, self.sorted(range, entries)?)?
        };

        budget::check()?;
        let count = count as u64;
        Ok(Outcome::Range { found, more, count })
    }

    /// The stamp by which a key is filtered or sorted, if no order is known before a fork.
    ///
    /// The fork gives all older keys the same `modified`. Some locks order their waiters by that,
    /// and each waiter would find nobody ahead of it. Such keys have kept `created`, so use that.
    fn stamp_after(fork: Revision, value: ValueRef) -> Stamp {
        let mut stamp = Stamp::visible(value.stamp(), fork);
        if stamp.modified == fork {
            stamp.modified = stamp.created;
        }
        stamp
    }

    fn order_of(self, value: ValueRef) -> Stamp {
        Self::stamp_after(self.view.ordered_since, value)
    }

    fn passes(self, range: &Range, value: ValueRef) -> bool {
        if (range.modified, range.created) == Default::default() {
            return true;
        }
        let is_within = |revision, (min, max)| min <= revision && (max == 0 || revision <= max);
        let stamp = Self::stamp_after(self.view.fork, value);
        is_within(stamp.modified, range.modified) && is_within(stamp.created, range.created)
    }

    /// Keys that compare equal stay in ascending order.
    fn sorted<'k>(
        self,
        range: &Range,
        entries: impl Iterator<Item = Entry<'k>>,
    ) -> Result<impl Iterator<Item = Entry<'k>>, Refusal> {
        let mut keyed = Vec::new();
        let mut bytes = 0;
        for (place, (key, value)) in (0..).zip(entries) {
            budget::allocate(2 * ITEM);
            let order = match range.sort {
                Field::Key => (place, Bytes::new()),
                Field::Version => (self.order_of(value).version, Bytes::new()),
                Field::Created => (self.order_of(value).created, Bytes::new()),
                Field::Modified => (self.order_of(value).modified, Bytes::new()),
                Field::Value => (0, value.for_other_protocols().to_bytes()),
            };
            bytes += order.1.len();
            keyed.push((order, place, (key, value)));
        }

        budget::sort(keyed.len(), bytes)?;
        // A stable sort would take memory that the budget does not count.
        keyed.sort_unstable_by(|(a, place, _), (b, other, _)| {
            if range.is_descending {
                b.cmp(a).then(place.cmp(other))
            } else {
                a.cmp(b).then(place.cmp(other))
            }
        });
        Ok(keyed.into_iter().map(|(_, _, entry)| entry))
    }

    /// The entries up to the limit, and whether there are more.
    fn first<'k>(
        self,
        range: &Range,
        entries: impl Iterator<Item = Entry<'k>>,
    ) -> Result<(Vec<KeyValue>, bool), Refusal> {
        let mut found = Vec::new();
        let mut bytes = 0;
        for (key, value) in entries {
            if range.limit != 0 && found.len() as u64 == range.limit || bytes >= self.page_bytes {
                return Ok((found, true));
            }
            if self.checks_type && range.keys.is_one() && !range.keys_only && value.is_redis_only()
            {
                return Err(Refusal::WrongType(Bytes::copy_from_slice(shown(&key))));
            }
            let result = self.result(&key, value, range.keys_only)?;
            bytes += ITEM + result.key.len() + result.value.len();
            found.push(result);
        }
        Ok((found, false))
    }

    /// A key for a result, within the budget and the room in the reply.
    pub fn result(self, key: &[u8], value: ValueRef, key_only: bool) -> Result<KeyValue, Refusal> {
        let len = value.for_other_protocols().len();
        let bytes = ENCODED_ITEM + key.len() + if key_only { 0 } else { len };
        let room = self.reply_room.get().checked_sub(bytes);
        self.reply_room.set(room.ok_or_else(Refusal::reply_too_large)?);
        budget::allocate(ITEM + key.len());

        if key_only {
            return Ok(budget::check().map(|()| self.view.key_only(key, value))?);
        }
        // A value that cannot fit is not copied first.
        if !budget::has_memory(len) {
            budget::allocate(len);
        }
        Ok(budget::check().map(|()| self.view.key_value(key, value))?)
    }

    pub fn all_hold(self, compares: &[Compare]) -> Result<bool, Refusal> {
        let holds = compares.iter().all(|compare| {
            let (count, mut entries) = self.current(&compare.keys);
            match count {
                0 => self.holds(compare, None),
                _ => entries.all(|(_, value)| self.holds(compare, Some(value))),
            }
        });
        Ok(budget::check().map(|()| holds)?)
    }

    fn holds(self, compare: &Compare, value: Option<&Value>) -> bool {
        let stamp = value.map(|value| self.view.stamp(value.by_ref()));
        let number = |of: &dyn Fn(Stamp) -> u64| stamp.map_or(0, of).cast_signed();
        let order = match &compare.test {
            Test::Version(wanted) => number(&|stamp| stamp.version).cmp(wanted),
            // A lock from before a fork must not guard a write, though its key keeps `created`.
            Test::Created(wanted) => number(&|stamp| stamp.created.max(self.view.fork)).cmp(wanted),
            Test::Modified(wanted) => number(&|stamp| stamp.modified).cmp(wanted),
            Test::Lease(wanted) => {
                stamp.map_or(0, |stamp| lease_ids::of_key(stamp.until)).cmp(wanted)
            }
            Test::Value(wanted) => match value {
                None => return false,
                Some(value) if value.is_redis_only() => 0.cmp(&wanted.len()),
                Some(value) => {
                    budget::work(wanted.len() / 8);
                    value.compare(wanted)
                }
            },
        };
        compare.is.holds(&order, &Ordering::Equal)
    }
}

/// Charges the visit of a key of which `compared` bytes may be read. Returns whether to go on.
fn visit(compared: usize) -> bool {
    budget::work(VISIT + compared / 8);
    budget::check().is_ok()
}

/// The current entries, with the undone ones in their place.
fn overlaid<'k>(
    current: impl Iterator<Item = (MapKey, &'k Value)>,
    undone: impl Iterator<Item = (&'k [u8], Option<ValueRef<'k>>)>,
) -> impl Iterator<Item = Entry<'k>> {
    let mut current = current.map(|(key, value)| (key, value.by_ref())).peekable();
    let mut undone = undone.peekable();
    std::iter::from_fn(move || {
        loop {
            let next = current.peek().map(|(key, _)| &key[..]);
            let is_first = |(key, _): &(&[u8], _)| next.is_none_or(|next| *key <= next);
            let Some((key, previous)) = undone.next_if(is_first) else {
                return current.next();
            };
            current.next_if(|(next, _)| **next == *key);
            if let Some(previous) = previous {
                return Some((MapKey::new(key), previous));
            }
        }
    })
}
