//! What cluster version 11 adds: an upper bound of the time, limits of users, and reads that do not
//! pass a part of their data for all of it.

use raftkv::kv::{Command, Maintenance, Op};
use raftkv::machine::StateMachine;
use raftkv::testkit::etcd::{self, Keys, Range, Request};
use raftkv::users::{Change, Principal};
use raftkv::wire::codec::to_bytes;

use super::administration::{Kind, PREFIX};
use super::redis::{Job, script};
use super::{EPOCH_MS, Generator, Input};

impl Generator {
    /// Outages of just below, exactly and above one second past the last ceiling, with some of the
    /// older clock commands between them.
    pub fn clock_bounds(&mut self) {
        let mut ceiling_ms = EPOCH_MS as i64;
        for round in 0..64 {
            self.write_ttls();
            let offset_ms = ceiling_ms + [999, 1000, 1001, 1500, 4000, 90_000, 0, -3000][round % 8];
            ceiling_ms = offset_ms + self.pick(&[0, 1, 900, 60_000]);
            match round / 8 {
                1 => self.maintain(Maintenance::IgnoreOutage),
                2 => self.maintain(Maintenance::EndOutage { offset_ms: offset_ms - 2000 }),
                _ => {}
            }
            let (may_go_back, ends_outage) = (self.one_in(3), round / 8 != 3);
            self.maintain(Maintenance::ClockBounds {
                offset_ms,
                ceiling_ms,
                may_go_back,
                ends_outage,
            });
            if round % 4 == 0 {
                self.record(Input::Snapshot);
            }

            // The time by which an export dates keys.
            self.query(&vec![PREFIX, 5].into());
            self.run("PTTL ttl60000");
            self.run("HGETALL fields");
            self.apply_due();
            self.repeat(4, Self::any_request);
        }

        for (offset_ms, ceiling_ms) in [(i64::MIN, i64::MIN), (0, i64::MAX), (i64::MAX, i64::MAX)] {
            self.write_ttls();
            self.maintain(Maintenance::ClockBounds {
                offset_ms,
                ceiling_ms,
                may_go_back: true,
                ends_outage: true,
            });
            self.record(Input::Snapshot);
            self.repeat(4, Self::any_request);
        }
    }

    /// Sets, keeps and lifts limits while users come and go, whose places a snapshot records.
    pub fn user_limits(&mut self) {
        let begin = Command::Begin { name: "root".into(), password: "a hash".into() };
        self.apply(Principal::Node.with_header(&begin.to_bytes()));
        let root = self.log_in(Principal::User(self.store.revision()));

        // A user without any grant may run no script.
        let (name, password) = ("ann".into(), "a hash".into());
        self.execute(Op::ChangeUsers(Change::Add { name, password, grants: Vec::new() }));
        self.log_in(Principal::User(self.store.revision()));
        self.call(script(&[self.words("TIME")]));
        self.client = root;

        for round in 0..80 {
            self.execute(Op::ChangeUsers(self.user_change()));
            self.limit_user();
            if round % 4 == 0 {
                self.record(Input::Snapshot);
            }

            let ids: Vec<_> = self.store.users().iter().map(|user| user.id).collect();
            self.log_in(Principal::User(self.pick(&ids)));
            self.repeat(2, Self::any_request);
            self.limit_user();
            // The limits that this user may see.
            self.query(&vec![PREFIX, 6].into());
            self.client = root;
        }
    }

    fn limit_user(&mut self) {
        let name = self.pick(&["ann", "ann", "bob", "eve", "root"]);
        let share =
            self.pick(&[None, Some(None), Some(Some(0_u8)), Some(Some(20)), Some(Some(100))]);
        let connections = self.pick(&[None, Some(None), Some(Some(1)), Some(Some(u32::MAX))]);
        self.administer(Kind::Limit, &to_bytes(&(name, share, connections)));
    }

    /// Reads of more streams than one reply can hold, and etcd reads of a Redis collection.
    pub fn whole_reads(&mut self) {
        self.run("RPUSH list x");
        let range = etcd::Op::Range(Range { keys: Keys::one("list"), ..Range::default() });
        self.etcd(&Request::Op(range));

        self.run(&format!("XADD s0 1-1 field {}", "v".repeat(900_000)));
        self.run("XGROUP CREATE s0 group 0");
        self.run("XREADGROUP GROUP group first STREAMS s0 >");
        let copies = (1..20).map(|number| self.words(&format!("COPY s0 s{number}"))).collect();
        self.redis(&[Job::transaction(copies)]);

        let keys: String = (0..20).map(|number| format!(" s{number}")).collect();
        let streams = format!("STREAMS{keys}{}", " 0".repeat(20));
        self.run(&format!("XREADGROUP GROUP group first {streams}"));
        let calls = vec![self.words("SET a 1"), self.words(&format!("XREAD {streams}"))];
        self.redis(&[Job::transaction(calls)]);

        // The reply includes s0 and has no room for s19. These reads put both delivery counts into
        // the recording, so a replay fails if a later release counts the omitted stream otherwise.
        self.run("XPENDING s0 group - + 1");
        self.run("XPENDING s19 group - + 1");
        self.run(&format!("DEL{keys}"));
    }
}
