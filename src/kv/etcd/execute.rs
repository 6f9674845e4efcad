//! Validates, authorizes and executes an etcd request.

use std::cell::Cell;

use super::read::Reader;
use super::request::{Keys, Op, Put, Request};
use super::response::{Outcome, Refusal};
use super::{State, duplicates};
use crate::kv::api::numbers::Revision;
use crate::kv::data::key::Key;
use crate::kv::data::stamp::Until;
use crate::kv::history::Now;
use crate::kv::policy::budget::{self, Exceeded};
use crate::kv::policy::cluster_version::V11_BOUNDS;
use crate::kv::policy::limits::Limits;
use crate::kv::store::{Details, Store};
use crate::machine::At;
use crate::users::{Grant, Principal, Range, Right, Users};

/// The memory of a key that is about to be deleted, besides its name.
const NAME: usize = 64;

/// The memory of a decoded part of a request, and of its outcome.
const PART: usize = 384;

/// What a request is executed with. The caller starts the [budget].
#[derive(Clone, Copy)]
pub(in crate::kv) struct Executor<'a> {
    /// The cluster version.
    pub version: u32,
    pub limits: &'a Limits,
    pub users: &'a Users,
    pub principal: Principal,
    pub state: State,
    /// The revision and the cluster time of a write; for a read, the current ones.
    pub at: At,
    /// How many more bytes of keys and values the reply may have.
    pub reply_room: &'a Cell<usize>,
}

impl From<Exceeded> for Refusal {
    fn from(exceeded: Exceeded) -> Self {
        Self::Exceeded(exceeded.to_string())
    }
}

pub(super) fn details(store: &Store) -> &Details {
    store.details().expect("cluster version 6 includes 2")
}

impl<'a> Executor<'a> {
    /// Checks what does not depend on the keys. Both branches of a transaction must be allowed.
    pub fn check(self, request: &Request) -> Result<(), Refusal> {
        if self.users.allow_any(self.principal).is_err() {
            let user = self.principal.user();
            return Err(user.map_or(Refusal::NoLogin, |_| Refusal::UnknownUser));
        }
        let is_excluded = || self.users.allow_database(self.principal, 0).is_err();
        if !matches!(request, Request::Revision) && is_excluded() {
            return Err(Refusal::PermissionDenied);
        }
        if matches!(request, Request::Compact(_) | Request::Erase(_)) && self.only_reads() {
            return Err(Refusal::PermissionDenied);
        }

        let Request::Op(op) = request else {
            return Ok(());
        };

        // Smaller requests keep the charges of the released cluster versions.
        let is_large = request.is_large();
        if is_large {
            budget::allocate(PART * request.parts());
            budget::check()?;
        }

        self.check_op(op)?;
        match op {
            Op::Txn(txn) => duplicates::check(txn, if is_large { 0 } else { 10 }),
            _ => Ok(()),
        }
    }

    /// Whether the principal is a user who may write no key.
    fn only_reads(self) -> bool {
        let may_write = |grant: &Grant| grant.right >= Right::Write;
        let user = self.users.of(self.principal);
        user.is_some_and(|user| !self.users.key_grants(user, Some(0)).any(may_write))
    }

    fn check_op(self, op: &Op) -> Result<(), Refusal> {
        match op {
            Op::Range(range) => self.allow(Right::Read, range.keys.for_users()),
            Op::Delete { keys, .. } => self.allow(Right::Write, keys.for_users()),
            Op::Put(Put { key, value, .. }) => {
                let is_too_long = |value: &[u8]| value.len() > self.limits.max_value_bytes;
                if key.len() > self.limits.max_key_bytes
                    || value.as_deref().is_some_and(is_too_long)
                {
                    return Err(Refusal::TooLarge);
                }
                self.allow(Right::Write, Range::one(key))
            }
            Op::Txn(txn) => {
                for compare in &txn.compares {
                    self.allow(Right::Read, compare.keys.for_users())?;
                }
                txn.success.iter().chain(&txn.failure).try_for_each(|op| self.check_op(op))
            }
        }
    }

    pub(super) fn allow(self, right: Right, range: Range) -> Result<(), Refusal> {
        if range.start.is_empty() {
            return Err(Refusal::EmptyKey);
        }
        let allowed = self.users.allow(self.principal, right, range);
        allowed.map_err(|_| Refusal::PermissionDenied)
    }

    fn reader<'s>(self, store: &'s Store, last: Revision) -> Reader<'s>
    where
        'a: 's,
    {
        let view = self.state.view(details(store));
        let reply_room = self.reply_room;
        Reader {
            store,
            view,
            past: None,
            is_logged: true,
            checks_type: false,
            last,
            reply_room,
            page_bytes: usize::MAX,
        }
    }

    /// Answers a request that does not [write](Request::writes). A range ends after `page_bytes`.
    pub fn read(
        self,
        store: &Store,
        request: &Request,
        page_bytes: usize,
    ) -> Result<Outcome, Refusal> {
        match request {
            Request::Op(op) => {
                let checks_type = self.version >= V11_BOUNDS;
                let reader = Reader { checks_type, ..self.reader(store, self.at.index) };
                let past = reader.past_of(op);
                read(Reader { past: past.as_ref(), is_logged: false, page_bytes, ..reader }, op)
            }
            Request::TimeToLive { id, with_keys } => self.time_to_live(store, *id, *with_keys),
            Request::Leases => self.leases(store),
            Request::Revision => Ok(Outcome::Done),
            _ => Err(Refusal::TooManyOps),
        }
    }

    /// A compaction also succeeds if the bound on the history's size has come first.
    pub fn check_compaction(self, revision: Revision) -> Result<Outcome, Refusal> {
        if revision >= self.at.index {
            return Err(Refusal::FutureRevision);
        }
        if revision <= self.state.compacted {
            return Err(Refusal::Compacted);
        }
        Ok(Outcome::Done)
    }

    /// Executes an operation. If it can fail after its first change, `saved` first gets a copy of
    /// the store, which the caller restores after an error. The copy is avoided where possible,
    /// because it makes each write copy nodes of the map.
    pub fn write(
        self,
        store: &mut Store,
        saved: &mut Option<Store>,
        op: &Op,
    ) -> Result<Outcome, Refusal> {
        let last = self.at.index - 1;
        let (succeeded, ops) = match op {
            Op::Txn(txn) => {
                let succeeded = self.reader(store, last).all_hold(&txn.compares)?;
                (Some(succeeded), txn.branch(succeeded))
            }
            op => (None, std::slice::from_ref(op)),
        };

        let mut outcomes = match ops {
            [] => Vec::new(),
            [Op::Put(put)] => vec![self.put(store, put)?],
            [op @ Op::Delete { keys, .. }] if keys.is_one() => vec![self.step(store, None, op)?],
            _ if let Some(puts) = few_plain_puts(ops) => {
                let outcomes = puts.map(|put| self.put(store, put));
                outcomes.collect::<Result<_, _>>()?
            }
            _ => {
                let before = self.reader(saved.get_or_insert_with(|| store.clone()), last);
                let past = before.past_of(op);
                let before = Reader { past: past.as_ref(), ..before };
                store.begin();
                let outcomes = self.steps(store, before, ops)?;
                store.settle(self.at, self.limits);
                outcomes
            }
        };

        store.trim(self.limits);
        Ok(match succeeded {
            Some(succeeded) => Outcome::Txn { succeeded, outcomes },
            None => outcomes.remove(0),
        })
    }

    fn steps(self, store: &mut Store, before: Reader, ops: &[Op]) -> Result<Vec<Outcome>, Refusal> {
        let step = |op| {
            let outcome = self.step(store, Some(before), op)?;
            Ok(budget::check().map(|()| outcome)?)
        };
        ops.iter().map(step).collect()
    }

    /// Comparisons and reads of the past see the store `before` the request. Other reads see the
    /// earlier steps.
    fn step(self, store: &mut Store, before: Option<Reader>, op: &Op) -> Result<Outcome, Refusal> {
        let before = || before.expect("the store is saved before a read or a transaction");
        match op {
            Op::Range(range) if range.revision != 0 => before().range(range),
            Op::Range(range) => self.reader(store, self.at.index).range(range),
            Op::Put(put) => self.put(store, put),
            Op::Delete { keys, with_previous } if keys.is_one() => {
                self.delete(store, keys, *with_previous)
            }
            Op::Delete { keys, with_previous } => {
                let range = (&keys.key[..], keys.upper_bound());
                store.deleting_range(range, |store| self.delete(store, keys, *with_previous))
            }
            Op::Txn(txn) => {
                let succeeded = before().all_hold(&txn.compares)?;
                let outcomes = self.steps(store, before(), txn.branch(succeeded))?;
                Ok(Outcome::Txn { succeeded, outcomes })
            }
        }
    }

    /// Fails only before it changes anything.
    fn put(self, store: &mut Store, put: &Put) -> Result<Outcome, Refusal> {
        let keeps = put.value.is_none() || put.lease.is_none();
        let found = (keeps || put.with_previous).then(|| store.value(&put.key));
        let found = found.flatten();
        // What an overdue key keeps would outlive its deadline, or end the new value with it.
        if keeps && found.is_none_or(|value| store.hides(value, self.at.time_ms)) {
            return Err(Refusal::KeyNotFound);
        }

        // A kept value is shared in memory, but a snapshot has two more copies in its history.
        if let Some(kept) = found.filter(|_| put.value.is_none()) {
            budget::allocate(2 * kept.len());
            budget::check()?;
        }

        let until = match put.lease {
            None => None,
            Some(0) => Some(Until::Deleted),
            Some(id) => Some(Until::Lease(self.lease_for(store, id, &put.key)?)),
        };

        let reader = self.reader(store, self.at.index);
        let previous = found.filter(|_| put.with_previous);
        let previous = previous.map(|value| reader.result(&put.key, value.by_ref(), false));
        let previous = previous.transpose()?;

        match &put.value {
            Some(value) => store.put(self.at, value, &put.key, value, until),
            None => store.set(self.at, &put.key, until, |old, stamp| {
                let mut value = old.expect("the key was found").clone();
                value.restamp(stamp);
                value
            }),
        };
        Ok(Outcome::Put(previous))
    }

    /// For one key, fails only before it changes anything.
    fn delete(
        self,
        store: &mut Store,
        keys: &Keys,
        with_previous: bool,
    ) -> Result<Outcome, Refusal> {
        let reader = self.reader(store, self.at.index);
        let mut names = Vec::<Key>::new();
        let mut previous = Vec::new();
        for (key, value) in reader.current(keys).1 {
            budget::allocate(NAME + key.len());
            names.push(key.convert());
            if with_previous {
                previous.push(reader.result(&key, value.by_ref(), false)?);
            }
        }

        for name in &names {
            budget::check()?;
            store.remove(self.at, name, Now::Deleted);
        }
        if names.is_empty() {
            budget::check()?;
        }
        let deleted = names.len() as u64;
        Ok(Outcome::Delete { deleted, previous })
    }
}

/// The operations, if they are puts that cannot fail and that fit the smallest budget.
fn few_plain_puts(ops: &[Op]) -> Option<impl Iterator<Item = &Put>> {
    const FEW: usize = 128;
    let puts = ops.iter().filter_map(|op| match op {
        Op::Put(put) if put.value.is_some() && put.lease == Some(0) && !put.with_previous => {
            Some(put)
        }
        _ => None,
    });
    (ops.len() <= FEW && puts.clone().count() == ops.len()).then_some(puts)
}

fn read(reader: Reader, op: &Op) -> Result<Outcome, Refusal> {
    match op {
        Op::Range(range) => reader.range(range),
        Op::Txn(txn) => {
            let succeeded = reader.all_hold(&txn.compares)?;
            let outcomes = txn.branch(succeeded).iter().map(|op| read(reader, op));
            Ok(Outcome::Txn { succeeded, outcomes: outcomes.collect::<Result<_, _>>()? })
        }
        Op::Put(_) | Op::Delete { .. } => Err(Refusal::TooManyOps),
    }
}
