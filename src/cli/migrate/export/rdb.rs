//! `kvcli export --format rdb`: chooses the file's dialect, and names what that cannot hold.

use std::io::Write;
use std::time::Duration;

use bytes::Bytes;
use indicatif::ProgressBar;

use super::super::unix_ms;
use super::{Exported, Keys, Source};
use crate::cli::error::{Failure, tell};
use crate::cli::loader::Key;
use crate::cli::parse::spec::Arguments;
use crate::kv::collection::Kind;
use crate::kv::redis::rdb::Dialect;
use crate::kv::redis::rdb::writer::{Writer, disputed_len};
use crate::kv::redis::state::libraries::Libraries;
use crate::kv::{Content, Expiry, Record};
use crate::util::input;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Options {
    /// `None`: the oldest that holds the data.
    dialect: Option<Dialect>,
    leased_ttl_ms: Option<u64>,
}

impl Options {
    pub fn parse(arguments: &mut Arguments) -> Result<Self, String> {
        let server = |name: Bytes| {
            let advice = "--for must be a server from Redis 5.0 on with its major and minor \
                          version, such as redis-7.2 or valkey-9.1";
            Dialect::of_server(&String::from_utf8_lossy(&name)).ok_or(advice)
        };
        let time = |text: Bytes| {
            input::duration(&String::from_utf8_lossy(&text), Duration::from_secs(1))
                .and_then(|time| u64::try_from(time.as_millis()).ok())
                .filter(|ms| *ms > 0)
                .ok_or("--leased-ttl must be a time such as 30s or 1h")
        };

        Ok(Self {
            dialect: arguments.take("--for").map(server).transpose()?,
            leased_ttl_ms: arguments.take("--leased-ttl").map(time).transpose()?,
        })
    }

    /// A key's TTL in the file, or why the file cannot hold the key. TTLs count from `age_ms` ago.
    fn admit(self, record: &Record, age_ms: i64) -> Result<Option<u64>, &'static str> {
        if matches!(&record.content, Content::Collection(collection) if collection.has_field_ttls())
            && self.dialect.is_some_and(|dialect| dialect < Dialect::Redis7_4)
        {
            return Err("the TTLs of its fields need Redis 7.4 or Valkey 9.0: see HPERSIST");
        }
        match record.expiry {
            Expiry::Never => Ok(None),
            Expiry::In(ms) => Ok(Some(ms)),
            Expiry::Lease(_) if let Some(ms) = self.leased_ttl_ms => {
                Ok(Some(ms.saturating_add_signed(age_ms)))
            }
            Expiry::Lease(_) => Err("it has a lease, which Redis lacks: see --leased-ttl"),
        }
    }
}

fn name(record: &Record) -> Key {
    Key { database: record.database, name: record.key.clone() }
}

fn note(bar: &ProgressBar, text: &str) {
    bar.suspend(|| tell(text));
}

/// The oldest dialect that holds the keys. It takes a pass of its own, because the version comes
/// first in the file, which may be a pipe.
fn oldest_dialect(keys: &mut Keys, bar: &ProgressBar) -> Result<Dialect, Failure> {
    let mut oldest = Dialect::Redis5;
    let mut cause = None;
    keys.visit(|record, _| {
        let needed = match &record.content {
            Content::String(_) => Dialect::Redis5,
            // As for `DUMP`: a server that would crash on the key refuses this version.
            Content::Collection(collection) if disputed_len(collection).is_some() => {
                Dialect::Redis8_8
            }
            Content::Collection(collection) => Dialect::for_type_of(collection),
        };
        if needed > oldest {
            oldest = needed;
            cause = Some(name(record));
        }
        Ok(())
    })?;

    if let Some(key) = cause.filter(|_| oldest >= Dialect::Redis7_4) {
        let what = if oldest == Dialect::Redis7_4 { "the field TTLs" } else { "a string" };
        let warning = format!(
            "warning: because of {what} in key {key}, only {} loads this file. For Valkey or an \
             older Redis, name the server, as in --for valkey-9.1",
            oldest.readers()
        );
        note(bar, &warning);
    }
    Ok(oldest)
}

/// What the user must know of a key that is written.
fn caveat(record: &Record, dialect: Dialect) -> Option<String> {
    let Content::Collection(collection) = &record.content else {
        return None;
    };
    if let Some(len) = disputed_len(collection) {
        return Some(format!(
            "has a string of {len} bytes, whose encoding changed in Redis 8.8 and Valkey 9.1. \
             Load the file only into the version that it is for: another may crash on this key"
        ));
    }
    (collection.kind == Kind::Stream && dialect < Dialect::Redis7_0)
        .then(|| "loses its counts of added and read entries, which need Redis 7.0".into())
}

pub(super) fn write(
    keys: &mut Keys,
    libraries: &Libraries,
    options: Options,
    keeps_ttls: bool,
    out: &mut dyn Write,
    bar: &ProgressBar,
) -> Result<Exported, Failure> {
    let dialect = match options.dialect {
        Some(dialect) => dialect,
        None if libraries.is_empty() => oldest_dialect(keys, bar)?,
        None => oldest_dialect(keys, bar)?.max(Dialect::Redis7_0),
    };
    let mut writer = Writer::new(out, dialect)?;

    let mut skipped = 0;
    let mut skip = |what: String, why: &str| {
        skipped += 1;
        note(bar, &format!("skipped {what}: {why}"));
    };

    for library in libraries.iter() {
        let what = format!("library {}", library.name);
        if dialect < Dialect::Redis7_0 {
            skip(what, "functions need Redis 7.0");
        } else {
            writer.library(&library.code)?;
            let limit = "The server starts only if it is valid Lua 5.1: see --no-libraries";
            note(bar, &format!("{what} exported. {limit}"));
        }
    }

    // The format has only deadlines. A TTL that counts from now needs this host's clock, unless
    // the source is a running cluster.
    let host_ms = unix_ms();
    let is_backup = matches!(keys.source, Source::Backup(_));
    let revision = keys.visit(|record, saved_ms| {
        let saved_ms = saved_ms.map_or(host_ms, u64::cast_signed);
        let now_ms = if is_backup { host_ms } else { saved_ms };
        let since_ms = if keeps_ttls { now_ms } else { saved_ms };
        match options.admit(record, now_ms - since_ms) {
            Ok(ttl_ms) => {
                if let Some(caveat) = caveat(record, dialect) {
                    note(bar, &format!("warning: key {} {caveat}", name(record)));
                }
                writer.key(record, ttl_ms, since_ms)?;
                bar.inc(1);
            }
            Err(why) => skip(format!("key {}", name(record)), why),
        }
        Ok(())
    })?;

    writer.finish()?;
    Ok(Exported { keys: bar.position(), revision, dialect: Some(dialect), skipped })
}
