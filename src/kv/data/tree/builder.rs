//! Builds a tree from sorted keys.

use std::mem;

use super::{Body, CAPACITY, Index, MAX, ROOM, Tree, TreeKey};

/// Takes linear time, and compares no keys.
pub(in crate::kv) struct Builder<K, V, I = ()> {
    /// The complete leaves, each with its first key.
    leaves: Vec<(K, Tree<K, V, I>)>,
    entries: Vec<(K, V)>,
}

impl<K: TreeKey, V, I: Index> Builder<K, V, I> {
    pub fn new() -> Self {
        Self {
            leaves: Vec::new(),
            entries: Vec::new(),
        }
    }

    /// `key` must be above all earlier ones.
    pub fn push(&mut self, key: K, value: V) {
        // Full leaves would all split at the first writes after a restart.
        const FILL: usize = MAX - ROOM / 2;
        self.entries.reserve_exact(CAPACITY - self.entries.len());
        self.entries.push((key, value));
        if self.entries.len() == FILL {
            self.end_leaf();
        }
    }

    fn end_leaf(&mut self) {
        let entries = mem::take(&mut self.entries);
        if let Some((first, _)) = entries.first() {
            let first = first.clone();
            self.leaves.push((first, Tree::of(Body::Leaf(entries))));
        }
    }

    pub fn finish(mut self) -> Tree<K, V, I> {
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
                let branch = Body::Branch {
                    separators,
                    children,
                };
                (first, Tree::of(branch))
            };
            level = (1..=parents).rev().map(parent).collect();
        }
        level.pop().map_or_else(Tree::default, |(_, root)| root)
    }
}
