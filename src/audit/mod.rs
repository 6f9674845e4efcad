//! The audit log: who changed the cluster or copied its data, and who failed to log in.
//!
//! A [`Record`] becomes one line of `name=value` fields with the log target [`TARGET`]. It goes
//! straight to the program's logger, whatever the maximum log level is. Any client can cause
//! refusals, so those are limited. Like the logger, the limits and the counters belong
//! to the process. `docs/reference/audit.md` defines the format.

mod limiter;
pub(crate) mod steps;

use std::collections::BTreeMap;
use std::fmt::{self, Display, Write};
use std::net::SocketAddr;
use std::sync::LazyLock;
use std::time::Instant;

use log::Level;
use parking_lot::Mutex;

use crate::users::name::is_plain_name;
use crate::users::{Principal, Users};
use limiter::Limiter;
use steps::Step;

/// The log target of audit records. Refusals have the level `warn`, all others `info`.
pub const TARGET: &str = "raftkv::audit";

/// The names of protocols. [`TLS`] stands for any whose TLS handshake has failed.
pub(crate) const NATIVE: &str = "native";
pub(crate) const REDIS: &str = "redis";
pub(crate) const ETCD: &str = "etcd";
pub(crate) const HTTP: &str = "http";
pub(crate) const TLS: &str = "tls";

/// A value is cut after this many bytes. A key prefix fits.
const MAX_VALUE: usize = 1024;

/// What stands for a user without a name. No name is enclosed in parentheses.
const ANONYMOUS: &str = "(anonymous)";
const NODE: &str = "(node)";
const UNKNOWN: &str = "(unknown)";
const WITHHELD: &str = "(withheld)";

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Event {
    Login,
    User,
    Member,
    Quota,
    Flush,
    Backup,
    Delete,
    Compact,
    Leader,
    Restore,
    Function,
}

impl Event {
    const ALL: [Self; 11] = [
        Self::Login,
        Self::User,
        Self::Member,
        Self::Quota,
        Self::Flush,
        Self::Backup,
        Self::Delete,
        Self::Compact,
        Self::Leader,
        Self::Restore,
        Self::Function,
    ];

    fn name(self) -> &'static str {
        match self {
            Self::Login => "login",
            Self::User => "user",
            Self::Member => "member",
            Self::Quota => "quota",
            Self::Flush => "flush",
            Self::Backup => "backup",
            Self::Delete => "delete",
            Self::Compact => "compact",
            Self::Leader => "leader",
            Self::Restore => "restore",
            Self::Function => "function",
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Outcome {
    Ok,
    /// The operation has begun to take effect, and needs further steps.
    Started,
    /// The user lacks the permission.
    Denied,
    Failed,
    /// Stands for refusals that exceeded the limit.
    Suppressed,
}

impl Outcome {
    fn name(self) -> &'static str {
        match self {
            Self::Ok => "ok",
            Self::Started => "started",
            Self::Denied => "denied",
            Self::Failed => "failed",
            Self::Suppressed => "suppressed",
        }
    }

    pub fn is_refusal(self) -> bool {
        !matches!(self, Self::Ok | Self::Started)
    }
}

/// One line of the audit log. It must hold no password, hash or value.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Record {
    pub(crate) event: Event,
    pub(crate) outcome: Outcome,
    user: String,
    /// Whether `user` is only the name that a client gave, and belongs to no known user.
    is_unknown_user: bool,
    pub(crate) address: Option<String>,
    pub(crate) protocol: Option<&'static str>,
    details: Vec<(&'static str, Vec<u8>)>,
    /// Whether a front end records this request itself, if it has sent it.
    pub(crate) is_left_to_front_end: bool,
    /// Set if the request may be one of several that make up a deletion.
    pub(crate) step: Option<Step>,
}

impl Record {
    fn of(event: Event, outcome: Outcome, user: &str) -> Self {
        Self {
            event,
            outcome,
            user: user.into(),
            is_unknown_user: false,
            address: None,
            protocol: None,
            details: Vec::new(),
            is_left_to_front_end: false,
            step: None,
        }
    }

    /// A successful action. `users` are those from before it.
    pub(crate) fn new(event: Event, principal: Principal, users: &Users) -> Self {
        let user = match principal {
            Principal::Anonymous => ANONYMOUS,
            Principal::Node => NODE,
            Principal::User(id) | Principal::NodeFor(id) => {
                users.get(id).map_or(UNKNOWN, |user| &user.name)
            }
        };
        Self::of(event, Outcome::Ok, user)
    }

    /// A failed login as a user who exists.
    pub(crate) fn failed_login(user: &str, reason: &str) -> Self {
        Self::of(Event::Login, Outcome::Ok, user).refused(Outcome::Failed, reason)
    }

    /// A failed login with a name that may belong to no user. People type passwords in the wrong
    /// field, so the name is shown only if it does not look like one, and `is_secret` is false.
    pub(crate) fn failed_login_as(name: &str, is_secret: bool, reason: &str) -> Self {
        let is_withheld = is_secret || may_be_password(name);
        Self {
            is_unknown_user: true,
            ..Self::failed_login(if is_withheld { WITHHELD } else { name }, reason)
        }
    }

    /// A failed login that names no user.
    pub(crate) fn refused_certificate(reason: &str) -> Self {
        let record = Self::failed_login(UNKNOWN, reason).with("method", "certificate");
        Self { is_unknown_user: true, ..record }
    }

    pub(crate) fn client(mut self, address: SocketAddr, protocol: &'static str) -> Self {
        self.address = Some(address.to_string());
        self.protocol = Some(protocol);
        self
    }

    pub(crate) fn with(self, name: &'static str, value: impl Display) -> Self {
        self.with_bytes(name, value.to_string().as_bytes())
    }

    pub(crate) fn with_bytes(mut self, name: &'static str, value: &[u8]) -> Self {
        let value = &value[..value.len().min(MAX_VALUE)];
        self.details.push((name, value.into()));
        self
    }

    /// Names a log entry. Indexes repeat after a restore, so the record also has the lineage, as
    /// the names of backups do. It is 0 while a cluster is being founded.
    pub(crate) fn at_entry(mut self, short_lineage: u64, index: u64) -> Self {
        if short_lineage != 0 {
            self = self.with("lineage", format_args!("{short_lineage:013x}"));
        }
        self.with("index", index)
    }

    pub(crate) fn started(mut self) -> Self {
        self.outcome = Outcome::Started;
        self
    }

    pub(crate) fn refused(mut self, outcome: Outcome, reason: &str) -> Self {
        self.outcome = outcome;
        self.with("reason", reason)
    }

    /// Marks the record as refused with this Redis error.
    pub(crate) fn refused_by_redis(self, error: &str) -> Self {
        match error.strip_prefix("NOPERM ") {
            Some(reason) => self.refused(Outcome::Denied, reason),
            None => self.refused(Outcome::Failed, error),
        }
    }

    /// Counts the record, and logs it unless it exceeds the limit on refusals.
    pub(crate) fn write(self) {
        let now = Instant::now();
        let mut state = STATE.lock();
        let summaries = state.limiter.take_summaries(Some(now));
        let is_admitted = state.limiter.admits(&self, now);
        state.totals.count(&self, is_admitted);
        drop(state);

        summaries.iter().for_each(Self::log);
        if is_admitted {
            self.log();
        }
    }

    fn log(&self) {
        let level = if self.outcome.is_refusal() { Level::Warn } else { Level::Info };
        let mut line = log::Record::builder();
        line.level(level).target(TARGET);
        log::logger().log(&line.args(format_args!("{self}")).build());
    }
}

impl Display for Record {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let event = self.event.name();
        let outcome = self.outcome.name();
        write!(f, "event={event} outcome={outcome}")?;
        write_field(f, "user", self.user.as_bytes())?;
        if let Some(address) = &self.address {
            write_field(f, "address", address.as_bytes())?;
        }
        if let Some(protocol) = self.protocol {
            write_field(f, "protocol", protocol.as_bytes())?;
        }

        // The reason is the only sentence, so it comes last.
        let (reasons, others): (Vec<_>, Vec<_>) =
            self.details.iter().partition(|(name, _)| *name == "reason");
        others.into_iter().chain(reasons).try_for_each(|(name, value)| write_field(f, name, value))
    }
}

/// Writes only printable ASCII. A value in quotes has no `=`, so that it cannot imitate a field.
fn write_field(f: &mut fmt::Formatter<'_>, name: &str, value: &[u8]) -> fmt::Result {
    let is_plain = |byte: &u8| byte.is_ascii_graphic() && !b"\"\\=".contains(byte);
    let has_quotes = value.is_empty() || !value.iter().all(is_plain);
    let quote = if has_quotes { "\"" } else { "" };
    write!(f, " {name}={quote}")?;
    for byte in value {
        match byte {
            b'"' | b'\\' => write!(f, "\\{}", char::from(*byte))?,
            _ if *byte == b' ' || is_plain(byte) => f.write_char(char::from(*byte))?,
            _ => write!(f, "\\u{byte:04x}")?,
        }
    }
    f.write_str(quote)
}

/// Whether a text has special characters, or looks like a generated or a mixed-case password.
fn may_be_password(text: &str) -> bool {
    let has = |class: fn(&u8) -> bool| text.as_bytes().iter().any(class);
    let is_mixed = has(u8::is_ascii_uppercase) && has(u8::is_ascii_digit);
    !is_plain_name(text) || text.len() >= 32 || is_mixed && text.len() >= 8
}

/// What the process has recorded since it started, including suppressed records.
#[derive(Clone)]
pub(crate) struct Totals {
    /// By the name of the event.
    pub events: BTreeMap<&'static str, u64>,
    /// By protocol.
    pub failed_logins: BTreeMap<&'static str, u64>,
    pub suppressed: u64,
}

impl Totals {
    fn count(&mut self, record: &Record, is_admitted: bool) {
        *self.events.entry(record.event.name()).or_default() += 1;
        if let (Event::Login, Some(protocol)) = (record.event, record.protocol) {
            *self.failed_logins.entry(protocol).or_default() += 1;
        }
        self.suppressed += u64::from(!is_admitted);
    }
}

struct State {
    limiter: Limiter,
    totals: Totals,
}

static STATE: LazyLock<Mutex<State>> = LazyLock::new(|| {
    // A series that starts at 0 shows its first increase.
    let totals = Totals {
        events: Event::ALL.map(|event| (event.name(), 0)).into(),
        failed_logins: [NATIVE, REDIS, ETCD, HTTP, TLS].map(|name| (name, 0)).into(),
        suppressed: 0,
    };
    let limiter = Limiter::default();
    Mutex::new(State { limiter, totals })
});

#[cfg(feature = "cli")]
pub(crate) fn totals() -> Totals {
    STATE.lock().totals.clone()
}

/// Logs how many refusals were suppressed, if their window has ended by `now`; `None` ends it.
/// Without this call, the count is logged with the next record.
#[cfg(feature = "cli")]
pub(crate) fn report_suppressed(now: Option<Instant>) {
    let summaries = STATE.lock().limiter.take_summaries(now);
    summaries.iter().for_each(Record::log);
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_audit_value_cannot_imitate_a_field_or_a_line() {
        let record = Record::new(Event::User, Principal::Anonymous, &Users::default());
        let record = record.refused(Outcome::Denied, "no \"way\"");
        let record = record.with_bytes("prefix", b"a user=root\n\x1b\xff\\");
        assert_eq!(
            record.with("empty", "").to_string(),
            concat!(
                r#"event=user outcome=denied user=(anonymous) "#,
                r#"prefix="a user\u003droot\u000a\u001b\u00ff\\" empty="" reason="no \"way\"""#
            )
        );
    }

    #[test]
    fn a_login_name_that_looks_like_a_password_is_withheld() {
        let user = |name: &str| Record::failed_login_as(name, false, "").user;
        for name in ["ann", "web-01", "Ann.Lee@example.org", "default"] {
            assert_eq!(user(name), name);
        }
        for name in ["", "two words", "pa$$word", "Summer2024", &"ab".repeat(16)] {
            assert_eq!(user(name), WITHHELD, "{name}");
        }
    }
}
