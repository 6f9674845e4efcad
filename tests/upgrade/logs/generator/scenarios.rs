//! The contents of each log. Every entry is followed by a digest of the whole state, so most logs
//! keep few keys and a short history.

use bytes::Bytes;
use raftkv::kv::{Command, Limits, Maintenance, Op, Query, Quota, Scan};
use raftkv::machine::StateMachine;
use raftkv::testkit::RedisRequest;
use raftkv::testkit::etcd::{self, Keys, Range, Request};
use raftkv::testkit::store::MAX_OPS;
use raftkv::users::{Change, Principal};

use super::etcd::{put, txn};
use super::redis::{Job, Mode, TEMPLATES, script};
use super::{EPOCH_MS, Generator, Input, Log};

pub fn logs(version: u32) -> Vec<Log> {
    let short_history = Limits { history_bytes: 2048, ..Limits::default() };
    let tight = Limits {
        max_key_bytes: 64,
        max_value_bytes: 320,
        max_sessions: 6,
        session_ttl_ms: 5000,
        max_in_flight: 4,
        max_session_reply_bytes: 600,
        max_reply_bytes: 1500,
        max_scan_items: 6,
        max_scan_bytes: 700,
        ..short_history
    };
    let log = |name, limits: &Limits, scenario: fn(&mut Generator)| {
        let mut generator = Generator::new(name, version, limits.clone());
        scenario(&mut generator);
        generator.finish()
    };
    let mut logs = vec![
        log("native", &short_history, |it| it.repeat(900, Generator::native_request)),
        log("redis", &short_history, Generator::redis_commands),
        log("limits", &tight, Generator::sessions_and_limits),
        log("users", &short_history, Generator::users),
        log("quota", &short_history, Generator::quota),
        log("real-limit", &short_history, Generator::real_limit),
        log("large", &short_history, Generator::large_data),
        log("expiry", &short_history, Generator::mass_expiry),
        upgrade(version),
    ];
    if version >= 6 {
        logs.extend([
            log("etcd", &short_history, |it| it.repeat(1000, Generator::etcd_request)),
            log("work-limit", &short_history, Generator::work_limit),
            log("eviction", &short_history, Generator::eviction),
            log("uploads", &short_history, Generator::uploads),
        ]);
    }
    if version >= 7 {
        logs.extend([
            log("database-grants", &short_history, Generator::database_grants),
            log("database-quotas", &short_history, Generator::database_quotas),
            log("roles", &short_history, Generator::roles),
            log("imports", &short_history, Generator::imports),
            log("encodings", &short_history, Generator::encodings),
        ]);
    }
    if version >= 8 {
        logs.extend([
            log("eviction-threshold", &short_history, Generator::eviction_threshold),
            log("user-names", &short_history, Generator::user_names),
        ]);
    }
    if version >= 9 {
        logs.extend([
            log("full-shares", &short_history, Generator::full_shares),
            log("script-times", &short_history, Generator::script_times),
            log("rdb-versions", &short_history, Generator::rdb_versions),
        ]);
    }
    if version >= 10 {
        logs.extend([
            log("outages", &short_history, Generator::outages),
            log("flushes", &short_history, Generator::flushes),
            log("erasing", &Limits::default(), Generator::erasing),
        ]);
    }
    if version >= 11 {
        logs.extend([
            log("clock-bounds", &short_history, Generator::clock_bounds),
            log("user-limits", &short_history, Generator::user_limits),
            log("whole-reads", &short_history, Generator::whole_reads),
        ]);
    }
    logs
}

/// Passes through all cluster versions with the default limits, and then forks the history.
fn upgrade(version: u32) -> Log {
    let mut generator = Generator::new("upgrade", 1, Limits::default());
    for next in 2..=version {
        generator.repeat(40, Generator::any_request);
        generator.record(Input::Snapshot);
        generator.raise(next);
    }
    let clock = |ahead_ms, may_go_back| Maintenance::Clock {
        offset_ms: EPOCH_MS as i64 + ahead_ms,
        may_go_back,
    };
    for command in [
        clock(5000, false),
        Maintenance::Checkpoint,
        Maintenance::ReleaseHistory,
        Maintenance::HistorySize { bytes: Some(1) },
        Maintenance::HistorySize { bytes: Some(1 << 20) },
        Maintenance::ShortFork { unix_ms: EPOCH_MS },
        Maintenance::Fork { unix_ms: EPOCH_MS },
        clock(0, false),
        clock(0, true),
        Maintenance::Fork { unix_ms: 1 },
    ] {
        generator.maintain(command);
        generator.execute(generator.op());
        generator.log_in(Principal::Anonymous);
        generator.run("CLOCK");
        generator.repeat(30, Generator::any_request);
    }
    generator.finish()
}

impl Generator {
    pub fn repeat(&mut self, count: usize, request: impl Fn(&mut Self)) {
        for _ in 0..count {
            self.pass_time();
            request(self);
        }
    }

    pub fn any_request(&mut self) {
        let group = &TEMPLATES.groups[self.below(TEMPLATES.groups.len() as u64) as usize];
        let database = self.pick(&[0, 0, 0, 1]);
        match self.below(10) {
            0..3 => self.native_request(),
            3..6 => self.etcd_request(),
            6 => self.native_request_in_database_1(),
            // A dense sketch would make every later digest slow.
            _ if group.name == "sketches" => {}
            7 => {
                self.fill(group, database);
                self.redis_request(group, database);
            }
            _ => self.redis_request(group, database),
        }
    }

    fn redis_commands(&mut self) {
        self.maintain(Maintenance::Clock { offset_ms: EPOCH_MS as i64, may_go_back: false });
        for group in &TEMPLATES.groups {
            for template in &group.commands {
                let call = self.prepare(group, template);
                self.call(call);
                self.pass_time();
                let calls = (0..8).map(|_| self.words(template)).collect();
                self.redis(&[Job::new(Mode::Pipeline, 0, calls)]);
            }
            for database in [0, 1, 0, 15] {
                self.fill(group, database);
                self.repeat(8, |it| it.redis_request(group, database));
            }
            self.run("FLUSHALL");
        }
        self.fill(TEMPLATES.groups.iter().find(|it| it.name == "scripts").unwrap(), 0);
        if let Some(reply) = self.run("DUMPLIBRARIES") {
            let bulk = Bytes::from(RedisRequest::reply(&reply).unwrap());
            let start = bulk.iter().position(|byte| *byte == b'\n').unwrap() + 1;
            for policy in ["append", "replace", "flush"] {
                self.call(vec![
                    "PUTLIBRARIES".into(),
                    bulk.slice(start..bulk.len() - 2),
                    policy.into(),
                ]);
            }
        }
    }

    fn sessions_and_limits(&mut self) {
        let mut sessions = vec![self.client.session];
        for _ in 0..500 {
            self.pass_time();
            let recent = self.pick(&[2, 2, 8]);
            let session = self.pick(&sessions[sessions.len().saturating_sub(recent)..]);
            let lowest_unanswered = 1 + self.below(self.pick(&[1, 1, 4]));
            let command = match self.below(20) {
                0 | 1 => {
                    sessions.push(self.log_in(Principal::Anonymous).session);
                    continue;
                }
                2 => Command::KeepAlive { session, lowest_unanswered },
                3 if self.one_in(2) => Command::CloseSession { session },
                _ => Command::Execute {
                    session,
                    seq: lowest_unanswered + self.below(6),
                    lowest_unanswered,
                    op: self.op(),
                },
            };
            self.submit(&command.to_bytes());
        }
        for idle_ms in [4999, 5000, 5001] {
            self.log_in(Principal::Anonymous);
            self.time_ms += idle_ms;
            self.run("SET a 1");
        }
        self.log_in(Principal::Anonymous);
        for (key_len, len) in [(64, 320), (65, 1), (1, 321)] {
            let key = "k".repeat(key_len);
            let value = "v".repeat(len);
            for name in ["RPUSH", "SET", "APPEND"] {
                self.run(&format!("{name} {key} {value}"));
            }
            self.etcd(&Request::Op(put(key, value)));
        }
        self.etcd(&txn(vec![put("a", ""); MAX_OPS]));
        self.repeat(200, Self::any_request);
    }

    fn users(&mut self) {
        self.repeat(20, Self::any_request);
        let anonymous = self.client;
        let begin = Command::Begin { name: "root".into(), password: "a hash".into() };
        self.apply(Principal::Node.with_header(&begin.to_bytes()));
        let root = self.log_in(Principal::User(self.store.revision()));
        let mut clients = vec![anonymous, root];
        for _ in 0..100 {
            self.client = self.pick(&[root, root, root, self.client]);
            self.execute(Op::ChangeUsers(self.user_change()));
            let id = self.store.revision();
            if self.store.users().get(id).is_some() {
                clients
                    .push(self.log_in(self.pick(&[Principal::User(id), Principal::NodeFor(id)])));
            }
            let recent = self.pick(&[3, 3, 100]);
            self.client = self.pick(&clients[clients.len().saturating_sub(recent)..]);
            self.repeat(6, Self::any_request);
        }
        for client in clients {
            self.client = client;
            self.submit(&Maintenance::Quota(Quota::Unlimited).to_bytes());
            self.etcd(&Request::Op(put("a", "1")));
            self.client.session = root.session;
            self.run("SET a 1");
        }
    }

    pub fn set_quota(&mut self, bytes: u64) {
        self.maintain(Maintenance::Quota(Quota::Bytes(bytes)));
    }

    /// Sets a key in one of five ways.
    pub fn write(&mut self, way: u64, key: &str, len: usize) {
        let value = "v".repeat(len);
        let set = self.words(&format!("SET {key} {value}"));
        let key = Bytes::from(key.to_string());
        match way {
            0 => self.execute(Op::Put { key, value: value.into() }),
            1 => self.etcd(&Request::Op(put(key, value))),
            2 => drop(self.call(set)),
            3 => drop(self.call(script(&[set]))),
            _ => drop(self.redis(&[Job::transaction(vec![set.clone(), set])])),
        }
    }

    fn quota(&mut self) {
        for way in 0..5 {
            // A key takes 96 bytes besides its name and value.
            self.set_quota(self.used_bytes() + 96 + 2 + 100);
            for len in [101, 100] {
                self.write(way, &format!("k{way}"), len);
            }
        }
        for _ in 0..40 {
            self.set_quota((self.used_bytes() + self.below(900)).saturating_sub(300).max(1));
            self.repeat(12, Self::any_request);
        }
        self.maintain(Maintenance::Quota(Quota::Automatic));
        self.maintain(Maintenance::MemoryLimit { bytes: Some(9000) });
        self.repeat(60, Self::any_request);
        self.run("SETMEMORY maxmemory 500");
        self.repeat(100, Self::any_request);
    }

    fn eviction(&mut self) {
        for policy in [
            "allkeys-lru",
            "allkeys-lfu",
            "allkeys-random",
            "volatile-lru",
            "volatile-lfu",
            "volatile-random",
            "volatile-ttl",
        ] {
            self.run("FLUSHALL");
            self.set_quota(4000);
            self.run(&format!("SETMEMORY maxmemory-policy {policy}"));
            for round in 0..120 {
                self.pass_time();
                let key = format!("k{}", self.below(self.pick(&[5, 60])));
                match self.below(8) {
                    0 => self.any_request(),
                    1 => self.query(&Query::Get { key: key.into() }.to_bytes()),
                    2 | 3 => self.write(self.below(5), &key, self.pick(&[1, 1, 200])),
                    _ => {
                        let write = self.pick(&["APPEND", "SADD", "RPUSH"]);
                        let lines = [
                            format!("{write} {key} x"),
                            format!("EXPIRE {key} {}", 1000 + self.below(900)),
                        ];
                        let calls = lines.map(|line| self.words(&line)).into();
                        self.redis(&[Job::new(Mode::Pipeline, self.pick(&[0, 0, 1]), calls)]);
                    }
                }
                if round == 80 {
                    // The counts of uses are halved after ten minutes.
                    self.time_ms += 600_000;
                }
            }
            for way in 0..5 {
                self.write(way, "larger-than-the-quota", 5000);
            }
            self.set_quota(1500);
            self.repeat(3, Self::apply_due);
        }
    }

    fn eviction_threshold(&mut self) {
        self.maintain(Maintenance::MemoryLimit { bytes: Some(1 << 30) });
        self.set_quota(12_000);
        self.run("SETMEMORY maxmemory-policy allkeys-lru");
        for round in 0..16 {
            self.repeat(20, |it| it.write(it.below(5), &format!("k{}", it.below(200)), 200));
            self.maintain(Maintenance::EvictionThreshold { lower: (2..7).contains(&round) });
            self.record(Input::Snapshot);
            self.repeat(3, Self::apply_due);
        }
    }

    /// Names that earlier cluster versions refuse.
    fn user_names(&mut self) {
        let begin = Command::Begin { name: "system:root".into(), password: "a hash".into() };
        self.apply(Principal::Node.with_header(&begin.to_bytes()));
        self.log_in(Principal::User(self.store.revision()));
        for name in ["system:master", "zoë", &"n".repeat(65)] {
            self.execute(Op::ChangeUsers(Change::Add {
                name: name.into(),
                password: "a hash".into(),
                grants: Vec::new(),
            }));
            self.record(Input::Snapshot);
        }
    }

    /// Scripts that read the time in one entry, of which every second one writes.
    fn script_times(&mut self) {
        self.maintain(Maintenance::Clock { offset_ms: EPOCH_MS as i64, may_go_back: false });
        let calls = ["TIME", "INCR a"].map(|line| self.words(line));
        for count in [2, 9, 40] {
            let scripts = (0..count).map(|number| script(&calls[..=number % 2]));
            self.redis(&[Job::new(Mode::Pipeline, 0, scripts.collect())]);
            self.record(Input::Snapshot);
        }
    }

    /// Payloads with RDB versions that earlier cluster versions refuse.
    fn rdb_versions(&mut self) {
        for version in [11, 20, 80, 90] {
            let mut payload = vec![0, 1, b'x', version, 0];
            let checksum = crc::Crc::<u64>::new(&crc::CRC_64_REDIS).checksum(&payload);
            payload.extend(checksum.to_le_bytes());
            let mut words = self.words(&format!("RESTORE k{version} 0"));
            words.push(payload.into());
            self.call(words);
        }
    }

    /// Collections with an index and several leaves, and strings in several pieces.
    fn large_data(&mut self) {
        for (name, start, item) in [
            ("hashes", "HSET a", "m# #"),
            ("field expiry", "HSET a", "m# #"),
            ("lists", "RPUSH a", "#"),
            ("sets", "SADD a", "m#"),
            ("random choices and tools", "SADD a", "m#"),
            ("sorted sets", "ZADD a", "1.# m#"),
            ("lexical ranges", "ZADD a", "0 x#"),
            ("streams", "XADD a", "4-# f v"),
            ("bits", "APPEND a", "#-0123456789-0123456789"),
            ("strings", "APPEND a", "#-0123456789-0123456789"),
        ] {
            let group = TEMPLATES.groups.iter().find(|it| it.name == name).unwrap();
            self.run("FLUSHALL");
            self.fill(group, 0);
            for numbers in [0..120, 120..130, 130..300] {
                let line =
                    |number: u32| format!("{start} {}", item.replace('#', &number.to_string()));
                let calls = numbers.map(|number| self.words(&line(number))).collect();
                self.redis(&[Job::new(Mode::Pipeline, 0, calls)]);
            }
            self.run("COPY a original");
            self.record(Input::Snapshot);
            // LCS takes quadratic time.
            let mut commands = group.commands.clone();
            commands.retain(|it| !it.starts_with("LCS"));
            for templates in commands.chunks(3) {
                self.pass_time();
                let calls =
                    templates.iter().map(|it| self.valid_words(&it.replacen("<key>", "a", 1)));
                self.redis(&[Job::new(Mode::Pipeline, 0, calls.collect())]);
                let calls = ["DEL c missing", "COPY original a REPLACE"].map(|it| self.words(it));
                self.redis(&[Job::transaction(calls.into())]);
            }
        }
        self.run("FLUSHALL");
        self.run("SETRANGE a 300000 x");
        let gets = vec![self.words("GET a"); 60];
        let calls = [vec![self.words("INCR first")], gets].concat();
        // The first leaves commands for another request, and the second exceeds the largest reply.
        self.redis(&[Job::new(Mode::Pipeline, 0, calls.clone())]);
        self.redis(&[Job::transaction(calls)]);
        self.etcd(&Request::Op(etcd::Op::Range(Range {
            keys: Keys::one("a"),
            ..Range::default()
        })));
        self.run("DEL a");
    }

    /// The forms of values that cluster version 7 adds, and every type through DUMP and RESTORE.
    fn encodings(&mut self) {
        for line in [
            "SET a text",
            "RPUSH a x 1",
            "SADD a 1 70000 -5000000000",
            "SADD a 1 x",
            "ZADD a 1.5 x",
            "HSET a f v",
            "HSETEX a EX 100 FIELDS 1 f v",
            "XADD a * f 1 g 2",
        ] {
            self.run("DEL a b");
            // The entries of a stream share their names from the second on.
            self.repeat(3, |it| drop(it.run(line)));
            let bulk = Bytes::from(RedisRequest::reply(&self.run("DUMP a").unwrap()).unwrap());
            let start = bulk.iter().position(|byte| *byte == b'\n').unwrap() + 1;
            for (ttl, options) in [(0, "FREQ 3"), (0, "IDLETIME 5"), (5000, "REPLACE")] {
                let mut words = self.words(&format!("RESTORE b {ttl} {options}"));
                words.insert(3, bulk.slice(start..bulk.len() - 2));
                self.call(words);
            }
            self.run("FINGERPRINT b");
            self.record(Input::Snapshot);
        }
        self.run("SETRANGE long 9000000 x");
        self.run("APPEND long y");
        self.run("GETRANGE long -3 -1");
        self.execute(Op::Get { key: "long".into() });
        self.run("DEL long");
        // Above 1,000 keys, SWAPDB exchanges the databases instead of moving their keys.
        let calls = (0..1001).map(|key| self.words(&format!("SET {key} 1")));
        self.redis(&[Job::new(Mode::Transaction(Vec::new()), 1, calls.collect())]);
        self.run("SWAPDB 1 2");
        self.run("SWAPDB 0 2");
    }

    /// More keys expire at once than one entry deletes.
    fn mass_expiry(&mut self) {
        let calls = (0..3300).map(|key| self.words(&format!("SET {key:04} 1 PX 100")));
        self.redis(&[Job::transaction(calls.collect())]);
        self.time_ms = self.store.due().unwrap().0 - 1;
        self.run("DBSIZE");
        self.time_ms += 1;
        self.record(Input::Snapshot);
        self.apply_due();
        self.query(&Query::Scan(Scan::all().with_limit(3)).to_bytes());
        self.query(&RedisRequest::new(0, &["GET", "3299"]).unwrap().query().unwrap());
        let lines = [
            "GET 3299",
            "INCR 3298",
            "RPUSH 3297 x",
            "DEL 3296",
            "RENAME 3295 a",
            "KEYS 329*",
            "DBSIZE",
        ];
        self.redis(&[Job::new(Mode::Pipeline, 0, lines.map(|it| self.words(it)).into())]);
        self.execute(Op::Append { key: "3294".into(), value: "x".into() });
        self.etcd(&Request::Op(put("3293", "x")));
        self.apply_due();
    }

    fn send_all(&mut self, bodies: &[Vec<u8>]) {
        for body in bodies {
            self.submit(&self.redis_command(body));
        }
    }

    fn uploads(&mut self) {
        let long = format!("RPUSH a {}", "v".repeat(1 << 20));
        let calls = [&long[..], "INCR b", "DEL a"].map(|line| self.words(line));
        let bodies = self.upload(Job::transaction(calls.into()));
        // The parts arrive out of order, and one of them twice.
        self.send_all(&bodies[1..2]);
        self.record(Input::Snapshot);
        self.send_all(&bodies);
        self.send_all(&bodies[1..]);
        for idle_ms in [0, 59_999, 60_000, 60_001] {
            let increment = self.words("INCR b");
            for call in [increment.clone(), script(&[increment])] {
                let bodies = self.upload(Job::single(call));
                self.send_all(&bodies[..1]);
                self.record(Input::Snapshot);
                self.time_ms += idle_ms;
                let execution = self.redis_command(&bodies[1]);
                self.submit(&execution);
                self.submit(&execution);
            }
        }
        self.set_quota(1);
        self.send_all(&self.upload(Job::single(self.words("SET c 1"))));
    }
}
