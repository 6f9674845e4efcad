//! A file whose unsynced sectors are in memory.

use std::collections::BTreeMap;
use std::fs::File;
use std::io;
use std::ops::Range;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;
use rustix::fs::{FallocateFlags, fallocate};
use rustix::io::Errno;

use raftkv::storage::DiskFile;

/// The unit of atomic writes, in bytes.
pub(super) const SECTOR: u64 = 512;

/// The maximum number of sectors that a sync writes at once.
const MAX_RUN: u64 = 64;

/// One in this many writes or directory changes flushes some pending changes before any sync.
pub(super) const EARLY_FLUSH_ONE_IN: u64 = 4;

/// A real file and its unsynced sectors, shared by all handles.
pub(super) struct BufferedFile {
    real: Box<dyn DiskFile>,
    /// The same file, for reserving space.
    descriptor: File,
    state: Mutex<Contents>,
}

struct Contents {
    /// The length that the process sees, in bytes.
    len: u64,
    /// The length of the real file, in bytes.
    real_len: u64,
    /// The sectors not yet written to the real file, by sector number.
    pending: BTreeMap<u64, [u8; SECTOR as usize]>,
    /// A write failed, so the contents of the real file are unknown.
    failed: bool,
    rng: Rng,
}

/// An open handle to a [`BufferedFile`].
pub(super) struct UnsyncedFile(pub(super) Arc<BufferedFile>);

impl BufferedFile {
    pub(super) fn new(
        real: Box<dyn DiskFile>,
        path: &Path,
        rng: &mut Rng,
    ) -> io::Result<Arc<Self>> {
        let len = real.len()?;
        let state = Mutex::new(Contents {
            len,
            real_len: len,
            pending: BTreeMap::new(),
            failed: false,
            rng: Rng(rng.next()),
        });
        let descriptor = File::options().write(true).open(path)?;
        Ok(Arc::new(Self { real, descriptor, state }))
    }

    /// Reserves space without making the real file longer. A local file system reports a full disk
    /// at the write, which a node survives, and not at the sync, which stops it.
    fn reserve(&self, offset: u64, len: u64) -> io::Result<()> {
        let reserve = || fallocate(&self.descriptor, FallocateFlags::KEEP_SIZE, offset, len);
        match rustix::io::retry_on_intr(reserve) {
            Ok(()) | Err(Errno::OPNOTSUPP) => Ok(()),
            Err(error) => Err(error.into()),
        }
    }

    /// Reads from the real file, and fills the buffer with zeros beyond its end.
    fn read_real(&self, contents: &Contents, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let available = contents.real_len.saturating_sub(offset);
        let (real, past_end) = buffer.split_at_mut(available.min(buffer.len() as u64) as usize);
        past_end.fill(0);
        self.real.read_at(real, offset)
    }

    /// A sector as the process sees it.
    fn sector(&self, contents: &Contents, number: u64) -> io::Result<[u8; SECTOR as usize]> {
        let mut sector = [0; SECTOR as usize];
        match contents.pending.get(&number) {
            Some(pending) => sector = *pending,
            None => self.read_real(contents, &mut sector, number * SECTOR)?,
        }
        Ok(sector)
    }

    /// Writes sectors to the real file, with one write per run.
    fn write_out(&self, contents: &mut Contents, runs: &[Range<u64>]) -> io::Result<()> {
        for run in runs {
            let sectors = run.clone().filter_map(|n| contents.pending.get(&n));
            let mut bytes: Vec<u8> = sectors.flatten().copied().collect();
            let start = run.start * SECTOR;
            bytes.truncate((contents.len - start).min(bytes.len() as u64) as usize);
            if let Err(error) = self.real.write_at(&bytes, start) {
                contents.failed = true;
                return Err(error);
            }
            contents.real_len = contents.real_len.max(start + bytes.len() as u64);
            for number in run.clone() {
                contents.pending.remove(&number);
            }
        }
        Ok(())
    }
}

impl Contents {
    /// All pending sectors, as runs of random length in random order.
    fn runs(&mut self) -> Vec<Range<u64>> {
        let mut runs: Vec<Range<u64>> = Vec::new();
        let mut most = 0;
        for number in self.pending.keys() {
            match runs.last_mut() {
                Some(run) if run.end == *number && run.end - run.start < most => run.end += 1,
                _ => {
                    most = 1 + self.rng.below(MAX_RUN);
                    runs.push(*number..number + 1);
                }
            }
        }
        for at in (1..runs.len()).rev() {
            runs.swap(at, self.rng.below(at as u64 + 1) as usize);
        }
        runs
    }
}

impl DiskFile for UnsyncedFile {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.state.lock().len)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let contents = self.0.state.lock();
        let end = offset + buffer.len() as u64;
        if end > contents.len {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        self.0.read_real(&contents, buffer, offset)?;
        let sectors = offset / SECTOR..end.div_ceil(SECTOR);
        for (number, sector) in contents.pending.range(sectors) {
            let start = number * SECTOR;
            let common = start.max(offset)..(start + SECTOR).min(end);
            let within = |from: u64| (common.start - from) as usize..(common.end - from) as usize;
            buffer[within(offset)].copy_from_slice(&sector[within(start)]);
        }
        Ok(())
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut contents = self.0.state.lock();
        let end = offset + bytes.len() as u64;
        if end > contents.len {
            self.0.reserve(contents.len, end - contents.len)?;
        }
        for number in offset / SECTOR..end.div_ceil(SECTOR) {
            let start = number * SECTOR;
            let common = start.max(offset)..(start + SECTOR).min(end);
            let within = |from: u64| (common.start - from) as usize..(common.end - from) as usize;
            let mut sector = match common.end - common.start {
                SECTOR => [0; SECTOR as usize],
                _ => self.0.sector(&contents, number)?,
            };
            sector[within(start)].copy_from_slice(&bytes[within(offset)]);
            contents.pending.insert(number, sector);
        }
        contents.len = contents.len.max(end);
        if contents.rng.below(EARLY_FLUSH_ONE_IN) == 0 {
            let mut runs = contents.runs();
            let some = contents.rng.below(runs.len() as u64 + 1) as usize;
            runs.truncate(some);
            self.0.write_out(&mut contents, &runs)?;
        }
        Ok(())
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut contents = self.0.state.lock();
        if contents.failed {
            return Err(io::Error::other("an earlier write to the file failed"));
        }
        let runs = contents.runs();
        self.0.write_out(&mut contents, &runs)?;
        self.0.real.sync_data()
    }
}

/// The SplitMix64 random number generator.
pub(super) struct Rng(pub(super) u64);

impl Rng {
    pub(super) fn next(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = self.0;
        let z = (z ^ (z >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }

    /// A number below `bound`, which must not be 0.
    pub(super) fn below(&mut self, bound: u64) -> u64 {
        self.next() % bound
    }
}
