//! What a client remembers from replies, for use in later operations.

use std::collections::BTreeMap;

use bytes::Bytes;

use super::history::Action;
use raftkv::kv::{LeaseId, Op, Outcome, Reply, Step, Transacted, Transaction};

#[derive(Default)]
pub(in crate::sim) struct Seen {
    /// The values of keys; `None`: the key was missing.
    pub values: BTreeMap<Bytes, Option<Bytes>>,
    /// The versions of keys; 0: the key was missing.
    pub versions: BTreeMap<Bytes, u64>,
    /// The lease that it was granted last.
    pub lease: Option<LeaseId>,
}

impl Seen {
    pub fn note(&mut self, action: &Action, reply: &Reply) {
        let (key, value) = match (action, reply) {
            (Action::Get(key) | Action::Execute(Op::Get { key }), Reply::Value(value)) => {
                (key, value.clone())
            }
            (Action::Execute(Op::Put { key, value }), Reply::Done) => (key, Some(value.clone())),
            (Action::Execute(Op::Cas { key, .. }), Reply::Swapped(Err(value))) => {
                (key, value.clone())
            }
            (Action::Execute(Op::Delete { key }), Reply::Deleted(_)) => (key, None),
            (
                Action::Execute(Op::Transact(transaction)) | Action::Read(transaction),
                Reply::Transacted(transacted),
            ) => return self.note_outcomes(transaction, transacted),
            _ => return,
        };
        self.values.insert(key.clone(), value);
    }

    fn note_outcomes(&mut self, transaction: &Transaction, transacted: &Transacted) {
        let steps = if transacted.held { &transaction.then } else { &transaction.otherwise };
        for (step, outcome) in steps.iter().zip(&transacted.outcomes) {
            match (step, outcome) {
                (Step::Get { key }, Outcome::Found(found)) => {
                    let version = found.as_ref().map_or(0, |found| found.version);
                    self.versions.insert(key.clone(), version);
                }
                (Step::Put { key, .. }, Outcome::Put(version)) => {
                    self.versions.insert(key.clone(), *version);
                }
                (_, Outcome::Granted(lease)) => self.lease = Some(*lease),
                _ => {}
            }
        }
    }
}
