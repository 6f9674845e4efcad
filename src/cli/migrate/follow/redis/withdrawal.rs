//! Disconnects the import from a Redis source while being counted as a replica would do harm.
//!
//! - `SHUTDOWN` pauses writes until all replicas acknowledge them, which the import never does.
//! - `min-replicas-to-write` counts every connected replica, so the import could keep a primary
//!   writable that has lost its real replicas.

use std::io;
use std::net::{Shutdown, TcpStream};
use std::thread;
use std::time::Duration;

use crate::cli::migrate::redis::replies::{Info, Tree};
use crate::cli::migrate::redis::{Url, connect};
use crate::cli::resp::Client;
use crate::resp::number::integer;

const INTERVAL: Duration = Duration::from_millis(100);
const TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Phase {
    /// The RDB file is requested or arriving. Redis does not count the import for writes yet.
    Copying,
    Streaming,
    Reconnecting,
}

/// Why the import must not be connected now, if it must not.
pub fn reason(redis: &mut Client, info: &Info, phase: Phase) -> io::Result<Option<&'static str>> {
    if !info.field("shutdown_in_milliseconds").is_empty() {
        return Ok(Some("it is shutting down"));
    }

    let applies = phase != Phase::Copying && info.primary().is_none();
    let Some(counted) = info.number("min_slaves_good_slaves").filter(|_| applies) else {
        return Ok(None);
    };

    const SETTING: &str = "min-replicas-to-write";
    redis.queue(&[b"CONFIG", b"GET", SETTING.as_bytes()]);
    let setting = Tree::read(redis)?.ok().and_then(|reply| integer(&reply.field(SETTING, "")));
    // `INFO` has the count only if the setting is at least 1.
    let required = setting.map_or(1, i64::unsigned_abs);

    let imports = info.replicas().filter(|replica| replica.is_online && replica.address.is_none());
    let real = counted.saturating_sub(imports.count() as u64);
    let with_imports = counted.saturating_add((phase == Phase::Reconnecting).into());
    Ok((real < required && required <= with_imports).then_some(
        "it has fewer replicas than its min-replicas-to-write, and would count the import as one. \
         Restore its replicas, or lower that setting",
    ))
}

/// Starts a thread that closes `link` once there is a [`reason`], or `phase` returns `None`.
pub fn watch(
    url: Url,
    link: TcpStream,
    phase: impl Fn() -> Option<Phase> + Send + 'static,
) -> io::Result<()> {
    let mut connection: Option<Client> = None;
    let mut must_leave = move |phase: Phase| -> io::Result<bool> {
        let mut redis = connection.take().map_or_else(|| connect(&url, TIMEOUT), Ok)?;
        let info = Info::read(&mut redis)?;
        let reason = reason(&mut redis, &info, phase)?;
        connection = Some(redis);
        Ok(reason.is_some())
    };

    let thread = thread::Builder::new().name("withdrawal".into());
    let spawned = thread.spawn(move || {
        // The reader of the link handles outages.
        while phase().is_some_and(|phase| !must_leave(phase).unwrap_or(false)) {
            thread::sleep(INTERVAL);
        }
        let _ = link.shutdown(Shutdown::Both);
    });
    spawned.map(drop)
}
