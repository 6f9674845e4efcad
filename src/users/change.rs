//! Adding, changing and removing users.

use std::collections::BTreeSet;
use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::name::check_name;
use super::{Grant, Principal, Right, Table, User, UserId, Users};

// Command results depend on these limits, so changing one needs a new cluster version.

/// How many users a cluster can have.
pub const MAX_USERS: usize = 4096;
/// How many permissions one user can have.
pub const MAX_GRANTS: usize = 64;
/// How long the prefix of a permission can be, in bytes.
pub const MAX_PREFIX: usize = 1024;
/// How long the hash of a password can be, in bytes.
const MAX_HASH: usize = 256;

/// A change to the user table. Passwords appear only as hashes.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Change {
    /// Adds a user. The first one must be an administrator.
    Add {
        /// The name.
        name: String,
        /// The hash of the password; empty if the user must present a certificate.
        password: String,
        /// What the user may do.
        grants: Vec<Grant>,
    },
    /// Gives a user another password. Users who have one may do that for themselves.
    Password {
        /// The user's name.
        name: String,
        /// The hash of the password; empty for none.
        password: String,
    },
    /// Gives a user a permission.
    Grant {
        /// The user's name.
        name: String,
        /// The permission.
        grant: Grant,
    },
    /// Revokes a permission, which must match a grant exactly.
    Revoke {
        /// The user's name.
        name: String,
        /// The permission.
        grant: Grant,
    },
    /// Removes a user.
    Remove {
        /// The user's name.
        name: String,
    },
}

/// Omits the password hash.
impl fmt::Debug for Change {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Add { name, grants, password: _ } => f
                .debug_struct("Add")
                .field("name", name)
                .field("grants", grants)
                .finish_non_exhaustive(),
            Self::Password { name, password: _ } => {
                f.debug_struct("Password").field("name", name).finish_non_exhaustive()
            }
            Self::Grant { name, grant } => {
                f.debug_struct("Grant").field("name", name).field("grant", grant).finish()
            }
            Self::Revoke { name, grant } => {
                f.debug_struct("Revoke").field("name", name).field("grant", grant).finish()
            }
            Self::Remove { name } => f.debug_struct("Remove").field("name", name).finish(),
        }
    }
}

impl Change {
    /// Runs the stateless checks, which keep oversized fields out of the log and of error texts.
    ///
    /// # Errors
    /// If a field is invalid.
    pub fn check(&self) -> Result<(), String> {
        let password = match self {
            Self::Add { password, .. } | Self::Password { password, .. } => password,
            Self::Grant { .. } | Self::Revoke { .. } | Self::Remove { .. } => "",
        };
        User {
            id: 0,
            name: self.name().into(),
            password: password.into(),
            grants: Vec::from_iter(BTreeSet::from_iter(self.grants().iter().cloned())),
        }
        .check()
    }

    /// Whether the change names [`Grant::backup`], which needs cluster version 6.
    pub(crate) fn names_backup(&self) -> bool {
        self.grants().iter().any(Grant::is_backup)
    }

    /// The user who is changed.
    pub(crate) fn name(&self) -> &str {
        match self {
            Self::Add { name, .. }
            | Self::Password { name, .. }
            | Self::Grant { name, .. }
            | Self::Revoke { name, .. }
            | Self::Remove { name } => name,
        }
    }
}

impl Users {
    /// Restores the table from a snapshot.
    ///
    /// # Errors
    /// If the users violate an invariant.
    pub fn restored(users: Vec<User>, last: UserId) -> Result<Self, String> {
        let in_order = users.is_sorted_by(|one, next| one.id < next.id);
        let (first, newest) = (users.first(), users.last());
        if !in_order
            || first.is_some_and(|user| user.id == 0)
            || newest.is_some_and(|user| user.id > last)
        {
            return Err("the ids of the users are out of order, or too large".into());
        }

        let all = Self(Arc::new(Table { users, ..Table::default() }));
        let mut names = BTreeSet::new();
        for user in all.iter() {
            user.check()?;
            if !names.insert(&user.name) {
                return Err(format!("there are two users \"{}\"", user.name));
            }
        }
        check(&all)?;
        Ok(all)
    }

    /// Makes a change with the log entry `index`.
    ///
    /// # Errors
    /// Why it cannot be made. Then nothing has changed.
    pub fn change(
        &mut self,
        index: UserId,
        principal: Principal,
        change: &Change,
    ) -> Result<(), String> {
        self.allow_change(principal, change)?;

        let mut changed = self.clone();
        changed.make(index, change)?;
        if !self.is_same(&changed) {
            check(&changed)?;
            if changed.is_empty() {
                return Err(
                    "the last user stays: without users everybody could do everything".into()
                );
            }
            *self = changed;
        }
        Ok(())
    }

    /// Requires administrator access, except for one's own password.
    pub(crate) fn allow_change(&self, principal: Principal, change: &Change) -> Result<(), String> {
        match change {
            Change::Password { name, password } => self.allow_password(principal, name, password),
            _ => self.allow_all(principal),
        }
    }

    /// Users may change their own password, but not set the first: the access of a user without one
    /// must end with its certificate.
    pub(super) fn allow_password(
        &self,
        principal: Principal,
        name: &str,
        hash: &str,
    ) -> Result<(), String> {
        let own = self.of(principal);
        let Some(user) = own.filter(|user| user.name == name && !user.is_admin()) else {
            return self.allow_all(principal);
        };
        self.allow_any(principal)?;
        if self.is_v8_or_newer() && user.password.is_empty() && !hash.is_empty() {
            return Err(format!(
                "user \"{name}\" logs in by certificate only: ask an administrator for a password"
            ));
        }
        Ok(())
    }

    /// Adds the first user, an administrator, if there are no users. Else nothing changes.
    ///
    /// # Errors
    /// As [`change`](Self::change).
    pub fn begin(&mut self, index: UserId, name: &str, password: &str) -> Result<(), String> {
        if !self.is_empty() {
            return Ok(());
        }

        let mut begun = self.clone();
        begun.add(index, name, password, &[Grant::admin()])?;
        *self = begun;
        Ok(())
    }

    fn make(&mut self, index: UserId, change: &Change) -> Result<(), String> {
        match change {
            Change::Add { name, password, grants } => self.add(index, name, password, grants),
            Change::Password { name, password } => {
                self.update_user(name, |user| user.password.clone_from(password))
            }
            Change::Grant { name, grant } => {
                let add = |user: &mut User| {
                    if let Err(place) = user.grants.binary_search(grant) {
                        user.grants.insert(place, grant.clone());
                    }
                };
                self.update_user(name, add)
            }
            Change::Revoke { name, grant } => {
                let mut is_missing = false;
                self.update_user(name, |user| match user.grants.binary_search(grant) {
                    Ok(place) => drop(user.grants.remove(place)),
                    Err(_) => is_missing = true,
                })?;
                if is_missing {
                    Err(format!("user \"{name}\" was not given this right"))
                } else {
                    Ok(())
                }
            }
            Change::Remove { name } => {
                let place = self.place(name)?;
                self.forget_roles_of(name);
                let table = Arc::make_mut(&mut self.0);
                let id = table.users.remove(place).id;
                table.database_grants.remove(&id);
                table.limits.remove(&id);
                Ok(())
            }
        }
    }

    fn add(
        &mut self,
        id: UserId,
        name: &str,
        password: &str,
        grants: &[Grant],
    ) -> Result<(), String> {
        if self.named(name).is_some() {
            return Err(format!("there is a user \"{name}\" already"));
        }

        let mut grants = grants.to_vec();
        grants.sort();
        grants.dedup();
        let user = User { id, name: name.into(), password: password.into(), grants };
        user.check()?;

        self.forget_roles_of(name);
        Arc::make_mut(&mut self.0).users.push(user);
        Ok(())
    }

    fn update_user(&mut self, name: &str, change: impl FnOnce(&mut User)) -> Result<(), String> {
        let place = self.place(name)?;
        let user = &mut Arc::make_mut(&mut self.0).users[place];
        change(user);
        user.check()
    }

    pub(super) fn place(&self, name: &str) -> Result<usize, String> {
        let place = self.iter().position(|user| user.name == name);
        place.ok_or_else(|| format!("there is no user \"{name}\""))
    }
}

/// Checks the table's invariants. Without an administrator it could never change again.
fn check(users: &Users) -> Result<(), String> {
    if users.0.users.len() > MAX_USERS {
        return Err(format!("there are {MAX_USERS} users, which is the limit"));
    }
    if users.is_empty() || users.iter().any(User::is_admin) {
        Ok(())
    } else {
        Err("there must be an administrator: add another one first".into())
    }
}

impl User {
    fn check(&self) -> Result<(), String> {
        check_name(&self.name)?;
        if self.password.len() > MAX_HASH || !self.password.is_ascii() {
            // Sessions may store this text, so it is replicated state: do not reword it.
            return Err("this is no hash of a password".into());
        }
        if self.grants.len() > MAX_GRANTS {
            return Err(format!("a user can have at most {MAX_GRANTS} rights"));
        }

        let wrong = self.grants.iter().find(|grant| {
            let max_len = if grant.right == Right::Admin { 0 } else { MAX_PREFIX };
            grant.prefix.len() > max_len && !grant.is_backup()
        });
        match wrong {
            None if self.grants.is_sorted_by(|one, next| one < next) => Ok(()),
            None => Err("the rights of a user are not in order".into()),
            Some(grant) if grant.right == Right::Admin => {
                Err("an administrator may do everything: leave the prefix out".into())
            }
            Some(_) => Err(format!("a prefix has at most {MAX_PREFIX} bytes")),
        }
    }
}
