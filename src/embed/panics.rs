//! Turns a panic of the embedding program into an error, where the state cannot have changed.

use std::panic::{AssertUnwindSafe, catch_unwind};

/// A message may quote a whole request, and must fit into a reply.
const MAX_MESSAGE_CHARS: usize = 1000;

/// Calls `run`, which must have no mutable access to the state. `what` names the value it handles.
pub fn contain<T>(what: &str, run: impl FnOnce() -> T) -> Result<T, String> {
    catch_unwind(AssertUnwindSafe(run)).map_err(|panic| {
        let formatted = panic.downcast_ref::<String>().map(String::as_str);
        let literal = panic.downcast_ref::<&str>().copied();
        let message = formatted.or(literal).unwrap_or("no message");
        format!("the program panicked on the {what}: {message:.MAX_MESSAGE_CHARS$}")
    })
}
