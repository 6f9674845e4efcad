//! By which names a node is asked: a page of another site can have the site's name point at a node,
//! and the reader's browser takes the node for a part of that site.

use crate::common::Nodes;
use crate::common::http::{Answer, Client};

fn ask(nodes: &Nodes, path: &str, host: &str) -> Answer {
    let mut client = Client::connect(nodes.address(0));
    client.write(format!("GET {path} HTTP/1.1\r\nhost: {host}\r\n\r\n").as_bytes());
    client.answer(true)
}

#[test]
fn an_unknown_host_header_is_refused_with_advice() {
    let nodes = Nodes::start(1);
    for path in ["/", "/status", "/readyz", "/metrics"] {
        let refused = ask(&nodes, path, "rebound.example:7001");
        assert_eq!(refused.status, 421, "{path}");
        let text = refused.text();
        assert!(text.contains("--http-host rebound.example,"), "{text}");
        assert!(!text.contains("leader"), "{text}");
    }
    // A watchdog that knows the process by another name must not end it.
    assert_eq!(ask(&nodes, "/livez", "rebound.example").status, 200);
}

#[test]
fn ip_addresses_and_known_names_are_accepted_as_the_host_header() {
    let nodes = Nodes::start_with(1, |config| {
        config.address = Some("KV1.example.org:7001".into());
        config.http_hosts = vec!["balancer.example.org".into(), "dotted.example.org.:443".into()];
    });
    let machine = rustix::system::uname();
    let machine = machine.nodename().to_str().unwrap();
    let known = [
        "127.0.0.1",
        "10.1.2.3:80",
        "[::1]:7001",
        "[fe80::1]",
        "LOCALHOST:1",
        "kv.localhost",
        "kv1.example.org:9",
        "kv1.example.org.",
        "Balancer.example.org",
        "dotted.example.org",
        "dotted.example.org.",
        machine,
        "",
    ];
    for host in known {
        assert_eq!(ask(&nodes, "/status", host).status, 200, "{host}");
    }
    for host in ["example.org", "kv1.example.org.evil.example", "127.0.0.1.evil.example"] {
        assert_eq!(ask(&nodes, "/status", host).status, 421, "{host}");
    }
}
