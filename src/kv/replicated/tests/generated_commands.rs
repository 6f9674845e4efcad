//! Rules for all Redis commands, on calls that are generated from the syntax of each.

use std::fmt::Write as _;

use super::*;
use crate::kv::data::digest::mix;
use crate::kv::keyspace::read_sample;
use crate::kv::policy::budget;
use crate::kv::redis::table::{self, SCRIPT, Spec, WRITE};
use crate::testkit::RedisRequest;

/// The calls of each command.
const CALLS: usize = 60;
const KEYS: [&str; 14] = [
    "string",
    "bitmap",
    "hyperloglog",
    "dense",
    "list",
    "hash",
    "set",
    "integers",
    "sorted-set",
    "geo",
    "stream",
    "expiring",
    "missing",
    "absent",
];
const SETUP: &str = "SET string 1;SETBIT bitmap 70000 1;SETBIT bitmap 9 1;PFADD hyperloglog 1 2;\
    PFADD dense 1 2 3;PFDEBUG TODENSE dense;RPUSH list 1 2 3 1;HSET hash 1 1 2 2 3 3;\
    HPEXPIRE hash 500 FIELDS 1 2;SADD set 1 2 a;SADD integers 1 2 3;\
    ZADD sorted-set 1 1 1.25 2 2 3 0.1 a;GEOADD geo 1 1 1 1.01 1 2;XADD stream 1 a b;\
    XADD stream 2 a b;XADD stream 3 c d e f;XGROUP CREATE stream 1 0;\
    XREADGROUP GROUP 1 1 COUNT 2 STREAMS stream >;SET expiring 1 PX 500";

#[derive(Clone)]
pub(super) struct Client {
    pub replica: Replica,
    session: u64,
    seq: u64,
}

impl Client {
    pub fn new() -> Self {
        let mut replica = Replica::new(Limits::default());
        replica.apply(&Command::Raise { cluster_version: cluster_version::V10_OUTAGES });
        let mut client = Self { session: replica.open(), replica, seq: 0 };
        for line in SETUP.split(';') {
            let words: Vec<_> = line.split(' ').collect();
            assert_ne!(client.log(&RedisRequest::new(0, &words).unwrap())[0], b'-', "{line}");
        }
        client
    }

    pub fn log(&mut self, request: &RedisRequest) -> Vec<u8> {
        self.seq += 1;
        self.replica.at.index += 1;
        let reply =
            self.replica.kv.apply(self.replica.at, &request.command(self.session, self.seq));
        RedisRequest::reply(&reply).expect("a logged command is executed")
    }

    /// The contents and the TTLs of all keys, as a logged read sees them.
    fn contents(&self) -> Vec<Vec<u8>> {
        let mut copy = self.clone();
        let reads = KEYS.iter().flat_map(|key| [["DUMP", key], ["PTTL", key]]);
        let reads = reads.chain([["KEYS", "*"]]);
        reads.map(|words| copy.log(&RedisRequest::new(0, &words).unwrap())).collect()
    }
}

struct Generator {
    state: u64,
    /// The key that has the command's type, if there is one.
    own_key: Option<&'static str>,
    words: Vec<String>,
}

impl Generator {
    fn pick<T: Copy>(&mut self, all: &[T]) -> T {
        self.state += 1;
        all[(mix(self.state) % all.len() as u64) as usize]
    }

    fn add(&mut self, mut syntax: &str) {
        while !syntax.is_empty() {
            let mut depth = 0;
            let end = syntax.find(|letter| {
                depth += i32::from(letter == '[') - i32::from(letter == ']');
                depth == 0 && letter == ' '
            });
            let (part, rest) = syntax.split_at(end.unwrap_or(syntax.len()));
            match part.strip_prefix('[').and_then(|part| part.strip_suffix(']')) {
                Some(_) if self.pick(&[true, true, false]) => {}
                // In `EX seconds|PX ms`, each alternative has several words.
                Some(inner) if inner.contains("s|") || inner.contains("e|") => {
                    let chosen = self.pick(&Vec::from_iter(inner.split('|')));
                    self.add(chosen);
                }
                Some(inner) => self.add(inner),
                None => self.add_word(part),
            }
            syntax = rest.trim_start();
        }
    }

    fn add_word(&mut self, choices: &str) {
        let word = match self.pick(&Vec::from_iter(choices.split('|'))) {
            "..." => return,
            "key" | "source" | "destination" | "newkey" => {
                let any = self.pick(&KEYS);
                let own = self.own_key.unwrap_or(any);
                self.pick(&[own, own, any, "missing"])
            }
            "numkeys" | "numfields" | "count" | "group" | "consumer" => "1",
            "start" | "min" | "id" | "cursor" | "bit" => self.pick(&["0", "0", "1"]),
            "stop" | "end" | "max" => self.pick(&["-1", "9", "70000"]),
            "encoding" => "u8",
            name if name.starts_with(char::is_lowercase) => self.pick(&["0", "1", "2", "9"]),
            keyword => keyword,
        };
        self.words.push(word.into());
    }
}

/// Calls that follow the command's syntax. They depend on nothing but its row in the table.
pub(super) fn calls(spec: &Spec) -> Vec<Vec<String>> {
    let mut generator = Generator {
        state: crc32c::crc32c(spec.name.as_bytes()).into(),
        own_key: KEYS.contains(&spec.group).then_some(spec.group),
        words: Vec::new(),
    };
    let call = |_| {
        generator.words.push(spec.name.into());
        generator.add(spec.syntax);
        std::mem::take(&mut generator.words)
    };
    (0..CALLS).map(call).filter(|words| spec.accepts(words.len())).collect()
}

pub(super) fn specs() -> impl Iterator<Item = &'static Spec> {
    table::public_specs().filter(|spec| !spec.is(SCRIPT))
}

/// A replica refuses a logged command whose charged work exceeds the budget. If a release charged
/// or replied differently, replicas of two releases would diverge. `generated_commands.txt` records
/// the work and the replies of each command, so a new command needs a line there.
#[test]
fn logged_commands_keep_their_replies_and_their_charges() {
    let start = Client::new();
    let mut table = String::new();
    for spec in specs() {
        let (before, mut replies) = (budget::total_work(), 0);
        for words in calls(spec) {
            let reply = start.clone().log(&RedisRequest::new(0, &words).unwrap());
            replies = crc32c::crc32c_append(replies, &reply);
        }
        let work = budget::total_work() - before;
        writeln!(table, "{} {work} {replies:08x}", spec.name).unwrap();
    }

    let recorded = Vec::from_iter(include_str!("generated_commands.txt").lines());
    let changed: Vec<_> = table.lines().filter(|line| !recorded.contains(line)).collect();
    assert!(changed.is_empty(), "name, work and checksum of the replies:\n{}", changed.join("\n"));
}

#[test]
fn a_query_answers_a_write_only_if_logging_it_would_change_nothing() {
    let mut answered = std::collections::BTreeSet::new();
    // At the later time, a field is overdue too.
    for (now_ms, overdue) in [(0, &[][..]), (600, &["expiring"]), (600, &KEYS[..KEYS.len() - 2])] {
        let mut start = Client::new();
        for key in overdue {
            start.log(&RedisRequest::new(0, &["PEXPIRE", key, "500"]).unwrap());
        }
        start.replica.at.time_ms = now_ms;
        let contents = start.contents();
        for (spec, words) in specs()
            .filter(|spec| spec.is(WRITE))
            .flat_map(|spec| calls(spec).into_iter().map(move |words| (spec, words)))
        {
            let request = RedisRequest::new(0, &words).unwrap();
            let query = request.as_tentative().query().unwrap();
            let Some(reply) = RedisRequest::reply(&start.replica.kv.query(now_ms, &query)) else {
                continue;
            };

            let mut logged = start.clone();
            assert_eq!(reply, logged.log(&request), "at {now_ms}: {words:?}");
            assert!(logged.contents() == contents, "a write is lost at {now_ms}: {words:?}");
            let names_overdue_key = overdue.contains(&&*words[1]);
            assert!(!names_overdue_key, "only the log may find a key expired: {words:?}");
            answered.insert(spec.name);
        }
    }

    for name in "bitfield del getex hdel pfadd rpop rpoplpush sadd set xtrim zpopmin".split(' ') {
        assert!(answered.contains(name), "{name} is always logged");
    }
    for name in ["blpop", "flushdb", "publish", "xack", "xreadgroup"] {
        assert!(!answered.contains(name), "{name} is not logged");
    }
}

#[test]
fn a_write_counts_as_a_use_of_its_key_even_if_it_changes_nothing() {
    let start = Client::new();
    let modified = |client: &Client, key: &str| {
        let keys = &client.replica.kv.keyspace.db0;
        Some(keys.details()?.stamp(keys.value(key.as_bytes())?).modified)
    };
    let policy = RedisRequest::new(0, &["setmemory", "maxmemory-policy", "allkeys-lru"]).unwrap();

    let (mut unchanged, mut missed) = (0, std::collections::BTreeSet::new());
    for spec in specs().filter(|spec| spec.is(WRITE)) {
        for words in calls(spec) {
            // A command with several keys may have no reason to look at some.
            let [key] = Vec::from_iter(spec.keys(&words))[..] else {
                continue;
            };
            let request = RedisRequest::new(0, &words).unwrap();
            // Copies of a store share their sample, so each copy sets the policy itself.
            let mut client = start.clone();
            assert_eq!(client.log(&policy), b"+OK\r\n");
            if client.log(&request)[0] == b'-' || modified(&client, key) != modified(&start, key) {
                continue;
            }

            let sample = client.replica.kv.keyspace.eviction.sample.as_ref().unwrap().due(0);
            let reads = sample.iter().flat_map(|(_, sample)| read_sample::decode(sample).unwrap());
            let is_sampled = { reads }.any(|read| read.key == key.as_bytes());
            if is_sampled != modified(&start, key).is_some() {
                missed.insert(words.join(" "));
            }
            unchanged += usize::from(is_sampled);
        }
    }
    assert!(missed.is_empty(), "eviction misjudges the use of a key: {missed:?}");
    assert!(unchanged > 200, "{unchanged}");
}
