//! Bounds the cost of a step before it runs, which decides whether the state is saved for it.

use super::FULL_REPLY;
use crate::kv::policy::cluster_version;
use crate::kv::redis::request::{Effects, EncodedCall, Step};
use crate::kv::redis::table::{BLOCK, GROW, INTERNAL, SLOW, WRITE};

/// A write with more words, or a script with more writes, may exceed the budget.
const FEW_WORDS: usize = 1024;
const FEW_CALLS: usize = 16;
/// An upper bound on the quota usage that an argument adds, besides three times its length.
const WORD_GROWTH: u64 = 160;
/// An upper bound on what a command adds by giving a value another form: the index of a sorted set,
/// the text of a set of integers, or a dense HyperLogLog. It counts from cluster version 8.
const CONVERSION_GROWTH: u64 = 32 << 10;
/// An upper bound on what each byte of a write adds if the quota does not refuse it. A native step
/// of five bytes gives a key a TTL.
const EXEMPT_GROWTH: u64 = 16;

/// What a step may cost, judging by its arguments alone.
#[derive(Default)]
pub(super) struct Estimate {
    /// An upper bound on the bytes that it adds to the quota usage.
    pub growth: u64,
    /// The same for its writes that only the quota's ceiling limits; 0 below cluster version 8.
    pub exempt_growth: u64,
    is_v8_or_newer: bool,
    /// The databases of its commands, one bit each.
    pub databases: u16,
    /// Whether it may move keys to another database, which adds to that database's usage only.
    pub moves_keys: bool,
    /// Whether it has an internal command, which may change settings or function libraries.
    is_internal: bool,
    pub is_write: bool,
    /// Whether it may exceed the budget.
    pub is_costly: bool,
}

impl Estimate {
    pub fn of(step: &Step<&[u8]>, version: u32) -> Self {
        let mut estimate =
            Self { is_v8_or_newer: version >= cluster_version::V8_ISOLATION, ..Self::default() };
        match step {
            Step::Call(call) => estimate.add(call),
            Step::Effects(effects) => {
                let mut calls = 0;
                let add = |_, call: &EncodedCall<&[u8]>| {
                    calls += 1;
                    estimate.add(call);
                    Some(())
                };
                Effects::decode(effects).and_then(|effects| effects.for_each(add));
                estimate.is_costly |= calls > FEW_CALLS || effects.len() > FULL_REPLY;
            }
        }
        estimate
    }

    /// The only database that the step can make larger, if that is certain.
    pub fn only_database(&self, step: &Step<&[u8]>) -> Option<u8> {
        let may_reach_others = self.moves_keys || self.is_internal || self.growth == u64::MAX;
        match step {
            Step::Call(call) if !may_reach_others => Some(call.database),
            _ => None,
        }
    }

    fn add(&mut self, call: &EncodedCall<&[u8]>) {
        let flags = call.flags;
        self.databases |= 1 << call.database;
        self.moves_keys |= flags & GROW == WRITE && moves_keys(call);
        self.is_internal |= flags & INTERNAL == INTERNAL;
        self.is_write |= flags & WRITE == WRITE;
        self.is_costly |= flags & SLOW == SLOW || call.word_count() > FEW_WORDS;

        self.growth = self.growth.saturating_add(match flags {
            _ if flags & GROW != GROW => 0,
            _ if flags & SLOW == SLOW => u64::MAX,
            _ => 3 * call.size() as u64 + WORD_GROWTH * call.word_count() as u64,
        });
        if self.is_v8_or_newer && flags & GROW == GROW {
            self.growth = self.growth.saturating_add(CONVERSION_GROWTH);
        } else if self.is_v8_or_newer && flags & (WRITE | BLOCK) == WRITE {
            // Blocking commands only remove data, except `XREADGROUP`, which limits itself.
            self.exempt_growth += WORD_GROWTH + EXEMPT_GROWTH * call.size() as u64;
        }
    }
}

pub(super) fn moves_keys(call: &EncodedCall<&[u8]>) -> bool {
    call.spec.is_some_and(|spec| matches!(spec.name, "move" | "swapdb"))
}
