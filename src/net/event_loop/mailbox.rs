//! Passes work from any thread to one event loop, and wakes that loop only if it waits.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crossbeam::channel::Sender;
use mio::{Token, Waker};
use parking_lot::Mutex;

use crate::net::client::reply::Client;
use crate::net::conn::Connection;

pub(crate) struct Mailbox {
    waker: Waker,
    state: Mutex<State>,
    /// Whether the loop is in a round, or has mail and so is about to begin one.
    pub(super) is_active: AtomicBool,
}

#[derive(Default)]
struct State {
    mail: Mail,
    has_mail: bool,
    /// Whether the loop may block in its poll, and nobody has woken it.
    is_waiting: bool,
    is_closed: bool,
}

#[derive(Default)]
pub(crate) struct Mail {
    /// Whether something has changed for the front ends, the handshakes or the contacts.
    pub is_woken: bool,
    /// The connections that have asked for a turn.
    pub turns: Vec<Token>,
    /// The connections that other loops have handed over.
    pub arrivals: Vec<Connection>,
    /// The clients whose queued replies this loop is to write.
    pub writes: Vec<Arc<Client>>,
    /// The loop drops these senders after its next poll and turns. That tells the waiting threads
    /// that the loop has freed the slots of clients that have left.
    pub waiters: Vec<Sender<()>>,
}

impl Mailbox {
    pub fn new(waker: Waker) -> Self {
        Self { waker, state: Mutex::default(), is_active: AtomicBool::new(false) }
    }

    pub fn post(&self, add: impl FnOnce(&mut Mail)) {
        let mut state = self.state.lock();
        add(&mut state.mail);
        state.has_mail = true;
        self.is_active.store(true, Ordering::Relaxed);

        if state.is_closed {
            // A stopped loop reads no mail. Connections in the mail hold this mailbox, so keeping
            // the mail would leak both, and leave the sockets open.
            let late = mem::take(&mut state.mail);
            drop(state);
            late.arrivals.iter().for_each(Connection::shut_down);
        } else if mem::take(&mut state.is_waiting) {
            drop(state);
            if let Err(error) = self.waker.wake() {
                log::error!("cannot wake an event loop: {error}");
            }
        }
    }

    pub fn wake(&self) {
        self.post(|mail| mail.is_woken = true);
    }

    /// Returns whether the loop may block. If so, the next mail wakes it.
    pub(super) fn begin_wait(&self) -> bool {
        let mut state = self.state.lock();
        state.is_waiting = !state.has_mail;
        state.is_waiting
    }

    pub fn take(&self) -> Option<Mail> {
        let mut state = self.state.lock();
        state.is_waiting = false;
        self.is_active.store(true, Ordering::Relaxed);
        mem::take(&mut state.has_mail).then(|| mem::take(&mut state.mail))
    }

    /// Returns the last mail, and drops all that comes later.
    pub(super) fn close(&self) -> Mail {
        let mut state = self.state.lock();
        state.is_closed = true;
        mem::take(&mut state.mail)
    }
}
