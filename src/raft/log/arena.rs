//! Packs short commands into shared blocks, which saves an allocation and a cross-thread free each.
//!
//! Only logged commands may share a block. Adjacent entries are dropped at about the same time,
//! whereas a refused request would stay pinned in memory without any limit counting it.

use std::cell::RefCell;
use std::fmt;

use bytes::{Bytes, BytesMut};
use serde::de::{Deserializer, Error, Visitor};
use serde::ser::Serializer;

/// The size of a shared block, in bytes.
const BLOCK: usize = 8 << 10;

/// The longest command to pack. The state machine may keep slices of longer ones, pinning a block.
const SHORT: usize = 1 << 10;

thread_local! {
    /// The unused rest of the current block.
    static REST: RefCell<BytesMut> = RefCell::default();
}

/// Copies a short command into a shared block, once the leader has accepted it.
pub fn repack(command: Bytes) -> Bytes {
    if command.len() <= SHORT { pack(&command) } else { command }
}

fn pack(bytes: &[u8]) -> Bytes {
    if bytes.len() > SHORT {
        return Bytes::copy_from_slice(bytes);
    }
    REST.with_borrow_mut(|rest| {
        if rest.capacity() < bytes.len() {
            *rest = BytesMut::with_capacity(BLOCK);
        }
        rest.extend_from_slice(bytes);
        rest.split().freeze()
    })
}

/// Encodes a command like any other bytes.
pub fn serialize<S: Serializer>(bytes: &Bytes, serializer: S) -> Result<S::Ok, S::Error> {
    serializer.serialize_bytes(bytes)
}

/// Decodes a command.
pub fn deserialize<'de, D: Deserializer<'de>>(deserializer: D) -> Result<Bytes, D::Error> {
    deserializer.deserialize_bytes(Packer)
}

struct Packer;

impl Visitor<'_> for Packer {
    type Value = Bytes;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("bytes")
    }

    fn visit_bytes<E: Error>(self, bytes: &[u8]) -> Result<Bytes, E> {
        Ok(pack(bytes))
    }
}

#[cfg(test)]
mod tests {
    use serde::de::value::{self, BytesDeserializer, U8Deserializer};

    use super::*;

    #[test]
    fn short_commands_share_an_allocation_and_long_ones_get_their_own() {
        let packed: Vec<Bytes> = (0..4).map(|byte| pack(&[byte; SHORT])).collect();
        for (byte, packed) in (0..).zip(&packed) {
            assert_eq!(packed[..], [byte; SHORT]);
        }
        let follows = |pair: &[Bytes]| pair[0].as_ptr_range().end == pair[1].as_ptr();
        assert!(packed.windows(2).all(follows));
        let long = pack(&[7; SHORT + 1]);
        assert!(long.try_into_mut().is_ok(), "nobody shares it");
    }

    #[test]
    fn accepted_commands_fill_a_block_and_long_ones_are_not_copied() {
        let short = Bytes::from(vec![1; SHORT]);
        let packed: Vec<Bytes> = (0..BLOCK / SHORT).map(|_| repack(short.clone())).collect();
        assert!(packed.iter().all(|command| *command == short));
        assert!(packed.windows(2).all(|pair| pair[0].as_ptr_range().end == pair[1].as_ptr()));

        let long = Bytes::from(vec![2; SHORT + 1]);
        assert_eq!(repack(long.clone()).as_ptr(), long.as_ptr());
    }

    #[test]
    fn commands_are_decoded_only_from_bytes_and_into_a_shared_block() {
        let decode = |bytes| deserialize(BytesDeserializer::<value::Error>::new(bytes)).unwrap();
        let decoded = [decode(b"first"), decode(b"second")];
        assert_eq!(decoded, ["first", "second"]);
        assert_eq!(decoded[0].as_ptr_range().end, decoded[1].as_ptr());

        let error = deserialize(U8Deserializer::<value::Error>::new(7)).unwrap_err();
        assert!(error.to_string().ends_with("expected bytes"), "{error}");
    }
}
