//! The command table, which drives dispatch and `COMMAND`. `docs/redis.md` lists the same commands.

use bytes::Bytes;

use super::spec::{Handler, NO_MULTI, Spec, arity};
use super::{
    client, cluster, connection, keys, keyspace, limits, pubsub, scripting, server, slowlog,
    strings, transactions,
};
use crate::redis::client::state::ClientState;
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
const CONN: Flags = &["noscript", "loading", "stale", "fast"];
const ADMIN: Flags = &["admin", "noscript", "loading", "stale"];

// For commands that are not allowed inside `MULTI`.
const READ_NO_MULTI: Flags = &["readonly", NO_MULTI];
const REMOVE_NO_MULTI: Flags = &["write", NO_MULTI];
const CONN_NO_MULTI: Flags = &["noscript", "loading", "stale", "fast", NO_MULTI];
const ADMIN_NO_MULTI: Flags = &["admin", "noscript", "loading", "stale", NO_MULTI];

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
        syntax: "",
        summary: "",
        handler: Handler::Store(plan),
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
    plan: fn(&mut ClientState, &[Bytes]) -> Plan,
) -> Spec {
    Spec {
        name,
        arity: 1,
        flags,
        keys: NONE,
        group,
        syntax: "",
        summary: "",
        handler: Handler::Client(plan),
    }
}

impl Spec {
    /// Sets the syntax, which determines the arity, and the summary.
    const fn help(self, syntax: &'static str, summary: &'static str) -> Self {
        Self {
            arity: arity(syntax),
            syntax,
            summary,
            ..self
        }
    }
}

/// All commands, sorted by name.
pub const COMMANDS: &[Spec] = &[
    other("acl", "server", CONN, client::acl)
        .help("WHOAMI|USERS|LIST", "Shows users; kvcli user changes them"),
    string("append", ONE, FAST_WRITE, strings::append)
        .help("key value", "Adds bytes at the end of a value"),
    other("auth", "connection", CONN, connection::auth)
        .help("[username] password", "Logs in as a user"),
    other("client", "connection", CONN, client::client).help(
        "CACHING|CAPA|GETNAME|GETREDIR|ID|INFO|KILL|LIST|NO-EVICT|NO-TOUCH|PAUSE|REPLY|SETINFO|\
         SETNAME|TRACKING|TRACKINGINFO|UNPAUSE [argument ...]",
        "Names, lists and disconnects clients",
    ),
    other("cluster", "cluster", CONN_NO_MULTI, cluster::cluster).help(
        "INFO|MYID|NODES|SHARDS|SLOTS|KEYSLOT [key]",
        "Reports the leader in Redis Cluster format",
    ),
    other("command", "server", CONN, server::command).help(
        "[COUNT|DOCS|GETKEYS|INFO|LIST [argument ...]]",
        "Describes the commands",
    ),
    other("config", "server", ADMIN, server::config)
        .help("GET|SET [name ...]", "Shows the settings"),
    generic("copy", TWO, WRITE, keys::copy).help(
        "source destination [REPLACE]",
        "Copies a value and its time to live to another key",
    ),
    generic("dbsize", NONE, READ_NO_MULTI, keyspace::size).help("", "Counts all keys"),
    string("decr", ONE, FAST_WRITE, strings::decrement).help("key", "Subtracts one from a number"),
    string("decrby", ONE, FAST_WRITE, strings::decrement_by)
        .help("key amount", "Subtracts from a number"),
    generic("del", ALL, REMOVE, keys::remove).help("key [key ...]", "Deletes keys"),
    other("discard", "transactions", CONN, transactions::discard)
        .help("", "Drops the commands since MULTI"),
    other("echo", "connection", CONN, connection::echo).help("message", "Returns the message"),
    other("eval", "scripting", CONN_NO_MULTI, scripting::eval).help(
        "script numkeys [key ...] [arg ...]",
        "Runs a supported lock or counter script",
    ),
    other("evalsha", "scripting", CONN_NO_MULTI, scripting::eval_known).help(
        "sha1 numkeys [key ...] [arg ...]",
        "As EVAL, for a script that this node has seen",
    ),
    other("exec", "transactions", CONN, transactions::execute)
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
    generic("flushall", NONE, REMOVE_NO_MULTI, keyspace::flush)
        .help("[ASYNC|SYNC]", "Deletes all keys"),
    generic("flushdb", NONE, REMOVE_NO_MULTI, keyspace::flush)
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
    other("hello", "connection", CONN, connection::hello).help(
        "[2|3 [AUTH username password] [SETNAME name]]",
        "Chooses RESP2 or RESP3",
    ),
    string("incr", ONE, FAST_WRITE, strings::increment).help("key", "Adds one to a number"),
    string("incrby", ONE, FAST_WRITE, strings::increment_by).help("key amount", "Adds to a number"),
    string("incrbyfloat", ONE, FAST_WRITE, strings::increment_float)
        .help("key amount", "Adds a decimal number"),
    other("info", "server", CONN_NO_MULTI, server::info).help(
        "[section ...]",
        "Returns the state of this node and its cluster",
    ),
    generic("keys", NONE, READ_NO_MULTI, keyspace::find)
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
    other("multi", "transactions", CONN, transactions::begin).help("", "Begins a transaction"),
    other("object", "generic", READ, server::object).help(
        "ENCODING|FREQ|IDLETIME|REFCOUNT [key]",
        "Tells how Redis would store a value",
    ),
    other("once", "raft", CONN_NO_MULTI, transactions::once).help(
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
    other("ping", "connection", CONN, connection::ping)
        .help("[message]", "Returns PONG, or the message"),
    string("psetex", ONE, WRITE, strings::set_for_millis).help(
        "key milliseconds value",
        "Sets a value and its time to live, in milliseconds",
    ),
    other("psubscribe", "pubsub", CONN_NO_MULTI, pubsub::psubscribe).help(
        "pattern [pattern ...]",
        "Listens to all channels that match a pattern",
    ),
    generic("pttl", ONE, FAST_READ, keys::millis_left)
        .help("key", "Returns the time to live, in milliseconds"),
    other("pubsub", "pubsub", CONN_NO_MULTI, pubsub::pubsub).help(
        "CHANNELS|NUMPAT|NUMSUB [argument ...]",
        "Lists the subscriptions on this node",
    ),
    other(
        "punsubscribe",
        "pubsub",
        CONN_NO_MULTI,
        pubsub::punsubscribe,
    )
    .help("[pattern ...]", "Stops listening to patterns"),
    other("quit", "connection", CONN, connection::quit).help("[...]", "Closes the connection"),
    other("raft", "raft", ADMIN_NO_MULTI, cluster::raft).help(
        "STATUS|MEMBERS|SNAPSHOT|TRANSFER [id]",
        "Shows the members, changes the leader, takes a snapshot",
    ),
    generic("randomkey", NONE, READ_NO_MULTI, keyspace::random).help("", "Returns any key"),
    other("readonly", "cluster", CONN, connection::read_here)
        .help("", "Disables redirects to the leader for reads"),
    other("readwrite", "cluster", CONN, connection::read_at_leader).help("", "Cancels READONLY"),
    generic("rename", TWO, REMOVE, keys::rename).help("key new-name", "Renames a key"),
    generic("renamenx", TWO, FAST_REMOVE, keys::rename_if_missing)
        .help("key new-name", "Renames a key if the new name is free"),
    other("reset", "connection", CONN, connection::reset).help("", "Resets the connection state"),
    other("role", "server", CONN_NO_MULTI, cluster::role).help("", "Returns the replication role"),
    other("scan", "generic", READ, server::scan).help(
        "cursor [MATCH pattern] [COUNT count] [TYPE type]",
        "Returns some keys, and a cursor for the next ones",
    ),
    other("script", "scripting", CONN, scripting::script).help(
        "EXISTS|FLUSH|LOAD [argument ...]",
        "Manages the script cache",
    ),
    other("select", "connection", CONN, connection::select)
        .help("index", "Chooses a database; there is only 0"),
    other("sentinel", "sentinel", CONN_NO_MULTI, cluster::sentinel).help(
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
    other("subscribe", "pubsub", CONN_NO_MULTI, pubsub::subscribe)
        .help("channel [channel ...]", "Listens to channels"),
    string("substr", ONE, READ, strings::part).help("key start end", "Returns a part of a value"),
    other("time", "server", CONN, server::time).help("", "Returns the clock of this node"),
    generic("touch", ALL, FAST_READ, keys::exist)
        .help("key [key ...]", "Counts the given keys that exist"),
    generic("ttl", ONE, FAST_READ, keys::time_left)
        .help("key", "Returns the time to live, in seconds"),
    generic("type", ONE, FAST_READ, keys::kind).help("key", "Returns the type of a value"),
    generic("unlink", ALL, FAST_REMOVE, keys::remove).help("key [key ...]", "Deletes keys"),
    other("unsubscribe", "pubsub", CONN_NO_MULTI, pubsub::unsubscribe)
        .help("[channel ...]", "Stops listening to channels"),
    other("unwatch", "transactions", CONN, transactions::unwatch)
        .help("", "Stops watching all keys"),
    other("wait", "generic", CONN_NO_MULTI, cluster::wait).help(
        "replicas timeout",
        "Returns how many other nodes have every write",
    ),
    other("watch", "transactions", CONN, transactions::watch)
        .help("key [key ...]", "Aborts the next EXEC if a key changes"),
];

/// The longest name of a command.
const LONGEST: usize = 16;

/// Looks up a command by name, ignoring case.
pub fn by_name(name: &[u8]) -> Option<&'static Spec> {
    let mut small = [0; LONGEST];
    let small = small.get_mut(..name.len())?;
    small.copy_from_slice(name);
    small.make_ascii_lowercase();
    let found = COMMANDS.binary_search_by(|spec| spec.name.as_bytes().cmp(small));
    found.ok().map(|index| &COMMANDS[index])
}

/// Looks up a command and checks its arity and size, or returns the error reply.
pub fn find(args: &[Bytes]) -> Result<&'static Spec, Value> {
    let Some(spec) = args.first().and_then(|name| by_name(name)) else {
        return Err(unknown_command(args));
    };
    let count = args.len() as i64;
    match spec.arity {
        arity if arity >= 0 && count != arity || count < -arity => Err(wrong_arity(spec.name)),
        _ => limits::check_size(spec, args).map(|()| spec),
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
            let found = by_name(spec.name.to_ascii_uppercase().as_bytes());
            assert!(found.is_some_and(|found| found.name == spec.name));
        }
        assert!(by_name(b"lpush").is_none());
        assert!(by_name(&[b'a'; 1000]).is_none());
    }

    #[test]
    fn errors_are_those_that_clients_compare() {
        let error = |line: &str| {
            let args: Vec<Bytes> = line
                .split(' ')
                .map(|arg| Bytes::from(arg.to_string()))
                .collect();
            match find(&args) {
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
            let args: Vec<Bytes> = line
                .split(' ')
                .map(|arg| Bytes::from(arg.to_string()))
                .collect();
            let spec = find(&args).unwrap();
            let keys: Vec<Bytes> = keys_of(spec, &args).cloned().collect();
            keys
        };
        assert_eq!(keys("mset a 1 b 2"), ["a", "b"]);
        assert_eq!(keys("del a b c"), ["a", "b", "c"]);
        assert_eq!(keys("get a"), ["a"]);
        assert!(keys("ping").is_empty());
    }
}
