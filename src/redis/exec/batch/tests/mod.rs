mod random;

use proptest::prelude::*;

use super::*;
use crate::kv::{Kv, Limits};
use crate::machine::{At, StateMachine};
use crate::redis::commands::spec::{Handler, Spec};
use crate::redis::commands::table::{COMMANDS, find};

/// A store in memory, which counts the entries that its log would have.
struct Store {
    kv: Kv,
    entries: u64,
}

impl Store {
    fn new() -> Self {
        Self::with(Limits::default())
    }

    fn with(limits: Limits) -> Self {
        let mut store = Self {
            kv: Kv::new(limits),
            entries: 0,
        };
        store.apply(&Command::Raise { level: 2 }.to_bytes());
        store.apply(&Command::OpenSession.to_bytes());
        store
    }

    fn apply(&mut self, command: &Bytes) -> Reply {
        self.entries += 1;
        let (index, time_ms) = (self.entries, 0);
        self.kv.apply(At { index, time_ms }, command)
    }

    fn admit(&self, op: &Op) -> Result<(), String> {
        let command = Command::Execute {
            session: 2,
            seq: 1,
            lowest_unanswered: 1,
            op: op.clone(),
        };
        (self.kv.gate())(&command.to_bytes())
    }

    fn answer(&mut self, request: RequestKind) -> Result<Reply, Error> {
        let reply = match request {
            RequestKind::Read(query) => self.kv.query(0, &query.to_bytes()),
            RequestKind::Submit(command) => self.apply(&command),
            RequestKind::Write(op) if let Err(reason) = self.admit(&op) => {
                let server = "the gate".into();
                return Err(Error::No { server, reason });
            }
            RequestKind::Write(op) => {
                let seq = self.entries;
                let command = Command::Execute {
                    session: 2,
                    seq,
                    lowest_unanswered: seq,
                    op,
                };
                self.apply(&command.to_bytes())
            }
        };
        match reply {
            Reply::Refused(reason) => {
                let server = "the store".into();
                Err(Error::No { server, reason })
            }
            Reply::Failed { failure, .. } => {
                let (server, reason) = ("the store".into(), failure.to_string());
                Err(Error::No { server, reason })
            }
            reply => Ok(reply),
        }
    }

    /// Runs an operation to completion, calling `meanwhile` before each round.
    fn advance(
        &mut self,
        operation: &mut dyn Operation,
        mut meanwhile: impl FnMut(&mut Self),
    ) -> String {
        let (mut answer, mut told) = (None, Vec::new());
        let mut tell = |values: Vec<Value>| {
            let version = crate::redis::resp::value::Version::Two;
            let values = values.iter();
            values.for_each(|value| value.write(version, &mut told));
            String::from_utf8_lossy(&told).replace("\r\n", " ")
        };
        loop {
            match operation.next(answer) {
                Round::Reply(values) => return tell(values),
                Round::Request(request) => {
                    tell(operation.take_replies());
                    meanwhile(self);
                    answer = Some(self.answer(request));
                }
                Round::Seek(_) => panic!("a batch reads nothing by rank"),
                Round::Handoff(_) => panic!("nobody else is there to answer"),
                Round::Split(plans) => return format!("{} go on alone", plans.len()),
            }
        }
    }

    fn run(&mut self, commands: &[&str]) -> String {
        self.advance(&mut Batch::new(plans(commands)), |_| {})
    }
}

fn plans(commands: &[&str]) -> Vec<Plan> {
    let plan = |line: &&str| {
        let args = split(line);
        match find(&args).unwrap().handler {
            Handler::Store(plan) => plan(&args),
            Handler::Client(_) => panic!("{line} does not concern the store"),
        }
    };
    commands.iter().map(plan).collect()
}

fn split(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|arg| arg.to_string().into()).collect()
}

/// An `EXEC` that watches keys without a TTL at these revisions (0: missing).
fn transaction(commands: &[&str], watched: &[(&'static str, Revision)]) -> Batch {
    let watched = watched.iter().map(|(key, modified)| {
        let found = Versioned {
            value: Bytes::new(),
            version: 1,
            created: *modified,
            modified: *modified,
            expiry: Expiry::Never,
        };
        WatchedKey::new(Bytes::from(*key), (*modified > 0).then_some(&found))
    });
    Batch::transaction(plans(commands), watched.collect())
}

#[test]
fn commands_that_travel_together_are_one_entry_and_each_has_its_own_answer() {
    let mut store = Store::new();
    let before = store.entries;
    let answers = store.run(&[
        "SET a 1", "INCR a", "SET b x", "INCR b", "GETDEL b", "GET b",
    ]);
    let error = "-ERR value is not an integer or out of range";
    let expected = format!("+OK :2 +OK {error} $1 x $-1 ");
    assert_eq!(answers, expected, "each command has its own answer");
    assert_eq!(store.entries, before + 1);
}

#[test]
fn a_transaction_with_conditions_is_one_entry_and_each_command_sees_those_before_it() {
    let mut store = Store::new();
    store.run(&["SET a 1"]);
    let before = store.entries;
    let commands = [
        "SETNX a 2",
        "SETNX b 5",
        "INCR b",
        "SET b 7 NX",
        "SETRANGE b 1 0",
        "DEL a",
        "SETNX a x",
        "RENAME b c",
        "EXISTS b",
        "GET c",
        "INCRBYFLOAT c 0.5",
    ];
    let answers = store.advance(&mut transaction(&commands, &[]), |_| {});
    assert_eq!(answers, "*11 :0 :1 :6 $-1 :2 :1 :1 +OK :0 $2 60 $4 60.5 ");
    assert_eq!(store.entries, before + 1);
}

#[test]
fn a_key_that_changes_after_it_was_seen_has_the_command_begin_again() {
    let mut store = Store::new();
    let mut rounds = 0;
    let mut batch = transaction(&["SETNX a mine", "GET a"], &[]);
    let answer = store.advance(&mut batch, |store| {
        rounds += 1;
        // Between the round that reads and the one that writes.
        if rounds == 2 {
            store.run(&["SET a other"]);
        }
    });
    let expected = (4, "*2 :0 $5 other ");
    assert_eq!(
        (rounds, &*answer),
        expected,
        "what was seen must still be so"
    );
}

#[test]
fn nothing_is_done_if_a_watched_key_has_changed() {
    let mut store = Store::new();
    store.run(&["SET a 1"]);
    let revision = store.entries;
    for commands in [&["INCR b"][..], &["SETNX b 1", "INCR b"]] {
        let mut changed = transaction(commands, &[("a", revision - 1)]);
        let answer = store.advance(&mut changed, |_| {});
        assert_eq!(answer, "*-1 ", "a watched key has changed");
        assert_eq!(store.run(&["GET b"]), "$-1 ");
    }
    let mut unchanged = transaction(&["INCR b"], &[("a", revision), ("missing", 0)]);
    assert_eq!(store.advance(&mut unchanged, |_| {}), "*1 :1 ");
}

#[test]
fn a_transaction_is_never_taken_apart_as_other_commands_are() {
    let mut store = Store::new();
    let long = format!("SET {} 1", "k".repeat(70_000));
    let commands = ["INCR a", &long, "INCR a"];
    let answer = store.advance(&mut transaction(&commands, &[]), |_| {});
    let done = store.run(&["GET a"]);
    assert_eq!(done, "$-1 ", "all of a transaction is done, or nothing");
    assert!(answer.starts_with("-ERR"), "{answer}");
}

#[test]
fn a_batch_too_large_for_one_answer_is_answered_in_parts() {
    let mut store = Store::with(Limits {
        max_value_bytes: 1000,
        max_key_bytes: 10,
        max_scan_bytes: 1,
        ..Limits::default()
    });
    let value = "x".repeat(900);
    let keys = ["a", "b", "c", "d", "e"];
    for key in keys {
        store.run(&[&format!("SET {key} {value}")]);
    }
    let gets = keys.map(|key| format!("GET {key}"));
    let gets: Vec<&str> = gets.iter().map(String::as_str).collect();
    assert_eq!(store.run(&gets), format!("$900 {value} ").repeat(5));
}

/// What commands depend on is read first, and that answer has the same bound.
#[test]
fn commands_whose_keys_have_no_room_in_one_answer_are_done_in_parts() {
    let mut store = Store::with(Limits {
        max_value_bytes: 1000,
        max_key_bytes: 100,
        max_scan_bytes: 1,
        ..Limits::default()
    });
    let keys = "abcdefghijklmnopqrstuvwxyz".chars();
    let keys: Vec<String> = keys.map(|key| key.to_string().repeat(100)).collect();
    for (number, expected) in [(1, ":1 "), (2, ":0 ")] {
        let lines = keys.iter().map(|key| format!("SETNX {key} {number}"));
        let lines: Vec<String> = lines.collect();
        let lines: Vec<&str> = lines.iter().map(String::as_str).collect();
        assert_eq!(store.run(&lines), expected.repeat(keys.len()));
    }
}

#[test]
fn one_command_that_is_refused_does_not_keep_the_others_from_being_done() {
    let mut store = Store::new();
    let long = format!("SET {} 1", "k".repeat(70_000));
    let answers = store.run(&["SET a 1", &long, "INCR a"]);
    assert!(answers.starts_with("+OK -ERR"), "{answers}");
    assert!(answers.ends_with(" :2 "), "{answers}");
}

#[test]
fn clients_whose_commands_are_refused_together_go_on_alone() {
    let mut store = Store::new();
    let long = format!("SET {} 1", "k".repeat(70_000));
    let mut shared = Batch::shared(plans(&["SET a 1", &long, "INCR a"]));
    assert_eq!(store.advance(&mut shared, |_| {}), "3 go on alone");
    let mut shared = Batch::shared(plans(&["SET a 1", "INCR a"]));
    assert_eq!(store.advance(&mut shared, |_| {}), "+OK :2 ");
}

const WORDS: &[&str] = &[
    "a", "b", "1", "-1", "NX", "GET", "EX", "0", "MATCH", "*", "x", "GT",
];

proptest! {
    /// Whatever the words are, each command gets its answer.
    #[test]
    fn every_command_has_an_answer_whatever_its_words_are(
        lines in prop::collection::vec(
            (any::<prop::sample::Index>(), prop::collection::vec(0..WORDS.len(), 0..6)), 1..8),
    ) {
        let commands = COMMANDS.iter().filter(|spec| matches!(spec.handler, Handler::Store(_)));
        let commands: Vec<&Spec> = commands.collect();
        let line = |(command, args): (prop::sample::Index, Vec<usize>)| {
            let name = commands[command.index(commands.len())].name;
            let args = args.into_iter().map(|arg| WORDS[arg]);
            [name].into_iter().chain(args).collect::<Vec<_>>().join(" ")
        };
        let lines: Vec<String> = lines.into_iter().map(line).collect();
        let lines = lines.iter().map(String::as_str);
        let lines: Vec<&str> = lines.filter(|line| find(&split(line)).is_ok()).collect();
        let answer = Store::new().advance(&mut transaction(&lines, &[]), |_| {});
        let is_answered = answer.starts_with(&format!("*{} ", lines.len()));
        prop_assert!(is_answered, "{:?}: {}", lines, answer);
    }
}

#[test]
fn a_write_that_the_client_has_numbered_is_executed_once() {
    let mut store = Store::new();
    let mut once = |line: &str, number| {
        let plan = plans(&[line]).remove(0);
        store.advance(&mut Batch::once(plan, 2, number), |_| {})
    };
    assert_eq!(once("INCR a", 1000), ":1 ");
    assert_eq!(once("INCR a", 1000), ":1 ");
    assert_eq!(once("INCR a", 1001), ":2 ");
    // Each answer tells what the first of the two has found.
    for (number, line, answer) in [
        (1002, "INCRBYFLOAT a 0.5", "$3 2.5 "),
        (1003, "SETRANGE a 3 !", ":4 "),
        (1004, "EXPIRE a 100 NX", ":1 "),
        (1005, "COPY a b", ":1 "),
        (1006, "RENAMENX a b", ":0 "),
        (1007, "RENAMENX a c", ":1 "),
        (1008, "RENAMENX a c", "-ERR no such key "),
        (1009, "RENAME b a", "+OK "),
        (1010, "RENAME b a", "-ERR no such key "),
        (1011, "EXPIRE a 50 GT", ":0 "),
        (1012, "SET b 1 NX GET", "$-1 "),
        (1013, "EXPIRE a -1 LT", ":1 "),
    ] {
        assert_eq!(
            [once(line, number), once(line, number)],
            [answer; 2],
            "{line}"
        );
    }
    assert_eq!(store.run(&["EXISTS a b c", "GET c"]), ":2 $4 2.5! ");
}

/// `EXPIRE` changes no revision, so the TTL needs its own guard.
#[test]
fn of_two_clients_that_set_a_time_where_there_is_none_only_one_does() {
    let expire = "EXPIRE a 100 NX";
    let alone = Batch::new(plans(&[expire]));
    let together = transaction(&["SET b 1", expire], &[]);
    for mut batch in [alone, together] {
        let mut store = Store::new();
        store.run(&["SET a 1"]);
        let (mut rounds, mut answers) = (0, Vec::new());
        let answer = store.advance(&mut batch, |store| {
            rounds += 1;
            if rounds == 2 {
                answers.push(store.run(&[expire]));
            }
        });
        answers.extend([answer, store.run(&[expire])]);
        let set = answers.iter().filter(|answer| answer.ends_with(":1 "));
        assert_eq!(set.count(), 1, "a time must still be what it was");
    }
}

/// The delete must not run if the get before it overflows the reply.
#[test]
fn a_value_that_has_no_room_in_the_answer_is_not_removed() {
    let mut store = Store::new();
    let value = "x".repeat(5 << 20);
    for key in ["a", "b"] {
        store.run(&[&format!("SET {key} {value}")]);
    }
    let answers = store.run(&["GETDEL a", "GETDEL b"]);
    assert!(answers == format!("${} {value} ", value.len()).repeat(2));
}

/// The store evaluates a single command's conditions and the overlay a batch's: they must agree.
#[test]
fn commands_with_conditions_are_answered_alike_alone_and_in_a_transaction() {
    let commands = [
        "SET a 1",
        "EXPIRE a 50 GT",
        "EXPIRE a 50 XX",
        "EXPIRE a 50 LT",
        "EXPIRE a 50 LT",
        "COPY a b",
        "COPY a b",
        "EXPIRE b 40 GT",
        "EXPIRE b 60 NX",
        "EXPIRE b 60 XX GT",
        "RENAMENX b a",
        "RENAMENX b b",
        "RENAMENX b c",
        "EXPIRE c 70 LT",
        "EXPIRE c 70 GT",
        "COPY none c",
        "COPY none c REPLACE",
        "SETNX none 5",
        "INCRBYFLOAT new x",
        "SETNX new x",
        "SETRANGE empty 5 ",
        "SETNX empty x",
        "EXPIRE c 0 LT",
        "EXPIRE c 5",
        "SETNX c 1",
        "PERSIST a",
        "RENAME a c",
        "EXPIRE c 10 NX",
        "EXISTS a",
    ];
    let mut store = Store::new();
    let alone: String = commands.iter().map(|line| store.run(&[line])).collect();
    let together = Store::new().advance(&mut transaction(&commands, &[]), |_| {});
    assert_eq!(together, format!("*{} {alone}", commands.len()));
    let told = ":0 :0 :1 :0 :1 :0 :0 :0 :1 :0 :0 :1 :0 :1 :0 :0 :1";
    assert!(alone.starts_with(&format!("+OK {told}")), "{alone}");
}

/// Otherwise a client could make the node buffer any number of large values.
#[test]
fn answers_are_told_as_soon_as_they_are_there() {
    let mut store = Store::new();
    let value = "x".repeat(3 << 20);
    store.run(&[&format!("SET a {value}")]);
    let mut reads = Batch::new(plans(&["GET a"; 16]));
    let (mut answer, mut told) = (None, Vec::new());
    while let Round::Request(request) = reads.next(answer) {
        told.push(reads.take_replies().len());
        answer = Some(store.answer(request));
    }
    assert!(told.iter().all(|count| *count <= 2), "{told:?}");
    assert!(told.iter().sum::<usize>() >= 14, "{told:?}");
}

#[test]
fn conditions_on_a_renamed_key_do_not_each_repeat_its_former_name() {
    let (mut store, long) = (Store::new(), "k".repeat(64 << 10));
    store.run(&[&format!("SET {long} 1 EX 100000")]);
    let mut commands = vec![format!("RENAME {long} a")];
    commands.extend((1..=300).map(|seconds| format!("EXPIRE a {seconds} GT")));
    commands.push("EXPIRE a 200000 GT".into());
    let commands: Vec<&str> = commands.iter().map(String::as_str).collect();
    let mut batch = transaction(&commands, &[]);
    let Round::Request(read) = batch.next(None) else {
        panic!("the keys are read first");
    };
    let Round::Request(RequestKind::Write(Op::Transact(write))) =
        batch.next(Some(store.answer(read)))
    else {
        panic!("then they are written");
    };
    let bounds = write.conditions.iter().filter_map(|it| match it.test {
        Test::TimeLeft(ms) => Some((it.is, ms)),
        _ => None,
    });
    let strictest = [
        (Comparison::Greater, 299_999),
        (Comparison::Less, 200_000_000),
    ];
    assert_eq!(bounds.collect::<Vec<_>>(), strictest);
}
