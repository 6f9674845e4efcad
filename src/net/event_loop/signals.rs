//! The state that a node's event loops share with all threads.

use std::io;
use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use mio::Waker;
use parking_lot::Mutex;

use super::drain::Drain;
use super::mailbox::Mailbox;
use super::user_slots::UserSlots;
use crate::net::peer::directory::DialerId;
use crate::raft::Contact;

/// The result of looking up a host name, and the dialer that waits for it.
pub(crate) type Resolved = (DialerId, io::Result<Vec<SocketAddr>>);

/// The number of the event loop that has the listeners and the peers.
pub(crate) const FIRST_LOOP: usize = 0;

/// Data that other threads leave for the event loops, and the means to wake them.
pub(crate) struct LoopSignals {
    pub(crate) mailboxes: Vec<Mailbox>,
    /// How many clients [placement](super::placement) has assigned to each loop.
    pub(super) placed: Vec<AtomicUsize>,
    /// How many connections are pinned to the first loop. While any is, no other loop flushes.
    pub(crate) pinned: AtomicUsize,
    stop: AtomicBool,
    pub(crate) drain: Drain,
    /// Finished DNS lookups, at most one per dialer.
    resolved: Mutex<Vec<Resolved>>,
    contacts: Mutex<PendingContacts>,
    /// The node's table, once it serves clients.
    pub(crate) user_slots: OnceLock<Arc<UserSlots>>,
    /// How often the loops have woken up. A test checks that an idle loop does not wake up.
    pub(crate) wakeups: AtomicU64,
    /// The estimated CPU time of all [flushes](super::shared_service), which no two loops run at once.
    pub(crate) flush_ns: AtomicU64,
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
    pub(crate) fn new(wakers: Vec<Waker>) -> Arc<Self> {
        Arc::new(Self {
            placed: wakers.iter().map(|_| AtomicUsize::new(0)).collect(),
            mailboxes: wakers.into_iter().map(Mailbox::new).collect(),
            pinned: AtomicUsize::new(0),
            stop: AtomicBool::new(false),
            drain: Drain::default(),
            resolved: Mutex::new(Vec::new()),
            contacts: Mutex::default(),
            user_slots: OnceLock::new(),
            wakeups: AtomicU64::new(0),
            flush_ns: AtomicU64::new(0),
        })
    }

    /// For tests without an event loop.
    #[cfg(any(test, feature = "unstable"))]
    pub(crate) fn unpolled() -> io::Result<Arc<Self>> {
        Ok(Self::new(vec![Waker::new(mio::Poll::new()?.registry(), mio::Token(0))?]))
    }

    /// Wakes the first loop, which then takes the results of lookups and the list of contacts,
    /// retries undecided handshakes, and flushes the front ends.
    pub(crate) fn wake(&self) {
        self.mailboxes[FIRST_LOOP].wake();
    }

    /// Waits until the loops other than `own` have noticed which clients have left, so that a client
    /// that reconnects at a limit is not refused for its former connection.
    pub(crate) fn await_departures(&self, own: usize, timeout: Duration) {
        let (waiter, done) = crossbeam::channel::bounded(0);
        for (number, mailbox) in self.mailboxes.iter().enumerate() {
            if number != own && self.placed[number].load(Ordering::Relaxed) > 0 {
                mailbox.post(|mail| mail.waiters.push(waiter.clone()));
            }
        }
        drop(waiter);
        // Nothing is sent. The wait ends when the last loop drops its sender.
        let _ = done.recv_timeout(timeout);
    }

    pub(crate) fn stopping(&self) -> bool {
        self.stop.load(Ordering::SeqCst)
    }

    pub(crate) fn push_resolved(&self, resolved: Resolved) {
        self.resolved.lock().push(resolved);
        self.wake();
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

/// Stops the event loops, from any thread. Dropping a `Stopper` does nothing.
#[derive(Clone)]
pub struct Stopper {
    pub(crate) signals: Arc<LoopSignals>,
}

impl Stopper {
    /// Makes the event loops [close each client](super::drain) once its requests are answered. The
    /// loops run until [`stop`](Self::stop), because those answers need the other members.
    pub(crate) fn drain(&self) {
        self.signals.drain.begin();
        self.signals.mailboxes.iter().for_each(Mailbox::wake);
    }

    /// Returns whether that stop has answered all clients within `timeout`.
    pub(crate) fn wait_until_drained(&self, timeout: Duration) -> bool {
        self.signals.drain.wait(timeout)
    }

    /// Makes all loops return soon, and does not wait until they have.
    pub fn stop(&self) {
        self.signals.stop.store(true, Ordering::SeqCst);
        self.signals.mailboxes.iter().for_each(Mailbox::wake);
    }
}
