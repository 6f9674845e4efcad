//! Compares the log with a plain vector that keeps every entry, under generated operations.

use bytes::Bytes;

use super::*;
use crate::raft::tests::dice::Dice;
use crate::raft::{LoggedConfiguration, Payload};

/// The node whose log this is.
const NODE: NodeId = 1;

fn founding() -> Configuration {
    Configuration::of_voters([NODE])
}

fn weight(entries: &[Entry]) -> usize {
    entries.iter().map(Entry::weight).sum()
}

/// The log without compaction, eviction or replay.
#[derive(Default)]
struct Plain {
    /// All entries from index 1 on.
    entries: Vec<Entry>,
    /// For each entry, the write that makes it durable, once that is issued.
    writes: Vec<Option<WriteId>>,
    last_write: WriteId,
    /// All writes through this one are durable.
    synced: WriteId,
    /// The last entry of a snapshot that the log on disk does not lead up to.
    restart: Option<EntryId>,
    /// The term of the next entry.
    term: Term,
    committed: Index,
    applying: Index,
}

impl Plain {
    fn last(&self) -> Index {
        self.entries.len() as Index
    }

    /// The entries in `after + 1..=through`.
    fn between(&self, after: Index, through: Index) -> &[Entry] {
        &self.entries[after as usize..through as usize]
    }

    fn id(&self, index: Index) -> EntryId {
        self.between(0, index).last().map_or(EntryId::ZERO, |entry| entry.id)
    }

    fn has(&self, id: EntryId) -> bool {
        id.index <= self.last() && self.id(id.index) == id
    }

    fn durable(&self) -> Index {
        let is_synced = |write: &&Option<WriteId>| write.is_some_and(|id| id <= self.synced);
        self.writes.iter().take_while(is_synced).count() as Index
    }

    fn snapshot(&self, index: Index) -> SnapshotMeta {
        let covered = self.between(0, index);
        let logged = covered.iter().rev().find_map(|entry| match &entry.payload {
            Payload::Configuration(members) => Some(LoggedConfiguration {
                index: entry.id.index,
                configuration: (**members).clone(),
            }),
            Payload::Empty | Payload::Command(_) => None,
        });
        SnapshotMeta {
            last: self.id(index),
            time_ms: covered.last().map_or(0, |entry| entry.time_ms),
            configuration: logged.unwrap_or_else(|| LoggedConfiguration::founding(founding())),
        }
    }

    fn push(&mut self, dice: &mut Dice) -> Entry {
        self.term += Term::from(dice.chance(150));
        let id = EntryId { term: self.term, index: self.last() + 1 };
        let time_ms = self.entries.last().map_or(0, |entry| entry.time_ms) + dice.below(100);
        let payload = match dice.below(10) {
            0 => Payload::Configuration(Box::new(Configuration::of_voters([id.index]))),
            1..5 => Payload::Command(Bytes::from_static(&[0; 32])),
            _ => Payload::Empty,
        };
        let entry = Entry { id, time_ms, payload };
        self.entries.push(entry.clone());
        self.writes.push(None);
        entry
    }

    /// A new leader, whose log has other entries from `from` on.
    fn truncate(&mut self, from: Index) {
        self.entries.truncate(from as usize - 1);
        self.writes.truncate(from as usize - 1);
        self.term += 1;
    }

    /// The hint as [`Conflict`] defines it, from the entries after `start`.
    fn conflict_at(&self, start: Index, prev: EntryId) -> Conflict {
        let ids = self.between(start, self.last()).iter().map(|entry| entry.id);
        let mut possible = ids.filter(|id| id.index <= prev.index && id.term <= prev.term);
        match possible.clone().next_back() {
            Some(own) if own.index == prev.index => {
                let first = possible.find(|id| id.term == own.term).unwrap();
                Conflict { term: Some(own.term), first_index: first.index }
            }
            last => Conflict { term: None, first_index: last.map_or(start, |id| id.index) + 1 },
        }
    }
}

/// A log and its model, which get the same operations.
struct Pair {
    seed: u64,
    dice: Dice,
    log: Log,
    plain: Plain,
    /// The replay's read in flight, with the entries that it will return.
    reading: Option<(LogRead, Vec<Entry>)>,
    /// A read for a follower, which never ends.
    old_read: Option<LogRead>,
}

impl Pair {
    /// Starts from a random log on disk, perhaps after a snapshot, and perhaps abridged.
    fn recovered(seed: u64) -> Self {
        let mut dice = Dice::new(seed);
        let mut plain = Plain { term: 1, ..Plain::default() };
        for _ in 0..dice.below(30) {
            plain.push(&mut dice);
        }
        plain.writes.fill(Some(0));
        let covered = dice.below(4).min(plain.last());
        plain.committed = covered;
        plain.applying = covered;

        let loaded = covered + dice.pick(&[0, 3, 8, 30]);
        let is_loaded = |entry: &&Entry| {
            let EntryId { term, index } = entry.id;
            let begins_term = plain.id(index - 1).term < term;
            let is_configuration = matches!(entry.payload, Payload::Configuration(_));
            index <= loaded || index == plain.last() || begins_term || is_configuration
        };
        let entries = plain.between(covered, plain.last()).iter().filter(is_loaded);
        let snapshot = (covered > 0).then(|| plain.snapshot(covered));
        let mut log = Log::recovered(founding(), snapshot.as_ref(), entries.cloned().collect());
        log.memory_limit = dice.pick(&[None, Some(0), Some(200)]);
        Self { seed, dice, log, plain, reading: None, old_read: None }
    }

    fn step(&mut self) {
        let in_memory: Vec<EntryId> = self.log.entries.iter().map(|entry| entry.id).collect();
        match self.dice.below(20) {
            0..3 => self.log.push(self.plain.push(&mut self.dice)),
            3 => self.replace_suffix(),
            4 => self.install(),
            5..7 => self.issue(),
            7 => self.sync(),
            8..11 => self.commit(),
            11..14 => self.read(),
            14..17 => self.apply(),
            17 => self.compact(),
            18 => self.evict(),
            _ => self.begin_read_for_follower(),
        }

        let removed = self.log.take_removed();
        for id in in_memory {
            let mut entries = self.log.get(id.index).into_iter().chain(removed.entries());
            let seed = self.seed;
            assert!(entries.any(|entry| entry.id == id), "seed {seed}: the log has freed {id}");
        }
    }

    /// An index after the commit index; at most the one after the last entry.
    fn uncommitted_index(&mut self) -> Index {
        let Plain { committed, .. } = self.plain;
        committed + 1 + self.dice.below(self.plain.last() - committed + 1)
    }

    fn replace_suffix(&mut self) {
        let from = self.uncommitted_index();
        let next_to_read = self.log.next_to_read();
        self.plain.truncate(from);
        self.log.truncate(from);
        self.log.push(self.plain.push(&mut self.dice));

        // The entries that remain need not be read again.
        assert_eq!(self.log.next_to_read(), next_to_read.min(from), "seed {}", self.seed);
    }

    /// Installs a snapshot of this log, or of one that differs from it or is longer.
    fn install(&mut self) {
        let mut index = self.uncommitted_index();
        let fits = index <= self.plain.last() && self.dice.chance(700);
        let plain = &mut self.plain;
        if fits {
            index = index.min(plain.committed + 1 + self.dice.below(8));
        } else {
            // The log on disk is discarded. Only what is committed and synced still counts.
            let kept = plain.durable().min(plain.committed);
            plain.writes[kept as usize..].fill(None);
            plain.truncate(index);
            for _ in 0..=self.dice.below(3) {
                index = plain.push(&mut self.dice).id.index;
            }
        }
        if plain.writes[index as usize - 1].is_none() {
            plain.restart = Some(plain.id(index));
        }
        plain.committed = index;
        plain.applying = index;

        self.log.install(&plain.snapshot(index), fits);
        assert_eq!(self.log.compacted(), index, "seed {}", self.seed);
    }

    fn issue(&mut self) {
        let Self { seed, log, plain, .. } = self;
        let issued = plain.writes.iter().flatten().count() as Index;
        let restart = plain.restart.take();
        let unwritten = plain.between(restart.map_or(issued, |id| id.index), plain.last());

        let id = plain.last_write + 1;
        assert_eq!(log.take_restart(), restart, "seed {seed}");
        assert_eq!(log.issue(id), unwritten, "seed {seed}");
        plain.writes[issued as usize..].fill(Some(id));
        plain.last_write = id;
    }

    fn sync(&mut self) {
        self.plain.synced += self.dice.below(self.plain.last_write - self.plain.synced + 1);
        self.log.mark_durable(self.plain.synced);
    }

    /// The index may be an old one, as in a delayed message.
    fn commit(&mut self) {
        let index = (self.plain.committed + self.dice.below(7)).min(self.plain.last());
        let index = index.saturating_sub(self.dice.below(2));
        self.plain.committed = self.plain.committed.max(index);
        self.log.commit_to(index);
    }

    /// Ends the replay's read, or begins the next.
    fn read(&mut self) {
        let Self { seed, dice, log, plain, reading, .. } = self;
        if let Some((_, entries)) = reading.take() {
            log.finish_read(entries);
        } else if let Some(read) = log.take_read(NODE, 0) {
            let last = read.terms.last();
            assert!(plain.has(last) && last.index <= plain.committed, "seed {seed}: {read:?}");
            assert!(plain.applying < read.from && read.from <= last.index, "seed {seed}: {read:?}");

            let through = last.index.min(read.from + dice.below(4));
            let entries = plain.between(read.from - 1, through).to_vec();
            *reading = Some((read, entries));
        }
    }

    fn apply(&mut self) {
        let Self { seed, dice, log, plain, .. } = self;
        let max_bytes = dice.pick(&[1, 64, 96, usize::MAX]);
        let has_committed = log.has_committed();
        let entries = log.take_committed(max_bytes);
        assert_eq!(has_committed, !entries.is_empty(), "seed {seed}");

        let first = plain.applying;
        plain.applying += entries.len() as Index;
        assert!(plain.applying <= plain.committed, "seed {seed}");
        assert_eq!(entries, plain.between(first, plain.applying), "seed {seed}");
        assert!(entries.len() == 1 || weight(&entries) <= max_bytes, "seed {seed}");
        // A batch is as large as it may be, except for the one that ends a replay.
        if log.has_committed() && plain.applying != log.base().index {
            assert!(weight(plain.between(first, plain.applying + 1)) > max_bytes, "seed {seed}");
        }

        if dice.chance(700) {
            log.applied_to(plain.applying);
            let newest = log.configurations().newest().index;
            let has_former = log.configurations().former().is_some();
            assert_eq!(has_former, newest > plain.applying, "seed {seed}");
        }
    }

    fn compact(&mut self) {
        let compacted = self.log.compacted();
        self.log.compact(self.plain.applying, self.dice.pick(&[0, 100]));
        // Followers get what has left memory from disk, if the caller can read it.
        let expected = if self.log.memory_limit.is_some() { compacted } else { self.log.start() };
        assert_eq!(self.log.compacted(), expected, "seed {}", self.seed);
    }

    fn evict(&mut self) {
        let matched_by_all = self.plain.committed.saturating_sub(self.dice.below(6));
        self.log.set_matched_by_all(matched_by_all);
        self.log.evict_replicated();

        let unneeded = matched_by_all.min(self.log.applied()).min(self.plain.durable());
        assert!(self.log.compacted() >= unneeded, "seed {}", self.seed);
    }

    fn begin_read_for_follower(&mut self) {
        let compacted = self.log.compacted();
        let on_disk = self.log.base().index - compacted;
        if on_disk > 0 {
            let from = compacted + 1 + self.dice.below(on_disk);
            let terms = self.log.on_disk.clone();
            self.old_read = Some(LogRead { to: NODE + 1, from, max_bytes: 0, terms });
        }
    }

    fn compare_entries(&self) {
        let Self { seed, log, plain, .. } = self;
        let end = plain.snapshot(plain.last());
        assert_eq!(log.last(), end.last, "seed {seed}");
        assert_eq!(log.last_time_ms(), end.time_ms, "seed {seed}");
        assert_eq!(*log.configurations().newest(), end.configuration, "seed {seed}");

        let base = log.base().index;
        let in_memory = plain.between(base, plain.last());
        assert_eq!(log.base(), plain.id(base), "seed {seed}");
        assert!(log.entries.iter().eq(in_memory), "seed {seed}");
        assert_eq!(log.bytes, weight(in_memory), "seed {seed}");

        // The entries on disk take memory only per term.
        let mut on_disk = OnDisk::after(plain.id(log.compacted()));
        for term in plain.between(log.compacted(), base).chunk_by(|a, b| a.id.term == b.id.term) {
            on_disk.push(term[term.len() - 1].id);
        }
        assert_eq!(log.on_disk, on_disk, "seed {seed}");

        let read_ahead = plain.between(plain.applying, plain.applying + log.read_ahead.count());
        assert_eq!(log.read_ahead.bytes(), weight(read_ahead), "seed {seed}");
    }

    fn compare_terms(&mut self) {
        let Self { seed, dice, log, plain, .. } = self;
        let start = log.start();
        assert!(start <= plain.applying, "seed {seed}");
        for index in log.compacted().saturating_sub(1)..=plain.last() + 1 {
            let term = |first, last| (first..=last).contains(&index).then(|| plain.id(index).term);
            assert_eq!(log.term_at(index), term(start, plain.last()), "seed {seed}");
            let on_disk = term(log.compacted(), log.base().index);
            assert_eq!(log.on_disk.term_at(index), on_disk, "seed {seed}");
        }

        let index = start + dice.below(plain.last() - start + 2);
        let prev = EntryId { term: 1 + dice.below(plain.term + 1), index };
        assert_eq!(log.conflict_at(prev), plain.conflict_at(start, prev), "seed {seed}: {prev}");
    }

    fn compare_progress(&mut self) {
        let Self { seed, dice, log, plain, .. } = self;
        assert_eq!(log.committed(), plain.committed, "seed {seed}");
        assert_eq!(log.durable(), plain.durable(), "seed {seed}");
        assert_eq!(log.has_unwritten(), plain.writes.contains(&None), "seed {seed}");

        let offset = dice.below(plain.last());
        if let Some(write) = plain.writes.get(offset as usize) {
            let awaited = write.map(|id| (id > plain.synced).then_some(id)).ok_or(NotIssued);
            assert_eq!(log.write_covering(offset + 1), awaited, "seed {seed}");
        }
    }

    fn compare_reads(&self) {
        let Self { seed, log, plain, reading, old_read, .. } = self;
        let goes_on = log.has_committed() || log.needs_read() || reading.is_some();
        assert!(goes_on || plain.applying == plain.committed, "seed {seed}: the replay is stuck");
        assert!(reading.is_none() || !log.needs_read(), "seed {seed}: a second read");

        for read in reading.iter().map(|(read, _)| read).chain(old_read) {
            let is_current = read.from > log.compacted() && plain.has(read.terms.last());
            assert_eq!(log.is_current(read), is_current, "seed {seed}: {read:?}");
        }
    }
}

#[test]
fn the_log_behaves_like_a_plain_vector_wherever_its_entries_are() {
    for seed in 0..300 {
        let mut pair = Pair::recovered(seed);
        for _ in 0..40 {
            pair.step();
            pair.log.check();
            pair.compare_entries();
            pair.compare_terms();
            pair.compare_progress();
            pair.compare_reads();
        }
    }
}

fn empty_entry(index: Index) -> Entry {
    Entry { id: EntryId { term: 1, index }, time_ms: 0, payload: Payload::Empty }
}

/// A committed log of 100 entries, of which only the last is in memory.
fn replaying() -> Log {
    let mut log = Log::recovered(founding(), None, vec![empty_entry(1), empty_entry(100)]);
    log.commit_to(100);
    log.take_committed(usize::MAX);
    log
}

#[test]
fn a_replay_reads_only_a_bounded_amount_ahead_of_the_state_machine() {
    let mut log = replaying();
    let command = Bytes::from(vec![0; READ_AHEAD / 4 - empty_entry(1).weight()]);
    for _ in 0..4 {
        let read = log.take_read(NODE, 0).expect("there is room");
        let payload = Payload::Command(command.clone());
        log.finish_read(vec![Entry { payload, ..empty_entry(read.from) }]);
    }
    assert!(!log.needs_read());

    log.take_committed(1);
    assert!(log.needs_read());
}

#[test]
fn a_replay_reads_many_entries_at_once_however_small_an_append_is() {
    let weight = empty_entry(1).weight();
    let read = replaying().take_read(NODE, weight).unwrap();
    assert!(read.max_bytes >= 10 * weight);
}

#[test]
#[should_panic(expected = "durability out of order")]
fn the_check_finds_an_entry_that_is_durable_but_was_never_written() {
    let mut log = replaying();
    log.push(empty_entry(101));
    log.durable = 101;
    log.check();
}
