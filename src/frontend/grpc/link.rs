//! Joins a session to its socket, for the event loop and all threads that respond.

use parking_lot::Mutex;

use super::session::Session;
use crate::net::{ConnectionHandle, Replies};

/// Messages enter the socket's writer only up to this many bytes. The rest waits in the session,
/// where pings and other streams can overtake it.
const WRITER_ROOM: usize = 128 << 10;
/// Only urgent frames exceed that room, so a client with this backlog asks without reading.
const MAX_BACKLOG: usize = 4 << 20;
/// The event loop is told when the session's memory has grown by this much.
const REPORT_STEP: usize = 64 << 10;

pub struct Link {
    pub conn: ConnectionHandle,
    pub state: Mutex<LinkState>,
}

pub struct LinkState {
    pub session: Session,
    /// Whether the event loop is in this connection's turn, at whose end it writes all output.
    pub is_in_turn: bool,
    /// Whether the connection has asked for a turn.
    pub wants_turn: bool,
    /// Whether the client had yet to authenticate. An answer may change that, and only a turn lifts
    /// the handshake timeout.
    pub is_hurried: bool,
    /// The session's memory at the end of the last turn.
    pub reported: usize,
}

/// When the service learns that a call has ended.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Notice {
    Promptly,
    /// With the next input, which saves a wake-up for each unary call.
    Eventually,
}

impl Link {
    pub fn new(conn: ConnectionHandle, session: Session) -> Self {
        let state = Mutex::new(LinkState {
            session,
            is_in_turn: false,
            wants_turn: false,
            is_hurried: false,
            reported: 0,
        });
        Self { conn, state }
    }

    /// Changes the session and sends its output: at once, or when `replies` is flushed.
    pub fn update(
        &self,
        notice: Notice,
        replies: Option<&mut Replies>,
        change: impl FnOnce(&mut Session),
    ) {
        let mut state = self.state.lock();
        change(&mut state.session);
        if state.is_in_turn {
            return;
        }

        let has_written = self.fill_writer(&mut state.session);
        let needs_turn = state.session.has_output()
            || state.is_hurried
            || state.session.memory() > state.reported + REPORT_STEP
            || (notice == Notice::Promptly && state.session.has_events());
        let must_wake = needs_turn && !std::mem::replace(&mut state.wants_turn, true);
        drop(state);

        match replies {
            _ if !has_written => {}
            Some(replies) => self.conn.flush_with(replies),
            None => self.conn.flush(),
        }
        if must_wake {
            self.conn.request_turn();
        }
    }

    /// Whether the writer takes more messages. If not, the socket reports when it has drained.
    pub fn has_room(&self) -> bool {
        self.conn.queued() < WRITER_ROOM
    }

    /// Moves output to the writer, without flushing it. Returns whether there was any.
    pub fn fill_writer(&self, session: &mut Session) -> bool {
        if !session.has_output() {
            return false;
        }

        let backlog = self.conn.queued();
        if backlog > MAX_BACKLOG {
            self.conn.cut("it does not read the answers to its frames");
        }

        let room = WRITER_ROOM.saturating_sub(backlog);
        let mut is_accepted = false;
        self.conn.buffer(|out| {
            session.write(out, room);
            is_accepted = true;
        });
        if !is_accepted {
            // The socket is gone.
            session.close();
            session.write(&mut Vec::new(), 0);
        }
        is_accepted
    }
}
