//! Checks that entries and snapshot chunks are not resent repeatedly when a link is merely slow.

use std::collections::{BTreeMap, BTreeSet};

use raftkv::raft::{Envelope, Index, Message, NodeId, Term};

use crate::sim::Failure;
use crate::sim::world::plan::Plan;

/// An entry is sent again if the follower has restarted and rejects it.
const MAX_ENTRY_COPIES: u64 = 2;
/// No chunk is resent, except for a window that was in flight when the follower restarted.
const MAX_CHUNK_COPIES: u64 = 1;

/// What leaders have sent to nodes that were up.
#[derive(Default)]
pub(crate) struct Copies {
    /// Keyed by the sender's term, the receiver and the receiver's incarnation.
    flows: BTreeMap<(Term, NodeId, u64), Flow>,
}

#[derive(Default)]
struct Flow {
    entries: Volume<Index>,
    /// Keyed by the snapshot's last index and the chunk's offset.
    chunks: Volume<(Index, u64)>,
}

#[derive(Default)]
struct Volume<K> {
    seen: BTreeSet<K>,
    distinct_bytes: u64,
    sent_bytes: u64,
}

impl<K: Ord> Volume<K> {
    fn add(&mut self, what: K, bytes: usize) {
        self.sent_bytes += bytes as u64;
        if self.seen.insert(what) {
            self.distinct_bytes += bytes as u64;
        }
    }

    fn check(&self, what: &str, to: NodeId, copies: u64, slack: u64) -> Result<(), Failure> {
        let (sent, distinct) = (self.sent_bytes, self.distinct_bytes);
        if sent <= copies * distinct + slack {
            return Ok(());
        }
        let detail = format!("node {to} was sent {sent} bytes for {distinct} bytes of {what}");
        Err(Failure::new("retransmission is bounded", detail))
    }
}

impl Copies {
    /// Records a message to this incarnation of a running node.
    pub fn note(&mut self, envelope: &Envelope, incarnation: u64) {
        let key = (envelope.term, envelope.to, incarnation);
        match &envelope.message {
            Message::Append { entries, .. } => {
                let volume = &mut self.flows.entry(key).or_default().entries;
                for entry in entries {
                    volume.add(entry.id.index, entry.weight());
                }
            }
            Message::Snapshot { meta, offset, data, .. } => {
                let volume = &mut self.flows.entry(key).or_default().chunks;
                volume.add((meta.last.index, *offset), data.len());
            }
            _ => {}
        }
    }

    pub fn check(&self, plan: &Plan) -> Result<(), Failure> {
        // The slack also covers the probes, which take one byte each.
        let slack = plan.snapshots.window_bytes + plan.snapshots.part_bytes;
        self.flows.iter().try_for_each(|((_, to, _), flow)| {
            flow.entries.check("entries", *to, MAX_ENTRY_COPIES, 0)?;
            flow.chunks.check("snapshots", *to, MAX_CHUNK_COPIES, slack)
        })
    }
}
