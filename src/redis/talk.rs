//! The state that commands read and change on their own connection.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::time::Instant;

use bytes::Bytes;
use parking_lot::Mutex;

use super::door::Door;
use super::feed::Subscriptions;
use super::listen;
use super::plan::Plan;
use super::strings::{SYNTAX, number};
use super::tracking::Copies;
use super::transactions::{Queue, Watched};
use super::value::{Value, Version};
use crate::net::{Denial, Line};
use crate::users::{By, Who};
use crate::wire::handshake::Login;

/// The Redis version that the front end imitates and reports.
pub const REDIS_VERSION: &str = "7.4.0";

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

pub struct Profile {
    pub id: u64,
    pub line: Line,
    pub since: Instant,
    pub said: Mutex<Said>,
    /// The subscription count. The notifier updates it before replying.
    pub subscribed: AtomicUsize,
    /// The id of the user; 0 if the client has not logged in.
    user: AtomicU64,
}

/// The mutable fields of `CLIENT LIST`.
#[derive(Clone, Debug)]
pub struct Said {
    pub name: Bytes,
    pub library: (Bytes, Bytes),
    pub version: Version,
    pub last: (&'static str, Instant),
    pub queued: Option<usize>,
}

impl Profile {
    pub fn new(id: u64, line: Line) -> Self {
        let now = Instant::now();
        let said = Said {
            name: Bytes::new(),
            library: (Bytes::new(), Bytes::new()),
            version: Version::Two,
            last: ("NULL", now),
            queued: None,
        };
        Self {
            id,
            line,
            since: now,
            said: Mutex::new(said),
            subscribed: AtomicUsize::new(0),
            user: AtomicU64::new(0),
        }
    }

    /// The principal for requests made on this client's behalf.
    pub fn by(&self) -> By {
        match self.user.load(Ordering::SeqCst) {
            0 => By::Nobody,
            id => By::NodeFor(id),
        }
    }

    pub fn who(&self) -> Who {
        self.by().user().map_or(Who::Nobody, Who::User)
    }

    pub fn is(&self, who: Who) {
        let id = match who {
            Who::User(id) => id,
            Who::Nobody | Who::Node => 0,
        };
        self.user.store(id, Ordering::SeqCst);
    }

    pub fn count(&self, subscriptions: &Subscriptions) {
        let count = subscriptions.count(self.id);
        self.subscribed.store(count, Ordering::SeqCst);
    }

    pub fn has_subscribed(&self) -> bool {
        self.subscribed.load(Ordering::SeqCst) > 0
    }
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

    pub fn is_stranger(&self) -> bool {
        self.profile.by() == By::Nobody && self.door.home().turns_strangers_away()
    }

    /// Requires administrator rights. Each command that calls this must be listed in
    /// `guards::needs_confirmation`.
    pub fn check_admin(&self) -> Result<(), Value> {
        let users = (self.door.home().users)();
        let allowed = users.allow_all(self.profile.by());
        allowed.map_err(|why| Value::error(format!("NOPERM {why}")))
    }

    /// Whether the client is in RESP2 subscribed mode, which allows only a few commands.
    pub fn only_listens(&self) -> bool {
        self.version == Version::Two && self.profile.has_subscribed()
    }

    /// Restores the state of a new connection.
    fn reset(&mut self) {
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

/// `PING [message]`
pub fn ping(talk: &mut Talk, words: &[Bytes]) -> Plan {
    match &words[1..] {
        [] | [_] if talk.only_listens() => {
            let message = words.get(1).cloned().unwrap_or_default();
            Value::Array(vec![Value::text("pong"), Value::Bulk(message)]).into()
        }
        [] => Value::Simple("PONG".into()).into(),
        [message] => Value::Bulk(message.clone()).into(),
        _ => Value::error("ERR wrong number of arguments for 'ping' command").into(),
    }
}

/// `ECHO message`
pub fn echo(_: &mut Talk, words: &[Bytes]) -> Plan {
    Value::Bulk(words[1].clone()).into()
}

/// `QUIT`
pub fn quit(_: &mut Talk, _: &[Bytes]) -> Plan {
    Plan::Farewell(Value::OK)
}

/// `RESET`
pub fn reset(talk: &mut Talk, _: &[Bytes]) -> Plan {
    let done = Value::Simple("RESET".into());
    let has_subscribed = talk.has_subscribed;
    talk.reset();
    match has_subscribed {
        true => listen::forget(talk, done),
        false => done.into(),
    }
}

/// `SELECT index`
pub fn select(talk: &mut Talk, words: &[Bytes]) -> Plan {
    match number(&words[1]) {
        Ok(0) => {
            talk.has_no_database = false;
            Value::OK.into()
        }
        Ok(_) => Value::error("ERR DB index is out of range").into(),
        Err(error) => error.into(),
    }
}

/// `AUTH [user] password`
pub fn auth(talk: &mut Talk, words: &[Bytes]) -> Plan {
    let default = Bytes::from_static(DEFAULT.as_bytes());
    let (user, password) = match &words[1..] {
        [user, password] => (user, password),
        [_] if !talk.door.home().turns_strangers_away() => {
            return Value::error(
                "ERR AUTH <password> called without any password configured for the default user. \
                 Are you sure your configuration is correct?",
            )
            .into();
        }
        [password] => (&default, password),
        _ => return Value::error(SYNTAX).into(),
    };
    match authenticate(talk, user, password) {
        Ok(()) => Value::OK.into(),
        Err(plan) => plan,
    }
}

/// The user of `AUTH password`, and the name shown for anonymous clients.
pub const DEFAULT: &str = "default";

/// The first call returns a login plan. The command is then dispatched again and finds the result.
fn authenticate(talk: &Talk, user: &Bytes, password: &Bytes) -> Result<(), Plan> {
    if !talk.door.home().turns_strangers_away() && &user[..] == DEFAULT.as_bytes() {
        return Ok(());
    }
    let proved = talk.proof.lock().take();
    let wrong = "WRONGPASS invalid username-password pair or user is disabled.";
    match proved {
        Some(Ok(who)) => {
            talk.profile.is(who);
            Ok(())
        }
        Some(Err(Denial::Wrong(_))) => Err(Value::error(wrong).into()),
        Some(Err(Denial::NotNow(why))) => Err(Value::error(format!("TRYAGAIN {why}")).into()),
        // An empty password would be taken for a verified client certificate.
        None if password.is_empty() => Err(Value::error(wrong).into()),
        None => Err(Plan::LogIn(Login {
            user: String::from_utf8_lossy(user).into_owned(),
            password: String::from_utf8_lossy(password).into_owned(),
        })),
    }
}

/// `HELLO [version [AUTH user password] [SETNAME name]]`
pub fn hello(talk: &mut Talk, words: &[Bytes]) -> Plan {
    let mut version = talk.version;
    let mut name = None;
    if let Some(wanted) = words.get(1) {
        version = match &wanted[..] {
            b"2" => Version::Two,
            b"3" => Version::Three,
            other if number(other).is_err() => {
                let error = "ERR Protocol version is not an integer or out of range";
                return Value::error(error).into();
            }
            _ => return Value::error("NOPROTO unsupported protocol version").into(),
        };
        let (mut rest, mut has_proved) = (&words[2..], false);
        while let Some((option, after)) = rest.split_first() {
            rest = match (&option.to_ascii_uppercase()[..], after) {
                (b"AUTH", [user, password, after @ ..]) if !has_proved => {
                    has_proved = true;
                    if let Err(plan) = authenticate(talk, user, password) {
                        return plan;
                    }
                    after
                }
                (b"SETNAME", [wanted, after @ ..]) => {
                    if let Some(error) = super::clients::refused_name(wanted) {
                        return error.into();
                    }
                    name = Some(wanted.clone());
                    after
                }
                _ => {
                    let option = option.escape_ascii();
                    let error = format!("ERR Syntax error in HELLO option '{option}'");
                    return Value::error(error).into();
                }
            };
        }
    }
    if talk.is_stranger() {
        return Value::error(
            "NOAUTH HELLO must be called with the client already authenticated, otherwise the \
             HELLO <proto> AUTH <user> <pass> option can be used to authenticate the client and \
             select the RESP protocol version at the same time",
        )
        .into();
    }
    greet(talk, version, name).into()
}

/// Applies `HELLO` and builds its reply.
fn greet(talk: &mut Talk, version: Version, name: Option<Bytes>) -> Value {
    talk.version = version;
    let mut said = talk.profile.said.lock();
    said.version = version;
    if let Some(name) = name {
        said.name = name;
    }
    let role = if talk.door.is_led_elsewhere() {
        "replica"
    } else {
        "master"
    };
    let version = if version == Version::Three { 3 } else { 2 };
    Value::map([
        ("server", Value::text("redis")),
        ("version", Value::text(REDIS_VERSION)),
        ("proto", Value::Int(version)),
        ("id", Value::Int(talk.profile.id as i64)),
        ("mode", Value::text("standalone")),
        ("role", Value::text(role)),
        ("modules", Value::Array(Vec::new())),
    ])
}

/// `READONLY`
pub fn read_here(talk: &mut Talk, _: &[Bytes]) -> Plan {
    talk.reads_here = true;
    Value::OK.into()
}

/// `READWRITE`
pub fn read_at_leader(talk: &mut Talk, _: &[Bytes]) -> Plan {
    talk.reads_here = false;
    Value::OK.into()
}
