//! `EVAL`, `EVALSHA` and `SCRIPT`, for the [known scripts](crate::redis::scripts).

use bytes::Bytes;

use crate::redis::client::state::ClientState;
use crate::redis::exec::plan::Plan;
use crate::redis::resp::value::Value;

/// `EVAL script numkeys key... arg...`
pub fn eval(client: &mut ClientState, args: &[Bytes]) -> Plan {
    match client.server.scripts.load(&args[1]) {
        Ok((_, script)) => script.call(&args[2..]),
        Err(error) => error.into(),
    }
}

/// `EVALSHA digest numkeys key... arg...`
pub fn eval_known(client: &mut ClientState, args: &[Bytes]) -> Plan {
    match client.server.scripts.by_name(&args[1]) {
        Some(script) => script.call(&args[2..]),
        // Libraries look for the first word, and send the text.
        None => Value::error("NOSCRIPT No matching script. Please use EVAL.").into(),
    }
}

/// `SCRIPT LOAD script | EXISTS digest... | FLUSH [ASYNC | SYNC]`
pub fn script(client: &mut ClientState, args: &[Bytes]) -> Plan {
    let known = &client.server.scripts;
    let value = match (&args[1].to_ascii_uppercase()[..], &args[2..]) {
        (b"LOAD", [text]) => known
            .load(text)
            .map_or_else(|error| error, |(name, _)| Value::text(name)),
        (b"EXISTS", names @ [_, ..]) => {
            let is_known = names
                .iter()
                .map(|name| Value::flag(known.by_name(name).is_some()));
            Value::Array(is_known.collect())
        }
        (b"FLUSH", [] | [_]) => {
            known.clear();
            Value::OK
        }
        _ => return Plan::UnknownSubcommand,
    };
    value.into()
}
