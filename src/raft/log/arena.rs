//! Where the commands of entries lie in memory: short ones one behind the other, in a common piece.
//!
//! Many entries come at once, and a node is done with all of them a moment later. A piece of memory
//! for each would have to be found, and given back by another thread.
//!
//! Only commands in the log may share a piece. Neighbours in the log leave it at about the same
//! time, and the piece is freed with the last of them. A refused request in the same piece would
//! stay in memory as long as the commands, and no limit would count it.

use std::cell::RefCell;
use std::fmt;

use bytes::{Bytes, BytesMut};
use serde::de::{Deserializer, Error, Visitor};
use serde::ser::Serializer;

/// How long a common piece of memory is, in bytes.
const PIECE: usize = 8 << 10;

/// The longest command that is copied into a common piece. Longer commands get memory of their own,
/// because the state machine may keep slices of them: these would keep the whole piece in memory.
const SHORT: usize = 1 << 10;

thread_local! {
    /// What is left of the present piece.
    static REST: RefCell<BytesMut> = RefCell::default();
}

/// Copies a short command into a common piece of memory. The leader calls this when it has accepted
/// the command into its log.
pub fn repack(command: Bytes) -> Bytes {
    match command.len() <= SHORT {
        true => pack(&command),
        false => command,
    }
}

fn pack(bytes: &[u8]) -> Bytes {
    if bytes.len() > SHORT {
        return Bytes::copy_from_slice(bytes);
    }
    REST.with_borrow_mut(|rest| {
        if rest.capacity() < bytes.len() {
            *rest = BytesMut::with_capacity(PIECE);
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
    use super::*;

    #[test]
    fn short_commands_lie_one_behind_the_other_and_long_ones_alone() {
        let packed: Vec<Bytes> = (0..4).map(|byte| pack(&[byte; SHORT])).collect();
        for (byte, packed) in (0..).zip(&packed) {
            assert_eq!(packed[..], [byte; SHORT]);
        }
        let follows = |pair: &[Bytes]| pair[0].as_ptr_range().end == pair[1].as_ptr();
        assert!(packed.windows(2).all(follows));
        let long = pack(&[7; SHORT + 1]);
        assert!(long.try_into_mut().is_ok(), "nobody shares it");
    }
}
