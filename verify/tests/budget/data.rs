//! Stores that hold the largest data of each type, in several expensive shapes.

use std::time::Duration;

use bytes::Bytes;
use raftkv::kv::{Command, Kv, Limits, Maintenance, Quota, Reply};
use raftkv::machine::{At, StateMachine};
use raftkv::testkit::RedisRequest;
use raftkv::testkit::budget::with_max_work;
use raftkv::users::Principal;

use crate::measure::{is_full, max_work};

pub const MAX_VALUE: usize = 8 << 20;
pub const MAX_KEY: usize = 64 << 10;
pub const SESSION: u64 = 2;

pub type Words = Vec<Bytes>;

pub fn words(line: &str) -> Words {
    line.split(' ').map(|word| word.to_string().into()).collect()
}

/// A state machine with one session. A clone takes O(1).
#[derive(Clone)]
pub struct Store {
    pub kv: Kv,
    pub index: u64,
}

impl Store {
    /// The smallest node has 512 MiB. There is no quota, so that only the budget refuses requests.
    pub fn new(cluster_version: u32) -> Self {
        let kv = Kv::new(Limits::default());
        let mut store = Self { kv, index: 0 };
        store.apply(&Command::Raise { cluster_version }.to_bytes());
        let opened = store.apply(&Command::OpenSession.to_bytes());
        assert_eq!(opened, Reply::Opened(SESSION));
        store.apply(&Principal::Node.with_header(&Maintenance::Quota(Quota::Unlimited).to_bytes()));
        store.apply(&Kv::limit_memory(Some(512 << 20)).unwrap());
        store
    }

    pub fn newest() -> Self {
        Self::new(Kv::new(Limits::default()).newest_level())
    }

    /// Lowers the limits on work and on a script's time for the requests from now on.
    pub fn with_less_work(mut self) -> Self {
        if !is_full() {
            let time = Duration::from_millis(100);
            self.kv = with_max_work(self.kv, max_work()).with_script_time_limit(Some(time));
        }
        self
    }

    pub fn next(&self) -> At {
        At { index: self.index + 1, time_ms: 0 }
    }

    pub fn apply(&mut self, command: &Bytes) -> Reply {
        let reply = self.kv.apply(self.next(), command);
        self.index += 1;
        reply
    }

    pub fn command(&self, request: &RedisRequest) -> Bytes {
        request.command(SESSION, self.index)
    }

    /// Executes a request, and returns the beginning of its first reply.
    pub fn submit(&mut self, request: &RedisRequest) -> String {
        let mut command = self.command(request);
        if Kv::needs_evaluation(&command) {
            command = self.kv.evaluate(self.next(), &command);
        }
        shown(&self.apply(&command))
    }

    pub fn run(&mut self, words: &Words) -> String {
        let reply = self.submit(&RedisRequest::new(0, words).unwrap());
        assert!(!reply.starts_with('-'), "{:?}: {reply}", words[0]);
        reply
    }

    /// Runs a command with the words of all items appended, a thousand items at a time.
    pub fn load(&mut self, command: &str, items: impl IntoIterator<Item = Words>) {
        let mut items = items.into_iter().peekable();
        while items.peek().is_some() {
            let mut call = words(command);
            let mut bytes = 0;
            for item in items.by_ref().take(1000) {
                bytes += item.iter().map(Bytes::len).sum::<usize>();
                call.extend(item);
                if bytes >= MAX_VALUE / 2 {
                    break;
                }
            }
            self.run(&call);
        }
    }

    /// A replica that has started from a snapshot. Its trees and strings have other shapes.
    pub fn restored(&self) -> Self {
        let mut bytes = Vec::new();
        Kv::write_snapshot(&self.kv.snapshot(), &mut bytes).unwrap();
        let kv = self.kv.restore(&mut &bytes[..]).unwrap();
        Self { kv, ..*self }
    }

    pub fn used_bytes(&self) -> u64 {
        let gauges = self.kv.gauges();
        gauges.iter().find(|it| it.0 == "used_bytes").unwrap().1
    }
}

/// The beginning of the first reply to a Redis request.
pub fn shown(reply: &Reply) -> String {
    let bytes = RedisRequest::reply(reply).unwrap_or_else(|| panic!("no reply: {reply:?}"));
    let text = String::from_utf8_lossy(&bytes[..bytes.len().min(200)]);
    text.trim_end().replace("\r\n", " ")
}

/// A store whose key `k` has the data. `k2` is a copy.
pub struct Data {
    pub name: &'static str,
    pub store: Store,
    /// A member, field or element of `k`.
    pub member: Bytes,
}

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Type {
    String,
    List,
    Hash,
    Set,
    SortedSet,
    Stream,
    Keyspace,
}

/// Digits with a long common prefix, which make comparisons slow.
pub fn name(number: usize, len: usize) -> Bytes {
    let digits = number.to_string();
    ("0".repeat(len.saturating_sub(digits.len())) + &digits).into()
}

fn data(name: &'static str, member: Bytes, fill: impl FnOnce(&mut Store)) -> Data {
    let mut store = Store::newest();
    fill(&mut store);
    store.run(&words("copy k k2"));
    let store = store.with_less_work();
    Data { name, store, member }
}

/// Three shapes: very many members, the most that are searched linearly, and the longest.
fn collections(command: &str, many: usize, item: fn(Bytes) -> Words) -> Vec<Data> {
    let shapes = [("many", many, 1), ("unindexed", 128, 100), ("long", 2, MAX_VALUE / 2)];
    let fill = |(shape, count, len)| {
        let items = (0..count).map(|number| item(name(number, len)));
        data(shape, name(count - 1, len), |it| it.load(command, items))
    };
    shapes.map(fill).into()
}

fn strings() -> Vec<Data> {
    let part = name(1, 4100);
    let append = |store: &mut Store| {
        for _ in 0..MAX_VALUE / part.len() {
            store.run(&vec!["append".into(), "k".into(), part.clone()]);
        }
    };
    let set = |len| move |store: &mut Store| store.load("set k", [vec![name(1, len)]]);
    vec![
        data("longest", "1".into(), set(MAX_VALUE - 20_000)),
        data("appended", "1".into(), append),
        data("inline", "1".into(), set(4000)),
    ]
}

fn streams() -> Vec<Data> {
    let fill = |count: usize, fields: Words, consumers: usize| {
        move |store: &mut Store| {
            store.run(&words("xgroup create k g 0 mkstream"));
            for _ in 0..count {
                store.run(&[words("xadd k 0-*"), fields.clone()].concat());
            }
            // Deliver the first half of the entries, which makes them pending.
            for consumer in 0..consumers {
                let each = count / 2 / consumers;
                let read = format!("xreadgroup group g {consumer} count {each} streams k >");
                store.run(&words(&read));
                store.run(&words(&format!("xgroup create k {consumer} 0")));
            }
        }
    };
    let long = vec!["f".into(), name(1, MAX_VALUE - 1)];
    vec![
        data("many", "0-1".into(), fill(150_000, words("f v"), 1)),
        data("consumers", "0-1".into(), fill(40_000, words("f v"), 20_000)),
        data("long", "0-1".into(), fill(2, long, 1)),
        data("fields", "0-1".into(), fill(20, vec![Bytes::new(); 99_000], 1)),
    ]
}

fn keyspaces() -> Vec<Data> {
    let shapes = [
        ("many", 99_000, 1, 1),
        ("long names", 400, MAX_KEY, 1),
        ("inline values", 10_000, 1, 4000),
    ];
    let fill = |(shape, count, key, value)| {
        let pairs = (0..count).map(|number| vec![name(number, key), name(1, value)]);
        data(shape, name(count - 1, key), |store| {
            store.load("mset", pairs);
            store.load("rpush k", (0..count.min(2000)).map(|it| vec![name(it, 1)]));
            let patterns = (0..2000).map(|it| words(&format!("\u{1}*{it}?* 1")));
            store.run(&[words("subscribers 1 1 1"), patterns.flatten().collect()].concat());
        })
    };
    shapes.map(fill).into()
}

impl Type {
    pub fn data(self) -> Vec<Data> {
        match self {
            Self::String => strings(),
            Self::List => {
                let mut all = collections("rpush k", 1_000_000, |it| vec![it]);
                let bits = (0..2_000_000).map(|number| vec![name(number % 2, 1)]);
                all.push(data("alternating", "1".into(), |it| it.load("rpush k", bits)));
                let long = (0..8).map(|number| name(number, MAX_VALUE / 2));
                let mixed = long.chain((0..300_000).map(|_| "9".into())).map(|it| vec![it]);
                all.push(data("mixed", "9".into(), |it| it.load("rpush k", mixed)));
                all
            }
            Self::Hash => {
                let mut all = collections("hset k", 400_000, |it| vec![it, "1".into()]);
                let fields = (0..128).map(|number| vec![name(number, 1), name(1, 128 << 10)]);
                all.push(data("long values", "1".into(), |it| it.load("hset k", fields)));
                all
            }
            Self::Set => collections("sadd k", 400_000, |it| vec![it]),
            Self::SortedSet => collections("zadd k", 300_000, |it| vec!["0.1".into(), it]),
            Self::Stream => streams(),
            Self::Keyspace => keyspaces(),
        }
    }
}
