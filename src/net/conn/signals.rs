//! Reaches a connection from any thread, at whichever event loop owns it.
//!
//! A signal changes the state here, and then requests a turn. If the connection moves meanwhile,
//! the request is lost, but the new owner begins with a turn and finds that state.

use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Instant;

use mio::Token;

use crate::net::event_loop::mailbox::Mailbox;
use crate::net::event_loop::signals::{FIRST_LOOP, LoopSignals};

pub(crate) struct ConnectionSignals {
    pub token: Token,
    pub loops: Arc<LoopSignals>,
    /// The number of the event loop that has the connection, or is about to.
    owner: AtomicUsize,
    is_pinned: AtomicBool,
    /// How many logins have ended since the owner last looked.
    ended_logins: AtomicUsize,
    /// Since when the connection is to close after its replies.
    dismissed: OnceLock<Instant>,
}

impl ConnectionSignals {
    pub fn new(token: Token, loops: &Arc<LoopSignals>) -> Arc<Self> {
        Arc::new(Self {
            token,
            loops: loops.clone(),
            owner: AtomicUsize::new(FIRST_LOOP),
            is_pinned: AtomicBool::new(false),
            ended_logins: AtomicUsize::new(0),
            dismissed: OnceLock::new(),
        })
    }

    pub fn owner(&self) -> usize {
        self.owner.load(Ordering::SeqCst)
    }

    pub fn set_owner(&self, number: usize) {
        self.owner.store(number, Ordering::SeqCst);
    }

    /// Keeps the connection at the first loop, which then reads it between any two flushes. Only the
    /// owner calls this.
    pub fn set_pinned(&self, is_pinned: bool) {
        match (self.is_pinned.swap(is_pinned, Ordering::Relaxed), is_pinned) {
            (false, true) => _ = self.loops.pinned.fetch_add(1, Ordering::SeqCst),
            (true, false) => _ = self.loops.pinned.fetch_sub(1, Ordering::SeqCst),
            _ => {}
        }
    }

    pub fn is_pinned(&self) -> bool {
        self.is_pinned.load(Ordering::Relaxed)
    }

    pub fn mailbox(&self) -> &Mailbox {
        &self.loops.mailboxes[self.owner()]
    }

    pub fn request_turn(&self) {
        self.mailbox().post(|mail| {
            mail.turns.push(self.token);
            mail.is_woken = true;
        });
    }

    pub fn end_login(&self) {
        self.ended_logins.fetch_add(1, Ordering::SeqCst);
        self.request_turn();
    }

    pub fn take_ended_logins(&self) -> usize {
        self.ended_logins.swap(0, Ordering::SeqCst)
    }

    /// Closes a client's connection once the requests in flight are answered.
    pub fn dismiss(&self) {
        self.dismissed.get_or_init(Instant::now);
        self.request_turn();
    }

    pub fn dismissed_at(&self) -> Option<Instant> {
        self.dismissed.get().copied()
    }
}
