//! Remembers what reading a finished file has shown, so that it is read again only if it changes.

use std::collections::BTreeMap;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

/// Changes when a file is written or truncated.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Stamp {
    bytes: u64,
    modified_s: i64,
    modified_ns: i64,
}

impl Stamp {
    fn of(path: &Path) -> Option<Self> {
        let metadata = path.metadata().ok()?;
        Some(Self {
            bytes: metadata.len(),
            modified_s: metadata.mtime(),
            modified_ns: metadata.mtime_nsec(),
        })
    }
}

/// One refresh begins no further file after this many bytes, because its thread has other work.
const REFRESH_BYTES: u64 = 8 << 20;
/// What opening a file counts for.
const OPEN_BYTES: u64 = 64 << 10;

#[derive(Default)]
pub(super) struct Inspected(BTreeMap<PathBuf, (Stamp, bool)>);

impl Inspected {
    /// Reads the first of these files that are new or changed, and forgets all other files.
    /// `is_intact` returns `None` if it cannot tell, and is then asked again next time.
    pub fn refresh(
        &mut self,
        files: impl IntoIterator<Item = PathBuf>,
        mut is_intact: impl FnMut(&Path) -> Option<bool>,
    ) {
        let known = std::mem::take(&mut self.0);
        let mut read = 0;
        for path in files {
            let mut result = known.get(&path).copied();
            if read < REFRESH_BYTES
                && let Some(stamp) = Stamp::of(&path)
                && result.is_none_or(|(earlier, _)| earlier != stamp)
            {
                read += stamp.bytes + OPEN_BYTES;
                result = is_intact(&path).map(|intact| (stamp, intact));
            }
            self.0.extend(result.map(|result| (path, result)));
        }
    }

    /// Records a file that was verified when it was written.
    pub fn note_intact(&mut self, path: &Path) {
        if let Some(stamp) = Stamp::of(path) {
            self.0.insert(path.into(), (stamp, true));
        }
    }

    pub fn damaged(&self) -> impl Iterator<Item = &Path> {
        let damaged = self.0.iter().filter(|(_, (_, is_intact))| !is_intact);
        damaged.map(|(path, _)| path.as_path())
    }
}
