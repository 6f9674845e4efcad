//! Checks the records of the transaction workloads, with one simple rule for each property.

use std::collections::{BTreeMap, BTreeSet};

use super::{Fact, LATE_US, LATEST, Note, Seen};
use raftkv::kv::Revision;

/// Judges the notes. The error is a sentence.
pub fn judge(notes: &[Note]) -> Result<(), String> {
    for rule in [
        nothing_is_wrong,
        all_was_done,
        no_money_is_made,
        leases_last,
    ] {
        rule(notes)?;
    }
    additions(notes)?;
    watchers(notes)
}

fn nothing_is_wrong(notes: &[Note]) -> Result<(), String> {
    let wrong = notes.iter().find_map(|note| match &note.fact {
        Fact::Wrong(why) => Some(format!("client {} of transactions: {why}", note.client)),
        _ => None,
    });
    wrong.map_or(Ok(()), Err)
}

/// Tells whether a fact is of some kind.
type Fits = fn(&Fact) -> bool;

/// A run in which nothing of a kind ever succeeded says nothing about it.
fn all_was_done(notes: &[Note]) -> Result<(), String> {
    let kinds: [(&str, Fits); 5] = [
        ("transfer", |fact| matches!(fact, Fact::Moved)),
        ("addition", |fact| matches!(fact, Fact::Counted(_))),
        ("watched put", |fact| matches!(fact, Fact::Put { .. })),
        ("look at a key with a lease", |fact| {
            matches!(fact, Fact::Leased { is_there: true, .. })
        }),
        ("end of a lease", |fact| {
            matches!(
                fact,
                Fact::Leased {
                    is_there: false,
                    ..
                }
            )
        }),
    ];
    let never = |(_, fits): &&(&str, Fits)| !notes.iter().any(|n| fits(&n.fact));
    match kinds.iter().find(never) {
        None => Ok(()),
        Some((kind, _)) => Err(format!("there was no {kind} in the whole run")),
    }
}

/// All accounts were empty at first, and what leaves one comes to another at the same moment.
fn no_money_is_made(notes: &[Note]) -> Result<(), String> {
    let wrong = notes.iter().find_map(|note| match &note.fact {
        Fact::Balances(all) if all.iter().sum::<i64>() != 0 => Some((note.client, all)),
        _ => None,
    });
    match wrong {
        None => Ok(()),
        Some((client, all)) => Err(format!(
            "client {client} read accounts with {all:?} at one moment, which is not 0 together"
        )),
    }
}

/// A key with a lease is there for as long as its holder may rely on it, and not for long after.
fn leases_last(notes: &[Note]) -> Result<(), String> {
    for note in notes {
        let Fact::Leased { until_us, is_there } = note.fact else {
            continue;
        };
        let (called_us, returned_us) = (note.called_us, note.returned_us);
        if !is_there && returned_us < until_us {
            return Err(format!(
                "a lease that lasts until {until_us} us at least was over at {returned_us} us"
            ));
        }
        if is_there && called_us > until_us + LATE_US {
            return Err(format!(
                "a lease that was renewed until {until_us} us still had a key at {called_us} us"
            ));
        }
    }
    Ok(())
}

/// Each addition of one gives a sum of its own, a higher one than all that ended before it began,
/// and none more than there were additions.
fn additions(notes: &[Note]) -> Result<(), String> {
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
                "an addition gave {sum}, after another one had given {highest}"
            ));
        }
        if !sums.insert(*sum) {
            return Err(format!("two additions gave {sum}"));
        }
    }
    let maybe = |note: &&Note| note.fact == Fact::MaybeCounted;
    let most = begun.len() + notes.iter().filter(maybe).count();
    match sums.last() {
        Some(sum) if *sum > most as i64 => Err(format!(
            "{most} additions of one, some of unknown end, gave {sum}"
        )),
        _ => Ok(()),
    }
}

/// The puts that clients know of, by their values.
struct Puts<'a> {
    done: BTreeMap<&'a str, (&'a str, Revision)>,
    maybe: BTreeSet<&'a str>,
}

/// Each watcher saw each put once, as a whole, in the order of revisions, and nothing else.
fn watchers(notes: &[Note]) -> Result<(), String> {
    let mut puts = Puts {
        done: BTreeMap::new(),
        maybe: BTreeSet::new(),
    };
    let mut seen: BTreeMap<usize, Vec<(Revision, &[Seen])>> = BTreeMap::new();
    for note in notes {
        match &note.fact {
            Fact::Put {
                key,
                value,
                revision,
            } => drop(puts.done.insert(value, (key, *revision))),
            Fact::MaybePut { value } => drop(puts.maybe.insert(value)),
            Fact::Saw { revision, changes } => {
                let of_this = seen.entry(note.client).or_default();
                of_this.push((*revision, changes));
            }
            _ => {}
        }
    }
    if seen.is_empty() {
        return Err("no watcher saw anything".into());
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
            return Err(format!(
                "revision {revision} has {changes:?}, not both changes"
            ));
        };
        if second.key != LATEST || first.value != second.value {
            return Err(format!("revision {revision} has {changes:?}, of two puts"));
        }
        let value = &*first.value;
        match missing.remove(value) {
            Some(put) if put == (&*first.key, *revision) => {}
            Some(put) => return Err(format!("{changes:?} at {revision} was {put:?}")),
            None if puts.maybe.contains(value) => {}
            None => return Err(format!("nobody put {value}, or it came twice")),
        }
        // The keys are never removed, so a version that is left out is a change that is missing.
        for change in *changes {
            let version = versions.entry(&change.key).or_default();
            *version += 1;
            if *version != change.version {
                return Err(format!("{change:?} came in the place of version {version}"));
            }
        }
    }
    match missing.first_key_value() {
        None => Ok(()),
        Some((value, put)) => Err(format!("it never saw {value}, which was put: {put:?}")),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Facts one after the other.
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
        Fact::Put {
            key: "watched/1".into(),
            value: number.to_string(),
            revision: 10 * number,
        }
    }

    fn saw(number: u64, version: u64) -> Fact {
        let seen = |key: &str| Seen {
            key: key.into(),
            value: number.to_string(),
            version,
        };
        Fact::Saw {
            revision: 10 * number,
            changes: vec![seen("watched/1"), seen(LATEST)],
        }
    }

    fn leased(until_us: u64, is_there: bool) -> Fact {
        Fact::Leased { until_us, is_there }
    }

    #[test]
    fn a_run_that_held_passes_and_one_that_lacks_anything_does_not() {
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
    fn money_that_is_made_or_lost_is_noticed() {
        assert!(no_money_is_made(&notes([Fact::Balances(vec![5, -4])])).is_err());
    }

    #[test]
    fn a_sum_that_comes_twice_or_late_or_of_nowhere_is_noticed() {
        let judged = |sums: &[i64], maybe: usize| {
            let sums = sums.iter().map(|sum| Fact::Counted(*sum));
            let maybe = std::iter::repeat_n(Fact::MaybeCounted, maybe);
            additions(&notes(sums.chain(maybe)))
        };
        assert_eq!(judged(&[1, 2, 3], 0), Ok(()));
        assert_eq!(judged(&[1, 2, 4], 1), Ok(()));
        assert!(judged(&[1, 2, 2], 0).is_err());
        assert!(judged(&[2, 1], 0).is_err());
        assert!(judged(&[1, 2, 4], 0).is_err());
        let mut overlap = notes([Fact::Counted(2), Fact::Counted(1)]);
        overlap[0].returned_us = 100;
        assert_eq!(additions(&overlap), Ok(()));
        overlap[1].fact = Fact::Counted(2);
        assert!(additions(&overlap).unwrap_err().contains("two additions"));
    }

    #[test]
    fn a_lease_that_ends_early_or_never_is_noticed() {
        assert_eq!(leases_last(&notes([leased(15, false)])), Ok(()));
        assert!(leases_last(&notes([leased(16, false)])).is_err());
        let mut late = notes([leased(5, true)]);
        assert_eq!(leases_last(&late), Ok(()));
        late[0].called_us = LATE_US + 6;
        assert!(leases_last(&late).is_err());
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
            panic!("it is one");
        };
        let half = changes[..1].to_vec();
        let half = Fact::Saw {
            revision,
            changes: half,
        };
        assert!(judged(&[half, saw(3, 2)]).unwrap_err().contains("both"));
    }
}
