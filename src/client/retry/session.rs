//! Client sessions: the sequence numbers by which servers detect a retried write (thesis 6.3).
//!
//! The operations of a session are numbered from 1. Each carries `lowest_unanswered`, the lowest
//! number whose answer the client still waits for. The servers drop their replies to the numbers
//! below this bound. A number is used for one operation only, and a repeated command consists of
//! the same bytes. So a repeated command may carry an old bound; a server never lowers its own.
//! Only a command that a full session has refused gets the current bound: if all commands in flight
//! had an old one, the session would stay full.
//!
//! An operation whose call ended as "unknown" counts as answered, because nobody waits for its
//! answer any more. Otherwise the bound could never rise above its number, and soon no number would
//! be left in the [`WINDOW`]. A delayed copy of that operation is still executed at most once: if
//! it is applied before the servers' bound passes its number, the session recognises further
//! copies; after that, the session refuses it.

use std::collections::BTreeSet;

use bytes::Bytes;

use crate::kv::{Command, Op, SessionId};
use crate::wire::client::Ask;
use crate::wire::codec;

/// The range of numbers that may be in use at a time: every number issued is less than the lowest
/// unanswered number plus this. It is half of the servers' default limit
/// ([`Limits::max_in_flight`](crate::kv::Limits::max_in_flight)), so the servers do not refuse a
/// Clerk's operations for their number ([`TooManyInFlight`](crate::kv::Reply::TooManyInFlight)).
pub const WINDOW: u64 = 512;

/// The client's side of a session: the numbers that it has issued. It has no id while no session is
/// open.
#[derive(Debug, Default)]
pub struct Session {
    id: Option<SessionId>,
    /// The last sequence number issued; 0 if none was issued.
    last: u64,
    /// The numbers that were issued and are not settled, all in `last - WINDOW + 1..=last`.
    unanswered: BTreeSet<u64>,
}

/// The right to execute one operation in a session, under a number that no other operation gets.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Ticket {
    /// The session in which the operation is executed.
    pub session: SessionId,
    /// The sequence number of the operation in the session.
    pub seq: u64,
    /// The lowest sequence number that was unanswered when the ticket was issued.
    pub lowest_unanswered: u64,
}

impl Ticket {
    /// The numbers as the state machine's commands carry them.
    #[cfg(feature = "server")]
    pub(crate) fn numbers(self) -> crate::kv::SessionSeq {
        let Self { session, seq, lowest_unanswered } = self;
        crate::kv::SessionSeq { session, seq, lowest_unanswered }
    }

    /// Returns the operation as an encoded command. Encode the command once and repeat these bytes:
    /// one number must never be used for two different operations.
    pub fn command(&self, op: Op) -> Bytes {
        codec::to_bytes(&Command::Execute {
            session: self.session,
            seq: self.seq,
            lowest_unanswered: self.lowest_unanswered,
            op,
        })
    }
}

/// The result of [`Session::issue`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Issue {
    /// The next sequence number of the session, with the right to execute one operation under it.
    Ticket(Ticket),
    /// No session is open: open one, and ask again.
    NoSession,
    /// The window is full: wait until an operation is settled, and ask again.
    Full,
}

impl Session {
    /// Creates the state of a client that has not opened a session yet.
    pub fn new() -> Self {
        Session::default()
    }

    /// The id of the open session, if there is one.
    pub fn id(&self) -> Option<SessionId> {
        self.id
    }

    /// Begins to use a session that the cluster has opened, in place of the current one. Operations
    /// of the old session do not affect the numbers of the new one: [`settle`](Self::settle)
    /// ignores their tickets.
    pub fn opened(&mut self, id: SessionId) {
        *self = Session { id: Some(id), ..Session::default() };
    }

    /// Records that the cluster no longer has this session. Does nothing if the client has opened
    /// another session since, because several operations may be told of the loss of the same
    /// session.
    pub fn gone(&mut self, id: SessionId) {
        if self.id == Some(id) {
            *self = Session::default();
        }
    }

    /// The lowest number that is not settled, or the next one if all are.
    fn lowest_unanswered(&self) -> u64 {
        self.unanswered.first().copied().unwrap_or(self.last + 1)
    }

    /// Whether a session is open that has a number left to [give out](Self::issue).
    pub fn has_room(&self) -> bool {
        self.id.is_some() && self.last + 1 - self.lowest_unanswered() < WINDOW
    }

    /// Issues the next number of the open session.
    pub fn issue(&mut self) -> Issue {
        let Some(session) = self.id else {
            return Issue::NoSession;
        };
        if !self.has_room() {
            return Issue::Full;
        }

        let seq = self.last + 1;
        let lowest_unanswered = self.lowest_unanswered();
        self.last = seq;
        self.unanswered.insert(seq);
        Issue::Ticket(Ticket { session, seq, lowest_unanswered })
    }

    /// Records that nobody waits for this operation any longer: its answer has come, or its call
    /// has ended without one. From now on the servers may drop its reply.
    pub fn settle(&mut self, ticket: &Ticket) {
        if self.id == Some(ticket.session) {
            self.unanswered.remove(&ticket.seq);
        }
    }
}

/// The sessions of one client: decides which session numbers a write, and when to open another.
///
/// A writer calls [`issue`](Self::issue). Without a ticket it opens a session if
/// [`begin_open`](Self::begin_open) says so, and otherwise waits. It returns each ticket with
/// [`settle`](Self::settle), or with [`expired`](Self::expired) before it asks for another.
pub(crate) struct SessionPool {
    sessions: Vec<Session>,
    limit: usize,
    is_opening: bool,
}

/// A ticket, and the slot of the session that issued it.
#[derive(Clone, Copy)]
pub(crate) struct PoolTicket {
    slot: usize,
    pub ticket: Ticket,
}

impl SessionPool {
    /// Creates a pool that keeps at most `limit` sessions open.
    pub fn new(limit: usize) -> Self {
        Self { sessions: Vec::new(), limit, is_opening: false }
    }

    pub fn ids(&self) -> impl Iterator<Item = SessionId> {
        self.sessions.iter().filter_map(Session::id)
    }

    pub fn has_room(&self) -> bool {
        self.sessions.iter().any(Session::has_room)
    }

    /// The next sequence number of the first session with room in its window.
    pub fn issue(&mut self) -> Option<PoolTicket> {
        let mut sessions = self.sessions.iter_mut().enumerate();
        sessions.find_map(|(slot, session)| match session.issue() {
            Issue::Ticket(ticket) => Some(PoolTicket { slot, ticket }),
            Issue::NoSession | Issue::Full => None,
        })
    }

    /// The request that opens a session, unless one is being opened or the pool is full. Retrying
    /// it is harmless: a duplicate opens an unused session, which expires.
    pub fn begin_open(&mut self) -> Option<Ask> {
        if self.is_opening || self.ids().count() >= self.limit {
            return None;
        }
        self.is_opening = true;
        Some(Ask::Submit(Command::OpenSession.to_bytes()))
    }

    /// Completes [`begin_open`](Self::begin_open) with the new session, or `None` on failure.
    pub fn end_open(&mut self, id: Option<SessionId>) {
        self.is_opening = false;
        let Some(id) = id else { return };

        let free = self.sessions.iter().position(|session| session.id().is_none());
        let slot = free.unwrap_or_else(|| {
            self.sessions.push(Session::new());
            self.sessions.len() - 1
        });
        self.sessions[slot].opened(id);
    }

    pub fn settle(&mut self, issued: &PoolTicket) {
        self.sessions[issued.slot].settle(&issued.ticket);
    }

    /// The same ticket with the current bound, if that has risen.
    pub fn refreshed(&self, issued: &PoolTicket) -> Option<PoolTicket> {
        let session = &self.sessions[issued.slot];
        let mut fresh = *issued;
        fresh.ticket.lowest_unanswered = session.lowest_unanswered();
        let has_risen = fresh.ticket.lowest_unanswered > issued.ticket.lowest_unanswered;
        (session.id == Some(issued.ticket.session) && has_risen).then_some(fresh)
    }

    /// Drops the ticket's session, unless it has been replaced already.
    pub fn expired(&mut self, issued: &PoolTicket) {
        self.sessions[issued.slot].gone(issued.ticket.session);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn open() -> Session {
        let mut session = Session::new();
        session.opened(40);
        session
    }

    fn ticket(session: &mut Session) -> Ticket {
        match session.issue() {
            Issue::Ticket(ticket) => ticket,
            other => panic!("{other:?} instead of a ticket"),
        }
    }

    #[test]
    fn sequence_numbers_start_at_one_and_carry_the_lowest_unanswered() {
        let mut session = open();
        let [one, two, three] = [0; 3].map(|_| ticket(&mut session));
        assert_eq!([one, two, three].map(|t| t.seq), [1, 2, 3]);
        assert_eq!([one, two, three].map(|t| t.lowest_unanswered), [1, 1, 1]);
        session.settle(&two);
        assert_eq!(ticket(&mut session).lowest_unanswered, 1);
        session.settle(&one);
        assert_eq!(ticket(&mut session).lowest_unanswered, 3);
    }

    #[test]
    fn a_sequence_number_is_never_reused() {
        let mut session = open();
        let one = ticket(&mut session);
        session.settle(&one);
        let two = ticket(&mut session);
        assert_eq!((two.seq, two.lowest_unanswered), (2, 2));
    }

    #[test]
    fn an_unanswered_request_blocks_the_window_until_it_is_abandoned() {
        let mut session = open();
        let stuck = ticket(&mut session);
        for _ in 1..WINDOW {
            let other = ticket(&mut session);
            session.settle(&other);
        }
        assert_eq!(session.issue(), Issue::Full);
        session.settle(&stuck);
        assert_eq!(ticket(&mut session).lowest_unanswered, WINDOW + 1);
    }

    #[test]
    fn events_of_a_former_session_do_not_affect_the_current_one() {
        let mut session = open();
        let old = ticket(&mut session);
        session.gone(40);
        assert_eq!(session.issue(), Issue::NoSession);
        session.opened(41);
        let new = ticket(&mut session);
        assert_eq!((new.session, new.seq), (41, 1));
        session.settle(&old);
        session.gone(40);
        assert_eq!(session.id(), Some(41));
        assert_eq!(ticket(&mut session).lowest_unanswered, 1);
    }
}
