//! The waiting watches and their deadlines. Pure.
//!
//! Identical requests form a group and share one answer.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;

use crate::machine::Names;
use crate::util::watch_index::WatchIndex;

/// `Q` is a decoded watch request, and `W` its waiter.
pub(crate) struct WatchRegistry<Q, W> {
    /// Keyed by the encoded request.
    waiting: BTreeMap<Bytes, Group<Q, W>>,
    /// The keys of `waiting`, by the names that they watch.
    index: WatchIndex<Bytes>,
    /// A lower bound on all deadlines.
    earliest: Option<Duration>,
}

struct Group<Q, W> {
    question: Q,
    names: Names,
    /// Each waiter with its deadline.
    waiters: Vec<(Duration, W)>,
}

impl<Q, W> WatchRegistry<Q, W> {
    pub fn new() -> Self {
        Self { waiting: BTreeMap::new(), index: WatchIndex::default(), earliest: None }
    }

    pub fn is_empty(&self) -> bool {
        self.index.is_empty()
    }

    /// A lower bound on all deadlines; `None` without watches.
    pub fn earliest(&self) -> Option<Duration> {
        self.earliest.filter(|_| !self.is_empty())
    }

    /// Adds waiters, each with its deadline, to the group for `asked`.
    pub fn add(&mut self, asked: Bytes, question: Q, names: Names, waiters: Vec<(Duration, W)>) {
        let ends = waiters.iter().map(|(end, _)| *end);
        self.earliest = self.earliest.into_iter().chain(ends).min();
        self.index.insert(names.clone(), asked.clone());
        let new = || Group { question, names, waiters: Vec::new() };
        let group = self.waiting.entry(asked).or_insert_with(new);
        group.waiters.extend(waiters);
    }

    /// The watches that match any of these names.
    pub fn about(&self, names: &BTreeSet<Vec<u8>>) -> Vec<Bytes> {
        self.index.find_any(names).into_iter().cloned().collect()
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
        self.index.remove(group.names, asked);
        group.waiters.into_iter().map(|(_, waiter)| waiter).collect()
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
            let expired = group.waiters.extract_if(.., |(end, _)| *end <= now);
            let expired: Vec<W> = expired.map(|(_, waiter)| waiter).collect();
            if !expired.is_empty() {
                expire(&group.question, expired);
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
