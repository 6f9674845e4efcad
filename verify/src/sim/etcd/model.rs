//! A naive etcd for the requests of the workload. Unlike the store, it keeps every past state.

use std::collections::BTreeMap;

use bytes::Bytes;

use raftkv::kv::{Comparison, Revision};
use raftkv::machine::At;
use raftkv::testkit::etcd::{Compare, KeyValue, Keys, Op, Outcome, Put, Range, Refusal, Request};
use raftkv::testkit::etcd::{Test, WatchEvent};

/// The state at one revision.
#[derive(Clone, Default)]
pub struct State {
    keys: BTreeMap<Bytes, KeyValue>,
    pub leases: BTreeMap<i64, Lease>,
    pub compacted: Revision,
    /// The changes that this revision made.
    pub events: Vec<WatchEvent>,
}

#[derive(Clone, Copy)]
pub struct Lease {
    ttl_s: i64,
    pub ends_ms: u64,
}

pub struct Model {
    /// By revision, from 0.
    pub states: Vec<State>,
    /// The revision at which the cluster began to serve etcd requests.
    pub since: Revision,
}

impl Model {
    /// The lowest revision that can be read or watched at the revision `now`.
    pub fn floor(&self, now: Revision) -> Revision {
        self.since.max(self.states[now as usize].compacted)
    }

    /// The answer to a read at the revision `now`. A lease's remaining time is given as 0.
    pub fn read(&self, now: Revision, request: &Request) -> Result<Outcome, Refusal> {
        let state = &self.states[now as usize];
        match request {
            Request::Op(Op::Range(range)) => match range.revision {
                0 => Ok(state.range(range)),
                past if past > now => Err(Refusal::FutureRevision),
                past if past < self.floor(now) => Err(Refusal::Compacted),
                past => Ok(self.states[past as usize].range(range)),
            },
            Request::TimeToLive { id, .. } => {
                let lease = state.leases.get(id);
                Ok(Outcome::TimeToLive {
                    left_s: lease.map_or(-1, |_| 0),
                    granted_s: lease.map_or(0, |lease| lease.ttl_s),
                    keys: state.keys_of(*id),
                })
            }
            other => unreachable!("the workload has no {other:?}"),
        }
    }
}

impl State {
    /// The state at the next revision, before its changes.
    pub fn next(&self) -> Self {
        Self { events: Vec::new(), ..self.clone() }
    }

    /// After a refusal, the caller must discard this state.
    pub fn write(&mut self, at: At, request: &Request) -> Result<Outcome, Refusal> {
        let lease =
            |ttl_s: i64| Lease { ttl_s, ends_ms: at.time_ms + 1000 * ttl_s.cast_unsigned() };
        match *request {
            Request::Op(ref op) => self.execute(at.index, op),
            Request::Compact(revision) if revision >= at.index => Err(Refusal::FutureRevision),
            Request::Compact(revision) if revision <= self.compacted => Err(Refusal::Compacted),
            Request::Compact(revision) => {
                self.compacted = revision;
                Ok(Outcome::Done)
            }
            Request::Grant { id, ttl_s } => match self.leases.insert(id, lease(ttl_s)) {
                None => Ok(Outcome::Granted { id, ttl_s }),
                Some(_) => Err(Refusal::LeaseExists),
            },
            Request::Revoke(id) => self.end_lease(at.index, id).map(|()| Outcome::Done),
            Request::Renew(ref ids) => {
                let renew = |id| {
                    self.leases.get_mut(id).map_or(0, |found| {
                        *found = lease(found.ttl_s);
                        found.ttl_s
                    })
                };
                Ok(Outcome::Renewed(ids.iter().map(renew).collect()))
            }
            ref other => unreachable!("{other:?} does not write"),
        }
    }

    /// Ends the leases whose TTL is over. Returns how many there were.
    pub fn expire(&mut self, at: At) -> usize {
        let leases = self.leases.clone().into_iter();
        let over = leases.filter(|(_, lease)| lease.ends_ms < at.time_ms);
        over.flat_map(|(id, _)| self.end_lease(at.index, id)).count()
    }

    fn execute(&mut self, revision: Revision, op: &Op) -> Result<Outcome, Refusal> {
        Ok(match op {
            Op::Range(range) => self.range(range),
            Op::Put(put) => Outcome::Put(self.put(revision, put)?),
            Op::Delete { keys, .. } => {
                let previous = self.find(keys);
                previous.iter().for_each(|it| self.delete(revision, &it.key));
                let deleted = previous.len() as u64;
                Outcome::Delete { deleted, previous }
            }
            Op::Txn(txn) => {
                let succeeded = txn.compares.iter().all(|it| self.holds(it));
                let ops = if succeeded { &txn.success } else { &txn.failure };
                let outcomes = ops.iter().map(|op| self.execute(revision, op));
                Outcome::Txn { succeeded, outcomes: outcomes.collect::<Result<_, _>>()? }
            }
        })
    }

    fn holds(&self, compare: &Compare) -> bool {
        let (Comparison::Less, Test::Modified(bound)) = (compare.is, &compare.test) else {
            unreachable!("the workload has no {compare:?}");
        };
        let found = self.keys.get(&compare.keys.key);
        found.map_or(0, |it| it.modified) < bound.cast_unsigned()
    }

    fn find(&self, keys: &Keys) -> Vec<KeyValue> {
        let found = self.keys.values().filter(|it| keys.contains(&it.key));
        found.cloned().collect()
    }

    fn range(&self, range: &Range) -> Outcome {
        let mut found = self.find(&range.keys);
        let count = found.len() as u64;
        let more = range.limit != 0 && count > range.limit;
        if more {
            found.truncate(range.limit as usize);
        }
        Outcome::Range { found, more, count }
    }

    fn put(&mut self, revision: Revision, put: &Put) -> Result<Option<KeyValue>, Refusal> {
        let lease = put.lease.expect("the workload sets the lease");
        if lease != 0 && !self.leases.contains_key(&lease) {
            return Err(Refusal::LeaseNotFound);
        }
        let old = self.keys.get(&put.key);
        let now = KeyValue {
            key: put.key.clone(),
            value: put.value.clone().expect("the workload sets the value"),
            version: old.map_or(0, |it| it.version) + 1,
            created: old.map_or(revision, |it| it.created),
            modified: revision,
            lease,
        };
        let previous = self.keys.insert(put.key.clone(), now.clone());
        self.events.push(WatchEvent { is_put: true, now, previous: previous.clone() });
        Ok(previous)
    }

    fn delete(&mut self, revision: Revision, key: &Bytes) {
        self.events.push(WatchEvent {
            is_put: false,
            now: KeyValue { key: key.clone(), modified: revision, ..KeyValue::default() },
            previous: self.keys.remove(key),
        });
    }

    fn keys_of(&self, lease: i64) -> Vec<Bytes> {
        let attached = self.keys.values().filter(|it| it.lease == lease);
        attached.map(|it| it.key.clone()).collect()
    }

    fn end_lease(&mut self, revision: Revision, id: i64) -> Result<(), Refusal> {
        self.leases.remove(&id).ok_or(Refusal::LeaseNotFound)?;
        self.keys_of(id).iter().for_each(|key| self.delete(revision, key));
        Ok(())
    }
}
