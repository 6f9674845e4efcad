//! Exports, imports and restores function libraries.
//! The line of one is `{"library":"#!lua name=..."}`.
//!
//! A library belongs to no key or database, so `--prefix` leaves all of them out.

use std::cell::Cell;
use std::io::{self, Write};

use bytes::Bytes;
use serde::Deserialize;
use serde_json::Value;

use super::redis::replies::{Info, is_temporary};
use super::redis::unexpected;
use super::retry::{self, Transient};
use super::sink::Sink;
use crate::cli::error::Failure;
use crate::cli::resp::{Client, Reply};
use crate::client::{Clerk, Error, transaction};
use crate::kv::redis::state::libraries::{Libraries, Library};
use crate::resp;
use crate::wire::json::text;

/// A library that is too complex also times out, and each attempt delays all scripts for a second.
const MAX_RETRIES: u32 = 10;

#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Line {
    pub library: Value,
}

/// Runs one Redis command in database 0. The outer error is the request's, and the inner error is
/// the command's.
fn execute(clerk: &Clerk, words: Vec<Bytes>) -> Result<Result<Vec<resp::Value>, Error>, Error> {
    let mut results = clerk.redis(vec![transaction(0, [words])])?;
    Ok(results.pop().unwrap_or(Ok(Vec::new())))
}

struct LoadError(Error);

impl Transient for LoadError {
    fn is_transient(&self) -> bool {
        let signs = ["; try again", "takes too long to compile"];
        matches!(&self.0, Error::No { reason, .. }
            if signs.iter().any(|sign| reason.contains(sign)))
    }
}

/// Repeats a load while the compiler times out, as it does on a busy node.
pub(super) fn retried<T>(mut attempt: impl FnMut() -> Result<T, Error>) -> Result<T, Error> {
    let retries = Cell::new(0);
    let is_wanted = || retries.replace(retries.get() + 1) < MAX_RETRIES;
    retry::run(&is_wanted, || attempt().map_err(LoadError)).map_err(|error| error.0)
}

/// Runs a command that loads libraries.
pub(super) fn load(clerk: &Clerk, words: Vec<Bytes>) -> Result<(), Error> {
    retried(|| execute(clerk, words.clone()).flatten()).map(drop)
}

/// The names of a store's libraries.
pub fn names(clerk: &Clerk) -> Result<Vec<Vec<u8>>, Error> {
    let libraries = read(clerk)?;
    let names = libraries.iter().filter_map(|library| Library::name_in(&library.code));
    Ok(names.map(|name| name.to_vec()).collect())
}

pub(super) fn read(clerk: &Clerk) -> Result<Libraries, Error> {
    let replies = execute(clerk, vec!["dumplibraries".into()])??;
    let libraries = match &replies[..] {
        [resp::Value::Bulk(payload)] => Libraries::from_dump(payload),
        _ => None,
    };
    libraries.ok_or_else(|| Error::BadAnswer("the function libraries are malformed".into()))
}

/// Copies the function libraries of one store to another, and returns how many there are. A copy
/// replaces the library of the same name. One write carries all libraries: separate writes would
/// fail on a function that has moved from one library to another.
pub fn copy(from: &Clerk, to: &Clerk) -> Result<usize, Error> {
    let libraries = read(from)?;
    // Even an empty dump would need an administrator.
    if !libraries.is_empty() {
        let dump = libraries.dump().into();
        load(to, vec!["putlibraries".into(), dump, "replace".into()])?;
    }
    Ok(libraries.len())
}

pub(super) fn export(libraries: &Libraries, out: &mut dyn Write) -> Result<(), Failure> {
    for library in libraries.iter() {
        writeln!(out, "{{\"library\":{}}}", text(&library.code))?;
    }
    Ok(())
}

/// Loads a library, and replaces one of the same name.
pub fn import(code: Bytes, sink: &mut Sink) -> Result<(), Failure> {
    if !sink.prefix.is_empty() {
        return Ok(());
    }

    let Some(name) = Library::name_in(&code) else {
        let why = "its code must begin with a line such as #!lua name=NAME";
        sink.report.skip("a library", why);
        return Ok(());
    };
    let what = format!("library {}", name.escape_ascii());

    let Some(loader) = &mut sink.loader else {
        // Like loading a library, this query needs an administrator.
        let is_denied = sink.forecast.is_some()
            && matches!(sink.clerk.first_revision(), Err(Error::Denied { .. }));
        if is_denied {
            sink.report.skip(&what, "loading it needs an administrator");
        } else {
            sink.report.note(&format!("{what} would be imported"));
        }
        return Ok(());
    };

    let words = vec!["loadlibrary".into(), code, "replace".into()];
    match load(sink.clerk, words) {
        Ok(()) => {
            sink.report.has_written.set(true);
            sink.report.note(&format!("{what} imported"));
        }
        Err(Error::No { reason, .. }) => sink.report.skip(&what, &reason),
        Err(error @ Error::Denied { .. }) => sink.report.skip(&what, &error.to_string()),
        Err(error) => return Err(loader.failure(error)),
    }
    Ok(())
}

/// The code of a Redis server's libraries.
pub fn of_redis(redis: &mut Client, sink: &Sink) -> io::Result<Vec<Bytes>> {
    let mut codes = Vec::new();
    if !sink.prefix.is_empty() {
        return Ok(codes);
    }

    let count = match redis.call(&[b"FUNCTION", b"LIST", b"WITHCODE"])? {
        Reply::Array(count) => count,
        // The import of the keys reports this.
        Reply::Error(why) if why.starts_with("NOAUTH") => 0,
        Reply::Error(why) if !is_temporary(&why) => {
            match Info::read(redis)?.number("number_of_libraries") {
                Some(0) => {}
                Some(_) => sink.report.skip("the function libraries", &why),
                // Redis has functions from version 7.
                None if why.starts_with("ERR unknown command") => {}
                None => sink.report.note(&format!(
                    "function libraries, if there are any, are not imported: {why}"
                )),
            }
            0
        }
        other => return Err(unexpected(other)),
    };

    for _ in 0..count {
        // The code is the last element of a library's description.
        match last_element(redis)? {
            Reply::Text(code) => codes.push(code.into()),
            Reply::TooLong(len) => sink.report.skip("a library", &format!("it has {len} bytes")),
            other => return Err(unexpected(other)),
        }
    }
    Ok(codes)
}

/// Reads a reply with all that is nested in it.
fn last_element(redis: &mut Client) -> io::Result<Reply> {
    let mut left = 1_u64;
    loop {
        let reply = redis.read()?;
        left -= 1;
        if let Reply::Array(count) = reply {
            left = left.saturating_add(count);
        }
        if left == 0 {
            return Ok(reply);
        }
    }
}
