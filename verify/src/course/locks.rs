//! The course's tests of a lock that clients make of puts with a version, on a single server.

use std::time::Duration;

use super::versions::{self, PutReply};
use super::{Calls, Service};
use crate::sim::Action;
use crate::sim::lab::Call;

/// The key that names who has the lock; empty if nobody has it.
const LOCK: &str = "lock";
/// The key that names who is at work under the lock; empty if nobody is.
const INSIDE: &str = "inside";

/// How long the clients go on.
const WORK: Duration = Duration::from_secs(2);
/// How long the last one may take.
const ENDING: Duration = Duration::from_secs(10);

/// One client takes the lock and releases it.
pub fn one_client_reliable(service: &mut impl Service) {
    run(service);
}

/// Many clients want the lock.
pub fn many_clients_reliable(service: &mut impl Service) {
    run(service);
}

/// As [`one_client_reliable`], while requests and answers are lost.
pub fn one_client_unreliable(service: &mut impl Service) {
    service.set_unreliable(true);
    run(service);
}

/// As [`many_clients_reliable`], while requests and answers are lost.
pub fn many_clients_unreliable(service: &mut impl Service) {
    service.set_unreliable(true);
    run(service);
}

fn run(service: &mut impl Service) {
    let mut clients: Vec<Client> = (0..service.clients()).map(Client::new).collect();
    service.run_until(WORK, |service| {
        clients
            .iter_mut()
            .for_each(|client| client.go_on(service, true));
        false
    });
    let ended = service.run_until(ENDING, |service| {
        clients
            .iter_mut()
            .for_each(|client| client.go_on(service, false));
        clients.iter().all(|client| client.in_flight.is_none())
    });
    assert!(ended, "a client does not come to its end");
    let taken: u64 = clients.iter().map(|client| client.taken).sum();
    assert!(taken >= 5, "the lock was taken {taken} times");
    service.check_history();
    let calls: Vec<Call> = clients
        .into_iter()
        .flat_map(|client| client.calls)
        .collect();
    versions::check(service, &calls);
}

/// What a client does next.
#[derive(Clone, Copy)]
enum Step {
    /// Reads who has the lock.
    Look,
    /// Takes the lock, which had this version when nobody had it.
    Take(u64),
    /// Reads who is at work: nobody may be.
    Enter,
    /// Says that it is at work, which nobody was at this version.
    Begin(u64),
    /// Says that nobody is at work.
    End(u64),
    /// Releases the lock.
    Release,
}

struct Client {
    name: String,
    client: usize,
    step: Step,
    in_flight: Option<Call>,
    /// The version of the lock since this client has it.
    lock: u64,
    calls: Vec<Call>,
    /// How often it has had the lock.
    taken: u64,
}

impl Client {
    fn new(client: usize) -> Self {
        Self {
            name: format!("client {client}"),
            client,
            step: Step::Look,
            in_flight: None,
            lock: 0,
            calls: Vec::new(),
            taken: 0,
        }
    }

    /// Does the next step once the one before is done. A client that is not to start over still
    /// releases the lock.
    fn go_on(&mut self, service: &mut impl Service, start_over: bool) {
        if let Some(call) = self.in_flight {
            let Some(reply) = service.reply(call) else {
                return;
            };
            self.step = match self.step {
                Step::Look | Step::Enter => self.has_read(&versions::found_in(reply)),
                _ => self.has_put(&versions::put_reply(reply)),
            };
            self.calls.push(call);
            self.in_flight = None;
        }
        if start_over || !matches!(self.step, Step::Look | Step::Take(_)) {
            let action = self.action();
            self.in_flight = Some(service.begin(self.client, action));
        }
    }

    fn action(&self) -> Action {
        let put = |key, value, version| Action::Execute(versions::put(key, value, version));
        match self.step {
            Step::Look => versions::get(LOCK),
            Step::Take(version) => put(LOCK, &self.name, version),
            Step::Enter => versions::get(INSIDE),
            Step::Begin(version) => put(INSIDE, &self.name, version),
            Step::End(version) => put(INSIDE, "", version),
            Step::Release => put(LOCK, "", self.lock),
        }
    }

    fn has_read(&self, found: &versions::Versioned) -> Step {
        match self.step {
            Step::Look if found.value.is_empty() => Step::Take(found.version),
            Step::Look => Step::Look,
            _ => {
                assert_eq!(found.value, "", "two clients have the lock");
                Step::Begin(found.version)
            }
        }
    }

    fn has_put(&mut self, reply: &PutReply) -> Step {
        match (self.step, reply) {
            (Step::Take(_), PutReply::Put(version)) => {
                self.lock = *version;
                Step::Enter
            }
            (Step::Take(_), PutReply::WrongVersion(_)) => Step::Look,
            (Step::Begin(_), PutReply::Put(version)) => Step::End(*version),
            (Step::End(_), PutReply::Put(_)) => Step::Release,
            (_, PutReply::Put(_)) => {
                self.taken += 1;
                Step::Look
            }
            (_, reply) => panic!(
                "{} has the lock, and a put is answered {reply:?}",
                self.name
            ),
        }
    }
}
