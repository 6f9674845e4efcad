//! Reads a database of a running Redis with `SCAN`. Strings are fetched a page at a time. That is
//! no snapshot, so the import reports if the source has changed meanwhile.

use std::io::{self, ErrorKind};
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use bytes::Bytes;
use percent_encoding::percent_decode_str;

use super::redis_collections::Reader;
use super::sink::{Report, Sink};
use crate::cli::error::Failure;
use crate::cli::loader::Key;
use crate::cli::resp::{Client, Reply};
use crate::dial;
use crate::kv::Expiry;
use crate::kv::collection::rows::RowType;
use crate::kv::redis::request::DATABASES;
use crate::tls::{Credentials, Settings};

/// The keys per `SCAN`. Redis buffers their values until they are read.
const COUNT: &[u8] = b"500";

/// `redis://[USER:PASSWORD@]HOST[:PORT][/DB]`, or `rediss://` for TLS.
#[derive(Clone)]
pub struct Url {
    address: String,
    /// The arguments of `AUTH`: none, a password, or a user and a password.
    login: Vec<Vec<u8>>,
    pub database: u32,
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
        let addresses = [host.to_string(), format!("{host}:6379")];
        let address = addresses.into_iter().find(|it| dial::is_valid(it));
        let decoded = |text| percent_decode_str(text).collect::<Vec<u8>>();
        let from_env = std::env::var_os("REDISCLI_AUTH").map(OsStringExt::into_vec);
        let (user, password) = match (login.split_once(':'), from_env) {
            (Some((user, password)), _) => (decoded(user), decoded(password)),
            (None, Some(password)) => (decoded(login), password),
            // As in redis-cli, a single word is the password.
            (None, None) => (Vec::new(), decoded(login)),
        };
        let login = [user, password].into_iter().filter(|it| !it.is_empty());
        Ok(Self {
            address: address.ok_or("the URL has no valid HOST or HOST:PORT")?,
            login: login.collect(),
            database: match database {
                "" => 0,
                text => text
                    .parse()
                    .or(Err("the URL must end in a database number"))?,
            },
            tls,
        })
    }
}

/// Why reading ended early.
pub(super) enum Stop {
    Source(io::Error),
    Sink(Failure),
    /// Only the current key cannot be read, for this reason.
    Key(String),
}

impl From<io::Error> for Stop {
    fn from(error: io::Error) -> Self {
        Self::Source(error)
    }
}

/// The database that the keys go to. `chosen` is that of `--db`.
pub fn target(url: &Url, chosen: Option<u8>) -> Result<u8, Failure> {
    let own = u8::try_from(url.database).ok().filter(|it| *it < DATABASES);
    chosen.or(own).ok_or_else(|| {
        let number = url.database;
        Failure::Input(format!(
            "the cluster has databases 0 to 15, and not {number}: choose one with --db"
        ))
    })
}

pub fn read(url: &Url, timeout: Duration, sink: &mut Sink) -> Result<(), Failure> {
    let database = target(url, sink.database)?;
    let copied = connect(url, timeout).map_err(Stop::Source);
    let copied = copied.and_then(|mut redis| {
        let is_whole =
            !note_other_keys(&mut redis, url.database, sink.report)? && sink.prefix.is_empty();
        let before = Writes::of(&mut redis)?;
        for code in super::libraries::of_redis(&mut redis, sink)? {
            super::libraries::import(code, sink).map_err(Stop::Sink)?;
        }
        copy(&mut redis, database, sink)?;
        report_writes(before.zip(Writes::of(&mut redis)?), is_whole, sink.report);
        Ok(())
    });
    copied.map_err(|stop| match stop {
        Stop::Sink(failure) => failure,
        Stop::Key(why) => Failure::Input(why),
        Stop::Source(error) => unreadable(url, &error),
    })
}

/// The memory that the server uses; `None` if it does not say.
pub fn used_memory(url: &Url, timeout: Duration) -> Result<Option<u64>, Failure> {
    let bytes =
        connect(url, timeout).and_then(|mut redis| info(&mut redis, "memory", "used_memory"));
    bytes.map_err(|error| unreadable(url, &error))
}

/// A number in `INFO`; `None` if the server does not say, or the user may not ask.
pub(super) fn info(redis: &mut Client, section: &str, field: &str) -> io::Result<Option<u64>> {
    let info = text(redis.call(&[b"INFO", section.as_bytes()])?).unwrap_or_default();
    let info = String::from_utf8_lossy(&info);
    let value = info
        .lines()
        .find_map(|it| it.strip_prefix(field)?.strip_prefix(':'));
    Ok(value.and_then(|value| value.parse().ok()))
}

/// What a server tells about its writes so far.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Writes {
    /// Redis's count of changes, which starts anew with each save. Before 0.6.0, raftkv counts
    /// every log entry, which errs on the safe side.
    Counted { saved_at: u64, since: u64 },
    /// The revision of raftkv's last write.
    Last(u64),
}

impl Writes {
    fn of(redis: &mut Client) -> io::Result<Option<Self>> {
        if info(redis, "raft", "raft_last_write")?.is_some() {
            // Unlike `INFO`, a read waits until a follower has applied the acknowledged writes.
            redis.call(&[b"DBSIZE"])?;
            let last = info(redis, "raft", "raft_last_write")?;
            return Ok(last.map(Self::Last));
        }
        let since = info(redis, "persistence", "rdb_changes_since_last_save")?;
        let saved_at = info(redis, "persistence", "rdb_last_save_time")?;
        Ok(saved_at
            .zip(since)
            .map(|(saved_at, since)| Self::Counted { saved_at, since }))
    }

    /// Whether only a write can explain that `later` differs.
    fn proves_write(self, later: Self) -> bool {
        match (self, later) {
            (
                Self::Counted {
                    saved_at: before, ..
                },
                Self::Counted { saved_at, since },
            ) => before == saved_at || since > 0,
            (Self::Last(_), Self::Last(_)) => true,
            _ => false,
        }
    }
}

/// `is_whole`: whether every change at the server concerns the import.
fn report_writes(counts: Option<(Writes, Writes)>, is_whole: bool, report: &Report) {
    const ADVICE: &str = "Stop its writers and import again, or use --follow";
    match counts {
        Some((before, after)) if before == after => {}
        Some((before, after)) if is_whole && before.proves_write(after) => {
            report.is_inconsistent.set(true);
            report.note(&format!(
                "the source changed while it was read, so the copy is inconsistent, and can lack \
                 elements that nobody touched. {ADVICE}"
            ));
        }
        _ => report.note(&format!(
            "warning: the source may have changed while it was read. If the imported keys did, the \
             copy is inconsistent. {ADVICE}"
        )),
    }
}

pub(super) fn unreadable(url: &Url, error: &io::Error) -> Failure {
    let why = match error.kind() {
        ErrorKind::WouldBlock => "timed out".into(),
        _ => error.to_string(),
    };
    Failure::Input(format!("cannot read Redis at {}: {why}", url.address))
}

pub(super) fn connect(url: &Url, timeout: Duration) -> io::Result<Client> {
    let tls = url.tls.clone().map(Credentials::read);
    let tls = tls.transpose().map_err(io::Error::other)?;
    let mut redis = Client::connect(&url.address, tls.as_ref(), timeout)?;
    if !url.login.is_empty() {
        let login = url.login.iter().map(Vec::as_slice);
        let words: Vec<_> = [&b"AUTH"[..]].into_iter().chain(login).collect();
        text(redis.call(&words)?)?;
    }
    if url.database != 0 {
        text(redis.call(&[b"SELECT", url.database.to_string().as_bytes()])?)?;
    }
    Ok(redis)
}

fn text(reply: Reply) -> io::Result<Vec<u8>> {
    match reply {
        Reply::Text(text) => Ok(text),
        other => Err(unexpected(other)),
    }
}

pub(super) fn unexpected(reply: Reply) -> io::Error {
    match reply {
        Reply::Error(why) => io::Error::other(why),
        _ => io::Error::other("unexpected reply"),
    }
}

/// Points out keys that are not in this database, and returns whether the server has any. A user
/// may lack the right to `INFO`.
pub(super) fn note_other_keys(
    redis: &mut Client,
    database: u32,
    report: &Report,
) -> io::Result<bool> {
    let mut has_others = false;
    let info = text(redis.call(&[b"INFO"])?).unwrap_or_default();
    for line in String::from_utf8_lossy(&info).lines() {
        let other = line
            .strip_prefix("db")
            .and_then(|it| it.split_once(":keys="));
        if let Some(Ok(other)) = other.map(|(number, _)| number.parse::<u32>())
            && other != database
        {
            let note = format!("database {other} has keys too: end the URL in /{other} for them");
            report.note(&note);
            has_others = true;
        } else if line == "cluster_enabled:1" {
            let note = "this is one node of a Redis Cluster: import each primary";
            report.note(note);
        }
    }
    Ok(has_others)
}

/// A page of the keys that match a pattern, and the next cursor.
pub(super) fn scan(
    redis: &mut Client,
    cursor: &[u8],
    pattern: &[u8],
) -> io::Result<(Vec<u8>, Vec<Bytes>)> {
    let next = match redis.call(&[b"SCAN", cursor, b"MATCH", pattern, b"COUNT", COUNT])? {
        Reply::Array(2) => text(redis.read()?)?,
        other => return Err(unexpected(other)),
    };
    let keys = match redis.read()? {
        Reply::Array(count) => (0..count).map(|_| text(redis.read()?).map(Bytes::from)),
        other => return Err(unexpected(other)),
    };
    Ok((next, keys.collect::<io::Result<_>>()?))
}

fn copy(redis: &mut Client, database: u8, sink: &mut Sink) -> Result<(), Stop> {
    let pattern = super::pattern(sink.prefix);
    let (mut cursor, mut has_field_ttls) = (b"0".to_vec(), true);
    loop {
        let names;
        (cursor, names) = scan(redis, &cursor, &pattern)?;
        let keys = names
            .into_iter()
            .map(|name| Key { database, name })
            .collect();
        let collections = copy_strings(redis, keys, sink)?;
        copy_collections(redis, collections, &mut has_field_ttls, sink)?;
        if cursor == b"0" {
            return Ok(());
        }
        if sink.interrupt.is_set() {
            return Err(Stop::Sink(Failure::Interrupted));
        }
    }
}

fn expiry(ttl: i64) -> Expiry {
    u64::try_from(ttl).map_or(Expiry::Never, Expiry::In)
}

/// Returns the keys of other types.
fn copy_strings(
    redis: &mut Client,
    keys: Vec<Key>,
    sink: &mut Sink,
) -> Result<Vec<(Key, Expiry)>, Stop> {
    for key in &keys {
        redis.queue(&[b"PTTL", &key.name]);
        redis.queue(&[b"GET", &key.name]);
    }
    let mut other_types = Vec::new();
    for key in keys {
        match (redis.read()?, redis.read()?) {
            // Deleted or expired since the scan.
            (_, Reply::Null) | (Reply::Integer(-2), _) => {}
            (Reply::Integer(ttl), Reply::Text(value)) => {
                sink.put(key, value.into(), expiry(ttl))
                    .map_err(Stop::Sink)?;
            }
            (Reply::Integer(ttl), Reply::Error(why)) if why.starts_with("WRONGTYPE") => {
                other_types.push((key, expiry(ttl)));
            }
            (Reply::Error(why), _) | (_, Reply::Error(why)) => sink.report.skip_key(&key, &why),
            (_, Reply::TooLong(len)) => {
                let why = format!("the value has {len} bytes, more than any cluster takes");
                sink.report.skip_key(&key, &why);
            }
            (_, other) => return Err(unexpected(other).into()),
        }
    }
    Ok(other_types)
}

fn copy_collections(
    redis: &mut Client,
    keys: Vec<(Key, Expiry)>,
    has_field_ttls: &mut bool,
    sink: &mut Sink,
) -> Result<(), Stop> {
    for (key, _) in &keys {
        redis.queue(&[b"TYPE", &key.name]);
    }
    let types = keys.iter().map(|_| redis.read());
    let types = types.collect::<io::Result<Vec<_>>>()?;
    for ((key, expiry), reply) in keys.into_iter().zip(types) {
        let copied = match text(reply) {
            // Deleted or expired since the scan.
            Ok(name) if name == b"none" => Ok(()),
            Ok(name) => copy_collection(redis, (&key, expiry), &name, has_field_ttls, sink),
            Err(why) => Err(Stop::Key(why.to_string())),
        };
        match copied {
            Err(Stop::Key(why)) => {
                sink.abandon();
                sink.report.skip_key(&key, &why);
            }
            other => other?,
        }
    }
    Ok(())
}

fn copy_collection(
    redis: &mut Client,
    (key, expiry): (&Key, Expiry),
    type_name: &[u8],
    has_field_ttls: &mut bool,
    sink: &mut Sink,
) -> Result<(), Stop> {
    let row_type = RowType::named(type_name).ok_or_else(|| {
        Stop::Key(match type_name {
            b"string" => "it was replaced while it was being read: import it again".into(),
            _ => format!("the type {} is not supported", type_name.escape_ascii()),
        })
    })?;
    sink.begin(key.clone(), expiry).map_err(Stop::Sink)?;
    let key = &key.name;
    let mut reader = Reader {
        redis,
        sink,
        key,
        has_field_ttls,
    };
    reader.copy(row_type)?;
    sink.finish().map_err(Stop::Sink)
}
