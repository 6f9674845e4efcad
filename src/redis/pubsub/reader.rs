//! Reads the store's [feed](crate::kv::history::feed) in process, from O(1) copies of it.

use std::collections::VecDeque;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use crate::kv::Revision;
use crate::kv::history::feed::{Cursor, Feed, Notice, Notices};
use crate::resp::binary::Reader;

/// How many bytes of notices are delivered between checks for jobs, and for how long.
const PAGE: usize = 256 << 10;
const PAGE_TIME: Duration = Duration::from_millis(10);

#[derive(Default)]
pub struct FeedReader {
    /// The revisions whose notices have all been delivered; `None` while nobody listens.
    delivered: Option<Range<Revision>>,
    /// `None` until the first copy has arrived.
    cursor: Option<Cursor>,
    is_requesting: bool,
    /// The log index that the next copy must have.
    wanted: u64,
    /// The last revision of the latest copy.
    last: Revision,
    /// The undelivered blocks of that copy, and how much of the first is delivered.
    blocks: VecDeque<Arc<Vec<u8>>>,
    offset: usize,
}

/// Notices that were dropped before they were read.
pub struct Gap {
    /// A subscription from before this revision may have missed messages after its confirmation.
    pub lost: Revision,
}

impl FeedReader {
    pub fn delivered(&self) -> Option<Range<Revision>> {
        self.delivered.clone()
    }

    pub fn has_undelivered(&self) -> bool {
        !self.blocks.is_empty()
    }

    /// Reads from this revision on, or stops. What an earlier copy had is not read again: it
    /// happened before the listeners arrived.
    pub fn restart(&mut self, from: Option<Revision>) {
        let from = from.map(|from| from.max(self.last + 1));
        self.delivered = from.map(|from| from..from);
        self.blocks = VecDeque::new();
        self.offset = 0;
        self.cursor.iter().for_each(|cursor| cursor.set(from));
    }

    /// The log index of the copy to request, if one is needed. The first copy is requested without
    /// listeners, for its cursor.
    pub fn request(&mut self) -> Option<u64> {
        let is_needed = self.delivered.is_some() || self.cursor.is_none();
        if !is_needed || self.is_requesting || self.has_undelivered() {
            return None;
        }
        self.is_requesting = true;
        Some(self.wanted)
    }

    /// Takes the requested copy, which goes up to log index `applied` and revision `last`.
    pub fn receive(&mut self, applied: u64, feed: &Feed, last: Revision) -> Option<Gap> {
        self.is_requesting = false;
        self.wanted = applied + 1;
        self.last = last;
        let cursor = self.cursor.replace(feed.cursor().clone());

        let delivered = self.delivered.as_mut()?;
        let gap = (delivered.end <= feed.forgotten()).then(|| {
            let lost = cursor.map_or(feed.forgotten(), |cursor| feed.lost_for(&cursor));
            let lost = if lost >= delivered.end { lost } else { 0 };
            *delivered = feed.forgotten() + 1..feed.forgotten() + 1;
            Gap { lost }
        });

        self.blocks = feed.blocks(delivered.end).collect();
        feed.cursor().set(Some(delivered.end.max(last + 1)));
        gap
    }

    /// Delivers the next page of notices.
    pub fn deliver(&mut self, mut deliver: impl FnMut(&Notice)) {
        let Some(delivered) = &mut self.delivered else {
            return;
        };

        let mut room = PAGE;
        let began = Instant::now();
        while let Some(block) = self.blocks.front() {
            let mut notices = Notices(Reader(&block[self.offset..]));
            for count in 1_u32.. {
                let Some(notice) = notices.next() else { break };
                if notice.revision >= delivered.end {
                    delivered.end = notice.revision;
                    deliver(&notice);
                }

                let offset = block.len() - notices.0.0.len();
                room = room.saturating_sub(offset - self.offset);
                self.offset = offset;
                if room == 0 || count.is_multiple_of(16) && began.elapsed() >= PAGE_TIME {
                    return;
                }
            }

            self.blocks.pop_front();
            self.offset = 0;
        }

        delivered.end = delivered.end.max(self.last + 1);
    }
}
