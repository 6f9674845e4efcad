//! The state shared by all Redis connections of a node.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use parking_lot::Mutex;

use super::client::info::Profile;
use super::commands::scan::Cursors;
use super::exec::forwarder::Forwarder;
use super::pubsub::notifier::Feed;
use super::scripts::Known;
use super::slow_log::{Redact, SlowLog};
use crate::net::{Home, Line};

pub struct Door {
    pub home: Home,
    pub forwarder: Arc<Forwarder>,
    pub feed: Arc<Feed>,
    pub cursors: Arc<Cursors>,
    pub scripts: Known,
    pub slow_log: Arc<SlowLog>,
    guests: Mutex<BTreeMap<u64, Arc<Profile>>>,
    last_guest: AtomicU64,
    commands: AtomicU64,
}

impl Door {
    pub fn new(home: Home, forwarder: Arc<Forwarder>, feed: Arc<Feed>, redact: Redact) -> Self {
        Self {
            home,
            forwarder,
            feed,
            cursors: Arc::default(),
            scripts: Known::default(),
            slow_log: Arc::new(SlowLog::new(redact)),
            guests: Mutex::default(),
            last_guest: AtomicU64::new(0),
            commands: AtomicU64::new(0),
        }
    }

    /// Assigns an id to a new connection and adds it to the client list.
    pub fn register(&self, line: Line) -> Arc<Profile> {
        let id = self.last_guest.fetch_add(1, Ordering::Relaxed) + 1;
        let profile = Arc::new(Profile::new(id, line));
        self.guests.lock().insert(id, profile.clone());
        profile
    }

    pub fn guests(&self) -> Vec<Arc<Profile>> {
        self.guests.lock().values().cloned().collect()
    }

    pub fn left(&self, id: u64) {
        self.guests.lock().remove(&id);
    }

    pub fn has(&self, id: u64) -> bool {
        self.guests.lock().contains_key(&id)
    }

    pub fn count(&self, commands: usize) {
        self.commands.fetch_add(commands as u64, Ordering::Relaxed);
    }

    pub fn guests_so_far(&self) -> u64 {
        self.last_guest.load(Ordering::Relaxed)
    }

    pub fn commands(&self) -> u64 {
        self.commands.load(Ordering::Relaxed)
    }
}
