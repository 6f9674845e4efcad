//! A planned stop: the node answers the requests that it has received, and takes no others.
//!
//! Once the front ends are prepared, the ports close, and input that arrives later is dropped.
//! Requests that wait indefinitely, such as watches, end at once. A client's connection is closed
//! when its last reply is queued, so each of its requests is either answered or not executed.
//!
//! Members' connections stay open, because the remaining requests need the cluster.
//!
//! Each event loop drains its own connections, and reports whether any client still awaits a reply.
//! The first loop ends the stop only when all loops are done, or the node would exit while clients
//! of other loops still wait.
//!
//! A connection that its [user has lost](super::user_slots) closes in the same way.

use std::collections::BTreeMap;
use std::sync::OnceLock;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use super::EventLoop;
use super::signals::FIRST_LOOP;
use crate::net::conn::protocol::{Draining, Stage};
use crate::net::error::Close;

/// For how long received requests are still started. Clients repeat a whole pipeline if a part of
/// it is unanswered, but the last request that starts must have time to end.
const MAX_STARTING: Duration = Duration::from_secs(3);

/// How often the connections are checked. Replies come from other threads, which wake nobody.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

/// How long a dismissed connection waits for its replies, such as that to the removal of its own
/// user. A blocked command would wait for ever.
const MAX_DISMISSAL: Duration = Duration::from_millis(500);

/// The state of a node's planned stop.
#[derive(Default)]
pub(crate) struct Drain {
    began: OnceLock<Instant>,
    is_closing: AtomicBool,
    /// By loop, whether its last check found nothing to wait for.
    reports: Mutex<BTreeMap<usize, bool>>,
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

    pub(super) fn report(&self, number: usize, is_done: bool) {
        self.reports.lock().insert(number, is_done);
        self.checked.notify_all();
    }

    /// Whether the loops after the first are done. `None` until each of them has reported.
    fn are_others_done(&self, loops: usize) -> Option<bool> {
        let reports = self.reports.lock();
        (1..loops).try_fold(true, |are_done, number| Some(reports.get(&number)? & are_done))
    }

    /// Returns whether all clients had their replies within `timeout`.
    pub(super) fn wait(&self, timeout: Duration) -> bool {
        let is_done = |reports: &BTreeMap<_, _>| reports.get(&FIRST_LOOP) == Some(&true);
        let mut reports = self.reports.lock();
        self.checked.wait_while_for(&mut reports, |reports| !is_done(reports), timeout);
        is_done(&reports)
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
        self.needs_flush = true;

        for (token, since) in std::mem::take(&mut self.dismissed) {
            let Some(connection) = self.connections.get_mut(&token) else {
                continue;
            };
            if connection.drain(true) == Draining::Busy && now < since + MAX_DISMISSAL {
                self.dismissed.insert(token, since);
            } else {
                connection.finish();
                self.make_runnable(token);
            }
        }

        let Some(began) = began else {
            return;
        };
        let local = self.local.clone();
        let drain = &local.signals.drain;
        let is_prepared = || local.servers.iter().all(|server| server.prepare_drain(now - began));
        if !(drain.is_closing() || self.number == FIRST_LOOP && is_prepared()) {
            return;
        }
        drain.is_closing.store(true, Ordering::SeqCst);

        // A connection on its way from another event loop is in this loop's mailbox, and not yet
        // in `connections`. A loop that has reported the end of its drain sends no more of them. So
        // read the reports first, or the node could stop while such a connection awaits a reply.
        let are_others_done = drain.are_others_done(local.signals.mailboxes.len());
        self.read_mail();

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
        if self.number == FIRST_LOOP {
            // The ports close only after every loop has checked its connections. Otherwise a loop
            // could execute a request that a client sent after finding the port closed.
            if are_others_done.is_some() {
                self.listeners = Default::default();
            }
            is_done &= are_others_done == Some(true);
            for server in &local.servers {
                is_done &= server.drain();
            }
        }
        drain.report(self.number, is_done);
    }
}
