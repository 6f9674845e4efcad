//! The file `address`: the node's own address as its settings last gave it, in one line of text.
//!
//! A setting that differs from the log may be newer or older than the log. This file tells which.

use std::sync::Arc;

use super::disk::{Disk, Folder};
use super::error::StorageError;

pub(super) const NAME: &str = "address";

/// `None` if the file cannot be read, or is missing, as in a directory of 0.5.0.
pub(crate) fn read(disk: Arc<dyn Disk>) -> Option<String> {
    let bytes = Folder::new(disk).read_if_present(NAME).ok()??;
    let line = String::from_utf8(bytes).ok()?;
    line.strip_suffix('\n').map(String::from)
}

pub(crate) fn write(disk: Arc<dyn Disk>, address: &str) -> Result<(), StorageError> {
    let line = format!("{address}\n");
    let folder = Folder::new(disk);
    folder
        .create(NAME, |file| file.write(line.as_bytes(), 0))
        .map(drop)
}
