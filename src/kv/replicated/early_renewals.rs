//! Answers committed renewals of leases while the commands before them are still being applied.
//!
//! The renewals run on a copy of the state from before those commands. That copy never has a lease
//! end later than the real state will. So a lease that has not run out on the copy, and that no
//! command has revoked, still exists when its renewal is applied.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{Kv, renewals};
use crate::kv::LeaseId;
use crate::kv::api::command::{CommandOf, OpOf, Reply};
use crate::kv::api::logged::Logged;
use crate::kv::api::maintenance::Maintenance;
use crate::kv::api::transaction::StepOf;
use crate::kv::etcd::lease_ids;
use crate::kv::etcd::request::Request;
use crate::kv::policy::cluster_version;
use crate::machine::{At, StateMachine};
use crate::users::{Change, Principal, UserId};

/// A longer etcd request is not decoded, which would copy it.
const MAX_DECODED: usize = 64 << 10;

pub(super) struct EarlyRenewals {
    /// `None` after a command whose effect on renewals is unknown, such as a fork.
    copy: Option<Kv>,
    revoked: BTreeSet<LeaseId>,
    /// The users whose rights may have changed.
    changed: BTreeSet<UserId>,
}

/// What a command does to leases.
enum Effect {
    Nothing,
    /// Empty for the opening of a session. `None` stands for an unknown lease.
    Renews(Vec<Option<LeaseId>>),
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
            revoked: BTreeSet::new(),
            changed: BTreeSet::new(),
        })
    }

    pub fn reply(&mut self, at: At, command: &Bytes) -> Option<Reply> {
        let copy = self.copy.as_mut()?;
        let is_unchanged =
            |copy: &Kv, id| !self.changed.contains(&id) && copy.users.get(id).is_some();
        match effect(copy, command) {
            Effect::Nothing => {}
            Effect::Revokes(leases) => self.revoked.extend(leases),
            // The first user locks out anonymous clients.
            Effect::ChangesUser(change) if !copy.users.is_empty() => {
                // A user in `changed` gets no early replies, so that user's renewals wait for the
                // slow command. Add the target only if the sender may make the change. Otherwise an
                // unauthorized request could make another user's leases expire.
                let is_refused = Principal::read(command).is_ok_and(|(sender, _)| {
                    let has_same_rights = sender.user().is_none_or(|id| is_unchanged(copy, id));
                    has_same_rights && copy.users.allow_change(sender, &change).is_err()
                });
                let target = copy.users.named(change.name()).filter(|_| !is_refused);
                self.changed.extend(target.map(|user| user.id));
            }
            Effect::ChangesUser(_) | Effect::Unknown => self.copy = None,
            Effect::Renews(leases) => {
                let user = Principal::read(command).ok()?.0.user();
                if user.is_some_and(|id| !is_unchanged(copy, id)) {
                    return None;
                }
                let deadlines = &copy.keyspace.first.details()?.deadlines;
                let will_exist = |id: &Option<LeaseId>| {
                    let id = id.filter(|id| !self.revoked.contains(id));
                    id.and_then(|id| deadlines.lease(id))
                        .is_some_and(|lease| lease.ends_ms >= at.time_ms)
                };
                let reply = (leases.iter().all(will_exist)).then(|| copy.apply(at, command))?;
                let is_success = matches!(
                    reply,
                    Reply::Opened(_) | Reply::Transacted(_) | Reply::Value(_)
                );
                return is_success.then_some(reply);
            }
        }
        None
    }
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
            Some(Request::Renew(ids)) => Effect::Renews(ids.into_iter().map(find).collect()),
            Some(Request::Revoke(id)) => Effect::Revokes(find(id).into_iter().collect()),
            _ => Effect::Nothing,
        },
        Logged::Native => match Principal::read(command).map(|(_, it)| CommandOf::decode(it)) {
            Ok(Ok(CommandOf::OpenSession)) => Effect::Renews(Vec::new()),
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
            StepOf::Renew { lease } => renewed.push(Some(*lease)),
            StepOf::Revoke { lease } => revoked.push(*lease),
            _ => {}
        }
    }
    match renewals::is_renewal(op) {
        true => Effect::Renews(renewed),
        false => Effect::Revokes(revoked),
    }
}
