//! A restore with a crash at every step.

use crate::storage::Disk;

use super::archives::{backup, is_whole, restore_from};
use super::crashes::stop_everywhere;
use super::*;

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
