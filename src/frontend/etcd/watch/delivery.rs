//! Sends events: one page per turn to the current watches, and one to those that are behind.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Excluded, Unbounded};
use std::ops::RangeInclusive;
use std::sync::Arc;

use super::Id;
use super::engine::{Engine, Watch};
use super::page::Page;
use crate::kv::{Events, Revision};
use crate::net::Replies;
use crate::util::watch_index::WatchIndex;

/// The most watches that catch up together, in one pass over the history.
const COHORT: usize = 4096;
/// The most ranges that are verified with one copy. Each reads the stamps of its keys.
const RANGES: usize = 64;

/// The result of sending a page.
struct Sent {
    /// The revision after the page.
    next: Revision,
    /// The watches that have not received their events.
    skipped: BTreeSet<Id>,
    /// The waits that have an event.
    fired: Vec<Id>,
    /// The watches whose events are too large to send.
    overrun: Vec<Id>,
}

impl Engine {
    /// Advances the current watches. Returns whether there was anything to do.
    pub(super) fn deliver(&mut self) -> bool {
        let is_unfinished = |events: &Arc<Events>| self.next <= events.revision();
        let events = self.events.clone().filter(is_unfinished);
        let Some(events) = events.or_else(|| self.take_copy()) else {
            return false;
        };

        let (from, last) = (self.next, events.revision());
        if self.current.is_empty() || from > last {
            self.next = from.max(last + 1);
            return true;
        }

        let sent = self.send_page(&events, from..=last, &self.current, None);
        self.end_watches(&sent);
        self.next = sent.next;
        sent.skipped.into_iter().for_each(|id| self.move_to(id, from));
        true
    }

    /// Must precede the advance, so that no header passes the events that were not sent.
    fn end_watches(&mut self, sent: &Sent) {
        sent.fired.iter().for_each(|id| self.fire(*id));
        for id in &sent.overrun {
            // Clients take this for a compaction, and list their keys again.
            self.cancel(*id, sent.next, "");
        }
    }

    /// Moves on to a later copy, if there is one.
    fn take_copy(&mut self) -> Option<Arc<Events>> {
        // etcd notifies within each write, so its clients expect no compaction to overtake a watch
        // that keeps up. Such watches are therefore served from the copy before the compaction.
        // `confirmed` stays unchanged meanwhile, or a new watch could read erased values.
        let is_needed =
            |earlier: &Arc<Events>| !self.current.is_empty() && self.next <= earlier.revision();
        let events = self.source.before_compaction().filter(is_needed).or_else(|| {
            let (events, confirmed) = self.source.take()?;
            self.confirmed = confirmed;
            Some(events.into())
        })?;
        match self.events.replace(events.clone()) {
            None => self.next = events.revision() + 1,
            Some(old) if old.users() != events.users() => self.authorize_all(events.users()),
            Some(_) => {}
        }

        if !self.current.is_empty() && self.next <= events.revision() {
            self.cancel_overtaken(&events);
        }
        Some(events)
    }

    /// Finds the current watches whose changes the history has dropped since the last copy.
    fn cancel_overtaken(&mut self, events: &Events) {
        let mut suspects = Vec::new();
        if let Some(keys) = events.dropped_keys(self.next) {
            let mut groups = BTreeMap::new();
            for key in keys {
                self.current.find(key, |group| {
                    groups.insert(group.first(), group);
                });
            }
            suspects.extend(groups.into_values().flatten());
        } else {
            let current = self.watches.iter().filter(|(_, watch)| watch.is_current);
            suspects.extend(current.map(|(id, _)| *id));
        }

        for id in suspects {
            self.can_continue(id, self.next, events);
        }
    }

    /// Returns whether a watch can continue at `from`. Otherwise cancels it if it has lost an
    /// event, or marks it as unverified.
    fn can_continue(&mut self, id: Id, from: Revision, events: &Events) -> bool {
        let watch = &self.watches[&id];
        match events.lacks(&watch.keys, watch.next.max(from)) {
            Some(false) => return true,
            Some(true) => self.cancel(id, events.first_watchable().unwrap_or(1), ""),
            None => {
                self.unverified.insert(id);
                self.move_to(id, from);
            }
        }
        false
    }

    /// Cancels unverified watches or lets them continue, as a complete copy decides.
    pub(super) fn verify(&mut self, complete: &Events) {
        let mut resumptions = BTreeMap::new();
        let mut ranges = 0;
        for _ in 0..COHORT {
            let Some(id) = (ranges < RANGES).then(|| self.unverified.pop_first()).flatten() else {
                return;
            };

            let Watch { keys, next, .. } = &self.watches[&id];
            let resumption = resumptions.entry((keys.key.clone(), keys.end.clone()));
            let resumption = resumption.or_insert_with(|| {
                ranges += usize::from(!keys.is_one());
                complete.resumption(keys)
            });
            if *next < resumption.start {
                self.cancel(id, complete.first_watchable().unwrap_or(1), "");
            } else {
                self.move_to(id, resumption.end);
            }
        }
    }

    /// Advances some of the watches that are behind. Returns whether there were any with room.
    ///
    /// Streams take turns to go first, and so do the watches of a stream. The page begins at the
    /// first watch's position, so that watch always advances. Others join unless they are further
    /// behind.
    pub(super) fn catch_up(&mut self) -> bool {
        let Some(events) = self.events.clone() else {
            return false;
        };
        let mut cohort = self.choose_cohort();
        let Some(&first) = cohort.first() else {
            return false;
        };

        let Self { watches, .. } = &*self;
        let stream = watches[&first].stream;
        let from = watches[&first].next;
        self.last_served = stream;
        if let Some(stream) = self.streams.get_mut(&stream) {
            stream.last_served = first;
        }

        cohort.retain(|id| self.watches[id].next >= from && self.can_continue(*id, 0, &events));
        let mut index = WatchIndex::default();
        for id in &cohort {
            index.insert(self.watches[id].keys.names(), *id);
        }

        let sent = self.send_page(&events, from..=self.next - 1, &index, Some(first));
        self.end_watches(&sent);
        for id in cohort.into_iter().filter(|id| !sent.skipped.contains(id)) {
            self.move_to(id, sent.next);
        }
        true
    }

    /// Watches that are behind and whose streams have room, in the order of their turns.
    fn choose_cohort(&mut self) -> Vec<Id> {
        let mut cohort = Vec::new();
        for id in in_turn(&self.lagging, self.last_served) {
            let stream = &self.streams[&id];
            let room = COHORT - cohort.len();
            if room == 0 {
                break;
            } else if stream.is_full() {
                self.is_blocked = true;
            } else {
                let behind = in_turn(&stream.behind, stream.last_served);
                cohort.extend(behind.filter(|id| !self.unverified.contains(id)).take(room));
            }
        }
        cohort
    }

    /// Sends the first page of `revisions` to the watches of the index, `first` before the others.
    fn send_page(
        &self,
        events: &Events,
        revisions: RangeInclusive<Revision>,
        index: &WatchIndex<Id>,
        first: Option<Id>,
    ) -> Sent {
        let start = *revisions.start();
        let (page, matches) = Page::read(events, revisions, index, first);
        let mut skipped = BTreeSet::new();
        let mut fired = Vec::new();
        let mut overrun = Vec::new();

        // Flushed when it is dropped, so the watches of a connection share one system call.
        let mut replies = Replies::new();
        for found in matches {
            let Some(places) = found.places else {
                skipped.extend(found.group);
                continue;
            };

            // The responses for each format, with the revision at which their events begin.
            let mut shared = BTreeMap::new();
            let first = first.filter(|id| found.group.contains(id));
            let others = found.group.iter().copied().filter(|id| Some(*id) != first);
            for id in first.into_iter().chain(others) {
                let watch = &self.watches[&id];
                let from = watch.next.max(start);
                let format = watch.format;
                let stream = &self.streams[&watch.stream];

                if !page.has_any(&places, from, format) {
                    continue;
                }
                let Some(client) = &stream.client else {
                    fired.push(id);
                    continue;
                };
                if stream.is_full() {
                    skipped.insert(id);
                    continue;
                }

                let make_responses = || (from, page.responses(&places, from, format, &self.header));
                let responses = shared.entry(format).or_insert_with(make_responses);
                if responses.0 != from {
                    *responses = make_responses();
                }
                let Some(responses) = &mut responses.1 else {
                    overrun.push(id);
                    continue;
                };
                for response in responses.encode(watch.watch_id) {
                    client.sink.send_joined(response, &mut replies);
                }
            }
        }
        Sent { next: page.last + 1, skipped, fired, overrun }
    }
}

/// All ids, beginning after `last`.
fn in_turn(ids: &BTreeSet<Id>, last: Id) -> impl Iterator<Item = Id> {
    let later = ids.range((Excluded(last), Unbounded));
    later.chain(ids.range(..=last)).copied()
}
