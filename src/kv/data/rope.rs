//! A long string in pieces, so that appending and overwriting do not copy all of it.

use std::{iter, mem};

use bytes::Bytes;

use super::tree::Tree;

/// The length at which a value counts as large, in bytes. In a rope, an addition of at least this
/// length becomes a chunk of its own; shorter additions are collected in the tail until the tail
/// has this length. A long addition ends the tail early, so the chunk before it may be shorter.
pub(in crate::kv) const CHUNK: usize = 4096;

/// The history keeps each version of a value, so every append copies the tail. A tail of this
/// length joins the part before it, which versions share.
pub(in crate::kv) const MAX_TAIL: usize = 256;

/// A clone takes O(1), and shares all but the tail.
#[derive(Clone, Debug, Default)]
pub(in crate::kv) struct Rope {
    len: usize,
    /// The keys are 0, 1, 2 and so on. `imbl::Vector` would reserve 2 KiB for a second chunk, which
    /// the quota does not count.
    chunks: Tree<usize, Bytes>,
    /// How many of the first chunks are pages: allocations of exactly [`CHUNK`] bytes. A page is
    /// found by its offset, and is freed when it is overwritten.
    pages: usize,
    /// `middle` and then `tail` hold the bytes after the last chunk, fewer than [`CHUNK`] together.
    /// Clones share `middle` and copy `tail`, so each version in the history costs only a short
    /// tail. Overwrites change only pages and `tail`, so a paginated rope must keep `middle` empty.
    middle: Bytes,
    tail: Vec<u8>,
}

impl Rope {
    pub fn from_tail(tail: &[u8]) -> Self {
        Self { len: tail.len(), tail: tail.to_vec(), ..Self::default() }
    }

    pub fn from_chunk(chunk: Bytes) -> Self {
        let mut rope = Self { len: chunk.len(), ..Self::default() };
        rope.push_chunk(chunk);
        rope
    }

    fn push_chunk(&mut self, chunk: Bytes) {
        self.chunks.insert(self.chunks.len(), chunk);
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn pieces(&self) -> impl Iterator<Item = &[u8]> {
        self.pieces_near(0).1
    }

    /// The offset of a piece that begins at or before `offset`, and the pieces from it on.
    pub fn pieces_near(&self, offset: usize) -> (usize, impl Iterator<Item = &[u8]>) {
        let first = self.pages.min(offset / CHUNK);
        let chunks = self.chunks.iter_from(first).map(|(_, chunk)| &chunk[..]);
        let middle = Some(&self.middle[..]).filter(|middle| !middle.is_empty());
        let end = middle.into_iter().chain(iter::once(&self.tail[..]));
        (first * CHUNK, chunks.chain(end))
    }

    /// `as_chunk` returns the bytes of a long `part` to keep.
    pub fn append(&mut self, part: &[u8], as_chunk: impl FnOnce() -> Bytes) {
        self.len += part.len();
        if part.len() >= CHUNK {
            self.cut_tail();
            self.push_chunk(as_chunk());
        } else {
            // The quota does not count spare capacity.
            self.tail.reserve_exact(part.len());
            self.tail.extend_from_slice(part);
            if self.middle.len() + self.tail.len() >= CHUNK {
                self.cut_tail();
            } else if self.tail.len() >= MAX_TAIL {
                self.middle = self.take_end().into();
            }
        }
    }

    /// Appends to a paginated rope, which stays paginated.
    pub fn append_pages(&mut self, part: &[u8]) {
        self.len += part.len();
        self.fill_pages(part);
    }

    /// Removes what follows the chunks.
    fn take_end(&mut self) -> Box<[u8]> {
        match (mem::take(&mut self.middle), mem::take(&mut self.tail)) {
            (middle, tail) if middle.is_empty() => tail.into(),
            (middle, tail) => [&middle[..], &tail].concat().into(),
        }
    }

    fn cut_tail(&mut self) {
        let end = self.take_end();
        if !end.is_empty() {
            self.push_chunk(end.into());
        }
    }

    /// A paginated rope whose pages are slices of `bytes`. An overwritten page frees nothing, so it
    /// suits only a value that does not change.
    pub fn of_slices(bytes: &Bytes) -> Self {
        let pages = bytes.len() / CHUNK;
        let mut rope = Self::from_tail(&bytes[pages * CHUNK..]);
        (0..pages).for_each(|page| rope.push_chunk(bytes.slice(page * CHUNK..(page + 1) * CHUNK)));
        rope.len = bytes.len();
        rope.pages = pages;
        rope
    }

    /// Shortens a paginated rope to `len`, and replaces the pages at these offsets.
    pub fn revert(&mut self, len: usize, pages: Vec<(usize, Bytes)>) {
        while self.pages > len / CHUNK {
            self.pages -= 1;
            let removed = self.chunks.remove(&self.pages);
            if let Some((_, page)) = removed.filter(|_| self.pages == len / CHUNK) {
                self.tail = page.into();
            }
        }
        self.tail.truncate(len % CHUNK);
        self.len = len;

        for (offset, bytes) in pages {
            match self.chunks.get_mut(&(offset / CHUNK)) {
                Some(page) => *page = bytes,
                None => self.tail = bytes.into(),
            }
        }
    }

    /// Passes the chunks near the place `from` to `visit`, and moves what holds them to new memory.
    /// Returns the next place, if there is one.
    pub fn reallocate(&mut self, from: usize, visit: fn(&mut Bytes)) -> Option<usize> {
        if from == 0 {
            self.tail = self.tail.clone();
            visit(&mut self.middle);
        }
        let next = self.chunks.reallocate(from, &mut |_, chunk| chunk.map_or((), visit));
        (next < self.chunks.len()).then_some(next)
    }

    /// Turns all chunks into pages, and pads the rope with zeros to at least `len` bytes.
    pub fn paginate(&mut self, len: usize) {
        self.tail = self.take_end().into();
        if self.pages < self.chunks.len() {
            let places = self.pages..self.chunks.len();
            let chunks: Vec<_> = places.filter_map(|place| self.chunks.remove(&place)).collect();
            let tail = mem::take(&mut self.tail);
            chunks.iter().for_each(|(_, chunk)| self.fill_pages(chunk));
            self.fill_pages(&tail);
        }

        while self.len < len {
            let zeros = &[0; CHUNK][..CHUNK.min(len - self.len)];
            self.fill_pages(zeros);
            self.len += zeros.len();
        }
    }

    fn fill_pages(&mut self, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let (part, rest) = bytes.split_at(bytes.len().min(CHUNK - self.tail.len()));
            self.tail.reserve_exact(part.len());
            self.tail.extend_from_slice(part);
            if self.tail.len() == CHUNK {
                self.cut_tail();
                self.pages += 1;
            }
            bytes = rest;
        }
    }

    /// Overwrites bytes of a [paginated](Self::paginate) rope. Copies only the shared pages.
    pub fn overwrite(&mut self, mut offset: usize, mut bytes: &[u8]) {
        while !bytes.is_empty() {
            let start = offset % CHUNK;
            let (part, rest) = bytes.split_at(bytes.len().min(CHUNK - start));
            match self.chunks.get_mut(&(offset / CHUNK)) {
                Some(page) => {
                    let mut own = Vec::from(mem::take(page));
                    own[start..][..part.len()].copy_from_slice(part);
                    *page = own.into();
                }
                None => self.tail[start..][..part.len()].copy_from_slice(part),
            }
            offset += part.len();
            bytes = rest;
        }
    }
}
