//! The keys that clients are blocked on, for threads other than `feed`.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use parking_lot::Mutex;

use super::waiters::{Demand, Wait};

/// Clones share their contents.
#[derive(Clone, Default)]
pub struct BlockingKeys(Arc<Mutex<Counts>>);

/// The number of clients by database and key.
#[derive(Default)]
struct Counts {
    all: BTreeMap<(u8, Bytes), usize>,
    of_groups: BTreeMap<(u8, Bytes), usize>,
}

/// Counts one client's keys until it is dropped.
pub struct Registration {
    keys: BlockingKeys,
    wait: Wait,
}

impl Counts {
    fn of(&mut self, wait: &Wait) -> impl Iterator<Item = &mut BTreeMap<(u8, Bytes), usize>> {
        let is_group = matches!(wait.demand, Demand::Group(_));
        [&mut self.all].into_iter().chain(is_group.then_some(&mut self.of_groups))
    }
}

impl BlockingKeys {
    pub fn register(&self, wait: &Wait) -> Registration {
        for counts in self.0.lock().of(wait) {
            for key in &wait.keys {
                // A slice would keep the command alive after its client has left.
                let key = Bytes::copy_from_slice(key);
                *counts.entry((wait.database, key)).or_default() += 1;
            }
        }
        Registration { keys: self.clone(), wait: wait.clone() }
    }

    /// Whether a client is blocked on one of these keys.
    pub fn has_any(&self, database: u8, keys: &[Bytes]) -> bool {
        let all = &self.0.lock().all;
        keys.iter().any(|key| all.contains_key(&(database, key.clone())))
    }

    /// `total_blocking_keys` of `INFO`.
    pub fn count(&self) -> usize {
        self.0.lock().all.len()
    }

    /// `total_blocking_keys_on_nokey` of `INFO`: the keys whose deletion ends a wait.
    pub fn count_of_groups(&self) -> usize {
        self.0.lock().of_groups.len()
    }
}

impl Drop for Registration {
    fn drop(&mut self) {
        for counts in self.keys.0.lock().of(&self.wait) {
            for key in &self.wait.keys {
                let key = (self.wait.database, key.clone());
                match counts.get_mut(&key) {
                    Some(count) if *count > 1 => *count -= 1,
                    _ => drop(counts.remove(&key)),
                }
            }
        }
    }
}
