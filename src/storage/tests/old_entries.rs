//! Reading the log for a follower while it is compacted.

use super::story::*;
use super::*;
use crate::raft::LogRead;

#[test]
fn a_read_continues_after_the_segment_of_its_cursor_is_removed() {
    let (mut storage, _) = open(&SimDisk::new(1));
    // Five entries fill a segment.
    (1..=12).for_each(|index| storage.write(&write(1, index, 1, 100)).unwrap());
    let mut reader = storage.old_entries();
    let mut read = |from, last, max_bytes| {
        let mut read = LogRead { to: 2, from, max_bytes, terms: Default::default() };
        read.terms.push(id(1, last));
        let entries = reader.read(&read).ok()?;
        Some(Vec::from_iter(entries.iter().map(|entry| entry.id.index)))
    };
    assert_eq!(read(4, 5, usize::MAX), Some(vec![4, 5]));
    take(&storage.snapshots(), id(1, 5), 100).unwrap();
    assert!(storage.cut(5).unwrap() > 0);
    let two = 2 * entry(1, 1, 100).weight();
    assert_eq!(read(6, 12, two), Some(vec![6, 7]), "the follower needs a snapshot");
    assert_eq!(read(8, 12, two - 1), Some(vec![8]));
    assert_eq!(read(9, 12, 0), Some(vec![9]));
    assert_eq!(read(5, 12, two), None);
}
