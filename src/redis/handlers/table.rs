//! Looks up commands, here and then in the store's table. `docs/reference/redis-commands.md` lists
//! the same ones.

use std::sync::LazyLock;

use bytes::Bytes;

use super::{
    acl, client, client_admin, cluster, config, connection, info, introspection, keyspace, latency,
    limits, memory, persistence, pubsub, scripting, slowlog, transactions,
};
use crate::kv::redis::table::{
    self as store, ADMIN, ALL, BLOCK, Flags, NO_MULTI, NONE, READ, Row, Spec, Table, WRITE,
};
use crate::redis::args::Word;
use crate::redis::blocking;
use crate::redis::client::state::ClientState;
use crate::redis::command::{Command, Handler};
use crate::redis::errors::unknown_command;
use crate::redis::plan::Plan;
use crate::redis::{subcommands, unsupported};
use crate::resp::{Value, wrong_arity};

const fn row(
    usage: &'static str,
    flags: Flags,
    handler: Handler,
    summary: &'static str,
) -> Row<Handler> {
    Row { usage, flags, keys: NONE, handler, summary }
}

#[rustfmt::skip]
const CONNECTION: &[Row<Handler>] = &[
    row("auth [username] password", 0, connection::auth, "Logs in as a user"),
    row("client CACHING|CAPA|GETNAME|GETREDIR|ID|INFO|KILL|LIST|NO-EVICT|NO-TOUCH|PAUSE|REPLY|\
        SETINFO|SETNAME|TRACKING|TRACKINGINFO|UNBLOCK|UNPAUSE [argument ...]", 0, client::client,
        "Names, lists and disconnects clients"),
    row("echo message", 0, connection::echo, "Returns the message"),
    row("hello [2|3 [AUTH username password] [SETNAME name]]", 0, connection::hello,
        "Chooses RESP2 or RESP3"),
    row("ping [message]", 0, connection::ping, "Returns PONG, or the message"),
    row("quit [...]", 0, connection::quit, "Closes the connection"),
    row("reset", 0, connection::reset, "Resets the connection state"),
    row("select index", 0, connection::select, "Chooses a database"),
];

#[rustfmt::skip]
const SERVER: &[Row<Handler>] = &[
    row("acl CAT|DRYRUN|GENPASS|GETUSER|LIST|LOG|USERS|WHOAMI [argument ...]", 0, acl::acl,
        "Shows users; kvcli user changes them"),
    row("bgrewriteaof", ADMIN | NO_MULTI, persistence::compact, "Starts a snapshot of this node"),
    row("bgsave [SCHEDULE]", ADMIN | NO_MULTI, persistence::save_in_background,
        "Starts a snapshot of this node"),
    row("command [COUNT|DOCS|GETKEYS|GETKEYSANDFLAGS|INFO|LIST [argument ...]]", 0,
        introspection::command, "Describes the commands"),
    row("config GET|RESETSTAT|REWRITE|SET [name ...]", ADMIN, config::config, "Shows the settings"),
    row("info [section ...]", 0, info::info, "Returns the state of this node and its cluster"),
    row("lastsave", 0, persistence::last_save, "Returns the time of this node's last snapshot"),
    row("latency DOCTOR|GRAPH|HISTOGRAM|HISTORY|LATEST|RESET [name ...]", ADMIN, latency::latency,
        "Shows how long commands take"),
    row("lolwut [VERSION version]", 0, introspection::lolwut, "Returns the version"),
    row("module LIST [...]", 0, introspection::module, "There are no modules"),
    row("monitor", ADMIN | NO_MULTI, client_admin::monitor, "Shows the commands at this node"),
    row("role", NO_MULTI, cluster::role, "Returns the replication role"),
    row("save", ADMIN | NO_MULTI, persistence::save, "Takes a snapshot of this node"),
    row("slowlog GET|LEN|RESET [count]", ADMIN, slowlog::slow_log, "Shows recent slow requests"),
    row("time", 0, info::time, "Returns the Unix time of the cluster"),
];

/// Inside a transaction, the store's commands of these names take their place, except for `WAIT`.
#[rustfmt::skip]
const GENERIC: &[Row<Handler>] = &[
    row("flushall [ASYNC|SYNC]", WRITE, keyspace::flush, "Deletes the keys of all databases"),
    row("flushdb [ASYNC|SYNC]", WRITE, keyspace::flush, "Deletes the keys of the database"),
    row("scan cursor [MATCH pattern] [COUNT count] [TYPE type]", READ, keyspace::scan,
        "Returns some keys, and a cursor for the next ones"),
    row("wait replicas timeout", 0, cluster::wait, "Returns how many other nodes have every write"),
    row("waitaof local replicas timeout", 0, cluster::wait,
        "Returns how many nodes have every write on disk"),
];

#[rustfmt::skip]
const PUBSUB: &[Row<Handler>] = &[
    row("psubscribe pattern [pattern ...]", NO_MULTI, pubsub::subscribe,
        "Listens to all channels that match a pattern"),
    row("punsubscribe [pattern ...]", NO_MULTI, pubsub::unsubscribe, "Stops listening to patterns"),
    row("ssubscribe channel [channel ...]", NO_MULTI, pubsub::subscribe,
        "Listens to shard channels"),
    row("subscribe channel [channel ...]", NO_MULTI, pubsub::subscribe, "Listens to channels"),
    row("sunsubscribe [channel ...]", NO_MULTI, pubsub::unsubscribe,
        "Stops listening to shard channels"),
    row("unsubscribe [channel ...]", NO_MULTI, pubsub::unsubscribe, "Stops listening to channels"),
];

#[rustfmt::skip]
const TRANSACTIONS: &[Row<Handler>] = &[
    row("discard", 0, transactions::discard, "Drops the commands since MULTI"),
    row("exec", 0, transactions::execute, "Executes the queued commands atomically"),
    row("multi", 0, transactions::begin, "Begins a transaction"),
    row("unwatch", 0, transactions::unwatch, "Stops watching all keys"),
    Row { keys: ALL, ..row("watch key [key ...]", 0, transactions::watch,
        "Aborts the next EXEC if a key changes") },
];

#[rustfmt::skip]
const GROUPS: &[(&str, &[Row<Handler>])] = &[
    ("connection", CONNECTION),
    ("server", SERVER),
    ("generic", GENERIC),
    ("pubsub", PUBSUB),
    ("transactions", TRANSACTIONS),
    ("scripting", &[
        row("function DELETE|DUMP|FLUSH|KILL|LIST|LOAD|RESTORE|STATS [argument ...]", 0,
            scripting::function, "Manages function libraries"),
        row("script EXISTS|FLUSH|KILL|LOAD [argument ...]", 0, scripting::script,
            "Manages the script cache"),
    ]),
    ("cluster", &[
        row("cluster INFO|MYID|NODES|SHARDS|SLOTS|KEYSLOT [key]", NO_MULTI, cluster::cluster,
            "Reports the leader in Redis Cluster format"),
        row("readonly", 0, connection::read_here, "Disables redirects to the leader for reads"),
        row("readwrite", 0, connection::read_at_leader, "Cancels READONLY"),
    ]),
    ("sentinel", &[
        row("sentinel GET-MASTER-ADDR-BY-NAME|MASTER|MASTERS|REPLICAS|SENTINELS|SLAVES [name]",
            NO_MULTI, cluster::sentinel, "Reports the leader in Sentinel format"),
    ]),
    ("raft", &[
        row("once OPEN|client [number command ...]", NO_MULTI, transactions::once,
            "Executes a numbered write once, even if it is repeated"),
        row("raft STATUS|MEMBERS|SNAPSHOT|TRANSFER [id]", ADMIN | NO_MULTI, cluster::raft,
            "Shows the members, changes the leader, takes a snapshot"),
    ]),
];

static OWN: LazyLock<Table<Handler>> = LazyLock::new(|| Table::new(GROUPS));

impl Command {
    /// Looks up a command, ignoring case.
    pub fn named(name: &[u8]) -> Option<Self> {
        let own = OWN.get(name).map(|(spec, handler)| Self {
            spec,
            handler: Some(handler),
            number: 2 * spec.place + 1,
        });
        own.or_else(|| Self::of_store(name))
    }

    /// Looks up a command and checks its arity and size, or returns the error reply.
    pub fn find(args: &[impl Word]) -> Result<Self, Value> {
        let command = args.first().and_then(|name| Self::named(name));
        let unknown = || unsupported::error(args).unwrap_or_else(|| unknown_command(args));
        let mut command = command.ok_or_else(unknown)?;
        if let Some(handler) = local_subcommand(command.spec, args) {
            command.handler = Some(handler);
        }

        if !command.spec.accepts(args.len()) {
            return Err(wrong_arity(command.spec.name));
        }
        limits::check_size(command.spec, args, command.is_of_store()).map(|()| command)
    }

    /// Runs the handler.
    pub fn plan(self, client: &mut ClientState, args: &[Bytes]) -> Plan {
        match self.handler.map(|handler| handler(client, args)) {
            Some(Plan::UnknownSubcommand) => self.spec.unknown_subcommand(args).into(),
            Some(plan) => plan,
            None if self.spec.is(BLOCK) => blocking::plan(client, args),
            None => Plan::Call(client.call(args.to_vec())),
        }
    }
}

/// Whether a transaction passes the command to the store as it is.
pub fn is_store_call(command: Command, args: &[impl Word]) -> bool {
    command.is_of_store()
        || Command::of_store(&args[0]).is_some() && local_subcommand(command.spec, args).is_none()
}

/// The handler of a subcommand that this node answers, even if the store has the command.
fn local_subcommand(spec: &Spec, args: &[impl Word]) -> Option<Handler> {
    if args.len() != 2 {
        return None;
    }
    match subcommands::find(spec, args)?.parts() {
        (_, "help") => Some(introspection::help),
        ("memory", "doctor") => Some(memory::doctor),
        ("memory", "stats") => Some(memory::stats),
        _ => None,
    }
}

/// All commands, sorted by name.
pub fn all_commands() -> impl Iterator<Item = Command> {
    let mut names: Vec<_> =
        OWN.specs().chain(store::public_specs()).map(|spec| spec.name).collect();
    names.sort_unstable();
    names.dedup();
    names.into_iter().filter_map(|name| Command::named(name.as_bytes()))
}
