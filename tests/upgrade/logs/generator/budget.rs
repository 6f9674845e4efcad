//! Requests at the edge of the budget. Each edge is found by bisection, and logged as the first
//! request that is refused, followed by the last one that fits.

use std::collections::BTreeSet;

use bytes::Bytes;
use raftkv::kv::{Kv, Life, Maintenance, Quota, Reply, Step};
use raftkv::machine::StateMachine;
use raftkv::testkit::budget::{MAX_WORK, with_max_work};
use raftkv::testkit::etcd::Request;

use super::super::{encoded, exceeds_budget};
use super::redis::{Group, Job, TEMPLATES, Words, script};
use super::{Generator, Input, native};

/// The last offset of the padding, at each cluster version.
const PAD_V5: u64 = 8_320_000;
const PAD_V6: u64 = (8 << 20) - 8000;

/// The number in `low..high` for which `holds` is true, and false for the next one.
fn last_that_holds(mut low: u64, mut high: u64, holds: impl Fn(u64) -> bool) -> Option<u64> {
    if !holds(low) || holds(high) {
        return None;
    }
    while high - low > 1 {
        let middle = low.midpoint(high);
        if holds(middle) {
            low = middle;
        } else {
            high = middle;
        }
    }
    Some(low)
}

impl Generator {
    /// The reply that a command would get from this store. Records nothing.
    pub fn try_out(&self, mut store: Kv, command: &Bytes) -> Reply {
        let at = self.entry(command.clone()).at();
        let command = store.evaluate(at, command);
        store.apply(at, &command)
    }

    fn fits(&self, store: Kv, command: &Bytes) -> bool {
        !exceeds_budget(&encoded(&self.try_out(store, command)))
    }

    /// Logs a command with half the work that it needs, with one step too few, and with enough.
    fn at_work_limit(&mut self, command: impl Fn(&Self) -> Bytes) {
        let first = command(self);
        if !self.admits(&first) {
            return;
        }
        let exceeds = |work| !self.fits(with_max_work(self.store.clone(), work), &first);
        let Some(edge) = last_that_holds(1, 1 << 24, exceeds) else {
            self.submit(&first);
            return;
        };
        for work in [edge / 2, edge, edge + 1] {
            self.record(Input::MaxWork(work));
            self.submit(&command(self));
        }
        self.record(Input::MaxWork(MAX_WORK));
    }

    /// A transaction that uses up almost all of the real limit, plus `extra`, and then makes the
    /// call. The limit is on elements at cluster version 5, and on memory from version 6. The other
    /// commands are quick: they are charged for the size of `pad`, but do not touch its bytes.
    fn padded(&self, extra: u64, call: &Words) -> Bytes {
        let mut calls = Vec::new();
        if self.store.level() == 5 {
            let clear = |byte: u64| self.words(&format!("SETBIT pad {} 0", 8 * byte));
            calls.resize(76, clear(PAD_V5));
            calls.extend([clear(64 * (108_000 + extra)), call.clone()]);
        } else {
            calls.push(self.words(&format!("SETRANGE p {extra} x")));
            calls.extend((1..=8).map(|copy| self.words(&format!("COPY pad p{copy}"))));
            calls.extend([call.clone(), self.words("DEL p1 p2 p3 p4 p5 p6 p7 p8 p")]);
        }
        self.redis_command(&self.body(&[Job::transaction(calls)], 0))
    }

    /// The first template of each command.
    fn one_of_each(&self) -> Vec<(&'static Group, &'static str)> {
        let mut names = BTreeSet::new();
        let mut all = Vec::new();
        for group in &TEMPLATES.groups {
            for template in &group.commands {
                let words = self.words(template);
                if self.knows(&words) && names.insert(words[0].clone()) {
                    all.push((group, *template));
                }
            }
        }
        all
    }

    /// The edge reveals the elements or the memory that a call is charged, which no digest does.
    pub fn real_limit(&mut self) {
        self.maintain(Maintenance::Quota(Quota::Unlimited));
        self.maintain(Maintenance::MemoryLimit { bytes: Some(512 << 20) });
        let is_v5 = self.store.level() == 5;
        self.run(&format!("SETRANGE pad {} x", if is_v5 { PAD_V5 } else { PAD_V6 }));
        for (group, template) in self.one_of_each() {
            // These would remove the padding.
            if template.starts_with("FLUSH") || template.starts_with("SWAPDB") {
                continue;
            }
            let call = self.prepare(group, template);
            let fits = |extra| self.fits(self.store.clone(), &self.padded(extra, &call));
            let edge = last_that_holds(0, if is_v5 { 1 << 11 } else { 1 << 16 }, fits);
            for extra in edge.map_or(vec![0], |edge| vec![edge + 1, edge]) {
                self.submit(&self.padded(extra, &call));
            }
        }
        self.run("DEL pad");
    }

    pub fn work_limit(&mut self) {
        for (group, template) in self.one_of_each() {
            let call = self.prepare(group, template);
            let calls = vec![self.words("INCR first"), call.clone()];
            let job = match self.below(8) {
                0 => Job::single(script(&calls)),
                1..4 => Job::single(call),
                _ => Job::transaction(calls),
            };
            let body = self.body(&[job], 0);
            self.at_work_limit(|it| it.redis_command(&body));
        }
        for round in 0..80 {
            let request = Request::Op(self.etcd_op(2));
            self.at_work_limit(|it| it.etcd_command(&request));
            let put = |_| Step::Put { key: self.key(), value: self.value(), life: Life::AsBefore };
            // A short transaction is held to the budget only if it has a costly step.
            let op = if round % 20 == 0 {
                native::steps((0..300).map(put).collect())
            } else {
                self.op()
            };
            self.at_work_limit(|it| it.native_command(op.clone()));
        }
    }
}
