//! Generated pipelines that mix commands, transactions and scripts. They must get the replies of a
//! real `redis-server`, and share their log entries.

use raftkv::kv::Limits;
use raftkv::testkit::RedisNode;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::oracle::Redis;
use crate::common::resp::{Client, bulk, encoded, words};
use crate::common::{Nodes, add_users, scaled};

/// Semicolons separate commands. Each `#` becomes a digit.
const COMMANDS: &[&str] = &[
    "INCRBY a/n# #",
    "SET a/n# #",
    "GET a/n#",
    "DEL a/n#",
    "RPUSH a/list #",
    "LPOP a/list",
    "LRANGE a/list 0 #",
    "SORT a/list",
    "HSET a/hash f #;HGETALL a/hash",
    "LLEN a/n#",
    "XREAD STREAMS a/stream 0",
    "EVALSHA ffffffffffffffffffffffffffffffffffffffff 0",
    "PUBLISH a/channel #",
    "PING",
    "ECHO #",
    "TIME",
    "UNWATCH",
    "CLIENT SETNAME n#",
    "CLIENT GETNAME",
    "NOSUCH #",
    "GET",
];

/// On a slow machine, each may use up the time that the leader gives to the scripts of one request.
const SCRIPTS: &[&str] = &[
    "EVAL return(redis.call('INCR',KEYS[1])) 1 a/n#",
    "EVAL_RO return(redis.call('GET',KEYS[1])) 1 a/n#",
    "EVAL redis.call('INCR',KEYS[1])return{err='MY\\32fault'} 1 a/n#",
    "SCRIPT LOAD return(#)",
];

const OUTSIDE_TRANSACTIONS: &[&str] = &[
    "SELECT #",
    "EXEC",
    "DISCARD",
    "SET forbidden #",
    "CLIENT REPLY SKIP;INCR a/n#",
    "CLIENT REPLY OFF;INCR a/n#;PING;MULTI;INCR a/n#;EXEC;CLIENT REPLY ON",
];

/// Each ends a batch, and may take an entry of its own.
const DEPENDENT: &[&str] = &[
    "WATCH a/n#",
    "RPUSH a/list #;BLPOP a/list 0",
    "MULTI;SELECT #;INCR a/n#;EXEC",
    "COMMAND GETKEYS GET a",
];

/// The reply is large enough to stop a request.
const LARGE_READ: &str = "SETRANGE a/large 530000 #;GET a/large";

struct Pipeline {
    random: ChaCha8Rng,
    lines: Vec<String>,
    /// The commands, cut at random bytes.
    pieces: Vec<Vec<u8>>,
    max_entries: usize,
}

impl Pipeline {
    /// An even seed gives a pipeline that must take one log entry.
    fn generate(seed: u64) -> Self {
        let mut pipeline = Self {
            random: ChaCha8Rng::seed_from_u64(seed),
            lines: Vec::new(),
            pieces: Vec::new(),
            max_entries: 1,
        };
        let may_split = seed % 2 == 1;
        for _ in 0..40 {
            pipeline.add_request(may_split);
        }
        pipeline.add(&["ECHO end"]);
        let mut bytes = encode(&pipeline.lines.join(";"));
        while may_split && pipeline.below(3) > 0 {
            let place = pipeline.below(bytes.len() + 1);
            pipeline.pieces.insert(0, bytes.split_off(place));
            pipeline.max_entries += 1;
        }
        pipeline.pieces.insert(0, bytes);
        pipeline
    }

    fn below(&mut self, bound: usize) -> usize {
        self.random.next_u32() as usize % bound
    }

    fn add(&mut self, choices: &[&str]) {
        let mut line = choices[self.below(choices.len())].to_string();
        while line.contains('#') {
            line = line.replacen('#', &self.below(3).to_string(), 1);
        }
        self.lines.push(line);
    }

    fn add_command(&mut self, may_split: bool) {
        if may_split && self.below(30) == 0 {
            self.max_entries += 1;
            self.add(&[LARGE_READ]);
        } else if may_split && self.below(5) == 0 {
            self.max_entries += 1;
            self.add(SCRIPTS);
        } else {
            self.add(COMMANDS);
        }
    }

    fn add_request(&mut self, may_split: bool) {
        match self.below(30) {
            0..10 => {
                self.add(&["MULTI"]);
                (0..self.below(4)).for_each(|_| self.add_command(may_split));
                self.add(&["EXEC", "EXEC", "EXEC", "DISCARD"]);
            }
            10..14 => self.add(OUTSIDE_TRANSACTIONS),
            14 => (0..70).for_each(|_| self.add(&["GET a/n#"])),
            15..18 if may_split => {
                self.max_entries += 2;
                self.add(DEPENDENT);
            }
            _ => self.add_command(may_split),
        }
    }

    fn replies_of(&self, client: &mut Client) -> String {
        self.pieces.iter().for_each(|piece| client.write(piece));
        let mut replies = String::new();
        while !replies.ends_with(&bulk("end")) {
            replies += &client.answer();
        }
        replies
    }

    #[track_caller]
    fn compare(&self, seed: u64, found: &str, redis: &mut Client) {
        let expected = self.replies_of(redis);
        let context = format!("seed {seed}: {}", self.lines.join(";"));
        assert_eq!(comparable(found), comparable(&expected), "{context}");
    }
}

fn encode(commands: &str) -> Vec<u8> {
    commands.split(';').flat_map(|it| encoded(&words(it))).collect()
}

/// The lines of replies, without the time, the wording of denials and the padding of large values.
fn comparable(replies: &str) -> Vec<&str> {
    let mut lines = replies.lines();
    let mut kept = Vec::new();
    while let Some(line) = lines.next() {
        // Only the seconds of `TIME` have this length.
        if line == "$10" {
            lines.nth(2);
        }
        kept.push(if line.starts_with("-NOPERM") {
            "-NOPERM"
        } else {
            &line[line.len().saturating_sub(200)..]
        });
    }
    kept
}

fn hello(seed: u64) -> String {
    format!("HELLO {}", 2 + seed / 2 % 2)
}

#[test]
#[ignore = "needs redis-server"]
fn mixed_pipelines_match_redis_and_share_log_entries() {
    let redis = Redis::start();
    let mut theirs = Client::connect(redis.address);
    let mut node = RedisNode::new(Limits::default()).unwrap();
    let ours = node.connect().unwrap();
    for seed in 0..scaled(16, 120) {
        theirs.ask(&hello(seed));
        // The first write opens the node's session.
        node.send(ours, &encode(&format!("{};DEL none", hello(seed))));
        node.run();
        node.receive(ours).unwrap();
        let pipeline = Pipeline::generate(seed);
        let before = node.log().len();
        for piece in &pipeline.pieces {
            node.send(ours, piece);
            node.run();
        }
        let found = String::from_utf8(node.receive(ours).unwrap()).unwrap();
        pipeline.compare(seed, &found, &mut theirs);
        let entries = node.log().len() - before;
        assert!(entries <= pipeline.max_entries, "seed {seed}: {entries} log entries");
    }
}

#[test]
#[ignore = "needs redis-server"]
fn mixed_pipelines_of_a_restricted_user_at_a_follower_match_redis() {
    let redis = Redis::start();
    let nodes = Nodes::steady(3);
    add_users(nodes.address(0));
    let mut theirs = Client::connect(redis.address);
    let mut ours = nodes.client((nodes.leader() + 1) % 3);
    theirs.ask("ACL SETUSER ann on >ann's ~a/* &a/* +@all");
    for client in [&mut theirs, &mut ours] {
        assert_eq!(client.ask("AUTH ann ann's"), "+OK\r\n");
    }
    for seed in 1000..scaled(1004, 1030) {
        theirs.ask(&hello(seed));
        ours.ask(&hello(seed));
        let pipeline = Pipeline::generate(seed);
        pipeline.compare(seed, &pipeline.replies_of(&mut ours), &mut theirs);
    }
}

#[test]
fn streamed_replies_keep_their_place_in_a_batch() {
    let nodes = Nodes::steady(1);
    let mut client = nodes.client(0);
    let value = "v".repeat(1 << 20);
    client.call(&["SET", "large", &value]);
    let read = format!("MGET{} n", " large".repeat(17));
    let values = format!("*18\r\n{}", bulk(&value).repeat(17));
    client.write(&encode(&format!(
        "MULTI;{read};PING;EXEC;MULTI;INCR n;EXEC;PING;{read};PING;INCR n;QUIT"
    )));
    let expected = format!(
        "+OK\r\n+QUEUED\r\n+QUEUED\r\n*2\r\n{values}$-1\r\n+PONG\r\n+OK\r\n+QUEUED\r\n*1\r\n:1\r\n\
         +PONG\r\n{values}$1\r\n1\r\n+PONG\r\n:2\r\n+OK\r\n"
    );
    let found = client.rest();
    assert!(found == expected, "{:?}", comparable(&found));
}
