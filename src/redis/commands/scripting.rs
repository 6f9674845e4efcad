//! `EVAL`, `EVALSHA` and `SCRIPT`, for the [known scripts](crate::redis::scripts).

use bytes::Bytes;

use crate::redis::client::state::Talk;
use crate::redis::exec::plan::Plan;
use crate::redis::resp::value::Value;

/// `EVAL script numkeys key... arg...`
pub fn eval(talk: &mut Talk, words: &[Bytes]) -> Plan {
    match talk.door.scripts.learn(&words[1]) {
        Ok((_, script)) => script.call(&words[2..]),
        Err(error) => error.into(),
    }
}

/// `EVALSHA digest numkeys key... arg...`
pub fn eval_known(talk: &mut Talk, words: &[Bytes]) -> Plan {
    match talk.door.scripts.named(&words[1]) {
        Some(script) => script.call(&words[2..]),
        // Libraries look for the first word, and send the text.
        None => Value::error("NOSCRIPT No matching script. Please use EVAL.").into(),
    }
}

/// `SCRIPT LOAD script | EXISTS digest... | FLUSH [ASYNC | SYNC]`
pub fn script(talk: &mut Talk, words: &[Bytes]) -> Plan {
    let known = &talk.door.scripts;
    let value = match (&words[1].to_ascii_uppercase()[..], &words[2..]) {
        (b"LOAD", [text]) => known
            .learn(text)
            .map_or_else(|error| error, |(name, _)| Value::text(name)),
        (b"EXISTS", names @ [_, ..]) => {
            let is_known = names
                .iter()
                .map(|name| Value::flag(known.named(name).is_some()));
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
