//! Measures leases and watches of a cluster from one thread: what `kvcli bench` is for puts and
//! gets.
//!
//! ```console
//! $ cargo build --profile verify --example leases_and_watches
//! $ cd target/verify/examples
//! $ ./leases_and_watches SERVERS renew CLIENTS CONNECTIONS SECONDS
//! $ ./leases_and_watches SERVERS watch CLIENTS CONNECTIONS SECONDS
//! $ ./leases_and_watches SERVERS fill KEYS
//! ```
//!
//! `renew` has each client renew a lease of its own, again and again. `watch` has all clients watch
//! one key, spread over the servers, and puts it again each time all of them were told; it measures
//! the time from the answer to the put until a client is told, which is 0 if the client is told
//! before. `fill` puts keys that each have one of a thousand leases. The result is a line of
//! `name=value` words.

use std::error::Error;
use std::time::Duration;

use hdrhistogram::Histogram;
use raftkv::client::{
    Completion, Dispatcher, Multiplexer, RequestKind, Routes, Step as DispatchStep,
};
use raftkv::kv::{LeaseId, Life, Op, Outcome, Position, Reply, Step, Transaction, Watch};
use raftkv::wire::client::{Answer, Ask};

type Failure = Box<dyn Error>;

const PATIENCE: Duration = Duration::from_secs(60);
/// How long the leases last: longer than any measurement.
const TTL_MS: u64 = 3_600_000;
/// The tags of questions about changes begin here; those of writes are lower.
const QUESTIONS: usize = usize::MAX / 2;
/// How long nothing happens between two puts that are watched, so that all wait for the second one.
const PAUSE: Duration = Duration::from_millis(2);

fn main() -> Result<(), Failure> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let words: Vec<&str> = words.iter().map(String::as_str).collect();
    let [servers, kind, numbers @ ..] = &words[..] else {
        return Err("say SERVERS, then renew, watch or fill".into());
    };
    let numbers: Result<Vec<usize>, _> = numbers.iter().map(|number| number.parse()).collect();
    match (*kind, &numbers?[..]) {
        ("renew", [clients, connections, seconds]) => {
            renew(&mut Client::new(servers, *connections)?, *clients, *seconds)
        }
        ("watch", [clients, connections, seconds]) => {
            let lanes = connections.div_ceil(servers.split(',').count());
            watch(&mut Client::new(servers, lanes)?, *clients, *seconds)
        }
        ("fill", [keys]) => fill(&mut Client::new(servers, 8)?, *keys),
        _ => {
            Err("say renew or watch with CLIENTS, CONNECTIONS and SECONDS, or fill with KEYS"
                .into())
        }
    }
}

/// Many requests at a time, from this thread.
struct Client {
    multiplexer: Multiplexer,
    dispatcher: Dispatcher<usize>,
    told: Vec<Completion>,
}

/// What has ended, for whom, and when.
struct Ended {
    client: usize,
    at: Duration,
    reply: Reply,
}

impl Client {
    /// With so many connections to each server that is asked.
    fn new(servers: &str, lanes: usize) -> Result<Self, Failure> {
        let routes = Routes::new(servers.split(','), 1)?;
        Ok(Self {
            multiplexer: Multiplexer::new(lanes, "")?,
            dispatcher: Dispatcher::new(routes, PATIENCE, PATIENCE),
            told: Vec::new(),
        })
    }

    /// Begins a transaction with this one step.
    fn write(&mut self, client: usize, then: Vec<Step>) {
        let transaction = Transaction { then, ..Transaction::default() };
        let request = RequestKind::Write(Op::Transact(transaction));
        self.dispatcher.begin(self.multiplexer.now(), request, client);
    }

    /// Asks what has changed. Clients are spread over the servers.
    fn ask(&mut self, client: usize, watch: &Watch) {
        let routes = self.dispatcher.routes();
        let server = client % routes.servers().len();
        let (address, known) = (routes.address(server).to_string(), routes.known());
        let ask = (Ask::Watch(watch.to_bytes()), known);
        let tag = QUESTIONS + client;
        let lane = client / routes.servers().len();
        self.multiplexer.ask(lane, (server, &address), tag, ask, PATIENCE);
    }

    /// Waits until something ends, or until the given time.
    fn wait(&mut self, until: Duration) -> Result<Vec<Ended>, Failure> {
        let mut ended = Vec::new();
        loop {
            while let Some(step) = self.dispatcher.step() {
                match step {
                    DispatchStep::Ask(it) => {
                        let way = (it.server, &*it.address);
                        let ask = (it.ask, it.known);
                        let lane = it.request_id;
                        self.multiplexer.ask(lane, way, it.request_id, ask, it.timeout);
                    }
                    DispatchStep::Done(client, result) => {
                        ended.push(Ended { client, at: self.multiplexer.now(), reply: result? })
                    }
                }
            }
            if !ended.is_empty() || self.multiplexer.now() >= until {
                return Ok(ended);
            }
            let due = self.dispatcher.due().unwrap_or(until).min(until);
            let mut told = std::mem::take(&mut self.told);
            self.multiplexer.wait(due, &mut told)?;
            for one in told.drain(..) {
                if one.tag < QUESTIONS {
                    let attempt = (one.tag, one.server);
                    self.dispatcher.heard(one.at, attempt, one.result);
                    continue;
                }
                let reply = match one.result?.answer {
                    Answer::Reply(bytes) => Reply::decode(&bytes)?,
                    other => return Err(format!("a question is answered {other:?}").into()),
                };
                let client = one.tag - QUESTIONS;
                let at = one.at;
                ended.push(Ended { client, at, reply });
            }
            self.told = told;
            self.dispatcher.wake(self.multiplexer.now());
        }
    }

    /// Makes so many leases, one after the other.
    fn grant(&mut self, count: usize) -> Result<Vec<LeaseId>, Failure> {
        let mut leases = Vec::new();
        while leases.len() < count {
            self.write(0, vec![Step::Grant { ttl_ms: TTL_MS }]);
            for ended in self.wait(Duration::MAX)? {
                match outcome(&ended.reply)? {
                    Outcome::Granted(lease) => leases.push(*lease),
                    other => return Err(format!("a grant is answered {other:?}").into()),
                }
            }
        }
        Ok(leases)
    }
}

fn outcome(reply: &Reply) -> Result<&Outcome, Failure> {
    match reply {
        Reply::Transacted(done) if !done.outcomes.is_empty() => Ok(&done.outcomes[0]),
        other => Err(format!("a transaction is answered {other:?}").into()),
    }
}

fn renew(client: &mut Client, clients: usize, seconds: usize) -> Result<(), Failure> {
    let leases = client.grant(clients)?;
    let begun = client.multiplexer.now();
    let end = begun + Duration::from_secs(seconds as u64);
    let mut since = vec![begun; clients];
    let mut times = Histogram::<u64>::new(3)?;
    for (n, lease) in leases.iter().enumerate() {
        client.write(n, vec![Step::Renew { lease: *lease }]);
    }
    loop {
        for ended in client.wait(end)? {
            if !matches!(outcome(&ended.reply)?, Outcome::Renewed(_)) {
                return Err(format!("a renewal is answered {:?}", ended.reply).into());
            }
            let n = ended.client;
            times.record(since[n].abs_diff(ended.at).as_nanos() as u64)?;
            since[n] = ended.at;
            client.write(n, vec![Step::Renew { lease: leases[n] }]);
        }
        if client.multiplexer.now() >= end {
            report(&times, seconds);
            return Ok(());
        }
    }
}

fn watch(client: &mut Client, clients: usize, seconds: usize) -> Result<(), Failure> {
    let put = || Step::Put {
        key: "watched".into(),
        value: vec![b'x'; 128].into(),
        life: Life::UntilDeleted,
    };
    client.write(0, vec![put()]);
    let first = client.wait(Duration::MAX)?.remove(0).reply;
    let Reply::Transacted(first) = first else {
        return Err(format!("a put is answered {first:?}").into());
    };
    let mut watches = vec![Watch::key("watched", first.revision + 1); clients];
    for (n, watch) in watches.iter().enumerate() {
        client.ask(n, watch);
    }
    let mut times = Histogram::<u64>::new(3)?;
    let end = client.multiplexer.now() + Duration::from_secs(seconds as u64);
    while client.multiplexer.now() < end {
        let rest = client.multiplexer.now() + PAUSE;
        if !client.wait(rest)?.is_empty() {
            return Err("somebody else puts the key that is watched".into());
        }
        client.write(0, vec![put()]);
        let (mut answered, mut told) = (None, Vec::new());
        while answered.is_none() || told.len() < clients {
            for ended in client.wait(Duration::MAX)? {
                match ended.reply {
                    Reply::Changes(news) if news.changes.is_empty() => {
                        client.ask(ended.client, &watches[ended.client]);
                    }
                    Reply::Changes(news) => {
                        told.push(ended.at);
                        watches[ended.client].from = Position { ..news.next };
                        client.ask(ended.client, &watches[ended.client]);
                    }
                    _ => answered = Some(ended.at),
                }
            }
        }
        let answered = answered.unwrap_or_default();
        for at in told {
            times.record(at.saturating_sub(answered).as_nanos() as u64)?;
        }
    }
    report(&times, seconds);
    Ok(())
}

fn fill(client: &mut Client, keys: usize) -> Result<(), Failure> {
    const TOGETHER: usize = 100;
    const AT_ONCE: usize = 16;
    let leases = client.grant(1000)?;
    let mut batches = (0..keys).step_by(TOGETHER).map(|first| {
        let put = |n: usize| Step::Put {
            key: format!("b{n:015}").into(),
            value: vec![b'x'; 128].into(),
            life: Life::Lease(leases[n % leases.len()]),
        };
        (first..keys.min(first + TOGETHER)).map(put).collect()
    });
    let mut under_way = 0;
    for batch in batches.by_ref().take(AT_ONCE) {
        client.write(0, batch);
        under_way += 1;
    }
    while under_way > 0 {
        for ended in client.wait(Duration::MAX)? {
            if !matches!(outcome(&ended.reply)?, Outcome::Put(_)) {
                return Err(format!("a put is answered {:?}", ended.reply).into());
            }
            match batches.next() {
                Some(batch) => client.write(0, batch),
                None => under_way -= 1,
            }
        }
    }
    Ok(())
}

fn report(times: &Histogram<u64>, seconds: usize) {
    let us = |quantile| times.value_at_quantile(quantile) / 1000;
    let (count, p50, p99) = (times.len(), us(0.5), us(0.99));
    let throughput = count / seconds as u64;
    println!("throughput={throughput} requests={count} p50_us={p50} p99_us={p99} failures=0");
}
