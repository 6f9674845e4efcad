//! Runs a script when this node has to know more than its reply: the keys that it reads and writes,
//! for client tracking; its calls, for monitors; or whether it may write, during a pause of writes.
//!
//! Only the leader runs scripts, so the store [traces](crate::kv::redis::trace) the script and
//! returns the trace with the reply. No script of a transaction is traced.

use std::slice;
use std::sync::Arc;

use bytes::Bytes;

use super::key_specs::written_keys;
use crate::kv::Revision;
use crate::kv::redis::request::{Call, Job, Mode};
use crate::kv::redis::table::SCRIPT;
use crate::kv::redis::trace::{Traced, Wanted};
use crate::net::Replies;
use crate::redis::client::info::ClientInfo;
use crate::redis::client::monitor::write_line;
use crate::redis::client::responder::Responder;
use crate::redis::client::state::ClientState;
use crate::redis::command::Command;
use crate::redis::plan::Plan;
use crate::redis::pubsub::tracking::Tracking;
use crate::redis::router::{Task, only_reply};
use crate::redis::server::Server;
use crate::resp::Value;

/// What the node has to learn about a command; `None` if it runs as usual.
pub fn wanted(client: &ClientState, command: Command) -> Option<Wanted> {
    let server = &client.server;
    if !command.spec.is(SCRIPT) {
        return None;
    }

    let tracking = client.tracking.as_ref();
    let wanted = Wanted {
        reads: tracking.is_some_and(|tracking| tracking.selects(client.is_after_caching)),
        calls: server.monitors.is_active(),
        only_if_read_only: server.pause.scope().is_some(),
    };
    (wanted != Wanted::default()).then_some(wanted)
}

pub fn plan(client: &ClientState, args: &[Bytes], mut wanted: Wanted) -> Plan {
    let is_monitored = wanted.calls;
    // The calls enlarge the log entry, so they are traced only if the client caches a declared key.
    let tracking = client.tracking.as_ref();
    let has_cached_key =
        tracking.is_some_and(|tracking| tracking.would_invalidate(&written_keys(args)));
    wanted.calls |= has_cached_key;

    let run = Run {
        server: client.server.clone(),
        client: client.info.clone(),
        tracking: client.tracking.clone(),
        call: client.call(args.to_vec()),
        wanted,
        is_monitored,
        has_cached_key,
    };
    Plan::handoff(move |responder| run.send(responder))
}

struct Run {
    server: Arc<Server>,
    client: Arc<ClientInfo>,
    tracking: Option<Arc<Tracking>>,
    call: Call,
    wanted: Wanted,
    is_monitored: bool,
    /// Whether the client had cached a declared key before the script ran.
    has_cached_key: bool,
}

impl Run {
    fn send(self, responder: Responder) {
        let job = Job::of(Mode::Pipeline, [self.wanted.wrap(&self.call)]);
        let server = self.server.clone();
        let tracking = self.tracking.clone();
        let task = Task::new(self.client.principal(), job, move |result, replies| {
            let revision = result.as_ref().map_or(0, |result| result.revision);
            self.finish(only_reply(result), revision, responder, replies);
        });
        server.router.run_and_wake(task.tracked_by(tracking));
    }

    fn finish(
        mut self,
        reply: Value,
        revision: Revision,
        responder: Responder,
        replies: &mut Replies,
    ) {
        let Some(traced) = Traced::decode(reply) else {
            // The script may write and was not run. Retry after the pause of writes.
            let server = self.server.clone();
            let client = self.client.clone();
            return server.pause.wait(&client, move || {
                self.wanted.only_if_read_only = self.server.pause.scope().is_some();
                self.send(responder);
            });
        };

        if let Some(tracking) = self.tracking.as_ref().filter(|_| self.wanted.reads) {
            // Later commands of the same log entry share the script's revision.
            let is_shared = !tracking.needs_own_revision();
            let seen_revision = revision.saturating_sub(is_shared.into());
            tracking.has_read(traced.reads.as_deref(), seen_revision);
        }

        if let Some(tracking) = &self.tracking
            && self.has_cached_key
        {
            let calls = if traced.has_all_calls() {
                &traced.calls[..]
            } else {
                slice::from_ref(&self.call)
            };
            for call in calls {
                tracking.invalidate_with_reply(&written_keys(&call.words));
            }
        }

        if self.is_monitored && !traced.calls.is_empty() {
            let mut lines = Vec::new();
            for call in &traced.calls {
                write_line(call.database, "lua", &call.words, None, &mut lines);
            }
            self.server.monitors.show(&self.server.context, &lines);
        }

        responder.send(&[traced.reply], replies);
    }
}
