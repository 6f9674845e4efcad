//! Takes commands from a connection's backlog until one has to wait. Each gets a local reply, or a
//! place in the batch.
//!
//! [`decide`](Connection::decide) admits the [`Head`] of the backlog, and [`run`](Connection::run)
//! plans an admitted command. A command that has to wait stays in the backlog. Any other command
//! leaves the backlog in one of three ways:
//!
//! | method | for a command that |
//! | --- | --- |
//! | [`join_batch`](Connection::join_batch) | the store answers as part of the batch |
//! | [`join_transaction`](Connection::join_transaction) | follows `MULTI` |
//! | [`bypass_batch`](Connection::bypass_batch) | gets a local reply, or runs alone |

use std::mem;
use std::ops::ControlFlow::{self, Break, Continue};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::admission::{Verdict, admit};
use super::login::Confirmation;
use super::{Connection, batching, observers};
use crate::kv::redis::table::BLOCK;
use crate::net::LARGE_REQUEST;
use crate::redis::accounting::{Account, Executed};
use crate::redis::args::Args;
use crate::redis::client::reply_order::ReplyOrder;
use crate::redis::client::state::{ClientState, ReplyMode};
use crate::redis::command::Command;
use crate::redis::handlers::traced_scripts;
use crate::redis::pipeline::Batch;
use crate::redis::plan::Plan;
use crate::redis::pubsub::confirmations::{self, MAX_UNCONFIRMED};
use crate::redis::pubsub::notifier::Change;
use crate::resp::Value;
use crate::resp::binary::{Reader, Words};
use crate::util::time_slice;
use crate::wire::handshake::Login;

/// The bytes of local replies after which the client's backpressure is checked again.
const MAX_GATHERED: usize = 256 << 10;

/// The time after which commands about the node give way to other connections. A short reply can
/// be slow.
const MAX_GATHER_TIME: Duration = Duration::from_millis(5);

/// The most commands for which a batch reserves room at its start.
const MAX_RESERVED: usize = 128;

/// What a connection does with what it has gathered. Except for `Batch`, the batch is empty.
pub enum Next {
    /// Run the batch, unless it is empty.
    Batch,
    /// Run a command that cannot be part of a batch.
    Alone(Plan, Args),
    LogIn(Login),
    Confirm(Command),
    AwaitUnpause,
    /// Wait until earlier subscription commands have their replies.
    AwaitSubscriptions,
}

pub struct Gathered {
    pub since: Instant,
    pub batch: Batch,
    pub order: ReplyOrder,
    /// The batch's first command, for the slow log.
    pub first_args: Option<Args>,
    /// The encoded commands that were taken from the backlog.
    pub commands: Bytes,
    /// The memory of the local replies within the batch's transactions.
    known_bytes: usize,
}

/// The first command of the backlog.
struct Head<'a> {
    words: Words<'a>,
    /// Its part of `backlog`.
    encoded: &'a [u8],
    backlog: &'a Bytes,
}

impl Head<'_> {
    fn args(&self) -> Args {
        Args::encoded(self.backlog.slice_ref(self.encoded))
    }
}

impl Gathered {
    pub fn new(since: Instant) -> Self {
        Self {
            since,
            batch: Batch::default(),
            order: ReplyOrder::default(),
            first_args: None,
            commands: Bytes::new(),
            known_bytes: 0,
        }
    }

    /// Sends the local replies. The batch must be empty.
    pub fn send_local(&mut self, client: &ClientState) {
        let local = &mut self.order.local;
        if !local.is_empty() {
            client.info.conn.say(|buffer| buffer.append(local));
        }
    }
}

impl Connection {
    /// `confirmation` counts for the first command.
    pub(super) fn gather(
        &mut self,
        confirmation: Option<Confirmation>,
        gathered: &mut Gathered,
    ) -> Next {
        let mut backlog = self.backlog.encoded();
        let next = self.gather_from(&backlog, confirmation, gathered);
        backlog.truncate(backlog.len() - self.backlog.bytes());
        gathered.commands = backlog;
        next
    }

    fn gather_from(
        &mut self,
        backlog: &Bytes,
        mut confirmation: Option<Confirmation>,
        gathered: &mut Gathered,
    ) -> Next {
        let mut rest = Reader(backlog);
        while gathered.order.local.len() + gathered.known_bytes < MAX_GATHERED
            && !self.client.is_closing
            && !self.backlog.is_empty()
        {
            let start = rest.0;
            let words = rest.collect_words();
            let head = Head { words, encoded: &start[..start.len() - rest.0.len()], backlog };
            if let Break(next) = self.decide(&head, confirmation.take(), gathered) {
                return next;
            }
        }
        Next::Batch
    }

    /// Admits the head, and acts on the verdict. `Continue` means that the head has left the
    /// backlog, and that the next command may follow.
    fn decide(
        &mut self,
        head: &Head,
        confirmation: Option<Confirmation>,
        gathered: &mut Gathered,
    ) -> ControlFlow<Next> {
        let args = &head.words[..];
        let command = Command::find(args);

        let unconfirmed = self.client.info.unconfirmed.weight();
        if unconfirmed > 0 {
            if !gathered.batch.is_empty() {
                return Break(Next::Batch);
            }
            let may_overtake =
                command.as_ref().is_ok_and(|command| command.changes_subscriptions());
            if unconfirmed >= MAX_UNCONFIRMED || !may_overtake {
                return Break(Next::AwaitSubscriptions);
            }
        }

        let authenticator = &mut self.authenticator;
        let plan = match admit(&mut self.client, authenticator, command, args, confirmation) {
            Verdict::Run(command) => return self.run(head, command, gathered),
            Verdict::Queue(command) => {
                self.join_transaction(head, command, gathered);
                return Continue(());
            }
            Verdict::Refuse(error) => error.into(),
            // The command is admitted again once the batch has its replies.
            _ if !gathered.batch.is_empty() => return Break(Next::Batch),
            Verdict::Confirm(command) => return Break(Next::Confirm(command)),
            Verdict::Pause => return Break(Next::AwaitUnpause),
            Verdict::Close(error) => Plan::Close(error),
            Verdict::Disconnect(why) => Plan::handoff(move |responder| responder.close(why)),
        };
        self.bypass_batch(head, plan, None, Instant::now(), gathered)
    }

    /// Plans an admitted head, unless it has to wait for the batch.
    fn run(&mut self, head: &Head, command: Command, gathered: &mut Gathered) -> ControlFlow<Next> {
        let client = &mut self.client;
        let args = &head.words[..];
        let traced = traced_scripts::wanted(client, command);
        let is_independent = traced.is_none() && batching::is_independent(client, command, args);
        let size = batching::size(client, command, args);
        if !(gathered.batch.is_empty() || is_independent && gathered.batch.has_room_for(size)) {
            return Break(Next::Batch);
        }

        self.may_block = !is_independent && command.spec.is(BLOCK);
        observers::admitted(client, command, args, gathered.since);
        observers::running(client, command, || head.args(), traced.is_some());
        let mut executed = Executed { label: command.label(args), queued: Vec::new() };

        if is_independent && command.is_of_store() {
            let database = client.info.database();
            let encoded = self.join_batch(head, executed, gathered);
            let call = encoded.into_call(database, command.spec, args);
            gathered.batch.add_call(call, size, self.expected_commands());
            return Continue(());
        }

        let since = Instant::now();
        let args = &head.args().to_vec();
        let plan = match traced {
            Some(wanted) => traced_scripts::plan(client, args, wanted),
            None => command.plan(client, args),
        };
        if command.spec.name == "exec" {
            executed.queued = mem::take(&mut self.queued);
        } else if client.queue.is_none() {
            self.queued = Vec::new();
        }

        match plan {
            Plan::Call(call) => {
                self.join_batch(head, executed, gathered);
                gathered.batch.add_call(call.into(), size, self.expected_commands());
            }
            Plan::Transaction(transaction, tail) => {
                self.join_batch(head, executed, gathered);
                let known = transaction.exec.known.iter();
                gathered.known_bytes += known.map(|(_, reply)| reply.weight()).sum::<usize>();
                gathered.batch.add_transaction(transaction, tail, size);
            }
            Plan::LogIn(login) => return Break(Next::LogIn(login)),
            plan => self.bypass_batch(head, plan, Some(executed), since, gathered)?,
        }

        let has_time = || !time_slice::is_over(gathered.since.elapsed(), MAX_GATHER_TIME);
        if is_independent || gathered.batch.is_empty() && has_time() {
            Continue(())
        } else {
            Break(Next::Batch)
        }
    }

    /// Moves the head into the open transaction.
    fn join_transaction(&mut self, head: &Head, command: Command, gathered: &mut Gathered) {
        let args = self.pop(head);
        let label = command.label(&head.words);
        observers::admitted(&mut self.client, command, &head.words, gathered.since);
        let queue = self.client.queue.get_or_insert_default();
        let reply = queue.add(command, &head.words, args);
        if !queue.is_broken {
            self.queued.push(label);
        }
        if let Some(error) = reply.error_text() {
            self.client.server.records.refused(Some(label), error);
        }
        self.answer(&reply, gathered);
    }

    /// Takes the head, and reserves the place of the store's reply. The caller adds the job.
    fn join_batch(&mut self, head: &Head, executed: Executed, gathered: &mut Gathered) -> Args {
        let args = self.pop(head);
        if gathered.batch.is_empty() {
            gathered.first_args = Some(args.clone());
            self.started.commands.reserve_exact(self.expected_commands());
        }

        self.started.add(executed);
        gathered.order.reserve(self.client.reply_mode != ReplyMode::All);
        if let Some(tracking) = &self.client.tracking {
            tracking.write_own_invalidations(self.client.version, &mut gathered.order.local);
        }
        self.advance_reply_mode();
        args
    }

    /// The room to reserve for a batch whose first command was just taken.
    fn expected_commands(&self) -> usize {
        MAX_RESERVED.min(1 + self.backlog.len())
    }

    /// Takes a head that adds no job to the batch. It was not `executed` if it was refused. `since`
    /// is its own start, so that earlier commands do not make it slow.
    fn bypass_batch(
        &mut self,
        head: &Head,
        plan: Plan,
        executed: Option<Executed>,
        since: Instant,
        gathered: &mut Gathered,
    ) -> ControlFlow<Next> {
        let args = self.pop(head);
        let is_unconfirmed = gathered.batch.is_empty() && self.client.info.unconfirmed.weight() > 0;
        let change: Change = match plan {
            Plan::Reply(value) if is_unconfirmed => Box::new(|_| vec![value]),
            Plan::Subscriptions(change) => change,
            Plan::Reply(value) => {
                self.answer(&value, gathered);
                let took = since.elapsed();
                self.account(executed, &args, took, &value);
                let slow_log = &self.client.server.records.slow_log;
                slow_log.record(&self.client.info, took, &args, 0);
                return Continue(());
            }
            plan => {
                assert!(gathered.batch.is_empty(), "the plan would overtake a batch");
                if let Some(executed) = executed {
                    self.started.add(executed);
                }
                return Break(Next::Alone(plan, args));
            }
        };

        // The notifier thread will write the next replies.
        gathered.send_local(&self.client);
        let bytes = head.words.iter().map(|arg| arg.len() + 64).sum();
        self.account(executed, &args, since.elapsed(), &Value::OK);
        confirmations::submit(&self.client, bytes, change);
        self.advance_reply_mode();
        Continue(())
    }

    /// Removes the head from the backlog.
    fn pop(&mut self, head: &Head) -> Args {
        // As in Redis, `CLIENT CACHING` lasts through a transaction and other `CLIENT` commands.
        if self.client.is_after_caching && self.client.queue.is_none() {
            self.client.is_after_caching = head.words[0].eq_ignore_ascii_case(b"CLIENT");
        }
        let args = self.backlog.pop(head.encoded.len());
        // A blocked command would keep the buffer that it shares. A large one has its own.
        if self.may_block && head.encoded.len() <= LARGE_REQUEST { args.detached() } else { args }
    }

    /// Adds a local reply.
    fn answer(&mut self, value: &Value, gathered: &mut Gathered) {
        let out = &mut gathered.order.local;
        if self.client.reply_mode == ReplyMode::All {
            value.write(self.client.version, out);
        }
        // An `EXEC` may have recorded reads before it was aborted. The reads of a batch hold
        // invalidations back until its last reply.
        if let Some(tracking) = &self.client.tracking
            && gathered.batch.is_empty()
        {
            tracking.answered(out);
        }
        self.advance_reply_mode();
    }

    /// Records a local reply in the statistics.
    fn account(&self, executed: Option<Executed>, args: &Args, took: Duration, reply: &Value) {
        let account =
            Account { records: &self.client.server.records, client: &self.client.info, args, took };
        if let Some(executed) = executed {
            account.replied_locally(&executed, reply);
        } else if let Value::Error(error) = reply {
            let label =
                Command::named(args.name()).map(|command| command.label(&args.first_words(2)));
            account.records.refused(label, error);
        }
    }
}
