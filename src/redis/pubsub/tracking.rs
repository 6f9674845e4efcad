//! Client-side caching: which changes concern one client.
//!
//! A spurious invalidation is harmless, but a missed one is not. So a key is invalidated whenever
//! a limit keeps it from being tracked.
//!
//! An invalidation must not overtake the reply to an earlier read, or the client would cache the
//! stale value permanently. So invalidations wait in an [`Outbox`] from the moment that a read is
//! recorded until its reply is written. Only those for the keys that a write names
//! [follow its own reply](Tracking::write_own_invalidations).
//!
//! A client must read its own writes, also those that name no key and on the other connections of
//! its pool. So the reply to a write [waits for the feed](Tracking::after_changes).

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::sync::atomic::Ordering;
use std::sync::{Arc, Weak};

use bytes::Bytes;
use parking_lot::Mutex;

use super::invalidations::{self, Invalidation, Outbox};
use super::tracked_keys::{BITMAP_BYTES, ReadKeys, Table, TrackedKeys};
use super::trackers::{FeedThread, RouterJob};
use crate::kv::Revision;
use crate::kv::history::feed::{Effect, Notice};
use crate::memory::{Claim, Pool};
use crate::redis::client::info::ClientInfo;
use crate::redis::errors::NO_MEMORY;
use crate::resp::{Value, Version};
use crate::users::at_prefixes;

/// How many prefixes a client can track, and how many bytes.
const MAX_PREFIXES: usize = 1024;
const MAX_PREFIX_BYTES: usize = 1 << 20;
/// The bytes of memory for a prefix besides its text.
const PREFIX_OVERHEAD: usize = 320;
/// The event loop records at most this many reads for one request, and looks up as many keys of
/// one write. A larger request invalidates the whole cache.
const MAX_REQUEST_READS: usize = 1 << 14;
/// How many of its own changes a `NOLOOP` client remembers. It gets invalidations for others.
const MAX_OWN_WRITES: usize = 1024;

const OTHER_MODE: &str = "ERR You can't switch BCAST mode on/off before disabling tracking for \
    this client, and then re-enabling it with a different mode.";
const OTHER_SELECTION: &str = "ERR You can't switch OPTIN/OPTOUT mode before disabling tracking \
    for this client, and then re-enabling it with a different mode.";

/// The options that each `CLIENT TRACKING ON` replaces.
#[derive(Clone, Default)]
pub struct Options {
    pub is_broadcast: bool,
    pub selection: Selection,
    pub is_noloop: bool,
    pub redirect: Option<Redirect>,
}

/// Which reads are tracked.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
pub enum Selection {
    #[default]
    All,
    OptIn,
    OptOut,
}

/// The client that gets the invalidations instead.
#[derive(Clone)]
pub struct Redirect {
    pub id: u64,
    pub client: Weak<ClientInfo>,
    /// Whether an invalidation has found that client gone.
    pub is_broken: bool,
}

/// What one client may have cached.
pub struct Tracking {
    client: Weak<ClientInfo>,
    feed: Arc<dyn FeedThread>,
    all: Arc<TrackedKeys>,
    state: Mutex<State>,
}

struct State {
    options: Options,
    /// In `BCAST` mode.
    prefixes: BTreeMap<Bytes, ()>,
    /// Unless in `BCAST` mode.
    keys: Option<ReadKeys>,
    memory: Claim,
    outbox: Outbox,
    /// `None` if no reply is pending.
    request: Option<Request>,
    /// The reads of a blocking command. Each of its attempts reads them again.
    blocking_reads: Vec<(Bytes, Revision)>,
    /// For `NOLOOP`: the revision and key hash of the client's recent writes.
    own_writes: BTreeSet<(Revision, u32)>,
}

/// The commands whose replies are pending.
#[derive(Default)]
struct Request {
    reads: usize,
    /// The cached keys that the last command may change. They are no longer tracked.
    overwritten: Vec<Bytes>,
    has_write: bool,
    /// For `NOLOOP`: the hashes of the keys that the commands may change.
    writes: BTreeSet<u32>,
}

impl Tracking {
    pub fn new(
        client: &Arc<ClientInfo>,
        feed: Arc<dyn FeedThread>,
        pool: &Pool,
        all: &Arc<TrackedKeys>,
        is_broadcast: bool,
    ) -> Result<Self, &'static str> {
        let principal = client.principal();
        let bytes = if is_broadcast { 0 } else { BITMAP_BYTES };
        let state = State {
            memory: pool.claim_for(principal.user(), bytes).ok_or(NO_MEMORY)?,
            options: Options::default(),
            prefixes: BTreeMap::new(),
            keys: (!is_broadcast).then(|| all.new_set(principal)),
            outbox: Outbox::default(),
            request: None,
            blocking_reads: Vec::new(),
            own_writes: BTreeSet::new(),
        };

        Ok(Self {
            client: Arc::downgrade(client),
            feed,
            all: all.clone(),
            state: Mutex::new(state),
        })
    }

    /// Applies `CLIENT TRACKING ON`. If that is repeated, the client still has its cache, so
    /// everything that was tracked stays tracked.
    pub fn configure(&self, options: Options, prefixes: &[Bytes]) -> Result<(), &'static str> {
        let state = &mut *self.state.lock();
        if options.is_broadcast != state.keys.is_none() {
            return Err(OTHER_MODE);
        }
        let (old, new) = (state.options.selection, options.selection);
        if old != new && old != Selection::All && new != Selection::All {
            return Err(OTHER_SELECTION);
        }

        if options.is_broadcast {
            state.add_prefixes(prefixes)?;
        }
        state.options = options;
        Ok(())
    }

    pub fn options(&self) -> Options {
        self.state.lock().options.clone()
    }

    pub fn prefixes(&self) -> Vec<Bytes> {
        self.state.lock().prefixes.keys().cloned().collect()
    }

    pub fn prefix_count(&self) -> usize {
        self.state.lock().prefixes.len()
    }

    /// Where the client's reads are recorded, unless in `BCAST` mode.
    pub fn column(&self) -> Option<(Arc<Table>, u32)> {
        let state = self.state.lock();
        state.keys.as_ref().map(|keys| (keys.table.clone(), keys.column))
    }

    /// Whether a read is tracked, given whether `CLIENT CACHING` came before it.
    pub fn selects(&self, is_after_caching: bool) -> bool {
        let options = &self.state.lock().options;
        match options.selection {
            Selection::All => !options.is_broadcast,
            Selection::OptIn => is_after_caching,
            Selection::OptOut => !is_after_caching,
        }
    }

    /// The client is about to read these keys, and will see all changes up to revision `seen`.
    pub fn will_read<'a>(
        &self,
        keys: impl Iterator<Item = &'a Bytes>,
        seen: Revision,
        may_block: bool,
    ) {
        let mut state = self.state.lock();
        for key in keys {
            if !state.record(key, seen) {
                break;
            }
            if may_block {
                state.blocking_reads.push((key.to_vec().into(), seen));
            }
        }
        drop(state);
        shrink_if_needed(&self.all, &*self.feed);
    }

    /// The client is about to read keys that are not known.
    pub fn will_read_any(&self) {
        let state = &mut *self.state.lock();
        state.request.get_or_insert_default();
        if state.keys.is_some() {
            state.outbox.add_everything();
        }
    }

    /// Records that the script whose reply is pending has read `keys` after revision `seen`; `None`
    /// if they were too many. Changes that were delivered meanwhile have passed unnoticed.
    pub fn has_read(&self, keys: Option<&[Bytes]>, seen: Revision) {
        let mut guard = self.state.lock();
        let state = &mut *guard;
        let Some(keys) = keys else {
            return state.outbox.add_everything();
        };

        for key in keys {
            state.record(key, seen);
            if let Some(read) = &mut state.keys
                && read.may_have_changed(key, seen)
            {
                read.remove(key);
                state.outbox.add(Invalidation::untracked(key.clone()));
            }
        }

        drop(guard);
        shrink_if_needed(&self.all, &*self.feed);
    }

    /// The client is about to write these keys.
    pub fn will_write<'a>(&self, keys: impl Iterator<Item = &'a Bytes>) {
        let state = &mut *self.state.lock();
        let request = state.request.get_or_insert_default();
        request.has_write = true;
        if state.options.is_noloop {
            let room = MAX_OWN_WRITES - request.writes.len();
            request.writes.extend(keys.take(room).map(|key| crc32c::crc32c(key)));
        }
    }

    /// Whether the pending replies may be those of a write.
    pub fn has_write(&self) -> bool {
        self.state.lock().request.as_ref().is_some_and(|request| request.has_write)
    }

    /// Runs `job` once the feed has passed every write that this node has a result of. Idle clients
    /// then have their invalidations, and this one has them in its outbox.
    pub fn after_changes(&self, job: RouterJob) {
        self.feed.after_changes(job);
    }

    /// Makes the pending reply carry the invalidations for keys that its commands may change. The
    /// feed would deliver them after the reply, and the client would read its cache in between.
    pub fn invalidate_with_reply(&self, keys: &[&Bytes]) {
        let state = &mut *self.state.lock();
        if !state.would_invalidate(keys) {
            return;
        }

        let request = state.request.get_or_insert_default();
        if keys.len() > MAX_REQUEST_READS {
            return state.outbox.add_everything();
        }

        for key in keys {
            if let Some(read) = state.keys.as_mut().filter(|read| read.contains(key)) {
                read.remove(key);
                request.overwritten.push(Bytes::copy_from_slice(key));
            }
        }
    }

    /// Writes the invalidations that directly follow the reply to the last command. Tasks that share
    /// a connection read their cache as soon as their own write has its reply. A later read tracks
    /// its key again.
    pub fn write_own_invalidations(&self, version: Version, out: &mut Vec<u8>) {
        let mut own = Outbox::default();
        if let Some(request) = &mut self.state.lock().request {
            own.add_untracked(mem::take(&mut request.overwritten));
        }
        if version == Version::Three {
            invalidations::write(own.into_messages(|_| true), version, out);
        }
    }

    /// Whether [`Self::invalidate_with_reply`] would invalidate anything.
    pub fn would_invalidate(&self, keys: &[&Bytes]) -> bool {
        self.state.lock().would_invalidate(keys)
    }

    /// Whether the pending writes need a log entry of their own, so that its revision identifies
    /// their changes.
    pub fn needs_own_revision(&self) -> bool {
        let state = self.state.lock();
        state.request.as_ref().is_some_and(|request| !request.writes.is_empty())
    }

    /// The pending writes were made at this revision, and no other client's were.
    pub fn has_written(&self, revision: Revision) {
        let state = &mut *self.state.lock();
        let writes = state.request.iter().flat_map(|request| &request.writes);
        state.own_writes.extend(writes.map(|key| (revision, *key)));
        while state.own_writes.len() > MAX_OWN_WRITES {
            state.own_writes.pop_first();
        }
    }

    /// Defers invalidations until [`Self::answered`].
    pub fn wait(&self) {
        let state = &mut *self.state.lock();
        if state.request.is_none() {
            state.request = Some(Request::default());
            for (key, seen) in state.blocking_reads.clone() {
                state.record(&key, seen);
            }
        }
    }

    /// Appends the deferred invalidations to the reply in `out`, or redirects them.
    pub fn answered(&self, out: &mut Vec<u8>) {
        self.state.lock().blocking_reads = Vec::new();
        self.resume(out);
    }

    /// As [`Self::answered`], between the attempts of a blocking command.
    pub fn resume(&self, out: &mut Vec<u8>) {
        let mut state = self.state.lock();
        if let Some(request) = state.request.take() {
            state.outbox.add_untracked(request.overwritten);
        }
        let messages = state.take_messages();
        let is_redirected = state.options.redirect.is_some();
        drop(state);

        if messages.is_empty() {
            return;
        }
        let Some(client) = self.client.upgrade() else {
            return;
        };
        if is_redirected {
            // This thread holds the lock of one connection, and must not wait for another's.
            self.feed.with_trackers(Box::new(move |trackers, replies| {
                if let Some(tracker) = trackers.get(client.id) {
                    tracker.send(messages, replies);
                }
            }));
        } else if client.version() == Version::Three {
            invalidations::write(messages, Version::Three, out);
        }
    }

    /// Adds the invalidation for a change, if the client needs one. Returns whether the outbox is
    /// full now.
    pub fn changed(&self, notice: &Notice) -> bool {
        let state = &mut *self.state.lock();
        let Notice { name, revision, .. } = *notice;
        let prefix = at_prefixes(&state.prefixes, name).next();
        let prefix = prefix.map(|(prefix, ())| Bytes::copy_from_slice(prefix));
        let is_outdated = |keys: &ReadKeys| keys.is_outdated(name, revision);
        if prefix.is_none() && !state.keys.as_ref().is_some_and(is_outdated) {
            return false;
        }

        let hash = (state.options.is_noloop && is_by_command(notice)).then(|| crc32c::crc32c(name));
        if hash.is_some_and(|hash| state.own_writes.contains(&(revision, hash))) {
            return false;
        }
        let may_be_own = hash
            .zip(state.request.as_ref())
            .is_some_and(|(hash, request)| request.writes.contains(&hash));

        // A client that is not told of its own change keeps the key in its cache.
        if let Some(keys) = state.keys.as_mut().filter(|_| !may_be_own) {
            keys.invalidate(name, revision);
        }
        state.outbox.add(Invalidation {
            key: Bytes::copy_from_slice(name),
            revision,
            prefix,
            may_be_own,
        });
        state.outbox.is_full()
    }

    /// Invalidates the client's whole cache.
    pub fn all_changed(&self) {
        let mut state = self.state.lock();
        state.outbox.add_everything();
        let keys = state.keys.as_mut().map(ReadKeys::take_all);
        drop(state);
        drop(keys);
    }

    /// The number of keys that the client has read.
    pub fn key_count(&self) -> usize {
        self.state.lock().keys.as_ref().map_or(0, ReadKeys::len)
    }

    /// Invalidates up to `count` keys, in order to stop tracking them. Returns how many.
    pub fn evict(&self, count: usize) -> usize {
        let state = &mut *self.state.lock();
        let count = count.min(invalidations::MAX_KEYS / 2);
        (0..count).take_while(|_| state.evict()).count()
    }

    pub fn has_messages(&self) -> bool {
        let state = self.state.lock();
        state.may_send() && !state.outbox.is_empty()
    }

    /// The messages that may be sent now.
    pub fn take_messages(&self) -> Vec<Value> {
        let mut state = self.state.lock();
        if !state.may_send() {
            return Vec::new();
        }
        state.take_messages()
    }

    pub fn break_redirect(&self) {
        if let Some(redirect) = &mut self.state.lock().options.redirect {
            redirect.is_broken = true;
        }
    }
}

/// Makes the notifier remove the keys beyond `tracking-table-max-keys`.
pub fn shrink_if_needed(all: &Arc<TrackedKeys>, feed: &dyn FeedThread) {
    if all.excess() > 0 && !all.is_shrinking.swap(true, Ordering::SeqCst) {
        let all = all.clone();
        feed.with_trackers(Box::new(move |trackers, replies| {
            all.is_shrinking.store(false, Ordering::SeqCst);
            trackers.evict(all.excess(), replies);
        }));
    }
}

/// A log entry also removes what has expired, which its commands have not asked for.
fn is_by_command(notice: &Notice) -> bool {
    match notice.effect {
        Effect::Set | Effect::Deleted | Effect::Ttl => true,
        Effect::Changed(_, _, event) => !event.ends_with(b"expired"),
        _ => false,
    }
}

impl State {
    fn may_send(&self) -> bool {
        self.request.is_none()
    }

    fn would_invalidate(&self, keys: &[&Bytes]) -> bool {
        let Some(read) = &self.keys else {
            return false;
        };
        !self.options.is_noloop
            && self.options.redirect.is_none()
            && (keys.len() > MAX_REQUEST_READS || keys.iter().any(|key| read.contains(key)))
    }

    fn add_prefixes(&mut self, prefixes: &[Bytes]) -> Result<(), &'static str> {
        let mut all = self.prefixes.clone();
        let mut bytes: usize = all.keys().map(Bytes::len).sum();
        for prefix in prefixes {
            if all.contains_key(prefix) {
                continue;
            }
            bytes += prefix.len();
            if all.len() == MAX_PREFIXES || bytes > MAX_PREFIX_BYTES {
                return Err("ERR too many tracked prefixes: use fewer and shorter ones");
            }
            // A slice would keep the whole input buffer alive.
            all.insert(Bytes::copy_from_slice(prefix), ());
        }

        let more = bytes + all.len() * PREFIX_OVERHEAD - self.memory.amount();
        if !self.memory.grow(more) {
            return Err(NO_MEMORY);
        }
        self.prefixes = all;
        Ok(())
    }

    /// Records a read of the pending request. Returns false if that has too many.
    fn record(&mut self, key: &Bytes, seen: Revision) -> bool {
        let request = self.request.get_or_insert_default();
        request.reads += 1;
        if request.reads > MAX_REQUEST_READS {
            self.outbox.add_everything();
            return false;
        }

        // Without memory for the key, another key is evicted to make room.
        let insert =
            |state: &mut Self| state.keys.as_mut().is_none_or(|keys| keys.insert(key, seen));
        let is_tracked = insert(self) || self.evict() && insert(self);
        if !is_tracked {
            let key = Bytes::copy_from_slice(key);
            self.outbox.add(Invalidation::untracked(key));
        }
        true
    }

    /// Stops tracking one key, and queues its invalidation. Returns false if no key is tracked.
    fn evict(&mut self) -> bool {
        let Some(key) = self.keys.as_mut().and_then(ReadKeys::evict) else {
            return false;
        };
        self.outbox.add(Invalidation::untracked(key));
        true
    }

    fn take_messages(&mut self) -> Vec<Value> {
        mem::take(&mut self.outbox).into_messages(|change| {
            !change.may_be_own
                || !self.own_writes.contains(&(change.revision, crc32c::crc32c(&change.key)))
        })
    }
}

#[cfg(test)]
mod tests;
