//! How the state machine applies an [import from etcd](crate::kv::etcd::import).

use super::{Kv, audit};
use crate::kv::SessionSeq;
use crate::kv::api::command::Reply;
use crate::kv::etcd::import::Import;
use crate::kv::keyspace::guard::Guard;
use crate::kv::policy::cluster_version;
use crate::kv::store::STEP_GROWTH;
use crate::machine::At;
use crate::users::Principal;
use crate::wire::codec;

impl Kv {
    pub(super) fn import(
        &mut self,
        first: At,
        principal: Principal,
        numbers: SessionSeq,
        body: &[u8],
    ) -> Reply {
        let import = self
            .users
            .allow_all(principal)
            .map_err(Reply::Denied)
            .and_then(|()| Import::decode(body).map_err(Reply::Refused));
        if let Ok(import) = &import {
            self.skip_to(import.last_revision(first.index));
        }

        let at = self.last;
        let quota = self.quota_bytes();
        let execute = || {
            let import = match import {
                Ok(import) => import,
                Err(reply) => return reply,
            };

            let keyspace = &mut self.keyspace;
            let limits = &self.limits;
            // A key's name is also in the index of a lease.
            let max_growth = 2 * body.len() as u64 + import.len() as u64 * STEP_GROWTH;
            let guard = Guard::new(keyspace, quota, || Some(max_growth));
            let before = keyspace.db0.clone();
            let result = import.execute(&mut keyspace.db0, first, limits);
            let result =
                result.and_then(|compacted| guard.fit(keyspace, at, limits).map(|()| compacted));
            if result.is_err() {
                keyspace.db0 = before;
            }
            guard.finish(keyspace, result.is_err());

            if let (Ok(Some(revision)), Some(state)) = (&result, &mut self.etcd) {
                state.compacted = *revision;
                self.local.audited.push(audit::compaction(principal, &self.users, *revision));
            }
            result.map_or_else(Reply::Refused, |_| Reply::Done)
        };

        let reply = self.sessions.execute_once(at, principal, numbers, &self.limits, execute);
        self.limit_replies();
        self.extend_history();
        reply
    }

    /// Gives the current command this revision, and continues the history from there.
    fn skip_to(&mut self, revision: u64) {
        if let (skipped @ 1.., Some(state)) = (revision - self.last.index, &mut self.maintenance) {
            state.offset += skipped;
            state.imported += skipped;
            self.last.index = revision;
            self.local.offset_since = self.last().index;
        }
    }

    pub(super) fn first_revision(&self, principal: Principal) -> Reply {
        let details = self.keyspace.db0.details();
        let details = details.filter(|_| self.version >= cluster_version::V7_DATABASES);
        match (self.users.allow_all(principal), details) {
            (Err(why), _) => Reply::Denied(why),
            (_, None) => Reply::NotYet,
            (_, Some(details)) => Reply::Value(Some(codec::to_bytes(&details.since))),
        }
    }
}
