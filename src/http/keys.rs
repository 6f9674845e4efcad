//! Translates `/keys` requests to store requests, and their results to responses. No I/O.
//!
//! The `ETag` is the key's modification revision. Its version would not work, because that restarts
//! when the key is deleted and recreated.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use serde_json::{Value, json};

use super::request::{Method, Request};
use super::response::{Response, Status};
use crate::client::{Error, Kind, RequestKind};
use crate::input;
use crate::kv::{
    Comparison, Condition, Expiry, Life, Op, Outcome, Query, Reply, Scan, Step, Test, Transacted,
    Transaction, Versioned, Watch,
};
use crate::users::LOG_IN;

/// The default and maximum page size.
const PAGE: (u32, u32) = (100, 1000);

/// The bytes that are percent-encoded in a key's path, including slashes.
const ESCAPED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'_')
    .remove(b'.')
    .remove(b'~');

#[derive(Debug)]
pub enum KeyOp {
    /// List keys: the prefix and the page size.
    Page(Bytes, u32),
    /// Get, with the request's `If-None-Match`.
    Value(Option<String>),
    /// See [`preview`](super::preview).
    Preview,
    /// Put or delete.
    Change,
    /// Start a stream. The read checks the permission, and finds the current revision.
    Watch(Watch),
}

pub fn is_watch(path: &str) -> bool {
    path == "/watch" || path.starts_with("/watch/")
}

fn watch(request: &Request) -> Result<(KeyOp, RequestKind), String> {
    let from = match text_parameter(request, "from").map(|text| text.parse()) {
        None => 0,
        Some(Ok(revision @ 1..)) => revision,
        Some(_) => return Err("from must be a revision: a positive integer".into()),
    };
    let key = request.path.strip_prefix("/watch/");
    let watch = match (
        key.filter(|it| !it.is_empty()),
        parameter(request, "prefix"),
    ) {
        (Some(_), Some(_)) => return Err("a key and prefix cannot be used together".into()),
        (Some(key), None) => Watch::key(decoded(key), from),
        (None, prefix) => Watch::prefix(prefix.unwrap_or_default(), from),
    };
    let read = reading(Step::Range {
        start: watch.start.clone(),
        end: watch.end.clone(),
        limit: 1,
        keys_only: true,
    });
    Ok((KeyOp::Watch(watch), read))
}

/// Translates a request, or returns its 400 response.
pub fn translate(request: &Request) -> Result<(KeyOp, RequestKind), Response> {
    let bad = |why: String| Response::text(Status::BadRequest, format!("{why}\n"));
    if text_parameter(request, "db").is_some_and(|number| number != "0") {
        return Err(bad(
            "db needs preview: this request serves only database 0".into()
        ));
    }
    if is_watch(&request.path) {
        return watch(request).map_err(bad);
    }
    let name = request.path.strip_prefix("/keys/");
    let key: Bytes = match name {
        Some("") if matches!(request.method, Method::Put | Method::Delete) => {
            let why = "the key is missing: use /keys/KEY. To delete by prefix, use kvcli";
            return Err(bad(why.into()));
        }
        None | Some("") => return page(request).map_err(bad),
        Some(name) => decoded(name),
    };
    let step = match request.method {
        Method::Put => Step::Put {
            key: key.clone(),
            value: request.body.clone(),
            life: life(request).map_err(bad)?,
        },
        Method::Delete => Step::Delete { key: key.clone() },
        Method::Get | Method::Head | Method::Options => {
            let read = reading(Step::Get { key });
            return Ok((KeyOp::Value(request.if_none_match.clone()), read));
        }
    };
    let change = Transaction {
        conditions: conditions(request, &key).map_err(bad)?,
        then: vec![step],
        // Read the metadata for the ETag of the 412 response.
        otherwise: vec![Step::Range {
            end: Some(after(&key)),
            start: key,
            limit: 1,
            keys_only: true,
        }],
        ..Transaction::default()
    };
    Ok((KeyOp::Change, RequestKind::Write(Op::Transact(change))))
}

fn reading(step: Step) -> RequestKind {
    RequestKind::Read(Query::Transact(Transaction {
        then: vec![step],
        ..Transaction::default()
    }))
}

/// The first key after this one.
fn after(key: &[u8]) -> Bytes {
    let mut after = BytesMut::with_capacity(key.len() + 1);
    after.extend_from_slice(key);
    after.put_u8(0);
    after.freeze()
}

pub fn decoded(text: &str) -> Bytes {
    percent_decode_str(text).collect()
}

/// The value of a query parameter, in which `+` is a space.
fn parameter(request: &Request, name: &str) -> Option<Bytes> {
    let pairs = request.query.split('&');
    let mut pairs = pairs.map(|pair| pair.split_once('=').unwrap_or((pair, "")));
    let (_, value) = pairs.find(|(entry, _)| *entry == name)?;
    Some(decoded(&value.replace('+', " ")))
}

pub fn text_parameter(request: &Request, name: &str) -> Option<String> {
    parameter(request, name).map(|value| String::from_utf8_lossy(&value).into_owned())
}

/// The expiry that `ttl` or `lease` asks for.
fn life(request: &Request) -> Result<Life, String> {
    match ["ttl", "lease"].map(|name| text_parameter(request, name)) {
        [None, None] => Ok(Life::AsBefore),
        [Some(ttl), None] => match input::duration(&ttl, Duration::from_secs(1)) {
            Some(ttl) if ttl.as_millis() > 0 => Ok(Life::For(ttl.as_millis() as u64)),
            _ => Err("ttl must be a positive duration: seconds, or 500ms, 10m, 1h30m, 7d".into()),
        },
        [None, Some(id)] => id
            .parse()
            .map(Life::Lease)
            .map_err(|_| "lease must be an ID".into()),
        [Some(_), Some(_)] => Err("ttl and lease cannot be used together".into()),
    }
}

fn page(request: &Request) -> Result<(KeyOp, RequestKind), String> {
    let prefix = parameter(request, "prefix").unwrap_or_default();
    let limit = match text_parameter(request, "limit").map(|text| text.parse()) {
        None => PAGE.0,
        Some(Ok(limit @ 1..)) => PAGE.1.min(limit),
        Some(_) => return Err("limit must be a positive integer".into()),
    };
    let Scan { start, end, .. } = Scan::prefix(prefix.clone());
    let start = match parameter(request, "after") {
        None => start,
        Some(last) if last.starts_with(&prefix) => after(&last),
        Some(_) => return Err("the key in \"after\" does not begin with the prefix".into()),
    };
    let step = Step::Range {
        start,
        end,
        limit,
        keys_only: true,
    };
    Ok((KeyOp::Page(prefix, limit), reading(step)))
}

/// The preconditions from `If-Match` and `If-None-Match`.
fn conditions(request: &Request, key: &Bytes) -> Result<Vec<Condition>, String> {
    let there = |is| Condition {
        key: key.clone(),
        is,
        test: Test::Version(0),
    };
    let mut all = Vec::new();
    match request.if_match.as_deref() {
        None => {}
        Some("*") => all.push(there(Comparison::NotEqual)),
        Some(tags) => {
            let revision = |tag: &str| {
                tag.trim()
                    .strip_prefix('"')?
                    .strip_suffix('"')?
                    .parse()
                    .ok()
            };
            let revisions: Option<Vec<u64>> = tags.split(',').map(revision).collect();
            // A key's revision only rises, so of its ETags only the highest can be current.
            let revision = revisions.and_then(|all| all.into_iter().max());
            let revision = revision.ok_or("If-Match must be ETags or *")?;
            all.push(Condition::unchanged(key.clone(), revision));
        }
    }
    match request.if_none_match.as_deref() {
        None => {}
        Some("*") => all.push(there(Comparison::Equal)),
        Some(_) => return Err("If-None-Match must be * (the key must not exist)".into()),
    }
    Ok(all)
}

/// Builds the response from the store's result.
pub fn answer(op: &KeyOp, result: Result<Reply, Error>) -> Response {
    let Transacted {
        revision,
        held,
        outcomes,
    } = match result {
        Ok(Reply::Transacted(done)) => done,
        Ok(other) => {
            let why = format!("unexpected reply from the cluster: {other:?}\n");
            return Response::text(Status::GatewayTimeout, why);
        }
        Err(error) => return failed(&error),
    };
    let missing = || Response::text(Status::NotFound, "key not found\n");
    match (op, outcomes.into_iter().next()) {
        (KeyOp::Page(prefix, limit), Some(Outcome::Records { records, next })) => {
            let more = records.last().filter(|_| next.is_some());
            let next = more.map(|(last, _)| {
                let (prefix, last) = (escaped(prefix), escaped(last));
                format!("/keys?prefix={prefix}&after={last}&limit={limit}")
            });
            let keys: Vec<Value> = records
                .iter()
                .map(|(key, entry)| listed(key, entry))
                .collect();
            let page = json!({"keys": keys, "next": next}).to_string();
            Response::new(Status::Ok, "application/json", page)
        }
        (KeyOp::Value(Some(known)), Some(Outcome::Found(Some(found))))
            if lists(known, found.modified) =>
        {
            Response::text(Status::NotModified, "").with("etag", tag(found.modified))
        }
        (KeyOp::Value(_), Some(Outcome::Found(found))) => found.map_or_else(missing, value),
        (_, Some(Outcome::Records { records, .. })) if !held => {
            let why = "precondition failed; the key was not changed. Another client may have \
                       created, modified or deleted it\n";
            let response = Response::text(Status::PreconditionFailed, why);
            match records.first() {
                Some((_, entry)) => response.with("etag", tag(entry.modified)),
                None => response,
            }
        }
        (_, Some(Outcome::Put(version))) => Response::text(Status::NoContent, "")
            .with("etag", tag(revision))
            .with("kv-version", version),
        (_, Some(Outcome::Deleted(true))) => Response::text(Status::NoContent, ""),
        (_, Some(Outcome::Deleted(false))) => missing(),
        (_, other) => {
            let why = format!("unexpected reply from the cluster: {other:?}\n");
            Response::text(Status::GatewayTimeout, why)
        }
    }
}

fn tag(revision: u64) -> String {
    format!("\"{revision}\"")
}

/// Whether `If-None-Match` covers this revision. Its comparison is weak (RFC 9110, 13.1.2).
fn lists(tags: &str, revision: u64) -> bool {
    let mut tags = tags.split(',').map(|it| it.trim().trim_start_matches("W/"));
    tags.any(|it| it == "*" || it == tag(revision))
}

fn escaped(key: &[u8]) -> String {
    percent_encode(key, ESCAPED).to_string()
}

/// A list entry. A key that is not UTF-8 is shown escaped; `path` is always exact.
fn listed(key: &[u8], entry: &Versioned) -> Value {
    let (ttl_ms, lease) = match entry.expiry {
        Expiry::Never => (None, None),
        Expiry::In(ms) => (Some(ms), None),
        Expiry::Lease(lease) => (None, Some(lease)),
    };
    json!({
        "key": match std::str::from_utf8(key) {
            Ok(text) => text.to_string(),
            Err(_) => key.escape_ascii().to_string(),
        },
        "path": format!("/keys/{}", escaped(key)),
        "version": entry.version,
        "revision": entry.modified,
        "ttl_ms": ttl_ms,
        "lease": lease,
    })
}

/// A value is never served as HTML, so stored scripts cannot run.
fn value(found: Versioned) -> Response {
    let kind = match std::str::from_utf8(&found.value) {
        Ok(_) => "text/plain; charset=utf-8",
        Err(_) => "application/octet-stream",
    };
    let response = Response::new(Status::Ok, kind, found.value)
        .with("etag", tag(found.modified))
        .with("kv-version", found.version);
    match found.expiry {
        Expiry::Never => response,
        Expiry::In(ms) => response.with("kv-ttl-ms", ms),
        Expiry::Lease(lease) => response.with("kv-lease", lease),
    }
}

pub fn failed(error: &Error) -> Response {
    let (status, why) = match (error, error.kind()) {
        // This node has not heard of the first user yet.
        (Error::Denied { reason, .. }, _) if reason == LOG_IN => {
            (Status::Unauthorized, reason.clone())
        }
        (Error::Denied { reason, .. }, _) => (Status::Forbidden, reason.clone()),
        (Error::No { reason, .. }, _) if error.is_store_full() => {
            (Status::InsufficientStorage, reason.clone())
        }
        (Error::No { reason, .. }, _) => (Status::BadRequest, reason.clone()),
        (_, Kind::Unknown) => (Status::GatewayTimeout, error.to_string()),
        (_, Kind::No) => (Status::BadRequest, error.to_string()),
        _ => (Status::Unavailable, error.to_string()),
    };
    Response::text(status, format!("{why}\n"))
}
