//! Loads into a store in memory. Its time stands still unless a test moves it, so TTLs can be
//! compared exactly.

use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;

use super::{BATCH_BYTES, Key, Loader};
use crate::cli::error::Failure;
use crate::cli::interrupt::Interrupt;
use crate::client::{
    Answered, CallError, Canceller, Clerk, Kind, Options, Stop, Transport, transaction,
};
use crate::kv::collection::rows::RowType;
use crate::kv::{Command, Kv, Life, Limits, Maintenance, Record, Reply};
use crate::machine::{At, StateMachine};
use crate::raft::{Configuration, EntryId, Index, LoggedConfiguration, SnapshotMeta};
use crate::resp::Version;
use crate::storage::{Identity, write_backup};
use crate::users::Principal;
use crate::wire::client::{Answer, Ask};

/// A store at the newest cluster version.
pub struct Store(Mutex<State>);

struct State {
    kv: Kv,
    /// The index of the last command, and the current time.
    at: At,
    /// How much time passes before each request.
    step_ms: u64,
    /// If set, gets a copy of the store after each command.
    copies: Option<Vec<Arc<Store>>>,
    /// A query that the store refuses, as an earlier release would.
    unknown_query: Option<&'static [u8]>,
}

impl State {
    fn apply(&mut self, command: &Bytes) -> Reply {
        self.at.index += 1;
        let reply = self.kv.apply(self.at, command);
        if let Some(copies) = &mut self.copies {
            let mut bytes = Vec::new();
            Kv::write_snapshot(&self.kv.snapshot(), &mut bytes).unwrap();
            copies.push(Store::of(self.kv.restore(&mut &bytes[..]).unwrap(), self.at));
        }
        reply
    }
}

impl Store {
    fn of(kv: Kv, at: At) -> Arc<Self> {
        Arc::new(Self(Mutex::new(State { kv, at, step_ms: 0, copies: None, unknown_query: None })))
    }

    fn new() -> Arc<Self> {
        let kv = Kv::new(Limits::default());
        let raise = Command::Raise { cluster_version: kv.newest_level() };
        let store = Self::of(kv, At { index: 0, time_ms: 0 });
        store.0.lock().apply(&raise.to_bytes());
        store
    }

    /// A store whose time 0 is this Unix time.
    pub fn with_clock(unix_ms: u64) -> Arc<Self> {
        let store = Self::new();
        store.0.lock().apply(&Kv::set_unix_clock(unix_ms.cast_signed(), false).unwrap());
        store
    }

    pub fn log_as_node(&self, command: Maintenance) {
        self.0.lock().apply(&Principal::Node.with_header(&command.to_bytes()));
    }

    pub fn clerk(self: &Arc<Self>) -> Clerk {
        let options = Options { deadline: Duration::from_secs(60), ..Options::default() };
        Clerk::over(Arc::clone(self) as _, ["127.0.0.1:1"], options).unwrap()
    }

    pub fn time_ms(&self) -> u64 {
        self.0.lock().at.time_ms
    }

    pub fn pass(&self, ms: u64) {
        self.0.lock().at.time_ms += ms;
    }

    pub fn set_step(&self, ms: u64) {
        self.0.lock().step_ms = ms;
    }

    pub fn refuse_query(&self, query: &'static [u8]) {
        self.0.lock().unknown_query = Some(query);
    }

    pub fn record_states(&self) {
        self.0.lock().copies = Some(Vec::new());
    }

    pub fn take_states(&self) -> Vec<Arc<Self>> {
        self.0.lock().copies.take().unwrap()
    }

    /// The keys, with the TTLs that they have now.
    pub fn records(&self) -> Vec<Record> {
        let state = self.0.lock();
        state.kv.snapshot().records(state.at.time_ms).collect()
    }

    pub fn back_up(&self, file: &Path) {
        let kv = &self.0.lock().kv;
        let identity = Identity { cluster: "c".into(), node: 1, machine: kv.identity() };
        let meta = SnapshotMeta {
            last: EntryId { term: 1, index: kv.last().index },
            time_ms: kv.last().time_ms,
            configuration: LoggedConfiguration::founding(Configuration::of_voters([1])),
        };
        write_backup(file, &identity, meta, |out| Kv::write_snapshot(&kv.snapshot(), out)).unwrap();
    }
}

impl Transport for Store {
    fn call(
        &self,
        _: &str,
        ask: &Ask,
        _: Index,
        _: Duration,
        _: &Stop,
    ) -> Result<Answered, CallError> {
        let state = &mut *self.0.lock();
        state.at.time_ms += state.step_ms;
        let reply = match ask {
            Ask::Submit(command) => {
                if let Err(reason) = state.kv.gate()(command) {
                    return Ok(Answer::Invalid(reason).into());
                }
                if Kv::needs_evaluation(command) {
                    let at = At { index: state.at.index + 1, ..state.at };
                    state.apply(&state.kv.evaluate(at, command))
                } else {
                    state.apply(command)
                }
            }
            Ask::Query(query) if state.unknown_query == Some(query) => {
                Reply::Refused("this is not a query of the store".into())
            }
            Ask::Query(query) => state.kv.query(state.at.time_ms, query),
            _ => return Ok(Answer::Invalid("this is only a store".into()).into()),
        };
        let mut bytes = Vec::new();
        Kv::encode_reply(&reply, &mut bytes);
        Ok(Answer::Reply(bytes.into()).into())
    }
}

/// Cancels every call from one request on.
pub struct Cancelling {
    inner: Arc<dyn Transport>,
    /// The number of that request, from 0.
    first: u64,
    /// Whether that request is executed, so that only its answer is lost.
    is_executed: bool,
    calls: AtomicU64,
    canceller: OnceLock<Canceller>,
    /// If present, it is set as by Ctrl-C.
    interrupt: Option<Arc<Interrupt>>,
}

impl Cancelling {
    /// Every request with both fates. The caller ends the sequence.
    pub fn cases() -> impl Iterator<Item = (u64, bool)> {
        (0..).flat_map(|first| [(first, false), (first, true)])
    }

    /// A client of the same servers as `clerk`.
    pub fn clerk(clerk: &Clerk, case: (u64, bool), interrupt: Option<Arc<Interrupt>>) -> Clerk {
        let ((first, is_executed), inner) = (case, clerk.transport());
        let (calls, canceller) = Default::default();
        let link = Arc::new(Self { inner, first, is_executed, calls, canceller, interrupt });
        let clerk = Clerk::over(link.clone(), clerk.servers(), clerk.options().clone()).unwrap();
        link.canceller.get_or_init(|| clerk.canceller());
        clerk
    }
}

impl Transport for Cancelling {
    fn call(
        &self,
        server: &str,
        ask: &Ask,
        known: Index,
        timeout: Duration,
        stop: &Stop,
    ) -> Result<Answered, CallError> {
        let number = self.calls.fetch_add(1, Ordering::SeqCst);
        if number < self.first {
            return self.inner.call(server, ask, known, timeout, stop);
        }
        let error = if number == self.first && self.is_executed {
            self.inner.call(server, ask, known, timeout, stop)?;
            CallError::Lost
        } else {
            CallError::NotSent
        };
        self.interrupt.iter().for_each(|interrupt| interrupt.press());
        self.canceller.wait().cancel();
        Err(error("cancelled".into()))
    }
}

/// The client of a new store, which has [`run`] these commands.
pub fn store(commands: &str) -> Clerk {
    let clerk = Store::new().clerk();
    run(&clerk, commands);
    clerk
}

/// The reply to a Redis command, in RESP.
pub fn reply(clerk: &Clerk, command: &str) -> Vec<u8> {
    let words = command.split(' ').map(|it| it.to_string().into()).collect();
    let mut results = clerk.redis(vec![transaction(0, [words])]).expect(command);
    let mut bytes = Vec::new();
    results.remove(0).expect(command)[0].write(Version::default(), &mut bytes);
    bytes
}

/// Runs Redis commands that semicolons separate. Returns the lines of the replies, without lengths.
pub fn run(clerk: &Clerk, commands: &str) -> String {
    let replies = commands.split_terminator("; ").flat_map(|it| reply(clerk, it));
    let text = String::from_utf8(replies.collect()).unwrap();
    Vec::from_iter(text.lines().filter(|it| !it.starts_with(['$', '*']))).join(" ")
}

pub fn key(name: &'static str) -> Key {
    let name = name.into();
    Key { database: 0, name }
}

/// Returns how many keys were written, and how many were left as they are.
fn load(clerk: &Clerk, keeps_existing: bool, fill: impl FnOnce(&mut Loader)) -> [u64; 2] {
    let interrupt = Interrupt::that_ends();
    let mut on_refusal = |key: Key, error: crate::client::Error, _| panic!("{key}: {error}");
    let mut loader = Loader::new(clerk, &interrupt, "loaded", &mut on_refusal);
    loader.existing = keeps_existing.then(Default::default);
    fill(&mut loader);
    loader.flush().unwrap();
    [loader.written, loader.existing.as_ref().map_or(0, |it| it.len() as u64)]
}

/// Begins a list of two elements of this size.
fn begin_list(loader: &mut Loader, name: &'static str, bytes: usize, life: Life) {
    loader.begin(key(name), life, None);
    for _ in 0..2 {
        loader.row(RowType::List, vec![vec![b'x'; bytes].into()]).unwrap();
    }
}

#[test]
fn a_key_that_appears_after_the_lookup_is_kept_too() {
    let clerk = store("SET old 0");
    let counts = load(&clerk, true, |loader| {
        // One batch looks up all its keys before it writes the first.
        for (name, value) in [("old", "1"), ("new", "2"), ("new", "3")] {
            loader.put(key(name), value.into(), Life::For(7), None).unwrap();
        }
        for name in ["old", "new", "list"] {
            begin_list(loader, name, 1, Life::For(9));
            loader.finish().unwrap();
        }
    });
    assert_eq!(counts, [2, 2]);
    assert_eq!(run(&clerk, "MGET old new; LLEN list; DBSIZE"), "0 2 :2 :3");
    assert_eq!(run(&clerk, "PTTL old; PTTL new; PTTL list"), ":-1 :7 :9");
}

#[test]
fn a_large_collection_is_not_staged_beside_a_key_that_is_kept() {
    let clerk = store("SET k old");
    let counts = load(&clerk, true, |loader| {
        begin_list(loader, "k", BATCH_BYTES / 2, Life::UntilDeleted);
        assert_eq!(run(&clerk, "DBSIZE"), ":1");
        loader.finish().unwrap();
    });
    assert_eq!(counts, [0, 1]);
}

#[test]
fn a_staged_collection_replaces_a_newer_key_unless_existing_keys_are_kept() {
    for (keeps_existing, expected, found) in
        [(true, [0, 1], "+string :5 :1"), (false, [1, 0], "+list :-1 :1")]
    {
        let clerk = store("");
        let counts = load(&clerk, keeps_existing, |loader| {
            begin_list(loader, "k", BATCH_BYTES / 2, Life::UntilDeleted);
            assert_eq!(run(&clerk, "SET k v PX 5; DBSIZE"), "+OK :2");
            loader.finish().unwrap();
        });
        assert_eq!(counts, expected);
        assert_eq!(run(&clerk, "TYPE k; PTTL k; DBSIZE"), found);
    }
}

#[test]
fn a_string_that_is_one_byte_too_long_for_a_put_is_loaded_in_parts() {
    let clerk = store("SET k old");
    let mut value = vec![b'a'; Limits::default().max_value_bytes];
    value.push(b'z');
    let expected = format!(":{} az :7 :1", value.len());
    let put =
        |loader: &mut Loader| loader.put(key("k"), Bytes::from(value), Life::For(7), None).unwrap();
    assert_eq!(load(&clerk, false, put), [1, 0]);
    assert_eq!(run(&clerk, "STRLEN k; GETRANGE k -2 -1; PTTL k; DBSIZE"), expected);
}

#[test]
fn a_refused_key_anywhere_in_a_batch_is_skipped_alone_or_fails_the_load() {
    let interrupt = Interrupt::that_ends();
    for (place, stops) in (0..4).flat_map(|place| [(place, false), (place, true)]) {
        let clerk = store("");
        let mut keys = ["a", "b", "c", "d"].map(key);
        keys[place].name = vec![b'x'; Limits::default().max_key_bytes + 1].into();
        let mut refused_after = Vec::new();
        let mut on_refusal = |_: Key, error: crate::client::Error, written: u64| {
            refused_after.push(written);
            if stops { Err(Failure::Client(error)) } else { Ok(()) }
        };
        let mut loader = Loader::new(&clerk, &interrupt, "loaded", &mut on_refusal);
        for key in keys {
            loader.put(key, "v".into(), Life::UntilDeleted, None).unwrap();
        }
        assert_eq!(loader.flush().is_err(), stops, "key {place}: the load has the wrong result");
        let expected = if stops { place as u64 } else { 3 };
        assert_eq!(loader.written, expected);
        drop(loader);
        assert_eq!(refused_after, [place as u64]);
        assert_eq!(run(&clerk, "DBSIZE"), format!(":{expected}"));
    }
}

#[test]
fn a_collection_whose_staging_key_vanishes_after_any_batch_keeps_the_old_value() {
    let interrupt = Interrupt::that_ends();
    let element = Bytes::from(vec![b'x'; BATCH_BYTES / 2]);
    for batches in 1..3 {
        let clerk = store("SET k old");
        let mut on_refusal = |_: Key, error: crate::client::Error, _| Err(Failure::Client(error));
        let mut loader = Loader::new(&clerk, &interrupt, "loaded", &mut on_refusal);
        loader.begin(key("k"), Life::UntilDeleted, None);
        // Each row sends the one before it.
        let result = (0..3).try_for_each(|sent| -> Result<(), Failure> {
            loader.row(RowType::List, vec![element.clone()])?;
            if sent == batches {
                let staging = run(&clerk, "KEYS k?*");
                assert_eq!(run(&clerk, &format!("DEL {staging}")), ":1");
            }
            Ok(())
        });
        let result = result.and_then(|()| loader.finish());
        assert!(result.is_err(), "a part of a collection counts as loaded");
        assert_eq!(run(&clerk, "GET k; DBSIZE"), "old :1");
    }
}

#[test]
fn a_large_key_whose_deadline_passes_at_any_request_of_its_load_is_no_failure() {
    let element = Bytes::from(vec![b'x'; BATCH_BYTES / 2]);
    for (end_ms, keeps_existing) in (1..16).flat_map(|ms| [(ms, false), (ms, true)]) {
        let store = Store::with_clock(0);
        store.set_step(1);
        let clerk = store.clerk();
        let end = Bytes::from(end_ms.to_string());
        load(&clerk, keeps_existing, |loader| {
            loader.begin(key("fields"), Life::UntilDeleted, None);
            for name in ["a", "b", "c"] {
                let row = vec![name.into(), element.clone(), end.clone(), end.clone()];
                loader.row(RowType::Hash, row).unwrap();
            }
            loader.row(RowType::Hash, vec!["lasting".into(), element.clone()]).unwrap();
            loader.finish().unwrap();
        });
        for rows in [1, 2] {
            let end_ms = Some(store.time_ms() + end_ms);
            load(&clerk, keeps_existing, |loader| {
                loader.begin(key("list"), Life::For(100), end_ms);
                (0..rows).for_each(|_| loader.row(RowType::List, vec![element.clone()]).unwrap());
                loader.finish().unwrap();
            });
            store.pass(100);
        }
        assert_eq!(run(&clerk, "HKEYS fields; KEYS *"), "lasting fields", "{end_ms}");
    }
}

#[test]
fn a_load_deletes_only_the_staging_keys_of_its_own_key() {
    let kept = [
        "k~load-0000000a",
        "k~load-0000000b",
        "k~load-whatever",
        "kk~load-0000000d",
        "k~load-000000e",
        "k~load-00000000f",
    ];
    let clerk = store("SET k~load-0000000c v EX 3600");
    for (name, ttl) in kept.iter().zip(["", " EX 3601", " EX 60", " EX 60", " EX 60", " EX 60"]) {
        run(&clerk, &format!("SET {name} v{ttl}"));
    }
    load(&clerk, false, |loader| {
        begin_list(loader, "k", BATCH_BYTES / 2, Life::UntilDeleted);
        loader.finish().unwrap();
    });
    assert_eq!(run(&clerk, &format!("EXISTS k {}; DBSIZE", kept.join(" "))), ":7 :7");
}

#[test]
fn transactions_that_take_several_requests_are_called_not_executed_only_if_none_has_run() {
    let mut has_run_in_part = false;
    for first in 0.. {
        let clerk = store("SETRANGE large 4000000 v");
        let commands = [["incr", "count"], ["get", "large"]].map(|it| it.map(Bytes::from).into());
        let jobs = vec![transaction(0, commands); 8];
        let Err(error) = Cancelling::clerk(&clerk, (first, false), None).redis(jobs) else { break };
        let has_run = run(&clerk, "EXISTS count") == ":1";
        assert_eq!(error.kind() == Kind::Unknown, has_run, "wrong verdict: {error}");
        has_run_in_part |= has_run;
    }
    assert!(has_run_in_part);
}
