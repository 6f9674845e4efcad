//! Generated logs of the frozen cluster versions, with all that a release computed from them.
//!
//! A file in `RELEASE/logs` is a [`Log`] in the form of [`codec`], compressed as one LZ4 block. It
//! holds the requests as bytes, so a replay does not use the [`generator`].
//!
//! A difference in an entry or a snapshot makes old and new replicas diverge. Queries, watches,
//! evaluations, notices and audit records are not replicated, so a deliberate change to them may
//! get an exception here. The files are never recorded again.

mod coverage;
mod generator;

use std::fmt::Debug;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use std::sync::LazyLock;
use std::{env, fs};

use bytes::Bytes;
use raftkv::kv::{Events, Kv, Reply};
use raftkv::machine::{At, Events as _, StateMachine};
use raftkv::testkit::budget::{charged_work, with_max_work};
use raftkv::testkit::store::last_notices;
use raftkv::wire::codec;
use serde::{Deserialize, Serialize};

/// A digest of more data after every entry would take minutes. Only the log `real-limit` has more.
const MAX_DIGESTED: u64 = 4 << 20;

static VERSION_5: LazyLock<Vec<Log>> = LazyLock::new(|| load("0.4.0", 5));
static VERSION_6: LazyLock<Vec<Log>> = LazyLock::new(|| load("0.4.0", 6));
static VERSION_7: LazyLock<Vec<Log>> = LazyLock::new(|| load("0.5.0", 7));
static VERSION_8: LazyLock<Vec<Log>> = LazyLock::new(|| load("0.6.0", 8));
static VERSION_9: LazyLock<Vec<Log>> = LazyLock::new(|| load("0.7.0", 9));
static VERSION_10: LazyLock<Vec<Log>> = LazyLock::new(|| load("0.10.0", 10));
static VERSION_11: LazyLock<Vec<Log>> = LazyLock::new(|| load("0.12.0", 11));

/// The steps that one store has taken since it was empty.
#[derive(Clone, Serialize, Deserialize)]
struct Log {
    name: String,
    /// Names the store's limits.
    identity: String,
    steps: Vec<Step>,
}

#[derive(Clone, Serialize, Deserialize)]
struct Step {
    input: Input,
    /// The encoded reply, snapshot or evaluated commands.
    output: Bytes,
    /// Only an entry has effects.
    effects: Option<Effects>,
}

/// The files depend on the order of the variants.
#[derive(Clone, Serialize, Deserialize)]
enum Input {
    Entry(Entry),
    /// The leader runs the scripts of a command before it logs the result.
    Evaluation(Entry),
    Query {
        time_ms: u64,
        query: Bytes,
    },
    Watch(Bytes),
    Snapshot,
    /// Sets the work of the budget. Reaching the real limit would take minutes in a debug build.
    MaxWork(u64),
}

#[derive(Clone, Serialize, Deserialize)]
struct Entry {
    index: u64,
    time_ms: u64,
    command: Bytes,
}

#[derive(Clone, Serialize, Deserialize)]
struct Effects {
    required_version: u32,
    /// `None` above [`MAX_DIGESTED`].
    digest: Option<u64>,
    used_bytes: u64,
    evicted_keys: u64,
    /// `None` where the charged work decides nothing: below cluster version 6, and once it exceeds
    /// the budget.
    work: Option<u64>,
    notices: Bytes,
    audit_records: Vec<String>,
}

impl Entry {
    fn at(&self) -> At {
        At { index: self.index, time_ms: self.time_ms }
    }
}

impl Input {
    fn run(&self, store: &mut Kv) -> Step {
        let mut effects = None;
        let output = match self {
            Self::Entry(entry) => {
                assert_eq!(store.gate()(&entry.command), Ok(()));
                let mut reply = Bytes::new();
                let work =
                    charged_work(|| reply = encoded(&store.apply(entry.at(), &entry.command)));
                let is_frozen = store.level() >= 6 && !exceeds_budget(&reply);
                effects = Some(Effects::of(store, entry, is_frozen.then_some(work)));
                reply
            }
            Self::Evaluation(entry) => {
                codec::to_bytes(&store.evaluate_in_parts(entry.at(), &entry.command))
            }
            Self::Query { time_ms, query } => encoded(&store.query(*time_ms, query)),
            Self::Watch(watch) => {
                let events = store.events();
                let watch = Events::read(watch).unwrap();
                let reply = events.answer(&watch, None);
                encoded(&reply.unwrap_or_else(|| events.nothing(&watch)))
            }
            Self::Snapshot => {
                let mut state = Vec::new();
                Kv::write_snapshot(&store.snapshot(), &mut state).unwrap();
                state.into()
            }
            Self::MaxWork(work) => {
                *store = with_max_work(store.clone(), *work);
                Bytes::new()
            }
        };
        Step { input: self.clone(), output, effects }
    }

    fn describe(&self, last_index: u64) -> String {
        let (kind, text, bytes) = match self {
            Self::Entry(it) => {
                (format!("entry {}", it.index), Kv::describe(&it.command), &it.command)
            }
            Self::Evaluation(it) => (
                format!("evaluation of entry {}", it.index),
                Kv::describe(&it.command),
                &it.command,
            ),
            Self::Query { query, .. } => {
                (format!("query after entry {last_index}"), Kv::describe_query(query), query)
            }
            Self::Watch(watch) => return format!("watch after entry {last_index}: {watch:?}"),
            Self::Snapshot | Self::MaxWork(_) => return format!("state after entry {last_index}"),
        };
        format!("{kind}: {text:.300}\n   bytes: {}", excerpt(bytes, 0))
    }
}

impl Effects {
    fn of(store: &mut Kv, entry: &Entry, work: Option<u64>) -> Self {
        let gauges = store.gauges();
        let gauge = |name| gauges.iter().find(|it| it.0 == name).expect(name).1;
        let records = store.take_audit_records();
        // 0.4.0 did not audit these events.
        let newer = ["event=delete", "event=compact", "event=restore"];
        let is_newer =
            |it: &String| store.level() < 7 && newer.iter().any(|event| it.starts_with(event));
        // Nor did 0.5.0 audit function libraries, or a range without keys.
        let is_newest = |it: &String| {
            store.level() < 8
                && (it.starts_with("event=function")
                    || it.starts_with("event=delete") && it.contains(" keys=0 "))
        };
        let records = records.iter().map(ToString::to_string).filter(|it| !is_newest(it));
        Self {
            required_version: Kv::level_of(&entry.command),
            digest: (gauge("used_bytes") <= MAX_DIGESTED).then(|| store.digest()),
            used_bytes: gauge("used_bytes"),
            evicted_keys: gauge("evicted_keys"),
            work,
            notices: last_notices(store).into(),
            audit_records: records.filter(|it| !is_newer(it)).collect(),
        }
    }
}

fn encoded(reply: &Reply) -> Bytes {
    let mut bytes = Vec::new();
    Kv::encode_reply(reply, &mut bytes);
    bytes.into()
}

fn contains(bytes: &[u8], text: &str) -> bool {
    String::from_utf8_lossy(bytes).contains(text)
}

fn exceeds_budget(reply: &[u8]) -> bool {
    let start = &reply[..reply.len().min(4096)];
    contains(start, "the work exceeds") || contains(start, "the memory exceeds")
}

fn empty_store(identity: &str) -> Kv {
    let store = Kv::of_identity(identity).expect(identity);
    store.with_script_time_limit(Some(Kv::MAX_SCRIPT_TIME_LIMIT))
}

/// With `RAFTKV_RECORD`, first generates the logs if their directory is missing.
fn load(release: &str, version: u32) -> Vec<Log> {
    let directory = format!("tests/upgrade/{release}/logs/version-{version}");
    let directory = Path::new(env!("CARGO_MANIFEST_DIR")).join(directory);
    if env::var_os("RAFTKV_RECORD").is_some() && !directory.exists() {
        let logs = generator::logs(version);
        fs::create_dir_all(&directory).unwrap();
        for log in logs {
            let packed = lz4_flex::block::compress_prepend_size(&codec::to_bytes(&log));
            fs::write(directory.join(format!("{}.lz4", log.name)), packed).unwrap();
        }
    }
    let mut logs: Vec<Log> = Vec::new();
    for file in fs::read_dir(directory).unwrap() {
        let packed = fs::read(file.unwrap().path()).unwrap();
        let bytes = lz4_flex::block::decompress_size_prepended(&packed).unwrap();
        logs.push(codec::decode(&bytes).unwrap());
    }
    logs.sort_by_key(|log| log.name.clone());
    logs
}

fn excerpt(bytes: &[u8], place: usize) -> String {
    let shown = &bytes[place.saturating_sub(100)..bytes.len().min(place + 300)];
    format!("{} ({} bytes in all)", shown.escape_ascii(), bytes.len())
}

fn same_bytes(what: &str, recorded: &[u8], actual: &[u8]) -> Result<(), String> {
    if recorded == actual {
        return Ok(());
    }
    let place = recorded.iter().zip(actual).take_while(|(a, b)| a == b).count();
    Err(format!(
        "different {what} at byte {place}\nrecorded: {}\n  actual: {}",
        excerpt(recorded, place),
        excerpt(actual, place)
    ))
}

fn same<T: Debug + PartialEq>(what: &str, recorded: T, actual: T) -> Result<(), String> {
    if recorded == actual {
        return Ok(());
    }
    Err(format!("different {what}\nrecorded: {recorded:?}\n  actual: {actual:?}"))
}

fn compare(recorded: &Step, actual: &Step) -> Result<(), String> {
    same_bytes("output", &recorded.output, &actual.output)?;
    let (Some(recorded), Some(actual)) = (&recorded.effects, &actual.effects) else {
        return Ok(());
    };
    same("version", recorded.required_version, actual.required_version)?;
    same("evictions", recorded.evicted_keys, actual.evicted_keys)?;
    same("quota usage", recorded.used_bytes, actual.used_bytes)?;
    same("digest", recorded.digest, actual.digest)?;
    same("charged work", recorded.work, actual.work)?;
    same_bytes("notices", &recorded.notices, &actual.notices)?;
    same("audit records", &recorded.audit_records, &actual.audit_records)
}

#[derive(Clone, Copy, PartialEq)]
enum Replica {
    Continuous,
    /// Restarts from every recorded snapshot, which gives its trees and strings other shapes.
    Restarting,
}

/// Whether a watch on an empty range goes on where the release has ended it. Which dropped changes
/// a replica retains is not replicated, so one that has restarted may know more. So may one that
/// has compacted at cluster version 10: unlike 0.10.0, it keeps a copy of the history for a moment,
/// which moves the boundaries of the blocks that it drops.
fn continues_empty_watch(recorded: &Step, actual: &Step) -> bool {
    let Input::Watch(watch) = &recorded.input else {
        return false;
    };
    let (_, watch) = Events::read(watch).unwrap();
    watch.end.is_some_and(|end| end <= watch.start)
        && matches!(Reply::decode(&recorded.output), Ok(Reply::Forgotten(_)))
        && matches!(Reply::decode(&actual.output), Ok(Reply::Changes(it)) if it.changes.is_empty())
}

/// The error describes the first step that differs.
fn replay(log: &Log, replica: Replica) -> Result<(), String> {
    let mut store = empty_store(&log.identity);
    for step in &log.steps {
        let last_index = store.last().index;
        let result = catch_unwind(AssertUnwindSafe(|| {
            let actual = step.input.run(&mut store);
            let may_know_more = replica == Replica::Restarting || store.level() >= 10;
            if !(may_know_more && continues_empty_watch(step, &actual)) {
                compare(step, &actual)?;
            }
            if replica == Replica::Restarting && matches!(step.input, Input::Snapshot) {
                let restored = store.restore(&mut &step.output[..]);
                store = restored.map_err(|error| error.to_string())?;
            }
            Ok(())
        }));
        if let Err(why) = result.unwrap_or_else(|_| Err(String::from("it panicked"))) {
            let input = step.input.describe(last_index);
            return Err(format!("log {}, {input}\n{why}", log.name));
        }
    }
    Ok(())
}

fn assert_replays(logs: &[Log], replica: Replica) {
    let failures = logs.iter().filter_map(|log| replay(log, replica).err());
    let failures: Vec<_> = failures.collect();
    assert!(failures.is_empty(), "{}", failures.join("\n\n"));
}

#[test]
fn logs_of_cluster_version_5_replay_as_recorded() {
    assert_replays(&VERSION_5, Replica::Continuous);
}

#[test]
fn logs_of_cluster_version_6_replay_as_recorded() {
    assert_replays(&VERSION_6, Replica::Continuous);
}

#[test]
fn logs_of_cluster_version_5_replay_as_recorded_from_their_snapshots() {
    assert_replays(&VERSION_5, Replica::Restarting);
}

#[test]
fn logs_of_cluster_version_6_replay_as_recorded_from_their_snapshots() {
    assert_replays(&VERSION_6, Replica::Restarting);
}

#[test]
fn logs_of_cluster_version_7_replay_as_recorded() {
    assert_replays(&VERSION_7, Replica::Continuous);
}

#[test]
fn logs_of_cluster_version_8_replay_as_recorded() {
    assert_replays(&VERSION_8, Replica::Continuous);
}

#[test]
fn logs_of_cluster_version_9_replay_as_recorded() {
    assert_replays(&VERSION_9, Replica::Continuous);
}

#[test]
fn logs_of_cluster_version_10_replay_as_recorded() {
    assert_replays(&VERSION_10, Replica::Continuous);
}

#[test]
fn logs_of_cluster_version_11_replay_as_recorded() {
    assert_replays(&VERSION_11, Replica::Continuous);
}

#[test]
fn logs_of_cluster_version_7_replay_as_recorded_from_their_snapshots() {
    assert_replays(&VERSION_7, Replica::Restarting);
}

#[test]
fn logs_of_cluster_version_8_replay_as_recorded_from_their_snapshots() {
    assert_replays(&VERSION_8, Replica::Restarting);
}

#[test]
fn logs_of_cluster_version_9_replay_as_recorded_from_their_snapshots() {
    assert_replays(&VERSION_9, Replica::Restarting);
}

#[test]
fn logs_of_cluster_version_10_replay_as_recorded_from_their_snapshots() {
    assert_replays(&VERSION_10, Replica::Restarting);
}

#[test]
fn logs_of_cluster_version_11_replay_as_recorded_from_their_snapshots() {
    assert_replays(&VERSION_11, Replica::Restarting);
}

/// `kvcli` 0.5.0 reads what follows the extension.
#[test]
fn the_newest_states_contain_a_state_of_cluster_version_7() {
    let mut checked = 0;
    for log in VERSION_7.iter().filter(|it| it.name != "real-limit") {
        let mut store = empty_store(&log.identity);
        for Step { input, .. } in &log.steps {
            match input {
                Input::Entry(entry) if Kv::raise(7).as_ref() == Some(&entry.command) => {
                    store.apply(entry.at(), &Kv::raise(store.newest_level()).unwrap());
                }
                Input::Entry(entry) => drop(store.apply(entry.at(), &entry.command)),
                Input::MaxWork(_) => drop(input.run(&mut store)),
                Input::Snapshot if store.level() > 7 => {
                    let state = input.run(&mut store).output;
                    let start = state.windows(8).position(|it| it == b"rkvstate").unwrap();
                    let mut older = store.restore(&mut &state[start..]).expect(&log.name);
                    assert_eq!(older.level(), 7);
                    same_bytes(&log.name, &state[start..], &input.run(&mut older).output).unwrap();
                    checked += 1;
                }
                _ => {}
            }
        }
    }
    assert!(checked > VERSION_7.len(), "only {checked} states");
}

#[test]
fn a_replay_names_the_first_entry_that_differs() {
    let mut log = VERSION_6.iter().find(|it| it.name == "native").unwrap().clone();
    let mut changed = Vec::new();
    for step in &mut log.steps[20..] {
        if let Input::Entry(entry) = &mut step.input {
            entry.time_ms += 1;
            changed.push(entry.index);
        }
    }
    let error = replay(&log, Replica::Continuous).unwrap_err();
    let start = format!("log native, entry {}: ", changed[0]);
    assert!(error.starts_with(&start), "{error}");
}
