//! Runs sequences of Redis commands on large data under a memory cap, to find commands that
//! allocate memory without charging the budget.
//!
//! Each line of the input is a number of repetitions and a command, in which `#` stands for the
//! number of the repetition. The lines up to an empty one form a transaction. Whatever they are,
//!
//! - the store allocates no more than its budget of work pays for;
//! - a transaction that exceeds the budget changes nothing;
//! - a replica that has started from a snapshot charges the same work, and gives the same reply.

use std::time::Duration;

use bytes::Bytes;
use raftkv::kv::{Command, Kv, Limits, Reply};
use raftkv::machine::{At, StateMachine};
use raftkv::testkit::RedisRequest;
use raftkv::testkit::budget::{charged_work, with_max_work};

use super::depth::reached;

/// A thousandth of the real budget, so that an input takes milliseconds.
const WORK: u64 = 4_000_000;
/// A step of work pays for two bytes. The rest is for the last charge, which may be a value of
/// 8 MiB, and for the changes in the history.
const MEMORY_CAP: u64 = 2 * WORK + (16 << 20);
const MOST_REPETITIONS: usize = 300;
const MOST_TRANSACTIONS: usize = 4;
const SESSION: u64 = 2;

const DATA: &str = "1 setrange s 200000 x\n40 append s #\n5000 rpush l #\n1000 hset h # #\n\
    1000 sadd e #\n128 sadd f #\n1000 zadd z # #\n1 xgroup create x g 0 mkstream\n\
    1000 xadd x 0-* f #\n1 xreadgroup group g c count 500 streams x >\n500 set # #";

#[derive(Clone)]
struct Replica {
    kv: Kv,
    index: u64,
}

impl Replica {
    fn next(&self) -> At {
        At { index: self.index + 1, time_ms: 0 }
    }

    /// Returns the reply and the work that was charged.
    fn apply(&mut self, command: &Bytes) -> (Reply, u64) {
        let (at, mut reply) = (self.next(), Reply::Done);
        let work = charged_work(|| reply = self.kv.apply(at, command));
        self.index += 1;
        (reply, work)
    }

    fn used_bytes(&self) -> Option<(&'static str, u64)> {
        self.kv.gauges().into_iter().find(|it| it.0 == "used_bytes")
    }
}

/// Two replicas with the same data in different shapes.
fn replicas() -> [Replica; 2] {
    let kv = Kv::new(Limits::default()).with_script_time_limit(Some(Duration::from_millis(50)));
    let cluster_version = kv.newest_level();
    let mut first = Replica { kv, index: 0 };
    first.apply(&Command::Raise { cluster_version }.to_bytes());
    first.apply(&Command::OpenSession.to_bytes());
    let data = transaction(DATA.as_bytes(), usize::MAX).expect("the commands exist");
    first.apply(&data.command(SESSION, 1));
    first.kv = with_max_work(first.kv, WORK);
    let mut snapshot = Vec::new();
    Kv::write_snapshot(&first.kv.snapshot(), &mut snapshot).expect("memory can be written");
    let kv = first.kv.restore(&mut &snapshot[..]).expect("it is valid");
    [Replica { kv, ..first }, first]
}

thread_local! {
    static REPLICAS: [Replica; 2] = replicas();
}

fn transaction(lines: &[u8], most_repetitions: usize) -> Option<RedisRequest> {
    let mut commands = Vec::new();
    for line in String::from_utf8_lossy(lines).lines().take(16) {
        let (count, command) = line.split_once(' ')?;
        for number in 0..count.parse::<usize>().ok()?.min(most_repetitions) {
            let words = command.split(' ').take(64);
            commands.push(Vec::from_iter(words.map(|word| match word {
                "\\#" => "#".into(),
                _ => word.replace('#', &number.to_string()),
            })));
        }
    }
    RedisRequest::transaction(0, &commands)
}

/// See the [module](self).
pub fn sequence(data: &[u8]) {
    let [mut first, mut second] = REPLICAS.with(Clone::clone);
    let text = String::from_utf8_lossy(data);
    let requests = text.split("\n\n").take(MOST_TRANSACTIONS);
    for request in requests.filter_map(|it| transaction(it.as_bytes(), MOST_REPETITIONS)) {
        let mut command = request.command(SESSION, first.index);
        if Kv::needs_evaluation(&command) {
            command = first.kv.evaluate(first.next(), &command);
        }
        let (before, mut result) = (first.used_bytes(), (Reply::Done, 0));
        let memory = allocation_counter::measure(|| result = first.apply(&command));
        let cap = MEMORY_CAP + 4 * command.len() as u64;
        assert!(memory.bytes_max <= cap, "it takes {memory:?}");
        assert!(result == second.apply(&command), "replicas differ");
        let reply = RedisRequest::reply(&result.0).unwrap_or_default();
        if reply.starts_with(b"-ERR the work exceeds") {
            assert_eq!(first.used_bytes(), before, "it is not rolled back");
            reached("the budget is exceeded");
        } else if first.used_bytes() != before {
            reached("the data is changed");
        }
    }
}

pub fn seeds() -> Vec<Vec<u8>> {
    [
        "50 setbit s #000 1\n\n300 bitop not s s\n\n1 bitfield s incrby u8 #9 1 get i64 800000",
        "9 copy s c#\n9 setrange c# 100000 y\n\n300 setrange n# 900000 y",
        "1 sort l limit 5 9 desc\n1 sort l by nosort get \\# get * store m\n\n300 lrem l 0 #",
        "1 sunionstore u e f\n1 sdiffstore d e f\n\n300 sinter f f e\n\n1 spop e 900",
        "1 zunionstore u 2 z e\n1 zremrangebyrank z 9 700\n\n300 zrangestore r z 0 -1",
        "2 xautoclaim x g d# 0 0\n1 xgroup delconsumer x g c\n\n300 xinfo stream x full count 0",
        "100 hgetall h\n\n1 swapdb 0 1\n\n1 hrandfield h -900000\n\n1 flushall",
        "9 eval redis.call('lmove','l','m','left','left') 0\n1 lcs s s\n\n1 keys *1*",
        "300 pfadd p# #\n1 pfmerge q p1 p2\n\n300 pfcount q p#\n\n300 bitpos s 1 #",
        "300 geoadd y 1.# 2 #\n\n300 geosearchstore w y fromlonlat 1 2 byradius 99 km asc",
        "300 hexpire h 9# fields 1 #\n9 copy h h#\n\n300 hpexpireat h 0 fields 1 #\n1 hlen h",
    ]
    .map(|text| text.as_bytes().to_vec())
    .to_vec()
}
