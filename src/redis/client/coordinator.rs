//! The `clients` thread, which runs an [`Operation`] at all nodes and serves those of other nodes.
//! It also ends pauses and checks on monitors.
//!
//! Clients are not replicated state, so operations bypass the log. A request is a native query
//! that only a node may send. A node that refuses the connection has no clients, and neither has one
//! without the Redis front end, which refuses the request as malformed.

use std::collections::{BTreeMap, VecDeque};
use std::io;
use std::mem;
use std::sync::{Arc, OnceLock};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use bytes::Bytes;
use mio::Waker;
use parking_lot::Mutex;

use super::operation::{Operation, Outcome};
use crate::client::cause::is_refused;
use crate::client::{CallError, Fence, Multiplexer};
use crate::net::ReplyTo;
use crate::raft::NodeId;
use crate::redis::server::Server;
use crate::wire::client::{Answer, Ask};
use crate::wire::codec;

/// How requests and their answers begin. No query of the store does.
pub const MAGIC: &[u8] = b"redis-clients/1:";

/// How long an operation waits for another node.
const TIMEOUT: Duration = Duration::from_secs(1);
/// Further operations wait while this many requests are in flight, which bounds their memory.
const MAX_IN_FLIGHT: usize = 16;

/// Takes the sum of the nodes' outcomes. It runs on any thread and must not block.
type Then = Box<dyn FnOnce(Outcome) + Send>;

/// A handle to the `clients` thread.
#[derive(Default)]
pub struct Coordinator {
    /// Unset in tests that run no threads.
    waker: OnceLock<Waker>,
    jobs: Mutex<Jobs>,
}

/// Bounded by the requests that clients and nodes may have in flight.
#[derive(Default)]
struct Jobs {
    operations: VecDeque<(Operation, Then)>,
    requests: Vec<(Bytes, ReplyTo)>,
    is_stopping: bool,
}

impl Coordinator {
    /// Runs an operation at all nodes that it concerns.
    pub fn run(
        &self,
        server: &Arc<Server>,
        operation: Operation,
        then: impl FnOnce(Outcome) + Send + 'static,
    ) {
        if self.waker.get().is_none() {
            return operation.start(server, then);
        }
        self.submit(|jobs| jobs.operations.push_back((operation, Box::new(then))));
    }

    /// Serves the request of another node.
    pub fn answer(&self, request: Bytes, reply: ReplyTo) {
        self.submit(|jobs| jobs.requests.push((request, reply)));
    }

    /// Whether so many operations are queued that no client should add one without waiting for it.
    pub fn is_busy(&self) -> bool {
        self.jobs.lock().operations.len() > 64 * MAX_IN_FLIGHT
    }

    fn submit(&self, add: impl FnOnce(&mut Jobs)) {
        let mut jobs = self.jobs.lock();
        if !jobs.is_stopping {
            add(&mut jobs);
        }
        drop(jobs);
        self.wake();
    }

    /// Drops all jobs, which closes their clients' connections.
    pub fn stop(&self) {
        let stopped = Jobs { is_stopping: true, ..Jobs::default() };
        let jobs = mem::replace(&mut *self.jobs.lock(), stopped);
        drop(jobs);
        self.wake();
    }

    pub fn wake(&self) {
        if let Some(Err(error)) = self.waker.get().map(Waker::wake) {
            log::error!("cannot wake the thread for Redis CLIENT commands: {error}");
        }
    }
}

/// Adds up outcomes. Each node that has yet to answer holds a reference.
struct Sum(Mutex<(Outcome, Option<Then>)>);

impl Sum {
    fn add(&self, outcome: &Outcome) {
        self.0.lock().0.add(outcome);
    }
}

impl Drop for Sum {
    fn drop(&mut self) {
        if let (outcome, Some(then)) = mem::take(self.0.get_mut()) {
            then(outcome);
        }
    }
}

struct Worker {
    server: Arc<Server>,
    multiplexer: Multiplexer,
    fence: Fence,
    /// The node of each request, by its tag.
    in_flight: BTreeMap<usize, (NodeId, Arc<Sum>)>,
    last_tag: usize,
}

/// Starts the thread.
pub fn start(server: &Arc<Server>, multiplexer: Multiplexer) -> io::Result<JoinHandle<()>> {
    let waker = multiplexer.waker()?;
    server.coordinator.waker.get_or_init(|| waker);
    let mut worker = Worker {
        server: server.clone(),
        multiplexer,
        fence: Fence::default(),
        in_flight: BTreeMap::new(),
        last_tag: 0,
    };
    thread::Builder::new().name("clients".into()).spawn(move || {
        if let Err(error) = worker.run() {
            log::error!("Redis CLIENT commands stopped: {error}");
            worker.server.coordinator.stop();
        }
    })
}

impl Worker {
    fn run(&mut self) -> io::Result<()> {
        let mut completions = Vec::new();
        loop {
            let mut jobs = self.server.coordinator.jobs.lock();
            if jobs.is_stopping {
                return Ok(());
            }
            let requests = mem::take(&mut jobs.requests);
            // One at a time, so that other nodes never wait long.
            let has_room = self.in_flight.len() < MAX_IN_FLIGHT;
            let operation = jobs.operations.pop_front_if(|_| has_room);
            drop(jobs);

            for (request, reply) in requests {
                self.serve(&request, reply);
            }
            let again = operation.is_some().then_some(Duration::ZERO);
            if let Some((operation, then)) = operation {
                self.begin(&operation, then);
            }

            let pause = &self.server.pause;
            let monitors = &self.server.monitors;
            let waits = [again, pause.check(), monitors.check(self.server.notifier.node())];
            let wait = waits.into_iter().flatten().min();
            let until = wait.map_or(Duration::MAX, |wait| self.multiplexer.now() + wait);
            self.multiplexer.wait(until, &mut completions)?;

            for completion in completions.drain(..) {
                let Some((id, sum)) = self.in_flight.remove(&completion.tag) else {
                    continue;
                };
                let answered = self.fence.check(completion.server, completion.result);
                let outcome = match answered.map(|response| response.answer) {
                    Ok(Answer::Reply(reply)) => decode(&reply),
                    Ok(Answer::Invalid(_)) => Some(Outcome::default()),
                    Err(CallError::NotSent(why)) if is_refused(&why) => Some(Outcome::default()),
                    _ => None,
                };
                sum.add(&outcome.unwrap_or(Outcome { missing: vec![id], ..Outcome::default() }));
            }
        }
    }

    fn serve(&self, request: &[u8], reply: ReplyTo) {
        match decode::<Operation>(request) {
            Some(operation) => operation.start(&self.server, |outcome| {
                reply.send(Answer::Reply(encode(&outcome)));
            }),
            None => reply.send(Answer::Invalid("unknown CLIENT operation".into())),
        }
    }

    fn begin(&mut self, operation: &Operation, then: Then) {
        let sum = Arc::new(Sum(Mutex::new((Outcome::default(), Some(then)))));
        let overview = self.server.context.api.overview();
        let request = encode(operation);
        self.fence.learn(&overview.members);

        let dial_address = self.server.frontend.forwarder.dial_address.get();
        for (place, (id, address)) in overview.status.routes().iter().enumerate() {
            if *id == overview.status.id || !operation.concerns(*id) {
                continue;
            }
            self.last_tag += 1;
            self.in_flight.insert(self.last_tag, (*id, sum.clone()));
            let dialled = dial_address.and_then(|dial| dial(address));
            let target = (place, dialled.as_deref().unwrap_or(address));
            let ask = (Ask::Query(request.clone()), Fence::KNOWN);
            self.multiplexer.ask(0, target, self.last_tag, ask, TIMEOUT);
        }

        operation.start(&self.server, move |outcome| sum.add(&outcome));
    }
}

fn encode(message: &impl serde::Serialize) -> Bytes {
    let mut bytes = MAGIC.to_vec();
    codec::encode(message, &mut bytes);
    bytes.into()
}

fn decode<T: serde::de::DeserializeOwned>(bytes: &[u8]) -> Option<T> {
    codec::decode(bytes.strip_prefix(MAGIC)?).ok()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::TestConnection;
    use crate::redis::acceptor::Acceptor;
    use crate::redis::router::tests::unflushed_acceptor;
    use crate::testkit::FakeNode;

    /// A front end whose operations stay queued, as if the thread were slow.
    fn queuing_acceptor() -> Acceptor {
        let acceptor = unflushed_acceptor(&FakeNode::new());
        let waker = Multiplexer::new(1, "").unwrap().waker().unwrap();
        acceptor.server.coordinator.waker.set(waker).unwrap();
        acceptor
    }

    /// A new client that has sent these commands, which are separated by semicolons.
    fn client_after(acceptor: &Acceptor, commands: &str) -> TestConnection {
        let (server, node) = (&acceptor.server, &mut FakeNode::new());
        let mut client = TestConnection::new(acceptor, node).unwrap();
        client.send((commands.replace(';', "\r\n") + "\r\n").as_bytes());
        while client.hear(node) | server.router.flush() | server.frontend.flush(node) {}
        client
    }

    #[test]
    fn a_silent_node_fails_an_operation_unless_it_lists_or_has_found_its_one_address() {
        let acceptor = queuing_acceptor();
        for (command, count, complete, incomplete) in [
            ("CLIENT KILL 127.0.0.1:2", 0, "-ERR No such client", None),
            ("CLIENT KILL 127.0.0.1:2", 1, "+OK", Some("+OK")),
            ("CLIENT KILL TYPE pubsub", 0, ":0", None),
            ("CLIENT KILL TYPE pubsub", 1, ":1", None),
            ("CLIENT UNBLOCK 7", 0, ":0", None),
            ("CLIENT PAUSE 1", 0, "+OK", None),
            ("CLIENT UNPAUSE", 0, "+OK", None),
            ("CLIENT LIST", 0, "$0", Some("$0")),
        ] {
            for (missing, expected) in [
                (vec![], complete),
                (vec![2], incomplete.unwrap_or("-ERR node 2 did not answer")),
                (vec![2, 3], incomplete.unwrap_or("-ERR node 2 and node 3 did not answer")),
            ] {
                let mut client = client_after(&acceptor, command);
                let queued = acceptor.server.coordinator.jobs.lock().operations.pop_front();
                let (_, then) = queued.unwrap();
                then(Outcome { count, missing, ..Outcome::default() });

                let reply = String::from_utf8(client.receive().unwrap()).unwrap();
                assert!(reply.starts_with(expected), "{command}: {reply} instead of {expected}");
            }
        }
    }

    #[test]
    fn only_a_transaction_is_refused_an_operation_while_too_many_are_queued() {
        const LIMIT: usize = 64 * MAX_IN_FLIGHT;
        for command in ["CLIENT KILL TYPE pubsub", "CLIENT PAUSE 600000 WRITE"] {
            for (form, queued, is_refused) in [
                ("MULTI;#;EXEC", LIMIT, false),
                ("MULTI;#;EXEC", LIMIT + 1, true),
                ("#", LIMIT + 1, false),
            ] {
                let acceptor = queuing_acceptor();
                let server = &acceptor.server;
                (0..queued).for_each(|_| server.coordinator.run(server, Operation::Unpause, drop));

                let line = form.replace('#', command);
                let mut client = client_after(&acceptor, &line);
                let reply = String::from_utf8(client.receive().unwrap()).unwrap();
                assert_eq!(reply.contains("-TRYAGAIN"), is_refused, "{line}, {queued}: {reply}");
                let added = server.coordinator.jobs.lock().operations.len() - queued;
                assert_eq!(added, usize::from(!is_refused), "{line}, {queued}");
                assert!(!is_refused || server.pause.scope().is_none(), "a refused pause has begun");
            }
        }

        let acceptor = queuing_acceptor();
        let server = &acceptor.server;
        (0..=LIMIT).for_each(|_| server.coordinator.run(server, Operation::Unpause, drop));
        let mut client = client_after(&acceptor, "MULTI;CLIENT KILL SKIPME no;EXEC;PING");
        let reply = client.receive().unwrap();
        assert!(reply.ends_with(b"+PONG\r\n"), "a refused kill closes its own connection");
    }
}
