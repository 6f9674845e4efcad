//! A client that ignores a refused `SELECT` must not reach database 0.

use crate::common::resp::Client;
use crate::common::{Nodes, add_users};

#[track_caller]
fn assert_refused(answer: &str) {
    assert!(answer.starts_with("-ERR SELECT was refused"), "database 0 was used: {answer}");
}

#[test]
fn after_a_refused_select_key_commands_are_refused_until_one_succeeds() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    let commands = [
        "FLUSHDB",
        "FLUSHALL",
        "GET a",
        "DEL a",
        "SCAN 0",
        "WATCH a",
        "EVAL x 1 a",
        "EVALSHA x 1 a",
        "ONCE 1 1 DEL a",
        "MEMORY USAGE a",
    ];
    for (select, remedy) in
        [("SELECT 16", "SELECT 0"), ("select x", "RESET"), ("SELECT 1 2", "SELECT 0")]
    {
        let pipeline = format!("SET a 1\r\n{select}\r\n{}\r\n", commands.join("\r\n"));
        client.write(pipeline.as_bytes());
        assert_eq!(client.answer(), "+OK\r\n");
        assert!(client.answer().starts_with("-ERR"));
        for _ in commands {
            assert_refused(&client.answer());
        }
        assert_eq!(client.ask("PING"), "+PONG\r\n");
        client.ask(remedy);
        assert_eq!(client.ask("GET a"), "$1\r\n1\r\n");
    }
}

#[test]
fn a_refused_select_aborts_a_transaction() {
    let nodes = Nodes::start(1);
    for commands in [
        ["MULTI", "SELECT 16", "SET a 1"],
        ["SELECT 16", "MULTI", "SET a 1"],
        ["MULTI", "SET a 1", "SELECT 16"],
    ] {
        let mut client = nodes.client(0);
        for command in commands {
            client.ask(command);
        }
        assert!(client.ask("EXEC").starts_with("-EXECABORT"), "{commands:?}");
        assert_refused(&client.ask("SET a 1"));
    }
    assert_eq!(nodes.client(0).ask("EXISTS a"), ":0\r\n");
}

#[test]
fn a_select_that_is_refused_before_the_login_counts_too() {
    let nodes = Nodes::start(1);
    add_users(nodes.address(0));
    let mut client = Client::connect(nodes.address(0));
    assert!(client.ask("SELECT 1").starts_with("-NOAUTH"));
    assert_eq!(client.ask("AUTH admin admin's"), "+OK\r\n");
    assert_refused(&client.ask("FLUSHDB"));
}

#[test]
fn only_a_client_of_database_0_takes_the_node_for_redis_cluster() {
    let nodes = Nodes::with_actual_roles(1);
    let mut client = nodes.client(0);
    let host = nodes.address(0).ip().to_string();
    for database in (0..16).rev() {
        client.ask(&format!("SELECT {database}"));
        // This is how JuiceFS decides.
        let info = client.ask("CLUSTER INFO");
        let sign = if info.starts_with('-') { "cluster mode" } else { "cluster_state:" };
        assert_eq!(info.contains(sign), database == 0, "{database}: {info}");
        // Valkey's Cluster clients can select a database.
        for line in ["CLUSTER SLOTS", "CLUSTER SHARDS", "CLUSTER NODES"] {
            assert!(client.ask(line).contains(&host), "{database}: {line}");
        }
    }
}
