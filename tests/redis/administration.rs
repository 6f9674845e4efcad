//! `CLIENT LIST`, `KILL`, `UNBLOCK` and `PAUSE` across a cluster, and `MONITOR`.

use std::collections::BTreeSet;

use raftkv::client::Clerk;

use crate::common;
use crate::common::Nodes;
use crate::common::processes::Cluster;
use crate::common::resp::Client;

const OK: &str = "+OK\r\n";

fn id_of(client: &mut Client) -> String {
    client.ask("CLIENT ID")[1..].trim_end().into()
}

/// Waits until the client with this id is blocked or paused.
fn await_blocked(admin: &mut Client, id: &str) {
    admin.wait_for(&format!("CLIENT LIST ID {id}"), " flags=b ");
}

#[test]
fn the_clients_of_all_nodes_are_listed_unblocked_and_killed() {
    let mut nodes = Nodes::start(3);
    let mut workers = [0, 1, 2].map(|place| nodes.client(place));
    let ids = workers.each_mut().map(id_of);
    assert_eq!(BTreeSet::from_iter(&ids).len(), 3, "{ids:?}");
    for worker in &mut workers {
        worker.ask("CLIENT SETNAME worker");
    }
    let mut admin = nodes.client(0);
    let count = |admin: &mut Client| admin.ask("CLIENT LIST").matches("name=worker").count();
    assert_eq!(count(&mut admin), 3);

    workers[1].send("BLPOP jobs 0");
    await_blocked(&mut admin, &ids[1]);
    assert_eq!(admin.ask(&format!("CLIENT UNBLOCK {}", ids[1])), ":1\r\n");
    assert_eq!(workers[1].answer(), "*-1\r\n");

    let [_first, second, _third] = workers;
    let (id, address) = (&ids[1], nodes.address(1));
    let kill = |filters: &str| format!("CLIENT KILL ID {id} {filters}");
    let elsewhere = format!("LADDR {}", nodes.address(2));
    assert_eq!(admin.ask(&kill(&elsewhere)), ":0\r\n");
    assert_eq!(admin.ask(&kill("MAXAGE 3600")), ":0\r\n");
    assert_eq!(admin.ask(&kill(&format!("LADDR {address}"))), ":1\r\n");
    assert_eq!(second.rest(), "");

    drop(nodes.nodes.pop());
    admin.wait_for("DBSIZE", ":0");
    assert_eq!(count(&mut admin), 1, "a stopped node is left out");
}

#[test]
fn a_client_is_described_by_the_fields_of_redis() {
    let nodes = Nodes::start(1);
    let (mut client, mut admin) = (nodes.client(0), nodes.client(0));
    let id = id_of(&mut client);
    let own = client.ask("CLIENT INFO");
    assert!(own.contains(" flags=N ") && own.contains(" cmd=client|info "));
    for line in ["HELLO 3", "SUBSCRIBE a", "PSUBSCRIBE b", "CLIENT NO-EVICT ON"] {
        client.ask(line);
    }
    for line in ["CLIENT TRACKING ON BCAST", "WATCH a b", "MULTI", "GET a"] {
        client.ask(line);
    }
    let line = admin.ask(&format!("CLIENT LIST ID {id}"));
    let local = format!(" laddr={} ", nodes.address(0));
    let state = " flags=PxtBe db=0 sub=1 psub=1 ssub=0 multi=1 watch=2 ";
    for part in [&local, state, " cmd=get user=default redir=0 resp=3 "] {
        assert!(line.contains(part), "{line}");
    }
}

#[test]
fn a_pause_of_writes_holds_back_the_redis_clients_of_all_nodes() {
    let nodes = Nodes::start(3);
    let (mut admin, mut writer, mut reader) = (nodes.client(0), nodes.client(1), nodes.client(2));
    let id = id_of(&mut writer);
    assert_eq!(admin.ask("CLIENT PAUSE 600000 WRITE"), OK);
    assert_eq!(admin.ask("CLIENT PAUSE 1 WRITE"), OK);
    writer.write(b"GET a\r\nMULTI\r\nSET a 1\r\nEXEC\r\nGET a\r\n");
    for expected in ["$-1\r\n", OK, "+QUEUED\r\n"] {
        assert_eq!(writer.answer(), expected);
    }
    admin.wait_for(&format!("CLIENT LIST ID {id}"), " flags=xb ");

    let mut impatient = nodes.client(0);
    impatient.send("SET abandoned 1");
    impatient.finish();
    assert_eq!(impatient.rest(), "");
    let clerk = Clerk::connect([nodes.address(0).to_string()]).unwrap();
    clerk.put("native", "x").unwrap();
    assert_eq!(reader.ask("EXISTS a native"), ":1\r\n");

    assert_eq!(reader.ask("CLIENT UNPAUSE"), OK);
    assert_eq!(writer.answer(), "*1\r\n+OK\r\n");
    assert_eq!(writer.answer(), "$1\r\n1\r\n");
    assert_eq!(admin.ask("EXISTS abandoned"), ":0\r\n");
}

#[test]
fn a_pause_of_all_commands_ends_by_time_or_by_unpause() {
    let nodes = Nodes::start(1);
    let (mut admin, mut client) = (nodes.client(0), nodes.client(0));
    let began = std::time::Instant::now();
    assert_eq!(admin.ask("CLIENT PAUSE 200"), OK);
    assert_eq!(client.ask("GET a"), "$-1\r\n");
    assert!(began.elapsed().as_millis() >= 200, "it was not paused");
    assert_eq!(admin.ask("CLIENT PAUSE 600000 ALL"), OK);
    client.send("ECHO x");
    assert_eq!(nodes.client(0).ask("PING"), "+PONG\r\n");
    assert_eq!(admin.ask("CLIENT UNPAUSE"), OK);
    assert_eq!(client.answer(), "$1\r\nx\r\n");
}

#[test]
#[cfg(feature = "lua")]
fn a_pause_of_writes_lets_read_only_scripts_run() {
    let nodes = Nodes::start(1);
    let (mut admin, mut client) = (nodes.client(0), nodes.client(0));
    let id = id_of(&mut client);
    let reading = "#!lua flags=no-writes\nreturn 1";
    let writing = "return redis.call('INCR', 'n')";
    assert_eq!(client.eval(reading, "0"), ":1\r\n");
    assert_eq!(client.eval(writing, "0"), ":1\r\n");
    let run = |script: &str| format!("EVALSHA {} 0", sha1(&nodes, script));
    assert_eq!(admin.ask("CLIENT PAUSE 600000 WRITE"), OK);
    assert_eq!(client.ask(&run(reading)), ":1\r\n");
    client.send(&run(writing));
    await_blocked(&mut admin, &id);
    assert_eq!(admin.ask("GET n"), "$1\r\n1\r\n");
    admin.ask("CLIENT UNPAUSE");
    assert_eq!(client.answer(), ":2\r\n");
}

#[cfg(feature = "lua")]
fn sha1(nodes: &Nodes, script: &str) -> String {
    let mut client = nodes.client(0);
    let words = ["SCRIPT", "LOAD", script].map(Vec::from);
    client.write(&crate::common::resp::encoded(&words));
    client.answer().lines().nth(1).unwrap().into()
}

/// The next line of a monitor, from the database on and without the client's port.
fn shown(monitor: &mut Client) -> String {
    let line = monitor.answer();
    let (source, words) = line.split_once("] ").expect(&line);
    let source = source.split_once(" [").unwrap().1.split(':').next();
    format!("{} {}", source.unwrap(), words.trim_end())
}

#[test]
fn a_monitor_sees_commands_without_secrets() {
    let nodes = Nodes::start(1);
    let (mut monitor, mut client) = (nodes.client(0), nodes.client(0));
    assert_eq!(monitor.ask("MONITOR"), OK);
    assert!(monitor.ask("GET a").contains("MONITOR mode"));
    let long = format!("SET a {}", "v".repeat(70_000));
    for line in ["AUTH ann pw", "CONFIG GET save", "MULTI", "SELECT 2"] {
        client.ask(line);
    }
    for line in ["GET a\"'\u{7}é", "EXEC", &long] {
        client.ask(line);
    }
    for expected in [
        r#"0 127.0.0.1 "AUTH" "(redacted)" "(redacted)""#,
        r#"0 127.0.0.1 "MULTI""#,
        r#"2 127.0.0.1 "SELECT" "2""#,
        r#"2 127.0.0.1 "GET" "a\"'\a\xc3\xa9""#,
        r#"2 127.0.0.1 "EXEC""#,
    ] {
        assert_eq!(shown(&mut monitor), expected);
    }
    assert!(shown(&mut monitor).ends_with("vv... (4474 more bytes)\""));
    if cfg!(feature = "lua") {
        assert_eq!(client.eval("return redis.call('incr', 'n')", "0"), ":1\r\n");
        assert!(shown(&mut monitor).contains("\"EVAL\""));
        assert_eq!(shown(&mut monitor), r#"2 lua "incr" "n""#);
    }
    assert_eq!(monitor.ask("RESET"), "+RESET\r\n");
    client.ask("PING");
    assert_eq!(monitor.ask("GET a"), "$-1\r\n");
}

#[test]
fn only_administrators_monitor_and_pause() {
    let nodes = Nodes::start(1);
    let mut anonymous = nodes.client(0);
    assert_eq!(anonymous.ask("MONITOR"), OK);
    common::add_users(nodes.address(0));
    let mut ann = nodes.client(0);
    ann.ask("AUTH ann ann's");
    for command in ["MONITOR", "CLIENT PAUSE 10", "CLIENT UNPAUSE"] {
        assert!(ann.ask(command).starts_with("-NOPERM"), "{command}");
    }
    let line = anonymous.try_answer().unwrap_or_default();
    assert_eq!(line, "", "a former administrator sees commands");
    ann.ask("CLIENT NO-EVICT ON");
    assert!(ann.ask("CLIENT INFO").contains(" flags=N "));
}

#[test]
fn a_client_that_asks_only_for_cluster_nodes_is_not_redirected() {
    let nodes = Nodes::with_actual_roles(3);
    let mut client = nodes.client((nodes.leader() + 1) % 3);
    assert!(client.ask("CLUSTER NODES").contains("master"));
    assert_eq!(client.ask("SET a 1"), OK);
}

#[test]
fn kill_and_pause_name_a_node_that_does_not_answer_but_not_one_that_is_down() {
    let mut cluster = Cluster::steady(3, &[]);
    let leader = cluster.leader();
    let (frozen, healthy) = (leader % 3 + 1, (leader + 1) % 3 + 1);
    let (mut admin, mut victim) = (cluster.redis(leader), cluster.redis(healthy));
    victim.ask("PING");

    cluster.freeze(frozen);
    for line in ["CLIENT KILL TYPE normal", "CLIENT PAUSE 1", "CLIENT KILL 127.0.0.1:1"] {
        let reply = admin.ask(line);
        assert!(reply.starts_with(&format!("-ERR node {frozen} did not")), "{line}: {reply}");
    }
    assert!(victim.try_answer().is_err(), "the other nodes have not acted");
    let mut victim = cluster.redis(healthy);
    victim.ask("PING");
    let address = victim.socket().local_addr().unwrap();
    assert_eq!(admin.ask(&format!("CLIENT KILL {address}")), "+OK\r\n");

    cluster.kill([frozen]).unwrap();
    admin.wait_for("CLIENT PAUSE 1", "+OK");
}

#[test]
fn kill_in_a_transaction_reaches_the_other_nodes() {
    let nodes = Nodes::start(2);
    let (mut admin, mut victim) = (nodes.client(0), nodes.client(1));
    let id = id_of(&mut victim);
    for line in ["MULTI", &format!("CLIENT KILL ID {id}"), "EXEC"] {
        assert!(!admin.ask(line).starts_with('-'));
    }
    assert_eq!(victim.rest(), "");
}

#[test]
fn wait_counts_every_active_replica_and_does_not_wait_for_a_dead_one() {
    let nodes = Nodes::with_actual_roles(3);
    let leader = nodes.leader();
    let mut client = nodes.client(leader);
    client.wait_for("INFO replication", "connected_slaves:2\r");
    for _ in 0..20 {
        client.ask("INCR a");
        assert_eq!(client.ask("WAIT 2 0"), ":2\r\n");
    }
    assert_eq!(client.ask("WAITAOF 1 2 0"), "*2\r\n:1\r\n:2\r\n");

    nodes.nodes[(leader + 1) % 3].shutdown();
    nodes.nodes[(leader + 1) % 3].wait().unwrap();
    client.ask("INCR a");
    assert_eq!(client.ask("WAIT 2 10"), ":1\r\n");
    client.wait_for("INFO replication", "connected_slaves:1\r");
    assert_eq!(client.ask("WAIT 2 0"), ":1\r\n");
}

#[test]
fn wait_in_a_transaction_counts_the_majority_at_once() {
    for (size, copies) in [(1, 0), (3, 1)] {
        let nodes = Nodes::steady(size);
        for place in 0..size {
            let mut client = nodes.client(place);
            for line in ["MULTI", "INCR a", "WAIT 9 0", "WAITAOF 1 9 0", "WAIT 1 -1", "INCR a"] {
                assert!(client.ask(line).starts_with('+'), "{line}");
            }
            let [first, last] = [1, 2].map(|step| 2 * place + step);
            let waits = format!(":{copies}\r\n*2\r\n:1\r\n:{copies}\r\n-ERR timeout is negative");
            assert_eq!(client.ask("EXEC"), format!("*5\r\n:{first}\r\n{waits}\r\n:{last}\r\n"));
        }
    }
}
