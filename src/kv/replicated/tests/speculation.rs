//! The leader's speculative state. The oracle is a replica that applies what the leader logs.

use std::collections::BTreeSet;

use super::client::{Client, body, job, shown};
use super::*;
use crate::kv::redis::request::{Call, Job, Mode, Request, Watched};
use crate::kv::redis::response;
use crate::kv::redis::upload::Name;
use crate::machine::speculation::{Options, Progress, Speculation};
use crate::raft::tests::dice::Dice;
use crate::testkit::scaled;

/// Runs its arguments as commands, and returns their replies.
const SCRIPT: &str = "local replies = {}
    for _, line in ipairs(ARGV) do
        if line == 'error' then error('stop') end
        local words = {}
        for word in string.gmatch(line, '%S+') do table.insert(words, word) end
        table.insert(replies, redis.pcall(unpack(words)))
    end
    return replies";

/// `#` stands for a digit, and `@` for a TTL. Many of these often change nothing.
const COMMANDS: &str = "GET s#,MGET s# s#,PTTL s#,HGETALL h#,LRANGE l# 0 -1,DBSIZE,SCAN 0,\
    SET s# v,SET s# v NX,SET s# v XX PX @,SET s# # PX @,INCRBY s# #,APPEND s# v,GETEX s# PX @,\
    GETDEL s#,SETRANGE s# #000 v,SETRANGE big# 3#500 v,SETBIT s# # 0,PEXPIRE s# @,PEXPIRE h# @ GT,\
    PERSIST s#,DEL s# big# h#,UNLINK l#,RENAME s# s#,COPY h# h# DB 2,MOVE s# 3,\
    HSET h# f# #,HSETNX h# f# v,HDEL h# f#,HPEXPIRE h# @ FIELDS 1 f#,HPERSIST h# FIELDS 1 f#,\
    RPUSH l# #,LPOP l#,LREM l# 0 #,LTRIM l# 0 #,RPOPLPUSH l# l#,LPUSH s# v,SORT l# STORE l#,\
    SADD m# # #,SPOP m#,SREM m# a,SMOVE m# m# #,ZADD z# # #,ZPOPMIN z#,ZREMRANGEBYSCORE z# 0 #,\
    PFADD p# #,XADD x * f v,XTRIM x MAXLEN #,XGROUP CREATE x g 0,\
    XREADGROUP GROUP g c# STREAMS x >,PUBLISH c v,SWAPDB 1 2";

struct Leader {
    client: Client,
    state: Speculative,
}

/// How a request was handled.
struct Handled {
    reply: Reply,
    logged: Vec<Bytes>,
    is_read: bool,
    progress: Progress,
}

impl Leader {
    fn new(client: Client) -> Self {
        Self { state: Speculative::new(&client.replica.kv), client }
    }

    fn log(&mut self, command: &Bytes) -> Reply {
        let reply = self.client.replica.apply_encoded(command);
        self.state.apply(self.client.replica.at, command);
        reply
    }

    fn next(&self) -> At {
        let at = self.client.replica.at;
        At { index: at.index + 1, ..at }
    }

    fn evaluate(&mut self, command: &Bytes, keeps_backup: bool) -> Handled {
        let options = Options { keeps_backup, may_bypass_log: &mut |_| true };
        let at = self.next();
        let result = self.state.evaluate(at, command, options);
        let mut reply = Reply::Done;
        for command in &result.commands {
            reply = match result.progress {
                Progress::Unchanged => self.log(command),
                _ => self.client.replica.apply_encoded(command),
            };
        }
        if result.progress == Progress::Lost {
            self.state = Speculative::new(&self.client.replica.kv);
        }
        Handled {
            is_read: result.reply.is_some(),
            reply: result.reply.map_or(reply, |it| *it.downcast().unwrap()),
            logged: result.commands,
            progress: result.progress,
        }
    }

    fn sole_copy(&mut self, line: &str) -> Bytes {
        let job = Job::of(Mode::Pipeline, [script(0, [line.to_string()])]);
        self.client.numbers().sole_copy(&body(job))
    }
}

fn script(database: u8, lines: impl IntoIterator<Item = String>) -> Call {
    let mut words: Vec<Bytes> = vec!["eval".into(), SCRIPT.into(), "0".into()];
    words.extend(lines.into_iter().map(Bytes::from));
    Call { database, words }
}

fn random_line(dice: &mut Dice) -> String {
    if dice.chance(3) {
        return "FLUSHALL".into();
    }
    let line = dice.pick(&Vec::from_iter(COMMANDS.split(',')));
    String::from_iter(line.chars().map(|it| match it {
        '#' => (1 + dice.below(2)).to_string(),
        '@' => dice.pick(&["1", "50", "100000"]).to_string(),
        other => other.to_string(),
    }))
}

fn random_job(dice: &mut Dice, revision: Revision) -> Job {
    let database = dice.pick(&[0, 0, 0, 1]);
    let mut lines = Vec::from_iter((0..=dice.below(3)).map(|_| random_line(dice)));
    lines.extend(dice.chance(50).then(|| "error".to_string()));
    let mut job = job(database, &random_line(dice));
    job.steps.truncate(dice.below(2) as usize);
    let scripted = Job::of(Mode::Pipeline, [script(database, lines)]);
    job.steps.extend(scripted.steps);
    if dice.chance(250) {
        job.mode = Mode::Transaction(vec![Watched {
            database,
            key: "s1".into(),
            revision: revision.saturating_sub(dice.below(4)),
            left_ms: None,
        }]);
    }
    job
}

fn random_command(dice: &mut Dice, leader: &mut Leader) -> Bytes {
    let revision = leader.client.revision();
    let count = dice.pick(&[1, 1, 1, 3]);
    let request = Request {
        unix_us: 0,
        seed: dice.below(1000),
        jobs: (0..count).map(|_| random_job(dice, revision)).collect(),
    };
    let body = request.encode();
    let mut numbers = leader.client.numbers();
    numbers.lowest_unanswered = numbers.seq.saturating_sub(dice.below(3)).max(1);
    match dice.below(20) {
        0 => {
            let name = Name::of(1, &body);
            for part in name.parts(&body) {
                leader.log(&numbers.command(&part));
            }
            numbers.command(&name.execution(&body))
        }
        1..4 => numbers.command(&body),
        _ => numbers.sole_copy(&body),
    }
}

fn random_leader(seed: u64) -> Leader {
    let mut client = Client::of(Replica::new(Limits {
        history_bytes: [Limits::default().history_bytes, 4096][seed as usize % 2],
        ..Limits::default()
    }));
    client.replica.kv.local.script_time_limit = Some(Duration::from_secs(3600));
    let cluster_version = cluster_version::NEWEST;
    client.replica.apply(&Command::Raise { cluster_version });
    let clock = Kv::set_unix_clock(1 << 40, false).unwrap();
    client.replica.apply_encoded(&clock);
    let policy = ["noeviction", "allkeys-lfu", "volatile-lru"][seed as usize % 3];
    let setting = format!("setmemory maxmemory 66000 maxmemory-policy {policy}");
    assert_eq!(client.redis(&setting), "+OK");
    Leader::new(client)
}

#[test]
fn the_speculative_state_equals_the_state_that_applying_the_log_gives() {
    let replies = |reply: &Reply| {
        let jobs = response::decode(reply).unwrap_or_default().into_iter();
        Vec::from_iter(jobs.flat_map(|it| it.replies))
    };
    let mut kinds = BTreeSet::new();
    for seed in 0..scaled(3, 15) {
        let mut dice = Dice::new(seed);
        let mut leader = random_leader(seed);
        let mut command = leader.sole_copy("TIME");
        for step in 0..120 {
            leader.client.replica.at.time_ms += dice.pick(&[0, 0, 0, 1, 30, 11_000]);
            match dice.below(12) {
                0 => drop(leader.log(&Command::Expire.to_bytes())),
                1 => {
                    let it = leader.client.numbers();
                    leader.log(&numbered(it.session, it.seq, 1, append("v")).to_bytes());
                }
                2 => while leader.client.replica.kv.defragment() {},
                // In the other cases, the last command is retried.
                _ => command = random_command(&mut dice, &mut leader),
            }
            let mut twin = leader.client.clone();
            let mut expected = Reply::Done;
            for part in twin.replica.kv.evaluate_in_parts(leader.next(), &command) {
                expected = twin.replica.apply_encoded(&part);
            }
            let handled = leader.evaluate(&command, dice.chance(300));
            let place = format!("seed {seed}, step {step}: {command:?}");
            // A request ends early once its scripts have taken some real time.
            let got = replies(&handled.reply);
            let expected = replies(&expected);
            let common = got.len().min(expected.len());
            assert_eq!(got[..common], expected[..common], "{place}");
            assert_eq!(got.is_empty(), expected.is_empty(), "{place}");
            if got.len() == expected.len() {
                assert_eq!(leader.client.usage(), twin.usage(), "{place}");
            }
            assert_eq!(
                leader.state.kv.digest(),
                leader.client.replica.kv.digest(),
                "the speculative state differs at {place}"
            );
            kinds.insert(format!("{} {:?}", handled.is_read, handled.progress));
        }
    }
    assert_eq!(kinds.len(), 5, "{kinds:?}");
}

/// The key `k` expires after 100 ms.
fn leader_with_key() -> Leader {
    let mut leader = Leader::new(Client::newest());
    let command = leader.sole_copy("SET k v PX 100");
    assert_eq!(leader.evaluate(&command, false).progress, Progress::Applied);
    leader
}

#[test]
fn only_the_sole_copy_of_a_script_without_effects_bypasses_the_log() {
    let mut leader = leader_with_key();
    for line in ["GET k", "TIME", "SET k w NX", "LPOP l", "DEL x", "error"] {
        let command = leader.sole_copy(line);
        let handled = leader.evaluate(&command, false);
        assert!(handled.logged.is_empty(), "{line}");
        let revision = response::decode(&handled.reply).unwrap()[0].revision;
        assert_eq!(revision, leader.client.revision());
        let job = Job::of(Mode::Pipeline, [script(0, [line.to_string()])]);
        let retry = leader.client.numbers().command(&body(job));
        assert!(!leader.evaluate(&retry, false).is_read, "{line}");
    }
}

#[test]
fn a_reading_script_that_may_have_seen_an_expiry_logs_its_time_but_not_its_reply() {
    let mut leader = leader_with_key();
    leader.client.replica.at.time_ms = 101;
    let command = leader.sole_copy("EXISTS k");
    let handled = leader.evaluate(&command, false);
    assert_eq!(shown(&handled.reply), "*1 :0");
    assert_eq!(leader.client.replica.gauge("keys"), 0, "the key is back");
    // A retry learns that the script has not run, and its node sends a new request.
    assert_eq!(shown(&leader.evaluate(&command, false).reply), "");
}

#[test]
fn over_a_thousand_scripts_of_one_entry_get_increasing_times() {
    crate::util::time_slice::make_unlimited();
    let mut client = Client::newest();
    // The store undoes a transaction whose scripts together exceed the time limit. The test raises
    // that limit, because 1,100 scripts exceed the default on a busy machine.
    client.replica.kv.local.script_time_limit = Some(Duration::from_secs(3600));
    let clock = Kv::set_unix_clock(1 << 40, false).unwrap();
    client.replica.apply_encoded(&clock);
    let mut leader = Leader::new(client);
    let source = "local time = redis.call('TIME')
        return redis.call('RPUSH', 'times', time[1] .. string.format('%06d', time[2]))";
    let call = || Call { database: 0, words: ["eval", source, "0"].map(Bytes::from).to_vec() };
    // A script that writes advances `TIME` by a microsecond, so the transaction's 1,100 scripts
    // move `TIME` over a millisecond past the timestamp of their log entry. The pipeline is the
    // next entry. If its scripts started from that entry's timestamp, they would repeat times.
    for (mode, count) in [(Mode::Transaction(Vec::new()), 1100), (Mode::Pipeline, 100)] {
        let job = Job::of(mode, (0..count).map(|_| call()));
        let command = leader.client.numbers().sole_copy(&body(job));
        leader.evaluate(&command, false);
    }
    let list = leader.client.query(job(0, "LRANGE times 0 -1"));
    let times = list.split(' ').filter_map(|it| it.parse::<u64>().ok());
    let times = Vec::from_iter(times);
    assert_eq!(times.len(), 1200, "{list:.200}");
    assert!(times.is_sorted_by(|a, b| a < b), "scripts share a time");
}

#[test]
fn polling_an_unused_database_is_logged_once_and_keeps_the_state() {
    let mut leader = leader_with_key();
    for expected in [Progress::Applied, Progress::Unchanged] {
        let job = Job::of(Mode::Pipeline, [script(5, ["ZREM z a".to_string()])]);
        let command = leader.client.numbers().sole_copy(&body(job));
        assert_eq!(leader.evaluate(&command, false).progress, expected);
        assert_eq!(leader.state.kv.digest(), leader.client.replica.kv.digest());
    }
}
