//! Blocking commands such as `BLPOP`.
//!
//! The store never waits: a command that finds nothing says so, with its revision. The client then
//! waits at its own node until the feed shows a later change of a key, and the command is sent
//! again. Only log entries pop, so no element is delivered twice, and a leader change goes
//! unnoticed.
//!
//! A command starts here, on the event loop. It goes straight to the store, unless other clients
//! are blocked on its [`keys`] or the node has no leader. Everything later happens on the `feed`
//! thread, where [`clients`] carries out what the state machine in [`waiters`] decides.
//!
//! A pop is sent only after the push has committed. It cannot be cancelled and delays its client's
//! timeout, so one that waited for the push could take an element for a client that has given up.
//!
//! A blocked client never gets an error for a missing leader, because queue workers exit on it. It
//! keeps waiting, or its connection is closed.

pub(crate) mod clients;
mod command;
mod groups;
pub(crate) mod keys;
pub(crate) mod read_ahead;
pub(crate) mod waiters;

use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::client::state::ClientState;
use super::outage::UNKNOWN_OUTCOME;
use super::pipeline::detached;
use super::plan::Plan;
use super::router::{Task, only_reply};
use super::server::Server;
use crate::kv::redis::request::{Call, Job, Mode};
use crate::kv::redis::response::End;
use crate::kv::redis::table;
use crate::resp::{Failure, Value};
use crate::users::{Range, Right};
use clients::Client;
use command::Blocking;
use read_ahead::{Input, ReadAhead};
use waiters::Demand;

/// A command that waits gives up its admission permit, so its size needs another bound.
const MAX_COMMAND: usize = 60 << 10;

/// Whether this command waits if it finds nothing.
pub fn may_wait(args: &[&[u8]]) -> bool {
    Blocking::parse(0, &detached(args)).is_some()
}

/// Starts a command that may block.
pub fn plan(state: &mut ClientState, args: &[Bytes]) -> Plan {
    let server = state.server.clone();
    let info = state.info.clone();

    let mut call = state.call(args.to_vec());
    if call.size() <= MAX_COMMAND {
        // Slices would keep the whole input buffer alive.
        call.words = detached(args);
    }
    let command = Blocking::parse(call.database, &call.words);
    let Some(command) = command.filter(|_| call.size() <= MAX_COMMAND) else {
        return without_waiting(state, call);
    };

    // A planned stop gives workers extra time only if an id was taken. Taking the id before the
    // check keeps a concurrent stop from missing the node's first pop.
    let id = server.notifier.next_wait_id();
    let must_wait = !server.notifier.may_pop() || is_behind_others(state, &call, &command);
    let input = Arc::new(Input {
        is_full: AtomicBool::new(false),
        on_full: Box::new(clients::check_later(&server.notifier, id)),
    });
    state.read_ahead = ReadAhead(Arc::downgrade(&input));
    let can_move = state.is_cluster_aware || state.can_be_redirected;

    Plan::handoff(move |responder| {
        let client = Client {
            id,
            info,
            responder,
            call,
            wait: command.wait,
            timeout: (command.timeout_ms > 0).then(|| Duration::from_millis(command.timeout_ms)),
            can_move,
            input,
            registration: None,
        };
        if must_wait {
            client.enqueue(&server.notifier, None);
        } else {
            attempt(&server, client);
        }
    })
}

/// Whether the command could take what a blocked client is waiting for.
fn is_behind_others(state: &ClientState, call: &Call, command: &Blocking) -> bool {
    let wait = &command.wait;
    let server = &state.server;
    if wait.demand == Demand::Entries
        || !server.notifier.blocking_keys.has_any(wait.database, &wait.keys)
    {
        return false;
    }

    // A probe only reads, so it would not notice that the user may not pop.
    let users = server.context.api.users();
    let principal = state.info.principal();
    let may_write = |key: &Bytes| {
        let allowed = users.allow_in(Some(wait.database), principal, Right::Write, Range::one(key));
        allowed.is_ok()
    };
    table::spec(&call.words[0]).is_some_and(|spec| spec.keys(&call.words).all(may_write))
}

/// Sends a command that is malformed, too long to wait, or a read of a stream without `BLOCK`.
fn without_waiting(state: &ClientState, call: Call) -> Plan {
    let is_long = call.size() > MAX_COMMAND;
    Plan::job(state, Job::of(Mode::Blocking, [call]), move |result| {
        match result.as_ref().map(|result| &result.end) {
            Ok(End::Blocked(_)) if is_long => {
                Value::error(format!("ERR a command that waits is limited to {MAX_COMMAND} bytes"))
            }
            Ok(End::Blocked(_)) => Value::error("ERR timeout is out of range"),
            _ => only_reply(result),
        }
    })
}

/// Sends the first attempt of a client that has nobody ahead of it.
fn attempt(server: &Arc<Server>, mut client: Client) {
    let job = Job::of(Mode::Blocking, [client.call.clone()]);
    let shared = server.clone();
    let principal = client.info.principal();
    let began = Instant::now();
    let info = client.info.clone();

    let task = Task::new(principal, job, move |result, replies| {
        if let Ok(result) = &result
            && let Some(unseen) = client.found_nothing(result)
        {
            // From now on, other clients queue behind this one.
            client.registration = Some(shared.notifier.blocking_keys.register(&client.wait));
            return client.enqueue(&shared.notifier, Some(unseen));
        }

        match result.as_ref().err().and_then(Value::failure) {
            Some(Failure::Unknown | Failure::Withdrawn) => client.responder.close(UNKNOWN_OUTCOME),
            // A leader that refuses may never accept, for example during an upgrade.
            Some(failure) if failure == Failure::NoLeader || !shared.notifier.has_leader() => {
                client.timeout =
                    client.timeout.map(|timeout| timeout.saturating_sub(began.elapsed()));
                client.enqueue(&shared.notifier, None);
            }
            _ => client.responder.send(&[only_reply(result)], replies),
        }
    });

    server.router.run(task.awaited_by(info));
}
