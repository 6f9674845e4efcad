//! Passes data from other threads to the event loop, and wakes it.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use mio::{Token, Waker};
use parking_lot::Mutex;

use super::drain::{Drain, MAX_DISMISSAL};
use super::user_slots::UserSlots;
use crate::net::peer::directory::DialerId;
use crate::raft::Contact;

/// The result of looking up a host name, and the dialer that waits for it.
pub(crate) type Resolved = (DialerId, io::Result<Vec<SocketAddr>>);

/// Data that other threads leave for the event loop, and the means to wake the loop.
pub(crate) struct LoopSignals {
    waker: Waker,
    stop: AtomicBool,
    pub(crate) drain: Drain,
    /// Finished DNS lookups, at most one per dialer.
    resolved: Mutex<Vec<Resolved>>,
    contacts: Mutex<PendingContacts>,
    /// The connections whose login has ended.
    logins: Mutex<Vec<Token>>,
    /// The connections that have asked for a turn.
    turns: Mutex<Vec<Token>>,
    /// The connections to close, each with its deadline.
    pub(super) dismissed: Mutex<Vec<(Token, Instant)>>,
    /// The node's table, once it serves clients.
    pub(crate) user_slots: OnceLock<Arc<UserSlots>>,
    /// How often the loop has woken up. A test checks that an idle loop does not wake up.
    pub(crate) wakeups: AtomicU64,
    /// How many clients there were when the loop last woke up.
    pub(crate) clients: AtomicUsize,
}

/// A contact list that awaits the event loop.
#[derive(Default)]
struct PendingContacts {
    /// The highest sequence number seen.
    newest: u64,
    /// That list, until the loop takes it.
    list: Option<Vec<Contact>>,
}

impl LoopSignals {
    pub(crate) fn new(waker: Waker) -> Self {
        Self {
            waker,
            stop: AtomicBool::new(false),
            drain: Drain::default(),
            resolved: Mutex::new(Vec::new()),
            contacts: Mutex::default(),
            logins: Mutex::default(),
            turns: Mutex::default(),
            dismissed: Mutex::default(),
            user_slots: OnceLock::new(),
            wakeups: AtomicU64::new(0),
            clients: AtomicUsize::new(0),
        }
    }

    /// Wakes the event loop. The loop then takes the results of lookups and the list of contacts,
    /// retries undecided handshakes, and sees whether it is to stop.
    pub(crate) fn wake(&self) {
        if let Err(error) = self.waker.wake() {
            log::error!("cannot wake the event loop: {error}");
        }
    }

    pub(crate) fn stopping(&self) -> bool {
        self.stop.load(Ordering::SeqCst)
    }

    pub(crate) fn push_resolved(&self, resolved: Resolved) {
        self.resolved.lock().push(resolved);
        self.wake();
    }

    pub(crate) fn push_login(&self, token: Token) {
        let mut logins = self.logins.lock();
        logins.push(token);
        // Otherwise a wake-up is pending.
        if logins.len() == 1 {
            drop(logins);
            self.wake();
        }
    }

    pub(crate) fn take_logins(&self) -> Vec<Token> {
        std::mem::take(&mut *self.logins.lock())
    }

    pub(crate) fn request_turn(&self, token: Token) {
        let mut turns = self.turns.lock();
        turns.push(token);
        // Otherwise a wake-up is pending.
        if turns.len() == 1 {
            drop(turns);
            self.wake();
        }
    }

    pub(crate) fn take_turns(&self) -> Vec<Token> {
        std::mem::take(&mut *self.turns.lock())
    }

    /// Closes a client's connection once the requests in flight are answered.
    pub(crate) fn dismiss(&self, token: Token) {
        self.dismissed.lock().push((token, Instant::now() + MAX_DISMISSAL));
        self.request_turn(token);
    }

    /// Submits a contact list, unless it is outdated, and wakes the loop.
    pub(crate) fn set_contacts(&self, sequence: u64, list: Vec<Contact>) {
        let mut pending = self.contacts.lock();
        if sequence <= pending.newest {
            return;
        }
        *pending = PendingContacts { newest: sequence, list: Some(list) };
        drop(pending);
        self.wake();
    }

    pub(crate) fn take_contacts(&self) -> Option<Vec<Contact>> {
        self.contacts.lock().list.take()
    }

    pub(crate) fn take_resolved(&self) -> Vec<Resolved> {
        std::mem::take(&mut *self.resolved.lock())
    }
}

/// Stops the event loop, from any thread. Dropping a `Stopper` does nothing.
#[derive(Clone)]
pub struct Stopper {
    pub(crate) signals: Arc<LoopSignals>,
}

impl Stopper {
    /// Begins a [planned stop](super::drain). The loop keeps running.
    pub(crate) fn drain(&self) {
        self.signals.drain.begin();
        self.signals.wake();
    }

    /// Returns whether that stop has answered all clients within `timeout`.
    pub(crate) fn wait_until_drained(&self, timeout: Duration) -> bool {
        self.signals.drain.wait(timeout)
    }

    /// Makes [`Net::run`](crate::net::Net::run) return soon, and does not wait until it has.
    pub fn stop(&self) {
        self.signals.stop.store(true, Ordering::SeqCst);
        self.signals.wake();
    }
}
