//! How much memory clients and keys take, in processes of their own so that nothing else moves.

use std::{env, fs, process};

use bytes::Bytes;
use raftkv::kv::{Command, Kv, Limits, Op, Reply};
use raftkv::machine::{At, StateMachine};

use crate::common::in_own_process;

const CLIENTS: u64 = 100_000;

/// As in the course.
const VALUE: usize = 1000;

/// What a client may leave behind in memory beyond its session, in bytes.
const MOST: u64 = 200;

/// What a key may take more at cluster version 2 than at 1, in bytes: its version, its revisions
/// and how long it stays.
const MOST_FOR_A_STAMP: u64 = 32;

/// What a key may take beside its own bytes and those of its value, and a quarter of them.
const MOST_BESIDE: u64 = 250;

/// How many keys are put to find that out.
const KEYS: u64 = 200_000;

/// The memory of this process in bytes, without its code, which the kernel may evict at any time.
fn resident() -> u64 {
    let status = fs::read_to_string("/proc/self/status").unwrap();
    let line = status.lines().find(|line| line.starts_with("RssAnon:"));
    let kib = line.and_then(|line| line.split_whitespace().nth(1));
    kib.unwrap().parse::<u64>().unwrap() << 10
}

/// Each client has a session, and puts a value of its own to the same key. That key's value, and
/// what has to be known of each client so that its last write is not executed twice, is all that
/// may be left.
#[test]
fn a_hundred_thousand_clients_leave_little_more_than_their_sessions() {
    let test = "memory::a_hundred_thousand_clients_leave_little_more_than_their_sessions";
    in_own_process(test, measure_clients);
}

fn measure_clients() {
    let mut store = Kv::new(Limits { max_sessions: 2 * CLIENTS as usize, ..Limits::default() });
    let mut index = 0;
    let mut apply = |store: &mut Kv, command: &Command| {
        index += 1;
        let at = At { index, time_ms: index };
        store.apply(at, &command.to_bytes())
    };
    let empty = resident();
    for client in 1..=CLIENTS {
        assert_eq!(apply(&mut store, &Command::OpenSession), Reply::Opened(client));
    }
    let opened = resident();
    for session in 1..=CLIENTS {
        let put = Command::Execute {
            session,
            seq: 1,
            lowest_unanswered: 1,
            op: Op::Put { key: "key".into(), value: Bytes::from(vec![session as u8; VALUE]) },
        };
        assert_eq!(apply(&mut store, &put), Reply::Done);
    }
    let written = resident();
    let [session, more] = [opened - empty, written.saturating_sub(opened)].map(|b| b / CLIENTS);
    println!("{session} bytes for each session, {more} for each client's last write");
    assert!(more <= MOST, "{more} bytes for each client beyond its session");
    let gauges = store.gauges();
    assert!(gauges.contains(&("sessions", CLIENTS)) && gauges.contains(&("keys", 1)));
}

/// A store to be filled: its cluster version, how many keys it gets, and how long they and their
/// values are.
#[derive(Clone, Copy)]
struct Fill {
    cluster_version: u32,
    keys: u64,
    key: usize,
    value: usize,
}

impl Fill {
    const VARIABLE: &str = "RAFTKV_TEST_FILLS";

    /// Fills the store in a process of its own, which runs this test: memory that was used before
    /// would be used again. Returns how many bytes each key takes.
    fn measure(self, test: &str) -> u64 {
        let Self { cluster_version, keys, key, value } = self;
        let mut process = process::Command::new(env::current_exe().unwrap());
        let process = process
            .args(["--exact", test, "--nocapture"])
            .env(Self::VARIABLE, format!("{cluster_version} {keys} {key} {value}"));
        let output = String::from_utf8(process.output().unwrap().stdout).unwrap();
        let (_, told) = output.split_once("each takes ").expect("the process tells it");
        told.split_whitespace().next().unwrap().parse().unwrap()
    }

    /// What this process has to fill, if it is such a one.
    fn of_this_process() -> Option<Self> {
        let text = env::var(Self::VARIABLE).ok()?;
        let numbers: Vec<u64> = text.split(' ').map(|word| word.parse().unwrap()).collect();
        Some(Self {
            cluster_version: numbers[0] as u32,
            keys: numbers[1],
            key: numbers[2] as usize,
            value: numbers[3] as usize,
        })
    }

    /// Puts the keys into a new store, and prints how much memory each of them takes. The latest
    /// changes are left out: they have a limit of their own.
    fn run(self) {
        let before = resident();
        let mut store = Kv::new(Limits { history_bytes: 1, ..Limits::default() });
        let mut index = 1_000_000;
        let mut apply = |command: &Command| {
            index += 1;
            store.apply(At { index, time_ms: 0 }, &command.to_bytes())
        };
        apply(&Command::Raise { cluster_version: self.cluster_version });
        let Reply::Opened(session) = apply(&Command::OpenSession) else {
            panic!("a session must open");
        };
        for seq in 1..=self.keys {
            // In an order in which the nodes of the map fill evenly.
            let number = seq * 7919 % 1_000_003;
            let put = Command::Execute {
                session,
                seq,
                lowest_unanswered: seq,
                op: Op::Put {
                    key: format!("{number:0width$}", width = self.key).into(),
                    value: vec![b'x'; self.value].into(),
                },
            };
            assert_eq!(apply(&put), Reply::Done);
        }
        println!("each takes {}", (resident() - before) / self.keys);
    }
}

#[test]
fn a_version_and_revisions_add_little_memory_per_key() {
    const NAME: &str = "memory::a_version_and_revisions_add_little_memory_per_key";
    if let Some(fill) = Fill::of_this_process() {
        return fill.run();
    }
    let each = [1, 2].map(|cluster_version| {
        let fill = Fill { cluster_version, keys: KEYS, key: 16, value: 128 };
        fill.measure(NAME)
    });
    println!("{} bytes for each key without a stamp, {} with one", each[0], each[1]);
    assert!(each[1] - each[0] <= MOST_FOR_A_STAMP);
}

/// Prints the table of docs/operate/sizing.md.
#[test]
fn a_key_needs_its_size_plus_a_bounded_overhead() {
    const NAME: &str = "memory::a_key_needs_its_size_plus_a_bounded_overhead";
    if let Some(fill) = Fill::of_this_process() {
        return fill.run();
    }
    println!("| key | value | in memory |\n| --- | --- | --- |");
    for (key, value) in [(16, 16), (16, 100), (64, 100), (16, 1000), (16, 10_000)] {
        let keys = KEYS / 5;
        let fill = Fill { cluster_version: 2, keys, key, value };
        let takes = fill.measure(NAME);
        println!("| {key} | {value} | {takes} |");
        let size = (key + value) as u64;
        assert!(takes < size + size / 4 + MOST_BESIDE, "{takes} for {size}");
    }
}
