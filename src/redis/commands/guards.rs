//! Which commands need a selected database or confirmed users, and which arguments are secret.

use bytes::Bytes;

use super::spec::{Handler, Spec};
use super::table::find;
use crate::redis::client::state::ClientState;
use crate::redis::resp::parser::integer_arg;

/// How many arguments, and bytes per argument, the slow log keeps, as in Redis.
const SHOWN: (usize, usize) = (32, 128);
/// Outside key commands, any argument after one of these may be a password.
const BEFORE_SECRETS: [&[u8]; 4] = [b"auth", b"masterauth", b"requirepass", b"setuser"];

/// The error for a key command after a refused `SELECT`.
pub const NO_DATABASE: &str = "ERR SELECT was refused on this connection, so key commands are \
                               refused too: only database 0 exists. Send SELECT 0, or remove the \
                               database number from the URL";

/// Whether this is a `SELECT` of anything but database 0, well-formed or not.
pub fn selects_other_database(args: &[Bytes]) -> bool {
    args[0].eq_ignore_ascii_case(b"SELECT")
        && !matches!(&args[1..], [index] if matches!(integer_arg(index), Ok(0)))
}

/// Whether the command reads or writes keys.
pub fn uses_keys(spec: &Spec) -> bool {
    matches!(spec.handler, Handler::Store(_))
        || matches!(
            spec.name,
            "eval" | "evalsha" | "memory" | "object" | "once" | "scan" | "watch"
        )
}

/// Whether the node has to confirm that its users are current before it runs the command.
pub fn needs_confirmation(client: &ClientState, spec: &Spec, args: &[Bytes]) -> bool {
    if client.info.who().is_provisional() && (uses_keys(spec) || spec.name == "script") {
        return true;
    }
    if matches!(spec.handler, Handler::Store(_)) {
        return false;
    }
    let is = |index: usize, arg: &str| {
        args.get(index)
            .is_some_and(|it| it.eq_ignore_ascii_case(arg.as_bytes()))
    };
    // These are authorized against this node's users, or served from its state.
    match spec.name {
        "psubscribe" | "pubsub" | "slowlog" | "subscribe" => true,
        "acl" => !is(1, "WHOAMI") || client.info.who().is_provisional(),
        "client" => is(1, "LIST") || is(1, "KILL") || is(1, "TRACKING") && is(2, "ON"),
        "config" => is(1, "SET"),
        "exec" => client.queue.as_ref().is_some_and(|queue| {
            queue
                .commands()
                .any(|(spec, args)| needs_confirmation(client, spec, args))
        }),
        _ => false,
    }
}

/// The arguments for a slow log entry: redacted, and copied so as not to pin the input buffer.
/// `None` for an invalid command, which Redis does not log either.
pub fn redact(args: &[Bytes]) -> Option<Vec<Bytes>> {
    let (most, room) = SHOWN;
    let is_data = matches!(find(args).ok()?.handler, Handler::Store(_));
    let is_before_secret = |arg: &Bytes| {
        let mut words = BEFORE_SECRETS.iter();
        !is_data && words.any(|word| arg.eq_ignore_ascii_case(word))
    };
    let secret = args.iter().take(most).position(is_before_secret);
    let copy = |(index, arg): (usize, &Bytes)| match arg.len() {
        _ if secret.is_some_and(|before| index > before) => Bytes::from_static(b"(redacted)"),
        len if len > room => {
            let rest = format!("... ({} more bytes)", len - room);
            [&arg[..room], rest.as_bytes()].concat().into()
        }
        _ => Bytes::copy_from_slice(arg),
    };
    let copied = if args.len() > most { most - 1 } else { most };
    let mut shown: Vec<Bytes> = args.iter().enumerate().take(copied).map(copy).collect();
    if args.len() > most {
        shown.push(format!("... ({} more arguments)", args.len() - copied).into());
    }
    Some(shown)
}
