//! The quota protects a node only if it counts about the memory that data takes, however the data
//! was built. This test is here because it needs the counting allocator.

use std::collections::BTreeSet;

use raftkv::kv::Limits;
use raftkv::testkit::{RedisNode, scaled, usage_outside_database_0};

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

struct Node(RedisNode, usize);

impl Node {
    fn new() -> Self {
        // The history and the feed of changes have their own limit, beside the quota.
        let limits = Limits {
            history_bytes: 1,
            ..Limits::default()
        };
        let mut node = RedisNode::new(limits).unwrap();
        let client = node.connect().unwrap();
        let mut node = Self(node, client);
        node.ask("SELECT 1");
        node
    }

    fn ask(&mut self, commands: &str) -> String {
        let lines = commands.replace(';', "\r\n") + "\r\n";
        self.0.send(self.1, lines.as_bytes());
        self.0.run();
        String::from_utf8_lossy(&self.0.receive(self.1).unwrap()).into()
    }

    /// The store's usage, and the bytes that dropping the store frees.
    fn measure(mut self) -> (i64, i64) {
        // The feed keeps its last block of changes, and the session its last replies. These
        // requests make both the same in every measurement.
        let long = "k".repeat(40_000);
        for request in [
            "DEL source",
            &format!("SET {long} v"),
            &format!("DEL {long}"),
        ] {
            self.ask(request);
        }
        let store = self.0.store().clone();
        drop(self);
        let usage = usage_outside_database_0(&store) as i64;
        (
            usage,
            -allocation_counter::measure(|| drop(store)).bytes_current,
        )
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
    let growing = names.filter(|name| {
        node.ask(&format!("COMMAND INFO {name}"))
            .contains("denyoom")
    });
    let growing: Vec<_> = growing
        .map(|name| name.split('|').next().unwrap())
        .collect();
    assert!(growing.contains(&"append"), "{growing:?}");
    let is_missing = |name: &&&str| !covered.contains(**name) && !INDIRECT.contains(name);
    let missing: Vec<_> = growing.iter().filter(is_missing).collect();
    assert!(missing.is_empty(), "no recipe for {missing:?}");
}

#[test]
fn data_takes_about_the_memory_that_the_quota_counts() {
    let (_, empty) = Node::new().measure();
    let mut wrong = Vec::new();
    for (recipe, (keys, parts, len)) in RECIPES
        .iter()
        .flat_map(|it| SHAPES.map(|shape| (it, shape)))
        .step_by(scaled(7, 1))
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
            wrong.push(format!(
                "{recipe:.40} in {keys} keys: {memory} bytes for {usage}"
            ));
        }
    }
    assert!(wrong.is_empty(), "the quota counts too little: {wrong:#?}");
}
