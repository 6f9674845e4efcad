//! HTTP at an address of its own.

use std::net::SocketAddr;

use raftkv::client::{Clerk, Options};
use raftkv::kv::{Kv, Limits};
use raftkv::node::{Config, Node, StartError};
use raftkv::testkit::free_addresses;

use crate::common::http::{Client, get};
use crate::common::native::clerk_at;
use crate::common::{Nodes, PATIENCE};

fn clerk(address: SocketAddr) -> Clerk {
    clerk_at(vec![address.to_string()], PATIENCE)
}

/// What a Redis client is told at this address.
fn redis(address: SocketAddr, words: &str) -> String {
    let mut client = Client::connect(address);
    client.write(words.as_bytes());
    client.line()
}

#[test]
fn the_admin_address_serves_its_routes_exclusively() {
    let nodes = Nodes::start_with(1, |config| {
        // As in a program that embeds a node, which has no etcd front end.
        config.hosts = vec![raftkv::frontend::http::host, raftkv::redis::host];
        config.admin_listen = Some("127.0.0.1:0".into());
    });
    let (all, admin) = (nodes.address(0), nodes.admin(0));
    assert_ne!(all, admin);
    for path in ["/livez", "/readyz", "/status", "/metrics", "/"] {
        assert_eq!(get(admin, path).status, 200, "{path}");
        let refused = get(all, path);
        assert_eq!(refused.status, 421, "{path}");
        assert!(refused.text().contains("--admin-listen"), "{}", refused.text());
    }
    clerk(all).put("k", "v").unwrap();
    assert_eq!(redis(all, "GET k\r\n"), "$1");
    let told = redis(admin, "GET k\r\n");
    assert!(told.contains("this port serves HTTP only"), "{told}");
    let options = Options { deadline: std::time::Duration::from_secs(1), ..Options::default() };
    let lost = Clerk::with_options([admin.to_string()], options).unwrap();
    let error = lost.get("k").unwrap_err().to_string();
    assert!(error.contains("this port serves HTTP only"), "{error}");
}

#[test]
fn an_address_in_use_is_reported_before_anything_is_written() {
    let other = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let taken = other.local_addr().unwrap();
    let own = free_addresses(1).unwrap()[0];
    let everywhere = SocketAddr::from(([0, 0, 0, 0], own.port()));
    let cases = [
        (taken, "another program uses this port"),
        (own, "the node itself listens at"),
        (everywhere, "the node itself listens at"),
    ];
    for (admin, says) in cases {
        let dir = tempfile::tempdir().unwrap();
        let mut config = Config::new(1, [(1, own.to_string())], dir.path());
        config.hosts = vec![raftkv::frontend::http::host];
        config.admin_listen = Some(admin.to_string());
        config.allows_danger = true;
        let error = match Node::start(config, Kv::new(Limits::default())) {
            Err(error @ (StartError::Net(_) | StartError::Config(_))) => error.to_string(),
            Err(error) => panic!("{error:?}"),
            Ok(_) => panic!("{admin} is taken"),
        };
        assert!(error.contains(says), "{error}");
        assert!(error.contains(&admin.to_string()), "{error}");
    }
}

/// The page at one node asks the others at their hosts and the port of its own node.
#[test]
fn cors_allows_the_admin_port_of_the_members() {
    let nodes = Nodes::start_with(1, |config| {
        config.admin_listen = Some("127.0.0.1:0".into());
    });
    let (all, admin) = (nodes.address(0), nodes.admin(0));
    // The node is asked by another address than the one that its page came from.
    let may_read = |origin: &str| {
        let mut client = Client::connect(admin);
        let text = format!("GET /status HTTP/1.1\r\nhost: 10.0.0.1\r\norigin: {origin}\r\n\r\n");
        client.write(text.as_bytes());
        let answer = client.answer(true);
        assert!(answer.text().contains(&format!("\"http_port\":{}", admin.port())));
        answer.header("access-control-allow-origin").is_some()
    };
    let of_member = format!("http://{}:{}", all.ip(), admin.port());
    assert!(may_read(&of_member));
    assert!(!may_read(&format!("http://{all}")));
}

/// Those who watch over a node need it most when its clients are too many.
#[test]
fn clients_cannot_exhaust_the_connections_of_the_admin_port() {
    let nodes = Nodes::start_with(1, |config| {
        config.admin_listen = Some("127.0.0.1:0".into());
    });
    let (all, admin) = (nodes.address(0), nodes.admin(0));
    let limit = raftkv::net::Limits::default().max_clients;
    let clients = (0..=limit).map(|_| {
        let mut client = Client::connect(all);
        client.write(b"PING\r\n");
        client
    });
    let mut clients: Vec<Client> = clients.collect();
    let told = clients.iter_mut().map(Client::line);
    let refused = told.filter(|line| line.contains("max number of clients"));
    assert!(refused.count() > 0, "there is room for more clients");
    assert_eq!(get(admin, "/metrics").status, 200);
}
