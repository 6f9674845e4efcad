//! Recent changes of all databases and published messages, for the node's Redis clients.
//!
//! Unlike the [history](super::history), the feed is not replicated state: its readers are
//! connections of this node, which end with it. Messages therefore take no room in snapshots, and
//! cannot push out the changes that native watchers need.

use std::sync::Arc;

use bytes::Bytes;
use imbl::Vector;

use super::collection::Kind;
use super::stamp::Revision;
use super::watch::{Position, Values, Watch};
use crate::resp::binary::{Reader, put_number, put_string};

/// A block is closed when it has this many bytes.
const BLOCK: usize = 16 << 10;
/// The feed keeps this fraction of the history's bytes. It has no values, so it reaches further.
const SHARE: usize = 4;
/// What a block takes besides its notices.
const BLOCK_OVERHEAD: usize = 96;

/// What happened to a key or a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect<'a> {
    /// The key has a new string.
    Set,
    Deleted,
    Expired,
    /// Only the key's TTL has changed.
    Ttl,
    /// A collection has changed: its type, its new length, and the name of the Redis event.
    Changed(Kind, u64, &'a [u8]),
    Message(&'a [u8]),
    ShardMessage(&'a [u8]),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Notice<'a> {
    pub revision: Revision,
    pub database: u8,
    /// The key or the channel.
    pub name: &'a [u8],
    pub effect: Effect<'a>,
}

impl Notice<'_> {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        put_number(out, self.revision);
        out.push(self.database);
        put_string(out, self.name);
        let (tag, text) = match self.effect {
            Effect::Set => (b's', None),
            Effect::Deleted => (b'd', None),
            Effect::Expired => (b'x', None),
            Effect::Ttl => (b't', None),
            Effect::Changed(kind, _, event) => (kind as u8, Some(event)),
            Effect::Message(text) => (b'm', Some(text)),
            Effect::ShardMessage(text) => (b'h', Some(text)),
        };
        out.push(tag);
        if let Effect::Changed(_, len, _) = self.effect {
            put_number(out, len);
        }
        text.inspect(|text| put_string(out, text));
    }
}

/// Decodes notices.
pub(crate) struct Notices<'a>(pub Reader<'a>);

impl<'a> Iterator for Notices<'a> {
    type Item = Notice<'a>;

    fn next(&mut self) -> Option<Notice<'a>> {
        let input = &mut self.0;
        Some(Notice {
            revision: input.number()?,
            database: input.byte()?,
            name: input.string()?,
            effect: match input.byte()? {
                b's' => Effect::Set,
                b'd' => Effect::Deleted,
                b'x' => Effect::Expired,
                b't' => Effect::Ttl,
                b'm' => Effect::Message(input.string()?),
                b'h' => Effect::ShardMessage(input.string()?),
                kind => Effect::Changed(Kind::from_number(kind)?, input.number()?, input.string()?),
            },
        })
    }
}

/// A clone takes O(1).
#[derive(Clone, Debug, Default)]
pub(crate) struct Feed {
    /// Each block has whole revisions, and is listed with the last of them.
    blocks: Vector<(Revision, Arc<Vec<u8>>)>,
    bytes: usize,
    /// The feed has all notices of later revisions.
    forgotten: Revision,
}

impl Feed {
    /// The request for the notices from a position on. Its range is inverted, so it matches no key.
    pub fn watch(from: Position, limit_bytes: u32) -> Watch {
        let range = Watch::range(Bytes::from_static(b"feed"), Some(Bytes::new()), 0);
        Watch {
            from,
            values: Values::None,
            limit_bytes,
            ..range
        }
    }

    pub(super) fn is_asked_by(watch: &Watch) -> bool {
        &watch.start[..] == b"feed" && watch.end.as_ref().is_some_and(Bytes::is_empty)
    }

    /// Decodes a [`page`](Self::page): where to resume, and the notices.
    pub fn read_page(page: &[u8]) -> Option<(Position, Notices<'_>)> {
        let mut input = Reader(page);
        let (revision, skip) = (input.number()?, input.number()?);
        Some((Position { revision, skip }, Notices(input)))
    }

    pub(super) fn after(forgotten: Revision) -> Self {
        Self {
            forgotten,
            ..Self::default()
        }
    }

    pub(super) fn forgotten(&self) -> Revision {
        self.forgotten
    }

    /// The revision of the last notice.
    pub(super) fn last(&self) -> Revision {
        self.blocks.back().map_or(self.forgotten, |(last, _)| *last)
    }

    /// Adds all notices of a revision.
    pub(super) fn push(&mut self, revision: Revision, notices: &[u8], history_bytes: usize) {
        if notices.is_empty() {
            return;
        }
        self.bytes += notices.len();
        if let Some((last, block)) = self.blocks.back_mut()
            && block.len() + notices.len() <= BLOCK
            && let Some(block) = Arc::get_mut(block)
        {
            *last = revision;
            return block.extend_from_slice(notices);
        }
        self.bytes += BLOCK_OVERHEAD;
        self.blocks
            .push_back((revision, Arc::new(notices.to_vec())));
        // One large message must not push out what readers are about to fetch.
        let most =
            (history_bytes / SHARE).max(history_bytes.min(4 * notices.len())) + notices.len();
        while self.bytes > most
            && self.blocks.len() > 1
            && let Some((last, block)) = self.blocks.pop_front()
        {
            self.bytes -= block.len() + BLOCK_OVERHEAD;
            self.forgotten = last;
        }
    }

    /// Encodes about `room` bytes of notices from a position on; `None` if there are none. `end`
    /// is the position after the store's last command.
    pub(super) fn page(&self, from: Position, end: Position, room: usize) -> Option<Bytes> {
        let (Ok(first) | Err(first)) = self.blocks.binary_search_by_key(&from.revision, |it| it.0);
        let blocks = (first..self.blocks.len()).map(|place| &self.blocks[place].1);
        let (mut notices, mut position, mut next) = (Vec::new(), Position::before(0), end);
        for notice in blocks.flat_map(|block| Notices(Reader(block))) {
            position = position.max(Position::before(notice.revision));
            if position >= from {
                if notices.len() >= room {
                    next = position;
                    break;
                }
                notice.encode(&mut notices);
            }
            position.skip += 1;
        }
        let mut page = Vec::with_capacity(notices.len() + 20);
        put_number(&mut page, next.revision);
        put_number(&mut page, next.skip);
        page.extend_from_slice(&notices);
        (!notices.is_empty()).then(|| page.into())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pages_of_any_size_have_each_notice_once() {
        let (mut feed, mut all) = (Feed::default(), Vec::new());
        for revision in 1..40 {
            let mut notices = Vec::new();
            for database in 0..revision as u8 % 4 {
                let effect = Effect::Message(&[7; 900]);
                Notice {
                    revision,
                    database,
                    name: b"a",
                    effect,
                }
                .encode(&mut notices);
                all.push((revision, database));
            }
            feed.push(revision, &notices, 1 << 20);
        }
        for room in [1, 2000, 1 << 20] {
            let (mut from, mut read) = (Position::before(1), Vec::new());
            while let Some(page) = feed.page(from, Position::before(40), room) {
                let (next, notices) = Feed::read_page(&page).unwrap();
                read.extend(notices.map(|notice| (notice.revision, notice.database)));
                from = next;
            }
            assert_eq!(read, all);
        }
    }

    #[test]
    fn old_notices_are_forgotten() {
        let mut feed = Feed::default();
        (1..=1000).for_each(|revision| feed.push(revision, &[0; 1000], 400_000));
        assert!(feed.bytes < 120_000 && feed.forgotten() > 850 && feed.forgotten() < 950);
    }
}
