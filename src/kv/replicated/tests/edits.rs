//! A small change of a string copies little of it.

use std::collections::BTreeMap;

use super::client::{Client, job};
use super::*;
use crate::kv::api::watch::{Changed, Position, Watch};
use crate::kv::history::{History, Now};
use crate::kv::policy::budget;
use crate::raft::tests::dice::Dice;

fn history(client: &Client) -> &History {
    &client.replica.kv.keyspace.db0.details().unwrap().history
}

/// The bytes in the distinct pieces of all values in the history.
fn distinct_bytes(history: &History) -> usize {
    let mut pieces = BTreeMap::new();
    for event in history.iter() {
        let Now::Value(now) = event.now else {
            panic!("no key is deleted");
        };
        for value in event.previous.into_iter().chain([now]) {
            pieces.extend(value.pieces().map(|it| (it.as_ptr(), it.len())));
        }
    }
    pieces.values().sum()
}

/// Changes a few of the first `len` bytes of the key `k`, or appends one.
fn edit(client: &mut Client, dice: &mut Dice, len: usize) {
    let offset = dice.below(len as u64);
    let reply = client.redis(&match dice.below(4) {
        0 => "APPEND k x".into(),
        1 => format!("SETRANGE k {offset} x"),
        2 => format!("SETBIT k {} 1", 8 * offset),
        _ => format!("BITFIELD k INCRBY u8 #{offset} 1"),
    });
    assert!(!reply.starts_with('-'), "{reply}");
}

#[test]
fn an_edit_copies_a_short_string_once_and_two_pages_of_a_longer_one() {
    let copied = |version, len| {
        let mut dice = Dice::new(len as u64);
        let mut client = Client::at_version(version);
        client.redis(&format!("SETRANGE k {len} v"));
        (0..100).for_each(|_| edit(&mut client, &mut dice, len));
        distinct_bytes(history(&client)) / 100
    };
    for len in [1500, 3000, 6000, 9000, 30_000, 60_000, 70_000] {
        let bytes = copied(cluster_version::NEWEST, len);
        assert!(bytes < len.min(8000) + 200, "{bytes} of {len} bytes");
    }
    assert!(copied(cluster_version::V7_DATABASES, 30_000) > 15_000);
}

#[test]
fn each_version_of_an_edited_string_survives_later_edits_rollbacks_and_restarts() {
    let refused = format!("SET {} v", "k".repeat(Limits::default().max_key_bytes + 1));
    for (seed, len) in (1..).zip([9000, 16_384, 60_000, 65_536, 70_000]) {
        let mut dice = Dice::new(seed);
        let mut client = Client::newest();
        let mut model = vec![b'v'; len];
        client.redis(&format!("SET k {}", "v".repeat(len)));
        let mut versions = BTreeMap::from([(client.revision(), model.clone())]);
        for round in 0..60 {
            let part = dice.pick(&["a", "b", "c"]).repeat(dice.pick(&[1, 1, 300, 5000]));
            let anywhere = dice.below(model.len() as u64) as usize;
            let offset = dice.pick(&[anywhere, model.len() - 1, model.len(), model.len() + 9]);
            let line = if offset == model.len() {
                format!("APPEND k {part}")
            } else {
                format!("SETRANGE k {offset} {part}")
            };

            if dice.chance(200) {
                assert!(client.redis(&format!("{line}; {refused}")).starts_with('-'));
            } else {
                client.redis(&line);
                model.resize(model.len().max(offset + part.len()), 0);
                model[offset..][..part.len()].copy_from_slice(part.as_bytes());
                versions.insert(client.revision(), model.clone());
            }
            if dice.chance(100) {
                let digest = client.contents();
                client.restart();
                assert_eq!(client.contents(), digest, "seed {seed}, round {round}");
            }
            assert!(client.replica.read("k").unwrap() == model, "seed {seed}, round {round}");
        }

        assert_eq!(history(&client).len(), versions.len());
        for event in history(&client).iter() {
            let expected = &versions[&event.revision];
            let is_intact = matches!(event.now, Now::Value(now) if now.to_bytes() == expected);
            assert!(is_intact, "seed {seed}, revision {}", event.revision);
        }
    }
}

#[test]
fn watchers_get_the_latest_compacted_values_of_edits_and_puts() {
    const HISTORY: usize = 5 << 20;
    let mut dice = Dice::new(1);
    let mut client = Client::newest();
    let bytes = Some(HISTORY as u64);
    client.maintain(Maintenance::HistorySize { bytes });
    let first = Position::before(client.revision() + 1);
    let mut values = BTreeMap::new();
    let mut len = 1;
    for _ in 0..2000 {
        if dice.chance(200) {
            len = dice.pick(&[100, 3000, 5000, 9000]);
            client.redis(&format!("SET k {}", "v".repeat(len)));
        } else {
            edit(&mut client, &mut dice, len);
        }
        values.insert(client.revision(), client.replica.read("k").unwrap());
    }
    let watch = Watch::key("k", 0);
    let found = Vec::from_iter(history(&client).compacted.find(&watch, first));
    assert!(found[0].is_none() && found.iter().rev().take(100).all(Option::is_some));
    let mut kept = 0;
    for (_, change) in found.into_iter().flatten() {
        let Changed::Put { value, .. } = change.now else {
            panic!("no key is deleted");
        };
        assert!(value == values[&change.revision]);
        kept += value.len();
    }
    assert!(kept <= HISTORY / 4, "{kept} bytes are kept");
}

/// Cluster version 7 decodes and encodes the whole sketch.
#[test]
fn pfadd_writes_the_bytes_of_version_7_and_copies_less() {
    let mut dice = Dice::new(1);
    let mut old = Client::at_version(cluster_version::V7_DATABASES);
    let mut new = Client::newest();
    for round in 0..1000 {
        let count = dice.pick(&[0, 1, 1, 1, 1, 1, 1, 1, 2, 2, 3, 3, 30, 40]);
        let elements = String::from_iter((0..count).map(|_| format!(" {}", dice.below(9000))));
        let line = match dice.below(40) {
            0 if round > 20 => "SETRANGE k 8 a-count!".into(),
            1 => "PFCOUNT k".into(),
            2 => format!(
                "COPY k damaged REPLACE; SETRANGE damaged {} A; PFADD damaged {round}",
                dice.below(round + 1)
            ),
            _ => format!("PFADD k{elements}"),
        };
        assert_eq!(new.redis(&line), old.redis(&line), "{line}");
        let is_same = new.replica.read("k") == old.replica.read("k");
        assert!(is_same, "the sketches differ after {line}");
    }
    assert_eq!(new.redis("PFDEBUG ENCODING k"), "+dense");
    assert!(4 * distinct_bytes(history(&new)) < 3 * distinct_bytes(history(&old)));
}

#[test]
fn a_logged_pfcount_has_the_same_reply_and_charge_with_and_without_a_cached_count() {
    let mut dice = Dice::new(1);
    let mut client = Client::newest();
    for round in 0..30 {
        let count = dice.pick(&[1, 40, 900]);
        let elements = String::from_iter((0..count).map(|_| format!(" {}", dice.below(9000))));
        client.redis(&format!("PFADD k{elements}"));

        let mut restarted = client.clone();
        restarted.restart();
        let queried = client.query(job(0, "PFCOUNT k"));
        let [cached, computed] = [&mut client, &mut restarted].map(|client| {
            let before = budget::total_work();
            (client.redis("PFCOUNT k"), budget::total_work() - before)
        });
        assert_eq!((&cached, &queried), (&computed, &computed.0), "round {round}");
    }
    assert_eq!(client.redis("PFDEBUG ENCODING k"), "+dense");
}
