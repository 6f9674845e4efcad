//! The users that this node knows, and the identities of provisional logins.
//!
//! A [provisional](ConnectionIdentity::is_provisional) identity is a keyed hash of the credential
//! that was verified. The node can thus check later whether that credential is current, and keeps
//! neither the password nor a table of such logins.

use std::collections::BTreeMap;
use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::Ordering;

use crate::net::UserSlots;
use crate::node::runtime::sync::{AtomicBool, Mutex};
use crate::raft::{EntryId, Index};
use crate::users::{ConnectionIdentity, TokenKey, User, Users};

pub(crate) struct KnownUsers {
    state: Mutex<State>,
    /// Whether [`all`](Self::all) has any: each anonymous request checks that.
    are_any: AtomicBool,
    key: RandomState,
    /// Follows the applied users.
    pub slots: Arc<UserSlots>,
}

#[derive(Default)]
struct State {
    /// The users after the last batch of commands, with the `committed_keys`.
    applied: Users,
    /// The last index of that batch; `None` before the first.
    applied_index: Option<Index>,
    /// The keys for tokens in committed entries after that batch, each with its entry's index.
    committed_keys: BTreeMap<TokenKey, Index>,
    /// The last entry of the log at the start, and the users that the log leads to. A restarted
    /// node applies nothing without a leader, but has to recognize its operators.
    logged: Option<(EntryId, Users)>,
    /// The configured first administrator, for a node that has no user in its log.
    configured: Users,
}

impl State {
    fn all(&self) -> &Users {
        match &self.logged {
            Some((_, logged)) if self.applied.is_empty() => logged,
            _ => &self.applied,
        }
    }
}

impl KnownUsers {
    pub fn new(applied: Users) -> Self {
        Self {
            are_any: AtomicBool::new(!applied.is_empty()),
            slots: Arc::new(UserSlots::new(applied.clone())),
            state: Mutex::new(State { applied, ..State::default() }),
            key: RandomState::new(),
        }
    }

    /// The log that was found at the start ends with `last` and leads to these users.
    pub fn set_logged(&self, last: EntryId, users: Users) {
        let mut state = self.state.lock();
        state.logged = Some((last, users));
        self.are_any.store(!state.all().is_empty(), Ordering::SeqCst);
    }

    pub fn set_configured(&self, users: Users) {
        self.state.lock().configured = users;
    }

    /// The state machine has these users after the entry `at`.
    pub fn set_applied(&self, at: EntryId, mut users: Users) {
        let mut state = self.state.lock();
        state.applied_index = Some(at.index);

        state.committed_keys.retain(|_, index| *index > at.index);
        for key in state.committed_keys.keys() {
            users.add_token_key(*key);
        }

        // An entry of a later term means that the rest of that log was truncated.
        let passed =
            state.logged.take_if(|(last, _)| at.index >= last.index || at.term > last.term);
        if passed.is_some() || !state.applied.is_same(&users) {
            // The connection table gets the users before this lock is released. Otherwise a new
            // user could log in, and the table would refuse the connection as a removed user's.
            let end_calls = self.slots.set_users(&users);
            state.applied = users;
            self.are_any.store(!state.all().is_empty(), Ordering::SeqCst);
            drop(state);
            end_calls();
        }
    }

    /// Accepts the tokens of a key before the committed entry that adds the key is applied.
    pub fn add_committed_key(&self, index: Index, key: TokenKey) {
        let mut state = self.state.lock();
        state.committed_keys.insert(key, index);
        state.applied.add_token_key(key);
    }

    /// The applied index and its users; `None` before the first batch.
    pub fn applied_at(&self) -> Option<(Index, Users)> {
        let state = self.state.lock();
        Some((state.applied_index?, state.applied.clone()))
    }

    pub fn are_any(&self) -> bool {
        self.are_any.load(Ordering::SeqCst)
    }

    /// Whether a first administrator is configured, and no user exists yet.
    pub fn expects_first_user(&self) -> bool {
        let state = self.state.lock();
        state.applied.is_empty() && !state.configured.is_empty()
    }

    pub fn applied(&self) -> Users {
        self.state.lock().applied.clone()
    }

    /// The applied users; if there are none yet, those in the log.
    pub fn all(&self) -> Users {
        self.state.lock().all().clone()
    }

    /// The newest users on this node, committed or not. Provisional logins are verified by them.
    pub fn newest(&self) -> Users {
        let state = self.state.lock();
        let newest = state.logged.as_ref().map_or(&state.applied, |(_, logged)| logged);
        if newest.is_empty() { state.configured.clone() } else { newest.clone() }
    }

    /// The identity of a provisional login with this password hash; `None` for a certificate.
    pub fn provisional(&self, name: &str, hash: Option<&str>) -> ConnectionIdentity {
        ConnectionIdentity::provisional(self.key.hash_one((name, hash)))
    }

    /// The user among `users` who has the credential of a provisional login.
    pub fn resolve(&self, who: ConnectionIdentity, users: &Users) -> Option<ConnectionIdentity> {
        let has_credential = |user: &&User| {
            who == self.provisional(&user.name, Some(&user.password))
                || who == self.provisional(&user.name, None)
        };
        users.iter().find(has_credential).map(|user| ConnectionIdentity::User(user.id))
    }
}
