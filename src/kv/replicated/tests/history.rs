//! The watch history from cluster version 7: its weights, its size and what it proves.

use bytes::Bytes;
use proptest::collection::vec;
use proptest::prelude::*;

use super::client::*;
use crate::kv::etcd::request::{Field, Keys, Range};
use crate::kv::{Kv, Maintenance, Reply, Revision, Watch};
use crate::machine::{Events, StateMachine};
use crate::users::Principal;

const MIB: u64 = 1 << 20;

impl Client {
    fn with_memory(bytes: u64) -> Self {
        let mut client = Self::newest();
        client.replica.apply_encoded(&Kv::limit_memory(Some(bytes)).unwrap());
        client
    }

    fn history(&self, name: &str) -> u64 {
        let gauges = self.replica.kv.gauges();
        gauges.iter().find(|it| it.0 == name).unwrap().1
    }

    fn snapshot_len(&self) -> u64 {
        let mut bytes = Vec::new();
        Kv::write_snapshot(&self.replica.kv.snapshot(), &mut bytes).unwrap();
        bytes.len() as u64
    }

    /// Each change with checksums of both its values.
    fn changes(&self) -> Vec<String> {
        let sum = |value: Bytes| (value.len(), crc32c::crc32c(&value));
        let events = self.replica.kv.events();
        let changes = events.changes(0).map(|it| {
            let (now, previous) = (it.now(), it.previous().map(|it| sum(it.value)));
            format!("{:?} {} {:?} {previous:?}", now.key, now.modified, sum(now.value))
        });
        changes.collect()
    }

    /// Answers a watch as a node does.
    pub(super) fn watch(&self, watch: Watch) -> Option<Reply> {
        let (kv, question) = (&self.replica.kv, (Principal::Anonymous, watch));
        match kv.events().needs_complete(&question, None) {
            true => kv.complete_events().answer(&question, None),
            false => kv.events().answer(&question, None),
        }
    }

    /// Whether a node cancels an etcd watch at this position.
    pub(super) fn is_canceled(&self, keys: &Keys, from: Revision) -> bool {
        let events = self.replica.kv.complete_events();
        let lacks = events.lacks(keys, from);
        lacks.unwrap_or_else(|| !events.resumption(keys).contains(&from))
    }

    fn version_at(&mut self, key: &'static str, revision: Revision) -> Option<u64> {
        let range = Range { keys_only: true, keys: Keys::one(key), ..everything(revision) };
        self.read(range).pop().map(|it| it.version)
    }
}

/// A write to one of two long strings, or `None` for a restart.
fn edit() -> impl Strategy<Value = Option<String>> {
    let lengths = prop_oneof![0..20_usize, 200..600_usize, 4000..9000_usize];
    let offsets = prop_oneof![0..4000, 0..14_000, 0..90_000];
    let parts = (0..13, any::<bool>(), offsets, lengths, b'a'..=b'z');
    parts.prop_map(|(kind, is_first, offset, len, letter)| {
        let [key, other] = if is_first { ["a", "b"] } else { ["b", "a"] };
        let text = char::from(letter).to_string().repeat(len + 1);
        Some(match kind {
            0..=2 => format!("APPEND {key} {text}"),
            3..=6 => format!("SETRANGE {key} {offset} {text}"),
            7 => format!("SETBIT {key} {} 1; APPEND {key} {text}", 8 * offset),
            8 => format!("SET {key} {}", text.repeat(10)),
            9 => format!("EXPIRE {key} {}", 1000 + offset),
            10 => format!("COPY {key} {other} REPLACE"),
            11 => format!("DEL {key}"),
            _ => return None,
        })
    })
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(32))]

    #[test]
    fn a_restart_keeps_every_version_of_a_value(edits in vec(edit(), 1..40)) {
        let mut client = Client::newest();
        client.redis("SETRANGE a 70000 v");
        let mut running = client.clone();
        for edit in edits.into_iter().chain([None]) {
            match edit {
                Some(line) => prop_assert_eq!(client.redis(&line), running.redis(&line)),
                None => client.restart(),
            }
        }
        prop_assert_eq!(client.changes(), running.changes());
        prop_assert_eq!(client.replica.kv.digest(), running.replica.kv.digest());
        let expected = client.replica.kv.resources().unwrap().snapshot_bytes;
        prop_assert!(client.snapshot_len() <= expected + 4096);
    }
}

#[test]
fn small_edits_of_a_large_value_take_little_history() {
    let mut client = Client::newest();
    client.redis("SET quiet first");
    let revision = client.revision();
    let text = "v".repeat(2_000_000);
    client.redis(&format!("SET log {text}; SETRANGE bits 2000000 v"));
    for round in 0..5000 {
        client.redis("APPEND log 1234567");
        if round % 10 == 0 {
            client.redis(&format!("APPEND bits v; SETBIT bits {} 1", round * 3000));
        }
    }
    client.redis("SET quiet second");
    assert!(client.snapshot_len() < 8 * MIB, "the versions are written whole");
    client.restart();
    assert_eq!(client.version_at("quiet", revision), Some(1));
    assert_eq!(client.version_at("log", revision + 2), Some(2));
    assert_eq!(client.version_at("log", client.revision() - 2), Some(5000));
    assert_eq!(client.version_at("log", revision), None);
}

#[test]
fn native_writes_get_more_history_than_its_guaranteed_size() {
    let mut client = Client::with_memory(512 * MIB);
    (0..20).for_each(|_| drop(client.run(put("k", vec![0; 1 << 20]))));
    assert_eq!(client.history("changes"), 20);
    assert!(client.history("change_bytes") > 16 * MIB);
}

#[test]
fn the_history_borrows_unused_quota_for_etcd_clients_only() {
    let (mut client, value) = (Client::with_memory(512 * MIB), "v".repeat(1 << 20));
    (0..40).for_each(|_| drop(client.redis(&format!("SET k {value}"))));
    assert!(client.history("change_bytes") <= 16 * MIB);
    (0..60).for_each(|_| drop(client.run(put("k", value.clone()))));
    assert!((49 * MIB..52 * MIB).contains(&client.history("change_bytes")));

    let mut idle = client.clone();
    idle.replica.at.time_ms += 601_000;
    (0..60).for_each(|_| drop(idle.redis("PUBLISH channel message")));
    assert!(idle.history("change_bytes") <= 16 * MIB);

    let mut short = client.clone();
    while let Some(command) = short.replica.kv.resources().unwrap().release {
        short.replica.apply_encoded(&Bytes::from_static(command));
    }
    (0..20).for_each(|_| drop(short.run(put("k", value.clone()))));
    assert!(short.history("change_bytes") <= 16 * MIB);

    let quota = client.history("quota_bytes");
    for key in 0.. {
        if client.execute(job(1, &format!("SET {key} {value}"))) != "+OK" {
            break;
        }
        let total = client.usage() + client.history("change_bytes");
        assert!(total <= quota + 18 * MIB, "the history takes the store's memory");
    }
    client.restart();
}

#[test]
fn a_node_of_4_gib_keeps_five_minutes_of_kubernetes() {
    let (mut client, object) = (Client::with_memory(4096 * MIB), vec![0; 10 << 10]);
    for update in 0..30_000 {
        client.replica.at.time_ms += 10;
        let key = format!("/registry/pods/default/{}", update % 100);
        client.run(put(&key, object.clone())).unwrap();
    }
    assert_eq!(client.history("changes"), 30_000);
    assert_eq!(client.history("history_age_seconds"), 300);
    (0..11_000).for_each(|_| drop(client.run(put("small", "v"))));
    assert_eq!(client.history("changes"), 40_001);
    let bytes = Some(16 * MIB);
    client.maintain(Maintenance::HistorySize { bytes });
    assert!(client.history("change_bytes") <= 16 * MIB);
}

#[test]
fn a_watch_resumes_before_the_history_unless_its_own_keys_have_changed() {
    let mut client = Client::newest();
    client.maintain(Maintenance::HistorySize { bytes: Some(MIB) });
    client.redis("MSET quiet/a 1 later/a 1 deleted/a 1 changed/a 1 both/a 1");
    let from = client.revision() + 1;
    client.redis("DEL deleted/a; MSET changed/a 2 both/a 2");
    for key in 0..3000 {
        client.redis(&format!("SET busy/{key} {}; DEL busy/{key}", "v".repeat(500)));
    }
    client.redis("MSET later/a 2 both/a 3");
    client.restart();
    for watch_of in [
        |it: &str, from| Watch::prefix(it.to_owned(), from),
        |it: &str, from| Watch::key(format!("{it}/a"), from),
    ] {
        let answer = |name| client.watch(watch_of(name, from));
        assert_eq!((answer("quiet"), answer("missing")), (None, None));
        assert!(matches!(answer("later"), Some(Reply::Changes(it)) if it.changes.len() == 1));
        for name in ["deleted", "changed", "both"] {
            let is_ended = matches!(answer(name), Some(Reply::Forgotten(_)));
            assert!(is_ended, "a watch skips a change of {name}");
        }
    }
}

#[test]
fn a_restore_keeps_revisions_short_and_keys_in_order() {
    const NOW_MS: u64 = 2_100_000_000_000;
    let mut client = Client::newest();
    for key in ["c", "a", "b", "c"] {
        client.run(put(key, key)).unwrap();
    }
    let mut lost = client.replica.forked(NOW_MS - 1000);
    lost.at.index += 200_000;
    let mut client = Client::of(client.replica.forked(NOW_MS));
    assert!((lost.open()..100_000_000_000_000).contains(&client.revision()));
    client.run(put("a", "a")).unwrap();
    let mut leased_later = client.clone();
    let lease = leased_later.grant(0).unwrap();
    leased_later.run(leased("b", "b", lease)).unwrap();
    let created = |client: &mut Client| client.read(everything(0))[1].created;
    let mut again = Client::of(leased_later.replica.forked(NOW_MS + 1000));
    assert_eq!(created(&mut again), created(&mut leased_later));
    for _ in 0..2 {
        let orders = [Field::Created, Field::Modified].map(|sort| {
            let found = client.read(Range { sort, ..everything(0) });
            Bytes::from_iter(found.iter().map(|it| it.value[0]))
        });
        assert_eq!(orders, ["cab", "bca"]);
        client = Client::of(client.replica.forked(NOW_MS + 1000));
    }
}

#[test]
fn revisions_of_16_digits_never_go_back() {
    const NOW_MS: u64 = 1_800_000_000_000;
    let mut old = Client::of(Client::new().replica.forked(NOW_MS));
    old.replica.apply(&crate::kv::Command::Raise { cluster_version: 7 });
    assert_eq!(old.replica.forked(NOW_MS + 1).kv.revision(), (NOW_MS + 1) * 1000);
}
