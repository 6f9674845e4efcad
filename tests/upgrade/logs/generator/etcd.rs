//! Random etcd requests.

use bytes::Bytes;
use raftkv::machine::StateMachine;
use raftkv::testkit::etcd::{self, Compare, Keys, Op, Outcome, Put, Range, Request, Test, Txn};
use raftkv::testkit::store::Field::{Created, Key, Modified, Value, Version};
use raftkv::testkit::store::etcd_command;

use super::Generator;

impl Generator {
    fn keys(&self) -> Keys {
        match self.below(60) {
            0 => Keys::one(""),
            1..5 => Keys::prefix(""),
            5..15 => Keys::prefix("a/"),
            15..25 => Keys { key: self.key(), end: self.key() },
            _ => Keys::one(self.key()),
        }
    }

    fn range(&self) -> Range {
        let revision = |odds| {
            if self.one_in(odds) { self.revision() } else { 0 }
        };
        Range {
            keys: self.keys(),
            limit: self.below(4),
            revision: revision(3),
            sort: self.pick(&[Key, Key, Version, Created, Modified, Value]),
            is_descending: self.one_in(3),
            keys_only: self.one_in(4),
            count_only: self.one_in(8),
            modified: (revision(8), revision(8)),
            created: (revision(8), revision(8)),
        }
    }

    fn compare(&self) -> Compare {
        let test = match self.below(5) {
            0 => Test::Version(self.below(3) as i64),
            1 => Test::Created(self.revision() as i64),
            2 => Test::Modified(self.revision() as i64),
            3 => Test::Lease(self.lease() as i64),
            _ => Test::Value(self.value()),
        };
        Compare { keys: self.keys(), is: self.comparison(), test }
    }

    pub fn etcd_op(&self, depth: u32) -> Op {
        match self.below(10) {
            0..3 if depth > 0 => Op::Txn(Txn {
                compares: self.up_to(2, || self.compare()),
                success: self.up_to(4, || self.etcd_op(depth - 1)),
                failure: self.up_to(2, || self.etcd_op(depth - 1)),
            }),
            0 | 3 | 4 => Op::Range(self.range()),
            5 => Op::Delete { keys: self.keys(), with_previous: self.one_in(2) },
            _ => Op::Put(Put {
                key: self.key(),
                value: (!self.one_in(10)).then(|| self.value()),
                lease: (!self.one_in(10)).then(|| self.pick(&[0, 0, self.lease() as i64])),
                with_previous: self.one_in(3),
            }),
        }
    }

    pub fn etcd_command(&self, request: &Request) -> Bytes {
        etcd_command(request, self.client.session, self.next_index())
    }

    pub fn etcd(&mut self, request: &Request) {
        if self.store.level() < 6 {
            return;
        }
        if let Some(query) = etcd::query(request) {
            return self.query(&query);
        }
        let reply = self.submit_with_retries(&self.etcd_command(request));
        if let Some(Ok(response)) = reply.as_ref().and_then(etcd::decode)
            && let Outcome::Granted { id, .. } = response.outcome
        {
            self.leases.push(id as u64);
        }
    }

    pub fn etcd_request(&mut self) {
        let id = self.lease() as i64;
        let request = match self.below(30) {
            0 => Request::Compact(self.revision()),
            1..4 => Request::Grant {
                id: self.pick(&[0, 0, 0, id, 7, -7, i64::MAX, i64::MIN, self.revision() as i64]),
                ttl_s: self.pick(&[0, 2, 3, 5, 10, i64::MAX]),
            },
            4 => Request::Revoke(id),
            5 => Request::Renew(self.up_to(3, || self.lease() as i64)),
            6 => Request::TimeToLive { id, with_keys: self.one_in(2) },
            7 => self.pick(&[Request::Leases, Request::Revision]),
            _ => Request::Op(self.etcd_op(2)),
        };
        self.etcd(&request);
    }
}

pub fn put(key: impl Into<Bytes>, value: impl Into<Bytes>) -> Op {
    Op::Put(Put {
        key: key.into(),
        value: Some(value.into()),
        lease: Some(0),
        with_previous: false,
    })
}

pub fn txn(success: Vec<Op>) -> Request {
    Request::Op(Op::Txn(Txn { success, ..Txn::default() }))
}
