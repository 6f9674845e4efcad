//! Draws writes, deletions and undos in any order, and compares each undo with the rule: it
//! restores a key only if nobody has written it since, loses no other deletion, and exits with 0
//! only if everything is back.

use std::collections::BTreeSet;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::*;
use crate::cli::loader::deadline::cluster_time;
use crate::kv::{LeaseId, Life};
use crate::testkit::scaled;

const DATABASES: u32 = 3;

/// The last part of a key, and the command that writes it. `@` is the key, and `#` a value.
const TYPES: [(&str, &str); 8] = [
    ("string", "set @ #"),
    ("counter", "incrby @ #"),
    ("list", "rpush @ #"),
    ("set", "sadd @ #"),
    ("hash", "hset @ # v"),
    ("sorted", "zadd @ # m"),
    ("stream", "del @;xadd @ 1-# f v"),
    ("lock", ""),
];

#[derive(Clone, Debug)]
struct Write {
    name: Name,
    /// Empty for a put with the lease.
    commands: String,
}

impl Write {
    fn run(&self, site: &Site, lease: LeaseId) {
        match &self.commands[..] {
            "" => site.clerk.put_with(&self.name.1, "held", Life::Lease(lease)).map(drop).unwrap(),
            commands => _ = site.redis(self.name.0, commands),
        }
    }
}

struct Deletion {
    id: Index,
    keys: Keys,
    /// The database of a further key, whose TTL has ended.
    expired: Option<u8>,
    written: BTreeSet<Name>,
}

struct Model {
    site: Site,
    random: ChaCha8Rng,
    lease: LeaseId,
    deletions: Vec<Deletion>,
    /// For the message of a failure.
    history: Vec<String>,
}

impl Model {
    fn below(&mut self, limit: u32) -> u32 {
        self.random.next_u32() % limit
    }

    fn mark(&mut self, name: &Name) {
        for deletion in &mut self.deletions {
            deletion.written.insert(name.clone());
        }
    }

    fn draw_write(&mut self) -> Write {
        let (kind, command) = TYPES[self.below(8) as usize];
        let database = if command.is_empty() { 0 } else { self.below(DATABASES) as u8 };
        let key = format!("{}/{kind}", ["a", "b"][self.below(2) as usize]);
        let then = ["", "", "", ";expire @ 9000", ";del @"][self.below(5) as usize];
        let commands = if command.is_empty() { String::new() } else { [command, then].concat() };
        let commands = commands.replace('@', &key).replace('#', &(1 + self.below(2)).to_string());
        Write { name: (database, key), commands }
    }

    fn write(&mut self) {
        let write = self.draw_write();
        write.run(&self.site, self.lease);
        self.mark(&write.name);
        self.history.push(format!("{write:?}"));
    }

    fn swap(&mut self) {
        self.site.redis(0, "swapdb 1 2");
        self.site.keys().keys().filter(|name| name.0 > 0).for_each(|name| self.mark(name));
        self.history.push("swapdb 1 2".into());
    }

    fn delete(&mut self) {
        let mut keys = self.site.keys();
        let (database, way) = (self.below(DATABASES) as u8, self.below(5));
        let id = match way {
            0 => self.site.delete("a/"),
            1 => self.site.delete("b/"),
            2 => self.site.redis(database, "flushall"),
            3 => self.site.redis(database, "flushdb"),
            _ => self.site.redis(database, "set token v px 1;flushdb"),
        };
        let now_ms = || cluster_time(&self.site.clerk).unwrap();
        let deleted_ms = now_ms();
        self.site
            .cluster
            .wait_for("the token's end", |_| (now_ms() > deleted_ms + 1).then_some(()));

        let left = self.site.keys();
        keys.retain(|name, _| !left.contains_key(name));
        self.history.push(format!("deletion {id} of {:?}", keys.keys()));
        let expired = (way == 4).then_some(database);
        self.deletions.push(Deletion { id, keys, expired, written: BTreeSet::new() });
    }

    /// Draws a deletion, and perhaps one of its databases, that the log or a file still has.
    fn draw_undo(&mut self) -> Option<(usize, Option<u8>)> {
        let place = self.below(self.deletions.len().max(1) as u32) as usize;
        let database =
            Some(self.below(4 * DATABASES) as u8).filter(|number| *number < DATABASES as u8);
        let Deletion { id, keys, .. } = self.deletions.get(place)?;
        let is_left = *id > self.site.compacted.load(Ordering::SeqCst)
            || self.site.has_file(*id, database)
            || self.site.has_file(*id, None);
        let has_keys = keys.keys().any(|name| database.is_none_or(|chosen| chosen == name.0));
        (is_left && has_keys).then_some((place, database))
    }

    fn undo(&mut self) {
        let Some((place, database)) = self.draw_undo() else { return };
        let id = self.deletions[place].id;
        let includes_leased = self.below(2) == 0;
        let args = UndoArgs { includes_leased, is_confirmed: true, is_dry_run: false };
        let mut late = Vec::from_iter((0..self.below(4)).map(|_| self.draw_write()));
        // Nothing watches a key that is skipped for its lease, so it may still count as leased.
        late.retain(|write| includes_leased || !write.commands.is_empty());
        late.iter().for_each(|write| self.mark(&write.name));
        // The first two open the session, and announce the restore.
        let mut writes_left = if self.below(3) == 0 { 2 + self.below(3) } else { u32::MAX };
        self.history.push(format!("undo {id} {database:?} {args:?}, {writes_left}, {late:?}"));

        // The late writes come after the replay, and before the first key.
        let (first, before) = (self.site.keys(), Arc::new(Mutex::new(Keys::new())));
        let (site, lease, seen) = (self.site.clone(), self.lease, before.clone());
        let mut late = Some(late);
        let result = self.site.undo_with(id, database, &args, move |ask| {
            if !matches!(ask, Ask::Submit(_)) {
                return true;
            }
            if let Some(late) = late.take() {
                late.iter().for_each(|write| write.run(&site, lease));
                *seen.lock() = site.keys();
            }
            writes_left.checked_sub(1).inspect(|left| writes_left = *left).is_some()
        });
        let (before, after) = (before.lock().clone(), self.site.keys());

        let (mut expected, counts) = self.expect(place, database, includes_leased, &before);
        let history = self.history.join("\n");
        match result {
            Ok(result) => {
                let is_kept = counts[3] + counts[4] > 0;
                assert_eq!(after, expected, "the keys differ after\n{history}");
                assert_eq!(result, (counts, is_kept.into()), "the answer differs after\n{history}");
                assert_eq!(self.site.has_file(id, database), is_kept, "{history}");
            }
            Err(failure) => {
                assert!(failure.to_string().contains("interrupted"), "{failure} after\n{history}");
                expected.retain(|name, _| before.contains_key(name) || after.contains_key(name));
                assert_eq!(after, expected, "the keys differ after\n{history}");
            }
        }

        after.keys().filter(|name| !before.contains_key(name)).for_each(|name| self.mark(name));
        if after != before && self.below(3) == 0 {
            self.compact([first, after]);
        }
    }

    /// The keys and the counts after an undo that is not interrupted.
    fn expect(
        &self,
        place: usize,
        database: Option<u8>,
        includes_leased: bool,
        before: &Keys,
    ) -> (Keys, [u64; 5]) {
        let deletion = &self.deletions[place];
        let is_wanted = |number: u8| database.is_none_or(|chosen| chosen == number);
        let mut keys = before.clone();
        let [mut restored, mut equal, mut leased, mut written] = [0; 4];
        for (name, old) in deletion.keys.iter().filter(|(name, _)| is_wanted(name.0)) {
            if before.get(name).is_some_and(|now| now.0 == old.0) {
                equal += 1;
            } else if deletion.written.contains(name) {
                written += 1;
            } else if old.1 == Ends::WithLease && !includes_leased {
                leased += 1;
            } else {
                restored += 1;
                keys.insert(name.clone(), *old);
            }
        }
        let expired = deletion.expired.is_some_and(is_wanted).into();
        (keys, [restored, equal, expired, leased, written])
    }

    /// An undo's writes compact the log. Each key that it had must then be in a file, or have been
    /// back before or after that undo.
    fn compact(&mut self, states: [Keys; 2]) {
        let compacted = self.site.compacted.load(Ordering::SeqCst);
        for Deletion { id, keys, .. } in
            self.deletions.iter().filter(|deletion| deletion.id > compacted)
        {
            for (name, old) in keys {
                let is_back = |state: &Keys| state.get(name).is_some_and(|now| now.0 == old.0);
                let is_saved =
                    [None, Some(name.0)].iter().any(|database| self.site.has_file(*id, *database));
                let history = self.history.join("\n");
                assert!(
                    is_saved || states.iter().any(is_back),
                    "{name:?} of deletion {id} is lost after\n{history}"
                );
            }
        }
        self.site.compact();
        self.history.push("compaction".into());
    }
}

/// A node without front ends has no Unix clock, by which a saved key could expire.
fn start_clock(site: &Site) {
    let node = site.cluster.node(1);
    let cluster_ms = node.with_machine(Kv::last).time_ms.cast_signed();
    let command = Kv::set_unix_clock(wall_ms().cast_signed() - cluster_ms, false);
    assert!(node.start(command.unwrap(), Duration::from_secs(60)).is_ok());
    site.cluster.wait_for("a clock", |_| node.with_machine(Kv::unix_ms));
}

#[test]
fn undos_in_any_order_restore_exactly_the_keys_that_nobody_has_written_since() {
    for seed in 0..scaled(4, 30) {
        let site = Site::new();
        let lease = site.clerk.grant(Duration::from_secs(9000)).unwrap();
        start_clock(&site);
        let (random, history) = (ChaCha8Rng::seed_from_u64(seed), vec![format!("seed {seed}")]);
        let mut model = Model { site, random, lease, deletions: Vec::new(), history };

        (0..20).for_each(|_| model.write());
        for _ in 0..60 {
            match model.below(20) {
                0 => model.swap(),
                1..4 => model.delete(),
                4..10 => model.undo(),
                _ => model.write(),
            }
        }
    }
}
