//! etcd's roles, from cluster version 7.
//!
//! A role is a named set of grants in database 0. A change of a role changes its members' own
//! grants, so no protocol needs to know about roles. The role `root` stands for an administrator.
//!
//! etcd's tools add users first and enable authentication last, whereas the first user of this
//! table enables it at once. So the users that they add stay inactive until [`RoleChange::Enable`].

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{
    Change, DatabaseGrant, Grant, MAX_GRANTS, MAX_PREFIX, MAX_USERS, Principal, Right, User,
    UserId, Users,
};

/// The name of the administrators' role, and of the user without whom etcd enables no logins.
pub(crate) const ROOT: &str = "root";

const MAX_ROLES: usize = 4096;
const MAX_ROLE_NAME: usize = 256;

/// The refusals that etcd has too, in its words. Sessions store them, so do not reword them.
pub(crate) mod refusal {
    pub const USER_EXISTS: &str = "user name already exists";
    pub const NO_USER: &str = "user name not found";
    pub const ROLE_EXISTS: &str = "role name already exists";
    pub const NO_ROLE: &str = "role name not found";
    pub const NO_ROOT: &str = "root user does not exist";
    pub const ROOT_LACKS_ROLE: &str = "root user does not have root role";
    pub const ROLE_NOT_GRANTED: &str = "role is not granted to the user";
    pub const PERMISSION_NOT_GRANTED: &str = "permission is not granted to the role";
    pub const ROOT_IS_NEEDED: &str = "invalid auth management";
}

/// The right on each prefix.
pub(crate) type Role = BTreeMap<Bytes, Right>;

#[derive(Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Roles {
    pub roles: BTreeMap<String, Role>,
    /// The roles of each user that has any. Only an inactive user has [`ROOT`] here.
    held: BTreeMap<String, BTreeSet<String>>,
    /// The id and the password hash of each inactive user. Empty once there is an active one.
    inactive: BTreeMap<String, (UserId, String)>,
}

/// Omits the password hashes.
impl fmt::Debug for Roles {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Roles")
            .field("roles", &self.roles)
            .field("held", &self.held)
            .field("inactive", &self.inactive.keys())
            .finish_non_exhaustive()
    }
}

/// What a principal may know of the users and their roles.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RoleListing {
    /// Whether the listing has all users and roles, and not only the principal's own.
    pub is_complete: bool,
    pub users: BTreeMap<String, BTreeSet<String>>,
    pub roles: BTreeMap<String, Role>,
}

/// Add a variant only at the end: logs contain its number.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) enum RoleChange {
    /// Activates the inactive users.
    Enable,
    /// Succeeds only while there is no active user.
    Disable,
    AddUser {
        name: String,
        password: String,
    },
    RemoveUser {
        name: String,
    },
    Password {
        name: String,
        password: String,
    },
    GrantRole {
        name: String,
        role: String,
    },
    RevokeRole {
        name: String,
        role: String,
    },
    AddRole {
        role: String,
    },
    RemoveRole {
        role: String,
    },
    /// Replaces the role's right on the prefix.
    Grant {
        role: String,
        grant: Grant,
    },
    Revoke {
        role: String,
        prefix: Bytes,
    },
}

impl RoleChange {
    /// The user whom the change names.
    pub fn user(&self) -> Option<&str> {
        match self {
            Self::AddUser { name, .. }
            | Self::RemoveUser { name }
            | Self::Password { name, .. }
            | Self::GrantRole { name, .. }
            | Self::RevokeRole { name, .. } => Some(name),
            _ => None,
        }
    }

    /// The role that the change names.
    pub fn role(&self) -> Option<&str> {
        match self {
            Self::GrantRole { role, .. }
            | Self::RevokeRole { role, .. }
            | Self::AddRole { role }
            | Self::RemoveRole { role }
            | Self::Grant { role, .. }
            | Self::Revoke { role, .. } => Some(role),
            _ => None,
        }
    }

    /// Runs the stateless checks, which keep oversized fields out of the log.
    pub fn check(&self) -> Result<(), String> {
        if let Some(name) = self.user() {
            let password = match self {
                Self::AddUser { password, .. } | Self::Password { password, .. } => password,
                _ => "",
            };
            Change::Password { name: name.into(), password: password.into() }.check()?;
        }

        if self.role().is_some_and(|role| !(1..=MAX_ROLE_NAME).contains(&role.len())) {
            return Err(format!("a role's name has 1 to {MAX_ROLE_NAME} bytes"));
        }
        match self {
            Self::Grant { grant, .. } if grant.right == Right::Admin => {
                Err(format!("only the role {ROOT} makes an administrator"))
            }
            Self::Grant { grant: Grant { prefix, .. }, .. } | Self::Revoke { prefix, .. }
                if prefix.len() > MAX_PREFIX =>
            {
                Err(format!("a prefix has at most {MAX_PREFIX} bytes"))
            }
            _ => Ok(()),
        }
    }
}

impl Roles {
    pub(super) fn holds(&self, name: &str, role: &str) -> bool {
        self.held.get(name).is_some_and(|roles| roles.contains(role))
    }

    /// The grants that a user has through roles.
    fn grants_of(&self, name: &str) -> BTreeSet<DatabaseGrant> {
        let held = self.held.get(name).into_iter().flatten();
        let roles = held.filter(|role| *role != ROOT).flat_map(|role| self.roles.get(role));
        let grants =
            roles.flatten().map(|(prefix, right)| Grant { right: *right, prefix: prefix.clone() });
        grants.map(|grant| DatabaseGrant { database: 0, grant }).collect()
    }

    fn role_mut(&mut self, role: &str) -> Result<&mut Role, String> {
        self.roles.get_mut(role).ok_or(refusal::NO_ROLE.into())
    }

    /// Makes a change that concerns no active user's entry in the table of users.
    fn change(&mut self, index: UserId, change: &RoleChange) -> Result<(), String> {
        let require = |is_met: bool, why: &str| if is_met { Ok(()) } else { Err(why.to_string()) };
        match change {
            RoleChange::Enable | RoleChange::Disable => {}
            RoleChange::AddUser { name, password } => {
                let why = format!("there are {MAX_USERS} users, which is the limit");
                require(self.inactive.len() < MAX_USERS, &why)?;
                self.inactive.insert(name.clone(), (index, password.clone()));
            }
            RoleChange::RemoveUser { name } => {
                self.inactive.remove(name);
                self.held.remove(name);
            }
            RoleChange::Password { name, password } => {
                self.inactive.entry(name.clone()).and_modify(|user| user.1.clone_from(password));
            }
            RoleChange::GrantRole { name, role } => {
                let is_known = role == ROOT || self.roles.contains_key(role);
                require(is_known, refusal::NO_ROLE)?;
                let held = self.held.entry(name.clone()).or_default();
                held.insert(role.clone());
                let why = format!("a user can have at most {MAX_GRANTS} roles");
                require(held.len() <= MAX_GRANTS, &why)?;
            }
            RoleChange::RevokeRole { name, role } => {
                let had = self.held.get_mut(name).is_some_and(|roles| roles.remove(role));
                require(had, refusal::ROLE_NOT_GRANTED)?;
            }
            RoleChange::AddRole { role } => {
                require(!self.roles.contains_key(role), refusal::ROLE_EXISTS)?;
                let why = format!("there are {MAX_ROLES} roles, which is the limit");
                require(self.roles.len() < MAX_ROLES, &why)?;
                self.roles.insert(role.clone(), Role::new());
            }
            RoleChange::RemoveRole { role } => {
                require(self.roles.remove(role).is_some(), refusal::NO_ROLE)?;
                self.held.values_mut().for_each(|roles| _ = roles.remove(role));
            }
            RoleChange::Grant { role, grant } => {
                let role = self.role_mut(role)?;
                role.insert(grant.prefix.clone(), grant.right);
                let why = format!("a role can have at most {MAX_GRANTS} permissions");
                require(role.len() <= MAX_GRANTS, &why)?;
            }
            RoleChange::Revoke { role, prefix } => {
                let had = self.role_mut(role)?.remove(prefix).is_some();
                require(had, refusal::PERMISSION_NOT_GRANTED)?;
            }
        }

        self.held.retain(|_, roles| !roles.is_empty());
        Ok(())
    }
}

impl Users {
    pub(crate) fn roles(&self) -> &Roles {
        &self.0.roles
    }

    fn roles_mut(&mut self) -> &mut Roles {
        Arc::make_mut(&mut Arc::make_mut(&mut self.0).roles)
    }

    /// Restores the roles from a snapshot whose last revision is `last`.
    pub(crate) fn restore_roles(&mut self, roles: Roles, last: UserId) -> Result<(), String> {
        let ids = BTreeSet::from_iter(roles.inactive.values().map(|(id, _)| *id));
        let are_ids_valid = ids.len() == roles.inactive.len()
            && ids.iter().all(|id| (1..=last).contains(id) && self.is_empty());
        if !are_ids_valid {
            return Err("the inactive users are malformed".into());
        }
        *self.roles_mut() = roles;
        Ok(())
    }

    /// Called before a user is added or removed by other means than a [`RoleChange`]. Anyone could
    /// add the inactive users, so an administrator must not activate them later by accident.
    pub(super) fn forget_roles_of(&mut self, name: &str) {
        if !self.roles().inactive.is_empty() {
            let roles = self.roles_mut();
            (roles.inactive, roles.held) = Default::default();
        } else if self.roles().held.contains_key(name) {
            self.roles_mut().held.remove(name);
        }
    }

    /// Requires administrator access, except for one's own password.
    pub(crate) fn allow_role_change(
        &self,
        principal: Principal,
        change: &RoleChange,
    ) -> Result<(), String> {
        match change {
            RoleChange::Password { name, password } => {
                self.allow_password(principal, name, password)
            }
            _ => self.allow_all(principal),
        }
    }

    /// Makes a change with the revision `index`. After an error, nothing has changed.
    pub(crate) fn change_roles(
        &mut self,
        index: UserId,
        principal: Principal,
        change: &RoleChange,
    ) -> Result<(), String> {
        self.allow_role_change(principal, change)?;
        change.check()?;

        if let Some(name) = change.user() {
            let exists = self.named(name).is_some() || self.roles().inactive.contains_key(name);
            match (change, exists) {
                (RoleChange::AddUser { .. }, true) => return Err(refusal::USER_EXISTS.into()),
                (RoleChange::AddUser { .. }, false) | (_, true) => {}
                (_, false) => return Err(refusal::NO_USER.into()),
            }
        }

        let mut changed = self.clone();
        match (change, self.is_empty()) {
            (RoleChange::Enable, true) => changed.activate()?,
            (_, true) => changed.roles_mut().change(index, change)?,
            (_, false) => changed.change_active(index, change)?,
        }
        *self = changed;
        Ok(())
    }

    fn activate(&mut self) -> Result<(), String> {
        if !self.roles().inactive.contains_key(ROOT) {
            return Err(refusal::NO_ROOT.into());
        } else if !self.roles().holds(ROOT, ROOT) {
            return Err(refusal::ROOT_LACKS_ROLE.into());
        }

        let mut inactive = Vec::from_iter(std::mem::take(&mut self.roles_mut().inactive));
        inactive.sort_by_key(|(_, (id, _))| *id);
        for (name, (id, password)) in inactive {
            let held = self.roles_mut().held.get_mut(&name);
            let is_admin = held.is_some_and(|roles| roles.remove(ROOT));
            let grants = Vec::from_iter(self.roles().grants_of(&name));
            Arc::make_mut(&mut self.0).users.push(User {
                id,
                name,
                password,
                grants: Vec::from_iter(is_admin.then(Grant::admin)),
            });
            self.set_database_grants(id, grants)?;
        }

        self.roles_mut().held.retain(|_, roles| !roles.is_empty());
        Ok(())
    }

    fn change_active(&mut self, index: UserId, change: &RoleChange) -> Result<(), String> {
        let is_admin = |name: &str| self.named(name).is_some_and(User::is_admin);
        let name = change.user().unwrap_or("").to_string();
        let grant = Grant::admin();
        let is_root_role = change.role() == Some(ROOT);

        let native = match change.clone() {
            RoleChange::Enable => return Ok(()),
            RoleChange::Disable => {
                return Err("authentication cannot be disabled: that would open all databases \
                            and all protocols to everybody"
                    .into());
            }
            RoleChange::RemoveUser { .. } if name == ROOT => Err(refusal::ROOT_IS_NEEDED),
            RoleChange::RemoveRole { .. } if is_root_role => Err(refusal::ROOT_IS_NEEDED),
            RoleChange::RevokeRole { .. } if is_root_role && name == ROOT => {
                Err(refusal::ROOT_IS_NEEDED)
            }
            RoleChange::RevokeRole { .. } if is_root_role && !is_admin(&name) => {
                Err(refusal::ROLE_NOT_GRANTED)
            }
            RoleChange::RevokeRole { .. } if is_root_role => Ok(Change::Revoke { name, grant }),
            RoleChange::GrantRole { .. } if is_root_role => Ok(Change::Grant { name, grant }),
            RoleChange::RemoveUser { .. } => Ok(Change::Remove { name }),
            RoleChange::Password { password, .. } => Ok(Change::Password { name, password }),
            RoleChange::AddUser { password, .. } => {
                let grants = Vec::new();
                let add = Change::Add { name, password, grants };
                self.change(index, Principal::Node, &add)?;
                // The empty list keeps the user out of the other databases.
                return self.set_database_grants(index, Vec::new());
            }
            _ => return self.change_role(index, change),
        };

        self.change(index, Principal::Node, &native?)
    }

    /// Changes a role or who holds it, and passes the difference on to the users' grants.
    fn change_role(&mut self, index: UserId, change: &RoleChange) -> Result<(), String> {
        let before = self.clone();
        let role = change.role().unwrap_or("");
        self.roles_mut().change(index, change)?;

        for user in before.iter() {
            let sides = [before.roles(), self.roles()];
            let is_concerned = change.user().is_none_or(|name| name == user.name);
            if is_concerned && sides.iter().any(|roles| roles.holds(&user.name, role)) {
                let [old, new] = sides.map(|roles| roles.grants_of(&user.name));
                let own = before.database_grants(user.id).iter();
                let kept = own.filter(|grant| new.contains(grant) || !old.contains(grant));

                // `kvcli` may have revoked what the change grants again.
                let is_named = |candidate: &&DatabaseGrant| match change {
                    RoleChange::Grant { grant, .. } => candidate.grant == *grant,
                    RoleChange::GrantRole { .. } => {
                        self.roles().roles[role].get(&candidate.grant.prefix)
                            == Some(&candidate.grant.right)
                    }
                    _ => false,
                };
                let grants = BTreeSet::from_iter(kept.chain(new.iter().filter(is_named)).cloned());
                self.set_database_grants(user.id, Vec::from_iter(grants))?;
            }
        }
        Ok(())
    }

    /// All users and roles for an administrator, and otherwise the principal's own.
    pub(crate) fn list_roles(&self, principal: Principal) -> RoleListing {
        let all = self.roles();
        let is_complete = self.allow_all(principal).is_ok();

        let active = self.iter();
        let active = active.filter(|user| is_complete || principal.user() == Some(user.id));
        let active = active.map(|user| (&user.name, user.is_admin()));
        let inactive = all.inactive.keys().map(|name| (name, false));
        let users = active.chain(inactive).map(|(name, is_admin)| {
            let mut held = all.held.get(name).cloned().unwrap_or_default();
            held.extend(is_admin.then(|| ROOT.to_string()));
            (name.clone(), held)
        });
        let users = BTreeMap::from_iter(users);

        let mut roles = all.roles.clone();
        roles.retain(|role, _| is_complete || users.values().any(|held| held.contains(role)));
        RoleListing { is_complete, users, roles }
    }
}

#[cfg(test)]
mod tests;
