//! Client-side caching: which keys a client may have cached, and their invalidation.
//!
//! A spurious invalidation is harmless, but a missed one is not. Reads are therefore recorded in a
//! fixed-size bitmap of key hashes, whose bits are never cleared.
//!
//! An invalidation must not overtake the reply to an earlier read, or the client would cache the
//! stale value permanently. So invalidations are deferred while a reply is pending.

use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::redis::resp::value::{Value, Version};

/// The bitmap size in 64-bit words: 8 KiB.
const TABLE: usize = 1024;
/// With more deferred keys than this, the client's whole cache is invalidated.
const MAX_LATE: usize = 1024;
/// How many prefixes a client can accumulate by repeating `CLIENT TRACKING ON`, and how many bytes.
const MAX_PREFIXES: usize = 1024;
const MAX_PREFIX_BYTES: usize = 1 << 20;

/// The keys that one client may have cached.
pub struct Copies {
    kept: Kept,
    /// Keys changed while a reply is pending; `None` if no reply is pending.
    late: Mutex<Option<Vec<Bytes>>>,
}

enum Kept {
    /// Keys that begin with one of these.
    Prefixes(Mutex<Vec<Bytes>>),
    /// Keys that the client has read: a bit for each hash.
    Read(Box<[AtomicU64]>),
}

impl Copies {
    pub fn new(prefixes: Option<Vec<Bytes>>) -> Self {
        let table = || (0..TABLE).map(|_| AtomicU64::new(0)).collect();
        Self {
            kept: prefixes
                .map(Mutex::new)
                .map_or_else(|| Kept::Read(table()), Kept::Prefixes),
            late: Mutex::new(None),
        }
    }

    /// Handles a repeated `CLIENT TRACKING ON`. The client still has its cache, so everything that
    /// was tracked stays tracked.
    pub fn extend(&self, more: Option<Vec<Bytes>>) -> Result<(), &'static str> {
        match (&self.kept, more) {
            (Kept::Read(_), None) => Ok(()),
            (Kept::Prefixes(prefixes), Some(more)) => {
                let mut all = prefixes.lock().clone();
                // A slice would keep the whole input buffer alive.
                all.extend(more.iter().map(|prefix| Bytes::copy_from_slice(prefix)));
                all.sort();
                all.dedup();
                if all.len() > MAX_PREFIXES
                    || all.iter().map(Bytes::len).sum::<usize>() > MAX_PREFIX_BYTES
                {
                    return Err("ERR too many tracked prefixes: use fewer and shorter ones");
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
        match &self.kept {
            Kept::Prefixes(prefixes) => Some(prefixes.lock().clone()),
            Kept::Read(_) => None,
        }
    }

    /// The client is about to read this key.
    pub fn note(&self, key: &Bytes) {
        if let Kept::Read(table) = &self.kept {
            let (place, bit) = place(key);
            table[place].fetch_or(bit, Ordering::SeqCst);
        }
    }

    fn may_have(&self, key: &Bytes) -> bool {
        match &self.kept {
            Kept::Prefixes(prefixes) => {
                prefixes.lock().iter().any(|prefix| key.starts_with(prefix))
            }
            Kept::Read(table) => {
                let (place, bit) = place(key);
                table[place].load(Ordering::SeqCst) & bit != 0
            }
        }
    }

    /// Defers invalidations until [`Self::answered`].
    pub fn wait(&self) {
        self.late.lock().get_or_insert_default();
    }

    /// Writes or defers the invalidation of `key`, if it is tracked.
    pub fn changed(&self, key: &Bytes, out: &mut Vec<u8>) {
        if !self.may_have(key) {
            return;
        }
        match &mut *self.late.lock() {
            Some(late) if late.len() <= MAX_LATE => late.push(key.clone()),
            Some(_) => {}
            None => invalidate(Value::Array(vec![Value::Bulk(key.clone())]), out),
        }
    }

    /// Appends the deferred invalidations after the reply in `out`.
    pub fn answered(&self, out: &mut Vec<u8>) {
        match self.late.lock().take() {
            Some(late) if late.len() > MAX_LATE => invalidate(Value::Null, out),
            Some(late) if !late.is_empty() => {
                invalidate(
                    Value::Array(late.into_iter().map(Value::Bulk).collect()),
                    out,
                );
            }
            _ => {}
        }
    }
}

/// A key's word index and bit mask in the bitmap.
fn place(key: &Bytes) -> (usize, u64) {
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
        let copies = Copies::new(None);
        copies.note(&"a".into());
        let said = told(|out| copies.changed(&"a".into(), out));
        assert_eq!(said, ">2 $10 invalidate *1 $1 a ");
        let others = (0..1000).map(|number| Bytes::from(format!("other{number}")));
        let heard = others.filter(|key| !told(|out| copies.changed(key, out)).is_empty());
        assert!(heard.count() < 10);
    }

    #[test]
    fn a_change_does_not_overtake_the_answer_to_an_earlier_read() {
        let copies = Copies::new(Some(vec!["a".into()]));
        copies.wait();
        assert_eq!(
            told(|out| copies.changed(&"ab".into(), out)),
            "",
            "it waits"
        );
        assert_eq!(told(|out| copies.changed(&"b".into(), out)), "");
        assert_eq!(
            told(|out| copies.answered(out)),
            ">2 $10 invalidate *1 $2 ab "
        );
        copies.wait();
        for number in 0..10_000 {
            copies.changed(&format!("a{number}").into(), &mut Vec::new());
        }
        assert_eq!(told(|out| copies.answered(out)), ">2 $10 invalidate _ ");
    }
}
