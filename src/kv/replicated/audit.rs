//! The [audit records](crate::audit) of executed commands. They are not replicated state.
//!
//! A record is made where a command takes effect, so a retry that its session answers has none.

use std::hash::{Hash, Hasher};

use xxhash_rust::xxh3::Xxh3;

use crate::audit::steps::Step;
use crate::audit::{Event, Outcome, Record};
use crate::kv::Revision;
use crate::kv::api::administration::DatabaseOp;
use crate::kv::api::command::{OpOf, Reply, SessionId};
use crate::kv::api::maintenance::Quota;
use crate::kv::api::transaction::{self, StepOf, TransactionOf};
use crate::kv::etcd::request::Keys;
use crate::kv::etcd::response::Refusal;
use crate::kv::keyspace::eviction::Policy;
use crate::users::roles::RoleChange;
use crate::users::{Change, Grant, LimitChange, Principal, Right, Users};

/// Whether an operation gets a record.
pub(in crate::kv) fn is_audited(op: &OpOf<&[u8]>) -> bool {
    match op {
        OpOf::ChangeUsers(_) => true,
        OpOf::Transact(transaction) => {
            transaction.all_steps().any(|step| matches!(step, StepOf::DeleteRange { .. }))
        }
        _ => false,
    }
}

fn deletes_all(step: &StepOf<&[u8]>) -> bool {
    // No key is empty, so the lowest one is a zero byte.
    matches!(step, StepOf::DeleteRange { start, end: None } if matches!(*start, [] | [0]))
}

/// The record of an [audited](is_audited) operation. `users` are those from before it.
pub(in crate::kv) fn operation(
    op: &OpOf<&[u8]>,
    database: u8,
    principal: Principal,
    users: &Users,
    reply: &Reply,
) -> Option<Record> {
    let OpOf::ChangeUsers(change) = op else {
        let record = |event| {
            let record = Record::new(event, principal, users).with("action", "delete-range");
            record.with("db", database)
        };
        let OpOf::Transact(transaction) = op else {
            return None;
        };
        return range_deleted(record, database, transaction, reply);
    };

    let record = user_change(Record::new(Event::User, principal, users), change);
    Some(match reply {
        // This reply is replicated state, and does not tell a denial from an invalid change.
        Reply::Refused(why) if users.allow_change(principal, change).is_err() => {
            record.refused(Outcome::Denied, why)
        }
        reply => concluded(record, reply),
    })
}

/// The audit record of a transaction that has deleted a range, or was to delete all keys; `None`
/// for others.
fn range_deleted(
    record: impl Fn(Event) -> Record,
    database: u8,
    transaction: &TransactionOf<&[u8]>,
    reply: &Reply,
) -> Option<Record> {
    let Reply::Transacted(transacted) = reply else {
        let is_flush = transaction.all_steps().any(deletes_all);
        return is_flush.then(|| concluded(record(Event::Flush), reply));
    };

    let steps = if transacted.held { &transaction.then } else { &transaction.otherwise };
    let ranges = steps.iter().zip(&transacted.outcomes).filter_map(|pair| match pair {
        (
            step @ StepOf::DeleteRange { start, end },
            transaction::Outcome::DeletedRange { deleted, more },
        ) => Some((deletes_all(step), *deleted, *more, (*start, *end))),
        _ => None,
    });

    let mut hasher = Xxh3::new();
    let mut any_has_more = false;
    for (_, _, has_more, range) in ranges.clone() {
        (database, range).hash(&mut hasher);
        any_has_more |= has_more;
    }

    // The record shows one range: preferably a flush, and next a range that had keys.
    let (is_flush, count, has_more, range) =
        ranges.max_by_key(|deletion| (deletion.0, !deletion.0 && deletion.1 > 0))?;
    let mut record = if is_flush {
        record(Event::Flush)
    } else {
        with_range(record(Event::Delete), range, count)
    };
    record.step = Some(Step {
        session: 0,
        ranges: hasher.finish(),
        has_more: any_has_more,
        is_empty: !is_flush && count == 0,
    });
    Some(if has_more { record.started() } else { record })
}

/// Completes the records of a request with its session, which tells two deletions apart.
pub(super) fn set_session(records: &mut [Record], session: SessionId) {
    for step in records.iter_mut().filter_map(|record| record.step.as_mut()) {
        step.session = session;
    }
}

fn with_range(record: Record, (start, end): (&[u8], Option<&[u8]>), keys: u64) -> Record {
    let record = record.with_bytes("start", start);
    let record = end.iter().fold(record, |record, end| record.with_bytes("end", end));
    record.with("keys", keys)
}

/// The record of an etcd request that has deleted a range other than that of all keys.
pub(super) fn etcd_delete(principal: Principal, users: &Users, keys: &Keys, count: u64) -> Record {
    let record = Record::new(Event::Delete, principal, users).with("action", "delete-range");
    with_range(record.with("db", 0), (&keys.key, keys.upper_bound()), count)
}

pub(super) fn compaction(principal: Principal, users: &Users, revision: Revision) -> Record {
    Record::new(Event::Compact, principal, users).with("before", revision)
}

/// The record of a restored or recovered cluster, whose old history ends before `revision`.
pub(super) fn cluster_restore(revision: Revision) -> Record {
    let record = Record::new(Event::Restore, Principal::Node, &Users::default());
    record.with("action", "cluster").with("before", revision)
}

pub(super) fn key_restore(
    keys: u64,
    revision: Revision,
    principal: Principal,
    users: &Users,
    reply: &Reply,
) -> Record {
    let record = Record::new(Event::Restore, principal, users).with("action", "keys");
    let record = record.with("keys", keys).with("backup_revision", revision);
    concluded(record.started(), reply)
}

fn concluded(record: Record, reply: &Reply) -> Record {
    match reply {
        Reply::Denied(why) => record.refused(Outcome::Denied, why),
        Reply::Refused(why) => record.refused(Outcome::Failed, why),
        Reply::Failed { .. } => record.refused(Outcome::Failed, "a step of the transaction failed"),
        _ => record,
    }
}

fn user_change(record: Record, change: &Change) -> Record {
    let (action, password) = match change {
        Change::Add { password, .. } => ("add", Some(password)),
        Change::Password { password, .. } => ("passwd", Some(password)),
        Change::Grant { .. } => ("grant", None),
        Change::Revoke { .. } => ("revoke", None),
        Change::Remove { .. } => ("remove", None),
    };

    let grants = change.grants();
    let mut record = record.with("action", action).with("name", change.name());
    if let Some(hash) = password {
        let method = if hash.is_empty() { "certificate" } else { "password" };
        record = record.with("method", method);
    }

    if grants.is_empty() {
        return record;
    }
    // In this order, a list that is cut still shows the widest permissions.
    let mut grants: Vec<&Grant> = grants.iter().collect();
    grants.sort_by_key(|grant| (grant.right != Right::Admin, grant.prefix.len()));
    let rights: Vec<Vec<u8>> = grants.into_iter().map(right).collect();
    record.with_bytes("rights", &rights.join(&b","[..]))
}

fn right(grant: &Grant) -> Vec<u8> {
    let name = grant.right_name().as_bytes();
    match grant.key_prefix() {
        Some(prefix) => [name, &b":"[..], &prefix[..]].concat(),
        None => name.into(),
    }
}

/// The record of the administrator that the nodes create from their settings.
pub(in crate::kv) fn first_user(name: &str, password: &str) -> Record {
    let grants = vec![Grant::admin()];
    let change = Change::Add { name: name.into(), password: password.into(), grants };
    let record = Record::new(Event::User, Principal::Node, &Users::default());
    user_change(record, &change)
}

/// The record of an etcd request that was asked to delete all keys.
pub(super) fn etcd_flush(principal: Principal, users: &Users, refusal: Option<&Refusal>) -> Record {
    let record = Record::new(Event::Flush, principal, users).with("action", "delete-range");
    let record = record.with("db", 0);
    match refusal {
        None => record,
        Some(Refusal::NoLogin | Refusal::UnknownUser | Refusal::PermissionDenied) => {
            record.refused(Outcome::Denied, "permission denied")
        }
        Some(_) => record.refused(Outcome::Failed, "the etcd request was refused"),
    }
}

pub(super) fn history_size(
    bytes: Option<u64>,
    principal: Principal,
    users: &Users,
    reply: &Reply,
) -> Record {
    let record = Record::new(Event::Quota, principal, users).with("action", "history");
    let size = bytes.map_or("default".into(), |bytes| bytes.to_string());
    concluded(record.with("history", size), reply)
}

pub(in crate::kv) fn quota(
    setting: Quota,
    principal: Principal,
    users: &Users,
    reply: &Reply,
) -> Record {
    let record = Record::new(Event::Quota, principal, users).with("action", "set");
    concluded(with_quota(record, setting), reply)
}

fn with_quota(record: Record, setting: Quota) -> Record {
    match setting {
        Quota::Automatic => record.with("quota", "auto"),
        Quota::Bytes(bytes) => record.with("quota", bytes),
        Quota::Unlimited => record.with("quota", "unlimited"),
    }
}

/// `users` are those from before the change.
pub(super) fn role_change(
    change: &RoleChange,
    principal: Principal,
    users: &Users,
    reply: &Reply,
) -> Record {
    let action = match change {
        RoleChange::Enable => "enable",
        RoleChange::Disable => "disable",
        RoleChange::AddUser { .. } => "add",
        RoleChange::RemoveUser { .. } => "remove",
        RoleChange::Password { .. } => "passwd",
        RoleChange::GrantRole { .. } | RoleChange::Grant { .. } => "grant",
        RoleChange::RevokeRole { .. } | RoleChange::Revoke { .. } => "revoke",
        RoleChange::AddRole { .. } => "add-role",
        RoleChange::RemoveRole { .. } => "remove-role",
    };

    let mut record = Record::new(Event::User, principal, users).with("action", action);
    for (field, name) in [("name", change.user()), ("role", change.role())] {
        if let Some(name) = name {
            record = record.with_bytes(field, name.as_bytes());
        }
    }

    let record = match change {
        RoleChange::Grant { grant, .. } => record.with_bytes("rights", &right(grant)),
        RoleChange::Revoke { prefix, .. } => record.with_bytes("prefix", prefix),
        _ => record,
    };
    concluded(record, reply)
}

pub(super) fn limit_change(
    change: &LimitChange,
    principal: Principal,
    users: &Users,
    reply: &Reply,
) -> Record {
    let record = Record::new(Event::User, principal, users).with("action", "limit");
    let mut record = record.with("name", &change.name[..]);
    let share = change.share.map(|share| share.map(u32::from));
    for (name, limit) in [("share", share), ("connections", change.connections)] {
        record = match limit {
            Some(Some(number)) => record.with(name, u64::from(number)),
            Some(None) => record.with(name, "none"),
            None => record,
        };
    }
    concluded(record, reply)
}

/// `users` are those from before the operation.
pub(super) fn database_op(
    op: &DatabaseOp,
    database: u8,
    principal: Principal,
    users: &Users,
    reply: &Reply,
) -> Record {
    let record = |event| Record::new(event, principal, users).with("db", database);
    let record = match op {
        DatabaseOp::ChangeUsers(change) => user_change(record(Event::User), change),
        DatabaseOp::SetQuota { quota, policy } => {
            let mut record = record(Event::Quota).with("action", "set");
            if let Some(setting) = quota {
                record = with_quota(record, *setting);
            }
            match policy.and_then(Policy::from_number) {
                Some(policy) => record.with("policy", policy.name()),
                None => record,
            }
        }
    };
    concluded(record, reply)
}
