//! The header of every response.

use std::sync::OnceLock;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::time::Instant;

use ring::digest::{SHA256, digest};

use super::pb;
use crate::kv::Revision;
use crate::net::LocalNode;

/// How long the term is cached. An election takes longer, and Patroni leaves a node whose term is
/// behind.
const FRESH_US: u64 = 500;

pub(super) struct Headers {
    pub node: OnceLock<LocalNode>,
    /// A hash of the cluster's name.
    name: u64,
    start: Instant,
    /// In microseconds since `start`.
    fresh_until: AtomicU64,
    lineage: AtomicU64,
    member_id: AtomicU64,
    term: AtomicU64,
}

impl Headers {
    pub fn new(cluster: &str) -> Self {
        let hash = digest(&SHA256, cluster.as_bytes());
        let name = hash.as_ref().first_chunk().copied().unwrap_or_default();
        Self {
            node: OnceLock::new(),
            name: u64::from_le_bytes(name),
            start: Instant::now(),
            fresh_until: AtomicU64::new(0),
            lineage: AtomicU64::new(0),
            member_id: AtomicU64::new(0),
            term: AtomicU64::new(0),
        }
    }

    pub fn has_leader(&self) -> bool {
        self.node.get().is_some_and(|node| node.api.has_leader())
    }

    pub fn at(&self, revision: Revision) -> pb::ResponseHeader {
        let now = self.start.elapsed().as_micros() as u64;
        if now >= self.fresh_until.load(Acquire)
            && let Some((id, term, lineage)) = self.node.get().and_then(|node| node.api.identity())
        {
            self.member_id.store(id, Relaxed);
            self.term.fetch_max(term, Relaxed);
            self.lineage.store(lineage, Relaxed);
            self.fresh_until.store(now + FRESH_US, Release);
        }

        pb::ResponseHeader {
            // A restored cluster has another lineage, so clients forget the terms of the old one.
            cluster_id: self.name ^ self.lineage.load(Relaxed),
            member_id: self.member_id.load(Relaxed),
            revision: revision as i64,
            raft_term: self.term.load(Relaxed),
        }
    }
}
