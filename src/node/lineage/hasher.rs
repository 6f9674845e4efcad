//! Turns what a checkpoint writes into its digest.

use std::io;

use ring::digest::{Context, SHA256};
use xxhash_rust::xxh3::Xxh3Default;

use crate::kv;
use crate::wire::codec;
use crate::wire::embedded::{Layout, SUMMARY_MARK, Summary};
use crate::wire::replica::gauge;

/// Not a CRC, which is blind to changes in values that end with their own CRC.
pub(super) enum Hasher {
    Sha256 {
        context: Box<Context>,
        is_empty: bool,
    },
    Xxh3(Box<Xxh3Default>),
    /// Collects the [`Summary`] of an embedded state, which hashes itself.
    Embedded(Vec<u8>),
}

impl Hasher {
    /// The checkpoint decides, because the node's cluster version may have risen since. The version
    /// of another state machine does not show whether all members know XXH3.
    pub fn of(store: Option<&kv::Snapshot>) -> Self {
        if store.is_some_and(kv::Snapshot::has_xxh3_digest) {
            Self::Xxh3(Box::new(Xxh3Default::new()))
        } else {
            Self::Sha256 { context: Box::new(Context::new(&SHA256)), is_empty: true }
        }
    }

    /// The digest, and the layout if the state is embedded.
    pub fn finish(self) -> io::Result<(u64, Option<Layout>)> {
        let (digest, layout) = match self {
            Self::Sha256 { context, .. } => {
                let hash = context.finish();
                let first = hash.as_ref().first_chunk().expect("SHA-256 has 32 bytes");
                (u64::from_be_bytes(*first), None)
            }
            Self::Xxh3(hasher) => (hasher.digest(), None),
            Self::Embedded(bytes) => {
                let summary: Summary = codec::decode(&bytes).map_err(|error| {
                    io::Error::new(io::ErrorKind::InvalidData, error.to_string())
                })?;
                (summary.digest, Some(summary.layout))
            }
        };
        Ok((gauge::shorten(digest), layout))
    }
}

impl io::Write for Hasher {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        match self {
            Self::Sha256 { is_empty: true, .. } if bytes == SUMMARY_MARK => {
                *self = Self::Embedded(Vec::new());
            }
            Self::Sha256 { context, is_empty } => {
                *is_empty = false;
                context.update(bytes);
            }
            Self::Xxh3(hasher) => hasher.update(bytes),
            Self::Embedded(summary) => summary.extend_from_slice(bytes),
        }
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
