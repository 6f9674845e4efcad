//! What the Redis front end, the store's [Redis commands](crate::kv) and scripts share: reply
//! values, their binary encoding, the syntax of numbers, glob patterns and hash slots. Pure.

pub(crate) mod binary;
pub(crate) mod glob;
pub(crate) mod hash_slot;
pub(crate) mod number;
pub(crate) mod packer;
pub(crate) mod value;
mod values;

pub(crate) use value::{Failure, Value, Version};
pub(crate) use values::Values;

pub const SYNTAX: &str = "ERR syntax error";
pub const WRONG_TYPE: &str = "WRONGTYPE Operation against a key holding the wrong kind of value";
pub const TOO_LONG: &str = "ERR string exceeds maximum allowed size (proto-max-bulk-len)";

pub fn wrong_arity(command: &str) -> Value {
    Value::error(format!("ERR wrong number of arguments for '{command}' command"))
}

/// As much of an argument as an error reply repeats.
pub fn shown(arg: &[u8]) -> &[u8] {
    &arg[..arg.len().min(128)]
}

/// The lowercase hex SHA-1 by which Redis names a script.
pub fn sha1_hex(text: &[u8]) -> String {
    hex(ring::digest::digest(&ring::digest::SHA1_FOR_LEGACY_USE_ONLY, text))
}

/// A digest in lowercase hex.
pub fn hex(digest: ring::digest::Digest) -> String {
    let digits = digest.as_ref().iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.map(|digit| char::from(b"0123456789abcdef"[usize::from(digit)])).collect()
}
