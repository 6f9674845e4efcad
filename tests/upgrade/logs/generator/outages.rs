//! What cluster version 10 adds: outages that count against TTLs, flushes in one step, and
//! compactions that erase the history.

use raftkv::kv::{MAX_DELETED, Maintenance, Op, Query, Reply, Scan};
use raftkv::testkit::etcd::{self, Keys, Outcome, Range, Request};

use super::etcd::put;
use super::redis::{Job, Mode};
use super::{EPOCH_MS, Generator, Input};

impl Generator {
    /// Logs outages of just below, exactly and above one second, because TTLs run on only after an
    /// outage's first second. Some outages follow a change of the wall clock. A replay that took
    /// such a change for an outage would expire keys early.
    pub fn outages(&mut self) {
        let mut offset_ms = EPOCH_MS as i64;
        self.maintain(Maintenance::Clock { offset_ms, may_go_back: false });
        for round in 0..48 {
            self.write_ttls();
            offset_ms += [999, 1000, 1001, 1500, 4000, 90_000, 0, -3000][round % 8];
            match round / 8 {
                1 => self.maintain(Maintenance::IgnoreOutage),
                2 => self.maintain(Maintenance::Clock { offset_ms, may_go_back: self.one_in(2) }),
                _ => {}
            }
            if round % 4 == 0 {
                self.record(Input::Snapshot);
            }
            self.maintain(Maintenance::EndOutage { offset_ms });

            // The leader has not yet logged the expiry of the keys that are now overdue.
            self.query(&Query::Scan(Scan::all()).to_bytes());
            self.query(&Query::Get { key: "ttl400".into() }.to_bytes());
            self.execute(Op::Append { key: "ttl2000".into(), value: "x".into() });
            self.etcd(&Request::Op(put("ttl1", "x")));
            self.run("PTTL ttl60000");
            self.run("HGETALL fields");
            self.apply_due();
            self.repeat(8, Self::any_request);
        }
        for offset_ms in [i64::MIN, i64::MAX] {
            self.write_ttls();
            self.maintain(Maintenance::EndOutage { offset_ms });
            self.record(Input::Snapshot);
            self.repeat(8, Self::any_request);
        }
    }

    pub fn write_ttls(&mut self) {
        let calls = [1, 400, 2000, 60_000].into_iter().flat_map(|ttl| {
            [
                format!("SET ttl{ttl} v PX {ttl}"),
                format!("HSETEX fields PX {ttl} FIELDS 1 f{ttl} v"),
            ]
        });
        let calls = calls.map(|line| self.words(&line)).collect();
        self.redis(&[Job::new(Mode::Pipeline, 0, calls)]);
    }

    /// Up to [`MAX_DELETED`] keys are deleted one by one. A larger database is replaced.
    pub fn flushes(&mut self) {
        for (keys, database, lines) in [
            (MAX_DELETED, 0, &["FLUSHDB"][..]),
            (MAX_DELETED + 1, 0, &["SET before 1", "FLUSHALL", "SET after 1"]),
            (MAX_DELETED + 1, 1, &["FLUSHDB"]),
        ] {
            self.run("FLUSHALL");
            let pairs = (0..keys).map(|key| format!(" {key} 1")).collect::<String>();
            let fill = vec![self.words(&format!("MSET{pairs}")), self.words("PEXPIRE 0 50")];
            self.redis(&[Job::new(Mode::Pipeline, database, fill)]);

            let calls = lines.iter().map(|line| self.words(line)).collect();
            self.redis(&[Job::new(Mode::Transaction(Vec::new()), database, calls)]);
            self.record(Input::Snapshot);
            self.repeat(30, Self::any_request);
        }
    }

    /// Compactions of a short history, and of one that takes several steps to erase.
    pub fn erasing(&mut self) {
        for _ in 0..6 {
            self.repeat(25, Self::any_request);
            self.compact(self.revision());
        }

        for _ in 0..5 {
            self.etcd(&Request::Op(put("secret", "s".repeat(400_000))));
        }
        self.etcd(&Request::Op(put("secret", "replaced")));
        self.compact(self.store.revision());
        self.repeat(25, Self::any_request);
    }

    fn compact(&mut self, revision: u64) {
        let is_erasing = |reply: Option<Reply>| {
            let response = reply.as_ref().and_then(etcd::decode).and_then(Result::ok);
            response.is_some_and(|response| matches!(response.outcome, Outcome::Erasing))
        };
        let mut request = Request::Compact(revision);
        while is_erasing(self.submit(&self.etcd_command(&request))) {
            self.record(Input::Snapshot);
            request = Request::Erase(revision);
        }
        self.record(Input::Snapshot);

        for revision in [revision.saturating_sub(1), revision] {
            let range = Range { keys: Keys::prefix(""), revision, ..Range::default() };
            self.etcd(&Request::Op(etcd::Op::Range(range)));
        }
    }
}
