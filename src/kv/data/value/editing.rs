//! Appends to strings, and overwrites parts of them. A large string becomes a [`Rope`], so that an
//! edit does not copy all of it.

use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use super::{Content, Value, keep, small, split};
use crate::kv::data::rope::{CHUNK, Rope};
use crate::kv::data::stamp::Stamp;
use crate::kv::policy::budget;
use crate::kv::policy::cluster_version::V8_ISOLATION;

/// A shorter value is copied when a part of it is overwritten. That is as fast as copying a page,
/// and saves the memory of a rope.
fn min_paged(version: u32) -> usize {
    match version {
        ..V8_ISOLATION => MIN_MARKED,
        _ => 2 * CHUNK,
    }
}

/// Snapshots cannot [mark](Value::is_paged) a shorter value, so the history counts its overwrite
/// as a copy, even if it has pages.
const MIN_MARKED: usize = 64 << 10;

impl Value {
    /// Appends `part`, a slice of `source`, to the value, and gives it another stamp. A long part
    /// may be shared instead of copied.
    pub fn append(&mut self, source: &Bytes, part: &[u8], stamp: Option<Stamp>) {
        budget::allocate(part.len() + self.len().min(2 * CHUNK));
        match self {
            Self::Small(bytes) => {
                let value = split(bytes).string;
                *self = if value.len() + part.len() < CHUNK {
                    small(stamp, [value, part])
                } else {
                    let mut rope = Rope::from_tail(value);
                    rope.append(part, || keep(source, part));
                    Self::large(stamp, Content::Rope(rope))
                };
            }
            Self::Large(large) => {
                let large = Arc::make_mut(large);
                large.stamp = stamp;
                large.count = OnceLock::new();

                let rope = large.content.make_rope();
                if large.is_paged {
                    rope.append_pages(part);
                } else {
                    rope.append(part, || keep(source, part));
                }
            }
        }
    }

    /// The string `old`, padded with zeros to at least `len` bytes, with each of `parts` written at
    /// its offset. The parts must end within that length.
    pub fn overwritten(
        old: Option<&Self>,
        len: usize,
        parts: &[(usize, &[u8])],
        stamp: Option<Stamp>,
        version: u32,
    ) -> Self {
        let old_len = old.map_or(0, Self::len);
        let len = len.max(old_len);

        if len < min_paged(version) {
            budget::allocate(len);
            let mut bytes = Vec::with_capacity(len);
            old.into_iter().flat_map(Self::pieces).for_each(|piece| bytes.extend_from_slice(piece));
            bytes.resize(len, 0);
            for (offset, part) in parts {
                bytes[*offset..][..part.len()].copy_from_slice(part);
            }
            return Self::restored(bytes, stamp);
        }

        // Replicas may differ in whether an unmarked value has pages. So all of them charge the
        // first change in a revision for creating the pages.
        let revision = |stamp: Option<Stamp>| stamp.map(|stamp| stamp.modified);
        let is_paid =
            old.is_some_and(|old| old.is_paged() || revision(old.stamp()) == revision(stamp));
        let bytes = 2 * CHUNK + if is_paid { len - old_len } else { len };
        budget::allocate(if len < MIN_MARKED { bytes.min(len) } else { bytes });

        let mut rope = old.map(Self::to_rope).unwrap_or_default();
        rope.paginate(len);
        for (offset, part) in parts {
            budget::work(CHUNK / 4 + part.len());
            rope.overwrite(*offset, part);
        }
        Self::large(stamp, Content::Rope(rope))
    }

    /// Whether the string has pages on every replica, so that an overwrite copies only those that
    /// it changes. Snapshots keep this mark from cluster version 7.
    pub fn is_paged(&self) -> bool {
        matches!(self, Self::Large(large) if large.is_paged)
    }

    /// Gives a long string pages, and [marks](Self::is_paged) it.
    pub fn into_paged(mut self) -> Self {
        if self.len() >= MIN_MARKED
            && let Self::Large(large) = &mut self
        {
            let large = Arc::make_mut(large);
            large.content.make_rope().paginate(0);
            large.is_paged = true;
        }
        self
    }

    /// An earlier version of a restored string, which shares its memory: the first `len` bytes,
    /// with the pages at some offsets replaced. `None` unless both are large.
    pub fn reverted(
        &self,
        len: usize,
        pages: Vec<(usize, Bytes)>,
        stamp: Option<Stamp>,
    ) -> Option<Self> {
        if !(CHUNK..=self.len()).contains(&len) {
            return None;
        }

        let mut rope = match self.shared() {
            Some(bytes) if pages.is_empty() => {
                return Some(Self::large(stamp, Content::Whole(bytes.slice(..len))));
            }
            Some(bytes) => Rope::of_slices(bytes),
            None => self.to_rope(),
        };
        rope.revert(len, pages);
        Some(Self::large(stamp, Content::Rope(rope)))
    }

    fn to_rope(&self) -> Rope {
        match self {
            Self::Small(bytes) => Rope::from_tail(split(bytes).string),
            Self::Large(large) => match &large.content {
                Content::Whole(bytes) => Rope::from_chunk(bytes.clone()),
                Content::Rope(rope) => rope.clone(),
                Content::Collection(_) => unreachable!("the store overwrites strings only"),
            },
        }
    }
}

impl Content {
    fn make_rope(&mut self) -> &mut Rope {
        if let Self::Whole(bytes) = self {
            *self = Self::Rope(Rope::from_chunk(bytes.clone()));
        }
        match self {
            Self::Rope(rope) => rope,
            _ => unreachable!("the store edits strings only"),
        }
    }
}
