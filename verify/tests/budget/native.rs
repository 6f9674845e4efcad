//! The steps of native transactions, which HTTP requests also use.

use bytes::Bytes;
use raftkv::kv::{Command, Life, MAX_STEPS, OnFailure, Op, Query, Reply, Step, Transaction};
use raftkv::machine::StateMachine;
use raftkv::testkit::RedisRequest;
use raftkv::wire::codec;

use crate::cases::MAX_REQUEST;
use crate::data::{MAX_KEY, MAX_VALUE, SESSION, Store, name, shown};
use crate::measure::{Report, Sizes, is_selected};

/// The Redis commands that carry native requests to the databases 1 to 15.
pub const COMMANDS: [&str; 3] = ["nativegrow", "nativequery", "nativewrite"];

pub fn command(store: &Store, steps: Vec<Step>) -> Bytes {
    let op = Op::Transact(Transaction {
        then: steps,
        on_failure: OnFailure::GoOn,
        ..Transaction::default()
    });
    let command =
        Command::Execute { session: SESSION, seq: store.index, lowest_unanswered: store.index, op };
    command.to_bytes()
}

/// A store with `keys` keys, in leases of up to a hundred keys. Also returns the leases.
pub fn leased(mut store: Store, keys: usize, key_len: usize, len: usize) -> (Store, Vec<u64>) {
    let (mut leases, value) = (Vec::new(), name(1, len));
    let per_lease = (MAX_REQUEST / (key_len + len + 16)).min(100);
    for first in (0..keys).step_by(per_lease) {
        let puts = (first..keys.min(first + per_lease)).map(|number| Step::Put {
            key: name(number, key_len),
            value: value.clone(),
            life: Life::Granted,
        });
        let steps = [Step::Grant { ttl_ms: 1000 }].into_iter().chain(puts);
        let reply = store.apply(&command(&store, steps.collect()));
        assert!(matches!(reply, Reply::Transacted(_)), "{reply:?}");
        leases.push(store.index);
    }
    (store, leases)
}

/// Returns one step of each kind on `key`, so that the test measures every kind. `Copy` and
/// `Rename` write to `next`, which gives the following step a value to work on.
fn steps(key: &Bytes, next: &Bytes, lease: u64) -> Vec<Step> {
    let (key, to, value) = (|| key.clone(), || next.clone(), || Bytes::from("1"));
    let life = Life::For(1);
    #[rustfmt::skip]
    let all = vec![
        Step::Get { key: key() },
        Step::Range { start: key(), end: None, limit: 0, keys_only: false },
        Step::Put { key: key(), value: value(), life },
        Step::Append { key: key(), value: value() },
        Step::Add { key: key(), amount: 1 },
        Step::Delete { key: key() },
        Step::DeleteRange { start: key(), end: None },
        Step::Expire { key: key(), life },
        Step::Grant { ttl_ms: 1 },
        Step::Renew { lease },
        Step::Revoke { lease },
        Step::Overwrite { key: key(), offset: 0, value: value() },
        Step::AddDecimal { key: key(), amount: "1e308".into() },
        Step::Copy { from: key(), to: to() },
        Step::Rename { from: key(), to: to() },
    ];
    all
}

/// Fails to compile when a kind of step is added, as a reminder to cover it in [`steps`].
fn kind(step: &Step) -> &'static str {
    match step {
        Step::Get { .. } => "Get",
        Step::Range { .. } => "Range",
        Step::Put { .. } => "Put",
        Step::Append { .. } => "Append",
        Step::Add { .. } => "Add",
        Step::Delete { .. } => "Delete",
        Step::DeleteRange { .. } => "DeleteRange",
        Step::Expire { .. } => "Expire",
        Step::Grant { .. } => "Grant",
        Step::Renew { .. } => "Renew",
        Step::Revoke { .. } => "Revoke",
        Step::Overwrite { .. } => "Overwrite",
        Step::AddDecimal { .. } => "AddDecimal",
        Step::Copy { .. } => "Copy",
        Step::Rename { .. } => "Rename",
    }
}

fn run(report: &mut Report, store: &Store, name: String, steps: Vec<Step>) {
    let sizes = |request: &Bytes| Sizes { request: request.len() as u64, data: store.used_bytes() };
    if steps[0].only_reads() {
        let query = Query::Transact(Transaction { then: steps.clone(), ..Transaction::default() });
        let query = query.to_bytes();
        report.judge(format!("{name}, as a read"), sizes(&query), || store.kv.query(0, &query));
    }
    let command = command(store, steps);
    if (store.kv.gate())(&command).is_ok() {
        report.judge(name, sizes(&command), || store.clone().apply(&command));
    }
}

#[test]
fn native_steps_keep_the_budget() {
    let mut report = Report::default();
    for (shape, keys, key_len, len) in [
        ("many keys", 100_000, 1, 1),
        ("long names", 400, MAX_KEY, 1),
        ("inline values", 10_000, 1, 4000),
        ("long values", 2, 1, MAX_VALUE - MAX_STEPS),
    ] {
        let (store, leases) = leased(Store::newest(), keys, key_len, len);
        let store = store.with_less_work();
        let count = MAX_STEPS.min(MAX_REQUEST / (2 * key_len + 16));
        let key = |number: usize| name(number % keys, key_len);
        let all = (0..count).map(|it| steps(&key(it), &key(it + 1), leases[it % leases.len()]));
        let all: Vec<_> = all.collect();
        for (place, first) in all[0].iter().enumerate() {
            for count in [1, 256, count].into_iter().filter(|_| is_selected(kind(first))) {
                let steps = all.iter().take(count).map(|steps| steps[place].clone());
                let name = format!("{count} of {} on {shape}", kind(first));
                run(&mut report, &store, name, steps.collect());
            }
        }
    }
    report.finish();
}

fn in_database_1(steps: Vec<Step>) -> RedisRequest {
    let [grow, query, write] = COMMANDS;
    let command = match steps[0] {
        Step::Get { .. } | Step::Range { .. } => query,
        Step::DeleteRange { .. } => write,
        _ => grow,
    };
    let transaction = Transaction { then: steps, ..Transaction::default() };
    let encoded = match command == query {
        true => Query::Transact(transaction).to_bytes(),
        false => codec::to_bytes(&Op::Transact(transaction)),
    };
    RedisRequest::transaction(1, &[vec![command.into(), encoded]]).unwrap()
}

/// The steps share their code with database 0, so this measures only the most expensive ones.
#[test]
fn native_steps_in_another_database_keep_the_budget() {
    let mut report = Report::default();
    for (shape, keys, key_len, len) in [
        ("many keys", MAX_STEPS, 1, 1),
        ("long names", 200, MAX_KEY, 1),
        ("long values", 2, 1, MAX_VALUE),
    ] {
        let mut store = Store::newest();
        let key = |number: usize| name(number % keys, key_len);
        for number in 0..keys {
            let words = ["set".into(), key(number), name(1, len)];
            store.submit(&RedisRequest::new(1, &words).unwrap());
        }
        let store = store.with_less_work();
        let count = MAX_STEPS.min(MAX_REQUEST / (2 * key_len + 16));
        let all = (0..count).flat_map(|it| steps(&key(it), &key(it + 1), 0));
        let all: Vec<_> = all.collect();
        let kinds = ["Get", "Range", "Put", "DeleteRange", "Copy"];
        for wanted in kinds.into_iter().filter(|it| is_selected(it)) {
            for count in [1, count] {
                let steps = all.iter().filter(|step| kind(step) == wanted);
                let request = in_database_1(steps.take(count).cloned().collect());
                let (command, query) = (store.command(&request), request.query());
                let sizes = Sizes { request: command.len() as u64, data: store.used_bytes() };
                let name = format!("{count} of {wanted} on {shape} in database 1");
                let (reply, _) = report.judge(name.clone(), sizes, || match &query {
                    Some(query) => store.kv.query(0, query),
                    None => store.clone().apply(&command),
                });
                // Otherwise a delete by prefix could never finish.
                let reply = shown(&reply);
                let lacks_memory = reply.contains("the memory exceeds");
                assert!(count > 1 || !lacks_memory, "{name}: {reply}");
            }
        }
    }
    report.finish();
}
