//! The keys that tracking clients have read and that have not changed since.
//!
//! Each client has its own set. To find the clients of a changed key, each also has a bitmap of key
//! hashes, whose bits are never cleared. The bitmaps of 64 clients are the columns of one
//! [`Table`], so a change checks them all with one load.

use std::collections::BTreeMap;
use std::ops::Bound;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::kv::Revision;
use crate::memory::{Claim, Pool};
use crate::users::Principal;

/// The bits of a client's bitmap, and its bytes.
const SLOTS: usize = 1 << 16;
pub const BITMAP_BYTES: usize = SLOTS / 8;
/// The length of `Table::changed`.
const CHANGE_SLOTS: usize = 1 << 12;
/// The bytes of memory for a key besides its text.
const KEY_OVERHEAD: usize = 96;
/// The default of `tracking-table-max-keys`, as in Redis.
const MAX_KEYS: usize = 1_000_000;

/// What the tracking clients of a node share.
pub struct TrackedKeys {
    tables: Mutex<Vec<Weak<Table>>>,
    memory: Pool,
    /// A key counts once for each client.
    len: AtomicUsize,
    /// 0 means no limit.
    max_len: AtomicUsize,
    /// Whether the notifier has a job to remove excess keys.
    pub is_shrinking: AtomicBool,
}

impl TrackedKeys {
    pub fn new(memory: Pool) -> Self {
        Self {
            tables: Mutex::default(),
            memory,
            len: AtomicUsize::new(0),
            max_len: AtomicUsize::new(MAX_KEYS),
            is_shrinking: AtomicBool::new(false),
        }
    }

    pub fn len(&self) -> usize {
        self.len.load(Ordering::Relaxed)
    }

    pub fn max_len(&self) -> usize {
        self.max_len.load(Ordering::Relaxed)
    }

    pub fn set_max_len(&self, max_len: usize) {
        self.max_len.store(max_len, Ordering::Relaxed);
    }

    /// How many keys to remove. Beyond the limit that is a hundredth more than necessary, so that
    /// not every read causes a removal.
    pub fn excess(&self) -> usize {
        let (len, max_len) = (self.len(), self.max_len());
        if max_len == 0 || len <= max_len {
            return 0;
        }
        len - max_len + max_len / 100
    }

    /// An empty set for a client.
    pub fn new_set(self: &Arc<Self>, principal: Principal) -> ReadKeys {
        let mut tables = self.tables.lock();
        tables.retain(|table| table.strong_count() > 0);
        let has_room = |table: &Arc<Table>| table.taken.load(Ordering::SeqCst) != u64::MAX;
        let table = tables.iter().filter_map(Weak::upgrade).find(has_room);
        let table = table.unwrap_or_else(|| {
            let zeros = |len| (0..len).map(|_| AtomicU64::new(0)).collect();
            let table = Arc::new(Table {
                slots: zeros(SLOTS),
                changed: zeros(CHANGE_SLOTS),
                taken: AtomicU64::new(0),
            });
            tables.push(Arc::downgrade(&table));
            table
        });

        let column = table.taken.load(Ordering::SeqCst).trailing_ones();
        table.taken.fetch_or(1 << column, Ordering::SeqCst);
        let memory = self.memory.claim_for(principal.user(), 0);
        ReadKeys {
            all: self.clone(),
            table,
            column,
            keys: BTreeMap::new(),
            last_evicted: Bytes::new(),
            memory: memory.expect("an empty claim is always granted"),
        }
    }
}

/// For each key hash, a bit for each of 64 clients.
pub struct Table {
    slots: Box<[AtomicU64]>,
    /// The revision of the last change, by key hash.
    changed: Box<[AtomicU64]>,
    /// A bit for each column that a client has.
    taken: AtomicU64,
}

impl Table {
    pub fn slot(key: &[u8]) -> usize {
        crc32c::crc32c(key) as usize % SLOTS
    }

    /// Records a change in this slot. Returns the columns of the clients that have read a key in
    /// it. A concurrent [`ReadKeys::insert`] either is among them or sees the change.
    pub fn change(&self, slot: usize, revision: Revision) -> impl Iterator<Item = u32> {
        self.changed[slot % CHANGE_SLOTS].store(revision, Ordering::SeqCst);
        let mut bits = self.slots[slot].load(Ordering::SeqCst);
        std::iter::from_fn(move || {
            let column = (bits != 0).then(|| bits.trailing_zeros())?;
            bits &= bits - 1;
            Some(column)
        })
    }
}

/// The keys of one client.
pub struct ReadKeys {
    all: Arc<TrackedKeys>,
    pub table: Arc<Table>,
    pub column: u32,
    keys: BTreeMap<Bytes, Reads>,
    /// Eviction goes round the keys, so that it does not always hit the same ones.
    last_evicted: Bytes,
    memory: Claim,
}

/// The revisions that the first and the last read of a key have seen at least.
pub struct Reads {
    first: Revision,
    last: Revision,
}

impl ReadKeys {
    pub fn len(&self) -> usize {
        self.keys.len()
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        self.keys.contains_key(key)
    }

    /// Records a read that sees all changes up to revision `seen`. Returns false if there is no
    /// memory for the key.
    pub fn insert(&mut self, key: &[u8], seen: Revision) -> bool {
        if let Some(reads) = self.keys.get_mut(key) {
            reads.last = reads.last.max(seen);
            return true;
        }

        if !self.memory.grow(KEY_OVERHEAD + key.len()) {
            return false;
        }
        // A slice would keep the whole input buffer alive.
        let copy = Bytes::copy_from_slice(key);
        self.keys.insert(copy, Reads { first: seen, last: seen });
        self.all.len.fetch_add(1, Ordering::Relaxed);
        self.table.slots[Table::slot(key)].fetch_or(1 << self.column, Ordering::SeqCst);
        true
    }

    /// Whether a change of the key after revision `seen` may have been delivered already.
    pub fn may_have_changed(&self, key: &[u8], seen: Revision) -> bool {
        self.table.changed[Table::slot(key) % CHANGE_SLOTS].load(Ordering::SeqCst) > seen
    }

    /// Whether the client may have a value from before this revision.
    pub fn is_outdated(&self, key: &[u8], revision: Revision) -> bool {
        self.keys.get(key).is_some_and(|reads| reads.first < revision)
    }

    /// Forgets the reads that an invalidation of this revision ends.
    pub fn invalidate(&mut self, key: &[u8], revision: Revision) {
        match self.keys.get_mut(key) {
            Some(reads) if reads.last >= revision => reads.first = reads.last,
            _ => self.remove(key),
        }
    }

    pub fn remove(&mut self, key: &[u8]) {
        if self.keys.remove(key).is_some() {
            self.all.len.fetch_sub(1, Ordering::Relaxed);
            drop(self.memory.split_off(KEY_OVERHEAD + key.len()));
        }
    }

    /// Removes some key, which the caller must invalidate.
    pub fn evict(&mut self) -> Option<Bytes> {
        let later = (Bound::Excluded(&self.last_evicted[..]), Bound::Unbounded);
        let mut keys = self.keys.range::<[u8], _>(later).chain(&self.keys);
        let key = keys.next()?.0.clone();
        self.remove(&key);
        self.last_evicted = key.clone();
        Some(key)
    }

    /// Removes all keys. The caller can free them without holding a lock.
    pub fn take_all(&mut self) -> BTreeMap<Bytes, Reads> {
        self.all.len.fetch_sub(self.len(), Ordering::Relaxed);
        drop(self.memory.split_off(self.memory.amount()));
        std::mem::take(&mut self.keys)
    }
}

impl Drop for ReadKeys {
    fn drop(&mut self) {
        self.take_all();
        let bit = 1 << self.column;
        // `taken` comes last, so that the next client finds the column empty.
        for word in self.table.slots.iter().chain([&self.table.taken]) {
            if word.load(Ordering::Relaxed) & bit != 0 {
                word.fetch_and(!bit, Ordering::SeqCst);
            }
        }
    }
}
