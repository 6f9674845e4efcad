//! The course's tests of a lock built from conditional puts, on a single server.

use std::time::Duration;

use super::versions::{self, PutReply};
use super::{Calls, Service};
use crate::sim::Action;
use crate::sim::lab::Call;

/// Holds the name of the lock's owner; empty if the lock is free.
const LOCK: &str = "lock";
/// Holds the name of the client in the critical section; empty if there is none.
const INSIDE: &str = "inside";

/// How long the clients run.
const RUN_TIME: Duration = Duration::from_secs(2);
/// How long the last operations may take.
const FINISH_TIMEOUT: Duration = Duration::from_secs(10);

/// One client takes the lock and releases it.
pub fn one_client_reliable(service: &mut impl Service) {
    run(service);
}

/// Many clients compete for the lock.
pub fn many_clients_reliable(service: &mut impl Service) {
    run(service);
}

/// Like [`one_client_reliable`], with lost requests and replies.
pub fn one_client_unreliable(service: &mut impl Service) {
    service.set_unreliable(true);
    run(service);
}

/// Like [`many_clients_reliable`], with lost requests and replies.
pub fn many_clients_unreliable(service: &mut impl Service) {
    service.set_unreliable(true);
    run(service);
}

fn run(service: &mut impl Service) {
    let mut clients: Vec<Client> = (0..service.clients()).map(Client::new).collect();
    service.run_until(RUN_TIME, |service| {
        clients.iter_mut().for_each(|client| client.advance(service, true));
        false
    });
    let ended = service.run_until(FINISH_TIMEOUT, |service| {
        clients.iter_mut().for_each(|client| client.advance(service, false));
        clients.iter().all(|client| client.in_flight.is_none())
    });
    assert!(ended, "a client did not finish");
    let taken: u64 = clients.iter().map(|client| client.taken).sum();
    assert!(taken >= 5, "the lock was taken {taken} times");
    service.check_history();
    let calls: Vec<Call> = clients.into_iter().flat_map(|client| client.calls).collect();
    versions::check(service, &calls);
}

/// What a client does next.
#[derive(Clone, Copy)]
enum Step {
    /// Reads the lock's owner.
    ReadLock,
    /// Acquires the lock, which was free at this version.
    Acquire(u64),
    /// Checks that the critical section is empty.
    Enter,
    /// Enters the critical section, which was empty at this version.
    Begin(u64),
    /// Leaves the critical section.
    End(u64),
    /// Releases the lock.
    Release,
}

struct Client {
    name: String,
    client: usize,
    step: Step,
    in_flight: Option<Call>,
    /// The version of the lock key when this client acquired it.
    lock: u64,
    calls: Vec<Call>,
    /// How often this client has held the lock.
    taken: u64,
}

impl Client {
    fn new(client: usize) -> Self {
        Self {
            name: format!("client {client}"),
            client,
            step: Step::ReadLock,
            in_flight: None,
            lock: 0,
            calls: Vec::new(),
            taken: 0,
        }
    }

    /// Starts the next step once the previous one has completed. Without `start_over`, the client
    /// still releases a lock that it holds.
    fn advance(&mut self, service: &mut impl Service, start_over: bool) {
        if let Some(call) = self.in_flight {
            let Some(reply) = service.reply(call) else {
                return;
            };
            self.step = match self.step {
                Step::ReadLock | Step::Enter => self.after_read(&versions::found_in(reply)),
                _ => self.after_put(&versions::put_reply(reply)),
            };
            self.calls.push(call);
            self.in_flight = None;
        }
        if start_over || !matches!(self.step, Step::ReadLock | Step::Acquire(_)) {
            let action = self.action();
            self.in_flight = Some(service.begin(self.client, action));
        }
    }

    fn action(&self) -> Action {
        let put = |key, value, version| Action::Execute(versions::put(key, value, version));
        match self.step {
            Step::ReadLock => versions::get(LOCK),
            Step::Acquire(version) => put(LOCK, &self.name, version),
            Step::Enter => versions::get(INSIDE),
            Step::Begin(version) => put(INSIDE, &self.name, version),
            Step::End(version) => put(INSIDE, "", version),
            Step::Release => put(LOCK, "", self.lock),
        }
    }

    fn after_read(&self, found: &versions::Versioned) -> Step {
        match self.step {
            Step::ReadLock if found.value.is_empty() => Step::Acquire(found.version),
            Step::ReadLock => Step::ReadLock,
            _ => {
                assert_eq!(found.value, "", "two clients have the lock");
                Step::Begin(found.version)
            }
        }
    }

    fn after_put(&mut self, reply: &PutReply) -> Step {
        match (self.step, reply) {
            (Step::Acquire(_), PutReply::Put(version)) => {
                self.lock = *version;
                Step::Enter
            }
            (Step::Acquire(_), PutReply::WrongVersion(_)) => Step::ReadLock,
            (Step::Begin(_), PutReply::Put(version)) => Step::End(*version),
            (Step::End(_), PutReply::Put(_)) => Step::Release,
            (_, PutReply::Put(_)) => {
                self.taken += 1;
                Step::ReadLock
            }
            (_, reply) => panic!("{} holds the lock, but a put returned {reply:?}", self.name),
        }
    }
}
