//! Appends to one node's archive, and deletes its oldest files.

use std::collections::VecDeque;
use std::path::PathBuf;
use std::sync::Arc;

use super::{Frame, Header, MAGIC, Span, file_name, frames, parse_name};
use crate::raft::{Entry, Index};
use crate::storage::block::{self, BLOCK};
use crate::storage::disk::{DataDir, Disk, NamedFile};
use crate::storage::error::StorageError;

/// After an error, drop this and open the archive again.
pub(crate) struct ArchiveWriter {
    dir: DataDir,
    /// The entries and the bytes of each file, oldest first.
    files: VecDeque<(Span, u64)>,
    /// The last of `files`, unless that is complete.
    open: Option<NamedFile>,
    /// The last entry that was archived, even if its file was deleted since.
    last: Index,
}

impl ArchiveWriter {
    /// Completes the file that an earlier writer has left, up to its last valid frame.
    pub fn open(disk: Arc<dyn Disk>) -> Result<Self, StorageError> {
        let dir = DataDir::new(disk);
        for name in dir.list()? {
            if name.strip_suffix(".new").and_then(parse_name).is_some() {
                dir.remove(&name)?;
            } else if let Some((first, None)) = parse_name(&name) {
                let file = dir.open(&name)?;
                let mut bytes = Vec::new();
                // The name must not promise frames that only the page cache has.
                file.sync()?;
                file.forget(0, file.len()?);
                file.read_all(&mut bytes)?;
                let (valid_frames, _) = frames(&bytes, first);
                match valid_frames.last() {
                    Some(frame) => dir.rename(&name, &file_name(first, Some(*frame.span.end())))?,
                    None => dir.remove(&name)?,
                }
            }
        }

        let mut files = VecDeque::<(Span, u64)>::new();
        for (first, last) in list(&dir)? {
            let bytes = dir.open(&file_name(first, last))?.len()?;
            files.extend(last.map(|last| (first..=last, bytes)));
        }
        let last = files.iter().map(|(span, _)| *span.end()).max().unwrap_or(0);
        Ok(Self { dir, files, open: None, last })
    }

    /// Whether the directory has exactly the files that this writer knows. The operator may have
    /// deleted some, or mounted another volume.
    pub fn is_unchanged(&self) -> bool {
        let mut expected =
            Vec::from_iter(self.spans().map(|span| (*span.start(), Some(*span.end()))));
        if let Some((first, last)) = expected.last_mut().filter(|_| self.open.is_some()) {
            *last = None;
            let bytes = self.dir.open(&file_name(*first, None)).and_then(|file| file.len());
            if bytes.ok() != self.files.back().map(|(_, bytes)| *bytes) {
                return false;
            }
        }
        list(&self.dir).is_ok_and(|found| found == expected)
    }

    /// 0 if the archive was empty.
    pub fn last(&self) -> Index {
        self.last
    }

    pub fn spans(&self) -> impl Iterator<Item = Span> {
        self.files.iter().map(|(span, _)| span.clone())
    }

    /// Newest first.
    pub fn complete_files(&self) -> impl Iterator<Item = PathBuf> {
        let files = self.files.iter().rev().skip(usize::from(self.open.is_some()));
        files.map(|(span, _)| self.dir.path().join(file_name(*span.start(), Some(*span.end()))))
    }

    /// Returns the last entry of the complete log file for `span`. Reads the whole file, and
    /// returns `None` if a frame is damaged, because a restore could not get past that frame.
    pub fn read_last(&self, span: &Span) -> Result<Option<Entry>, StorageError> {
        let file = self.dir.open(&file_name(*span.start(), Some(*span.end())))?;
        let mut bytes = Vec::new();
        file.read_all(&mut bytes)?;
        file.forget(0, bytes.len() as u64);

        let (mut valid_frames, _) = frames(&bytes, *span.start());
        let last = valid_frames.pop().and_then(|frame| frame.entries()?.pop());
        Ok(last.filter(|entry| entry.id.index >= *span.end()))
    }

    /// The size of the files with entries after `index`.
    pub fn bytes_after(&self, index: Index) -> u64 {
        let later = self.files.iter().filter(|(span, _)| *span.end() > index);
        later.map(|(_, bytes)| bytes).sum()
    }

    pub fn free_bytes(&self) -> Option<u64> {
        self.dir.free_bytes()
    }

    /// Writes consecutive entries after [`last`](Self::last), syncs them, and reads them back.
    /// Completes the file once it has `file_bytes`.
    pub fn append(&mut self, entries: &[Entry], file_bytes: u64) -> Result<(), StorageError> {
        let Some((first, last)) = entries.first().zip(entries.last()) else {
            return Ok(());
        };
        let (first, last) = (first.id.index, last.id.index);

        if first != self.last + 1 {
            self.complete_file()?;
        }
        if self.open.is_none() {
            let header = block::seal(MAGIC, &Header { first });
            let fill = |file: &NamedFile| file.write(&header, 0);
            self.open = Some(self.dir.create(&file_name(first, None), fill)?);
            self.files.push_back((first..=last, BLOCK as u64));
        }

        let (file, (span, bytes)) =
            self.open.as_ref().zip(self.files.back_mut()).expect("a file was just opened");
        let frame = Frame::encode(entries);
        file.write(&frame, *bytes)?;
        file.sync()?;

        // By name, because writes to a file that was deleted still succeed.
        let reopened = self.dir.open(&file_name(*span.start(), None))?;
        let mut read = vec![0; frame.len()];
        reopened.forget(0, *bytes + frame.len() as u64);
        reopened.read(&mut read, *bytes)?;
        if read != frame {
            return Err(StorageError::Damaged {
                path: reopened.path().into(),
                offset: *bytes,
                problem: "it does not hold what was just written".into(),
                advice: "Check that disk",
            });
        }

        *span = *span.start()..=last;
        *bytes += frame.len() as u64;
        self.last = last;
        if *bytes >= file_bytes {
            self.complete_file()?;
        }
        Ok(())
    }

    /// Makes the next entry begin a new file.
    pub fn complete_file(&mut self) -> Result<(), StorageError> {
        if let Some((_, (span, _))) = self.open.take().zip(self.files.back()) {
            let [from, to] = [None, Some(*span.end())].map(|last| file_name(*span.start(), last));
            // The rename needs no sync: if a crash undoes it, `open` completes the file again.
            self.dir.rename(&from, &to)?;
        }
        Ok(())
    }

    /// Deletes the files that end before the entry `index`.
    pub fn delete_before(&mut self, index: Index) -> Result<(), StorageError> {
        if self.last < index {
            self.complete_file()?;
        }
        while let Some((span, _)) = self.files.pop_front_if(|(span, _)| *span.end() < index) {
            self.dir.remove(&file_name(*span.start(), Some(*span.end())))?;
        }
        Ok(())
    }
}

/// The first entry of each file, ascending, and the last one if the file is complete.
fn list(dir: &DataDir) -> Result<Vec<(Index, Option<Index>)>, StorageError> {
    let mut files = Vec::from_iter(dir.list()?.iter().filter_map(|name| parse_name(name)));
    files.sort_unstable();
    Ok(files)
}
