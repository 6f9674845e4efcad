//! Refuses a transaction that could put a key and change it again, as etcd does.

use std::collections::BTreeMap;

use super::request::{Keys, Op, Txn};
use super::response::Refusal;
use crate::kv::policy::budget;

/// The keys that operations may change, each with the place of its operation in the branch.
#[derive(Default)]
struct Writes<'a> {
    puts: BTreeMap<&'a [u8], usize>,
    deletes: Vec<(&'a Keys, usize)>,
}

/// `visit` is the work to charge for each put within a deleted range, up to a conflict. None is
/// visited, but released cluster versions charge that.
pub(super) fn check(txn: &Txn, visit: usize) -> Result<(), Refusal> {
    let is_trivial = |ops: &[Op]| ops.len() < 2 && !matches!(ops, [Op::Txn(_)]);
    let mut branches = [&txn.success, &txn.failure].into_iter();
    branches
        .try_for_each(|ops| if is_trivial(ops) { Ok(()) } else { writes_of(ops, visit).map(drop) })
}

fn writes_of(ops: &[Op], visit: usize) -> Result<Writes<'_>, Refusal> {
    let mut writes = Writes::default();
    for (place, op) in ops.iter().enumerate() {
        match op {
            Op::Range(_) => {}
            Op::Put(put) => writes.put(&put.key, place)?,
            Op::Delete { keys, .. } => writes.deletes.push((keys, place)),
            // Both branches have the same place, because only one of them runs.
            Op::Txn(txn) => {
                for branch in [writes_of(&txn.success, visit)?, writes_of(&txn.failure, visit)?] {
                    branch.puts.into_keys().try_for_each(|key| writes.put(key, place))?;
                    let deletes = branch.deletes.into_iter();
                    writes.deletes.extend(deletes.map(|(keys, _)| (keys, place)));
                }
            }
        }
    }

    if !writes.deletes.is_empty() {
        writes.check_deletes(visit)?;
    }
    Ok(writes)
}

impl<'a> Writes<'a> {
    /// Refuses a deletion whose range has a put from another place.
    fn check_deletes(&self, visit: usize) -> Result<(), Refusal> {
        let puts = Vec::from_iter(self.puts.keys().copied());
        let places = Vec::from_iter(self.puts.values().copied());
        // For each put, where the next one from another place is.
        let mut next_other = Vec::with_capacity(puts.len());
        for run in places.chunk_by(|one, next| one == next) {
            let end = next_other.len() + run.len();
            next_other.resize(end, end);
        }

        for (keys, place) in &self.deletes {
            let first = &keys.key[..];
            let end = match keys.upper_bound() {
                _ if keys.is_one() => puts.partition_point(|key| *key <= first),
                Some(end) if first < end => puts.partition_point(|key| *key < end),
                // etcd accepts a put within a range that has no upper bound.
                _ => continue,
            };

            budget::search(puts.len(), first.len());
            let start = puts.partition_point(|key| *key < first);
            let is_own = places.get(start) == Some(place);
            let conflict = if is_own { next_other[start] } else { start };
            budget::work(visit * (end.min(conflict + 1) - start));
            if conflict < end {
                return Err(Refusal::DuplicateKey);
            }
            budget::check()?;
        }
        Ok(())
    }

    fn put(&mut self, key: &'a [u8], place: usize) -> Result<(), Refusal> {
        budget::search(self.puts.len(), key.len());
        match self.puts.insert(key, place) {
            Some(other) if other != place => Err(Refusal::DuplicateKey),
            _ => Ok(()),
        }
    }
}
