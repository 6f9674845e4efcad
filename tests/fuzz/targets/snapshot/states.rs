//! The states that the snapshots have.

use bytes::Bytes;
use raftkv::kv::{Command, Kv, Life, Op, Step, Transaction};
use raftkv::machine::{At, StateMachine};

use crate::targets::wire::encoded;

/// Several sessions with replies, and keys whose values repeat themselves or do not.
pub fn fill(machine: &mut Kv, keys: u64, value_bytes: usize) {
    let mut index = 0;
    let mut run = |command: Command| {
        index += 1;
        let at = At { index, time_ms: 10 + index / 2 };
        machine.apply(at, &encoded(&command).into());
    };
    run(Command::OpenSession);
    run(Command::OpenSession);
    let mut random = 1u64;
    for number in 0..keys {
        let noise = std::iter::repeat_with(|| {
            random = random.wrapping_mul(6364136223846793005).wrapping_add(1442695040888963407);
            (random >> 56) as u8
        });
        let value: Bytes = match number % 2 {
            0 => vec![b'v'; value_bytes].into(),
            _ => noise.take(value_bytes).collect(),
        };
        let key: Bytes = format!("key-{number}").into();
        run(Command::Execute {
            session: 1 + number % 2,
            seq: 1 + number / 2,
            lowest_unanswered: (number / 2).max(1),
            op: match number {
                0..3 => Op::Cas { key, expected: Some("x".into()), value },
                _ => Op::Put { key, value },
            },
        });
    }
}

/// Raises the cluster version, and adds what only that has: versions, times, a lease, and a
/// history.
pub fn detail(machine: &mut Kv) {
    let put = |key: &'static str, life| Step::Put { key: key.into(), value: "1".into(), life };
    let steps = [
        Step::Grant { ttl_ms: 9000 },
        put("leased", Life::Granted),
        put("short", Life::For(900)),
        Step::Delete { key: "key-7".into() },
    ];
    let transact = Command::Execute {
        session: 1,
        seq: 1000,
        lowest_unanswered: 1000,
        op: Op::Transact(Transaction { then: steps.into(), ..Transaction::default() }),
    };
    for command in [Command::Raise { cluster_version: 2 }, transact] {
        let last = machine.last();
        let at = At { index: last.index + 1, ..last };
        machine.apply(at, &encoded(&command).into());
    }
    let has = |name: &str| machine.gauges().iter().any(|(it, count)| *it == name && *count > 0);
    assert!(has("leases") && has("changes"), "the transaction is executed");
}
