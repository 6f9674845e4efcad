//! The hash slots of Redis Cluster.

use crc::{CRC_16_XMODEM, Crc};

pub const SLOTS: u16 = 16384;

/// The hash slot of a key, or of its `{hash tag}` if it has one.
pub fn slot(key: &[u8]) -> u16 {
    let tag = key.iter().position(|byte| *byte == b'{').and_then(|open| {
        let rest = &key[open + 1..];
        let close = rest.iter().position(|byte| *byte == b'}')?;
        (close > 0).then(|| &rest[..close])
    });
    CRC.checksum(tag.unwrap_or(key)) % SLOTS
}

static CRC: Crc<u16> = Crc::<u16>::new(&CRC_16_XMODEM);
