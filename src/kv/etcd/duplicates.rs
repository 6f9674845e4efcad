//! Refuses a transaction that could put a key and change it again, as etcd does.

use std::collections::BTreeMap;
use std::ops::Bound::{Excluded, Included};

use super::request::{Keys, Op, Txn};
use super::response::Refusal;
use crate::kv::policy::budget;

/// The keys that operations may change, each with the place of its operation in the branch.
#[derive(Default)]
struct Writes<'a> {
    puts: BTreeMap<&'a [u8], usize>,
    deletes: Vec<(&'a Keys, usize)>,
}

pub(super) fn check(txn: &Txn) -> Result<(), Refusal> {
    let is_trivial = |ops: &[Op]| ops.len() < 2 && !matches!(ops, [Op::Txn(_)]);
    let mut branches = [&txn.success, &txn.failure].into_iter();
    branches.try_for_each(|ops| match is_trivial(ops) {
        true => Ok(()),
        false => writes_of(ops).map(drop),
    })
}

fn writes_of(ops: &[Op]) -> Result<Writes<'_>, Refusal> {
    let mut writes = Writes::default();
    for (place, op) in ops.iter().enumerate() {
        match op {
            Op::Range(_) => {}
            Op::Put(put) => writes.put(&put.key, place)?,
            Op::Delete { keys, .. } => writes.deletes.push((keys, place)),
            // Both branches have the same place, because only one of them runs.
            Op::Txn(txn) => {
                for branch in [writes_of(&txn.success)?, writes_of(&txn.failure)?] {
                    (branch.puts.into_keys()).try_for_each(|key| writes.put(key, place))?;
                    let deletes = branch.deletes.into_iter();
                    (writes.deletes).extend(deletes.map(|(keys, _)| (keys, place)));
                }
            }
        }
    }
    for (keys, place) in &writes.deletes {
        let end = match keys.upper_bound() {
            _ if keys.is_one() => Included(&keys.key[..]),
            Some(end) if *keys.key < *end => Excluded(end),
            // etcd accepts a put within a range that has no upper bound.
            _ => continue,
        };
        budget::search(writes.puts.len(), keys.key.len());
        let mut within = writes.puts.range::<[u8], _>((Included(&keys.key[..]), end));
        let is_conflict = within.any(|(_, other)| {
            budget::work(10);
            other != place
        });
        if is_conflict {
            return Err(Refusal::DuplicateKey);
        }
        budget::check()?;
    }
    Ok(writes)
}

impl<'a> Writes<'a> {
    fn put(&mut self, key: &'a [u8], place: usize) -> Result<(), Refusal> {
        budget::search(self.puts.len(), key.len());
        match self.puts.insert(key, place) {
            Some(other) if other != place => Err(Refusal::DuplicateKey),
            _ => Ok(()),
        }
    }
}
