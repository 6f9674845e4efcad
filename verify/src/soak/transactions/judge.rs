//! Checks the records of the transaction workloads, with one simple rule for each property.

use std::collections::{BTreeMap, BTreeSet};

use super::{Fact, LATEST, MAX_EXPIRY_DELAY_US, Note, Seen};
use raftkv::kv::Revision;

/// Checks the observations, and describes the first violation.
pub fn judge(notes: &[Note]) -> Result<(), String> {
    for rule in
        [no_wrong_reply, every_operation_succeeded, balances_sum_to_zero, leases_expire_on_time]
    {
        rule(notes)?;
    }
    increments(notes)?;
    watchers(notes)
}

fn no_wrong_reply(notes: &[Note]) -> Result<(), String> {
    let wrong = notes.iter().find_map(|note| match &note.fact {
        Fact::Wrong(why) => Some(format!("transaction client {}: {why}", note.client)),
        _ => None,
    });
    wrong.map_or(Ok(()), Err)
}

type Predicate = fn(&Fact) -> bool;

/// Every kind of operation must succeed at least once; otherwise the run did not test it.
fn every_operation_succeeded(notes: &[Note]) -> Result<(), String> {
    let kinds: [(&str, Predicate); 5] = [
        ("transfer", |fact| matches!(fact, Fact::Moved)),
        ("increment", |fact| matches!(fact, Fact::Counted(_))),
        ("watched put", |fact| matches!(fact, Fact::Put { .. })),
        ("read of a leased key", |fact| matches!(fact, Fact::Leased { is_there: true, .. })),
        ("lease expiry", |fact| matches!(fact, Fact::Leased { is_there: false, .. })),
    ];
    let never = |(_, is_match): &&(&str, Predicate)| !notes.iter().any(|n| is_match(&n.fact));
    match kinds.iter().find(never) {
        None => Ok(()),
        Some((kind, _)) => Err(format!("there was no {kind} in the whole run")),
    }
}

/// Accounts start at 0 and transfers are atomic, so the balances always sum to 0.
fn balances_sum_to_zero(notes: &[Note]) -> Result<(), String> {
    let wrong = notes.iter().find_map(|note| match &note.fact {
        Fact::Balances(all) if all.iter().sum::<i64>() != 0 => Some((note.client, all)),
        _ => None,
    });
    match wrong {
        None => Ok(()),
        Some((client, all)) => {
            Err(format!("client {client} read the balances {all:?}, which do not sum to 0"))
        }
    }
}

/// A leased key exists as long as its holder may rely on it, and at most [`MAX_EXPIRY_DELAY_US`]
/// longer.
fn leases_expire_on_time(notes: &[Note]) -> Result<(), String> {
    for note in notes {
        let Fact::Leased { until_us, is_there } = note.fact else {
            continue;
        };
        let (called_us, returned_us) = (note.called_us, note.returned_us);
        if !is_there && returned_us < until_us {
            return Err(format!(
                "a lease that was valid until {until_us} us had expired at {returned_us} us"
            ));
        }
        if is_there && called_us > until_us + MAX_EXPIRY_DELAY_US {
            return Err(format!(
                "a lease that was renewed until {until_us} us still had a key at {called_us} us"
            ));
        }
    }
    Ok(())
}

/// Each increment returns a unique value, greater than that of any increment that completed before
/// it started, and no greater than the number of increments.
fn increments(notes: &[Note]) -> Result<(), String> {
    let counted = |note: &Note| match note.fact {
        Fact::Counted(sum) => Some((note.called_us, note.returned_us, sum)),
        _ => None,
    };
    let mut begun: Vec<_> = notes.iter().filter_map(counted).collect();
    let mut ended = begun.clone();
    begun.sort_unstable();
    ended.sort_unstable_by_key(|(_, returned_us, _)| *returned_us);
    let mut ended = ended.into_iter().peekable();
    let mut highest = 0;
    let mut sums = BTreeSet::new();
    for (called_us, _, sum) in &begun {
        while let Some((.., before)) = ended.next_if(|(_, returned, _)| returned < called_us) {
            highest = highest.max(before);
        }
        if *sum <= highest {
            return Err(format!(
                "an increment returned {sum} after an earlier one had returned {highest}"
            ));
        }
        if !sums.insert(*sum) {
            return Err(format!("two increments returned {sum}"));
        }
    }
    let maybe = |note: &&Note| note.fact == Fact::MaybeCounted;
    let most = begun.len() + notes.iter().filter(maybe).count();
    match sums.last() {
        Some(sum) if *sum > most as i64 => {
            Err(format!("the counter reached {sum} after at most {most} increments"))
        }
        _ => Ok(()),
    }
}

/// The acknowledged and the unknown puts, by value.
struct Puts<'a> {
    done: BTreeMap<&'a str, (&'a str, Revision)>,
    maybe: BTreeSet<&'a str>,
}

/// Each watcher saw every put exactly once, atomically and in revision order, and nothing else.
fn watchers(notes: &[Note]) -> Result<(), String> {
    let mut puts = Puts { done: BTreeMap::new(), maybe: BTreeSet::new() };
    let mut seen: BTreeMap<usize, Vec<(Revision, &[Seen])>> = BTreeMap::new();
    for note in notes {
        match &note.fact {
            Fact::Put { key, value, revision } => drop(puts.done.insert(value, (key, *revision))),
            Fact::MaybePut { value } => drop(puts.maybe.insert(value)),
            Fact::Saw { revision, changes } => {
                let of_this = seen.entry(note.client).or_default();
                of_this.push((*revision, changes));
            }
            _ => {}
        }
    }
    if seen.is_empty() {
        return Err("no watcher received an event".into());
    }
    seen.iter().try_for_each(|(client, seen)| {
        one_watcher(&puts, seen).map_err(|why| format!("watcher {client}: {why}"))
    })
}

fn one_watcher(puts: &Puts, seen: &[(Revision, &[Seen])]) -> Result<(), String> {
    let mut versions: BTreeMap<&str, u64> = BTreeMap::new();
    let mut missing = puts.done.clone();
    let mut last = 0;
    for (revision, changes) in seen {
        if *revision <= last {
            return Err(format!("revision {revision} came after revision {last}"));
        }
        last = *revision;
        let [first, second] = changes else {
            return Err(format!("revision {revision} has {changes:?} instead of both changes"));
        };
        if second.key != LATEST || first.value != second.value {
            return Err(format!("revision {revision} mixes two puts: {changes:?}"));
        }
        let value = &*first.value;
        match missing.remove(value) {
            Some(put) if put == (&*first.key, *revision) => {}
            Some(put) => return Err(format!("{changes:?} at {revision} should be {put:?}")),
            None if puts.maybe.contains(value) => {}
            None => return Err(format!("{value} was never put, or was delivered twice")),
        }
        // The keys are never deleted, so a skipped version is a missed change.
        for change in *changes {
            let version = versions.entry(&change.key).or_default();
            *version += 1;
            if *version != change.version {
                return Err(format!("expected version {version}, got {change:?}"));
            }
        }
    }
    match missing.first_key_value() {
        None => Ok(()),
        Some((value, put)) => Err(format!("missed the put of {value}: {put:?}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Wraps facts in consecutive, non-overlapping operations.
    fn notes(facts: impl IntoIterator<Item = Fact>) -> Vec<Note> {
        let note = |(number, fact): (u64, Fact)| Note {
            client: 1,
            called_us: 10 * number,
            returned_us: 10 * number + 5,
            fact,
        };
        (1..).zip(facts).map(note).collect()
    }

    fn put(number: u64) -> Fact {
        Fact::Put { key: "watched/1".into(), value: number.to_string(), revision: 10 * number }
    }

    fn saw(number: u64, version: u64) -> Fact {
        let seen = |key: &str| Seen { key: key.into(), value: number.to_string(), version };
        Fact::Saw { revision: 10 * number, changes: vec![seen("watched/1"), seen(LATEST)] }
    }

    fn leased(until_us: u64, is_there: bool) -> Fact {
        Fact::Leased { until_us, is_there }
    }

    #[test]
    fn a_run_passes_only_if_every_kind_of_operation_succeeded() {
        let all = [
            Fact::Balances(vec![3, -3]),
            Fact::Moved,
            Fact::Counted(1),
            put(1),
            saw(1, 1),
            leased(1000, true),
            leased(20, false),
        ];
        assert_eq!(judge(&notes(all.clone())), Ok(()));
        for left_out in 1..all.len() {
            let mut rest = all.to_vec();
            rest.remove(left_out);
            assert!(judge(&notes(rest)).is_err(), "{:?}", all[left_out]);
        }
        let wrong = [&all[..], &[Fact::Wrong("refused".into())]].concat();
        assert!(judge(&notes(wrong)).unwrap_err().contains("refused"));
    }

    #[test]
    fn a_changed_total_balance_is_detected() {
        assert!(balances_sum_to_zero(&notes([Fact::Balances(vec![5, -4])])).is_err());
    }

    #[test]
    fn duplicate_stale_or_excessive_counter_values_are_detected() {
        let judged = |sums: &[i64], maybe: usize| {
            let sums = sums.iter().map(|sum| Fact::Counted(*sum));
            let maybe = std::iter::repeat_n(Fact::MaybeCounted, maybe);
            increments(&notes(sums.chain(maybe)))
        };
        assert_eq!(judged(&[1, 2, 3], 0), Ok(()));
        assert_eq!(judged(&[1, 2, 4], 1), Ok(()));
        assert!(judged(&[1, 2, 2], 0).is_err());
        assert!(judged(&[2, 1], 0).is_err());
        assert!(judged(&[1, 2, 4], 0).is_err());
        let mut overlap = notes([Fact::Counted(2), Fact::Counted(1)]);
        overlap[0].returned_us = 100;
        assert_eq!(increments(&overlap), Ok(()));
        overlap[1].fact = Fact::Counted(2);
        assert!(increments(&overlap).unwrap_err().contains("two increments"));
    }

    #[test]
    fn a_lease_that_expires_early_or_never_is_detected() {
        assert_eq!(leases_expire_on_time(&notes([leased(15, false)])), Ok(()));
        assert!(leases_expire_on_time(&notes([leased(16, false)])).is_err());
        let mut late = notes([leased(5, true)]);
        assert_eq!(leases_expire_on_time(&late), Ok(()));
        late[0].called_us = MAX_EXPIRY_DELAY_US + 6;
        assert!(leases_expire_on_time(&late).is_err());
    }

    #[test]
    fn missed_repeated_reordered_or_invented_watch_events_are_detected() {
        let judged = |seen: &[Fact]| {
            let maybe = Fact::MaybePut { value: "2".into() };
            let puts = [put(1), maybe, put(3)];
            watchers(&notes([&puts[..], seen].concat()))
        };
        assert_eq!(judged(&[saw(1, 1), saw(3, 2)]), Ok(()));
        assert_eq!(judged(&[saw(1, 1), saw(2, 2), saw(3, 3)]), Ok(()));
        for wrong in [
            &[saw(1, 1)][..],
            &[saw(1, 1), saw(3, 3)],
            &[saw(1, 1), saw(1, 1), saw(3, 2)],
            &[saw(3, 1), saw(1, 2)],
            &[saw(1, 1), saw(3, 2), saw(4, 3)],
            &[],
        ] {
            assert!(judged(wrong).is_err(), "{wrong:?}");
        }
        let Fact::Saw { revision, changes } = saw(1, 1) else {
            panic!("expected a watch event");
        };
        let half = changes[..1].to_vec();
        let half = Fact::Saw { revision, changes: half };
        assert!(judged(&[half, saw(3, 2)]).unwrap_err().contains("both"));
    }
}
