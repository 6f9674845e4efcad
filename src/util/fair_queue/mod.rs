//! Decides whose request runs next, for scripts, large reads and worker threads. Pure.
//!
//! Each user has a first-in, first-out queue, and is charged for the time that its requests take.
//! Waiting users therefore get equal time, however many connections or requests each has. Time
//! counts only relative to the others who wait, so a user who was busy alone owes nothing but its
//! last request.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use crate::users::{Principal, UserId};

/// `None` stands for all anonymous clients.
pub type User = Option<UserId>;

/// Requests that are too quick to measure still take turns.
const MIN_CHARGE: Duration = Duration::from_micros(1);
/// Bounds how long a user waits after one very long request.
const MAX_CHARGE: Duration = Duration::from_secs(3);

/// About how long it takes to receive, replicate and sync this many bytes of the log.
pub const fn time_of_bytes(bytes: usize) -> Duration {
    Duration::from_nanos(5 * bytes as u64)
}

/// The sender of a command or a query.
pub fn user_of(request: &[u8]) -> User {
    let (principal, _) = Principal::read(request).ok()?;
    principal.user()
}

#[derive(Clone, Copy, Debug, Default)]
struct Account {
    /// How much more time the user has had than the waiting user who has had the least.
    debt: Duration,
    /// The last charge, which is the estimate for the next request.
    last: Duration,
}

/// The caller bounds the number of items.
#[derive(Debug)]
pub struct FairQueue<T> {
    /// No queue is empty.
    queues: BTreeMap<User, VecDeque<T>>,
    /// The users who wait or have a debt.
    accounts: BTreeMap<User, Account>,
}

impl<T> Default for FairQueue<T> {
    fn default() -> Self {
        Self { queues: BTreeMap::new(), accounts: BTreeMap::new() }
    }
}

impl<T> FairQueue<T> {
    pub fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    pub fn len(&self) -> usize {
        self.queues.values().map(VecDeque::len).sum()
    }

    /// The waiting users, in the order of their turns.
    pub fn users(&self) -> Vec<User> {
        let mut users: Vec<User> = self.queues.keys().copied().collect();
        users.sort_by_key(|user| self.cost(*user));
        users
    }

    /// The debt that a user will probably have after its next request. The lowest goes first, so a
    /// quick request does not wait for one slow request of every other user.
    pub fn cost(&self, user: User) -> Duration {
        self.accounts.get(&user).map_or(Duration::ZERO, |account| account.debt + account.last)
    }

    /// A user's items, the oldest first.
    pub fn items(&self, user: User) -> impl Iterator<Item = &T> {
        self.queues.get(&user).into_iter().flatten()
    }

    /// Adds items to a user's queue, or removes some.
    pub fn edit<R>(&mut self, user: User, change: impl FnOnce(&mut VecDeque<T>) -> R) -> R {
        let queue = self.queues.entry(user).or_default();
        let result = change(queue);
        if queue.is_empty() {
            self.queues.remove(&user);
        }
        result
    }

    /// The user whose items have the most bytes.
    pub fn largest(&self, bytes: impl Fn(&T) -> usize) -> Option<User> {
        let total = |user: &User| self.items(*user).map(&bytes).sum::<usize>();
        self.queues.keys().copied().max_by_key(total)
    }

    /// Records the time that a user's request has taken.
    pub fn charge(&mut self, user: User, took: Duration) {
        let debt =
            |user: &User| self.accounts.get(user).map_or(Duration::ZERO, |account| account.debt);
        let min_debt = self.queues.keys().map(debt).fold(debt(&user), Duration::min);
        self.accounts.retain(|user, account| {
            account.debt = account.debt.saturating_sub(min_debt);
            !account.debt.is_zero() || self.queues.contains_key(user)
        });

        let account = self.accounts.entry(user).or_default();
        account.last = took.clamp(MIN_CHARGE, MAX_CHARGE);
        account.debt += account.last;
    }
}

#[cfg(test)]
mod tests;
