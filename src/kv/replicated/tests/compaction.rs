//! A compaction erases the values that it names, and nothing that a client may still ask for.

use super::client::{Client, all, delete, everything, put};
use super::*;
use crate::kv::etcd::request::{Keys, Op as EtcdOp, Request};
use crate::kv::etcd::response::{Outcome, Refusal};
use crate::kv::policy::cluster_version::{V9_CORRECTIONS, V10_OUTAGES};
use crate::kv::{Values, Watch};
use crate::raft::tests::dice::Dice;
use crate::users::Right;

const KEYS: [&str; 3] = ["a", "b", "c"];

fn contains(bytes: &[u8], text: &str) -> bool {
    String::from_utf8_lossy(bytes).contains(text)
}

/// Takes the steps that the leader would log. Returns their number.
fn finish_erasing(client: &mut Client) -> usize {
    let mut steps = 0;
    while client.replica.kv.pending_compaction().is_some() {
        let (due_ms, command) = client.replica.kv.due().expect("a step is due");
        assert!(due_ms <= client.replica.at.time_ms);
        client.replica.apply_encoded(&command);
        steps += 1;
    }
    steps
}

/// Everything that native and etcd watches from `revision` on reveal.
fn watched(client: &Client, revision: Revision) -> String {
    let mut text = String::new();
    for key in KEYS {
        for values in [Values::New, Values::NewAndPrevious] {
            text += &format!("{:?}", client.watch(Watch { values, ..Watch::key(key, revision) }));
        }
    }
    let events = client.replica.kv.events();
    for change in events.changes(revision).filter(|it| it.key() != b"filler") {
        text += &format!("{:?}", (change.now(), change.previous()));
    }
    text
}

#[test]
fn no_compacted_value_stays_in_a_snapshot_or_a_watch() {
    for seed in 0..40 {
        let mut dice = Dice::new(seed);
        let mut client = Client::newest();
        let bytes = dice.pick(&[None, Some(100_000)]);
        client.maintain(Maintenance::HistorySize { bytes });
        let mut written = Vec::new();
        for number in 0..30 {
            // Makes the node retain the changes that the history drops.
            client.watch(Watch::key("a", 1));
            let (key, secret) = (dice.pick(&KEYS), format!("secret-{number}-"));
            let value = secret.clone() + &"x".repeat(dice.pick(&[0, 0, 5000]));
            match dice.below(6) {
                0 => _ = client.run(delete(Keys::one(key))).unwrap(),
                1 => _ = client.run(put("filler", vec![0; 30_000])).unwrap(),
                2 => _ = client.redis(&format!("APPEND {key} {value}; APPEND {key} more")),
                3 => _ = client.redis(&format!("SETRANGE {key} 0 {secret}")),
                _ => _ = client.run(put(key, value)).unwrap(),
            }
            written.push((client.revision(), secret));
        }

        let place = dice.pick(&[15, 25, 29]);
        let revision = written[place].0;
        let range = |client: &mut Client| client.run(EtcdOp::Range(everything(revision)));
        let then = range(&mut client);
        let mut restored = client.clone();
        restored.restart();
        for client in [&mut client, &mut restored] {
            client.send(Request::Compact(revision)).unwrap();
            finish_erasing(client);
        }
        assert_eq!(client.replica.encoded(), restored.replica.encoded(), "seed {seed}");
        assert_eq!(range(&mut client), then, "seed {seed}");

        let Ok(then) = then else { continue };
        let visible: String = written.iter().map(|(from, _)| watched(&client, *from)).collect();
        let (snapshot, kept) = (client.replica.encoded(), format!("{then:?}"));
        for (_, secret) in written[..place].iter().filter(|(_, secret)| !kept.contains(secret)) {
            assert!(!contains(&snapshot, secret), "seed {seed}: a snapshot has {secret}");
            assert!(!visible.contains(secret), "seed {seed}: a watch returns {secret}");
        }
        client.restart();
    }
}

#[test]
fn values_that_the_history_has_dropped_already_are_erased_too() {
    let mut client = Client::newest();
    client.maintain(Maintenance::HistorySize { bytes: Some(100_000) });
    let first = client.revision() + 1;
    client.run(put("a", "secret")).unwrap();
    client.run(put("a", "encrypted")).unwrap();
    for _ in 0..10 {
        client.run(put("filler", vec![0; 30_000])).unwrap();
    }
    assert!(watched(&client, first).contains("secret"));
    client.send(Request::Compact(client.revision())).unwrap();
    assert!(!watched(&client, first).contains("secret"));
    assert_eq!(client.watch(Watch::key("untouched", first)), None, "another key's watch has ended");
}

#[test]
fn the_changes_of_the_compacted_revision_stay_without_their_previous_values() {
    let mut client = Client::newest();
    let first = client.revision() + 1;
    client.run(all(vec![put("a", "old"), put("b", "old")])).unwrap();
    client.run(all(vec![delete(Keys::one("a")), put("b", "new")])).unwrap();
    let revision = client.revision();
    client.send(Request::Compact(revision)).unwrap();
    client.restart();

    let events = client.replica.kv.events();
    let changes = events.changes(revision).map(|it| (it.is_put(), it.is_void(), it.previous()));
    assert_eq!(Vec::from_iter(changes), [(false, false, None), (true, false, None)]);
    let watch = Watch::prefix("", revision);
    assert!(
        matches!(client.watch(watch.clone()), Some(Reply::Changes(page)) if page.changes.len() == 2)
    );
    let with_previous = Watch { values: Values::NewAndPrevious, ..watch };
    assert_eq!(client.watch(with_previous), Some(Reply::Forgotten(revision + 1)));
    for key in ["a", "b"] {
        let missed = client.watch(Watch::key(key, first));
        assert!(matches!(missed, Some(Reply::Forgotten(_))), "a watch skips a change: {missed:?}");
    }
}

#[test]
fn a_long_history_is_erased_in_steps() {
    let mut client = Client::newest();
    client.maintain(Maintenance::HistorySize { bytes: Some(8 << 20) });
    for _ in 0..50 {
        client.run(put("a", vec![0; 100_000])).unwrap();
    }
    let revision = client.revision();
    let outcome = |client: &mut Client, request| client.send(request).map(|it| it.outcome);
    assert_eq!(outcome(&mut client, Request::Compact(revision)), Ok(Outcome::Erasing));
    assert_eq!(outcome(&mut client, Request::Erase(revision)), Ok(Outcome::Erasing));
    client.restart();
    assert!(finish_erasing(&mut client) > 1);
    assert_eq!(outcome(&mut client, Request::Erase(revision)), Ok(Outcome::Done));
    assert_eq!(client.replica.gauge("changes"), 1);
}

#[test]
fn only_a_compaction_for_all_users_at_cluster_version_10_erases() {
    let mut client = Client::at_version(V9_CORRECTIONS);
    client.run(put("a", "secret")).unwrap();
    client.run(put("a", "encrypted")).unwrap();
    let revision = client.revision();

    let mut tenant = client.clone();
    tenant.replica.apply(&Command::Raise { cluster_version: V10_OUTAGES });
    tenant.add_user(&[(Right::Admin, "")]);
    tenant.principal = tenant.add_user(&[(Right::Write, "a")]);
    tenant.send(Request::Compact(revision)).unwrap();
    tenant.send(Request::Erase(revision)).unwrap();
    assert!(contains(&tenant.replica.encoded(), "secret"));

    client.send(Request::Compact(revision)).unwrap();
    assert_eq!(client.send(Request::Erase(revision)), Err(Refusal::TooManyOps));
    assert!(contains(&client.replica.encoded(), "secret"));
    client.replica.apply(&Command::Raise { cluster_version: V10_OUTAGES });
    finish_erasing(&mut client);
    assert!(!contains(&client.replica.encoded(), "secret"));
}

#[test]
fn a_value_is_erased_from_the_revision_that_replaces_it_and_later_changes_stay_whole() {
    let mut client = Client::newest();
    let values = ["value-0", "value-1", "value-2", "value-3"];
    let revisions = values.map(|value| {
        client.run(put("a", value)).unwrap();
        client.revision()
    });
    for (current, revision) in revisions.into_iter().enumerate().take(3) {
        client.send(Request::Compact(revision)).unwrap();
        finish_erasing(&mut client);
        let snapshot = client.replica.encoded();
        for (place, value) in values.into_iter().enumerate() {
            assert_eq!(contains(&snapshot, value), place >= current, "{value} at {current}");
        }
        let later = Watch { values: Values::NewAndPrevious, ..Watch::key("a", revision + 1) };
        let changes = client.watch(later);
        assert!(matches!(changes, Some(Reply::Changes(_))), "{current}: {changes:?}");
    }
}
