//! The command table, which drives dispatch and `COMMAND`. `docs/redis.md` lists the same commands.

use bytes::Bytes;

use super::spec::{ALONE, Act, Spec, arity};
use super::{
    client, cluster, connection, keys, keyspace, pubsub, scripting, server, slowlog, strings,
    transactions,
};
use crate::redis::client::state::Talk;
use crate::redis::errors::{unknown_command, wrong_arity};
use crate::redis::exec::plan::Plan;
use crate::redis::resp::value::Value;

type Flags = &'static [&'static str];

const READ: Flags = &["readonly"];
const FAST_READ: Flags = &["readonly", "fast"];
const WRITE: Flags = &["write", "denyoom"];
const FAST_WRITE: Flags = &["write", "denyoom", "fast"];
const REMOVE: Flags = &["write"];
const FAST_REMOVE: Flags = &["write", "fast"];
const TALK: Flags = &["noscript", "loading", "stale", "fast"];
const ADMIN: Flags = &["admin", "noscript", "loading", "stale"];

// For commands that are not allowed inside `MULTI`.
const READ_ALONE: Flags = &["readonly", ALONE];
const REMOVE_ALONE: Flags = &["write", ALONE];
const TALK_ALONE: Flags = &["noscript", "loading", "stale", "fast", ALONE];
const ADMIN_ALONE: Flags = &["admin", "noscript", "loading", "stale", ALONE];

/// See [`Spec::keys`].
type Keys = (i64, i64, i64);

const NONE: Keys = (0, 0, 0);
const ONE: Keys = (1, 1, 1);
const TWO: Keys = (1, 2, 1);
const ALL: Keys = (1, -1, 1);
const PAIRS: Keys = (1, -1, 2);

/// A string command.
const fn string(name: &'static str, keys: Keys, flags: Flags, plan: fn(&[Bytes]) -> Plan) -> Spec {
    Spec {
        name,
        arity: 1,
        flags,
        keys,
        group: "string",
        words: "",
        summary: "",
        act: Act::Store(plan),
    }
}

/// A type-independent key command.
const fn generic(name: &'static str, keys: Keys, flags: Flags, plan: fn(&[Bytes]) -> Plan) -> Spec {
    Spec {
        group: "generic",
        ..string(name, keys, flags, plan)
    }
}

/// A command that needs the client or server state.
const fn other(
    name: &'static str,
    group: &'static str,
    flags: Flags,
    plan: fn(&mut Talk, &[Bytes]) -> Plan,
) -> Spec {
    Spec {
        name,
        arity: 1,
        flags,
        keys: NONE,
        group,
        words: "",
        summary: "",
        act: Act::Talk(plan),
    }
}

impl Spec {
    /// Sets the syntax, which determines the arity, and the summary.
    const fn help(self, words: &'static str, summary: &'static str) -> Self {
        Self {
            arity: arity(words),
            words,
            summary,
            ..self
        }
    }
}

/// All commands, sorted by name.
pub const COMMANDS: &[Spec] = &[
    other("acl", "server", TALK, client::acl)
        .help("WHOAMI|USERS|LIST", "Shows users; kvcli user changes them"),
    string("append", ONE, FAST_WRITE, strings::append)
        .help("key value", "Adds bytes at the end of a value"),
    other("auth", "connection", TALK, connection::auth)
        .help("[username] password", "Logs in as a user"),
    other("client", "connection", TALK, client::client).help(
        "CACHING|CAPA|GETNAME|GETREDIR|ID|INFO|KILL|LIST|NO-EVICT|NO-TOUCH|PAUSE|REPLY|SETINFO|\
         SETNAME|TRACKING|TRACKINGINFO|UNPAUSE [argument ...]",
        "Names, lists and disconnects clients",
    ),
    other("cluster", "cluster", TALK_ALONE, cluster::cluster).help(
        "INFO|MYID|NODES|SHARDS|SLOTS|KEYSLOT [key]",
        "Reports the leader in Redis Cluster format",
    ),
    other("command", "server", TALK, server::command).help(
        "[COUNT|DOCS|GETKEYS|INFO|LIST [argument ...]]",
        "Describes the commands",
    ),
    other("config", "server", ADMIN, server::config)
        .help("GET|SET [name ...]", "Shows the settings"),
    generic("copy", TWO, WRITE, keys::copy).help(
        "source destination [REPLACE]",
        "Copies a value and its time to live to another key",
    ),
    generic("dbsize", NONE, READ_ALONE, keyspace::size).help("", "Counts all keys"),
    string("decr", ONE, FAST_WRITE, strings::decrement).help("key", "Subtracts one from a number"),
    string("decrby", ONE, FAST_WRITE, strings::decrement_by)
        .help("key amount", "Subtracts from a number"),
    generic("del", ALL, REMOVE, keys::remove).help("key [key ...]", "Deletes keys"),
    other("discard", "transactions", TALK, transactions::discard)
        .help("", "Drops the commands since MULTI"),
    other("echo", "connection", TALK, connection::echo).help("message", "Returns the message"),
    other("eval", "scripting", TALK_ALONE, scripting::eval).help(
        "script numkeys [key ...] [arg ...]",
        "Runs a supported lock or counter script",
    ),
    other("evalsha", "scripting", TALK_ALONE, scripting::eval_known).help(
        "sha1 numkeys [key ...] [arg ...]",
        "As EVAL, for a script that this node has seen",
    ),
    other("exec", "transactions", TALK, transactions::execute)
        .help("", "Executes the queued commands atomically"),
    generic("exists", ALL, FAST_READ, keys::exist)
        .help("key [key ...]", "Counts the given keys that exist"),
    generic("expire", ONE, FAST_REMOVE, keys::expire).help(
        "key seconds [NX|XX|GT|LT]",
        "Sets the time to live, in seconds",
    ),
    generic("expireat", ONE, FAST_REMOVE, keys::expire_at).help(
        "key unix-time [NX|XX|GT|LT]",
        "Sets when a key expires, in Unix seconds",
    ),
    generic("expiretime", ONE, FAST_READ, keys::expires_at)
        .help("key", "Returns when a key expires, in Unix seconds"),
    generic("flushall", NONE, REMOVE_ALONE, keyspace::flush)
        .help("[ASYNC|SYNC]", "Deletes all keys"),
    generic("flushdb", NONE, REMOVE_ALONE, keyspace::flush)
        .help("[ASYNC|SYNC]", "Deletes all keys"),
    string("get", ONE, FAST_READ, strings::get_value).help("key", "Returns a value"),
    string("getdel", ONE, FAST_REMOVE, strings::get_and_delete)
        .help("key", "Returns a value and deletes its key"),
    string("getex", ONE, FAST_REMOVE, strings::get_and_expire).help(
        "key [EX seconds|PX ms|EXAT unix-time|PXAT unix-time-ms|PERSIST]",
        "Returns a value and sets its time to live",
    ),
    string("getrange", ONE, READ, strings::part).help("key start end", "Returns a part of a value"),
    string("getset", ONE, FAST_WRITE, strings::get_and_set)
        .help("key value", "Sets a value and returns the old one"),
    other("hello", "connection", TALK, connection::hello).help(
        "[2|3 [AUTH username password] [SETNAME name]]",
        "Chooses RESP2 or RESP3",
    ),
    string("incr", ONE, FAST_WRITE, strings::increment).help("key", "Adds one to a number"),
    string("incrby", ONE, FAST_WRITE, strings::increment_by).help("key amount", "Adds to a number"),
    string("incrbyfloat", ONE, FAST_WRITE, strings::increment_float)
        .help("key amount", "Adds a decimal number"),
    other("info", "server", TALK_ALONE, server::info).help(
        "[section ...]",
        "Returns the state of this node and its cluster",
    ),
    generic("keys", NONE, READ_ALONE, keyspace::find)
        .help("pattern", "Returns all keys that match a pattern"),
    other("latency", "server", ADMIN, slowlog::latency).help(
        "DOCTOR|HISTORY|LATEST|RESET [event ...]",
        "Has nothing to show; see SLOWLOG",
    ),
    other("memory", "server", READ, server::memory).help(
        "USAGE [key [SAMPLES count]]",
        "Estimates the memory that a key takes",
    ),
    string("mget", ALL, FAST_READ, strings::get_many)
        .help("key [key ...]", "Returns several values atomically"),
    string("mset", PAIRS, WRITE, strings::set_many).help(
        "key value [key value ...]",
        "Sets several values atomically",
    ),
    string("msetnx", PAIRS, WRITE, strings::set_many_if_missing).help(
        "key value [key value ...]",
        "Sets values if none of the keys exists",
    ),
    other("multi", "transactions", TALK, transactions::begin).help("", "Begins a transaction"),
    other("object", "generic", READ, server::object).help(
        "ENCODING|FREQ|IDLETIME|REFCOUNT [key]",
        "Tells how Redis would store a value",
    ),
    other("once", "raft", TALK_ALONE, transactions::once).help(
        "OPEN|client [number command ...]",
        "Executes a numbered write once, even if it is repeated",
    ),
    generic("persist", ONE, FAST_REMOVE, keys::persist).help("key", "Removes the time to live"),
    generic("pexpire", ONE, FAST_REMOVE, keys::expire_millis).help(
        "key milliseconds [NX|XX|GT|LT]",
        "Sets the time to live, in milliseconds",
    ),
    generic("pexpireat", ONE, FAST_REMOVE, keys::expire_at_millis).help(
        "key unix-time-ms [NX|XX|GT|LT]",
        "Sets when a key expires, in Unix ms",
    ),
    generic("pexpiretime", ONE, FAST_READ, keys::expires_at_millis)
        .help("key", "Returns when a key expires, in Unix ms"),
    other("ping", "connection", TALK, connection::ping)
        .help("[message]", "Returns PONG, or the message"),
    string("psetex", ONE, WRITE, strings::set_for_millis).help(
        "key milliseconds value",
        "Sets a value and its time to live, in milliseconds",
    ),
    other("psubscribe", "pubsub", TALK_ALONE, pubsub::psubscribe).help(
        "pattern [pattern ...]",
        "Listens to all channels that match a pattern",
    ),
    generic("pttl", ONE, FAST_READ, keys::millis_left)
        .help("key", "Returns the time to live, in milliseconds"),
    other("pubsub", "pubsub", TALK_ALONE, pubsub::pubsub).help(
        "CHANNELS|NUMPAT|NUMSUB [argument ...]",
        "Lists the subscriptions on this node",
    ),
    other("punsubscribe", "pubsub", TALK_ALONE, pubsub::punsubscribe)
        .help("[pattern ...]", "Stops listening to patterns"),
    other("quit", "connection", TALK, connection::quit).help("[...]", "Closes the connection"),
    other("raft", "raft", ADMIN_ALONE, cluster::raft).help(
        "STATUS|MEMBERS|SNAPSHOT|TRANSFER [id]",
        "Shows the members, changes the leader, takes a snapshot",
    ),
    generic("randomkey", NONE, READ_ALONE, keyspace::random).help("", "Returns any key"),
    other("readonly", "cluster", TALK, connection::read_here)
        .help("", "Disables redirects to the leader for reads"),
    other("readwrite", "cluster", TALK, connection::read_at_leader).help("", "Cancels READONLY"),
    generic("rename", TWO, REMOVE, keys::rename).help("key new-name", "Renames a key"),
    generic("renamenx", TWO, FAST_REMOVE, keys::rename_if_missing)
        .help("key new-name", "Renames a key if the new name is free"),
    other("reset", "connection", TALK, connection::reset).help("", "Resets the connection state"),
    other("role", "server", TALK_ALONE, cluster::role).help("", "Returns the replication role"),
    other("scan", "generic", READ, server::scan).help(
        "cursor [MATCH pattern] [COUNT count] [TYPE type]",
        "Returns some keys, and a cursor for the next ones",
    ),
    other("script", "scripting", TALK, scripting::script).help(
        "EXISTS|FLUSH|LOAD [argument ...]",
        "Manages the script cache",
    ),
    other("select", "connection", TALK, connection::select)
        .help("index", "Chooses a database; there is only 0"),
    other("sentinel", "sentinel", TALK_ALONE, cluster::sentinel).help(
        "subcommand [argument ...]",
        "Reports the leader in Sentinel format",
    ),
    string("set", ONE, WRITE, strings::set).help(
        "key value [NX|XX] [GET] [EX seconds|PX ms|EXAT unix-time|PXAT unix-time-ms|KEEPTTL]",
        "Sets a value",
    ),
    string("setex", ONE, WRITE, strings::set_for_seconds).help(
        "key seconds value",
        "Sets a value and its time to live, in seconds",
    ),
    string("setnx", ONE, FAST_WRITE, strings::set_if_missing)
        .help("key value", "Sets a value if the key does not exist"),
    string("setrange", ONE, WRITE, strings::set_part)
        .help("key offset value", "Overwrites a part of a value"),
    other("slowlog", "server", ADMIN, slowlog::slow_log)
        .help("GET|LEN|RESET [count]", "Shows recent slow requests"),
    string("strlen", ONE, FAST_READ, strings::length)
        .help("key", "Returns the length of a value, in bytes"),
    other("subscribe", "pubsub", TALK_ALONE, pubsub::subscribe)
        .help("channel [channel ...]", "Listens to channels"),
    string("substr", ONE, READ, strings::part).help("key start end", "Returns a part of a value"),
    other("time", "server", TALK, server::time).help("", "Returns the clock of this node"),
    generic("touch", ALL, FAST_READ, keys::exist)
        .help("key [key ...]", "Counts the given keys that exist"),
    generic("ttl", ONE, FAST_READ, keys::time_left)
        .help("key", "Returns the time to live, in seconds"),
    generic("type", ONE, FAST_READ, keys::kind).help("key", "Returns the type of a value"),
    generic("unlink", ALL, FAST_REMOVE, keys::remove).help("key [key ...]", "Deletes keys"),
    other("unsubscribe", "pubsub", TALK_ALONE, pubsub::unsubscribe)
        .help("[channel ...]", "Stops listening to channels"),
    other("unwatch", "transactions", TALK, transactions::unwatch)
        .help("", "Stops watching all keys"),
    other("wait", "generic", TALK_ALONE, cluster::wait).help(
        "replicas timeout",
        "Returns how many other nodes have every write",
    ),
    other("watch", "transactions", TALK, transactions::watch)
        .help("key [key ...]", "Aborts the next EXEC if a key changes"),
];

/// The longest name of a command.
const LONGEST: usize = 16;

/// Looks up a command by name, ignoring case.
pub fn named(name: &[u8]) -> Option<&'static Spec> {
    let mut small = [0; LONGEST];
    let small = small.get_mut(..name.len())?;
    small.copy_from_slice(name);
    small.make_ascii_lowercase();
    let found = COMMANDS.binary_search_by(|spec| spec.name.as_bytes().cmp(small));
    found.ok().map(|place| &COMMANDS[place])
}

/// Looks up a command and checks its arity, or returns the error reply.
pub fn find(words: &[Bytes]) -> Result<&'static Spec, Value> {
    let Some(spec) = words.first().and_then(|name| named(name)) else {
        return Err(unknown_command(words));
    };
    let count = words.len() as i64;
    match spec.arity {
        arity if arity >= 0 && count != arity || count < -arity => Err(wrong_arity(spec.name)),
        _ => Ok(spec),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::redis::commands::spec::keys_of;

    #[test]
    fn the_table_is_in_order_so_that_every_command_is_found() {
        assert!(COMMANDS.is_sorted_by_key(|spec| spec.name));
        for spec in COMMANDS {
            assert!(spec.name.len() <= LONGEST);
            let found = named(spec.name.to_ascii_uppercase().as_bytes());
            assert!(found.is_some_and(|found| found.name == spec.name));
        }
        assert!(named(b"lpush").is_none());
        assert!(named(&[b'a'; 1000]).is_none());
    }

    #[test]
    fn errors_are_those_that_clients_compare() {
        let error = |line: &str| {
            let words: Vec<Bytes> = line
                .split(' ')
                .map(|word| Bytes::from(word.to_string()))
                .collect();
            match find(&words) {
                Err(Value::Error(text)) => text.into_owned(),
                _ => panic!("{line} is no error"),
            }
        };
        assert_eq!(
            error("LPUSH a b"),
            "ERR unknown command 'LPUSH', with args beginning with: 'a' 'b' "
        );
        assert_eq!(
            error("Get"),
            "ERR wrong number of arguments for 'get' command"
        );
        assert_eq!(
            error("set a"),
            "ERR wrong number of arguments for 'set' command"
        );
    }

    #[test]
    fn the_keys_of_a_command_are_where_the_table_says() {
        let keys = |line: &str| {
            let words: Vec<Bytes> = line
                .split(' ')
                .map(|word| Bytes::from(word.to_string()))
                .collect();
            let spec = find(&words).unwrap();
            let keys: Vec<Bytes> = keys_of(spec, &words).cloned().collect();
            keys
        };
        assert_eq!(keys("mset a 1 b 2"), ["a", "b"]);
        assert_eq!(keys("del a b c"), ["a", "b", "c"]);
        assert_eq!(keys("get a"), ["a"]);
        assert!(keys("ping").is_empty());
    }
}
