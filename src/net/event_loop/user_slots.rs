//! Counts each user's connections to a node, and ends those that the user may no longer have.
//!
//! A connection counts for the user of its last login or authenticated request, and for each user
//! with a [long call](LongCall) on it. Provisional logins and members do not count. The table
//! belongs to no event loop, and any thread may use it.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use parking_lot::Mutex;

use crate::net::client::reply::Client;
use crate::users::{Principal, UserId, Users};
use crate::wire::handshake::USER_FULL;

/// The number of a connection that has closed, and so cannot get a slot.
const CLOSED: u64 = u64::MAX;

/// Why a user may not use a connection.
#[derive(Clone, Debug, thiserror::Error)]
pub(crate) enum UserRefusal {
    /// The user was removed, or is suspended.
    #[error("{0}")]
    Withdrawn(String),
    #[error("user \"{name}\" {USER_FULL} to this node, which is {limit}")]
    TooMany { name: String, limit: u32 },
}

/// Whether a connection can serve several users at once, as that of an HTTP or gRPC proxy does.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Sharing {
    Exclusive,
    Shared,
}

/// Ends a long call. Runs on any thread, and must not block.
pub(crate) type EndCall = Box<dyn FnOnce(UserRefusal) + Send>;

pub(crate) struct UserSlots(Mutex<Table>);

#[derive(Default)]
struct Table {
    users: Users,
    /// The last number given to a connection or call. Numbers rise, so a lowered limit can keep
    /// the oldest connections.
    last_number: u64,
    connections: BTreeMap<u64, Occupant>,
    by_user: BTreeMap<UserId, BTreeSet<u64>>,
}

struct Occupant {
    client: Arc<Client>,
    sharing: Sharing,
    latest: Option<UserId>,
    calls: BTreeMap<(UserId, u64), EndCall>,
}

/// A call that may last indefinitely, such as a watch. It keeps its user's slot until dropped.
pub(crate) struct LongCall {
    slots: Arc<UserSlots>,
    connection: u64,
    key: (UserId, u64),
}

impl UserSlots {
    pub fn new(users: Users) -> Self {
        Self(Mutex::new(Table { users, ..Table::default() }))
    }

    /// The number of connections of each user who has any.
    pub fn counts(&self) -> Vec<(UserId, usize)> {
        self.0.lock().by_user.iter().map(|(user, held)| (*user, held.len())).collect()
    }

    /// Counts a connection for `user` instead of its previous one. A refusal changes nothing.
    pub(in crate::net) fn admit(
        &self,
        client: &Arc<Client>,
        user: Option<UserId>,
        sharing: Sharing,
    ) -> Result<(), UserRefusal> {
        self.0.lock().admit(client, user, sharing).map(drop)
    }

    /// Registers a long call, so that removing, suspending or limiting its user runs `end`. Other
    /// users may share the connection, so the node cannot end the call by closing it. If the user
    /// is refused already, `end` runs before this method returns.
    pub(in crate::net) fn begin_call(
        self: &Arc<Self>,
        client: &Arc<Client>,
        user: UserId,
        end: EndCall,
    ) -> Option<LongCall> {
        let mut table = self.0.lock();
        let connection = match table.admit(client, Some(user), Sharing::Shared) {
            Ok(connection) => connection?,
            Err(refusal) => {
                drop(table);
                end(refusal);
                return None;
            }
        };
        table.last_number += 1;
        let key = (user, table.last_number);
        table.connections.get_mut(&connection)?.calls.insert(key, end);
        Some(LongCall { slots: self.clone(), connection, key })
    }

    /// Frees the slots of a connection that is closing.
    pub(in crate::net) fn release(&self, client: &Client) {
        let mut table = self.0.lock();
        let number = client.slot_number.swap(CLOSED, Ordering::Relaxed);
        let Some(occupant) = table.connections.remove(&number) else {
            return;
        };
        for user in occupant.calls.keys().map(|(user, _)| *user).chain(occupant.latest) {
            table.recount(number, user);
        }
        // The calls may own a `LongCall`, whose drop takes the lock.
        drop(table);
    }

    /// Ends the connections and calls that these users do not allow. Of a user's connections, the
    /// oldest stay. Returns what ends the calls, which the caller runs after releasing its locks.
    pub fn set_users(&self, users: &Users) -> impl FnOnce() + use<> {
        let table = &mut *self.0.lock();
        table.users = users.clone();
        let mut ended = Vec::new();
        for (user, held) in table.by_user.clone() {
            for (older, number) in held.into_iter().enumerate() {
                // The limit comes first, because only it closes a shared connection.
                if let Err(refusal) = check_limit(users, user, older).and(check_access(users, user))
                {
                    let calls = table.evict(number, user, &refusal);
                    ended.extend(calls.into_iter().map(|end| (end, refusal.clone())));
                }
            }
        }
        move || ended.into_iter().for_each(|(end, refusal)| end(refusal))
    }
}

fn check_access(users: &Users, user: UserId) -> Result<(), UserRefusal> {
    users.allow_any(Principal::User(user)).map_err(UserRefusal::Withdrawn)
}

/// Checks that a user may have a connection besides so many `others`.
fn check_limit(users: &Users, user: UserId, others: usize) -> Result<(), UserRefusal> {
    match users.get(user).zip(users.limits(user).connections) {
        Some((user, limit)) if others >= limit as usize => {
            Err(UserRefusal::TooMany { name: user.name.clone(), limit })
        }
        _ => Ok(()),
    }
}

impl Table {
    /// Returns the connection's number, unless it is not counted.
    fn admit(
        &mut self,
        client: &Arc<Client>,
        user: Option<UserId>,
        sharing: Sharing,
    ) -> Result<Option<u64>, UserRefusal> {
        let mut number = client.slot_number.load(Ordering::Relaxed);
        // After a start, etcd calls may name users that are logged but not yet applied.
        if number == CLOSED || self.users.is_empty() {
            return Ok(None);
        }
        if let Some(user) = user {
            check_access(&self.users, user)?;
            let held = self.by_user.get(&user);
            if !held.is_some_and(|held| held.contains(&number)) {
                check_limit(&self.users, user, held.map_or(0, BTreeSet::len))?;
            }
        }

        if number == 0 {
            self.last_number += 1;
            number = self.last_number;
            client.slot_number.store(number, Ordering::Relaxed);
        }
        let occupant = self.connections.entry(number).or_insert_with(|| Occupant {
            client: client.clone(),
            sharing,
            latest: None,
            calls: BTreeMap::new(),
        });
        let previous = std::mem::replace(&mut occupant.latest, user);
        if previous != user {
            previous.into_iter().chain(user).for_each(|user| self.recount(number, user));
        }
        Ok(Some(number))
    }

    /// Takes a connection from a user. Returns the user's long calls on it.
    fn evict(&mut self, number: u64, user: UserId, refusal: &UserRefusal) -> Vec<EndCall> {
        let occupant = self.connections.get_mut(&number).expect("a counted connection is open");
        let calls = occupant.calls.extract_if((user, 0)..=(user, u64::MAX), |_, _| true);
        let calls = calls.map(|(_, end)| end).collect();

        let is_excess = matches!(refusal, UserRefusal::TooMany { .. });
        let may_close = is_excess || occupant.sharing == Sharing::Exclusive;
        // A shared connection that stays open still counts for a suspended user, so that reports
        // name the user, and a limit can close it.
        if may_close || self.users.get(user).is_none() {
            occupant.latest.take_if(|latest| *latest == user);
        }
        if may_close && occupant.latest.is_none() && occupant.calls.is_empty() {
            occupant.client.signals.dismiss();
        }
        self.recount(number, user);
        calls
    }

    /// Updates `by_user` after a change of the user's use of a connection.
    fn recount(&mut self, number: u64, user: UserId) {
        let is_used = self.connections.get(&number).is_some_and(|occupant| {
            let mut calls = occupant.calls.range((user, 0)..=(user, u64::MAX));
            occupant.latest == Some(user) || calls.next().is_some()
        });
        let held = self.by_user.entry(user).or_default();
        if is_used {
            held.insert(number);
        } else {
            held.remove(&number);
        }
        if held.is_empty() {
            self.by_user.remove(&user);
        }
    }
}

impl Drop for LongCall {
    fn drop(&mut self) {
        let mut table = self.slots.0.lock();
        let occupant = table.connections.get_mut(&self.connection);
        let end = occupant.and_then(|occupant| occupant.calls.remove(&self.key));
        table.recount(self.connection, self.key.0);
        drop(table);
        drop(end);
    }
}
