//! `SCRIPT` and `FUNCTION`. The store has a command for most of their subcommands, because their
//! needs differ: a read, a write, and the Lua engine.

use bytes::Bytes;

use super::keyspace::is_flush_mode;
use crate::redis::client::state::ClientState;
use crate::redis::plan::Plan;
use crate::resp::{Value, shown};

/// A script is stopped at its time limit, which is where Redis begins to accept a `KILL`.
const NOT_BUSY: &str = "NOTBUSY No scripts in execution right now.";

fn call(client: &ClientState, name: &'static str, rest: &[Bytes]) -> Plan {
    let words = [name.into()].into_iter().chain(rest.iter().cloned());
    Plan::Call(client.call(words.collect()))
}

/// `SCRIPT LOAD script | EXISTS digest... | FLUSH [ASYNC | SYNC] | KILL`
pub fn script(client: &mut ClientState, args: &[Bytes]) -> Plan {
    let (name, rest) = match (&args[1].to_ascii_uppercase()[..], &args[2..]) {
        (b"LOAD", text @ [_]) => ("loadscript", text),
        (b"EXISTS", names @ [_, ..]) => ("hasscripts", names),
        (b"FLUSH", mode) if is_flush_mode(mode) => ("flushscripts", &[][..]),
        (b"FLUSH", _) => {
            return Value::error("ERR SCRIPT FLUSH only support SYNC|ASYNC option").into();
        }
        (b"KILL", []) => return Value::error(NOT_BUSY).into(),
        _ => return Plan::UnknownSubcommand,
    };
    call(client, name, rest)
}

/// `FUNCTION LOAD | DELETE | FLUSH | LIST | STATS | DUMP | RESTORE | KILL`
pub fn function(client: &mut ClientState, args: &[Bytes]) -> Plan {
    let text = |word| String::from_utf8_lossy(shown(word));
    match (&args[1].to_ascii_uppercase()[..], &args[2..]) {
        (b"LOAD", [options @ .., code]) => {
            let is_unknown = |option: &&Bytes| !option.eq_ignore_ascii_case(b"REPLACE");
            if let Some(option) = options.iter().find(is_unknown) {
                return Value::error(format!("ERR Unknown option given: {}", text(option))).into();
            }

            let policy = options.first().map_or("append", |_| "replace");
            call(client, "loadlibrary", &[code.clone(), policy.into()])
        }
        (b"DELETE", name @ [_]) => call(client, "deletelibrary", name),
        (b"FLUSH", mode) if is_flush_mode(mode) => call(client, "flushlibraries", &[]),
        (b"FLUSH", [_]) => {
            Value::error("ERR FUNCTION FLUSH only supports SYNC|ASYNC option").into()
        }
        (b"LIST", options) => call(client, "listlibraries", options),
        (b"STATS", []) => call(client, "countlibraries", &[]),
        (b"DUMP", []) => call(client, "dumplibraries", &[]),
        (b"RESTORE", [payload]) => {
            call(client, "putlibraries", &[payload.clone(), "append".into()])
        }
        (b"RESTORE", rest @ [_, _]) => call(client, "putlibraries", rest),
        (b"FLUSH" | b"RESTORE", [_, ..]) => Value::error(format!(
            "ERR unknown subcommand or wrong number of arguments for '{}'. Try FUNCTION HELP.",
            text(&args[1])
        ))
        .into(),
        (b"KILL", []) => Value::error(NOT_BUSY).into(),
        _ => Plan::UnknownSubcommand,
    }
}
