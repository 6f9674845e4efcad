//! Predicts the existence and TTL of keys as a batch's steps are applied. No I/O.
//!
//! Only keys that conditions depend on are tracked. They may change before the store runs the
//! steps, so each decision adds a guard: a condition that holds while the decision is still valid.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::plan::exists;
use crate::kv::{Comparison, Condition, Life, Step, Test, Versioned, decimal};

pub struct Overlay {
    /// `None` for a key that is missing.
    keys: BTreeMap<Bytes, Option<Ttl>>,
    guards: Vec<Condition>,
}

#[derive(Clone)]
struct Ttl {
    /// In milliseconds; see [`Test::TimeLeft`].
    left_ms: u64,
    /// The key from which this TTL was read; `None` if a step set it. A TTL can change without a
    /// new revision, so a decision based on it needs its own guard.
    source: Option<Bytes>,
}

impl Ttl {
    const PERSISTENT: Self = Self {
        left_ms: u64::MAX,
        source: None,
    };

    fn new(life: Life) -> Self {
        match life {
            Life::For(left_ms) => Self {
                left_ms,
                source: None,
            },
            _ => Self::PERSISTENT,
        }
    }
}

impl Overlay {
    /// Starts from an atomic read of the keys.
    pub fn new(found: impl Iterator<Item = (Bytes, Option<Versioned>)>) -> Self {
        let (mut keys, mut guards) = (BTreeMap::new(), Vec::new());
        for (key, found) in found {
            guards.push(exists(&key, found.is_some()));
            let ttl = found.map(|found| Ttl {
                left_ms: found.expiry.left_ms(),
                source: Some(key.clone()),
            });
            keys.insert(key, ttl);
        }
        Self { keys, guards }
    }

    /// The conditions under which all decisions remain valid, with only the strictest bounds on
    /// each TTL. After a `RENAME`, every short command could otherwise repeat the long former name.
    pub fn guards(self) -> Vec<Condition> {
        let mut by_key: BTreeMap<Bytes, Vec<Condition>> = BTreeMap::new();
        for guard in self.guards {
            let kept = by_key.entry(guard.key.clone()).or_default();
            if !kept.iter().any(|other| implies(other, &guard)) {
                kept.retain(|other| !implies(&guard, other));
                kept.push(guard);
            }
        }
        by_key.into_values().flatten().collect()
    }

    /// Evaluates conditions on existence or TTL.
    pub fn evaluate(&mut self, conditions: &[Condition]) -> bool {
        conditions.iter().all(|condition| {
            let ttl = self.keys.get(&condition.key).and_then(Option::as_ref);
            let Test::TimeLeft(wanted) = condition.test else {
                debug_assert_eq!(condition.test, Test::Version(0), "a condition on existence");
                return ttl.is_some() == (condition.is == Comparison::NotEqual);
            };
            let left_ms = ttl.map_or(0, |ttl| ttl.left_ms);
            let holds = condition.is.holds(&left_ms, &wanted);
            if let Some(key) = ttl.and_then(|ttl| ttl.source.clone()) {
                self.guards.extend(guard(key, condition.is, wanted, holds));
            }
            holds
        })
    }

    pub fn apply(&mut self, step: &Step) {
        match step {
            Step::Put {
                key,
                life: Life::AsBefore,
                ..
            }
            | Step::Append { key, .. }
            | Step::Add { key, .. } => self.create(key),
            Step::Put { key, life, .. } => self.set(key, Some(Ttl::new(*life))),
            // These two create the key unless they are no-ops.
            Step::Overwrite { key, value, .. } if !value.is_empty() => self.create(key),
            Step::AddDecimal { key, amount } if decimal::add(b"0", amount).is_ok() => {
                self.create(key);
            }
            Step::Delete { key } => self.set(key, None),
            Step::DeleteRange { start, end } => {
                let is_in = |key: &Bytes| key >= start && end.as_ref().is_none_or(|end| key < end);
                let removed = self.keys.iter_mut().filter(|(key, _)| is_in(key));
                removed.for_each(|(_, ttl)| *ttl = None);
            }
            Step::Expire { key, life } => {
                if let Some(Some(ttl)) = self.keys.get_mut(key) {
                    *ttl = Ttl::new(*life);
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

    fn set(&mut self, key: &Bytes, ttl: Option<Ttl>) {
        if let Some(index) = self.keys.get_mut(key) {
            *index = ttl;
        }
    }

    /// Creates the key if it is missing, and otherwise keeps its TTL.
    fn create(&mut self, key: &Bytes) {
        if let Some(index) = self.keys.get_mut(key) {
            index.get_or_insert(Ttl::PERSISTENT);
        }
    }
}

/// Whether `other` holds whenever `one` does. Both concern the same key.
fn implies(one: &Condition, other: &Condition) -> bool {
    one.is == other.is
        && match (one.is, &one.test, &other.test) {
            (Comparison::Less, Test::TimeLeft(one), Test::TimeLeft(other)) => one <= other,
            (Comparison::Greater, Test::TimeLeft(one), Test::TimeLeft(other)) => one >= other,
            (_, one, other) => one == other,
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
