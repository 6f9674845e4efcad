//! The files `address` and `cluster`: the node's own address and its member list, as its settings
//! last gave them. Each is one line of text.
//!
//! A setting that differs from the log may be newer or older than the log. These files tell which.
//!
//! A directory of 0.11.0 or earlier may also have the files `listen` and `moving`. With `moving`,
//! the saved setting may never have been recorded, and so does not count.

use std::sync::Arc;

use super::disk::{DataDir, Disk};
use super::error::StorageError;

pub(super) const NAME: &str = "address";
pub(super) const LIST: &str = "cluster";
pub(super) const LISTEN: &str = "listen";
pub(super) const MOVING: &str = "moving";

/// A node's settings of addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Saved {
    pub address: String,
    /// `ID=HOST:PORT,...`; empty if there is none.
    pub list: String,
}

/// The saved settings; `None` if there is no address, or it cannot be read.
pub(crate) fn read(disk: Arc<dyn Disk>) -> Option<Saved> {
    let dir = DataDir::new(disk);
    if dir.read_if_present(MOVING).ok()?.is_some() {
        return None;
    }
    let line_of = |name| {
        let line = String::from_utf8(dir.read_if_present(name).ok()??).ok()?;
        line.strip_suffix('\n').map(String::from)
    };
    Some(Saved { address: line_of(NAME)?, list: line_of(LIST).unwrap_or_default() })
}

pub(crate) fn write(disk: Arc<dyn Disk>, saved: &Saved) -> Result<(), StorageError> {
    let dir = DataDir::new(disk);
    for name in [LISTEN, MOVING] {
        if dir.read_if_present(name)?.is_some() {
            dir.remove(name)?;
        }
    }
    [(LIST, &saved.list), (NAME, &saved.address)].into_iter().try_for_each(|(name, text)| {
        dir.create(name, |file| file.write(format!("{text}\n").as_bytes(), 0)).map(drop)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::SimDisk;

    #[test]
    fn a_setting_beside_the_file_moving_does_not_count_until_it_is_saved_again() {
        let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(1));
        let saved = Saved { address: "host:1".into(), list: "1=host:1".into() };
        write(disk.clone(), &saved).unwrap();
        for name in [LISTEN, MOVING] {
            DataDir::new(disk.clone()).create(name, |_| Ok(())).unwrap();
        }
        assert_eq!(read(disk.clone()), None);

        write(disk.clone(), &saved).unwrap();
        assert_eq!(read(disk.clone()), Some(saved));
        assert_eq!(disk.list().unwrap(), [NAME, LIST]);
    }
}
