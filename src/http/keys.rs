//! Translates `/keys` requests to store requests, and their results to responses. No I/O.
//!
//! The `ETag` is the key's modification revision. Its version would not work, because that restarts
//! when the key is deleted and recreated.

use bytes::{BufMut, Bytes, BytesMut};
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode_str, percent_encode};
use serde_json::{Value, json};

use super::request::{Method, Request};
use super::response::{Response, Status};
use crate::client::{Error, Kind, RequestKind};
use crate::kv::{
    Comparison, Condition, Expiry, Life, Op, Outcome, Query, Reply, Scan, Step, Test, Transacted,
    Transaction, Versioned,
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
    Value,
    /// Put or delete.
    Change,
}

/// Translates a request, or returns its 400 response.
pub fn translate(request: &Request) -> Result<(KeyOp, RequestKind), Response> {
    let bad = |why: String| Response::text(Status::BadRequest, format!("{why}\n"));
    let name = request.path.strip_prefix("/keys/");
    let key: Bytes = match name {
        None | Some("") => return page(request).map_err(bad),
        Some(name) => decoded(name),
    };
    let step = match request.method {
        Method::Put => Step::Put {
            key: key.clone(),
            value: request.body.clone(),
            life: Life::AsBefore,
        },
        Method::Delete => Step::Delete { key: key.clone() },
        Method::Get | Method::Head | Method::Options => {
            let read = reading(Step::Get { key });
            return Ok((KeyOp::Value, read));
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

fn decoded(text: &str) -> Bytes {
    percent_decode_str(text).collect()
}

fn page(request: &Request) -> Result<(KeyOp, RequestKind), String> {
    let words = request.query.split('&');
    let words = words.filter_map(|word| word.split_once('='));
    let word = |name: &str| {
        words
            .clone()
            .find(|(entry, _)| *entry == name)
            .map(|it| it.1)
    };
    let prefix = decoded(word("prefix").unwrap_or_default());
    let limit = match word("limit").map(str::parse) {
        None => PAGE.0,
        Some(Ok(limit @ 1..)) => PAGE.1.min(limit),
        Some(_) => return Err("limit must be a positive integer".into()),
    };
    let Scan { start, end, .. } = Scan::prefix(prefix.clone());
    let start = match word("after").map(decoded) {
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
        Some(tag) => {
            let revision = tag.strip_prefix('"').and_then(|tag| tag.strip_suffix('"'));
            let revision = revision.and_then(|text| text.parse().ok());
            let revision = revision.ok_or("If-Match must be an ETag or *")?;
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
        (KeyOp::Value, Some(Outcome::Found(found))) => found.map_or_else(missing, value),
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

fn failed(error: &Error) -> Response {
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
