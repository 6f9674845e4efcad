//! The commands about the server: `ACL`, `COMMAND`, `CONFIG`, `SAVE`, and those that are left out.

use super::oracle::Redis;
use crate::common::installed::{self, Server};
use crate::common::resp::{Client, encoded, strings};
use crate::common::{Nodes, add_users, wait_until};

/// The strings and numbers of a reply, separated by spaces.
pub fn flat(client: &mut Client, command: &str) -> String {
    strings(&client.ask(command)).join(" ")
}

fn logged_in(nodes: &Nodes, user: &str) -> Client {
    let mut client = nodes.client(0);
    assert_eq!(client.ask(&format!("AUTH {user} {user}'s")), "+OK\r\n");
    client
}

#[test]
fn an_unsupported_command_names_its_equivalent() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    for (command, equivalent) in [
        ("REPLICAOF no one", "kvnode --join"),
        ("slaveof no one", "kvnode --join"),
        ("SYNC", "kvcli backup"),
        ("PSYNC ? -1", "kvcli backup"),
        ("REPLCONF capa eof", "kvcli backup"),
        ("FAILOVER", "RAFT TRANSFER"),
        ("MODULE LOAD x.so", "EVAL"),
        ("MIGRATE 127.0.0.1 1 a 0 1 AUTH secret", "kvcli export"),
        ("DEBUG SLEEP 0", "kvcli doctor"),
        ("SHUTDOWN NOSAVE", "SIGTERM"),
    ] {
        let (error, name) = (client.ask(command), command.split(' ').next().unwrap());
        assert!(error.starts_with(&format!("-ERR unknown command '{name}'")), "{error}");
        assert!(error.contains("not supported") && error.contains(equivalent), "{error}");
        assert!(!error.contains("secret"), "{error}");
    }
    for command in ["ACL SETUSER app on", "ACL DELUSER app", "ACL LOAD", "ACL SAVE"] {
        assert!(client.ask(command).contains("kvcli user"), "{command}");
    }
    assert_eq!(client.ask("MODULE LIST"), "*0\r\n");
}

#[test]
fn acl_shows_the_users_without_their_passwords() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    assert_eq!(flat(&mut client, "ACL USERS"), "default");
    assert_eq!(flat(&mut client, "ACL LIST"), "user default on nopass ~* &* +@all");
    assert_eq!(flat(&mut client, "ACL GENPASS").len(), 64);
    assert_eq!(flat(&mut client, "ACL GENPASS 5").len(), 2);
    assert_ne!(client.ask("ACL GENPASS"), client.ask("ACL GENPASS"));
    assert!(client.ask("ACL GENPASS 4097").starts_with("-ERR"));
    assert!(flat(&mut client, "ACL CAT hash").contains("hget "));

    add_users(nodes.address(0));
    let mut admin = logged_in(&nodes, "admin");
    assert_eq!(
        flat(&mut admin, "ACL LIST"),
        "user admin on ~* &* +@all user ann on ~a/* &a/* +@all -@admin \
         user eve on %R~a/* &a/* +@all -@admin"
    );
    assert_eq!(
        flat(&mut admin, "ACL GETUSER eve"),
        "flags on passwords commands +@all -@admin keys %R~a/* channels &a/* selectors"
    );
    assert_eq!(admin.ask("ACL GETUSER default"), "$-1\r\n");
}

#[test]
fn a_dry_run_agrees_with_the_execution() {
    let nodes = Nodes::start(1);
    add_users(nodes.address(0));
    let mut admin = logged_in(&nodes, "admin");
    let library = "#!lua name=l\nredis.register_function('f', function() end)";
    admin.write(&encoded(&["FUNCTION", "LOAD", library].map(Vec::from)));
    assert_eq!(admin.answer(), "$1\r\nl\r\n");
    let calls = "GET a/1;GET b;SET a/1 x;SET b x;MGET a/1 b;COPY a/1 a/2 REPLACE;COPY b a/2;\
        RENAME a/1 b;SUNIONSTORE a/s a/t;SUNIONSTORE a/s b;SORT a/l;SORT a/l STORE b;KEYS a/*;\
        KEYS *;SCAN 0 MATCH a/*;SCAN 0;RANDOMKEY;DBSIZE;SWAPDB 1 2;FLUSHDB;PUBLISH a/c x;\
        PUBLISH c x;PUBSUB NUMSUB c;PUBSUB CHANNELS;OBJECT ENCODING b;OBJECT HELP;MEMORY STATS;\
        XREAD STREAMS b 0;WATCH b;ACL CAT;ACL USERS;ACL LIST;ACL GETUSER ann;ACL LOG;\
        ACL DRYRUN ann PING;CONFIG GET port;CONFIG SET timeout 0;CONFIG RESETSTAT;CLIENT LIST;\
        CLIENT KILL ID 999;CLIENT UNPAUSE;SLOWLOG LEN;LATENCY LATEST;LATENCY RESET;SAVE;BGSAVE;\
        BGREWRITEAOF;LASTSAVE;RAFT STATUS;RAFT SNAPSHOT;SCRIPT FLUSH;FUNCTION FLUSH;FUNCTION LIST;\
        FUNCTION LIST WITHCODE;FUNCTION DUMP;FUNCTION DELETE x;PFCOUNT a/h;PFMERGE a/h b;\
        GEORADIUS a/g 0 0 1 m STORE b";
    let mut wrong = Vec::new();
    for user in ["ann", "eve"] {
        let mut client = logged_in(&nodes, user);
        for call in calls.split(';') {
            admin.ask("MSET a/1 x b x");
            let predicted = admin.ask(&format!("ACL DRYRUN {user} {call}"));
            let actual = client.ask(call);
            assert!(!predicted.starts_with('-'), "{call}: {predicted}");
            if (predicted == "+OK\r\n") == actual.starts_with("-NOPERM") {
                wrong.push(format!("{user} {call}: {predicted} but {actual}"));
            }
        }
    }
    assert_eq!(wrong, [""; 0]);
}

#[test]
fn denials_are_logged_and_counted() {
    let nodes = Nodes::start(1);
    add_users(nodes.address(0));
    let (mut admin, mut ann) = (logged_in(&nodes, "admin"), logged_in(&nodes, "ann"));
    for (command, entry) in [
        ("GET b", "count 1 reason key context toplevel object b username ann "),
        ("SET b 1", "count 2 reason key context toplevel object b username ann "),
        ("PUBLISH c x", "count 1 reason channel context toplevel object c "),
        ("SLOWLOG LEN", "count 1 reason command context toplevel object slowlog|len "),
        ("AUTH eve guess", "count 1 reason auth context toplevel object AUTH username eve "),
    ] {
        ann.ask(command);
        let log = flat(&mut admin, "ACL LOG 1");
        assert!(log.starts_with(entry) && !log.contains("guess"), "{log}");
    }
    assert!(admin.ask("INFO stats").contains("acl_access_denied_key:2\r"));
    admin.ask("CONFIG SET acllog-max-len 2");
    assert!(admin.ask("ACL LOG").starts_with("*2\r\n"));
    admin.ask("ACL LOG RESET");
    assert_eq!(admin.ask("ACL LOG"), "*0\r\n");
}

#[test]
fn save_writes_a_snapshot_before_it_replies() {
    let nodes = Nodes::start(1);
    let (mut client, status) = (nodes.client(0), || nodes.nodes[0].status());
    for command in ["SAVE", "BGSAVE", "BGREWRITEAOF"] {
        let before = status().snapshot_index;
        client.ask("INCR a");
        assert!(client.ask(command).starts_with('+'), "{command}");
        if command != "SAVE" {
            client.wait_for("INFO persistence", "rdb_bgsave_in_progress:0");
        }
        assert!(status().snapshot_index > before, "{command}");
    }
    assert!(client.ask("INFO persistence").contains("rdb_last_bgsave_status:ok"));
    // Scripts wait for LASTSAVE to change, also if no key has.
    let first = client.ask("LASTSAVE");
    wait_until("LASTSAVE does not change", || {
        assert_eq!(client.ask("SAVE"), "+OK\r\n");
        client.ask("LASTSAVE") != first
    });
}

#[test]
fn config_set_changes_all_settings_or_none() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    for (rest, why) in [
        ("timeout x", "integer"),
        ("SLOWLOG-MAX-LEN 6", "duplicate"),
        ("daemonize yes", "immutable"),
        ("requirepass x", "kvcli user"),
        ("latency-tracking-info-percentiles 101", "between 0 and 100"),
        ("unheard-of 1", "Unknown option"),
    ] {
        let error = client.ask(&format!("CONFIG SET slowlog-max-len 5 {rest}"));
        assert!(error.contains(why), "{error}");
        assert_eq!(flat(&mut client, "CONFIG GET slowlog-max-len"), "slowlog-max-len 128");
    }
}

#[test]
fn only_idle_clients_time_out() {
    let nodes = Nodes::start(1);
    let (mut blocked, mut subscriber) = (nodes.client(0), nodes.client(0));
    blocked.send("BLPOP queue 0");
    subscriber.ask("SUBSCRIBE news");
    let mut idle = nodes.client(0);
    idle.wait_for("INFO clients", "blocked_clients:1\r");
    assert_eq!(idle.ask("CONFIG SET timeout 1"), "+OK\r\n");
    assert_eq!(idle.rest(), "");
    let mut client = nodes.client(0);
    assert_eq!(client.ask("PUBLISH news x"), ":1\r\n");
    client.ask("RPUSH queue job");
    assert!(blocked.answer().ends_with("job\r\n"));
    assert!(subscriber.answer().ends_with("x\r\n"));
}

#[test]
fn every_subcommand_is_described_and_has_a_handler() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    let names = flat(&mut client, "COMMAND LIST FILTERBY PATTERN *|*");
    assert!(names.contains("acl|cat") && names.contains("xinfo|stream"), "{names}");
    for name in names.split(' ') {
        let (command, subcommand) = name.split_once('|').unwrap();
        assert!(flat(&mut client, &format!("COMMAND INFO {name}")).starts_with(name));
        assert!(flat(&mut client, &format!("COMMAND DOCS {command}")).contains(name));
        let help = flat(&mut client, &format!("{command} HELP"));
        assert!(help.contains(" <subcommand> "), "{help}");
        assert!(help.contains(&subcommand.to_ascii_uppercase()), "{help}");
        let reply = client.ask(&format!("{command} {subcommand}"));
        assert!(!reply.contains("unknown subcommand"), "{name}: {reply}");
    }
}

#[test]
#[ignore = "needs redis-server"]
fn command_keys_and_their_flags_match_redis() {
    let (redis, nodes) = (Redis::start(), Nodes::start(1));
    let (mut theirs, mut ours) = (Client::connect(redis.address), nodes.client(0));
    let calls = "GET a;SET a 1;SET a 1 GET;MSET a 1 b 2;DEL a b;EXISTS a b;LMOVE a b LEFT LEFT;\
        RENAME a b;COPY a b;BLPOP a b 0;LMPOP 2 a b LEFT;ZUNIONSTORE a 2 b c;ZUNIONSTORE a 9 b;\
        BITOP AND a b c;SORT a;SORT a BY store STORE b;XREAD COUNT 1 STREAMS a b 0 0;\
        EVAL x 1 a b;EVAL_RO x 1 a;MEMORY USAGE a;XINFO STREAM a;LPUSH a x;HDEL a f;GET a b;\
        KEYS a;OBJECT HELP;NOTHING a";
    for call in calls.split(';') {
        let command = format!("COMMAND GETKEYSANDFLAGS {call}");
        assert_eq!(ours.ask(&command), theirs.ask(&command), "{call}");
    }
    for name in ["get", "lmove", "xread", "zunionstore", "blpop", "config|set", "get|x"] {
        let command = format!("COMMAND INFO {name}");
        let specifications = |client: &mut Client| {
            let mut info = flat(client, &command);
            // Patched servers add this flag, for example Debian's Redis 8.0.2.
            if name == "xread" {
                info = info.replace(" incomplete", "");
            }
            let arity: Vec<_> = info.split(' ').take(2).collect();
            (arity.join(" "), info.split_once(" flags ").map(|it| it.1.to_string()))
        };
        assert_eq!(specifications(&mut ours), specifications(&mut theirs), "{name}");
    }
    let mut categories = theirs.ask("ACL CAT");
    if matches!(installed::server(), Server::Redis(8, 8..)) {
        categories = categories.replace("$5\r\narray\r\n", "").replace("*22", "*21");
    }
    assert_eq!(ours.ask("ACL CAT"), categories);
}

#[test]
fn sentinel_names_the_master_of_each_replica() {
    let nodes = Nodes::steady(3);
    let leader = nodes.leader();
    let address = nodes.address(leader);
    let master = format!("master-host {} master-port {}", address.ip(), address.port());
    let replicas = flat(&mut nodes.client(leader), "SENTINEL replicas mymaster");
    assert_eq!(replicas.matches(&master).count(), 2, "{replicas}");
}
