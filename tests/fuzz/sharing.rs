//! Memory that several holders share is counted once, so it must stay shared: through a
//! defragmentation, and through a snapshot. These tests need the counting allocator.

use bytes::Bytes;
use raftkv::kv::{Command, Kv, Limits, Reply};
use raftkv::machine::{At, StateMachine};
use raftkv::testkit::{RedisRequest, scaled};

use crate::mutate::Mutator;

const SESSION: u64 = 2;
const KEYS: usize = 12;

/// Ways to build the key `{k}` from the text `{v}`, each with a small change that suits its type.
const BUILDS: &[(&str, &str)] = &[
    ("SET {k} {v}", "APPEND {k} x"),
    ("SET {k} {v} EX 900", "SETBIT {k} 9 1"),
    ("APPEND {k} {v};APPEND {k} {v}", "APPEND {k} {v}"),
    ("SETRANGE {k} 70000 {v}", "SETRANGE {k} 5000 x"),
    ("RPUSH {k} {v} {v} a", "LSET {k} -1 b"),
    ("HSET {k} a {v} b {v}", "HEXPIRE {k} 900 FIELDS 1 a"),
    ("ZADD {k} 1 {v} 2 b", "ZINCRBY {k} 1 b"),
    ("XADD {k} * a {v}", "XADD {k} * a b"),
];

/// Changes of any type, after which two versions or two keys share memory.
const CHANGES: &[&str] = &[
    "EXPIRE {k} 1000",
    "EXPIRE {k} 2000;PERSIST {k}",
    "COPY {k} {k}:copy REPLACE",
    "RENAME {k} other;RENAME other {k}",
];

struct Store {
    kv: Kv,
    index: u64,
    /// Stand for snapshots, backups, verifications and local reads.
    copies: Vec<Kv>,
    log: Vec<(Bytes, Reply)>,
    /// What was drawn, for the message of a failure.
    steps: String,
}

impl Store {
    fn generate(seed: usize) -> Self {
        let mut random = Mutator::new(seed as u64);
        let (build, own_change) = BUILDS[seed % BUILDS.len()];
        let database = random.below(2) as u8;
        let name = "k".repeat([1, 100, 1000][random.below(3)]);
        let text = "v".repeat([30, 3000, 5000, 18_000][random.below(4)]);
        let mut store = Self {
            kv: Kv::new(Limits::default()),
            index: 0,
            copies: Vec::new(),
            log: Vec::new(),
            steps: format!("seed {seed}, database {database}"),
        };
        let cluster_version = store.kv.newest_level();
        store.apply(Command::Raise { cluster_version }.to_bytes());
        store.apply(Command::OpenSession.to_bytes());
        let mut recipe = build;
        for _ in 0..2 + random.below(3) {
            store.steps += &format!("; {recipe}");
            for key in 0..KEYS {
                store.run(database, recipe, &format!("{name}{key}"), &text);
            }
            if random.below(3) == 0 {
                store.copies.push(store.kv.clone());
                store.steps += "; a copy";
            }
            let change = CHANGES.get(random.below(CHANGES.len() + 2));
            recipe = change.copied().unwrap_or(own_change);
        }
        if random.below(4) > 0 {
            store.log.clear();
        }
        store
    }

    fn run(&mut self, database: u8, recipe: &str, key: &str, text: &str) {
        for command in recipe.split(';') {
            let words = command.split(' ').map(|word| match word {
                "{v}" => text.to_string(),
                _ => word.replace("{k}", key),
            });
            let request = RedisRequest::new(database, &Vec::from_iter(words)).unwrap();
            let reply = self.apply(request.command(SESSION, self.index));
            let reply = RedisRequest::reply(&reply).unwrap();
            assert!(reply[0] != b'-', "{command}: {}", reply.escape_ascii());
        }
    }

    fn apply(&mut self, command: Bytes) -> Reply {
        self.index += 1;
        let index = self.index;
        let reply = self.kv.apply(At { index, time_ms: 0 }, &command);
        self.log.push((command, reply.clone()));
        reply
    }

    fn assert_defragmentation_adds_nothing(&mut self) {
        let added = allocation_counter::measure(|| while self.kv.defragment() {}).bytes_current;
        // The margin covers reference counts, and the key that separates two leaves.
        assert!(added < 6 << 10, "a defragmentation adds {added} bytes: {}", self.steps);
    }
}

#[test]
fn a_defragmentation_copies_nothing_that_is_shared() {
    for seed in 0..scaled(48, 400) {
        Store::generate(seed).assert_defragmentation_adds_nothing();
    }
}

#[test]
fn a_store_from_a_snapshot_takes_about_the_memory_that_was_counted() {
    for seed in 0..scaled(16, 200) {
        let mut store = Store::generate(seed);
        let counted = store.kv.resources().unwrap().snapshot_bytes.cast_signed();
        let mut snapshot = Vec::new();
        Kv::write_snapshot(&store.kv.snapshot(), &mut snapshot).unwrap();
        let mut restored = None;
        let restore = || restored = Some(store.kv.restore(&mut &snapshot[..]).unwrap());
        let taken = allocation_counter::measure(restore).bytes_current;
        assert!(
            taken < counted + counted / 4 + (64 << 10),
            "{taken} bytes for {counted}: {}",
            store.steps
        );
        store.kv = restored.unwrap();
        store.assert_defragmentation_adds_nothing();
    }
}
