//! Buffers a replication stream in memory and in files until it is applied. Redis disconnects a
//! replica that reads slowly.

use std::collections::VecDeque;
use std::fs::File;
use std::io::{self, Write};
use std::ops::Range;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::{Condvar, Mutex};

use crate::cli::migrate::spool::{Appender, check_space};

const MAX_MEMORY: usize = 32 << 20;
/// A file is freed only as a whole, so a new one begins at this size.
const FILE_BYTES: u64 = 64 << 20;
const PIECE: usize = 256 << 10;

enum Part {
    Memory(Vec<u8>),
    File(Arc<File>, Range<u64>),
}

#[derive(Default)]
struct State {
    parts: VecDeque<Part>,
    memory: usize,
    on_disk: u64,
    /// Why no more bytes will come.
    end: Option<String>,
}

#[derive(Default)]
pub struct Backlog {
    state: Mutex<State>,
    changed: Condvar,
}

impl Backlog {
    pub fn push(&self, bytes: &[u8]) -> io::Result<()> {
        let state = &mut *self.state.lock();
        let len = bytes.len();
        let fits = state.memory + len <= MAX_MEMORY;
        match state.parts.back_mut() {
            Some(Part::Memory(last)) if fits && last.len() < PIECE => last.extend_from_slice(bytes),
            _ if fits => state.parts.push_back(Part::Memory(bytes.to_vec())),
            Some(Part::File(file, range)) if range.end < FILE_BYTES => {
                check_space(file, state.on_disk)?;
                file.write_all_at(bytes, range.end)?;
                range.end += len as u64;
            }
            _ => {
                let mut new = Appender::new()?;
                new.write_all(bytes)?;
                state.parts.push_back(Part::File(Arc::new(new.file), 0..new.len));
            }
        }

        if fits {
            state.memory += len;
        } else {
            state.on_disk += len as u64;
        }
        self.changed.notify_one();
        Ok(())
    }

    pub fn end(&self, why: String) {
        self.state.lock().end = Some(why);
        self.changed.notify_one();
    }

    /// The next bytes; none if they do not arrive in time.
    pub fn take(&self, timeout: Duration) -> io::Result<Vec<u8>> {
        let mut state = self.state.lock();
        let is_empty = |state: &mut State| state.parts.is_empty() && state.end.is_none();
        self.changed.wait_while_for(&mut state, is_empty, timeout);

        match state.parts.pop_front() {
            None => state.end.clone().map_or(Ok(Vec::new()), |why| Err(io::Error::other(why))),
            Some(Part::Memory(bytes)) => {
                state.memory -= bytes.len();
                Ok(bytes)
            }
            Some(Part::File(file, range)) => {
                let (start, end) = (range.start, range.end.min(range.start + PIECE as u64));
                if end < range.end {
                    state.parts.push_front(Part::File(file.clone(), end..range.end));
                }
                state.on_disk -= end - start;
                drop(state);

                let mut bytes = vec![0; (end - start) as usize];
                file.read_exact_at(&mut bytes, start).map(|()| bytes)
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bytes_beyond_the_memory_come_back_in_order() {
        let (backlog, mut taken) = (Backlog::default(), Vec::new());
        for number in 0..120 {
            backlog.push(&vec![number; 1 << 20]).unwrap();
            assert!(backlog.state.lock().memory <= MAX_MEMORY);
            if number % 10 == 9 {
                taken.extend(backlog.take(Duration::ZERO).unwrap());
            }
        }
        backlog.end("closed".into());
        while let Ok(bytes) = backlog.take(Duration::ZERO) {
            taken.extend(bytes);
        }
        assert_eq!(taken.len(), 120 << 20);
        let mut pieces = taken.chunks(1 << 20).zip(0..);
        assert!(pieces.all(|(piece, number)| *piece == vec![number; 1 << 20]));
    }

    #[test]
    fn the_first_byte_beyond_the_memory_goes_to_a_file_and_the_end_comes_last() {
        let backlog = Backlog::default();
        let usage = || {
            let state = backlog.state.lock();
            (MAX_MEMORY - state.memory, state.on_disk)
        };
        let take = || backlog.take(Duration::ZERO);
        backlog.state.lock().memory = MAX_MEMORY - 1;
        assert_eq!(take().unwrap(), b"");
        for bytes in [&b"a"[..], b"b", &vec![b'b'; PIECE - 1], b"c"] {
            backlog.push(bytes).unwrap();
        }
        assert_eq!(usage(), (0, PIECE as u64 + 1));
        assert_eq!(take().unwrap(), b"a");
        backlog.push(b"d").unwrap();
        backlog.end("closed".into());
        for bytes in [&vec![b'b'; PIECE][..], b"c", b"d"] {
            assert!(take().unwrap() == bytes);
        }
        assert_eq!(usage(), (1, 0));
        assert_eq!(take().unwrap_err().to_string(), "closed");
    }
}
