//! The waiting watches, indexed by name. Pure.
//!
//! Identical requests form a group and share one answer. Watches on a single name or a prefix are
//! found by lookup; those on other ranges are scanned.

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Bound::{Included, Unbounded};
use std::time::Duration;

use bytes::Bytes;

use crate::machine::Names;
use crate::users::{at_prefixes, prefix_end};

/// `Q` is a decoded watch request, and `W` its waiter.
pub(crate) struct WatchRegistry<Q, W> {
    /// Keyed by the encoded request.
    waiting: BTreeMap<Bytes, Group<Q, W>>,
    /// The watches on each single name.
    by_name: Index,
    /// The watches on each prefix.
    by_prefix: Index,
    /// The watches on other ranges.
    ranges: BTreeSet<Bytes>,
    /// A lower bound on all deadlines.
    earliest: Option<Duration>,
}

/// Encoded requests by name or prefix.
type Index = BTreeMap<Bytes, BTreeSet<Bytes>>;

struct Group<Q, W> {
    question: Q,
    names: Names,
    /// Each waiter with its deadline.
    waiters: Vec<(Duration, W)>,
}

impl<Q, W> WatchRegistry<Q, W> {
    pub fn new() -> Self {
        Self {
            waiting: BTreeMap::new(),
            by_name: BTreeMap::new(),
            by_prefix: BTreeMap::new(),
            ranges: BTreeSet::new(),
            earliest: None,
        }
    }

    pub fn is_empty(&self) -> bool {
        self.waiting.is_empty()
    }

    /// A lower bound on all deadlines; `None` without watches.
    pub fn earliest(&self) -> Option<Duration> {
        self.earliest.filter(|_| !self.is_empty())
    }

    /// Adds waiters, each with its deadline, to the group for `asked`.
    pub fn add(
        &mut self,
        asked: Bytes,
        (question, names): (Q, Names),
        waiters: Vec<(Duration, W)>,
    ) {
        let ends = waiters.iter().map(|(end, _)| *end);
        self.earliest = self.earliest.into_iter().chain(ends).min();
        match self.index_of(&names) {
            Some((index, name)) => index.entry(name.clone()).or_default(),
            None => &mut self.ranges,
        }
        .insert(asked.clone());
        let new = || Group {
            question,
            names,
            waiters: Vec::new(),
        };
        let group = self.waiting.entry(asked).or_insert_with(new);
        group.waiters.extend(waiters);
    }

    /// The index that holds watches on these names, and their key in it.
    fn index_of<'a>(&mut self, names: &'a Names) -> Option<(&mut Index, &'a Bytes)> {
        match names {
            Names::One(name) => Some((&mut self.by_name, name)),
            Names::Range { start, end } if *end == prefix_end(start) => {
                Some((&mut self.by_prefix, start))
            }
            Names::Range { .. } => None,
        }
    }

    /// The watches that match any of these names.
    pub fn about(&self, names: &BTreeSet<Vec<u8>>) -> Vec<Bytes> {
        let of_one = names.iter().filter_map(|name| self.by_name.get(&name[..]));
        // Many names may share a prefix, whose watches must be listed only once.
        let prefixes = names
            .iter()
            .flat_map(|name| at_prefixes(&self.by_prefix, name));
        let prefixes: BTreeMap<_, _> = prefixes.collect();
        let ranges = self.ranges.iter().filter(|asked| {
            matches!(&self.waiting[*asked].names, Names::Range { start, end } if {
                let mut from_start = names.range::<[u8], _>((Included(&start[..]), Unbounded));
                let first = from_start.next();
                first.is_some_and(|name| end.as_ref().is_none_or(|end| name[..] < end[..]))
            })
        });
        let found = of_one.chain(prefixes.into_values()).flatten();
        found.chain(ranges).cloned().collect()
    }

    pub fn all(&self) -> Vec<Bytes> {
        self.waiting.keys().cloned().collect()
    }

    pub fn question(&self, asked: &Bytes) -> Option<&Q> {
        self.waiting.get(asked).map(|group| &group.question)
    }

    /// Removes a group and returns its waiters.
    pub fn take(&mut self, asked: &Bytes) -> Vec<W> {
        let Some(group) = self.waiting.remove(asked) else {
            return Vec::new();
        };
        match self.index_of(&group.names) {
            Some((index, name)) => {
                if let Some(questions) = index.get_mut(name) {
                    questions.remove(asked);
                    if questions.is_empty() {
                        index.remove(name);
                    }
                }
            }
            None => drop(self.ranges.remove(asked)),
        }
        group
            .waiters
            .into_iter()
            .map(|(_, waiter)| waiter)
            .collect()
    }

    /// Drops disconnected waiters, and calls `expire` for each group's timed-out ones.
    pub fn end(
        &mut self,
        now: Duration,
        has_left: impl Fn(&W) -> bool,
        mut expire: impl FnMut(&Q, Vec<W>),
    ) {
        self.earliest = None;
        let mut empty = Vec::new();
        for (asked, group) in &mut self.waiting {
            group.waiters.retain(|(_, waiter)| !has_left(waiter));
            let over = group.waiters.extract_if(.., |(end, _)| *end <= now);
            let over: Vec<W> = over.map(|(_, waiter)| waiter).collect();
            if !over.is_empty() {
                expire(&group.question, over);
            }
            let ends = group.waiters.iter().map(|(end, _)| *end);
            self.earliest = self.earliest.into_iter().chain(ends).min();
            if group.waiters.is_empty() {
                empty.push(asked.clone());
            }
        }
        for asked in empty {
            self.take(&asked);
        }
    }
}

#[cfg(test)]
mod tests;
