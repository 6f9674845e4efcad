//! The contents of a simulated file: written bytes, durable bytes and flipped bits.

use std::collections::BTreeSet;
use std::ops::Range;

use super::crash::{Outcome, kept, next};
use crate::storage::disk::SECTOR;
use crate::storage::resize_zeroed;

/// The contents of a file, under whatever names it goes by.
#[derive(Clone, Debug, Default)]
pub(crate) struct Contents {
    pub(crate) written: Vec<u8>,
    durable: Vec<u8>,
    /// The writes since the last sync, in order: the offset and the bytes of each.
    pending: Vec<(usize, Vec<u8>)>,
    /// Which bits have flipped since their bytes were last written: first those of the field
    /// `written`, then those of the field `durable`.
    pub(crate) flipped: FlippedBits,
    durably_flipped: FlippedBits,
}

/// Bits of a file: the offset of each one's byte, and its place in the byte.
type FlippedBits = BTreeSet<(usize, u8)>;

impl Contents {
    /// A file that holds this, durably.
    pub(crate) fn durable(bytes: &[u8]) -> Self {
        Self { written: bytes.to_vec(), durable: bytes.to_vec(), ..Self::default() }
    }

    /// Flips one bit, durably. The file must reach beyond the offset.
    pub(crate) fn flip(&mut self, offset: usize, bit: u8) {
        self.written[offset] ^= 1 << bit;
        toggle(&mut self.flipped, (offset, bit));
        if let Some(byte) = self.durable.get_mut(offset) {
            *byte ^= 1 << bit;
            toggle(&mut self.durably_flipped, (offset, bit));
        }
    }

    /// What was not synced can still be read, but it becomes durable only if it is written again.
    pub(crate) fn sync_failed(&mut self) {
        self.pending.clear();
    }

    pub(crate) fn write(&mut self, bytes: &[u8], offset: usize) {
        overwrite(&mut self.written, bytes, offset);
        mend(&mut self.flipped, offset..offset + bytes.len());
        self.pending.push((offset, bytes.to_vec()));
    }

    /// The contents after a power failure.
    pub(crate) fn after_crash(&self, outcome: Outcome, random: &mut u64) -> Self {
        let mut bytes = self.durable.clone();
        let mut flipped = self.durably_flipped.clone();
        for (offset, written) in &self.pending {
            let torn = outcome == Outcome::Chance && next(random).is_multiple_of(2);
            let whole = kept(outcome, random);
            for piece in sectors(*offset, written.len()) {
                let kept = if torn { kept(outcome, random) } else { whole };
                if kept {
                    let at = piece.start;
                    overwrite(&mut bytes, &written[at - offset..piece.end - offset], at);
                    mend(&mut flipped, piece);
                }
            }
        }

        Self {
            written: bytes.clone(),
            durable: bytes,
            pending: Vec::new(),
            flipped: flipped.clone(),
            durably_flipped: flipped,
        }
    }

    pub(crate) fn sync(&mut self) {
        for (offset, bytes) in std::mem::take(&mut self.pending) {
            overwrite(&mut self.durable, &bytes, offset);
            mend(&mut self.durably_flipped, offset..offset + bytes.len());
        }
    }
}

/// Cuts the range of `len` bytes from `offset` on at the borders of sectors.
fn sectors(offset: usize, len: usize) -> impl Iterator<Item = Range<usize>> {
    let end = offset + len;
    (offset / SECTOR..end.div_ceil(SECTOR))
        .map(move |sector| offset.max(sector * SECTOR)..end.min((sector + 1) * SECTOR))
}

fn overwrite(file: &mut Vec<u8>, bytes: &[u8], offset: usize) {
    let end = offset + bytes.len();
    if file.len() < end {
        resize_zeroed(file, end);
    }
    file[offset..end].copy_from_slice(bytes);
}

/// Forgets the flipped bits in an overwritten range.
fn mend(flipped: &mut FlippedBits, written: Range<usize>) {
    flipped.retain(|(offset, _)| !written.contains(offset));
}

/// A bit that flips twice is as it was.
fn toggle(flipped: &mut FlippedBits, bit: (usize, u8)) {
    if !flipped.remove(&bit) {
        flipped.insert(bit);
    }
}
