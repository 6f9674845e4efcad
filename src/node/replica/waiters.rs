//! Pending writes and reads, each with a deadline.
//!
//! A write waits for an index *and* a term, so it never gets the reply of another leader's entry.

use std::collections::{BTreeMap, VecDeque};

use bytes::Bytes;

use super::apply_batch::{ApplyBudget, ApplyScope, Prepared, Read, ReadyReads};
use crate::raft::{EntryId, Index, ReadId, Term};
use crate::util::fair_queue::{FairQueue, user_of};

/// Bounds a batch's fixed cost per read. The budget bounds the size of the answers.
const READS_AT_ONCE: usize = 1024;

/// Writes that wait for their entry to be applied.
#[derive(Debug)]
pub(crate) struct Writes<W> {
    waiting: BTreeMap<Index, Write<W>>,
    /// A lower bound on all deadlines, in ticks.
    earliest: u64,
}

#[derive(Debug)]
struct Write<W> {
    term: Term,
    deadline: u64,
    waiter: W,
}

impl<W> Writes<W> {
    pub fn new() -> Self {
        Self { waiting: BTreeMap::new(), earliest: u64::MAX }
    }

    pub fn len(&self) -> usize {
        self.waiting.len()
    }

    /// Adds a write. Returns the waiter of a replaced entry at the same index.
    pub fn add(&mut self, id: EntryId, deadline: u64, waiter: W) -> Option<W> {
        self.earliest = self.earliest.min(deadline);
        let write = Write { term: id.term, deadline, waiter };
        self.waiting.insert(id.index, write).map(|old| old.waiter)
    }

    /// The entry is being applied. Returns the waiter at its index: `Ok` if it waits for this
    /// entry, `Err` if it waits for an entry of another term, which will never be applied.
    pub fn take(&mut self, id: EntryId) -> Option<Result<W, W>> {
        let write = self.waiting.remove(&id.index)?;
        Some(if write.term == id.term { Ok(write.waiter) } else { Err(write.waiter) })
    }

    /// As [`take`](Self::take), but leaves the waiter of another entry.
    pub fn take_if_of(&mut self, id: EntryId) -> Option<W> {
        self.waiting.get(&id.index).filter(|write| write.term == id.term)?;
        self.take(id)?.ok()
    }

    /// Takes the writes that an installed snapshot covers; their replies are unknown.
    pub fn take_up_to(&mut self, index: Index) -> impl Iterator<Item = W> + use<W> {
        let later = self.waiting.split_off(&(index + 1));
        let covered = std::mem::replace(&mut self.waiting, later);
        covered.into_values().map(|write| write.waiter)
    }

    /// Takes the writes beyond `commit`, which another leader may replace.
    pub fn take_uncommitted(&mut self, commit: Index) -> impl Iterator<Item = W> + use<W> {
        let uncommitted = self.waiting.split_off(&(commit + 1));
        uncommitted.into_values().map(|write| write.waiter)
    }

    /// Removes and returns the waiters whose deadline has passed at tick `now`.
    pub fn expired(&mut self, now: u64) -> Vec<W> {
        if now < self.earliest {
            return Vec::new();
        }
        let late = self.waiting.extract_if(.., |_, write| write.deadline <= now);
        let expired = late.map(|(_, write)| write.waiter).collect();
        let deadlines = self.waiting.values().map(|write| write.deadline);
        self.earliest = deadlines.min().unwrap_or(u64::MAX);
        expired
    }

    pub fn take_all(&mut self) -> impl Iterator<Item = W> + use<W> {
        let all = std::mem::take(&mut self.waiting);
        all.into_values().map(|write| write.waiter)
    }
}

/// Reads that wait for their confirmation, and then for their index to be applied.
#[derive(Debug)]
pub(crate) struct Reads<W> {
    next_id: ReadId,
    unconfirmed: BTreeMap<ReadId, Read<W>>,
    /// Reads that are confirmed, ordered by the index that must be applied first, then by arrival.
    confirmed: BTreeMap<(Index, ReadId), Read<W>>,
    /// Reads that could be answered and whose answers proved to be large.
    large: FairQueue<Read<W>>,
    earliest: u64,
}

impl<W> Reads<W> {
    pub fn new() -> Self {
        Self {
            next_id: 1,
            unconfirmed: BTreeMap::new(),
            confirmed: BTreeMap::new(),
            large: FairQueue::default(),
            earliest: u64::MAX,
        }
    }

    pub fn len(&self) -> usize {
        self.unconfirmed.len() + self.confirmed.len() + self.large.len()
    }

    /// Ids are never reused, so an old confirmation cannot match a new read.
    pub fn fresh_id(&mut self) -> ReadId {
        self.next_id += 1;
        self.next_id - 1
    }

    /// How many reads have begun.
    pub fn begun(&self) -> u64 {
        self.next_id
    }

    pub fn add(&mut self, id: ReadId, query: Bytes, deadline: u64, waiter: W) {
        self.earliest = self.earliest.min(deadline);
        let read = Read { id, index: 0, deadline, query, waiter, prepared: None };
        self.unconfirmed.insert(id, read);
    }

    /// Gives an unconfirmed read its reply, which depends on the log up to `index`.
    pub fn prepare(&mut self, id: ReadId, index: Index, reply: Prepared) {
        if let Some(read) = self.unconfirmed.get_mut(&id) {
            read.index = index;
            read.prepared = Some(Box::new(reply));
        }
    }

    /// Takes the reads whose replies depend on entries that another leader may replace.
    pub fn take_prepared(&mut self) -> impl Iterator<Item = W> {
        let unconfirmed = self.unconfirmed.extract_if(.., |_, read| read.prepared.is_some());
        let confirmed = self.confirmed.extract_if(.., |_, read| read.prepared.is_some());
        unconfirmed.map(|(_, read)| read.waiter).chain(confirmed.map(|(_, read)| read.waiter))
    }

    /// The read may be answered once `index` is applied.
    pub fn confirm(&mut self, id: ReadId, index: Index) {
        // A missing read has timed out.
        if let Some(read) = self.unconfirmed.remove(&id) {
            let index = index.max(read.index);
            let read = Read { index, ..read };
            self.confirmed.insert((index, id), read);
        }
    }

    pub fn fail(&mut self, id: ReadId) -> Option<W> {
        self.unconfirmed.remove(&id).map(|read| read.waiter)
    }

    /// Takes the confirmed reads that need more than `index` to be applied.
    pub fn take_beyond(&mut self, index: Index) -> impl Iterator<Item = W> + use<W> {
        let beyond = self.confirmed.split_off(&(index + 1, 0));
        beyond.into_values().map(|read| read.waiter)
    }

    /// Whether a read whose query `is_allowed` may be answered once `index` is applied.
    pub fn has_ready(&self, index: Index, is_allowed: impl Fn(&Bytes) -> bool) -> bool {
        let mut ready = self.confirmed.range(..=(index, ReadId::MAX));
        !self.large.is_empty() || ready.any(|(_, read)| is_allowed(&read.query))
    }

    /// Takes the reads that are [ready](Self::has_ready). [Give back](Self::give_back) the
    /// unanswered ones.
    pub fn take_ready(
        &mut self,
        index: Index,
        is_allowed: impl Fn(&Bytes) -> bool,
        budget: ApplyBudget,
    ) -> ReadyReads<W> {
        let mut ready = ReadyReads::default();
        let allowed =
            self.confirmed.extract_if(..=(index, ReadId::MAX), |_, read| is_allowed(&read.query));
        ready.untried.extend(allowed.take(READS_AT_ONCE).map(|(_, read)| read));

        if budget.takes == ApplyScope::All
            && let Some(&user) = self.large.users().first()
        {
            // More large reads would exceed the budget.
            let max_reads = (budget.reply_bytes / budget.large_from.max(1)).saturating_add(1);
            ready.large =
                self.large.edit(user, |reads| reads.drain(..max_reads.min(reads.len())).collect());
        }
        ready
    }

    /// Requeues unanswered reads, keeping their order and deadlines.
    pub fn give_back(&mut self, unanswered: ReadyReads<W>) {
        for read in unanswered.untried {
            self.earliest = self.earliest.min(read.deadline);
            self.confirmed.insert((read.index, read.id), read);
        }
        for read in unanswered.large.into_iter().rev() {
            self.earliest = self.earliest.min(read.deadline);
            self.large.edit(user_of(&read.query), |reads| reads.push_front(read));
        }
        for read in unanswered.found_large {
            self.earliest = self.earliest.min(read.deadline);
            self.large.edit(user_of(&read.query), |reads| reads.push_back(read));
        }

        if let Some((user, took)) = unanswered.charge {
            self.large.charge(user, took);
        }
    }

    /// Removes and returns the waiters whose deadline has passed at tick `now`.
    pub fn expired(&mut self, now: u64) -> Vec<W> {
        if now < self.earliest {
            return Vec::new();
        }

        let late = self.unconfirmed.extract_if(.., |_, read| read.deadline <= now);
        let mut expired: Vec<W> = late.map(|(_, read)| read.waiter).collect();
        let late = self.confirmed.extract_if(.., |_, read| read.deadline <= now);
        expired.extend(late.map(|(_, read)| read.waiter));
        let late = self.take_large(now);
        expired.extend(late.into_iter().map(|read| read.waiter));

        let left = self.unconfirmed.values().chain(self.confirmed.values());
        let users = self.large.users().into_iter();
        let left = left.chain(users.flat_map(|user| self.large.items(user)));
        self.earliest = left.map(|read| read.deadline).min().unwrap_or(u64::MAX);
        expired
    }

    /// Takes the large reads whose deadline is no later than `tick`.
    fn take_large(&mut self, tick: u64) -> VecDeque<Read<W>> {
        let mut taken = VecDeque::new();
        for user in self.large.users() {
            self.large.edit(user, |reads| {
                let (mut late, left): (VecDeque<_>, _) =
                    reads.drain(..).partition(|read| read.deadline <= tick);
                taken.append(&mut late);
                *reads = left;
            });
        }
        taken
    }

    pub fn take_all(&mut self) -> impl Iterator<Item = W> + use<W> {
        let unconfirmed = std::mem::take(&mut self.unconfirmed).into_values();
        let confirmed = std::mem::take(&mut self.confirmed).into_values();
        let large = self.take_large(u64::MAX);
        let all = unconfirmed.chain(confirmed).chain(large);
        all.map(|read| read.waiter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn id(index: Index, term: Term) -> EntryId {
        EntryId { term, index }
    }

    #[test]
    fn a_reply_never_goes_to_another_request_at_the_same_index() {
        let mut writes = Writes::new();
        writes.add(id(5, 2), 100, "waits for 5 of term 2");
        assert_eq!(writes.take(id(5, 3)), Some(Err("waits for 5 of term 2")));
        assert_eq!(writes.take(id(5, 2)), None);
    }

    #[test]
    fn a_reused_index_ends_the_earlier_wait() {
        let mut writes = Writes::new();
        assert_eq!(writes.add(id(5, 2), 100, "old"), None);
        assert_eq!(writes.add(id(5, 4), 100, "new"), Some("old"));
        assert_eq!(writes.take(id(5, 4)), Some(Ok("new")));
    }

    #[test]
    fn every_wait_ends_at_its_deadline() {
        let mut writes = Writes::new();
        writes.add(id(1, 1), 10, "early");
        writes.add(id(2, 1), 20, "late");
        assert!(writes.expired(9).is_empty());
        assert_eq!(writes.expired(10), ["early"]);
        assert_eq!(writes.expired(25), ["late"]);
        assert_eq!(writes.len(), 0);
    }

    #[test]
    fn a_confirmed_read_waits_for_its_index() {
        let mut reads = Reads::new();
        let (a, b) = (reads.fresh_id(), reads.fresh_id());
        reads.add(a, Bytes::from("a"), 100, "a");
        reads.add(b, Bytes::from("b"), 100, "b");
        reads.confirm(a, 7);
        assert!(!reads.has_ready(6, |_| true) && reads.has_ready(7, |_| true));
        assert!(reads.take_ready(6, |_| true, ApplyBudget::EVERYTHING).is_empty());
        let ready = reads.take_ready(7, |_| true, ApplyBudget::EVERYTHING).untried;
        let ready: Vec<_> = ready.iter().map(|read| (&read.query[..], read.waiter)).collect();
        assert_eq!(ready, [(&b"a"[..], "a")]);
        assert_eq!(reads.fail(b), Some("b"));
    }

    #[test]
    fn a_read_that_timed_out_is_not_answered_later() {
        let mut reads = Reads::new();
        let a = reads.fresh_id();
        reads.add(a, Bytes::new(), 10, "a");
        assert_eq!(reads.expired(10), ["a"]);
        reads.confirm(a, 1);
        assert!(!reads.has_ready(1, |_| true));
    }
}
