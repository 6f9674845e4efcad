//! How the state machine applies [`Administration`] commands.

use serde::Serialize;

use super::{Kv, audit};
use crate::audit::Record;
use crate::kv::SessionSeq;
use crate::kv::api::administration::{Administration, DatabaseOp};
use crate::kv::api::command::Reply;
use crate::kv::keyspace::Keyspace;
use crate::kv::keyspace::eviction::Policy;
use crate::kv::policy::cluster_version;
use crate::machine::At;
use crate::users::{Principal, Users};
use crate::wire::codec;

impl Kv {
    pub(super) fn administer(
        &mut self,
        at: At,
        principal: Principal,
        command: Administration,
    ) -> Reply {
        if self.version < cluster_version::V7_DATABASES {
            return Reply::NotYet;
        }

        match command {
            Administration::AddTokenKey(_) if principal != Principal::Node => {
                Reply::Denied("only a node can add a key for tokens".into())
            }
            Administration::AddTokenKey(key) => {
                self.users.add_token_key(key);
                Reply::Done
            }
            Administration::ChangeRoles(numbers, change) => {
                self.change_once(at, principal, numbers, |users, _| {
                    let before = users.clone();
                    let allowed = before.allow_role_change(principal, &change);
                    let reply = reply_to(
                        allowed.map(|()| users.change_roles(at.index, principal, &change)),
                    );
                    (audit::role_change(&change, principal, &before, &reply), reply)
                })
            }
            Administration::Limit(..) if self.version < cluster_version::V11_BOUNDS => {
                Reply::NotYet
            }
            Administration::Limit(numbers, change) => {
                self.change_once(at, principal, numbers, |users, _| {
                    let allowed = users.allow_all(principal);
                    let reply = reply_to(allowed.map(|()| users.change_limits(&change)));
                    (audit::limit_change(&change, principal, users, &reply), reply)
                })
            }
            Administration::Import(numbers, body) => self.import(at, principal, numbers, &body),
            Administration::Execute { session, seq, lowest_unanswered, database, op } => {
                let numbers = SessionSeq { session, seq, lowest_unanswered };
                let cluster_quota = self.quota_bytes();
                self.change_once(at, principal, numbers, |users, keyspace| {
                    let before = users.clone();
                    let reply = reply_to(before.allow_all(principal).map(|()| match &op {
                        DatabaseOp::ChangeUsers(change) => {
                            users.change_in(at.index, principal, database, change)
                        }
                        DatabaseOp::SetQuota { quota, policy } => {
                            let policy = policy.and_then(Policy::from_number);
                            keyspace.configure(database, *quota, policy, cluster_quota)
                        }
                    }));
                    (audit::database_op(&op, database, principal, &before, &reply), reply)
                })
            }
        }
    }

    /// Runs `change` exactly once, and keeps its audit record.
    fn change_once(
        &mut self,
        at: At,
        principal: Principal,
        numbers: SessionSeq,
        change: impl FnOnce(&mut Users, &mut Keyspace) -> (Record, Reply),
    ) -> Reply {
        let execute = || {
            let (record, reply) = change(&mut self.users, &mut self.keyspace);
            self.local.audited.push(record);
            reply
        };

        let reply = self.sessions.execute_once(at, principal, numbers, &self.limits, execute);
        self.limit_replies();
        reply
    }

    /// Answers any logged-in principal with the part of the users that `list` shows it.
    pub(super) fn list<T: Serialize>(
        &self,
        principal: Principal,
        list: fn(&Users, Principal) -> T,
    ) -> Reply {
        match self.users.allow_any(principal) {
            Ok(()) => Reply::Value(Some(codec::to_bytes(&list(&self.users, principal)))),
            Err(why) => Reply::Denied(why),
        }
    }
}

/// The outer error is a denial, and the inner one an invalid change.
fn reply_to(result: Result<Result<(), String>, String>) -> Reply {
    match result {
        Ok(Ok(())) => Reply::Done,
        Ok(Err(why)) => Reply::Refused(why),
        Err(why) => Reply::Denied(why),
    }
}
