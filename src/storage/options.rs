//! Sizes of log segments and snapshot pieces.

/// How many bytes of the state each piece holds, except for the last one.
pub(in crate::storage) const PIECE: usize = 64 << 10;

/// A disk holds at least this many segments, unless they would be smaller than [`MIN_SEGMENT`].
const SEGMENTS_PER_DISK: u64 = 16;
const MIN_SEGMENT: u64 = 1 << 20;

/// Sizes and sync intervals of the files of the log and of snapshots, in bytes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Options {
    /// The size of a segment, which is one file of the log, in bytes. A record that would exceed
    /// this size begins the next segment. A record that is larger than a whole segment gets a
    /// segment as large as it needs. On a small disk, segments are smaller.
    pub segment_bytes: u64,
    /// How many bytes of zeros the log writes at a time after its last record, to have space for
    /// the next records. Each time costs one more sync. Only the first segment needs this, and
    /// segments whose file was not prepared in full by `Spares`.
    pub allocate_bytes: u64,
    /// How many bytes of the state one piece of a new snapshot holds: 1 to 65536. Each piece is
    /// compressed and has a checksum of its own.
    pub snapshot_piece_bytes: usize,
    /// A snapshot's file is synced each time it has grown by this many bytes. If the whole file
    /// were synced once at its end, the log's syncs would have to wait for that long sync.
    pub snapshot_sync_bytes: u64,
}

impl Default for Options {
    fn default() -> Self {
        Self::of_sizes(16 << 20, 1 << 20)
    }
}

impl Options {
    /// Options with the given sizes of a segment and of an allocation, in bytes; snapshots have the
    /// default sizes.
    pub const fn of_sizes(segment_bytes: u64, allocate_bytes: u64) -> Self {
        Self {
            segment_bytes,
            allocate_bytes,
            snapshot_piece_bytes: PIECE,
            snapshot_sync_bytes: 512 << 10,
        }
    }

    /// Shrinks the segments for a disk with `bytes` of space. No snapshot frees the current segment
    /// and two spares, so they must fit in the quarter of the disk that is reserved for the log.
    pub(super) fn within(mut self, bytes: u64) -> Self {
        let max_segment_bytes = (bytes / SEGMENTS_PER_DISK / MIN_SEGMENT).max(1) * MIN_SEGMENT;
        self.segment_bytes = self.segment_bytes.min(max_segment_bytes);
        self
    }
}
