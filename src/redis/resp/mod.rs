//! The Redis serialization protocol: [`parser`] decodes commands and [`value`] encodes replies.

pub(crate) mod parser;
pub(crate) mod value;
