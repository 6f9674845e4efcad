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
pub mod batch;
pub mod bench;
mod commands;
#[doc(hidden)]
pub mod compat;
mod confirm;
pub mod dispatch;
pub mod interrupt;
pub mod login;
pub mod manual;
pub mod output;
mod parse;
pub mod shell;
pub mod subprocess;

#[cfg(test)]
mod tests;

pub use args::main;
#[doc(hidden)]
pub use compat::*;
