//! Checks a history of the Redis workload from what the clients saw, without the log.

use std::collections::BTreeMap;

use super::{Event, Op, Outcome, QUEUE, TAKEN};
use crate::sim::Failure;

const APPENDS: &str = "a list holds each push once";
const ORDER: &str = "a list is linearizable";
const SCRIPTS: &str = "a script loses no update";
const COMMITTED: &str = "a script sees only writes that commit";
const EXPIRY: &str = "an expired key stays expired";
const POPS: &str = "an element is delivered once";
const LOSS: &str = "no element is lost";
const EMPTY: &str = "a poll finds a queued element";
const FIFO: &str = "a queue keeps its order";

/// The end of an operation with an unknown outcome, and the pop of an element that is still queued.
const NEVER: u64 = u64::MAX;

/// Checks a history. It must end with a read of each list, after all other operations.
pub fn check(events: &[Event]) -> Result<(), Failure> {
    let mut by_key: BTreeMap<&str, Vec<&Event>> = BTreeMap::new();
    for event in events {
        if matches!(event.outcome, Outcome::Wrong(_)) {
            return fail("a Redis reply is valid for its command", format!("{event:?}"));
        }
        by_key.entry(event.op.key()).or_default().push(event);
    }
    let mut take = |key| by_key.remove(key).unwrap_or_default();
    let (of_queue, of_taken) = (take(QUEUE), take(TAKEN));
    by_key.iter().try_for_each(|(key, all)| list(key, all))?;
    let (queued, taken) = (last_read(QUEUE, &of_queue)?, last_read(TAKEN, &of_taken)?);
    queue(&of_queue, queued, taken)
}

fn fail<T>(check: &'static str, detail: String) -> Result<T, Failure> {
    Err(Failure::new(check, detail))
}

fn last_read<'a>(key: &str, events: &[&'a Event]) -> Result<&'a [String], Failure> {
    let last = events.iter().max_by_key(|event| event.called_us);
    match last.map(|event| &event.outcome) {
        Some(Outcome::Elements(all)) => Ok(all),
        _ => fail(APPENDS, format!("{key} has no final read")),
    }
}

/// The pushes that may have been executed, by element.
fn pushes<'a>(events: &[&'a Event]) -> BTreeMap<&'a str, &'a Event> {
    let possible = events.iter().filter(|it| !it.outcome.rules_out_a_push());
    let pushes = possible.filter_map(|event| Some((event.op.element()?, *event)));
    pushes.collect()
}

fn end(event: &Event) -> u64 {
    match event.outcome {
        Outcome::Unknown(_) => NEVER,
        _ => event.returned_us,
    }
}

/// Checks a list that only grows. Its last read fixes the order of all operations, so no search is
/// needed: the push of element `n` has rank `2n - 1`, and a read of `n` elements has rank `2n`.
fn list(key: &str, events: &[&Event]) -> Result<(), Failure> {
    let (all, mut pushes) = (last_read(key, events)?, pushes(events));
    let mut ranked = Vec::new();
    for (position, element) in (1..).zip(all) {
        let Some(push) = pushes.remove(&**element) else {
            let detail = format!("{key} has {element} twice, or without a push");
            return fail(APPENDS, detail);
        };
        let detail = || format!("{push:?} is element {position}");
        match push.outcome {
            Outcome::Pushed(length) if length != position => return fail(ORDER, detail()),
            Outcome::Counted(count, _) if count != position => return fail(SCRIPTS, detail()),
            _ => ranked.push((2 * position - 1, push)),
        }
    }
    if let Some(lost) = pushes.values().find(|push| end(push) != NEVER) {
        return fail(APPENDS, format!("{lost:?} is not in the list"));
    }
    for event in events {
        if let Outcome::Elements(read) = &event.outcome {
            if !all.starts_with(read) {
                return fail(ORDER, format!("{event:?} is not a prefix of {all:?}"));
            }
            ranked.push((2 * read.len() as i64, event));
        }
        if let Outcome::Saw { count, last, .. } = &event.outcome {
            let seen = all.get(..*count);
            if seen.map(|it| it.last().map_or("", String::as_str)) != Some(last.as_str()) {
                return fail(COMMITTED, format!("{event:?} does not match {all:?}"));
            }
            ranked.push((2 * *count as i64, event));
        }
    }
    // Reads of one rank may come in any order, so they are sorted by call time.
    ranked.sort_by_key(|(rank, event)| (*rank, event.called_us));
    let mut latest: Option<&Event> = None;
    for (_, event) in ranked {
        if let Some(before) = latest.filter(|before| end(event) < before.called_us) {
            let detail = format!("{event:?} took effect after the later {before:?}");
            return fail(ORDER, detail);
        }
        latest = latest.filter(|it| it.called_us > event.called_us);
        latest.get_or_insert(event);
    }
    lock(events)
}

/// Once a script has found the lock expired, no later script may find it until the next write.
fn lock(events: &[&Event]) -> Result<(), Failure> {
    let mut by_return = events.to_vec();
    by_return.sort_by_key(|event| event.returned_us);
    let mut expired: BTreeMap<usize, &Event> = BTreeMap::new();
    for event in by_return {
        let Outcome::Saw { count, is_locked, .. } = event.outcome else {
            continue;
        };
        if !is_locked {
            expired.entry(count).or_insert(event);
        } else if let Some(first) = expired.get(&count)
            && first.returned_us < event.called_us
        {
            return fail(EXPIRY, format!("{event:?} came after {first:?}"));
        }
    }
    Ok(())
}

/// Checks that each pushed element is in one place: with a client, in `taken`, or still `queued`.
fn queue(events: &[&Event], queued: &[String], taken: &[String]) -> Result<(), Failure> {
    let mut pushes = pushes(events);
    let mut claim = |element: &str| match pushes.remove(element) {
        Some(push) => Ok(push),
        None => fail(POPS, format!("{element} is in two places, or was not pushed")),
    };
    let mut moved = BTreeMap::new();
    for element in taken {
        moved.insert(element, claim(element)?);
    }
    // Each push with the call and the return of its pop.
    let mut stays = Vec::new();
    for element in queued {
        stays.push((claim(element)?, NEVER, NEVER));
    }
    for pop in events {
        let Outcome::Popped(Some(element)) = &pop.outcome else {
            continue;
        };
        let push = match (&pop.op, moved.remove(element)) {
            (Op::Move, Some(push)) => push,
            (Op::Move, None) => return fail(POPS, format!("{pop:?} is not once in {TAKEN}")),
            _ => claim(element)?,
        };
        if pop.returned_us < push.called_us {
            return fail(FIFO, format!("{pop:?} came before {push:?}"));
        }
        stays.push((push, pop.called_us, pop.returned_us));
    }
    // An operation with an unknown outcome has taken at most one element.
    let unknown =
        |ops: &[Op]| events.iter().filter(|it| ops.contains(&it.op) && end(it) == NEVER).count();
    pushes.retain(|_, push| end(push) != NEVER);
    for (ops, missing) in [
        (&[Op::Pop, Op::Poll][..], pushes.into_values().collect::<Vec<_>>()),
        (&[Op::Move], moved.into_values().collect()),
    ] {
        let unknown = unknown(ops);
        if missing.len() > unknown {
            let missing: Vec<_> = missing.iter().filter_map(|it| it.op.element()).collect();
            let detail =
                format!("{unknown} of {ops:?} are in doubt; no client received {missing:?}");
            return fail(LOSS, detail);
        }
    }
    first_in_first_out(events, stays)
}

/// If one push ended before another began, the second's pop must not end before the first's begins.
/// A poll must not find the queue empty while an element is certainly queued.
fn first_in_first_out(
    events: &[&Event],
    mut stays: Vec<(&Event, u64, u64)>,
) -> Result<(), Failure> {
    stays.sort_by_key(|(push, ..)| end(push));
    // For each prefix, the element whose pop began last.
    let slowest = stays.iter().scan(None, |slowest, stay| {
        *slowest = slowest.filter(|it: &&(_, u64, _)| it.1 > stay.1);
        Some(*slowest.get_or_insert(stay))
    });
    let slowest: Vec<_> = slowest.collect();
    // A push that ended before a call, and whose element was still queued at `until_us`.
    let queued = |call: &Event, until_us: u64| {
        let earlier = stays.partition_point(|(other, ..)| end(other) < call.called_us);
        let (other, called_us, _) = slowest[..earlier].last()?;
        (until_us < *called_us).then_some(other)
    };
    for (push, _, popped_us) in &stays {
        if let Some(other) = queued(push, *popped_us) {
            return fail(FIFO, format!("{push:?} was popped before {other:?}"));
        }
    }
    for poll in events.iter().filter(|it| it.op == Op::Poll && it.outcome == Outcome::Popped(None))
    {
        if let Some(push) = queued(poll, poll.returned_us) {
            return fail(EMPTY, format!("{poll:?} has missed {push:?}"));
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests;
