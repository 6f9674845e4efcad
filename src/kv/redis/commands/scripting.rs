//! The commands about scripts. Those that need Lua are run by [`scripts`](super::super::scripts)
//! at the leader, and never reach the log.

use super::prelude::*;
use crate::kv::lua::MAX_SCRIPT;

#[rustfmt::skip]
pub const ROWS: Rows = &[
    row("cachescript script", WRITE | INTERNAL, NONE, cache, "Adds a script to the cache"),
    row("eval script numkeys [key ...] [arg ...]", SCRIPT, KEYS, unevaluated, "Runs a Lua script"),
    row("eval_ro script numkeys [key ...] [arg ...]", SCRIPT, KEYS, unevaluated,
        "Runs a Lua script that only reads"),
    row("evalsha sha1 numkeys [key ...] [arg ...]", SCRIPT, KEYS, unevaluated,
        "Runs a cached script"),
    row("evalsha_ro sha1 numkeys [key ...] [arg ...]", SCRIPT, KEYS, unevaluated,
        "Runs a cached script that only reads"),
    row("flushscripts", WRITE | INTERNAL, NONE, flush, "SCRIPT FLUSH"),
    row("hasscripts sha1 [sha1 ...]", READ | INTERNAL, NONE, exist, "SCRIPT EXISTS"),
    row("loadscript script", SCRIPT | INTERNAL, NONE, unevaluated, "SCRIPT LOAD"),
    row("renewscript sha1 LOAD|USE", WRITE | INTERNAL | SINCE_V6, NONE, renew,
        "Postpones the eviction of a script"),
    row("tracescript wanted command [argument ...]", SCRIPT | INTERNAL | SINCE_V6, NONE,
        unevaluated, "Runs a script command, and returns what it has done"),
];

const KEYS: Keys = Keys::Counted(2);

/// Reached only if a request enters the log without being evaluated by the leader.
pub(super) fn unevaluated(_: &mut Context, _: Words) -> Outcome {
    Err("ERR the script was not evaluated by a leader".into())
}

fn cache(cx: &mut Context, words: Words) -> Outcome {
    if words[1].len() > MAX_SCRIPT {
        return Err(format!("ERR a script is limited to {MAX_SCRIPT} bytes").into());
    }
    // Hashing takes most of the time.
    budget::work(5 * words[1].len());
    cx.state.scripts.add(words[1]);
    Ok(Value::OK)
}

fn renew(cx: &mut Context, words: Words) -> Outcome {
    cx.state.scripts.renew(words[1], words[2] == b"LOAD");
    Ok(Value::OK)
}

fn flush(cx: &mut Context, _: Words) -> Outcome {
    cx.state.scripts = Default::default();
    Ok(Value::OK)
}

fn exist(cx: &mut Context, words: Words) -> Outcome {
    let is_cached = |name: &&[u8]| cx.state.scripts.get(&name.to_ascii_lowercase()).is_some();
    cx.room.array(words[1..].iter().map(|name| Value::flag(is_cached(name))))
}
