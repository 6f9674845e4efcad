//! Converts deadlines between the clocks of Redis, this host and raftkv. The servers expire keys
//! independently, so a wrong clock would otherwise change every TTL.

use std::io;

use crate::cli::migrate::unix_ms;
use crate::cli::resp::{Client, Reply};
use crate::resp::number::integer;

/// Clocks that are closer count as equal, which keeps absolute times exact.
const NEGLIGIBLE_MS: i64 = 100;

/// How far each server's clock is ahead of this host's.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub struct Clocks {
    pub source_ahead_ms: i64,
    pub target_ahead_ms: i64,
}

/// How far the clock that `read` returns in Unix milliseconds is ahead or behind. The result
/// departs from `known_ms` only as far as is certain, so a slow reply does not change it.
pub fn ahead_ms<E>(known_ms: i64, read: impl FnOnce() -> Result<i64, E>) -> Result<i64, E> {
    let before = unix_ms();
    let time = read()?.saturating_sub(known_ms);
    let ahead = time - time.clamp(before, unix_ms().max(before));
    Ok(if ahead.abs() > NEGLIGIBLE_MS { known_ms + ahead } else { known_ms })
}

/// The source's Unix time in milliseconds, or this host's if the source does not report it.
pub fn of_source(redis: &mut Client) -> io::Result<i64> {
    if let Reply::Text(info) = redis.call(&[b"INFO", b"server"])? {
        let mut lines = info.split(|byte| *byte == b'\n');
        let time = lines.find_map(|line| line.strip_prefix(b"server_time_usec:"));
        if let Some(micros) = time.and_then(|digits| integer(digits.trim_ascii())) {
            return Ok(micros / 1000);
        }
    }

    // `INFO` has the time from Redis 6.2 on. `TIME` needs a right of its own.
    if let Reply::Array(2) = redis.call(&[b"TIME"])?
        && let (Reply::Text(seconds), Reply::Text(micros)) = (redis.read()?, redis.read()?)
        && let Some((seconds, micros)) = integer(&seconds).zip(integer(&micros))
    {
        return Ok(seconds.saturating_mul(1000).saturating_add(micros / 1000));
    }
    Ok(unix_ms())
}
