//! `--open-sentinel`: what a client may do before its login, to find the leader's address.

use super::admission::Verdict;
use crate::redis::client::state::ClientState;
use crate::redis::command::Command;
use crate::resp::Value;

const NO_AUTH: &str = "NOAUTH Authentication required.";

/// How many commands a connection gets. Like any unauthenticated connection, it also times out.
const MAX_COMMANDS: u8 = 64;

/// The most bytes of one command. Replies repeat the master name.
const MAX_BYTES: usize = 512;

/// The subcommands of `SENTINEL` that return addresses.
#[rustfmt::skip]
const LOOKUPS: [&str; 6] = [
    "get-master-addr-by-name", "master", "masters", "replicas", "sentinels", "slaves",
];

/// Decides on a command that otherwise needs a login, which the client lacks.
pub fn admit(client: &mut ClientState, command: Command, args: &[&[u8]]) -> Verdict {
    let is_open = client.server.has_open_sentinel
        && client.queue.is_none()
        && args.iter().map(|arg| arg.len()).sum::<usize>() <= MAX_BYTES;
    let is_lookup =
        |word: &[u8]| LOOKUPS.iter().any(|name| word.eq_ignore_ascii_case(name.as_bytes()));

    let verdict = match (command.spec.name, &args[1..]) {
        ("sentinel", [word, ..]) if is_open && is_lookup(word) => Verdict::Run(command),
        // Libraries check their connections with this.
        ("ping", []) if is_open => Verdict::Run(command),
        // redis-py goes on after `ERR` for `CLIENT SETINFO`, but gives up after `NOAUTH`.
        ("client", _) if is_open => Verdict::Refuse(Value::error("ERR CLIENT needs a login")),
        _ => return Verdict::Refuse(Value::error(NO_AUTH)),
    };

    if client.lookups == MAX_COMMANDS {
        return Verdict::Close(Value::error(NO_AUTH));
    }
    client.lookups += 1;
    verdict
}
