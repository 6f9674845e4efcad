//! How the state machine admits, applies and answers [Redis requests](crate::kv::redis).

use bytes::Bytes;

use super::Kv;
use crate::kv::api::command::Reply;
use crate::kv::history::feed::Feed;
use crate::kv::policy::cluster_version::{V5_REDIS, V6_BUDGET, V7_DATABASES, V10_OUTAGES};
use crate::kv::policy::limits::check_seq;
use crate::kv::redis::execute::reading::Read;
use crate::kv::redis::execute::streaming::{Stream, Streamed};
use crate::kv::redis::execute::{Executor, MAX_RESPONSE, Setting};
use crate::kv::redis::request::{Body, Envelope, Request};
use crate::kv::redis::state::RedisState;
use crate::kv::redis::table::{SINCE_V7, WRITE};
use crate::kv::redis::upload::{Name, Upload, execution_traits};
use crate::kv::refusals::{NOT_UPGRADED, RESPONSE_LOST, UPLOAD_LOST};
use crate::machine::At;
use crate::resp::Value;
use crate::users::Principal;

const MALFORMED: &str = "this is not a Redis request of the store";
const TOO_MANY_WORDS: &str = "the number of commands and arguments exceeds the budget of a \
    request; split the request, or give the smallest node more memory";

/// The gate's check. Only the leader's evaluation may see a script, but the gate cannot tell
/// whether a request is for evaluation. So scripts pass, and the store answers them with an error.
pub(super) fn admit(envelope: &Envelope) -> Result<(), String> {
    check_seq(envelope.numbers.seq, envelope.numbers.lowest_unanswered)?;
    // An upload is checked when it is executed, which is not on the event loop.
    if Upload::open(envelope.body).is_some() {
        return Ok(());
    }
    let traits = Body::open(envelope.body).and_then(|body| body.decode()?.traits());
    if traits != Some(envelope.traits.of_commands()) {
        return Err(MALFORMED.into());
    }
    Ok(())
}

/// Decodes a query, which no gate has checked.
fn query_in<'a>(body: Body<'a>, source: &Bytes, may_write: bool) -> Option<Request<&'a [u8]>> {
    let request = body.decode_in(source)?;
    (!request.traits()?.are(WRITE) || may_write).then_some(request)
}

pub(super) fn response(bytes: Bytes) -> Reply {
    match bytes.len() {
        ..=MAX_RESPONSE => Reply::Value(Some(bytes)),
        _ => Reply::Refused(RESPONSE_LOST.into()),
    }
}

/// The bytes that hold a request's body: its log entry, or its upload.
pub(super) struct Source {
    pub bytes: Bytes,
    pub upload: Option<Name>,
}

impl Source {
    /// Removes the request's upload from the state. `None` if that is incomplete.
    pub fn take(state: &mut RedisState, entry: &Bytes, envelope: &Envelope) -> Option<Self> {
        let (bytes, upload) = match Upload::open(envelope.body) {
            Some(Upload::Execute(name)) => {
                let owner = envelope.principal.owner();
                (state.uploads.take(owner, name)?, Some(name))
            }
            _ => (entry.clone(), None),
        };
        Some(Self { bytes, upload })
    }

    /// Decodes the request. Checks an uploaded one as the gate checks others. The error is a
    /// refusal.
    pub fn request<'a>(
        &'a self,
        envelope: &Envelope<'a>,
        memory: u64,
        version: u32,
    ) -> Result<Request<&'a [u8]>, &'static str> {
        if self.upload.is_none() {
            let body = Body::open(envelope.body);
            return body.and_then(|body| body.decode_in(&self.bytes)).ok_or(MALFORMED);
        }
        let body = Body::open_uploaded(&self.bytes, memory).ok_or(MALFORMED)?;
        let request = body.decode_in(&self.bytes).ok_or(TOO_MANY_WORDS)?;
        // A replica of an earlier release does not know the newer commands, and gives this refusal.
        let traits =
            request.traits().filter(|traits| version >= V7_DATABASES || !traits.are(SINCE_V7));
        let traits = execution_traits(traits.ok_or(TOO_MANY_WORDS)?);
        if traits != envelope.traits {
            return Err(MALFORMED);
        }
        Ok(request)
    }
}

impl Kv {
    /// Stores a part of an upload. That is idempotent, so it needs no session.
    fn store_part(
        &mut self,
        principal: Principal,
        name: Name,
        number: usize,
        bytes: &[u8],
    ) -> Reply {
        let room = self.budget().memory;
        let time_ms = self.last.time_ms;
        if self.version < V6_BUDGET {
            return Reply::NotYet;
        }
        if let Err(why) = self.users.allow_any(principal) {
            return Reply::Denied(why);
        }
        let stored = self.redis.uploads.add(principal.owner(), name, number, bytes, time_ms, room);
        stored.map_or_else(Reply::Refused, |()| Reply::Done)
    }

    pub(super) fn apply_redis(&mut self, at: At, entry: &Bytes, envelope: &Envelope) -> Reply {
        (self.local.redis_hook)(entry);
        if let Some(Upload::Part { name, number, bytes }) = Upload::open(envelope.body) {
            return self.store_part(envelope.principal, name, number, bytes);
        }

        let memory = self.budget().memory;
        let quota = self.quota_bytes();
        let budget = self.logged_budget();
        if self.version < envelope.evaluated_ms.map_or(V5_REDIS, |_| V7_DATABASES) {
            return Reply::NotYet;
        }

        // Renewals of leases may have been logged since the evaluation, at later times.
        let time_ms = at.time_ms.min(envelope.evaluated_ms.unwrap_or(u64::MAX));
        let state = &mut self.redis;
        let limits = &self.limits;
        let users = &self.users;
        let principal = envelope.principal;
        let source = Source::take(state, entry, envelope);
        let execute = || {
            if let Err(why) = users.allow_any(principal) {
                return Reply::Denied(why);
            }
            let Some(source) = &source else {
                return Reply::Refused(UPLOAD_LOST.into());
            };
            let (mut request, source) = match source.request(envelope, memory, self.version) {
                Ok(request) => (request, &source.bytes),
                Err(why) => return Reply::Refused(why.into()),
            };

            let setting = Setting {
                version: self.version,
                limits,
                users,
                principal,
                source,
                at: At { time_ms, ..at },
                quota,
                budget,
            };
            let executor = Executor::new(&mut self.keyspace, state, setting);
            let is_evaluated = envelope.evaluated_ms.is_some();
            let (bytes, notices) =
                executor.write(&mut request, is_evaluated, &mut self.local.audited);
            super::audit::set_session(&mut self.local.audited, envelope.numbers.session);

            match notices {
                Some(notices) => self.local.feed.push(at.index, &notices, limits.history_bytes),
                None => self.local.feed = Feed::after(at.index),
            }
            response(bytes)
        };

        let numbers = envelope.numbers;
        let reply = self.sessions.execute_once(at, principal, numbers, limits, execute);
        self.limit_replies();
        reply
    }

    /// Answers a Redis query; `None` if the answer needs more than `read` allows.
    pub(super) fn query_redis(
        &self,
        now_ms: u64,
        principal: Principal,
        source: &Bytes,
        body: &[u8],
        read: Read,
    ) -> Option<Reply> {
        let may_write = self.version >= V10_OUTAGES && !matches!(read, Read::Locally { .. });
        let request = Body::open(body).and_then(|body| query_in(body, source, may_write));
        let Some(mut request) = request else {
            return Some(Reply::Refused(MALFORMED.into()));
        };
        if self.version < V5_REDIS {
            return Some(Reply::Refused(NOT_UPGRADED.into()));
        }
        if let Err(why) = self.users.allow_any(principal) {
            return Some(Reply::Denied(why));
        }

        let setting = self.setting_of_read(principal, source, At { time_ms: now_ms, ..self.last });
        Executor::new(&mut self.keyspace.clone(), &mut self.redis.clone(), setting)
            .read(&mut request, read)
            .map(response)
    }

    /// Answers a query's body on a copy of the state, with one of `parts` of the budget's memory;
    /// `None` if that is too little. Without `now_ms`, the time is that of the last command.
    pub(crate) fn read_redis(
        &self,
        principal: Principal,
        body: &Bytes,
        now_ms: Option<u64>,
        parts: u64,
    ) -> Option<Reply> {
        (self.local.redis_hook)(body);
        let read = Read::Locally { is_at_log_time: now_ms.is_none(), parts };
        let now_ms = now_ms.map_or(self.settled().time_ms, |now_ms| now_ms.max(self.last.time_ms));
        self.query_redis(now_ms, principal, body, body, read)
    }

    /// Streams the reply to a read, as of the last applied command.
    pub(crate) fn stream_redis(&self, principal: Principal, body: &Bytes, to: Stream) -> Streamed {
        let refusal = |text| Streamed::Refused(Value::error(text));
        let source = body;
        let body = Body::open_uploaded(body, self.budget().memory);
        let Some(request) = body.and_then(|body| query_in(body, source, false)) else {
            return refusal(format!("ERR {TOO_MANY_WORDS}"));
        };
        if self.version < V5_REDIS {
            return refusal(format!("ERR {NOT_UPGRADED}"));
        }
        if let Err(why) = self.users.allow_any(principal) {
            return refusal(format!("NOPERM {why}"));
        }

        let setting = self.setting_of_read(principal, source, self.settled());
        Executor::new(&mut self.keyspace.clone(), &mut self.redis.clone(), setting)
            .stream(&request, to)
    }

    fn setting_of_read<'a>(
        &'a self,
        principal: Principal,
        source: &'a Bytes,
        at: At,
    ) -> Setting<'a> {
        let Self { version, limits, users, .. } = self;
        // A read is not replicated, so it has a budget at every cluster version.
        let budget = Some(self.budget());
        Setting { version: *version, limits, users, principal, source, at, quota: None, budget }
    }
}
