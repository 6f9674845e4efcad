//! A HyperLogLog sketch in the byte format of Redis, so that values can move between the two.
//!
//! An element's hash selects one of 16,384 registers, which keeps the highest *rank* seen: the
//! position of the first set bit in the rest of the hash.
//!
//! | bytes | content |
//! | --- | --- |
//! | 4 | `HYLL` |
//! | 4 | the encoding, 0 for dense and 1 for sparse, then three zeros |
//! | 8 | a cached count in little-endian order; the highest bit marks it as stale |
//! | rest | the registers |
//!
//! Dense registers have six bits each, from the lowest bit of the first byte on. Sparse registers
//! are runs:
//!
//! | encoding | registers that it stands for |
//! | --- | --- |
//! | `00nnnnnn` | `n + 1` zeros |
//! | `01nnnnnn nnnnnnnn` | `n + 1` zeros |
//! | `1vvvvvnn` | `n + 1` registers of rank `v + 1` |
//!
//! Counting is a read, so it cannot fill that cache, which is ignored and written as stale. Each
//! replica caches the count of a dense sketch beside the value instead.

pub(super) mod edit;

use std::ops::Range;
use std::sync::OnceLock;

use crate::kv::policy::budget;

const INDEX_BITS: u32 = 14;
pub(super) const REGISTERS: usize = 1 << INDEX_BITS;
const MAX_RANK: usize = 64 - INDEX_BITS as usize + 1;
/// Six bits can hold this many ranks, although no element has one above [`MAX_RANK`].
const RANKS: usize = 64;

const HEADER: usize = 16;
/// Four dense registers fill three bytes.
const GROUP_REGISTERS: usize = 4;
const GROUP_BYTES: usize = 3;
const DENSE_BYTES: usize = REGISTERS / GROUP_REGISTERS * GROUP_BYTES;
/// A larger sparse value becomes dense. This is the default of Redis's `hll-sparse-max-bytes`.
const MAX_SPARSE_BYTES: usize = 3000;
const MAX_SPARSE_RANK: u8 = 32;
/// This many bytes of a string decide whether it is a sketch: a valid one is shorter.
pub(super) const MAX_BYTES: usize = HEADER + 2 * REGISTERS + 2;

/// The work of reading or writing one register or run, and of searching for a sparse register.
const REGISTER_WORK: usize = 6;
const SEARCH_WORK: usize = 150;

const NOT_A_SKETCH: &str = "WRONGTYPE Key is not a valid HyperLogLog string value.";
const CORRUPT: &str = "INVALIDOBJ Corrupted HLL object detected";

pub(crate) enum Sketch {
    /// The registers that are not zero, by ascending index.
    Sparse(Vec<Register>),
    /// The value as it is stored. Its header may be out of date.
    Dense(Vec<u8>),
}

#[derive(Clone, Copy)]
pub(crate) struct Register {
    pub index: u16,
    pub rank: u8,
}

impl Register {
    pub fn of_element(element: &[u8]) -> Self {
        let hash = murmur_hash_64a(element);
        let rest = hash >> INDEX_BITS | 1 << (MAX_RANK - 1);
        Self { index: (hash % REGISTERS as u64) as u16, rank: rest.trailing_zeros() as u8 + 1 }
    }
}

/// Austin Appleby's MurmurHash64A, with the seed that Redis uses.
fn murmur_hash_64a(bytes: &[u8]) -> u64 {
    const SEED: u64 = 0xadc8_3b19;
    let multiply = |bits: u64| bits.wrapping_mul(0xc6a4_a793_5bd1_e995);
    let fold = |bits: u64| bits ^ bits >> 47;

    let (words, tail) = bytes.as_chunks();
    let mut hash = SEED ^ multiply(bytes.len() as u64);
    for word in words {
        hash = multiply(hash ^ multiply(fold(multiply(u64::from_le_bytes(*word)))));
    }
    if !tail.is_empty() {
        let mut word = [0; 8];
        word[..tail.len()].copy_from_slice(tail);
        hash = multiply(hash ^ u64::from_le_bytes(word));
    }

    fold(multiply(fold(hash)))
}

/// The ranks in a group of dense registers.
#[inline]
fn unpack([a, b, c]: [u8; GROUP_BYTES]) -> [u8; GROUP_REGISTERS] {
    let bits = u32::from_le_bytes([a, b, c, 0]);
    [0, 6, 12, 18].map(|shift| (bits >> shift) as u8 & 0x3f)
}

/// Returns whether the register has changed.
fn raise_dense(packed: &mut [u8], new: Register) -> bool {
    let index = usize::from(new.index);
    let group = &mut packed.as_chunks_mut::<GROUP_BYTES>().0[index / GROUP_REGISTERS];
    let bits = u32::from_le_bytes([group[0], group[1], group[2], 0]);
    let shift = 6 * (index % GROUP_REGISTERS);
    let rise = u32::from(new.rank).saturating_sub(bits >> shift & 0x3f);
    group.copy_from_slice(&(bits + (rise << shift)).to_le_bytes()[..GROUP_BYTES]);
    rise > 0
}

/// Raises each dense register to its rank in `theirs`. This treats all bytes alike and unpacks
/// nothing, so that the compiler vectorizes it.
///
/// A byte's lower part has the high bits of one register, so the larger part wins. Its upper part
/// has the low bits of the next register, which count only if its high bits in the next byte win.
fn merge_dense(ours: &mut [u8], theirs: &[u8]) {
    static LOWER: [[u8; GROUP_BYTES]; DENSE_BYTES / GROUP_BYTES] = [[0x3f, 0x0f, 0x03]; _];
    let merged = |lower: u8, [a, next_a]: [u8; 2], [b, next_b]: [u8; 2]| {
        let (high_a, high_b) = (next_a & lower >> 2, next_b & lower >> 2);
        let upper_a = if high_a >= high_b { a & !lower } else { 0 };
        let upper_b = if high_b >= high_a { b & !lower } else { 0 };
        (a & lower).max(b & lower) | upper_a.max(upper_b)
    };

    let (a, b, lower) = (&mut ours[..DENSE_BYTES], &theirs[..DENSE_BYTES], LOWER.as_flattened());
    let last = DENSE_BYTES - 1;
    for at in 0..last {
        a[at] = merged(lower[at], [a[at], a[at + 1]], [b[at], b[at + 1]]);
    }
    a[last] = merged(lower[last], [a[last], 0], [b[last], 0]);
}

/// Returns whether the register has changed.
fn raise_sparse(registers: &mut Vec<Register>, new: Register) -> bool {
    budget::work(SEARCH_WORK);
    match registers.binary_search_by_key(&new.index, |register| register.index) {
        Ok(place) if registers[place].rank >= new.rank => return false,
        Ok(place) => registers[place] = new,
        Err(place) => registers.insert(place, new),
    }
    true
}

/// A header whose count is stale.
fn header(is_dense: bool) -> [u8; HEADER] {
    let mut header = [0; HEADER];
    header[..4].copy_from_slice(b"HYLL");
    header[4] = u8::from(!is_dense);
    header[HEADER - 1] = 0x80;
    header
}

/// Removes the first run, and returns its rank and its length.
#[inline]
fn take_run(runs: &mut &[u8]) -> Option<(u8, usize)> {
    let first = *runs.split_off_first()?;
    let low = usize::from(first & 0x3f);
    if first >> 6 == 1 {
        return Some((0, (low << 8 | usize::from(*runs.split_off_first()?)) + 1));
    }
    // Arithmetic instead of a branch, because the CPU cannot predict the kind of a run.
    let has_rank = first >> 7;
    let rank = has_rank * ((first >> 2 & 0x1f) + 1);
    Some((rank, (low & 0x3f >> (4 * has_rank)) + 1))
}

/// Decodes sparse runs into the registers whose rank is not zero. `None` unless the runs have
/// exactly as many registers as there are `indexes`.
fn decode_runs(mut runs: &[u8], indexes: Range<usize>) -> Option<Vec<Register>> {
    budget::work(REGISTER_WORK * runs.len());
    let mut registers = Vec::with_capacity(runs.len());
    let mut start = indexes.start;
    while !runs.is_empty() {
        let (rank, len) = take_run(&mut runs)?;
        let end = Some(start + len).filter(|end| *end <= indexes.end)?;
        if rank > 0 {
            registers.extend((start as u16..end as u16).map(|index| Register { index, rank }));
        }
        start = end;
    }
    (start == indexes.end).then_some(registers)
}

fn encode_runs(registers: &[Register], indexes: Range<usize>, out: &mut Vec<u8>) {
    budget::work(2 * REGISTER_WORK * registers.len());
    let zeros = |len: usize, out: &mut Vec<u8>| match len {
        0 => {}
        1..=64 => out.push(len as u8 - 1),
        _ => out.extend((0x4000 | (len as u16 - 1)).to_be_bytes()),
    };

    let mut end = indexes.start;
    let runs = registers.chunk_by(|a, b| a.rank == b.rank && a.index + 1 == b.index);
    for run in runs.flat_map(|run| run.chunks(4)) {
        let start = usize::from(run[0].index);
        zeros(start - end, out);
        out.push(0x80 | (run[0].rank - 1) << 2 | (run.len() as u8 - 1));
        end = start + run.len();
    }
    zeros(indexes.end - end, out);
}

impl Default for Sketch {
    fn default() -> Self {
        Self::Sparse(Vec::new())
    }
}

impl Sketch {
    /// The error is a Redis reply.
    pub fn decode(bytes: impl AsRef<[u8]> + Into<Vec<u8>>) -> Result<Self, &'static str> {
        match bytes.as_ref().split_at_checked(HEADER) {
            Some(([b'H', b'Y', b'L', b'L', 0, ..], packed)) if packed.len() == DENSE_BYTES => {
                Ok(Self::Dense(bytes.into()))
            }
            Some(([b'H', b'Y', b'L', b'L', 1, ..], runs)) => {
                decode_runs(runs, 0..REGISTERS).map(Self::Sparse).ok_or(CORRUPT)
            }
            _ => Err(NOT_A_SKETCH),
        }
    }

    pub fn encode(mut self) -> Vec<u8> {
        match self {
            Self::Dense(mut bytes) => {
                bytes[..HEADER].copy_from_slice(&header(true));
                bytes
            }
            Self::Sparse(ref registers) => {
                let mut out = header(false).to_vec();
                encode_runs(registers, 0..REGISTERS, &mut out);
                if out.len() > MAX_SPARSE_BYTES && self.make_dense() { self.encode() } else { out }
            }
        }
    }

    pub fn is_dense(&self) -> bool {
        matches!(self, Self::Dense(_))
    }

    /// Returns whether the sketch was sparse.
    pub fn make_dense(&mut self) -> bool {
        if self.is_dense() {
            return false;
        }
        let sparse = std::mem::replace(self, Self::Dense(vec![0; HEADER + DENSE_BYTES]));
        sparse.visit(|register| _ = self.raise(register));
        true
    }

    /// Charges the work of reading all registers.
    fn charge_pass(&self) {
        budget::work(match self {
            Self::Sparse(registers) => REGISTER_WORK * registers.len(),
            Self::Dense(_) => REGISTER_WORK * REGISTERS,
        });
    }

    /// Calls `visit` with each register that is not zero.
    pub fn visit(&self, visit: impl FnMut(Register)) {
        self.charge_pass();
        match self {
            Self::Sparse(registers) => registers.iter().copied().for_each(visit),
            Self::Dense(bytes) => {
                let ranks = bytes[HEADER..].as_chunks().0.iter().flat_map(|group| unpack(*group));
                let registers = (0..).zip(ranks).map(|(index, rank)| Register { index, rank });
                registers.filter(|register| register.rank > 0).for_each(visit);
            }
        }
    }

    /// Raises a register to at least this rank. Returns whether the register has changed.
    pub fn raise(&mut self, new: Register) -> bool {
        // The limit on the length also bounds the cost of an insertion.
        let is_full = matches!(self, Self::Sparse(all) if all.len() > MAX_SPARSE_BYTES);
        if is_full || new.rank > MAX_SPARSE_RANK {
            self.make_dense();
        }
        match self {
            Self::Sparse(registers) => raise_sparse(registers, new),
            Self::Dense(bytes) => raise_dense(&mut bytes[HEADER..], new),
        }
    }

    /// Adds the elements of `other`. As in Redis, the union is dense if either sketch is.
    ///
    /// Replicas must charge a logged command the same work in every release, so its charge stays
    /// above the actual cost. A query pays only the actual cost. With the higher charge, a query of
    /// a few sketches would exceed its budget, and run again on another thread.
    pub fn merge(&mut self, other: &Self, is_query: bool) {
        if other.is_dense() {
            self.make_dense();
        }

        if let (Self::Dense(ours), Self::Dense(theirs)) = (&mut *self, other) {
            budget::work(if is_query { DENSE_BYTES / 4 } else { REGISTER_WORK * REGISTERS });
            merge_dense(&mut ours[HEADER..], &theirs[HEADER..]);
        } else {
            other.visit(|register| _ = self.raise(register));
        }
    }

    /// The number of registers of each rank but 0.
    fn histogram(&self) -> [u32; RANKS] {
        // Neighbours often have the same rank. With one table, each would wait for the last sum.
        let mut tables = [[0_u32; RANKS]; 4];
        match self {
            Self::Sparse(all) => all.iter().for_each(|one| tables[0][usize::from(one.rank)] += 1),
            Self::Dense(bytes) => {
                let blocks = bytes[HEADER..].as_chunks::<{ 4 * GROUP_BYTES }>().0.iter();
                for block in blocks.filter(|block| **block != [0; _]) {
                    for ranks in block.as_chunks().0.iter().map(|group| unpack(*group)) {
                        for (table, rank) in tables.iter_mut().zip(ranks) {
                            table[usize::from(rank)] += 1;
                        }
                    }
                }
            }
        }
        std::array::from_fn(|rank| tables.iter().map(|table| table[rank]).sum())
    }

    /// Estimates the number of distinct elements, and keeps the result in `cache`. A cached result
    /// is charged in full, because replicas have different caches and must charge the same work.
    pub fn count(&self, cache: Option<&OnceLock<i64>>) -> i64 {
        self.charge_pass();
        budget::work(1000);
        *cache.unwrap_or(&OnceLock::new()).get_or_init(|| self.estimate())
    }

    /// The improved estimator in Otmar Ertl's "New cardinality estimation algorithms for
    /// HyperLogLog sketches". It uses only operations that IEEE 754 defines exactly, so replicas
    /// agree.
    fn estimate(&self) -> i64 {
        /// 1 / (2 ln 2)
        const ALPHA: f64 = 0.721_347_520_444_481_7;
        let histogram = self.histogram();

        let all = REGISTERS as f64;
        let zeros = all - f64::from(histogram[1..].iter().sum::<u32>());
        let mut sum = all * tau((all - f64::from(histogram[MAX_RANK])) / all);
        for count in histogram[1..MAX_RANK].iter().rev() {
            sum = (sum + f64::from(*count)) / 2.0;
        }
        sum += all * sigma(zeros / all);

        (ALPHA * all * all / sum).round() as i64
    }
}

/// Ertl's correction for the share of registers that are zero.
fn sigma(share: f64) -> f64 {
    if share == 1.0 {
        return f64::INFINITY;
    }

    let mut power = share;
    let mut weight = 1.0;
    let mut sum = share;
    loop {
        power *= power;
        let next = sum + power * weight;
        if next == sum {
            return sum;
        }
        sum = next;
        weight *= 2.0;
    }
}

/// Ertl's correction for the share of registers that are below the highest rank.
fn tau(share: f64) -> f64 {
    if share == 0.0 || share == 1.0 {
        return 0.0;
    }

    let mut root = share;
    let mut weight = 1.0;
    let mut sum = 1.0 - share;
    loop {
        root = root.sqrt();
        weight /= 2.0;
        let next = sum - (1.0 - root) * (1.0 - root) * weight;
        if next == sum {
            return sum / 3.0;
        }
        sum = next;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::tests::dice::Dice;

    /// A dense value, written bit by bit.
    fn stored(ranks: &[u8]) -> Vec<u8> {
        let mut packed = vec![0; DENSE_BYTES];
        for bit in 0..6 * REGISTERS {
            packed[bit / 8] |= (ranks[bit / 6] >> (bit % 6) & 1) << (bit % 8);
        }
        [&header(true)[..], &packed].concat()
    }

    #[test]
    fn dense_registers_are_merged_raised_and_counted_like_a_list_of_ranks() {
        for (seed, per_mille) in (1..).zip([1000, 1000, 1000, 1000, 500, 20, 0]) {
            let mut dice = Dice::new(seed);
            let mut rank = || if dice.chance(per_mille) { dice.below(64) as u8 } else { 0 };
            let [ours, theirs] = [(); 2].map(|()| Vec::from_iter((0..REGISTERS).map(|_| rank())));
            let union = Vec::from_iter(ours.iter().zip(&theirs).map(|(a, b)| *a.max(b)));
            let [mut merged, mut raised, other] =
                [&ours, &ours, &theirs].map(|ranks| Sketch::decode(stored(ranks)).unwrap());

            let mark = budget::Mark::now();
            merged.merge(&other, false);
            assert_eq!(mark.work(), 98_304, "the charge of a logged command has changed");
            other.visit(|new| {
                assert_eq!(raised.raise(new), new.rank > ours[usize::from(new.index)]);
            });
            for (rank, count) in (0..).zip(merged.histogram()).skip(1) {
                assert_eq!(union.iter().filter(|found| **found == rank).count(), count as usize);
            }
            assert!(merged.encode() == stored(&union), "seed {seed}");
            assert!(raised.encode() == stored(&union), "seed {seed}");
        }
    }
}
