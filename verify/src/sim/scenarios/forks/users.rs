//! An administrator who keeps changing one user, clients that act as that user, and the check that
//! nothing is granted after its revocation.
//!
//! Each history is judged by its own users: a restore brings back those of the backup.

use bytes::Bytes;
use raftkv::client::RequestKind;
use raftkv::kv::{Op, Query};
use raftkv::machine::StateMachine;
use raftkv::users::{Change, Grant, Principal, Right, User, Users};

use super::Site;
use super::clients::Acknowledged;
use super::ledger::Position;
use crate::sim::{Failure, Time};

pub(super) const REVOKED: &str = "no access after revocation";
pub(super) const USER: &str = "ann";
const KEY: Bytes = Bytes::from_static(b"private");

impl Site {
    /// The users according to a random node, which may be stale.
    pub(super) fn some_users(&mut self) -> Users {
        let n = self.any_node();
        let shared = self.servers[n].shared();
        shared.map(|shared| shared.with_machine(StateMachine::users)).unwrap_or_default()
    }

    /// Passwords are stored unhashed, because Argon2 would dominate the run time.
    pub(super) fn draw_user_change(&mut self) -> RequestKind {
        let (name, password) = (USER.to_string(), format!("password {}", self.last_id));
        let grant = Grant { right: Right::Write, prefix: KEY };
        let users = self.some_users();
        let change = match (users.named(USER), self.random.below(5)) {
            _ if users.is_empty() => Change::Add {
                name: "root".into(),
                password,
                grants: vec![Grant { right: Right::Admin, prefix: Bytes::new() }],
            },
            (None, _) => Change::Add { name, password, grants: vec![grant] },
            (_, 0) => Change::Remove { name },
            (_, 1 | 2) => Change::Password { name, password },
            (Some(user), _) if user.grants.is_empty() => Change::Grant { name, grant },
            _ => Change::Revoke { name, grant },
        };
        RequestKind::Write(Op::ChangeUsers(change))
    }

    pub(super) fn draw_access(&mut self, c: usize) -> Result<RequestKind, Failure> {
        self.log_in()?;
        // The connection usually stays open, even if its user has changed.
        if self.clients[c].by == Principal::Node || self.random.chance(0.3) {
            let users = self.some_users();
            self.clients[c].by =
                users.named(USER).map_or(Principal::Anonymous, |user| Principal::User(user.id));
            self.reconnect(c);
        }
        Ok(if self.random.chance(0.5) {
            RequestKind::Read(Query::Get { key: KEY })
        } else {
            RequestKind::Write(Op::Put { key: KEY, value: "x".into() })
        })
    }

    /// Whether the users of a history allowed something at any moment since a request was sent.
    fn was_allowed(&self, at: Position, since: Time, allows: impl Fn(&Users) -> bool) -> bool {
        let ledger = self.ledger.lock();
        ledger.histories[at.history].states_since(since).any(|state| allows(&state.users()))
    }

    pub(super) fn check_access(&mut self, done: &Acknowledged) -> Result<(), Failure> {
        let by = self.clients[done.client].by;
        let is_entitled = |user: &User| by == Principal::User(user.id) && !user.grants.is_empty();
        let allows = |users: &Users| users.is_empty() || users.named(USER).is_some_and(is_entitled);
        if !self.was_allowed(done.at, done.called, allows) {
            return Err(Failure::new(REVOKED, format!("{by:?} is served: {done:?}")));
        }
        self.count("access granted");
        Ok(())
    }
}
