//! How the state machine applies [`Administration`] commands.

use super::{Kv, audit};
use crate::kv::SessionSeq;
use crate::kv::api::administration::{Administration, DatabaseOp};
use crate::kv::api::command::Reply;
use crate::kv::keyspace::eviction::Policy;
use crate::kv::policy::cluster_version;
use crate::machine::At;
use crate::users::Principal;
use crate::users::roles::RoleChange;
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

        let (numbers, database, op) = match command {
            Administration::AddTokenKey(_) if principal != Principal::Node => {
                return Reply::Denied("only a node can add a key for tokens".into());
            }
            Administration::AddTokenKey(key) => {
                self.users.add_token_key(key);
                return Reply::Done;
            }
            Administration::ChangeRoles(numbers, change) => {
                return self.change_roles(at, principal, numbers, &change);
            }
            Administration::Import(numbers, body) => {
                return self.import(at, principal, numbers, &body);
            }
            Administration::Execute { session, seq, lowest_unanswered, database, op } => {
                let numbers = SessionSeq { session, seq, lowest_unanswered };
                (numbers, database, op)
            }
        };

        let cluster_quota = self.quota_bytes();
        let execute = || {
            let before = self.users.clone();
            let result = before.allow_all(principal).map(|()| match &op {
                DatabaseOp::ChangeUsers(change) => {
                    self.users.change_in(at.index, principal, database, change)
                }
                DatabaseOp::SetQuota { quota, policy } => {
                    let policy = policy.and_then(Policy::from_number);
                    self.keyspace.configure(database, *quota, policy, cluster_quota)
                }
            });
            let reply = match result {
                Ok(Ok(())) => Reply::Done,
                Ok(Err(why)) => Reply::Refused(why),
                Err(why) => Reply::Denied(why),
            };
            let record = audit::database_op(&op, database, principal, &before, &reply);
            self.local.audited.push(record);
            reply
        };

        let reply = self.sessions.execute_once(at, principal, numbers, &self.limits, execute);
        self.limit_replies();
        reply
    }

    fn change_roles(
        &mut self,
        at: At,
        principal: Principal,
        numbers: SessionSeq,
        change: &RoleChange,
    ) -> Reply {
        let execute = || {
            let before = self.users.clone();
            let allowed = before.allow_role_change(principal, change);
            let reply = match allowed.map(|()| self.users.change_roles(at.index, principal, change))
            {
                Ok(Ok(())) => Reply::Done,
                Ok(Err(why)) => Reply::Refused(why),
                Err(why) => Reply::Denied(why),
            };
            self.local.audited.push(audit::role_change(change, principal, &before, &reply));
            reply
        };

        let reply = self.sessions.execute_once(at, principal, numbers, &self.limits, execute);
        self.limit_replies();
        reply
    }

    pub(super) fn list_roles(&self, principal: Principal) -> Reply {
        match self.users.allow_any(principal) {
            Ok(()) => Reply::Value(Some(codec::to_bytes(&self.users.list_roles(principal)))),
            Err(why) => Reply::Denied(why),
        }
    }

    pub(super) fn list_database_grants(&self, principal: Principal) -> Reply {
        if let Err(why) = self.users.allow_any(principal) {
            return Reply::Denied(why);
        }
        let grants = self.users.told_database_grants(principal);
        Reply::Value(Some(codec::to_bytes(&grants)))
    }
}
