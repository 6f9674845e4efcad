//! `CLIENT`.

use bytes::Bytes;

use super::{caching, client_admin};
use crate::redis::client::info::ClientInfo;
use crate::redis::client::listing::describe;
use crate::redis::client::state::{ClientState, ReplyMode};
use crate::redis::plan::Plan;
use crate::resp::{SYNTAX, Value, shown};

/// Byte limit on a client's name, and on its library's name and version. `CLIENT LIST` repeats them
/// for all clients.
const MAX_NAME: usize = 1024;

/// `CLIENT subcommand ...`
pub fn client(client: &mut ClientState, args: &[Bytes]) -> Plan {
    let value = match (&args[1].to_ascii_uppercase()[..], &args[2..]) {
        (b"ID", []) => Value::Int(client.info.id as i64),
        (b"GETNAME", []) => match client.info.attrs.lock().name.clone() {
            name if name.is_empty() => Value::Null,
            name => Value::Bulk(name),
        },
        (b"SETNAME", [name]) => refused_name(name).unwrap_or_else(|| {
            client.info.attrs.lock().name = Bytes::copy_from_slice(name);
            Value::OK
        }),
        (b"SETINFO", [what, text]) => set_info(&client.info, what, text),
        (b"INFO", []) => {
            client.publish();
            let users = client.server.context.api.users();
            let mut line = String::new();
            describe(&client.info, &users, true, &mut line);
            Value::Text(line)
        }
        (name @ (b"KILL" | b"LIST" | b"PAUSE" | b"UNBLOCK" | b"UNPAUSE"), args) => {
            return client_admin::administer(client, name, args);
        }
        // Otherwise any user could have the clients of others closed in place of its own.
        (b"NO-EVICT", [arg]) => switch(arg, |is_on| {
            let is_protected = is_on && client.check_admin().is_ok();
            client.info.conn.set_protected(is_protected);
        }),
        (b"NO-TOUCH", [arg]) => switch(arg, |is_on| client.info.attrs.lock().is_no_touch = is_on),
        (b"REPLY", [arg]) => return reply(client, arg),
        (b"CAPA", options) if !options.is_empty() => {
            let redirect = options.iter().any(|option| option.eq_ignore_ascii_case(b"redirect"));
            client.can_be_redirected |= redirect && client.server.has_actual_role;
            Value::OK
        }
        (b"TRACKING", options @ [_, ..]) => return caching::track(client, options),
        (b"CACHING", [choice]) => caching::caching(client, choice),
        (b"TRACKINGINFO", []) => caching::info(client),
        (b"GETREDIR", []) => caching::redirect(client),
        _ => return Plan::UnknownSubcommand,
    };
    value.into()
}

/// Applies `ON` or `OFF`.
fn switch(arg: &Bytes, set: impl FnOnce(bool)) -> Value {
    let is_on = arg.eq_ignore_ascii_case(b"ON");
    if !is_on && !arg.eq_ignore_ascii_case(b"OFF") {
        return Value::error(SYNTAX);
    }
    set(is_on);
    Value::OK
}

/// The error for a name that would break the `CLIENT LIST` format.
pub fn refused_name(name: &[u8]) -> Option<Value> {
    if name.len() > MAX_NAME {
        let error = format!("ERR Client names are limited to {MAX_NAME} bytes.");
        return Some(Value::error(error));
    }

    let is_plain = name.iter().all(|byte| (b'!'..=b'~').contains(byte));
    let error = "ERR Client names cannot contain spaces, newlines or special characters.";
    (!is_plain).then(|| Value::error(error))
}

fn set_info(info: &ClientInfo, what: &Bytes, text: &Bytes) -> Value {
    let what = shown(what);
    let name = what.to_ascii_lowercase();

    if text.len() > MAX_NAME {
        let name = name.escape_ascii();
        return Value::error(format!("ERR {name} is limited to {MAX_NAME} bytes."));
    }
    if refused_name(text).is_some() {
        let name = name.escape_ascii();
        return Value::error(format!(
            "ERR {name} cannot contain spaces, newlines or special characters."
        ));
    }

    let library = &mut info.attrs.lock().library;
    match &name[..] {
        b"lib-name" => library.0 = Bytes::copy_from_slice(text),
        b"lib-ver" => library.1 = Bytes::copy_from_slice(text),
        _ => return Value::error(format!("ERR Unrecognized option '{}'", what.escape_ascii())),
    }
    Value::OK
}

fn reply(client: &mut ClientState, arg: &Bytes) -> Plan {
    client.reply_mode = match &arg.to_ascii_uppercase()[..] {
        b"ON" => ReplyMode::All,
        b"OFF" => ReplyMode::None,
        b"SKIP" if client.reply_mode == ReplyMode::None => ReplyMode::None,
        b"SKIP" => ReplyMode::SkipNext,
        _ => return Value::error(SYNTAX).into(),
    };
    Value::OK.into()
}
