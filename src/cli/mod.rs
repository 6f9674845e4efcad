//! `kvcli`, the command-line client.
//!
//! A command passes through these modules:
//!
//! 1. `args` reads the global options, then starts `shell` (a terminal) or `batch` (anything else).
//!    Both run their lines as a `script`.
//! 2. `parse` turns words into a typed command, using the catalog in `commands`.
//! 3. `dispatch` runs it through a [`Clerk`](crate::client::Clerk), directly or via `commands`.
//! 4. `output` prints the result, and `error` maps failures to exit codes.
//!
//! `interrupt` handles signals, `login` and `confirm` prompt the user, `defaults` has the default
//! addresses, and `subprocess` runs the programs of `lock` and `watch`. `manual` feeds the man
//! pages. `loader` writes keys in bulk, and `resp` is a Redis client over a `socket`.
//! `bench` is the load generator, with its own options. `globs` explains a pattern given as a key.
//! `migrate` has the commands `import` and `export`.

mod args;
mod batch;
mod bench;
mod commands;
mod confirm;
mod defaults;
mod dispatch;
mod error;
mod globs;
mod interrupt;
mod loader;
mod login;
#[cfg(any(test, feature = "unstable"))]
mod manual;
mod migrate;
mod output;
mod parse;
mod resp;
mod script;
mod shell;
mod socket;
mod subprocess;

#[cfg(test)]
mod tests;

pub use args::main;
pub use subprocess::run_if_guard;
#[cfg(any(test, feature = "unstable"))]
pub use {
    manual::command as described,
    parse::lexer::{line, split, unfinished, unline, word},
    shell::completion::{complete, hint},
};

/// Whether a line is a command, rather than blank or a comment. The error says what is wrong.
#[cfg(any(test, feature = "unstable"))]
pub fn is_command(line: &[u8]) -> Result<bool, String> {
    let parsed = parse::invocation::Invocation::parse_line(line);
    parsed.map(|invocation| invocation.is_some()).map_err(|error| error.to_string())
}
