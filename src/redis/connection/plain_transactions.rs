//! Starts several pipelined transactions at once, so that they share a log entry and a sync.
//!
//! A transaction is *plain* if it is parsed up to its `EXEC`, writes, and has only commands of the
//! store, none of them a script. It then needs no queue, and no reply before that to its `EXEC`.

use std::time::Instant;

use bytes::Bytes;

use super::admission::{Verdict, admit};
use super::{Connection, observers};
use crate::kv::redis::read_only_form;
use crate::kv::redis::request::{Job, Mode, Tail};
use crate::kv::redis::table::{GROW, NO_MULTI, SCRIPT, WRITE};
use crate::net::LARGE_REQUEST;
use crate::redis::client::exec_reply::ExecReply;
use crate::redis::client::state::ReplyMode;
use crate::redis::command::Command;
use crate::redis::pipeline::MAX_BATCH_STEPS;
use crate::redis::router::Task;
use crate::resp::Value;

fn is_only(args: &[Bytes], name: &str) -> bool {
    matches!(args, [word] if word.eq_ignore_ascii_case(name.as_bytes()))
}

impl Connection {
    /// Sends the client's next complete `MULTI` ... `EXEC` blocks to the router as one request. A
    /// connection has one request in flight, so separate requests would each wait for a disk sync.
    /// Returns false if the next command needs the ordinary dispatch.
    pub(super) fn start_plain_transactions(&mut self, now: Instant) -> bool {
        let (mut tasks, mut room) = (Vec::new(), MAX_BATCH_STEPS);
        let mut may_grow = None;
        while let Some(commands) = self.plain_transaction(room) {
            // A node without space refuses a request as a whole, but must still accept deletes.
            let grows = commands.iter().any(|it| it.spec.is(GROW));
            if *may_grow.get_or_insert(grows) != grows {
                break;
            }
            room -= commands.len();
            tasks.push(self.take_transaction(&commands, now, tasks.is_empty()));
        }
        let Some(task) = Task::chain(tasks) else {
            return false;
        };
        self.client.publish();
        self.client.server.router.run(task);
        true
    }

    /// The commands from `MULTI` to `EXEC`, if they are plain, at most `room`, and may run now.
    fn plain_transaction(&mut self, room: usize) -> Option<Vec<Command>> {
        let multi = self.backlog.front().filter(|it| is_only(it, "multi"))?;
        let (mut commands, mut flags) = (vec![Command::find(multi).ok()?], 0);
        let mut bytes = 0;
        for args in self.backlog.iter().take(room).skip(1) {
            let command = Command::find(args).ok()?;
            commands.push(command);
            if is_only(args, "exec") {
                let is_plain = flags & WRITE == WRITE && self.admits_transaction(&commands);
                return is_plain.then_some(commands);
            }
            let spec = command.spec;
            bytes += args.iter().map(Bytes::len).sum::<usize>();
            // The router may turn such a transaction into a query. A query does not stop at the
            // first job that it leaves out, so the client's transactions could change their order.
            let may_become_read = read_only_form(args).is_some();
            let is_special = spec.is(NO_MULTI) || spec.is(SCRIPT) || may_become_read;
            if !command.is_pipelined() || is_special || bytes > LARGE_REQUEST {
                return None;
            }
            flags |= spec.flags_with(args.len());
        }
        None
    }

    fn admits_transaction(&mut self, commands: &[Command]) -> bool {
        let (client, server) = (&self.client, &self.client.server);
        let is_watching = || {
            let watched = client.watched.0.lock();
            watched.is_broken || !watched.keys.is_empty()
        };
        let is_observed = client.tracking.is_some() || server.monitors.is_active();
        let is_ordinary = client.queue.is_none()
            && client.reply_mode == ReplyMode::All
            && !client.is_closing
            && !client.needs_auth()
            && client.info.unconfirmed.weight() == 0
            && !is_observed
            && !is_watching()
            && server.router.can_chain();
        // A refusal here has no side effect, because no `MULTI` is open. The ordinary dispatch can
        // therefore check the same commands again, and send the error.
        let may_run = |(command, args): (&Command, &Vec<Bytes>)| {
            let (client, authenticator) = (&mut self.client, &mut self.authenticator);
            matches!(
                admit(client, authenticator, Ok(*command), args, None),
                Verdict::Run(_)
            )
        };
        is_ordinary && commands.iter().zip(&self.backlog).all(may_run)
    }

    /// Turns one transaction into a task. Only the first task counts the parsed words against the
    /// node's limit on words in flight; a count for every task would exhaust that limit.
    fn take_transaction(&mut self, commands: &[Command], now: Instant, is_first: bool) -> Task {
        let [multi, queued @ .., exec] = commands else {
            unreachable!("a transaction has MULTI and EXEC");
        };
        let args = self.take_first();
        self.started.commands.push(multi.label(&args));
        self.account(&args, now, &Value::OK);
        let mut calls = Vec::with_capacity(queued.len());
        for command in queued {
            let args = self.take_first();
            self.started.queued.push(command.label(&args));
            calls.push(self.client.call(args));
        }
        let args = self.take_first();
        observers::admitted(&mut self.client, *exec, &args, now);
        self.started.commands.push(exec.label(&args));
        let words = if is_first { self.backlog_words } else { 0 };
        let timer = self.timer_for(words, now, args, 0);
        let client = self.client.info.clone();
        let reply = ExecReply {
            responder: self.client.responder(timer).after_queuing(queued.len()),
            known: Vec::new(),
            selected: client.database(),
            client,
        };
        let job = Job::of(Mode::Transaction(Vec::new()), calls);
        Task::for_exec(self.client.info.principal(), job, Tail::default(), reply)
    }
}
