//! Compares what etcd clients saw with the model. The log only gives the order of their writes,
//! the outcomes that they never learnt, and the moments of expiry.

use std::collections::BTreeMap;

use super::model::{Model, State};
use super::watch::Claim;
use super::{CLUSTER_VERSION, Clients};
use crate::sim::Failure;
use crate::sim::check::{self, Checks, MAX_LATE_MS, RESUMES_QUIET, Replay};
use crate::sim::client::history::{Action, Record};
use crate::sim::world::World;
use raftkv::kv::{Command, Kv, Limits, Reply, Revision};
use raftkv::machine::{At, StateMachine};
use raftkv::raft::Payload;
use raftkv::testkit::etcd::{self, Keys, Op, Outcome, Range, Refusal, Request, Response};
use raftkv::wire::codec;

struct Checker<'a> {
    checks: &'a Checks,
    clients: &'a mut Clients,
    model: Model,
    /// Whether the history is so large that only `Compact` shortens it.
    keeps_all: bool,
}

impl World {
    /// `machine` has applied the whole log, and `now_ms` is its node's cluster time.
    pub(in crate::sim) fn check_etcd(&mut self, machine: &Kv, now_ms: u64) -> Result<(), Failure> {
        let replay = check::replies(self)?;
        let mut checker = Checker {
            checks: &self.checks,
            clients: &mut self.etcd,
            model: Model {
                states: vec![State::default()],
                since: self.checks.raised_to(CLUSTER_VERSION),
            },
            keeps_all: self.plan.limits.history_bytes == Limits::default().history_bytes,
        };
        checker.writes(&self.history, &replay)?;
        self.history.iter().try_for_each(|it| checker.read(it))?;
        for claim in std::mem::take(&mut checker.clients.claims) {
            checker.claim(claim)?;
        }
        checker.final_state(machine, now_ms)?;
        let installs = self.stats.installs as usize;
        self.etcd.count("snapshot installed", installs);
        let renewals = self.stats.early_renewals as usize;
        self.etcd.count("early renewal", renewals);
        Ok(())
    }
}

impl Checker<'_> {
    /// Gives each write of a client to the model once, at the revision of its first execution.
    fn writes(&mut self, records: &[Record], replay: &Replay) -> Result<(), Failure> {
        let mut executed = BTreeMap::new();
        for record in records {
            if let (Action::Etcd(request), Some(it)) = (&record.action, replay.execution(record))
                && executed.insert(it.index, (request, &it.reply)).is_some()
            {
                let detail = format!("{record:?} shares revision {}", it.index);
                return Err(Failure::new("an etcd write has its own revision", detail));
            }
        }
        for entry in self.checks.canonical.iter().map(|it| &it.entry) {
            let (index, time_ms) = (entry.id.index, entry.time_ms);
            let at = At { index, time_ms };
            let mut state = self.model.states[index as usize - 1].next();
            if let Some((request, reply)) = executed.get(&index) {
                state = self.write(state, at, request, reply)?;
            } else if let Payload::Command(command) = &entry.payload
                && let Some(renewal @ Request::Renew(_)) = etcd::request_of(command)
                && self.checks.renews_without_session(index)
            {
                state.write(at, &renewal).expect("a renewal never fails");
            } else if let Payload::Command(command) = &entry.payload
                && let Ok(Command::Expire) = codec::decode(command)
            {
                self.clients.count("lease expired", state.expire(at));
                self.clients.count("key expired", state.events.len());
            }
            self.model.states.push(state);
        }
        Ok(())
    }

    /// Returns the state after a write.
    fn write(
        &mut self,
        before: State,
        at: At,
        request: &Request,
        reply: &Reply,
    ) -> Result<State, Failure> {
        let told = etcd::decode(reply);
        // The model has no quota.
        if told == Some(Err(Refusal::NoSpace)) {
            self.clients.count("refused by the quota", 1);
            return Ok(before);
        }
        let (mut after, revision) = (before.clone(), at.index);
        let right = after.write(at, request);
        let right = right.map(|outcome| Response { revision, outcome });
        if told.as_ref() != Some(&right) {
            let detail = format!("{request:?} at {at:?} returned {told:?}, not {right:?}");
            return Err(Failure::new("etcd writes match the model", detail));
        }
        if right.is_err() {
            return Ok(before);
        }
        self.clients.count("write", 1);
        if matches!(request, Request::Revoke(_)) {
            self.clients.count("key revoked", after.events.len());
        }
        Ok(after)
    }

    /// A read must match the model at a revision that was current between its call and its reply.
    fn read(&mut self, record: &Record) -> Result<(), Failure> {
        let (Action::Etcd(request), Some(reply), Some((ended, _))) =
            (&record.action, record.reply(), &record.end)
        else {
            return Ok(());
        };
        if request.writes() {
            return Ok(());
        }
        let mut current =
            self.checks.revision_before(record.called)..=self.checks.revision_before(ended + 1);
        let (first, last) = (*current.start(), *current.end());
        let past = match request {
            Request::Op(Op::Range(range)) => Some(range.revision).filter(|it| *it != 0),
            _ => None,
        };
        let told = etcd::decode(reply);
        let is_right = match told.clone() {
            Some(Ok(Response { revision, outcome })) => {
                self.clients.count(past.map_or("read", |_| "past read"), 1);
                current.contains(&revision)
                    && self.model.read(revision, request) == Ok(without_time(outcome))
            }
            Some(Err(refusal)) => {
                let is_compacted = refusal == Refusal::Compacted;
                self.clients.count("read compacted", is_compacted.into());
                is_compacted && past.is_some_and(|past| self.may_be_dropped(past + 1, last))
                    || current.any(|now| self.model.read(now, request) == Err(refusal.clone()))
            }
            None => false,
        };
        if is_right {
            return Ok(());
        }
        let right = self.model.read(last, request);
        let detail = format!(
            "{request:?} between revisions {first} and {last} returned {told:?}, not {right:?}"
        );
        Err(Failure::new("etcd reads match the model", detail))
    }

    /// Whether the history's size may have dropped a change of the revisions `from..now`. It always
    /// keeps the latest change.
    fn may_be_dropped(&self, from: Revision, now: Revision) -> bool {
        let states = self.model.states.iter().take(now as usize + 1);
        let changes = states.skip(from as usize).filter(|it| !it.events.is_empty());
        !self.keeps_all && changes.count() > 1
    }

    fn claim(&mut self, claim: Claim) -> Result<(), Failure> {
        match claim {
            Claim::Complete { keys, from, through, mut events } => {
                let states = (from..=through).map(|it| &self.model.states[it as usize]);
                let right = states.flat_map(|state| &state.events);
                let right = right.filter(|it| keys.contains(&it.now.key));
                let mut right: Vec<_> = right.cloned().collect();
                // Leases that expire together may do so in any order.
                for events in [&mut events, &mut right] {
                    let revisions = events.chunk_by_mut(|a, b| a.now.modified == b.now.modified);
                    revisions.for_each(|it| it.sort_by_key(|event| event.now.key.clone()));
                }
                // A compaction erases what the changes of its own revision have replaced.
                for (event, right) in events.iter().zip(&mut right) {
                    let is_erased = |state: &State| state.compacted == right.now.modified;
                    if event.previous.is_none() && self.model.states.iter().any(is_erased) {
                        right.previous = None;
                    }
                }
                if events != right {
                    let detail = format!(
                        "a watch of {keys:?} received {events:?} for revisions {from} to \
                         {through}, not {right:?}"
                    );
                    return Err(Failure::new("an etcd watch gets each change once", detail));
                }
                self.clients.count("watch event", events.len());
            }
            Claim::Compacted { keys, from, first, now } => {
                let is_needed = first <= self.model.floor(now)
                    || self.may_be_dropped(first.saturating_sub(1), now);
                if first <= from || !is_needed {
                    let detail = format!("a watch had to skip from revision {from} to {first}");
                    return Err(Failure::new("only compaction ends an etcd watch", detail));
                }
                let skipped = &self.model.states[from as usize..first as usize];
                let mut lost = skipped.iter().flat_map(|state| &state.events);
                if from > self.checks.raised_to(RESUMES_QUIET)
                    && from >= self.model.floor(now)
                    && !lost.any(|it| keys.contains(&it.now.key))
                {
                    let detail = format!("{keys:?} did not change from revision {from} to {first}");
                    return Err(Failure::new(check::CANCELED_FOR_OWN_EVENT, detail));
                }
                self.clients.count("watch compacted", 1);
            }
        }
        Ok(())
    }

    fn final_state(&self, machine: &Kv, now_ms: u64) -> Result<(), Failure> {
        if machine.level() < CLUSTER_VERSION {
            return Ok(());
        }
        let request = Request::Op(Op::Range(Range { keys: Keys::prefix(""), ..Range::default() }));
        let last = self.checks.revision();
        let query = etcd::query(&request).expect("it only reads");
        let told = etcd::decode(&machine.query(0, &query)).map(|it| it.map(|it| it.outcome));
        let right = self.model.read(last, &request);
        if told.as_ref() != Some(&right) {
            let detail = format!("the final keys are {told:?}, not {right:?}");
            return Err(Failure::new("etcd reads match the model", detail));
        }
        let mut leases = self.model.states[last as usize].leases.iter();
        match leases.find(|(_, lease)| lease.ends_ms + MAX_LATE_MS < now_ms) {
            None => Ok(()),
            Some((id, lease)) => {
                let detail = format!("lease {id} ended at {} ms of {now_ms}", lease.ends_ms);
                Err(Failure::new("expired keys are removed", detail))
            }
        }
    }
}

/// Zeroes a lease's remaining time. It depends on the time of the read, which is not in the log.
fn without_time(mut outcome: Outcome) -> Outcome {
    if let Outcome::TimeToLive { left_s, .. } = &mut outcome {
        *left_s = (*left_s).min(0);
    }
    outcome
}
