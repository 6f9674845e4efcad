//! The part of a client's state that other connections and threads can see.

use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

use bytes::Bytes;
use parking_lot::Mutex;

use crate::net::ConnectionHandle;
use crate::redis::pubsub::confirmations::Unconfirmed;
use crate::resp::Version;
use crate::users::{ConnectionIdentity, Principal};

/// The user of `AUTH password`, and the name shown for anonymous clients.
pub const DEFAULT_USER: &str = "default";

pub struct ClientInfo {
    pub id: u64,
    pub conn: ConnectionHandle,
    pub since: Instant,
    pub attrs: Mutex<Attributes>,
    /// The subscription count. The notifier updates it before replying.
    pub subscribed: AtomicUsize,
    pub unconfirmed: Unconfirmed,
    /// The id of the user; 0 if the client has not logged in.
    user: AtomicU64,
    database: AtomicU8,
    is_blocked: AtomicBool,
}

/// The mutable fields of `CLIENT LIST`.
#[derive(Clone, Debug)]
pub struct Attributes {
    pub name: Bytes,
    pub library: (Bytes, Bytes),
    pub version: Version,
    pub last: (&'static str, Instant),
    pub queued: Option<usize>,
}

impl ClientInfo {
    pub fn new(id: u64, conn: ConnectionHandle) -> Self {
        let now = Instant::now();
        let attrs = Attributes {
            name: Bytes::new(),
            library: (Bytes::new(), Bytes::new()),
            version: Version::Two,
            last: ("NULL", now),
            queued: None,
        };
        Self {
            id,
            conn,
            since: now,
            attrs: Mutex::new(attrs),
            subscribed: AtomicUsize::new(0),
            unconfirmed: Unconfirmed::default(),
            user: AtomicU64::new(0),
            database: AtomicU8::new(0),
            is_blocked: AtomicBool::new(false),
        }
    }

    /// The principal for requests made on this client's behalf.
    pub fn principal(&self) -> Principal {
        match self.user.load(Ordering::SeqCst) {
            0 => Principal::Nobody,
            id => Principal::NodeFor(id),
        }
    }

    pub fn who(&self) -> ConnectionIdentity {
        self.principal()
            .user()
            .map_or(ConnectionIdentity::Nobody, ConnectionIdentity::User)
    }

    pub fn set_user(&self, who: ConnectionIdentity) {
        let id = match who {
            ConnectionIdentity::User(id) => id,
            ConnectionIdentity::Nobody | ConnectionIdentity::Node => 0,
        };
        self.user.store(id, Ordering::SeqCst);
    }

    pub fn database(&self) -> u8 {
        self.database.load(Ordering::SeqCst)
    }

    pub fn select(&self, database: u8) {
        self.database.store(database, Ordering::SeqCst);
    }

    pub fn is_blocked(&self) -> bool {
        self.is_blocked.load(Ordering::SeqCst)
    }

    pub fn set_blocked(&self, is_blocked: bool) {
        self.is_blocked.store(is_blocked, Ordering::SeqCst);
    }

    pub fn set_subscribed(&self, count: usize) {
        self.subscribed.store(count, Ordering::SeqCst);
    }

    pub fn has_subscribed(&self) -> bool {
        self.subscribed.load(Ordering::SeqCst) > 0
    }
}
