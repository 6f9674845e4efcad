//! `Debug` of the types that a program logs: it prints no secret, and takes no lock.

use std::fmt::Debug;
use std::sync::Arc;

use crate::client::{Clerk, Login, Options, Tcp};
use crate::kv::{Command, Kv, Limits, Op, Reply};
use crate::machine::{At, StateMachine};
use crate::tls::Authority;
use crate::tls::tests::secrets::{SECRET, Secrets};
use crate::users::{Change, Grant, Right, Users};
use crate::wire::codec;

/// Checks both forms of `Debug`, for the secret as text and as a list of bytes.
#[track_caller]
fn assert_omits(value: &dyn Debug, secret: &str) {
    let bytes = format!("{:?}", secret.as_bytes());
    for text in [format!("{value:?}"), format!("{value:#?}")] {
        assert!(!text.contains(secret) && !text.contains(bytes.trim_matches(['[', ']'])), "{text}");
    }
}

/// It never connects, because nothing is sent before the first call.
fn clerk(options: Options) -> Clerk {
    Clerk::with_options(["127.0.0.1:1"], options).unwrap()
}

#[test]
fn debug_omits_the_password_and_the_cluster_secret() {
    let login = Login { user: "ann".into(), password: SECRET.into() };
    let secrets = Secrets::new();
    let credentials = secrets.node(SECRET);
    let tls = Some(Arc::clone(&credentials));
    let options = Options { login: Some(login.clone()), tls, ..Options::default() };
    let tcp = Tcp::new(String::new()).as_user(Some(login.clone()));
    let clerk = clerk(options.clone());

    for value in [&login as &dyn Debug, &credentials, &options, &tcp, &clerk, &clerk.canceller()] {
        assert_omits(value, SECRET);
    }
    assert!(format!("{clerk:?}").contains("ann"));
}

#[test]
fn debug_omits_password_hashes() {
    let hash = crate::users::hash(SECRET).unwrap();
    let name = || String::from("ann");
    let grants = vec![Grant { right: Right::Admin, prefix: "".into() }];
    let changes = [
        Change::Add { name: name(), password: hash.clone(), grants },
        Change::Password { name: name(), password: hash.clone() },
    ];
    for change in changes {
        assert_omits(&change, &hash);
        let op = Op::ChangeUsers(change);
        assert_omits(&Command::Execute { session: 1, seq: 1, lowest_unanswered: 1, op }, &hash);
    }

    let mut users = Users::default();
    users.begin(1, "ann", &hash).unwrap();
    assert_omits(&users, &hash);
    assert_omits(&Reply::Users(users.iter().cloned().collect()), &hash);
    assert!(format!("{users:?}").contains("ann"));

    let begin = Command::Begin { name: name(), password: hash.clone() };
    assert_omits(&begin, &hash);

    let mut kv = Kv::new(Limits::default());
    for (index, command) in (1..).zip([Command::Raise { cluster_version: 2 }, begin]) {
        kv.apply(At { index, time_ms: 0 }, &codec::to_bytes(&command));
    }
    assert_omits(&kv, &hash);
    assert_omits(&kv.snapshot(), &hash);
}

#[test]
fn debug_omits_private_keys() {
    let authority = Authority::make().unwrap();
    let pair = authority.node(&["db1.example.org".into()]).unwrap();

    assert_omits(&pair, pair.key.lines().nth(1).unwrap());
    assert_eq!(format!("{authority:?}"), "Authority { .. }");
}

#[test]
fn debug_of_a_clerk_does_not_wait_for_its_lock() {
    let clerk = clerk(Options::default());
    let unlocked = format!("{clerk:?}");

    let _state = clerk.shared.state.lock();
    assert_eq!(format!("{clerk:?}"), unlocked);
}
