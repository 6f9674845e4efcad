//! Converts Redis expiry arguments to TTLs. The store has only relative TTLs, so absolute times
//! (`EXAT`, `PXAT`) use this node's wall clock. No other part of the front end reads it directly.

use std::time::{SystemTime, UNIX_EPOCH};

use super::resp::parser::integer_arg;
use super::resp::value::Value;

/// Unix time in microseconds.
pub fn now_us() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| {
        i64::try_from(since.as_micros()).unwrap_or(i64::MAX)
    })
}

/// Unix time in milliseconds.
pub fn now_ms() -> i64 {
    now_us() / 1000
}

/// The unit of an expiry argument. The `At` variants are Unix timestamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    Seconds,
    Millis,
    AtSeconds,
    AtMillis,
}

impl Unit {
    /// The unit that an option has: `EX`, `PX`, `EXAT` or `PXAT`.
    pub fn of_option(option: &[u8]) -> Option<Self> {
        let names: [(&[u8], Self); 4] = [
            (b"EX", Self::Seconds),
            (b"PX", Self::Millis),
            (b"EXAT", Self::AtSeconds),
            (b"PXAT", Self::AtMillis),
        ];
        let found = names
            .iter()
            .find(|(name, _)| option.eq_ignore_ascii_case(name));
        found.map(|(_, unit)| *unit)
    }

    /// Parses an expiry argument of `command` to a TTL in milliseconds; below 1 if it is past.
    pub fn left_ms(self, number: &[u8], command: &str) -> Result<i64, Value> {
        let invalid = || invalid(command);
        let number = integer_arg(number)?;
        let ms = match self {
            Self::Seconds | Self::AtSeconds => number.checked_mul(1000).ok_or_else(invalid)?,
            Self::Millis | Self::AtMillis => number,
        };
        match self {
            // Redis stores the deadline, and rejects one that overflows.
            Self::Seconds | Self::Millis => {
                ms.checked_add(now_ms()).ok_or_else(invalid)?;
                Ok(ms)
            }
            Self::AtSeconds | Self::AtMillis => Ok(ms.saturating_sub(now_ms())),
        }
    }
}

/// As [`Unit::left_ms`], but rejects numbers below 1, as `SET` does.
pub fn positive_ttl_ms(unit: Unit, number: &[u8], command: &str) -> Result<i64, Value> {
    match integer_arg(number)? {
        ..1 => Err(invalid(command)),
        _ => unit.left_ms(number, command),
    }
}

fn invalid(command: &str) -> Value {
    Value::error(format!("ERR invalid expire time in '{command}' command"))
}
