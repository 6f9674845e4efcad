//! A hash that is the same on every machine and in every build: FNV-1a with 64 bits.
//!
//! It works byte by byte, so the result cannot depend on how a value is cut into pieces. Replicas
//! compare digests to notice that their states differ by accident. It is no protection against an
//! attacker who constructs a collision.

#[derive(Clone, Debug)]
pub struct Digest(u64);

impl Digest {
    pub fn new() -> Self {
        Self(0xcbf2_9ce4_8422_2325)
    }

    /// The hash of these parts together.
    pub fn of(parts: &[&[u8]]) -> u64 {
        let mut digest = Self::new();
        parts.iter().for_each(|part| digest.bytes(part));
        digest.finish()
    }

    /// Adds bytes as they are. If their length is not fixed, add the length first with
    /// [`number`](Self::number). Otherwise two states would have the same digest if they differ
    /// only in where one field ends and the next one starts.
    pub fn bytes(&mut self, bytes: &[u8]) {
        for byte in bytes {
            self.0 = (self.0 ^ u64::from(*byte)).wrapping_mul(0x0000_0100_0000_01b3);
        }
    }

    pub fn number(&mut self, number: u64) {
        self.bytes(&number.to_le_bytes());
    }

    pub fn numbers(&mut self, numbers: impl IntoIterator<Item = u64>) {
        numbers.into_iter().for_each(|number| self.number(number));
    }

    pub fn finish(self) -> u64 {
        self.0
    }
}

/// The output function of SplitMix64.
pub(in crate::kv) fn mix(mut bits: u64) -> u64 {
    bits = (bits ^ bits >> 30).wrapping_mul(0xbf58_476d_1ce4_e5b9);
    bits = (bits ^ bits >> 27).wrapping_mul(0x94d0_49bb_1331_11eb);
    bits ^ bits >> 31
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_digest_matches_the_published_test_vectors() {
        for (text, hash) in [
            ("", 0xcbf2_9ce4_8422_2325),
            ("a", 0xaf63_dc4c_8601_ec8c),
            ("foobar", 0x8594_4171_f739_67e8),
        ] {
            let mut digest = Digest::new();
            digest.bytes(text.as_bytes());
            assert_eq!(digest.finish(), hash, "{text:?}");
        }
    }
}
