//! Decides which commands share a batch.
//!
//! The node plans all commands of a batch before the store has executed any. So a command joins a
//! batch unless it depends on the result of an earlier command, or a later one depends on its own:
//!
//! - It shows or changes what lies outside the store and the batch: `INFO`, `CONFIG SET`,
//!   `WAIT`, `SUBSCRIBE`, and the connection's user and protocol.
//! - The node acts on its result: `WATCH`, `SCAN`, `FLUSHDB`, a traced script, a command
//!   that may block, and a transaction whose `SELECT` an abort would undo.
//! - It is `ONCE`, whose number applies to a whole request.
//! - It is `KEYS`, which has no limit on its work if it is alone. Beside a write it would be logged,
//!   and every replica would search its keys.

use crate::kv::redis::table::{BLOCK, WRITE};
use crate::redis::client::state::ClientState;
use crate::redis::command::Command;
use crate::redis::handlers::guards::has_subcommand;
use crate::redis::handlers::table::is_store_call;
use crate::redis::pipeline::Size;

/// The subcommands of `CLIENT` that concern only the client's own later commands.
#[rustfmt::skip]
const OWN_SETTINGS: [&str; 8] = [
    "CACHING", "CAPA", "GETNAME", "ID", "NO-TOUCH", "REPLY", "SETINFO", "SETNAME",
];

/// Whether an untraced command may share a batch. If so, it is quick to plan, and its plan is a
/// reply, a call or a transaction.
pub fn is_independent(client: &ClientState, command: Command, args: &[&[u8]]) -> bool {
    if command.is_of_store() {
        return !may_block(command, args) && command.spec.name != "keys";
    }
    match command.spec.name {
        "discard" | "echo" | "function" | "multi" | "ping" | "readonly" | "readwrite"
        | "script" | "select" | "time" | "unwatch" => true,
        "client" => has_subcommand(args, &OWN_SETTINGS),
        // No command of a batch changes a setting. Long patterns take time to compile.
        "config" => has_subcommand(args, &["GET"]) && args.len() == 3 && args[2].len() <= 64,
        "exec" => client.queue.as_ref().is_none_or(|queue| {
            let mut queued = queue.commands();
            queue.is_broken
                || queue.database() == client.info.database()
                    && queued.all(|(command, args)| {
                        command.is_of_store() || {
                            let args = &args.words();
                            is_store_call(command, args) || is_independent(client, command, args)
                        }
                    })
        }),
        _ => false,
    }
}

/// The reads of streams block only with an option.
fn may_block(command: Command, args: &[&[u8]]) -> bool {
    let has_option = || args.iter().any(|arg| arg.eq_ignore_ascii_case(b"BLOCK"));
    command.spec.is(BLOCK) && (command.spec.group != "stream" || has_option())
}

/// What the command adds to a batch if it goes to the store. The commands and watched keys of a
/// transaction all count as writes.
pub fn size(client: &ClientState, command: Command, args: &[&[u8]]) -> Size {
    match &client.queue {
        Some(queue) if command.spec.name == "exec" => {
            let watched = client.info.watched.lock();
            Size {
                reads: 0,
                writes: queue.len() + watched.keys.len(),
                bytes: queue.bytes() + watched.bytes,
            }
        }
        _ => Size::of_call(command.spec.is(WRITE), args),
    }
}
