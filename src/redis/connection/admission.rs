//! Decides what happens with a connection's next command. A command that waits is checked again.

use super::login::{Authenticator, Clearance, Confirmation};
use super::lookups;
use crate::kv::redis::table::{BLOCK, READ, Spec};
use crate::redis::blocking;
use crate::redis::client::pause::Scope;
use crate::redis::client::state::ClientState;
use crate::redis::command::Command;
use crate::redis::failover::host_and_port;
use crate::redis::handlers::{guards, pubsub, traced_scripts, transactions};
use crate::redis::outage::CANNOT_LISTEN;
use crate::resp::Value;
use crate::resp::hash_slot::slot;

pub enum Verdict {
    Run(Command),
    /// Add the command to the open transaction.
    Queue(Command),
    /// Confirm that the node's users are current, then decide again.
    Confirm(Command),
    /// Wait for the end of `CLIENT PAUSE`, then decide again.
    Pause,
    /// Reply with this error.
    Refuse(Value),
    /// Reply with this error, then close the connection.
    Close(Value),
    /// Close the connection without a reply, for this reason.
    Disconnect(&'static str),
}

/// `command` is the result of looking up `args`. `confirmation` is the one that it has waited for.
pub fn admit(
    client: &mut ClientState,
    authenticator: &mut Authenticator,
    command: Result<Command, Value>,
    args: &[&[u8]],
    confirmation: Option<Confirmation>,
) -> Verdict {
    // Blocks cross-protocol scripting, as Redis does: a web page could otherwise send commands in
    // the body of an HTTP request.
    if args[0].eq_ignore_ascii_case(b"POST") || args[0].eq_ignore_ascii_case(b"Host:") {
        return Verdict::Close(Value::error("ERR this is not HTTP"));
    }

    // Whatever refuses this SELECT, even a missing login, the client means another database.
    let selected = guards::selected(args);
    let is_refused = |number: Option<u8>| {
        number.is_none_or(|number| number != client.info.database() && client.needs_auth())
    };
    client.has_no_database |= selected.is_some_and(is_refused);

    let command = match command {
        Ok(command) => command,
        Err(error) => return reject(client, error),
    };
    let name = command.spec.name;

    if client.needs_auth() && !matches!(name, "auth" | "hello" | "quit" | "reset") {
        return lookups::admit(client, command, args);
    }
    if client.in_subscribed_mode() && !command.is_allowed_when_subscribed() {
        return Verdict::Refuse(pubsub::refused(name));
    }
    if let Some(error) = why_no_keys(client).filter(|_| guards::uses_keys(command)) {
        return reject(client, Value::error(error));
    }
    if selected == Some(None) && client.queue.is_some() {
        return reject(client, Value::error("ERR DB index is out of range"));
    }

    // A transaction that ran here would overtake the earlier writes that were redirected.
    if let Some(redirect) = redirect(client, command.spec, args) {
        return reject(client, redirect);
    }
    if client.queue.is_some() && !controls_transaction(name) {
        return Verdict::Queue(command);
    }

    if is_paused(client, command, args) {
        return Verdict::Pause;
    }

    match authenticator.clearance(client, command, args, confirmation) {
        Clearance::Granted => Verdict::Run(command),
        Clearance::Unknown => Verdict::Confirm(command),
        Clearance::Unavailable(error) if name == "exec" => {
            transactions::discard(client, &[]);
            Verdict::Refuse(error)
        }
        Clearance::Unavailable(_) if command.spec.is(BLOCK) && blocking::may_wait(args) => {
            Verdict::Disconnect("it would block, and its login cannot be confirmed")
        }
        // A removed node fails at once and permanently, so its clients would reconnect in a loop.
        Clearance::Unavailable(_)
            if guards::starts_listening(command, args) && !client.server.frontend.is_removed() =>
        {
            Verdict::Disconnect(CANNOT_LISTEN)
        }
        Clearance::Unavailable(error) => reject(client, error),
        // Client libraries log in only when they connect.
        Clearance::Revoked(error) => Verdict::Close(error),
    }
}

/// The error for key commands, if the connection may not send any.
fn why_no_keys(client: &ClientState) -> Option<&'static str> {
    if client.is_monitor {
        return Some("ERR a connection in MONITOR mode cannot use keys: send RESET first");
    }
    client.has_no_database.then_some(guards::NO_DATABASE)
}

fn is_paused(client: &ClientState, command: Command, args: &[&[u8]]) -> bool {
    let name = command.spec.name;
    match client.server.pause.scope() {
        None => false,
        // Health checks must pass, and an administrator must be able to end the pause.
        Some(Scope::All) => {
            let is_unpause = name == "client" && args[1].eq_ignore_ascii_case(b"UNPAUSE");
            !is_unpause && !matches!(name, "auth" | "hello" | "ping" | "quit")
        }
        Some(Scope::Writes) if name == "exec" => {
            let queue = client.queue.as_ref().filter(|queue| !queue.is_broken);
            queue.is_some_and(|queue| {
                let mut queued = queue.commands();
                queue.tail.count() > 0
                    || queued.any(|(command, args)| guards::may_write(command, &args.words()))
            })
        }
        // The leader knows the flags of a cached script.
        Some(Scope::Writes) => {
            guards::may_write(command, args) && traced_scripts::wanted(client, command).is_none()
        }
    }
}

/// Whether the command runs at once, even after `MULTI`.
fn controls_transaction(name: &str) -> bool {
    matches!(name, "exec" | "discard" | "multi" | "watch" | "quit" | "reset")
}

/// Refuses a command, and with it the transaction that it belongs to.
fn reject(client: &mut ClientState, error: Value) -> Verdict {
    if let Some(queue) = &mut client.queue {
        queue.is_broken = true;
    }
    Verdict::Refuse(error)
}

/// Redirects a cluster-aware client to the leader. Redirects cannot loop: each node names the
/// leader of its term, which names another node only in a later term. A node without a leader
/// serves the client itself.
fn redirect(client: &ClientState, spec: &Spec, args: &[&[u8]]) -> Option<Value> {
    if !client.is_cluster_aware && !client.can_be_redirected {
        return None;
    }
    if client.is_readonly && spec.is(READ) {
        return None;
    }

    let key = spec.keys(args).next()?;
    let leader = client.server.context.api.leader_elsewhere()?;
    let (host, port) = host_and_port(&leader);
    Some(Value::error(if client.is_cluster_aware {
        format!("MOVED {} {host}:{port}", slot(key))
    } else {
        format!("REDIRECT {host}:{port}")
    }))
}
