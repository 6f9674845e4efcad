//! Redis commands in the form in which a node's Redis front end sends them to the leader.

use std::time::Duration;

use bytes::Bytes;

use crate::client::Dispatcher;
use crate::kv::redis::request::{self, Body, Call, Envelope, Job, Mode, Request};
use crate::kv::redis::response::{self, End};
use crate::kv::redis::table::{self, BLOCK, WRITE};
use crate::kv::{Kv, Reply, SessionId, SessionSeq};
use crate::users::Principal;

/// One Redis command or transaction for the store. A blocking command makes one attempt, and does
/// not wait.
///
/// Its wall clock and random seed are zero, so that a simulation is repeatable.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct RedisRequest {
    body: Bytes,
    is_write: bool,
    is_sole: bool,
}

impl RedisRequest {
    /// A request with one command; `None` unless the store executes a command with this name and
    /// number of arguments.
    pub fn new(database: u8, words: &[impl AsRef<[u8]>]) -> Option<Self> {
        let call = call(database, words);
        let mode = match call.flags()? & BLOCK {
            0 => Mode::Pipeline,
            _ => Mode::Blocking,
        };
        Self::of(Job::of(mode, [call]))
    }

    /// The commands between `MULTI` and `EXEC`. `None` unless the store executes all of them.
    pub fn transaction<W: AsRef<[u8]>>(database: u8, commands: &[Vec<W>]) -> Option<Self> {
        let calls = commands.iter().map(|words| call(database, words));
        Self::of(Job::of(Mode::Transaction(Vec::new()), calls))
    }

    fn of(job: Job) -> Option<Self> {
        let request = Request { unix_us: 0, seed: 0, jobs: vec![job] };
        Some(Self {
            is_write: request.traits()?.are(WRITE),
            body: request.encode().into(),
            is_sole: false,
        })
    }

    /// Marks a request with scripts as a front end does. It then needs no log entry if it changes
    /// nothing.
    #[must_use]
    pub fn as_sole_copy(&self) -> Self {
        Self { is_sole: request::Traits(self.body[0]).are(table::SCRIPT), ..self.clone() }
    }

    /// Makes a write a query, as a front end does if it expects no change. If the write would
    /// change the store, its result has no [reply](Self::reply).
    #[must_use]
    pub fn as_tentative(&self) -> Self {
        Self { is_write: false, ..self.clone() }
    }

    /// Whether a command was marked by [`as_sole_copy`](Self::as_sole_copy). The network may delay
    /// such a command, but not repeat it.
    pub fn is_sole_copy(command: &[u8]) -> bool {
        Envelope::open(command).is_some_and(|envelope| envelope.is_sole)
    }

    /// The names of all commands of the store, including those that only nodes send.
    pub fn names() -> Vec<&'static str> {
        table::specs().map(|spec| spec.name).collect()
    }

    /// The command for the state machine. It acknowledges the session's earlier replies.
    pub fn command(&self, session: SessionId, seq: u64) -> Bytes {
        let numbers = SessionSeq { session, seq, lowest_unanswered: seq };
        if self.is_sole {
            return numbers.sole_copy(&self.body);
        }
        numbers.command(&self.body)
    }

    /// The query for the state machine; `None` if the command goes through the log.
    pub fn query(&self) -> Option<Bytes> {
        (!self.is_write).then(|| request::query(&self.body))
    }

    /// Begins the request. The dispatcher numbers a write in one of its sessions.
    pub fn begin<T>(self, dispatcher: &mut Dispatcher<T>, now: Duration, context: T) {
        match self.query() {
            Some(query) => dispatcher.begin_query(Principal::Anonymous, now, query, context),
            None if self.is_sole => {
                dispatcher.begin_scripts(Principal::Anonymous, now, self.body, context)
            }
            None => dispatcher.begin_redis(Principal::Anonymous, now, self.body, context),
        }
    }

    /// The session and sequence number of a command; `None` unless it is a Redis request.
    pub fn number_of(command: &[u8]) -> Option<(SessionId, u64)> {
        Envelope::open(command).map(|envelope| (envelope.numbers.session, envelope.numbers.seq))
    }

    /// The cluster time at which a command's scripts ran, if that need not be its entry's.
    pub fn evaluated_ms(command: &[u8]) -> Option<u64> {
        Envelope::open(command)?.evaluated_ms
    }

    /// Whether a command is a Redis request without commands. The leader logs one in place of a
    /// script that it has executed already.
    pub fn is_empty(command: &[u8]) -> bool {
        let body = Envelope::open(command).and_then(|envelope| Body::open(envelope.body));
        let request = body.and_then(Body::decode);
        request.is_some_and(|request| request.jobs.iter().all(|job| job.steps.is_empty()))
    }

    /// The revision at which the store has executed the request.
    pub fn revision(reply: &Reply) -> Option<crate::kv::Revision> {
        Some(response::decode(reply)?.pop()?.revision)
    }

    /// The first reply in RESP2; `None` if the store has not executed it. A blocking command
    /// that found nothing has the reply of a timeout.
    pub fn reply(reply: &Reply) -> Option<Vec<u8>> {
        let result = response::decode(reply)?.pop()?;
        if matches!(result.end, End::Blocked(_)) {
            return Some(b"*-1\r\n".to_vec());
        }

        let mut out = Vec::new();
        result.replies.first()?.write(Default::default(), &mut out);
        Some(out)
    }
}

fn call(database: u8, words: &[impl AsRef<[u8]>]) -> Call {
    let words = words.iter().map(|word| Bytes::copy_from_slice(word.as_ref()));
    let words = words.collect();
    Call { database, words }
}

/// The bytes that the databases 1 to 15 count against the quota. A [`Model`](super::Model) knows
/// only database 0, so its room is smaller by these bytes.
pub fn usage_outside_database_0(store: &Kv) -> u64 {
    store.usage_outside_database_0()
}
