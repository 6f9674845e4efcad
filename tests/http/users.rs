//! HTTP in a cluster that has users.

use serde_json::{Value, json};

use crate::common;
use crate::common::Nodes;
use crate::common::http::{Answer, ask, get, login};

/// Adds an administrator, "ann", who may write what begins with `a/`, and "eve", who may read it.
pub fn add_users(nodes: &Nodes) {
    common::add_users(nodes.address(0));
}

fn json(answer: &Answer) -> Value {
    serde_json::from_str(&answer.text()).unwrap()
}

#[test]
fn node_details_need_a_login_and_health_checks_do_not() {
    let nodes = Nodes::start(3);
    add_users(&nodes);
    for place in 0..3 {
        let at = nodes.address(place);
        // A follower may hear of the users a moment later, and lets the login wait for that.
        let user = ask(at, "GET /user", &[&login("ann")], "");
        let grants = json!([{"right": "write", "prefix": "a/"}]);
        assert_eq!(json(&user), json!({"user": "ann", "grants": grants}));
        for path in ["/", "/livez", "/readyz"] {
            assert_eq!(get(at, path).status, 200, "{path}");
        }
        for path in ["/readyz?verbose", "/status", "/metrics", "/user", "/keys", "/du", "/load"] {
            let refused = get(at, path);
            assert_eq!(refused.status, 401, "{path}");
            let how = refused.header("www-authenticate").unwrap();
            assert!(how.starts_with("Basic realm=\"raftkv\""), "{how}");
            // The page has a form, and its browser must not show a window of its own.
            let of_page = ask(at, &format!("GET {path}"), &["x-requested-with: fetch"], "");
            let how = of_page.header("www-authenticate").unwrap();
            assert_eq!((of_page.status, how.contains("Basic")), (401, false));
        }
        for path in ["/readyz?verbose", "/status", "/metrics"] {
            let answer = ask(at, &format!("GET {path}"), &[&login("eve")], "");
            assert_eq!(answer.status, 200, "{path}");
        }
    }
}

#[test]
fn an_unauthenticated_client_is_not_told_why_a_node_is_not_ready() {
    let nodes = Nodes::start(3);
    add_users(&nodes);
    let at = nodes.address(0);
    assert_eq!(ask(at, "GET /user", &[&login("ann")], "").status, 200);
    nodes.nodes[1..].iter().for_each(|node| node.shutdown());
    assert_eq!(get(at, "/readyz").text(), "not ready\n");
}

#[test]
fn a_wrong_or_empty_password_is_refused() {
    let nodes = Nodes::start(1);
    add_users(&nodes);
    // "ann:", "ann:x" and "bob:bob's".
    for proof in ["YW5uOg==", "YW5uOng=", "Ym9iOmJvYidz"] {
        let header = format!("authorization: Basic {proof}");
        let refused = ask(nodes.address(0), "GET /status", &[&header], "");
        assert_eq!(refused.status, 401, "{proof}");
    }
    // A page whose name was made to point here learns nothing of passwords.
    for user in ["ann", "bob"] {
        let headers = ["host: rebound.example", &login(user)];
        let mut client = crate::common::http::Client::connect(nodes.address(0));
        client.write(format!("GET /user HTTP/1.1\r\n{}\r\n\r\n", headers.join("\r\n")).as_bytes());
        assert_eq!(client.answer(true).status, 421, "{user}");
    }
}

/// Unauthenticated clients could take all client slots, with any password.
#[test]
fn a_client_that_has_not_logged_in_is_disconnected_if_its_request_stalls() {
    let nodes = Nodes::start(1);
    add_users(&nodes);
    let at = nodes.address(0);
    let mut client = crate::common::http::Client::connect(at);
    client.ask(at, "GET /status", &["authorization: Basic YW5uOng="], "");
    assert_eq!(client.answer(true).status, 401);
    client.write(b"GET /sta");
    assert!(client.has_ended());
}

#[test]
fn a_node_that_requires_a_login_requires_it_of_operators_too() {
    let nodes = Nodes::start_with(1, |config| config.requires_login = true);
    assert_eq!(get(nodes.address(0), "/status").status, 401);
    assert_eq!(get(nodes.address(0), "/readyz").status, 200);
}

#[test]
fn each_user_can_read_and_write_only_permitted_keys() {
    let nodes = Nodes::start(3);
    add_users(&nodes);
    for place in 0..3 {
        let at = nodes.address(place);
        let by = |user: &str, what: &str| ask(at, what, &[&login(user)], "x");
        assert_eq!(by("ann", "PUT /keys/a/1").status, 204);
        assert_eq!(by("eve", "GET /keys/a/1").text(), "x");
        assert_eq!(json(&by("eve", "GET /keys?prefix=a/"))["keys"][0]["key"], "a/1");
        for (user, what, why) in [
            ("eve", "PUT /keys/a/1", "user \"eve\" may not write \"a/1\"\n"),
            ("eve", "DELETE /keys/a/1", "user \"eve\" may not write \"a/1\"\n"),
            ("eve", "PATCH /keys/a/1?ttl=1", "user \"eve\" may not write"),
            ("ann", "GET /keys?delimiters=/", "user \"ann\" may not read"),
            ("ann", "GET /keys/b", "user \"ann\" may not read \"b\"\n"),
            ("ann", "GET /keys", "user \"ann\" may not read all names from \"\" on"),
        ] {
            let refused = by(user, what);
            assert_eq!(refused.status, 403, "{what}");
            assert!(refused.text().starts_with(why), "{}", refused.text());
        }
        assert_eq!(by("ann", "DELETE /keys/a/1").status, 204);
        assert_eq!(by("ann", "DELETE /keys/a/1").status, 404);
    }
}

#[test]
fn credentials_that_a_browser_adds_to_a_logged_out_page_are_ignored() {
    let nodes = Nodes::start(1);
    add_users(&nodes);
    let at = nodes.address(0);
    for (what, status) in [("GET /user", 200), ("GET /status", 200), ("PUT /keys/a/k", 204)] {
        let from_page = |kind| ask(at, what, &[&login("ann"), kind], "");
        assert_eq!(from_page("x-requested-with: fetch").status, status, "{what}");
        let refused = from_page("x-requested-with: anonymous");
        assert_eq!(refused.status, 401, "{what}");
        assert!(refused.header("www-authenticate").unwrap().starts_with("Form"), "{what}");
    }
}
