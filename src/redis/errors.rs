//! Error replies shared by several commands.

use bytes::Bytes;

use crate::client::{Error, Kind};
use crate::kv::{NOT_UPGRADED, WRONG_TYPE};
use crate::resp::Value;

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
        Error::No { reason, .. } if reason.starts_with(WRONG_TYPE) => {
            crate::resp::WRONG_TYPE.into()
        }
        // A leader of an older release cannot decode a Redis request.
        Error::No { reason, .. } if reason.starts_with("this is not a command of the store") => {
            format!("ERR {NOT_UPGRADED}")
        }
        Error::No { reason, .. } => format!("{kind} {reason}"),
        Error::Denied { reason, .. } => format!("NOPERM {reason}"),
        error => format!("{kind} {error}"),
    })
}
