//! A tree whose changes can be rolled back.
//!
//! A clone would allow that too, but makes the next change copy a node at each level. So the first
//! few changes are recorded instead, and only a longer series gets a clone.

use std::borrow::Borrow;
use std::mem;
use std::ops::Deref;

use super::{KeyRef, Lookup, Tree, TreeKey};

/// The most keys in a journal. Each change searches it, and each clone of the state copies it.
pub(in crate::kv) const MAX_JOURNAL: usize = if cfg!(test) { 4 } else { 32 };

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
    Copy(Tree<K, V>),
}

impl<K: TreeKey, V: Clone> Clone for Journaled<K, V> {
    fn clone(&self) -> Self {
        Self {
            tree: self.tree.clone(),
            undo: self.undo.clone(),
        }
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
        if let Self::Journal(journal) = self
            && journal.iter().all(|(other, _)| other != key)
        {
            journal.push((key.clone(), value.cloned()));
        }
    }

    fn apply(self, tree: &mut Tree<K, V>) {
        match self {
            Self::Off => {}
            Self::Copy(copy) => *tree = copy,
            Self::Journal(journal) => {
                for (key, value) in journal {
                    match value {
                        Some(value) => drop(tree.insert(key, value)),
                        None => drop(tree.remove(&key)),
                    }
                }
            }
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
        if matches!(&self.undo, Undo::Journal(journal) if journal.len() >= len) {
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
        self.copy_from(MAX_JOURNAL);
        let (key, value) = self.tree.entry_mut(key)?;
        self.undo.record(key.borrow(), Some(value));
        Some((key, value))
    }

    pub fn insert(&mut self, key: K, value: V) {
        self.copy_from(MAX_JOURNAL);
        let recorded = matches!(self.undo, Undo::Journal(_)).then(|| key.clone());
        let replaced = self.tree.insert(key, value);
        if let Some(key) = recorded {
            self.undo.record(&key, replaced.as_ref());
        }
    }

    pub fn remove<Q: Lookup<K> + ?Sized>(&mut self, key: &Q) -> Option<(K, V)> {
        self.copy_from(MAX_JOURNAL);
        let (key, value) = self.tree.remove(key)?;
        self.undo.record(&key, Some(&value));
        Some((key, value))
    }
}
