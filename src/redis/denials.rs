//! `ACL LOG`: the most recent failed logins and denied commands of this node's Redis clients.

use std::collections::VecDeque;

use parking_lot::Mutex;

use super::time::now_ms;
use crate::resp::{Value, shown};

const DEFAULT_CAPACITY: usize = 128;
pub const MAX_CAPACITY: i64 = 1024;

/// A denial counts towards an equal one among this many newest entries, if that is recent.
const MERGED_ENTRIES: usize = 10;
const MERGED_MS: i64 = 60_000;

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Reason {
    Auth,
    Command,
    Key,
    Channel,
}

#[derive(PartialEq, Eq)]
pub struct Denial {
    pub reason: Reason,
    /// `toplevel` or `multi`.
    pub context: &'static str,
    /// The command, key or channel.
    pub object: String,
    pub username: String,
}

struct Entry {
    denial: Denial,
    id: i64,
    count: i64,
    /// Describes the last client that was denied.
    client: String,
    created_ms: i64,
    updated_ms: i64,
}

pub struct Denials(Mutex<Log>);

struct Log {
    /// Newest first.
    entries: VecDeque<Entry>,
    capacity: usize,
    next_id: i64,
}

impl Reason {
    /// The reason and the object, if a command's error is a denial.
    pub fn of(command: &str, error: &str) -> Option<(Self, String)> {
        if error.starts_with("WRONGPASS ") && matches!(command, "auth" | "hello") {
            return Some((Self::Auth, "AUTH".into()));
        }
        let Some((_, what)) = error.strip_prefix("NOPERM ")?.split_once("\" may not ") else {
            return Some((Self::Command, command.into()));
        };

        // The permission precedes a quoted name or a range of names.
        let (_, names) = what.split_once(' ')?;
        let name = names.strip_prefix('"').and_then(|rest| rest.strip_suffix('"'));
        let object = String::from_utf8_lossy(shown(name.unwrap_or(names).as_bytes()));
        let is_channel =
            ["publish", "subscribe", "pubsub"].iter().any(|word| command.contains(word));
        Some((if is_channel { Self::Channel } else { Self::Key }, object.into()))
    }

    fn name(self) -> &'static str {
        match self {
            Self::Auth => "auth",
            Self::Command => "command",
            Self::Key => "key",
            Self::Channel => "channel",
        }
    }
}

impl Default for Denials {
    fn default() -> Self {
        Self(Mutex::new(Log { entries: VecDeque::new(), capacity: DEFAULT_CAPACITY, next_id: 0 }))
    }
}

impl Denials {
    pub fn record(&self, denial: Denial, client: String) {
        let log = &mut *self.0.lock();
        let now = now_ms();
        let is_same = |entry: &Entry| entry.denial == denial && now - entry.updated_ms < MERGED_MS;
        let place = log.entries.iter().take(MERGED_ENTRIES).position(is_same);
        let earlier = place.and_then(|place| log.entries.remove(place));

        log.entries.push_front(Entry {
            denial,
            id: earlier.as_ref().map_or(log.next_id, |entry| entry.id),
            count: earlier.as_ref().map_or(1, |entry| entry.count + 1),
            client,
            created_ms: earlier.as_ref().map_or(now, |entry| entry.created_ms),
            updated_ms: now,
        });
        log.next_id += i64::from(earlier.is_none());
        log.entries.truncate(log.capacity);
    }

    /// The reply to `ACL LOG`.
    pub fn newest(&self, count: usize) -> Value {
        let log = self.0.lock();
        Value::Array(log.entries.iter().take(count).map(Entry::value).collect())
    }

    pub fn clear(&self) {
        self.0.lock().entries.clear();
    }

    pub fn capacity(&self) -> i64 {
        self.0.lock().capacity as i64
    }

    pub fn set_capacity(&self, capacity: i64) {
        let mut log = self.0.lock();
        log.capacity = capacity as usize;
        log.entries.truncate(capacity as usize);
    }
}

impl Entry {
    fn value(&self) -> Value {
        let age_s = (now_ms() - self.updated_ms).max(0) as f64 / 1000.0;
        Value::map([
            ("count", Value::Int(self.count)),
            ("reason", Value::text(self.denial.reason.name())),
            ("context", Value::text(self.denial.context)),
            ("object", Value::text(&self.denial.object)),
            ("username", Value::text(&self.denial.username)),
            ("age-seconds", Value::Double(age_s)),
            ("client-info", Value::text(&self.client)),
            ("entry-id", Value::Int(self.id)),
            ("timestamp-created", Value::Int(self.created_ms)),
            ("timestamp-last-updated", Value::Int(self.updated_ms)),
        ])
    }
}
