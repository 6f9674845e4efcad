//! Parsers for operand and option values. No error quotes its word, which may be a secret.

use std::str::FromStr;
use std::time::Duration;

use bytes::Bytes;

use super::duration;
use crate::kv::LeaseId;

/// Parses UTF-8 text. Here and below, `what` names the argument in errors.
pub(crate) fn text<'a>(bytes: &'a [u8], what: &str) -> Result<&'a str, String> {
    std::str::from_utf8(bytes).map_err(|_| format!("{what} is not UTF-8"))
}

/// Parses an integer.
pub(crate) fn number<N: FromStr>(bytes: &[u8], what: &str) -> Result<N, String> {
    let number = text(bytes, what)?.parse();
    number.map_err(|_| {
        if bytes.iter().all(u8::is_ascii_digit) && !bytes.is_empty() {
            format!("{what} is out of range")
        } else {
            format!("{what} must be an integer")
        }
    })
}

/// Parses a duration.
pub(crate) fn duration(bytes: &[u8], what: &str) -> Result<Duration, String> {
    duration::parse(text(bytes, what)?).map_err(|problem| format!("{what}: {problem}"))
}

/// Parses a lease ID: decimal, or hexadecimal after `0x`, because etcdctl prints that.
pub(crate) fn lease_id(bytes: &[u8]) -> Result<LeaseId, String> {
    let hex = text(bytes, "the lease ID")?.strip_prefix("0x");
    let hex = hex.and_then(|digits| LeaseId::from_str_radix(digits, 16).ok());
    match hex.map_or_else(|| number(bytes, "the lease ID"), Ok)? {
        0 => Err("no lease has the id 0".into()),
        id => Ok(id),
    }
}

/// Negates the amount of a `decr`.
pub(crate) fn negative(amount: i64) -> Result<i64, String> {
    let negative = amount.checked_neg();
    negative.ok_or_else(|| format!("{amount} is out of range for a decrement"))
}

/// Checks the range of a deletion, whose bounds may come from a script's unset variable.
pub(crate) fn deleted_range(
    start: Bytes,
    end: Option<Bytes>,
) -> Result<(Bytes, Option<Bytes>), String> {
    match deleted_end(end)? {
        None if start.is_empty() => {
            Err("an empty prefix or start matches every key: to delete all, use delete --all"
                .into())
        }
        Some(_) if start.is_empty() => {
            Err("--from is empty: name the start, or omit --from for a range without one".into())
        }
        end => Ok((start, end)),
    }
}

/// Checks the end of a deletion's range.
pub(crate) fn deleted_end(end: Option<Bytes>) -> Result<Option<Bytes>, String> {
    match end.as_deref() {
        Some([]) => Err("--to is empty: name the end, or omit --to for a range without one".into()),
        _ => Ok(end),
    }
}

/// Parses a database number.
pub(crate) fn database(word: &[u8]) -> Result<u8, String> {
    let number = str::from_utf8(word).ok().and_then(|text| text.parse().ok());
    let number = number.filter(|number| *number < crate::kv::redis::request::DATABASES);
    number.ok_or_else(|| "the database must be a number from 0 to 15".into())
}
