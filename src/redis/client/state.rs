//! The state that commands read and change on their own connection.

use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::info::Profile;
use super::responder::Back;
use crate::net::Denial;
use crate::redis::commands::spec::{ALONE, Spec};
use crate::redis::exec::batch::Seen;
use crate::redis::pubsub::tracking::Copies;
use crate::redis::resp::value::{Value, Version};
use crate::redis::server::Door;
use crate::redis::slow_log::Timed;
use crate::users::{By, Who};

pub struct Talk {
    pub door: Arc<Door>,
    pub profile: Arc<Profile>,
    pub version: Version,
    pub answers: Answers,
    /// The commands between `MULTI` and `EXEC`.
    pub queue: Option<Queue>,
    /// The thread that completes a `WATCH` adds its keys.
    pub watched: Watched,
    /// Whether the client has read the cluster topology, and so understands `MOVED`.
    pub knows_clusters: bool,
    /// Set by `CLIENT CAPA redirect`.
    pub can_be_redirected: bool,
    /// Set by `READONLY`: reads are not redirected.
    pub reads_here: bool,
    /// Whether the client has subscribed to anything since it connected.
    pub has_subscribed: bool,
    /// Set by `CLIENT TRACKING ON`.
    pub copies: Option<Arc<Copies>>,
    /// The result of the current command's login.
    pub proof: Proof,
    /// Whether the last `SELECT` named a database other than 0. Some clients ignore the error, and
    /// would then modify database 0 by mistake.
    pub has_no_database: bool,
}

/// The result of an authentication; `None` while it is pending.
pub type Proof = Arc<Mutex<Option<Result<Who, Denial>>>>;

/// The `CLIENT REPLY` mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Answers {
    All,
    None,
    /// Suppress this reply and the next.
    SkipNext,
    /// Suppress this reply only.
    Skip,
}

impl Talk {
    pub fn new(door: Arc<Door>, profile: Arc<Profile>) -> Self {
        Self {
            door,
            profile,
            version: Version::Two,
            answers: Answers::All,
            queue: None,
            watched: Watched::default(),
            knows_clusters: false,
            can_be_redirected: false,
            reads_here: false,
            has_subscribed: false,
            copies: None,
            proof: Proof::default(),
            has_no_database: false,
        }
    }

    /// Suspends the connection until the returned responder has replied.
    pub fn responder(&self, timed: Timed) -> Back {
        let is_muted = self.answers != Answers::All;
        Back::new(self.version, is_muted, self.copies.clone(), timed)
    }

    pub fn is_stranger(&self) -> bool {
        self.profile.by() == By::Nobody && self.door.home.turns_strangers_away()
    }

    /// Requires administrator rights. Each command that calls this must be listed in
    /// `guards::needs_confirmation`.
    pub fn check_admin(&self) -> Result<(), Value> {
        let users = (self.door.home.users)();
        let allowed = users.allow_all(self.profile.by());
        allowed.map_err(|why| Value::error(format!("NOPERM {why}")))
    }

    /// Whether the client is in RESP2 subscribed mode, which allows only a few commands.
    pub fn only_listens(&self) -> bool {
        self.version == Version::Two && self.profile.has_subscribed()
    }

    /// Restores the state of a new connection.
    pub fn reset(&mut self) {
        self.profile.is(Who::Nobody);
        self.version = Version::Two;
        let mut said = self.profile.said.lock();
        (said.version, said.name) = (Version::Two, Bytes::new());
        drop(said);
        self.answers = Answers::All;
        self.queue = None;
        self.watched = Watched::default();
        self.knows_clusters = false;
        self.can_be_redirected = false;
        self.reads_here = false;
        self.has_subscribed = false;
        self.copies = None;
        self.has_no_database = false;
    }
}

/// Byte limit on the commands queued by `MULTI`.
const MAX_QUEUE: usize = 16 << 20;

/// The commands queued by `MULTI`.
#[derive(Default)]
pub struct Queue {
    pub commands: Vec<(&'static Spec, Vec<Bytes>)>,
    bytes: usize,
    /// Whether a command was rejected, so that `EXEC` aborts.
    pub is_broken: bool,
}

impl Queue {
    /// Queues a command and returns its reply.
    pub fn add(&mut self, spec: &'static Spec, words: Vec<Bytes>) -> Value {
        if spec.flags.contains(&ALONE) {
            self.is_broken = true;
            return Value::error("ERR Command not allowed inside a transaction");
        }
        self.bytes += words.iter().map(|word| word.len() + 32).sum::<usize>();
        if self.bytes > MAX_QUEUE {
            self.is_broken = true;
            self.commands.clear();
            return Value::error(format!("ERR a transaction is limited to {MAX_QUEUE} bytes"));
        }
        self.commands.push((spec, words));
        Value::Simple("QUEUED".into())
    }

    pub fn commands(&self) -> impl Iterator<Item = &(&'static Spec, Vec<Bytes>)> {
        self.commands.iter()
    }

    pub fn len(&self) -> usize {
        self.commands.len()
    }
}

/// The keys that a client watches.
#[derive(Clone, Default)]
pub struct Watched(pub Arc<Mutex<Vec<Seen>>>);
