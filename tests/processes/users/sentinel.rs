//! `--open-sentinel` gives the members' addresses to clients without a login, and nothing else.

use super::stale::resp::Client;
use super::{add, assert_done};
use crate::common::processes::Cluster;

const NO_AUTH: &str = "-NOAUTH Authentication required.\r\n";
const LOOKUP: &str = "SENTINEL get-master-addr-by-name mymaster";

fn with_users(options: &[&str]) -> Cluster {
    let cluster = Cluster::start_with(1, options);
    assert_done(&add(&cluster, "root", &["--admin"]));
    cluster
}

#[test]
fn sentinel_lookups_need_a_login_by_default() {
    let cluster = with_users(&[]);
    assert_eq!(Client::connect(cluster.address(1)).ask(LOOKUP), NO_AUTH);
}

#[test]
fn an_open_sentinel_gives_addresses_and_nothing_else() {
    let cluster = with_users(&["--open-sentinel"]);
    let (address, mut client) = (cluster.address(1), Client::connect(cluster.address(1)));
    assert!(client.ask("HELLO 3").starts_with("%7\r\n"));
    assert!(client.ask("CLIENT SETINFO lib-name x").starts_with("-ERR "));
    for lookup in [LOOKUP, "SENTINEL masters", "SENTINEL master mymaster"] {
        let reply = client.ask(lookup);
        assert!(reply.contains(&address.port().to_string()), "{reply}");
    }
    assert_eq!(client.ask("SENTINEL replicas mymaster"), "*0\r\n");
    let long = format!("SENTINEL master {}", "x".repeat(1000));
    let others = "GET a;INFO;ROLE;CLUSTER NODES;RAFT STATUS;SUBSCRIBE +switch-master;MULTI;SAVE;\
                  SENTINEL HELP;ACL WHOAMI;CONFIG GET *;COMMAND;PING x;HELLO 3 SETNAME x";
    for command in others.split(';').chain([&*long]) {
        let reply = Client::connect(address).ask(command);
        assert!(reply.starts_with("-NOAUTH"), "an open sentinel serves {command}: {reply}");
    }
    assert!(Client::connect(address).ask("CLIENT LIST").starts_with("-ERR "));
}

#[test]
fn a_connection_gets_a_limited_number_of_lookups() {
    let cluster = with_users(&["--open-sentinel"]);
    let mut client = Client::connect(cluster.address(1));
    client.write(format!("{LOOKUP}\r\nRESET\r\n").repeat(65).as_bytes());
    let replies = client.rest();
    assert_eq!(replies.matches("*2\r\n").count(), 64, "{replies}");
    assert!(replies.ends_with(NO_AUTH), "{replies}");
}
