//! Records a client's replies in the statistics, the slow log, the latency monitor and the log of
//! denials.
//!
//! A front end sees only how long a whole pipeline has taken. The node's [account](crate::load)
//! knows which commands were heavy, but a follower learns that only when it has applied them, which
//! may be after the reply. So a slow pipeline is kept for a moment, and *settled* later.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use smallvec::SmallVec;

use super::args::Args;
use super::client::info::{ClientInfo, DEFAULT_USER};
use super::command::Command;
use super::denials::{Denial, Denials, Reason};
use super::slow_log::SlowLog;
use super::spikes::Spikes;
use super::stats::{Label, Stats, Timing};
use crate::audit::REDIS;
use crate::load::sampler::{PROBE_KEY, fingerprint};
use crate::load::{Caller, OWN, Origin};
use crate::net::{NodeApi, NodeContext};
use crate::resp::binary::Reader;
use crate::resp::{Value, Values, shown};
use crate::users::name::name_as_field;

/// A pipeline's commands share up to this much of its time equally. The rest waits to be settled.
const SHARED_US: u64 = 10_000;
/// How long a slow pipeline is kept, and how many are. Each holds a backlog's buffer.
const SETTLE_AFTER: Duration = Duration::from_secs(1);
const MAX_UNSETTLED: usize = 16;

struct SlowPipeline {
    since: Instant,
    took: Duration,
    commands: Bytes,
    labels: SmallVec<Label, 8>,
    /// Its id in the slow log.
    entry: Option<i64>,
}

/// What a node records about the requests of its Redis clients.
pub struct Records {
    pub stats: Stats,
    pub slow_log: SlowLog,
    pub spikes: Spikes,
    pub denials: Denials,
    pub api: Arc<dyn NodeApi>,
    unsettled: Mutex<VecDeque<SlowPipeline>>,
}

impl Records {
    pub fn new(context: &NodeContext, stats: Stats, slow_log: SlowLog) -> Self {
        Self {
            stats,
            slow_log,
            spikes: Spikes::default(),
            denials: Denials::default(),
            api: context.api.clone(),
            unsettled: Mutex::default(),
        }
    }

    /// Settles the pipelines that are due.
    pub fn settle(&self) {
        let mut unsettled = self.unsettled.lock();
        while let is_full = unsettled.len() > MAX_UNSETTLED
            && let Some(pipeline) = unsettled
                .pop_front_if(|first| is_full || first.since.elapsed() > first.took + SETTLE_AFTER)
        {
            let rest_us = (pipeline.took.as_micros() as u64).saturating_sub(SHARED_US);
            let slowest = self.name_slowest(&pipeline);
            let labels = slowest.as_ref().map_or(&pipeline.labels[..], std::slice::from_ref);
            for run in labels.chunk_by(Label::eq) {
                self.stats.add_time(run[0], rest_us * run.len() as u64 / labels.len() as u64);
            }
        }
    }

    /// Brings the slow log's entries up to date, before a client reads them.
    pub fn name_slow_commands(&self) {
        self.unsettled.lock().iter().for_each(|pipeline| _ = self.name_slowest(pipeline));
    }

    /// Finds the command that explains a tenth or more of the time, and puts it into the slow log.
    fn name_slowest(&self, pipeline: &SlowPipeline) -> Option<Label> {
        let least = pipeline.took / 10;
        let mut heavy = self.api.account()?.heavy_since(pipeline.since);
        heavy.retain(|_, took| *took >= least);
        let may_have_script = |label: &Label| {
            let name = self.stats.name(*label);
            is_script(name) || name == "exec"
        };
        if heavy.is_empty() && !pipeline.labels.iter().any(may_have_script) {
            return None;
        }

        let mut rest = Reader(&pipeline.commands);
        let (mut slowest, mut longest) = (None, None);
        while !rest.0.is_empty() {
            let words = rest.collect_words();
            let Ok(command) = Command::find(&words) else { continue };
            let name = command.spec.name;
            // Only the leader runs scripts, so another node can only suspect one.
            let took = heavy.get(&fingerprint(name, &words[1..])).copied();
            let took = took.or(is_script(name).then_some(least));
            if took > longest {
                longest = took;
                slowest = Some((command.label(&words), words));
            }
        }
        let (label, words) = slowest?;
        pipeline.entry.inspect(|id| self.slow_log.rename(*id, &words));
        Some(label)
    }

    /// Records the error for a command that was not started. An unknown command has no label.
    pub fn refused(&self, label: Option<Label>, error: &str) {
        self.stats.count_error(error);
        if let Some(label) = label {
            self.stats.count_rejection(label);
        }
    }
}

/// The commands that a client has started together, in the order of their replies.
#[derive(Default)]
pub struct Started {
    pub commands: SmallVec<Label, 8>,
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
    /// The first of its commands.
    pub args: Args,
    /// All commands of a batch, encoded.
    pub commands: Bytes,
    pub started: Started,
    /// Counts the request's parsed words against the word budget. `None` for a few words.
    pub word_permit: Option<super::connection::word_budget::WordPermit>,
}

impl PendingRequest {
    /// Records the next replies before they are sent. Returns the request's time so far.
    pub fn replied(&mut self, replies: &Values) -> Duration {
        let took = self.since.elapsed();
        let account =
            Account { records: &self.records, client: &self.client, args: &self.args, took };
        account.replied(&mut self.started, replies);
        took
    }

    /// As [`replied`](Self::replied), for the last replies.
    pub fn answered(&mut self, replies: &Values) {
        let took = self.replied(replies);
        let started = &self.started;
        let others = started.commands.len().saturating_sub(1);
        let entry = self.records.slow_log.record(&self.client, took, &self.args, others);

        if let (Some(account), Some(first)) = (self.records.api.account(), started.commands.first())
        {
            account.count(started.commands.len() + started.queued, took, || {
                // A pipeline counts as its script, which may be slow, or as its first command.
                let client = &self.client;
                let mut names =
                    started.commands.iter().map(|label| self.records.stats.name(*label));
                let script = names.find(|name| is_script(name));
                let is_own = self.args.first_words(2).last() == Some(&PROBE_KEY);
                let command =
                    if is_own { OWN } else { script.unwrap_or(self.records.stats.name(*first)) };
                let origin = Origin::new(client.principal(), client.database(), command);
                (
                    self.since + took,
                    Caller { address: client.conn.address(), protocol: REDIS, origin },
                )
            });
        }

        if others + started.queued > 0
            && (entry.is_some() || took > Duration::from_micros(SHARED_US))
        {
            let commands = std::mem::take(&mut self.commands);
            let labels = std::mem::take(&mut self.started.commands);
            let pipeline = SlowPipeline { since: self.since, took, commands, labels, entry };
            self.records.unsettled.lock().push_back(pipeline);
            self.records.settle();
        }
    }
}

fn is_script(name: &str) -> bool {
    name.starts_with("eval") || name.starts_with("fcall")
}

/// One client's request, of which `args` is the first command.
pub struct Account<'a> {
    pub records: &'a Records,
    pub client: &'a ClientInfo,
    pub args: &'a Args,
    pub took: Duration,
}

impl Account<'_> {
    /// Records the next replies to commands that were started.
    fn replied(&self, started: &mut Started, replies: &Values) {
        let first = started.answered;
        started.answered += replies.len();
        let Some(labels) = started.commands.get(first..).filter(|labels| !labels.is_empty()) else {
            return replies.errors().for_each(|(_, error)| self.records.refused(None, &error));
        };

        let timing = self.timing(started.commands.len() + started.queued);
        self.count(labels, replies, timing, "toplevel");

        let answered = started.answered;
        let mut rest = (first..).zip(replies.iter());
        while let Some((place, queued)) =
            started.transactions.pop_front_if(|transaction| transaction.0 < answered)
            && let Some((_, reply)) = rest.find(|(other, _)| *other == place)
        {
            match replies.items_of(reply) {
                Some(results) => self.count(&queued, &results, timing, "multi"),
                // The results were streamed, so errors among them are not known.
                None if reply.0[0] == b'r' => self.count_successes(&queued, timing),
                None => {}
            }
        }
    }

    /// Records the reply to a command that needed no request.
    pub fn replied_locally(&self, command: &Executed, reply: &Value) {
        let timing = self.timing(1 + command.queued.len());
        match reply.error_text() {
            Some(error) => self.count_error(command.label, error, timing, "toplevel"),
            None => self.count_successes(&[command.label], timing),
        }
        if let (Value::Array(results), [_, ..]) = (reply, &command.queued[..]) {
            self.count(&command.queued, &Values::of(results), timing, "multi");
        }
    }

    /// Measures a request of `count` commands, and tells the latency monitor.
    fn timing(&self, count: usize) -> Timing {
        let waited_us = self.took.as_micros() as u64;
        self.records.spikes.record(waited_us / 1000);
        let share_us = if count == 1 { waited_us } else { waited_us.min(SHARED_US) / count as u64 };
        Timing { waited_us, share_us }
    }

    /// Records the first of these commands, as many as have a reply.
    fn count(&self, labels: &[Label], replies: &Values, timing: Timing, context: &'static str) {
        let labels = &labels[..labels.len().min(replies.len())];
        let mut counted = 0;
        for (place, error) in replies.errors().take_while(|(place, _)| *place < labels.len()) {
            self.count_successes(&labels[counted..place], timing);
            self.count_error(labels[place], &error, timing, context);
            counted = place + 1;
        }
        self.count_successes(&labels[counted..], timing);
    }

    /// Takes a command's lock once for each run of its calls.
    fn count_successes(&self, labels: &[Label], timing: Timing) {
        for run in labels.chunk_by(Label::eq) {
            self.records.stats.count_calls(run[0], run.len() as u64, false, timing);
        }
    }

    fn count_error(&self, label: Label, error: &str, timing: Timing, context: &'static str) {
        let stats = &self.records.stats;
        if stats.count_error(error) {
            stats.count_rejection(label);
        } else {
            stats.count_calls(label, 1, true, timing);
        }
        self.log_denial(stats.name(label), error, context);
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
