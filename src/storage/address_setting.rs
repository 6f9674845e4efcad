//! The file `address`: the node's own address as its settings last gave it, in one line of text.
//!
//! A setting that differs from the log may be newer or older than the log. This file tells which.
//! The file `listen` does the same for a node whose settings give only a listen address.
//!
//! The empty file `moving` exists while the addresses in the log may be those of the cluster that
//! this directory was copied from.

use std::sync::Arc;

use super::disk::{DataDir, Disk};
use super::error::StorageError;

pub(crate) const NAME: &str = "address";
pub(crate) const LISTEN: &str = "listen";
pub(super) const MOVING: &str = "moving";

/// Reads the address in the file `name`; `None` if the file cannot be read, or is missing, as in a
/// directory of 0.5.0.
pub(crate) fn read(disk: Arc<dyn Disk>, name: &str) -> Option<String> {
    let bytes = DataDir::new(disk).read_if_present(name).ok()??;
    let line = String::from_utf8(bytes).ok()?;
    line.strip_suffix('\n').map(String::from)
}

pub(crate) fn write(disk: Arc<dyn Disk>, name: &str, address: &str) -> Result<(), StorageError> {
    let line = format!("{address}\n");
    let dir = DataDir::new(disk);
    dir.create(name, |file| file.write(line.as_bytes(), 0)).map(drop)
}

/// Whether the file `moving` exists. A read error counts as true, so that a disk fault cannot let a
/// copy dial its original cluster.
pub(crate) fn is_moving(disk: Arc<dyn Disk>) -> bool {
    !matches!(DataDir::new(disk).read_if_present(MOVING), Ok(None))
}

pub(crate) fn begin_move(disk: Arc<dyn Disk>) -> Result<(), StorageError> {
    DataDir::new(disk).create(MOVING, |_| Ok(())).map(drop)
}

pub(crate) fn finish_move(disk: Arc<dyn Disk>) -> Result<(), StorageError> {
    DataDir::new(disk).remove(MOVING)
}

/// Copies these files into a directory that replaces a damaged or recovered one.
pub(super) fn copy(from: &Arc<dyn Disk>, to: &Arc<dyn Disk>) -> Result<(), StorageError> {
    if is_moving(from.clone()) {
        begin_move(to.clone())?;
    }
    [NAME, LISTEN].into_iter().try_for_each(|name| {
        read(from.clone(), name).map_or(Ok(()), |address| write(to.clone(), name, &address))
    })
}
