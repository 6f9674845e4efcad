//! Imports from etcd.

use super::client::{Client, everything, leased, put};
use super::*;
use crate::kv::api::administration::Administration;
use crate::kv::etcd::import::{self, Lease, Life, MAX_REVISION, Put, Step};
use crate::kv::etcd::request::{Op, Request};
use crate::kv::etcd::response::{Outcome, Refusal};
use crate::users::Right;

fn step(key: &'static str, (created, revision): (Revision, Revision), life: Life) -> Step {
    Step::Put(Put {
        key: key.into(),
        value: "v".into(),
        revision,
        created: Some(created),
        version: 3,
        life,
    })
}

fn key(name: &'static str, revision: Revision) -> Step {
    step(name, (revision, revision), Life::UntilDeleted)
}

impl Client {
    fn import_command(&mut self, steps: &[Step]) -> Bytes {
        let command = Administration::Import(self.numbers(), import::encode(steps));
        self.principal.with_header(&command.to_bytes())
    }

    fn import(&mut self, steps: &[Step]) -> Reply {
        let command = self.import_command(steps);
        self.replica.apply_encoded(&command)
    }

    fn stamps(&mut self) -> Vec<(Revision, Revision, u64)> {
        let found = self.read(everything(0)).into_iter();
        Vec::from_iter(found.map(|it| (it.created, it.modified, it.version)))
    }
}

#[test]
fn keys_keep_their_revisions_and_later_writes_continue_above_them() {
    let mut client = Client::newest();
    let steps = [key("b", 900), step("a", (500, 7000), Life::UntilDeleted)];
    assert_eq!(client.import(&steps), Reply::Done);
    client.restart();
    client.run(put("c", "v")).unwrap();
    let expected = [(500, 7000, 3), (900, 900, 3), (7001, 7001, 1)];
    assert_eq!(client.stamps(), expected);
    assert_eq!(client.read(everything(6999)).len(), 1);
}

#[test]
fn low_revisions_are_raised_in_their_order() {
    let mut client = Client::newest();
    (0..20).for_each(|_| _ = client.redis("del none"));
    let first = client.revision() + 1;
    client.import(&[key("a", 2), key("b", 2), key("c", 3)]);
    let modified = Vec::from_iter(client.stamps().iter().map(|it| it.1));
    assert_eq!(modified, [first, first, first + 1]);
}

#[test]
fn a_repeated_import_changes_nothing() {
    let mut client = Client::newest();
    let command = client.import_command(&[key("a", 900), key("b", 901)]);
    assert_eq!(client.replica.apply_encoded(&command), Reply::Done);
    let before = client.stamps();
    assert_eq!(client.replica.apply_encoded(&command), Reply::Done);
    assert_eq!(client.stamps(), before);
    client.restart();
}

#[test]
fn a_refused_import_writes_no_key() {
    let mut client = Client::newest();
    let unknown_lease = step("b", (901, 901), Life::Lease(5));
    for wrong in [unknown_lease, key("b", MAX_REVISION + 1)] {
        let reply = client.import(&[key("a", 900), wrong]);
        assert!(matches!(reply, Reply::Refused(_)), "{reply:?}");
    }
    client.set_quota(1);
    assert!(matches!(client.import(&[key("a", 9)]), Reply::Refused(_)));
    assert_eq!(client.stamps(), []);
    client.restart();
}

#[test]
fn only_an_administrator_moves_the_revision() {
    let mut client = Client::newest();
    client.add_user(&[(Right::Admin, "")]);
    client.principal = client.add_user(&[(Right::Write, "")]);
    client.import(&[key("a", 900)]);
    assert!(client.revision() < 900, "a user has moved the revision");
}

#[test]
fn the_compaction_of_an_import_refuses_the_revisions_of_the_source() {
    let mut client = Client::newest();
    client.import(&[key("a", 900), Step::Compact(5000)]);
    client.restart();
    let old = client.run(Op::Range(everything(4999)));
    assert_eq!(old, Err(Refusal::Compacted));
    assert_eq!(client.read(everything(5000)).len(), 1);
}

#[test]
fn an_imported_lease_keeps_its_id_and_holds_over_10_000_keys() {
    let (mut client, id) = (Client::newest(), 0x694d_7a1b_2c3d_4e5f);
    let (ttl_ms, left_ms) = (60_000, 5_000);
    client.import(&[Step::Lease(Lease { id, ttl_ms, left_ms })]);
    for batch in 0..3 {
        let leased = |number| {
            let Step::Put(put) = step("", (900, 900), Life::Lease(id)) else { unreachable!() };
            let key = format!("{batch}/{number}").into();
            Step::Put(Put { key, ..put })
        };
        let steps = Vec::from_iter((0..4000).map(leased));
        assert_eq!(client.import(&steps), Reply::Done);
    }
    let (ttl_ms, left_ms) = (1, 0);
    client.import(&[Step::NewLease(Lease { id, ttl_ms, left_ms })]);
    client.restart();
    client.replica.at.time_ms += 1000;
    assert_eq!(client.redis("exists 0/0"), ":1");
    assert_eq!(client.replica.gauge("keys"), 12_000);
    client.send(Request::Revoke(id)).unwrap();
    assert_eq!(client.stamps(), []);
}

#[test]
fn an_imported_lease_is_for_the_users_who_may_write_its_keys() {
    let (mut client, id, ttl_ms) = (Client::newest(), 5, 60_000);
    let lease = Step::Lease(Lease { id, ttl_ms, left_ms: ttl_ms });
    client.import(&[lease, step("a/1", (900, 900), Life::Lease(id))]);
    client.add_user(&[(Right::Admin, "")]);
    let [ann, bob] = ["a/", "b/"].map(|prefix| client.add_user(&[(Right::Write, prefix)]));
    client.principal = bob;
    let denied = Some(Refusal::PermissionDenied);
    assert_eq!(client.run(leased("b/1", "v", id)).err(), denied);
    assert_eq!(client.send(Request::Revoke(id)).err(), denied);
    let renewed = client.send(Request::Renew(vec![id])).unwrap().outcome;
    assert_eq!(renewed, Outcome::Renewed(vec![60]));
    client.principal = ann;
    client.run(leased("a/2", "v", id)).unwrap();
    client.send(Request::Revoke(id)).unwrap();
}

#[test]
fn an_import_does_not_use_a_lease_that_was_granted_here() {
    let (mut client, id, ttl_ms) = (Client::newest(), 6, 60_000);
    client.grant(id).unwrap();
    let lease = Lease { id, ttl_ms, left_ms: ttl_ms };
    for first in [Step::Lease(lease), Step::NewLease(lease)] {
        let reply = client.import(&[first, step("b/6", (900, 900), Life::Lease(id))]);
        let is_taken = matches!(&reply, Reply::Refused(why) if why.contains("6 is taken"));
        assert!(is_taken, "the lease was shared: {reply:?}");
    }
    assert_eq!(client.stamps(), []);
}

#[test]
fn an_import_is_no_fork_and_a_later_fork_passes_its_revisions() {
    let mut client = Client::newest();
    let lease = client.grant(0).unwrap();
    client.import(&[key("a", MAX_REVISION)]);
    client.restart();
    assert_eq!(client.replica.gauge("fork_offset"), 0);
    client.run(leased("b", "v", lease)).unwrap();
    let forked = client.replica.forked(1_800_000_000_000);
    assert!(forked.kv.revision() > client.revision());
}

#[test]
fn imported_changes_get_the_lowest_revisions_that_keep_their_order() {
    let mut client = Client::newest();
    client.import(&[key("a", 100)]);
    for number in 0..125_u64 {
        let sources: [Revision; 3] = [1, 5, 25].map(|digit| 99 + number / digit % 5);
        if !sources.is_sorted() {
            continue;
        }
        let mut client = client.clone();
        let steps =
            Vec::from_iter(["a", "b", "c"].into_iter().zip(sources).map(|it| key(it.0, it.1)));
        assert_eq!(client.import(&steps), Reply::Done);
        let mut free = 101..;
        let mut expected = Vec::new();
        for group in sources.chunk_by(|one, next| one == next) {
            let revision = free.find(|it| *it >= group[0]).unwrap();
            expected.extend(group.iter().map(|source| (*source, revision, 3)));
        }
        assert_eq!(client.stamps(), expected);
        assert_eq!(client.revision(), expected[2].1);
    }
}

#[test]
fn an_imported_stamp_stays_within_the_stores_history() {
    let mut client = Client::newest();
    client.import(&[step("a", (50, 100), Life::UntilDeleted)]);
    let farthest = 101 + (1 << 32);
    for (created, expected) in [
        (None, (50, 200, 1)),
        (Some(0), (1, 200, 1)),
        (Some(300), (300, 300, 1)),
        (Some(u64::MAX), (farthest, farthest, 1)),
    ] {
        let mut client = client.clone();
        client.import(&[Step::Put(Put {
            key: "a".into(),
            value: "v".into(),
            revision: 200,
            created,
            version: 0,
            life: Life::UntilDeleted,
        })]);
        client.restart();
        assert_eq!(client.stamps(), [expected]);
    }
}

#[test]
fn an_imported_key_expires_exactly_when_its_time_is_up() {
    let lease = |ttl_ms, left_ms| Lease { id: 5, ttl_ms, left_ms };
    for (life, update, lasts_ms) in [
        (Life::For(70), None, 70),
        (Life::Lease(5), None, 50),
        (Life::Lease(5), Some(Step::Lease(lease(100, 20))), 20),
        (Life::Lease(5), Some(Step::Lease(lease(100, 80))), 80),
        (Life::Lease(5), Some(Step::Lease(lease(200, 900))), 200),
        (Life::Lease(5), Some(Step::NewLease(lease(100, 80))), 50),
    ] {
        let mut client = Client::newest();
        client.replica.at.time_ms = 1000;
        client.import(&[Step::NewLease(lease(100, 50)), step("a", (900, 900), life)]);
        assert_eq!(client.import(update.as_slice()), Reply::Done);
        let exists = [lasts_ms, lasts_ms + 1].map(|ms| {
            client.replica.at.time_ms = 1000 + ms;
            client.replica.apply(&Command::Expire);
            client.replica.read("a").is_some()
        });
        assert_eq!(exists, [true, false], "an imported key expires at the wrong time: {update:?}");
    }
}

#[test]
fn an_import_beyond_a_limit_neither_deletes_nor_compacts() {
    let mut client = Client::newest();
    client.import(&[key("a", 100)]);
    let lease = |id| Step::Lease(Lease { id, ttl_ms: 1, left_ms: 1 });
    let deletion = |revision| Step::Delete { key: "a".into(), revision };
    for (rest, is_accepted) in [
        (vec![Step::Compact(200); import::MAX_STEPS - 2], true),
        (vec![Step::Compact(200); import::MAX_STEPS - 1], false),
        (vec![Step::Compact(MAX_REVISION + 1)], false),
        (vec![deletion(MAX_REVISION + 1)], false),
        (vec![key("", 200)], false),
        (vec![lease(0)], false),
        (vec![lease(i64::MIN)], false),
    ] {
        let mut client = client.clone();
        let reply = client.import(&[vec![deletion(200), Step::Compact(200)], rest].concat());
        assert_eq!(reply == Reply::Done, is_accepted, "{reply:?}");
        assert_eq!(client.stamps().is_empty(), is_accepted);
        assert_eq!(client.run(Op::Range(everything(100))).is_err(), is_accepted);
    }
}

#[test]
fn a_watch_that_waits_during_an_import_gets_all_its_changes() {
    use crate::machine::Events as _;

    let mut client = Client::newest();
    let looked = client.replica.at.index;
    let watch = crate::kv::Watch::prefix("", looked + 1);
    client.import(&[key("a", 100), key("b", 900)]);
    let events = client.replica.kv.events();
    let mut told = 0;
    let is_complete = events.since(looked, &mut |_| told += 1);
    assert!(!is_complete || told == 2);
    let reply = events.answer(&(Principal::Anonymous, watch), Some(looked));
    assert!(matches!(reply, Some(Reply::Changes(it)) if it.changes.len() == 2));
}

#[test]
fn a_large_read_after_an_import_waits_for_a_log_index_and_not_a_revision() {
    let mut client = Client::newest();
    client.import(&[key("a", 900)]);
    client.run(put("large", vec![0; 300_000])).unwrap();
    let index = client.replica.at.index;
    assert_eq!(client.run(Op::Range(everything(0))), Err(Refusal::ReadLocally { index }));
}

#[test]
fn an_import_fits_a_quota_to_the_byte() {
    let mut client = Client::newest();
    client.redis("SETRANGE filler 70000 v");
    let steps = ["a", "b", "c"].map(|name| step(name, (900, 900), Life::For(1000)));
    let mut unlimited = client.clone();
    unlimited.import(&steps);
    for lacking in [1, 0] {
        client.set_quota(unlimited.usage() - lacking);
        assert_eq!(client.import(&steps) == Reply::Done, lacking == 0);
    }
}

#[test]
fn native_requests_need_the_right_to_every_key_of_an_imported_lease() {
    let mut client = Client::newest();
    let id = 1 << 60;
    let [first, second] = ["a", "b"].map(|name| step(name, (900, 900), Life::Lease(id)));
    client.import(&[Step::Lease(Lease { id, ttl_ms: 1000, left_ms: 1000 }), first, second]);
    client.add_user(&[(Right::Admin, "")]);
    let lease = id as u64;
    for (grants, expected) in [
        (&[(Right::Write, "a")][..], [false, false]),
        (&[(Right::Write, "a"), (Right::Read, "b")], [true, false]),
        (&[(Right::Write, "a"), (Right::Write, "b")], [true, true]),
    ] {
        let user = client.add_user(grants);
        let list = Query::LeaseKeys { lease, start: Bytes::new() };
        let listed = client.replica.kv.query(0, &user.with_header(&list.to_bytes()));
        let revoke = crate::kv::Op::Transact(crate::kv::Transaction {
            then: vec![crate::kv::Step::Revoke { lease }],
            ..Default::default()
        });
        let numbers = client.numbers();
        let revoke = numbered(numbers.session, numbers.seq, numbers.seq, revoke);
        let revoked = client.replica.apply_encoded(&user.with_header(&revoke.to_bytes()));
        let allowed = [listed, revoked].map(|it| !matches!(it, Reply::Denied(_)));
        assert_eq!(allowed, expected, "{grants:?}");
    }
}
