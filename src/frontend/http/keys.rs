//! Translates `/keys` requests to store requests, and their results to responses. No I/O.
//!
//! The `ETag` is the key's modification revision. Its version would not work, because that restarts
//! when the key is deleted and recreated.

use std::time::Duration;

use bytes::Bytes;

use super::listing::Listing;
use super::request::{Method, Request};
use super::response::{Response, Status};
use super::target::{Target, parameter, parameters, text_parameter};
use super::{du, preview};
use crate::client::{Cause, Database, Error, Kind, SizeReport};
use crate::kv::{
    Comparison, Condition, Expiry, Life, Op, Outcome, Query, Reply, Step, Test, Transacted,
    Transaction, Versioned, Watch,
};
use crate::util::input;

/// What to do with the store's result.
#[derive(Debug)]
pub enum KeyOp {
    /// A read of the keys of a list.
    List(Listing),
    /// The read of their types.
    Types(Listing),
    /// A page of a report on memory.
    Du(Box<SizeReport>),
    /// Get, with the request's `If-None-Match`.
    Value(Option<String>),
    /// See [`preview`].
    Preview,
    /// The preview of a stream, with at most this many of its newest entries.
    NewestEntries(u32),
    /// Put, delete, or a change of the expiry.
    Change,
    /// Start a stream. The read checks the permission, and finds the current revision.
    Watch(Watch),
}

/// A request to the store. The database is `None` for database 0.
pub enum StoreRequest {
    Read(Option<Database>, Query),
    Write(Option<Database>, Op),
    /// An encoded query that names its database, such as a Redis query.
    Encoded(Bytes),
}

pub fn is_watch(path: &str) -> bool {
    path == "/watch" || path.starts_with("/watch/")
}

fn watch(request: &Request, target: Target) -> Result<(KeyOp, StoreRequest), String> {
    if target.database != 0 {
        let why = "watches exist only in database 0: in others, use Redis keyspace notifications";
        return Err(why.into());
    }

    let from = match text_parameter(request, "from").map(|text| text.parse()) {
        None => 0,
        Some(Ok(revision @ 1..)) => revision,
        Some(_) => return Err("from must be a revision: a positive integer".into()),
    };
    let watch = match (target.key, parameter(request, "prefix")) {
        (Some(_), Some(_)) => return Err("a key and prefix cannot be used together".into()),
        (Some(key), None) => Watch::key(key, from),
        (None, prefix) => Watch::prefix(prefix.unwrap_or_default(), from),
    };

    let step = Step::Range {
        start: watch.start.clone(),
        end: watch.end.clone(),
        limit: 1,
        keys_only: true,
    };
    Ok((KeyOp::Watch(watch), reading(0, step)))
}

/// Translates a request. The error is the text of a 400 response.
pub fn translate(request: &Request) -> Result<(KeyOp, StoreRequest), String> {
    if request.path == "/du" {
        let sizes = du::sizes(request)?;
        let read = StoreRequest::Encoded(sizes.next_query());
        return Ok((KeyOp::Du(Box::new(sizes)), read));
    }

    let target = Target::of(request)?;
    if is_watch(&request.path) {
        return watch(request, target);
    }

    let database = target.database;
    let writes = matches!(request.method, Method::Put | Method::Patch | Method::Delete);
    let Some(key) = target.key else {
        if writes {
            return Err("the key is missing: use /keys/KEY. To delete by prefix, use kvcli".into());
        }
        let listing = Listing::of(request, database)?;
        let read = listing.read();
        return Ok((KeyOp::List(listing), read));
    };

    if writes {
        check_parameters(request)?;
    }
    let is_preview = parameter(request, "preview").is_some();
    let step = match request.method {
        Method::Put => {
            Step::Put { key: key.clone(), value: request.body.clone(), life: life(request)? }
        }
        Method::Patch => match life(request)? {
            Life::AsBefore => return Err("PATCH needs ttl=DURATION, ttl=none or lease=ID".into()),
            life => Step::Expire { key: key.clone(), life },
        },
        Method::Delete => Step::Delete { key: key.clone() },
        _ if is_preview => {
            let (op, query) = preview::query(request, database, key)?;
            return Ok((op, StoreRequest::Encoded(query)));
        }
        Method::Post => return Err("POST is for the etcd routes only".into()),
        Method::Get | Method::Head | Method::Options => {
            let read = reading(database, Step::Get { key });
            return Ok((KeyOp::Value(request.if_none_match.clone()), read));
        }
    };

    let change = Transaction {
        conditions: conditions(request, &key)?,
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
    let write = StoreRequest::Write(Database::other_than_0(database), Op::Transact(change));
    Ok((KeyOp::Change, write))
}

/// Refuses a write of which a part would be ignored. Reads tolerate such parts, as cache busters.
fn check_parameters(request: &Request) -> Result<(), String> {
    let known: &[&str] = match request.method {
        Method::Delete => &["db", "key", "if_ttl_ms"],
        _ => &["db", "key", "if_ttl_ms", "ttl", "lease"],
    };
    let mut seen = Vec::new();
    let names = parameters(request).map(|(name, _)| name).filter(|name| !name.is_empty());
    for (position, name) in (1..).zip(names) {
        if !known.contains(&name) {
            // A value that lacks its encoding may be a secret, so the name is not quoted.
            let known = known.join(", ");
            return Err(format!(
                "parameter {position} is unknown, so nothing was changed: this method takes only \
                 {known}. Percent-encode a ? or & in a key"
            ));
        }
        if seen.contains(&name) {
            return Err(format!("{name} is given twice, so nothing was changed"));
        }
        seen.push(name);
    }

    // `?ttl=30` after a listed path would become part of the key's name.
    if let Some(name) = known.iter().find(|name| request.query.contains(&format!("?{name}="))) {
        return Err(format!(
            "{name} follows a second ?, so nothing was changed: join parameters with &, and \
             percent-encode a ? in a key"
        ));
    }
    Ok(())
}

pub fn reading(database: u8, step: Step) -> StoreRequest {
    let transaction = Transaction { then: vec![step], ..Transaction::default() };
    let database = Database::other_than_0(database);
    StoreRequest::Read(database, Query::Transact(transaction))
}

/// The first key after this one.
pub fn after(key: &[u8]) -> Bytes {
    [key, b"\0"].concat().into()
}

/// The expiry that `ttl` or `lease` asks for.
fn life(request: &Request) -> Result<Life, String> {
    match ["ttl", "lease"].map(|name| text_parameter(request, name)) {
        [None, None] => Ok(Life::AsBefore),
        [Some(ttl), None] if ttl == "none" => Ok(Life::UntilDeleted),
        [Some(ttl), None] => match input::duration(&ttl, Duration::from_secs(1)) {
            Some(ttl) if ttl.as_millis() > 0 => Ok(Life::For(ttl.as_millis() as u64)),
            _ => Err("ttl must be a positive duration: seconds, or 500ms, 10m, 1h30m, 7d".into()),
        },
        [None, Some(id)] => id.parse().map(Life::Lease).map_err(|_| "lease must be an ID".into()),
        [Some(_), Some(_)] => Err("ttl and lease cannot be used together".into()),
    }
}

/// The preconditions from `If-Match`, `If-None-Match` and `if_ttl_ms`.
fn conditions(request: &Request, key: &Bytes) -> Result<Vec<Condition>, String> {
    let version_against_0 = |is| Condition { key: key.clone(), is, test: Test::Version(0) };
    let mut conditions = Vec::new();

    match request.if_match.as_deref() {
        None => {}
        Some("*") => conditions.push(version_against_0(Comparison::NotEqual)),
        Some(tags) => {
            let revisions: Option<Vec<u64>> = tags.split(',').map(revision_of).collect();
            // A key's revision only rises, so of its ETags only the highest can be current.
            let revision = revisions.and_then(|revisions| revisions.into_iter().max());
            let revision = revision.ok_or("If-Match must be ETags or *")?;
            conditions.push(Condition::unchanged(key.clone(), revision));
        }
    }

    match request.if_none_match.as_deref() {
        None => {}
        Some("*") => conditions.push(version_against_0(Comparison::Equal)),
        Some(_) => return Err("If-None-Match must be * (the key must not exist)".into()),
    }

    // A change of the expiry keeps the key's revision, so the ETag does not show it.
    let time_left = |is, ms| Condition { key: key.clone(), is, test: Test::TimeLeft(ms) };
    match text_parameter(request, "if_ttl_ms").as_deref() {
        None => {}
        Some("none") => conditions.push(time_left(Comparison::Equal, u64::MAX)),
        Some(range) => {
            let (low, high) = range.split_once('-').unwrap_or_default();
            let bounds = low.parse::<u64>().ok().zip(high.parse::<u64>().ok());
            let Some((low, high)) = bounds.filter(|(low, high)| low <= high) else {
                return Err("if_ttl_ms must be none, or a range such as 50000-60000".into());
            };
            // A missing key has 0 ms left, and a PUT would create it again without a TTL.
            conditions.push(version_against_0(Comparison::NotEqual));
            conditions.extend(low.checked_sub(1).map(|ms| time_left(Comparison::Greater, ms)));
            conditions.push(time_left(Comparison::Less, high.saturating_add(1)));
        }
    }
    Ok(conditions)
}

/// Builds the response to a get or a change from the store's result.
pub fn answer(op: &KeyOp, result: Result<Reply, Error>) -> Response {
    let Transacted { revision, held, outcomes } = match result {
        Ok(Reply::Transacted(done)) => done,
        Ok(other) => return unexpected(&other),
        Err(error) => return failed(&error),
    };

    let missing = || Response::text(Status::NotFound, "key not found\n");
    match (op, outcomes.into_iter().next()) {
        (KeyOp::Value(Some(known)), Some(Outcome::Found(Some(found))))
            if matches_revision(known, found.modified) =>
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
        (_, Some(Outcome::Deleted(true) | Outcome::Expiry(true))) => {
            Response::text(Status::NoContent, "")
        }
        (_, Some(Outcome::Deleted(false) | Outcome::Expiry(false))) => missing(),
        (_, other) => unexpected(&other),
    }
}

pub fn unexpected(reply: &dyn std::fmt::Debug) -> Response {
    let why = format!("unexpected reply from the cluster: {reply:?}\n");
    Response::text(Status::GatewayTimeout, why)
}

fn tag(revision: u64) -> String {
    format!("\"{revision}\"")
}

/// The revision in an ETag. A proxy that compresses a value turns `"7"` into `W/"7"` or `"7-gzip"`.
/// Those still name one exact value, so they count for `If-Match` too, unlike in RFC 9110.
fn revision_of(etag: &str) -> Option<u64> {
    let text = etag.trim().trim_start_matches("W/").strip_prefix('"')?.strip_suffix('"')?;
    text.split(|char: char| !char.is_ascii_alphanumeric()).next()?.parse().ok()
}

/// Whether `If-None-Match` covers this revision.
fn matches_revision(tags: &str, revision: u64) -> bool {
    tags.split(',').any(|etag| etag.trim() == "*" || revision_of(etag) == Some(revision))
}

/// A value is never served as HTML, so stored scripts cannot run.
fn value(found: Versioned) -> Response {
    let media_type = match std::str::from_utf8(&found.value) {
        Ok(_) => "text/plain; charset=utf-8",
        Err(_) => "application/octet-stream",
    };
    let response = Response::new(Status::Ok, media_type, found.value)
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
        (Error::Denied { reason, .. }, _) if error.refusal() == Some(Cause::LoginRequired) => {
            (Status::Unauthorized, reason.clone())
        }
        (Error::Denied { reason, .. }, _) => (Status::Forbidden, reason.clone()),
        (Error::No { reason, .. }, _) if error.is_store_full() => {
            (Status::InsufficientStorage, reason.clone())
        }
        (Error::No { reason, .. }, _) if error.refusal() == Some(Cause::OverShare) => {
            (Status::TooManyRequests, reason.clone())
        }
        (Error::No { reason, .. }, _) => (Status::BadRequest, reason.clone()),
        (_, Kind::Unknown) => (Status::GatewayTimeout, error.to_string()),
        (_, Kind::No) => (Status::BadRequest, error.to_string()),
        _ => (Status::Unavailable, error.to_string()),
    };
    Response::text(status, format!("{why}\n"))
}
