//! The limits that the steps of a native transaction share. Each has its own [`Failure`].

use super::overdue::MAX_SKIPPED;
use crate::kv::api::transaction::{Failure, MAX_DELETED};
use crate::kv::policy::limits::Limits;

/// What the earlier steps of a transaction have left of the limits that all its steps share.
/// Without these limits, a short command could hold up every replica, or fill its memory.
pub(super) struct Allowance {
    /// The limit on the bytes of all answers together, and on those of all values that steps copy
    /// or overwrite. The errors name it.
    max_bytes: usize,
    /// How many bytes the next answers may have: what the earlier ones have left of the limit.
    pub answers: usize,
    /// False if `answers` started below the limit, because the reading thread must not stall.
    pub is_whole: bool,
    /// How many records ranges may return.
    pub records: usize,
    /// How many overdue keys ranges may skip.
    pub skipped: usize,
    /// How many keys ranges may remove, and how many bytes these may have.
    pub removed: (usize, usize),
    /// Bytes left for copies and overwrites. Without a limit, a short command could add gigabytes.
    copies: usize,
}

impl Allowance {
    pub fn new(limits: &Limits, max_weight: usize) -> Self {
        let whole = limits.max_answers();
        Self {
            max_bytes: whole,
            answers: whole.min(max_weight),
            is_whole: max_weight >= whole,
            records: limits.max_scan_items,
            skipped: MAX_SKIPPED,
            removed: (MAX_DELETED, limits.max_scan_bytes),
            copies: whole,
        }
    }

    /// Takes room for an answer.
    ///
    /// # Errors
    /// [`Failure::AnswersTooLong`] if there is no room for so much.
    pub fn take(&mut self, weight: usize) -> Result<(), Failure> {
        let left = self.answers.checked_sub(weight);
        self.answers = left.ok_or(Failure::AnswersTooLong(self.max_bytes as u64))?;
        Ok(())
    }

    /// Takes room for a value that is copied or overwritten, with its new length; or for a decimal
    /// number that is added to, with its current length.
    ///
    /// # Errors
    /// [`Failure::CopiesTooLong`] if there is no room for so much. There is room for any one value.
    pub fn copy(&mut self, len: usize) -> Result<(), Failure> {
        let left = self.copies.checked_sub(len);
        self.copies = left.ok_or(Failure::CopiesTooLong(self.max_bytes as u64))?;
        Ok(())
    }
}
