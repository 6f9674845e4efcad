//! A naive reference implementation of the store. It shares no logic, and so no bugs, with it.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use bytes::Bytes;

use crate::kv::{
    Change, Changed, Comparison, Condition, Expiry, Failure, LeaseId, Life, OnFailure, Op, Outcome,
    Reply, Revision, Step, Test, Transacted, Transaction, Versioned,
};
use crate::machine::At;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Until {
    Deleted,
    Time(u64),
    Lease(LeaseId),
}

#[derive(Clone, Debug)]
struct Record {
    value: Bytes,
    version: u64,
    created: Revision,
    modified: Revision,
    until: Until,
}

#[derive(Clone, Copy, Debug)]
struct Lease {
    ttl_ms: u64,
    ends_ms: u64,
}

/// An independent model of the store. Give it the commands that the store executes, each at the
/// same index and cluster time, and compare the replies.
///
/// It knows neither sessions nor limits, so leave out repeated and refused commands. It expires all
/// due keys in one command; the store, a few thousand. It keeps every change; the store keeps one
/// per key for a large transaction.
///
/// ```
/// use raftkv::kv::{Op, Reply};
/// use raftkv::machine::At;
/// use raftkv::testkit::Model;
///
/// let mut model = Model::default();
/// let put = Op::Put { key: "k".into(), value: "v".into() };
/// assert_eq!(model.execute(At { index: 1, time_ms: 0 }, &put), Reply::Done);
/// let get = Op::Get { key: "k".into() };
/// assert_eq!(model.execute(At { index: 2, time_ms: 0 }, &get), Reply::Value(Some("v".into())));
/// ```
#[derive(Clone, Default)]
pub struct Model {
    keys: BTreeMap<Bytes, Record>,
    leases: BTreeMap<LeaseId, Lease>,
    changes: Vec<Change>,
    raised: Revision,
    /// From cluster version 7, a short value counts less against the quota.
    pub is_v7: bool,
    is_v8_or_newer: bool,
    /// From cluster version 10, a key is missing from its deadline on, even if it is still stored.
    hides_overdue: bool,
    /// The time by which reads judge that.
    settled_ms: u64,
    /// What the other databases count against the quota.
    elsewhere: u64,
}

impl fmt::Debug for Model {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Model")
            .field("keys", &self.keys.len())
            .field("leases", &self.leases.len())
            .finish_non_exhaustive()
    }
}

impl Model {
    /// Follows the rules of this cluster version.
    pub fn set_cluster_version(&mut self, version: u32) {
        self.is_v7 = version >= 7;
        self.is_v8_or_newer = version >= 8;
        self.hides_overdue = version >= 10;
    }

    /// Notes the time of a logged command, which later reads take for the present.
    pub fn settle(&mut self, time_ms: u64) {
        self.settled_ms = self.settled_ms.max(time_ms);
    }

    fn is_hidden(&self, key: &Bytes, time_ms: u64) -> bool {
        let until = self.keys.get(key).map(|record| record.until);
        self.hides_overdue && matches!(until, Some(Until::Time(end)) if end < time_ms)
    }

    /// Removes the hidden keys that an operation names.
    fn expire_named(&mut self, at: At, op: &Op) {
        let named = match op {
            Op::Get { key }
            | Op::Put { key, .. }
            | Op::Append { key, .. }
            | Op::Delete { key }
            | Op::Cas { key, .. } => vec![key],
            Op::Transact(Transaction { conditions, then, otherwise, .. }) => {
                let compared = conditions.iter().map(|condition| &condition.key);
                compared.chain(then.iter().chain(otherwise).flat_map(keys_of)).collect()
            }
            Op::ChangeUsers(_) => Vec::new(),
        };
        for key in BTreeSet::from_iter(named) {
            if self.is_hidden(key, at.time_ms) {
                self.remove(at, key, Changed::Expired);
            }
        }
    }

    /// Sets what the other databases count against the quota.
    pub fn set_usage_elsewhere(&mut self, bytes: u64) {
        self.elsewhere = bytes;
    }

    /// Activates cluster version 2. Existing keys count as created at this revision.
    pub fn raise(&mut self, at: At) {
        if self.raised > 0 {
            return;
        }

        self.raised = at.index;
        self.changes.clear();
        for record in self.keys.values_mut() {
            record.version = 1;
            record.created = at.index;
            record.modified = at.index;
        }
    }

    /// The revision that activated cluster version 2; 0 before.
    pub fn raised(&self) -> Revision {
        self.raised
    }

    /// All changes since cluster version 2, with previous values, by revision. Expirations within a
    /// revision are in key order.
    pub fn changes(&self) -> &[Change] {
        &self.changes
    }

    /// Sorts the store's changes like [`changes`](Self::changes). The store expires the keys of one
    /// revision in any order.
    pub fn in_order(mut changes: Vec<Change>) -> Vec<Change> {
        let expire_together = |one: &Change, other: &Change| {
            one.revision == other.revision
                && [one, other].iter().all(|change| change.now == Changed::Expired)
        };
        for expirations in changes.chunk_by_mut(expire_together) {
            expirations.sort_by(|one, other| one.key.cmp(&other.key));
        }
        changes
    }

    /// All keys, in ascending order.
    pub fn keys(&self) -> impl Iterator<Item = &Bytes> {
        self.keys.keys()
    }

    /// The cluster time of the next key or lease expiry.
    pub fn first_end_ms(&self) -> Option<u64> {
        let keys = self.keys.values().filter_map(|record| match record.until {
            Until::Time(end) => Some(end),
            Until::Deleted | Until::Lease(_) => None,
        });
        keys.chain(self.leases.values().map(|lease| lease.ends_ms)).min()
    }

    /// Removes all expired keys and leases.
    pub fn expire(&mut self, at: At) {
        let leases = self.leases.iter().filter(|(_, lease)| lease.ends_ms < at.time_ms);
        self.expire_with(at, &Vec::from_iter(leases.map(|(id, _)| *id)));
    }

    /// Removes the keys whose TTL is over, and these leases with their keys.
    fn expire_with(&mut self, at: At, leases: &[LeaseId]) {
        let over = |end: u64| end < at.time_ms;
        let ends = |record: &Record| match record.until {
            Until::Deleted => false,
            Until::Time(end) => over(end),
            Until::Lease(id) => leases.contains(&id),
        };

        let keys = self.keys.iter().filter(|(_, record)| ends(record));
        let keys: Vec<Bytes> = keys.map(|(key, _)| key.clone()).collect();
        self.leases.retain(|id, _| !leases.contains(id));
        for key in keys {
            self.remove(at, &key, Changed::Expired);
        }
    }

    /// Executes an operation, and returns what the store must answer.
    pub fn execute(&mut self, at: At, op: &Op) -> Reply {
        self.expire_named(at, op);
        let value_of =
            |model: &Self, key| model.keys.get(key).map(|record: &Record| record.value.clone());
        match op {
            Op::Get { key } => Reply::Value(value_of(self, key)),
            Op::Put { key, value } => {
                self.set(at, key, value.clone(), Until::Deleted);
                Reply::Done
            }
            Op::Append { key, value } => Reply::Appended(self.append(at, key, value)),
            Op::Delete { key } => Reply::Deleted(self.remove(at, key, Changed::Deleted)),
            Op::Cas { key, expected, value } => {
                let present = value_of(self, key);
                if present != *expected {
                    return Reply::Swapped(Err(present));
                }
                self.set(at, key, value.clone(), Until::Deleted);
                Reply::Swapped(Ok(()))
            }
            Op::Transact(transaction) => self.transact(at, transaction),
            Op::ChangeUsers(_) => panic!("the model has no users"),
        }
    }

    /// As [`execute`](Self::execute), under a memory quota. Returns `None`, and changes nothing, if
    /// the operation would add data and leave the store above the quota.
    pub fn execute_within(&mut self, quota: u64, at: At, op: &Op) -> Option<Reply> {
        let before = (self.keys.clone(), self.leases.clone(), self.changes.len());
        let contents = self.contents();
        let usage = self.usage();
        let reply = self.execute(at, op);

        let is_bounded =
            !self.is_v8_or_newer || self.usage() <= usage.max(quota.saturating_add(quota / 8));
        if self.contents() <= contents && is_bounded || self.usage() <= quota {
            return Some(reply);
        }

        let change_count;
        (self.keys, self.leases, change_count) = before;
        self.changes.truncate(change_count);
        None
    }

    fn usage(&self) -> u64 {
        let keys = self.keys.iter();
        let expiring = keys.filter(|(_, record)| record.until != Until::Deleted);
        self.elsewhere
            + self.contents()
            + expiring.map(|(key, _)| 48 + key.len() as u64).sum::<u64>()
    }

    /// What keys, values and leases count against the quota, in bytes.
    fn contents(&self) -> u64 {
        let keys = self.keys.iter();
        let overhead = |name: usize, len: usize| match len {
            ..=6 if self.is_v8_or_newer && name > 70 => 80,
            ..=6 if self.is_v7 => 48,
            4096.. if self.is_v8_or_newer => 96 + 256,
            _ => 96_usize,
        };
        let keys = keys.map(|(key, record)| {
            overhead(key.len(), record.value.len()) + key.len() + record.value.len()
        });
        (keys.sum::<usize>() + 256 * self.leases.len()) as u64
    }

    /// The answer to a transaction that only reads, after the command at `at.index`.
    pub fn read(&self, at: At, transaction: &Transaction) -> Reply {
        let mut copy = Self {
            keys: self.keys.clone(),
            leases: self.leases.clone(),
            changes: Vec::new(),
            raised: self.raised,
            is_v7: self.is_v7,
            is_v8_or_newer: self.is_v8_or_newer,
            hides_overdue: false,
            settled_ms: 0,
            elsewhere: self.elsewhere,
        };
        copy.keys.retain(|key, _| !self.is_hidden(key, self.settled_ms));
        copy.transact(at, transaction)
    }

    fn transact(&mut self, at: At, transaction: &Transaction) -> Reply {
        let held = transaction.conditions.iter().all(|condition| self.holds(at, condition));
        let steps = if held { &transaction.then } else { &transaction.otherwise };

        let before = (self.keys.clone(), self.leases.clone(), self.changes.len());
        let mut outcomes = Vec::new();
        for (number, step) in (1..).zip(steps) {
            // A step that fails has changed nothing.
            match self.step(at, step) {
                Ok(outcome) => outcomes.push(outcome),
                Err(failure) if transaction.on_failure == OnFailure::GoOn => {
                    outcomes.push(Outcome::Failed(failure));
                }
                Err(failure) => {
                    let change_count;
                    (self.keys, self.leases, change_count) = before;
                    self.changes.truncate(change_count);
                    let step = number;
                    return Reply::Failed { step, failure };
                }
            }
        }

        Reply::Transacted(Transacted { revision: at.index, held, outcomes })
    }

    fn page(
        &self,
        at: At,
        (start, end): (&Bytes, &Option<Bytes>),
        limit: u32,
        keys_only: bool,
    ) -> Outcome {
        let all = self
            .keys
            .iter()
            .filter(|(key, _)| in_range(key, start, end) && !self.is_hidden(key, at.time_ms));
        let mut records: Vec<_> =
            all.map(|(key, record)| (key.clone(), versioned(at, record, keys_only))).collect();
        let limit = if limit == 0 { usize::MAX } else { limit as usize };
        let next = records.get(limit).map(|(key, _)| key.clone());
        records.truncate(limit);
        Outcome::Records { records, next }
    }

    fn add(&mut self, at: At, key: &Bytes, amount: i64) -> Result<i64, Failure> {
        let text = match self.keys.get(key) {
            Some(record) => String::from_utf8_lossy(&record.value).into_owned(),
            None => "0".to_string(),
        };
        let number: i64 = text.parse().map_err(|_| Failure::NotANumber)?;
        if number.to_string() != text {
            return Err(Failure::NotANumber);
        }

        let sum = number.checked_add(amount).ok_or(Failure::Overflow)?;
        self.set(at, key, sum.to_string().into(), self.present_expiry(key));
        Ok(sum)
    }

    /// Knows only numbers without an exponent and with up to 17 digits after the point.
    fn add_decimal(&mut self, at: At, key: &Bytes, amount: &Bytes) -> Result<Bytes, Failure> {
        const PLACES: usize = 17;
        let units = |text: &[u8]| -> Option<i128> {
            let text = std::str::from_utf8(text).ok()?;
            let (whole, part) = text.split_once('.').unwrap_or((text, ""));
            format!("{whole}{part:0<PLACES$}").parse().ok()
        };

        let present = self.keys.get(key).map_or(&b"0"[..], |record| &record.value);
        let units = units(present).filter(|_| !present.is_empty()).zip(units(amount));
        let (present, amount) = units.ok_or(Failure::NotADecimal)?;

        let sum = present + amount;
        let digits = format!("{:0>18}", sum.unsigned_abs());
        let (whole, part) = digits.split_at(digits.len() - PLACES);
        let sign = if sum < 0 { "-" } else { "" };
        let part = part.trim_end_matches('0');
        let point = if part.is_empty() { "" } else { "." };
        let sum = Bytes::from(format!("{sign}{whole}{point}{part}"));

        self.set(at, key, sum.clone(), self.present_expiry(key));
        Ok(sum)
    }

    fn overwrite(&mut self, at: At, key: &Bytes, offset: u64, part: &Bytes) -> u64 {
        let present = self.keys.get(key).map_or(&b""[..], |record| &record.value);
        if part.is_empty() {
            return present.len() as u64;
        }

        let byte = |place: usize| match place.checked_sub(offset as usize) {
            Some(place) if place < part.len() => part[place],
            _ => present.get(place).copied().unwrap_or(0),
        };
        let len = present.len().max(offset as usize + part.len());
        let value: Vec<u8> = (0..len).map(byte).collect();
        self.set(at, key, value.into(), self.present_expiry(key));
        len as u64
    }

    /// Copies a key, or renames it unless it `keeps` the source. Returns whether the source
    /// existed.
    fn copy(&mut self, at: At, from: &Bytes, to: &Bytes, keeps: bool) -> bool {
        let Some(copied) = self.keys.get(from) else {
            return false;
        };

        let value = copied.value.clone();
        let until = copied.until;
        if from != to {
            if !keeps {
                self.remove(at, from, Changed::Deleted);
            }
            self.set(at, to, value, until);
        }
        true
    }

    fn append(&mut self, at: At, key: &Bytes, value: &Bytes) -> u64 {
        let present = self.keys.get(key).map_or(&b""[..], |record| &record.value);
        let grown = [present, value].concat();
        let len = grown.len() as u64;
        self.set(at, key, grown.into(), self.present_expiry(key));
        len
    }

    fn lease_step(&mut self, at: At, step: &Step) -> Result<Outcome, Failure> {
        Ok(match step {
            Step::Grant { ttl_ms } => {
                let ttl_ms = *ttl_ms;
                let ends_ms = at.time_ms + ttl_ms;
                self.leases.insert(at.index, Lease { ttl_ms, ends_ms });
                Outcome::Granted(at.index)
            }
            Step::Renew { lease } => {
                let found = self.leases.get_mut(lease).ok_or(Failure::NoLease(*lease))?;
                found.ends_ms = at.time_ms + found.ttl_ms;
                Outcome::Renewed(found.ttl_ms)
            }
            Step::Revoke { lease } => {
                self.leases.remove(lease).ok_or(Failure::NoLease(*lease))?;
                let keys = self.keys.iter();
                let keys = keys.filter(|(_, record)| record.until == Until::Lease(*lease));
                let keys: Vec<Bytes> = keys.map(|(key, _)| key.clone()).collect();
                for key in &keys {
                    self.remove(at, key, Changed::Deleted);
                }
                Outcome::Revoked(keys.len() as u64)
            }
            _ => panic!("this step is about keys"),
        })
    }

    fn holds(&self, at: At, condition: &Condition) -> bool {
        let record = self.keys.get(&condition.key);
        let order = match &condition.test {
            Test::Value(wanted) => match record {
                Some(record) => record.value[..].cmp(&wanted[..]),
                None => return false,
            },
            Test::Version(wanted) => record.map_or(0, |record| record.version).cmp(wanted),
            Test::Modified(wanted) => record.map_or(0, |record| record.modified).cmp(wanted),
            Test::Created(wanted) => record.map_or(0, |record| record.created).cmp(wanted),
            Test::TimeLeft(wanted) => {
                let left = record.map_or(0, |record| match record.until {
                    Until::Time(end) => end.saturating_sub(at.time_ms),
                    Until::Deleted | Until::Lease(_) => u64::MAX,
                });
                left.cmp(wanted)
            }
        };

        match condition.is {
            Comparison::Equal => order.is_eq(),
            Comparison::NotEqual => order.is_ne(),
            Comparison::Less => order.is_lt(),
            Comparison::Greater => order.is_gt(),
        }
    }

    fn step(&mut self, at: At, step: &Step) -> Result<Outcome, Failure> {
        Ok(match step {
            Step::Get { key } => {
                Outcome::Found(self.keys.get(key).map(|record| versioned(at, record, false)))
            }
            Step::Range { start, end, limit, keys_only } => {
                self.page(at, (start, end), *limit, *keys_only)
            }
            Step::Put { key, value, life } => {
                let until = self.until(at, *life, key)?;
                Outcome::Put(self.set(at, key, value.clone(), until))
            }
            Step::Append { key, value } => Outcome::Length(self.append(at, key, value)),
            Step::Add { key, amount } => Outcome::Sum(self.add(at, key, *amount)?),
            Step::Delete { key } => Outcome::Deleted(self.remove(at, key, Changed::Deleted)),
            Step::DeleteRange { start, end } => {
                let keys = self.keys.keys().filter(|key| in_range(key, start, end));
                let keys: Vec<Bytes> = keys.cloned().collect();
                let mut deleted = 0;
                for key in &keys {
                    let is_hidden = self.is_hidden(key, at.time_ms);
                    deleted += u64::from(!is_hidden);
                    self.remove(
                        at,
                        key,
                        if is_hidden { Changed::Expired } else { Changed::Deleted },
                    );
                }
                Outcome::DeletedRange { deleted, more: false }
            }
            Step::Expire { key, life } => {
                let until = self.until(at, *life, key)?;
                let record = self.keys.get_mut(key);
                let is_there = record.is_some();
                record.into_iter().for_each(|record| record.until = until);
                Outcome::Expiry(is_there)
            }
            Step::Grant { .. } | Step::Renew { .. } | Step::Revoke { .. } => {
                self.lease_step(at, step)?
            }
            Step::Overwrite { key, offset, value } => {
                Outcome::Length(self.overwrite(at, key, *offset, value))
            }
            Step::AddDecimal { key, amount } => {
                Outcome::Decimal(self.add_decimal(at, key, amount)?)
            }
            Step::Copy { from, to } => Outcome::Copied(self.copy(at, from, to, true)),
            Step::Rename { from, to } => Outcome::Copied(self.copy(at, from, to, false)),
        })
    }

    fn present_expiry(&self, key: &Bytes) -> Until {
        let record = self.keys.get(key);
        record.map_or(Until::Deleted, |record| record.until)
    }

    fn until(&self, at: At, life: Life, key: &Bytes) -> Result<Until, Failure> {
        let lease = |id| {
            if self.leases.contains_key(&id) {
                Ok(Until::Lease(id))
            } else {
                Err(Failure::NoLease(id))
            }
        };
        match life {
            Life::UntilDeleted => Ok(Until::Deleted),
            Life::AsBefore => Ok(self.present_expiry(key)),
            Life::For(ttl_ms) => Ok(Until::Time(at.time_ms + ttl_ms)),
            Life::Lease(id) => lease(id),
            Life::Granted => lease(at.index),
        }
    }

    fn set(&mut self, at: At, key: &Bytes, value: Bytes, until: Until) -> u64 {
        let former = self.keys.get(key);
        let version = former.map_or(0, |former| former.version) + 1;
        let record = Record {
            value: value.clone(),
            version,
            created: former.map_or(at.index, |former| former.created),
            modified: at.index,
            until,
        };

        self.changes.push(Change {
            revision: at.index,
            key: key.clone(),
            now: Changed::Put { value, version },
            previous: former.map(|former| former.value.clone()),
        });
        self.keys.insert(key.clone(), record);
        version
    }

    /// Removes a key, and records the change. Returns whether the key existed.
    fn remove(&mut self, at: At, key: &Bytes, now: Changed) -> bool {
        let Some(former) = self.keys.remove(key) else {
            return false;
        };
        self.changes.push(Change {
            revision: at.index,
            key: key.clone(),
            now,
            previous: Some(former.value),
        });
        true
    }
}

fn keys_of(step: &Step) -> Vec<&Bytes> {
    match step {
        Step::Get { key }
        | Step::Put { key, .. }
        | Step::Append { key, .. }
        | Step::Add { key, .. }
        | Step::Delete { key }
        | Step::Expire { key, .. }
        | Step::Overwrite { key, .. }
        | Step::AddDecimal { key, .. } => vec![key],
        Step::Copy { from, to } | Step::Rename { from, to } => vec![from, to],
        _ => Vec::new(),
    }
}

fn in_range(key: &Bytes, start: &Bytes, end: &Option<Bytes>) -> bool {
    key >= start && end.as_ref().is_none_or(|end| key < end)
}

fn versioned(at: At, record: &Record, keys_only: bool) -> Versioned {
    Versioned {
        value: if keys_only { Bytes::new() } else { record.value.clone() },
        version: record.version,
        created: record.created,
        modified: record.modified,
        expiry: match record.until {
            Until::Deleted => Expiry::Never,
            Until::Time(end) => Expiry::In(end.saturating_sub(at.time_ms)),
            Until::Lease(id) => Expiry::Lease(id),
        },
    }
}

/// What a Redis request expires from cluster version 7: keys with a TTL, but no lease.
pub fn expire_keys(model: &mut Model, at: At) {
    model.expire_with(at, &[]);
}
