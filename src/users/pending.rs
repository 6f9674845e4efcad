//! Tracks the users whose passwords or rights a committed but unapplied command may change. Only
//! their logins and renewals wait for a slow command. If all users waited, leases would expire.
//!
//! Whether a change is executed depends on its session, and so on the commands before it. The
//! answers here therefore hold for any subset of the changes.

use std::collections::BTreeSet;

use super::roles::{ROOT, RoleChange};
use super::{Change, Grant, LimitChange, Principal, TokenKey, Users};

/// A logged command that may change the user table.
#[derive(Debug)]
pub(crate) enum UserCommand {
    /// Adds the first user.
    Begin,
    /// In one database or in all.
    Change(Change),
    Roles(RoleChange),
    Limits(LimitChange),
    /// From a node. It has no session, so it is certain to take effect.
    AddTokenKey(TokenKey),
}

/// Finds the sender and the [`UserCommand`] in a logged command.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Decoder(pub fn(&[u8]) -> Option<(Principal, UserCommand)>);

impl PartialEq for Decoder {
    fn eq(&self, other: &Self) -> bool {
        std::ptr::fn_addr_eq(self.0, other.0)
    }
}

impl Eq for Decoder {}

/// The applied users, and what later commands may do to them.
#[derive(Default)]
pub(crate) struct PendingChanges {
    users: Users,
    /// Whether the first user may have been added, which locks out anonymous clients.
    may_have_begun: bool,
    /// The names of the users who may have become administrators.
    promoted: BTreeSet<String>,
    /// The names of the users who may have lost rights.
    restricted: BTreeSet<String>,
    /// The names of the users who may be new, or have a new password or administrative right.
    new_credentials: BTreeSet<String>,
    /// The roles whose members may have lost rights.
    changed_roles: BTreeSet<String>,
}

impl PendingChanges {
    pub fn after(users: Users) -> Self {
        Self { users, ..Self::default() }
    }

    /// The applied users.
    pub fn users(&self) -> &Users {
        &self.users
    }

    /// Takes the next command of the log. A change that its sender may not make is ignored.
    /// Otherwise any user could delay another's renewals with a request that is refused in the end.
    pub fn note(&mut self, sender: Principal, command: &UserCommand) {
        match command {
            UserCommand::AddTokenKey(_) => {}
            _ if self.users.is_empty() => self.may_have_begun = true,
            UserCommand::Begin => {}
            UserCommand::Change(Change::Password { name, .. })
            | UserCommand::Roles(RoleChange::Password { name, .. }) => {
                if self.may_administer(sender) || self.name_of(sender) == Some(name.as_str()) {
                    self.new_credentials.insert(name.clone());
                }
            }
            _ if !self.may_administer(sender) => {}
            UserCommand::Change(Change::Revoke { name, .. } | Change::Remove { name }) => {
                self.restricted.insert(name.clone());
            }
            UserCommand::Limits(LimitChange { name, share: Some(Some(0)), .. }) => {
                self.restricted.insert(name.clone());
            }
            // The change may end a suspension, or admit more connections.
            UserCommand::Limits(change) => _ = self.new_credentials.insert(change.name.clone()),
            UserCommand::Change(change) => self.note_grants(change.name(), change.grants()),
            UserCommand::Roles(RoleChange::AddUser { name, .. }) => self.note_grants(name, &[]),
            UserCommand::Roles(RoleChange::AddRole { .. }) => {}
            UserCommand::Roles(change) => match change.user() {
                Some(name) => {
                    self.restricted.insert(name.into());
                    if change.role() == Some(ROOT) {
                        self.promoted.insert(name.into());
                    }
                }
                None => self.changed_roles.extend(change.role().map(String::from)),
            },
        }
    }

    /// Notes that a user, who may be new, gets these grants.
    fn note_grants(&mut self, name: &str, grants: &[Grant]) {
        match self.users.named(name) {
            None => _ = self.new_credentials.insert(name.into()),
            // A first grant that is for one database keeps its user out of the others.
            Some(user) if self.users.lacks_grants(Principal::User(user.id)) => {
                self.restricted.insert(name.into());
            }
            Some(_) => {}
        }

        // etcd's maintenance calls check these rights against the node's own users.
        if grants.iter().any(|grant| grant.is_admin() || grant.is_backup()) {
            self.new_credentials.insert(name.into());
        }
        if grants.iter().any(Grant::is_admin) {
            self.promoted.insert(name.into());
        }
    }

    fn name_of(&self, principal: Principal) -> Option<&str> {
        Some(self.users.of(principal)?.name.as_str())
    }

    /// Whether the principal may be an administrator after the commands so far.
    pub fn may_administer(&self, principal: Principal) -> bool {
        let may_be_promoted = match self.name_of(principal) {
            Some(name) => self.promoted.contains(name),
            None => self.may_have_begun || !self.promoted.is_empty(),
        };
        may_be_promoted || self.users.allow_all(principal).is_ok()
    }

    /// Whether the principal certainly has all the rights that the applied users give it.
    pub fn keeps_rights(&self, principal: Principal) -> bool {
        match self.name_of(principal) {
            Some(name) => !self.may_lose_rights(name),
            None => principal.user().is_none() && !self.may_have_begun,
        }
    }

    /// Whether the applied users decide a login with this name correctly, and give it no right that
    /// it has lost.
    pub fn keeps_login(&self, name: &str) -> bool {
        !self.may_have_begun && !self.may_lose_rights(name) && !self.new_credentials.contains(name)
    }

    fn may_lose_rights(&self, name: &str) -> bool {
        let holds = |role: &String| self.users.roles().holds(name, role);
        self.restricted.contains(name) || self.changed_roles.iter().any(holds)
    }
}
