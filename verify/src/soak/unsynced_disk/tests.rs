//! Tests of what the disk may lose and what it must keep.

use std::collections::BTreeSet;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use super::file::{Rng, SECTOR};
use super::*;

/// Longer than a run of sectors, so that most partially flushed writes are torn.
const LEN: usize = 128 * SECTOR as usize;

/// Dropping the disk discards its unsynced changes, as killing the process would.
fn open(dir: &Path) -> UnsyncedDisk {
    UnsyncedDisk::open(dir).expect("the directory is not locked")
}

fn data() -> (tempfile::TempDir, PathBuf) {
    let temp = tempfile::tempdir().expect("a temporary directory");
    let dir = temp.path().join("data");
    (temp, dir)
}

fn found(dir: &Path) -> BTreeSet<String> {
    let names = open(dir).list().unwrap();
    names.into_iter().collect()
}

fn set(names: &[&str]) -> BTreeSet<String> {
    names.iter().map(|name| name.to_string()).collect()
}

#[test]
fn a_write_takes_its_space_before_the_sync() {
    let (_temp, dir) = data();
    let disk = open(&dir);
    let file = disk.create("file").unwrap();
    disk.sync_dir().unwrap();
    for offset in (0..10 * LEN as u64).step_by(LEN) {
        file.write_at(&[1; LEN], offset).unwrap();
        let blocks = fs::metadata(dir.join("file")).unwrap().blocks();
        assert!(blocks * 512 >= offset + LEN as u64);
    }
}

#[test]
fn a_write_without_a_sync_is_lost_kept_or_torn_by_sectors() {
    let (_temp, dir) = data();
    let mut seen = BTreeSet::new();
    for round in 0..200 {
        let disk = open(&dir);
        let file = disk.create("file").unwrap();
        file.write_at(&[1; LEN], 0).unwrap();
        file.sync_data().unwrap();
        disk.sync_dir().unwrap();
        file.write_at(&[2; LEN], 0).unwrap();
        let mut bytes = [0; LEN];
        file.read_at(&mut bytes, 0).unwrap();
        assert_eq!(bytes, [2; LEN], "the process sees what it wrote");
        drop((file, disk));
        let bytes = fs::read(dir.join("file")).expect("its name was synced");
        assert_eq!(bytes.len(), LEN, "round {round}");
        let sectors = bytes.chunks(SECTOR as usize).map(|sector| {
            assert!(sector.iter().all(|byte| *byte == sector[0]), "{round}");
            sector[0]
        });
        let sectors: Vec<u8> = sectors.collect();
        assert!(sectors.iter().all(|byte| [1, 2].contains(byte)), "{round}");
        seen.insert(sectors.iter().filter(|byte| **byte == 2).count());
    }
    let torn = 1..LEN / SECTOR as usize;
    assert!(seen.contains(&0) && torn.clone().any(|n| seen.contains(&n)), "{seen:?}");
}

#[test]
fn synced_data_survives_a_crash_despite_later_writes() {
    let (_temp, dir) = data();
    for round in 0..50 {
        let disk = open(&dir);
        let file = disk.create("file").unwrap();
        file.write_at(&[1; 1000], 300).unwrap();
        file.write_at(&[2; 10], 1295).unwrap();
        file.sync_data().unwrap();
        disk.sync_dir().unwrap();
        file.write_at(&[3; 600], 1024 + 512).unwrap();
        drop((file, disk));
        let bytes = fs::read(dir.join("file")).expect("its name was synced");
        let expected = [&[0; 300][..], &[1; 995], &[2; 10]].concat();
        assert_eq!(&bytes[..expected.len()], expected, "round {round}");
        let mut untouched = bytes[expected.len()..].iter().take(1536 - expected.len());
        assert!(untouched.all(|byte| *byte == 0), "round {round}");
    }
}

#[test]
fn each_unsynced_directory_change_is_either_lost_or_kept() {
    let (_temp, dir) = data();
    let mut seen = BTreeSet::new();
    for _ in 0..200 {
        let disk = open(&dir);
        for name in disk.list().unwrap() {
            disk.remove(&name).unwrap();
        }
        for name in ["old", "gone"] {
            disk.create(name).unwrap();
        }
        disk.sync_dir().unwrap();
        assert!(disk.open("new").is_err());
        disk.create("new").unwrap();
        disk.remove("gone").unwrap();
        disk.rename("old", "other").unwrap();
        assert!(disk.open("old").is_err() && disk.open("other").is_ok());
        let names = disk.list().unwrap().into_iter().collect();
        assert_eq!(set(&["new", "other"]), names, "what the process sees");
        drop(disk);
        seen.insert(found(&dir));
    }
    let mut possible = BTreeSet::new();
    for renamed in ["old", "other"] {
        possible.insert(set(&[renamed]));
        possible.insert(set(&[renamed, "gone"]));
        possible.insert(set(&[renamed, "new"]));
        possible.insert(set(&[renamed, "new", "gone"]));
    }
    assert!(seen.is_subset(&possible), "{seen:?}");
    assert!(seen.len() > 2, "{seen:?}");
    assert!(seen.contains(&set(&["old", "gone"])), "all changes may be lost");
}

#[test]
fn reads_and_lengths_match_a_plain_file_regardless_of_syncs() {
    let (_temp, dir) = data();
    let disk = open(&dir);
    let file = disk.create("file").unwrap();
    let mut rng = Rng(7);
    let mut model: Vec<u8> = Vec::new();
    for round in 0..2000 {
        let (offset, len) = (rng.below(5000) as usize, rng.below(2000) as usize);
        let bytes = vec![round as u8; len];
        file.write_at(&bytes, offset as u64).unwrap();
        if len > 0 {
            model.resize(model.len().max(offset + len), 0);
            model[offset..offset + len].copy_from_slice(&bytes);
        }
        if rng.below(5) == 0 {
            file.sync_data().unwrap();
        }
        assert_eq!(file.len().unwrap(), model.len() as u64);
        let from = rng.below(model.len() as u64 + 1) as usize;
        let mut read = vec![0; model.len() - from];
        file.read_at(&mut read, from as u64).unwrap();
        assert!(read == model[from..], "round {round}");
        let beyond = file.read_at(&mut [0], model.len() as u64);
        assert!(beyond.is_err(), "round {round}");
    }
    file.sync_data().unwrap();
    disk.sync_dir().unwrap();
    drop((file, disk));
    let bytes = fs::read(dir.join("file")).expect("its name was synced");
    assert!(bytes == model);
}

#[test]
fn a_file_that_never_had_its_name_synced_leaves_nothing_behind() {
    let (_temp, dir) = data();
    let staging_path = dir.with_file_name("data.unsynced");
    for _ in 0..20 {
        let disk = open(&dir);
        let file = disk.create("file").unwrap();
        file.write_at(&[1; LEN], 0).unwrap();
        file.sync_data().unwrap();
        drop((file, disk));
        drop(open(&dir));
        let left = fs::read_dir(&staging_path).unwrap().count();
        assert_eq!(left, 1, "only the lock file remains");
    }
}
