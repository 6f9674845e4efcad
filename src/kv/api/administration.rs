//! The administrative requests of cluster version 7. [`Command`](crate::kv::Command) and
//! [`Query`](crate::kv::Query) are released and cannot grow, so these have their own first byte.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::kv::etcd::import::Import;
use crate::kv::keyspace::eviction::Policy;
use crate::kv::policy::limits::check_seq;
use crate::kv::policy::quota::MIN_QUOTA;
use crate::kv::{Quota, SessionId, SessionSeq};
use crate::users::roles::RoleChange;
use crate::users::{Change, DATABASES, LimitChange, Principal, TokenKey};
use crate::wire::codec;

/// The first byte. No variant of `Command` or `Query` has this number.
pub(in crate::kv) const PREFIX: u8 = 245;

/// Asks for the grants in single databases. The reply's value is an encoded list of user ids, each
/// with its [grants](crate::users::DatabaseGrant).
pub(crate) const GRANTS_QUERY: &[u8] = &[PREFIX];

/// Asks for etcd's view of the users. The reply's value is an encoded
/// [`RoleListing`](crate::users::roles::RoleListing).
pub(crate) const ROLES_QUERY: &[u8] = &[PREFIX, 1];

/// Asks for the lowest revision that a key can have. The reply's value is that number, encoded.
/// Needs an administrator.
pub(crate) const FIRST_REVISION_QUERY: &[u8] = &[PREFIX, 2];

/// Asks for the upper bound of the cluster's Unix time, by which an export dates keys. The reply's
/// value is the encoded number of milliseconds, or 0 without a clock.
pub(crate) const LATEST_TIME_QUERY: &[u8] = &[PREFIX, 5];

/// Asks for the users' limits. The reply's value is an encoded list of user ids, each with its
/// [limits](crate::users::UserLimits).
pub(crate) const LIMITS_QUERY: &[u8] = &[PREFIX, 6];

/// Add a variant only at the end: logs contain its number.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Administration {
    /// Changes a database's settings exactly once; the numbers are those of `Command::Execute`.
    Execute { session: SessionId, seq: u64, lowest_unanswered: u64, database: u8, op: DatabaseOp },
    /// Only nodes may submit it. A repeated copy changes nothing.
    AddTokenKey(TokenKey),
    /// Changes etcd's users or roles exactly once.
    ChangeRoles(SessionSeq, RoleChange),
    /// Executes the encoded steps of an [import](crate::kv::etcd::import) exactly once. Needs an
    /// administrator.
    Import(SessionSeq, Bytes),
    /// Changes a user's limits exactly once. Needs an administrator, and cluster version 11.
    Limit(SessionSeq, LimitChange),
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum DatabaseOp {
    /// A change whose grants hold only in this database.
    ChangeUsers(Change),
    /// `None` keeps a setting.
    SetQuota {
        /// [`Quota::Automatic`] returns the database to the cluster's quota and policy.
        quota: Option<Quota>,
        /// The [number](Policy::number) of a policy.
        policy: Option<u64>,
    },
}

impl Administration {
    #[cfg(any(test, feature = "cli"))]
    pub fn to_bytes(&self) -> Bytes {
        codec::to_bytes(&(PREFIX, self))
    }

    /// Decodes a command with its principal; `None` if it is not a well-formed one of this type.
    pub(in crate::kv) fn decode(command: &[u8]) -> Option<(Principal, Self)> {
        let (principal, command) = Principal::read(command).ok()?;
        let command = codec::decode(command.strip_prefix(&[PREFIX])?).ok()?;
        Some((principal, command))
    }

    /// Validates the command before it enters the log.
    pub(in crate::kv) fn check(&self) -> Result<(), String> {
        if let Some(numbers) = self.numbers() {
            check_seq(numbers.seq, numbers.lowest_unanswered)?;
        }

        let (database, op) = match self {
            Self::Execute { database, op, .. } => (database, op),
            Self::ChangeRoles(_, change) => return change.check(),
            Self::Limit(_, change) => return change.check(),
            // An import is checked when it is applied, which is not on the event loop.
            Self::AddTokenKey(_) | Self::Import(..) => return Ok(()),
        };
        match op {
            DatabaseOp::ChangeUsers(change) => change.check_in(*database),
            _ if *database >= DATABASES => Err(format!("the databases are 0 to {}", DATABASES - 1)),
            DatabaseOp::SetQuota { quota: Some(Quota::Bytes(..MIN_QUOTA)), .. } => {
                Err(format!("a quota has at least {MIN_QUOTA} bytes"))
            }
            DatabaseOp::SetQuota { policy: Some(number), .. }
                if Policy::from_number(*number).is_none() =>
            {
                Err(format!("there is no eviction policy {number}"))
            }
            DatabaseOp::SetQuota { .. } => Ok(()),
        }
    }

    /// The command's session and sequence numbers; `None` for a command that needs no session.
    pub(in crate::kv) fn numbers(&self) -> Option<SessionSeq> {
        match *self {
            Self::Execute { session, seq, lowest_unanswered, .. } => {
                Some(SessionSeq { session, seq, lowest_unanswered })
            }
            Self::ChangeRoles(numbers, _) | Self::Import(numbers, _) | Self::Limit(numbers, _) => {
                Some(numbers)
            }
            Self::AddTokenKey(_) => None,
        }
    }

    /// The revision after this command from an administrator, if its own is `next`.
    pub(in crate::kv) fn last_revision(&self, next: u64) -> u64 {
        match self {
            Self::Import(_, body) => {
                Import::decode(body).map_or(next, |import| import.last_revision(next))
            }
            _ => next,
        }
    }

    /// The change of users in this command, and its database.
    pub(in crate::kv) fn user_change(&self) -> Option<(u8, &Change)> {
        match self {
            Self::Execute { database, op: DatabaseOp::ChangeUsers(change), .. } => {
                Some((*database, change))
            }
            _ => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_quota_of_a_database_is_refused_below_64_kib_or_beyond_the_last_database() {
        for (database, bytes, is_accepted) in [
            (0, 0, false),
            (0, 65_535, false),
            (0, 65_536, true),
            (15, 65_537, true),
            (16, 65_537, false),
        ] {
            let op = DatabaseOp::SetQuota { quota: Some(Quota::Bytes(bytes)), policy: None };
            let command =
                Administration::Execute { session: 1, seq: 1, lowest_unanswered: 1, database, op };
            assert_eq!(
                command.check().is_ok(),
                is_accepted,
                "{bytes} bytes in database {database}"
            );
        }
    }
}
