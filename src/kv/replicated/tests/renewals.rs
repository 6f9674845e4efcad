//! A script's effects do what it was evaluated to do, although leases are renewed in between.

use super::client::*;
use crate::kv::etcd::request::Request;
use crate::kv::redis::request::Job;
use crate::kv::{Command, Kv, Op, Step, Transaction};
use crate::machine::{At, StateMachine};

fn native(steps: Vec<Step>, client: &mut Client) -> bytes::Bytes {
    let numbers = client.numbers();
    let op = Op::Transact(Transaction {
        then: steps,
        ..Transaction::default()
    });
    super::numbered(numbers.session, numbers.seq, 1, op).to_bytes()
}

fn etcd(request: &Request, client: &mut Client) -> bytes::Bytes {
    let numbers = crate::kv::redis::request::Numbers {
        lowest_unanswered: 1,
        ..client.numbers()
    };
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
    let at = At {
        index: client.replica.at.index + 1,
        ..client.replica.at
    };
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
    assert_eq!(
        stored,
        [Some("6".into()), Some("6".into())],
        "the effects differ from the reply"
    );
    client.restart();
}
