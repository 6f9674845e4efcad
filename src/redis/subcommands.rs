//! The subcommands of commands such as `CONFIG`, for `HELP`, `COMMAND` and the statistics.

use crate::kv::redis::table::{Keys, Spec, arity};
use crate::redis::args::Word;
use crate::resp::Value;

/// One subcommand. Its command's handler checks the arguments.
pub struct Subcommand {
    /// The command and the subcommand, such as `config|get`.
    pub name: &'static str,
    pub syntax: &'static str,
    pub summary: &'static str,
    /// Whether only administrators may call it.
    pub is_admin: bool,
}

const fn any(name: &'static str, syntax: &'static str, summary: &'static str) -> Subcommand {
    Subcommand { name, syntax, summary, is_admin: false }
}

const fn admin(name: &'static str, syntax: &'static str, summary: &'static str) -> Subcommand {
    Subcommand { is_admin: true, ..any(name, syntax, summary) }
}

const HELP: &str = "Lists the subcommands";

/// Sorted by name.
#[rustfmt::skip]
pub static ALL: &[Subcommand] = &[
    any("acl|cat", "[category]", "Lists the command categories, or the commands of one"),
    admin("acl|dryrun", "username command [argument ...]", "Checks a command's permissions"),
    any("acl|genpass", "[bits]", "Returns a random password"),
    admin("acl|getuser", "username", "Returns a user's permissions"),
    any("acl|help", "", HELP),
    admin("acl|list", "", "Lists the users with their permissions"),
    admin("acl|log", "[count|RESET]", "Returns or clears this node's recent denials"),
    admin("acl|users", "", "Lists the user names"),
    any("acl|whoami", "", "Returns the connection's user name"),
    any("client|caching", "YES|NO", "Chooses whether the next command is tracked"),
    any("client|capa", "capability [capability ...]", "Announces what the client supports"),
    any("client|getname", "", "Returns the connection's name"),
    any("client|getredir", "", "Returns the id of the client that gets the invalidations"),
    any("client|help", "", HELP),
    any("client|id", "", "Returns the connection's id"),
    any("client|info", "", "Describes the connection"),
    admin("client|kill", "address|filter [value ...]", "Disconnects clients"),
    admin("client|list", "[TYPE type] [ID id ...]", "Describes the clients"),
    any("client|no-evict", "ON|OFF", "Sets the connection's no-evict flag"),
    any("client|no-touch", "ON|OFF", "Sets the connection's no-touch flag"),
    admin("client|pause", "timeout [WRITE|ALL]", "Suspends clients"),
    any("client|reply", "ON|OFF|SKIP", "Turns replies on or off"),
    any("client|setinfo", "LIB-NAME|LIB-VER value", "Records the client library"),
    any("client|setname", "name", "Names the connection"),
    any("client|tracking", "ON|OFF [option ...]", "Turns invalidation messages on or off"),
    any("client|trackinginfo", "", "Returns the connection's tracking options"),
    admin("client|unblock", "id [TIMEOUT|ERROR]", "Ends a client's blocking command"),
    admin("client|unpause", "", "Resumes clients"),
    any("cluster|help", "", HELP),
    any("cluster|info", "", "Returns the state of the cluster"),
    any("cluster|keyslot", "key", "Returns the hash slot of a key"),
    any("cluster|myid", "", "Returns this node's id"),
    any("cluster|nodes", "", "Lists the members as text"),
    any("cluster|shards", "", "Lists the members as one shard"),
    any("cluster|slots", "", "Assigns all slots to the leader"),
    any("command|count", "", "Counts the commands"),
    any("command|docs", "[name ...]", "Returns the documentation of commands"),
    any("command|getkeys", "command [argument ...]", "Returns the keys of a command"),
    any("command|getkeysandflags", "command [argument ...]", "Returns keys and their use"),
    any("command|help", "", HELP),
    any("command|info", "[name ...]", "Returns the arity, flags and key positions of commands"),
    any("command|list", "[FILTERBY MODULE|ACLCAT|PATTERN value]", "Lists the command names"),
    any("config|get", "pattern [pattern ...]", "Returns settings"),
    any("config|help", "", HELP),
    admin("config|resetstat", "", "Resets this node's statistics"),
    any("config|rewrite", "", "Fails: the config file is never rewritten"),
    admin("config|set", "name value [name value ...]", "Changes settings"),
    admin("function|delete", "library", "Deletes a library"),
    any("function|dump", "", "Returns all libraries as a payload"),
    admin("function|flush", "[ASYNC|SYNC]", "Deletes all libraries"),
    any("function|help", "", HELP),
    any("function|kill", "", "Fails: a function is stopped at its time limit"),
    any("function|list", "[LIBRARYNAME pattern] [WITHCODE]", "Lists the libraries"),
    admin("function|load", "[REPLACE] code", "Loads a library"),
    admin("function|restore", "payload [FLUSH|APPEND|REPLACE]", "Loads libraries from a payload"),
    any("function|stats", "", "Counts the libraries and functions"),
    any("latency|doctor", "", "Summarizes the latency spikes"),
    any("latency|graph", "event", "Draws the latency spikes"),
    any("latency|help", "", HELP),
    any("latency|histogram", "[command ...]", "Returns the latency distribution of commands"),
    any("latency|history", "event", "Returns the latency spikes"),
    any("latency|latest", "", "Returns the last and the highest latency spike"),
    admin("latency|reset", "[event ...]", "Deletes the latency spikes"),
    any("memory|doctor", "", "Compares the memory usage with the quota"),
    any("memory|help", "", HELP),
    any("memory|stats", "", "Returns this node's memory usage"),
    any("memory|usage", "key [SAMPLES count]", "Estimates the memory of a key"),
    any("module|help", "", HELP),
    any("module|list", "", "Returns an empty list: modules are not supported"),
    any("object|encoding", "key", "Returns the name of a value's encoding"),
    any("object|freq", "key", "Returns a key's access frequency"),
    any("object|help", "", HELP),
    any("object|idletime", "key", "Returns a key's idle time"),
    any("object|refcount", "key", "Returns a value's reference count"),
    admin("pubsub|channels", "[pattern]", "Lists the channels that have subscribers"),
    any("pubsub|help", "", HELP),
    admin("pubsub|numpat", "", "Counts the subscribed patterns"),
    any("pubsub|numsub", "[channel ...]", "Counts the subscribers of channels"),
    admin("pubsub|shardchannels", "[pattern]", "Lists the shard channels that have subscribers"),
    any("pubsub|shardnumsub", "[channel ...]", "Counts the subscribers of shard channels"),
    any("raft|help", "", HELP),
    any("raft|members", "", "Lists the members"),
    admin("raft|snapshot", "", "Starts a snapshot, and returns its index"),
    any("raft|status", "", "Returns this node's role, term and indexes"),
    admin("raft|transfer", "[id]", "Transfers leadership"),
    any("script|exists", "sha1 [sha1 ...]", "Returns whether scripts are loaded"),
    any("script|flush", "[ASYNC|SYNC]", "Deletes all scripts"),
    any("script|help", "", HELP),
    any("script|kill", "", "Fails: a script is stopped at its time limit"),
    any("script|load", "script", "Loads a script, and returns its SHA-1"),
    any("sentinel|get-master-addr-by-name", "name", "Returns the leader's address"),
    any("sentinel|help", "", HELP),
    any("sentinel|master", "name", "Describes the leader"),
    any("sentinel|masters", "", "Describes the leader under each master name"),
    any("sentinel|replicas", "name", "Describes the followers"),
    any("sentinel|sentinels", "name", "Describes the other members"),
    any("sentinel|slaves", "name", "Describes the followers"),
    admin("slowlog|get", "[count]", "Returns recent slow requests"),
    any("slowlog|help", "", HELP),
    admin("slowlog|len", "", "Counts the entries"),
    admin("slowlog|reset", "", "Deletes all entries"),
    any("xgroup|create", "key group id|$ [MKSTREAM] [ENTRIESREAD count]", "Creates a group"),
    any("xgroup|createconsumer", "key group consumer", "Creates a consumer"),
    any("xgroup|delconsumer", "key group consumer", "Deletes a consumer"),
    any("xgroup|destroy", "key group", "Deletes a group"),
    any("xgroup|help", "", HELP),
    any("xgroup|setid", "key group id|$ [ENTRIESREAD count]", "Sets a group's last delivered id"),
    any("xinfo|consumers", "key group", "Describes the consumers of a group"),
    any("xinfo|groups", "key", "Describes the groups of a stream"),
    any("xinfo|help", "", HELP),
    any("xinfo|stream", "key [FULL [COUNT count]]", "Describes a stream"),
];

impl Subcommand {
    /// The command's name, and the subcommand's own.
    pub fn parts(&self) -> (&'static str, &'static str) {
        self.name.split_once('|').unwrap_or((self.name, ""))
    }

    /// As [`Spec::arity`], counting both names.
    pub fn arity(&self) -> i64 {
        let arity = arity(self.syntax);
        arity + arity.signum()
    }
}

/// The subcommands of a command; empty for most commands.
pub fn of(spec: &Spec) -> &'static [Subcommand] {
    &ALL[places(spec)]
}

#[inline]
fn places(spec: &Spec) -> std::ops::Range<usize> {
    // Most commands begin with a key or count their keys, and so skip the search.
    if spec.syntax.starts_with("key") || matches!(spec.keys, Keys::Counted(_)) {
        return 0..0;
    }
    search(spec)
}

#[inline(never)]
fn search(spec: &Spec) -> std::ops::Range<usize> {
    let command_name = |subcommand: &Subcommand| subcommand.parts().0;
    let start = ALL.partition_point(|subcommand| command_name(subcommand) < spec.name);
    let own = ALL[start..].iter().take_while(|subcommand| command_name(subcommand) == spec.name);
    start..start + own.count()
}

/// The index in [`ALL`] of the subcommand that a call names.
#[inline]
pub fn position(spec: &Spec, args: &[impl Word]) -> Option<usize> {
    let word = args.get(1)?;
    places(spec).find(|place| word.eq_ignore_ascii_case(ALL[*place].parts().1.as_bytes()))
}

/// The subcommand that a call names.
pub fn find(spec: &Spec, args: &[impl Word]) -> Option<&'static Subcommand> {
    position(spec, args).map(|place| &ALL[place])
}

/// The reply to `HELP`.
pub fn help(spec: &Spec) -> Value {
    let command = spec.name.to_ascii_uppercase();
    let mut lines = vec![format!("{command} <subcommand> [argument ...], with one of:")];
    for subcommand in of(spec) {
        let (_, name) = subcommand.parts();
        let name = name.to_ascii_uppercase();
        lines.push(format!("{name} {}", subcommand.syntax).trim_end().into());
        lines.push(format!("    {}.", subcommand.summary));
    }
    Value::Array(lines.into_iter().map(|line| Value::Simple(line.into())).collect())
}
