//! A planned stop: the node answers the requests that it has received, and takes no others.
//!
//! Once the front ends are prepared, the ports close, and input that arrives later is dropped.
//! Requests that wait indefinitely, such as watches, end at once. A client's connection is closed
//! when its last reply is queued, so each of its requests is either answered or not executed.
//!
//! Members' connections stay open, because the remaining requests need the cluster.
//!
//! A connection that its [user has lost](super::user_slots) closes in the same way.

use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use super::EventLoop;
use crate::net::conn::protocol::{Draining, Stage};
use crate::net::error::Close;

/// For how long received requests are still started. Clients repeat a whole pipeline if a part of
/// it is unanswered, but the last request that starts must have time to end.
const MAX_STARTING: Duration = Duration::from_secs(3);

/// How often the connections are checked. Replies come from other threads, which wake nobody.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// How long a dismissed connection waits for its replies, such as that to the removal of its own
/// user. A blocked command would wait for ever.
pub(super) const MAX_DISMISSAL: Duration = Duration::from_millis(500);

/// The state of a node's planned stop.
#[derive(Default)]
pub(crate) struct Drain {
    began: OnceLock<Instant>,
    is_closing: AtomicBool,
    /// Whether the last check found nothing to wait for.
    is_done: Mutex<bool>,
    checked: Condvar,
}

impl Drain {
    pub(super) fn begin(&self) {
        self.began.get_or_init(Instant::now);
    }

    /// Whether connections are being closed.
    pub(crate) fn is_closing(&self) -> bool {
        self.is_closing.load(Ordering::SeqCst)
    }

    pub(super) fn report(&self, is_done: bool) {
        *self.is_done.lock() = is_done;
        self.checked.notify_all();
    }

    /// Returns whether all clients had their replies within `timeout`.
    pub(super) fn wait(&self, timeout: Duration) -> bool {
        let mut is_done = self.is_done.lock();
        self.checked.wait_while_for(&mut is_done, |is_done| !*is_done, timeout);
        *is_done
    }
}

impl EventLoop {
    /// Advances the dismissals, and a planned stop if one has begun.
    pub(super) fn drain(&mut self) {
        let began = self.local.signals.drain.began.get().copied();
        if began.is_none() && self.dismissed.is_empty() {
            self.next_drain = None;
            return;
        }
        let now = Instant::now();
        if self.next_drain.is_some_and(|next| now < next) {
            return;
        }
        self.next_drain = Some(now + CHECK_INTERVAL);

        for (token, deadline) in std::mem::take(&mut self.dismissed) {
            let Some(connection) = self.connections.get_mut(&token) else {
                continue;
            };
            if connection.drain(true) == Draining::Busy && now < deadline {
                self.dismissed.push((token, deadline));
            } else {
                connection.finish();
                self.make_runnable(token);
            }
        }

        let Some(began) = began else {
            return;
        };
        let drain = &self.local.signals.drain;
        let mut servers = self.local.servers.iter();
        if !drain.is_closing() && !servers.all(|server| server.prepare_drain(now - began)) {
            return;
        }
        drain.is_closing.store(true, Ordering::SeqCst);

        let mut is_done = true;
        for token in Vec::from_iter(self.connections.keys().copied()) {
            let connection = self.connections.get_mut(&token).expect("only this loop closes it");
            is_done &= match connection.drain(now > began + MAX_STARTING) {
                Draining::Exempt => true,
                Draining::Busy => false,
                Draining::Idle if connection.stage == Stage::Refused => {
                    // An idle client does not close its side. One that still sends or reads must
                    // be awaited, because a reset could discard its replies.
                    connection.writer.queued() == 0
                        && now > connection.served + self.local.limits.linger
                }
                Draining::Idle => {
                    connection.finish();
                    self.make_runnable(token);
                    false
                }
                Draining::Unused => {
                    self.close(token, &Close::Ended);
                    true
                }
            };
        }
        // Last, so that what a client sends after it has found the port closed is not executed.
        self.listeners = Default::default();
        for server in &self.local.servers {
            is_done &= server.drain();
        }

        self.local.signals.drain.report(is_done);
    }
}
