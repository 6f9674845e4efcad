//! A right password waits its turn and is not refused, and a login that was accepted works.

use std::fs;

use raftkv::client::Login;
use raftkv::wire::handshake::{Caller, Welcome};

use super::stale::{http, resp};
use super::start;
use crate::common::native::{Raw, hello, opening};
use crate::common::processes::Cluster;
use crate::common::require_sockets;

fn send_auth(cluster: &Cluster, user: &str, password: &str) -> resp::Client {
    let mut client = resp::Client::connect(cluster.address(1));
    client.send(&format!("AUTH {user} {password}"));
    client
}

fn send_hello(cluster: &Cluster, user: &str) -> Raw {
    let (user, password) = (user.into(), format!("{user}'s"));
    let mut raw = Raw::connect(cluster.address(1));
    raw.write(&opening(&hello("", Caller::User(Login { user, password }))));
    raw
}

fn send_get(cluster: &Cluster, path: &str, user: &str) -> http::Client {
    let mut client = http::Client::connect(cluster.address(1));
    let login = http::login(user);
    client.write(format!("GET {path} HTTP/1.1\r\nHost: localhost\r\n{login}\r\n\r\n").as_bytes());
    client
}

type Clients = (resp::Client, Raw, http::Client);

/// Begins a login on each protocol.
fn send_logins(cluster: &Cluster) -> Clients {
    (
        send_auth(cluster, "ann", "ann's"),
        send_hello(cluster, "ann"),
        send_get(cluster, "/user", "ann"),
    )
}

fn assert_logged_in((redis, native, web): &mut Clients) {
    assert_eq!(redis.answer(), "+OK\r\n", "a right password is refused");
    let welcome = native.receive();
    assert!(matches!(welcome, Welcome::Accepted { .. }), "{welcome:?}");
    assert_eq!(web.answer(true).status, 200);
}

#[test]
fn three_thousand_logins_at_once_all_succeed() {
    require_sockets(3000);
    let cluster = start(1);
    // They gather in the listen backlog, which holds 4,096.
    cluster.node(1).signal("STOP").unwrap();
    let mut clients: Vec<_> = (0..1000).map(|_| send_logins(&cluster)).collect();
    cluster.node(1).signal("CONT").unwrap();
    clients.iter_mut().for_each(assert_logged_in);
}

#[test]
fn wrong_passwords_from_one_address_neither_lock_out_nor_time_out_other_logins() {
    let cluster = start(1);
    // At 16 guesses a second, these take longer than a handshake may.
    let guess = |number| send_auth(&cluster, "ann", &format!("guess{number}"));
    let mut guessers: Vec<_> = (0..100).map(guess).collect();
    assert!(guessers[0].answer().starts_with("-WRONGPASS"));
    assert_logged_in(&mut send_logins(&cluster));
    for guesser in &mut guessers[1..] {
        let answer = guesser.try_answer().expect("a waiting login does not time out");
        assert!(answer.starts_with("-WRONGPASS"), "{answer}");
    }
}

#[test]
fn wrong_passwords_do_not_keep_a_connection_open() {
    let cluster = start(1);
    let mut guesser = send_auth(&cluster, "ann", "guess");
    // Each answer takes half a second, and a handshake may take five.
    let is_closed = (0..100).any(|_| {
        let is_closed = guesser.try_answer().is_err();
        if !is_closed {
            guesser.send("AUTH ann guess");
        }
        is_closed
    });
    assert!(is_closed, "an unauthenticated connection stays open");
}

#[test]
fn a_login_before_the_first_administrator_exists_works() {
    let mut cluster = Cluster::not_started(3);
    let file = cluster.dir().join("password");
    fs::write(&file, "admin's").unwrap();
    for id in 1..=3 {
        // Node 1 must not lead. The leader then creates the administrator with its own salt, and a
        // login that node 1 accepted earlier must stay valid although the password hash differs.
        let election = if id == 1 { "60s" } else { "250ms" };
        let file = file.to_str().unwrap();
        cluster.give(id, &["--admin-password-file", file, "--election-ms", election]);
    }
    cluster.restart([1]).unwrap();
    let mut client = resp::Client::connect(cluster.address(1));
    client.wait_for("AUTH admin admin's", "+OK");
    let mut web = send_get(&cluster, "/keys/none", "admin");
    cluster.restart([2, 3]).unwrap();
    cluster.await_that("a write", || {
        let reply = client.ask("SET a 1");
        assert!(!reply.contains("NOAUTH"), "an accepted login fails: {reply}");
        reply == "+OK\r\n"
    });
    assert_ne!(web.answer(true).status, 401);
}
