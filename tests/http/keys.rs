//! Keys over HTTP: pages of them, values, and changes on conditions.

use raftkv::client::Clerk;
use raftkv::kv::{Life, Op, Reply, Step, Transaction};
use serde_json::Value;

use crate::common::Nodes;
use crate::common::http::{Answer, Client, ask, get};

fn put(nodes: &Nodes, key: &str, condition: &str, value: &str) -> Answer {
    let condition = [condition];
    let headers = if condition[0].is_empty() { &[][..] } else { &condition };
    ask(nodes.address(0), &format!("PUT /keys/{key}"), headers, value)
}

#[test]
fn a_conditional_write_does_not_overwrite_a_concurrent_change() {
    let nodes = Nodes::start(1);
    let at = nodes.address(0);
    assert_eq!(put(&nodes, "k", "if-match: *", "0").status, 412, "it is not there");
    let made = put(&nodes, "k", "if-none-match: *", "1");
    assert_eq!((made.status, made.header("kv-version")), (204, Some("1")));
    assert_eq!(put(&nodes, "k", "if-none-match: *", "2").status, 412);
    let seen = get(at, "/keys/k");
    assert_eq!(seen.header("etag"), made.header("etag"));
    let condition = format!("if-match: {}", seen.header("etag").unwrap());
    // Another one removes the key and makes it again, with the same version.
    assert_eq!(ask(at, "DELETE /keys/k", &[], "").status, 204);
    let other = put(&nodes, "k", "", "other");
    assert_eq!(other.header("kv-version"), Some("1"));
    let refused = put(&nodes, "k", &condition, "3");
    assert_eq!(refused.status, 412);
    assert_eq!(refused.header("etag"), other.header("etag"));
    assert_eq!(ask(at, "DELETE /keys/k", &[&condition], "").status, 412);
    assert_eq!(get(at, "/keys/k").text(), "other");
    let condition = format!("if-match: {}", refused.header("etag").unwrap());
    assert_eq!(put(&nodes, "k", &condition, "4").header("kv-version"), Some("2"));
    for nonsense in ["if-match: 7", "if-match: \"x\"", "if-none-match: \"7\""] {
        assert_eq!(put(&nodes, "k", nonsense, "5").status, 400, "{nonsense}");
    }
    assert_eq!(get(at, "/keys/k").text(), "4");
}

#[test]
fn keys_are_paginated_and_binary_data_round_trips() {
    let nodes = Nodes::start(1);
    let names = ["a%2F1", "a/2", "a/%C3%B6", "a/%FF%00", "a/%25%20%3F", "b"];
    for name in names {
        assert_eq!(put(&nodes, name, "", name).status, 204, "{name}");
    }
    let (mut next, mut seen) = (Value::from("/keys?prefix=a%2f&limit=2"), Vec::new());
    while let Some(path) = next.as_str() {
        let page: Value = serde_json::from_str(&get(nodes.address(0), path).text()).unwrap();
        for item in page["keys"].as_array().unwrap() {
            let value = get(nodes.address(0), item["path"].as_str().unwrap()).text();
            seen.push((item["key"].as_str().unwrap().to_string(), value));
        }
        next = page["next"].clone();
    }
    let found: Vec<_> = seen.iter().map(|(key, value)| (&**key, &**value)).collect();
    let wanted = [
        ("a/% ?", "a/%25%20%3F"),
        ("a/1", "a%2F1"),
        ("a/2", "a/2"),
        ("a/ö", "a/%C3%B6"),
        ("a/\\xff\\x00", "a/%FF%00"),
    ];
    assert_eq!(found, wanted);
    for path in ["/keys?limit=0", "/keys?limit=x", "/keys?prefix=a&after=b"] {
        assert_eq!(get(nodes.address(0), path).status, 400, "{path}");
    }
    assert_eq!(get(nodes.address(0), "/keys/c").status, 404);
}

#[test]
fn overwriting_a_value_keeps_its_ttl() {
    let nodes = Nodes::start(1);
    let clerk = Clerk::connect([nodes.address(0).to_string()]).unwrap();
    let step = Step::Put { key: "k".into(), value: "v".into(), life: Life::For(3_600_000) };
    let then = vec![step];
    let done = clerk.execute(Op::Transact(Transaction { then, ..Transaction::default() }));
    assert!(matches!(done, Ok(Reply::Transacted(_))), "{done:?}");
    put(&nodes, "k", "", "w");
    let left = get(nodes.address(0), "/keys/k");
    let left: u64 = left.header("kv-ttl-ms").unwrap().parse().unwrap();
    assert!((3_000_000..=3_600_000).contains(&left), "{left}");
}

#[test]
fn a_value_is_never_served_as_active_content() {
    let nodes = Nodes::start(1);
    put(&nodes, "k", "", "<script>alert(1)</script>");
    let value = get(nodes.address(0), "/keys/k");
    assert_eq!(value.header("content-type"), Some("text/plain; charset=utf-8"));
    assert_eq!(value.header("x-content-type-options"), Some("nosniff"));
}

#[test]
fn cross_origin_writes_are_refused_including_the_preflight() {
    let nodes = Nodes::start(2);
    let (at, other) = (nodes.address(0), nodes.address(1));
    let own = [format!("http://{at}"), format!("http://{other}")];
    // A program at another port of the same machine is not the cluster's.
    let port = raftkv::testkit::free_addresses(1).unwrap()[0].port();
    let foreign =
        ["https://example.org", "null", &format!("http://127.0.0.1:{port}")].map(String::from);
    let all = own.iter().map(|it| (it, true)).chain(foreign.iter().map(|it| (it, false)));
    for (origin, is_own) in all {
        let header = format!("origin: {origin}");
        let before = ask(at, "OPTIONS /keys/k", &[&header], "");
        assert_eq!(before.status, if is_own { 204 } else { 403 }, "{origin}");
        let may = before.header("access-control-allow-headers");
        assert_eq!(may.is_some_and(|it| it.contains("authorization")), is_own, "{origin}");
        for what in ["PUT /keys/k", "DELETE /keys/k"] {
            let answer = ask(at, what, &[&header], "x");
            assert_eq!(answer.status, if is_own { 204 } else { 403 }, "{what} {origin}");
        }
    }
}

#[test]
fn a_long_value_is_received_in_parts_and_an_oversized_one_is_refused_early() {
    let nodes = Nodes::start(1);
    let at = nodes.address(0);
    let value = "v".repeat(1 << 20);
    let mut client = Client::connect(at);
    let head =
        |len| format!("PUT /keys/k HTTP/1.1\r\nexpect: 100-continue\r\ncontent-length: {len}");
    client.write(format!("{}\r\n\r\n", head(value.len())).as_bytes());
    assert_eq!(client.line(), "HTTP/1.1 100 Continue");
    assert_eq!(client.line(), "");
    client.write(value.as_bytes());
    assert_eq!(client.answer(true).status, 204);
    assert_eq!(get(at, "/keys/k").text(), value);
    client.write(format!("{}\r\n\r\n", head(value.len() + 1)).as_bytes());
    assert_eq!(client.answer(true).status, 413);
    assert!(client.has_ended());
}

#[test]
fn an_unauthenticated_put_is_refused_before_its_body_arrives() {
    let nodes = Nodes::start_with(1, |config| config.requires_login = true);
    let mut client = Client::connect(nodes.address(0));
    client.write(b"PUT /keys/k HTTP/1.1\r\ncontent-length: 1000\r\n\r\n");
    assert_eq!(client.answer(true).status, 401);
    assert!(client.has_ended());
}

/// Each write names what the last one left. So a write that was executed twice, or lost, would end
/// the chain.
#[test]
fn each_change_is_made_once_while_the_leader_is_killed() {
    change_while_the_leader_is_killed(&Nodes::start(3), "PUT /keys/k");
}

pub fn change_while_the_leader_is_killed(nodes: &Nodes, request: &str) {
    let leader = nodes.leader();
    let at = nodes.address((leader + 1) % 3);
    let mut client = Client::connect(at);
    let mut condition = "if-none-match: *".to_string();
    for count in 1..=60 {
        client.ask(at, request, &[&condition], "v");
        if count == 20 {
            nodes.nodes[leader].shutdown();
        }
        let done = client.answer(true);
        assert_eq!(done.status, 204, "{count}: {}", done.text());
        assert_eq!(done.header("kv-version"), Some(&*count.to_string()));
        condition = format!("if-match: {}", done.header("etag").unwrap());
    }
}

#[test]
fn a_put_takes_a_ttl_or_a_lease_and_needs_a_key() {
    let nodes = Nodes::start(1);
    let at = nodes.address(0);
    for (ttl, ms) in [("500", 500_000), ("1h30m", 5_400_000)] {
        assert_eq!(put(&nodes, &format!("k?ttl={ttl}"), "", "v").status, 204);
        let left: u64 = get(at, "/keys/k").header("kv-ttl-ms").unwrap().parse().unwrap();
        assert!((ms - 60_000..=ms).contains(&left), "{left}");
    }
    for target in ["n?ttl=0", "n?ttl", "n?ttl=soon", "n?lease=77", "n?ttl=1&lease=1", ""] {
        assert_eq!(put(&nodes, target, "", "v").status, 400, "{target}");
    }
    assert_eq!(get(at, "/keys/n").status, 404);
    assert_eq!(ask(at, "DELETE /keys/?prefix=k", &[], "").status, 400);
}

#[test]
fn standard_forms_of_requests_are_understood() {
    let nodes = Nodes::start(1);
    let at = nodes.address(0);
    let mut client = Client::connect(at);
    let head = format!("PUT http://{at}/keys/a%20b HTTP/1.1\r\ntransfer-encoding: chunked\r\n");
    for _ in 0..2 {
        client.write(format!("{head}expect: 100-continue\r\n\r\n").as_bytes());
        assert_eq!(client.answer(false).status, 100);
        client.write(b"2\r\nab\r\n1\r\nc\r\n0\r\n\r\n");
        assert_eq!(client.answer(true).status, 204);
    }
    let value = get(at, "/keys/a%20b");
    assert_eq!(value.text(), "abc");
    assert!(value.header("date").unwrap().ends_with(" GMT"));
    assert!(get(at, "/keys?prefix=a+b").text().contains("\"a b\""));
    let tags = format!("\"1\", {}", value.header("etag").unwrap());
    let cached = || ask(at, "GET /keys/a%20b", &[&format!("if-none-match: {tags}")], "").status;
    assert_eq!(cached(), 304);
    assert_eq!(put(&nodes, "a%20b", &format!("if-match: {tags}"), "d").status, 204);
    assert_eq!(cached(), 200);
    let refused = ask(at, "POST /keys/a", &[], "");
    assert_eq!(refused.header("allow"), Some("GET, HEAD, PUT, PATCH, DELETE"));
}

#[test]
fn a_partial_write_does_not_replace_the_value() {
    let nodes = Nodes::start(1);
    let at = nodes.address(0);
    assert_eq!(put(&nodes, "k", "", "0123456789").status, 204);
    let cases: [(&str, &[&str], u16); 7] = [
        ("PUT /keys/k", &["Content-Range: bytes 6-9/10"], 400),
        ("PUT /keys/k", &["content-range: bytes 0-3/10"], 400),
        ("PUT /keys/k", &["content-range: bytes 0-3/*"], 400),
        ("PUT /keys/k", &["content-range: bytes 0-9/10"], 400),
        ("PUT /keys/k", &["range: bytes=6-9"], 400),
        ("DELETE /keys/k", &["range: bytes=6-9"], 400),
        ("PATCH /keys/k", &[], 400),
    ];
    for (request, headers, status) in cases {
        let body = if request.starts_with("PUT") { "6789" } else { "" };
        let answer = ask(at, request, headers, body);
        assert_eq!(answer.status, status, "{request} {headers:?}");
    }
    assert_eq!(get(at, "/keys/k").text(), "0123456789");
}

#[test]
fn a_write_with_a_parameter_or_an_encoding_that_would_be_ignored_is_refused() {
    let nodes = Nodes::start(1);
    let at = nodes.address(0);
    assert_eq!(put(&nodes, "k?", "", "old").status, 204);
    for query in
        ["database=3", "DB=3", "_=1", "db=0&db=3", "ttl=1h&if_match=1", "preview", "prefix=k"]
    {
        for method in ["PUT", "PATCH", "DELETE"] {
            let body = if method == "PUT" { "new" } else { "" };
            let refused = ask(at, &format!("{method} /keys/k?{query}"), &[], body);
            assert_eq!(refused.status, 400, "{method} {query}");
        }
    }
    assert_eq!(ask(at, "DELETE /keys/k?ttl=1h", &[], "").status, 400);
    assert_eq!(put(&nodes, "k", "content-encoding: gzip", "new").status, 415);
    assert_eq!(get(at, "/keys/k?_=1&_=2").text(), "old", "a read takes a cache buster");
}

#[test]
fn known_parameters_and_headers_for_the_whole_value_are_accepted() {
    let nodes = Nodes::start(1);
    let at = nodes.address(0);
    let cases: [(&str, &[&str]); 6] = [
        ("?db=3&", &[]),
        ("?key=other", &[]),
        ("", &["content-encoding: identity"]),
        ("", &["content-range: bytes 0-3/4"]),
        ("", &["range: bytes=0-"]),
        ("", &["if-none-match: *", "if-none-match: *"]),
    ];
    for (query, headers) in cases {
        let stored = ask(at, &format!("PUT /keys/k{query}"), headers, "6789");
        assert_eq!(stored.status, 204, "{query} {headers:?}");
        assert_eq!(get(at, &format!("/keys/k{query}")).text(), "6789");
        let deleted = ask(at, &format!("DELETE /keys/k{query}"), &[], "");
        assert_eq!(deleted.status, 204, "{query}");
    }
    put(&nodes, "k", "", "v");
    assert!(get(at, "/keys?prefix=k&key=x").text().contains("/keys?key=k"));
}

#[test]
fn a_listed_path_has_the_key_where_no_client_or_proxy_resolves_it() {
    let nodes = Nodes::start(1);
    let at = nodes.address(0);
    let names = [".", "..", "../x", "/a", "a", "a/../b", "a//b"];
    for name in names {
        let stored = ask(at, &format!("PUT /keys?key={name}"), &[], name);
        assert_eq!(stored.status, 204, "{name}");
    }
    let page: Value = serde_json::from_str(&get(at, "/keys").text()).unwrap();
    for (place, name) in names.into_iter().enumerate() {
        let path = page["keys"][place]["path"].as_str().unwrap();
        assert!(path.starts_with("/keys?key="), "{path}");
        assert_eq!(get(at, path).text(), name);
    }
    assert_eq!(ask(at, "DELETE /keys?key=..", &[], "").status, 204);
    assert_eq!(get(at, "/keys?key=..").status, 404);
}

#[test]
fn a_parameter_after_a_second_question_mark_does_not_write_another_key() {
    let nodes = Nodes::start(1);
    let at = nodes.address(0);
    let all = ["db=1", "if_ttl_ms=none", "ttl=30", "lease=1"];
    for (method, parameters) in [("PUT", &all[..]), ("PATCH", &all), ("DELETE", &all[..2])] {
        for parameter in parameters {
            let refused = ask(at, &format!("{method} /keys?key=k?{parameter}"), &[], "");
            assert!(refused.text().contains("second ?"), "{method} {parameter}");
        }
    }
    assert!(get(at, "/keys").text().contains("\"keys\":[]"));
    for query in ["key=k&ttl=30", "key=k%3Fttl=30", "key=k?", "key=/search?q=1"] {
        assert_eq!(ask(at, &format!("PUT /keys?{query}"), &[], "v").status, 204, "{query}");
    }
}

#[test]
fn an_etag_that_a_proxy_has_marked_names_the_same_revision() {
    let nodes = Nodes::start(1);
    let at = nodes.address(0);
    let write = || put(&nodes, "k", "", "v").header("etag").unwrap().replace('"', "");
    for form in ["W/\"N\"", "\"N-gzip\"", "W/\"N-zstd\"", "\"N;br\""] {
        for (method, body) in
            [("PUT /keys/k", "w"), ("PATCH /keys/k?ttl=9", ""), ("DELETE /keys/k", "")]
        {
            let [old, current] = [write(), write()].map(|revision| form.replace('N', &revision));
            for (etag, statuses) in [(old, [200, 412]), (current, [304, 204])] {
                let read = ask(at, "GET /keys/k", &[&format!("if-none-match: {etag}")], "");
                let change = ask(at, method, &[&format!("if-match: {etag}")], body);
                assert_eq!([read.status, change.status], statuses, "{method} {etag}");
            }
        }
    }
    // A hash that another server has made may begin with any digits.
    let hash = format!("if-match: \"{}f3a\"", write());
    assert_eq!(put(&nodes, "k", &hash, "w").status, 400);
}

#[test]
fn control_characters_of_a_request_are_escaped_in_the_response() {
    let nodes = Nodes::start(1);
    let at = nodes.address(0);
    let mut client = Client::connect(at);
    client.write("GET /keys HTTP/1.1\r\nhost: x\u{9b}31m\r\n\r\n".as_bytes());
    let text = client.answer(true).text();
    assert!(text.is_ascii(), "{text:?}");
    let origin = format!("origin: x\u{9b}\ty://{at}");
    let answer = ask(at, "GET /keys", &[&origin], "");
    let echoed = answer.header("access-control-allow-origin");
    assert!(echoed.is_none_or(|it| it.is_ascii() && !it.contains('\t')));
}
