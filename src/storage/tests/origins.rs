//! The file `origin`.

use crate::storage::{Origin, Survivor, inspect, origin_of};

use super::archives::restore_from;
use super::repairs::lived;
use super::story::*;
use super::*;

/// A directory restored from a backup with a state of `len` bytes.
fn restored(seed: u64, last: EntryId, len: usize) -> SimDisk {
    let (backup, disk) = (SimDisk::new(0), SimDisk::new(seed));
    backup.set_contents("backup", &file_of(last, len));
    restore_from(&backup, &disk).unwrap();
    disk.crash()
}

fn origin(disk: &SimDisk) -> Option<Origin> {
    let found = open(disk).0.origin();
    assert_eq!(origin_of(Arc::new(disk.clone())).unwrap(), found);
    found
}

#[test]
fn origins_are_equal_only_for_the_same_state_at_the_same_entry() {
    let of = |seed, last, len| origin(&restored(seed, last, len)).unwrap();
    let first = of(1, id(2, 3), 0);
    assert_eq!((first.index, of(2, id(2, 3), 0)), (3, first));
    for other in [of(1, id(2, 3), 9), of(1, id(3, 3), 0), of(1, id(2, 4), 0)] {
        assert_ne!(other.checksum, first.checksum);
    }
}

#[test]
fn a_recovery_gives_a_directory_its_origin() {
    let disk = lived();
    assert_eq!(origin(&disk), None);
    let survivor = Survivor::find_on(Arc::new(disk.clone()), small(), usize::MAX).unwrap();
    survivor.recover("a:1", |_| Ok(())).unwrap();
    assert_eq!(origin(&disk.crash()).unwrap().index, 8);
}

#[test]
fn a_changed_or_foreign_origin_is_damage() {
    let [flipped, foreign] = [1, 2].map(|seed| restored(seed, id(2, 3), 9));
    foreign.set_contents("origin", &flipped.contents("origin").unwrap());
    flipped.flip_bit("origin", 20, 0);
    for disk in [flipped, foreign] {
        assert!(matches!(try_open(&disk), Err(StorageError::Damaged { .. })));
        let found = inspect(Arc::new(disk)).unwrap();
        assert_eq!((found.damage.len(), found.start), (1, None));
    }
}
