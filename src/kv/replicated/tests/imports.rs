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
    client.import(&[Step::Lease(Lease {
        id,
        ttl_ms,
        left_ms,
    })]);
    for batch in 0..3 {
        let leased = |number| {
            let Step::Put(put) = step("", (900, 900), Life::Lease(id)) else {
                unreachable!()
            };
            let key = format!("{batch}/{number}").into();
            Step::Put(Put { key, ..put })
        };
        let steps = Vec::from_iter((0..4000).map(leased));
        assert_eq!(client.import(&steps), Reply::Done);
    }
    let (ttl_ms, left_ms) = (1, 0);
    client.import(&[Step::NewLease(Lease {
        id,
        ttl_ms,
        left_ms,
    })]);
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
    let lease = Step::Lease(Lease {
        id,
        ttl_ms,
        left_ms: ttl_ms,
    });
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
    let lease = Lease {
        id,
        ttl_ms,
        left_ms: ttl_ms,
    };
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
