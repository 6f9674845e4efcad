//! The files of a directory whose names have a prefix, seen as a directory of their own.

use std::io;
use std::path::Path;
use std::sync::Arc;

use super::{Disk, DiskFile};

pub(in crate::storage) struct Prefixed {
    pub(in crate::storage) disk: Arc<dyn Disk>,
    pub(in crate::storage) prefix: &'static str,
}

impl Prefixed {
    fn full(&self, name: &str) -> String {
        format!("{}{name}", self.prefix)
    }
}

impl Disk for Prefixed {
    fn dir(&self) -> &Path {
        self.disk.dir()
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let names = self.disk.list()?;
        let own = names.iter().filter_map(|name| name.strip_prefix(self.prefix));
        Ok(own.map(String::from).collect())
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        self.disk.create(&self.full(name))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        self.disk.open(&self.full(name))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(&self.full(from), &self.full(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.disk.remove(&self.full(name))
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.disk.sync_dir()
    }

    fn unique_id(&self) -> u64 {
        self.disk.unique_id()
    }

    fn now_ms(&self) -> u64 {
        self.disk.now_ms()
    }

    fn free_bytes(&self) -> Option<u64> {
        self.disk.free_bytes()
    }
}
