//! The administrative requests of cluster version 7. [`Command`](crate::kv::Command) and
//! [`Query`](crate::kv::Query) are released and cannot grow, so these have their own first byte.

use serde::{Deserialize, Serialize};

use crate::kv::SessionId;
use crate::kv::keyspace::eviction::Policy;
use crate::kv::policy::limits::check_seq;
use crate::kv::policy::quota::{MIN_QUOTA, Quota};
use crate::users::{Change, DATABASES, Principal, TokenKey};
use crate::wire::codec;

/// The first byte. No variant of `Command` or `Query` has this number.
pub(in crate::kv) const PREFIX: u8 = 245;

/// Asks for the grants in single databases. The reply's value is an encoded list of user ids, each
/// with its [grants](crate::users::DatabaseGrant).
pub(crate) const GRANTS_QUERY: &[u8] = &[PREFIX];

/// Add a variant only at the end: logs contain its number.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum Administration {
    /// Changes a database's settings exactly once; the numbers are those of `Command::Execute`.
    Execute {
        session: SessionId,
        seq: u64,
        lowest_unanswered: u64,
        database: u8,
        op: DatabaseOp,
    },
    /// Only nodes may submit it. A repeated copy changes nothing.
    AddTokenKey(TokenKey),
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
    pub fn to_bytes(&self) -> bytes::Bytes {
        codec::to_bytes(&(PREFIX, self))
    }

    /// Decodes a command with its principal; `None` if it is not a well-formed one of this type.
    pub(in crate::kv) fn decode(command: &[u8]) -> Option<(Principal, Self)> {
        let (principal, command) = Principal::read(command).ok()?;
        let command = codec::decode(command.strip_prefix(&[PREFIX])?).ok()?;
        Some((principal, command))
    }

    /// The gate's check.
    pub(in crate::kv) fn check(&self) -> Result<(), String> {
        let Self::Execute {
            seq,
            lowest_unanswered,
            database,
            op,
            ..
        } = self
        else {
            return Ok(());
        };
        check_seq(*seq, *lowest_unanswered)?;
        match op {
            DatabaseOp::ChangeUsers(change) => change.check_in(*database),
            _ if *database >= DATABASES => Err(format!("the databases are 0 to {}", DATABASES - 1)),
            DatabaseOp::SetQuota {
                quota: Some(Quota::Bytes(..MIN_QUOTA)),
                ..
            } => Err(format!("a quota has at least {MIN_QUOTA} bytes")),
            DatabaseOp::SetQuota {
                policy: Some(number),
                ..
            } if Policy::from_number(*number).is_none() => {
                Err(format!("there is no eviction policy {number}"))
            }
            DatabaseOp::SetQuota { .. } => Ok(()),
        }
    }

    /// The change of users in this command, and its database.
    pub(in crate::kv) fn user_change(&self) -> Option<(u8, &Change)> {
        match self {
            Self::Execute {
                database,
                op: DatabaseOp::ChangeUsers(change),
                ..
            } => Some((*database, change)),
            _ => None,
        }
    }
}
