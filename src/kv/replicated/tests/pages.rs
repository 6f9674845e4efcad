//! Pages of an etcd range at an earlier revision. The model is a copy of the store from then.

use super::client::*;
use crate::kv::etcd::request::{self, Field, Keys, Op, Range, Request};
use crate::kv::etcd::response::{Outcome, Refusal};
use crate::kv::policy::budget;
use crate::kv::{Command, Maintenance};
use crate::machine::StateMachine;
use crate::raft::tests::dice::Dice;

fn name(number: u64) -> String {
    format!("k{number:04}")
}

/// Reads as a part of a write, which scans the history.
fn logged(client: &Client, range: Range) -> Outcome {
    match client.clone().run(all(vec![Op::Range(range), put("z", "")])) {
        Ok(Outcome::Txn { mut outcomes, .. }) => outcomes.remove(0),
        other => panic!("{other:?}"),
    }
}

/// Reads as a node does. Each attempt that exceeds the budget of a query has indexed some spans.
fn queried(client: &mut Client, range: &Range) -> Result<Outcome, Refusal> {
    let mut attempts = (0..10).map(|_| client.run(Op::Range(range.clone())));
    let result = attempts.find(|it| !matches!(it, Err(Refusal::ReadLocally { .. })));
    result.expect("the read fits the budget of a query")
}

fn write(client: &mut Client, dice: &mut Dice) {
    let mut lines = Vec::from_iter((0..dice.pick(&[1, 3, 40])).map(|_| {
        let key = name(dice.below(100));
        match dice.below(8) {
            0 | 1 => format!("DEL {key}"),
            2 => format!("APPEND {key} +"),
            3 => format!("HSET {key} field v"),
            4 => format!("RENAME {key} {}", name(dice.below(100))),
            5 => format!("SET {key} v PX 1"),
            _ => format!("SET {key} {}", dice.below(1000)),
        }
    }));
    match dice.below(30) {
        0 => client.restart(),
        1 => lines.push("FLUSHDB".into()),
        2 => {
            client.replica.at.time_ms += 2;
            client.replica.apply(&Command::Expire);
        }
        // This pushes old changes out of the history.
        3 => lines.push("SETRANGE large 300000 v; DEL large".into()),
        // The quota refuses this, so the transaction is rolled back.
        4 | 5 => lines.push("SETRANGE large 600000 v".into()),
        _ => {}
    }
    client.redis(&lines.join(";"));
}

fn random_range(dice: &mut Dice, now: u64) -> Range {
    let ends = [name(dice.below(110)), "\0".into()];
    Range {
        keys: Keys { key: name(dice.below(70)).into(), end: dice.pick(&ends).into() },
        limit: dice.pick(&[0, 1, 7]),
        sort: dice.pick(&[Field::Key, Field::Key, Field::Modified]),
        is_descending: dice.chance(200),
        count_only: dice.chance(100),
        modified: (dice.pick(&[0, 0, now / 2]), 0),
        ..Range::default()
    }
}

#[test]
fn a_page_of_the_past_has_the_keys_and_the_count_of_its_revision() {
    let mut compared = 0;
    for seed in 0..6 {
        let mut dice = Dice::new(seed);
        let mut client = Client::at_version(6 + seed as u32 % 3);
        let bytes = Some(1 << 20);
        client.maintain(Maintenance::HistorySize { bytes });
        client.set_quota(500_000);
        let mut copies = Vec::new();
        for _ in 0..50 {
            copies.push(client.clone());
            // A copy that continues differently shares the indexes of the earlier spans.
            if dice.chance(50) && copies.len() > 3 {
                copies.truncate(copies.len() - 3);
                client = copies.last().unwrap().clone();
            }
            (0..=dice.below(3)).for_each(|_| write(&mut client, &mut dice));
            let mut then = dice.pick(&copies);
            let mut range = random_range(&mut dice, then.revision());
            let expected = queried(&mut then, &range).unwrap();
            range.revision = then.revision();
            let found = queried(&mut client, &range);
            if found != Err(Refusal::Compacted) {
                assert_eq!(found.as_ref(), Ok(&expected), "a page differs: seed {seed}");
                assert_eq!(logged(&client, range), expected, "seed {seed}");
                compared += 1;
            }
        }
    }
    assert!(compared > 150, "{compared}");
}

#[test]
fn a_page_skips_the_changes_of_other_keys_unless_it_is_logged() {
    let mut client = Client::newest();
    let revision = client.revision();
    for first in 0..40 {
        let puts = (0..100).map(|it| put(&name(first + 40 * it), "v"));
        client.send(Request::Op(all(puts.collect()))).unwrap();
    }
    let range = Range { limit: 10, ..everything(revision + 10) };
    let work = |read: &mut dyn FnMut() -> Outcome| {
        let before = budget::total_work();
        assert!(matches!(read(), Outcome::Range { count: 1000, .. }));
        budget::total_work() - before
    };
    let scan = work(&mut || logged(&client, range.clone()));
    queried(&mut client, &range).unwrap();
    let search = work(&mut || queried(&mut client, &range).unwrap());
    assert!(50 * search < scan, "{search} and {scan}");
    let again = work(&mut || logged(&client, range.clone()));
    assert_eq!(again, scan, "a write's work depends on earlier reads");
}

#[test]
fn a_further_long_page_is_left_to_the_apply_thread_unread() {
    let mut client = Client::newest();
    client.run(put("k", "v")).unwrap();
    let now = client.revision();
    for (revision, limit, is_left) in [(now, 500, true), (now, 10, false), (0, 500, false)] {
        let range = Range { limit, ..everything(revision) };
        let query = request::query(&Request::Op(Op::Range(range.clone())).encode());
        let before = budget::total_work();
        let answer = client.replica.kv.query_within(0, &query, 16 << 10);
        assert_eq!(answer.is_none(), is_left, "{limit} keys at {revision}");
        assert_eq!(budget::total_work() == before, is_left);
        assert_eq!(client.read(range).len(), 1);
    }
}
