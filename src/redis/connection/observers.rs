//! Reports an admitted command to `CLIENT LIST`, client tracking and monitors.

use std::time::Instant;

use bytes::Bytes;

use crate::kv::redis::table::{ADMIN, BLOCK, Keys, READ, SCRIPT, Spec, WRITE};
use crate::redis::args::Args;
use crate::redis::client::info::LastCommand;
use crate::redis::client::monitor::write_line;
use crate::redis::client::state::ClientState;
use crate::redis::command::Command;
use crate::redis::handlers::{guards, key_specs, redaction};
use crate::redis::pubsub::tracking::{Selection, Tracking};

/// Reports a command that was received at `at`, and is about to be queued or run.
pub fn admitted(client: &mut ClientState, command: Command, args: &[&[u8]], at: Instant) {
    client.last = Some(LastCommand {
        name: command.spec.name,
        subcommand: subcommand(command.spec, args),
        at,
    });
}

/// The subcommand, as the command's syntax spells it.
fn subcommand(spec: &'static Spec, args: &[&[u8]]) -> Option<&'static str> {
    let given = args.get(1)?;
    if !matches!(spec.keys, Keys::Range(0, 0, _) | Keys::Range(2, 2, _))
        || spec.name.starts_with("flush")
    {
        return None;
    }

    let names = spec.syntax.trim_start_matches('[').split([' ', ']']).next()?.split('|');
    let mut names =
        names.filter(|name| name.starts_with(|letter: char| letter.is_ascii_uppercase()));
    names.find(|name| name.as_bytes().eq_ignore_ascii_case(given))
}

/// Reports a command that is about to run. `EXEC` stands for the commands of its transaction.
pub fn running(client: &ClientState, command: Command, args: impl Fn() -> Args, is_traced: bool) {
    // A monitor could not tell the lines for its own commands from their replies.
    let is_monitored = client.server.monitors.is_active() && !client.is_monitor;
    if !is_monitored && client.tracking.is_none() {
        return;
    }

    let queue = client.queue.as_ref();
    let queue = queue.filter(|queue| command.spec.name == "exec" && !queue.is_broken);
    let commands = || {
        let queued = queue.into_iter().flat_map(|queue| queue.commands());
        let queued = queued.map(|(command, args)| (command, args.to_vec()));
        queued.chain([(command, args().to_vec())])
    };

    if let Some(tracking) = &client.tracking {
        track(client, tracking, commands(), is_traced);
        // The end of a long transaction is encoded already.
        if queue.is_some_and(|queue| queue.tail.count() > 0) {
            tracking.will_read_any();
        }
    }

    // A command that has waited for its login was shown before.
    let logs_in = matches!(command.spec.name, "auth" | "hello");
    if is_monitored && !(logs_in && client.auth_result.lock().is_some()) {
        monitor(client, commands());
    }
}

fn track(
    client: &ClientState,
    tracking: &Tracking,
    commands: impl Iterator<Item = (Command, Vec<Bytes>)>,
    is_traced: bool,
) {
    // Reads are linearizable, so they see every revision that a reply has shown.
    let seen_revision = client.server.router.last_revision();
    let mut is_selected = tracking.selects(client.is_after_caching);
    for (Command { spec, .. }, args) in commands {
        let args = &args[..];
        if let (b"client", [_, subcommand, choice]) = (spec.name.as_bytes(), args)
            && subcommand.eq_ignore_ascii_case(b"CACHING")
        {
            match tracking.options().selection {
                Selection::OptIn => is_selected |= choice.eq_ignore_ascii_case(b"YES"),
                Selection::OptOut => is_selected &= !choice.eq_ignore_ascii_case(b"NO"),
                Selection::All => {}
            }
        }

        // The trace of a script will show what it has written.
        if !is_traced {
            tracking.invalidate_with_reply(&key_specs::written_keys(args));
        }
        // A script that is not traced may read any of its declared keys.
        let is_read = spec.is(READ) || spec.is(SCRIPT) && !is_traced;
        if is_selected && is_read {
            tracking.will_read(spec.keys(args), seen_revision, spec.is(BLOCK));
        }
        if spec.is(WRITE) {
            tracking.will_write(spec.keys(args));
        }
    }
}

fn monitor(client: &ClientState, commands: impl Iterator<Item = (Command, Vec<Bytes>)>) {
    let server = &client.server;
    let address = client.info.conn.address();
    let mut database = client.info.database();
    let mut line = Vec::new();
    for (command, args) in commands.take_while(|_| server.monitors.is_active()) {
        let args = &args[..];
        database = guards::selected(args).flatten().unwrap_or(database);
        // As in Redis, administrative commands are not shown.
        if command.spec.is(ADMIN) || guards::administers_clients(command, args) {
            continue;
        }

        let secret = redaction::first_secret(command, args);
        write_line(database, address, args, secret, &mut line);
        server.monitors.show(&server.context, &line);
        line.clear();
    }
}
