//! Turns text into commands.

pub mod duration;
pub(crate) mod invocation;
pub mod lexer;
pub mod parser;
pub mod transaction;
