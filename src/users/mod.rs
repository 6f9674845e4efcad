//! Who may do what: users, their rights, and who asks for something. Pure.
//!
//! The users are a part of the replicated state, so a change of them is in force with its entry in
//! the log, on every node alike. The same holds for what users ask for: the node at which a user
//! has proved who he is [signs](By::sign) each of his commands and questions, and the state machine
//! judges the signature when it executes the command or answers the question. So no node decides by
//! rights that have changed meanwhile.
//!
//! **What has no signature is nobody's.** Nobody may do everything while there are no users, and
//! nothing as soon as there is one. This needs no setting that nodes could disagree on, and a node
//! that has not read its log to the end yet cannot be mistaken: it answers by the state in which it
//! answers.
//!
//! Rights are about names that begin with a *prefix*, such as `config/`. The right to write a name
//! includes the right to read it. Administrators may do everything, also what concerns the nodes.

mod by;
mod change;
mod password;
mod range;

use std::fmt;
use std::sync::Arc;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

pub use by::{By, Who};
pub use change::{Change, MAX_GRANTS, MAX_NAME, MAX_PREFIX, MAX_USERS};
pub use password::{MAX_PASSWORD, hash, is_password};
pub use range::Range;
pub(crate) use range::prefix_end;

/// The id of a user: the index of the log entry that made the user. So a user who is removed and
/// added again is another one, and old connections do not count as his.
pub type UserId = u64;

/// What a user may do with names.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub enum Right {
    /// To read them, and to be told of their changes.
    Read,
    /// Also to change and to delete them.
    Write,
    /// Everything: all names, the users, the nodes, backups.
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

/// A right to all names that begin with a prefix.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Grant {
    /// The right.
    pub right: Right,
    /// How the names begin; empty for all names, as always for administrators.
    pub prefix: Bytes,
}

/// A user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The id.
    pub id: UserId,
    /// The name, by which the user logs in.
    pub name: String,
    /// The hash of the password, in the form of the PHC; empty if the user has none and has to show
    /// a certificate.
    pub password: String,
    /// What the user may do, ascending.
    pub grants: Vec<Grant>,
}

/// All users of a cluster, ascending by their ids. A copy is made in O(1).
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Users(Arc<Vec<User>>);

impl Users {
    /// The users of a state that was written to a snapshot.
    ///
    /// # Errors
    /// A sentence, if no changes lead to these users.
    pub fn restored(users: Vec<User>, last: UserId) -> Result<Self, String> {
        let ids = users.iter().map(|user| user.id);
        let in_order = ids.clone().zip(ids.skip(1)).all(|(one, next)| one < next);
        let (first, newest) = (users.first(), users.last());
        if !in_order || first.is_some_and(|it| it.id == 0) || newest.is_some_and(|it| it.id > last)
        {
            return Err("the ids of the users are out of order, or too large".into());
        }
        let all = Self(Arc::new(users));
        for user in all.iter() {
            user.check()?;
            if all.named(&user.name).is_some_and(|it| it.id != user.id) {
                return Err(format!("there are two users \"{}\"", user.name));
            }
        }
        change::check(&all)?;
        Ok(all)
    }

    /// Whether there are none, so that everybody may do everything.
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// All users, ascending by their ids.
    pub fn iter(&self) -> impl Iterator<Item = &User> {
        self.0.iter()
    }

    /// The user with this id.
    pub fn get(&self, id: UserId) -> Option<&User> {
        let place = self.0.binary_search_by_key(&id, |user| user.id).ok()?;
        Some(&self.0[place])
    }

    /// The user with this name.
    pub fn named(&self, name: &str) -> Option<&User> {
        self.iter().find(|user| user.name == name)
    }

    /// What the asker may know of the users: administrators of all, others of themselves. In place
    /// of the hash of a password stands `set`.
    pub fn told(&self, by: By) -> Vec<User> {
        let is_free = self.allow_all(by).is_ok();
        let told = self
            .iter()
            .filter(|user| is_free || by.user() == Some(user.id));
        let without_hash = |user: &User| User {
            password: if user.password.is_empty() { "" } else { "set" }.into(),
            ..user.clone()
        };
        told.map(without_hash).collect()
    }

    /// Whether these are the same users as those, without a look at each of them: they may be the
    /// same if the answer is no.
    pub fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }

    /// Whether the asker may do this with all names of the range.
    ///
    /// # Errors
    /// Why not, as a sentence for the asker.
    pub fn allow(&self, by: By, right: Right, range: Range<'_>) -> Result<(), String> {
        self.judge(by, |user| {
            let held = user.grants.iter();
            let mut held = held.filter(|grant| grant.right >= right);
            if held.any(|grant| range.is_within(&grant.prefix)) {
                return Ok(());
            }
            let start = shortened(range.start);
            let names = match range.end {
                Some(_) if range.is_one() => format!("\"{start}\""),
                Some(end) => format!("all names from \"{start}\" to \"{}\"", shortened(end)),
                None => format!("all names from \"{start}\" on"),
            };
            Err(format!("user \"{}\" may not {right} {names}", user.name))
        })
    }

    /// Whether the asker may do what only administrators may.
    ///
    /// # Errors
    /// Why not, as a sentence for the asker.
    pub fn allow_all(&self, by: By) -> Result<(), String> {
        self.judge(by, |user| match user.is_admin() {
            true => Ok(()),
            false => Err(format!("user \"{}\" is no administrator", user.name)),
        })
    }

    /// Whether the asker is anybody at all.
    ///
    /// # Errors
    /// Why not, as a sentence for the asker.
    pub fn allow_any(&self, by: By) -> Result<(), String> {
        self.judge(by, |_| Ok(()))
    }

    fn judge(&self, by: By, judge: impl FnOnce(&User) -> Result<(), String>) -> Result<(), String> {
        let id = match by {
            By::Node => return Ok(()),
            By::Nobody if self.is_empty() => return Ok(()),
            By::Nobody => return Err(LOG_IN.into()),
            By::User(id) | By::NodeFor(id) => id,
        };
        match self.get(id) {
            Some(user) => judge(user),
            None => Err("this user was removed: log in as another one".into()),
        }
    }
}

/// What somebody is told who asks without having logged in.
pub const LOG_IN: &str = "log in first: only users are served here";

impl User {
    /// Whether the user may do everything.
    pub fn is_admin(&self) -> bool {
        self.grants.iter().any(|grant| grant.right == Right::Admin)
    }
}

/// The beginning of a name, for a sentence.
fn shortened(name: &[u8]) -> String {
    const SHOWN: usize = 64;
    let shown = name[..name.len().min(SHOWN)].escape_ascii();
    let rest = if name.len() > SHOWN { "…" } else { "" };
    format!("{shown}{rest}")
}

#[cfg(test)]
mod tests;
