//! What concerns the store as a whole must cover the databases 1 to 15, too.

use bytes::Bytes;
use raftkv::kv::{Command, Kv, Limits, Maintenance, Op, Query, Quota, Reply};
use raftkv::kv::{Condition, Life, Scan, Step, Transaction};
use raftkv::machine::{At, StateMachine};
use raftkv::testkit::RedisRequest;
use raftkv::wire::codec;

use crate::common::resp::words;

/// A store with one session, and no node around it.
struct Store {
    kv: Kv,
    session: u64,
    time_ms: u64,
}

impl Store {
    fn new() -> Self {
        let kv = Kv::new(Limits::default());
        let raise = Kv::raise(kv.newest_level()).unwrap();
        let mut store = Self { kv, session: 0, time_ms: 0 };
        store.apply(&raise);
        store.apply(&Command::OpenSession.to_bytes());
        store.session = store.kv.revision();
        store
    }

    fn apply(&mut self, command: &Bytes) -> Reply {
        let (index, time_ms) = (self.kv.last().index + 1, self.time_ms);
        self.kv.apply(At { index, time_ms }, command)
    }

    fn ask(&mut self, database: u8, line: &str) -> String {
        let request = RedisRequest::new(database, &words(line)).unwrap();
        let reply = match request.query() {
            Some(query) => self.kv.query(self.time_ms, &query),
            None => self.apply(&request.command(self.session, self.kv.revision())),
        };
        String::from_utf8(RedisRequest::reply(&reply).unwrap()).unwrap()
    }

    /// Sends a native request in one of the internal commands. The error is the Redis error.
    fn native(&mut self, database: u8, command: &str, request: &[u8]) -> Result<Reply, String> {
        let request = RedisRequest::transaction(database, &[vec![command.as_bytes(), request]]);
        let request = request.unwrap();
        let reply = match request.query() {
            Some(query) => self.kv.query(self.time_ms, &query),
            None => self.apply(&request.command(self.session, self.kv.revision())),
        };
        let reply = RedisRequest::reply(&reply).unwrap();
        if reply[0] == b'-' {
            return Err(String::from_utf8(reply).unwrap());
        }
        let start = reply.iter().position(|byte| *byte == b'\n').unwrap() + 1;
        Ok(Reply::decode(&reply[start..reply.len() - 2]).unwrap())
    }

    /// Replaces the store by one that is restored from its snapshot.
    fn reload(&mut self) {
        let mut bytes = Vec::new();
        Kv::write_snapshot(&self.kv.snapshot(), &mut bytes).unwrap();
        self.kv = self.kv.restore(&mut &bytes[..]).unwrap();
    }

    fn used_bytes(&self) -> u64 {
        let mut gauges = self.kv.gauges().into_iter();
        gauges.find(|(name, _)| *name == "used_bytes").unwrap().1
    }
}

/// `WATCH` compares revisions, so a key must not keep one that the discarded history also had.
#[test]
fn a_fork_gives_the_keys_of_every_database_a_new_revision() {
    let mut store = Store::new();
    for database in 0..16 {
        store.ask(database, "RPUSH list x");
    }
    store.apply(&store.kv.fork(store.kv.last().index, 1_000_000).unwrap());
    let revision = format!(":{}\r\n", store.kv.revision());
    for _ in 0..2 {
        for database in 0..16 {
            let preview = store.ask(database, "preview list 0");
            assert!(preview.contains(&revision), "the fork skips database {database}");
        }
        store.reload();
    }
}

#[test]
fn keys_of_every_database_keep_their_deadline_in_a_snapshot_and_expire_actively() {
    for database in 0..16 {
        let mut store = Store::new();
        store.ask(database, "SET key x PX 500");
        let (digest, used) = (store.kv.digest(), store.used_bytes());
        store.reload();
        assert_eq!((store.kv.digest(), store.used_bytes()), (digest, used));
        assert_eq!(store.ask(database, "PTTL key"), ":500\r\n");
        let (due_ms, command) = store.kv.due().unwrap();
        assert!(due_ms <= 501, "no expiry is due in database {database}");
        store.time_ms = due_ms;
        store.apply(&command);
        assert_eq!(store.used_bytes(), 0, "database {database}");
    }
}

#[test]
fn the_digest_covers_the_deadlines_of_every_database() {
    for database in 0..16 {
        let [first, second] = ["SET key x PX 500", "SET key x PX 501"].map(|line| {
            let mut store = Store::new();
            store.ask(database, line);
            store.kv.digest()
        });
        assert_ne!(first, second, "the digest skips database {database}");
    }
}

#[test]
fn every_database_counts_against_the_quota_and_the_disk_reserve() {
    let value = "x".repeat(1_500_000);
    for database in [1, 15] {
        let mut store = Store::new();
        store.apply(&Maintenance::Quota(Quota::Bytes(2 << 20)).to_bytes());
        assert_eq!(store.ask(database, &format!("SET key {value}")), "+OK\r\n");
        assert!(store.kv.resources().unwrap().snapshot_bytes > value.len() as u64);
        for other in [0, 7] {
            assert!(store.ask(other, &format!("SET key {value}")).starts_with("-OOM"));
        }
        let seq = store.kv.revision();
        // Small enough that even its estimated growth fits into an empty store.
        let op = Op::Put { key: "key".into(), value: vec![0; 700_000].into() };
        let put = Command::Execute { session: store.session, seq, lowest_unanswered: seq, op };
        let is_refused = matches!(store.apply(&put.to_bytes()), Reply::Refused(_));
        assert!(is_refused, "a native write ignores database {database}");
        store.ask(0, "FLUSHALL");
        assert_eq!(store.used_bytes(), 0);
    }
}

fn transaction(conditions: Vec<Condition>, then: Vec<Step>) -> Transaction {
    Transaction { conditions, then, ..Transaction::default() }
}

fn put(key: &'static str, value: impl Into<Bytes>, life: Life) -> Step {
    let (key, value) = (key.into(), value.into());
    Step::Put { key, value, life }
}

#[test]
fn native_requests_have_the_same_replies_in_another_database() {
    let (mut first, mut other) = (Store::new(), Store::new());
    let largest = vec![b'v'; Limits::default().max_value_bytes];
    let (key, amount) = (Bytes::from("a"), 2);
    let (start, end) = (Bytes::from("b"), None);
    #[rustfmt::skip]
    let writes = [
        ("nativegrow", vec![], put("a", "1", Life::For(500))),
        ("nativegrow", vec![Condition::missing("a")], put("a", "7", Life::AsBefore)),
        ("nativegrow", vec![Condition::version("a", 1)], Step::Add { key, amount }),
        ("nativegrow", vec![], put("b", largest, Life::UntilDeleted)),
        ("nativewrite", vec![], Step::DeleteRange { start, end }),
    ];
    let range = Step::Range { start: Bytes::new(), end: None, limit: 0, keys_only: true };
    let queries = [
        Query::Get { key: "a".into() },
        Query::Scan(Scan::all().with_limit(1)),
        Query::Transact(transaction(Vec::new(), vec![range])),
        Query::Size,
    ];
    for (command, conditions, step) in writes {
        let op = Op::Transact(transaction(conditions, vec![step]));
        let (encoded, seq) = (codec::to_bytes(&op), first.kv.revision());
        let direct = Command::Execute { session: first.session, seq, lowest_unanswered: seq, op };
        let expected = first.apply(&direct.to_bytes());
        assert_eq!(other.native(3, command, &encoded), Ok(expected));
        for query in queries.iter().map(Query::to_bytes) {
            let expected = first.kv.query(0, &query);
            assert_eq!(other.native(3, "nativequery", &query), Ok(expected));
        }
    }
    assert_eq!(other.ask(0, "DBSIZE"), ":0\r\n");
    let digest = other.kv.digest();
    other.reload();
    assert_eq!(other.kv.digest(), digest);
}

#[test]
fn a_refused_native_request_changes_no_database() {
    let mut store = Store::new();
    let after_a_put = |step| {
        let steps = vec![put("a", "text", Life::UntilDeleted), step];
        codec::to_bytes(&Op::Transact(transaction(Vec::new(), steps)))
    };
    let valid = after_a_put(put("b", "v", Life::UntilDeleted));
    let (key, amount) = (Bytes::from("a"), 1);
    #[rustfmt::skip]
    let cases = [
        (3, "nativegrow", after_a_put(Step::Add { key, amount }), "step 2"),
        (3, "nativegrow", after_a_put(Step::Grant { ttl_ms: 9 }), "only in database 0"),
        (3, "nativegrow", after_a_put(put("", "v", Life::AsBefore)), "the key is empty"),
        (3, "nativegrow", valid.slice(..5), "ERR"),
        // The quota and the disk reserve would not see this write.
        (3, "nativewrite", valid.clone(), "syntax"),
        (0, "nativegrow", valid, "database 0"),
    ];
    for (database, command, request, why) in cases {
        let error = store.native(database, command, &request).unwrap_err();
        assert!(error.contains(why), "{error}");
        assert_eq!(store.used_bytes(), 0, "{error}");
    }
}
