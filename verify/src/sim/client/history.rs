//! The history of a run as the clients saw it: each operation, with its call time, its return time
//! and its outcome.

use std::fmt;

use bytes::Bytes;

use super::workload::redis::request;
use crate::sim::Time;
use crate::sim::redis;
use raftkv::kv::{CommandOf, Op, Query, Reply, Scan, SessionId, Transaction};
use raftkv::testkit::{RedisRequest, etcd};

/// An operation that a client requested.
#[derive(Clone, Debug)]
pub enum Action {
    /// An operation that goes through the log, in a session.
    Execute(Op),
    /// A linearizable read of one key.
    Get(Bytes),
    /// A linearizable scan of one page.
    Scan(Scan),
    /// An atomic, linearizable read of several keys.
    Read(Transaction),
    /// A Redis command, through the log unless it only reads.
    Redis(redis::Op),
    /// An etcd request, likewise.
    Etcd(etcd::Request),
}

/// The outcome of an operation.
#[derive(Clone)]
pub enum End {
    /// It completed with this reply from the state machine.
    Reply(Reply),
    /// It was not executed, and never will be.
    NotExecuted(#[allow(dead_code, reason = "read by a person, through Debug")] String),
    /// It may or may not be executed.
    Unknown(#[allow(dead_code, reason = "read by a person, through Debug")] String),
}

impl fmt::Debug for End {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            End::Reply(reply) => write!(f, "{reply:?}"),
            End::NotExecuted(why) => write!(f, "not executed ({why})"),
            End::Unknown(why) => write!(f, "unknown ({why})"),
        }
    }
}

/// One operation of one client.
#[derive(Clone, Debug)]
pub struct Record {
    /// The client's index.
    pub client: usize,
    /// The operation.
    pub action: Action,
    /// When it was called, by any clock that all clients share.
    pub called: Time,
    /// The session and sequence number with which it was last sent. Attempts with earlier numbers
    /// were certainly not executed.
    pub number: Option<(SessionId, u64)>,
    /// When and how it ended; `None` if the client crashed first.
    pub end: Option<(Time, End)>,
}

impl Record {
    /// The state machine's reply, if there was one.
    pub fn reply(&self) -> Option<&Reply> {
        match &self.end {
            Some((_, End::Reply(reply))) => Some(reply),
            _ => None,
        }
    }

    /// Whether the operation was certainly not executed.
    pub fn was_refused(&self) -> bool {
        matches!(self.end, Some((_, End::NotExecuted(_))))
    }
}

impl Action {
    /// The encoded query; `None` for an operation that goes through the log.
    pub fn query(&self) -> Option<Bytes> {
        match self {
            Action::Execute(_) => None,
            Action::Get(key) => Some(Query::Get { key: key.clone() }.to_bytes()),
            Action::Scan(scan) => Some(Query::Scan(scan.clone()).to_bytes()),
            Action::Read(transaction) => Some(Query::Transact(transaction.clone()).to_bytes()),
            Action::Redis(op) => request(op).query(),
            Action::Etcd(request) => etcd::query(request),
        }
    }
}

/// The session and sequence number of an encoded command.
pub(crate) fn number_of(command: &[u8]) -> Option<(SessionId, u64)> {
    match CommandOf::decode(command) {
        Ok(CommandOf::Execute { session, seq, .. }) => Some((session, seq)),
        _ => RedisRequest::number_of(command).or_else(|| etcd::number_of(command)),
    }
}
