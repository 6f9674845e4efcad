//! Predicts the existence and TTL of keys as a batch's steps are applied. No I/O.
//!
//! Only keys that conditions depend on are tracked. They may change before the store runs the
//! steps, so each decision adds a guard: a condition that holds while the decision is still valid.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::plan::is_there;
use crate::kv::{Comparison, Condition, Life, Step, Test, Versioned, decimal};

pub struct View {
    /// `None` for a key that is missing.
    keys: BTreeMap<Bytes, Option<Stay>>,
    guards: Vec<Condition>,
}

#[derive(Clone)]
struct Stay {
    /// In milliseconds; see [`Test::TimeLeft`].
    left_ms: u64,
    /// The key from which this TTL was read; `None` if a step set it. A TTL can change without a
    /// new revision, so a decision based on it needs its own guard.
    of: Option<Bytes>,
}

impl Stay {
    const FOR_GOOD: Self = Self {
        left_ms: u64::MAX,
        of: None,
    };

    fn new(life: Life) -> Self {
        match life {
            Life::For(left_ms) => Self { left_ms, of: None },
            _ => Self::FOR_GOOD,
        }
    }
}

impl View {
    /// Starts from an atomic read of the keys.
    pub fn new(found: impl Iterator<Item = (Bytes, Option<Versioned>)>) -> Self {
        let (mut keys, mut guards) = (BTreeMap::new(), Vec::new());
        for (key, found) in found {
            guards.push(is_there(&key, found.is_some()));
            let stay = found.map(|found| Stay {
                left_ms: found.expiry.left_ms(),
                of: Some(key.clone()),
            });
            keys.insert(key, stay);
        }
        Self { keys, guards }
    }

    /// The conditions under which all decisions remain valid.
    pub fn guards(self) -> Vec<Condition> {
        self.guards
    }

    /// Evaluates conditions on existence or TTL.
    pub fn hold(&mut self, conditions: &[Condition]) -> bool {
        conditions.iter().all(|condition| {
            let stay = self.keys.get(&condition.key).and_then(Option::as_ref);
            let Test::TimeLeft(wanted) = condition.test else {
                debug_assert_eq!(condition.test, Test::Version(0), "a condition on existence");
                return stay.is_some() == (condition.is == Comparison::NotEqual);
            };
            let left_ms = stay.map_or(0, |stay| stay.left_ms);
            let holds = condition.is.holds(&left_ms, &wanted);
            if let Some(key) = stay.and_then(|stay| stay.of.clone()) {
                self.guards.extend(guard(key, condition.is, wanted, holds));
            }
            holds
        })
    }

    pub fn take(&mut self, step: &Step) {
        match step {
            Step::Put {
                key,
                life: Life::AsBefore,
                ..
            }
            | Step::Append { key, .. }
            | Step::Add { key, .. } => self.make(key),
            Step::Put { key, life, .. } => self.set(key, Some(Stay::new(*life))),
            // These two create the key unless they are no-ops.
            Step::Overwrite { key, value, .. } if !value.is_empty() => self.make(key),
            Step::AddDecimal { key, amount } if decimal::add(b"0", amount).is_ok() => {
                self.make(key);
            }
            Step::Delete { key } => self.set(key, None),
            Step::DeleteRange { start, end } => {
                let is_in = |key: &Bytes| key >= start && end.as_ref().is_none_or(|end| key < end);
                let removed = self.keys.iter_mut().filter(|(key, _)| is_in(key));
                removed.for_each(|(_, stay)| *stay = None);
            }
            Step::Expire { key, life } => {
                if let Some(Some(stay)) = self.keys.get_mut(key) {
                    *stay = Stay::new(*life);
                }
            }
            Step::Copy { from, to } | Step::Rename { from, to } => {
                let copied = self.keys.get(from).cloned().flatten();
                if copied.is_some() && from != to {
                    self.set(to, copied);
                    if let Step::Rename { .. } = step {
                        self.set(from, None);
                    }
                }
            }
            Step::Overwrite { .. }
            | Step::AddDecimal { .. }
            | Step::Get { .. }
            | Step::Range { .. }
            | Step::Grant { .. }
            | Step::Renew { .. }
            | Step::Revoke { .. } => {}
        }
    }

    fn set(&mut self, key: &Bytes, stay: Option<Stay>) {
        if let Some(place) = self.keys.get_mut(key) {
            *place = stay;
        }
    }

    /// Creates the key if it is missing, and otherwise keeps its TTL.
    fn make(&mut self, key: &Bytes) {
        if let Some(place) = self.keys.get_mut(key) {
            place.get_or_insert(Stay::FOR_GOOD);
        }
    }
}

/// The condition that a TTL comparison still yields `holds`; `None` if it always does.
fn guard(key: Bytes, is: Comparison, wanted: u64, holds: bool) -> Option<Condition> {
    let (is, wanted) = match is {
        is if holds => (is, wanted),
        Comparison::Equal => (Comparison::NotEqual, wanted),
        Comparison::NotEqual => (Comparison::Equal, wanted),
        Comparison::Less => (Comparison::Greater, wanted.checked_sub(1)?),
        Comparison::Greater => (Comparison::Less, wanted.checked_add(1)?),
    };
    let test = Test::TimeLeft(wanted);
    Some(Condition { key, is, test })
}
