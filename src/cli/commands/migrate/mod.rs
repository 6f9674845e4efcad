//! `kvcli export` and `import`: moves keys out as JSON Lines or RDB, and in from those or a server.
//!
//! Each source of an import (`lines`, `rdb`, `redis`, `etcd`, `etcd_server`) passes its keys to the
//! `sink`. Only `etcd_copy` writes by itself, because it keeps revisions and leases. `follow`
//! applies a source's later changes.

mod etcd;
mod etcd_client;
mod etcd_copy;
mod etcd_gateway;
mod etcd_inventory;
mod etcd_pages;
mod etcd_server;
pub mod export;
mod export_rdb;
mod follow;
mod formats;
pub mod import;
mod import_args;
mod imported;
pub(super) mod libraries;
mod lines;
mod rdb;
mod redis;
mod redis_checks;
mod redis_collections;
mod redis_pages;
mod redis_replies;
mod redis_role;
mod redis_server;
mod redis_values;
mod retry;
mod sink;
mod spool;
#[cfg(test)]
mod tests;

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
