//! The etcd workload. Clients send etcd requests in place of the others, and `watch` follows their
//! changes. At the end, `check` compares all that they saw with an independent `model`.

mod check;
mod model;
mod watch;

use std::collections::BTreeMap;

use bytes::Bytes;

use super::client::history::Action;
use super::world::World;
use super::world::random::Random;
use raftkv::kv::{Comparison, Reply, Revision};
use raftkv::machine::StateMachine;
use raftkv::testkit::etcd::{self, Compare, Keys, Op, Put, Range, Request, Test, Txn};

/// The cluster version that etcd requests need.
pub(super) const CLUSTER_VERSION: u32 = 6;
/// One id that could be a revision, one that could not, and a negative one.
const LEASES: [i64; 3] = [30, 1 << 60, -5];
const KEYS: [&str; 7] = ["a", "b/1", "b/2", "b/3", "b/4", "c", "d"];

/// What the etcd clients of a run know.
#[derive(Default)]
pub(super) struct Clients {
    /// The highest revision in any reply.
    newest: Revision,
    /// The revision of the last acknowledged compaction.
    compacted: Revision,
    watchers: Vec<watch::Watcher>,
    /// What the watchers were told.
    claims: Vec<watch::Claim>,
    /// How often each kind of event occurred.
    pub occurred: BTreeMap<&'static str, u64>,
}

impl Clients {
    pub fn note(&mut self, request: &Request, reply: &Reply) {
        if let Some(Ok(response)) = etcd::decode(reply) {
            self.newest = self.newest.max(response.revision);
            if let Request::Compact(revision) = request {
                self.compacted = self.compacted.max(*revision);
            }
        }
    }

    fn count(&mut self, what: &'static str, times: usize) {
        *self.occurred.entry(what).or_default() += times as u64;
    }

    /// Mostly a recent revision; sometimes one at the last compaction, or in the future.
    fn draw_revision(&self, random: &mut Random) -> Revision {
        let revision = match random.below(10) {
            0 => self.newest + random.below(10),
            1 => (self.compacted + random.below(3)).saturating_sub(1),
            _ => self.newest.saturating_sub(random.below(60)),
        };
        revision.max(1)
    }
}

impl World {
    /// Draws an etcd request. Every written value is unique.
    pub(super) fn draw_etcd_action(&mut self) -> Action {
        if self.checks.latest().level() < CLUSTER_VERSION {
            return Action::Get(KEYS[0].into());
        }
        if self.draws_first_lease() {
            let id = LEASES[0];
            return Action::Etcd(Request::Grant { id, ttl_s: 2 });
        }
        if self.draws_early_renewal() {
            let count = self.random.between(1, 2);
            // The last lease is left out, so that it can expire.
            let ids = (0..count).map(|_| *self.random.pick(&LEASES[..2]));
            return Action::Etcd(Request::Renew(ids.collect()));
        }
        let (random, clients) = (&mut self.random, &self.etcd);
        let lease = *random.pick(&LEASES);
        let value = Bytes::from(format!("<{}>", self.history.len()));
        let put = |random: &mut Random, key: &'static str| {
            Op::Put(Put {
                key: key.into(),
                value: Some(value.clone()),
                lease: Some(if random.chance(0.4) { lease } else { 0 }),
                with_previous: true,
            })
        };
        let range = |random: &mut Random, revision| {
            Op::Range(Range {
                keys: draw_keys(random),
                limit: random.below(4),
                revision,
                ..Range::default()
            })
        };
        let (key, revision) = (*random.pick(&KEYS[1..]), clients.draw_revision(random));
        Action::Etcd(match random.below(100) {
            0..28 => Request::Op(put(random, key)),
            28..34 => Request::Op(Op::Delete { keys: draw_keys(random), with_previous: true }),
            34..46 => Request::Op(Op::Txn(Txn {
                compares: vec![Compare {
                    keys: Keys::one(key),
                    is: Comparison::Less,
                    test: Test::Modified(revision.cast_signed()),
                }],
                success: vec![put(random, key), put(random, KEYS[0]), range(random, 0)],
                failure: vec![range(random, 0)],
            })),
            46..52 => Request::Op(range(random, 0)),
            52..82 => Request::Op(range(random, revision)),
            82..84 => Request::Compact(revision),
            84..92 => Request::Grant { id: lease, ttl_s: random.between(2, 3).cast_signed() },
            92..94 => Request::Revoke(lease),
            94..96 => Request::Renew(vec![lease]),
            _ => Request::TimeToLive { id: lease, with_keys: true },
        })
    }
}

fn draw_keys(random: &mut Random) -> Keys {
    match random.below(4) {
        0 => Keys::prefix(""),
        1 => Keys::prefix("b/"),
        _ => Keys::one(*random.pick(&KEYS)),
    }
}
