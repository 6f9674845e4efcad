//! Redis clients in a cluster that has users: at every node, whether it leads or not.

use raftkv::client::Clerk;
use raftkv::kv::{Op, Reply};
use raftkv::users::Change;

use crate::common;
use crate::common::Nodes;
use crate::common::resp::{Client, encoded, words};

const NOAUTH: &str = "-NOAUTH Authentication required.\r\n";

/// Adds the users. Returns a Clerk of the administrator, who can change them further.
fn add_users(nodes: &Nodes) -> Clerk {
    common::add_users(nodes.address(0))
}

/// A client of this node that has logged in. A follower may hear of a new user a moment later than
/// the leader, and lets the login wait for that.
fn logged_in(nodes: &Nodes, place: usize, user: &str) -> Client {
    let mut client = nodes.client(place);
    assert_eq!(client.ask(&format!("AUTH {user} {user}'s")), "+OK\r\n");
    client
}

#[test]
fn user_rights_are_enforced_at_every_node() {
    let nodes = Nodes::start(3);
    let mut early = nodes.client(0);
    assert_eq!(early.ask("SET b 0"), "+OK\r\n");
    let admin = add_users(&nodes);
    assert_eq!(early.ask("GET b"), NOAUTH, "users came while it was connected");
    for place in 0..3 {
        let mut ann = logged_in(&nodes, place, "ann");
        assert_eq!(ann.ask("ACL WHOAMI"), "$3\r\nann\r\n");
        assert_eq!(ann.ask("SET a/1 x"), "+OK\r\n");
        assert_eq!(ann.ask("GET a/1"), "$1\r\nx\r\n");
        let denied = "-NOPERM user \"ann\" may not write \"b\"\r\n";
        assert_eq!(ann.ask("SET b x"), denied);
        // The node sends these commands to the leader as one transaction. If the store denies one
        // of them, the others must still be executed.
        for line in ["SET a/1 y", "SET b y", "GET a/1", "INCR a/2"] {
            ann.write(&encoded(&words(line)));
        }
        let answers: Vec<String> = (0..4).map(|_| ann.answer()).collect();
        let sum = format!(":{}\r\n", place + 1);
        assert_eq!(answers, ["+OK\r\n", denied, "$1\r\ny\r\n", &sum]);
        assert!(ann.ask("KEYS *").starts_with("-NOPERM"));
        let add = "EVAL return\tredis.call('incrby',KEYS[1],ARGV[1]) 1";
        assert_eq!(ann.ask(&format!("{add} a/2 0")), sum);
        for command in ["CLIENT KILL TYPE normal", "SLOWLOG GET", "PUBSUB CHANNELS"] {
            assert!(ann.ask(command).starts_with("-NOPERM"), "{command}");
        }
        assert!(ann.ask("RAFT TRANSFER").starts_with("-NOPERM"));
        assert_eq!(ann.ask("RESET"), "+RESET\r\n");
        assert_eq!(ann.ask("GET a/1"), NOAUTH);
        assert_eq!(logged_in(&nodes, place, "admin").ask("GET b"), "$1\r\n0\r\n");
    }
    let anns: Vec<Client> = (0..3).map(|place| logged_in(&nodes, place, "ann")).collect();
    let remove = Op::ChangeUsers(Change::Remove { name: "ann".into() });
    assert_eq!(admin.execute(remove), Ok(Reply::Done));
    for ann in anns {
        assert_eq!(ann.rest(), "");
    }
}

/// The node sends these commands to the leader as one transaction, and asks first which of the keys
/// are there. If that is denied for one of them, the others must still be executed.
#[test]
fn a_denied_conditional_command_does_not_affect_other_commands() {
    let nodes = Nodes::start(1);
    add_users(&nodes);
    let mut ann = logged_in(&nodes, 0, "ann");
    for line in ["SET a/1 z NX", "SET b z NX", "GET a/1"] {
        ann.write(&encoded(&words(line)));
    }
    assert_eq!(ann.answer(), "+OK\r\n");
    assert!(ann.answer().starts_with("-NOPERM"));
    assert_eq!(ann.answer(), "$1\r\nz\r\n");
}

#[test]
fn an_unauthenticated_client_gets_nothing() {
    let nodes = Nodes::start(1);
    add_users(&nodes);
    let mut client = nodes.client(0);
    let wrong = "-WRONGPASS invalid username-password pair or user is disabled.\r\n";
    for login in ["AUTH ann ann", "AUTH bob bob's", "AUTH ann's", "AUTH ann ''"] {
        assert_eq!(client.ask(login), wrong, "{login}");
    }
    for command in ["PING", "GET b", "INFO", "MULTI", "SUBSCRIBE x", "CLIENT LIST"] {
        assert_eq!(client.ask(command), NOAUTH, "{command}");
    }
    assert!(client.ask("HELLO 3").starts_with("-NOAUTH HELLO must be called"));
    let twice = client.ask("HELLO 3 AUTH ann ann's AUTH ann ann's");
    assert!(twice.starts_with("-ERR Syntax error in HELLO option 'AUTH'"), "{twice}");
    assert_eq!(client.ask("HELLO 3 AUTH ann wrong"), wrong);
    assert!(client.ask("HELLO 3 AUTH ann ann's").starts_with("%7\r\n"));
    assert_eq!(client.ask("SET a/1 x"), "+OK\r\n");
}

#[test]
fn a_client_is_notified_only_of_keys_that_it_may_read() {
    let nodes = Nodes::start(1);
    add_users(&nodes);
    let mut ann = logged_in(&nodes, 0, "ann");
    ann.ask("PSUBSCRIBE __keyspace*");
    let mut admin = logged_in(&nodes, 0, "admin");
    for command in ["SET b x", "SET a/1 x"] {
        assert_eq!(admin.ask(command), "+OK\r\n");
    }
    let message = ann.answer();
    assert!(message.contains("__keyspace@0__:a/1"), "{message}");
}

/// Their numbers are easily guessed.
#[test]
fn a_numbered_write_of_one_user_cannot_be_repeated_by_another_one() {
    let nodes = Nodes::start(1);
    add_users(&nodes);
    let mut admin = logged_in(&nodes, 0, "admin");
    let opened = admin.ask("ONCE OPEN");
    let session = opened.trim_matches([':', '\r', '\n']);
    let write = format!("ONCE {session} 1 GETSET a/1 secret");
    assert_eq!(admin.ask(&write), "$-1\r\n");
    let mut ann = logged_in(&nodes, 0, "ann");
    let answer = ann.ask(&write);
    assert!(answer.contains("there is no such session"), "{answer}");
    assert_eq!(admin.ask(&write), "$-1\r\n", "repeated, and not executed again");
}

/// Unauthenticated clients could take all client slots, and unlimited memory.
#[test]
fn a_client_that_does_not_log_in_holds_neither_a_slot_nor_memory() {
    let nodes = Nodes::start(1);
    add_users(&nodes);
    let mut large = nodes.client(0);
    large.write(b"*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$1000000\r\n");
    large.write(&[b'x'; 20_000]);
    let answer = large.answer();
    assert_eq!(answer, "-ERR Protocol error: unauthenticated bulk length\r\n");
    let mut idle = nodes.client(0);
    assert_eq!(idle.ask("PING"), NOAUTH);
    let mut stalled = nodes.client(0);
    stalled.write(b"*1\r\n$4\r\nPI");
    // This connection has a client slot, and so cannot be evicted.
    let mut reset = logged_in(&nodes, 0, "ann");
    assert_eq!(reset.ask("PING"), "+PONG\r\n");
    assert_eq!(reset.ask("RESET"), "+RESET\r\n");
    let mut guesser = nodes.client(0);
    for _ in 0..3 {
        assert!(guesser.ask("AUTH ann wrong").starts_with("-WRONGPASS"));
    }
    for client in [stalled, reset, guesser] {
        assert_eq!(client.rest(), "");
    }
    assert_eq!(idle.ask("PING"), NOAUTH);
    let mut ann = logged_in(&nodes, 0, "ann");
    assert_eq!(ann.ask("PING"), "+PONG\r\n");
}

#[test]
fn keys_that_a_script_or_a_command_computes_are_checked() {
    let nodes = Nodes::start(1);
    add_users(&nodes);
    let mut ann = logged_in(&nodes, 0, "ann");
    for command in [
        "EVAL return(redis.call('INCR','b')) 0",
        "EVAL return(redis.call('GET','b')) 0",
        "EVAL return(redis.call('KEYS','*')) 0",
        "SORT a/list BY nosort GET b*",
        "LMOVE a/list b LEFT LEFT",
        "SUNIONSTORE a/set b",
        "BLPOP b 0",
        "XREAD STREAMS b 0",
        "PUBLISH b x",
        "SWAPDB 0 1",
    ] {
        ann.ask("RPUSH a/list ''");
        let answer = ann.ask(command);
        assert!(answer.starts_with("-NOPERM"), "{command}: {answer}");
    }
}

#[test]
fn a_transaction_does_not_run_unguarded_after_a_refused_watch() {
    let nodes = Nodes::start(1);
    add_users(&nodes);
    let mut ann = logged_in(&nodes, 0, "ann");
    assert!(ann.ask("WATCH b").starts_with("-NOPERM"));
    for expected in ["-EXECABORT", "*1\r\n:1\r\n"] {
        ann.ask("MULTI");
        ann.ask("INCR a/counter");
        let answer = ann.ask("EXEC");
        assert!(answer.starts_with(expected), "{answer}");
    }
}
