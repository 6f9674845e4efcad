//! Sends etcd and Redis requests to one replica from cluster version 6 on.

use super::*;
use crate::kv::SessionSeq;
use crate::kv::etcd::request::{self, Keys, Op, Put, Range, Request, Txn};
use crate::kv::etcd::response::{self, KeyValue, Outcome, Refusal, Response};
use crate::kv::redis::request::{Call, Job, Mode};
use crate::kv::redis::{self, response::End};
use crate::users::{Change, Grant, Right};

#[derive(Clone)]
pub(super) struct Client {
    pub replica: Replica,
    session: u64,
    seq: u64,
    pub principal: Principal,
}

impl Client {
    pub(super) fn new() -> Self {
        Self::of(Replica::new(Limits::default()))
    }

    /// At the newest cluster version.
    pub(super) fn newest() -> Self {
        Self::at_version(cluster_version::NEWEST)
    }

    pub(super) fn at_version(cluster_version: u32) -> Self {
        let mut client = Self::new();
        client.replica.apply(&Command::Raise { cluster_version });
        client
    }

    pub(super) fn of(mut replica: Replica) -> Self {
        replica.apply(&Command::Raise { cluster_version: 6 });
        let open = Principal::Node.with_header(&Command::OpenSession.to_bytes());
        let Reply::Opened(session) = replica.apply_encoded(&open) else {
            panic!("a session must open");
        };
        Self { replica, session, seq: 0, principal: Principal::Anonymous }
    }

    pub(super) fn numbers(&mut self) -> SessionSeq {
        self.seq += 1;
        SessionSeq { session: self.session, seq: self.seq, lowest_unanswered: self.seq }
    }

    pub(super) fn command(&mut self, body: &[u8]) -> Bytes {
        self.principal.with_header(&request::command(self.numbers(), body))
    }

    pub(super) fn send(&mut self, request: Request) -> Result<Response, Refusal> {
        let reply = if request.writes() {
            let command = self.command(&request.encode());
            self.replica.apply_encoded(&command)
        } else {
            let query = self.principal.with_header(&request::query(&request.encode()));
            self.replica.kv.query(self.replica.at.time_ms, &query)
        };
        response::decode(&reply).expect("it is an etcd reply")
    }

    pub(super) fn run(&mut self, op: Op) -> Result<Outcome, Refusal> {
        self.send(Request::Op(op)).map(|response| response.outcome)
    }

    pub(super) fn read(&mut self, range: Range) -> Vec<KeyValue> {
        match self.run(Op::Range(range)) {
            Ok(Outcome::Range { found, .. }) => found,
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn grant(&mut self, id: i64) -> Result<i64, Refusal> {
        match self.send(Request::Grant { id, ttl_s: 10 })?.outcome {
            Outcome::Granted { id, .. } => Ok(id),
            other => panic!("{other:?}"),
        }
    }

    pub(super) fn maintain(&mut self, command: Maintenance) -> Reply {
        self.replica.apply_encoded(&command.to_bytes())
    }

    pub(super) fn restart(&mut self) {
        self.replica = self.replica.reloaded();
    }

    pub(super) fn revision(&self) -> Revision {
        self.replica.kv.revision()
    }

    /// The first user must be an administrator.
    pub(super) fn add_user(&mut self, grants: &[(Right, &'static str)]) -> Principal {
        let users = &mut self.replica.kv.users;
        let id = users.iter().count() as u64 + 1;
        let grant =
            |&(right, prefix): &(Right, &'static str)| Grant { right, prefix: prefix.into() };
        let change = Change::Add {
            name: format!("user{id}"),
            password: String::new(),
            grants: grants.iter().map(grant).collect(),
        };
        users.change(id, Principal::Node, &change).unwrap();
        Principal::NodeFor(id)
    }

    /// A client of a copy of the replica.
    pub(super) fn copy_as(&self, principal: Principal) -> Self {
        Self { principal, ..self.clone() }
    }

    pub(super) fn set_quota(&mut self, bytes: u64) {
        self.maintain(Maintenance::Quota(Quota::Bytes(bytes)));
    }

    pub(super) fn usage(&self) -> u64 {
        self.replica.kv.keyspace.usage()
    }

    /// A digest of the keys of all databases.
    pub(super) fn contents(&self) -> u64 {
        let (kv, mut digest) = (&self.replica.kv, Digest::new());
        let stores = kv.keyspace.all();
        stores.for_each(|store| store.digest(&mut digest));
        digest.finish()
    }

    /// Logs the body of a Redis request.
    pub(super) fn submit(&mut self, body: &[u8]) -> Reply {
        let command = self.principal.with_header(&self.numbers().command(body));
        self.replica.apply_encoded(&command)
    }

    /// Logs a Redis job, even one that only reads.
    pub(super) fn execute(&mut self, job: Job) -> String {
        shown(&self.submit(&body(job)))
    }

    pub(super) fn redis(&mut self, line: &str) -> String {
        self.execute(job(0, line))
    }

    pub(super) fn query(&self, job: Job) -> String {
        let query = self.principal.with_header(&redis::request::query(&body(job)));
        shown(&self.replica.kv.query(self.replica.at.time_ms, &query))
    }
}

pub(super) fn leased(key: &str, value: impl Into<Bytes>, lease: i64) -> Op {
    Op::Put(Put {
        key: key.to_string().into(),
        value: Some(value.into()),
        lease: Some(lease),
        with_previous: false,
    })
}

pub(super) fn put(key: &str, value: impl Into<Bytes>) -> Op {
    leased(key, value, 0)
}

pub(super) fn delete(keys: Keys) -> Op {
    Op::Delete { keys, with_previous: false }
}

pub(super) fn all(success: Vec<Op>) -> Op {
    Op::Txn(Txn { success, ..Txn::default() })
}

pub(super) fn everything(revision: Revision) -> Range {
    Range { keys: Keys::prefix(""), revision, ..Range::default() }
}

/// One Redis command, or a transaction of several that are separated by semicolons.
pub(super) fn job(database: u8, line: &str) -> Job {
    let call = |command: &str| {
        let words = command.split_whitespace().map(|it| it.to_string().into()).collect();
        Call { database, words }
    };
    let mode = if line.contains(';') { Mode::Transaction(Vec::new()) } else { Mode::Pipeline };
    Job::of(mode, line.split(';').map(call))
}

pub(super) fn body(job: Job) -> Vec<u8> {
    let request = redis::request::Request { unix_us: 0, seed: 0, jobs: vec![job] };
    assert!(request.traits().is_some(), "invalid: {request:?}");
    request.encode()
}

/// The replies of a job in RESP2, on one line.
pub(super) fn shown(reply: &Reply) -> String {
    let Some(results) = redis::response::decode(reply) else {
        return format!("{reply:?}");
    };
    if results[0].end == End::NeedsLog {
        return "overdue".into();
    }
    let mut out = Vec::new();
    for value in &results[0].replies {
        value.write(Default::default(), &mut out);
    }
    String::from_utf8_lossy(&out).trim_end().replace("\r\n", " ")
}
