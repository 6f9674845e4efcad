//! Other client actions: crashing, steady reads, and requesting snapshots, quotas and leadership
//! transfers.

use std::time::Duration;

use super::Client;
use crate::sim::check::quota::used_bytes;
use crate::sim::node::{Packet, Waiter};
use crate::sim::world::World;
use crate::sim::world::trace::trace;
use raftkv::kv::{Command, Maintenance, Query, Quota};
use raftkv::wire::client::Ask;

/// The `known` field of a query that a follower may answer.
const ANY_NODE: u64 = 0xa0 << 56;

impl World {
    /// Sends a node an extra read, because the clients read too rarely at a slow follower to expose
    /// a stale reply. No client receives the reply; only
    /// [`PendingReads`](crate::sim::check::PendingReads) checks it.
    pub(in crate::sim) fn read_at(&mut self, server: usize) {
        self.last_id += 1;
        let from = Waiter { client: 0, attempt: self.last_id };
        let ask = Ask::Query(Query::Get { key: "unwritten".into() }.to_bytes());
        self.arrive(server, Packet::Request { from, timeout: 1_000_000, ask, known: ANY_NODE });
    }

    /// Crashes a client, and starts a new one with its own session. Requests in flight may still be
    /// executed.
    pub(in crate::sim) fn client_dies(&mut self, c: usize) {
        trace!(self, "client {c} crashes");
        let fresh = Client::drawn(&self.plan, &mut self.random);
        let old = std::mem::replace(&mut self.clients[c], fresh);
        self.clients[c].incarnation = old.incarnation + 1;
        // An idle client may have closed its sessions first.
        for session in old.dispatcher.sessions().filter(|_| old.is_idle()) {
            let ask = Ask::Submit(Command::CloseSession { session }.to_bytes());
            self.repeat(c, &ask);
        }
        for _ in 0..self.plan.concurrency {
            self.think(c);
        }
    }

    /// Asks a node for a snapshot.
    pub(in crate::sim) fn ask_for_snapshot(&mut self, server: usize) {
        let nobody = Waiter { client: 0, attempt: 0 };
        self.request(nobody, server, 0, Duration::from_secs(1), Ask::Snapshot);
    }

    /// Asks a node to set the quota, mostly to about what the store holds.
    pub(in crate::sim) fn ask_for_quota(&mut self, server: usize) {
        let used = used_bytes(self.checks.latest());
        let near = Quota::Bytes(self.random.between(used * 3 / 4, used * 5 / 4));
        let quotas = [near, near, Quota::Automatic, Quota::Unlimited];
        let ask = Ask::Submit(Maintenance::Quota(*self.random.pick(&quotas)).to_bytes());
        let nobody = Waiter { client: 0, attempt: 0 };
        self.request(nobody, server, 0, Duration::from_secs(1), ask);
    }

    /// Asks a random node to transfer leadership.
    pub(in crate::sim) fn ask_for_transfer(&mut self) {
        let server = self.random.below(self.nodes.len() as u64) as usize;
        let to = self.random.between(1, self.nodes.len() as u64);
        let to = self.random.chance(0.5).then_some(to);
        let nobody = Waiter { client: 0, attempt: 0 };
        self.request(nobody, server, 0, Duration::from_secs(1), Ask::Transfer(to));
    }
}
