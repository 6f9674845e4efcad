//! Native requests treat a key as missing from its deadline on, although it is still stored.

use super::client::{Client, everything};
use super::*;
use crate::kv::etcd::request::{Op as EtcdOp, Put};
use crate::kv::etcd::response::Refusal;
use crate::kv::{Condition, Life, OnFailure, Outcome, Step};
use crate::raft::tests::dice::Dice;

const KEYS: [&str; 4] = ["a", "b", "hash", "kept"];

/// All [`KEYS`] but the last are overdue.
fn with_overdue_keys() -> Client {
    let mut client = Client::newest();
    client.redis("SET a 1 PX 10; SET b 2 PX 10; HSET hash f v; PEXPIRE hash 10; SET kept 3");
    client.replica.at.time_ms += 11;
    client
}

fn any_step(dice: &mut Dice) -> Step {
    let [key, other] = [(); 2].map(|()| Bytes::from(dice.pick(&KEYS)));
    let value = Bytes::from("7");
    let life = dice.pick(&[Life::AsBefore, Life::UntilDeleted, Life::For(50)]);
    match dice.below(12) {
        0 => Step::Get { key },
        1 => Step::Range { start: key, end: None, limit: dice.below(3) as u32, keys_only: false },
        2 => Step::Put { key, value, life },
        3 => Step::Append { key, value },
        4 => Step::Add { key, amount: 1 },
        5 => Step::Delete { key },
        6 => Step::DeleteRange { start: key, end: None },
        7 => Step::Expire { key, life },
        8 => Step::Overwrite { key, offset: 1, value },
        9 => Step::AddDecimal { key, amount: value },
        10 => Step::Copy { from: key, to: other },
        _ => Step::Rename { from: key, to: other },
    }
}

fn any_op(dice: &mut Dice) -> Op {
    let (key, value) = (Bytes::from(dice.pick(&KEYS)), Bytes::from("7"));
    match dice.below(10) {
        0 => Op::Get { key },
        1 => Op::Put { key, value },
        2 => Op::Append { key, value },
        3 => Op::Delete { key },
        4 => Op::Cas { key, expected: dice.pick(&[None, Some("1".into())]), value },
        _ => Op::Transact(Transaction {
            conditions: Vec::from_iter(dice.chance(500).then(|| Condition::missing(key))),
            then: vec![any_step(dice), any_step(dice)],
            otherwise: vec![any_step(dice)],
            on_failure: OnFailure::GoOn,
        }),
    }
}

/// The replies to queries of every kind.
fn observed(client: &Client) -> Vec<Reply> {
    let get = |key: &'static str| Query::Get { key: key.into() };
    let read = |key: &'static str| {
        let range = Step::Range { start: key.into(), end: None, limit: 1, keys_only: false };
        Query::Transact(Transaction {
            conditions: vec![Condition::missing(key)],
            then: vec![range],
            otherwise: vec![Step::Get { key: key.into() }],
            ..Transaction::default()
        })
    };
    let queries = KEYS.map(get).into_iter().chain(KEYS.map(read)).chain([Query::Scan(Scan::all())]);
    queries.map(|it| client.replica.kv.query(client.replica.at.time_ms, &it.to_bytes())).collect()
}

#[test]
fn an_overdue_key_behaves_as_a_deleted_one() {
    for seed in 0..500 {
        let mut dice = Dice::new(seed);
        let (mut late, mut prompt) = (with_overdue_keys(), with_overdue_keys());
        late.maintain(Maintenance::Checkpoint);
        prompt.replica.apply(&Command::Expire);
        assert_eq!([&late, &prompt].map(|it| it.replica.gauge("keys")), [4, 1]);
        assert_eq!(observed(&late), observed(&prompt));

        let op = any_op(&mut dice);
        let [of_late, of_prompt] = [&mut late, &mut prompt].map(|client| {
            let session = client.replica.open();
            let reply = client.replica.apply(&numbered(session, 1, 1, op.clone()));
            client.replica.apply(&Command::Expire);
            (reply, observed(client))
        });
        assert_eq!(of_late, of_prompt, "{op:?}");
    }
}

#[test]
fn a_read_hides_a_key_only_once_the_log_has_reached_its_deadline() {
    let mut client = with_overdue_keys();
    let get = Query::Get { key: "a".into() }.to_bytes();
    assert_eq!(client.replica.kv.query(1000, &get), value("1"));
    client.maintain(Maintenance::Checkpoint);
    assert_eq!(client.replica.kv.query(0, &get), Reply::Value(None));
}

#[test]
fn pages_skip_a_bounded_number_of_overdue_keys() {
    let mut client = Client::newest();
    for number in 0..250 {
        client.redis(&format!("SET {number} v PX 10"));
    }
    client.redis("SET last v");
    client.replica.at.time_ms += 11;
    client.maintain(Maintenance::Checkpoint);

    let mut next = Some(Scan::all());
    let mut lengths = Vec::new();
    while let Some(scan) = next {
        let range = Step::Range { start: scan.start.clone(), end: None, limit: 0, keys_only: true };
        let Reply::Page(page) = client.replica.kv.query(0, &Query::Scan(scan.clone()).to_bytes())
        else {
            panic!("a scan must have a page");
        };
        let Reply::Transacted(done) = client.replica.take_steps(vec![range]) else {
            panic!("a range must succeed");
        };
        assert!(matches!(&done.outcomes[..], [Outcome::Records { records, next }]
            if records.len() == page.items.len() && *next == page.next));
        lengths.push(page.items.len());
        next = scan.next(&page);
    }
    assert_eq!(lengths, [0, 0, 1]);
}

#[test]
fn an_etcd_put_keeps_nothing_of_an_overdue_key() {
    let mut client = with_overdue_keys();
    for (value, lease) in [(Some("new".into()), None), (None, Some(0))] {
        let put = Put { key: "a".into(), value, lease, with_previous: false };
        assert_eq!(client.run(EtcdOp::Put(put)), Err(Refusal::KeyNotFound));
    }
    assert_eq!(client.read(everything(0)).len(), KEYS.len(), "ranges must agree with watches");
}

#[test]
fn a_key_beside_an_overdue_one_is_missing_only_after_its_last_millisecond() {
    for (passed_ms, is_live) in [(9, true), (10, true), (11, false)] {
        let mut client = Client::newest();
        client.redis("SET early 1 PX 5; SET k old PX 10");
        client.replica.at.time_ms += passed_ms;
        client.maintain(Maintenance::Checkpoint);
        assert_eq!(client.replica.read("k").is_some(), is_live, "{passed_ms}");

        client.replica.take_steps(vec![Step::Append { key: "k".into(), value: "new".into() }]);
        let expected = if is_live { "oldnew" } else { "new" };
        assert_eq!(client.replica.read("k"), Some(expected.into()), "{passed_ms}");
    }
}

#[test]
fn an_overdue_key_is_hidden_only_from_cluster_version_10() {
    for (version, is_hidden) in
        [(cluster_version::V9_CORRECTIONS, false), (cluster_version::V10_OUTAGES, true)]
    {
        let mut client = Client::at_version(version);
        client.redis("SET k v PX 10");
        client.replica.at.time_ms += 11;
        client.maintain(Maintenance::Checkpoint);
        assert_eq!(client.replica.read("k").is_none(), is_hidden, "{version}");
    }
}

/// Tests skip 100 keys in place of 100,000.
#[test]
fn a_page_is_empty_only_if_it_would_have_to_skip_more_keys_than_the_limit() {
    for (overdue, len) in [(99, 1), (100, 1), (101, 0)] {
        let mut client = Client::newest();
        for number in 0..overdue {
            client.redis(&format!("SET {number} v PX 10"));
        }
        client.redis("SET last v");
        client.replica.at.time_ms += 11;
        client.maintain(Maintenance::Checkpoint);

        let scanned = client.replica.kv.query(0, &Query::Scan(Scan::all()).to_bytes());
        assert!(matches!(scanned, Reply::Page(page) if page.items.len() == len), "{overdue}");
        let range = Step::Range { start: Bytes::new(), end: None, limit: 0, keys_only: true };
        let Reply::Transacted(done) = client.replica.take_steps(vec![range]) else {
            panic!("a range must succeed");
        };
        let outcomes = &done.outcomes[..];
        assert!(
            matches!(outcomes, [Outcome::Records { records, .. }] if records.len() == len),
            "{overdue}"
        );
    }
}
