//! The command table, which drives parsing, help, completion and hints, and the shell's built-ins.

use super::{
    backup, database, doctor, du, history, keys, lease, lock, member, nodes, quota, show, tls, top,
    ttl, txn, user, verify, watch,
};
use crate::cli::migrate;
use crate::cli::parse::lexer;
use crate::cli::parse::request::{Command, Format};
use crate::cli::parse::spec::{Operand, Spec, nearest};
use crate::redis::names;

/// Finds a command by one of its names, in upper or lower case.
pub fn find(name: &[u8]) -> Option<&'static Spec> {
    commands().find(|spec| spec.names().any(|known| known.as_bytes().eq_ignore_ascii_case(name)))
}

/// What to do instead, for words that users know from other tools.
const ADVICE: &[(&[&str], &str)] = &[
    (&["keys"], "use scan [PREFIX] --keys --all, or redis-cli for a pattern"),
    (&["ls", "list"], "use scan [PREFIX] --keys for keys, or member list for nodes"),
    (&["leader"], "use status for the cluster's leader, or leader NAME for an election's"),
    (&["endpoint"], "use status for the state of each node, or doctor to check their health"),
    (
        &["kill"],
        "kvcli stops no node; use transfer to change the leader, or scripts/cluster.sh kill \
         leader in another terminal for a cluster of scripts/run.sh",
    ),
    (
        &["log", "logs"],
        "use status for each node's log index, or watch for changes to keys; kvnode writes its \
         messages to standard error",
    ),
    // It does not clear the screen as in redis-cli, because in a `txn` the same word deletes keys.
    (&["clear", "cls"], "press Ctrl-L to clear the screen; to delete keys, see help delete"),
    (&["auth", "login"], "to log in, start kvcli with --user NAME; to add users, see help user"),
    (&["kvcli"], "omit the word kvcli, and give options such as --cluster when you start it"),
];

/// The entry of [`ADVICE`] for a word, in upper or lower case.
pub(crate) fn advice(name: &[u8]) -> Option<&'static str> {
    let is_name = |known: &&str| known.as_bytes().eq_ignore_ascii_case(name);
    ADVICE.iter().find(|(names, _)| names.iter().any(is_name)).map(|(_, advice)| *advice)
}

/// The error for a name that [`find`] does not know. An exact Redis command is no typo, even if it
/// resembles a command of kvcli, as `hset` resembles `set`.
pub(crate) fn unknown(name: &[u8]) -> String {
    let command_names = commands().flat_map(Spec::names);
    let hint = if let Some(advice) = advice(name) {
        advice.to_string()
    } else if names::is_served(name) {
        "this is a Redis command: run it with redis-cli, on the same host and port".to_string()
    } else if let Some(advice) = names::advice(name) {
        format!("redis-cli cannot run it here either, because {advice}")
    } else if let Some(near) = nearest(&String::from_utf8_lossy(name), command_names) {
        format!("did you mean {near}?")
    } else {
        // The word resembles no command, so it may be a misplaced secret.
        return "unknown command: run help for a list".into();
    };
    format!("unknown command {}: {hint}", lexer::excerpt(name))
}

/// The commands for one task, which help lists under one heading.
pub struct Group {
    pub title: &'static str,
    /// The commands, in the order in which help lists them.
    pub commands: &'static [Spec],
}

/// All commands, in the order in which help lists them.
pub fn commands() -> impl Iterator<Item = &'static Spec> {
    GROUPS.iter().flat_map(|group| group.commands)
}

/// The only list of the commands, so each command has a group.
pub static GROUPS: &[Group] = &[
    Group {
        title: "Basics",
        commands: &[keys::GET, keys::PUT, keys::APPEND, keys::DELETE, keys::SCAN],
    },
    Group {
        title: "More on keys",
        commands: &[
            show::SPEC,
            database::COUNT,
            keys::INCR,
            keys::DECR,
            keys::CAS,
            txn::SPEC,
            watch::SPEC,
        ],
    },
    Group { title: "Expiry", commands: &[ttl::EXPIRE, ttl::PERSIST, ttl::TTL, lease::SPEC] },
    Group { title: "Locks and elections", commands: &[lock::LOCK, lock::ELECT, lock::HOLDER] },
    Group {
        title: "Monitoring",
        commands: &[nodes::STATUS, top::SPEC, du::SPEC, doctor::SPEC, verify::SPEC],
    },
    Group {
        title: "Administration",
        commands: &[
            member::args::SPEC,
            nodes::TRANSFER,
            nodes::SNAPSHOT,
            quota::SPEC,
            history::SPEC,
            user::args::SPEC,
            tls::SPEC,
        ],
    },
    Group {
        title: "Backup and migration",
        commands: &[
            backup::args::BACKUP,
            backup::args::RESTORE,
            backup::args::UNDO,
            migrate::export::SPEC,
            migrate::import::SPEC,
        ],
    },
    Group { title: "Shell", commands: &[database::SELECT, TIMING, OUTPUT, HELP, EXIT] },
];

const TIMING: Spec = Spec {
    name: "timing",
    usage: "timing on|off",
    summary: "show the latency of each command",
    details: "The latency includes all retries and redirects.",
    examples: &["timing on"],
    operands: &[Operand::OneOf(&["on", "off"])],
    required: 1,
    build: |arguments| match &*arguments.required("on or off")? {
        b"on" => Ok(Command::Timing(true)),
        b"off" => Ok(Command::Timing(false)),
        _ => Err("the argument is neither on nor off".into()),
    },
    ..Spec::BASE
};

const OUTPUT: Spec = Spec {
    name: "output",
    usage: "output raw|json|table",
    summary: "set the output format",
    details: "raw prints plain values for scripts, and table is for people. json prints one object \
              per line; non-UTF-8 bytes appear as {\"base64\": \"...\"}.",
    examples: &["output json"],
    operands: &[Operand::OneOf(Format::NAMES)],
    required: 1,
    build: |arguments| Format::parse(&arguments.required("the format")?).map(Command::Output),
    ..Spec::BASE
};

const HELP: Spec = Spec {
    name: "help",
    aliases: &["?"],
    usage: "help [COMMAND]",
    summary: "show help for a command, or list all",
    examples: &["help scan"],
    operands: &[Operand::Command],
    build: |arguments| match arguments.operand() {
        None => Ok(Command::Help(None)),
        Some(name) => match find(&name) {
            Some(spec) => Ok(Command::Help(Some(spec.name))),
            None => Err(unknown(&name)),
        },
    },
    ..Spec::BASE
};

const EXIT: Spec = Spec {
    name: "exit",
    aliases: &["quit"],
    usage: "exit",
    summary: "exit kvcli",
    details: "Ctrl-D does the same.",
    examples: &["exit"],
    build: |_| Ok(Command::Exit),
    ..Spec::BASE
};
