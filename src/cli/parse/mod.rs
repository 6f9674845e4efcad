//! Turns text into typed commands.
//!
//! `reader` splits text into commands, and `lexer` a command into words. `parser` checks them
//! against the command's `spec` and builds an `invocation`. `request` has the commands of the
//! public API. `values`, `duration` and `transaction` parse operands.

pub mod duration;
pub(crate) mod invocation;
pub mod lexer;
pub mod parser;
pub(crate) mod reader;
pub mod request;
pub mod spec;
pub mod transaction;
pub(crate) mod values;
