//! Clients that run the [Redis workload](crate::sim::redis) over the Redis protocol, at any node.

use std::collections::BTreeMap;
use std::io::{self, BufReader, Write};
use std::net::SocketAddr;
use std::path::Path;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use std::{fs, thread};

use parking_lot::Mutex;

use super::accounts::{Account, Stream};
use super::clients::History;
use super::nemesis::PROGRESS_TIMEOUT;
use crate::sim::Random;
use crate::sim::redis::{self, Event, Op, Outcome, QUEUE, Resp, TAKEN, Variant};

/// The Redis history file in the output directory.
const EVENTS: &str = "redis.jsonl";

const PRODUCERS: u64 = 3;
/// The consumers outpace the producers, so that most pops block.
const CONSUMERS: u64 = 3;
/// Clients switch to new lists after this many operations, because every read is recorded in full.
const PER_LIST: u64 = 500;
/// The pause between a client's operations, which leaves CPU time for the other workloads.
const PAUSE: Duration = Duration::from_millis(15);
/// Shorter than a node's own timeout, so that a stopped node does not prolong the run.
const TIMEOUT: Duration = Duration::from_secs(3);

/// The Redis clients of a run.
pub struct Clients<'a> {
    servers: Vec<SocketAddr>,
    account: Account,
    seed: u64,
    history: &'a History,
    events: &'a Mutex<Vec<Event>>,
    /// Numbers the producers' operations.
    begun: AtomicU64,
}

struct Client<'a> {
    shared: &'a Clients<'a>,
    number: u64,
    random: Random,
    connection: Option<BufReader<Box<dyn Stream>>>,
}

impl<'a> Clients<'a> {
    pub fn new(
        servers: Vec<SocketAddr>,
        account: Account,
        seed: u64,
        history: &'a History,
        events: &'a Mutex<Vec<Event>>,
    ) -> Self {
        Self { servers, account, seed, history, events, begun: AtomicU64::new(0) }
    }

    /// Runs the clients until the history is stopped.
    pub fn work(&self) {
        thread::scope(|scope| {
            for number in 0..PRODUCERS + CONSUMERS {
                let mut client = self.client(number);
                scope.spawn(move || {
                    while !self.history.is_over() {
                        if client.connect().is_ok() {
                            let op = client.draw();
                            client.execute(op);
                        }
                        thread::sleep(PAUSE);
                    }
                });
            }
        });
    }

    /// Reads every list after the faults and the other clients have stopped.
    pub fn read_all(&self) -> Result<(), String> {
        let mut client = self.client(PRODUCERS + CONSUMERS);
        let reads = redis::last_reads(&self.events.lock());
        for op in reads {
            client.read(&op)?;
        }
        let [queue, moved] = [QUEUE, TAKEN].map(|key| Op::Read(key.into()));
        // A move with an unknown outcome may still take effect between two reads.
        let mut taken = client.read(&moved)?;
        loop {
            client.read(&queue)?;
            if std::mem::replace(&mut taken, client.read(&moved)?) == taken {
                return Ok(());
            }
        }
    }

    fn client(&self, number: u64) -> Client<'_> {
        Client {
            shared: self,
            number,
            random: Random::new(self.seed.wrapping_mul(1000).wrapping_add(500 + number)),
            connection: None,
        }
    }
}

impl Client<'_> {
    fn draw(&mut self) -> Op {
        if self.number >= PRODUCERS {
            return self.random.pick(&[Op::Pop, Op::Poll, Op::Poll, Op::Move]).clone();
        }
        let number = self.shared.begun.fetch_add(1, Ordering::Relaxed);
        let key = |name| format!("{name}:{}", number / PER_LIST);
        let element = format!("{number:08}");
        match self.random.below(10) {
            0 => Op::Read(key("list")),
            1 => Op::Read(key("journal")),
            2..4 => Op::Push { key: key("list"), element },
            4..7 => Op::Push { key: QUEUE.into(), element },
            _ => Op::Count {
                key: key("journal"),
                element,
                variant: *self.random.pick(&Variant::ALL),
            },
        }
    }

    fn read(&mut self, op: &Op) -> Result<Vec<String>, String> {
        let began = Instant::now();
        loop {
            match self.execute(op.clone()) {
                Outcome::Elements(all) => return Ok(all),
                Outcome::Refused(_) | Outcome::Unknown(_) if began.elapsed() < PROGRESS_TIMEOUT => {
                    thread::sleep(PAUSE);
                }
                outcome => return Err(format!("the final {op:?} failed: {outcome:?}")),
            }
        }
    }

    fn execute(&mut self, op: Op) -> Outcome {
        // Nothing was sent, so there is nothing to record.
        if let Err(error) = self.connect() {
            return Outcome::Refused(error.to_string());
        }
        let mut connection = self.connection.take().expect("it is connected");
        let called_us = self.shared.history.now_us();
        let outcome = match call(&mut connection, &op.words()) {
            Ok(reply) => {
                // Reconnect occasionally to spread the clients over the nodes.
                self.connection = self.random.chance(0.98).then_some(connection);
                op.outcome(&reply)
            }
            Err(error) if error.kind() == io::ErrorKind::InvalidData => {
                Outcome::Wrong(error.to_string())
            }
            Err(error) => Outcome::Unknown(error.to_string()),
        };
        self.shared.events.lock().push(Event {
            client: self.number as usize,
            called_us,
            returned_us: self.shared.history.now_us(),
            op,
            outcome: outcome.clone(),
        });
        outcome
    }

    /// Connects and checks that the node answers. Each pop with an unknown outcome permits one lost
    /// element, so pops must not be sent to a node that is known to be unresponsive.
    fn connect(&mut self) -> io::Result<()> {
        if self.connection.is_some() {
            return Ok(());
        }
        let account = &self.shared.account;
        let stream = account.connect(self.random.pick(&self.shared.servers), TIMEOUT)?;
        let mut connection = BufReader::new(stream);
        if let Some(login) = account.login() {
            let auth = ["AUTH", login.user.as_str(), login.password.as_str()];
            for words in [&auth[..], &["SELECT", "1"][..]] {
                if let Resp::Error(why) = call(&mut connection, words)? {
                    return Err(io::Error::other(why));
                }
            }
        }
        let socket = connection.get_ref().socket();
        socket.set_read_timeout(Some(TIMEOUT / 10))?;
        match call(&mut connection, &["GET", "probe"])? {
            Resp::Null => connection.get_ref().socket().set_read_timeout(Some(TIMEOUT))?,
            reply => return Err(io::Error::other(format!("{reply:?}"))),
        }
        self.connection = Some(connection);
        Ok(())
    }
}

fn call(
    connection: &mut BufReader<Box<dyn Stream>>,
    words: &[impl AsRef<[u8]>],
) -> io::Result<Resp> {
    connection.get_mut().write_all(&raftkv::testkit::resp::encoded(words))?;
    Resp::read(connection)
}

/// The commands of every run.
const COMMANDS: [&str; 8] =
    ["RPUSH", "LRANGE", "BLPOP", "BLMOVE", "LPOP", "empty LPOP", "EVAL", "EVAL without a write"];

/// How often each command succeeded.
fn successes(events: &[Event]) -> BTreeMap<&'static str, usize> {
    let mut counts = BTreeMap::new();
    for event in events {
        let command = match (&event.op, &event.outcome) {
            (Op::Poll, Outcome::Popped(None)) => "empty LPOP",
            (_, Outcome::Popped(None) | Outcome::Refused(_)) => continue,
            (_, Outcome::Unknown(_) | Outcome::Wrong(_)) => continue,
            (Op::Push { .. }, _) => "RPUSH",
            (Op::Read(_), _) => "LRANGE",
            (Op::Pop, _) => "BLPOP",
            (Op::Poll, _) => "LPOP",
            (Op::Move, _) => "BLMOVE",
            (Op::Count { .. }, Outcome::Saw { .. }) => "EVAL without a write",
            (Op::Count { .. }, _) => "EVAL",
        };
        *counts.entry(command).or_default() += 1;
    }
    counts
}

/// Checks the history, and that every required command succeeded at least once.
pub fn judge(events: &[Event]) -> Result<(), String> {
    redis::check(events).map_err(|failure| failure.to_string())?;
    let successes = successes(events);
    match COMMANDS.iter().find(|it| !successes.contains_key(*it)) {
        None => Ok(()),
        Some(command) => Err(format!("no {command} succeeded in the whole run")),
    }
}

/// Counts the operations for the report.
pub fn summary(events: &[Event]) -> String {
    let counts = successes(events).into_iter();
    let counts: Vec<_> = counts.map(|(name, count)| format!("{count} {name}")).collect();
    let unknown = events.iter().filter(|it| matches!(it.outcome, Outcome::Unknown(_)));
    format!("{}; {} unknown", counts.join(", "), unknown.count())
}

/// Writes the events to the output directory.
pub fn write(dir: &Path, events: &[Event]) -> io::Result<()> {
    let mut lines = Vec::new();
    for event in events {
        serde_json::to_writer(&mut lines, event)?;
        lines.push(b'\n');
    }
    fs::write(dir.join(EVENTS), lines)
}

/// Reads the events of an earlier run. Older runs may have none.
pub fn read(dir: &Path) -> io::Result<Option<Vec<Event>>> {
    let text = match fs::read_to_string(dir.join(EVENTS)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text?,
    };
    let events = text.lines().map(serde_json::from_str);
    Ok(Some(events.collect::<Result<_, _>>()?))
}
