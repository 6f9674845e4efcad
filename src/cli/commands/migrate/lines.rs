//! The JSON Lines format: `{"key":"k","value":{"base64":"AP8="},"ttl_ms":5000}` on each line.

use std::io::{self, BufRead, Read, Write};

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use bytes::Bytes;
use serde::Deserialize;
use serde_json::Value;

use super::sink::Sink;
use crate::cli::error::Failure;
use crate::cli::output::format::text;
use crate::kv::{Expiry, LeaseId};
use crate::wire::frame::MAX_PAYLOAD;

/// The longest request, with every byte escaped as `\u0000`.
const MAX_LINE: usize = 6 * MAX_PAYLOAD;

/// If this many lines at the start are bad, the file has another format.
const MAX_BAD_START: u64 = 10;

#[derive(Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with a key and a value")]
struct Line {
    key: Value,
    value: Value,
    ttl_ms: Option<u64>,
    lease: Option<LeaseId>,
}

pub fn write(out: &mut dyn Write, key: &[u8], value: &[u8], expiry: Expiry) -> io::Result<()> {
    let expiry = match expiry {
        Expiry::Never => String::new(),
        Expiry::In(ms) => format!(",\"ttl_ms\":{ms}"),
        Expiry::Lease(id) => format!(",\"lease\":{id}"),
    };
    let line = format!(
        "{{\"key\":{},\"value\":{}{expiry}}}\n",
        text(key),
        text(value)
    );
    out.write_all(line.as_bytes())
}

pub fn read(name: &str, input: &mut dyn BufRead, sink: &mut Sink) -> Result<(), Failure> {
    let unreadable = |error| Failure::Input(format!("cannot read {name}: {error}"));
    let (mut line, mut bad_start) = (Vec::new(), Some(0));
    for number in 1_u64.. {
        line.clear();
        let read = (&mut *input)
            .take(MAX_LINE as u64)
            .read_until(b'\n', &mut line);
        let parsed = match read.map_err(unreadable)? {
            0 => break,
            MAX_LINE if !line.ends_with(b"\n") => {
                input.skip_until(b'\n').map_err(unreadable)?;
                Err(format!("it is longer than {MAX_LINE} bytes"))
            }
            _ if line.trim_ascii().is_empty() => continue,
            _ => parse(line.trim_ascii_end()),
        };
        match parsed {
            Ok((key, value, expiry)) => {
                bad_start = None;
                sink.put(key, value, expiry)?;
            }
            Err(why) => {
                sink.report.skip(&format!("line {number}"), &why);
                bad_start = bad_start.map(|count| count + 1);
            }
        }
        if bad_start == Some(MAX_BAD_START) {
            return Err(Failure::Input(format!(
                "cannot import {name}: expected the output of kvcli export (one JSON object per \
                 line) or of etcdctl get -w json"
            )));
        }
    }
    Ok(())
}

fn parse(line: &[u8]) -> Result<(Bytes, Bytes, Expiry), String> {
    let line: Line = serde_json::from_slice(line).map_err(|error| {
        error
            .to_string()
            .replace(" at line 1 column ", " at column ")
    })?;
    let expiry = match (line.ttl_ms, line.lease) {
        (None, None) => Expiry::Never,
        (Some(0), _) => return Err("ttl_ms is 0: leave it out for no expiry".into()),
        (Some(ms), _) => Expiry::In(ms),
        (None, Some(id)) => Expiry::Lease(id),
    };
    Ok((bytes("key", line.key)?, bytes("value", line.value)?, expiry))
}

fn bytes(field: &str, value: Value) -> Result<Bytes, String> {
    match value {
        Value::String(text) => Ok(text.into()),
        other => match other.get("base64").and_then(Value::as_str) {
            Some(text) => decode(field, text),
            None => Err(format!("{field} must be a string or {{\"base64\": ...}}")),
        },
    }
}

pub fn decode(field: &str, base64: &str) -> Result<Bytes, String> {
    let bytes = BASE64_STANDARD.decode(base64).map(Bytes::from);
    bytes.map_err(|_| format!("{field} is not valid base64"))
}
