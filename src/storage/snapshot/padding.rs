//! Reads a backup that `etcdctl snapshot save` has written.
//!
//! etcdctl accepts only a multiple of 512 bytes, followed by their SHA-256. So the etcd front end
//! sends the snapshot's file, zeros, the magic `rkvpad\n\0` and the file's length (8 bytes,
//! little-endian), and the hash. The snapshot's own checksums make it unnecessary to verify that
//! hash.

use crate::storage::disk::NamedFile;
use crate::storage::error::StorageError;

const MAGIC: &[u8; 8] = b"rkvpad\n\0";
const MULTIPLE: u64 = 512;
const HASH: u64 = 32;
const TRAILER: u64 = 16;

/// What follows a snapshot's file of this length, up to the hash.
#[cfg(any(test, feature = "cli"))]
pub(crate) fn padding(len: u64) -> Vec<u8> {
    let zeros = (len + TRAILER).next_multiple_of(MULTIPLE) - len - TRAILER;
    [&vec![0; zeros as usize][..], MAGIC, &len.to_le_bytes()].concat()
}

/// Hides the padding and the hash of a file that has them.
pub(super) fn without_padding(mut file: NamedFile) -> Result<NamedFile, StorageError> {
    let len = file.len()?;
    let mut trailer = [[0; 8]; 2];
    if len > MULTIPLE && len % MULTIPLE == HASH {
        let start = len - HASH - TRAILER;
        file.read(trailer.as_flattened_mut(), start)?;
        let unpadded = u64::from_le_bytes(trailer[1]);
        if trailer[0] == *MAGIC && (start.saturating_sub(MULTIPLE)..=start).contains(&unpadded) {
            file.end_at(unpadded);
        }
    }
    Ok(file)
}
