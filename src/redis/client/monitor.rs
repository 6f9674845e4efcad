//! `MONITOR`: shows administrators the commands of this node's Redis clients.

use std::fmt::Display;
use std::io::Write;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;

use super::info::ClientInfo;
use crate::net::{LocalNode, NodeContext, Replies};
use crate::redis::time::now_us;

/// A line shows about this many bytes of a command's arguments.
const MAX_SHOWN: usize = 64 << 10;
/// How often the node confirms that its users are current, and how long monitors outlast the last
/// confirmation. A stale node would not learn that an administrator was removed.
const CONFIRM_EVERY: Duration = Duration::from_secs(1);
const MAX_UNCONFIRMED: Duration = Duration::from_secs(5);

#[derive(Default)]
pub struct Monitors {
    /// Whether there are any, so that commands need no lock otherwise.
    is_active: AtomicBool,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    clients: Vec<Arc<ClientInfo>>,
    /// When the last confirmation began, and the last one that has succeeded.
    asked_at: Option<Instant>,
    confirmed_at: Option<Instant>,
}

impl Monitors {
    pub fn is_active(&self) -> bool {
        self.is_active.load(Ordering::Relaxed)
    }

    /// The caller has just confirmed the node's users. `reply` sends the `OK` under the lock, so
    /// that no line precedes the `OK`, and the client misses no command that follows it.
    pub fn add(&self, client: Arc<ClientInfo>, reply: impl FnOnce()) {
        let mut state = self.state.lock();
        state.clients.push(client);
        state.confirmed_at = Some(Instant::now());
        self.is_active.store(true, Ordering::SeqCst);
        reply();
    }

    pub fn remove(&self, id: u64) {
        if self.is_active() {
            self.retain(|client| client.id != id);
        }
    }

    fn retain(&self, keep: impl FnMut(&Arc<ClientInfo>) -> bool) {
        let clients = &mut self.state.lock().clients;
        clients.retain(keep);
        self.is_active.store(!clients.is_empty(), Ordering::Relaxed);
    }

    /// Sends [lines](write_line) to all monitors. One that does not read them is disconnected.
    pub fn show(&self, context: &NodeContext, lines: &[u8]) {
        let users = context.api.users();
        let mut replies = Replies::new();
        self.retain(|client| {
            if users.allow_all(client.principal()).is_ok() {
                client.push(|_, out| out.extend_from_slice(lines), &mut replies);
            } else {
                client.conn.cut("MONITOR needs an administrator");
            }
            !client.conn.is_cut()
        });
    }

    /// Disconnects the monitors of a stale node. Returns when to call again.
    pub fn check(self: &Arc<Self>, node: Option<&LocalNode>) -> Option<Duration> {
        let node = node.filter(|_| self.is_active())?;
        let mut state = self.state.lock();
        let now = Instant::now();
        let is_due = state.asked_at.is_none_or(|at| now >= at + CONFIRM_EVERY);
        let is_stale = state.confirmed_at.is_none_or(|at| now > at + MAX_UNCONFIRMED);
        if is_due {
            state.asked_at = Some(now);
        }
        drop(state);

        if is_stale {
            self.retain(|client| {
                client.conn.cut("this node cannot confirm who may use MONITOR");
                false
            });
        } else if is_due {
            // The node keeps the callback, which must not keep the clients.
            let monitors = Arc::downgrade(self);
            node.api.confirm(Box::new(move |is_current| {
                if let Some(monitors) = monitors.upgrade().filter(|_| is_current) {
                    let mut state = monitors.state.lock();
                    state.confirmed_at = state.confirmed_at.max(Some(now));
                }
            }));
        }
        Some(CONFIRM_EVERY)
    }
}

/// Appends the line for a command. `source` is the client's address, or `lua`. The words from the
/// place `secret` on are redacted.
pub fn write_line(
    database: u8,
    source: impl Display,
    words: &[Bytes],
    secret: Option<usize>,
    out: &mut Vec<u8>,
) {
    let now = now_us();
    let (seconds, micros) = (now / 1_000_000, now % 1_000_000);
    // Writing into memory does not fail.
    let _ = write!(out, "+{seconds}.{micros:06} [{database} {source}]");

    let mut room = MAX_SHOWN;
    for (place, word) in words.iter().enumerate() {
        if room == 0 {
            let _ = write!(out, " \"... ({} more arguments)\"", words.len() - place);
            break;
        }

        let is_secret = secret.is_some_and(|first| place >= first);
        let word = if is_secret { b"(redacted)" } else { &word[..] };
        let (shown, rest) = word.split_at(word.len().min(room));
        room = room.saturating_sub(shown.len() + 3);

        out.extend_from_slice(b" \"");
        escape(shown, out);
        if !rest.is_empty() {
            let _ = write!(out, "... ({} more bytes)", rest.len());
        }
        out.push(b'"');
    }
    out.extend_from_slice(b"\r\n");
}

/// Escapes as Redis does, whose clients parse the result.
fn escape(text: &[u8], out: &mut Vec<u8>) {
    for byte in text {
        match byte {
            b'\'' => out.push(b'\''),
            0x07 => out.extend_from_slice(b"\\a"),
            0x08 => out.extend_from_slice(b"\\b"),
            _ => out.extend(byte.escape_ascii()),
        }
    }
}
