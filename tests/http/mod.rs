//! HTTP at real nodes: what operators and their tools see, bad requests, and a lost majority.

mod apart;
mod databases;
mod du;
mod http2;
mod keys;
mod members;
mod metrics;
mod names;
mod preview;
mod prometheus;
mod proxy;
mod users;
mod watch;

use serde_json::Value;

use crate::common::Nodes;
use crate::common::http::{Client, get};

#[test]
fn every_node_serves_its_health_checks_status_and_page() {
    let nodes = Nodes::steady(3);
    for node in 0..3 {
        let at = nodes.address(node);
        assert_eq!(get(at, "/livez").text(), "ok\n");
        assert_eq!(get(at, "/readyz").text(), "ready\n");
        let verbose = get(at, "/readyz?verbose").text();
        assert!(verbose.contains("[+] leader: node "), "{verbose}");
        assert!(verbose.ends_with("[+] read: confirmed by a quorum\nready\n"), "{verbose}");
        let page = get(at, "/");
        assert_eq!(page.header("content-type"), Some("text/html; charset=utf-8"));
        let status: Value = serde_json::from_str(&get(at, "/status").text()).unwrap();
        assert_eq!(status["id"], node + 1);
        assert_eq!(status["members"].as_array().unwrap().len(), 3);
        assert_eq!(status["members"][node]["address"], at.to_string());
        let missing = get(at, "/statsu");
        assert_eq!(missing.status, 404);
        assert!(missing.text().contains("/status"), "it says what there is");
    }
}

#[test]
fn without_a_quorum_a_node_is_live_but_not_ready_and_gives_the_reason() {
    let nodes = Nodes::start(3);
    for node in &nodes.nodes[1..] {
        node.shutdown();
    }
    let at = nodes.address(0);
    assert_eq!(get(at, "/livez").status, 200);
    let refused = get(at, "/readyz");
    assert_eq!(refused.status, 503);
    let why = refused.text();
    assert!(why.contains("[-] read: ") && why.ends_with("not ready\n"), "{why}");
    assert_eq!(get(at, "/status").status, 200);
    assert_eq!(get(at, "/metrics").status, 200);
}

#[test]
fn pipelined_requests_are_answered_in_order() {
    let nodes = Nodes::start(1);
    let mut client = Client::connect(nodes.address(0));
    let ask = |path| format!("GET {path} HTTP/1.1\r\nhost: localhost\r\n\r\n");
    let all = ["/status", "/livez", "/readyz", "/nothing", "/livez"].map(ask);
    client.write(all.concat().as_bytes());
    assert!(client.answer(true).text().starts_with('{'));
    assert_eq!(client.answer(true).text(), "ok\n");
    assert_eq!(client.answer(true).text(), "ready\n");
    assert_eq!(client.answer(true).status, 404);
    assert_eq!(client.answer(true).text(), "ok\n");
    // The connection goes on, and a HEAD has the length of the body, and no body.
    client.write(b"HEAD /livez HTTP/1.1\r\n\r\nGET /livez HTTP/1.1\r\nConnection: close\r\n\r\n");
    let head = client.answer(false);
    assert_eq!((head.header("content-length"), &*head.text()), (Some("3"), ""));
    assert_eq!(client.answer(true).text(), "ok\n");
    assert!(client.has_ended());
}

#[test]
fn the_last_response_is_sent_before_the_connection_closes() {
    let nodes = Nodes::start(1);
    for path in ["/livez", "/status", "/metrics", "/readyz"] {
        let mut client = Client::connect(nodes.address(0));
        client.write(format!("GET {path} HTTP/1.0\r\n\r\n").as_bytes());
        assert_eq!(client.answer(true).status, 200, "{path}");
        assert!(client.has_ended(), "{path}");
    }
}

#[test]
fn bad_requests_are_refused_with_a_message_and_the_node_keeps_serving() {
    let nodes = Nodes::start(1);
    let long = format!("GET /{} HTTP/1.1\r\n\r\n", "x".repeat(9000));
    let endless = format!("GET / HTTP/1.1\r\n{}", "a: b\r\n".repeat(2000));
    let cases = [
        ("POST /status HTTP/1.1\r\ncontent-length: 4\r\n\r\nPING", 405, "use GET"),
        ("GET /status HTTP/1.1\r\ncontent-length: 4\r\n\r\nPING", 400, "only a PUT has a body"),
        ("GET / HTTP/2.0\r\n\r\n", 505, "HTTP/1.1"),
        ("GET / HTTP/1.1\r\n: :\r\n\r\n", 400, "malformed request"),
        (&long, 431, "headers are limited to"),
        (&endless, 431, "headers are limited to"),
    ];
    for (text, status, says) in cases {
        let mut client = Client::connect(nodes.address(0));
        client.write(text.as_bytes());
        let answer = client.answer(true);
        let shown = &text[..text.len().min(40)];
        assert_eq!(answer.status, status, "{shown}");
        assert!(answer.text().contains(says), "{shown}: {}", answer.text());
        assert!(client.has_ended(), "{shown}");
    }
    assert_eq!(get(nodes.address(0), "/livez").status, 200);
}

#[test]
fn an_incomplete_request_times_out() {
    let nodes = Nodes::start(1);
    // One that never was whole, and one behind a whole request.
    let texts = ["GET /livez HT", "GET /livez HTTP/1.1\r\n\r\nGET /livez HTTP/1.1\r\nhost:"];
    let clients = texts.map(|text| {
        let mut client = Client::connect(nodes.address(0));
        client.write(text.as_bytes());
        client
    });
    let mut idle = Client::connect(nodes.address(0));
    idle.write(b"GET /livez HTTP/1.1\r\n\r\n");
    assert_eq!(idle.answer(true).status, 200);
    let [mut first, mut second] = clients;
    assert!(first.has_ended());
    assert_eq!(second.answer(true).status, 200);
    assert!(second.has_ended());
    // Between two requests a client may take its time.
    idle.write(b"GET /livez HTTP/1.1\r\n\r\n");
    assert_eq!(idle.answer(true).status, 200);
}

#[test]
fn an_inline_redis_get_is_not_mistaken_for_http() {
    let nodes = Nodes::start(1);
    let mut client = Client::connect(nodes.address(0));
    client.write(b"GE");
    client.write(b"T HTTP/1.1\r\n");
    assert_eq!(client.line(), "$-1");
}

#[test]
fn cors_allows_only_the_origins_of_the_clusters_nodes() {
    let nodes = Nodes::start(2);
    let port = nodes.address(1).port();
    let cases = [
        (format!("http://127.0.0.1:{port}"), true),
        (format!("http://localhost:{port}"), true),
        ("https://example.org".to_string(), false),
        ("null".to_string(), false),
    ];
    for (origin, may_read) in cases {
        for path in ["/status", "/readyz"] {
            let mut client = Client::connect(nodes.address(0));
            let host = nodes.address(0);
            let text = format!("GET {path} HTTP/1.1\r\nhost: {host}\r\norigin: {origin}\r\n\r\n");
            client.write(text.as_bytes());
            let answer = client.answer(true);
            let reader = answer.header("access-control-allow-origin");
            assert_eq!(reader, may_read.then_some(&*origin), "{origin}");
        }
    }
}

#[test]
#[ignore = "needs node"]
fn the_load_view_asks_again_after_a_failure() {
    let script = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/http/page_load.js");
    let output = std::process::Command::new("node").arg(script).output().unwrap();
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}
