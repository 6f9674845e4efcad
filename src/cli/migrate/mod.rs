//! `kvcli export` and `import`: moves keys out as JSON Lines or RDB, and in from those or a server.
//!
//! | module | job |
//! | --- | --- |
//! | `import`, `export` | the two commands |
//! | `files`, `redis`, `etcd` | read a source once |
//! | `follow` | applies a server's later changes, and compares both sides |
//!
//! Each source passes its keys to the `sink`. Only `etcd::copy` writes by itself, because it keeps
//! revisions and leases.

mod etcd;
pub mod export;
mod files;
mod follow;
pub mod import;
pub(super) mod libraries;
mod redis;
mod retry;
mod sink;
mod spool;
#[cfg(test)]
mod tests;

use std::ffi::OsStr;
use std::os::unix::ffi::OsStrExt;
use std::path::PathBuf;
use std::time::SystemTime;

/// A file operand; `None` for `-`, which is a standard stream.
fn path(word: &[u8]) -> Option<PathBuf> {
    (word != b"-").then(|| OsStr::from_bytes(word).into())
}

/// The `HOST:PORT` of a URL's host. Errors quote that, so it must not hold a query with a password.
fn address(host: &str, default_port: u16) -> Result<String, &'static str> {
    let addresses = [host.to_string(), format!("{host}:{default_port}")];
    let address = addresses.into_iter().find(|address| crate::util::dial::is_valid(address));
    let address = address.filter(|address| !address.contains(['?', '#', '=', ',', ';']));
    address.ok_or("the URL has no valid HOST or HOST:PORT. A login precedes it: USER:PASSWORD@HOST")
}

/// The glob pattern of the keys with this prefix.
pub(super) fn pattern(prefix: &[u8]) -> Vec<u8> {
    let escaped = prefix.iter().flat_map(|byte| [b'\\', *byte]);
    escaped.chain(*b"*").collect()
}

/// This host's Unix time in milliseconds.
fn unix_ms() -> i64 {
    SystemTime::UNIX_EPOCH.elapsed().map_or(0, |elapsed| elapsed.as_millis() as i64)
}

/// Explains a refused login whose URL has a `%`, which may have been meant literally.
const PERCENT_HINT: &str = "a URL is percent-decoded: write a % in the password as %25";
