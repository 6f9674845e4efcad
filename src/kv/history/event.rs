//! One change in the history, and its weight.

use crate::kv::api::numbers::Revision;
use crate::kv::data::rope::{CHUNK, MAX_TAIL};
use crate::kv::data::value::{Value, ValueRef};

/// The approximate memory overhead of a change, in bytes. Changing it needs a new cluster version.
const EVENT_OVERHEAD: usize = 128;
/// The approximate memory that a large value takes besides its bytes. Changing it needs a new
/// cluster version.
const LARGE_OVERHEAD: usize = 256;

/// One change of one key.
#[derive(Clone, Copy, Debug)]
pub(in crate::kv) struct Event<'a> {
    /// The revision of the change. The changes of a transaction have the same one.
    pub revision: Revision,
    pub key: &'a [u8],
    /// The key's state after the change. The time is in `meta`.
    pub now: Now<'a>,
    /// The value before the change; `None` if the key was missing.
    pub previous: Option<ValueRef<'a>>,
    pub meta: Meta,
}

/// Below cluster version 7, only the weight is set.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::kv) struct Meta {
    /// The cluster time.
    pub time_ms: u64,
    /// How many bytes of the history's limit the change takes up.
    pub weight: u32,
    pub edit: Edit,
    /// Whether this is the first change of a command, a script or a transaction. The writes of
    /// many Redis clients can share a revision.
    pub begins_write: bool,
}

/// How the new value derives from the previous one. The numbers are stored in snapshots.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(in crate::kv) enum Edit {
    /// The two share no memory.
    #[default]
    Replace = 0,
    /// The previous value is large, and the new one begins with it.
    Append = 1,
    /// Both are [paged](crate::kv::data::value::Value::is_paged), and share the unchanged pages.
    Overwrite = 2,
}

/// An edit, and the most bytes of the previous value that the new one does not share.
pub(in crate::kv) type Unshared = (Edit, usize);

/// An append copies the tail. Now and then it copies the part before that, or a node of the rope.
pub(in crate::kv) fn unshared_by_append(len: usize, is_paged: bool) -> Unshared {
    if is_paged {
        return (Edit::Overwrite, CHUNK + len.min(CHUNK));
    }
    let copies = CHUNK / MAX_TAIL + 1;
    (Edit::Append, MAX_TAIL + (copies * len).min(2 * CHUNK))
}

/// An overwrite copies the tail, the pages of each part, and the nodes of the rope above them.
/// It copies all of a value without pages.
pub(in crate::kv) fn unshared_by_overwrite(old: &Value, parts: &[(usize, &[u8])]) -> Unshared {
    if !old.is_paged() {
        return (Edit::Replace, old.len());
    }
    let pages = |(offset, part): &(usize, &[u8])| (offset % CHUNK + part.len()).div_ceil(CHUNK);
    let pages: usize = parts.iter().map(pages).sum();
    (Edit::Overwrite, (1 + pages + parts.len()) * CHUNK)
}

/// The key's state after the change.
#[derive(Clone, Copy, Debug)]
pub(in crate::kv) enum Now<'a> {
    Value(ValueRef<'a>),
    /// It was removed by a command.
    Deleted,
    /// Its TTL or its lease expired.
    Expired,
}

impl<'a> Now<'a> {
    pub fn value(self) -> Option<ValueRef<'a>> {
        match self {
            Self::Value(value) => Some(value),
            Self::Deleted | Self::Expired => None,
        }
    }
}

impl<'a> Event<'a> {
    /// A change with its whole [size](Self::size) as its weight, as below cluster version 7.
    pub fn new(
        revision: Revision,
        key: &'a [u8],
        now: Now<'a>,
        previous: Option<ValueRef<'a>>,
    ) -> Self {
        let mut event = Self { revision, key, now, previous, meta: Meta::default() };
        event.meta.weight = event.size() as u32;
        event
    }

    pub(super) fn weight(&self) -> usize {
        self.meta.weight as usize
    }

    pub fn new_len(&self) -> usize {
        self.now.value().map_or(0, ValueRef::len)
    }

    /// The bytes of the key and both values, with the overhead.
    pub(super) fn size(&self) -> usize {
        EVENT_OVERHEAD + self.key.len() + self.new_len() + self.previous.map_or(0, ValueRef::len)
    }

    /// Sets the weight to what the history retains for this change. A large new value belongs to
    /// the store until the key's next change, which then counts it as its previous value.
    pub(super) fn weigh(&mut self, unshared: Option<Unshared>) {
        let now = Some(self.new_len()).filter(|len| *len < CHUNK);
        let previous = match (self.previous.map_or(0, ValueRef::len), unshared) {
            (len @ ..CHUNK, _) => len,
            (len, None) => LARGE_OVERHEAD + len,
            (len, Some((edit, bytes))) => {
                self.meta.edit = edit;
                LARGE_OVERHEAD + bytes.min(2 * len)
            }
        };
        self.meta.weight = (EVENT_OVERHEAD + self.key.len() + now.unwrap_or(0) + previous) as u32;
    }

    /// After an overwrite, the pages of the previous value that the new one lacks, by offset.
    pub fn overwritten_pages(&self) -> Vec<(usize, &'a [u8])> {
        let (Now::Value(now), Some(previous)) = (self.now, self.previous) else {
            return Vec::new();
        };
        let pages = |value: ValueRef<'a>| value.pieces().flat_map(|piece| piece.chunks(CHUNK));
        let pairs = (0..).step_by(CHUNK).zip(pages(previous).zip(pages(now)));
        // Comparing the bytes of shared pages would read the whole value for each change.
        let differ = |old: &[u8], new: &[u8]| !std::ptr::eq(old, new) && !new.starts_with(old);
        let changed = pairs.filter(|(_, (old, new))| differ(old, new));
        changed.map(|(offset, (old, _))| (offset, old)).collect()
    }
}
