//! Grants that hold in one of the 16 databases. They need cluster version 7.
//!
//! [`User`] is released and cannot grow, so the table keeps these grants beside the users. A
//! [`Grant`] in a user's own list holds in every database.

use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Change, Grant, MAX_GRANTS, MAX_PREFIX, Principal, Right, User, UserId, Users};

pub(crate) const DATABASES: u8 = 16;

/// A permission on a key prefix of one database.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct DatabaseGrant {
    pub database: u8,
    pub grant: Grant,
}

impl DatabaseGrant {
    fn check(&self) -> Result<(), String> {
        if self.database >= DATABASES {
            Err(format!("the databases are 0 to {}", DATABASES - 1))
        } else if self.grant.right == Right::Admin {
            Err(format!(
                "{} covers all databases, so it cannot be limited to database {}",
                self.grant.right_name(),
                self.database
            ))
        } else if self.grant.prefix.len() > MAX_PREFIX {
            Err(format!("a prefix has at most {MAX_PREFIX} bytes"))
        } else {
            Ok(())
        }
    }
}

impl Change {
    /// The grants that the change adds or revokes.
    pub(crate) fn grants(&self) -> &[Grant] {
        match self {
            Self::Add { grants, .. } => grants,
            Self::Grant { grant, .. } | Self::Revoke { grant, .. } => std::slice::from_ref(grant),
            Self::Password { .. } | Self::Remove { .. } => &[],
        }
    }

    /// As [`check`](Self::check), for [`Users::change_in`].
    pub(crate) fn check_in(&self, database: u8) -> Result<(), String> {
        self.check()?;
        if self.grants().is_empty() {
            return Err("only a grant can be limited to a database".into());
        }
        self.grants_in(database).try_for_each(|grant| grant.check())
    }

    fn grants_in(&self, database: u8) -> impl Iterator<Item = DatabaseGrant> {
        let grants = self.grants().iter().cloned();
        grants.map(move |grant| DatabaseGrant { database, grant })
    }
}

impl Users {
    /// A user's grants in single databases, ascending.
    pub(crate) fn database_grants(&self, user: UserId) -> &[DatabaseGrant] {
        self.0.database_grants.get(&user).map_or(&[], Vec::as_slice)
    }

    /// The grants that give a user access to keys of a database, or with `None` to those of all.
    pub(crate) fn key_grants<'a>(
        &'a self,
        user: &'a User,
        database: Option<u8>,
    ) -> impl Iterator<Item = &'a Grant> {
        let limited = self.database_grants(user.id).iter();
        let limited = limited.filter(move |grant| Some(grant.database) == database);
        let general = user.grants.iter().filter(|grant| !grant.is_backup());
        general.chain(limited.map(|database_grant| &database_grant.grant))
    }

    /// The prefixes of the keys with `prefix` that a principal may read in a database: ascending,
    /// and without overlaps.
    pub(crate) fn readable_within(
        &self,
        principal: Principal,
        database: u8,
        prefix: &Bytes,
    ) -> Result<Vec<Bytes>, String> {
        self.allow_any(principal)?;
        let Some(user) = self.of(principal) else {
            return Ok(vec![prefix.clone()]);
        };

        let mut readable = Vec::new();
        for grant in self.key_grants(user, Some(database)) {
            if prefix.starts_with(&grant.prefix) {
                return Ok(vec![prefix.clone()]);
            }
            if grant.prefix.starts_with(prefix) {
                readable.push(grant.prefix.clone());
            }
        }
        readable.sort();
        readable.dedup_by(|later, earlier| later.starts_with(earlier));
        Ok(readable)
    }

    /// Keeps a user out of a database if the user's grants are all for other databases. This guards
    /// the requests that name no key, such as a count of the keys or the grant of a lease.
    pub(crate) fn allow_database(&self, principal: Principal, database: u8) -> Result<(), String> {
        self.authorize(principal, |user| {
            let is_limited = self.0.database_grants.contains_key(&user.id);
            if is_limited && self.key_grants(user, Some(database)).next().is_none() {
                let name = &user.name;
                return Err(format!("user \"{name}\" may not use database {database}"));
            }
            Ok(())
        })
    }

    /// As [`change`](Self::change), with the change's grants limited to a database.
    pub(crate) fn change_in(
        &mut self,
        index: UserId,
        principal: Principal,
        database: u8,
        change: &Change,
    ) -> Result<(), String> {
        self.allow_all(principal)?;
        change.check_in(database)?;

        let mut changed = self.clone();
        let name = change.name();
        if let Change::Add { password, .. } = change {
            let bare =
                Change::Add { name: name.into(), password: password.clone(), grants: Vec::new() };
            changed.change(index, principal, &bare)?;
        }

        let id = changed.0.users[changed.place(name)?].id;
        let mut grants = changed.database_grants(id).to_vec();
        for grant in change.grants_in(database) {
            match (change, grants.binary_search(&grant)) {
                (Change::Revoke { .. }, Ok(place)) => drop(grants.remove(place)),
                (Change::Revoke { .. }, Err(_)) => {
                    return Err(format!(
                        "user \"{name}\" was not given this right in database {database}"
                    ));
                }
                (_, Err(place)) => grants.insert(place, grant),
                (_, Ok(_)) => {}
            }
        }

        changed.set_database_grants(id, grants)?;
        *self = changed;
        Ok(())
    }

    /// The grants in single databases of those users whom a principal may list.
    pub(crate) fn told_database_grants(
        &self,
        principal: Principal,
    ) -> Vec<(UserId, Vec<DatabaseGrant>)> {
        let has_full_access = self.allow_all(principal).is_ok();
        let all = self.0.database_grants.iter();
        let visible = all.filter(|(id, _)| has_full_access || principal.user() == Some(**id));
        visible.map(|(id, grants)| (*id, grants.clone())).collect()
    }

    /// Replaces a user's grants in single databases. Fails if they violate an invariant.
    pub(crate) fn set_database_grants(
        &mut self,
        user: UserId,
        grants: Vec<DatabaseGrant>,
    ) -> Result<(), String> {
        grants.iter().try_for_each(DatabaseGrant::check)?;
        if grants.len() > MAX_GRANTS {
            return Err(format!("a user can have at most {MAX_GRANTS} rights in single databases"));
        }
        if self.get(user).is_none() || !grants.is_sorted_by(|one, next| one < next) {
            return Err("the rights in single databases are malformed".into());
        }
        // An empty list stays, so that revoking the last grant does not open the other databases.
        Arc::make_mut(&mut self.0).database_grants.insert(user, grants);
        Ok(())
    }
}
