//! Checks and runs one command that writes.

use std::collections::BTreeSet;

use super::Executor;
use crate::kv::redis::context::{Outcome, Overdue, refusal};
use crate::kv::redis::table::{DERIVE, GROW, Handler, Spec};
use crate::resp::Value;
use crate::users::{Range, Right};

impl Executor<'_> {
    pub(super) fn run_write(&mut self, spec: &Spec, handler: Handler, words: &[&[u8]]) -> Outcome {
        let is_noticed = &mut self.evaluation.are_changes_noticed;
        *is_noticed = *is_noticed && has_notices(spec, words);
        self.check_write(spec, words)?;
        if self.cx.overdue != Overdue::Impossible {
            spec.keys(words).try_for_each(|key| self.cx.expire(key))?;
        }

        let result = handler(&mut self.cx, words);
        self.audited.note(&self.cx, spec, words, &result);
        // Changes of consumer groups cause no notice. A null reply has delivered nothing.
        if spec.group == "stream" && !matches!(result, Err(_) | Ok(Value::Null | Value::NullArray))
        {
            self.cx.keyspace.activity.last_write = self.cx.at.index;
        }
        self.take_notices();
        result
    }

    /// Checks all keys first, so that a command on several cannot fail halfway.
    fn check_write(&self, spec: &Spec, words: &[&[u8]]) -> Outcome<()> {
        // Shorter words may be numbers or options, even if values are limited to less.
        let max_len = if spec.group == "string" || spec.name == "restore" {
            self.cx.max_string.max(64)
        } else {
            self.cx.limits.max_value_bytes.max(64)
        };
        let has_values = spec.is(GROW) && !matches!(spec.group, "scripting" | "native");
        if has_values && words.iter().any(|word| word.len() > max_len) {
            let keys: BTreeSet<&[u8]> = spec.keys(words).copied().collect();
            for word in words.iter().filter(|word| word.len() > max_len && !keys.contains(*word)) {
                self.cx.limits.check_value("an argument", word.len()).map_err(refusal)?;
            }
        }

        for key in spec.keys(words).filter(|_| !spec.is(DERIVE)) {
            self.cx.allow(Right::Write, Range::one(key))?;
            if spec.is(GROW) {
                self.cx.check_key(key)?;
            }
        }
        Ok(())
    }
}

/// Whether each change that this write makes causes a notice. Changes of consumer groups, scripts
/// and settings cause none.
pub(in crate::kv::redis) fn has_notices(spec: &Spec, words: &[impl AsRef<[u8]>]) -> bool {
    match spec.group {
        "string" | "bitmap" | "list" | "hash" | "set" | "sorted-set" | "geo" => true,
        "generic" => spec.keys(words).next().is_some(),
        _ => matches!(spec.name, "pfadd" | "xdel" | "xtrim"),
    }
}
