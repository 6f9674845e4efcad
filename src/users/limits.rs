//! What an administrator allows one user of the cluster's time and connections. Needs cluster
//! version 11.

use std::fmt;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::name::check_name;
use super::{Principal, User, UserId, Users};

/// The limits of all users must fit into a snapshot's extension.
const MAX_LIMITED_USERS: usize = 256;

/// `None` is no limit.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UserLimits {
    /// The percentage of the log's time that the user's writes and scripts may take.
    pub share: Option<u8>,
    /// How many connections the user may have at each node.
    pub connections: Option<u32>,
}

impl UserLimits {
    pub fn is_suspended(self) -> bool {
        self.share == Some(0)
    }

    fn check(self) -> Result<(), String> {
        match self {
            Self { share: Some(101..), .. } => Err("a share is from 0% to 100%".into()),
            Self { connections: Some(0), .. } => {
                Err("allow at least 1 connection, or suspend the user with a share of 0%".into())
            }
            _ => Ok(()),
        }
    }
}

/// Such as `share 20%, connections 100`; empty without limits.
impl fmt::Display for UserLimits {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let share = self.share.map(|share| match share {
            0 => "suspended".into(),
            _ => format!("share {share}%"),
        });
        let connections = self.connections.map(|most| format!("connections {most}"));
        f.pad(&Vec::from_iter(share.into_iter().chain(connections)).join(", "))
    }
}

/// A change of one user's limits. The outer `None` keeps a limit, and the inner one lifts it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LimitChange {
    pub name: String,
    pub share: Option<Option<u8>>,
    pub connections: Option<Option<u32>>,
}

impl LimitChange {
    pub fn check(&self) -> Result<(), String> {
        check_name(&self.name)?;
        self.applied_to(UserLimits::default()).check()
    }

    pub fn applied_to(&self, limits: UserLimits) -> UserLimits {
        UserLimits {
            share: self.share.unwrap_or(limits.share),
            connections: self.connections.unwrap_or(limits.connections),
        }
    }
}

impl Users {
    /// A user's limits. They do not hold while the user is an administrator, because somebody must
    /// always be able to lift them.
    #[inline]
    pub(crate) fn limits(&self, id: UserId) -> UserLimits {
        let limits = self.0.limits.get(&id).filter(|_| !self.get(id).is_some_and(User::is_admin));
        limits.copied().unwrap_or_default()
    }

    /// The limits of those users whom a principal may list.
    pub(crate) fn told_limits(&self, principal: Principal) -> Vec<(UserId, UserLimits)> {
        let has_full_access = self.allow_all(principal).is_ok();
        let visible = |id: &UserId| has_full_access || principal.user() == Some(*id);
        self.0.limits.keys().copied().filter(visible).map(|id| (id, self.limits(id))).collect()
    }

    /// The caller authorizes the change.
    pub(crate) fn change_limits(&mut self, change: &LimitChange) -> Result<(), String> {
        let user = &self.0.users[self.place(&change.name)?];
        if user.is_admin() && change.applied_to(UserLimits::default()) != UserLimits::default() {
            return Err(format!(
                "\"{}\" is an administrator, and cannot be limited: give the application a user \
                 of its own",
                user.name
            ));
        }
        let limits = self.0.limits.get(&user.id).copied().unwrap_or_default();
        self.set_limits(user.id, change.applied_to(limits))
    }

    fn set_limits(&mut self, id: UserId, limits: UserLimits) -> Result<(), String> {
        limits.check()?;
        let all = &mut Arc::make_mut(&mut self.0).limits;
        if limits == UserLimits::default() {
            all.remove(&id);
        } else if all.len() < MAX_LIMITED_USERS || all.contains_key(&id) {
            all.insert(id, limits);
        } else {
            return Err(format!("{MAX_LIMITED_USERS} users have limits already: lift one's first"));
        }
        Ok(())
    }

    /// One number for each limited user, for snapshots and digests. From the top: the user's place
    /// in the table (24 bits), the share or 255 (8 bits), and the connections or 0 (32 bits).
    pub(crate) fn limit_numbers(&self) -> impl Iterator<Item = u64> {
        self.iter().zip(0..).filter_map(|(user, place): (&User, u64)| {
            let UserLimits { share, connections } = *self.0.limits.get(&user.id)?;
            let share = u64::from(share.unwrap_or(u8::MAX));
            Some(place << 40 | share << 32 | u64::from(connections.unwrap_or(0)))
        })
    }

    /// The inverse of [`limit_numbers`](Self::limit_numbers).
    pub(crate) fn restore_limits(&mut self, numbers: &[u64]) -> Result<(), String> {
        const MALFORMED: &str = "the limits of the users are malformed";
        for number in numbers {
            let user = self.0.users.get((number >> 40) as usize).ok_or(MALFORMED)?;
            let share = Some((number >> 32) as u8).filter(|share| *share != u8::MAX);
            let connections = Some(*number as u32).filter(|count| *count != 0);
            self.set_limits(user.id, UserLimits { share, connections })?;
        }
        if self.limit_numbers().eq(numbers.iter().copied()) {
            Ok(())
        } else {
            Err(MALFORMED.into())
        }
    }
}
