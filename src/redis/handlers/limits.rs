//! Limits on arguments, checked before any work is done for each of them on the event loop.

use crate::kv::redis::table::Spec;
use crate::redis::args::Word;
use crate::resp::Value;

/// The most arguments of a command that the event loop handles itself, such as `SUBSCRIBE`.
pub const MAX_ARGS: usize = 100_000;
/// The most keys of a command of the store, and the most arguments: a value for each key.
const MAX_KEYS: usize = 1 << 20;
const MAX_STORE_ARGS: usize = 2 * MAX_KEYS;

/// The most commands, sections, settings or filters that one command may name. Far more than exist.
const MAX_NAMES: usize = 1024;

/// Refuses a command with too many arguments or keys.
pub fn check_size(spec: &Spec, args: &[impl Word], is_of_store: bool) -> Result<(), Value> {
    if args.len() <= MAX_ARGS {
        return Ok(());
    }
    let max_args = if is_of_store { MAX_STORE_ARGS } else { MAX_ARGS };
    at_most(args.len() - 1, max_args, "arguments")?;
    at_most(spec.keys(args).count(), MAX_KEYS, "keys")
}

/// Refuses too many arguments of a kind where each costs a search or a long reply.
pub fn check_names(count: usize, kind: &str) -> Result<(), Value> {
    at_most(count, MAX_NAMES, kind)
}

fn at_most(count: usize, most: usize, kind: &str) -> Result<(), Value> {
    if count <= most {
        return Ok(());
    }
    Err(Value::error(format!("ERR a command takes at most {most} {kind}")))
}
