//! A script's effects do what it was evaluated to do, although leases are renewed in between.

use super::client::*;
use crate::kv::etcd::request::Request;
use crate::kv::redis::request::Job;
use crate::kv::{Command, Kv, Maintenance, Op, Reply, Step, Transaction};
use crate::machine::{At, StateMachine};
use crate::users::{Change, Grant, Principal, Right};

fn native(steps: Vec<Step>, client: &mut Client) -> bytes::Bytes {
    let numbers = client.numbers();
    let op = Op::Transact(Transaction { then: steps, ..Transaction::default() });
    super::numbered(numbers.session, numbers.seq, 1, op).to_bytes()
}

fn etcd(request: &Request, client: &mut Client) -> bytes::Bytes {
    let numbers = crate::kv::SessionSeq { lowest_unanswered: 1, ..client.numbers() };
    crate::kv::etcd::request::command(numbers, &request.encode())
}

#[test]
fn only_renewals_commute_with_an_evaluation_and_only_from_version_7() {
    let client = &mut Client::newest();
    let (renew, revoke) = (Step::Renew { lease: 1 }, Step::Revoke { lease: 1 });
    for (command, commutes) in [
        (native(vec![renew.clone()], client), true),
        (etcd(&Request::Renew(vec![1]), client), true),
        (Command::OpenSession.to_bytes(), true),
        (native(vec![renew, revoke], client), false),
        (etcd(&Request::Revoke(1), client), false),
        (etcd(&Request::Grant { id: 0, ttl_s: 5 }, client), false),
        (etcd(&Request::Op(put("k", "v")), client), false),
        (Command::Expire.to_bytes(), false),
    ] {
        assert_eq!(Kv::commutes_with_evaluation(&command, 7), commutes);
        assert!(!Kv::commutes_with_evaluation(&command, 6));
    }
}

#[test]
#[cfg(feature = "lua")]
fn a_script_has_its_evaluated_effect_after_later_renewals() {
    let mut client = Client::newest();
    let lease = client.grant(0).unwrap();
    client.run(leased("leased", "5", lease)).unwrap();
    // The lease has just run out, and so many keys expire during the script that writes help.
    client.redis("SET counter 5 PX 10002");
    let expiring = (0..2000).map(|key| format!("SET {key} v PX 12000"));
    client.redis(&Vec::from_iter(expiring).join(";"));
    client.replica.at.time_ms = 10_001;

    let script = "return {redis.call('INCR','counter'), redis.call('INCR','leased')}";
    let words = ["EVAL", script, "0"].map(Into::into).into();
    let request = client.numbers().command(&body(Job::single(0, words)));
    let at = At { index: client.replica.at.index + 1, ..client.replica.at };
    let effects = client.replica.kv.evaluate(at, &request);

    client.replica.at.time_ms = 15_000;
    let lease_id = lease as u64;
    let renewals = [
        native(vec![Step::Renew { lease: lease_id }], &mut client),
        etcd(&Request::Renew(vec![lease]), &mut client),
    ];
    for renewal in renewals {
        client.replica.apply_encoded(&renewal);
    }
    assert_eq!(shown(&client.replica.apply_encoded(&effects)), "*2 :6 :6");
    let stored = ["counter", "leased"].map(|key| client.replica.read(key));
    assert_eq!(stored, [Some("6".into()), Some("6".into())], "the effects differ from the reply");
    client.restart();
}

#[test]
fn a_read_counts_no_key_as_expired_at_the_time_of_a_renewal() {
    let mut client = Client::newest();
    let lease = client.grant(0).unwrap();
    client.redis("SET k v PX 100");
    client.replica.at.time_ms += 200;
    let read = |client: &Client| {
        let (query, kv) = (body(job(0, "EXISTS k")).into(), &client.replica.kv);
        shown(&kv.read_redis(client.principal, &query, None, 1).unwrap())
    };
    client.send(Request::Renew(vec![lease])).unwrap();
    client.restart();
    assert_eq!(read(&client), ":1", "a running script may yet keep the key");
    client.run(put("other", "v")).unwrap();
    assert_eq!(read(&client), ":0");
}

/// The early reply to the last of these commands, and the one that it gets when they are applied.
fn early_and_real(client: &Client, commands: &[bytes::Bytes]) -> (Option<Reply>, Reply) {
    let (mut replica, mut last) = (client.replica.clone(), None);
    let mut early = replica.kv.early_replies().unwrap();
    for command in commands {
        let real = replica.apply_encoded(command);
        last = Some((early(replica.at, command), real));
    }
    last.unwrap()
}

#[test]
fn a_renewal_is_answered_early_only_if_its_lease_will_exist() {
    let client = &mut Client::newest();
    let (id, other) = (client.grant(0).unwrap(), client.grant(0).unwrap());
    let (lease, revoke) = (id as u64, |id: i64| Step::Revoke { lease: id as u64 });
    for is_etcd in [false, true] {
        let mut check = |before: &dyn Fn(&mut Client) -> bytes::Bytes, is_early: bool| {
            let before = before(client);
            let renewal = match is_etcd {
                true => etcd(&Request::Renew(vec![id]), client),
                false => native(vec![Step::Renew { lease }], client),
            };
            let (early, real) = early_and_real(client, &[before, renewal]);
            assert_eq!(early, is_early.then_some(real), "a wrong early reply");
        };
        check(&|it| it.numbers().command(&body(job(0, "FLUSHALL"))), true);
        check(&|it| etcd(&Request::Revoke(other), it), true);
        check(&|it| native(vec![revoke(other)], it), true);
        check(&|_| Command::Expire.to_bytes(), true);
        let checkpoint = Principal::Node.with_header(&Maintenance::Checkpoint.to_bytes());
        check(&|_| checkpoint.clone(), true);
        check(&|it| etcd(&Request::Revoke(id), it), false);
        check(&|it| native(vec![revoke(id)], it), false);
        check(&|_| Command::Raise { cluster_version: 7 }.to_bytes(), true);
        let fork = Maintenance::Fork { unix_ms: 0 }.to_bytes();
        check(&|_| fork.clone(), true);
        check(&|_| Principal::Node.with_header(&fork), false);
    }
    client.replica.at.time_ms += 10_001;
    let late = [Command::Expire.to_bytes(), etcd(&Request::Renew(vec![id]), client)];
    assert_eq!(early_and_real(client, &late).0, None, "a wrong early reply");
}

#[test]
fn a_renewal_takes_effect_without_its_session() {
    for is_etcd in [false, true] {
        let client = &mut Client::newest();
        let id = client.grant(0).unwrap();
        client.run(leased("k", "v", id)).unwrap();
        let renewal = match is_etcd {
            true => etcd(&Request::Renew(vec![id]), client),
            false => native(vec![Step::Renew { lease: id as u64 }], client),
        };
        let session = client.numbers().session;
        let close = Command::CloseSession { session }.to_bytes();
        client.replica.apply_encoded(&close);
        client.replica.at.time_ms += 9000;
        let reply = client.replica.apply_encoded(&renewal);
        assert_eq!(reply, Reply::NoSession(session));
        client.replica.at.time_ms += 9000;
        client.replica.apply(&Command::Expire);
        assert!(client.replica.read("k").is_some(), "the lease has expired");
    }
}

#[test]
fn only_a_loss_of_rights_delays_a_users_renewals() {
    let client = &mut Client::newest();
    let change = |client: &mut Client, change| {
        let (numbers, op) = (client.numbers(), Op::ChangeUsers(change));
        let command = super::numbered(numbers.session, numbers.seq, 1, op);
        Principal::Node.with_header(&command.to_bytes())
    };
    for name in ["root", "bob", "ann"] {
        let grants = vec![Grant { right: Right::Admin, prefix: "".into() }];
        let (name, password) = (name.into(), "hash".into());
        let add = change(client, Change::Add { name, password, grants });
        client.replica.apply_encoded(&add);
    }
    client.principal = Principal::NodeFor(client.replica.at.index);
    let id = client.grant(0).unwrap();
    let (name, password) = (String::from("ann"), "other".into());
    let grant = Grant { right: Right::Read, prefix: "".into() };
    for (made, is_early) in [
        (Change::Remove { name: "bob".into() }, true),
        (Change::Password { name: name.clone(), password }, true),
        (Change::Grant { name: name.clone(), grant }, true),
        (Change::Remove { name }, false),
    ] {
        let made = change(client, made);
        let renewal = client.command(&Request::Renew(vec![id]).encode());
        let (early, real) = early_and_real(client, &[made, renewal]);
        assert_eq!(early, is_early.then_some(real), "a wrong early reply");
    }
}

#[test]
fn a_refused_change_of_a_user_or_a_lease_delays_no_renewal() {
    let client = &mut Client::newest();
    let change = |client: &mut Client, sender: Principal, change| {
        let (numbers, op) = (client.numbers(), Op::ChangeUsers(change));
        sender.with_header(&super::numbered(numbers.session, numbers.seq, 1, op).to_bytes())
    };
    let grant = |right| Grant { right, prefix: "".into() };
    let without_owner = client.grant(0).unwrap();
    // Bob may write the first key, but not the second.
    for key in ["bob", "k"] {
        client.run(leased(key, "v", without_owner)).unwrap();
    }
    let own_key = Grant { right: Right::Write, prefix: "bob".into() };
    let [ann, bob] = [("ann", grant(Right::Admin)), ("bob", own_key)].map(|(name, grant)| {
        let add = Change::Add { name: name.into(), password: "hash".into(), grants: vec![grant] };
        let add = change(client, Principal::Node, add);
        client.replica.apply_encoded(&add);
        Principal::NodeFor(client.replica.at.index)
    });
    client.principal = ann;
    let id = client.grant(0).unwrap();
    let (name, password) = ("eve".into(), "hash".into());
    let commands = [
        bob.with_header(&etcd(&Request::Revoke(without_owner), client)),
        bob.with_header(&Command::Begin { name, password }.to_bytes()),
        client.command(&Request::Renew(vec![without_owner]).encode()),
    ];
    let (early, real) = early_and_real(client, &commands);
    assert_eq!(early, Some(real), "a wrong early reply");
    for (right, is_early) in [(Right::Write, true), (Right::Admin, false)] {
        for kind in 0..3 {
            let (name, grant) = ("bob".into(), grant(right));
            let promotion = change(client, ann, Change::Grant { name, grant });
            let harm = match kind {
                0 => change(client, bob, Change::Remove { name: "ann".into() }),
                1 => bob.with_header(&native(vec![Step::Revoke { lease: id as u64 }], client)),
                _ => bob.with_header(&etcd(&Request::Revoke(id), client)),
            };
            let renewal = client.command(&Request::Renew(vec![id]).encode());
            let (early, real) = early_and_real(client, &[promotion, harm, renewal]);
            assert_eq!(early, is_early.then_some(real), "a wrong early reply");
        }
    }
}

#[test]
fn an_ended_lease_holds_up_no_etcd_stream_unless_it_may_have_been_granted() {
    let client = &mut Client::newest();
    let (live, ended) = (client.grant(0).unwrap(), client.grant(0).unwrap());
    client.send(Request::Revoke(ended)).unwrap();
    let next = client.replica.at.index as i64 + 1;
    for (granted, renewed, is_early) in
        [(0, ended, true), (777, ended, true), (ended, ended, false), (0, next, false)]
    {
        let grant = etcd(&Request::Grant { id: granted, ttl_s: 5 }, client);
        let renewal = etcd(&Request::Renew(vec![renewed, live]), client);
        let (early, real) = early_and_real(client, &[grant, renewal]);
        assert_eq!(early, is_early.then_some(real), "a wrong early reply");
    }
}

#[test]
fn a_duplicate_that_its_session_refuses_is_not_answered_early() {
    let client = &mut Client::newest();
    let id = client.grant(0).unwrap();
    let duplicate = etcd(&Request::Renew(vec![id]), client);
    let later = client.numbers().command(&body(job(0, "SET k v")));
    let replies = early_and_real(client, &[later, duplicate]);
    assert_eq!(replies, (None, Reply::AnswerDropped));
}

#[test]
fn a_native_transaction_of_many_steps_is_slow() {
    let client = &mut Client::newest();
    let mut is_slow = |steps| Kv::is_slow(&native(vec![Step::Revoke { lease: 1 }; steps], client));
    assert_eq!([is_slow(256), is_slow(257)], [false, true]);
}

#[test]
fn a_key_for_tokens_commutes_with_an_evaluation_only_from_version_8() {
    let command = crate::kv::api::administration::Administration::AddTokenKey([1; 32]);
    let command = Principal::Node.with_header(&command.to_bytes());
    let commutes = [7, 8].map(|version| Kv::commutes_with_evaluation(&command, version));
    assert_eq!(commutes, [false, true]);
}
