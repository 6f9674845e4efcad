//! Restore, recovery and self-repair in a directory that cannot be renamed, with a crash at every
//! step.

use std::collections::BTreeMap;
use std::io;
use std::path::Path;

use crate::storage::repair::finish_recovery_in;
use crate::storage::{DamagedDir, Disk, Parent, StoredState, Survivor};

use super::archives::{backup, is_whole, restore_from};
use super::crashes::stop_everywhere;
use super::recoveries::{ADDRESS, STATE, assert_alone};
use super::repairs::{NAME, assert_begins_anew, contents, lived, number, of};
use super::story::*;
use super::*;

/// The parent of a mount point. A bind mount shows only when its rename fails.
struct Mounted {
    disk: SimDisk,
    is_bind: bool,
}

impl Parent for Mounted {
    fn path(&self) -> &Path {
        self.disk.path()
    }

    fn has(&self, name: &str) -> io::Result<bool> {
        self.disk.has(name)
    }

    fn open(&self, name: &str) -> Result<Arc<dyn Disk>, StorageError> {
        assert!(self.is_bind || name == NAME, "the parent is read-only");
        Parent::open(&self.disk, name)
    }

    fn look(&self, name: &str) -> Result<Arc<dyn Disk>, StorageError> {
        self.disk.look(name)
    }

    fn is_pinned(&self, _: &str) -> bool {
        !self.is_bind
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        if from == NAME {
            return Err(io::ErrorKind::ResourceBusy.into());
        }
        Parent::rename(&self.disk, from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        Parent::remove(&self.disk, name)
    }

    fn sync(&self) -> io::Result<()> {
        self.disk.sync()
    }
}

fn mounted(disk: &SimDisk, is_bind: bool) -> Arc<dyn Parent> {
    let disk = disk.clone();
    Arc::new(Mounted { disk, is_bind })
}

fn damage(disk: &SimDisk) {
    of(disk, NAME).flip_bit("log-00000000000000000001", 4096 + 20, 3);
}

fn heal(disk: &SimDisk, is_bind: bool) -> Result<(), StorageError> {
    let found = DamagedDir::find_in(mounted(disk, is_bind), NAME, &identity(), small())?;
    found.map(DamagedDir::set_aside).transpose().map(drop)
}

fn recover(disk: &SimDisk) -> Result<(), StorageError> {
    let survivor = Survivor::find_in(mounted(disk, false), NAME, small())?;
    let state = state(survivor.last(), STATE);
    survivor.recover(ADDRESS, |out| out.write_all(&state)).map(drop)
}

#[track_caller]
fn assert_kept(disk: &SimDisk, aside: &str, before: &BTreeMap<String, Vec<u8>>) {
    for (name, bytes) in before {
        let kept = of(disk, NAME).contents(&format!("{aside}/{name}"));
        assert!(kept.as_ref() == Some(bytes), "{name} was not kept");
    }
}

#[test]
fn a_mount_point_repairs_itself_and_keeps_its_damaged_files() {
    for is_bind in [false, true] {
        let disk = lived();
        let former = number(&of(&disk, NAME)).unwrap();
        damage(&disk);
        let before = contents(&of(&disk, NAME));
        heal(&disk, is_bind).unwrap();
        assert_kept(&disk, "damaged-1", &before);
        assert_begins_anew(&disk, former, Some(id(2, 5)));
    }
}

#[test]
fn self_repair_of_a_mount_point_survives_a_crash_at_any_step() {
    let disk = lived();
    let former = number(&of(&disk, NAME)).unwrap();
    damage(&disk);
    let before = contents(&of(&disk, NAME));
    for is_bind in [false, true] {
        let check = |disk: &SimDisk| {
            let next = disk.fork();
            next.stop_at(next.operations() + 4);
            drop(heal(&next, is_bind));
            for disk in [disk.clone(), next.crash()] {
                heal(&disk, is_bind).expect("the directory is a mixture");
                let disk = disk.crash();
                assert_kept(&disk, "damaged-1", &before);
                assert_begins_anew(&disk, former, Some(id(2, 5)));
                let names = of(&disk, NAME).list().unwrap();
                assert!(!names.contains(&"damaged-2".into()), "{names:?}");
            }
        };
        stop_everywhere(&disk, 50, |disk| heal(disk, is_bind), check);
    }
}

#[test]
fn recovery_of_a_mount_point_survives_a_crash_at_any_step() {
    let disk = lived();
    let former = number(&of(&disk, NAME)).unwrap();
    let before = contents(&of(&disk, NAME));
    let old = recovered(&of(&disk.fork(), NAME));
    stop_everywhere(&disk, 50, recover, |disk| {
        // A backup sees the old state, the new one, or a refusal.
        match StoredState::read(Arc::new(of(disk, NAME))) {
            Ok(state) => assert_eq!(state.last(), id(4, 8), "the directory is a mixture"),
            Err(error) => assert!(
                error.to_string().contains("Start the node"),
                "the directory is a mixture: {error}"
            ),
        }
        // Either the node starts,
        let started = disk.fork();
        let (storage, found) = try_open(&of(&started, NAME)).expect("the directory is a mixture");
        if storage.own_dir() == former {
            assert_eq!(Memory::from(&found), old);
            let names = of(&started, NAME).list().unwrap();
            assert!(names.iter().all(|name| before.contains_key(name)), "{names:?}");
        } else {
            assert_alone(&started.crash(), former);
        }
        // or the operator repeats the command.
        finish_recovery_in(mounted(disk, false), NAME).unwrap();
        if number(&of(disk, NAME)) == Some(former) {
            recover(disk).unwrap();
        }
        let disk = disk.crash();
        assert_alone(&disk, former);
        assert_kept(&disk, "before-recover", &before);
    });
}

#[test]
fn a_second_recovery_of_a_mount_point_keeps_the_first_files_and_foreign_ones() {
    let disk = lived();
    let before = contents(&of(&disk, NAME));
    of(&disk, NAME).set_contents("staged.notes", b"mine");
    recover(&disk).unwrap();
    recover(&disk).unwrap();
    assert_kept(&disk, "before-recover", &before);
    for name in ["staged.notes", "before-recover-2/origin"] {
        assert!(of(&disk, NAME).contents(name).is_some(), "{name}");
    }
}

#[test]
fn after_an_interrupted_restore_a_node_has_the_whole_backup_or_does_not_start() {
    let (backup, state) = backup();
    let restore = |disk: &SimDisk| restore_from(&backup, disk);
    stop_everywhere(&SimDisk::new(37), 40, restore, |disk| {
        if disk.list().unwrap().is_empty() {
            return;
        }
        if let Err(error) = try_open(disk) {
            assert!(error.to_string().contains("Repeat `kvnode restore`"), "{error}");
            restore(disk).unwrap();
        }
        assert!(is_whole(&disk.crash(), &state), "it starts without the backup");
    });
}

/// A crash cannot reveal an ignored error, because the next operation fails too.
#[test]
fn recovery_of_a_mount_point_loses_no_file_if_any_one_operation_fails() {
    let original = lived();
    let former = number(&of(&original, NAME)).unwrap();
    let before = contents(&of(&original, NAME));
    let healthy = original.fork();
    recover(&healthy).unwrap();
    for operation in original.operations()..healthy.operations() {
        let disk = original.fork();
        disk.fail_at(operation);
        if recover(&disk).is_err() {
            finish_recovery_in(mounted(&disk, false), NAME).unwrap();
            if number(&of(&disk, NAME)) == Some(former) {
                recover(&disk).unwrap();
            }
        }
        let disk = disk.crash();
        assert_kept(&disk, "before-recover", &before);
        assert_alone(&disk, former);
    }
}
