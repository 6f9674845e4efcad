//! Rolls the history back. Most writes only append changes, so a rollback truncates the history at
//! a mark. A clone would share the last block, and every transaction would begin a new block.

use std::mem;
use std::sync::Arc;

use super::credit::Period;
use super::{Batch, History};

#[derive(Clone, Debug)]
pub(super) enum Undo {
    Off,
    Mark(Mark),
    Copy(Box<History>),
}

/// The end of a history to which changes have only been added since.
#[derive(Clone, Debug)]
pub(super) struct Mark {
    blocks: usize,
    /// The changes in the last block.
    in_last: usize,
    len: usize,
    bytes: usize,
    batch: Batch,
    open_period: Option<Period>,
    /// The limit of a [`History::trim`] that waits for the commit.
    trim: Option<usize>,
}

impl History {
    /// Sets the state to which [`roll_back`](Self::roll_back) returns.
    pub fn save(&mut self) {
        self.undo = Undo::Mark(Mark {
            blocks: self.blocks.len(),
            in_last: self.blocks.back().map_or(0, |block| block.heads().len()),
            len: self.len,
            bytes: self.bytes,
            batch: self.batch.clone(),
            open_period: self.credit.as_ref().map(|credit| credit.open),
            trim: None,
        });
    }

    pub fn commit(&mut self) {
        if let Undo::Mark(mark) = mem::replace(&mut self.undo, Undo::Off)
            && let Some(max_bytes) = mark.trim
        {
            self.trim(max_bytes);
        }
    }

    pub fn roll_back(&mut self) {
        match mem::replace(&mut self.undo, Undo::Off) {
            Undo::Off => {}
            Undo::Copy(copy) => *self = *copy,
            Undo::Mark(mark) => {
                while self.blocks.len() > mark.blocks {
                    self.blocks.pop_back();
                }
                if self.blocks.back().is_some_and(|last| last.heads().len() > mark.in_last)
                    && let Some(last) = self.blocks.back_mut()
                {
                    Arc::make_mut(last).truncate(mark.in_last);
                }

                if let Some((credit, open)) = self.credit.as_mut().zip(mark.open_period) {
                    credit.open = open;
                }
                self.len = mark.len;
                self.bytes = mark.bytes;
                self.batch = mark.batch;
            }
        }
    }

    /// Replaces a mark by a copy of the saved history. Call before removing changes.
    pub(super) fn copy_saved(&mut self) {
        if let Undo::Mark(mark) = &self.undo {
            let trim = mark.trim;
            let mut copy = self.clone();
            copy.roll_back();
            self.undo = Undo::Copy(Box::new(copy));
            if let Some(max_bytes) = trim {
                self.trim(max_bytes);
            }
        }
    }

    /// Postpones a trim until the commit, and returns whether it did. A trim within a batch cannot
    /// wait, because the weight of the history decides when the batch becomes heavy.
    pub(super) fn defer_trim(&mut self, max_bytes: usize) -> bool {
        if let (Undo::Mark(mark), Batch::None) = (&mut self.undo, &self.batch) {
            mark.trim = Some(max_bytes);
            return true;
        }
        self.copy_saved();
        false
    }
}
