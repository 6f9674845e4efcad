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

pub mod args;
pub mod batch;
pub mod bench;
mod commands;
#[doc(hidden)]
pub mod compat;
mod confirm;
mod defaults;
mod dispatch;
mod error;
mod globs;
pub mod interrupt;
mod loader;
pub mod login;
pub mod manual;
mod migrate;
pub mod output;
mod parse;
mod resp;
mod script;
pub mod shell;
mod socket;
pub mod subprocess;

#[cfg(test)]
mod tests;

pub use args::main;
#[doc(hidden)]
pub use compat::*;
