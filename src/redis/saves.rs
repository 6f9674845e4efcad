//! The snapshots that `SAVE` and `BGSAVE` have asked this node for.

use std::mem;
use std::sync::atomic::{AtomicBool, AtomicI64, Ordering::Relaxed};

use parking_lot::Mutex;

use super::client::responder::Responder;
use super::time::now_ms;
use crate::net::Replies;
use crate::resp::Value;
use crate::users::ConnectionIdentity;
use crate::wire::client::{Answer, Status};

const FAILED: &str = "ERR the snapshot could not be written: see the node's log";

/// A client's request for a snapshot.
pub struct Save {
    pub who: ConnectionIdentity,
    pub responder: Responder,
    /// The reply once the snapshot has started. `None` if the client waits for its end.
    pub started: Option<&'static str>,
}

/// Each client has at most one request here.
#[derive(Default)]
pub struct Saves {
    /// The requests that the event loop has yet to pass to the node.
    pub requested: Mutex<Vec<Save>>,
    pending: Mutex<Pending>,
    /// When a requested snapshot last covered the whole state, in Unix milliseconds. The node
    /// writes no new file if nothing has changed, but `LASTSAVE` has to advance.
    saved_ms: AtomicI64,
    has_failed: AtomicBool,
}

#[derive(Default)]
struct Pending {
    /// The index that the last requested snapshot has to cover.
    up_to: Option<u64>,
    /// The clients of `SAVE`, each with its index.
    waiting: Vec<(u64, Responder)>,
}

impl Saves {
    /// Handles the node's answer to a request.
    pub fn answered(&self, save: Save, answer: Answer, replies: &mut Replies) {
        let reply = match answer {
            Answer::Snapshot { is_there: true, .. } => {
                self.ended(true);
                Value::Simple(save.started.unwrap_or("OK").into())
            }
            Answer::Snapshot { up_to, .. } => {
                let mut pending = self.pending.lock();
                pending.up_to = Some(up_to);
                let Some(started) = save.started else {
                    return pending.waiting.push((up_to, save.responder));
                };
                Value::Simple(started.into())
            }
            Answer::Denied(why) => Value::error(format!("NOPERM {why}")),
            Answer::Invalid(why) => Value::error(format!("ERR {why}")),
            _ => Value::error("TRYAGAIN the node cannot take a snapshot now"),
        };
        save.responder.send(&[reply], replies);
    }

    pub fn is_pending(&self) -> bool {
        self.pending.lock().up_to.is_some()
    }

    /// Answers the clients whose snapshot has ended.
    pub fn poll(&self, status: impl FnOnce() -> Status) {
        // Taken first: a status from before a request would make that request look failed.
        let Pending { up_to, mut waiting } = mem::take(&mut *self.pending.lock());
        let Some(up_to) = up_to else {
            return;
        };

        let status = status();
        let mut replies = Replies::new();
        let is_saved = |index: u64| index <= status.snapshot_index;
        let has_ended = |index: u64| is_saved(index) || !status.snapshot_pending;
        if has_ended(up_to) {
            self.ended(is_saved(up_to));
        }
        for (index, responder) in waiting.extract_if(.., |(index, _)| has_ended(*index)) {
            let reply = if is_saved(index) { Value::OK } else { Value::error(FAILED) };
            responder.send(&[reply], &mut replies);
        }

        if !has_ended(up_to) {
            let mut pending = self.pending.lock();
            pending.up_to.get_or_insert(up_to);
            pending.waiting.append(&mut waiting);
        }
        replies.flush();
    }

    fn ended(&self, is_saved: bool) {
        self.has_failed.store(!is_saved, Relaxed);
        if is_saved {
            self.saved_ms.store(now_ms(), Relaxed);
        }
    }

    /// Whether the last requested snapshot has failed.
    pub fn has_failed(&self) -> bool {
        self.has_failed.load(Relaxed)
    }

    /// The Unix time of the last snapshot, in seconds. Without a snapshot, the node's start time.
    pub fn last_save_s(&self, status: &Status) -> i64 {
        let has_snapshot = status.snapshot_index > 0;
        let age_ms = if has_snapshot { status.snapshot_age_ms } else { status.uptime_ms };
        (now_ms() - age_ms as i64).max(self.saved_ms.load(Relaxed)) / 1000
    }

    /// Drops all requests, which closes their clients' connections.
    pub fn stop(&self) {
        let requested = mem::take(&mut *self.requested.lock());
        let pending = mem::take(&mut *self.pending.lock());
        drop((requested, pending));
    }
}
