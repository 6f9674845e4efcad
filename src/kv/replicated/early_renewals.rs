//! Answers committed renewals of leases while the commands before them are still being applied.
//!
//! The renewals run on a copy of the state from before those commands. That copy never has a lease
//! end later than the real state will. So a lease that has not run out on the copy, and that no
//! command has revoked, still exists when its renewal is applied.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::{Kv, renewals};
use crate::kv::SessionSeq;
use crate::kv::api::administration::Administration;
use crate::kv::api::command::{CommandOf, OpOf, Reply, SessionId};
use crate::kv::api::logged::{Logged, native_command, user_command};
use crate::kv::api::maintenance::Maintenance;
use crate::kv::api::numbers::{LeaseId, Revision};
use crate::kv::api::transaction::{StepOf, TransactionOf};
use crate::kv::data::stamp::FIRST_CHOSEN_LEASE;
use crate::kv::etcd::lease_ids;
use crate::kv::etcd::request::Request;
use crate::kv::etcd::response::{self, Outcome, Response};
use crate::kv::policy::authorize::Authorizer;
use crate::kv::policy::cluster_version;
use crate::kv::sessions::session::Admission;
use crate::kv::store::expiry::{Deadlines, Lease};
use crate::machine::{At, StateMachine};
use crate::users::pending::{PendingChanges, UserCommand};
use crate::users::{Principal, UserId};

/// A longer etcd request is not decoded, which would copy it.
const MAX_DECODED: usize = 64 << 10;

pub(super) struct EarlyRenewals {
    /// `None` after a command whose effect on renewals is unknown, such as a fork.
    copy: Option<Kv>,
    /// The revision at which the copy was made.
    since: Revision,
    /// The numbered commands since then. The owner keeps users from using up each other's numbers.
    seen: BTreeSet<(UserId, SessionId, u64)>,
    revoked: BTreeSet<LeaseId>,
    /// The revocations that were checked, by sender and lease.
    checked: BTreeSet<(Option<UserId>, LeaseId)>,
    /// The etcd ids that clients have chosen for new leases.
    chosen: BTreeSet<i64>,
    users: PendingChanges,
}

/// What a command does to leases.
enum Effect {
    Nothing,
    /// Empty for a command that maintains a session.
    Renews(Vec<LeaseId>),
    RenewsForEtcd(Vec<i64>),
    Chooses(i64),
    Revokes(Vec<LeaseId>),
    /// Changes revisions or leases, if its sender is an administrator.
    Imports,
    Unknown,
}

impl EarlyRenewals {
    /// Starts from a copy of the store. `None` if there is nothing to renew, which spares the cost
    /// of writing beside a copy.
    pub fn of(kv: &Kv) -> Option<Self> {
        let has_leases = kv.keyspace.db0.details()?.deadlines.leases() > 0;
        (has_leases && kv.version >= cluster_version::V7_DATABASES).then(|| Self {
            copy: Some(kv.clone()),
            since: kv.revision(),
            seen: BTreeSet::new(),
            revoked: BTreeSet::new(),
            checked: BTreeSet::new(),
            chosen: BTreeSet::new(),
            users: PendingChanges::after(kv.users.clone()),
        })
    }

    pub fn reply(&mut self, at: At, command: &Bytes) -> Option<Reply> {
        let (sender, _) = Principal::read(command).ok()?;
        let numbers = Logged::open(command).numbers(command);
        let is_admitted = numbers.is_none_or(|numbers| self.admit(at, sender, numbers));

        let copy = self.copy.as_mut()?;
        if let Some((_, change)) = user_command(command) {
            self.users.note(sender, &change);
            // A node issues no token before its key is committed.
            return matches!(change, UserCommand::AddTokenKey(_)).then_some(Reply::Done);
        }

        // For etcd, the number of leases that are certainly gone.
        let ended = match effect(copy, command) {
            Effect::Renews(ids) => ids.iter().all(|id| self.will_exist(*id, at)).then_some(0),
            Effect::RenewsForEtcd(ids) => ids.iter().map(|id| self.count_ended(*id, at)).sum(),
            other => {
                self.note(sender, other);
                None
            }
        };

        let (copy, ended) = self.copy.as_mut().zip(ended)?;
        let may_run = is_admitted && self.users.keeps_rights(sender);
        let reply = may_run.then(|| copy.apply(at, command))?;

        // Only a success is sent early. The copy may refuse a renewal that the real state accepts,
        // because the user may have gained a permission since the copy was made.
        let is_success = match response::decode(&reply) {
            Some(Ok(Response { outcome: Outcome::Renewed(ttls), .. })) => {
                ttls.iter().filter(|ttl| **ttl == 0).count() == ended
            }
            _ => matches!(reply, Reply::Opened(_) | Reply::Transacted(_)),
        };
        is_success.then_some(reply)
    }

    /// Records a command's use of its session, and returns whether the copy may run the command.
    ///
    /// The copy must never execute a duplicate. That would extend the lease only on the copy, and a
    /// later early reply could confirm a lease that has expired.
    fn admit(&mut self, at: At, sender: Principal, numbers: SessionSeq) -> bool {
        let Some(copy) = &mut self.copy else {
            return false;
        };

        let revision = At { index: at.index + copy.index_offset(), ..at };
        let session = numbers.session;
        let lowest = numbers.lowest_unanswered;
        // The real session refuses duplicates below this bound, so the copy must learn it too.
        copy.sessions.keep_alive(revision, sender, session, lowest, &copy.limits);

        let is_first = self.seen.insert((sender.owner(), numbers.session, numbers.seq));
        match copy.sessions.admission(at.time_ms, sender, numbers, &copy.limits) {
            // The real state may have executed an earlier attempt that the copy refused as its
            // session was full. Executing the retry would then extend the lease only on the copy.
            Admission::Execute => is_first,
            Admission::Repeated(_) => true,
            // `Kv::apply` renews a lease even if the session is full or gone. The copy would then
            // execute a retry that the real state recognises as a duplicate.
            Admission::Refused(_) => false,
        }
    }

    /// Counts only the changes that the sender may make. Otherwise any user could make another
    /// user's leases expire, with a request that is refused in the end.
    fn note(&mut self, sender: Principal, effect: Effect) {
        let may_be_admin = self.users.may_administer(sender);
        match effect {
            Effect::Nothing | Effect::Renews(_) | Effect::RenewsForEtcd(_) => {}
            Effect::Chooses(id) => _ = self.chosen.insert(id),
            Effect::Revokes(mut leases) => {
                // The permission check reads every key of the lease, and runs on the ticker thread.
                // Each sender's revocation of a lease is checked once, so that repeated requests
                // cannot delay heartbeats.
                leases.retain(|id| may_be_admin || self.checked.insert((sender.user(), *id)));
                leases.retain(|id| may_be_admin || !self.is_refused(*id, sender));
                self.revoked.extend(leases);
            }
            Effect::Imports if may_be_admin => self.copy = None,
            Effect::Imports => {}
            Effect::Unknown => self.copy = None,
        }
    }

    /// Whether the store refuses this revocation to a user who is no administrator.
    ///
    /// An imported lease, or one from before the first user, has no owner. Revoking it needs the
    /// right to write its keys. If a key or a grant has changed since the copy, that may succeed
    /// after all. It then deletes only keys that its sender could have deleted directly.
    fn is_refused(&self, id: LeaseId, sender: Principal) -> bool {
        let lease = self.deadlines().and_then(|deadlines| deadlines.lease(id));
        let Some((copy, lease)) = self.copy.as_ref().zip(lease) else {
            return false;
        };
        if ![0, Lease::IMPORTED].contains(&lease.owner) {
            return Some(lease.owner) != sender.user();
        }

        let authorizer =
            Authorizer { users: &copy.users, principal: sender, store: &copy.keyspace.db0 };
        let revocation = OpOf::Transact(TransactionOf {
            then: vec![StepOf::Revoke { lease: id }],
            ..TransactionOf::default()
        });
        authorizer.op(&revocation).is_err()
    }

    fn deadlines(&self) -> Option<&Deadlines> {
        self.copy.as_ref()?.keyspace.db0.deadlines()
    }

    fn will_exist(&self, id: LeaseId, at: At) -> bool {
        let lease = self.deadlines().and_then(|deadlines| deadlines.lease(id));
        !self.revoked.contains(&id) && lease.is_some_and(|lease| lease.ends_ms >= at.time_ms)
    }

    /// 0 if an etcd lease will exist, and 1 if it is certainly gone. A stream's replies are in
    /// order, so waiting for the reply about one ended lease would make the others expire.
    fn count_ended(&self, id: i64, at: At) -> Option<usize> {
        if let Some(lease) = lease_ids::find(self.deadlines()?, id) {
            return self.will_exist(lease, at).then_some(0);
        }
        // An id that the store chooses is the revision of the grant, plus a multiple of a block.
        let later = self.since + 1..at.index + self.copy.as_ref()?.index_offset();
        let is_new = later.contains(&(id.cast_unsigned() % FIRST_CHOSEN_LEASE));
        (!is_new && !self.chosen.contains(&id)).then_some(1)
    }
}

fn effect(kv: &Kv, command: &Bytes) -> Effect {
    let find = |id| lease_ids::find(&kv.keyspace.db0.details()?.deadlines, id);
    match Logged::open(command) {
        Logged::Redis(_) | Logged::Reads(_) => Effect::Nothing,
        Logged::Maintenance(
            Principal::Node,
            Maintenance::Fork { .. } | Maintenance::ShortFork { .. },
        ) => Effect::Unknown,
        Logged::Administration(_, Administration::Import(..)) => Effect::Imports,
        Logged::Maintenance(..) | Logged::Administration(..) => Effect::Nothing,
        // A revocation is short.
        Logged::Etcd(envelope) if envelope.body.len() > MAX_DECODED => Effect::Nothing,
        Logged::Etcd(envelope) => match Request::decode(envelope.body) {
            Some(Request::Renew(ids)) => Effect::RenewsForEtcd(ids),
            Some(Request::Grant { id, .. }) if id != 0 => Effect::Chooses(id),
            Some(Request::Revoke(id)) => Effect::Revokes(find(id).into_iter().collect()),
            _ => Effect::Nothing,
        },
        Logged::Native => match native_command(command) {
            Some(CommandOf::OpenSession | CommandOf::KeepAlive { .. }) => {
                Effect::Renews(Vec::new())
            }
            Some(CommandOf::Execute { op, .. }) => effect_of_op(&op),
            // Any user can send a `Raise` that changes nothing, which must not delay renewals.
            Some(CommandOf::Raise { cluster_version }) if cluster_version > kv.version => {
                Effect::Unknown
            }
            _ => Effect::Nothing,
        },
    }
}

fn effect_of_op(op: &OpOf<&[u8]>) -> Effect {
    let OpOf::Transact(transaction) = op else {
        return Effect::Nothing;
    };

    let mut renewed = Vec::new();
    let mut revoked = Vec::new();
    for step in transaction.all_steps() {
        match step {
            StepOf::Renew { lease } => renewed.push(*lease),
            StepOf::Revoke { lease } => revoked.push(*lease),
            _ => {}
        }
    }

    if renewals::is_renewal(op) { Effect::Renews(renewed) } else { Effect::Revokes(revoked) }
}
