//! The course's Raft tests, part C: random crashes and message loss.

use std::collections::BTreeSet;
use std::time::Duration;

use raftkv::raft::Term;

use super::{Actor, Agreement, Arena, Procedures, Scripted};
use crate::sim::Time;
use crate::sim::lab::Submitted;

const MS: Duration = Duration::from_millis(1);

/// Submits a command to every running server, and returns the last one that accepted it.
fn submit_to_all(arena: &mut impl Arena) -> Option<(usize, Submitted)> {
    let command = arena.fresh();
    let mut accepted = None;
    for server in 0..arena.servers() {
        let submitted = arena.submit(server, command.clone());
        accepted = submitted.map(|submitted| (server, submitted)).or(accepted);
    }
    accepted
}

/// Waits a few milliseconds, or occasionally up to half an election timeout.
fn random_pause(arena: &mut impl Arena) {
    let max_ms = if arena.chance(10) { arena.nominal_timeout().as_millis() as u64 / 2 } else { 13 };
    let time = MS * arena.below(max_ms) as u32;
    arena.run_for(time);
}

fn start_all(arena: &mut impl Arena) {
    for server in 0..arena.servers() {
        if !arena.is_up(server) {
            arena.start(server);
        }
    }
    arena.connect_all();
}

/// Leaders repeatedly crash soon after accepting a command.
///
/// In virtual time this does not reliably catch a leader that commits entries of earlier terms by
/// counting replicas: that mutant passes 40 seeds. The simulator catches it within ten, because it
/// also uses batch limits so small that an entry of an earlier term is sent alone.
pub fn figure_8(arena: &mut impl Arena) {
    arena.agree(1);
    let mut commands = Vec::new();
    let rounds = arena.rounds(1000);
    for _ in 0..rounds {
        let accepted = submit_to_all(arena);
        random_pause(arena);
        if let Some((leader, submitted)) = accepted {
            commands.push(submitted.entry);
            arena.crash(leader);
        }
        if arena.connected().len() < 3 {
            let server = arena.any_server();
            if !arena.is_up(server) {
                arena.start(server);
            }
        }
    }
    start_all(arena);
    arena.agree(5);
    let terms: BTreeSet<Term> = commands.iter().map(|entry| entry.term).collect();
    assert!(terms.len() >= 3, "commands accepted only in terms {terms:?}");
    let executed = commands.iter().map(|entry| arena.executed_entry(*entry));
    let executed: Vec<usize> = executed.filter(|servers| *servers > 0).collect();
    assert!(executed.iter().all(|servers| *servers == 5), "{executed:?}");
    // A shorter run commits fewer commands, but the test proves nothing without any.
    let minimum = if rounds < 1000 { 1 } else { 20 };
    let (executed, accepted) = (executed.len(), commands.len());
    assert!(
        executed >= minimum,
        "only {executed} of {accepted} accepted commands were executed in {rounds} rounds"
    );
}

/// Five concurrent clients get their commands committed despite message loss.
pub fn unreliable_agree(arena: &mut impl Arena) {
    arena.set_unreliable(true);
    let mut others = Vec::new();
    for _ in 1..arena.rounds(50) {
        for _ in 0..4 {
            let command = arena.fresh();
            others.push(Agreement::new(arena, command, 1, true));
        }
        let command = arena.fresh();
        let own = Agreement::new(arena, command, 1, true);
        arena.agree_concurrently(own, &mut others);
    }
    arena.set_unreliable(false);
    arena.await_agreements(&mut others);
    arena.agree(5);
}

/// Like [`figure_8`], with disconnections instead of crashes, and with delayed messages.
pub fn figure_8_unreliable(arena: &mut impl Arena) {
    arena.set_unreliable(true);
    arena.agree(1);
    let rounds = arena.rounds(1000);
    let mut commands = Vec::new();
    for round in 0..rounds {
        if round == rounds / 5 {
            arena.set_long_reordering(true);
        }
        let accepted = submit_to_all(arena);
        random_pause(arena);
        if let Some((leader, submitted)) = accepted {
            commands.push(submitted.entry);
            if arena.chance(50) {
                arena.disconnect(leader);
            }
        }
        if arena.connected().len() < 3 {
            let server = arena.any_server();
            arena.connect(server);
        }
    }
    arena.connect_all();
    arena.agree(5);
    let terms: BTreeSet<Term> = commands.iter().map(|entry| entry.term).collect();
    assert!(terms.len() >= 2, "commands accepted only in terms {terms:?}");
    let executed = commands.iter().map(|entry| arena.executed_entry(*entry));
    let executed: Vec<usize> = executed.filter(|servers| *servers > 0).collect();
    assert!(!executed.is_empty(), "nothing was executed");
    assert!(executed.iter().all(|servers| *servers == 5), "{executed:?}");
}

/// Servers are disconnected, crashed and restarted while clients submit commands.
pub fn reliable_churn(arena: &mut impl Arena) {
    churn(arena);
}

/// Like [`reliable_churn`], with lost and delayed messages.
pub fn unreliable_churn(arena: &mut impl Arena) {
    arena.set_unreliable(true);
    churn(arena);
}

fn churn(arena: &mut impl Arena) {
    arena.agree(5);
    let mut clients: Vec<Client> = (0..3).map(|id| Client::new(arena, id)).collect();
    let rounds = if arena.is_short() { 5 } else { 20 };
    for _ in 0..rounds {
        if arena.chance(20) {
            let server = arena.any_server();
            arena.disconnect(server);
        }
        if arena.chance(50) {
            let server = arena.any_server();
            match arena.is_up(server) {
                true => arena.connect(server),
                false => arena.start(server),
            }
        }
        if arena.chance(20) {
            let server = arena.any_server();
            arena.crash(server);
        }
        arena.run_with(7 * arena.nominal_timeout() / 10, &mut clients);
    }
    arena.run_with(arena.nominal_timeout(), &mut clients);
    arena.set_unreliable(false);
    start_all(arena);
    // Each client finishes waiting for its last command.
    clients.iter_mut().for_each(|client| client.stops = true);
    arena.run_with(2 * arena.nominal_timeout(), &mut clients);
    assert!(clients.iter().all(|client| client.due == Time::MAX));

    arena.agree(5);
    let confirmed: Vec<u64> = clients.into_iter().flat_map(|client| client.confirmed).collect();
    assert!(!confirmed.is_empty(), "no command was executed");
    for server in 0..5 {
        let log = arena.log_of(server);
        let log = String::from_utf8_lossy(&log);
        for command in &confirmed {
            assert!(log.contains(&format!("<{command}>")), "server {server} lost {command}");
        }
    }
}

/// Submits commands and records those that it saw executed.
struct Client {
    id: u32,
    due: Time,
    stops: bool,
    /// The command's number, its submission, and how often it has been polled.
    in_flight: Option<(u64, Submitted, usize)>,
    confirmed: Vec<u64>,
}

/// The course's delays before each poll, in milliseconds.
const POLL_DELAYS_MS: [u32; 5] = [10, 20, 50, 100, 200];

impl Client {
    fn new(arena: &impl Arena, id: u32) -> Self {
        Self { id, due: arena.now(), stops: false, in_flight: None, confirmed: Vec::new() }
    }

    fn begin(&mut self, arena: &mut impl Arena) {
        if self.stops {
            self.due = Time::MAX;
            return;
        }
        let number = arena.next_fresh();
        match submit_to_all(arena) {
            Some((_, submitted)) => {
                self.in_flight = Some((number, submitted, 0));
                self.due = arena.after(MS * POLL_DELAYS_MS[0]);
            }
            None => self.due = arena.after(MS * (79 + 17 * self.id)),
        }
    }
}

impl<A: Arena> Actor<A> for Client {
    fn due(&self) -> Time {
        self.due
    }

    fn act(&mut self, arena: &mut A) {
        let Some((number, submitted, polls)) = self.in_flight.take() else {
            return self.begin(arena);
        };
        if arena.executed_entry(submitted.entry) > 0 {
            self.confirmed.push(number);
            self.begin(arena);
        } else if let Some(wait) = POLL_DELAYS_MS.get(polls + 1) {
            self.in_flight = Some((number, submitted, polls + 1));
            self.due = arena.after(MS * *wait);
        } else {
            self.begin(arena);
        }
    }
}
