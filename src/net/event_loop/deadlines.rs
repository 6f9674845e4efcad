//! Limits the time of a handshake, and of a refused client that has yet to close.

use std::time::Instant;

use mio::Token;

use super::EventLoop;
use crate::net::conn::Connection;
use crate::net::conn::protocol::Stage;
use crate::net::error::Close;

impl EventLoop {
    /// Updates the deadline after a stage change.
    pub(super) fn on_stage_change(&mut self, token: Token, before: Stage, stage: Stage) {
        let Some(connection) = self.connections.get_mut(&token) else {
            return;
        };
        // A client that leaves this stage is closing, or must finish a login or request in time.
        if before == Stage::Client {
            return self.give_deadline(token);
        }

        let caller = connection.caller().map(|peer| peer.hello.from);
        match stage {
            Stage::Handshake | Stage::Refused => return,
            Stage::Client => {}
            Stage::Peer => {
                let dialled = connection.dialled;
                if let Some(dialer) = dialled.and_then(|id| self.dialers.get_mut(&id)) {
                    dialer.welcomed(Instant::now());
                }
            }
        }

        if let Some(deadline) = connection.deadline.take() {
            self.deadlines.remove(&(deadline, token));
        }

        if let Some(peer) = caller {
            for dialer in self.dialers.values_mut().filter(|dialer| dialer.peer() == peer) {
                dialer.peer_called(Instant::now());
            }
            self.sync_unknown_peers();
        }
    }

    /// Starts the timeout for a handshake, or for a refused client to read the reason and close.
    pub(super) fn give_deadline(&mut self, token: Token) {
        let deadline = Instant::now() + self.local.limits.handshake;
        if let Some(connection) = self.connections.get_mut(&token) {
            connection.is_silent = false;
            self.silent.remove(&token);
            if let Some(earlier) = connection.deadline.replace(deadline) {
                self.deadlines.remove(&(earlier, token));
            }
            self.deadlines.insert((deadline, token));
        }
    }

    pub(super) fn close_overdue(&mut self) {
        let now = Instant::now();
        while let Some(&(deadline, token)) = self.deadlines.first()
            && deadline <= now
        {
            self.deadlines.pop_first();

            let connection = self.connections.get_mut(&token);
            if connection.is_some_and(Connection::is_delayed_by_node) {
                self.give_deadline(token);
                continue;
            }
            // A connection that is idle before its login does not time out. The loop checks that
            // again here, because a last reply from another thread makes the connection idle
            // without a turn.
            if self.wait_in_silence(token) {
                continue;
            }

            let limits = &self.local.limits;
            let why = match self.connections.get(&token) {
                Some(connection) if connection.connecting => Close::ConnectTimeout(limits.connect),
                Some(connection) if connection.stage == Stage::Refused => Close::Ended,
                _ => Close::HandshakeTimeout(limits.handshake),
            };
            if let Some(connection) = self.connections.get_mut(&token) {
                connection.announce_close("the client did not authenticate in time");
            }
            self.close(token, &why);
        }
    }
}
