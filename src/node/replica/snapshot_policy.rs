//! Decides when to take a snapshot.

/// A snapshot is late once 1/`LATE` of the next one's threshold is applied. It is then written at
/// full speed, because state that changes meanwhile is in memory twice.
const LATE: u64 = 16;

/// Counts the bytes of entries that were applied since the last snapshot.
#[derive(Debug, Default)]
pub(crate) struct SnapshotPolicy {
    /// The minimum threshold; with `None`, snapshots are taken only on request.
    log_bytes: Option<u64>,
    /// The last snapshot's size. It raises the threshold, to bound write amplification.
    last_bytes: u64,
    applied: u64,
    in_progress: bool,
    /// A client, or the core for a follower, has asked for a snapshot.
    wanted: bool,
}

impl SnapshotPolicy {
    pub fn new(log_bytes: Option<u64>) -> Self {
        Self {
            log_bytes,
            ..Self::default()
        }
    }

    pub fn applied(&mut self, bytes: usize) {
        self.applied += bytes as u64;
    }

    pub fn is_due(&self) -> bool {
        let enough = self.enough();
        !self.in_progress && (self.wanted || enough.is_some_and(|bytes| self.applied >= bytes))
    }

    pub fn is_late(&self) -> bool {
        let enough = self.enough();
        self.in_progress && enough.is_some_and(|bytes| self.applied >= bytes.div_ceil(LATE))
    }

    /// The threshold in bytes of applied entries.
    fn enough(&self) -> Option<u64> {
        let bytes = self.log_bytes?;
        // At least one byte: with a threshold of 0 and nothing applied, there is nothing to save.
        Some(bytes.max(self.last_bytes).max(1))
    }

    /// Whether a snapshot is being taken, or asked for.
    pub fn is_pending(&self) -> bool {
        self.in_progress || self.wanted
    }

    pub fn want(&mut self) {
        self.wanted = true;
    }

    pub fn begun(&mut self) {
        self.in_progress = true;
        self.wanted = false;
        self.applied = 0;
    }

    /// A snapshot of this size, in bytes, is on disk.
    pub fn taken(&mut self, bytes: u64) {
        self.in_progress = false;
        self.last_bytes = bytes;
    }

    /// A snapshot of this size, in bytes, has come from the leader.
    pub fn installed(&mut self, bytes: u64) {
        self.last_bytes = bytes;
        self.applied = 0;
    }

    pub fn failed(&mut self) {
        self.in_progress = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn one_is_due_after_as_much_log_as_the_last_one_was_large() {
        let mut due = SnapshotPolicy::new(Some(100));
        due.applied(99);
        assert!(!due.is_due());
        due.applied(1);
        assert!(due.is_due());
        due.begun();
        due.applied(6);
        assert!(!due.is_late());
        due.applied(1);
        assert!(due.is_late());
        due.applied(993);
        assert!(!due.is_due(), "one is under way");
        due.taken(2000);
        assert!(!due.is_due());
        due.applied(1000);
        assert!(due.is_due());
    }

    #[test]
    fn without_anything_new_none_is_due() {
        let mut due = SnapshotPolicy::new(Some(0));
        assert!(!due.is_due());
        due.applied(1);
        assert!(due.is_due());
    }

    #[test]
    fn without_a_threshold_one_is_due_only_when_wanted() {
        let mut due = SnapshotPolicy::new(None);
        due.applied(usize::MAX / 2);
        assert!(!due.is_due());
        due.want();
        assert!(due.is_due());
        due.begun();
        due.failed();
        assert!(!due.is_due());
    }
}
