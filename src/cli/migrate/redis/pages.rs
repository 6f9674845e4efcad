//! Decides how much to ask of a Redis source at once.
//!
//! Redis counts unsent replies against `maxmemory`, and evicts keys or refuses writes to make room
//! for them. So requests are sized by bytes. Redis has no command that tells the size of a range of
//! elements, so a page is sized by the previous page and by the average of the unread elements.

use bytes::Bytes;

use super::replies::Info;

/// A reply of this size fits the buffer that every connection has.
const MIN_REPLY_BYTES: u64 = 8 << 10;
const MAX_REPLY_BYTES: u64 = 256 << 10;
/// What a word adds to a reply besides its bytes.
pub const WORD_BYTES: u64 = 16;

const MAX_COUNT: u64 = 500;
/// The limit for a collection that the spare memory may not hold.
const CAUTIOUS_COUNT: u64 = 16;
/// A collection that endangers the source's spare memory is read in at least this many pages, or
/// element by element, because one reply of large elements could make the source evict keys.
const CAUTIOUS_PAGES: u64 = 1000;

/// The size that the replies to one request should not exceed.
pub fn reply_bytes(info: &Info) -> u64 {
    // `DUMP` holds several copies of a value, and the application needs memory too.
    (info.spare_bytes().unwrap_or(u64::MAX) / 16).clamp(MIN_REPLY_BYTES, MAX_REPLY_BYTES)
}

#[derive(Clone, Copy)]
pub struct Extent {
    pub bytes: u64,
    pub elements: u64,
}

/// Chooses the number of elements for each page of a sequence.
pub struct Pages {
    /// Grows with each page, because the first elements say little about the others.
    count: u64,
    max_count: u64,
    /// The largest recent element.
    largest_bytes: u64,
    unread: Option<Extent>,
}

impl Default for Pages {
    fn default() -> Self {
        Self { count: 1, max_count: MAX_COUNT, largest_bytes: 0, unread: None }
    }
}

impl Pages {
    /// For a collection that fits one reply.
    pub fn of_small() -> Self {
        Self { count: MAX_COUNT, ..Self::default() }
    }

    /// `extent` is `None` if the server does not report it.
    pub fn of_large(extent: Option<Extent>, info: &Info) -> Self {
        // Large elements can follow small ones without notice, so only a short page is safe.
        let max_count = match (info.spare_bytes(), extent) {
            (Some(spare), Some(extent)) if extent.bytes > MAX_REPLY_BYTES.max(spare / 2) => {
                (extent.elements / CAUTIOUS_PAGES).clamp(1, CAUTIOUS_COUNT)
            }
            (Some(_), None) => CAUTIOUS_COUNT,
            _ => MAX_COUNT,
        };
        Self { max_count, unread: extent, ..Self::default() }
    }

    pub fn count(&self, reply_bytes: u64) -> usize {
        let average = self.unread.and_then(|unread| unread.bytes.checked_div(unread.elements));
        let expected = self.largest_bytes.max(average.unwrap_or(0));
        (reply_bytes / expected.max(1)).clamp(1, self.count) as usize
    }

    /// Takes the words of each element of a page.
    pub fn record<'a>(&mut self, elements: impl Iterator<Item = &'a [Bytes]>) {
        self.count = (self.count * 4).min(self.max_count);
        self.largest_bytes /= 2;
        for words in elements {
            let bytes: u64 = words.iter().map(|word| word.len() as u64).sum();
            self.largest_bytes = self.largest_bytes.max(bytes + WORD_BYTES * words.len() as u64);
            if let Some(unread) = &mut self.unread {
                unread.bytes = unread.bytes.saturating_sub(bytes);
                unread.elements = unread.elements.saturating_sub(1);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use rand_chacha::ChaCha8Rng;
    use rand_chacha::rand_core::{Rng, SeedableRng};

    use super::*;

    #[test]
    fn no_page_exceeds_the_spare_memory_wherever_the_large_elements_are() {
        const SPARE: usize = 2 << 20;
        let info = Info(format!("maxmemory:{}\nused_memory:{SPARE}", 2 * SPARE));
        let largest = Bytes::from(vec![0; SPARE / 32]);
        for seed in 0..100 {
            let mut random = ChaCha8Rng::seed_from_u64(seed);
            let mut elements = Vec::new();
            for _ in 0..4 {
                let element = largest.slice(..largest.len() >> (random.next_u64() % 3 * 8));
                elements.extend(vec![element; 1 << (random.next_u64() % 14)]);
            }
            let bytes = |page: &[Bytes]| page.iter().map(Bytes::len).sum::<usize>();
            let extent = Extent { bytes: bytes(&elements) as u64, elements: elements.len() as u64 };
            let mut pages = Pages::of_large(Some(extent), &info);
            let mut unread = &elements[..];
            while !unread.is_empty() {
                let (page, rest) =
                    unread.split_at(pages.count(reply_bytes(&info)).min(unread.len()));
                assert!(bytes(page) <= SPARE / 2, "a page is too large with seed {seed}");
                pages.record(page.chunks(1));
                unread = rest;
            }
        }
    }
}
