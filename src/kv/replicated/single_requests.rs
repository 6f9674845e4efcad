//! Dispatches the requests that are one command each, and reports them to the [sampler]. A Redis
//! request is a batch, whose executor reports each of its commands.

use bytes::Bytes;

use super::Kv;
use crate::kv::api::administration::{FIRST_REVISION_QUERY, GRANTS_QUERY, ROLES_QUERY};
use crate::kv::api::changed_keys::CHANGED_KEYS_QUERY;
use crate::kv::api::command::Reply;
use crate::kv::api::key_sizes::SIZES_QUERY;
use crate::kv::api::logged::Logged;
use crate::kv::describe::sampled;
use crate::kv::policy::{budget, cluster_version};
use crate::load::sampler;
use crate::machine::{At, StateMachine};
use crate::users::Principal;

impl Kv {
    #[inline]
    pub(super) fn apply_single(&mut self, at: At, command: &Bytes, logged: Logged) -> Reply {
        let (reply, work) = budget::measure(|| self.execute_single(at, command, logged));
        sampler::note(work + command.len() as u64, true, || sampled::command(command));
        reply
    }

    #[inline]
    fn execute_single(&mut self, at: At, command: &Bytes, logged: Logged) -> Reply {
        let reply = match logged {
            Logged::Native => self.earning_history(|kv| kv.apply_native(at, command)),
            Logged::Etcd(envelope) => self.earning_history(|kv| kv.apply_etcd(at, &envelope)),
            Logged::Redis(_) => unreachable!("a Redis request is a batch"),
            Logged::Maintenance(principal, command) => return self.maintain(principal, command),
            Logged::Administration(principal, command) => {
                self.earning_history(|kv| kv.administer(at, principal, command))
            }
            Logged::Reads(reads) => return self.apply_reads(at, command, &reads),
        };

        if self.version >= cluster_version::V5_REDIS {
            self.keyspace.take_notices(&mut self.local.notices);
        } else {
            self.keyspace.db0.move_notices(&mut self.local.notices);
        }
        self.local.feed.push(self.last.index, &self.local.notices, self.limits.history_bytes);
        self.local.notices.clear();
        self.local.notices.shrink_to(4096);
        reply
    }

    /// `None` if the answer needs more `room`.
    #[inline]
    pub(super) fn query_single(&self, now_ms: u64, query: &Bytes, room: usize) -> Option<Reply> {
        let (reply, work) = budget::measure(|| match Principal::read(query) {
            Ok((principal, GRANTS_QUERY)) => Some(self.list_database_grants(principal)),
            Ok((principal, ROLES_QUERY)) => Some(self.list_roles(principal)),
            Ok((principal, FIRST_REVISION_QUERY)) => Some(self.first_revision(principal)),
            Ok((principal, query)) if let Some(body) = query.strip_prefix(CHANGED_KEYS_QUERY) => {
                self.changed_keys(principal, body, room)
            }
            Ok((principal, query)) if let Some(body) = query.strip_prefix(SIZES_QUERY) => {
                self.key_sizes(principal, body, room)
            }
            _ => self.query_native(now_ms, query, room),
        });
        let work = work + reply.as_ref().map_or(0, Self::weight) as u64;
        sampler::note(work, reply.is_some(), || sampled::query(query));
        reply
    }
}
