//! Checks that what the clients saw is linearizable, one key at a time.
//!
//! The algorithm is that of Wing and Gong, in the just-in-time form of Lowe ("Testing for
//! Linearizability"). It takes calls and returns in the order of time, and keeps the set of all
//! configurations that explain the past. A configuration is a state, and which of the operations in
//! flight have taken effect in it. When an operation returns, each configuration in which it has
//! not taken effect is extended by all orders of operations in flight that end with that operation.
//! If no configuration is left, nothing explains the history. Equal configurations are kept once,
//! which keeps the search small.
//!
//! A value is represented by its length and a hash that an append can continue. The probability
//! that a run confuses two values is about 2^-60.
//!
//! The committed log resolves a write whose outcome the client does not know: if the log executes
//! the write, it took effect before its entry was known to be committed; otherwise it never took
//! effect. Without a log, such a write may take effect at any time after its call, or never.
//!
//! Transactions touch several keys, so `model.rs` checks them. No other operation uses their keys.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::replay::Replay;
use crate::sim::client::history::{Action, Record};
use crate::sim::client::text;
use crate::sim::{Failure, Time};
use raftkv::kv::{Item, Op, Reply, Scan};
use raftkv::raft::Index;

/// The maximum number of configurations to search at a time. Beyond it, the check fails.
const BUDGET: usize = 200_000;

/// The return time of an operation whose outcome is unknown.
const NEVER: Time = Time::MAX;

/// A value: missing, or its length and hash.
type State = Option<(u64, u64)>;

const MISSING: State = None;

/// One bit per operation in flight, set once it has taken effect. An operation that its client has
/// abandoned stays in flight until the log executes it.
type Marks = u128;

const PRIME: u128 = (1 << 61) - 1;
const BASE: u128 = 0x0123_4567_89ab_cdef;

fn extend(state: State, bytes: &[u8]) -> State {
    let (len, hash) = state.unwrap_or((0, 0));
    let hash = bytes
        .iter()
        .fold(u128::from(hash), |hash, byte| reduce(hash * BASE + u128::from(*byte) + 1));
    Some((len + bytes.len() as u64, hash as u64))
}

/// A number below 2^121 modulo [`PRIME`]. A division here would dominate the check's run time.
fn reduce(number: u128) -> u128 {
    let folded = (number & PRIME) + (number >> 61);
    if folded >= PRIME { folded - PRIME } else { folded }
}

fn hashed(value: Option<&Bytes>) -> State {
    value.map_or(MISSING, |value| extend(MISSING, value))
}

/// An operation's effect on one key, with its reply; `None` if the reply is unknown.
enum Effect {
    Read(State),
    Put(Bytes),
    Append(Bytes, Option<u64>),
    Delete(Option<bool>),
    Cas(State, Bytes, Option<Result<(), State>>),
}

impl Effect {
    /// The state after the operation; `None` if its reply is impossible in `state`.
    fn apply(&self, state: State) -> Option<State> {
        match self {
            Effect::Read(seen) => (*seen == state).then_some(state),
            Effect::Put(value) => Some(extend(MISSING, value)),
            Effect::Append(value, len) => {
                let after = extend(state, value);
                let fits = len.is_none_or(|len| after.is_some_and(|(found, _)| found == len));
                fits.then_some(after)
            }
            Effect::Delete(was_there) => {
                let fits = was_there.is_none_or(|was_there| was_there == state.is_some());
                fits.then_some(MISSING)
            }
            Effect::Cas(expected, value, swapped) => {
                let matches = *expected == state;
                let fits = match swapped {
                    None => true,
                    Some(Ok(())) => matches,
                    Some(Err(seen)) => !matches && *seen == state,
                };
                let after = if matches { extend(MISSING, value) } else { state };
                fits.then_some(after)
            }
        }
    }

    /// Whether it never modifies a state in which its reply is possible.
    fn changes_nothing(&self) -> bool {
        matches!(self, Effect::Read(_) | Effect::Cas(_, _, Some(Err(_))))
    }
}

/// An operation on one key.
struct Operation<'a> {
    record: &'a Record,
    /// Its log index, if it is a write.
    index: Option<Index>,
    effect: Effect,
    called: Time,
    returned: Time,
}

/// Checks the history of every key. Without `replay`, writes with an unknown outcome stay
/// unresolved, and the search handles only about ten of them per key.
pub fn check(records: &[Record], replay: Option<&Replay>) -> Result<(), Failure> {
    let keys: BTreeSet<Bytes> = records.iter().filter_map(|r| r.action.key()).collect();
    let mut by_key: BTreeMap<Bytes, Vec<Operation>> = BTreeMap::new();
    for record in records {
        for (key, effect, returned) in effects(record, replay, &keys) {
            by_key.entry(key).or_default().push(Operation {
                record,
                index: replay.and_then(|replay| Some(replay.execution(record)?.index)),
                effect,
                called: record.called,
                returned,
            });
        }
    }
    by_key.iter().try_for_each(|(key, operations)| {
        match one_key(operations, Order::Any) {
            // The search was too large. The log's order alone is enough to prove linearizability.
            Err(None) => one_key(operations, Order::Log),
            result => result,
        }
        .map_err(|detail| {
            let detail = detail.unwrap_or("there are too many orders to try".into());
            let detail = format!("the history of {}: {detail}", text(key));
            Failure::new("the history is linearizable", detail)
        })
    })
}

impl Action {
    fn key(&self) -> Option<Bytes> {
        match self {
            Action::Get(key) => Some(key.clone()),
            Action::Scan(_) | Action::Read(_) | Action::Redis(_) | Action::Etcd(_) => None,
            Action::Execute(
                Op::Get { key }
                | Op::Put { key, .. }
                | Op::Append { key, .. }
                | Op::Delete { key }
                | Op::Cas { key, .. },
            ) => Some(key.clone()),
            Action::Execute(Op::Transact(_) | Op::ChangeUsers(_)) => None,
        }
    }
}

/// An operation's effect on each key that it touches. It has none if it got no reply and is not in
/// the log.
fn effects(
    record: &Record,
    replay: Option<&Replay>,
    keys: &BTreeSet<Bytes>,
) -> Vec<(Bytes, Effect, Time)> {
    let op = match &record.action {
        Action::Execute(op) => op,
        Action::Get(key) => return read(record, key),
        Action::Scan(scan) => return scanned(record, scan, keys),
        Action::Read(_) | Action::Redis(_) | Action::Etcd(_) => return Vec::new(),
    };
    let execution = replay.and_then(|replay| replay.execution(record));
    let (reply, returned) = match (record.reply(), &record.end, execution) {
        // A committed write has taken effect, even if its reply arrives later.
        (Some(reply), Some((returned, _)), Some(execution)) => {
            (Some(reply), execution.at.min(*returned))
        }
        (_, _, Some(execution)) => (Some(&execution.reply), execution.at),
        _ if replay.is_some() || record.was_refused() => return Vec::new(),
        (Some(reply), Some((returned, _)), None) => (Some(reply), *returned),
        _ => (None, NEVER),
    };
    let (key, effect) = match op {
        Op::Get { key } => match reply {
            Some(Reply::Value(value)) => (key, Effect::Read(hashed(value.as_ref()))),
            _ => return Vec::new(),
        },
        Op::Put { key, value } => (key, Effect::Put(value.clone())),
        Op::Append { key, value } => (key, Effect::Append(value.clone(), len_in(reply))),
        Op::Delete { key } => {
            let was_there = match reply {
                Some(Reply::Deleted(was_there)) => Some(*was_there),
                _ => None,
            };
            (key, Effect::Delete(was_there))
        }
        Op::Cas { key, expected, value } => {
            let swapped = match reply {
                Some(Reply::Swapped(Ok(()))) => Some(Ok(())),
                Some(Reply::Swapped(Err(seen))) => Some(Err(hashed(seen.as_ref()))),
                _ => None,
            };
            (key, Effect::Cas(hashed(expected.as_ref()), value.clone(), swapped))
        }
        Op::Transact(_) | Op::ChangeUsers(_) => return Vec::new(),
    };
    vec![(key.clone(), effect, returned)]
}

fn len_in(reply: Option<&Reply>) -> Option<u64> {
    match reply {
        Some(Reply::Appended(len)) => Some(*len),
        _ => None,
    }
}

fn read(record: &Record, key: &Bytes) -> Vec<(Bytes, Effect, Time)> {
    match (record.reply(), &record.end) {
        (Some(Reply::Value(value)), Some((returned, _))) => {
            vec![(key.clone(), Effect::Read(hashed(value.as_ref())), *returned)]
        }
        _ => Vec::new(),
    }
}

/// A scan page is a read of every key in its range, including the missing ones.
fn scanned(record: &Record, scan: &Scan, keys: &BTreeSet<Bytes>) -> Vec<(Bytes, Effect, Time)> {
    let (Some(Reply::Page(page)), Some((returned, _))) = (record.reply(), &record.end) else {
        return Vec::new();
    };
    let covered = |key: &&Bytes| {
        let on_page = page.next.as_ref().is_none_or(|next| *key < next);
        scan.contains(key) && on_page
    };
    let read = |key: &Bytes| {
        let is_key = |item: &&Item| item.key == *key;
        let value = page.items.iter().find(is_key).map(|item| &item.value);
        (key.clone(), Effect::Read(hashed(value)), *returned)
    };
    keys.iter().filter(covered).map(read).collect()
}

/// Calls sort before returns at the same time, so those operations count as concurrent.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Kind {
    Call,
    Return,
}

/// The orders in which concurrent writes may take effect.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Order {
    Any,
    /// Only the order of the log, which is much faster to search.
    Log,
}

/// The error describes the violation, or is `None` if the search is too large.
fn one_key(operations: &[Operation], order: Order) -> Result<(), Option<String>> {
    let mut events = Vec::with_capacity(2 * operations.len());
    for (i, operation) in operations.iter().enumerate() {
        events.push((operation.called, Kind::Call, i));
        if operation.returned != NEVER {
            events.push((operation.returned.max(operation.called), Kind::Return, i));
        }
    }
    events.sort_unstable();
    let mut open: Vec<Option<usize>> = vec![None; Marks::BITS as usize];
    let mut configurations = BTreeSet::from([(MISSING, Marks::MIN)]);
    for (_, kind, i) in events {
        let slot = open.iter().position(|held| match kind {
            Kind::Call => held.is_none(),
            Kind::Return => *held == Some(i),
        });
        let Some(slot) = slot else {
            return Err(None);
        };
        match kind {
            Kind::Call => open[slot] = Some(i),
            Kind::Return => {
                let before = std::mem::take(&mut configurations);
                configurations =
                    after_return(operations, &open, order, slot, &before).ok_or(None)?;
                if configurations.is_empty() {
                    return Err(Some(not_linear(&operations[i], operations, &open)));
                }
                open[slot] = None;
            }
        }
    }
    Ok(())
}

/// All configurations in which the operation in `slot` has taken effect, with its bit cleared.
/// `None` if their number exceeds the budget.
fn after_return(
    operations: &[Operation],
    open: &[Option<usize>],
    order: Order,
    slot: usize,
    before: &BTreeSet<(State, Marks)>,
) -> Option<BTreeSet<(State, Marks)>> {
    let mut seen = BTreeSet::new();
    let mut after = BTreeSet::new();
    let mut to_do: Vec<(State, Marks)> = before.iter().copied().collect();
    while let Some((state, mut done)) = to_do.pop() {
        // Reads and failed compare-and-swaps take effect as soon as they can. Delaying them cannot
        // explain more histories.
        for (other, held) in open.iter().enumerate() {
            if let Some(i) = held
                && operations[*i].effect.changes_nothing()
                && operations[*i].effect.apply(state).is_some()
            {
                done |= 1 << other;
            }
        }
        if done & (1 << slot) != 0 {
            after.insert((state, done & !(1 << slot)));
            continue;
        }
        if !seen.insert((state, done)) {
            continue;
        }
        if seen.len() > BUDGET {
            return None;
        }
        for (other, held) in open.iter().enumerate() {
            if let Some(i) = held
                && done & (1 << other) == 0
                && (order == Order::Any || !waits_for_another(operations, open, done, *i))
                && let Some(state) = operations[*i].effect.apply(state)
            {
                to_do.push((state, done | 1 << other));
            }
        }
    }
    Some(after)
}

/// Whether a write in flight comes before this one in the log and has not taken effect.
fn waits_for_another(
    operations: &[Operation],
    open: &[Option<usize>],
    done: Marks,
    i: usize,
) -> bool {
    let this = operations[i].index;
    let waits_for =
        |other: &Operation| this.is_some() && other.index.is_some_and(|o| Some(o) < this);
    open.iter().enumerate().any(|(slot, held)| {
        held.is_some_and(|i| done & (1 << slot) == 0 && waits_for(&operations[i]))
    })
}

fn not_linear(operation: &Operation, operations: &[Operation], open: &[Option<usize>]) -> String {
    let line = |operation: &Operation| {
        let Record { client, action, end, .. } = operation.record;
        let (called, returned) = (operation.called, operation.returned);
        format!("\n  client {client}, {called} to {returned} us: {action:?} -> {end:?}")
    };
    let others = open.iter().flatten().map(|i| line(&operations[*i]));
    let last = operations.iter().filter(|o| o.returned < operation.called);
    let last = last.max_by_key(|o| o.returned).map(line);
    format!(
        "no order of the operations explains{}\nin flight at its return:{}\nthe last to return \
         before it was called:{}",
        line(operation),
        others.collect::<String>(),
        last.unwrap_or_default()
    )
}
