//! The part of a client's state that other connections and threads can see.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU8, AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

use bytes::Bytes;
use parking_lot::Mutex;

use super::push::Unconfirmed;
use super::unchanged::Unchanged;
use super::watched::WatchedKeys;
use crate::kv::redis::state::subscribers::Topic;
use crate::net::{ConnectionHandle, Sharing, UserRefusal};
use crate::redis::pubsub::tracking::Tracking;
use crate::resp::{Value, Version};
use crate::users::channels::Subscriber;
use crate::users::{ConnectionIdentity, Principal, Users};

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
    pub unchanged: Unchanged,
    /// The thread that completes a `WATCH` adds its keys.
    pub watched: Mutex<WatchedKeys>,
    /// The id of the user; 0 if the client has not logged in.
    user: AtomicU64,
    database: AtomicU8,
    is_blocked: AtomicBool,
    output: Mutex<Output>,
}

/// Streaming and redirects exclude each other, because messages about a redirect do not wait for
/// the end of a reply.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Output {
    Plain,
    /// The pending reply may be sent in pieces.
    Streaming,
    /// The client has been either end of a tracking redirect.
    InRedirect,
}

/// The mutable fields of `CLIENT LIST`.
#[derive(Clone, Default)]
pub struct Attributes {
    pub name: Bytes,
    pub library: (Bytes, Bytes),
    pub version: Version,
    pub last: Option<LastCommand>,
    /// The bytes of input that the connection had when it last parsed commands.
    pub input_bytes: usize,
    /// The commands of an open transaction, and their bytes.
    pub queued: Option<usize>,
    pub queued_bytes: usize,
    pub tracking: Option<Arc<Tracking>>,
    pub channels: usize,
    pub patterns: usize,
    pub shard_channels: usize,
    pub is_readonly: bool,
    pub is_monitor: bool,
    pub is_no_touch: bool,
}

#[derive(Clone, Copy)]
pub struct LastCommand {
    pub name: &'static str,
    pub subcommand: Option<&'static str>,
    pub at: Instant,
}

impl Attributes {
    pub fn subscriptions_of(&mut self, topic: Topic) -> &mut usize {
        match topic {
            Topic::Channel => &mut self.channels,
            Topic::Pattern => &mut self.patterns,
            Topic::Shard => &mut self.shard_channels,
        }
    }
}

impl ClientInfo {
    pub fn new(id: u64, conn: ConnectionHandle) -> Self {
        Self {
            id,
            conn,
            since: Instant::now(),
            attrs: Mutex::default(),
            subscribed: AtomicUsize::new(0),
            unchanged: Unchanged::default(),
            watched: Mutex::default(),
            unconfirmed: Unconfirmed::default(),
            user: AtomicU64::new(0),
            database: AtomicU8::new(0),
            is_blocked: AtomicBool::new(false),
            output: Mutex::new(Output::Plain),
        }
    }

    /// The principal for requests made on this client's behalf.
    pub fn principal(&self) -> Principal {
        match self.user.load(Ordering::SeqCst) {
            0 => Principal::Anonymous,
            id => Principal::NodeFor(id),
        }
    }

    /// The client as the owner of a subscription that it makes now.
    pub fn subscriber(&self) -> Subscriber {
        Subscriber { principal: self.principal(), databases: 1 << self.database() }
    }

    pub fn who(&self) -> ConnectionIdentity {
        self.principal().user().map_or(ConnectionIdentity::Anonymous, ConnectionIdentity::User)
    }

    /// `default` for an unauthenticated client, as in Redis.
    pub fn user_name<'a>(&self, users: &'a Users) -> &'a str {
        let user = self.principal().user().and_then(|id| users.get(id));
        user.map_or(DEFAULT_USER, |user| &user.name)
    }

    pub fn version(&self) -> Version {
        self.attrs.lock().version
    }

    /// After the error, the connection has to close: client libraries log in only when they
    /// connect.
    pub fn set_user(&self, who: ConnectionIdentity) -> Result<(), Value> {
        self.conn.admit(who, Sharing::Exclusive).map_err(|refusal| match refusal {
            UserRefusal::Withdrawn(why) => Value::error(format!("NOPERM {why}")),
            full => Value::error(format!("ERR max number of clients reached: {full}")),
        })?;
        let id = match who {
            ConnectionIdentity::User(id) => id,
            ConnectionIdentity::Anonymous | ConnectionIdentity::Node => 0,
        };
        self.user.store(id, Ordering::SeqCst);
        Ok(())
    }

    /// Stops watching keys, and returns them.
    pub fn unwatch(&self) -> WatchedKeys {
        std::mem::take(&mut self.watched.lock())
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

    /// Lets the pending reply be sent in pieces. Returns false if the client is in a redirect.
    pub fn begin_streaming(&self) -> bool {
        self.change_output(Output::Plain, Output::Streaming)
    }

    pub fn end_streaming(&self) {
        self.change_output(Output::Streaming, Output::Plain);
    }

    /// Marks the client as the source or target of `CLIENT TRACKING REDIRECT`, which turns off
    /// streamed replies for the client. Returns false while a reply is being streamed, because an
    /// invalidation message would land inside that reply.
    pub fn join_redirect(&self) -> bool {
        self.change_output(Output::Plain, Output::InRedirect)
    }

    /// Returns whether the output is `to` afterwards.
    fn change_output(&self, from: Output, to: Output) -> bool {
        let mut output = self.output.lock();
        if *output == from {
            *output = to;
        }
        *output == to
    }

    pub fn set_subscribed(&self, count: usize) {
        self.subscribed.store(count, Ordering::SeqCst);
    }

    pub fn has_subscribed(&self) -> bool {
        self.subscribed.load(Ordering::SeqCst) > 0
    }
}
