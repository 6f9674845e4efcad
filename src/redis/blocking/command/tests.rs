//! What the probe of a waiting client changes in a store, and what its result means.

use super::*;
use crate::kv::redis::request::Request;
use crate::kv::redis::response::{self, End, JobResult};
use crate::kv::{Command, Kv, Limits, Reply, SessionSeq};
use crate::machine::{At, StateMachine};
use crate::redis::blocking::clients::probed;
use crate::redis::blocking::waiters::Outcome;
use crate::resp::{Value, Version};

const STREAMS: [&str; 2] = ["s", "t"];

/// Runs jobs at a time of the test's choice.
struct Store {
    kv: Kv,
    at: At,
}

impl Store {
    const SESSION: u64 = 2;

    fn new() -> Self {
        let mut store = Self { kv: Kv::new(Limits::default()), at: At { index: 0, time_ms: 0 } };
        store.apply(&Command::Raise { cluster_version: store.kv.newest_level() }.to_bytes());
        store.apply(&Command::OpenSession.to_bytes());
        store
    }

    fn apply(&mut self, command: &Bytes) -> Reply {
        self.at.index += 1;
        self.kv.apply(self.at, command)
    }

    fn run(&mut self, job: Job) -> JobResult {
        let seq = self.at.index;
        let numbers = SessionSeq { session: Self::SESSION, seq, lowest_unanswered: seq };
        let unix_us = 1000 * (1_800_000_000_000 + self.at.time_ms);
        let request: Request = Request { unix_us, seed: 0, jobs: vec![job] };
        let reply = self.apply(&numbers.command(&request.encode()));
        response::decode(&reply).unwrap().remove(0)
    }

    /// The reply in RESP2, on one line.
    fn ask(&mut self, line: &str) -> String {
        let mut out = Vec::new();
        self.run(Job::of(Mode::Pipeline, [call(line)])).replies[0].write(Version::Two, &mut out);

        let reply = String::from_utf8(out).unwrap().replace("\r\n", " ");
        assert!(!reply.starts_with('-'), "{line}: {reply}");
        reply
    }

    fn probe_as(&mut self, consumer: &str) {
        let call = call(&format!("XREADGROUP GROUP g {consumer} BLOCK 0 STREAMS s t > >"));
        let wait = Blocking::parse(call.database, &call.words).unwrap().wait;
        let result = self.run(probe(&call, &wait));

        // After a failed probe the command itself is sent, and could overtake earlier consumers.
        let outcome = probed(&wait.demand, result);
        assert!(matches!(outcome, Outcome::Probed { .. }), "{outcome:?}");
    }

    /// Returns the consumers, pending entries and stream position of the group `g`, so that a test
    /// can tell whether a command has changed them.
    fn describe(&mut self, key: &str) -> String {
        self.ask(&format!("XINFO CONSUMERS {key} g"))
            + &self.ask(&format!("XPENDING {key} g - + 10"))
            + &self.ask(&format!("XINFO GROUPS {key}"))
    }
}

fn call(line: &str) -> Call {
    Call { database: 3, words: line.split(' ').map(|word| word.to_string().into()).collect() }
}

/// A probe that delivered an entry would lose it, or count a delivery that no client has seen.
#[test]
fn each_probe_resets_the_idle_time_of_its_consumer_and_changes_nothing_else() {
    let mut store = Store::new();
    // In each stream, both consumers have a pending entry, and one entry is undelivered.
    for (key, ms) in STREAMS.into_iter().zip([1, u64::MAX]) {
        store.ask(&format!("XGROUP CREATE {key} g 0 MKSTREAM"));
        for seq in 1..=3 {
            store.ask(&format!("XADD {key} {ms}-{seq} f v"));
        }
        for consumer in ["first", "second"] {
            store.ask(&format!("XREADGROUP GROUP g {consumer} COUNT 1 STREAMS {key} >"));
        }
    }

    for _ in 0..3 {
        store.at.time_ms += 1000;
        let expected = STREAMS.map(|key| {
            let before = store.describe(key);
            assert!(before.contains("first $7 pending :1 $4 idle :1000 "), "{before}");
            before.replacen("idle :1000 ", "idle :0 ", 1)
        });

        store.probe_as("first");
        assert_eq!(STREAMS.map(|key| store.describe(key)), expected);
    }

    store.probe_as("new");
    for key in STREAMS {
        let after = store.describe(key);
        assert!(after.contains("new $7 pending :0 $4 idle :0 "), "{after}");
    }
}

#[test]
fn a_probe_succeeds_only_if_it_commits_and_every_key_has_a_length_or_a_group() {
    let group = || Demand::Group("g".into());
    let (no_entries, error) = (|| Value::Groups(Vec::new()), || Value::error("NOGROUP no"));
    for (demand, replies, end, expected) in [
        (Demand::List, [Value::Int(0), Value::Int(2)], End::Committed, Some((8, vec![0, 2]))),
        (Demand::List, [Value::Int(0), Value::Int(2)], End::Stopped, None),
        (Demand::List, [error(), Value::Int(2)], End::Committed, None),
        // The probe of a group has not looked for entries, even those of its own revision.
        (group(), [no_entries(), no_entries()], End::Committed, Some((7, vec![]))),
        (group(), [no_entries(), error()], End::Committed, None),
        (group(), [no_entries(), Value::NullArray], End::Aborted, None),
    ] {
        let result = JobResult::of(7, &replies, end).decode();
        let found = match probed(&demand, result) {
            Outcome::Probed { unseen, lengths } => Some((unseen, lengths)),
            Outcome::Failed(_) => None,
            other => panic!("{other:?}"),
        };
        assert_eq!(found, expected, "{replies:?}");
    }
}
