//! Backups on standard input and output, and in pipes.
//!
//! A backup is verified before its first byte is sent, and its footer is read before its contents.
//! Both directions therefore pass through a [temporary file](Temporary).

use std::fs::{self, File};
use std::io::{self, IsTerminal, Read};
use std::os::fd::AsFd;
use std::os::unix::fs::{FileTypeExt, MetadataExt};
use std::path::Path;
use std::sync::Arc;

use super::backup::unusable;
use super::disk::temporary::Temporary;
use super::disk::{DataDir, NamedFile};
use super::error::{StorageError, at};
use super::snapshot::HEADER_MAGIC;

/// How many bytes are received at a time.
const CHUNK_BYTES: u64 = 1 << 20;

/// Whether a path stands for this standard stream: `-`, or a link such as `/dev/stdout`.
pub(crate) fn names_stream(path: &Path, stream: impl AsFd) -> bool {
    let is_same = || -> io::Result<bool> {
        let named = fs::metadata(path)?;
        let own = duplicate(&stream)?.metadata()?;
        Ok(named.dev() == own.dev() && named.ino() == own.ino())
    };
    path.as_os_str() == "-" || path.is_symlink() && is_same().unwrap_or(false)
}

fn duplicate(stream: impl AsFd) -> io::Result<File> {
    Ok(stream.as_fd().try_clone_to_owned()?.into())
}

/// A source or a target of a backup that cannot be read twice or renamed.
pub(crate) struct Pipe {
    /// For messages.
    name: String,
    end: End,
}

enum End {
    Standard(File),
    /// Opened only when it is used, because that waits for the other process.
    Named(Box<Path>),
}

impl Pipe {
    /// The pipe to read at `path`; `None` if the path names an ordinary file, or does not exist.
    pub fn source(path: &Path) -> Result<Option<Self>, StorageError> {
        // A file behind `/dev/stdin` can be read in place, without room in `TMPDIR`.
        if path.as_os_str() != "-" && path.is_file() {
            return Ok(None);
        }
        Self::of(path, io::stdin(), "standard input")
    }

    /// As [`source`](Self::source), for writing.
    pub(super) fn target(path: &Path) -> Result<Option<Self>, StorageError> {
        Self::of(path, io::stdout(), "standard output")
    }

    fn of(path: &Path, stream: impl AsFd, name: &str) -> Result<Option<Self>, StorageError> {
        if !names_stream(path, &stream) {
            let is_fifo = fs::metadata(path).is_ok_and(|metadata| metadata.file_type().is_fifo());
            return Ok(is_fifo
                .then(|| Self { name: path.display().to_string(), end: End::Named(path.into()) }));
        }

        let file = duplicate(stream).map_err(at(Path::new(name), "open"))?;
        if file.is_terminal() {
            let advice = "A backup is binary: name a file, or use a pipe";
            return Err(unusable(Path::new(name), "it is a terminal", advice));
        }
        Ok(Some(Self { name: name.into(), end: End::Standard(file) }))
    }

    /// Reads the pipe to its end, or only its start if that is no backup's.
    pub(super) fn receive(self) -> Result<NamedFile, StorageError> {
        let name = Path::new(&self.name);
        let input = match self.end {
            End::Standard(file) => file,
            End::Named(path) => File::open(path).map_err(at(name, "open"))?,
        };
        let disk = Temporary::new().map_err(at(name, "read"))?;
        let copy = DataDir::new(Arc::new(disk)).open(&self.name)?;

        let mut chunk = Vec::new();
        let mut offset = 0;
        loop {
            chunk.clear();
            let read = (&input).take(CHUNK_BYTES).read_to_end(&mut chunk);
            read.map_err(at(name, "read"))?;
            if offset == 0 && chunk.is_empty() {
                let advice = "Check the command that writes to the pipe";
                return Err(unusable(name, "it is empty", advice));
            }

            copy.write(&chunk, offset)?;
            // The first chunk of other input is enough for `backup::open` to name its format, so
            // the rest need not fill the temporary directory.
            if chunk.is_empty() || offset == 0 && !chunk.starts_with(HEADER_MAGIC) {
                return Ok(copy);
            }
            offset += chunk.len() as u64;
        }
    }

    /// Sends the file that `write` creates and verifies. If that fails, nothing is sent.
    pub(super) fn send<T, E: From<StorageError>>(
        self,
        write: impl FnOnce(&DataDir, &str) -> Result<T, E>,
    ) -> Result<T, E> {
        let name = Path::new(&self.name);
        let mut output = match self.end {
            End::Standard(file) => file,
            End::Named(path) => File::options().write(true).open(path).map_err(at(name, "open"))?,
        };

        let disk = Temporary::new().map_err(at(name, "write to"))?;
        let written = write(&DataDir::new(Arc::new(disk.clone())), &self.name)?;

        io::copy(&mut &*disk.0, &mut output).map_err(at(name, "write to"))?;
        if output.metadata().is_ok_and(|metadata| metadata.is_file()) {
            output.sync_all().map_err(at(name, "sync"))?;
        }
        Ok(written)
    }
}
