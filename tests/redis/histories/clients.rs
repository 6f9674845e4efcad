//! Producers that send random pipelines, and workers that wait for their queue.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use raftkv::testkit::resp::Resp;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::check::Subject::{self, Journal, Nothing, Queue};
use super::check::{Outcome, Pop, Step};
use crate::common::resp::{Client, encoded};

/// The element that ends a worker.
pub const STOP: &str = "stop";
/// The length of the value of `large`. Such a reply ends a request, and the node sends the rest of
/// the pipeline again.
pub const LARGE: usize = 520 << 10;

/// The commands of each kind of step. `@` stands for its element. The last reply, or the last part
/// of it, is the length of the list or the last element of the journal.
pub const KINDS: [(Subject, &str); 18] = [
    (Journal, "RPUSH journal @"),
    (Journal, "LINDEX journal -1"),
    (Journal, "EVAL push 1 journal @"),
    (Journal, "EVAL push-if-even 1 journal @"),
    (Journal, "EVAL push-and-fail 1 journal @"),
    (Journal, "EVAL last 1 journal"),
    (Journal, "EVAL_RO last 1 journal"),
    (Journal, "MULTI; INCR other; RPUSH journal @; EXEC"),
    (Journal, "MULTI; PING; RPUSH journal @; EXEC"),
    (Journal, "MULTI; LINDEX journal -1; EXEC"),
    (Journal, "MULTI; EVAL push-if-even 1 journal @; EXEC"),
    (Journal, "WATCH journal; MULTI; RPUSH journal @; EXEC"),
    (Queue, "RPUSH queue @"),
    (Queue, "EVAL push 1 queue @"),
    (Queue, "EVAL push-and-fail 1 queue @"),
    (Queue, "MULTI; INCR other; RPUSH queue @; EXEC"),
    (Nothing, "ECHO @"),
    (Nothing, "GET large"),
];

fn expand<'a>(word: &'a str, element: &'a str) -> &'a str {
    match word {
        "@" => element,
        "last" => "return redis.call('LINDEX', KEYS[1], -1)",
        "push" => "return redis.call('RPUSH', KEYS[1], ARGV[1])",
        "push-and-fail" => "error('pushed <' .. redis.call('RPUSH', KEYS[1], ARGV[1]) .. '>')",
        "push-if-even" => {
            "if redis.call('LLEN', KEYS[1]) % 2 == 1 then return redis.call('LINDEX', KEYS[1], -1) \
             end return redis.call('RPUSH', KEYS[1], ARGV[1])"
        }
        _ => word,
    }
}

fn parse(mut bytes: &[u8]) -> Resp {
    Resp::read(&mut bytes).unwrap()
}

fn is_refusal(error: &str) -> bool {
    ["TRYAGAIN", "CLUSTERDOWN", "ERR the leader died"].iter().any(|it| error.starts_with(it))
}

fn outcome(kind: usize, element: &str, reply: Resp) -> Outcome {
    let (subject, commands) = KINDS[kind];
    match reply {
        Resp::Array(mut all) if commands.ends_with("EXEC") => {
            outcome(kind, element, all.pop().unwrap())
        }
        Resp::Null if commands.starts_with("WATCH") => Outcome::NoEffect,
        Resp::Int(length) if subject != Nothing => Outcome::Pushed(length as usize),
        Resp::Text(last) if subject == Journal => Outcome::Saw(last),
        Resp::Text(text) if subject == Nothing && (text == element || text.len() == LARGE) => {
            Outcome::NoEffect
        }
        Resp::Error(text) if text.contains("pushed <") => {
            Outcome::Pushed(text.split(['<', '>']).nth(1).unwrap().parse().unwrap())
        }
        Resp::Error(text) if text.starts_with("UNKNOWN") => Outcome::Unknown,
        Resp::Error(text) if is_refusal(&text) => Outcome::NoEffect,
        reply => panic!("{commands} with {element}: {reply:?}"),
    }
}

pub struct Producer {
    client: Client,
    number: usize,
    random: ChaCha8Rng,
    pub steps: Vec<Step>,
    /// How many steps of each kind have run. A step on a list counts only if it has succeeded.
    pub succeeded: [usize; KINDS.len()],
}

impl Producer {
    pub fn new(client: Client, number: usize, seed: u64) -> Self {
        Self {
            client,
            number,
            random: ChaCha8Rng::seed_from_u64(seed),
            steps: Vec::new(),
            succeeded: [0; KINDS.len()],
        }
    }

    fn below(&mut self, bound: usize) -> usize {
        self.random.next_u32() as usize % bound
    }

    /// Sends a pipeline, and records its replies. Many are short, so that some write nothing.
    pub fn run_pipeline(&mut self) {
        let length = [1, 2, 6, 16][self.below(4)];
        let mut bytes = Vec::new();
        let mut sent = Vec::new();
        for number in (self.steps.len()..).take(length) {
            // The last kind is expensive, so it comes only inside a few long pipelines.
            let is_large = length > 6 && sent.len() == 4 && self.below(4) == 0;
            let last = KINDS.len() - 1;
            let kind = if is_large { last } else { self.below(last) };
            let element = format!("{}/{number}/kind-{kind}", self.number);
            for command in KINDS[kind].1.split("; ") {
                let words: Vec<_> = command.split(' ').map(|it| expand(it, &element)).collect();
                bytes.extend(encoded(&words));
            }
            sent.push((kind, element));
        }
        // The second part may arrive while the node executes the first.
        let (first, second) = bytes.split_at(self.below(bytes.len()));
        let called = Instant::now();
        self.client.write(first);
        self.client.write(second);
        for (kind, element) in sent {
            let (subject, commands) = KINDS[kind];
            for _ in commands.matches("; ") {
                self.client.answer();
            }
            let outcome = outcome(kind, &element, parse(&self.client.read().unwrap()));
            self.succeeded[kind] += usize::from(
                matches!(outcome, Outcome::Pushed(_) | Outcome::Saw(_)) || subject == Nothing,
            );
            self.steps.push(Step {
                connection: self.number,
                number: self.steps.len(),
                subject,
                element,
                called,
                returned: Instant::now(),
                outcome,
            });
        }
    }
}

/// Repeats a blocking pop until it gets [`STOP`]. A pop that exceeds the socket `timeout` is not
/// recorded as in doubt, so it must not lose its element.
pub fn work(address: SocketAddr, command: &str, timeout: Option<Duration>) -> Vec<Pop> {
    let connect = || {
        let client = Client::connect(address);
        if timeout.is_some() {
            client.socket().set_read_timeout(timeout).unwrap();
        }
        client
    };
    let mut client = connect();
    let mut pops = Vec::new();
    loop {
        let called = Instant::now();
        client.send(command);
        let element = match client.read().map(|it| parse(&it)) {
            Ok(Resp::Text(element)) => Some(element),
            Ok(Resp::Array(pair)) => Some(pair[1].text().unwrap()),
            Ok(Resp::Error(text)) if is_refusal(&text) => continue,
            Ok(Resp::Null) => continue,
            Err(_) if timeout.is_some() => {
                client = connect();
                continue;
            }
            Err(error) if error.kind() == ErrorKind::UnexpectedEof => {
                client = connect();
                None
            }
            other => panic!("{command}: {other:?}"),
        };
        if element.as_deref() == Some(STOP) {
            return pops;
        }
        pops.push(Pop { called, returned: Instant::now(), element });
    }
}
