//! Error replies shared by several commands.

use bytes::Bytes;

use super::resp::value::Value;
use crate::client::{Error, Kind};
use crate::kv::Failure;

pub const SYNTAX: &str = "ERR syntax error";
pub const NOT_AN_INTEGER: &str = "ERR value is not an integer or out of range";
pub const TOO_LONG: &str = "ERR string exceeds maximum allowed size (proto-max-bulk-len)";

pub fn wrong_arity(command: &str) -> Value {
    Value::error(format!(
        "ERR wrong number of arguments for '{command}' command"
    ))
}

/// Clients match this text to detect features.
pub fn unknown_command(args: &[Bytes]) -> Value {
    const SHOWN: usize = 128;
    let shown =
        |arg: &[u8], room: usize| String::from_utf8_lossy(&arg[..arg.len().min(room)]).into_owned();
    let name = args
        .first()
        .map_or(String::new(), |name| shown(name, SHOWN));
    let mut rest = String::new();
    for arg in args.iter().skip(1) {
        if rest.len() >= SHOWN {
            break;
        }
        let arg = shown(arg, SHOWN - rest.len());
        rest += &format!("'{arg}' ");
    }
    Value::error(format!(
        "ERR unknown command '{name}', with args beginning with: {rest}"
    ))
}

/// The reply for a failed step, in Redis's wording where it has one.
pub fn step_failure(failure: &Failure) -> Value {
    Value::error(match failure {
        Failure::NotANumber => NOT_AN_INTEGER.into(),
        Failure::Overflow => "ERR increment or decrement would overflow".into(),
        Failure::NotADecimal => "ERR value is not a valid float".into(),
        Failure::Infinite => "ERR increment would produce NaN or Infinity".into(),
        Failure::TooLong { .. } => TOO_LONG.into(),
        other => format!("ERR {other}"),
    })
}

/// The reply when the store's response does not match the request.
pub fn unexpected_reply(what: &str) -> Value {
    Value::error(format!("ERR unexpected reply from the cluster: {what}"))
}

/// The reply for a failed cluster request.
pub fn cluster_error(error: &Error) -> Value {
    let kind = match error.kind() {
        Kind::No | Kind::Usage => "ERR",
        Kind::Refused => "TRYAGAIN",
        Kind::Unavailable => "CLUSTERDOWN",
        Kind::Unknown => "UNKNOWN",
    };
    Value::error(match error {
        Error::No { reason, .. } if error.is_store_full() => format!("OOM {reason}"),
        Error::No { reason, .. } => format!("{kind} {reason}"),
        Error::Denied { reason, .. } => format!("NOPERM {reason}"),
        error => format!("{kind} {error}"),
    })
}
