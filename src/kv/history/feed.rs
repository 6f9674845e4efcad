//! Recent changes of all databases and published messages, for the node's Redis clients.
//!
//! Unlike the [history](crate::kv::history), the feed is not replicated state: its readers are
//! connections of this node, which end with it. Messages therefore take no room in snapshots, and
//! cannot push out the changes that native watchers need.
//!
//! The feed keeps what its reader has yet to read, and a little more for a reader that is about to
//! start.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use imbl::Vector;

use crate::kv::api::numbers::Revision;
use crate::kv::collection::Kind;
use crate::resp::binary::{Reader, put_number, put_string};
use crate::users::channels::Origin;

/// A block is closed when it has this many bytes.
const BLOCK: usize = 16 << 10;
/// Of notices that no reader waits for, the feed keeps this fraction of the history's bytes.
const SHARE: usize = 4;
/// Beyond this many bytes, the feed drops notices although its reader has not read them.
const MAX_UNREAD: usize = 64 << 20;
/// A larger revision counts as this many bytes, so that one `FLUSHALL` never overruns the reader.
const MAX_WEIGHT: usize = MAX_UNREAD / 4;
/// What a block takes besides its notices.
const BLOCK_OVERHEAD: usize = 96;

/// What happened to a key or a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Effect<'a> {
    /// The key has a new string.
    Set,
    Deleted,
    Expired,
    Evicted,
    /// Only the key's TTL has changed.
    Ttl,
    /// A collection has changed: its type, its new length, and the name of the Redis event.
    Changed(Kind, u64, &'a [u8]),
    /// A further event of a stream, which concerns neither caches nor blocked clients.
    StreamEvent,
    /// The database has been swapped or replaced, so any key may have changed. Has no name.
    Swapped,
    Message(Published<'a>),
}

/// A message on a channel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Published<'a> {
    pub text: &'a [u8],
    pub is_sharded: bool,
    pub origin: Origin,
}

impl<'a> Published<'a> {
    /// A notice's size is charged to the budget, so it must not change between releases. Everything
    /// but the text therefore fits into the tag, with the database in the low four bits.
    fn tag(&self) -> u8 {
        let Some(database) = self.origin.database else {
            return if self.is_sharded { b'h' } else { b'm' };
        };
        let flags = u8::from(self.is_sharded) << 5 | u8::from(self.origin.is_cluster_wide) << 4;
        0x80 | flags | database
    }

    fn from_tag(tag: u8, text: &'a [u8]) -> Self {
        let database = (tag >= 0x80).then_some(tag & 0x0f);
        let origin = Origin { database, is_cluster_wide: database.is_none() || tag & 0x10 != 0 };
        Self { text, is_sharded: database.map_or(tag == b'h', |_| tag & 0x20 != 0), origin }
    }
}

/// The [event](Cause::event) of a key that is deleted with its whole database.
pub(crate) const FLUSH: &str = "flush";

/// What the keyspace events of Redis tell about a change, besides its [`Effect`].
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Cause<'a> {
    /// The name of the event; empty if the effect determines it.
    pub event: &'a [u8],
    pub is_new: bool,
    /// Whether the key has also been given a TTL.
    pub sets_ttl: bool,
}

impl<'a> Cause<'a> {
    pub fn named(event: &'a str) -> Self {
        Self { event: event.as_bytes(), ..Self::default() }
    }

    /// The flags share a number with the length of the name, so most causes take one byte.
    fn encode(&self, out: &mut Vec<u8>) {
        let flags = u64::from(self.is_new) << 1 | u64::from(self.sets_ttl);
        put_number(out, (self.event.len() as u64) << 2 | flags);
        out.extend_from_slice(self.event);
    }

    fn decode(input: &mut Reader<'a>) -> Option<Self> {
        let head = input.number()?;
        Some(Self {
            event: input.take(head as usize >> 2)?,
            is_new: head & 2 != 0,
            sets_ttl: head & 1 != 0,
        })
    }
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Notice<'a> {
    pub revision: Revision,
    pub database: u8,
    /// The key or the channel.
    pub name: &'a [u8],
    pub effect: Effect<'a>,
    pub cause: Cause<'a>,
}

impl Notice<'_> {
    pub(in crate::kv) fn encode(&self, out: &mut Vec<u8>) {
        put_number(out, self.revision);
        out.push(self.database);
        put_string(out, self.name);

        let (tag, text) = match self.effect {
            Effect::Set => (b's', None),
            Effect::Deleted => (b'd', None),
            Effect::Expired => (b'x', None),
            Effect::Evicted => (b'e', None),
            Effect::Ttl => (b't', None),
            Effect::StreamEvent => (b'v', None),
            Effect::Swapped => (b'w', None),
            Effect::Changed(kind, _, event) => (kind as u8, Some(event)),
            Effect::Message(message) => (message.tag(), Some(message.text)),
        };
        out.push(tag);
        if let Effect::Changed(_, len, _) = self.effect {
            put_number(out, len);
        }
        text.inspect(|text| put_string(out, text));
        self.cause.encode(out);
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
                b'e' => Effect::Evicted,
                b't' => Effect::Ttl,
                b'v' => Effect::StreamEvent,
                b'w' => Effect::Swapped,
                tag @ (b'm' | b'h' | 0x80..) => {
                    Effect::Message(Published::from_tag(tag, input.string()?))
                }
                kind => Effect::Changed(Kind::from_number(kind)?, input.number()?, input.string()?),
            },
            cause: Cause::decode(input)?,
        })
    }
}

/// The first revision that the reader has yet to read. All copies of a feed share it.
#[derive(Clone, Debug)]
pub(crate) struct Cursor(Arc<AtomicU64>);

impl Default for Cursor {
    fn default() -> Self {
        Self(Arc::new(AtomicU64::new(Revision::MAX)))
    }
}

impl Cursor {
    /// Sets the first revision that the reader has yet to read; `None` while nobody reads.
    pub fn set(&self, next: Option<Revision>) {
        self.0.store(next.unwrap_or(Revision::MAX), Ordering::SeqCst);
    }

    fn needs(&self, revision: Revision) -> bool {
        self.0.load(Ordering::SeqCst) <= revision
    }
}

impl PartialEq for Cursor {
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

/// A clone takes O(1).
#[derive(Clone, Debug, Default)]
pub(crate) struct Feed {
    /// Each block has whole revisions, and is listed with the last of them.
    blocks: Vector<(Revision, Arc<Vec<u8>>)>,
    /// The [`weight`] of all blocks.
    bytes: usize,
    /// The feed has all notices of later revisions.
    forgotten: Revision,
    /// The last revision that was dropped although the reader needed it.
    lost: Revision,
    cursor: Cursor,
}

/// What a block counts against the feed's limits.
fn weight(block: &[u8]) -> usize {
    block.len().min(MAX_WEIGHT) + BLOCK_OVERHEAD
}

impl Feed {
    pub(in crate::kv) fn after(forgotten: Revision) -> Self {
        Self { forgotten, ..Self::default() }
    }

    pub fn cursor(&self) -> &Cursor {
        &self.cursor
    }

    /// The last revision that is missing, if the reader has published its position in `cursor`.
    /// What was dropped before it did so does not count. A snapshot install or a fork starts a feed
    /// with another cursor.
    pub fn lost_for(&self, cursor: &Cursor) -> Revision {
        if *cursor == self.cursor { self.lost } else { self.forgotten }
    }

    pub fn forgotten(&self) -> Revision {
        self.forgotten
    }

    /// Adds all notices of a revision.
    pub(in crate::kv) fn push(&mut self, revision: Revision, notices: &[u8], history_bytes: usize) {
        if notices.is_empty() {
            return;
        }

        if let Some((last, block)) = self.blocks.back_mut()
            && block.len() + notices.len() <= BLOCK
            && let Some(block) = Arc::get_mut(block)
        {
            *last = revision;
            self.bytes += notices.len();
            return block.extend_from_slice(notices);
        }

        let kept = (history_bytes / SHARE).min(MAX_WEIGHT - 1);
        while self.bytes > kept
            && let Some((last, block)) = self.blocks.front()
        {
            if self.cursor.needs(*last) {
                if self.bytes <= MAX_UNREAD {
                    break;
                }
                self.lost = *last;
            }
            self.bytes -= weight(block);
            self.forgotten = *last;
            self.blocks.pop_front();
        }

        self.bytes += weight(notices);
        self.blocks.push_back((revision, Arc::new(notices.to_vec())));
    }

    /// The blocks of [`Notices`] from a revision on. The first may begin earlier.
    pub fn blocks(&self, from: Revision) -> impl Iterator<Item = Arc<Vec<u8>>> {
        let (Ok(first) | Err(first)) = self.blocks.binary_search_by_key(&from, |block| block.0);
        (first..self.blocks.len()).map(|place| self.blocks[place].1.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn old_notices_are_forgotten() {
        let mut feed = Feed::default();
        (1..=1000).for_each(|revision| feed.push(revision, &[0; 1000], 400_000));
        assert!(feed.bytes < 120_000 && feed.forgotten() > 850 && feed.forgotten() < 950);
    }

    #[test]
    fn unread_notices_are_kept_up_to_a_limit() {
        let (mut feed, notices) = (Feed::default(), vec![0; 1 << 20]);
        let cursor = feed.cursor().clone();
        cursor.set(Some(3));
        (1..=60).for_each(|revision| feed.push(revision, &notices, 400_000));
        assert_eq!((feed.forgotten(), feed.lost_for(&cursor)), (2, 0));
        (61..=100).for_each(|revision| feed.push(revision, &notices, 400_000));
        assert_eq!(feed.blocks(0).count(), 64);
        assert_eq!(feed.lost_for(&cursor), 36);
    }
}
