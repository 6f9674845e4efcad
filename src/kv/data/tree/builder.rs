//! Builds a tree from sorted keys.

use std::mem;

use super::{MAX, ROOM, Tree, TreeKey};

/// Takes linear time, and compares no keys.
pub(in crate::kv) struct Builder<K: TreeKey, V> {
    /// The complete leaves, each with its first key.
    leaves: Vec<(K, Tree<K, V>)>,
    keys: Vec<K>,
    values: Vec<V>,
}

impl<K: TreeKey, V> Builder<K, V> {
    pub fn new() -> Self {
        Self { leaves: Vec::new(), keys: Vec::new(), values: Vec::new() }
    }

    /// `key` must be above all earlier ones.
    pub fn push(&mut self, key: K, value: V) {
        // Full leaves would all split at the first writes after a restart.
        const FILL: usize = MAX - ROOM / 2;
        self.keys.reserve_exact(FILL - self.keys.len());
        self.values.reserve_exact(FILL - self.values.len());
        self.keys.push(key);
        self.values.push(value);
        if self.keys.len() == FILL {
            self.end_leaf();
        }
    }

    fn end_leaf(&mut self) {
        let (keys, values) = (mem::take(&mut self.keys), mem::take(&mut self.values));
        if let Some(first) = keys.first().cloned() {
            self.leaves.push((first, Tree::leaf(keys, values)));
        }
    }

    pub fn finish(mut self) -> Tree<K, V> {
        self.end_leaf();
        let mut level = self.leaves;
        while level.len() > 1 {
            let parents = level.len().div_ceil(MAX);
            let mut rest = level.into_iter();
            // Even shares, so that the last branch does not get a single child.
            let parent = |remaining: usize| {
                let share = rest.len() / remaining;
                let (mut separators, children): (Vec<_>, _) = rest.by_ref().take(share).unzip();
                let first = separators.remove(0);
                (first, Tree::branch(separators, children))
            };
            level = (1..=parents).rev().map(parent).collect();
        }

        level.pop().map_or_else(Tree::default, |(_, root)| root)
    }
}
