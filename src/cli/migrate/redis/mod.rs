//! Copies a database of a running Redis with `SCAN`. That is no snapshot, so the import fails if
//! the keys have changed meanwhile.

mod census;
pub(super) mod checks;
pub(super) mod clocks;
mod collections;
mod pages;
pub(super) mod replies;
pub(super) mod role;
pub(super) mod server;
pub(super) mod values;

use std::io::{self, ErrorKind};
use std::net::IpAddr;
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use bytes::Bytes;
use percent_encoding::percent_decode_str;

use super::files::rdb;
use super::sink::Sink;
use super::{libraries, unix_ms};
use crate::cli::error::Failure;
use crate::cli::loader::Key;
use crate::cli::resp::{Client, Reply};
use crate::kv::Expiry;
use crate::kv::redis::rdb::Payload;
use crate::kv::redis::request::DATABASES;
use crate::tls::Settings;
use crate::util::plural::counted;
use census::{Census, Digest, Item};
use clocks::ahead_ms;
use collections::{Collection, Reader};
use replies::{Info, is_temporary, temporary};
use server::{Cursor, Server};
use values::{Fetched, Ttl, Value};

/// How often a copy starts over.
const MAX_RESTARTS: u32 = 10;

/// `redis://[USER:PASSWORD@]HOST[:PORT][/DB]`, or `rediss://` for TLS.
#[derive(Clone)]
#[cfg_attr(test, derive(Debug, PartialEq))]
pub struct Url {
    address: String,
    /// The arguments of `AUTH`: none, a password, or a user and a password.
    login: Vec<Vec<u8>>,
    pub database: u32,
    /// Whether the login in the URL has a `%`.
    has_percent: bool,
    tls: Option<Settings>,
}

impl Url {
    /// Errors do not quote the URL, which may hold a password.
    pub fn parse(text: &str, tls: Option<Settings>) -> Result<Self, String> {
        let rest = match (text.split_once("://"), &tls) {
            (Some(("redis", rest)), None) | (Some(("rediss", rest)), Some(_)) => rest,
            (Some(("redis" | "rediss", _)), _) => {
                return Err("rediss:// and --redis-ca FILE must be used together".into());
            }
            _ => return Err("only redis://, rediss://, etcd:// and etcds:// can be read".into()),
        };

        let (login, rest) = rest.rsplit_once('@').unwrap_or(("", rest));
        let (host, database) = rest.split_once('/').unwrap_or((rest, ""));

        let decoded = |text| percent_decode_str(text).collect::<Vec<u8>>();
        let from_env = std::env::var_os("REDISCLI_AUTH").map(OsStringExt::into_vec);
        let (user, password) = match (login.split_once(':'), from_env) {
            (Some((user, password)), _) => (decoded(user), decoded(password)),
            (None, Some(password)) => (decoded(login), password),
            // As in redis-cli, a single word is the password.
            (None, None) => (Vec::new(), decoded(login)),
        };
        let has_percent = login.contains('%');
        let login = [user, password].into_iter().filter(|word| !word.is_empty());

        Ok(Self {
            address: super::address(host, 6379)?,
            login: login.collect(),
            has_percent,
            database: match database {
                "" => 0,
                text => text.parse().or(Err("the URL must end in a database number"))?,
            },
            tls,
        })
    }

    /// Where to reach a server that the source names. A loopback address means the source's host.
    pub(super) fn locate(&self, peer: &str) -> String {
        match (self.address.rsplit_once(':'), peer.rsplit_once(':')) {
            (Some((own, _)), Some((host, port))) if is_local(host) && !is_local(own) => {
                format!("{own}:{port}")
            }
            _ => peer.into(),
        }
    }
}

fn is_local(host: &str) -> bool {
    let ip = host.trim_matches(['[', ']']).parse::<IpAddr>();
    host == "localhost" || ip.is_ok_and(|ip| ip.to_canonical().is_loopback() || ip.is_unspecified())
}

/// Why reading ended early.
pub(super) enum Stop {
    Source(io::Error),
    Sink(Failure),
    /// Only the current key cannot be read, for this reason.
    Key(String),
}

impl Stop {
    pub fn into_failure(self, url: &Url) -> Failure {
        match self {
            Self::Sink(failure) => failure,
            Self::Key(why) => Failure::Input(why),
            Self::Source(error) => unreadable(url, &error),
        }
    }
}

impl From<io::Error> for Stop {
    fn from(error: io::Error) -> Self {
        Self::Source(error)
    }
}

/// The database that the keys go to. `chosen` is the value of `--db`.
pub fn target(url: &Url, chosen: Option<u8>) -> Result<u8, Failure> {
    let own = u8::try_from(url.database).ok().filter(|number| *number < DATABASES);
    chosen.or(own).ok_or_else(|| {
        let number = url.database;
        Failure::Input(format!(
            "the cluster has databases 0 to 15, and not {number}: choose one with --db"
        ))
    })
}

pub fn read(server: &mut Server, sink: &mut Sink) -> Result<(), Failure> {
    let database = target(server.url, sink.database)?;
    copy(server, database, sink).map_err(|stop| stop.into_failure(server.url))
}

fn copy(server: &mut Server, database: u8, sink: &mut Sink) -> Result<(), Stop> {
    // A replica that recovers during the copy replaces keys that were read already.
    let mut doubt = role::doubt(server)?;
    let own = server.url.database;
    let is_whole =
        sink.prefix.is_empty() && server.info.databases().all(|(number, _)| number == own);
    let mut before = Writes::of(server)?;

    let mut restarts = 0;
    let mut copied = Census::default();
    let mut earlier = Census::default();
    while !copy_until_restart(server, database, sink, &mut copied)? {
        earlier.add_keys(std::mem::take(&mut copied));
        restarts += 1;
        if restarts > MAX_RESTARTS {
            return Err(io::Error::other("it keeps restarting").into());
        }
        sink.report.note("the source has restarted; copying again");
        sink.start_over().map_err(Stop::Sink)?;
        // Until it has a link, a restarted replica serves its last RDB file.
        if !role::wait_for_link(server)? {
            doubt = Some("the source is a replica that has restarted with older data".into());
        }
        before = Writes::of(server)?;
    }

    if let Some(why) = doubt {
        role::reject(&why, sink.report);
    } else {
        role::confirm(server, sink.report)?;
    }
    let counts = before.zip(Writes::of(server)?);
    if counts.is_none_or(|(before, after)| before != after) {
        let is_certain =
            is_whole && counts.is_some_and(|(before, after)| before.proves_write(after));
        check_writes(server, &copied, is_certain, sink)?;
    }

    // A key that only an earlier pass found is lost at the source, unless it has expired.
    if let lost @ 1.. = earlier.missing_in(&copied) {
        sink.report.is_inconsistent.set(true);
        sink.report.note(&format!(
            "{} gone from the source. Check the source, delete the imported keys, and import again",
            counted(
                lost,
                "key that was copied before the restart is",
                "keys that were copied before the restart are"
            )
        ));
    }
    Ok(())
}

/// Returns false if the source restarts, after which it may have other data.
fn copy_until_restart(
    server: &mut Server,
    database: u8,
    sink: &mut Sink,
    copied: &mut Census,
) -> Result<bool, Stop> {
    let run_id = server.run_id();
    for code in server.ask(|redis| libraries::of_redis(redis, sink))? {
        copied.extend([Item::of_library(&code)]);
        libraries::import(code, sink).map_err(Stop::Sink)?;
    }

    let pattern = super::pattern(sink.prefix);
    let mut cursor = Cursor::default();
    while server.run_id() == run_id
        && let Some(keys) = server.scan(&mut cursor, &pattern)?
    {
        sink.interrupt.check().map_err(Stop::Sink)?;
        copied.extend(copy_keys(server, database, &keys, sink).map_err(Stop::Sink)?);
    }

    server.refresh()?;
    Ok(server.run_id() == run_id)
}

/// Leaves out the keys that are gone.
pub(super) fn copy_keys(
    server: &mut Server,
    database: u8,
    keys: &[Bytes],
    sink: &mut Sink,
) -> Result<Vec<Item>, Failure> {
    let mut copied = Vec::new();
    let clock_ahead_ms = server.ask(|redis| ahead_ms(0, || clocks::of_source(redis)));
    let clock_ahead_ms = clock_ahead_ms.map_err(|error| unreadable(server.url, &error))?;

    let result = values::read(server, keys, |server, fetched| {
        let key = Key { database, name: keys[fetched.index].clone() };
        let ttl = fetched.ttl;
        let mut digest = Digest::default();
        match copy_key(server, &key, fetched, clock_ahead_ms, &mut digest, sink) {
            Err(Stop::Key(why)) => {
                sink.abandon();
                sink.report.skip_key(&key, &why);
            }
            other => other?,
        }
        copied.extend(digest.items(&key.name, ttl, clock_ahead_ms));
        Ok(())
    });

    result.map_err(|stop| stop.into_failure(server.url))?;
    Ok(copied)
}

fn copy_key(
    server: &mut Server,
    key: &Key,
    fetched: Fetched,
    clock_ahead_ms: i64,
    digest: &mut Digest,
    sink: &mut Sink,
) -> Result<(), Stop> {
    if let Value::String(value) | Value::Parts(value) = &fetched.value {
        *digest = Digest::of_string(value);
    }

    let left_ms = fetched.ttl.left_ms();
    let expiry = left_ms.map_or(Expiry::Never, Expiry::In);
    let read = match fetched.value {
        Value::String(value) => return sink.put(key.clone(), value, expiry).map_err(Stop::Sink),
        Value::Dump(payload) => {
            rdb::read_dump(key, &payload, left_ms, clock_ahead_ms, sink).map_err(Stop::Sink)?;
            return Payload::visit(&payload, digest).map_err(|error| Stop::Key(error.to_string()));
        }
        Value::Unreadable(why) => return Err(Stop::Key(why)),
        Value::Parts(value) => check_unchanged(server, sink, |server| {
            let again = values::string_in_parts(server, &key.name, value.len() as u64)?;
            Ok(matches!(again, Some(Value::Parts(parts)) if parts == value))
        })
        .and_then(|()| sink.put(key.clone(), value, expiry).map_err(Stop::Sink)),
        Value::Collection(collection) => {
            sink.begin(key.clone(), expiry, None).map_err(Stop::Sink)?;
            copy_rows(server, &key.name, collection, fetched.ttl, clock_ahead_ms, digest, sink)
        }
    };

    match read {
        // The key has expired meanwhile, so parts may be missing.
        Ok(()) | Err(Stop::Key(_)) if fetched.ttl.left_ms() == Some(0) => sink.abandon(),
        read => read?,
    }
    sink.finish().map_err(Stop::Sink)
}

/// Also adds each row that is copied to `digest`.
fn copy_rows(
    server: &mut Server,
    key: &[u8],
    collection: Collection,
    ttl: Ttl,
    clock_ahead_ms: i64,
    digest: &mut Digest,
    sink: &mut Sink,
) -> Result<(), Stop> {
    let read = |server: &mut Server, digest: &mut Digest, mut sink: Option<&mut Sink>| {
        let on_row = &mut |row_type, row: Vec<Bytes>| {
            digest.add_row(row_type, &row, unix_ms() + clock_ahead_ms);
            sink.as_mut().map_or(Ok(()), |sink| sink.row(row_type, row).map_err(Stop::Sink))
        };
        Reader { server, key, ttl_command: b"HPTTL", on_row }.read(collection)
    };

    let has_parts = read(server, digest, Some(sink))?;
    if !has_parts {
        return Ok(());
    }
    // A row may have waited this long, while its TTL ran on.
    let slack_ms = ttl.age_ms();
    check_unchanged(server, sink, |server| {
        let mut again = Digest::default();
        read(server, &mut again, None)?;
        Ok(digest.differs_only_by_expiry(&again, unix_ms() + clock_ahead_ms + slack_ms))
    })
}

/// The parts of a value may come from different versions of it. So if the source has had any write
/// since its last `INFO`, a second read must give the same. `WATCH` would need further rights.
fn check_unchanged(
    server: &mut Server,
    sink: &Sink,
    is_same: impl FnOnce(&mut Server) -> Result<bool, Stop>,
) -> Result<(), Stop> {
    let state = |info: &Info| {
        Writes::shown_in(info).map(|writes| (writes, info.offset(), info.number("evicted_keys")))
    };
    let before = state(&server.info);
    server.refresh()?;

    // A node of raftkv can lag behind the reads that it has forwarded.
    let is_idle = before.is_some()
        && before == state(&server.info)
        && server.reconnects() == 0
        && !server.info.is_raftkv();
    if sink.loader.is_none() || is_idle || is_same(server)? {
        return Ok(());
    }
    Err(Stop::Key(values::CHANGED.into()))
}

/// What a server reports about its writes so far.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Writes {
    /// Redis's count of changes, which each save resets.
    Counted { saved_at: u64, since: u64 },
    /// The revision of raftkv's last write.
    Last(u64),
}

impl Writes {
    fn of(server: &mut Server) -> io::Result<Option<Self>> {
        if server.info.is_raftkv() {
            // Unlike `INFO`, a read waits until a follower has applied the acknowledged writes.
            server.call(&[b"DBSIZE"]).map(drop)?;
        }
        Ok(Self::shown_in(&role::info_on_writes(server)?))
    }

    fn shown_in(info: &Info) -> Option<Self> {
        Some(match info.number("raft_last_write") {
            Some(last) => Self::Last(last),
            None => Self::Counted {
                saved_at: info.number("rdb_last_save_time")?,
                since: info.number("rdb_changes_since_last_save")?,
            },
        })
    }

    /// Whether only a write can explain that `later` differs.
    fn proves_write(self, later: Self) -> bool {
        match (self, later) {
            (Self::Counted { saved_at: before, .. }, Self::Counted { saved_at, since }) => {
                before == saved_at || since > 0
            }
            (Self::Last(_), Self::Last(_)) => true,
            _ => false,
        }
    }
}

/// Fails the import if the source's writes have changed the copied keys. `is_certain`: they must
/// have, because the source has no others.
fn check_writes(
    server: &mut Server,
    copied: &Census,
    is_certain: bool,
    sink: &mut Sink,
) -> Result<(), Stop> {
    const ADVICE: &str = "Stop its writers and import again, use --follow, or import an RDB file";
    let report = sink.report;
    let Some(loader) = &mut sink.loader else {
        report.note("the source may be in use: without --follow, stop its writers first");
        return Ok(());
    };
    // A TTL counts from its write, which must not wait for the second read.
    loader.flush().map_err(Stop::Sink)?;

    if !is_certain && report.skipped.get() > 0 {
        // The import fails anyway, and what it cannot read cannot be compared.
        report.note(&format!("the source may have changed while it was read. {ADVICE}"));
    } else if is_certain || !copied.is_current(server, sink)? {
        report.is_inconsistent.set(true);
        report.note(&format!(
            "the source changed while it was read, so the copy is inconsistent, and can lack keys \
             and elements that the source had throughout. {ADVICE}"
        ));
    }
    Ok(())
}

pub(super) fn unreadable(url: &Url, error: &io::Error) -> Failure {
    let why = match error.kind() {
        ErrorKind::WouldBlock => "timed out".into(),
        _ => error.to_string(),
    };
    Failure::Input(format!("cannot read Redis at {}: {why}", url.address))
}

pub(super) fn connect(url: &Url, timeout: Duration) -> io::Result<Client> {
    let mut redis = Client::connect_to_source(&url.address, url.tls.as_ref(), timeout)?;
    log_in(&mut redis, url)?;
    if url.database != 0 {
        text(redis.call(&[b"SELECT", url.database.to_string().as_bytes()])?)?;
    }
    Ok(redis)
}

/// Connects to a server that the source names. Another service may have that address by now, so
/// only a Redis that requires a login for `INFO` gets the password.
pub(super) fn connect_to_peer(
    url: &Url,
    peer: &str,
    may_log_in: bool,
    timeout: Duration,
) -> io::Result<Client> {
    let mut redis = Client::connect_to_source(&url.locate(peer), url.tls.as_ref(), timeout)?;
    if may_log_in
        && let Reply::Error(why) = redis.call(&[b"INFO"])?
        && (why.starts_with("NOAUTH") || why.starts_with("NOPERM"))
    {
        log_in(&mut redis, url)?;
    }
    Ok(redis)
}

fn log_in(redis: &mut Client, url: &Url) -> io::Result<()> {
    if !url.login.is_empty() {
        let login = url.login.iter().map(Vec::as_slice);
        let words: Vec<_> = [&b"AUTH"[..]].into_iter().chain(login).collect();
        let mut reply = redis.call(&words)?;

        if let Reply::Error(why) = &mut reply {
            // A server without `AUTH` quotes the arguments.
            why.truncate(why.find(", with args").unwrap_or(why.len()));
            if url.has_percent && !is_temporary(why) {
                *why += &format!(" ({})", super::PERCENT_HINT);
            }
        }
        text(reply)?;
    }
    Ok(())
}

fn text(reply: Reply) -> io::Result<Vec<u8>> {
    match reply {
        Reply::Text(text) => Ok(text),
        other => Err(unexpected(other)),
    }
}

pub(super) fn unexpected(reply: Reply) -> io::Error {
    match reply {
        Reply::Error(why) if is_temporary(&why) => temporary(why),
        Reply::Error(why) => io::Error::other(why),
        _ => io::Error::other("unexpected reply"),
    }
}
