//! Dispatches the requests that are one command each, and reports them to the [sampler]. A Redis
//! request is a batch, whose executor reports each of its commands.

use bytes::Bytes;

use super::Kv;
use crate::kv::api::administration::{
    self, FIRST_REVISION_QUERY, GRANTS_QUERY, LATEST_TIME_QUERY, LIMITS_QUERY, ROLES_QUERY,
};
use crate::kv::api::changed_keys::CHANGED_KEYS_QUERY;
use crate::kv::api::command::Reply;
use crate::kv::api::key_sizes::SIZES_QUERY;
use crate::kv::api::logged::Logged;
use crate::kv::describe::sampled;
use crate::kv::policy::{budget, cluster_version};
use crate::load::sampler;
use crate::machine::At;
use crate::users::{Principal, Users};

impl Kv {
    #[inline(always)]
    pub(super) fn apply_single(&mut self, at: At, command: &Bytes, logged: Logged) -> Reply {
        let mark = budget::Mark::now();
        let may_change_keys = !matches!(logged, Logged::Maintenance(..) | Logged::Reads(_));
        let reply = match logged {
            Logged::Native => self.with_history_credit(|kv| kv.apply_native(at, command)),
            Logged::Etcd(envelope) => self.with_history_credit(|kv| kv.apply_etcd(at, &envelope)),
            Logged::Redis(_) => unreachable!("a Redis request is a batch"),
            Logged::Maintenance(principal, command) => self.maintain(principal, command),
            Logged::Administration(principal, command) => {
                self.with_history_credit(|kv| kv.administer(at, principal, command))
            }
            Logged::Reads(reads) => self.apply_reads(at, command, &reads),
        };

        if may_change_keys {
            self.publish_notices();
        }
        sampler::note(mark.work() + command.len() as u64, || sampled::command(command));
        reply
    }

    /// Moves the current command's notices to the feed.
    #[inline(always)]
    fn publish_notices(&mut self) {
        if self.version >= cluster_version::V5_REDIS {
            self.keyspace.take_notices(&mut self.local.notices);
        } else {
            self.keyspace.db0.move_notices(&mut self.local.notices);
        }
        self.local.feed.push(self.last.index, &self.local.notices, self.limits.history_bytes);
        self.local.notices.clear();
        self.local.notices.shrink_to(4096);
    }

    /// `body` is the query without its principal. `None` if the answer needs more `room`.
    #[inline(always)]
    pub(super) fn query_single(
        &self,
        now_ms: u64,
        query: &Bytes,
        (principal, body): (Principal, &[u8]),
        room: usize,
    ) -> Option<Reply> {
        let mark = budget::Mark::now();
        let reply = match body {
            _ if body.first() != Some(&administration::PREFIX) => {
                self.query_native(now_ms, query, room)
            }
            GRANTS_QUERY => Some(self.list(principal, Users::told_database_grants)),
            LIMITS_QUERY => Some(self.list(principal, Users::told_limits)),
            ROLES_QUERY => Some(self.list(principal, Users::list_roles)),
            FIRST_REVISION_QUERY => Some(self.first_revision(principal)),
            LATEST_TIME_QUERY => Some(self.latest_time(now_ms, principal)),
            _ if let Some(body) = body.strip_prefix(CHANGED_KEYS_QUERY) => {
                self.changed_keys(principal, body, room)
            }
            _ if let Some(body) = body.strip_prefix(SIZES_QUERY) => {
                self.key_sizes(principal, body, room)
            }
            _ => self.query_native(now_ms, query, room),
        };
        let is_call = reply.is_some();
        sampler::note(mark.work(), || sampled::query(query).counted_if(is_call));
        reply
    }
}
