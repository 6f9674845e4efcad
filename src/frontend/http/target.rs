//! The database, the key and the query parameters that a URL names.

use bytes::Bytes;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};

use super::request::Request;
use crate::kv::redis::request::DATABASES;

/// The bytes that are percent-encoded in a URL, including slashes.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC.remove(b'-').remove(b'_').remove(b'.').remove(b'~');

pub struct Target {
    pub database: u8,
    /// `None` for a range of keys.
    pub key: Option<Bytes>,
}

impl Target {
    /// For a path below `/keys` or `/watch`.
    pub fn of(request: &Request) -> Result<Self, String> {
        let database = database(request)?.unwrap_or(0);
        let in_path = request.path.splitn(3, '/').nth(2);
        let in_path = in_path.filter(|key| !key.is_empty()).map(decoded);
        // A proxy may have its own `key` parameter, so the path and `prefix` take precedence.
        let in_query = parameter(request, "key").filter(|_| parameter(request, "prefix").is_none());
        Ok(Self { database, key: in_path.or(in_query) })
    }
}

/// The database that `db` names, if any.
pub fn database(request: &Request) -> Result<Option<u8>, String> {
    match text_parameter(request, "db").map(|text| text.parse()) {
        None => Ok(None),
        Some(Ok(number @ ..DATABASES)) => Ok(Some(number)),
        Some(_) => Err("db must be a number from 0 to 15".into()),
    }
}

fn decoded(text: &str) -> Bytes {
    percent_decode_str(text).collect()
}

pub fn escaped(key: &[u8]) -> String {
    percent_encode(key, ESCAPED).to_string()
}

/// The names and the encoded values in the query.
pub fn parameters(request: &Request) -> impl Iterator<Item = (&str, &str)> {
    request.query.split('&').map(|pair| pair.split_once('=').unwrap_or((pair, "")))
}

/// The first value of a query parameter, in which `+` is a space.
pub fn parameter(request: &Request, name: &str) -> Option<Bytes> {
    let (_, value) = parameters(request).find(|(entry, _)| *entry == name)?;
    Some(decoded(&value.replace('+', " ")))
}

pub fn text_parameter(request: &Request, name: &str) -> Option<String> {
    parameter(request, name).map(|value| String::from_utf8_lossy(&value).into_owned())
}

/// The URL of a key. The name is in the query, because clients and proxies resolve `..` and `//` in
/// a path even if they are encoded, which leads to another key.
pub fn path_of(database: u8, key: &[u8]) -> String {
    in_database(database, format!("/keys?key={}", escaped(key)))
}

/// Adds the `db` parameter to a URL, unless the database is 0.
pub fn in_database(database: u8, url: String) -> String {
    match database {
        0 => url,
        _ if url.contains('?') => format!("{url}&db={database}"),
        _ => format!("{url}?db={database}"),
    }
}
