//! Draws the clients' operations: every kind that the store supports, on a few keys. Every written
//! value is unique, so a read identifies the write that it saw.

pub(crate) mod redis;
mod transactions;

use bytes::Bytes;

use super::APPEND_KEYS;
use super::history::Action;
use crate::sim::world::World;
use raftkv::kv::{Op, Scan};
use raftkv::machine::StateMachine;

pub(crate) use transactions::ACCOUNTS;

impl World {
    /// Draws a client's next operation.
    pub(crate) fn draw_action(&mut self, c: usize) -> Action {
        if self.plan.is_etcd {
            return self.draw_etcd_action();
        }
        if let Some(lease) = self.clients.iter().filter_map(|it| it.seen.lease).max()
            && self.draws_early_renewal()
        {
            return transactions::renewal(lease);
        }
        if self.draws_first_lease() {
            return transactions::grant();
        }
        let number = self.history.len();
        let filler = "x".repeat(self.random.below(self.plan.value_bytes) as usize);
        let value = Bytes::from(format!("<{number}{filler}>"));
        let append_key = self.random.below(self.plan.append_keys);
        let append_key = Bytes::from([APPEND_KEYS, append_key.to_string().as_bytes()].concat());
        let mixed_key = self.random.below(self.plan.mixed_keys);
        let key = Bytes::from(format!("m{mixed_key}"));
        let any_key = if self.random.chance(0.4) { append_key.clone() } else { key.clone() };
        // Every third client rarely writes, so that it stays with a partitioned leader and can
        // expose stale reads.
        let reads_mostly = c % 3 == 2 && self.random.chance(0.95);
        if self.checks.latest().level() >= redis::CLUSTER_VERSION && self.random.chance(0.5) {
            let op = redis::draw(&mut self.random, reads_mostly, number.to_string());
            return Action::Redis(op);
        }
        if self.has_transactions() && self.random.chance(0.3) {
            let (random, seen) = (&mut self.random, &self.clients[c].seen);
            return if reads_mostly || random.chance(0.3) {
                transactions::draw_read(random)
            } else {
                transactions::draw_transaction(random, seen, value)
            };
        }
        let kinds = if reads_mostly { 40 } else { 100 };
        let op = match self.random.below(kinds) {
            0..25 => return Action::Get(any_key),
            25..35 => return Action::Scan(self.draw_scan()),
            35..40 => Op::Get { key: any_key },
            40..60 => Op::Append { key: append_key, value },
            60..68 => Op::Append { key, value },
            68..83 => Op::Put { key, value },
            83..90 => Op::Delete { key },
            _ => {
                let expected = self.clients[c].seen.values.get(&key).cloned().unwrap_or(None);
                Op::Cas { key, expected, value }
            }
        };
        Action::Execute(op)
    }

    /// Whether to send a transaction. Before the cluster version allows them, a client occasionally
    /// sends one anyway.
    fn has_transactions(&mut self) -> bool {
        let in_force = self.checks.latest().level() > 1;
        in_force || (self.plan.max_version > 1 && self.in_fault_phase && self.random.chance(0.05))
    }

    fn draw_scan(&mut self) -> Scan {
        let scan = match self.random.below(3) {
            0 => Scan::all(),
            1 => Scan::prefix("m"),
            _ => Scan::range("a1", Some("m2".into())),
        };
        match self.random.below(3) {
            0 => scan.with_limit(self.random.between(1, 3) as u32),
            1 => scan.with_limit_bytes(self.random.between(1, 100) as u32),
            _ => scan,
        }
    }
}
