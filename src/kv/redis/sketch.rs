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

use std::borrow::Cow;
use std::ops::Range;

use crate::kv::policy::budget;

const INDEX_BITS: u32 = 14;
pub(super) const REGISTERS: usize = 1 << INDEX_BITS;
const MAX_RANK: usize = 64 - INDEX_BITS as usize + 1;
/// Six bits can hold this many ranks, although no element has one above [`MAX_RANK`].
const RANKS: usize = 64;

const HEADER: usize = 16;
const DENSE_BYTES: usize = REGISTERS * 6 / 8;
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
    /// The registers as they are stored.
    Dense(Vec<u8>),
    /// The rank of each register of a dense sketch, which makes merging fast.
    Unpacked(Vec<u8>),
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

/// The ranks of eight dense registers. Each step splits the fields in two, and moves them apart.
#[inline]
fn unpack(packed: [u8; 6]) -> [u8; 8] {
    let [a, b, c, d, e, f] = packed;
    let bits = u64::from_le_bytes([a, b, c, d, e, f, 0, 0]);
    let bits = bits & 0x0000_0000_00ff_ffff | (bits << 8) & 0x00ff_ffff_0000_0000;
    let bits = bits & 0x0000_0fff_0000_0fff | (bits << 4) & 0x0fff_0000_0fff_0000;
    let bits = bits & 0x003f_003f_003f_003f | (bits << 2) & 0x3f00_3f00_3f00_3f00;
    bits.to_le_bytes()
}

/// The inverse of [`unpack`].
#[inline]
fn pack(ranks: [u8; 8]) -> [u8; 6] {
    let bits = u64::from_le_bytes(ranks);
    let bits = bits & 0x003f_003f_003f_003f | (bits & 0x3f00_3f00_3f00_3f00) >> 2;
    let bits = bits & 0x0000_0fff_0000_0fff | (bits & 0x0fff_0000_0fff_0000) >> 4;
    let bits = bits & 0x0000_0000_00ff_ffff | (bits & 0x00ff_ffff_0000_0000) >> 8;
    let [packed @ .., _, _] = bits.to_le_bytes();
    packed
}

/// Returns whether the register has changed.
fn raise_dense(packed: &mut [u8], new: Register) -> bool {
    let index = usize::from(new.index);
    let group = &mut packed.as_chunks_mut().0[index / 8];
    let mut ranks = unpack(*group);
    let is_raised = raise_rank(&mut ranks[index % 8], new.rank);
    *group = pack(ranks);
    is_raised
}

fn raise_rank(rank: &mut u8, new: u8) -> bool {
    let is_raised = *rank < new;
    *rank = new.max(*rank);
    is_raised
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
    let mut registers = Vec::new();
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
    pub fn decode(bytes: &[u8]) -> Result<Self, &'static str> {
        match bytes.split_at_checked(HEADER) {
            Some(([b'H', b'Y', b'L', b'L', 0, ..], packed)) if packed.len() == DENSE_BYTES => {
                Ok(Self::Dense(packed.to_vec()))
            }
            Some(([b'H', b'Y', b'L', b'L', 1, ..], runs)) => {
                decode_runs(runs, 0..REGISTERS).map(Self::Sparse).ok_or(CORRUPT)
            }
            _ => Err(NOT_A_SKETCH),
        }
    }

    pub fn encode(mut self) -> Vec<u8> {
        let mut out = header(self.is_dense()).to_vec();
        match &self {
            Self::Dense(packed) => out.extend_from_slice(packed),
            Self::Unpacked(ranks) => {
                out.resize(HEADER + DENSE_BYTES, 0);
                let groups = out[HEADER..].as_chunks_mut().0.iter_mut();
                groups.zip(ranks.as_chunks().0).for_each(|(group, ranks)| *group = pack(*ranks));
            }
            Self::Sparse(registers) => encode_runs(registers, 0..REGISTERS, &mut out),
        }
        if out.len() > MAX_SPARSE_BYTES && self.make_dense() {
            return self.encode();
        }
        out
    }

    pub fn is_dense(&self) -> bool {
        !matches!(self, Self::Sparse(_))
    }

    /// Returns whether the sketch was sparse.
    pub fn make_dense(&mut self) -> bool {
        if self.is_dense() {
            return false;
        }
        let sparse = std::mem::replace(self, Self::Unpacked(vec![0; REGISTERS]));
        self.merge(&sparse);
        true
    }

    /// The rank of each register of a dense sketch; empty for a sparse one.
    fn ranks(&self) -> Cow<'_, [u8]> {
        match self {
            Self::Sparse(_) => Cow::default(),
            Self::Dense(packed) => {
                let groups = packed.as_chunks().0.iter().map(|group| unpack(*group));
                groups.collect::<Vec<_>>().into_flattened().into()
            }
            Self::Unpacked(ranks) => ranks.into(),
        }
    }

    /// Charges the work of reading all registers.
    fn charge_pass(&self) {
        budget::work(match self {
            Self::Sparse(registers) => REGISTER_WORK * registers.len(),
            Self::Dense(_) | Self::Unpacked(_) => REGISTER_WORK * REGISTERS,
        });
    }

    /// Calls `visit` with each register that is not zero.
    pub fn visit(&self, visit: impl FnMut(Register)) {
        self.charge_pass();
        match self {
            Self::Sparse(registers) => registers.iter().copied().for_each(visit),
            Self::Dense(_) | Self::Unpacked(_) => {
                let ranks = self.ranks();
                let registers = (0..).zip(&*ranks).map(|(index, &rank)| Register { index, rank });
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
            Self::Dense(packed) => raise_dense(packed, new),
            Self::Unpacked(ranks) => raise_rank(&mut ranks[usize::from(new.index)], new.rank),
        }
    }

    /// As in Redis, the union is dense if either sketch is.
    pub fn merge(&mut self, other: &Self) {
        if other.is_dense() {
            self.make_dense();
        }
        if let Self::Dense(_) = self {
            *self = Self::Unpacked(self.ranks().into());
        }

        if let (Self::Unpacked(ranks), true) = (&mut *self, other.is_dense()) {
            other.charge_pass();
            let others = other.ranks();
            ranks.iter_mut().zip(&*others).for_each(|(rank, other)| *rank = (*rank).max(*other));
        } else {
            other.visit(|register| _ = self.raise(register));
        }
    }

    /// The number of registers of each rank but 0.
    fn histogram(&self) -> [u32; RANKS] {
        // Neighbours often have the same rank. With one table, each would wait for the last sum.
        let mut tables = [[0_u32; RANKS]; 4];
        match self {
            Self::Sparse(_) => self.visit(|register| tables[0][usize::from(register.rank)] += 1),
            Self::Dense(_) | Self::Unpacked(_) => {
                self.charge_pass();
                for neighbours in self.ranks().as_chunks::<4>().0 {
                    for (table, rank) in tables.iter_mut().zip(neighbours) {
                        table[usize::from(*rank) % RANKS] += 1;
                    }
                }
            }
        }
        std::array::from_fn(|rank| tables.iter().map(|table| table[rank]).sum())
    }

    /// The estimated number of distinct elements, by the improved estimator in Otmar Ertl's "New
    /// cardinality estimation algorithms for HyperLogLog sketches". It uses only operations that
    /// IEEE 754 defines exactly, so replicas agree.
    pub fn count(&self) -> i64 {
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

        budget::work(1000);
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
