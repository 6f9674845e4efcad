//! Answers committed renewals of leases while the commands before them are still being applied.
//!
//! The renewals run on a copy of the state from before those commands. That copy never has a lease
//! end later than the real state will. So a lease that has not run out on the copy, and that no
//! command has revoked, still exists when its renewal is applied.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{Kv, renewals};
use crate::kv::api::command::{CommandOf, OpOf, Reply};
use crate::kv::api::logged::Logged;
use crate::kv::api::maintenance::Maintenance;
use crate::kv::api::transaction::StepOf;
use crate::kv::data::stamp::{FIRST_CHOSEN_LEASE, LeaseId, Revision};
use crate::kv::etcd::lease_ids;
use crate::kv::etcd::request::Request;
use crate::kv::etcd::response::{self, Outcome, Response};
use crate::kv::policy::cluster_version;
use crate::kv::store::expiry::Deadlines;
use crate::machine::{At, StateMachine};
use crate::users::{Change, Principal, UserId};

/// A longer etcd request is not decoded, which would copy it.
const MAX_DECODED: usize = 64 << 10;

pub(super) struct EarlyRenewals {
    /// `None` after a command whose effect on renewals is unknown, such as a fork.
    copy: Option<Kv>,
    /// The revision at which the copy was made.
    since: Revision,
    revoked: BTreeSet<LeaseId>,
    /// The etcd ids that clients have chosen for new leases.
    chosen: BTreeSet<i64>,
    /// The users who may have more rights than on the copy.
    promoted: BTreeSet<UserId>,
    /// The users who may have fewer. Their renewals wait for the slow command.
    restricted: BTreeSet<UserId>,
}

/// What a command does to leases.
enum Effect {
    Nothing,
    /// Empty for a command that maintains a session.
    Renews(Vec<LeaseId>),
    RenewsForEtcd(Vec<i64>),
    Chooses(i64),
    Revokes(Vec<LeaseId>),
    ChangesUser(Change),
    Unknown,
}

impl EarlyRenewals {
    /// `None` if there is nothing to renew, which spares the cost of writing beside a copy.
    pub fn of(kv: &Kv) -> Option<Self> {
        let has_leases = kv.keyspace.first.details()?.deadlines.leases() > 0;
        (has_leases && kv.version >= cluster_version::DATABASES).then(|| Self {
            copy: Some(kv.clone()),
            since: kv.revision(),
            revoked: BTreeSet::new(),
            chosen: BTreeSet::new(),
            promoted: BTreeSet::new(),
            restricted: BTreeSet::new(),
        })
    }

    pub fn reply(&mut self, at: At, command: &Bytes) -> Option<Reply> {
        let copy = self.copy.as_mut()?;
        let (sender, _) = Principal::read(command).ok()?;
        // A delayed duplicate of a renewal must be refused here if the real session refuses it.
        // Otherwise the lease would end later on the copy.
        if let Some(numbers) = Logged::open(command).numbers(command) {
            let revision = At {
                index: at.index + copy.index_offset(),
                ..at
            };
            let session = (sender, numbers.session);
            (copy.sessions).keep_alive(revision, session, numbers.lowest_unanswered, &copy.limits);
        }
        let is_certain = match effect(copy, command) {
            Effect::Renews(leases) => leases.iter().all(|id| self.will_exist(*id, at)),
            Effect::RenewsForEtcd(ids) => ids.iter().all(|id| self.knows_fate_of(*id, at)),
            other => {
                self.note(sender, other);
                false
            }
        };
        let copy = self.copy.as_mut().filter(|_| is_certain)?;
        let keeps_rights = |id| !self.restricted.contains(&id) && copy.users.get(id).is_some();
        let reply = (sender.user().is_none_or(keeps_rights)).then(|| copy.apply(at, command))?;
        let is_success = matches!(
            reply,
            Reply::Opened(_) | Reply::Transacted(_) | Reply::Value(_)
        );
        // A refusal on the copy says nothing about a user who may have gained rights.
        let is_promoted = sender.user().is_some_and(|id| self.promoted.contains(&id));
        (is_success && !(is_promoted && has_failed(&reply))).then_some(reply)
    }

    fn note(&mut self, sender: Principal, effect: Effect) {
        let Some(users) = self.copy.as_ref().map(|copy| &copy.users) else {
            return;
        };
        match effect {
            Effect::Nothing | Effect::Renews(_) | Effect::RenewsForEtcd(_) => {}
            Effect::Chooses(id) => _ = self.chosen.insert(id),
            Effect::Revokes(leases) => self.revoked.extend(leases),
            // The first user locks out anonymous clients.
            Effect::ChangesUser(change) if !users.is_empty() => {
                // Counting a refused change would let any user make another user's leases expire.
                let may_have_more = |id| self.promoted.contains(&id) || users.get(id).is_none();
                let is_refused = users.allow_change(sender, &change).is_err()
                    && !sender.user().is_some_and(may_have_more);
                let target = users.named(change.name()).filter(|_| !is_refused);
                let target = target.map(|user| user.id);
                match change {
                    Change::Add { .. } | Change::Password { .. } => {}
                    Change::Grant { .. } => self.promoted.extend(target),
                    Change::Revoke { .. } | Change::Remove { .. } => self.restricted.extend(target),
                }
            }
            Effect::ChangesUser(_) | Effect::Unknown => self.copy = None,
        }
    }

    fn deadlines(&self) -> Option<&Deadlines> {
        Some(&self.copy.as_ref()?.keyspace.first.details()?.deadlines)
    }

    fn will_exist(&self, id: LeaseId, at: At) -> bool {
        let lease = self.deadlines().and_then(|it| it.lease(id));
        !self.revoked.contains(&id) && lease.is_some_and(|lease| lease.ends_ms >= at.time_ms)
    }

    /// Whether an etcd lease will exist, or is certainly gone. A stream's replies are in order, so
    /// waiting for the reply about one ended lease would make the client's other leases expire.
    fn knows_fate_of(&self, id: i64, at: At) -> bool {
        if let Some(lease) = self.deadlines().and_then(|it| lease_ids::find(it, id)) {
            return self.will_exist(lease, at);
        }
        // An id that the store chooses is the revision of the grant, plus a multiple of a block.
        let offset = self.copy.as_ref().map_or(0, Kv::index_offset);
        let granted = id.cast_unsigned() % FIRST_CHOSEN_LEASE;
        !self.chosen.contains(&id) && !(self.since + 1..at.index + offset).contains(&granted)
    }
}

/// Whether an etcd request was refused, or has not found one of its leases.
fn has_failed(reply: &Reply) -> bool {
    let renews_all = |it: Response| matches!(it.outcome, Outcome::Renewed(it) if !it.contains(&0));
    response::decode(reply).is_some_and(|result| !result.is_ok_and(renews_all))
}

fn effect(kv: &Kv, command: &Bytes) -> Effect {
    let find = |id| lease_ids::find(&kv.keyspace.first.details()?.deadlines, id);
    match Logged::open(command) {
        Logged::Redis(_) | Logged::Reads(_) => Effect::Nothing,
        Logged::Maintenance(_, Maintenance::Fork { .. }) => Effect::Unknown,
        Logged::Maintenance(..) => Effect::Nothing,
        Logged::Administration(_, command) => match command.user_change() {
            Some((_, change)) => Effect::ChangesUser(change.clone()),
            None => Effect::Nothing,
        },
        // A revocation is short.
        Logged::Etcd(envelope) if envelope.body.len() > MAX_DECODED => Effect::Nothing,
        Logged::Etcd(envelope) => match Request::decode(envelope.body) {
            Some(Request::Renew(ids)) => Effect::RenewsForEtcd(ids),
            Some(Request::Grant { id, .. }) if id != 0 => Effect::Chooses(id),
            Some(Request::Revoke(id)) => Effect::Revokes(find(id).into_iter().collect()),
            _ => Effect::Nothing,
        },
        Logged::Native => match Principal::read(command).map(|(_, it)| CommandOf::decode(it)) {
            Ok(Ok(CommandOf::OpenSession | CommandOf::KeepAlive { .. })) => {
                Effect::Renews(Vec::new())
            }
            Ok(Ok(CommandOf::Execute { op, .. })) => effect_of_op(&op),
            Ok(Ok(CommandOf::Begin { .. } | CommandOf::Raise { .. })) => Effect::Unknown,
            _ => Effect::Nothing,
        },
    }
}

fn effect_of_op(op: &OpOf<&[u8]>) -> Effect {
    let transaction = match op {
        OpOf::Transact(transaction) => transaction,
        OpOf::ChangeUsers(change) => return Effect::ChangesUser(change.clone()),
        _ => return Effect::Nothing,
    };
    let (mut renewed, mut revoked) = (Vec::new(), Vec::new());
    for step in transaction.then.iter().chain(&transaction.otherwise) {
        match step {
            StepOf::Renew { lease } => renewed.push(*lease),
            StepOf::Revoke { lease } => revoked.push(*lease),
            _ => {}
        }
    }
    match renewals::is_renewal(op) {
        true => Effect::Renews(renewed),
        false => Effect::Revokes(revoked),
    }
}
