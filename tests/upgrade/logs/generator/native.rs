//! Random native requests, on the keys that the Redis templates use.

use bytes::Bytes;
use raftkv::kv::Comparison::{Equal, Greater, Less, NotEqual};
use raftkv::kv::{
    Command, Comparison, Condition, Kv, Life, OnFailure, Op, Query, Reply, Scan, Step, Test,
    Transaction, Values, Watch,
};
use raftkv::machine::StateMachine;
use raftkv::users::{Change, Grant, Right};
use raftkv::wire::codec;

use super::redis::{Job, Mode};
use super::{Generator, Input};

impl Generator {
    pub fn key(&self) -> Bytes {
        if self.one_in(3) {
            return format!("a/{}", self.below(12)).into();
        }
        self.pick(&["a", "b", "c", "string", "a/a name that is too long to be stored inline"])
            .into()
    }

    pub fn value(&self) -> Bytes {
        if self.one_in(8) {
            return vec![0xfe; self.pick(&[30, 127, 128, 300])].into();
        }
        self.pick(&["", "1", "1", "-7", "2.5", "x", "9223372036854775807"]).into()
    }

    pub fn comparison(&self) -> Comparison {
        self.pick(&[Equal, NotEqual, Less, Greater])
    }

    /// A recent revision, or one of the next.
    pub fn revision(&self) -> u64 {
        (self.store.revision() + 2).saturating_sub(self.below(self.pick(&[5, 20, 150])))
    }

    pub fn lease(&self) -> u64 {
        self.pick(&self.leases[self.leases.len().saturating_sub(3)..])
    }

    fn end(&self) -> Option<Bytes> {
        (!self.one_in(4)).then(|| self.key())
    }

    fn life(&self) -> Life {
        match self.below(9) {
            0 | 1 => Life::For(self.pick(&[1, 100, 5000])),
            2 | 3 => Life::Lease(self.lease()),
            4 => Life::Granted,
            5 => Life::AsBefore,
            _ => Life::UntilDeleted,
        }
    }

    #[rustfmt::skip]
    fn step(&self) -> Step {
        let key = self.key();
        match self.below(19) {
            0 | 1 => self.reading_step(),
            2 => Step::Append { key, value: self.value() },
            3 => Step::Add { key, amount: self.pick(&[1, -3, i64::MAX]) },
            4 => Step::Delete { key },
            5 => Step::DeleteRange { start: key, end: self.end() },
            6 => Step::Expire { key, life: self.life() },
            7 => Step::Grant { ttl_ms: self.pick(&[300, 5000]) },
            8 => Step::Renew { lease: self.lease() },
            9 => Step::Revoke { lease: self.lease() },
            10 => Step::Overwrite { key, offset: self.pick(&[0, 2, 200]), value: self.value() },
            11 => Step::AddDecimal { key, amount: self.pick(&["0.1", "-2", "1e308"]).into() },
            12 => Step::Copy { from: key, to: self.key() },
            13 => Step::Rename { from: key, to: self.key() },
            _ => Step::Put { key, value: self.value(), life: self.life() },
        }
    }

    fn reading_step(&self) -> Step {
        if self.one_in(2) {
            return Step::Get { key: self.key() };
        }
        Step::Range {
            start: self.key(),
            end: self.end(),
            limit: self.below(4) as u32,
            keys_only: self.one_in(3),
        }
    }

    fn condition(&self) -> Condition {
        let test = match self.below(5) {
            0 => Test::Value(self.value()),
            1 => Test::Version(self.below(3)),
            2 => Test::Modified(self.revision()),
            3 => Test::Created(self.revision()),
            _ => Test::TimeLeft(self.below(5000)),
        };
        Condition { key: self.key(), is: self.comparison(), test }
    }

    fn transaction(&self, step: fn(&Self) -> Step) -> Transaction {
        Transaction {
            conditions: self.up_to(2, || self.condition()),
            then: self.up_to(6, || step(self)),
            otherwise: self.up_to(3, || step(self)),
            on_failure: self.pick(&[OnFailure::Undo, OnFailure::GoOn]),
        }
    }

    pub fn op(&self) -> Op {
        let key = self.key();
        let value = self.value();
        match self.below(14) {
            0 => Op::Get { key },
            1 | 2 => Op::Put { key, value },
            3 => Op::Append { key, value },
            4 => Op::Delete { key },
            5 => Op::Cas { key, expected: self.one_in(2).then(|| self.value()), value },
            6 => steps(vec![
                Step::Grant { ttl_ms: self.pick(&[300, 5000]) },
                Step::Put { key, value, life: Life::Granted },
            ]),
            _ => Op::Transact(self.transaction(Self::step)),
        }
    }

    fn native_query(&self) -> Bytes {
        let query = match self.below(8) {
            0 => Query::Get { key: self.key() },
            1 => Query::Scan(Scan {
                limit: self.below(5) as u32,
                limit_bytes: self.pick(&[0, 100]),
                keys_only: self.one_in(3),
                ..Scan::range(self.key(), self.end())
            }),
            2 => Query::Leases { from: self.pick(&[0, self.lease()]), limit: self.below(3) as u32 },
            3 => Query::LeaseKeys { lease: self.lease(), start: self.pick(&["", "b"]).into() },
            4 => self.pick(&[Query::Size, Query::Users]),
            _ => Query::Transact(self.transaction(Self::reading_step)),
        };
        query.to_bytes()
    }

    pub fn native_command(&self, op: Op) -> Bytes {
        let seq = self.next_index();
        Command::Execute { session: self.client.session, seq, lowest_unanswered: seq, op }
            .to_bytes()
    }

    pub fn execute(&mut self, op: Op) {
        self.submit(&self.native_command(op));
    }

    pub fn native_request(&mut self) {
        match self.below(10) {
            0 | 1 => self.query(&self.native_query()),
            2 => {
                let watch = Watch {
                    values: self.pick(&[Values::None, Values::New, Values::NewAndPrevious]),
                    limit_bytes: self.pick(&[0, 200]),
                    ..Watch::range(self.key(), self.end(), self.revision())
                };
                self.watch(&watch);
            }
            _ => {
                let reply = self.submit_with_retries(&self.native_command(self.op()));
                if let Some(Reply::Transacted(done)) = reply
                    && done.outcomes.iter().any(|it| matches!(it, raftkv::kv::Outcome::Granted(_)))
                {
                    self.leases.push(done.revision);
                }
            }
        }
    }

    /// A replica remembers more changes than a snapshot has. So this records a watch only if a
    /// replica that has just restarted gives the same answer.
    fn watch(&mut self, watch: &Watch) {
        let input = Input::Watch(self.client.principal.with_header(&watch.to_bytes()));
        let state = Input::Snapshot.run(&mut self.store).output;
        let mut restarted = self.store.restore(&mut &state[..]).unwrap();
        if input.run(&mut restarted).output == input.run(&mut self.store).output {
            self.record(input);
        }
    }

    pub fn native_request_in_database_1(&mut self) {
        let op = self.op();
        let words = if self.one_in(3) {
            vec!["nativequery".into(), self.native_query()]
        } else if Kv::may_grow(&self.native_command(op.clone())) {
            vec!["nativegrow".into(), codec::to_bytes(&op)]
        } else {
            vec!["nativewrite".into(), codec::to_bytes(&op)]
        };
        self.redis(&[Job::new(Mode::Pipeline, 1, vec![words])]);
    }

    pub fn user_change(&self) -> Change {
        let name = self.pick(&["ann", "bob", "eve"]).into();
        let password = self.pick(&["", "a hash"]).into();
        let grant = if self.one_in(6) {
            Grant::backup()
        } else {
            Grant {
                right: self.pick(&[Right::Read, Right::Write]),
                prefix: self.pick(&["", "a", "a/", "b"]).into(),
            }
        };
        match self.below(8) {
            0 | 1 => Change::Add { name, password, grants: vec![grant] },
            2 => Change::Password { name, password },
            3 => Change::Remove { name },
            4 | 5 => Change::Revoke { name, grant },
            _ => Change::Grant { name, grant },
        }
    }
}

pub fn steps(then: Vec<Step>) -> Op {
    Op::Transact(Transaction { then, ..Transaction::default() })
}
