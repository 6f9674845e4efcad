//! One Redis connection: parses, checks and dispatches its commands in order.
//!
//! A connection has one batch in flight. Commands that arrive meanwhile form the next batch. This
//! keeps a client's commands in order across leader changes without blocking other clients.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;

use super::client::info::Profile;
use super::client::state::{Answers, Proof, Queue, Talk};
use super::commands::cluster::slot;
use super::commands::spec::{Act, Spec, keys_of};
use super::commands::table::find;
use super::commands::{guards, pubsub};
use super::exec::batch::Batch;
use super::exec::batch_builder::Gathered;
use super::exec::forwarder::PATIENCE;
use super::exec::plan::Plan;
use super::resp::parser::{Parser, ProtocolError, Words};
use super::resp::value::Value;
use super::server::Door;
use super::slow_log::Timed;
use crate::net::{Denial, Guest, Heard, Input, Patience, ReplyTo, Service, TellWho};
use crate::users::Who;
use crate::wire::client::Answer;

/// How many commands are parsed at a time.
const MAX_BACKLOG: usize = 4096;

/// Byte limit on an unauthenticated client's incomplete command.
const MAX_LOGIN: usize = 16 << 10;

pub struct Conversation {
    talk: Talk,
    parser: Parser,
    /// Commands that are parsed but not started.
    backlog: VecDeque<Vec<Bytes>>,
    /// The result of the confirmation that the next command has asked for.
    confirmation: Proof,
    is_confirming: bool,
    /// The error of a failed confirmation. The rest of the backlog gets it without waiting again.
    unconfirmed: Option<Value>,
}

/// The result of dispatching a command.
enum Next {
    /// The reply is known (`QUEUED` inside `MULTI`).
    Said(Value),
    Plan(Plan),
}

impl Conversation {
    pub fn new(door: Arc<Door>, profile: Arc<Profile>) -> Self {
        Self {
            talk: Talk::new(door, profile),
            parser: Parser::default(),
            backlog: VecDeque::new(),
            confirmation: Proof::default(),
            is_confirming: false,
            unconfirmed: None,
        }
    }

    /// Moves complete commands from the input to the backlog.
    fn read(&mut self, input: &mut Input) -> Result<(), ProtocolError> {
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
        let commands = found.into_iter().map(|(start, words)| match words {
            Words::Line(words) => words.into_iter().map(Bytes::from).collect(),
            Words::Places(places) => {
                let word =
                    |place: Range<usize>| block.slice(start + place.start..start + place.end);
                places.into_iter().map(word).collect::<Vec<_>>()
            }
        });
        self.unconfirmed = None;
        self.backlog.extend(commands);
        Ok(())
    }

    /// Whether the command must wait for the current batch to finish.
    fn must_wait(&self, words: &[Bytes]) -> bool {
        let is_talk = find(words).is_ok_and(|spec| matches!(spec.act, Act::Talk(_)));
        is_talk || self.talk.queue.is_some() || self.talk.answers != Answers::All
    }

    /// Checks and dispatches a command received at `at`.
    fn plan(&mut self, words: &[Bytes], at: Instant) -> Next {
        // Blocks cross-protocol scripting, as Redis does: a web page could otherwise send commands
        // in the body of an HTTP request.
        if words[0].eq_ignore_ascii_case(b"POST") || words[0].eq_ignore_ascii_case(b"Host:") {
            return Next::Plan(Plan::Farewell(Value::error("ERR this is not HTTP")));
        }
        // Taken first, so that it cannot count for a later command if this one is refused.
        let was_confirming = std::mem::take(&mut self.is_confirming);
        let confirmation = was_confirming
            .then(|| self.confirmation.lock().take())
            .flatten();
        // Whatever refuses this SELECT, even a missing login, the client means another database.
        let is_bad_select = guards::selects_other_database(words);
        self.talk.has_no_database |= is_bad_select;
        let spec = match find(words) {
            Ok(spec) => spec,
            Err(error) => return self.reject(error),
        };
        if self.talk.is_stranger() && !matches!(spec.name, "auth" | "hello" | "quit" | "reset") {
            return Next::Said(Value::error("NOAUTH Authentication required."));
        }
        self.note(spec, words, at);
        if self.talk.only_listens() && !spec.is_for_listeners() {
            return Next::Said(pubsub::refused(spec.name));
        }
        if self.talk.has_no_database && guards::uses_keys(spec) {
            return self.reject(Value::error(guards::NO_DATABASE));
        }
        if is_bad_select && self.talk.queue.is_some() {
            return self.reject(Value::error("ERR DB index is out of range"));
        }
        if let Some(queue) = &mut self.talk.queue
            && !matches!(
                spec.name,
                "exec" | "discard" | "multi" | "watch" | "quit" | "reset"
            )
        {
            return Next::Said(queue.add(spec, words.to_vec()));
        }
        if let Some(elsewhere) = self.elsewhere(spec, words) {
            return Next::Said(elsewhere);
        }
        if guards::needs_confirmation(&self.talk, spec, words)
            && let Some(next) = self.unless_confirmed(spec, confirmation)
        {
            return next;
        }
        match spec.plan(&mut self.talk, words) {
            Plan::Answer(value) => Next::Said(value),
            plan => Next::Plan(plan),
        }
    }

    /// Refuses a command, and with it the transaction that it belongs to.
    fn reject(&mut self, error: Value) -> Next {
        if let Some(queue) = &mut self.talk.queue {
            queue.is_broken = true;
        }
        Next::Said(error)
    }

    /// What happens instead of a command that needs confirmed users; `None` if it may run.
    fn unless_confirmed(
        &mut self,
        spec: &Spec,
        confirmation: Option<Result<Who, Denial>>,
    ) -> Option<Next> {
        match confirmation {
            Some(Ok(who)) => {
                self.talk.profile.is(who);
                return None;
            }
            // Client libraries log in only when they connect.
            Some(Err(Denial::Wrong(why))) => {
                let error = Value::error(format!("NOAUTH {why}"));
                return Some(Next::Plan(Plan::Farewell(error)));
            }
            Some(Err(Denial::NotNow(why))) => {
                self.unconfirmed = Some(Value::error(format!("CLUSTERDOWN {why}")));
            }
            None => {}
        }
        let Some(error) = self.unconfirmed.clone() else {
            return Some(Next::Plan(Plan::Confirm));
        };
        if spec.name == "exec" {
            super::commands::transactions::discard(&mut self.talk, &[]);
            return Some(Next::Said(error));
        }
        Some(self.reject(error))
    }

    /// Redirects a cluster-aware client to the leader. Redirects cannot loop: each node names the
    /// leader of its term, which names another node only in a later term. A node without a leader
    /// serves the client itself.
    fn elsewhere(&self, spec: &Spec, words: &[Bytes]) -> Option<Value> {
        if !self.talk.knows_clusters && !self.talk.can_be_redirected {
            return None;
        }
        if self.talk.reads_here && spec.flags.contains(&"readonly") {
            return None;
        }
        let key = keys_of(spec, words).next()?;
        let leader = (self.talk.door.home.leader_elsewhere)()?;
        Some(Value::error(if self.talk.knows_clusters {
            format!("MOVED {} {leader}", slot(key))
        } else {
            format!("REDIRECT {leader}")
        }))
    }

    /// Records the command for `CLIENT LIST`, and the keys it reads for client tracking.
    fn note(&self, spec: &'static Spec, words: &[Bytes], at: Instant) {
        let mut said = self.talk.profile.said.lock();
        said.last = (spec.name, at);
        said.queued = self.talk.queue.as_ref().map(Queue::len);
        if let Some(copies) = &self.talk.copies
            && spec.flags.contains(&"readonly")
        {
            keys_of(spec, words).for_each(|key| copies.note(key));
        }
    }

    /// Writes immediate replies to `out` and batches store commands. Returns the plan of a command
    /// that must run alone, if any, and the first pending command for the slow log.
    fn gather(
        &mut self,
        now: Instant,
        out: &mut Vec<u8>,
        gathered: &mut Gathered,
    ) -> (Option<Plan>, Vec<Bytes>) {
        let mut first = Vec::new();
        while let Some(words) = self.backlog.pop_front() {
            if !gathered.plans.is_empty() && self.must_wait(&words) {
                self.backlog.push_front(words);
                break;
            }
            match self.plan(&words, now) {
                Next::Said(value) if gathered.plans.is_empty() => {
                    self.answer(&words, now, &value, out);
                }
                Next::Said(value) => gathered.plans.push(Plan::Answer(value)),
                Next::Plan(Plan::Deed(deed))
                    if gathered.plans.is_empty() || gathered.has_room_for(&deed) =>
                {
                    gathered.add(deed);
                    if gathered.plans.len() == 1 {
                        first = words;
                    }
                }
                Next::Plan(plan) if gathered.plans.is_empty() => {
                    if let Plan::LogIn(_) | Plan::Confirm = &plan {
                        self.backlog.push_front(words.clone());
                    }
                    return (Some(plan), words);
                }
                Next::Plan(_) => {
                    self.backlog.push_front(words);
                    break;
                }
            }
        }
        (None, first)
    }

    /// Starts a command that cannot be batched.
    fn begin(&mut self, plan: Plan, timed: Timed, node: &mut dyn Service) -> Heard {
        let (by, back) = (self.talk.profile.by(), self.talk.responder(timed));
        match plan {
            Plan::Journey(journey) => self.talk.door.forwarder.set_out(by, journey, back),
            Plan::Node(ask, tell) => {
                let reply = ReplyTo::function(move |answer, replies| {
                    let value = match answer {
                        Answer::Denied(why) => Value::error(format!("NOPERM {why}")),
                        answer => tell(answer),
                    };
                    back.tell(&[value], replies);
                });
                let reply = reply.made_for(self.talk.profile.who());
                self.talk.door.forwarder.ask_node(ask, node, reply);
            }
            Plan::Pass(pass) => pass(back),
            Plan::Farewell(value) => {
                let why = match &value {
                    Value::Error(why) => Some(why.to_string()),
                    _ => None,
                };
                back.tell(&[value], &mut crate::net::Replies::new());
                return Heard::Farewell(why);
            }
            plan => {
                let batch = Batch::new(vec![plan]);
                self.talk.door.forwarder.set_out(by, Box::new(batch), back);
            }
        }
        Heard::Message
    }

    /// Reads nothing more from the client until the node has put its result into `slot`.
    fn await_result(&self, slot: &Proof) -> TellWho {
        let (slot, hold) = (slot.clone(), self.talk.profile.line.hold());
        Box::new(move |result| {
            *slot.lock() = Some(result);
            drop(hold);
        })
    }

    /// Reports a protocol error and closes, because the next command boundary is unknown.
    fn refuse(&self, error: &ProtocolError) -> Heard {
        let said = Value::error(format!("ERR Protocol error: {error}"));
        let talk = &self.talk;
        talk.profile.line.say(|out| said.write(talk.version, out));
        Heard::Farewell(Some(error.to_string()))
    }

    /// Writes the immediate reply to a command received at `at`.
    fn answer(&mut self, words: &[Bytes], at: Instant, value: &Value, out: &mut Vec<u8>) {
        if self.talk.answers == Answers::All {
            value.write(self.talk.version, out);
        }
        self.count_answer();
        let (log, profile) = (&self.talk.door.slow_log, &self.talk.profile);
        log.note(profile, at, words, 0);
    }

    /// Advances `CLIENT REPLY SKIP` by one command.
    fn count_answer(&mut self) {
        self.talk.answers = match self.talk.answers {
            Answers::SkipNext => Answers::Skip,
            Answers::Skip => Answers::All,
            answers => answers,
        };
    }
}

impl Guest for Conversation {
    fn hear(&mut self, input: &mut Input, node: &mut dyn Service) -> Heard {
        if self.backlog.is_empty()
            && let Err(error) = self.read(input)
        {
            return self.refuse(&error);
        }
        if self.backlog.is_empty() {
            return if input.bytes().len() > MAX_LOGIN && self.talk.is_stranger() {
                self.refuse(&ProtocolError::Stranger)
            } else {
                Heard::Incomplete
            };
        }
        let (before, now) = (self.backlog.len(), Instant::now());
        let (mut out, mut gathered) = (Vec::new(), Gathered::default());
        let (alone, first) = self.gather(now, &mut out, &mut gathered);
        self.talk.door.count(before - self.backlog.len());
        if !out.is_empty() {
            let line = &self.talk.profile.line;
            line.say(|buffer| buffer.extend_from_slice(&out));
        }
        let others = gathered.plans.len().saturating_sub(1);
        let timed = Timed {
            log: self.talk.door.slow_log.clone(),
            client: self.talk.profile.clone(),
            since: now,
            words: first,
            others,
        };
        let heard = match alone {
            Some(Plan::LogIn(login)) => {
                let from = self.talk.profile.line.address();
                node.log_in(login, from, self.await_result(&self.talk.proof));
                return Heard::Message;
            }
            Some(Plan::Confirm) => {
                self.is_confirming = true;
                let (who, patience) =
                    (self.talk.profile.who(), Patience::AcrossElections(PATIENCE));
                node.confirm(who, patience, self.await_result(&self.confirmation));
                return Heard::Message;
            }
            Some(plan) => self.begin(plan, timed, node),
            None if gathered.plans.is_empty() => return Heard::Message,
            None => {
                let by = self.talk.profile.by();
                let back = self.talk.responder(timed);
                self.talk.door.forwarder.join(by, gathered, back);
                Heard::Message
            }
        };
        self.count_answer();
        heard
    }

    fn is_behind(&self) -> bool {
        !self.backlog.is_empty()
    }

    /// Unauthenticated connections time out, so they cannot exhaust the connection limit.
    fn must_hurry(&self) -> bool {
        self.talk.is_stranger()
    }
}

impl Drop for Conversation {
    fn drop(&mut self) {
        let id = self.talk.profile.id;
        self.talk.door.left(id);
        if self.talk.has_subscribed {
            let feed = &self.talk.door.feed;
            feed.order(move |subscriptions, _| subscriptions.leave(id));
        }
    }
}

#[cfg(test)]
mod tests;
