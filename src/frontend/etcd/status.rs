//! The errors of etcd. Clients match both the code and the text, so neither may be reworded.

use std::borrow::Cow;

use crate::client::{Cause, Error, Kind};
use crate::frontend::grpc::{Code, Status};
use crate::kv::etcd::response::Refusal;
use crate::net::UserRefusal;
use crate::net::requests::Outcome;

macro_rules! statuses {
    ($($name:ident: $code:ident $text:literal,)*) => {$(
        pub(super) const $name: Status = Status {
            code: Code::$code,
            message: Cow::Borrowed(concat!("etcdserver: ", $text)),
        };
    )*};
}

statuses! {
    AUTH_FAILED: InvalidArgument "authentication failed, invalid user ID or password",
    AUTH_NOT_ENABLED: FailedPrecondition "authentication is not enabled",
    BAD_TRANSFEREE: FailedPrecondition "bad leader transferee",
    COMPACTED: OutOfRange "mvcc: required revision has been compacted",
    DUPLICATE_KEY: InvalidArgument "duplicate key given in txn request",
    EMPTY_KEY: InvalidArgument "key is not provided",
    FUTURE_REVISION: OutOfRange "mvcc: required revision is a future revision",
    INVALID_SORT: InvalidArgument "invalid sort option",
    INVALID_TOKEN: Unauthenticated "invalid auth token",
    KEY_NOT_FOUND: InvalidArgument "key not found",
    LEASE_EXISTS: FailedPrecondition "lease already exists",
    LEASE_NOT_FOUND: NotFound "requested lease not found",
    LEASE_PROVIDED: InvalidArgument "lease is provided",
    LEASE_TTL_TOO_LARGE: OutOfRange "too large lease TTL",
    NO_LEADER: Unavailable "no leader",
    NO_PERMISSION: InvalidArgument "permission not given",
    NO_SPACE: ResourceExhausted "mvcc: database space exceeded",
    NOT_LEADER: FailedPrecondition "not leader",
    PERMISSION_DENIED: PermissionDenied "permission denied",
    ROLE_EMPTY: InvalidArgument "role name is empty",
    STOPPED: Unavailable "server stopped",
    TIMED_OUT: Unavailable "request timed out",
    TOO_LARGE: InvalidArgument "request is too large",
    TOO_MANY_OPS: InvalidArgument "too many operations in txn request",
    TOO_MANY_REQUESTS: ResourceExhausted "too many requests",
    USER_EMPTY: InvalidArgument "user name is empty",
    VALUE_PROVIDED: InvalidArgument "value is provided",
}

pub(super) const REPLY_DROPPED: Status = Status {
    code: Code::Unknown,
    message: Cow::Borrowed(
        "raftkv: executed, but the reply was dropped, because the client does not read its replies",
    ),
};

/// Not [`NO_LEADER`], after which the Go client ends its watches instead of resuming them.
pub(super) const STALLED: Status = Status {
    code: Code::Unavailable,
    message: Cow::Borrowed("raftkv: this node lags behind the leader: try another node"),
};

pub(super) const STARTING: Status = Status {
    code: Code::Unavailable,
    message: Cow::Borrowed(
        "raftkv: this node is starting and waits for a quorum: try again, or use another node",
    ),
};

pub(super) const REMOVED: Status = Status {
    code: Code::Unavailable,
    message: Cow::Borrowed("raftkv: this node was removed from the cluster: use another node"),
};

/// For a result of the store that does not fit the request.
pub(super) fn unexpected() -> Status {
    Status::new(Code::Internal, "raftkv: unexpected reply from the cluster")
}

pub(super) fn status_of(refusal: Refusal) -> Status {
    match refusal {
        Refusal::Compacted => COMPACTED,
        Refusal::FutureRevision => FUTURE_REVISION,
        Refusal::EmptyKey => EMPTY_KEY,
        Refusal::KeyNotFound => KEY_NOT_FOUND,
        Refusal::DuplicateKey => DUPLICATE_KEY,
        Refusal::LeaseNotFound => LEASE_NOT_FOUND,
        Refusal::LeaseExists => LEASE_EXISTS,
        Refusal::LeaseTtlTooLarge => LEASE_TTL_TOO_LARGE,
        Refusal::TooManyOps => TOO_MANY_OPS,
        Refusal::TooLarge => TOO_LARGE,
        Refusal::NoSpace => NO_SPACE,
        Refusal::NoLogin => USER_EMPTY,
        Refusal::UnknownUser => INVALID_TOKEN,
        Refusal::PermissionDenied => PERMISSION_DENIED,
        Refusal::ReadLocally { .. } => unexpected(),
        Refusal::Exceeded(why) => Status::new(Code::ResourceExhausted, format!("raftkv: {why}")),
        // A leader that does not hold early reads says this in the first moments of a new cluster.
        Refusal::NotUpgraded => STARTING,
        Refusal::WrongType(key) => {
            let why = format!(
                "raftkv: wrong type: \"{}\" holds a Redis collection, or a string that exceeds \
                 max_value_bytes; use a Redis client",
                key.escape_ascii()
            );
            Status::new(Code::FailedPrecondition, why)
        }
    }
}

pub(super) fn status_of_user(refusal: UserRefusal) -> Status {
    let code = match refusal {
        UserRefusal::Withdrawn(_) => Code::PermissionDenied,
        UserRefusal::TooMany { .. } => Code::ResourceExhausted,
    };
    Status::new(code, format!("raftkv: {refusal}"))
}

/// The status of a request that has not reached the store, or whose result is lost.
pub(super) fn status_of_error(error: &Error) -> Status {
    match (error.refusal(), error) {
        (Some(Cause::StoreFull), _) | (_, Error::NoSpace { .. }) => NO_SPACE,
        (Some(Cause::UnknownRequest), _) => {
            let why = "raftkv: the leader does not know this request: upgrade all nodes";
            Status::new(Code::Unavailable, why)
        }
        (Some(Cause::OverShare), _) => {
            Status::new(Code::ResourceExhausted, format!("raftkv: {error}"))
        }
        (Some(Cause::LoginRequired), _) => USER_EMPTY,
        (Some(Cause::ResponseLost | Cause::LeaderDied), _) => {
            Status::new(Code::Unknown, format!("raftkv: {error}"))
        }
        (_, Error::Denied { .. }) => PERMISSION_DENIED,
        _ => match error.kind() {
            Kind::No | Kind::Usage => {
                Status::new(Code::FailedPrecondition, format!("raftkv: {error}"))
            }
            Kind::Refused => TOO_MANY_REQUESTS,
            Kind::Unavailable => NO_LEADER,
            Kind::Unknown => TIMED_OUT,
        },
    }
}

/// How a request that ends with this status counts in the metrics.
pub(super) fn outcome_of(status: &Status) -> Outcome {
    match status.code {
        _ if *status == TOO_MANY_REQUESTS => Outcome::Busy,
        _ if *status == TIMED_OUT => Outcome::Unknown,
        Code::PermissionDenied | Code::Unauthenticated => Outcome::Denied,
        Code::InvalidArgument => Outcome::Invalid,
        Code::Unavailable => Outcome::NotLeader,
        Code::Unknown | Code::Internal => Outcome::Unknown,
        _ => Outcome::Refused,
    }
}
