//! Per-key metadata (a *stamp*): version, revisions and expiry.

use serde::Serialize;

use crate::kv::api::numbers::{LeaseId, Revision};
use crate::kv::data::digest::Digest;
use crate::wire::codec;

/// Revisions stay below this number, and the ids that clients have chosen do not.
pub(in crate::kv) const FIRST_CHOSEN_LEASE: LeaseId = 1 << 53;

/// A key's metadata.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::kv) struct Stamp {
    /// 1 when the key is created or recreated, plus 1 for each change.
    pub version: u64,
    /// The revision that created the key.
    pub created: Revision,
    /// The revision of the last change; `created <= modified`.
    pub modified: Revision,
    pub until: Until,
}

/// How long a key lives.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub(in crate::kv) enum Until {
    /// The key never expires: it lives until it is deleted or evicted.
    Deleted,
    /// Until cluster time reaches this moment, in milliseconds.
    Time(u64),
    /// Until the lease ends.
    Lease(LeaseId),
}

impl Stamp {
    /// How many bytes [`encode`](Self::encode) writes at most: four numbers of nine bytes, and the
    /// variant of `until`.
    pub const MAX_BYTES: usize = 4 * 9 + 1;

    /// The stamp of a key that is changed at `revision`, and that had the stamp `former` if it was
    /// there.
    pub fn next(former: Option<Stamp>, revision: Revision, until: Until) -> Self {
        Self {
            version: former.map_or(1, |former| former.version.saturating_add(1)),
            created: former.map_or(revision, |former| former.created),
            modified: revision,
            until,
        }
    }

    /// The stamp as clients see it after a fork at the revision `fork`: no revision that they read
    /// before the fork matches it.
    ///
    /// A key whose lease predates the fork keeps `created`, which orders the queue of a lock.
    /// Otherwise every old waiter would find nobody ahead of it.
    pub fn as_of_fork(mut self, fork: Revision) -> Self {
        self.modified = self.modified.max(fork);
        // A chosen id does not tell the lease's age, but the key's last change does.
        let is_old = |lease| lease < fork || lease >= FIRST_CHOSEN_LEASE && self.modified == fork;
        if !matches!(self.until, Until::Lease(lease) if is_old(lease)) {
            self.created = self.created.max(fork);
        }
        self
    }

    /// The stamp that clients see of a value. One without a stamp is unchanged since `fork`.
    pub fn visible(stored: Option<Self>, fork: Revision) -> Self {
        let first = Self::next(None, fork, Until::Deleted);
        stored.map_or(first, |stamp| stamp.as_of_fork(fork))
    }

    /// Writes the stamp to the start of `out`, and returns how many bytes it takes. It is kept with
    /// each value, so it is short: 8 bytes for a key that was put once and stays, with a revision
    /// below 2³².
    pub fn encode(&self, out: &mut [u8; Self::MAX_BYTES]) -> usize {
        let since = self.modified - self.created;
        codec::encode_into(&(self.version, self.modified, since, self.until), out)
    }

    /// Reads what [`encode`](Self::encode) has written. `None` if the bytes are not a stamp.
    ///
    /// A range read decodes one stamp per key, so this function avoids the cost of serde. The
    /// variant numbers must follow the order of [`Until`], from which `encode` derives them.
    #[inline]
    pub fn decode(mut bytes: &[u8]) -> Option<Self> {
        let mut next = || codec::take_u64(&mut bytes);
        let version = next()?;
        let modified = next()?;
        let since = next()?;
        let until = match next()? {
            0 => Until::Deleted,
            1 => Until::Time(next()?),
            2 => Until::Lease(next()?),
            _ => return None,
        };

        bytes.is_empty().then_some(Self {
            version,
            created: Revision::checked_sub(modified, since)?,
            modified,
            until,
        })
    }

    pub fn digest(&self, digest: &mut Digest) {
        let mut bytes = [0; Self::MAX_BYTES];
        let len = self.encode(&mut bytes);
        digest.bytes(&bytes[..len]);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn encoded(stamp: Stamp) -> Vec<u8> {
        let mut bytes = [0; Stamp::MAX_BYTES];
        let len = stamp.encode(&mut bytes);
        bytes[..len].to_vec()
    }

    #[test]
    fn a_stamp_is_compact_and_round_trips() {
        let stamp = Stamp::next(None, 5_000_000, Until::Deleted);
        assert_eq!(encoded(stamp).len(), 8);
        let longest = Stamp {
            version: u64::MAX,
            created: 0,
            modified: u64::MAX,
            until: Until::Lease(u64::MAX),
        };
        assert_eq!(encoded(longest).len(), Stamp::MAX_BYTES);
        for stamp in [stamp, longest, Stamp::next(Some(stamp), 6_000_000, Until::Time(7))] {
            assert_eq!(Stamp::decode(&encoded(stamp)), Some(stamp));
        }
    }

    #[test]
    fn a_malformed_stamp_is_refused() {
        let whole = encoded(Stamp::next(None, 5_000_000, Until::Time(70_000)));
        for len in 0..whole.len() {
            assert_eq!(Stamp::decode(&whole[..len]), None, "cut at {len}");
        }
        assert_eq!(Stamp::decode(&[&whole[..], &[0]].concat()), None);
        assert_eq!(Stamp::decode(&[1, 5, 0, 3]), None, "an unknown expiry");
        assert_eq!(Stamp::decode(&[1, 5, 6, 0]), None, "created before 0");
    }
}
