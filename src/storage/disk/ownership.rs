//! Keeps files private, and gives what root creates to the user who runs the node.
//!
//! A failure to change an owner or a mode is not an error: some file systems have neither, and an
//! existing installation on one must still open.

use std::fs::{self, DirBuilder, File, OpenOptions, Permissions};
use std::io;
use std::os::unix::fs::{DirBuilderExt, MetadataExt, OpenOptionsExt, PermissionsExt, fchown};
use std::path::Path;

use rustix::fs::OFlags;
use rustix::process::geteuid;

use crate::storage::layout::{is_node_file, is_set_aside, names_in};
use crate::storage::voter::identity;

/// The mode of a data directory.
pub(super) const PRIVATE: u32 = 0o700;
/// The mode bit of a directory that all users share.
const STICKY: u32 = 0o1000;

/// The user and the group that new files are given to. By default they stay with their creator.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::storage) struct Owner(Option<(u32, u32)>);

impl Owner {
    /// For a root process, the unprivileged user whose directory this is. The file `identity`
    /// counts first, because a volume may belong to root and be writable through its group.
    pub(in crate::storage) fn of(dir: &Path) -> Self {
        let file = fs::symlink_metadata(dir.join(identity::NAME));
        Self::first_unprivileged([file, fs::metadata(dir)].into_iter().flatten())
    }

    /// For a new data directory: its owner, or else the owner of the closest directory above it.
    pub(in crate::storage) fn of_new(dir: &Path) -> Self {
        let dir = std::path::absolute(dir).unwrap_or_default();
        let above = dir.ancestors().skip(1).find(|path| path.is_dir());
        let paths = [dir.as_path()].into_iter().chain(above);
        Self::first_unprivileged(paths.flat_map(fs::metadata))
    }

    fn first_unprivileged(mut candidates: impl Iterator<Item = fs::Metadata>) -> Self {
        let found = candidates.find(|metadata| metadata.uid() != 0 && geteuid().is_root());
        Self(found.map(|metadata| (metadata.uid(), metadata.gid())))
    }

    /// Opens a file for reading and writing, and creates it with mode 0600 if it is missing.
    pub(super) fn create(self, path: &Path, replaces: bool) -> io::Result<File> {
        let mut options = without_links();
        options.write(true).create(true).create_new(replaces).mode(0o600);
        let file = match options.open(path) {
            // In a shared directory, the old file may be another user's, who could read it.
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => {
                fs::remove_file(path).and_then(|()| options.open(path))
            }
            opened => opened,
        }?;
        self.give(&file);
        Ok(file)
    }

    /// Creates a directory and its missing parents. The parent of each new directory is synced, so
    /// that no crash removes it.
    pub(super) fn create_dir(self, dir: &Path, mode: u32) -> io::Result<()> {
        if dir.is_dir() {
            return Ok(());
        }

        let parent = match dir.parent() {
            Some(parent) if parent != Path::new("") => parent,
            _ => Path::new("."),
        };
        self.create_dir(parent, 0o777)?;

        match DirBuilder::new().mode(mode).create(dir) {
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists && dir.is_dir() => {}
            result => result?,
        }
        self.give_dir(dir);
        File::open(parent)?.sync_all()
    }

    pub(in crate::storage) fn give_dir(self, dir: &Path) {
        if let Ok(handle) = without_links().open(dir) {
            self.give(&handle);
        }
    }

    fn give(self, file: &File) {
        // A file with a second name may be a hard link to one of root's files.
        if let Some((user, group)) = self.0
            && file.metadata().is_ok_and(|metadata| metadata.is_dir() || metadata.nlink() == 1)
            && let Err(error) = fchown(file, Some(user), Some(group))
        {
            log::debug!("cannot give a new file to user {user}: {error}");
        }
    }

    /// Removes the access of group and others from the node's files, which earlier versions
    /// created with the umask, and from the directory unless it has another use or owner.
    pub(super) fn make_private(self, dir: &Path) {
        let user = self.0.map_or(geteuid().as_raw(), |(user, _)| user);
        let restrict = |file: io::Result<File>| {
            if let Ok(file) = file
                && let Ok(found) = file.metadata()
                && found.uid() == user
                && found.mode() & 0o077 != 0
            {
                let _ = file.set_permissions(Permissions::from_mode(found.mode() & !0o077));
            }
        };

        let Ok(names) = names_in(dir) else {
            return;
        };
        for name in names.iter().filter(|name| is_node_file(name)) {
            restrict(without_links().open(dir.join(name)));
        }

        // An empty shared directory, such as a fresh tmpfs, keeps its mode.
        let is_shared = fs::metadata(dir).is_ok_and(|metadata| metadata.mode() & STICKY != 0);
        if !is_shared && names.iter().all(|name| is_node_file(name) || is_set_aside(name)) {
            restrict(File::open(dir));
        }
    }
}

/// Root must not follow a link that the directory's owner has put in place of a file.
fn without_links() -> OpenOptions {
    let mut options = OpenOptions::new();
    options.read(true).custom_flags(OFlags::NOFOLLOW.bits() as i32);
    options
}
