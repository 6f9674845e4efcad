//! How the state machine admits, applies and answers [etcd requests](crate::kv::etcd).

use std::cell::Cell;
use std::sync::Arc;

use super::local::Local;
use super::{Kv, audit, renewals};
use crate::kv::api::command::Reply;
use crate::kv::api::numbers::Revision;
use crate::kv::describe::sampled;
use crate::kv::etcd::request::{Envelope, Keys, MAX_REQUEST, Op, Request};
use crate::kv::etcd::response::{self, Outcome, Refusal, Response};
use crate::kv::etcd::{Compactions, Executor, State};
use crate::kv::history::History;
use crate::kv::keyspace::Keyspace;
use crate::kv::keyspace::guard::Guard;
use crate::kv::policy::budget::{self, Budget};
use crate::kv::policy::cluster_version;
use crate::kv::policy::limits::{Limits, check_seq};
use crate::kv::redis::execute::MAX_RESPONSE;
use crate::kv::store::{STEP_GROWTH, Store};
use crate::load::sampler;
use crate::machine::{At, StateMachine};
use crate::users::{Principal, Users};
use crate::wire::codec;

/// The budget of a query on the leader. A larger read is left to the node that has the client, so
/// that it delays no write.
const QUERY: Budget = Budget { work: 500_000, memory: 256 << 10 };

/// A page with at least this many keys is long. Kubernetes asks for 500.
const LONG_PAGE: u64 = 256;

/// For this long after a compaction, the watches that were current can still get their events.
const UNERASED_MS: u64 = 1000;

/// The largest encoded outcome of a write, which leaves room for the rest of its reply.
const MAX_OUTCOME: usize = MAX_RESPONSE - 64;

/// The refusal of a request that cannot be decoded, or is not allowed in its place. Decoding also
/// fails for too many operations, and released cluster versions have one reply for all these cases.
const MALFORMED: Refusal = Refusal::TooManyOps;

/// The gate's check. It runs on the event loop, so the body is only checked when it is applied.
pub(super) fn admit(envelope: &Envelope) -> Result<(), String> {
    if envelope.body.len() > MAX_REQUEST {
        return Err(format!("an etcd request may have {MAX_REQUEST} bytes"));
    }
    check_seq(envelope.numbers.seq, envelope.numbers.lowest_unanswered)
}

/// Whether a request asks for a further page of a long list. Such a page is nearly always a large
/// read, so an attempt on the event loop would only be repeated.
fn continues_long_list(request: &Request) -> bool {
    matches!(request, Request::Op(Op::Range(range))
        if range.revision != 0 && range.limit >= LONG_PAGE)
}

impl Kv {
    pub(super) fn apply_etcd(&mut self, at: At, envelope: &Envelope) -> Reply {
        let quota = self.quota_bytes();
        let budget = self.budget();
        let is_renewal = self.version >= cluster_version::V7_DATABASES && envelope.renews();
        let Some(state) = &mut self.etcd else {
            return Reply::NotYet;
        };

        let principal = envelope.principal;
        let mut applier = Applier {
            at,
            principal,
            is_renewal,
            version: self.version,
            quota,
            budget,
            limits: &self.limits,
            users: &self.users,
            keyspace: &mut self.keyspace,
            state,
            compactions: &mut self.compactions,
            local: &mut self.local,
            unerased: None,
        };
        let execute = || applier.apply(envelope.body);
        let reply = renewals::in_session(is_renewal, execute, |execute| {
            self.sessions.execute_once(at, principal, envelope.numbers, &self.limits, execute)
        });
        let unerased = applier.unerased;
        self.limit_replies();
        self.extend_history();

        if let Some(history) = unerased {
            let mut events = self.events();
            events.history = Some(history);
            events.before_compaction = None;
            self.local.before_compaction = Some((Arc::new(events), at.time_ms + UNERASED_MS));
        }
        reply
    }

    /// The revision of a compaction whose values are not all erased yet.
    pub(super) fn pending_compaction(&self) -> Option<Revision> {
        let compacted = self.etcd?.compacted;
        let erased = self.keyspace.db0.details()?.history.erased;
        (self.version >= cluster_version::V10_OUTAGES && erased < compacted).then_some(compacted)
    }

    /// Takes the next step of a pending compaction.
    pub(super) fn erase_history(&mut self) {
        if let Some(revision) = self.pending_compaction() {
            self.keyspace.db0.details_mut().history.erase(revision, self.limits.history_bytes);
        }
    }

    /// Answers an etcd query; `None` if the answer would be larger than `room`, but might be sent
    /// with more.
    pub(super) fn query_etcd(
        &self,
        now_ms: u64,
        principal: Principal,
        body: &[u8],
        room: usize,
    ) -> Option<Reply> {
        // Even decoding a large request would hold up the event loop.
        if body.len() as u64 > QUERY.memory && room < body.len() {
            return None;
        }

        let Some(request) = Request::decode(body).filter(|request| !request.writes()) else {
            return Some(response::encode(&Err(MALFORMED)));
        };
        if (room as u64) < QUERY.memory && continues_long_list(&request) {
            return None;
        }

        let result = match self.read_within(QUERY, usize::MAX, now_ms, principal, &request) {
            Err(Refusal::Exceeded(_)) => Err(Refusal::ReadLocally { index: self.last().index }),
            result => result,
        };
        match response::encode(&result) {
            Reply::Value(Some(bytes)) if bytes.len() > room => None,
            reply => Some(reply),
        }
    }

    /// Answers a request that only reads, as of the last applied command. The budget is divided
    /// into this many `shares`, of which it gets one.
    #[cfg(feature = "cli")]
    pub(crate) fn read_etcd(
        &self,
        principal: Principal,
        request: &Request,
        shares: u64,
    ) -> Result<Response, Refusal> {
        let Budget { work, memory } = self.budget();
        let budget = Budget { work: work / shares, memory: memory / shares };
        self.read_within(budget, usize::MAX, self.last.time_ms, principal, request)
    }

    /// As [`read_etcd`](Self::read_etcd), on the event loop. `None` for a large read.
    #[cfg(feature = "cli")]
    pub(crate) fn read_etcd_capped(
        &self,
        principal: Principal,
        request: &Request,
    ) -> Option<Result<Response, Refusal>> {
        let read = || self.read_within(QUERY, usize::MAX, self.last.time_ms, principal, request);
        let result = (!continues_long_list(request)).then(read);
        result.filter(|result| !matches!(result, Err(Refusal::Exceeded(_))))
    }

    /// As [`read_etcd`](Self::read_etcd), but a range ends as at its limit once it has `bytes`.
    #[cfg(feature = "cli")]
    pub(crate) fn read_etcd_page(
        &self,
        principal: Principal,
        request: &Request,
        bytes: usize,
    ) -> Result<Response, Refusal> {
        self.read_within(self.budget(), bytes, self.last.time_ms, principal, request)
    }

    fn read_within(
        &self,
        budget: Budget,
        page_bytes: usize,
        time_ms: u64,
        principal: Principal,
        request: &Request,
    ) -> Result<Response, Refusal> {
        let revision = self.last.index;
        let executor = Executor {
            version: self.version,
            limits: &self.limits,
            users: &self.users,
            principal,
            state: self.etcd.ok_or(Refusal::NotUpgraded)?.seen_by(principal, &self.compactions),
            at: At { index: revision, time_ms },
            reply_room: &Cell::new(usize::MAX),
        };

        let _running = budget::start(budget);
        executor.check(request)?;
        let mark = budget::Mark::now();
        let outcome = executor.read(&self.keyspace.db0, request, page_bytes);
        // A read that gives up is repeated, and a page is only a part of its call.
        let is_call = page_bytes == usize::MAX && !matches!(outcome, Err(Refusal::Exceeded(_)));
        sampler::note(mark.work(), || sampled::etcd(request).counted_if(is_call));
        let outcome = outcome?;
        if let Request::Op(Op::Range(range)) = request
            && range.keys.is_one()
        {
            self.note_read(&range.keys.key);
        }
        Ok(Response { revision, outcome })
    }
}

/// Applies one logged request. It borrows all that the request needs of a [`Kv`] but the sessions,
/// which decide whether the request runs.
struct Applier<'a> {
    at: At,
    principal: Principal,
    is_renewal: bool,
    /// The cluster version.
    version: u32,
    quota: Option<u64>,
    budget: Budget,
    limits: &'a Limits,
    users: &'a Users,
    keyspace: &'a mut Keyspace,
    state: &'a mut State,
    compactions: &'a mut Compactions,
    local: &'a mut Local,
    /// A copy of the history from before this request's compaction. The node keeps the copy for
    /// [`UNERASED_MS`], or the compaction would end watches that have yet to read the last writes.
    unerased: Option<History>,
}

impl Applier<'_> {
    fn apply(&mut self, body: &[u8]) -> Reply {
        let Some(request) = Request::decode(body).filter(|request| self.is_valid(request)) else {
            return response::encode(&Err(MALFORMED));
        };

        let executor = Executor {
            version: self.version,
            limits: self.limits,
            users: self.users,
            principal: self.principal,
            state: self.state.seen_by(self.principal, self.compactions),
            at: self.at,
            reply_room: &Cell::new(MAX_OUTCOME),
        };
        let write = Write {
            keyspace: self.keyspace,
            quota: self.quota,
            request_bytes: body.len(),
            may_expire: !self.is_renewal,
        };
        let mut result = write.execute(executor, self.budget, &request);

        match (&request, &mut result) {
            (Request::Compact(revision), Ok(outcome)) => self.compact(*revision, outcome),
            (Request::Erase(revision), Ok(outcome)) => self.erase(*revision, outcome),
            (Request::Op(op), result) => self.audit_deletion(op, result),
            _ => {}
        }

        let revision = self.at.index;
        response::encode(&result.map(|outcome| Response { revision, outcome }))
    }

    /// Whether the log may hold this request at the current cluster version.
    fn is_valid(&self, request: &Request) -> bool {
        let allows_large = self.version >= cluster_version::V8_ISOLATION;
        match request {
            Request::Erase(_) => self.compaction_erases(),
            _ => request.writes() && (allows_large || !request.is_large()),
        }
    }

    /// Whether a compaction removes old values from the history, and does not only hide them.
    fn compaction_erases(&self) -> bool {
        self.version >= cluster_version::V10_OUTAGES
    }

    fn compact(&mut self, revision: Revision, outcome: &mut Outcome) {
        let (principal, users) = (self.principal, self.users);
        self.local.audited.push(audit::compaction(principal, users, revision));

        // Only an administrator may take the history away from other users.
        let is_per_user = self.version >= cluster_version::V7_DATABASES;
        match principal.user() {
            Some(user) if is_per_user && users.allow_all(principal).is_err() => {
                let compactions = Arc::make_mut(self.compactions);
                // Removed users must not make the table grow.
                if compactions.insert(user, revision).is_none() {
                    compactions.retain(|id, _| users.get(*id).is_some());
                }
            }
            _ => self.state.compacted = revision,
        }

        if self.compaction_erases() {
            let history = &self.keyspace.db0.details_mut().history;
            if history.erased < self.state.compacted {
                self.unerased = Some(history.clone());
            }
            self.erase(revision, outcome);
        }
    }

    /// Takes one step of erasing the compacted history. The outcome becomes [`Outcome::Erasing`] if
    /// compacted values up to `revision` are left.
    fn erase(&mut self, revision: Revision, outcome: &mut Outcome) {
        let history = &mut self.keyspace.db0.details_mut().history;
        history.erase(self.state.compacted, self.limits.history_bytes);
        if history.erased < self.state.compacted.min(revision) {
            *outcome = Outcome::Erasing;
        }
    }

    /// Audits the deletion of a range, and even a refused attempt to delete all keys.
    fn audit_deletion(&mut self, op: &Op, result: &Result<Outcome, Refusal>) {
        let (principal, users) = (self.principal, self.users);
        if deletes_all(op, result.as_ref().ok()) {
            self.local.audited.push(audit::etcd_flush(principal, users, result.as_ref().err()));
        } else if let Ok(outcome) = result
            && let Some((keys, count)) = deleted_range(op, outcome)
        {
            self.local.audited.push(audit::etcd_delete(principal, users, keys, count));
        }
    }
}

/// The execution of one logged request, within the quota and the budget.
struct Write<'a> {
    keyspace: &'a mut Keyspace,
    quota: Option<u64>,
    request_bytes: usize,
    /// False for a [renewal](super::renewals).
    may_expire: bool,
}

impl Write<'_> {
    fn execute(
        mut self,
        executor: Executor,
        budget: Budget,
        request: &Request,
    ) -> Result<Outcome, Refusal> {
        let ops = request.ops();
        if self.may_expire {
            self.keyspace.db0.keep_pace_with(executor.at, ops, executor.limits);
        }
        let _running = budget::start(budget);
        executor.check(request)?;

        // A key's name is also in the index of a lease.
        let max_growth = 2 * self.request_bytes as u64 + ops as u64 * STEP_GROWTH;
        let guard =
            Guard::new(self.keyspace, self.quota, || request.may_grow().then_some(max_growth));

        let mut before = None;
        let result = self.change(executor, &mut before, request);
        let can_undo = guard.is_saved() || before.is_some();
        let result = result.and_then(|outcome| {
            if can_undo && codec::encoded_len(&outcome) > MAX_OUTCOME {
                return Err(Refusal::reply_too_large());
            }
            let fits = guard.fit(self.keyspace, executor.at, executor.limits);
            fits.map(|()| outcome).map_err(|_| Refusal::NoSpace)
        });

        if let Some(before) = before.filter(|_| result.is_err()) {
            self.keyspace.db0 = before;
        }
        guard.finish(self.keyspace, result.is_err());
        result
    }

    fn change(
        &mut self,
        executor: Executor,
        saved: &mut Option<Store>,
        request: &Request,
    ) -> Result<Outcome, Refusal> {
        let store = &mut self.keyspace.db0;
        match request {
            Request::Op(op) => executor.write(store, saved, op),
            Request::Compact(revision) => executor.check_compaction(*revision),
            Request::Erase(_) => Ok(Outcome::Done),
            Request::Grant { id, ttl_s } => executor.grant(store, *id, *ttl_s),
            Request::Revoke(id) => executor.revoke(store, *id),
            Request::Renew(ids) => Ok(executor.renew(store, ids)),
            Request::TimeToLive { .. } | Request::Leases | Request::Revision => {
                executor.read(store, request, usize::MAX)
            }
        }
    }
}

/// Whether the operation has deleted all keys. Without an outcome, whether it could have.
fn deletes_all(op: &Op, outcome: Option<&Outcome>) -> bool {
    let is_all = |op: &Op| matches!(op, Op::Delete { keys, .. } if keys.is_all());
    match (op, outcome) {
        (Op::Txn(txn), Some(Outcome::Txn { succeeded, outcomes })) => {
            let mut steps = txn.branch(*succeeded).iter().zip(outcomes);
            steps.any(|(op, outcome)| deletes_all(op, Some(outcome)))
        }
        _ => op.any(&mut |op| is_all(op)),
    }
}

/// The first range in which the operation has deleted keys, and their number.
fn deleted_range<'a>(op: &'a Op, outcome: &Outcome) -> Option<(&'a Keys, u64)> {
    match (op, outcome) {
        (Op::Txn(txn), Outcome::Txn { succeeded, outcomes }) => {
            let mut steps = txn.branch(*succeeded).iter().zip(outcomes);
            steps.find_map(|(op, outcome)| deleted_range(op, outcome))
        }
        (Op::Delete { keys, .. }, Outcome::Delete { deleted: count @ 1.., .. }) => {
            (!keys.is_one()).then_some((keys, *count))
        }
        _ => None,
    }
}
