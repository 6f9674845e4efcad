use std::ops::ControlFlow;

use super::*;
use crate::raft::{EntryId, Payload};
use crate::storage::{SimDisk, Unreadable};
use crate::testkit::{Access, HookedDisk};

const FILE_BYTES: u64 = BLOCK as u64 + 1000;

fn entries(span: Span) -> Vec<Entry> {
    let entry = |index: Index| Entry {
        id: EntryId { term: 1, index },
        time_ms: index,
        payload: Payload::Command((0..99).map(|it| (it * it * index) as u8).collect()),
    };
    span.map(entry).collect()
}

/// Archives the entries of `span` that follow the archive's end, three at a time. `done` gets the
/// last one that was acknowledged.
fn archive(disk: &Arc<SimDisk>, span: Span, done: &mut Index) -> Result<(), StorageError> {
    let mut writer = ArchiveWriter::open(disk.clone())?;
    for frame in entries((*span.start()).max(writer.last() + 1)..=*span.end()).chunks(3) {
        writer.append(frame, FILE_BYTES)?;
        *done = writer.last();
    }
    Ok(())
}

fn disk_with(spans: &[Span]) -> Arc<SimDisk> {
    let disk = Arc::new(SimDisk::new(1));
    spans.iter().for_each(|span| archive(&disk, span.clone(), &mut 0).unwrap());
    disk
}

fn read(disks: &[&Arc<SimDisk>], from: Index) -> (Vec<Entry>, Vec<String>) {
    let archive = Archive::open(&[], disks.iter().map(|disk| Arc::clone(disk) as _));
    let mut found = Vec::new();
    archive.for_each(from, |entry| {
        found.push(entry.clone());
        ControlFlow::Continue(())
    });
    (found, archive.damage())
}

#[test]
fn a_crash_at_any_operation_loses_no_archived_entry_and_leaves_no_gap() {
    for operation in 0..disk_with(&[1..=30]).operations() {
        for seed in 0..4 {
            let (disk, mut done) = (Arc::new(SimDisk::new(seed)), 0);
            disk.stop_at(operation);
            let _ = archive(&disk, 1..=30, &mut done);
            let disk = Arc::new(disk.crash());
            let found = read(&[&disk], 1).0;
            assert!(found.len() as u64 >= done, "an archived entry is lost");
            assert_eq!(found, entries(1..=found.len() as u64));
            archive(&disk, 1..=30, &mut done).unwrap();
            assert_eq!(read(&[&disk], 1), (entries(1..=30), Vec::new()));
        }
    }
}

#[test]
fn the_archive_of_another_node_fills_a_gap() {
    let (one, other) = (disk_with(&[1..=10, 21..=40]), disk_with(&[8..=25]));
    assert_eq!(read(&[&one], 9).0, [entries(9..=10), entries(21..=40)].concat());
    for from in 1..=41 {
        assert_eq!(read(&[&one, &other], from).0, entries(from..=40));
    }
}

#[test]
fn a_changed_byte_is_reported_and_the_entries_come_from_another_node() {
    let (disk, other) = (disk_with(&[1..=20]), disk_with(&[1..=20]));
    for name in disk.list().unwrap() {
        let len = disk.contents(&name).unwrap().len();
        for offset in [20].into_iter().chain(BLOCK..len) {
            let disk = Arc::new(disk.fork());
            disk.flip_bit(&name, offset, 1);
            let (found, damage) = read(&[&disk], 1);
            assert!(found.len() < 20 && damage.len() == 1, "{name} at {offset}: unnoticed");
            assert!(found.iter().all(|it| entries(1..=20).contains(it)));
            assert_eq!(read(&[&disk, &other], 1).0, entries(1..=20));
        }
    }
}

#[test]
fn damage_in_the_open_file_is_not_taken_for_its_end() {
    let disk = Arc::new(SimDisk::new(1));
    let mut writer = ArchiveWriter::open(disk.clone()).unwrap();
    entries(1..=9).chunks(3).for_each(|frame| writer.append(frame, u64::MAX).unwrap());
    for offset in [20, BLOCK, BLOCK + 5, BLOCK + 30] {
        let disk = Arc::new(disk.fork());
        disk.flip_bit(&file_name(1, None), offset, 1);
        assert_eq!(Archive::open(&[], [disk as _]).last(), 9, "the archive seems to end early");
    }
}

#[test]
fn deleting_keeps_later_files_and_the_position() {
    let mut writer = ArchiveWriter::open(disk_with(&[1..=30])).unwrap();
    writer.append(&entries(31..=31), FILE_BYTES).unwrap();
    writer.delete_before(31).unwrap();
    assert!(writer.is_unchanged());
    assert!(writer.spans().eq([31..=31]));
    writer.delete_before(32).unwrap();
    assert!(writer.is_unchanged());
    assert_eq!((writer.last(), writer.bytes_after(0)), (31, 0));
}

#[test]
fn merged_spans_cover_the_same_entries_and_join_unless_one_is_missing() {
    let all = Vec::from_iter((1..=6).flat_map(|first| (first..=6).map(move |last| first..=last)));
    for one in &all {
        for other in &all {
            let spans: [Span; 3] = [one.clone(), other.clone(), 2..=2];
            let is_covered = |index: &Index| spans.iter().any(|it| it.contains(index));
            let covered = Vec::from_iter((1..=6).filter(is_covered));
            let runs = covered.chunk_by(|one, next| one + 1 == *next);
            let expected = Vec::from_iter(runs.map(|run| run[0]..=run[run.len() - 1]));
            assert_eq!(merged(spans), expected);
        }
    }
}

#[test]
fn entries_after_a_gap_begin_a_new_file() {
    let disk = Arc::new(SimDisk::new(1));
    let mut writer = ArchiveWriter::open(disk.clone()).unwrap();
    let frames = [1..=3, 5..=6, 7..=7].map(entries);
    for frame in &frames {
        writer.append(frame, u64::MAX).unwrap();
    }
    assert!(writer.spans().eq([1..=3, 5..=7]));
    assert_eq!(read(&[&disk], 1), (frames.concat(), Vec::new()));
}

#[test]
fn a_file_without_one_of_its_frames_is_reported_and_read_up_to_there() {
    let header = block::seal(MAGIC, &Header { first: 1 });
    for missing in 1..=3 {
        let disk = Arc::new(SimDisk::new(1));
        let others = (1..=3).filter(|index| *index != missing);
        let mut bytes = header.to_vec();
        bytes.extend(others.flat_map(|index| Frame::encode(&entries(index..=index))));
        let dir = DataDir::new(disk.clone());
        dir.create(&file_name(1, Some(3)), |file| file.write(&bytes, 0)).unwrap();
        let (found, damage) = read(&[&disk], 1);
        assert_eq!(found, entries(1..=missing - 1));
        assert_eq!(damage.len(), 1);
    }
}

#[test]
fn entries_that_cannot_be_read_back_do_not_count_as_archived() {
    let faults: [fn(&SimDisk, &str); 2] =
        [|disk, name| disk.take_away(name), |disk, name| disk.flip_bit(name, BLOCK + 30, 1)];
    for fault in faults {
        let disk = SimDisk::new(1);
        let name = file_name(1, None);
        let hooked = HookedDisk::new(disk.clone(), move |_, access| {
            let has_frame = disk.contents(&name).is_some_and(|it| it.len() > BLOCK);
            if matches!(access, Access::Open) && has_frame {
                fault(&disk, &name);
            }
        });
        let mut writer = ArchiveWriter::open(Arc::new(hooked)).unwrap();
        assert!(writer.append(&entries(1..=3), u64::MAX).is_err());
        assert_eq!(writer.last(), 0);
    }
}

#[test]
fn an_unsynced_frame_that_the_next_writer_accepts_survives_a_power_failure() {
    for seed in 0..8 {
        let disk = Arc::new(SimDisk::new(seed));
        archive(&disk, 1..=1, &mut 0).unwrap();
        let file = DataDir::new(disk.clone()).open(&file_name(1, None)).unwrap();
        let frame = Frame::encode(&entries(2..=4));
        file.write(&frame, file.len().unwrap()).unwrap();
        assert_eq!(ArchiveWriter::open(disk.clone()).unwrap().last(), 4);
        assert_eq!(read(&[&Arc::new(disk.crash())], 1).0, entries(1..=4));
    }
}

/// Two complete files, and an open one with the entries 7 to 9.
fn disk_with_open_file() -> Arc<SimDisk> {
    let disk = disk_with(&[1..=3, 4..=6]);
    let mut writer = ArchiveWriter::open(disk.clone()).unwrap();
    writer.append(&entries(7..=9), u64::MAX).unwrap();
    disk
}

#[test]
fn a_writer_whose_start_fails_at_any_read_loses_no_entry() {
    let original = disk_with_open_file();
    for after in 0.. {
        let disk = Arc::new(original.fork());
        disk.fail_reads(Unreadable::Once(after));
        let open = || ArchiveWriter::open(disk.clone());
        let writer = open().or_else(|_| open()).unwrap();
        assert!(
            writer.spans().eq([1..=3, 4..=6, 7..=9]),
            "read {after}: a failed read lost a file"
        );
        disk.fail_reads(Unreadable::Nothing);
        assert_eq!(read(&[&disk], 1), (entries(1..=9), Vec::new()));
        if disk.take_failed_reads().is_empty() {
            break;
        }
    }
}

#[test]
fn an_unreadable_archive_among_shorter_ones_leaves_the_end_in_doubt() {
    for fault in [Unreadable::Everything, Unreadable::File(file_name(7, None))] {
        let longest = disk_with_open_file();
        longest.fail_reads(fault);
        for place in 0..3 {
            let mut disks = vec![disk_with(&[1..=3]), disk_with(&[4..=6])];
            disks.insert(place, longest.clone());
            let archive = Archive::open(&[], disks.into_iter().map(|disk| disk as _));
            assert!(archive.may_end_later, "place {place}: an early end counts as certain");
            assert_eq!(archive.spans(), [1..=6]);
            assert_eq!(archive.damage().len(), 1);
        }
    }
}
