//! Draws multi-key transactions. No other operation uses these keys, so the log alone determines
//! each reply.

use bytes::Bytes;

use crate::sim::client::Seen;
use crate::sim::client::history::Action;
use crate::sim::world::random::Random;
use raftkv::kv::{Comparison, Condition, Life, OnFailure, Op, Step, Test, Transaction};

/// Amounts are moved between these keys and come from nowhere else, so their sum is always zero.
pub(crate) const ACCOUNTS: [&str; 3] = ["t0", "t1", "t2"];
/// Keys that sometimes have a TTL or a lease.
const TIMED: [&str; 3] = ["x0", "x1", "x2"];
/// The value of this key is a decimal number.
const DECIMAL: &str = "t3";

/// The range of TTLs for keys and leases, in milliseconds.
const MIN_TTL_MS: u64 = 20;
const MAX_TTL_MS: u64 = 3000;

/// Reads all accounts atomically.
pub(super) fn draw_read(random: &mut Random) -> Action {
    let others = TIMED.iter().filter(|_| random.chance(0.3));
    let keys = ACCOUNTS.iter().chain(others);
    Action::Read(all(keys.map(|key| get(key))))
}

pub(super) fn grant() -> Action {
    Action::Execute(Op::Transact(all([Step::Grant { ttl_ms: MAX_TTL_MS }])))
}

pub(super) fn renewal(lease: u64) -> Action {
    Action::Execute(Op::Transact(all([Step::Renew { lease }])))
}

/// Draws a transaction, using the versions and the lease that the client has seen.
pub(super) fn draw_transaction(random: &mut Random, seen: &Seen, value: Bytes) -> Action {
    let key = *random.pick(&TIMED);
    let ttl_ms = random.between(MIN_TTL_MS, MAX_TTL_MS);
    let known = |key: &'static str| {
        let version = seen.versions.get(key.as_bytes()).copied().unwrap_or(0);
        Condition::version(key, version)
    };
    let put = |key: &'static str, life| Step::Put { key: key.into(), value: value.clone(), life };
    let lease = seen.lease.unwrap_or(1);
    let transaction = match random.below(16) {
        0..6 => draw_transfer(random, known),
        6..8 => Transaction {
            conditions: vec![known(key)],
            otherwise: vec![get(key)],
            ..all([put(key, *random.pick(&[Life::UntilDeleted, Life::AsBefore]))])
        },
        8..10 => all([put(key, Life::For(ttl_ms))]),
        10 => all([Step::Grant { ttl_ms }, put(key, Life::Granted), put(TIMED[0], Life::Granted)]),
        11 => all([put(key, Life::Lease(lease))]),
        12..14 => all([Step::Renew { lease }]),
        14 => all([Step::Revoke { lease }]),
        _ => Transaction { on_failure: OnFailure::GoOn, ..mixed(ttl_ms, key, &value) },
    };
    Action::Execute(Op::Transact(transaction))
}

/// A transaction with the remaining kinds of steps, chosen by the random number `drawn`.
fn mixed(drawn: u64, key: &'static str, value: &Bytes) -> Transaction {
    let other = TIMED[drawn as usize % TIMED.len()];
    let (from, to) = (key.into(), other.into());
    match drawn % 4 {
        // The value is usually not a number, in which case the first step changes nothing.
        0 => all([add(key, 1), Step::Delete { key: key.into() }, add(key, 5)]),
        1 => all([
            Step::Copy { from, to },
            Step::Overwrite { key: other.into(), offset: 2, value: value.clone() },
        ]),
        2 => all([
            Step::AddDecimal { key: DECIMAL.into(), amount: "0.1".into() },
            Step::Rename { from, to },
        ]),
        _ => Transaction {
            conditions: vec![Condition {
                key: key.into(),
                is: Comparison::Less,
                test: Test::TimeLeft(drawn),
            }],
            ..all([Step::Expire { key: key.into(), life: Life::For(drawn) }])
        },
    }
}

/// Moves an amount between two accounts, sometimes on condition that neither has changed.
fn draw_transfer(random: &mut Random, known: impl Fn(&'static str) -> Condition) -> Transaction {
    let from = random.below(ACCOUNTS.len() as u64) as usize;
    let to = (from + random.between(1, ACCOUNTS.len() as u64 - 1) as usize) % ACCOUNTS.len();
    let (from, to) = (ACCOUNTS[from], ACCOUNTS[to]);
    let amount = random.between(1, 100) as i64;
    let conditions = if random.chance(0.5) { vec![known(from), known(to)] } else { Vec::new() };
    Transaction {
        conditions,
        otherwise: vec![get(from), get(to)],
        ..all([add(from, -amount), add(to, amount), get(from), get(to)])
    }
}

fn all(then: impl IntoIterator<Item = Step>) -> Transaction {
    Transaction { then: then.into_iter().collect(), ..Transaction::default() }
}

fn get(key: &'static str) -> Step {
    Step::Get { key: key.into() }
}

fn add(key: &'static str, amount: i64) -> Step {
    let key = key.into();
    Step::Add { key, amount }
}
