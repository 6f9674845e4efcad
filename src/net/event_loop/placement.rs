//! Decides which event loop serves a connection, and hands it over.
//!
//! The first loop accepts all connections. It keeps the peers, the callers that it may have to
//! evict, and the connections that are pinned. Any other client moves to the loop with the fewest,
//! and returns if it loses its slot or is pinned.

use std::os::fd::AsRawFd;
use std::sync::atomic::Ordering;

use mio::unix::SourceFd;
use mio::{Interest, Token};

use super::EventLoop;
use super::signals::FIRST_LOOP;
use crate::net::conn::Connection;
use crate::net::conn::protocol::{Port, Slot};
use crate::net::error::Close;

/// A client moves after so many turns. Many connections close sooner, and a subscriber's is pinned
/// sooner, even after a login and the greetings of its library.
pub(crate) const TURNS_BEFORE_MOVE: u8 = 8;

/// Chooses the loop for a further client, from the number of clients that each has.
///
/// The first loop also applies and answers most batches, which is about a third of all work. So
/// beside one other loop it takes half as many clients, and beside more it takes none.
fn choose(clients: &[usize]) -> usize {
    match clients {
        [first, other] if 2 * first + 1 < *other => FIRST_LOOP,
        _ => (1..clients.len()).min_by_key(|number| clients[*number]).unwrap_or(FIRST_LOOP),
    }
}

fn may_move(connection: &Connection) -> bool {
    connection.turns == TURNS_BEFORE_MOVE
        && connection.slot == Slot::Client
        && connection.port == Port::Main
        && !connection.signals.is_pinned()
}

impl EventLoop {
    /// Notes a connection's turn, and whether the connection now belongs elsewhere.
    pub(super) fn note_turn(&mut self, token: Token) {
        if let Some(connection) = self.connections.get_mut(&token) {
            connection.turns = TURNS_BEFORE_MOVE.min(connection.turns + 1);
            if may_move(connection) != connection.is_placed {
                self.misplaced.push(token);
            }
        }
    }

    /// Moves the connections that belong to another loop. Call it after the round's requests are
    /// queued, or a connection's later requests could overtake its earlier ones.
    pub(super) fn place_all(&mut self) {
        std::mem::take(&mut self.misplaced).into_iter().for_each(|token| self.place(token));
    }

    fn place(&mut self, token: Token) {
        let Some(connection) = self.connections.get_mut(&token) else {
            return;
        };
        let may_move = may_move(connection);
        // A planned stop must find each connection at some loop.
        if may_move == connection.is_placed || self.local.signals.drain.is_closing() {
            return;
        }

        connection.is_placed = may_move;
        let placed = &self.local.signals.placed;
        let target = if may_move {
            let target = choose(&Vec::from_iter(placed.iter().map(|n| n.load(Ordering::Relaxed))));
            placed[target].fetch_add(1, Ordering::Relaxed);
            target
        } else {
            placed[self.number].fetch_sub(1, Ordering::Relaxed);
            FIRST_LOOP
        };
        if target != self.number {
            self.hand_over(token, target);
        }
    }

    fn hand_over(&mut self, token: Token, target: usize) {
        let Some(connection) = self.remove(token) else {
            return;
        };
        // After a failure this loop still gets events for the token, and ignores them.
        let _ = self.poll.registry().deregister(&mut SourceFd(&connection.socket().as_raw_fd()));

        connection.signals.set_owner(target);
        self.local.signals.mailboxes[target].post(|mail| mail.arrivals.push(connection));
    }

    /// Takes a connection from another loop. The connection gets a turn at once, because socket
    /// events and signals during its move went to the former loop.
    pub(super) fn adopt(&mut self, mut connection: Connection) {
        let token = connection.signals.token;
        let socket = &mut SourceFd(&connection.socket().as_raw_fd());
        let interest = Interest::READABLE | Interest::WRITABLE;
        let registered = self.poll.registry().register(socket, token, interest);

        connection.runnable = false;
        self.deadlines.extend(connection.deadline.map(|at| (at, token)));
        self.timers.extend(connection.timer.map(|at| (at, token)));
        self.connections.insert(token, connection);
        match registered {
            Ok(()) => self.resume(token),
            Err(error) => self.close(token, &Close::Io(error)),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_loop_takes_all_clients_alone_a_third_beside_one_loop_and_none_beside_more() {
        let spread = |loops| {
            let mut clients = vec![0; loops];
            for _ in 0..12 {
                let chosen = choose(&clients);
                clients[chosen] += 1;
            }
            clients
        };
        assert_eq!([1, 2, 3, 4].map(spread), [&[12][..], &[4, 8], &[0, 6, 6], &[0, 4, 4, 4]]);
    }
}
