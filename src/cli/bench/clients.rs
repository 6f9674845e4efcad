//! Many clients on one event loop: a [`Dispatcher`] over a [`Multiplexer`].
//!
//! A *slot* holds one request in flight. Slot `n` belongs to client `n % clients`. In closed loop a
//! request begins as soon as a slot is free, in open loop when it is due.

use std::collections::VecDeque;
use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use super::driver::{Done, GRACE_PERIOD, Generator, Phase, Pull, TICK, Work};
use super::load::Kind;
use crate::client::{
    Completion, Dispatcher, Error, Multiplexer, Options, RequestKind, Routes, Stats, Step,
};
use crate::kv::{Op, Query, Reply};
use crate::users::Principal;

/// All clients of a run, and their connections.
pub struct Clients {
    multiplexer: Multiplexer,
    dispatcher: Dispatcher<Job>,
    count: usize,
    slots: usize,
    completions: Vec<Completion>,
    done: Vec<Done>,
}

struct Job {
    slot: usize,
    kind: Option<Kind>,
    intended: Duration,
}

impl Clients {
    /// Creates `count` clients with `per_client` slots each, and `lanes` connections per server.
    ///
    /// # Errors
    /// If the list of servers is invalid, or sockets cannot be polled.
    pub fn new(
        servers: &[String],
        options: Options,
        count: usize,
        per_client: usize,
        lanes: usize,
    ) -> Result<Self, Error> {
        let routes = Routes::new(servers.iter().map(|server| server.trim()), options.seed)?;
        let dispatcher = Dispatcher::new(routes, options.deadline, options.attempt_timeout);
        let multiplexer = Multiplexer::new(lanes, options.cluster)
            .map_err(|error| Error::Servers(format!("cannot poll sockets: {error}")))?;
        Ok(Clients {
            multiplexer: multiplexer.speaking(options.tls).calling_as(options.login.into()),
            dispatcher: dispatcher.with_clients(count),
            count,
            slots: count * per_client,
            completions: Vec::new(),
            done: Vec::new(),
        })
    }

    /// Begins work in a free slot. Its latency counts from `intended`.
    fn begin(&mut self, slot: usize, work: Work, intended: Duration, now: Duration) {
        let client = slot % self.count;
        let dispatcher = &mut self.dispatcher;
        let job = |kind| Job { slot, kind, intended };
        match work {
            Work::Open => dispatcher.open_session(now, client, Some(job(None))),
            Work::Close => dispatcher.close_session(now, client, job(None)),
            Work::Ask(kind, op) => {
                let request = match op {
                    Op::Get { key } => RequestKind::Read(Query::Get { key }),
                    op => RequestKind::Write(op),
                };
                dispatcher.begin_in(client, Principal::Anonymous, now, request, job(Some(kind)));
            }
        }
        self.take_steps(now);
    }

    /// Waits for an answer, the end of a backoff, or `until`.
    fn wait(&mut self, until: Duration) -> io::Result<()> {
        let mut until = self.dispatcher.due().map_or(until, |due| due.min(until));
        if !self.done.is_empty() {
            until = Duration::ZERO;
        }

        let mut completions = std::mem::take(&mut self.completions);
        self.multiplexer.wait(until, &mut completions)?;
        for ended in completions.drain(..) {
            let attempt = (ended.tag, ended.server);
            self.dispatcher.heard(ended.at, attempt, ended.result);
            self.take_steps(ended.at);
        }
        self.completions = completions;

        if self.dispatcher.due().is_some() {
            let now = self.now();
            self.dispatcher.wake(now);
            self.take_steps(now);
        }
        Ok(())
    }

    fn take_steps(&mut self, now: Duration) {
        while let Some(step) = self.dispatcher.step() {
            match step {
                Step::Ask(attempt) => self.multiplexer.ask(
                    self.dispatcher.client_of(&attempt),
                    (attempt.server, &attempt.address),
                    attempt.request_id,
                    (attempt.ask, attempt.known),
                    attempt.timeout,
                ),
                Step::Done(job, result) => self.done.push(Done {
                    slot: job.slot,
                    client: job.slot % self.count,
                    kind: job.kind,
                    intended: job.intended,
                    at: now,
                    result: result.and_then(|reply| check_reply(job.kind, &reply)),
                }),
            }
        }
    }
}

impl Generator for Clients {
    fn now(&self) -> Duration {
        self.multiplexer.now()
    }

    fn count(&self) -> usize {
        self.count
    }

    fn counts(&self) -> Stats {
        self.dispatcher.stats()
    }

    fn servers(&self) -> Vec<String> {
        self.dispatcher.routes().servers().to_vec()
    }

    fn drive(&mut self, phase: &mut dyn Phase, stop: &AtomicBool) -> io::Result<bool> {
        // Take the slot that was free for the longest time, so that in open loop all clients get
        // the same number of requests.
        let mut free: VecDeque<usize> = (0..self.slots).collect();
        let mut busy = 0_usize;
        let mut over = false;
        let mut stopped: Option<Duration> = None;

        loop {
            let now = self.now();
            let mut until = now + TICK;
            phase.tick(now, self.counts());
            if stopped.is_none() && stop.load(Ordering::Relaxed) {
                stopped = Some(now);
                over = true;
            }

            while !over && let Some(slot) = free.front().copied() {
                match phase.pull(slot, now) {
                    Pull::Begin(work, intended) => {
                        free.pop_front();
                        busy += 1;
                        self.begin(slot, work, intended, now);
                    }
                    Pull::Later(time) => {
                        until = until.min(time);
                        break;
                    }
                    Pull::Never => over = true,
                }
            }

            let grace_is_over = stopped.is_some_and(|since| now - since >= GRACE_PERIOD);
            if over && (busy == 0 || grace_is_over) {
                // The next phase must not receive the answers of this one.
                self.dispatcher.abandon(now);
                return Ok(stopped.is_none());
            }

            self.wait(until)?;
            for done in self.done.drain(..) {
                busy -= 1;
                free.push_back(done.slot);
                phase.done(done);
            }
        }
    }
}

fn check_reply(kind: Option<Kind>, reply: &Reply) -> Result<(), Error> {
    match (kind, reply) {
        (None, Reply::Opened(_) | Reply::Done)
        | (Some(Kind::Put), Reply::Done)
        | (Some(Kind::Append), Reply::Appended(_))
        | (Some(Kind::Delete), Reply::Deleted(_))
        | (Some(Kind::Txn), Reply::Transacted(_))
        | (Some(Kind::Get), Reply::Value(_)) => Ok(()),
        _ => Err(Error::bad_answer(reply, "a benchmark request")),
    }
}
