//! The permissions that each kind of etcd request needs.

use super::client::*;
use crate::kv::api::administration::{Administration, DatabaseOp};
use crate::kv::etcd::request::{Compare, Keys, Op, Put, Range, Request, Test, Txn};
use crate::kv::etcd::response::{Outcome, Refusal};
use crate::kv::{Command, Comparison, Kv, Life, Query, Reply, Step, Transaction};
use crate::machine::StateMachine;
use crate::raft::tests::dice::Dice;
use crate::users::roles::RoleChange;
use crate::users::{Change, Principal, Right};

const ADMIN: Principal = Principal::NodeFor(1);
const DENIED: Option<Refusal> = Some(Refusal::PermissionDenied);

/// The client of a user who may read `r/` and write `w/`.
fn user() -> Client {
    let mut client = Client::new();
    for key in ["n/k", "r/k", "w/k"] {
        client.run(put(key, "v")).unwrap();
    }
    client.add_user(&[(Right::Admin, "")]);
    client.principal = client.add_user(&[(Right::Read, "r/"), (Right::Write, "w/")]);
    client
}

/// Ranges at the edges of that user's grants, each with the user's right to it.
fn ranges() -> impl Iterator<Item = (Keys, Option<Right>)> {
    let table = [
        ("r/k", "", Some(Right::Read)),
        ("r/", "r0", Some(Right::Read)),
        ("r/", "r0\0", None),
        ("r/", "w0", None),
        ("w/k", "", Some(Right::Write)),
        ("w/", "w0", Some(Right::Write)),
        ("w/", "w0\0", None),
        ("w/", "\0", None),
        ("w", "w0", None),
        ("w0", "", None),
        ("n/k", "", None),
        ("\0", "\0", None),
    ];
    table.into_iter().map(|(key, end, right)| {
        let (key, end) = (key.into(), end.into());
        (Keys { key, end }, right)
    })
}

/// Runs the operation alone, in a logged transaction, and nested in both branches.
fn assert_allowed(client: &Client, op: Op, is_allowed: bool) {
    let otherwise = |op| Op::Txn(Txn { failure: vec![op], ..Txn::default() });
    let logged = |op| all(vec![delete(Keys::one("w/other")), op]);
    for op in [
        op.clone(),
        logged(op.clone()),
        otherwise(op.clone()),
        logged(all(vec![all(vec![op.clone()])])),
        otherwise(otherwise(op)),
    ] {
        let mut copy = client.clone();
        let refusal = copy.run(op.clone()).err();
        if is_allowed {
            assert_eq!(refusal, None, "{op:?}");
        } else {
            assert_eq!(refusal, DENIED, "allowed beyond the grants: {op:?}");
            assert_eq!(copy.contents(), client.contents());
        }
    }
}

#[test]
fn a_comparison_needs_the_right_to_read_its_whole_range() {
    let client = user();
    for (keys, right) in ranges() {
        for test in [
            Test::Version(0),
            Test::Created(0),
            Test::Modified(0),
            Test::Lease(0),
            Test::Value("v".into()),
        ] {
            let compare = |keys| Compare { keys, is: Comparison::Equal, test: test.clone() };
            let compares = [Keys::one("r/k"), keys.clone()].map(compare).into();
            let txn = Txn { compares, ..Txn::default() };
            assert_allowed(&client, Op::Txn(txn), right.is_some());
        }
    }
}

#[test]
fn a_read_needs_the_right_to_its_whole_range_with_any_option() {
    let client = user();
    for (keys, right) in ranges() {
        let plain = Range { keys, ..Range::default() };
        let mut reads = vec![plain; 5];
        reads[1].count_only = true;
        reads[2].keys_only = true;
        reads[3].limit = 1;
        reads[4].revision = client.revision();
        for range in reads {
            assert_allowed(&client, Op::Range(range), right.is_some());
        }
    }
}

#[test]
fn a_deletion_needs_the_right_to_write_its_whole_range() {
    let client = user();
    for with_previous in [false, true] {
        for (keys, right) in ranges() {
            let op = Op::Delete { keys, with_previous };
            assert_allowed(&client, op, right == Some(Right::Write));
        }
    }
}

#[test]
fn a_put_needs_the_right_to_write_even_if_it_keeps_the_value() {
    let client = user();
    for key in ["n/k", "r/k", "w/k"] {
        for options in 0..8 {
            let put = Put {
                key: key.into(),
                value: (options & 1 == 0).then(|| "new".into()),
                lease: (options & 2 == 0).then_some(0),
                with_previous: options & 4 == 0,
            };
            assert_allowed(&client, Op::Put(put), key == "w/k");
        }
    }
}

#[test]
fn every_request_needs_an_existing_user() {
    let mut client = user();
    let id = client.grant(0).unwrap();
    for request in [
        Request::Op(all(Vec::new())),
        Request::Op(put("w/k", "v")),
        Request::Compact(1),
        Request::Grant { id: 0, ttl_s: 5 },
        Request::Revoke(id),
        Request::Renew(vec![id]),
        Request::TimeToLive { id, with_keys: false },
        Request::Leases,
        Request::Revision,
    ] {
        let refusals = [client.principal, Principal::Anonymous, Principal::NodeFor(9)]
            .map(|principal| client.copy_as(principal).send(request.clone()).err());
        let expected = [None, Some(Refusal::NoLogin), Some(Refusal::UnknownUser)];
        assert_eq!(refusals, expected, "{request:?}");
    }
}

#[test]
fn a_compaction_needs_the_right_to_write_some_key() {
    for (grants, refusal) in [
        (&[][..], DENIED),
        (&[(Right::Read, "")], DENIED),
        (&[(Right::Admin, "backup")], DENIED),
        (&[(Right::Read, ""), (Right::Write, "w/")], None),
        (&[(Right::Admin, "")], None),
    ] {
        let mut client = user();
        client.principal = client.add_user(grants);
        assert_eq!(client.send(Request::Compact(3)).err(), refusal, "{grants:?}");
        let past = client.copy_as(ADMIN).run(Op::Range(everything(2)));
        assert_eq!(past.is_ok(), refusal.is_some());
    }
}

#[test]
fn only_its_owner_and_administrators_use_a_lease() {
    for chosen in [0, 7, -7] {
        let mut client = user();
        let id = client.grant(chosen).unwrap();
        let other = client.add_user(&[(Right::Write, "")]);
        client.restart();
        for (principal, refusal) in [(client.principal, None), (ADMIN, None), (other, DENIED)] {
            let mut client = client.copy_as(principal);
            let ttl_s = if refusal.is_none() { 10 } else { 0 };
            let renewed = client.send(Request::Renew(vec![id])).unwrap().outcome;
            assert_eq!(renewed, Outcome::Renewed(vec![ttl_s]), "another user's lease");
            assert_eq!(client.run(leased("w/k", "v", id)).err(), refusal);
            assert_eq!(client.send(Request::Revoke(id)).err(), refusal);
        }
    }
}

#[test]
fn listing_and_revoking_a_lease_need_the_right_to_each_of_its_keys() {
    for (key, listing, revoking) in
        [("w/z", None, None), ("r/k", None, DENIED), ("z", DENIED, DENIED)]
    {
        let mut client = user();
        let (id, owner) = (client.grant(0).unwrap(), client.principal);
        client.run(leased("w/k", "v", id)).unwrap();
        client.principal = ADMIN;
        client.run(leased(key, "v", id)).unwrap();
        client.principal = owner;
        let mut list = |with_keys| client.send(Request::TimeToLive { id, with_keys }).err();
        assert_eq!([list(false), list(true)], [None, listing], "listing {key}");
        assert_eq!(client.send(Request::Revoke(id)).err(), revoking, "revoking deletes {key}");
    }
}

#[test]
#[cfg(feature = "cli")]
fn a_local_read_needs_the_same_rights_as_a_query() {
    let client = user();
    for (keys, right) in ranges() {
        let request = Request::Op(Op::Range(Range { keys, ..Range::default() }));
        let read = client.replica.kv.read_etcd(client.principal, &request, 1);
        assert_eq!(read.is_ok(), right.is_some(), "{request:?}");
    }
}

fn native(client: &mut Client, op: crate::kv::Op) -> Command {
    let numbers = client.numbers();
    Command::Execute {
        session: numbers.session,
        seq: numbers.seq,
        lowest_unanswered: numbers.lowest_unanswered,
        op,
    }
}

#[test]
fn only_an_administrator_gives_a_user_its_first_password() {
    for case in 0..8 {
        let [is_v8, is_native, is_restored] = [1, 2, 4].map(|bit| case & bit != 0);
        let mut client = user();
        let before = client.replica.kv.clone();
        let mut log = vec![Command::Raise { cluster_version: 7 + u32::from(is_v8) }.to_bytes()];
        client.replica.apply_encoded(&log[0]);
        if is_restored {
            client.restart();
        }
        let own = client.principal;
        for (sender, hash, is_allowed) in [
            (own, "first", !is_v8),
            (ADMIN, "given", true),
            (own, "changed", true),
            (own, "", true),
            (own, "again", !is_v8),
        ] {
            let name = "user2".to_string();
            let password = hash.to_string();
            let command = if is_native {
                let change = Change::Password { name, password };
                native(&mut client, crate::kv::Op::ChangeUsers(change)).to_bytes()
            } else {
                let change = RoleChange::Password { name, password };
                Administration::ChangeRoles(client.numbers(), change).to_bytes()
            };
            let command = sender.with_header(&command);
            let reply = client.replica.apply_encoded(&command);
            assert_eq!(reply == Reply::Done, is_allowed, "case {case}, {hash}: {reply:?}");
            log.push(command);
            let logged = before.users_after(&mut (100_u64..).zip(&log));
            assert_eq!(logged, client.replica.kv.users, "case {case}, {hash}");
        }
    }
}

/// Whether each use of a random lease is allowed exactly if etcd's rule allows it: the user has the
/// right on every key of the lease. Its owner may attach keys regardless.
fn lease_follows_etcd(seed: u64, cluster_version: u32) -> bool {
    const NAMES: [&str; 6] = ["a", "a/", "a/1", "a0", "b", "b/1"];
    let mut dice = Dice::new(seed);
    let mut client = Client::new();
    client.replica.apply(&Command::Raise { cluster_version });
    let ownerless = client.grant(0).unwrap();
    client.add_user(&[(Right::Admin, "")]);
    let mut grants = vec![(Right::Write, "own/")];
    grants.extend((0..4).map(|_| (dice.pick(&[Right::Read, Right::Write]), dice.pick(&NAMES))));
    let user = client.add_user(&grants);
    client.principal = user;
    let id = dice.pick(&[ownerless, client.grant(0).unwrap()]);
    client.principal = ADMIN;
    let keys = ["own/old", dice.pick(&NAMES), dice.pick(&NAMES)];
    for key in keys {
        client.run(leased(key, "v", id)).unwrap();
    }
    client.principal = user;
    let may = |right: Right| {
        keys.iter().all(|key| grants.iter().any(|it| it.0 >= right && key.starts_with(it.1)))
    };
    let lease = id as u64;
    let attach = Step::Expire { key: "own/old".into(), life: Life::Lease(lease) };
    let attach = Transaction { then: vec![attach], ..Transaction::default() };
    let attach = user.with_header(&native(&mut client, crate::kv::Op::Transact(attach)).to_bytes());
    let writes = [
        matches!(client.replica.apply_encoded(&attach), Reply::Transacted(_)),
        client.run(leased("own/new", "v", id)).is_ok(),
        client.run(all(vec![all(vec![leased("own/nested", "v", id)])])).is_ok(),
        client.redis("COPY own/old own/copy") == ":1",
    ];
    let is_revoked = client.clone().send(Request::Revoke(id)).is_ok();
    let list = user.with_header(&Query::LeaseKeys { lease, start: "".into() }.to_bytes());
    let reads = [
        matches!(client.replica.kv.query(0, &list), Reply::Page(_)),
        client.send(Request::TimeToLive { id, with_keys: true }).is_ok(),
    ];
    writes == [id != ownerless || may(Right::Write); 4]
        && is_revoked == may(Right::Write)
        && reads == [may(Right::Read); 2]
}

#[test]
fn a_lease_needs_the_right_to_all_its_keys_from_cluster_version_8() {
    let fault = |cluster_version| (0..200).find(|seed| !lease_follows_etcd(*seed, cluster_version));
    assert_eq!(fault(8), None);
    assert!(fault(7).is_some(), "a released version has changed");
}

#[test]
fn a_name_that_older_nodes_refuse_needs_cluster_version_8() {
    let mut client = Client::new();
    let long = "x".repeat(65);
    for name in [&long[1..], &long[..], "system:master", "Zoë"] {
        let numbers = client.numbers();
        let change = Change::Remove { name: name.into() };
        let commands = [
            Command::Begin { name: name.into(), password: String::new() }.to_bytes(),
            native(&mut client, crate::kv::Op::ChangeUsers(change.clone())).to_bytes(),
            Administration::ChangeRoles(numbers, RoleChange::RemoveUser { name: name.into() })
                .to_bytes(),
            Administration::Execute {
                session: 1,
                seq: 1,
                lowest_unanswered: 1,
                database: 1,
                op: DatabaseOp::ChangeUsers(change),
            }
            .to_bytes(),
        ];
        let versions = commands.map(|it| Kv::level_of(&ADMIN.with_header(&it)));
        let expected = if name.len() == 64 { [2, 2, 7, 7] } else { [8; 4] };
        assert_eq!(versions, expected, "{name}");
    }
}
