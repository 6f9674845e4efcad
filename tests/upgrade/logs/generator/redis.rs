//! Redis requests from templates, in the encodings of `kv::redis::request` and `upload`.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::LazyLock;

use bytes::Bytes;
use raftkv::kv::Reply;
use raftkv::testkit::RedisRequest;

use super::{EPOCH_MS, Generator, Input};

const PREFIX: u8 = 248;
/// The bits of a body's first byte.
const WRITE: u8 = 1 << 1;
const GROW: u8 = 1 << 2;
const SLOW: u8 = 1 << 3;
const SINCE_V6: u8 = 1 << 6;

pub type Words = Vec<Bytes>;

/// The format is described in `tests/redis/collections.txt`.
#[derive(Default)]
pub struct Templates {
    choices: BTreeMap<&'static str, Vec<&'static str>>,
    pub groups: Vec<Group>,
}

#[derive(Default)]
pub struct Group {
    pub name: &'static str,
    fill: Vec<&'static str>,
    pub commands: Vec<&'static str>,
}

pub static TEMPLATES: LazyLock<Templates> = LazyLock::new(|| {
    let mut all = Templates::default();
    let files = [include_str!("../../../redis/collections.txt"), include_str!("commands.txt")];
    let lines = files.into_iter().flat_map(str::lines);
    for line in lines.filter(|it| !it.is_empty() && !it.starts_with('#')) {
        if let Some((name, words)) = line.split_once(": ") {
            all.choices.insert(name, words.split(' ').collect());
        } else if line.starts_with('[') {
            all.groups.push(Group { name: line.trim_matches(['[', ']']), ..Group::default() });
        } else {
            let group = all.groups.last_mut().unwrap();
            group.fill.extend(line.strip_prefix('+'));
            group.commands.push(line.trim_start_matches(['+', '~', '!']));
        }
    }
    all
});

#[derive(Clone)]
pub enum Mode {
    Pipeline,
    Blocking,
    Woken,
    /// With the watched keys, and the revisions since which they are watched.
    Transaction(Vec<(Bytes, u64)>),
}

pub struct Job {
    mode: Mode,
    database: u8,
    calls: Vec<Words>,
}

impl Job {
    pub fn new(mode: Mode, database: u8, calls: Vec<Words>) -> Self {
        Self { mode, database, calls }
    }

    pub fn single(words: Words) -> Self {
        Self::new(Mode::Pipeline, 0, vec![words])
    }

    pub fn transaction(calls: Vec<Words>) -> Self {
        Self::new(Mode::Transaction(Vec::new()), 0, calls)
    }
}

fn put_number(out: &mut Vec<u8>, mut number: u64) {
    while number >= 0x80 {
        out.push(number as u8 | 0x80);
        number >>= 7;
    }
    out.push(number as u8);
}

fn put_string(out: &mut Vec<u8>, bytes: &[u8]) {
    put_number(out, bytes.len() as u64);
    out.extend_from_slice(bytes);
}

/// Runs the calls in one script, which returns all their replies.
pub fn script(calls: &[Words]) -> Words {
    const SCRIPT: &str = "local r, i = {}, 1 while ARGV[i] do local n = i + ARGV[i] \
        r[#r + 1] = redis.pcall(unpack(ARGV, i + 1, n)) i = n + 1 end return r";
    let mut words = vec!["EVAL".into(), SCRIPT.into(), "0".into()];
    for call in calls {
        words.push(call.len().to_string().into());
        words.extend_from_slice(call);
    }
    words
}

impl Generator {
    pub fn words(&self, template: &str) -> Words {
        let word = |word: &str| {
            let name = word.strip_prefix('<').and_then(|it| it.strip_suffix('>'));
            let word = name.map_or(word, |name| self.pick(&TEMPLATES.choices[name]));
            let escapes = [("''", ""), ("\\s", " "), ("\\n", "\n"), ("\\0", "\0"), ("\\1", "\x01")];
            let unescaped =
                escapes.iter().fold(word.to_string(), |word, it| word.replace(it.0, it.1));
            Bytes::from(unescaped)
        };
        template.split(' ').map(word).collect()
    }

    /// Whether a front end would send this call to the store.
    pub fn knows(&self, words: &Words) -> bool {
        RedisRequest::new(0, words).is_some_and(|it| self.admits(&it.command(1, 1)))
    }

    /// Prefers a choice of the template's words that is not an error in the current state.
    pub fn valid_words(&self, template: &str) -> Words {
        let is_valid = |words: &Words| {
            self.knows(words) && {
                let command = self.redis_command(&self.body(&[Job::single(words.clone())], 0));
                let reply = RedisRequest::reply(&self.try_out(self.store.clone(), &command));
                reply.is_some_and(|it| {
                    ![&b"-"[..], b":0", b"*0", b"$-1", b"*-1"].iter().any(|no| it.starts_with(no))
                })
            }
        };
        let mut tried = BTreeSet::new();
        let mut choices =
            (0..300).map(|_| self.words(template)).filter(|it| tried.insert(it.clone()));
        choices.find(is_valid).unwrap_or_else(|| self.words(template))
    }

    /// Leaves out the calls that the store does not know.
    pub fn body(&self, jobs: &[Job], seed: u64) -> Vec<u8> {
        let mut out = vec![0];
        put_number(&mut out, (EPOCH_MS + self.time_ms) * 1000);
        put_number(&mut out, seed);
        let mut all = Vec::new();
        for job in jobs {
            match &job.mode {
                Mode::Pipeline => out.push(0),
                Mode::Blocking => out.push(1),
                Mode::Woken => out.push(4),
                Mode::Transaction(watched) => {
                    out.extend([2, watched.len() as u8]);
                    for (key, revision) in watched {
                        out.extend([job.database, self.one_in(4).into()]);
                        put_string(&mut out, key);
                        put_number(&mut out, *revision);
                    }
                }
            }
            let calls: Vec<_> = job.calls.iter().filter(|it| self.knows(it)).collect();
            put_number(&mut out, calls.len() as u64);
            for words in calls {
                out.push(job.database);
                put_number(&mut out, words.len() as u64);
                words.iter().for_each(|word| put_string(&mut out, word));
                all.push(words.clone());
            }
        }
        // The first byte sums up the flags of the calls. It follows the prefix and three numbers.
        out[0] = RedisRequest::transaction(0, &all).unwrap().command(1, 1)[4];
        out
    }

    pub fn redis_command(&self, body: &[u8]) -> Bytes {
        let mut out = vec![PREFIX];
        for number in [self.client.session, self.next_index(), self.next_index()] {
            put_number(&mut out, number);
        }
        [&out, body].concat().into()
    }

    /// Sends the jobs as one request. Returns the reply if it went through the log, which reads
    /// also do when they are batched with writes.
    pub fn redis(&mut self, jobs: &[Job]) -> Option<Reply> {
        if !jobs.iter().flat_map(|job| &job.calls).any(|it| self.knows(it)) {
            return None;
        }
        let body = self.body(jobs, self.below(1 << 14));
        if body[0] & WRITE == 0 && !self.one_in(4) {
            self.query(&[&[PREFIX], &body[..]].concat().into());
            return None;
        }
        let first = self.log.steps.len();
        let reply = self.submit_with_retries(&self.redis_command(&body));
        // After a slow script the leader skips the other units, so the result depends on its speed.
        let is_one_unit =
            |job: &Job| job.calls.len() == 1 || matches!(job.mode, Mode::Transaction(_));
        if !matches!(jobs, [job] if is_one_unit(job)) {
            let mut steps = self.log.steps.split_off(first);
            steps.retain(|step| !matches!(step.input, Input::Evaluation(_)));
            self.log.steps.extend(steps);
        }
        reply
    }

    /// Sends one call through the log.
    pub fn call(&mut self, words: Words) -> Option<Reply> {
        if !self.knows(&words) {
            return None;
        }
        let body = self.body(&[Job::single(words)], self.below(1 << 14));
        self.submit(&self.redis_command(&body))
    }

    pub fn run(&mut self, template: &str) -> Option<Reply> {
        self.call(self.words(template))
    }

    pub fn fill(&mut self, group: &Group, database: u8) {
        let lines = ["DEL a b c missing", "SET string text"].iter().chain(&group.fill);
        let calls = lines.map(|line| self.words(line)).collect();
        self.redis(&[Job { database, ..Job::transaction(calls) }]);
    }

    /// Fills the keys so that the template has an effect, and chooses its words.
    pub fn prepare(&mut self, group: &Group, template: &str) -> Words {
        let fill = group.fill.iter().copied().take_while(|line| *line != template).collect();
        self.fill(&Group { fill, ..Group::default() }, 0);
        self.valid_words(template)
    }

    fn job(&self, group: &Group, database: u8) -> Job {
        let call = || self.words(self.pick(&group.commands));
        let mut calls = self.up_to(self.pick(&[2, 9]), call);
        calls.push(call());
        let transaction = Mode::Transaction(self.up_to(1, || (self.key(), self.revision())));
        match self.below(12) {
            0..3 => Job::new(transaction, database, calls),
            3 => Job::new(transaction, database, vec![call(), script(&calls), call()]),
            4 => Job::new(Mode::Pipeline, database, vec![script(&calls), call()]),
            5 | 6 => Job::new(Mode::Blocking, database, vec![call()]),
            7 => Job::new(Mode::Woken, database, vec![call()]),
            _ => Job::new(Mode::Pipeline, database, calls),
        }
    }

    /// A batch of pipelines, transactions, scripts and blocking commands.
    pub fn redis_request(&mut self, group: &Group, database: u8) {
        let count = self.pick(&[1, 1, 3]);
        let jobs: Vec<_> = (0..count).map(|_| self.job(group, database)).collect();
        self.redis(&jobs);
    }

    /// The bodies that store the parts of a job, and last the one that executes it.
    pub fn upload(&self, job: Job) -> Vec<Vec<u8>> {
        let body = self.body(&[job], 0);
        let start = |traits: u8, kind: u8| {
            let mut out = vec![traits | WRITE | SINCE_V6, 0, 0, kind];
            for number in [self.next_index(), body.len() as u64, crc32c::crc32c(&body).into()] {
                put_number(&mut out, number);
            }
            out
        };
        let parts = (0..).zip(body.chunks(1 << 20));
        let parts =
            parts.map(|(number, bytes)| [&start(body[0] & GROW, 5)[..], &[number], bytes].concat());
        parts.chain([start(body[0] | SLOW, 6)]).collect()
    }
}
