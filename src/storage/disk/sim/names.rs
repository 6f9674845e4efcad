//! Simulated directory entries. Changes are visible at once, but durable only after a sync.

use std::collections::BTreeMap;
use std::io;

use super::crash::{Outcome, kept};

/// One atomic change of names: for each name, what it refers to afterwards, or `None`.
pub(crate) type Renaming = Vec<(String, Option<usize>)>;

/// The names in a directory, each with the number of what it refers to.
#[derive(Clone, Debug, Default)]
pub(crate) struct Names {
    pub(crate) now: BTreeMap<String, usize>,
    durable: BTreeMap<String, usize>,
    /// The changes since the last sync, in order.
    pending: Vec<Renaming>,
}

impl Names {
    pub(crate) fn change(&mut self, renaming: Renaming) {
        apply(&mut self.now, &renaming);
        self.pending.push(renaming);
    }

    /// Changes names so that no crash undoes it, whatever else is pending.
    pub(crate) fn change_durably(&mut self, renaming: Renaming) {
        apply(&mut self.now, &renaming);
        apply(&mut self.durable, &renaming);
    }

    pub(crate) fn sync(&mut self) {
        self.pending.clear();
        self.durable = self.now.clone();
    }

    /// The entries after a power failure.
    pub(crate) fn after_crash(&self, outcome: Outcome, random: &mut u64) -> Self {
        let mut names = self.durable.clone();
        for renaming in &self.pending {
            if kept(outcome, random) {
                apply(&mut names, renaming);
            }
        }
        Self { durable: names.clone(), now: names, pending: Vec::new() }
    }

    pub(crate) fn id(&self, name: &str) -> io::Result<usize> {
        let id = self.now.get(name).copied();
        id.ok_or_else(|| io::ErrorKind::NotFound.into())
    }
}

fn apply(names: &mut BTreeMap<String, usize>, renaming: &Renaming) {
    for (name, id) in renaming {
        match id {
            Some(id) => names.insert(name.clone(), *id),
            None => names.remove(name),
        };
    }
}
