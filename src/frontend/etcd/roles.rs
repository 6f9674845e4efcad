//! The users and roles of the Auth service, on the store's [roles](crate::users::roles).
//!
//! A permission that no grant expresses exactly is refused, and never widened.

use bytes::Bytes;
use prost::Message;

use super::caller::{Caller, Header, Started, decode, encode};
use super::{cluster, large_reads, pb, status};
use crate::client::Error;
use crate::frontend::forwarder::Outgoing;
use crate::frontend::grpc::{Code, Status};
use crate::frontend::workers::Kind;
use crate::kv::etcd::request::Keys;
use crate::kv::{ROLES_QUERY, Reply};
use crate::users::roles::{ROOT, RoleChange, RoleListing, refusal};
use crate::users::{self, Grant, Right};
use crate::wire::codec;

fn invalid(why: impl std::fmt::Display) -> Status {
    Status::new(Code::InvalidArgument, format!("raftkv: {why}"))
}

/// Uses etcd's text for a refusal that etcd has too, because clients match that text.
fn refused(why: &str) -> Status {
    use refusal::*;
    match why {
        ROOT_IS_NEEDED => Status::new(Code::InvalidArgument, format!("etcdserver: {why}")),
        USER_EXISTS
        | NO_USER
        | ROLE_EXISTS
        | NO_ROLE
        | NO_ROOT
        | ROOT_LACKS_ROLE
        | ROLE_NOT_GRANTED
        | PERMISSION_NOT_GRANTED => {
            Status::new(Code::FailedPrecondition, format!("etcdserver: {why}"))
        }
        _ => Status::new(Code::FailedPrecondition, format!("raftkv: {why}")),
    }
}

fn send<M: Message>(
    caller: Caller,
    request: Outgoing,
    answer: impl FnOnce(Header, Reply) -> Result<M, Status> + Send + 'static,
) -> Started {
    let (_, header) = cluster::overview(&caller);
    let permits = caller.admit(|loads| &loads.requests, 0)?;
    let server = caller.server.clone();
    server.frontend.forwarder.request(caller.principal, request, move |reply, replies| {
        drop(permits);
        let result = match reply {
            Ok(reply) => answer(header, reply).map(|response| encode(&response)),
            Err(Error::No { reason, .. }) => Err(refused(&reason)),
            Err(error) => Err(status::status_of_error(&error)),
        };
        caller.sink.respond_in(result, replies);
    });
    server.frontend.wake();
    Ok(None)
}

fn change(caller: Caller, change: RoleChange) -> Started {
    if change.user() == Some("") {
        return Err(status::USER_EMPTY);
    } else if change.role() == Some("") {
        return Err(status::ROLE_EMPTY);
    }

    change.check().map_err(invalid)?;
    let answer = |header, _| Ok(pb::AuthChangeResponse { header });
    send(caller, Outgoing::Roles(Box::new(change)), answer)
}

/// Hashing takes too long for the event loop. `password: None` is for a user without one.
fn change_with_password(
    caller: Caller,
    password: Option<String>,
    hashed: &str,
    make: impl FnOnce(String) -> RoleChange + Send + 'static,
) -> Started {
    if !hashed.is_empty() {
        return Err(invalid("a hash from etcd cannot be used: send the password"));
    }
    let Some(password) = password else {
        return change(caller, make(String::new()));
    };

    let permits = caller.admit(|loads| &loads.requests, password.len())?;
    let owner = large_reads::owner(&caller, Kind::Read);

    let workers = caller.server.frontend.workers.clone();
    workers.submit(owner, move || {
        let sink = caller.sink.clone();
        let hash = (!sink.is_closed()).then(|| users::hash(&password).map_err(invalid));
        drop(permits);
        if let Some(Err(status)) = hash.map(|hash| change(caller, make(hash?))) {
            sink.finish(status);
        }
    });
    Ok(None)
}

fn list<M: Message>(
    caller: Caller,
    answer: impl FnOnce(Header, RoleListing) -> Result<M, Status> + Send + 'static,
) -> Started {
    let query = Outgoing::Query(Bytes::from_static(ROLES_QUERY));
    send(caller, query, |header, reply| match reply {
        Reply::Value(Some(bytes)) if let Ok(listing) = codec::decode(&bytes) => {
            answer(header, listing)
        }
        _ => Err(status::unexpected()),
    })
}

/// The refusal of a name that the listing lacks.
fn absent(listing: &RoleListing, why: &str) -> Status {
    if listing.is_complete { refused(why) } else { status::PERMISSION_DENIED }
}

/// The prefix whose keys are exactly those of the range.
fn prefix_of(key: Bytes, end: Bytes) -> Option<Bytes> {
    if end == b"\0"[..] && matches!(key[..], [] | [0]) {
        return Some(Bytes::new());
    }
    let keys = Keys::prefix(key.clone());
    (keys == Keys { key, end }).then_some(keys.key)
}

pub(super) fn enable(caller: Caller, _: Bytes) -> Started {
    change(caller, RoleChange::Enable)
}

pub(super) fn disable(caller: Caller, _: Bytes) -> Started {
    change(caller, RoleChange::Disable)
}

pub(super) fn user_add(caller: Caller, message: Bytes) -> Started {
    let request: pb::AuthUserAddRequest = decode(message)?;
    let name = request.name;
    let has_no_password = request.options.is_some_and(|options| options.no_password);
    // etcd accepts an empty password here, and then refuses every login with it.
    let password =
        Some(request.password).filter(|password| !has_no_password && !password.is_empty());
    let add = |password| RoleChange::AddUser { name, password };
    change_with_password(caller, password, &request.hashed_password, add)
}

pub(super) fn user_change_password(caller: Caller, message: Bytes) -> Started {
    let request: pb::AuthUserChangePasswordRequest = decode(message)?;
    let name = request.name;
    let set = |password| RoleChange::Password { name, password };
    change_with_password(caller, Some(request.password), &request.hashed_password, set)
}

pub(super) fn user_delete(caller: Caller, message: Bytes) -> Started {
    let pb::AuthNameRequest { name } = decode(message)?;
    change(caller, RoleChange::RemoveUser { name })
}

pub(super) fn user_grant_role(caller: Caller, message: Bytes) -> Started {
    let pb::AuthUserGrantRoleRequest { user: name, role } = decode(message)?;
    change(caller, RoleChange::GrantRole { name, role })
}

pub(super) fn user_revoke_role(caller: Caller, message: Bytes) -> Started {
    let pb::AuthUserRevokeRoleRequest { name, role } = decode(message)?;
    change(caller, RoleChange::RevokeRole { name, role })
}

pub(super) fn user_get(caller: Caller, message: Bytes) -> Started {
    let pb::AuthNameRequest { name } = decode(message)?;
    list(caller, move |header, mut listing| {
        let roles =
            listing.users.remove(&name).ok_or_else(|| absent(&listing, refusal::NO_USER))?;
        Ok(pb::AuthRolesResponse { header, roles: Vec::from_iter(roles) })
    })
}

pub(super) fn user_list(caller: Caller, _: Bytes) -> Started {
    list(caller, |header, listing| {
        let users = listing.is_complete.then(|| listing.users.into_keys().collect());
        let users = users.ok_or(status::PERMISSION_DENIED)?;
        Ok(pb::AuthUserListResponse { header, users })
    })
}

pub(super) fn role_add(caller: Caller, message: Bytes) -> Started {
    let pb::AuthNameRequest { name: role } = decode(message)?;
    change(caller, RoleChange::AddRole { role })
}

pub(super) fn role_delete(caller: Caller, message: Bytes) -> Started {
    let pb::AuthRoleRequest { role } = decode(message)?;
    change(caller, RoleChange::RemoveRole { role })
}

pub(super) fn role_get(caller: Caller, message: Bytes) -> Started {
    let pb::AuthRoleRequest { role } = decode(message)?;
    list(caller, move |header, mut listing| {
        let mut grants =
            listing.roles.remove(&role).ok_or_else(|| absent(&listing, refusal::NO_ROLE))?;
        if role == ROOT {
            grants = [(Bytes::new(), Right::Write)].into();
        }

        let perm = grants.into_iter().map(|(key, right)| pb::Permission {
            perm_type: match right {
                Right::Read => pb::PermissionType::Read as i32,
                Right::Write | Right::Admin => pb::PermissionType::ReadWrite as i32,
            },
            range_end: Keys::prefix(key.clone()).end,
            key,
        });
        Ok(pb::AuthRoleGetResponse { header, perm: perm.collect() })
    })
}

pub(super) fn role_list(caller: Caller, _: Bytes) -> Started {
    list(caller, |header, listing| {
        let roles = listing.is_complete.then(|| listing.roles.into_keys().collect());
        let roles = roles.ok_or(status::PERMISSION_DENIED)?;
        Ok(pb::AuthRolesResponse { header, roles })
    })
}

pub(super) fn role_grant_permission(caller: Caller, message: Bytes) -> Started {
    let pb::AuthRoleGrantPermissionRequest { name: role, perm } = decode(message)?;
    let permission = perm.ok_or(status::NO_PERMISSION)?;
    let right = match pb::PermissionType::try_from(permission.perm_type) {
        Ok(pb::PermissionType::Read) => Right::Read,
        Ok(pb::PermissionType::ReadWrite) => Right::Write,
        _ => {
            return Err(invalid("the right to write includes reading: grant readwrite"));
        }
    };

    let why = "a permission covers a prefix, and not a single key or another range. KEY --prefix \
               grants access to every key that starts with KEY";
    let prefix = prefix_of(permission.key, permission.range_end).ok_or_else(|| invalid(why))?;
    let grant = Grant { right, prefix };
    change(caller, RoleChange::Grant { role, grant })
}

pub(super) fn role_revoke_permission(caller: Caller, message: Bytes) -> Started {
    let request: pb::AuthRoleRevokePermissionRequest = decode(message)?;
    let role = request.role;
    let prefix = prefix_of(request.key, request.range_end);
    let prefix = prefix.ok_or_else(|| refused(refusal::PERMISSION_NOT_GRANTED))?;
    change(caller, RoleChange::Revoke { role, prefix })
}
