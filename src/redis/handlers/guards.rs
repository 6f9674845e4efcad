//! Which commands need a selected database or confirmed users, and which may write.

use crate::kv::lua::Script;
use crate::kv::redis::database;
use crate::kv::redis::table::{SCRIPT, WRITE};
use crate::redis::args::Word;
use crate::redis::client::state::ClientState;
use crate::redis::command::Command;

/// The error for a key command after a refused `SELECT`.
pub const NO_DATABASE: &str = "ERR SELECT was refused on this connection, so key commands are \
                               refused too: the databases are 0 to 15. Select one of them, or \
                               correct the database number in the URL";

/// For a `SELECT`, the database that it names, if that is valid.
pub fn selected(args: &[impl Word]) -> Option<Option<u8>> {
    let number = || database(args.get(1).filter(|_| args.len() == 2)?).ok();
    args[0].eq_ignore_ascii_case(b"SELECT").then(number)
}

/// Whether the command reads or writes keys.
pub fn uses_keys(command: Command) -> bool {
    command.is_of_store()
        || matches!(command.spec.name, "flushall" | "flushdb" | "keys" | "once" | "scan" | "watch")
}

pub fn has_subcommand(args: &[impl Word], names: &[&str]) -> bool {
    args.get(1)
        .is_some_and(|arg| names.iter().any(|name| arg.eq_ignore_ascii_case(name.as_bytes())))
}

/// Whether it is a `CLIENT` command that needs an administrator.
pub fn administers_clients(command: Command, args: &[impl Word]) -> bool {
    command.spec.name == "client"
        && has_subcommand(args, &["KILL", "LIST", "PAUSE", "UNBLOCK", "UNPAUSE"])
}

/// Whether the command subscribes to messages, or turns on invalidations.
pub fn starts_listening(command: Command, args: &[impl Word]) -> bool {
    match command.spec.name {
        "psubscribe" | "ssubscribe" | "subscribe" => true,
        "client" => has_subcommand(args, &["TRACKING"]) && has_subcommand(&args[1..], &["ON"]),
        _ => false,
    }
}

/// Whether `CLIENT PAUSE WRITE` holds the command back, judging by its arguments alone.
pub fn may_write(command: Command, args: &[impl Word]) -> bool {
    match command.spec.name {
        // Redis counts `PFCOUNT` as a write.
        "once" | "pfcount" => true,
        "function" => has_subcommand(args, &["DELETE", "FLUSH", "LOAD", "RESTORE"]),
        "eval" => !Script { name: "", body: &args[1][..] }.is_read_only(),
        name if command.spec.is(SCRIPT) => !name.ends_with("_ro"),
        _ => command.spec.is(WRITE),
    }
}

/// Whether the node has to confirm that its users are current before it runs the command.
pub fn needs_confirmation(client: &ClientState, command: Command, args: &[impl Word]) -> bool {
    let spec = command.spec;
    if client.info.who().is_provisional() && (uses_keys(command) || spec.group == "scripting") {
        return true;
    }
    if command.is_of_store() {
        return false;
    }

    let is = |index: usize, arg: &str| {
        args.get(index).is_some_and(|word| word.eq_ignore_ascii_case(arg.as_bytes()))
    };
    // These are authorized against this node's users, or served from its state.
    match spec.name {
        _ if starts_listening(command, args) => true,
        "acl" => !is(1, "WHOAMI") || client.info.who().is_provisional(),
        "client" => administers_clients(command, args),
        "monitor" | "slowlog" => true,
        "config" => is(1, "SET") || is(1, "RESETSTAT"),
        "latency" => is(1, "RESET"),
        "exec" => client.queue.as_ref().is_some_and(|queue| {
            queue.tail.count() > 0 && client.info.who().is_provisional()
                || queue
                    .commands()
                    .any(|(command, args)| needs_confirmation(client, command, &args.words()))
        }),
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_subscribing_and_turning_on_tracking_start_listening() {
        for (line, expected) in [
            ("SUBSCRIBE a", true),
            ("PSUBSCRIBE a", true),
            ("SSUBSCRIBE a", true),
            ("client tracking on bcast", true),
            ("UNSUBSCRIBE a", false),
            ("CLIENT TRACKING OFF", false),
            ("CLIENT TRACKING", false),
            ("CLIENT NO-EVICT ON", false),
            ("SET TRACKING ON", false),
        ] {
            let args = Vec::from_iter(line.split(' ').map(str::as_bytes));
            assert_eq!(starts_listening(Command::find(&args).unwrap(), &args), expected, "{line}");
        }
    }
}
