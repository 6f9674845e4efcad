//! Records a client's replies in the statistics, the slow log, the latency monitor and the log of
//! denials.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Instant;

use super::args::Args;
use super::client::info::{ClientInfo, DEFAULT_USER};
use super::denials::{Denial, Denials, Reason};
use super::slow_log::SlowLog;
use super::spikes::Spikes;
use super::stats::{Label, Stats, Timing};
use crate::net::{NodeApi, NodeContext};
use crate::resp::{Value, shown};
use crate::users::name::name_as_field;

/// What a node records about the requests of its Redis clients.
pub struct Records {
    pub stats: Stats,
    pub slow_log: SlowLog,
    pub spikes: Spikes,
    pub denials: Denials,
    api: Arc<dyn NodeApi>,
}

impl Records {
    pub fn new(context: &NodeContext, stats: Stats, slow_log: SlowLog) -> Self {
        Self {
            stats,
            slow_log,
            spikes: Spikes::default(),
            denials: Denials::default(),
            api: context.api.clone(),
        }
    }

    /// Records the error for a command that was not started. An unknown command has no label.
    pub fn refused(&self, label: Option<Label>, reply: &Value) {
        if let Some(text) = reply.error_text() {
            self.stats.count_error(text);
            if let Some(label) = label {
                self.stats.count_rejection(label);
            }
        }
    }
}

/// The commands that a client has started together, in the order of their replies.
#[derive(Default)]
pub struct Started {
    pub commands: Vec<Label>,
    /// The commands of each unanswered transaction, after the place of its `EXEC`.
    transactions: VecDeque<(usize, Vec<Label>)>,
    /// The number of commands in all transactions.
    queued: usize,
    /// How many of `commands` have their reply.
    answered: usize,
}

/// A command that has run.
pub struct Executed {
    pub label: Label,
    /// For `EXEC`, the commands of its transaction.
    pub queued: Vec<Label>,
}

impl Started {
    pub fn add(&mut self, command: Executed) {
        if !command.queued.is_empty() {
            self.queued += command.queued.len();
            self.transactions.push_back((self.commands.len(), command.queued));
        }
        self.commands.push(command.label);
    }
}

/// A request in flight: its client, its start time, and what the statistics and the slow log record
/// about it.
pub struct PendingRequest {
    pub records: Arc<Records>,
    pub client: Arc<ClientInfo>,
    pub since: Instant,
    /// The first of its commands, and how many others there are.
    pub args: Args,
    pub others: usize,
    pub started: Started,
    /// Counts the request's parsed words against the word budget. `None` for a few words.
    pub word_permit: Option<super::connection::word_budget::WordPermit>,
}

impl PendingRequest {
    /// Called with each part of the replies, before it is sent.
    pub fn replied(&mut self, replies: &[Value]) {
        let account = Account {
            records: &self.records,
            client: &self.client,
            args: &self.args,
            since: self.since,
        };
        account.replied(&mut self.started, replies);
    }

    /// Called when the last reply is ready.
    pub fn answered(&self) {
        let log = &self.records.slow_log;
        log.record(&self.client, self.since, &self.args, self.others);
    }
}

/// One client's request, of which `args` is the first command.
pub struct Account<'a> {
    pub records: &'a Records,
    pub client: &'a ClientInfo,
    pub args: &'a Args,
    pub since: Instant,
}

impl Account<'_> {
    /// Records the next replies to commands that were started.
    fn replied(&self, started: &mut Started, replies: &[Value]) {
        let first = started.answered;
        started.answered += replies.len();
        let Some(labels) = started.commands.get(first..).filter(|labels| !labels.is_empty()) else {
            return replies.iter().for_each(|reply| self.records.refused(None, reply));
        };

        let timing = self.timing(started.commands.len() + started.queued);
        self.count(labels, replies, timing, "toplevel");
        let answered = started.answered;
        while let Some((place, queued)) =
            started.transactions.pop_front_if(|transaction| transaction.0 < answered)
        {
            self.count_queued(&queued, &replies[place - first], timing);
        }
    }

    /// Records the reply to a command that needed no request.
    pub fn replied_locally(&self, command: &Executed, reply: &Value) {
        let timing = self.timing(1 + command.queued.len());
        self.count(&[command.label], std::slice::from_ref(reply), timing, "toplevel");
        self.count_queued(&command.queued, reply, timing);
    }

    /// Measures a request of `count` commands, and tells the latency monitor.
    fn timing(&self, count: usize) -> Timing {
        let waited_us = self.since.elapsed().as_micros() as u64;
        self.records.spikes.record(waited_us / 1000);
        Timing { waited_us, share_us: waited_us / count as u64 }
    }

    /// Records the commands of a transaction, given the reply to its `EXEC`.
    fn count_queued(&self, queued: &[Label], reply: &Value, timing: Timing) {
        match reply {
            Value::Array(results) => self.count(queued, results, timing, "multi"),
            // The results were streamed, so errors among them are not known.
            Value::Encoded(_) => {
                for run in queued.chunk_by(Label::eq) {
                    self.records.stats.count_calls(run[0], run.len() as u64, false, timing);
                }
            }
            _ => {}
        }
    }

    /// Takes a command's lock once for each run of successful calls.
    fn count(
        &self,
        mut labels: &[Label],
        mut replies: &[Value],
        timing: Timing,
        context: &'static str,
    ) {
        let stats = &self.records.stats;
        while let ([label, ..], [reply, ..]) = (labels, replies) {
            let mut run = 1;
            if let Some(text) = reply.error_text() {
                if stats.count_error(text) {
                    stats.count_rejection(*label);
                } else {
                    stats.count_calls(*label, 1, true, timing);
                }
                self.log_denial(stats.name(*label), text, context);
            } else {
                let is_alike = |(other, reply): &(&Label, &Value)| {
                    *other == label && reply.error_text().is_none()
                };
                run = labels.iter().zip(replies).take_while(is_alike).count();
                stats.count_calls(*label, run as u64, false, timing);
            }
            labels = &labels[run..];
            replies = &replies[run..];
        }
    }

    fn log_denial(&self, command: &str, error: &str, context: &'static str) {
        let Some((reason, object)) = Reason::of(command, error) else {
            return;
        };

        let stats = &self.records.stats;
        let counter = match reason {
            Reason::Auth => &stats.denied_logins,
            Reason::Command => &stats.denied_commands,
            Reason::Key => &stats.denied_keys,
            Reason::Channel => &stats.denied_channels,
        };
        counter.add(1);

        let users = self.records.api.users();
        let user = self.client.user_name(&users);
        let id = self.client.id;
        let address = self.client.conn.address();
        let name = self.client.attrs.lock().name.escape_ascii().to_string();
        let denial = Denial {
            reason,
            context,
            object,
            username: match reason {
                Reason::Auth => attempted_user(&self.args.words()),
                _ => user.into(),
            },
        };
        let user = name_as_field(user);
        let client = format!("id={id} addr={address} name={name} cmd={command} user={user}");
        self.records.denials.record(denial, client);
    }
}

/// The user name in `AUTH` or `HELLO`.
fn attempted_user(args: &[&[u8]]) -> String {
    let mut login = args.windows(3).filter(|words| words[0].eq_ignore_ascii_case(b"AUTH"));
    let name = login.next().map_or(DEFAULT_USER.as_bytes(), |words| shown(words[1]));
    name.escape_ascii().to_string()
}
