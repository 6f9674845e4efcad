//! One Redis connection: parses, checks and dispatches its commands in order.
//!
//! A connection has one batch in flight. Commands that arrive meanwhile form the next batch. This
//! keeps a client's commands in order across leader changes without blocking other clients.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;

use super::client::info::ClientInfo;
use super::client::state::{AuthResult, ClientState, Queue, ReplyMode};
use super::commands::cluster::slot;
use super::commands::spec::{Handler, Spec, keys_of};
use super::commands::table::find;
use super::commands::{guards, pubsub};
use super::exec::batch::Batch;
use super::exec::batch_builder::BatchBuilder;
use super::exec::forwarder::REQUEST_TIMEOUT;
use super::exec::plan::Plan;
use super::failover::host_and_port;
use super::resp::parser::{Parser, ProtocolError, Words};
use super::resp::value::Value;
use super::server::Server;
use super::slow_log::Timer;
use crate::net::{
    ConfirmTimeout, ConnectionHandler, LoginCallback, LoginError, ReadBuffer, ReadOutcome, ReplyTo,
    Service,
};
use crate::users::ConnectionIdentity;
use crate::wire::client::Answer;

/// How many commands are parsed at a time.
const MAX_BACKLOG: usize = 4096;

/// The bytes of immediate replies after which the client's backpressure is checked again.
const MAX_GATHERED: usize = 256 << 10;

/// Byte limit on an unauthenticated client's incomplete command.
const MAX_LOGIN: usize = 16 << 10;

pub struct Connection {
    client: ClientState,
    parser: Parser,
    /// Commands that are parsed but not started.
    backlog: VecDeque<Vec<Bytes>>,
    /// The result of the confirmation that the next command has asked for.
    confirmation: AuthResult,
    is_confirming: bool,
    /// The error of a failed confirmation. The rest of the backlog gets it without waiting again.
    unconfirmed: Option<Value>,
}

/// The result of dispatching a command.
enum Next {
    /// The reply is known (`QUEUED` inside `MULTI`).
    Reply(Value),
    Plan(Plan),
}

impl Connection {
    pub fn new(server: Arc<Server>, info: Arc<ClientInfo>) -> Self {
        Self {
            client: ClientState::new(server, info),
            parser: Parser::default(),
            backlog: VecDeque::new(),
            confirmation: AuthResult::default(),
            is_confirming: false,
            unconfirmed: None,
        }
    }

    /// Moves complete commands from the input to the backlog.
    fn read(&mut self, input: &mut ReadBuffer) -> Result<(), ProtocolError> {
        let (mut len, mut found) = (0, Vec::new());
        let bytes = input.bytes();
        while found.len() < MAX_BACKLOG {
            match self.parser.next(&bytes[len..]) {
                Ok(Some(command)) => {
                    // Empty lines get no reply and must not count: a backlog of only empty lines
                    // would leave the commands after them unread.
                    if !command.words.is_empty() {
                        found.push((len, command.words));
                    }
                    len += command.len;
                }
                Ok(None) => break,
                // Run the commands before the protocol error first.
                Err(_) if !found.is_empty() => break,
                Err(error) => return Err(error),
            }
        }
        if len == 0 {
            return Ok(());
        }
        let block = input.take(len);
        let commands = found.into_iter().map(|(start, args)| match args {
            Words::Line(args) => args.into_iter().map(Bytes::from).collect(),
            Words::Places(places) => {
                let arg = |index: Range<usize>| block.slice(start + index.start..start + index.end);
                places.into_iter().map(arg).collect::<Vec<_>>()
            }
        });
        self.unconfirmed = None;
        self.backlog.extend(commands);
        Ok(())
    }

    /// Whether the command must wait for the current batch to finish.
    fn must_wait(&self, args: &[Bytes]) -> bool {
        let needs_state = find(args).is_ok_and(|spec| matches!(spec.handler, Handler::Client(_)));
        needs_state || self.client.queue.is_some() || self.client.reply_mode != ReplyMode::All
    }

    /// Checks and dispatches a command received at `at`.
    fn plan(&mut self, args: &[Bytes], at: Instant) -> Next {
        // Blocks cross-protocol scripting, as Redis does: a web page could otherwise send commands
        // in the body of an HTTP request.
        if args[0].eq_ignore_ascii_case(b"POST") || args[0].eq_ignore_ascii_case(b"Host:") {
            return Next::Plan(Plan::Close(Value::error("ERR this is not HTTP")));
        }
        // Taken first, so that it cannot count for a later command if this one is refused.
        let was_confirming = std::mem::take(&mut self.is_confirming);
        let confirmation = was_confirming
            .then(|| self.confirmation.lock().take())
            .flatten();
        // Whatever refuses this SELECT, even a missing login, the client means another database.
        let is_bad_select = guards::selects_other_database(args);
        self.client.has_no_database |= is_bad_select;
        let spec = match find(args) {
            Ok(spec) => spec,
            Err(error) => return self.reject(error),
        };
        if self.client.needs_auth() && !matches!(spec.name, "auth" | "hello" | "quit" | "reset") {
            return Next::Reply(Value::error("NOAUTH Authentication required."));
        }
        self.record(spec, args, at);
        if self.client.in_subscribed_mode() && !spec.is_allowed_when_subscribed() {
            return Next::Reply(pubsub::refused(spec.name));
        }
        if self.client.has_no_database && guards::uses_keys(spec) {
            return self.reject(Value::error(guards::NO_DATABASE));
        }
        if is_bad_select && self.client.queue.is_some() {
            return self.reject(Value::error("ERR DB index is out of range"));
        }
        if let Some(queue) = &mut self.client.queue
            && !matches!(
                spec.name,
                "exec" | "discard" | "multi" | "watch" | "quit" | "reset"
            )
        {
            return Next::Reply(queue.add(spec, args.to_vec()));
        }
        if let Some(redirect) = self.redirect(spec, args) {
            return Next::Reply(redirect);
        }
        if guards::needs_confirmation(&self.client, spec, args)
            && let Some(next) = self.unless_confirmed(spec, confirmation)
        {
            return next;
        }
        match spec.plan(&mut self.client, args) {
            Plan::Reply(value) => Next::Reply(value),
            plan => Next::Plan(plan),
        }
    }

    /// Refuses a command, and with it the transaction that it belongs to.
    fn reject(&mut self, error: Value) -> Next {
        if let Some(queue) = &mut self.client.queue {
            queue.is_broken = true;
        }
        Next::Reply(error)
    }

    /// What happens instead of a command that needs confirmed users; `None` if it may run.
    fn unless_confirmed(
        &mut self,
        spec: &Spec,
        confirmation: Option<Result<ConnectionIdentity, LoginError>>,
    ) -> Option<Next> {
        match confirmation {
            Some(Ok(who)) => {
                self.client.info.set_user(who);
                return None;
            }
            // Client libraries log in only when they connect.
            Some(Err(LoginError::Wrong(why))) => {
                let error = Value::error(format!("NOAUTH {why}"));
                return Some(Next::Plan(Plan::Close(error)));
            }
            Some(Err(LoginError::NotNow(why))) => {
                self.unconfirmed = Some(Value::error(format!("CLUSTERDOWN {why}")));
            }
            None => {}
        }
        let Some(error) = self.unconfirmed.clone() else {
            return Some(Next::Plan(Plan::Confirm));
        };
        if spec.name == "exec" {
            super::commands::transactions::discard(&mut self.client, &[]);
            return Some(Next::Reply(error));
        }
        Some(self.reject(error))
    }

    /// Redirects a cluster-aware client to the leader. Redirects cannot loop: each node names the
    /// leader of its term, which names another node only in a later term. A node without a leader
    /// serves the client itself.
    fn redirect(&self, spec: &Spec, args: &[Bytes]) -> Option<Value> {
        if !self.client.is_cluster_aware && !self.client.can_be_redirected {
            return None;
        }
        if self.client.is_readonly && spec.flags.contains(&"readonly") {
            return None;
        }
        let key = keys_of(spec, args).next()?;
        let leader = (self.client.server.context.leader_elsewhere)()?;
        let (host, port) = host_and_port(&leader);
        Some(Value::error(if self.client.is_cluster_aware {
            format!("MOVED {} {host}:{port}", slot(key))
        } else {
            format!("REDIRECT {host}:{port}")
        }))
    }

    /// Records the command for `CLIENT LIST`, and the keys it reads for client tracking.
    fn record(&self, spec: &'static Spec, args: &[Bytes], at: Instant) {
        let mut attrs = self.client.info.attrs.lock();
        attrs.last = (spec.name, at);
        attrs.queued = self.client.queue.as_ref().map(Queue::len);
        if let Some(tracking) = &self.client.tracking
            && spec.flags.contains(&"readonly")
        {
            keys_of(spec, args).for_each(|key| tracking.record(key));
        }
    }

    /// Writes immediate replies to `out` and batches store commands. Returns the plan of a command
    /// that must run alone, if any, and the first pending command for the slow log.
    fn gather(
        &mut self,
        now: Instant,
        out: &mut Vec<u8>,
        builder: &mut BatchBuilder,
    ) -> (Option<Plan>, Vec<Bytes>) {
        let (mut first, mut held) = (Vec::new(), 0);
        while out.len() + held < MAX_GATHERED
            && let Some(args) = self.backlog.pop_front()
        {
            if !builder.plans.is_empty() && self.must_wait(&args) {
                self.backlog.push_front(args);
                break;
            }
            match self.plan(&args, now) {
                Next::Reply(value) if builder.plans.is_empty() => {
                    self.answer(&args, now, &value, out);
                }
                Next::Reply(value) => {
                    held += value.weight();
                    builder.plans.push(Plan::Reply(value));
                }
                Next::Plan(Plan::Txn(fragment))
                    if builder.plans.is_empty() || builder.has_room_for(&fragment) =>
                {
                    builder.add(fragment);
                    if builder.plans.len() == 1 {
                        first = args;
                    }
                }
                Next::Plan(plan) if builder.plans.is_empty() => {
                    if let Plan::LogIn(_) | Plan::Confirm = &plan {
                        self.backlog.push_front(args.clone());
                    }
                    return (Some(plan), args);
                }
                Next::Plan(_) => {
                    self.backlog.push_front(args);
                    break;
                }
            }
        }
        (None, first)
    }

    /// Starts a command that cannot be batched.
    fn begin(&mut self, plan: Plan, timer: Timer, node: &mut dyn Service) -> ReadOutcome {
        let (principal, responder) = (self.client.info.principal(), self.client.responder(timer));
        match plan {
            Plan::Operation(operation) => self
                .client
                .server
                .forwarder
                .submit(principal, operation, responder),
            Plan::Node(ask, to_reply) => {
                let reply = ReplyTo::function(move |answer, replies| {
                    let value = match answer {
                        Answer::Denied(why) => Value::error(format!("NOPERM {why}")),
                        answer => to_reply(answer),
                    };
                    responder.send(&[value], replies);
                });
                let reply = reply.made_for(self.client.info.who());
                self.client.server.forwarder.ask_node(ask, node, reply);
            }
            Plan::Handoff(handoff) => handoff(responder),
            Plan::Close(value) => {
                let why = match &value {
                    Value::Error(why) => Some(why.to_string()),
                    _ => None,
                };
                responder.send(&[value], &mut crate::net::Replies::new());
                return ReadOutcome::Farewell(why);
            }
            plan => {
                let batch = Batch::new(vec![plan]);
                self.client
                    .server
                    .forwarder
                    .submit(principal, Box::new(batch), responder);
            }
        }
        ReadOutcome::Message
    }

    /// Reads nothing more from the client until the node has put its result into `slot`.
    fn await_result(&self, slot: &AuthResult) -> LoginCallback {
        let (slot, hold) = (slot.clone(), self.client.info.conn.hold());
        Box::new(move |result| {
            *slot.lock() = Some(result);
            drop(hold);
        })
    }

    /// Handles input that holds no complete command.
    fn await_rest(&self, input: &mut ReadBuffer) -> ReadOutcome {
        let expected = self.parser.expected_len();
        if input.bytes().len().max(expected) > MAX_LOGIN {
            if !self.client.needs_auth() {
                input.expect_len(expected);
            } else if input.bytes().len() > MAX_LOGIN {
                return self.refuse(&ProtocolError::Stranger);
            }
        }
        ReadOutcome::Incomplete
    }

    /// Reports a protocol error and closes, because the next command boundary is unknown.
    fn refuse(&self, error: &ProtocolError) -> ReadOutcome {
        let reply = Value::error(format!("ERR Protocol error: {error}"));
        let client = &self.client;
        client.info.conn.say(|out| reply.write(client.version, out));
        ReadOutcome::Farewell(Some(error.to_string()))
    }

    /// Writes the immediate reply to a command received at `at`.
    fn answer(&mut self, args: &[Bytes], at: Instant, value: &Value, out: &mut Vec<u8>) {
        if self.client.reply_mode == ReplyMode::All {
            value.write(self.client.version, out);
        }
        self.advance_reply_mode();
        let (log, info) = (&self.client.server.slow_log, &self.client.info);
        log.record(info, at, args, 0);
    }

    /// Advances `CLIENT REPLY SKIP` by one command.
    fn advance_reply_mode(&mut self) {
        self.client.reply_mode = match self.client.reply_mode {
            ReplyMode::SkipNext => ReplyMode::Skip,
            ReplyMode::Skip => ReplyMode::All,
            answers => answers,
        };
    }
}

impl ConnectionHandler for Connection {
    fn hear(&mut self, input: &mut ReadBuffer, node: &mut dyn Service) -> ReadOutcome {
        if self.backlog.is_empty()
            && let Err(error) = self.read(input)
        {
            return self.refuse(&error);
        }
        if self.backlog.is_empty() {
            return self.await_rest(input);
        }
        let (before, now) = (self.backlog.len(), Instant::now());
        let (mut out, mut builder) = (Vec::new(), BatchBuilder::default());
        let (alone, first) = self.gather(now, &mut out, &mut builder);
        self.client
            .server
            .count_commands(before - self.backlog.len());
        if !out.is_empty() {
            let conn = &self.client.info.conn;
            conn.say(|buffer| buffer.extend_from_slice(&out));
        }
        let others = builder.plans.len().saturating_sub(1);
        let timer = Timer {
            log: self.client.server.slow_log.clone(),
            client: self.client.info.clone(),
            since: now,
            args: first,
            others,
        };
        let heard = match alone {
            Some(Plan::LogIn(login)) => {
                let from = self.client.info.conn.address();
                node.log_in(login, from, self.await_result(&self.client.auth_result));
                return ReadOutcome::Message;
            }
            Some(Plan::Confirm) => {
                self.is_confirming = true;
                let who = self.client.info.who();
                let patience = ConfirmTimeout::AcrossElections(REQUEST_TIMEOUT);
                node.confirm(who, patience, self.await_result(&self.confirmation));
                return ReadOutcome::Message;
            }
            Some(plan) => self.begin(plan, timer, node),
            None if builder.plans.is_empty() => return ReadOutcome::Message,
            None => {
                let principal = self.client.info.principal();
                let responder = self.client.responder(timer);
                self.client
                    .server
                    .forwarder
                    .join(principal, builder, responder);
                ReadOutcome::Message
            }
        };
        self.advance_reply_mode();
        heard
    }

    fn is_behind(&self) -> bool {
        !self.backlog.is_empty()
    }

    fn held_bytes(&self) -> usize {
        self.client.queue.as_ref().map_or(0, Queue::bytes)
    }

    /// Unauthenticated connections time out, so they cannot exhaust the connection limit.
    fn must_hurry(&self) -> bool {
        self.client.needs_auth()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let id = self.client.info.id;
        self.client.server.unregister(id);
        if self.client.has_subscribed {
            let notifier = &self.client.server.notifier;
            notifier.submit(move |subscriptions, _| subscriptions.leave(id));
        }
    }
}

#[cfg(test)]
mod tests;
