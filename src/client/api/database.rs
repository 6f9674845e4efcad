//! Native requests in the databases 1 to 15, for `kvcli --db` and `?db=` over HTTP.
//!
//! A request travels as the argument of an [internal Redis command](crate::kv::redis::native),
//! which gives it sessions, permissions and the quota. Leases and watches exist
//! only in database 0.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde::de::DeserializeOwned;

use super::redis::{replies, request_of, transaction};
use crate::client::cause::Cause;
use crate::client::clerk::Clerk;
use crate::client::error::Error;
use crate::kv::redis::native;
use crate::kv::redis::request::{self, Job};
use crate::kv::redis::response;
use crate::kv::{Administration, DatabaseOp, GRANTS_QUERY, LIMITS_QUERY, Op, Query, Reply};
use crate::resp::Value;
use crate::users::{DatabaseGrant, LimitChange, UserId, UserLimits};
use crate::wire::codec;

/// One of the databases 1 to 15. It encodes requests for a caller that does not block.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Database(u8);

impl Database {
    #[cfg(feature = "cli")]
    pub fn number(self) -> u8 {
        self.0
    }

    /// The database with this number. `None` for database 0, which takes native requests directly.
    pub fn other_than_0(number: u8) -> Option<Self> {
        (number != 0).then_some(Self(number))
    }

    fn job(self, command: &'static str, argument: Bytes) -> Job {
        transaction(self.0, [vec![command.into(), argument]])
    }

    fn reading(self, query: &Query) -> Job {
        self.job(native::QUERY, query.to_bytes())
    }

    fn writing(self, op: &Op) -> Job {
        self.job(native::command_for(op), codec::to_bytes(op))
    }

    /// The encoded query.
    pub fn query(self, query: &Query) -> Bytes {
        request::query(&request_of(vec![self.reading(query)]).encode())
    }

    /// The body of the Redis request that executes an operation.
    pub fn write(self, op: &Op) -> Bytes {
        request_of(vec![self.writing(op)]).encode().into()
    }

    /// Turns the result of a [`query`](Self::query) or a [`write`](Self::write) into the one that
    /// the request would have in database 0.
    pub fn native_result(result: Result<Reply, Error>) -> Result<Reply, Error> {
        let reply = result?;
        let result = response::decode(&reply).and_then(|mut results| results.pop());
        let result = result.ok_or_else(|| Error::bad_answer(&reply, "a Redis request"))?;
        native_reply(&replies("the leader", result)?)
    }
}

fn native_reply(replies: &[Value]) -> Result<Reply, Error> {
    let reply = match replies {
        [Value::Bulk(encoded)] => Reply::decode(encoded).ok(),
        _ => None,
    };
    reply.ok_or_else(|| Error::bad_answer(&replies, "a request in another database"))
}

impl Clerk {
    /// Directs all key operations, scans and transactions to a database. Leases and locks then
    /// fail. The caller must refuse watches, which would follow database 0.
    pub(crate) fn select(&mut self, number: u8) {
        self.database = Database::other_than_0(number);
    }

    /// Changes the settings of a database, or grants in it.
    pub(crate) fn administer(&self, database: u8, op: &DatabaseOp) -> Result<(), Error> {
        let reply = self.shared.execute_encoded(&|ticket| {
            let command = Administration::Execute {
                session: ticket.session,
                seq: ticket.seq,
                lowest_unanswered: ticket.lowest_unanswered,
                database,
                op: op.clone(),
            };
            command.to_bytes()
        });

        match reply? {
            Reply::Done => Ok(()),
            other => Err(Error::bad_answer(&other, "a change of a database")),
        }
    }

    /// The grants in single databases of the users that [`users`](Self::users) lists.
    pub(crate) fn database_grants(&self) -> Result<BTreeMap<UserId, Vec<DatabaseGrant>>, Error> {
        self.by_user(GRANTS_QUERY)
    }

    /// The limits of the users that [`users`](Self::users) lists.
    pub(crate) fn user_limits(&self) -> Result<BTreeMap<UserId, UserLimits>, Error> {
        match self.by_user(LIMITS_QUERY) {
            // A leader of release 0.11.0 does not know the query, and its cluster has no limits.
            Err(error) if error.refusal() == Some(Cause::UnknownRequest) => Ok(BTreeMap::new()),
            other => other,
        }
    }

    /// Sends an encoded query whose reply is one encoded value. `what` names it in an error.
    pub(super) fn query_decoded<T: DeserializeOwned>(
        &self,
        query: impl Into<Bytes>,
        what: &str,
    ) -> Result<T, Error> {
        let reply = self.shared.query(query.into())?;
        let value = match &reply {
            Reply::Value(Some(encoded)) => codec::decode(encoded).ok(),
            _ => None,
        };
        value.ok_or_else(|| Error::bad_answer(&reply, what))
    }

    fn by_user<T: DeserializeOwned>(
        &self,
        query: &'static [u8],
    ) -> Result<BTreeMap<UserId, T>, Error> {
        let all: Vec<_> = self.query_decoded(query, "a query for users")?;
        Ok(all.into_iter().collect())
    }

    pub(crate) fn limit_user(&self, change: &LimitChange) -> Result<(), Error> {
        let reply = self.shared.execute_encoded(&|ticket| {
            Administration::Limit(ticket.numbers(), change.clone()).to_bytes()
        });
        let is_unknown =
            reply.as_ref().err().and_then(Error::refusal) == Some(Cause::UnknownRequest);
        match reply {
            Ok(Reply::Done) => Ok(()),
            Ok(other) => Err(Error::bad_answer(&other, "a change of limits")),
            Err(Error::No { server, .. }) if is_unknown => {
                let reason = "limits of users need release 0.12.0: upgrade all nodes".into();
                Err(Error::No { server, reason })
            }
            Err(error) => Err(error),
        }
    }

    pub(in crate::client) fn query_in(&self, at: Database, query: &Query) -> Result<Reply, Error> {
        self.native(at.reading(query))
    }

    pub(in crate::client) fn execute_in(&self, at: Database, op: &Op) -> Result<Reply, Error> {
        self.native(at.writing(op))
    }

    fn native(&self, job: Job) -> Result<Reply, Error> {
        let mut results = self.redis(vec![job])?;
        native_reply(&results.remove(0)?)
    }
}
