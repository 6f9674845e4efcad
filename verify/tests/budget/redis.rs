//! The store's Redis commands.

use std::collections::BTreeSet;

use bytes::Bytes;
use raftkv::kv::{Kv, Reply};
use raftkv::machine::StateMachine;
use raftkv::testkit::RedisRequest;

use crate::cases::{Expander, STORE};
use crate::data::{Data, Store, Type, Words, shown};
use crate::measure::{Cost, Report, Sizes, is_full, is_selected, measure};
use crate::native;

/// Repeats the command in `ARGV`, and puts the repetition's number into the arguments whose
/// positions are in `KEYS`.
const SCRIPT: &str = "
    local words = {unpack(ARGV)}
    for number = 0, LAST do
        for _, place in ipairs(KEYS) do
            words[tonumber(place)] = string.gsub(ARGV[tonumber(place)], '#', number)
        end
        redis.pcall(unpack(words))
    end";

/// Errors which show that a case failed before its command did any work.
const MISTAKES: [&str; 4] = ["syntax", "wrong number", "unknown", "Unknown"];

#[test]
fn every_command_has_a_case() {
    let cases = STORE.iter().flat_map(|(_, cases)| *cases);
    let covered: BTreeSet<_> = cases.map(|case| case.split(' ').next().unwrap()).collect();
    let mut missing = RedisRequest::names();
    missing.retain(|name| !covered.contains(name) && !native::COMMANDS.contains(name));
    assert_eq!(missing, [""; 0], "add the most expensive call to cases.rs");
}

struct Trial<'a> {
    report: &'a mut Report,
    data: &'a Data,
    /// Another replica of `data.store`.
    restored: &'a Store,
    name: String,
}

impl Trial<'_> {
    fn sizes(&self, command: &Bytes) -> Sizes {
        Sizes { request: command.len() as u64, data: self.data.store.used_bytes() }
    }

    /// Executes a request as a cluster does.
    fn run(&mut self, form: &str, request: &RedisRequest) -> String {
        let (store, name) = (&self.data.store, format!("{}, {form}", self.name));
        let mut command = store.command(request);
        (store.kv.gate())(&command).unwrap_or_else(|why| panic!("{name}: {why}"));
        if Kv::needs_evaluation(&command) {
            // Lua has a time limit of its own.
            let (evaluated, cost) = measure(|| store.kv.evaluate(store.next(), &command));
            let sizes = self.sizes(&evaluated);
            let sizes = Sizes { request: sizes.request + command.len() as u64, ..sizes };
            self.report.judge_memory(format!("{name}, evaluated"), sizes, cost);
            command = evaluated;
        }
        let query = request.query().filter(|_| form == "alone");
        let execute = |store: &Store| match &query {
            Some(query) => (store.kv.query(0, query), None),
            None => {
                let mut store = store.clone();
                (store.apply(&command), Some(store))
            }
        };
        let sizes = self.sizes(&command);
        let ((reply, after), cost) = self.report.judge(name.clone(), sizes, || execute(store));
        if form == "in a transaction" {
            let ((other_reply, _), other) = measure(|| execute(self.restored));
            self.compare(&name, (&reply, cost), (&other_reply, other));
        }
        let reply = shown(&reply);
        let has_changed = after.is_some_and(|it| it.used_bytes() != store.used_bytes());
        if reply.contains("exceed") && has_changed {
            self.report.fail(format!("{name}: the store has changed after {reply}"));
        }
        reply
    }

    fn compare(&mut self, name: &str, own: (&Reply, Cost), other: (&Reply, Cost)) {
        if own.0 != other.0 || own.1.work != other.1.work {
            let works = (own.1.work, other.1.work);
            self.report.fail(format!("{name}: replicas differ; they charge {works:?}"));
        }
    }
}

fn in_script(case: &str, expander: &Expander) -> Words {
    let mut words = expander.expand(case, 0);
    let mut numbered = Vec::new();
    if !case.contains('{') {
        for (place, word) in case.split(' ').enumerate().filter(|it| it.1.contains('#')) {
            words[place] = word.to_string().into();
            numbered.push(Bytes::from((place + 1).to_string()));
        }
    }
    let last = if is_full() { "9999" } else { "19" };
    let script = SCRIPT.replace("LAST", last);
    let head = ["eval".into(), script.into(), numbered.len().to_string().into()];
    [&head[..], &numbered, &words].concat()
}

fn run_all(wanted: Type) {
    let cases = STORE.iter().find(|(it, _)| *it == wanted).unwrap().1;
    let cases: Vec<_> = cases.iter().filter(|case| is_selected(case)).collect();
    let mut report = Report::default();
    for data in wanted.data() {
        let (expander, restored) = (Expander::new(&data.member), data.store.restored());
        for case in &cases {
            let mut trial = Trial {
                report: &mut report,
                data: &data,
                restored: &restored,
                name: format!("{case:?} on {wanted:?}, {}", data.name),
            };
            let alone = RedisRequest::new(0, &expander.expand(case, 0)).expect(case);
            let reply = trial.run("alone", &alone);
            let is_mistaken =
                reply.starts_with('-') && MISTAKES.iter().any(|it| reply.contains(it));
            assert!(!is_mistaken, "{case}: {reply}");
            let transaction = RedisRequest::transaction(0, &expander.repetitions(case)).unwrap();
            trial.run("in a transaction", &transaction);
            let script = RedisRequest::new(0, &in_script(case, &expander)).unwrap();
            let reply = trial.run("in a script", &script);
            assert!(reply == "$-1" || reply.contains("changed nothing"), "{case}: {reply}");
        }
    }
    report.finish();
}

#[test]
fn string_commands_keep_the_budget() {
    run_all(Type::String);
}

#[test]
fn list_commands_keep_the_budget() {
    run_all(Type::List);
}

#[test]
fn hash_commands_keep_the_budget() {
    run_all(Type::Hash);
}

#[test]
fn set_commands_keep_the_budget() {
    run_all(Type::Set);
}

#[test]
fn sorted_set_commands_keep_the_budget() {
    run_all(Type::SortedSet);
}

#[test]
fn stream_commands_keep_the_budget() {
    run_all(Type::Stream);
}

#[test]
fn keyspace_commands_keep_the_budget() {
    run_all(Type::Keyspace);
}
