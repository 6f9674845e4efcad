//! Counts the connections of one port, so that clients cannot lock out members and operators.
//!
//! A port holds its clients and a number of spare connections. Clients never get a spare one, which
//! leaves them to members, to handshakes and, up to half, to [reserved](Slot::Reserved)
//! connections. Handshakes and reserved connections are evicted when room is needed.
//!
//! Only the first event loop takes a slot, so it can check a count and then raise it. Any loop may
//! free one. [`user_slots`](super::user_slots) divides the clients among users.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering::Relaxed};

use mio::Token;

use crate::net::config::{
    ADMIN_PORT_CLIENTS, ADMIN_PORT_SPARE, Limits, METRICS_PORT_CLIENTS, METRICS_PORT_SPARE,
};
use crate::net::conn::protocol::Slot;

/// Clones share the counts.
#[derive(Clone)]
pub(crate) struct Slots {
    pub max_clients: usize,
    spare: usize,
    /// All open connections that were accepted at the port.
    pub accepted: Arc<AtomicUsize>,
    pub clients: Arc<AtomicUsize>,
    pub reserved: BTreeSet<Token>,
}

impl Slots {
    /// In the order of [`Port`](crate::net::conn::protocol::Port).
    pub fn of_ports(limits: &Limits) -> [Self; 3] {
        [
            Self::new(limits.max_clients, limits.beside_clients),
            Self::new(ADMIN_PORT_CLIENTS, ADMIN_PORT_SPARE),
            Self::new(METRICS_PORT_CLIENTS, METRICS_PORT_SPARE),
        ]
    }

    fn new(max_clients: usize, spare: usize) -> Self {
        let (accepted, clients) = Default::default();
        Self { max_clients, spare, accepted, clients, reserved: BTreeSet::new() }
    }

    /// How many more connections can be accepted without an eviction.
    pub fn room(&self) -> usize {
        self.max_clients.saturating_add(self.spare).saturating_sub(self.accepted.load(Relaxed))
    }

    pub fn has_room_for_client(&self) -> bool {
        self.clients.load(Relaxed) < self.max_clients
    }

    pub fn has_too_many_reserved(&self) -> bool {
        self.reserved.len() > self.spare / 2
    }

    /// Moves a connection from one kind of slot to another.
    pub fn change(&mut self, token: Token, from: Slot, to: Slot) {
        match from {
            Slot::Client => _ = self.clients.fetch_sub(1, Relaxed),
            Slot::Reserved => _ = self.reserved.remove(&token),
            Slot::Spare => {}
        }
        match to {
            Slot::Client => _ = self.clients.fetch_add(1, Relaxed),
            Slot::Reserved => _ = self.reserved.insert(token),
            Slot::Spare => {}
        }
    }
}
