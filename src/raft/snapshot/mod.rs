//! Snapshot bookkeeping: the latest snapshot, and the queues of chunks to send and store (paper 7).
//! [`sender`] paces the transfer to one follower.
//!
//! The core tracks only offsets. The caller does the file I/O, so that heartbeats never wait for
//! it, and reports a complete, verified and durable snapshot with `Raft::install`. The queues are
//! volatile: a dropped chunk is retransmitted.

pub(crate) mod sender;

use std::collections::VecDeque;

use bytes::Bytes;

use super::entry::SnapshotMeta;
use super::message::{Envelope, Message};
use super::types::{DirectoryId, EntryId, Index, NodeId, Term};
use sender::StoredSnapshot;

/// Snapshots past this index are dropped, so that `index + 1` cannot overflow. Entries need no such
/// bound, because they are consecutive.
const MAX_INDEX: Index = Index::MAX / 2;

/// The limit on received chunks that await the disk. Further ones are dropped and later resent.
const MAX_WAITING: usize = 16;

/// A request to read a snapshot chunk and send it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ChunkRequest {
    /// The id of this node, which sends the chunk.
    pub from: NodeId,
    /// This node's data directory.
    pub from_dir: DirectoryId,
    /// The follower that needs the chunk.
    pub to: NodeId,
    /// The data directory that the configuration has for the follower.
    pub to_dir: Option<DirectoryId>,
    /// This node's term when it asked for the chunk; durable.
    pub term: Term,
    /// The snapshot to read.
    pub snapshot: StoredSnapshot,
    /// Where in its file the chunk begins, in bytes.
    pub offset: u64,
    /// How many bytes the chunk has: at least 1, and none past the end of the file.
    pub length: u64,
}

impl ChunkRequest {
    /// The message with the data that was read.
    ///
    /// # Panics
    /// If there is more data than was asked for, or less.
    pub fn message(self, data: Bytes) -> Envelope {
        assert_eq!(data.len() as u64, self.length, "the chunk has the wrong length");
        Envelope {
            from: self.from,
            from_dir: self.from_dir,
            to: self.to,
            to_dir: self.to_dir,
            term: self.term,
            message: Message::Snapshot {
                meta: self.snapshot.meta,
                bytes: self.snapshot.bytes,
                offset: self.offset,
                data,
            },
        }
    }
}

/// A received snapshot chunk, to be stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SnapshotChunk {
    /// The snapshot's last entry, timestamp and configuration.
    pub meta: SnapshotMeta,
    /// The size of its whole file, in bytes.
    pub bytes: u64,
    /// The offset of `data` in the file.
    pub offset: u64,
    /// The data; never empty, and none of it past the end of the file.
    pub data: Bytes,
}

/// Identifies a received chunk.
#[derive(Debug, PartialEq, Eq)]
struct ChunkId {
    /// The last entry of the snapshot.
    last: EntryId,
    /// The size of the snapshot's file: another leader's file of the same snapshot may differ.
    bytes: u64,
    /// Where in the file the chunk begins.
    offset: u64,
}

impl SnapshotChunk {
    fn id(&self) -> ChunkId {
        ChunkId { last: self.meta.last, bytes: self.bytes, offset: self.offset }
    }

    /// Whether a correct leader of this term could have sent it.
    pub(crate) fn is_valid(&self, current_term: Term) -> bool {
        // A leader has no entry of a later term.
        let EntryId { term, index } = self.meta.last;
        let is_entry = (1..=current_term).contains(&term) && index <= MAX_INDEX;

        // The members are those as of that entry.
        let logged = &self.meta.configuration;
        let is_configuration_valid =
            logged.index <= index && logged.configuration.validate().is_ok();

        let end = self.offset.checked_add(self.data.len() as u64);
        let is_within_file = !self.data.is_empty() && end.is_some_and(|end| end <= self.bytes);
        is_entry && is_configuration_valid && is_within_file
    }
}

#[derive(Debug)]
pub(crate) struct Snapshots {
    /// The latest intact snapshot on disk. Its last entry is committed.
    newest: Option<StoredSnapshot>,
    /// Distinct chunks to read, bounded by the followers' windows.
    requests: VecDeque<ChunkRequest>,
    /// Distinct chunks to store, in arrival order; at most [`MAX_WAITING`].
    received: VecDeque<SnapshotChunk>,
    /// Chunks that the caller is storing, oldest first.
    being_stored: VecDeque<ChunkId>,
    /// A snapshot that the state machine must restore before applying further entries.
    pub to_install: Option<SnapshotMeta>,
    /// Whether a follower needs a newer snapshot than there is. Set until the next output.
    wanted: bool,
}

impl Snapshots {
    pub fn new(newest: Option<StoredSnapshot>) -> Self {
        Self {
            newest,
            requests: VecDeque::new(),
            received: VecDeque::new(),
            being_stored: VecDeque::new(),
            to_install: None,
            wanted: false,
        }
    }

    /// The newest snapshot on this node's disk.
    pub fn newest(&self) -> Option<&StoredSnapshot> {
        self.newest.as_ref()
    }

    /// The latest snapshot if it reaches the log's `base`; otherwise requests a new one. A gap can
    /// arise because fully replicated entries are evicted without a snapshot.
    pub fn reaching(&mut self, base: Index) -> Option<StoredSnapshot> {
        let newest = self.newest.as_ref();
        let reaching = newest.filter(|newest| newest.meta.last.index >= base);
        self.wanted |= reaching.is_none();
        reaching.cloned()
    }

    /// Forgets `gone`, but not a file that has replaced it, even one with the same last entry.
    pub fn forget(&mut self, gone: &StoredSnapshot) {
        self.newest.take_if(|newest| newest == gone);
    }

    /// Records a snapshot unless it is older: local and received ones may complete in any order.
    pub fn record_stored(&mut self, snapshot: StoredSnapshot) {
        let index = |stored: &StoredSnapshot| stored.meta.last.index;
        if self.newest.as_ref().map(index) < Some(index(&snapshot)) {
            self.newest = Some(snapshot);
        }
    }

    /// Queues a chunk to send, once: retransmissions would otherwise swamp a slow disk.
    pub fn request(&mut self, request: ChunkRequest) {
        if !self.requests.contains(&request) {
            self.requests.push_back(request);
        }
    }

    /// Cancels the chunks queued for `to`, except those of the `needed` snapshot from its offset.
    pub fn keep_requests(&mut self, to: NodeId, needed: Option<(EntryId, u64)>) {
        self.requests.retain(|request| {
            let requested = request.snapshot.meta.last;
            let needs = |(last, from): (EntryId, u64)| requested == last && request.offset >= from;
            request.to != to || needed.is_some_and(needs)
        });
    }

    pub fn has_request(&self) -> bool {
        !self.requests.is_empty()
    }

    pub fn take_request(&mut self) -> Option<ChunkRequest> {
        self.requests.pop_front()
    }

    /// Queues a chunk to store, unless the queue is full. Duplicates of a pending chunk are dropped
    /// so that they cannot swamp a slow disk; the original is acknowledged once stored.
    pub fn receive(&mut self, chunk: SnapshotChunk) {
        let id = chunk.id();
        let waits = self.received.iter().any(|other| other.id() == id);
        if !waits && !self.being_stored.contains(&id) && self.received.len() < MAX_WAITING {
            self.received.push_back(chunk);
        }
    }

    /// Returns whether a follower needs a newer snapshot, and clears the request.
    pub fn take_wanted(&mut self) -> bool {
        std::mem::take(&mut self.wanted)
    }

    pub fn has_received(&self) -> bool {
        !self.received.is_empty()
    }

    pub fn take_received(&mut self) -> VecDeque<SnapshotChunk> {
        let chunks = std::mem::take(&mut self.received);
        self.being_stored.extend(chunks.iter().map(SnapshotChunk::id));
        chunks
    }

    /// The caller has finished with the oldest chunk.
    pub fn finish_oldest_chunk(&mut self) {
        self.being_stored.pop_front();
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::LoggedConfiguration;

    fn stored(index: Index, bytes: u64) -> StoredSnapshot {
        let last = EntryId { term: 1, index };
        let meta = SnapshotMeta { last, time_ms: 0, configuration: LoggedConfiguration::default() };
        StoredSnapshot { meta, bytes }
    }

    /// The disk keeps the first file too, and chunks are cut by its size.
    #[test]
    fn only_a_snapshot_of_more_entries_replaces_the_newest() {
        for (index, expected) in [(4, stored(5, 100)), (5, stored(5, 100)), (6, stored(6, 200))] {
            let mut snapshots = Snapshots::new(Some(stored(5, 100)));
            snapshots.record_stored(stored(index, 200));
            assert_eq!(snapshots.newest(), Some(&expected));
        }
    }

    #[test]
    fn a_bounded_number_of_received_chunks_waits_for_the_disk() {
        let mut snapshots = Snapshots::new(None);
        let StoredSnapshot { meta, bytes } = stored(5, 1000);
        for offset in 0..2 * MAX_WAITING as u64 {
            let data = Bytes::from_static(b"x");
            snapshots.receive(SnapshotChunk { meta: meta.clone(), bytes, offset, data });
        }

        let waiting = snapshots.take_received();
        assert!(waiting.iter().map(|chunk| chunk.offset).eq(0..MAX_WAITING as u64));
    }
}
