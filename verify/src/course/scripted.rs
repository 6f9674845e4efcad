//! Helpers that submit commands and control servers in any [`Arena`].

use std::time::Duration;

use bytes::Bytes;

use super::Arena;
use super::procedures::AGREEMENT_TIMEOUT;
use crate::sim::Time;
use crate::sim::lab::{Ended, Submitted};
use raftkv::kv::{Command, Op, Reply};
use raftkv::raft::Term;

/// The maximum spread of sequence numbers in flight; less than a session allows.
const WINDOW: u64 = 1000;

/// The key that all commands of [`Scripted::fresh`] append to.
pub const LOG: &[u8] = b"log";

/// Basic helpers for any [`Arena`].
pub trait Scripted: Arena {
    /// The current time plus `time`.
    fn after(&self, time: Duration) -> Time {
        self.now() + time.as_micros() as Time
    }

    /// Runs for the given time.
    fn run_for(&mut self, time: Duration) {
        self.run_to(self.after(time));
    }

    /// Returns true with the given probability in percent.
    fn chance(&mut self, percent: u64) -> bool {
        self.below(100) < percent
    }

    /// The server `distance` positions after this one, wrapping around.
    fn server_after(&self, server: usize, distance: usize) -> usize {
        (server + distance) % self.servers()
    }

    /// A random server.
    fn any_server(&mut self) -> usize {
        self.below(self.servers() as u64) as usize
    }

    /// All servers that are up and connected.
    fn connected(&self) -> Vec<usize> {
        let all = 0..self.servers();
        all.filter(|server| self.is_connected(*server)).collect()
    }

    /// Connects all servers.
    fn connect_all(&mut self) {
        (0..self.servers()).for_each(|server| self.connect(server));
    }

    /// Crashes a server and starts it again.
    fn restart(&mut self, server: usize) {
        self.crash(server);
        self.start(server);
    }

    /// Crashes all servers, then starts them all.
    fn restart_all(&mut self) {
        (0..self.servers()).for_each(|server| self.crash(server));
        (0..self.servers()).for_each(|server| self.start(server));
    }

    /// The term of a server that is up.
    fn term(&self, server: usize) -> Option<Term> {
        Some(self.view(server)?.term)
    }

    /// Submits a command to a server. Returns `None` if the server is not the leader.
    fn submit(&mut self, server: usize, command: Bytes) -> Option<Submitted> {
        self.submit_all(server, vec![command]).pop().flatten()
    }

    /// Wraps an operation in a command of the scenario's session, which is opened on first use.
    fn command(&mut self, op: Op) -> Bytes {
        let session = match self.numbering().session {
            Some(session) => session,
            None => open_session(self),
        };
        let numbering = self.numbering();
        numbering.last_seq += 1;
        let seq = numbering.last_seq;
        let command = Command::Execute {
            session,
            seq,
            lowest_unanswered: seq.saturating_sub(WINDOW).max(1),
            op,
        };
        command.to_bytes()
    }

    /// The number of the next [`fresh`](Self::fresh) command.
    fn next_fresh(&mut self) -> u64 {
        self.numbering().last_seq + 1
    }

    /// A new, unique command.
    fn fresh(&mut self) -> Bytes {
        let value = format!("<{}>", self.next_fresh()).into();
        self.command(Op::Append { key: Bytes::from_static(LOG), value })
    }

    /// The [`fresh`](Self::fresh) commands that a server has executed, in order, each as
    /// `<number>`.
    fn log_of(&self, server: usize) -> Bytes {
        self.value_at(server, LOG)
    }

    /// Compares the [`fresh`](Self::fresh) commands that the running servers have executed.
    ///
    /// # Panics
    /// If a command was executed twice, or a shorter sequence is not a prefix of a longer one.
    fn check_logs(&self) {
        let up = (0..self.servers()).filter(|server| self.is_up(*server));
        let mut logs: Vec<Bytes> = up.map(|server| self.log_of(server)).collect();
        logs.sort_by_key(Bytes::len);
        for (shorter, longer) in logs.iter().zip(logs.iter().skip(1)) {
            assert!(longer.starts_with(shorter), "{shorter:?} and {longer:?}");
        }
        let longest = logs.pop().unwrap_or_default();
        let mut parts: Vec<&[u8]> = longest.split_inclusive(|byte| *byte == b'>').collect();
        parts.sort_unstable();
        let twice = parts.windows(2).find(|pair| pair[0] == pair[1]);
        assert_eq!(twice, None, "a command was executed twice");
    }
}

impl<A: Arena> Scripted for A {}

fn open_session(arena: &mut impl Arena) -> u64 {
    let command = Command::OpenSession.to_bytes();
    let mut ticket = None;
    let mut session = None;
    let opened = arena.run_until(AGREEMENT_TIMEOUT, |arena| {
        if ticket.is_none() {
            let all = 0..arena.servers();
            let mut accepted = all.filter_map(|server| arena.submit(server, command.clone()));
            ticket = accepted.next().map(|submitted| submitted.ticket);
        }
        match ticket.and_then(|ticket| arena.ended(ticket)) {
            Some(Ended::Reply(Reply::Opened(opened))) => session = Some(opened),
            Some(_) => ticket = None,
            None => {}
        }
        session.is_some()
    });
    assert!(opened, "the cluster did not open a session");
    arena.numbering().session = session;
    session.expect("the session is open")
}
