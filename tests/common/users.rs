//! Users for the tests of all protocols, so that each protocol is tested with the same rights.

use std::net::SocketAddr;
use std::sync::LazyLock;

use raftkv::client::{Clerk, Options};
use raftkv::kv::{Op, Reply};
use raftkv::users::{Change, Grant, Right, hash};
use raftkv::wire::handshake::Login;

use super::PATIENCE;
use super::native::clerk_at;

/// Hashed once for all tests, because hashing is slow by design.
static USERS: LazyLock<[Op; 3]> = LazyLock::new(|| {
    [add("admin", Right::Admin, ""), add("ann", Right::Write, "a/"), add("eve", Right::Read, "a/")]
});

fn add(name: &str, right: Right, prefix: &'static str) -> Op {
    Op::ChangeUsers(Change::Add {
        name: name.into(),
        password: hash(&format!("{name}'s")).unwrap(),
        grants: vec![Grant { right, prefix: prefix.into() }],
    })
}

/// Adds an administrator, "ann", who may write what begins with `a/`, and "eve", who may read it.
/// The password of each is the name and `'s`. Returns a Clerk of the administrator.
pub fn add_users(node: SocketAddr) -> Clerk {
    let server = node.to_string();
    let anonymous = clerk_at(vec![server.clone()], PATIENCE);
    let added = anonymous.execute(USERS[0].clone());
    assert_eq!(added, Ok(Reply::Done));
    let login = Some(Login { user: "admin".into(), password: "admin's".into() });
    let options = Options {
        login,
        tls: super::tls::credentials(node),
        deadline: PATIENCE,
        ..Options::default()
    };
    let admin = Clerk::with_options([server], options).unwrap();
    for user in &USERS[1..] {
        assert_eq!(admin.execute(user.clone()), Ok(Reply::Done));
    }
    admin
}
