//! Sending, receiving and writing snapshots.

use std::error::Error;
use std::io::Write;
use std::sync::Arc;

use super::disk::WatchedDisk;
use crate::node::disk::io_worker::{IoWorker, Stored, or_newest, stored_as};
use crate::node::snapshot::reader::ChunkReader;
use crate::node::snapshot::writer::is_superseded;
use crate::raft::{
    ChunkRequest, Configuration, EntryId, LoggedConfiguration, SnapshotChunk, SnapshotMeta,
};
use crate::storage::{
    Disk, Identity, Options, SimDisk, SnapshotInfo, Snapshots, Storage, StorageError, Unreadable,
};

/// The names of the snapshots' files.
fn snapshots_on(disk: &SimDisk) -> Vec<String> {
    let mut names = disk.list().unwrap();
    names.retain(|name| name.starts_with("snapshot-"));
    names
}

fn files() -> Snapshots {
    files_on(Arc::new(SimDisk::new(1)))
}

fn files_on(disk: Arc<dyn Disk>) -> Snapshots {
    let identity = Identity { cluster: "test".into(), node: 1, machine: "a machine".into() };
    let opened = Storage::open(disk, &identity, Options::default());
    opened.expect("a new directory opens").0.snapshots()
}

fn meta(index: u64) -> SnapshotMeta {
    SnapshotMeta {
        last: EntryId { term: 1, index },
        time_ms: 0,
        configuration: LoggedConfiguration::founding(Configuration::of_voters([1, 2, 3])),
    }
}

fn write(files: &Snapshots, index: u64) -> SnapshotInfo {
    let mut file = files.create(meta(index)).unwrap();
    file.write_all(b"a state").unwrap();
    file.finish().unwrap()
}

fn part(of: &SnapshotInfo, offset: u64, data: bytes::Bytes) -> SnapshotChunk {
    SnapshotChunk { meta: of.meta.clone(), bytes: of.bytes, offset, data }
}

/// Stores a part, and if it is the last one, verifies the file and gives it its final name.
fn store(
    worker: &mut IoWorker,
    files: &Snapshots,
    part: SnapshotChunk,
) -> Result<Stored, StorageError> {
    match worker.store(files, part, || {}).1? {
        Stored::Complete(incoming) => or_newest(files, incoming.seal()?.place()),
        stored => Ok(stored),
    }
}

#[test]
fn a_snapshot_is_complete_after_its_last_chunk() {
    let (sender, receiver) = (files(), files());
    let info = write(&sender, 7);
    let read = |offset, max| sender.read_chunk(info.meta.last, offset, max).unwrap();
    let mut worker = IoWorker::default();
    let first = part(&info, 0, read(0, 5000));
    assert!(matches!(store(&mut worker, &receiver, first), Ok(Stored::Partly(5000))));
    let rest = part(&info, 5000, read(5000, usize::MAX));
    let stored = store(&mut worker, &receiver, rest);
    assert!(matches!(stored, Ok(Stored::Whole(stored)) if stored.meta == info.meta));
}

#[test]
fn a_transfer_pauses_on_a_full_disk_and_resumes_at_the_same_offset() {
    let disk = SimDisk::new(1);
    disk.report_free_bytes();
    let (sender, receiver) = (files(), files_on(Arc::new(disk.clone())));
    let info = write(&sender, 7);
    let chunk = |offset, max| {
        let data = sender.read_chunk(info.meta.last, offset, max).unwrap();
        part(&info, offset, data)
    };
    let mut worker = IoWorker::default();
    store(&mut worker, &receiver, chunk(0, 5000)).unwrap();
    let needed = disk.used_bytes() + info.bytes - 5000;
    disk.set_capacity(Some(needed - 1));
    let stored = store(&mut worker, &receiver, chunk(5000, usize::MAX));
    assert!(matches!(stored, Ok(Stored::Partly(5000))), "it starts over");
    let make_room = || disk.set_capacity(Some(needed));
    let (_, stored) = worker.store(&receiver, chunk(5000, usize::MAX), make_room);
    assert!(matches!(stored, Ok(Stored::Complete(_))));
}

#[test]
fn a_superseded_snapshot_is_not_a_failure() {
    let files = files();
    let mut slow = files.create(meta(5)).unwrap();
    slow.write_all(b"a state").unwrap();
    write(&files, 7);
    let error: Box<dyn Error + Send + Sync> = slow.finish().unwrap_err().into();
    assert!(is_superseded(&*error), "{error}");
    assert!(!is_superseded(&std::io::Error::other("the disk is full")));
}

#[test]
fn an_existing_snapshot_is_not_requested_again() {
    let files = files();
    let info = write(&files, 7);
    let mut worker = IoWorker::default();
    for index in [7, 6] {
        let mut again = part(&info, 0, "the start of it".into());
        again.meta = meta(index);
        let stored = store(&mut worker, &files, again);
        assert!(matches!(stored, Ok(Stored::Whole(stored)) if stored.meta == info.meta));
    }
}

fn request(of: &SnapshotInfo, offset: u64, length: u64) -> ChunkRequest {
    ChunkRequest {
        from: 1,
        from_dir: 1,
        to: 2,
        to_dir: Some(2),
        term: 1,
        snapshot: stored_as(of.clone()),
        offset,
        length,
    }
}

/// The first part is asked for again when it is lost on its way, or when several followers need it.
#[test]
fn repeated_requests_for_the_first_chunk_verify_the_file_once() {
    let disk = WatchedDisk::new();
    let files = files_on(disk.disk());
    let info = write(&files, 7);
    let mut reader = ChunkReader::default();
    reader.fetch(&files, request(&info, 0, 10)).unwrap();
    let before = disk.bytes_read();
    for _ in 0..100 {
        reader.fetch(&files, request(&info, 0, 10)).unwrap();
    }
    let header_and_footer = 2 * 4096;
    assert!(disk.bytes_read() - before <= 100 * (10 + header_and_footer));
}

/// The follower refuses it as soon as it has the header, so the last part is never sent.
#[test]
fn header_damage_after_verification_is_detected_on_a_resend() {
    let disk = SimDisk::new(1);
    let files = files_on(Arc::new(disk.clone()));
    let info = write(&files, 7);
    let mut reader = ChunkReader::default();
    reader.fetch(&files, request(&info, 0, 10)).unwrap();
    let names = snapshots_on(&disk);
    disk.flip_bit(&names[0], 2000, 3);
    let again = reader.fetch(&files, request(&info, 0, 10));
    let gone = again.expect_err("the header is not valid any more");
    assert!(matches!(gone.error, StorageError::Damaged { .. }), "{gone:?}");
    assert!(files.newest().is_none(), "it is set aside");
}

/// For its pieces, only a follower that has all of a file can refuse it.
#[test]
fn damage_after_verification_is_detected_when_the_follower_refuses_the_file() {
    let disk = SimDisk::new(1);
    let files = files_on(Arc::new(disk.clone()));
    let info = write(&files, 7);
    let mut reader = ChunkReader::default();
    reader.fetch(&files, request(&info, 0, 10)).unwrap();
    let names = snapshots_on(&disk);
    disk.flip_bit(&names[0], info.bytes as usize / 2, 3);
    reader.fetch(&files, request(&info, 0, 10)).unwrap();
    reader.fetch(&files, request(&info, 10, info.bytes - 10)).unwrap();
    let gone = reader.fetch(&files, request(&info, 0, 10)).unwrap_err();
    assert!(matches!(gone.error, StorageError::Damaged { .. }), "{gone:?}");
    assert!(files.newest().is_none(), "it is set aside");
}

#[test]
fn a_file_that_replaced_a_verified_one_is_verified_too() {
    let disk = SimDisk::new(1);
    let files = files_on(Arc::new(disk.clone()));
    let (old, mut reader) = (write(&files, 7), ChunkReader::default());
    reader.fetch(&files, request(&old, 0, 10)).unwrap();
    files.pass_over(old.meta.last);
    let new = write(&files, 7);
    disk.flip_bit(&snapshots_on(&disk)[0], new.bytes as usize / 2, 3);
    let gone = reader.fetch(&files, request(&new, 0, 10)).unwrap_err();
    assert!(matches!(gone.error, StorageError::Damaged { .. }), "{gone:?}");
}

/// The missing parts would be empty, so no follower would ever have the whole file and refuse it.
#[test]
fn a_file_truncated_after_verification_is_set_aside_at_the_next_chunk() {
    let disk = SimDisk::new(1);
    let files = files_on(Arc::new(disk.clone()));
    let info = write(&files, 7);
    let mut reader = ChunkReader::default();
    reader.fetch(&files, request(&info, 0, 10)).unwrap();
    let names = snapshots_on(&disk);
    let mut contents = disk.contents(&names[0]).unwrap();
    contents.truncate(20);
    disk.set_contents(&names[0], &contents);
    let sent = reader.fetch(&files, request(&info, 10, 10));
    let gone = sent.expect_err("a part of a file that ends too early");
    assert!(matches!(gone.error, StorageError::Damaged { .. }), "{gone:?}");
    assert!(files.newest().is_none(), "it is set aside");
}

/// The core has the state copied again for the follower. If nothing was executed meanwhile, the new
/// snapshot is of the same entry as the one that cannot be read.
#[test]
fn an_unreadable_snapshot_is_replaced_by_a_new_one_at_the_same_index() {
    let disk = SimDisk::new(1);
    let files = files_on(Arc::new(disk.clone()));
    let info = write(&files, 7);
    let names = snapshots_on(&disk);
    let mut reader = ChunkReader::default();
    for (first, offset) in [(true, 0), (false, 10)] {
        if !first {
            reader.fetch(&files, request(&info, 0, 10)).unwrap();
        }
        disk.fail_reads(Unreadable::File(names[0].clone()));
        let gone = reader.fetch(&files, request(&info, offset, 10));
        let gone = gone.unwrap_err();
        assert!(matches!(gone.error, StorageError::Io { .. }), "{gone:?}");
        assert!(disk.contents(&names[0]).is_some(), "its file stays");
        disk.fail_reads(Unreadable::Nothing);
        let again = write(&files, 7);
        assert_eq!(files.newest(), Some(again));
    }
}

#[test]
fn no_chunk_is_sent_from_a_different_file_with_the_same_index() {
    let files = files_on(Arc::new(SimDisk::new(1)));
    let there = write(&files, 7);
    for bytes in [there.bytes - 1, there.bytes + 1] {
        let before = SnapshotInfo { bytes, ..there.clone() };
        let mut reader = ChunkReader::default();
        let gone = reader.fetch(&files, request(&before, 0, 10));
        let gone = gone.expect_err("the follower was told another size");
        assert_eq!(gone.snapshot, stored_as(before));
        assert_eq!(files.newest().as_ref(), Some(&there), "it stays");
    }
}

#[test]
fn an_unreadable_snapshot_is_kept_until_two_newer_ones_exist() {
    let disk = SimDisk::new(1);
    let files = files_on(Arc::new(disk.clone()));
    let unreadable = write(&files, 7);
    files.pass_over(unreadable.meta.last);
    write(&files, 8);
    assert_eq!(snapshots_on(&disk).len(), 2);
    write(&files, 9);
    assert_eq!(snapshots_on(&disk).len(), 2);
}
