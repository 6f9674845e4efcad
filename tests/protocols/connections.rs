//! A node enforces a user's limits on each protocol, and ends the connections and calls of a user
//! who is removed or suspended.

use std::net::SocketAddr;

use raftkv::users::Change;
use raftkv::wire::handshake::{Caller, Welcome};
use serde_json::json;

use super::client::{Credential, Outcome, PROTOCOLS, Protocol, Writer};
use crate::common::grpc::field;
use crate::common::native::{Raw, hello, opening};
use crate::common::processes::{kvcli, text};
use crate::common::{Nodes, add_users, gateway, grpc, http, resp, wait_for, wait_until};

const KEEP_ALIVE: &str = "/etcdserverpb.Lease/LeaseKeepAlive";
const LOCK: &str = "/v3lockpb.Lock/Lock";

/// Runs `kvcli` as the administrator. The password of a new user is `secret`.
fn administer(node: SocketAddr, words: &str) {
    let mut command = kvcli();
    command.args(["--cluster", &node.to_string(), "--user", "admin"]).args(words.split(' '));
    command.env("RAFTKV_PASSWORD", "admin's").env("RAFTKV_NEW_PASSWORD", "secret");
    let output = command.output().unwrap();
    assert!(output.status.success(), "{words}: {}", text(&output.stderr));
}

enum Connection {
    Native(Raw),
    Redis(resp::Client),
    Http(http::Client),
    Grpc(grpc::Client),
    Gateway(gateway::Client),
}

impl Connection {
    /// Connects and authenticates. Returns the refusal too, which may leave the connection open.
    fn attempt(protocol: Protocol, node: SocketAddr, who: &Credential) -> (Self, Option<String>) {
        let login = who.login.clone().unwrap();
        match protocol {
            Protocol::Native => {
                let mut raw = Raw::connect(node);
                raw.write(&opening(&hello("", Caller::User(login))));
                let refusal = match raw.receive() {
                    Welcome::Refused(why) => Some(format!("refused: {why}")),
                    Welcome::Denied(why) => Some(format!("denied: {why}")),
                    _ => None,
                };
                (Self::Native(raw), refusal)
            }
            Protocol::Redis => {
                let mut client = resp::Client::connect(node);
                let reply = client.ask(&format!("AUTH {} {}", login.user, login.password));
                (Self::Redis(client), Some(reply).filter(|reply| reply != "+OK\r\n"))
            }
            Protocol::Http => {
                let mut client = http::Client::connect(node);
                client.ask(node, "GET /status", &[&http::login(&login.user)], "");
                let answer = client.answer(true);
                let refusal = format!("{} {}", answer.status, answer.text());
                (Self::Http(client), (answer.status != 200).then_some(refusal))
            }
            Protocol::Grpc => {
                let mut client = grpc::Client::connect(node, &who.token);
                let refusal = client.call("KV/Range", &field(1, b"a/")).err();
                (Self::Grpc(client), refusal.map(|why| why.replace("%22", "\"")))
            }
            Protocol::Gateway => {
                let mut client = gateway::Client::connect(node, &who.token);
                let (status, reply) = client.call("kv/range", json!({"key": "YS8="}));
                let refusal = format!("{status} {}", reply["message"].as_str().unwrap_or(""));
                (Self::Gateway(client), (status != 200).then_some(refusal))
            }
        }
    }

    fn open(protocol: Protocol, node: SocketAddr, who: &Credential) -> Self {
        let mut connection = wait_for(|| match Self::attempt(protocol, node, who) {
            (connection, None) => Ok(connection),
            (_, Some(refusal)) => Err(refusal),
        });
        // Connections that have been used move to other event loops.
        for _ in 0..12 {
            match &mut connection {
                Self::Redis(client) => assert_eq!(client.ask("PING"), "+PONG\r\n"),
                Self::Grpc(client) => _ = client.call("KV/Range", &field(1, b"a/")).unwrap(),
                Self::Native(_) | Self::Http(_) | Self::Gateway(_) => {}
            }
        }
        connection
    }

    fn await_close(self) {
        match self {
            Self::Native(mut raw) => assert_eq!(raw.rest(), b""),
            Self::Redis(client) => assert_eq!(client.rest(), ""),
            Self::Http(mut client) => assert!(client.has_ended()),
            Self::Gateway(mut client) => assert!(client.http.has_ended()),
            Self::Grpc(mut client) => {
                let end = client.try_receive().unwrap_err();
                assert_eq!(end.kind(), std::io::ErrorKind::UnexpectedEof);
            }
        }
    }
}

fn redis(node: SocketAddr, user: &str, password: &str) -> resp::Client {
    let mut client = resp::Client::connect(node);
    assert_eq!(client.ask(&format!("AUTH {user} {password}")), "+OK\r\n");
    client
}

/// Checks that each protocol refuses with its own code, and names the reason.
fn assert_refused(
    node: SocketAddr,
    who: &Credential,
    codes: [&str; 5],
    reason: &str,
) -> [Connection; 5] {
    std::array::from_fn(|place| {
        let (connection, refusal) = Connection::attempt(PROTOCOLS[place], node, who);
        let refusal = refusal.unwrap_or_else(|| panic!("{:?} admits too much", PROTOCOLS[place]));
        let refusal = refusal.replace("\\\"", "\"");
        assert!(refusal.contains(codes[place]) && refusal.contains(reason), "{refusal}");
        connection
    })
}

fn assert_at_limit(node: SocketAddr, who: &Credential, limit: usize) -> [Connection; 5] {
    let redis = "-ERR max number of clients reached";
    let codes = ["refused: ", redis, "429 ", "grpc-status\\x018", "429 "];
    let reason =
        format!("user \"ann\" is at its limit of connections to this node, which is {limit}");
    assert_refused(node, who, codes, &reason)
}

#[test]
fn a_user_keeps_its_oldest_connections_of_all_protocols_up_to_its_limit() {
    let mut nodes = Nodes::steady(1);
    let node = nodes.address(0);
    add_users(node);
    let [ann, eve] = ["ann", "eve"].map(|user| Credential::of(user, node));
    administer(node, "user limit ann --connections 6");

    let Connection::Redis(mut oldest) = Connection::open(Protocol::Redis, node, &ann) else {
        unreachable!()
    };
    let newer = PROTOCOLS.map(|protocol| Connection::open(protocol, node, &ann));
    let _refused = assert_at_limit(node, &ann, 6);
    let _others = PROTOCOLS.map(|protocol| Connection::open(protocol, node, &eve));
    // Or a leak would fill the node with refused connections. The request itself is one more.
    wait_for(|| {
        let page = http::ask(node, "GET /metrics", &[&http::login("admin")], "").text();
        let line = page.lines().find(|line| line.starts_with("raftkv_clients ")).unwrap();
        let clients: usize = line["raftkv_clients ".len()..].parse().unwrap();
        (clients <= 12).then_some(()).ok_or(format!("refused connections hold slots: {clients}"))
    });

    administer(node, "user limit ann --connections 1");
    newer.into_iter().for_each(Connection::await_close);
    assert_eq!(oldest.ask("AUTH ann ann's"), "+OK\r\n", "a second login needs no second slot");
    assert_at_limit(node, &ann, 1);

    // Another login frees the slot, and so does the end of a connection.
    assert_eq!(oldest.ask("AUTH eve eve's"), "+OK\r\n");
    drop(redis(node, "ann", "ann's"));
    PROTOCOLS.into_iter().for_each(|protocol| drop(Connection::open(protocol, node, &ann)));

    nodes.nodes[0].shutdown();
    nodes.restart(0);
    let mut only = wait_for(|| {
        // A provisional login counts from its first command.
        let mut client = resp::Client::connect(node);
        let replies = ["AUTH ann ann's", "SET a/k v"].map(|command| client.ask(command));
        if replies[1] == "+OK\r\n" { Ok(client) } else { Err(replies.concat()) }
    });
    assert_at_limit(node, &ann, 1);
    assert_eq!(only.ask("PING"), "+PONG\r\n");
}

#[test]
fn a_removed_or_suspended_user_loses_its_connections_and_calls_at_a_follower() {
    let nodes = Nodes::steady(3);
    let leader = nodes.address(nodes.leader());
    let node = nodes.address((nodes.leader() + 1) % 3);
    add_users(leader);
    let [ann, eve, root] = ["ann", "eve", "admin"].map(|user| Credential::of(user, node));
    let mut holder = gateway::Client::connect(node, &root.token);
    assert_eq!(holder.call("lock/lock", json!({"name": "YS9s"})).0, 200);
    let contenders = || {
        let mut client = gateway::Client::connect(node, &root.token);
        let (_, range) =
            client.call("kv/range", json!({"key": "YS9sLw==", "range_end": "YS9sMA=="}));
        range["kvs"].as_array().unwrap().len()
    };
    let mut bystander = redis(node, "eve", "eve's");

    for (words, reason) in [("limit ann --share 0", "is suspended"), ("remove ann", "was removed")]
    {
        let idle = [Protocol::Native, Protocol::Redis].map(|own| Connection::open(own, node, &ann));
        let [mut blocked, mut subscriber] = [(); 2].map(|()| redis(node, "ann", "ann's"));
        blocked.send("BLPOP a/list 0");
        subscriber.ask("SUBSCRIBE a/news");

        let mut watch = http::Client::connect(node);
        watch.ask(node, "GET /watch/a/k", &[&http::login("ann")], "");
        watch.answer(false);
        let mut etcd_watch = gateway::Client::connect(node, &ann.token);
        etcd_watch.stream("watch", r#"{"create_request": {"key": "YS9r"}}"#);
        assert_eq!(etcd_watch.chunk().unwrap()["result"]["created"], true);

        let mut proxy = grpc::Client::connect(node, &ann.token);
        proxy.open(KEEP_ALIVE, &[8, 1]);
        proxy.await_headers();
        let before = contenders();
        proxy.open(LOCK, &field(1, b"a/l"));
        let mut waiter = gateway::Client::connect(node, &ann.token);
        waiter.post("lock/lock", r#"{"name": "YS9s"}"#);
        wait_until("the contenders are not queued", || contenders() == before + 2);

        administer(leader, &format!("user {words}"));
        idle.into_iter().for_each(Connection::await_close);
        assert!(["", "-NOPERM"].contains(&blocked.rest().split(' ').next().unwrap()));
        subscriber.rest();
        let last = std::iter::repeat_with(|| watch.json()).find(|line| line["next"].is_null());
        assert_eq!(last.unwrap()["error"], "denied");
        assert_eq!(etcd_watch.chunk().unwrap()["result"]["canceled"], true);
        assert!(waiter.http.answer(true).text().contains(reason));
        for _ in [KEEP_ALIVE, LOCK] {
            assert!(proxy.receive().unwrap_err().contains(reason));
        }
        proxy.set_token(&eve.token);
        proxy.call("KV/Range", &field(1, b"a/")).unwrap();

        if reason == "is suspended" {
            let codes = ["denied: ", "-NOPERM ", "403 ", "grpc-status\\x017", "403 "];
            assert_refused(node, &ann, codes, "user \"ann\" is suspended");
            let login = |password| {
                let login = json!({"name": "ann", "password": password});
                gateway::Client::connect(node, "").call("auth/authenticate", login).1.to_string()
            };
            assert!(login("ann's").contains(reason));
            assert!(!login("guess").contains(reason));
            assert!(resp::Client::connect(node).ask("AUTH ann guess").starts_with("-WRONGPASS"));
            administer(leader, "user limit ann --share none");
        }
    }
    assert_eq!(bystander.ask("GET a/k"), "$-1\r\n");
}

#[test]
fn a_lower_limit_ends_only_its_users_calls_on_a_shared_connection() {
    let nodes = Nodes::steady(1);
    let node = nodes.address(0);
    add_users(node);
    let [ann, eve] = ["ann", "eve"].map(|user| Credential::of(user, node));
    let _oldest = redis(node, "ann", "ann's");

    let mut proxy = grpc::Client::connect(node, "");
    for who in [&ann, &eve] {
        proxy.set_token(&who.token);
        proxy.open("/etcdserverpb.Watch/Watch", &field(1, &field(1, b"a/k")));
        proxy.await_headers();
    }
    administer(node, "user limit ann --connections 1");
    assert!(proxy.receive().unwrap_err().contains("limit of connections"));
    proxy.send("KV/Range", &field(1, b"a/"));
    assert!(matches!(proxy.try_receive(), Ok(Ok(_))), "another user has lost the connection");
}

#[test]
fn an_administrator_who_removes_itself_gets_the_reply_first() {
    let nodes = Nodes::steady(1);
    let node = nodes.address(0);
    add_users(node);
    let root = Credential::of("admin", node);
    let idle = Connection::open(Protocol::Native, node, &root);

    administer(node, "user grant ann admin");
    let clerk = Writer::new(node, root).clerk();
    assert_eq!(clerk.change_user(Change::Remove { name: "admin".into() }), Ok(()));
    idle.await_close();
}

#[test]
fn a_denial_names_the_granted_database_and_scripts_need_a_grant() {
    let nodes = Nodes::steady(1);
    let node = nodes.address(0);
    add_users(node);
    administer(node, "--db 3 user add shop --write s/");
    let mut shop = redis(node, "shop", "secret");
    for command in ["SET s/k v", "GET s/k", "DBSIZE", "EVAL return\tredis.call('GET','s/k') 0"] {
        let reply = shop.ask(command);
        assert!(reply.starts_with("-NOPERM user \"shop\" may not "), "{reply}");
        assert!(reply.ends_with("; its grants are for database 3\r\n"), "{reply}");
    }
    shop.ask("SELECT 3");
    assert!(shop.ask("SET other v").ends_with("\"other\" in database 3\r\n"));
    assert_eq!(shop.eval("return 1", "0"), ":1\r\n");

    administer(node, "--db 3 user revoke shop write s/");
    for command in ["EVAL return\t1 0", "EVAL_RO return\t1 0", "SCRIPT LOAD x", "FCALL f 0"] {
        let reply = shop.ask(command);
        assert!(reply.starts_with("-NOPERM this user has no grants"), "it ran: {command} {reply}");
    }
}

#[test]
#[cfg(feature = "lua")]
fn a_user_far_beyond_its_share_is_refused_on_each_protocol_until_that_is_lifted() {
    let nodes = Nodes::steady(1);
    let node = nodes.address(0);
    add_users(node);
    administer(node, "user limit ann --share 1%");
    let ann = Writer::new(node, Credential::of("ann", node));
    let lease = ann.clerk().grant(crate::common::PATIENCE).unwrap();

    // The script runs for its second, and so causes a pause of 99.
    let reply = redis(node, "ann", "ann's").ask("EVAL while(true)do(function()end)()end 0");
    assert!(reply.contains("time limit"), "{reply}");
    let codes = ["No {", "-ERR share", "HTTP 429", "grpc-status\\x018", "HTTP 429"];
    for (outcome, code) in ann.put_all("a/", "v").into_iter().zip(codes) {
        let Outcome::Failed(why) = outcome else { panic!("{outcome:?} instead of {code}") };
        assert!(why.contains(code) && why.contains("share exceeded"), "{why}");
    }
    assert!(ann.clerk().renew(lease).is_ok());

    administer(node, "user limit ann --share none");
    assert!(ann.put_all("a/", "v").iter().all(|outcome| matches!(outcome, Outcome::Done)));
}
