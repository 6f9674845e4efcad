//! Runs Redis scripts and functions in a sandbox, on [Luau](https://luau.org).
//!
//! A script sees only what `sandbox.luau` gives it: no files, network, processes or bytecode. It
//! reaches the store through one callback. Its time, memory and nesting are limited, and it cannot
//! catch the error that a limit raises. Each thread has its own engine, which caches compiled
//! scripts. `compiler` limits the cost of compiling, and makes all code check the time.
//!
//! Without the feature `lua`, every script is refused.

#[cfg(not(feature = "lua"))]
mod absent;
mod budget;
#[cfg(feature = "lua")]
mod compiler;
#[cfg(feature = "lua")]
mod convert;
#[cfg(feature = "lua")]
mod engine;
#[cfg(feature = "lua")]
mod formats;
#[cfg(feature = "lua")]
mod headroom;
#[cfg(feature = "lua")]
mod json_decoder;
#[cfg(feature = "lua")]
mod messages;
#[cfg(feature = "lua")]
mod patterns;
mod shebang;
#[cfg(feature = "lua")]
mod structs;
#[cfg(all(test, feature = "lua"))]
mod tests;

#[cfg(not(feature = "lua"))]
use absent as engine;
pub use budget::{TimeBudget, extend_time};
#[cfg(feature = "lua")]
pub use compiler::isolate_script_compiler;
#[cfg(feature = "cli")]
pub use engine::fit_scripts_into;
pub use shebang::{Flags, is_name};

use crate::resp::Value;

/// The maximum size of a script's text, in bytes.
pub const MAX_SCRIPT: usize = 1 << 20;

/// `redis.acl_check_cmd` passes its arguments to the [`Host`] after this word. The reply is 1 or 0.
pub const CHECK_ACCESS: &str = "acl_check_cmd";

/// Executes a script's command. An error stops the script, and says which limit it has exceeded.
pub type Host<'a> = dyn FnMut(&[&[u8]]) -> Result<Value, String> + 'a;

/// `KEYS` and `ARGV`.
pub type Input<'a> = (&'a [&'a [u8]], &'a [&'a [u8]]);

#[derive(Clone, Copy)]
pub struct Script<'a> {
    /// The hex SHA-1 of `body`.
    pub name: &'a str,
    pub body: &'a [u8],
}

/// What a client asks to run.
#[derive(Clone, Copy)]
#[cfg_attr(not(feature = "lua"), allow(dead_code))]
pub enum Program<'a> {
    Script(Script<'a>),
    Function {
        library: Script<'a>,
        name: &'a str,
        /// Each user has an instance of the library, so users share none of its variables.
        user: Option<u64>,
    },
}

impl<'a> From<Script<'a>> for Program<'a> {
    fn from(script: Script<'a>) -> Self {
        Self::Script(script)
    }
}

/// A function as its library has registered it.
#[derive(Clone)]
pub struct Registered {
    pub name: String,
    pub description: Option<Vec<u8>>,
    pub flags: Flags,
}

/// Takes the place of a table that is nested too deeply in a reply, as in Redis.
const TOO_DEEP: &str = "ERR reached lua stack limit";

/// Whether a part of a script's reply is missing because of its nesting.
pub fn is_too_deep(reply: &Value) -> bool {
    match reply {
        Value::Error(text) => text == TOO_DEEP,
        Value::Array(items) | Value::Set(items) => items.iter().any(is_too_deep),
        Value::Map(pairs) => {
            pairs.iter().any(|(key, value)| is_too_deep(key) || is_too_deep(value))
        }
        _ => false,
    }
}
