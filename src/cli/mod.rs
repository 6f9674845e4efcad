//! `kvcli`: the store in a terminal, in a script and in a pipe.
//!
//! A command passes through these files, in this order:
//!
//! 1. [`args`] reads the arguments of the process. Commands come in one of three ways: [`piped`]
//!    handles a single command and a pipe, [`shell`] handles a terminal, with [`completion`] while
//!    the user types.
//! 2. [`grammar`] splits a line into words, and [`command`] makes a command of the words. Each
//!    command has a row in the [`catalog`], from which [`help`] is made, too.
//! 3. [`session`] executes the command through a [`Clerk`](crate::client::Clerk); [`interrupt`]
//!    cancels it on Ctrl-C.
//! 4. [`output`] writes the answer.
//!
//! Commands that have more to do than to ask one question have a file of their own: [`txn`],
//! [`lease`], [`watch`], [`lock`] (the latter two run a [`program`]), [`status`], [`top`],
//! [`doctor`], [`snapshot`], [`backup`], [`member`], [`user`] and [`tls`]. [`versions`] writes what
//! is known of a key besides its value. [`login`] gets passwords.
//!
//! [`bench`](mod@bench) is separate, with other options: it puts load on the cluster.

pub mod args;
pub mod backup;
pub mod bench;
pub mod catalog;
pub mod command;
pub mod completion;
mod confirm;
pub mod described;
pub mod doctor;
pub mod grammar;
pub mod help;
pub mod interrupt;
mod invocation;
pub mod lease;
pub mod lock;
pub mod login;
pub mod member;
pub mod output;
pub mod piped;
pub mod program;
pub mod session;
pub mod shell;
pub mod snapshot;
mod stages;
pub mod status;
pub mod time;
pub mod tls;
pub mod top;
pub mod txn;
pub mod user;
mod verify;
pub mod versions;
pub mod watch;

#[cfg(test)]
mod tests;

pub use args::main;
