//! A tree whose changes can be rolled back.
//!
//! A clone would allow that too, but makes the next change copy a node at each level. So a journal
//! stores the old value of each changed key, and a clone replaces the journal only after
//! `MAX_INDEXED` keys.

use std::borrow::Borrow;
use std::mem;
use std::ops::Deref;

use imbl::OrdMap;

use super::{KeyRef, Lookup, Tree, TreeKey};

/// The most keys in a journal. Each change searches it, and each clone of the state copies it.
pub(in crate::kv) const MAX_JOURNAL: usize = if cfg!(test) { 4 } else { 32 };

/// A clone of the tree replaces a journal of this many keys. A rollback rewrites each key in the
/// journal, so without this limit a refused write of a million keys would do its work twice.
const MAX_INDEXED: usize = if cfg!(test) { 7 } else { 16 << 10 };

/// Reads go to the tree. A clone takes O(1).
pub(in crate::kv) struct Journaled<K: TreeKey, V> {
    tree: Tree<K, V>,
    undo: Undo<K, V>,
}

#[derive(Clone)]
enum Undo<K: TreeKey, V> {
    Off,
    /// Each changed key once, with its first value. Keeping later values would keep every
    /// intermediate result of a transaction in memory.
    Journal(Vec<(K, Option<V>)>),
    /// Maps each changed key to the value that a rollback restores. The map replaces the list above
    /// `MAX_JOURNAL` keys, because each change searches the whole list. A clone of the tree would
    /// slow imports: the first write to each leaf would copy the leaf.
    Indexed(OrdMap<K, Option<V>>),
    Copy(Tree<K, V>),
}

impl<K: TreeKey, V: Clone> Clone for Journaled<K, V> {
    fn clone(&self) -> Self {
        Self { tree: self.tree.clone(), undo: self.undo.clone() }
    }
}

impl<K: TreeKey, V> From<Tree<K, V>> for Journaled<K, V> {
    fn from(tree: Tree<K, V>) -> Self {
        let undo = Undo::Off;
        Self { tree, undo }
    }
}

impl<K: TreeKey, V> Default for Journaled<K, V> {
    fn default() -> Self {
        Tree::default().into()
    }
}

impl<K: TreeKey, V> Deref for Journaled<K, V> {
    type Target = Tree<K, V>;

    fn deref(&self) -> &Self::Target {
        &self.tree
    }
}

impl<K: TreeKey, V: Clone> Undo<K, V> {
    fn record(&mut self, key: &K, value: Option<&V>) {
        match self {
            Self::Journal(journal) if journal.iter().all(|(other, _)| other != key) => {
                journal.push((key.clone(), value.cloned()));
                if journal.len() > MAX_JOURNAL {
                    *self = Self::Indexed(journal.drain(..).collect());
                }
            }
            Self::Indexed(journal) => {
                journal.entry(key.clone()).or_insert_with(|| value.cloned());
            }
            _ => {}
        }
    }

    /// Counts the keys that a rollback would restore one by one, so that the caller can limit the
    /// journal's size. Returns `None` without a journal: no savepoint is open, or a rollback
    /// restores a clone of the whole tree.
    fn len(&self) -> Option<usize> {
        match self {
            Self::Journal(journal) => Some(journal.len()),
            Self::Indexed(journal) => Some(journal.len()),
            Self::Off | Self::Copy(_) => None,
        }
    }

    fn apply(self, tree: &mut Tree<K, V>) {
        let restore = |(key, value)| match value {
            Some(value) => drop(tree.insert(key, value)),
            None => drop(tree.remove(&key)),
        };
        match self {
            Self::Off => {}
            Self::Copy(copy) => *tree = copy,
            Self::Journal(journal) => journal.into_iter().for_each(restore),
            Self::Indexed(journal) => journal.into_iter().for_each(restore),
        }
    }
}

impl<K: TreeKey, V: Clone> Journaled<K, V> {
    /// Sets the state to which [`roll_back`](Self::roll_back) returns.
    pub fn save(&mut self) {
        self.undo = Undo::Journal(Vec::new());
    }

    pub fn commit(&mut self) {
        self.undo = Undo::Off;
    }

    pub fn roll_back(&mut self) {
        mem::replace(&mut self.undo, Undo::Off).apply(&mut self.tree);
    }

    /// Replaces a journal of at least `len` keys by a copy of the saved tree.
    #[inline]
    fn copy_from(&mut self, len: usize) {
        if self.undo.len() >= Some(len) {
            let mut copy = self.tree.clone();
            mem::replace(&mut self.undo, Undo::Off).apply(&mut copy);
            self.undo = Undo::Copy(copy);
        }
    }

    /// The tree, for a change that a journal cannot record.
    pub fn tree_mut(&mut self) -> &mut Tree<K, V> {
        self.copy_from(0);
        &mut self.tree
    }

    pub fn entry_mut<Q: Lookup<K> + ?Sized>(&mut self, key: &Q) -> Option<(KeyRef<'_, K>, &mut V)> {
        self.copy_from(MAX_INDEXED);
        let (key, value) = self.tree.entry_mut(key)?;
        self.undo.record(key.borrow(), Some(value));
        Some((key, value))
    }

    pub fn insert(&mut self, key: K, value: V) {
        self.copy_from(MAX_INDEXED);
        let recorded = self.undo.len().map(|_| key.clone());
        let replaced = self.tree.insert(key, value);
        if let Some(key) = recorded {
            self.undo.record(&key, replaced.as_ref());
        }
    }

    pub fn remove<Q: Lookup<K> + ?Sized>(&mut self, key: &Q) -> Option<(K, V)> {
        self.copy_from(MAX_INDEXED);
        let (key, value) = self.tree.remove(key)?;
        self.undo.record(&key, Some(&value));
        Some((key, value))
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;

    fn filled<V: Clone>(keys: u64, value: V) -> Journaled<u64, V> {
        let mut tree = Journaled::default();
        (0..keys).for_each(|key| tree.insert(key, value.clone()));
        tree
    }

    #[test]
    fn scattered_changes_copy_no_leaf() {
        let old = Arc::new(());
        let mut tree = filled(1000, old.clone());
        tree.save();
        for key in 0..MAX_INDEXED as u64 {
            tree.insert(100 * key, Arc::new(()));
        }
        assert_eq!(Arc::strong_count(&old), 1 + 1000);
    }

    proptest! {
        #[test]
        fn journals_of_any_length_restore_the_first_values(
            changes in vec((0..3u8, 0..12u64, 1..99u8), 0..20),
        ) {
            let mut tree = filled(6, 0);
            tree.save();
            for (kind, key, value) in changes {
                match kind {
                    0 => tree.insert(key, value),
                    1 => _ = tree.remove(&key),
                    _ => _ = tree.entry_mut(&key).map(|(_, it)| *it = value),
                }
            }
            tree.roll_back();
            let values = Vec::from_iter((0..12).map(|key| tree.get(&key).copied()));
            prop_assert_eq!(values, [[Some(0); 6], [None; 6]].concat());
        }
    }
}
