//! A deterministic Redis front end without threads, for tests.

use std::io;
use std::sync::Arc;
use std::time::Instant;

use mio::{Poll, Token, Waker};
use parking_lot::Mutex;

use super::acceptor::Porter;
use super::commands::guards::redact;
use super::exec::forwarder::Forwarder;
use super::pubsub::notifier::{Feed, Subscriptions};
use super::server::Door;
use crate::net::{Guest, Home, Host, Line, Replies, Service};

struct Alone {
    porter: Porter,
    subscriptions: Mutex<Subscriptions>,
}

/// Creates a front end that works only when called, for deterministic tests. Its node must be the
/// leader. Clients may subscribe, but receive no notifications.
///
/// # Errors
/// If a file descriptor cannot be created.
pub fn host_alone(home: Home) -> io::Result<Box<dyn Host>> {
    // Nothing waits on these wakers: the caller polls.
    let waker = || Waker::new(Poll::new()?.registry(), Token(0));
    let feed = Arc::new(Feed::new(waker()?));
    let forwarder = Forwarder::new(home.clone(), Instant::now(), waker()?)?;
    let door = Arc::new(Door::new(home, forwarder, feed, redact));
    let threads = Vec::new();
    Ok(Box::new(Alone {
        porter: Porter { door, threads },
        subscriptions: Mutex::default(),
    }))
}

impl Host for Alone {
    fn knows(&self, first: &[u8]) -> Option<bool> {
        self.porter.knows(first)
    }

    fn receive(&self, line: Line) -> Box<dyn Guest> {
        self.porter.receive(line)
    }

    fn refuse(&self, why: &str) -> Vec<u8> {
        self.porter.refuse(why)
    }

    fn flush(&self, node: &mut dyn Service) -> bool {
        let door = &self.porter.door;
        let has_asked = door.forwarder.depart(node);
        let mut subscriptions = self.subscriptions.lock();
        let has_orders = door.feed.carry_out(&mut subscriptions, &mut Replies::new());
        has_asked || has_orders || door.forwarder.skip_pause()
    }

    fn turn_away(&self) -> Vec<u8> {
        self.porter.turn_away()
    }
}
