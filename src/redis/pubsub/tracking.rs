//! Client-side caching: which keys a client may have cached, and their invalidation.
//!
//! A spurious invalidation is harmless, but a missed one is not. Reads are therefore recorded in a
//! fixed-size bitmap of key hashes, whose bits are never cleared.
//!
//! An invalidation must not overtake the reply to an earlier read, or the client would cache the
//! stale value permanently. So invalidations are deferred while a reply is pending.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::resp::{Value, Version};
use crate::users::at_prefixes;

/// The bitmap size in 64-bit words: 8 KiB.
const TABLE: usize = 1024;
/// With more deferred keys than this, the client's whole cache is invalidated.
const MAX_DEFERRED: usize = 1024;
/// How many prefixes a client can track, and how many bytes.
const MAX_PREFIXES: usize = 1024;
const MAX_PREFIX_BYTES: usize = 1 << 20;

/// The keys that one client may have cached.
pub struct Tracking {
    mode: Mode,
    /// Keys changed while a reply is pending; `None` if no reply is pending.
    deferred: Mutex<Option<Vec<Bytes>>>,
}

enum Mode {
    /// Keys that begin with one of these.
    Prefixes(Mutex<BTreeMap<Bytes, ()>>),
    /// Keys that the client has read: a bit for each hash.
    Read(Box<[AtomicU64]>),
}

impl Tracking {
    /// Tracks these prefixes, or without any the keys that the client reads.
    pub fn new(prefixes: Option<Vec<Bytes>>) -> Result<Self, &'static str> {
        let mode = match prefixes {
            Some(_) => Mode::Prefixes(Mutex::default()),
            None => Mode::Read((0..TABLE).map(|_| AtomicU64::new(0)).collect()),
        };
        let deferred = Mutex::new(None);
        let tracking = Self { mode, deferred };
        tracking.extend(prefixes).map(|()| tracking)
    }

    /// Handles a repeated `CLIENT TRACKING ON`. The client still has its cache, so everything that
    /// was tracked stays tracked.
    pub fn extend(&self, more: Option<Vec<Bytes>>) -> Result<(), &'static str> {
        match (&self.mode, more) {
            (Mode::Read(_), None) => Ok(()),
            (Mode::Prefixes(prefixes), Some(more)) => {
                let mut all = prefixes.lock().clone();
                let mut bytes: usize = all.keys().map(Bytes::len).sum();
                for prefix in more {
                    if all.contains_key(&prefix) {
                        continue;
                    }
                    bytes += prefix.len();
                    if all.len() == MAX_PREFIXES || bytes > MAX_PREFIX_BYTES {
                        return Err("ERR too many tracked prefixes: use fewer and shorter ones");
                    }
                    // A slice would keep the whole input buffer alive.
                    all.insert(Bytes::copy_from_slice(&prefix), ());
                }
                *prefixes.lock() = all;
                Ok(())
            }
            _ => Err(
                "ERR You can't switch BCAST mode on/off before disabling tracking for this client, \
                 and then re-enabling it with a different mode.",
            ),
        }
    }

    /// The prefixes, in `BCAST` mode.
    pub fn prefixes(&self) -> Option<Vec<Bytes>> {
        match &self.mode {
            Mode::Prefixes(prefixes) => Some(prefixes.lock().keys().cloned().collect()),
            Mode::Read(_) => None,
        }
    }

    /// The client is about to read this key.
    pub fn record(&self, key: &Bytes) {
        if let Mode::Read(table) = &self.mode {
            let (slot, bit) = slot(key);
            table[slot].fetch_or(bit, Ordering::SeqCst);
        }
    }

    /// Whether the client may have cached this key.
    pub fn may_have(&self, key: &[u8]) -> bool {
        match &self.mode {
            Mode::Prefixes(prefixes) => at_prefixes(&prefixes.lock(), key).next().is_some(),
            Mode::Read(table) => {
                let (slot, bit) = slot(key);
                table[slot].load(Ordering::SeqCst) & bit != 0
            }
        }
    }

    /// Defers invalidations until [`Self::answered`].
    pub fn wait(&self) {
        self.deferred.lock().get_or_insert_default();
    }

    /// Writes or defers the invalidation of `key`, if it is tracked.
    pub fn changed(&self, key: &Bytes, out: &mut Vec<u8>) {
        if !self.may_have(key) {
            return;
        }
        match &mut *self.deferred.lock() {
            Some(deferred) if deferred.len() <= MAX_DEFERRED => deferred.push(key.clone()),
            Some(_) => {}
            None => invalidate(Value::Array(vec![Value::Bulk(key.clone())]), out),
        }
    }

    /// Appends the deferred invalidations after the reply in `out`.
    pub fn answered(&self, out: &mut Vec<u8>) {
        match self.deferred.lock().take() {
            Some(deferred) if deferred.len() > MAX_DEFERRED => invalidate(Value::Null, out),
            Some(deferred) if !deferred.is_empty() => {
                invalidate(
                    Value::Array(deferred.into_iter().map(Value::Bulk).collect()),
                    out,
                );
            }
            _ => {}
        }
    }
}

/// A key's word index and bit mask in the bitmap.
fn slot(key: &[u8]) -> (usize, u64) {
    let hash = crc32c::crc32c(key) as usize;
    (hash / 64 % TABLE, 1 << (hash % 64))
}

/// Push messages exist only in RESP3.
fn invalidate(keys: Value, out: &mut Vec<u8>) {
    Value::Push(vec![Value::text("invalidate"), keys]).write(Version::Three, out);
}

#[cfg(test)]
mod tests {
    use super::*;

    fn told(tell: impl FnOnce(&mut Vec<u8>)) -> String {
        let mut out = Vec::new();
        tell(&mut out);
        String::from_utf8(out).unwrap().replace("\r\n", " ")
    }

    #[test]
    fn a_client_is_told_of_what_it_has_read_and_of_no_more_than_a_few_others() {
        let tracking = Tracking::new(None).unwrap();
        tracking.record(&"a".into());
        let sent = told(|out| tracking.changed(&"a".into(), out));
        assert_eq!(sent, ">2 $10 invalidate *1 $1 a ");
        let others = (0..1000).map(|number| Bytes::from(format!("other{number}")));
        let heard = others.filter(|key| !told(|out| tracking.changed(key, out)).is_empty());
        assert!(heard.count() < 10);
    }

    #[test]
    fn a_change_does_not_overtake_the_answer_to_an_earlier_read() {
        let tracking = Tracking::new(Some(vec!["a".into()])).unwrap();
        tracking.wait();
        assert_eq!(
            told(|out| tracking.changed(&"ab".into(), out)),
            "",
            "it waits"
        );
        assert_eq!(told(|out| tracking.changed(&"b".into(), out)), "");
        assert_eq!(
            told(|out| tracking.answered(out)),
            ">2 $10 invalidate *1 $2 ab "
        );
        tracking.wait();
        for number in 0..10_000 {
            tracking.changed(&format!("a{number}").into(), &mut Vec::new());
        }
        assert_eq!(told(|out| tracking.answered(out)), ">2 $10 invalidate _ ");
    }
}
