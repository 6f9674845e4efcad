//! Erases the values that an etcd compaction names, from cluster version 10. Administrators rely on
//! that to remove a secret from later snapshots and from the reach of watches.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::block::Block;
use super::{Edit, History};
use crate::kv::api::numbers::Revision;

/// The weight of the changes that one step drops, unless a single revision has more.
const STEP: usize = 1 << 20;

impl History {
    /// Takes one step towards erasing all values that were replaced up to `revision`. The last step
    /// sets [`erased`](Self::erased). Call between commands.
    pub fn erase(&mut self, revision: Revision, size: usize) {
        if revision <= self.erased {
            return;
        }

        let floor = self.bytes.saturating_sub(STEP);
        self.drop_while(size, self.last(), |history, first| {
            first.revision < revision && history.bytes > floor
        });
        if self.iter().next().is_some_and(|first| first.revision < revision) {
            return;
        }

        self.erase_previous_values(revision);
        self.retained.erase(revision.min(self.forgotten));
        Arc::make_mut(&mut self.compacted).erase(revision);
        self.erased = revision;
    }

    /// The changes of `revision` stay, because a watch may start there. They must be the first.
    ///
    /// Only each key's first change has an older value. A snapshot needs the previous values of the
    /// later ones to share large values between them.
    fn erase_previous_values(&mut self, revision: Revision) {
        let blocks = self.blocks.clone();
        let mut seen = BTreeSet::new();
        for (place, old) in blocks.iter().enumerate() {
            if old.heads()[0].revision > revision {
                break;
            }

            let mut block = Block::new(false);
            block.first_number = old.first_number;
            for mut event in old.events(0) {
                let is_kept = event.revision == revision && revision > self.forgotten;
                if is_kept && seen.insert(event.key) && event.previous.take().is_some() {
                    event.meta.edit = Edit::Replace;
                    // The previous value's stamp was the only trace of the key's dropped changes.
                    if let Some(retention) = &mut self.retention {
                        retention.deletions.add(event.key, self.forgotten);
                    }
                }
                block.push(event);
            }
            self.blocks[place] = Arc::new(block);
        }
    }
}
