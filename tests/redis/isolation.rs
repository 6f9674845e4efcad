//! What must not be visible: the writes of a unit that was rolled back, and keys without the right
//! to read them.

use raftkv::client::Clerk;
use raftkv::kv::{Op, Quota, Reply};
use raftkv::users::{Change, Grant, Right};

use crate::common::resp::{Client, encoded, words};
use crate::common::{Nodes, add_users};

/// Sends the commands in one write, so that they share a request.
fn batch(client: &mut Client, lines: &[impl AsRef<str>]) -> Vec<String> {
    let commands = lines.iter().flat_map(|it| encoded(&words(it.as_ref())));
    client.write(&commands.collect::<Vec<_>>());
    lines.iter().map(|_| client.answer()).collect()
}

fn with_small_quota() -> Nodes {
    let nodes = Nodes::start(1);
    let clerk = Clerk::connect([nodes.address(0).to_string()]).unwrap();
    clerk.set_quota(Quota::Bytes(2 << 20)).unwrap();
    nodes
}

fn logged_in(nodes: &Nodes, user: &str) -> Client {
    let mut client = nodes.client(0);
    assert_eq!(client.ask(&format!("AUTH {user} {user}'s")), "+OK\r\n");
    client
}

/// The leader evaluates a batch on one copy of the state, and logs what its scripts reply.
#[test]
#[cfg(feature = "lua")]
fn later_commands_of_a_batch_do_not_see_the_writes_of_a_stopped_script() {
    const LEAK: &str = "a later script sees the writes of a stopped one";
    let nodes = with_small_quota();
    let mut client = nodes.client(0);
    let exists = "EVAL return(redis.call('EXISTS',KEYS[1])) 1";
    for stop in ["t={};t[1]=t;return(t)", "s=redis.call('SETBIT','b',4e7,1)"] {
        let script = format!("EVAL redis.call('SET','a',1);local\t{stop} 0");
        let replies = batch(&mut client, &[&script, &format!("{exists} a")]);
        assert!(replies[0].contains("changed nothing"), "{replies:?}");
        assert_eq!(replies[1], ":0\r\n", "{LEAK}");
        let replies = batch(&mut client, &["MULTI", &script, "EXEC", &format!("{exists} a")]);
        assert_eq!(replies[3], ":0\r\n", "{LEAK}");
    }
    // A script that exceeds the quota by little is refused only after it has ended.
    let is_refused = |key: u32| {
        let script = format!("EVAL redis.call('SET',KEYS[1],('x'):rep(1e5)) 1 {key}");
        let replies = batch(&mut client, &[script, format!("{exists} {key}")]);
        let is_refused = replies[0].starts_with("-OOM");
        assert_eq!(replies[1] == ":0\r\n", is_refused, "{LEAK}");
        is_refused
    };
    assert!((0..50).any(is_refused));
}

/// A script that begins with a deletion may exceed the quota, but replicas do not see this one.
#[test]
#[cfg(feature = "lua")]
fn checking_the_right_to_delete_does_not_let_a_script_exceed_the_quota() {
    let nodes = with_small_quota();
    add_users(nodes.address(0));
    let mut ann = logged_in(&nodes, "ann");
    assert_eq!(ann.ask("SET a/x 1"), "+OK\r\n");
    let write = "redis.acl_check_cmd('DEL','a/x')redis.call('SET',KEYS[1],('x'):rep(1e5))";
    let is_refused = |key: u32| {
        let lines = [
            format!("EVAL {write} 1 a/{key}"),
            format!("EVAL return(redis.call('EXISTS',KEYS[1])) 1 a/{key}"),
        ];
        let replies = batch(&mut ann, &lines);
        let is_refused = replies[0].starts_with("-OOM");
        assert_eq!(replies[1] == ":0\r\n", is_refused, "{replies:?}");
        is_refused
    };
    assert!((0..50).any(is_refused));
}

/// Many keys expire at once, so the script's `DEL` removes an expired key and replies 0.
#[test]
#[cfg(feature = "lua")]
fn a_script_can_use_the_room_of_an_expired_key_that_it_deletes() {
    let mut node = super::alone::Alone::new();
    for hundred in 0..60 {
        let writes = Vec::from_iter((0..100).map(|it| format!("SET {hundred}/{it} v PX 10")));
        node.ask(&writes.join(";"));
    }
    assert_eq!(node.ask("SETRANGE old 2999999 x; PEXPIRE old 20"), "3000000 1");
    assert_eq!(node.ask("CONFIG SET maxmemory 4mb"), "OK");
    node.0.advance(100);
    let replace = "redis.call('DEL','old')return(redis.call('SETRANGE','new',1999999,'x'))";
    let exists = "return(redis.call('EXISTS','new'))";
    assert_eq!(node.ask(&format!("EVAL {replace} 0; EVAL {exists} 0")), "2000000 1");
}

#[test]
fn a_transaction_that_is_rolled_back_leaves_no_trace_in_any_database() {
    let nodes = with_small_quota();
    let [mut client, mut watcher, mut subscriber] = [(); 3].map(|()| nodes.client(0));
    for database in [0, 9] {
        let select = format!("SELECT {database}");
        batch(&mut client, &[&select, "SET kept 1 EX 1000"]);
        batch(&mut watcher, &[&select, "WATCH kept"]);
        subscriber.ask(&format!("PSUBSCRIBE __keyspace@{database}__:* news"));
        subscriber.answer();
        let writes = ["DEL kept", "RPUSH list x", "PUBLISH news x", "SETBIT large 40000000 1"];
        let replies = batch(&mut client, &[&["MULTI"][..], &writes, &["EXEC"]].concat());
        assert!(replies[5].starts_with("-OOM"), "{replies:?}");
        let replies = batch(&mut client, &["EXISTS kept", "EXISTS list large"]);
        assert_eq!(replies, [":1\r\n", ":0\r\n"], "writes remain in database {database}");
        let replies = batch(&mut watcher, &["MULTI", "SET marker 1", "EXEC"]);
        assert_eq!(replies[2], "*1\r\n+OK\r\n", "an undone write aborts a WATCH");
        let event = subscriber.answer();
        assert!(event.contains("marker"), "an undone write is announced: {event}");
        subscriber.ask("PUNSUBSCRIBE");
        subscriber.answer();
    }
}

/// Otherwise `EXEC` would tell whether the key has changed.
#[test]
fn a_watch_does_not_outlast_the_right_to_read_its_key() {
    let nodes = Nodes::start(1);
    let admin = add_users(nodes.address(0));
    let change = |change| assert_eq!(admin.execute(Op::ChangeUsers(change)), Ok(Reply::Done));
    let name = || "ann".into();
    let grant = || Grant { right: Right::Read, prefix: "b".into() };
    change(Change::Grant { name: name(), grant: grant() });
    let mut ann = logged_in(&nodes, "ann");
    let transaction = ["MULTI", "INCR a/counter", "EXEC"];
    assert_eq!(ann.ask("WATCH b"), "+OK\r\n");
    assert_eq!(batch(&mut ann, &transaction)[2], "*1\r\n:1\r\n");
    assert_eq!(ann.ask("WATCH b"), "+OK\r\n");
    change(Change::Revoke { name: name(), grant: grant() });
    let replies = batch(&mut ann, &transaction);
    assert_eq!(replies[2], "*-1\r\n", "EXEC tells of a key that the user may not read");
}

#[test]
fn commands_that_reach_keys_without_naming_them_need_the_rights() {
    let nodes = Nodes::start(1);
    add_users(nodes.address(0));
    let (mut admin, mut ann) = (logged_in(&nodes, "admin"), logged_in(&nodes, "ann"));
    for database in ["SELECT 0", "SELECT 15"] {
        batch(&mut admin, &[database, "SET b1 7", "HSET c1 f 7"]);
        batch(&mut ann, &[database, "RPUSH a/list 1"]);
        for command in [
            "RANDOMKEY",
            "SCAN 0",
            "SCAN 0 MATCH a*",
            "KEYS [a]/*",
            "FLUSHDB",
            "FLUSHALL",
            "SWAPDB 3 4",
            "SORT a/list BY b*",
            "SORT_RO a/list GET c*->f",
            "SORT a/list GET b* STORE a/copy",
            "SORT a/list STORE b1",
            "SORT a/missing STORE b1",
            "COPY a/list b1 DB 3",
            "OBJECT ENCODING b1",
            "MEMORY USAGE b1",
        ] {
            let alone = ann.ask(command);
            let queued = batch(&mut ann, &["MULTI", command, "EXEC"]).remove(2);
            for reply in [alone, queued] {
                assert!(reply.starts_with("-NOPERM"), "{command} needs no right: {reply}");
            }
        }
        assert_eq!(admin.ask("GET b1"), "$1\r\n7\r\n");
    }
}

/// The commands of a group in `collections.txt` with keys that "ann" may not read. Of several keys,
/// also each in turn is her own.
fn with_foreign_keys(group: &str, choices: &str) -> Vec<String> {
    let first_choice = |word: &str| {
        let name = format!("{}: ", word.strip_prefix('<')?.strip_suffix('>')?);
        let line = choices.lines().find_map(|line| line.strip_prefix(&name))?;
        line.split(' ').next()
    };
    let mut lines = Vec::new();
    for template in group.lines().filter(|line| !line.starts_with(['+', '#'])) {
        let keys = template.matches("<key>").count();
        let variants = if keys > 1 { keys + 1 } else { keys };
        for own in 0..variants {
            let mut place = 0;
            let words = template.trim_start_matches('~').split(' ').map(|word| {
                place += usize::from(word == "<key>");
                match word {
                    "<key>" if place == own => "a/own",
                    "<key>" => "a",
                    _ => first_choice(word).unwrap_or(word),
                }
            });
            lines.push(words.collect::<Vec<_>>().join(" "));
        }
    }
    lines
}

#[test]
fn no_reply_depends_on_a_key_that_the_user_may_not_read() {
    let nodes = Nodes::start(1);
    add_users(nodes.address(0));
    let (mut admin, mut ann) = (logged_in(&nodes, "admin"), logged_in(&nodes, "ann"));
    let mut groups = include_str!("collections.txt").split("\n[");
    let (choices, mut denied) = (groups.next().unwrap(), 0);
    for group in groups {
        let lines = with_foreign_keys(group, choices);
        admin.ask("FLUSHALL");
        let without_keys = batch(&mut ann, &lines);
        let setup = group.lines().filter_map(|line| line.strip_prefix('+'));
        batch(&mut admin, &Vec::from_iter(["FLUSHALL"].into_iter().chain(setup)));
        let with_keys = batch(&mut ann, &lines);
        for (line, (with, without)) in lines.iter().zip(with_keys.iter().zip(&without_keys)) {
            assert_eq!(with, without, "{line} tells of a key");
            denied += usize::from(with.starts_with("-NOPERM"));
        }
    }
    assert!(denied > 150, "{denied}");
}
