//! Runs a write in a query, so that one which changes nothing needs no log entry.
//!
//! Such a write is linearizable as a read is. The command's own code decides: it runs on the
//! query's copy of the state, and its reply counts only if that copy has not changed.

use super::Executor;
use super::writing::has_notices;
use crate::kv::policy::budget;
use crate::kv::redis::context::{Outcome, Stop};
use crate::kv::redis::request::EncodedCall;
use crate::kv::redis::table::{BLOCK, Handler, Spec, WRITE};

/// A blocking command is excluded, because its client would poll instead of waiting.
fn may_be_tentative(spec: &Spec, words: &[impl AsRef<[u8]>]) -> bool {
    spec.is(WRITE) && !spec.is(BLOCK) && has_notices(spec, words)
}

impl EncodedCall {
    /// Whether this is a write that a query answers if it changes nothing.
    pub(crate) fn may_be_tentative(&self) -> bool {
        self.spec.is_some_and(|spec| may_be_tentative(spec, &self.words()))
    }
}

impl Executor<'_> {
    /// After [`Stop::NeedsLog`], the caller must undo the write.
    pub(super) fn run_tentatively(
        &mut self,
        spec: &Spec,
        handler: Handler,
        words: &[&[u8]],
    ) -> Outcome {
        if !may_be_tentative(spec, words) {
            return Err(Stop::NeedsLog);
        }

        let changes = self.changes();
        let result = self.run_write(spec, handler, words);
        // An error is left to the log too, because a query has other limits and no quota.
        let is_answered = self.changes() == changes && budget::check().is_ok();
        result.ok().filter(|_| is_answered).ok_or(Stop::NeedsLog)
    }
}
