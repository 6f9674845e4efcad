//! A small in-memory file system for one node, where mounting is permitted.

use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};

/// A mounted tmpfs. Dropping it unmounts it and discards its contents.
pub struct SmallDisk {
    dir: PathBuf,
}

impl SmallDisk {
    /// Mounts a tmpfs on an existing directory. Returns `None` if mounting is not permitted.
    pub fn mount(dir: &Path, megabytes: u64) -> Option<Self> {
        let size = format!("size={megabytes}m");
        let mut command = Command::new("mount");
        command.args(["-t", "tmpfs", "-o", &size, "raftkv-soak"]).arg(dir);
        let streams = command.stdin(Stdio::null()).stdout(Stdio::null());
        let status = streams.stderr(Stdio::null()).status().ok()?;
        status.success().then(|| Self { dir: dir.to_path_buf() })
    }
}

impl Drop for SmallDisk {
    fn drop(&mut self) {
        // A lazy unmount also works while files are still open.
        let _ = Command::new("umount").arg("-l").arg(&self.dir).status();
    }
}
