//! Many requests at a time for others, each carried out once over any change of leader. Pure.
//!
//! An *errand* is one request with what is to become of its answer. [`Dispatcher`] keeps the
//! [`Call`] of each errand and says what to do next as a [`Step`]: ask a server, or hand the answer
//! over. The caller carries the steps out, and brings back what came of them.
//!
//! Writes are numbered in sessions that all errands share. A session admits as many writes at a
//! time as its window; if all windows are full, another session is opened. A number belongs to one
//! write for good, so a write that is repeated is recognised, whichever server leads by then.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BinaryHeap, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use super::call::{AttemptOutcome, Call, Idempotency, Next};
use super::routes::Routes;
use super::session::{Issue, Session, Ticket};
use crate::client::error::{Error, Kind};
use crate::client::transport::{Answered, CallError};
use crate::kv::{Command, Op, Query, Reply, SessionId};
use crate::raft::Index;
use crate::users::Principal;
use crate::wire::client::Ask;

/// How many sessions there are at most. So many windows are full only if something is wrong with
/// the cluster; then errands wait.
const MAX_SESSIONS: usize = 64;

/// What an errand is to do.
#[derive(Clone, Debug)]
pub enum RequestKind {
    /// Executes an operation, once.
    Write(Op),
    /// Answers a question.
    Read(Query),
    /// Has a command of the caller's own making executed, which does no harm if it is repeated:
    /// the caller has numbered it itself.
    Submit(Bytes),
}

/// What the caller of [`Dispatcher::step`] is to do next.
#[derive(Debug)]
pub enum Step<T> {
    /// Ask a server, and bring what comes of it to [`Dispatcher::heard`].
    Ask(Attempt),
    /// The errand has ended with this result.
    Done(T, Result<Reply, Error>),
}

/// One attempt of an errand: a request for one server.
#[derive(Clone, Debug)]
pub struct Attempt {
    /// Which errand it is.
    pub errand: usize,
    /// The server's index in [`Dispatcher::routes`].
    pub server: usize,
    /// The server's address.
    pub address: String,
    /// What to ask.
    pub ask: Ask,
    /// The index of the newest member list that is known.
    pub known: Index,
    /// How long to wait for the answer at most.
    pub timeout: Duration,
}

/// The requests that are in flight. `T` is what the caller needs to hand an answer over.
///
/// All times are counted from the same moment, which the caller chooses.
pub struct Dispatcher<T> {
    routes: Routes,
    /// How long an errand may take, and how long a server may take to answer.
    patience: (Duration, Duration),
    sessions: Vec<Session>,
    /// The errands in flight, by their numbers. No number is used twice.
    in_flight: BTreeMap<usize, Errand<T>>,
    last: usize,
    /// Writes that wait for a number in a session, the oldest first.
    unnumbered: VecDeque<usize>,
    /// The errand that is opening a session.
    opens: Option<usize>,
    /// When errands go on that pause, and when those end that wait for a number without success.
    pauses: BinaryHeap<Reverse<(Duration, usize)>>,
    steps: VecDeque<Step<T>>,
}

struct Errand<T> {
    call: Call,
    work: Work,
    /// For whom it is.
    by: Principal,
    waits: Waits,
    /// `None` for the errand that opens a session, which nobody waits for.
    then: Option<T>,
}

/// What an errand waits for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Waits {
    Answer,
    Pause,
    Number,
}

enum Work {
    Open,
    /// A write, with its number as soon as it has one: the place of the session, the number in it,
    /// and the command.
    Write(Op, Option<(usize, Ticket, Ask)>),
    Other(Ask),
}

impl<T> Dispatcher<T> {
    /// No errands yet. Each errand ends within `patience`; a server that does not answer within
    /// `attempt` is taken for lost.
    pub fn new(routes: Routes, patience: Duration, attempt: Duration) -> Self {
        Self {
            routes,
            patience: (patience, attempt),
            sessions: Vec::new(),
            in_flight: BTreeMap::new(),
            last: 0,
            unnumbered: VecDeque::new(),
            opens: None,
            pauses: BinaryHeap::new(),
            steps: VecDeque::new(),
        }
    }

    /// What is known of the servers.
    pub fn routes(&self) -> &Routes {
        &self.routes
    }

    /// There is another server at this address.
    pub fn learn(&mut self, address: &str) {
        self.routes.learn(address);
    }

    /// The sessions that are open.
    pub fn sessions(&self) -> impl Iterator<Item = SessionId> {
        self.sessions.iter().filter_map(Session::id)
    }

    /// Whether nothing is in flight.
    pub fn is_idle(&self) -> bool {
        self.in_flight.is_empty()
    }

    /// Who waits for an errand, if anybody does, and whether it is in doubt: whether it may have
    /// been executed without an answer. `None` if it has ended.
    pub fn look_up(&self, errand: usize) -> Option<(Option<&T>, bool)> {
        let errand = self.in_flight.get(&errand)?;
        Some((errand.then.as_ref(), errand.call.in_doubt()))
    }

    /// Begins an errand; [`step`](Self::step) says how.
    pub fn begin(&mut self, now: Duration, wish: RequestKind, then: T) {
        self.begin_for(Principal::Nobody, now, wish, then);
    }

    /// As [`begin`](Self::begin), with the permissions of somebody. Only nodes may do that.
    pub fn begin_for(&mut self, by: Principal, now: Duration, wish: RequestKind, then: T) {
        let (idempotency, work) = match wish {
            RequestKind::Write(op @ Op::Get { .. }) => {
                (Idempotency::Harmless, Work::Write(op, None))
            }
            RequestKind::Write(op) => (Idempotency::Once, Work::Write(op, None)),
            RequestKind::Read(query) => {
                let ask = Ask::Query(by.with_header(&query.to_bytes()));
                (Idempotency::Harmless, Work::Other(ask))
            }
            RequestKind::Submit(command) => {
                // The session in it is the user's own.
                let by = by.user().map_or(by, Principal::User);
                (
                    Idempotency::Once,
                    Work::Other(Ask::Submit(by.with_header(&command))),
                )
            }
        };
        let errand = self.add(now, idempotency, (work, by), Some(then));
        self.go_on(now, errand);
    }

    /// The next thing to do, if there is one.
    pub fn step(&mut self) -> Option<Step<T>> {
        self.steps.pop_front()
    }

    /// Notes what came of an attempt: an answer, or none.
    pub fn heard(
        &mut self,
        now: Duration,
        (number, server): (usize, usize),
        result: Result<impl Into<Answered>, CallError>,
    ) {
        let Some(errand) = self.in_flight.get_mut(&number) else {
            return;
        };
        match errand.call.heard(now, server, result, &mut self.routes) {
            AttemptOutcome::GoOn => self.go_on(now, number),
            AttemptOutcome::Reply(reply) => self.end(now, number, Ok(reply)),
            AttemptOutcome::Failed(error) => self.end(now, number, Err(error)),
            AttemptOutcome::Reopen => self.reopen(now, number, server),
            other @ (AttemptOutcome::Transferring | AttemptOutcome::Changed { .. }) => {
                let error = Error::bad_answer(&other, "a command or a question");
                self.end(now, number, Err(error));
            }
        }
        self.give_numbers(now);
    }

    /// The session of an errand is gone: a write goes on in another one.
    fn reopen(&mut self, now: Duration, number: usize, server: usize) {
        let errand = self.in_flight.get_mut(&number);
        if let Some(Work::Write(_, numbered)) = errand.map(|errand| &mut errand.work) {
            if let Some((place, ticket, _)) = numbered.take() {
                self.sessions[place].gone(ticket.session);
            }
            return self.go_on(now, number);
        }
        let error = Error::No {
            server: self.routes.address(server).to_string(),
            reason: "there is no such session: it has expired, was closed, or never was".into(),
        };
        self.end(now, number, Err(error));
    }

    /// When [`wake`](Self::wake) has something to do, unless an answer comes before.
    pub fn due(&self) -> Option<Duration> {
        self.pauses.peek().map(|Reverse((until, _))| *until)
    }

    /// Goes on with the errands whose pause is over, and ends those that have waited without
    /// success.
    pub fn wake(&mut self, now: Duration) {
        while let Some(&Reverse((until, number))) = self.pauses.peek()
            && until <= now
        {
            self.pauses.pop();
            match self.in_flight.get(&number) {
                Some(errand) if errand.waits == Waits::Pause => self.go_on(now, number),
                Some(errand) if errand.waits == Waits::Number => {
                    // The errand itself has asked nobody.
                    let opening = self.opens.and_then(|opening| self.in_flight.get(&opening));
                    let error = opening.unwrap_or(errand).call.give_up(now, &self.routes);
                    self.unnumbered.retain(|waiting| *waiting != number);
                    self.end(now, number, Err(error));
                }
                // It has got its number since, or has ended.
                _ => {}
            }
        }
        self.give_numbers(now);
    }

    /// Goes on with the writes that wait for a number, as long as there is one: those that have
    /// ended may have left many.
    fn give_numbers(&mut self, now: Duration) {
        while let Some(next) = self.unnumbered.front().copied()
            && self.sessions.iter().any(Session::has_room)
        {
            self.unnumbered.pop_front();
            self.go_on(now, next);
        }
    }

    fn add(
        &mut self,
        now: Duration,
        idempotency: Idempotency,
        (work, by): (Work, Principal),
        then: Option<T>,
    ) -> usize {
        let (patience, attempt) = self.patience;
        let errand = Errand {
            call: Call::new(idempotency, now, patience, attempt),
            work,
            by,
            waits: Waits::Answer,
            then,
        };
        self.last += 1;
        self.in_flight.insert(self.last, errand);
        self.last
    }

    /// Takes the next step that the errand's call decides.
    fn go_on(&mut self, now: Duration, number: usize) {
        let Some(errand) = self.in_flight.get_mut(&number) else {
            return;
        };
        let ask = match &mut errand.work {
            Work::Open => Ask::Submit(Command::OpenSession.to_bytes()),
            Work::Other(ask) => ask.clone(),
            Work::Write(_, Some((_, _, ask))) => ask.clone(),
            Work::Write(op, numbered) => match issue(&mut self.sessions) {
                Some((place, ticket)) => {
                    // Encoded once: the same bytes are sent again under this number.
                    let ask = Ask::Submit(errand.by.with_header(&ticket.command(op.clone())));
                    *numbered = Some((place, ticket, ask.clone()));
                    ask
                }
                None => {
                    errand.waits = Waits::Number;
                    self.unnumbered.push_back(number);
                    self.pauses.push(Reverse((errand.call.deadline(), number)));
                    return self.open(now);
                }
            },
        };
        match errand.call.next(now, &mut self.routes) {
            Next::Ask { server, timeout } => {
                errand.waits = Waits::Answer;
                self.steps.push_back(Step::Ask(Attempt {
                    errand: number,
                    server,
                    address: self.routes.address(server).to_string(),
                    ask,
                    known: self.routes.known(),
                    timeout,
                }));
            }
            Next::Pause(pause) => {
                errand.waits = Waits::Pause;
                self.pauses.push(Reverse((now + pause, number)));
            }
            Next::End(error) => self.end(now, number, Err(error)),
        }
    }

    /// Opens a session, unless one is being opened or there are enough.
    fn open(&mut self, now: Duration) {
        let open = self
            .sessions
            .iter()
            .filter(|session| session.id().is_some());
        if self.opens.is_none() && open.count() < MAX_SESSIONS {
            // A second copy of the command opens another session, which nobody uses.
            let errand = self.add(
                now,
                Idempotency::Harmless,
                (Work::Open, Principal::Nobody),
                None,
            );
            self.opens = Some(errand);
            self.go_on(now, errand);
        }
    }

    fn end(&mut self, now: Duration, number: usize, result: Result<Reply, Error>) {
        let Some(errand) = self.in_flight.remove(&number) else {
            return;
        };
        match errand.work {
            Work::Open => return self.opened(now, &result),
            Work::Write(_, Some((place, ticket, _))) => self.sessions[place].settle(&ticket),
            Work::Write(_, None) | Work::Other(_) => {}
        }
        if let Some(then) = errand.then {
            self.steps.push_back(Step::Done(then, result));
        }
    }

    /// The errand that was to open a session has ended. If it has failed, the writes that still
    /// have time try again.
    fn opened(&mut self, now: Duration, result: &Result<Reply, Error>) {
        self.opens = None;
        match result {
            Ok(Reply::Opened(id)) => {
                let closed = self.sessions.iter().position(|it| it.id().is_none());
                let place = closed.unwrap_or_else(|| {
                    self.sessions.push(Session::new());
                    self.sessions.len() - 1
                });
                self.sessions[place].opened(*id);
            }
            Ok(other) => log::error!("a session was to be opened, and the answer was {other:?}"),
            Err(_) => {}
        }
        let is_final = match result {
            Err(error) => !matches!(error.kind(), Kind::Refused | Kind::Unavailable),
            Ok(_) => false,
        };
        for number in std::mem::take(&mut self.unnumbered) {
            match result {
                Err(error) if is_final => self.end(now, number, Err(error.clone())),
                _ => self.go_on(now, number),
            }
        }
    }
}

/// The next free number of any session.
fn issue(sessions: &mut [Session]) -> Option<(usize, Ticket)> {
    let numbered = sessions.iter_mut().enumerate();
    let mut issued = numbered.map(|(place, session)| (place, session.issue()));
    issued.find_map(|(place, issue)| match issue {
        Issue::Ticket(ticket) => Some((place, ticket)),
        Issue::NoSession | Issue::Full => None,
    })
}

#[cfg(test)]
mod tests;
