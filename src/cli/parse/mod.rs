//! Turns text into typed commands.
//!
//! `reader` splits text into commands, and `lexer` a command into words. `parser` checks them
//! against the command's `spec` and builds an `invocation`. `request` has the typed commands.
//! `values`, `duration` and `transaction` parse operands.

pub mod duration;
pub mod invocation;
pub mod lexer;
pub mod parser;
pub mod reader;
pub mod request;
pub mod spec;
pub mod transaction;
pub mod values;
