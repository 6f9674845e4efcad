//! Users and authorization. Pure.
//!
//! The user table is replicated state. The node that authenticates a client prepends a [principal
//! header](Principal::with_header) to each command and query. The state machine checks it at
//! execution time, so no node decides by stale permissions.
//!
//! **A request without a header is anonymous.** Anonymous clients have full access until the first
//! user exists, and none afterwards. There is no setting on which nodes could disagree.
//!
//! Permissions apply to key prefixes, such as `config/`. Write includes read. Administrators have
//! full access, including cluster administration. [`Grant::backup`] allows backups only.
//!
//! Error texts of logged commands are kept in sessions, so they are replicated state, too.

mod change;
pub(crate) mod channels;
mod databases;
mod limits;
pub(crate) mod name;
mod password;
pub(crate) mod pending;
mod principal;
mod range;
pub(crate) mod roles;
mod token_keys;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use change::{Change, MAX_GRANTS, MAX_PREFIX, MAX_USERS};
pub(crate) use databases::{DATABASES, DatabaseGrant};
pub(crate) use limits::{LimitChange, UserLimits};
pub use name::MAX_NAME;
pub(crate) use password::UNMATCHED;
pub use password::{MAX_PASSWORD, hash, is_password};
pub use principal::{Principal, UserId};
pub use range::Range;
pub(crate) use range::{at_prefixes, prefix_end};
pub(crate) use token_keys::TokenKey;

unstable! {
    use {principal::ConnectionIdentity};
}

/// An access level.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Right {
    /// Read and watch keys.
    Read,
    /// Also write and delete them.
    Write,
    /// Full access: all keys, users, nodes and backups.
    Admin,
}

impl fmt::Display for Right {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Read => "read",
            Self::Write => "write",
            Self::Admin => "admin",
        })
    }
}

/// A permission on a key prefix.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Grant {
    /// The permission.
    pub right: Right,
    /// The prefix; empty for all keys, and for administrators. With [`Right::Admin`] it can instead
    /// name the one task that is allowed; see [`backup`](Self::backup).
    pub prefix: Bytes,
}

/// The task of [`Grant::backup`].
const BACKUP: &str = "backup";

impl Grant {
    /// The permission to take backups, and nothing else. A backup holds every key and all password
    /// hashes.
    ///
    /// It is [`Right::Admin`] limited to a task, which earlier cluster versions refuse. So test for
    /// an administrator with [`is_admin`](Self::is_admin), not with the right alone.
    pub fn backup() -> Self {
        Self { right: Right::Admin, prefix: BACKUP.into() }
    }

    pub(crate) fn admin() -> Self {
        Self { right: Right::Admin, prefix: Bytes::new() }
    }

    /// Whether this is [`backup`](Self::backup).
    pub fn is_backup(&self) -> bool {
        self.right == Right::Admin && self.prefix == BACKUP
    }

    /// Whether this gives full access.
    pub fn is_admin(&self) -> bool {
        self.right == Right::Admin && self.prefix.is_empty()
    }

    /// The permission's name, as in `kvcli user grant`.
    pub(crate) fn right_name(&self) -> &'static str {
        match self.right {
            Right::Read => "read",
            Right::Write => "write",
            Right::Admin if self.is_backup() => BACKUP,
            Right::Admin => "admin",
        }
    }

    /// The prefix, for a permission that takes one.
    pub(crate) fn key_prefix(&self) -> Option<&Bytes> {
        (self.right != Right::Admin).then_some(&self.prefix)
    }
}

/// A user.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The id.
    pub id: UserId,
    /// The name, by which the user logs in.
    pub name: String,
    /// The password hash as a PHC string; empty if the user must present a certificate.
    pub password: String,
    /// What the user may do, ascending.
    pub grants: Vec<Grant>,
}

/// Omits the password hash.
impl fmt::Debug for User {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("User")
            .field("id", &self.id)
            .field("name", &self.name)
            .field("grants", &self.grants)
            .finish_non_exhaustive()
    }
}

/// All users of a cluster, ascending by their ids. A copy is made in O(1).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Users(Arc<Table>);

#[derive(Clone, Debug, Default, PartialEq, Eq)]
struct Table {
    users: Vec<User>,
    /// Each list is ascending. An empty one still keeps its user out of databases without a grant.
    database_grants: BTreeMap<UserId, Vec<DatabaseGrant>>,
    /// Only of the users who have any.
    limits: BTreeMap<UserId, UserLimits>,
    token_keys: Vec<TokenKey>,
    roles: Arc<roles::Roles>,
    /// Follows from the cluster version, so snapshots do not store it.
    is_v8_or_newer: bool,
}

impl Users {
    /// Whether there are no users, so that anonymous clients have full access.
    pub fn is_empty(&self) -> bool {
        self.0.users.is_empty()
    }

    /// Enables the permissions of cluster version 8, on channels, passwords and leases.
    pub(crate) fn raise_to_v8(&mut self) {
        Arc::make_mut(&mut self.0).is_v8_or_newer = true;
    }

    pub(crate) fn is_v8_or_newer(&self) -> bool {
        self.0.is_v8_or_newer
    }

    /// All users, ascending by their ids.
    pub fn iter(&self) -> impl Iterator<Item = &User> {
        self.0.users.iter()
    }

    /// The user with this id.
    pub fn get(&self, id: UserId) -> Option<&User> {
        let users = &self.0.users;
        Some(&users[users.binary_search_by_key(&id, |user| user.id).ok()?])
    }

    /// The principal's user; `None` for a node, an anonymous client or a removed user.
    pub(crate) fn of(&self, principal: Principal) -> Option<&User> {
        self.get(principal.user()?)
    }

    /// The user with this name.
    pub fn named(&self, name: &str) -> Option<&User> {
        self.iter().find(|user| user.name == name)
    }

    /// The users that a principal may list: all for administrators, otherwise only itself. Password
    /// hashes are replaced by `set`.
    pub fn told(&self, principal: Principal) -> Vec<User> {
        let has_full_access = self.allow_all(principal).is_ok();
        let visible =
            self.iter().filter(|user| has_full_access || principal.user() == Some(user.id));
        let without_hash = |user: &User| User {
            password: if user.password.is_empty() { "" } else { "set" }.into(),
            ..user.clone()
        };
        visible.map(without_hash).collect()
    }

    /// Compares by pointer, so false does not imply that the tables differ.
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Requires a permission on every key of the range, in database 0.
    ///
    /// # Errors
    /// The reason for the denial.
    pub fn allow(
        &self,
        principal: Principal,
        right: Right,
        range: Range<'_>,
    ) -> Result<(), String> {
        self.allow_in(Some(0), principal, right, range)
    }

    /// As [`allow`](Self::allow), in any database. `None` stands for what all databases share,
    /// such as functions, which only a grant for all of them covers.
    pub(crate) fn allow_in(
        &self,
        database: Option<u8>,
        principal: Principal,
        right: Right,
        range: Range<'_>,
    ) -> Result<(), String> {
        self.authorize(principal, |user| {
            let mut held = self.key_grants(user, database);
            if held.any(|grant| grant.right >= right && range.is_within(&grant.prefix)) {
                return Ok(());
            }

            let start = shortened(range.start);
            let names = match range.end {
                Some(_) if range.is_one() => format!("\"{start}\""),
                Some(end) => format!("all names from \"{start}\" to \"{}\"", shortened(end)),
                None => format!("all names from \"{start}\" on"),
            };
            let place = match database {
                _ if self.database_grants(user.id).is_empty() => String::new(),
                Some(number) => format!(" in database {number}"),
                None => ": that needs a grant for all databases".into(),
            };
            Err(format!("user \"{}\" may not {right} {names}{place}", user.name))
        })
    }

    /// Requires administrator access.
    ///
    /// # Errors
    /// The reason for the denial.
    pub fn allow_all(&self, principal: Principal) -> Result<(), String> {
        self.authorize(principal, |user| {
            if user.is_admin() {
                Ok(())
            } else {
                // Sessions store this text, so it is replicated state: do not reword it.
                Err(format!("user \"{}\" is no administrator", user.name))
            }
        })
    }

    /// Requires administrator access, or the permission to take backups.
    pub(crate) fn allow_backup(&self, principal: Principal) -> Result<(), String> {
        self.authorize(principal, |user| {
            if user.is_admin() || user.grants.iter().any(Grant::is_backup) {
                return Ok(());
            }
            let name = &user.name;
            Err(format!("user \"{name}\" is no administrator, and lacks the backup permission"))
        })
    }

    /// Requires a valid login, if there are users.
    ///
    /// # Errors
    /// The reason for the denial.
    pub fn allow_any(&self, principal: Principal) -> Result<(), String> {
        self.authorize(principal, |_| Ok(()))
    }

    /// Checks that the principal may write at least one key of a database.
    pub(crate) fn allow_some_write(
        &self,
        principal: Principal,
        database: u8,
    ) -> Result<(), String> {
        self.authorize(principal, |user| {
            let mut grants = self.key_grants(user, Some(database));
            if user.is_admin() || grants.any(|grant| grant.right >= Right::Write) {
                return Ok(());
            }
            let name = &user.name;
            Err(format!("user \"{name}\" may write no key of database {database}"))
        })
    }

    /// Whether the principal is a user who may access no key at all.
    pub(crate) fn lacks_grants(&self, principal: Principal) -> bool {
        self.of(principal).is_some_and(|user| {
            user.grants.iter().all(Grant::is_backup) && self.database_grants(user.id).is_empty()
        })
    }

    fn authorize(
        &self,
        principal: Principal,
        authorize: impl FnOnce(&User) -> Result<(), String>,
    ) -> Result<(), String> {
        let id = match principal {
            Principal::Node => return Ok(()),
            Principal::Anonymous if self.is_empty() => return Ok(()),
            Principal::Anonymous => return Err(LOG_IN.into()),
            Principal::User(id) | Principal::NodeFor(id) => id,
        };
        match self.get(id) {
            Some(user) if self.limits(id).is_suspended() => Err(format!(
                "user \"{}\" is suspended: an administrator has set its share to 0%",
                user.name
            )),
            Some(user) => authorize(user),
            None => Err("this user was removed: log in as another one".into()),
        }
    }
}

/// The error for an unauthenticated client.
pub(crate) const LOG_IN: &str = "log in first: only users are served here";

impl User {
    /// Whether the user has full access.
    pub fn is_admin(&self) -> bool {
        self.grants.iter().any(Grant::is_admin)
    }
}

/// Truncates and escapes a name for an error message.
fn shortened(name: &[u8]) -> String {
    const SHOWN: usize = 64;
    let shown = name[..name.len().min(SHOWN)].escape_ascii();
    let rest = if name.len() > SHOWN { "…" } else { "" };
    format!("{shown}{rest}")
}

#[cfg(test)]
mod tests;
