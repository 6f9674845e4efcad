//! Watches that begin with the present values, while other clients write.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use parking_lot::Mutex;
use proptest::prelude::*;

use crate::client::{Answered, CallError, Changeset, Clerk, Options, Stop, Transport};
use crate::kv::{Changed, Kv, Limits, Revision, Values, Watch};
use crate::raft::Index;
use crate::testkit::Cluster;
use crate::wire::client::Ask;

type State = BTreeMap<Bytes, Bytes>;

/// A transaction: for some keys, whether it puts or deletes them.
type Writes = BTreeMap<u8, bool>;

/// Another client, and the state after each of its transactions.
struct Writer {
    clerk: Clerk,
    planned: Vec<Writes>,
    states: Vec<(Revision, State)>,
}

impl Writer {
    fn write_next(&mut self) {
        let Some(writes) = self.planned.pop() else { return };
        let mut state = self.state_at(Revision::MAX);
        let value = Bytes::from(self.planned.len().to_string());
        let mut txn = self.clerk.txn().put("other", "");
        for (key, is_put) in writes {
            let key = Bytes::from(format!("k{key}"));
            txn = if is_put { txn.put(&key, &value) } else { txn.delete(&key) };
            state.remove(&key);
            state.extend(is_put.then(|| (key, value.clone())));
        }
        self.states.push((txn.commit().unwrap().revision, state));
    }

    fn state_at(&self, revision: Revision) -> State {
        let last = self.states.iter().rfind(|(at, _)| *at <= revision);
        last.map(|(_, state)| state.clone()).unwrap_or_default()
    }
}

/// Lets the writer run before each request, so that no two pages have the same revision.
struct Interleaved(Arc<dyn Transport>, Mutex<Writer>);

impl Transport for Interleaved {
    fn call(
        &self,
        server: &str,
        ask: &Ask,
        known: Index,
        timeout: Duration,
        stop: &Stop,
    ) -> Result<Answered, CallError> {
        self.1.lock().write_next();
        self.0.call(server, ask, known, timeout, stop)
    }
}

fn apply(state: &mut State, changeset: Changeset) {
    for change in changeset.changes {
        match change.now {
            Changed::Put { value, .. } => state.insert(change.key, value),
            _ => Some(state.remove(&change.key).expect("a deleted key was reported before")),
        };
    }
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(crate::testkit::scaled(8, 64)))]

    #[test]
    fn the_present_values_are_the_state_at_one_revision_and_every_later_change_follows(
        planned in prop::collection::vec(
            prop::collection::btree_map(0..10_u8, prop::bool::weighted(0.7), 3..8),
            4..16,
        ),
    ) {
        let cluster = Cluster::start(1, || Kv::new(Limits { max_scan_items: 2, ..Limits::default() }));
        let writer = Writer { clerk: cluster.clerk(), planned, states: Vec::new() };
        let transport = Arc::new(Interleaved(cluster.transport(), Mutex::new(writer)));
        let clerk = cluster.clerk_over(transport.clone(), [1], Options::default());

        let mut watcher = clerk.watch_present(Watch::prefix("k", 0)).unwrap();
        let mut state = State::new();
        let mut last = 0;
        loop {
            let changeset = watcher.next().unwrap().unwrap();
            prop_assert!(changeset.revision > last);
            last = changeset.revision;
            apply(&mut state, changeset);

            let mut writer = transport.1.lock();
            prop_assert_eq!(&state, &writer.state_at(last), "not the state at revision {}", last);
            while !writer.planned.is_empty() {
                writer.write_next();
            }
            if state == writer.state_at(Revision::MAX) {
                break;
            }
        }
    }
}

#[test]
fn a_range_without_keys_begins_with_an_empty_changeset() {
    let cluster = Cluster::of_stores(1);
    let clerk = cluster.clerk();
    let mut watcher = clerk.watch_present(Watch::key("k", 0)).unwrap();
    clerk.put("k", "v").unwrap();
    assert_eq!(watcher.next().unwrap().unwrap().changes, []);
    assert_eq!(watcher.next().unwrap().unwrap().changes[0].key, "k");
}

#[test]
fn a_watch_without_values_gets_no_present_values() {
    let cluster = Cluster::of_stores(1);
    let clerk = cluster.clerk();
    clerk.put("k", "v").unwrap();
    let watch = Watch { values: Values::None, ..Watch::key("k", 0) };
    let present = clerk.watch_present(watch).unwrap().next().unwrap().unwrap();
    assert_eq!(present.changes[0].now, Changed::Put { value: Bytes::new(), version: 1 });
}
