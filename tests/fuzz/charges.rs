//! The quota protects a node only if it counts about the memory that data takes, however the data
//! was built. This test is here because it needs the counting allocator.

use std::collections::BTreeSet;

use proptest::prelude::*;
use proptest::sample::select;
use raftkv::kv::{Kv, Limits};
use raftkv::machine::StateMachine;
use raftkv::testkit::{RedisNode, scaled, usage_outside_database_0};
use store::Store;

#[path = "../redis/store.rs"]
mod store;

/// For each command that can add data, the commands that add one more part to the key `{k}`. `{n}`
/// counts the parts, and `{v}` is text. Of several commands, the last is the one that is covered.
const RECIPES: &[&str] = &[
    "APPEND {k} {v}",
    "BITFIELD {k} SET u8 {n}000 1",
    "SET source {v};BITOP NOT {k}:{n} source",
    "RPUSH source {v};BLMOVE source {k} LEFT LEFT 1",
    "RPUSH source {v};BRPOPLPUSH source {k} 1",
    "SET source {v};COPY source {k}:{n}",
    "DECR {k}:{n}",
    "DECRBY {k}:{n} 5",
    "GEOADD {k} 1.{n} 2 {v}{n}",
    "GEOADD source 1 2 {v};GEORADIUS source 1 2 1 km STORE {k}:{n}",
    "GEOADD source 1 2 {v};GEORADIUSBYMEMBER source {v} 1 km STORE {k}:{n}",
    "GEOADD source 1 2 {v};GEOSEARCHSTORE {k}:{n} source FROMLONLAT 1 2 BYRADIUS 1 km",
    "GETSET {k}:{n} {v}",
    "HINCRBY {k} {v}{n} 1",
    "HINCRBYFLOAT {k} {v}{n} 0.5",
    "HMSET {k} {n} {v}",
    "HSET {k} {n} {v}",
    "HSET {k} {n} {v};HEXPIRE {k} 1000 FIELDS 1 {n}",
    "HSET {k} {n} {v};HEXPIREAT {k} 9999999999 FIELDS 1 {n}",
    "HSET {k} {n} {v};HPEXPIRE {k} 1000000 FIELDS 1 {n}",
    "HSET {k} {n} {v};HPEXPIREAT {k} 9999999999000 FIELDS 1 {n}",
    "HSET {k} {n} {v};HGETEX {k} EX 1000 FIELDS 1 {n}",
    "HSETEX {k} EX 1000 FIELDS 1 {n} {v}",
    "HSETNX {k} {n} {v}",
    "INCR {k}:{n}",
    "INCRBY {k}:{n} 5",
    "INCRBYFLOAT {k}:{n} 0.5",
    "RPUSH {k} a;LINSERT {k} AFTER a {v}",
    "RPUSH source {v};LMOVE source {k} LEFT LEFT",
    "LPUSH {k} {v}",
    "RPUSH {k} a;LPUSHX {k} {v}",
    "RPUSH {k} a;LSET {k} -1 {v}",
    "MSET {k}:{n} {v}",
    "MSETNX {k}:{n} {v}",
    "PFADD {k} {n}",
    "PFADD {k} {n};PFDEBUG TODENSE {k}",
    "PFADD source {n};PFMERGE {k} source",
    "PSETEX {k}:{n} 1000000 {v}",
    "SET source {v};RENAME source {k}:{n}{v}",
    "SET source {v};RENAMENX source {k}:{n}",
    r#"RESTORE {k}:{n} 0 "\x04\x01\x01\x66\x01\x76\x09\x00\x7d\x00\x12\x9a\xe5\x00\x6d\x4d""#,
    r#"RPUSH source {v};EVAL "redis.call('restore','{k}:{n}',0,redis.call('dump','source'))" 0"#,
    "RPUSH source {v};RPOPLPUSH source {k}",
    "RPUSH {k} {v}",
    "RPUSH {k} a;RPUSHX {k} {v}",
    "SADD {k} {v}{n}",
    "SADD {k} {n}",
    "SADD source {v};SDIFFSTORE {k}:{n} source",
    "SET {k}:{n} {v}",
    "SET {k}:{n}{v} 1 EX 1000",
    "SETBIT {k} {n}000 1",
    "SETEX {k}:{n} 1000 {v}",
    "SETNX {k}:{n} {v}",
    "SETRANGE {k} {n}000 {v}",
    "SADD source {v};SINTERSTORE {k}:{n} source",
    "SADD source {v}{n};SMOVE source {k} {v}{n}",
    "SADD source {v};SORT source ALPHA STORE {k}:{n}",
    "SADD source {v};SUNIONSTORE {k}:{n} source",
    "XADD {k} * field {v}",
    "XGROUP CREATE {k} group{n} 0 MKSTREAM",
    "ZADD {k} {n} {v}{n}",
    "ZADD source 1 {v};ZDIFFSTORE {k}:{n} 1 source",
    "ZINCRBY {k} 1 {v}{n}",
    "ZADD source 1 {v};ZINTERSTORE {k}:{n} 1 source",
    "ZADD source 1 {v};ZRANGESTORE {k}:{n} source 0 -1",
    "ZADD source 1 {v};ZUNIONSTORE {k}:{n} 1 source",
];

/// These add data only through other commands, or outside the databases.
const INDIRECT: &[&str] = &["eval", "evalsha", "fcall", "function", "once", "script"];

/// Each recipe runs in three shapes: (keys, repetitions for each key, bytes of `{v}`). The store
/// lays out short values, values that grow past 4 KiB and large collections differently, so one
/// shape would miss the overhead of the others.
const SHAPES: [(usize, usize, usize); 3] = [(50, 2, 8), (25, 4, 1100), (1, 150, 100)];

/// What the allocator adds to a small block, on average. It rounds a larger one up by as much as a
/// quarter, for which the automatic quota leaves room.
const PADDING: i64 = 8;

/// Only the store itself runs at an old cluster version.
enum Node {
    FrontEnd(Box<RedisNode>, usize),
    Old(Box<Store>),
}

impl Node {
    fn new() -> Self {
        Self::at(Kv::new(Limits::default()).newest_level())
    }

    fn at(version: u32) -> Self {
        // The history and the feed of changes have their own limit, beside the quota.
        let limits = Limits { history_bytes: 1, ..Limits::default() };
        if version < Kv::new(limits.clone()).newest_level() {
            let mut store = Store::at_cluster_version(limits, version);
            store.database = 1;
            return Self::Old(Box::new(store));
        }

        let mut node = RedisNode::new(limits).unwrap();
        let client = node.connect().unwrap();
        let mut node = Self::FrontEnd(Box::new(node), client);
        node.ask("SELECT 1");
        node
    }

    fn ask(&mut self, commands: &str) -> String {
        match self {
            Self::FrontEnd(node, client) => {
                let lines = commands.replace(';', "\r\n") + "\r\n";
                node.send(*client, lines.as_bytes());
                node.run();
                String::from_utf8_lossy(&node.receive(*client).unwrap()).into()
            }
            Self::Old(store) => {
                let all = commands.split(';').map(|line| Vec::from_iter(line.split_whitespace()));
                all.filter(|words| !words.is_empty()).map(|words| store.log(&words)).collect()
            }
        }
    }

    /// The store's usage, and the bytes that dropping the store frees.
    fn measure(mut self) -> (i64, i64) {
        // The feed keeps its last block of changes, and the session its last replies. These
        // requests make both the same in every measurement.
        let long = "k".repeat(40_000);
        for request in ["DEL source", &format!("SET {long} v"), &format!("DEL {long}")] {
            self.ask(request);
        }
        let store = match &self {
            Self::FrontEnd(node, _) => node.store().clone(),
            Self::Old(store) => store.kv.clone(),
        };
        drop(self);
        let usage = usage_outside_database_0(&store) as i64;
        let freed = allocation_counter::measure(|| drop(store));
        (usage, -freed.bytes_current - freed.count_current * PADDING)
    }
}

#[test]
fn every_command_that_can_add_data_has_a_recipe() {
    let mut node = Node::new();
    let last_name = |recipe: &&str| {
        let command = recipe.rsplit(';').next().unwrap();
        command.split(' ').next().unwrap().to_lowercase()
    };
    let covered: BTreeSet<_> = RECIPES.iter().map(last_name).collect();
    let list = node.ask("COMMAND LIST");
    let names = list.lines().filter(|it| !it.starts_with(['*', '$']));
    let growing =
        names.filter(|name| node.ask(&format!("COMMAND INFO {name}")).contains("denyoom"));
    let growing: Vec<_> = growing.map(|name| name.split('|').next().unwrap()).collect();
    assert!(growing.contains(&"append"), "{growing:?}");
    let is_missing = |name: &&&str| !covered.contains(**name) && !INDIRECT.contains(name);
    let missing: Vec<_> = growing.iter().filter(is_missing).collect();
    assert!(missing.is_empty(), "no recipe for {missing:?}");
}

#[test]
fn data_takes_about_the_memory_that_the_quota_counts() {
    let (_, empty) = Node::new().measure();
    let mut wrong = Vec::new();
    for (recipe, (keys, parts, len)) in
        RECIPES.iter().flat_map(|it| SHAPES.map(|shape| (it, shape))).step_by(scaled(7, 1))
    {
        let (mut node, recipe) = (Node::new(), recipe.replace("{v}", &"v".repeat(len)));
        for part in 1..=parts {
            let recipe = recipe.replace("{n}", &part.to_string());
            let commands = (0..keys).map(|key| recipe.replace("{k}", &format!("key:{key}")));
            let replies = node.ask(&commands.collect::<Vec<_>>().join(";"));
            assert!(!replies.contains("-ERR"), "{recipe:.60}: {replies:.200}");
        }
        let (usage, memory) = node.measure();
        // The margin covers tree nodes that are not full yet.
        if memory - empty > usage + usage / 4 + (8 << 10) {
            wrong.push(format!("{recipe:.40} in {keys} keys: {memory} bytes for {usage}"));
        }
    }
    assert!(wrong.is_empty(), "the quota counts too little: {wrong:#?}");
}

/// For each layout of a value, the commands that add the part `{n}` and those that remove or
/// overwrite it.
const LAYOUTS: &[[&str; 2]] = &[
    ["XADD {k} {n} f {v}", "XDEL {k} {n}"],
    ["XGROUP CREATE {k} {n} 0 MKSTREAM;XGROUP CREATECONSUMER {k} {n} c", "XGROUP DESTROY {k} {n}"],
    [
        "XADD {k} {n} f {v};XGROUP CREATE {k} g 0;XREADGROUP GROUP g c{n} STREAMS {k} >",
        "XGROUP DELCONSUMER {k} g c{n};XDEL {k} {n}",
    ],
    ["LPUSH {k} {v}", "RPOP {k}"],
    ["RPUSH {k} {n}{v}", "LREM {k} 1 {n}{v}"],
    ["HSET {k} {n} {v}", "HDEL {k} {n}"],
    ["HSETEX {k} EX 1000 FIELDS 1 {n} {v}", "HDEL {k} {n}"],
    ["HSETEX {k} EX 1000 FIELDS 1 {n} {v}", "HPERSIST {k} FIELDS 1 {n}"],
    ["SADD {k} {n}{v}", "SREM {k} {n}{v}"],
    ["SADD {k} {n}000000000000000", "SREM {k} {n}000000000000000"],
    ["ZADD {k} {n} {n}{v}", "ZREM {k} {n}{v}"],
    ["SET {k}:{n} {v}", "SET {k}:{n} 1"],
    ["SET {k}:{n}{v} 1 EX 1000", "SET {k}:{n}{v} 1"],
    ["APPEND {k} {v}", "SETRANGE {k} 0 w"],
];

/// A value that grows to `parts` parts of `len` bytes, and then keeps one part in `keeps_one_in`.
#[derive(Clone, Copy, Debug)]
struct Shape {
    layout: [&'static str; 2],
    parts: usize,
    len: usize,
    keeps_one_in: usize,
}

impl Shape {
    fn measure(self, version: u32, keys: usize) -> (i64, i64) {
        let mut node = Node::at(version);
        let [add, remove] = self.layout.map(|it| it.replace("{v}", &"v".repeat(self.len)));
        let added = (1..=self.parts).map(|part| (&add, part));
        let removed = (1..self.parts).filter(|part| part % self.keeps_one_in != 0);
        let steps = added.chain(removed.map(|part| (&remove, part)));
        let lines = Vec::from_iter(steps.map(|(it, part)| it.replace("{n}", &part.to_string())));
        for key in 0..keys {
            for batch in lines.chunks(16) {
                let replies = node.ask(&batch.join(";").replace("{k}", &format!("key:{key}")));
                assert!(!replies.contains("-ERR"), "{self:?}: {replies:.200}");
            }
        }
        node.measure()
    }

    /// The memory of further keys, in percent of their charge. Comparing two stores cancels what a
    /// store takes without any key.
    fn percent_of_charge(self, version: u32) -> i64 {
        let keys = (120 / self.parts).max(2);
        let (base_usage, base_memory) = self.measure(version, 1);
        let (usage, memory) = self.measure(version, 1 + keys);
        100 * (memory - base_memory) / (usage - base_usage)
    }
}

/// The most memory that a value may take, in percent of its charge.
const MAX_PERCENT: i64 = 115;

proptest! {
    #![proptest_config(ProptestConfig {
        cases: scaled(6, 40),
        max_shrink_iters: 0,
        ..ProptestConfig::default()
    })]

    #[test]
    fn a_value_of_any_shape_takes_about_its_charge(
        layout in select(LAYOUTS),
        parts in prop_oneof![1..4_usize, 4..40_usize, 120..200_usize],
        len in prop_oneof![1..9_usize, 9..600_usize, 1000..1100_usize, 4000..4200_usize],
        keeps_one_in in select(&[1_usize, 1, 2, 10, 1000][..]),
    ) {
        let shape = Shape { layout, parts, len, keeps_one_in };
        let percent = shape.percent_of_charge(Kv::new(Limits::default()).newest_level());
        prop_assert!(percent <= MAX_PERCENT, "{:?} takes {}% of its charge", shape, percent);
    }
}

/// Just above these lengths, a value, a name or a leaf takes another allocation.
#[test]
fn a_value_just_above_a_change_of_its_layout_takes_about_its_charge() {
    let version = Kv::new(Limits::default()).newest_level();
    let edges = [(1, 16, 1), (2, 513, 1), (3, 350, 1), (2, 4096, 1), (135, 1, 1), (135, 66, 10)];
    let shapes = LAYOUTS.iter().flat_map(|&layout| {
        edges.map(|(parts, len, keeps_one_in)| Shape { layout, parts, len, keeps_one_in })
    });
    let measured = shapes.step_by(scaled(17, 1)).map(|it| (it.percent_of_charge(version), it));
    let wrong = Vec::from_iter(measured.filter(|(percent, _)| *percent > MAX_PERCENT));
    assert!(wrong.is_empty(), "in percent of the charge: {wrong:?}");
}

#[test]
fn fixed_costs_count_from_cluster_version_8() {
    // A new stream, and a hash that has kept its index.
    for (layout, parts) in [(LAYOUTS[0], 1), (LAYOUTS[5], 130)] {
        let shape = Shape { layout, parts, len: 1, keeps_one_in: 1000 };
        let [old, new] = [7, 8].map(|version| shape.percent_of_charge(version));
        assert!(old > 200 && (70..=MAX_PERCENT).contains(&new), "{shape:?}: {old}%, then {new}%");
    }
}
