//! `kvcli export` and `import`: moves keys out as JSON Lines, and in from those, Redis or etcd.
//!
//! Each source of an import (`lines`, `redis`, `etcd`, `etcd_server`) passes its keys to the
//! `sink`.

mod etcd;
mod etcd_gateway;
mod etcd_server;
pub mod export;
pub mod import;
pub(super) mod libraries;
mod lines;
mod redis;
mod redis_collections;
mod sink;
mod spool;

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;

/// A file operand; `None` for `-`, which is a standard stream.
fn path(word: &[u8]) -> Option<PathBuf> {
    (word != b"-").then(|| OsStr::from_bytes(word).into())
}

/// The glob pattern of the keys with this prefix.
fn pattern(prefix: &[u8]) -> Vec<u8> {
    let escaped = prefix.iter().flat_map(|byte| [b'\\', *byte]);
    escaped.chain([b'*']).collect()
}
