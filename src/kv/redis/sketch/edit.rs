//! Adds a few elements to a stored sketch, and decodes only the bytes around their registers.

use std::collections::BTreeMap;
use std::hint::select_unpredictable;

use super::{
    DENSE_BYTES, GROUP_BYTES, GROUP_REGISTERS, HEADER, MAX_SPARSE_BYTES, MAX_SPARSE_RANK,
    REGISTER_WORK, REGISTERS, Register, decode_runs, encode_runs, header, raise_dense,
    raise_sparse, take_run,
};
use crate::kv::data::value::Value;
use crate::kv::policy::budget;

/// For more elements, decoding the whole sketch takes less time.
const MAX_DENSE_ELEMENTS: usize = 32;
const MAX_SPARSE_ELEMENTS: usize = 3;

/// How a stored sketch changes.
pub(in crate::kv::redis) enum Edit {
    Unchanged,
    /// New bytes by their offsets.
    Overwrite(BTreeMap<usize, Vec<u8>>),
    Replace(Vec<u8>),
}

impl Edit {
    /// The edit that adds elements to a stored sketch. `None` if the whole value must be decoded:
    /// it is invalid, becomes dense, or gets many elements.
    pub fn adding(value: &Value, elements: &[&[u8]]) -> Option<Self> {
        let registers = elements.iter().map(|element| Register::of_element(element));
        let stored = value.read(0..HEADER);
        match (stored.strip_prefix(b"HYLL")?.first()?, elements.len()) {
            (0, ..=MAX_DENSE_ELEMENTS) if value.len() == HEADER + DENSE_BYTES => {
                let mut parts = changed_groups(value, registers);
                if parts.is_empty() {
                    return Some(Self::Unchanged);
                }

                // A sketch from Redis may have a cached count, which is now wrong.
                if stored != header(true) {
                    parts.insert(0, header(true).to_vec());
                }
                Some(Self::Overwrite(parts))
            }
            (1, 1..=MAX_SPARSE_ELEMENTS) if (HEADER..=MAX_SPARSE_BYTES).contains(&value.len()) => {
                let mut bytes = value.read(0..value.len());
                let mut is_changed = false;
                for register in registers {
                    is_changed |= raise_in_runs(&mut bytes, register)?;
                }
                if !is_changed {
                    return Some(Self::Unchanged);
                }

                bytes[..HEADER].copy_from_slice(&header(false));
                (bytes.len() <= MAX_SPARSE_BYTES).then_some(Self::Replace(bytes))
            }
            _ => None,
        }
    }
}

fn changed_groups(
    dense: &Value,
    registers: impl Iterator<Item = Register>,
) -> BTreeMap<usize, Vec<u8>> {
    let mut changed = BTreeMap::<usize, Vec<u8>>::new();
    for Register { index, rank } in registers {
        let offset = HEADER + usize::from(index) / GROUP_REGISTERS * GROUP_BYTES;
        let stored = dense.read(offset..offset + GROUP_BYTES);
        let mut group = changed.get(&offset).cloned().unwrap_or(stored);
        if raise_dense(&mut group, Register { index: index % GROUP_REGISTERS as u16, rank }) {
            changed.insert(offset, group);
        }
    }
    changed
}

/// Rewrites a sparse value from the run of zeros before the register's run to the one after it. No
/// run can merge across those. Returns whether the register has changed; `None` if the value is
/// corrupt or cannot hold the rank.
fn raise_in_runs(bytes: &mut Vec<u8>, new: Register) -> Option<bool> {
    if new.rank > MAX_SPARSE_RANK {
        return None;
    }
    budget::work(REGISTER_WORK * bytes.len() / 2);

    let target = usize::from(new.index);
    let mut offsets = HEADER..bytes.len();
    let mut indexes = 0..0;
    let mut runs = &bytes[HEADER..];
    while !runs.is_empty() {
        let offset = bytes.len() - runs.len();
        let start = indexes.end;
        let (rank, len) = take_run(&mut runs)?;
        indexes.end += len;
        if indexes.end <= target {
            offsets.start = select_unpredictable(rank == 0, offset, offsets.start);
            indexes.start = select_unpredictable(rank == 0, start, indexes.start);
        } else if rank == 0 && start > target {
            break;
        }
    }
    offsets.end -= runs.len();

    // The remaining runs are read only to validate the value.
    let mut count = indexes.end;
    while !runs.is_empty() {
        let (_, len) = take_run(&mut runs)?;
        count += len;
    }
    if count != REGISTERS {
        return None;
    }

    let mut registers = decode_runs(&bytes[offsets.clone()], indexes.clone())?;
    let is_changed = raise_sparse(&mut registers, new);
    if is_changed {
        let mut encoded = Vec::new();
        encode_runs(&registers, indexes, &mut encoded);
        bytes.splice(offsets, encoded);
    }
    Some(is_changed)
}
