//! One Redis connection: parses, checks and dispatches its commands in order.
//!
//! A connection has one batch in flight. Commands that arrive meanwhile form the next batch. This
//! keeps a client's commands in order across leader changes without blocking other clients.
//! [`batching`] says which commands share a batch, and [`gather`] collects them.
//!
//! A command stays at the front of the backlog until it starts. If [`admission`] makes it wait, the
//! [`State`] says for what.

mod admission;
mod backlog;
mod batching;
mod gather;
mod login;
mod lookups;
mod observers;
pub(super) mod word_budget;

use std::mem;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;

use self::backlog::{Backlog, Filled};
use self::gather::{Gathered, Next};
use self::login::{Authenticator, Confirmation};
use super::accounting::{PendingRequest, Started};
use super::args::Args;
use super::client::info::ClientInfo;
use super::client::queue::Queue;
use super::client::state::{ClientState, ReplyMode};
use super::handlers::pubsub;
use super::parser::ProtocolError;
use super::pipeline::is_transaction;
use super::plan::Plan;
use super::router::Task;
use super::server::Server;
use super::stats::Label;
use crate::net::{ConnectionHandler, Draining, ReadBuffer, ReadOutcome, ReplyTo, Service};
use crate::resp::{Value, Values};
use crate::wire::client::Answer;
use crate::wire::handshake::Login;

/// How many commands are parsed at a time.
const MAX_BACKLOG: usize = 4096;

/// The same before a login.
const MAX_LOGIN_BACKLOG: usize = 16;

/// Byte limit on an unauthenticated client's incomplete command.
const MAX_LOGIN: usize = 16 << 10;

pub struct Connection {
    client: ClientState,
    backlog: Backlog,
    /// Whether the command in flight is a blocking one.
    may_block: bool,
    state: State,
    authenticator: Authenticator,
    /// The commands that are being started.
    started: Started,
    /// The commands of the open transaction.
    queued: Vec<Label>,
}

/// What the first command of the backlog waits for. The event loop calls the connection again only
/// when that has ended.
enum State {
    /// Nothing, except for the replies to earlier commands.
    Ready,
    /// The result of its login, with these credentials.
    LoggingIn(Option<Login>),
    /// The confirmation that the node's users are current.
    Confirming,
    /// The end of a `CLIENT PAUSE`, or room in the [`word_budget`].
    Paused,
}

impl Connection {
    pub fn new(server: Arc<Server>, info: Arc<ClientInfo>) -> Self {
        Self {
            client: ClientState::new(server, info),
            backlog: Backlog::default(),
            may_block: false,
            state: State::Ready,
            authenticator: Authenticator::default(),
            started: Started::default(),
            queued: Vec::new(),
        }
    }

    /// Moves complete commands from the input to the backlog.
    fn read(&mut self, input: &mut ReadBuffer) -> Result<(), ProtocolError> {
        let client = &self.client;
        let received = input.bytes().len();
        let budget = &client.server.word_budget;
        let max_commands = if client.needs_auth() { MAX_LOGIN_BACKLOG } else { MAX_BACKLOG };
        let Filled { consumed, needs_room } = self.backlog.fill(input, max_commands, budget)?;
        if needs_room {
            self.state = State::Paused;
            budget.wait(client.info.conn.hold());
        }
        if consumed > 0 {
            client.info.attrs.lock().input_bytes = received;
            client.server.records.stats.input_bytes.add(consumed as u64);
            self.authenticator.forget_failure();
        }
        Ok(())
    }

    /// Starts as many commands of the backlog as may be in flight together.
    fn dispatch(
        &mut self,
        confirmation: Option<Confirmation>,
        node: &mut dyn Service,
    ) -> ReadOutcome {
        let now = Instant::now();
        let mut gathered = Gathered::new(now);
        let next = self.gather(confirmation, &mut gathered);

        if let Some(queue) = &mut self.client.queue {
            queue.detach();
        }
        self.client.publish();
        if gathered.batch.is_empty() {
            gathered.send_local(&self.client);
        }

        match next {
            Next::Batch => self.start_batch(gathered),
            Next::Alone(plan, args) => {
                let pending = self.pending_request(now, args, Bytes::new());
                let outcome = self.begin(plan, pending, node);
                self.advance_reply_mode();
                return outcome;
            }
            Next::LogIn(login) => {
                self.state = State::LoggingIn(Authenticator::log_in(&self.client, login, node));
            }
            Next::Confirm(command) => {
                self.state = State::Confirming;
                self.authenticator.confirm(&self.client, command);
            }
            Next::AwaitUnpause => {
                self.state = State::Paused;
                let info = &self.client.info;
                let pause = &self.client.server.pause;
                let hold = info.conn.hold();
                pause.wait(info, || drop(hold));
            }
            Next::AwaitSubscriptions => return self.await_subscriptions(node),
        }
        ReadOutcome::Message
    }

    fn await_subscriptions(&mut self, node: &mut dyn Service) -> ReadOutcome {
        let pending = self.pending_request(Instant::now(), Args::SUBSCRIBE, Bytes::new());
        self.begin(pubsub::await_confirmations(&self.client), pending, node)
    }

    fn pending_request(&mut self, since: Instant, args: Args, commands: Bytes) -> PendingRequest {
        // A blocked command may wait for ever. Its backlog counts as a client buffer instead.
        let words = if self.may_block { 0 } else { self.backlog.words };
        PendingRequest {
            word_permit: self.client.server.word_budget.take(words),
            records: self.client.server.records.clone(),
            client: self.client.info.clone(),
            since,
            args,
            commands,
            started: mem::take(&mut self.started),
        }
    }

    fn start_batch(&mut self, gathered: Gathered) {
        let (Some(first), Some(args)) = (&gathered.batch.first, gathered.first_args) else {
            return;
        };

        let pending = self.pending_request(gathered.since, args, gathered.commands);
        let mut responder = self.client.responder(pending);
        responder.set_order(gathered.order);

        // The replies up to `EXEC` wait for its result, which saves a write to the socket.
        if !is_transaction(&first.job) {
            responder.send_partial(&Values::default());
        }

        let task = Task::for_batch(self.client.info.principal(), gathered.batch, responder);
        let task = task.tracked_by(self.client.tracking.clone());
        self.client.server.router.run(task);
    }

    /// Starts a command that is not part of a batch.
    fn begin(
        &mut self,
        plan: Plan,
        pending: PendingRequest,
        node: &mut dyn Service,
    ) -> ReadOutcome {
        let responder = self.client.responder(pending);
        match plan {
            Plan::Node(ask, to_reply) => {
                let reply = ReplyTo::function(move |answer, replies| {
                    let value = match answer {
                        Answer::Denied(why) => Value::error(format!("NOPERM {why}")),
                        answer => to_reply(answer),
                    };
                    responder.send(&[value], replies);
                });
                let reply = reply.made_for(self.client.info.who());
                self.client.server.frontend.forwarder.ask_node(ask, node, reply);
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
            Plan::Reply(_)
            | Plan::Call(_)
            | Plan::Transaction(..)
            | Plan::Subscriptions(_)
            | Plan::LogIn(_)
            | Plan::UnknownSubcommand => {
                unreachable!("these plans are carried out before")
            }
        }
        ReadOutcome::Message
    }

    /// Handles input that holds no complete command.
    fn await_rest(&self, input: &mut ReadBuffer) -> ReadOutcome {
        let expected = self.backlog.expected_len();
        if input.bytes().len().max(expected) > MAX_LOGIN {
            if !self.client.needs_auth() {
                input.expect_len(expected);
            } else if input.bytes().len() > MAX_LOGIN {
                return self.refuse(&ProtocolError::UnauthenticatedLength);
            }
        }
        ReadOutcome::Incomplete
    }

    /// Reports a protocol error and closes, because the next command boundary is unknown.
    fn refuse(&self, error: &ProtocolError) -> ReadOutcome {
        let reply = Value::error(format!("ERR Protocol error: {error}"));
        let client = &self.client;
        client.server.records.stats.count_error("ERR");
        client.info.conn.say(|out| reply.write(client.version, out));
        ReadOutcome::Farewell(Some(error.to_string()))
    }

    /// Advances `CLIENT REPLY SKIP` by one command.
    fn advance_reply_mode(&mut self) {
        self.client.reply_mode = match self.client.reply_mode {
            ReplyMode::SkipNext => ReplyMode::Skip,
            ReplyMode::Skip => ReplyMode::All,
            mode => mode,
        };
    }
}

impl ConnectionHandler for Connection {
    fn hear(&mut self, input: &mut ReadBuffer, node: &mut dyn Service) -> ReadOutcome {
        if self.client.is_closing {
            return ReadOutcome::Farewell(None);
        }

        self.may_block = false;
        let confirmation = match mem::replace(&mut self.state, State::Ready) {
            State::Ready | State::Paused => None,
            State::LoggingIn(credentials) => {
                self.authenticator.logged_in(&self.client, credentials);
                None
            }
            State::Confirming => self.authenticator.take_confirmation(),
        };

        if self.backlog.is_empty()
            && let Err(error) = self.read(input)
        {
            if self.client.info.unconfirmed.weight() == 0 {
                return self.refuse(&error);
            }
            return self.await_subscriptions(node);
        }

        if matches!(self.state, State::Paused) {
            return ReadOutcome::Message;
        }
        if self.backlog.is_empty() {
            return self.await_rest(input);
        }
        self.dispatch(confirmation, node)
    }

    fn is_behind(&self) -> bool {
        !self.backlog.is_empty() || self.client.is_closing
    }

    fn reads_ahead(&self, buffered: usize) -> bool {
        self.client.read_ahead.wants_more(buffered)
    }

    fn held_bytes(&self) -> usize {
        let queued = self.client.queue.as_ref().map_or(0, Queue::bytes);
        // A backlog that waits only for the store is soon gone. Counting it would disconnect
        // clients that merely send long pipelines.
        let may_wait_long = self.may_block || !matches!(self.state, State::Ready);
        let backlog =
            if may_wait_long && !self.backlog.is_empty() { self.backlog.memory } else { 0 };
        queued + backlog + self.client.info.watched.lock().memory()
    }

    /// A paused command has not started, and the pause may outlast the stop.
    fn drain(&mut self) -> Option<Draining> {
        matches!(self.state, State::Paused).then_some(Draining::Idle)
    }

    /// Unauthenticated connections get no client slot, so they cannot exhaust the limit.
    fn must_hurry(&self) -> bool {
        self.client.needs_auth()
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        let id = self.client.info.id;
        self.client.server.unregister(id);
        self.client.server.monitors.remove(id);
        if self.client.has_subscribed {
            let notifier = &self.client.server.notifier;
            notifier.submit(move |listeners, _| listeners.subscriptions.leave(id));
        }
    }
}

#[cfg(test)]
mod tests;
