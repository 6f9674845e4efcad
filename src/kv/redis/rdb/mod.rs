//! Redis's serialization format (RDB), for `DUMP`, `RESTORE`, `kvcli import` and `kvcli export`.
//!
//! A value is a type byte and its encoding. A *payload* adds a version and a checksum to one value,
//! and a [`file`] holds the keys of a whole server. [`input`] reads the primitives, [`packed`] the
//! compact sequences, and [`values`] and [`streams`] turn them into the
//! [rows](crate::kv::collection::rows) of a collection. [`encode`] writes them in a [`Dialect`].
//!
//! The input is untrusted: allocations grow with the bytes read, never with a declared length.
//! Replicas execute `RESTORE`, so a change of what it accepts needs a new cluster version.

mod dialect;
mod encode;
#[cfg(feature = "cli")]
pub(crate) mod file;
mod fingerprint;
mod input;
mod packed;
mod streams;
#[cfg(all(test, feature = "cli"))]
mod tests;
mod values;
#[cfg(feature = "cli")]
pub(crate) mod writer;

use std::io;

use crc::{CRC_64_REDIS, Crc, Table};

use crate::kv::collection::rows::RowType;
use crate::kv::policy::cluster_version::{NEWEST, V8_ISOLATION, V9_CORRECTIONS};

pub(crate) use dialect::Dialect;
pub(in crate::kv) use encode::{dump_collection, dump_string};
pub(crate) use fingerprint::Fingerprint;
use input::Input;

pub(crate) static CHECKSUM: Crc<u64, Table<16>> = Crc::<u64, Table<16>>::new(&CRC_64_REDIS);

/// The newest versions that are known: that of Redis 8.8, and the first of Valkey's own. Later ones
/// are read too, because each new encoding has had a new type byte.
const REDIS_VERSION: u16 = 14;
const VALKEY_VERSION: u16 = 80;

fn is_known(version: u16) -> bool {
    version <= REDIS_VERSION || version == VALKEY_VERSION
}

/// Precedes the type byte of a key to which a module of Redis has attached data.
const KEY_METADATA: u8 = 243;

/// The type bytes.
mod kind {
    pub const STRING: u8 = 0;
    pub const LIST: u8 = 1;
    pub const SET: u8 = 2;
    pub const SORTED_SET_AS_TEXT: u8 = 3;
    pub const HASH: u8 = 4;
    pub const SORTED_SET: u8 = 5;
    pub const MODULE: u8 = 7;
    pub const LIST_ZIPLIST: u8 = 10;
    pub const SET_INTSET: u8 = 11;
    pub const SORTED_SET_ZIPLIST: u8 = 12;
    pub const HASH_ZIPLIST: u8 = 13;
    pub const LIST_OF_ZIPLISTS: u8 = 14;
    pub const STREAM_1: u8 = 15;
    pub const HASH_LISTPACK: u8 = 16;
    pub const SORTED_SET_LISTPACK: u8 = 17;
    pub const LIST_OF_LISTPACKS: u8 = 18;
    /// Adds the counters of the stream and of its groups.
    pub const STREAM_2: u8 = 19;
    pub const SET_LISTPACK: u8 = 20;
    /// Adds when each consumer was last active.
    pub const STREAM_3: u8 = 21;
    /// Only in Valkey: in Redis, the number belongs to a release candidate.
    pub const VALKEY_HASH_WITH_TTLS: u8 = 22;
    pub const HASH_WITH_TTLS: u8 = 24;
    pub const HASH_LISTPACK_WITH_TTLS: u8 = 25;
    /// Adds the ids by which `XADD` recognizes duplicates.
    pub const STREAM_4: u8 = 26;
    /// Adds pending entries without a consumer.
    pub const STREAM_5: u8 = 27;
    pub const ARRAY: u8 = 28;
}

#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    #[error("it ends early")]
    Truncated,
    #[error("{0}")]
    Malformed(&'static str),
    #[error("{0} is not supported")]
    Unsupported(String),
    #[error(transparent)]
    Io(io::Error),
    /// The [`Visitor`] has ended the decoding, and knows why.
    #[error("stopped")]
    Stopped,
}

/// Takes a value while it is decoded. A string comes whole, and a collection row by row.
pub(crate) trait Visitor {
    fn string(&mut self, bytes: Vec<u8>) -> Result<(), Error>;

    /// A hash field's third word is the Unix time in milliseconds at which it expires.
    fn row(&mut self, row_type: RowType, row: &[&[u8]]) -> Result<(), Error>;

    /// The decoder skips metadata that the store cannot hold, so that the import can warn of it.
    fn omit(&mut self, what: &str);

    /// The store cannot hold the value at all. Decoding continues behind it.
    fn refuse(&mut self, why: String);
}

/// A value with its version and checksum, as `DUMP` returns it.
pub(crate) struct Payload<'a> {
    value: &'a [u8],
    version: u16,
    cluster_version: u32,
}

impl<'a> Payload<'a> {
    /// Splits a payload into its value and its version; `None` if the checksum is wrong.
    pub fn open(bytes: &'a [u8]) -> Option<Self> {
        let (covered, checksum) = bytes.split_last_chunk()?;
        let (value, version) = covered.split_last_chunk()?;
        let version = u16::from_le_bytes(*version);
        let checksum = u64::from_le_bytes(*checksum);
        (checksum == CHECKSUM.checksum(covered)).then_some(Self {
            value,
            version,
            cluster_version: NEWEST,
        })
    }

    /// Accepts only what `RESTORE` does at this cluster version.
    pub fn at_cluster_version(self, cluster_version: u32) -> Option<Self> {
        (is_known(self.version) || cluster_version >= V9_CORRECTIONS)
            .then_some(Self { cluster_version, ..self })
    }

    /// The code of each library, if this is a payload of Redis's `FUNCTION DUMP`.
    #[cfg(feature = "cli")]
    pub fn libraries(&self) -> Option<Vec<Vec<u8>>> {
        let mut input = Input::new(self.value, crate::kv::lua::MAX_SCRIPT);
        let mut codes = Vec::new();
        while let Ok(record) = input.byte() {
            if record != file::LIBRARY {
                return None;
            }
            codes.push(input.string().ok()?);
        }
        Some(codes)
    }

    /// Opens and decodes a payload of another server.
    #[cfg(feature = "cli")]
    pub fn visit(bytes: &'a [u8], visitor: &mut dyn Visitor) -> Result<(), Error> {
        let payload = Self::open(bytes).ok_or(Error::Malformed("its checksum is wrong"))?;
        payload.decode(crate::kv::MAX_STRING, visitor)
    }

    #[cfg(feature = "cli")]
    pub fn is_decodable(bytes: &'a [u8]) -> bool {
        Self::visit(bytes, &mut file::Ignore).is_ok()
    }

    /// A string may have `max_string` bytes.
    pub fn decode(&self, max_string: usize, visitor: &mut dyn Visitor) -> Result<(), Error> {
        let mut input = Input::new(self.value, max_string);
        let mut kind = input.byte()?;
        if self.cluster_version < V8_ISOLATION {
            input.listpack = packed::Format::PaddedListpack;
        } else if kind == KEY_METADATA {
            input.skip_key_metadata()?;
            kind = input.byte()?;
        }

        values::decode(&mut input, kind, self.version, visitor)?;
        match input.into_inner() {
            [] => Ok(()),
            _ => Err(Error::Malformed("bytes follow the value")),
        }
    }
}
