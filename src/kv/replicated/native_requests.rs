//! How the state machine applies a [`Command`](crate::kv::Command) and answers a [`Query`].

use bytes::Bytes;

use super::{Kv, renewals};
use crate::kv::SessionSeq;
use crate::kv::api::administration::Administration;
use crate::kv::api::command::{CommandOf, OpOf, Query, Reply};
use crate::kv::api::logged::native_command;
use crate::kv::api::maintenance::Maintenance;
use crate::kv::keyspace::Keyspace;
use crate::kv::keyspace::guard::Guard;
use crate::kv::policy::authorize::Authorizer;
use crate::kv::policy::budget::{self, Budget};
use crate::kv::policy::cluster_version;
use crate::kv::policy::limits::Limits;
use crate::kv::policy::quota::QuotaState;
use crate::kv::replicated::audit;
use crate::kv::store::{FEW_STEPS, ReadTime, most_growth};
use crate::machine::{At, StateMachine};
use crate::users::{Principal, Users};

impl Kv {
    pub(super) fn apply_native(&mut self, at: At, command: &Bytes) -> Reply {
        let limits = &self.limits;
        let quota = self.quota();
        let budget = self.logged_budget();

        // The gate has admitted this command with the same function and the same limits on every
        // node, before the entry was appended. Otherwise the log or this program is faulty, and
        // to skip the command might make this replica differ from the others.
        let (principal, command_of) = limits.admit(command).unwrap_or_else(|reason| {
            panic!("the log holds a command at index {} that its gate refuses: {reason}", at.index)
        });

        match command_of {
            // This command has no sequence number, so a repeated copy opens another session. The
            // client uses the session whose id it receives; the other sessions expire.
            CommandOf::OpenSession => self.sessions.open(at, principal, limits),
            // KeepAlive and CloseSession need no sequence number either: a repeated copy changes
            // nothing.
            CommandOf::KeepAlive { session, lowest_unanswered } => {
                self.sessions.keep_alive(at, principal, session, lowest_unanswered, limits)
            }
            CommandOf::CloseSession { session } => {
                self.sessions.close(at, principal, session, limits)
            }
            CommandOf::Execute { session, seq, lowest_unanswered, op } => {
                // The session decides whether `execute` is called: at most once for each sequence
                // number.
                let keyspace = &mut self.keyspace;
                let users = &mut self.users;
                let bounds = Bounds { version: self.version, limits, quota, budget };
                let audited = &mut self.local.audited;
                let is_renewal =
                    self.version >= cluster_version::V7_DATABASES && renewals::is_renewal(&op);
                let execute = || {
                    let before = audit::is_audited(&op).then(|| (op.clone(), users.clone()));
                    let reply = execute(keyspace, users, at, principal, command, op, bounds);
                    if let Some((op, users)) = before {
                        audited.extend(audit::operation(&op, 0, principal, &users, &reply));
                        audit::set_session(audited, session);
                    }
                    reply
                };

                let numbers = SessionSeq { session, seq, lowest_unanswered };
                let reply = renewals::in_session(is_renewal, execute, |execute| {
                    self.sessions.execute_once(at, principal, numbers, limits, execute)
                });
                self.limit_replies();
                self.extend_history();
                reply
            }
            CommandOf::Raise { cluster_version } => self.raise_to(cluster_version),
            CommandOf::Expire => self.expire(at),
            CommandOf::Begin { name, password } => {
                let is_first = self.users.is_empty();
                match self.users.begin(at.index, &name, &password) {
                    Ok(()) if is_first => {
                        self.local.audited.push(audit::first_user(&name, &password));
                        Reply::Done
                    }
                    Ok(()) => Reply::Done,
                    Err(why) => Reply::Refused(why),
                }
            }
        }
    }

    fn expire(&mut self, at: At) -> Reply {
        if self.version >= cluster_version::V4_QUOTA {
            self.keyspace.run_expiry_step(at, &self.limits);
        } else {
            self.keyspace.db0.expire_keys_first(at, &self.limits);
        }
        self.keyspace.restore_reservations();
        self.evict_excess(at);
        self.evict_to_threshold(at);
        self.erase_history();
        Reply::Done
    }

    /// Answers a native query; `None` if the answer would weigh more than `room`.
    pub(super) fn query_native(&self, now_ms: u64, query: &Bytes, room: usize) -> Option<Reply> {
        // A query does not pass the gate, so it may be malformed. That is the client's fault:
        // answer with a refusal, and do not panic.
        let (principal, query) = match decode_query(query) {
            Ok(decoded) => decoded,
            Err(error) => {
                let reason = format!("this is not a query of the store: {error}");
                return Some(Reply::Refused(reason));
            }
        };
        if let Query::Transact(transaction) = &query
            && let Err(reason) = self.limits.check_reading(transaction)
        {
            return Some(Reply::Refused(reason));
        }

        let users = &self.users;
        let store = &self.keyspace.db0;
        if let Err(why) = (Authorizer { users, principal, store }).query(&query) {
            return Some(Reply::Denied(why));
        }
        if query.needs_version_2() && store.details().is_none() {
            return Some(Reply::NotYet);
        }

        query.for_each_get(|key| self.note_read(key));
        let settled_ms = self.keyspace.settled_ms;
        match query {
            Query::Get { key } => match self.limits.check_key(&key) {
                Ok(()) => store.get_within(&key, settled_ms, room),
                Err(reason) => Some(Reply::Refused(reason)),
            },
            Query::Scan(scan) => {
                store.scan_within(&scan, settled_ms, &self.limits, room).map(Reply::Page)
            }
            Query::Transact(transaction) => {
                let time = ReadTime { now_ms, settled_ms };
                store.read(self.last.index, time, &transaction, room, &self.limits)
            }
            Query::Leases { from, limit } => Some(Reply::Leases(store.leases(now_ms, from, limit))),
            Query::Size => Some(Reply::Size { keys: store.len() as u64, bytes: store.bytes() }),
            Query::Users => Some(Reply::Users(self.users.told(principal))),
            Query::LeaseKeys { lease, start } => {
                let room = room.min(self.limits.max_scan_bytes);
                let page = store.lease_keys(lease, &start, room);
                Some(page.map_or_else(|error| Reply::Refused(error.to_string()), Reply::Page))
            }
        }
    }
}

/// Whether the command is a transaction of so many steps that it is held to the budget.
pub(super) fn is_slow(command: &[u8]) -> bool {
    // A step takes more than a byte, so most commands need no decoding.
    command.len() > FEW_STEPS
        && matches!(
            native_command(command),
            Some(CommandOf::Execute { op, .. }) if op.may_exceed_budget()
        )
}

fn decode_query(query: &[u8]) -> Result<(Principal, Query), String> {
    let (principal, query) = Principal::read(query)?;
    Ok((principal, Query::decode(query).map_err(|error| error.to_string())?))
}

/// What limits an operation.
#[derive(Clone, Copy)]
struct Bounds<'a> {
    version: u32,
    limits: &'a Limits,
    quota: Option<QuotaState>,
    budget: Option<Budget>,
}

/// Authorizes and executes an operation.
fn execute(
    keyspace: &mut Keyspace,
    users: &mut Users,
    at: At,
    principal: Principal,
    command: &Bytes,
    op: OpOf<&[u8]>,
    bounds: Bounds,
) -> Reply {
    let Bounds { version, limits, quota, budget } = bounds;
    let authorizer = Authorizer { users, principal, store: &keyspace.db0 };
    match (authorizer.op(&op), op) {
        (Err(why), _) => Reply::Denied(why),
        (Ok(()), OpOf::ChangeUsers(change)) => match users.change(at.index, principal, &change) {
            Ok(()) => Reply::Done,
            Err(why) => Reply::Refused(why),
        },
        (Ok(()), op) => {
            let only_renews = version >= cluster_version::V7_DATABASES && renewals::is_renewal(&op);
            if quota.is_some() && !only_renews {
                keyspace.db0.keep_pace(at, &op, limits);
            }

            let may_add =
                || op.may_grow() || version >= cluster_version::V8_ISOLATION && op.sets_expiry();
            let growth = || may_add().then(|| most_growth(command, &op, limits));
            let quota_bytes = quota.and_then(|quota| quota.bytes(limits, version));
            let mut guard = Guard::new(keyspace, quota_bytes, growth);

            let running = budget.filter(|_| op.may_exceed_budget()).map(budget::start);
            if running.is_some() {
                guard.save(keyspace);
            }

            let mut reply = keyspace.db0.execute(at, command, op, limits);
            let refusal = guard.fit(keyspace, at, limits).err();
            let exceeded = running.as_ref().and_then(|_| budget::check().err());
            guard.finish(keyspace, refusal.is_some() || exceeded.is_some());

            if let Some(exceeded) = exceeded {
                return Reply::Refused(exceeded.to_string());
            }
            if let Some(refusal) = refusal {
                reply = Reply::Refused(refusal);
            }
            if let Some(user) = principal.user() {
                // A lease has the index of the command that made it.
                keyspace.db0.set_lease_owner(at.index, user);
            }
            reply
        }
    }
}

/// Whether this command may change the users, or is a fork, which shifts the ids of later ones.
pub(crate) fn concerns_users(command: &[u8]) -> bool {
    if let Some((_, command)) = Administration::decode(command) {
        return command.user_change().is_some()
            || matches!(command, Administration::ChangeRoles(..) | Administration::Limit(..));
    }

    matches!(
        Maintenance::decode(command),
        Some((_, Maintenance::Fork { .. } | Maintenance::ShortFork { .. }))
    ) || matches!(
        native_command(command),
        Some(
            CommandOf::Raise { .. }
                | CommandOf::Begin { .. }
                | CommandOf::Execute { op: OpOf::ChangeUsers(_), .. }
        )
    )
}

/// Computes the user table as it would be after the log's unapplied commands.
///
/// A node that restarts without a quorum applies nothing, and needs this table to let its users log
/// in for diagnostics. Only changes to users are replayed, without their sessions, so a change
/// counts even if its session had expired.
pub(crate) struct LoggedUsers<'a> {
    kv: &'a Kv,
    users: Users,
    /// The revision minus the log index.
    offset: u64,
}

impl<'a> LoggedUsers<'a> {
    pub fn of(kv: &'a Kv) -> Self {
        Self { kv, users: kv.users.clone(), offset: kv.index_offset() }
    }

    pub fn note<'b>(&mut self, commands: impl IntoIterator<Item = (u64, &'b Bytes)>) {
        let users = &mut self.users;
        for (index, command) in commands {
            // A new user gets the command's revision as its id, by which later commands name their
            // sender. So revisions must be computed as `apply` does, also across a fork.
            let revision = index + self.offset;
            if let Some((Principal::Node, command)) = Maintenance::decode(command) {
                self.offset = command.revision(revision) - index;
            }

            // A refused change leaves the users as they are.
            if let Some((principal, command)) = Administration::decode(command) {
                if users.allow_all(principal).is_ok() {
                    self.offset = command.last_revision(revision) - index;
                }
                if let Some((database, change)) = command.user_change() {
                    let _ = users.change_in(revision, principal, database, change);
                } else if let Administration::ChangeRoles(_, change) = &command {
                    let _ = users.change_roles(revision, principal, change);
                } else if let Administration::Limit(_, change) = &command {
                    let _ = users.allow_all(principal).map(|()| users.change_limits(change));
                }
            }

            let _ = match self.kv.limits.admit(command) {
                Ok((_, CommandOf::Raise { cluster_version }))
                    if cluster_version >= cluster_version::V8_ISOLATION =>
                {
                    users.raise_to_v8();
                    Ok(())
                }
                Ok((_, CommandOf::Begin { name, password })) => {
                    users.begin(revision, &name, &password)
                }
                Ok((principal, CommandOf::Execute { op: OpOf::ChangeUsers(change), .. })) => {
                    users.change(revision, principal, &change)
                }
                _ => Ok(()),
            };
        }
    }

    pub fn finish(self) -> Users {
        self.users
    }
}
