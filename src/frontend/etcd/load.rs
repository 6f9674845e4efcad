//! Bounds the requests in flight, for each connection and for the node.

use crate::memory::{Claim, Pool, Purpose};

/// No valid login is larger.
const SMALL_LOGIN: usize = 2 << 10;

/// The most large reads on a node.
pub(super) const MAX_READS: usize = 16_384;

/// The memory of a watch or keep-alive stream, without its messages.
const STREAM_BYTES: usize = 3 << 10;
/// A connection may open this many such streams. The first [`GUARANTEED_STREAMS`] need no room in
/// the node's memory pool.
const MAX_STREAMS: usize = 16_384;
const GUARANTEED_STREAMS: usize = 4096;

/// The limits of a connection or of the node. [`Purpose`] says why each kind has a pool.
pub(super) struct Loads {
    pub requests: Pool,
    pub reads: Pool,
    /// The messages of these calls count as requests meanwhile.
    pub tokens: Pool,
    pub logins: Pool,
    pub waits: Pool,
    streams: Pool,
}

impl Loads {
    pub fn of_node(pool: impl Fn(Purpose) -> Pool) -> Self {
        Self {
            requests: pool(Purpose::EtcdRequests).with_max_claims(32_768),
            reads: pool(Purpose::EtcdLargeReads).with_max_claims(MAX_READS),
            tokens: pool(Purpose::EtcdTokens).with_max_claims(32_768),
            logins: pool(Purpose::EtcdLogins).with_max_claims(4096),
            waits: pool(Purpose::EtcdWaits).with_max_claims(65_536),
            streams: pool(Purpose::EtcdStreams),
        }
    }

    pub fn of_connection() -> Self {
        Self {
            requests: Pool::fixed(64 << 20).with_max_claims(4096),
            reads: Pool::fixed(32 << 20).with_max_claims(4096),
            tokens: Pool::fixed(4 << 20).with_max_claims(4096),
            logins: Pool::fixed(128 << 10).with_max_claims(64),
            waits: Pool::fixed(32 << 20).with_max_claims(4096),
            streams: Pool::fixed(MAX_STREAMS),
        }
    }

    /// Admits a watch or keep-alive stream to this node. A shortage of memory must not keep
    /// ordinary clients from renewing their leases.
    pub fn admit_stream(&self, connection: Option<&Self>) -> Option<Vec<Claim>> {
        let Some(Self { streams, .. }) = connection else {
            return Some(Vec::new());
        };
        let mut permits = vec![streams.claim(1)?];
        if streams.claims() > GUARANTEED_STREAMS {
            permits.push(self.streams.claim(STREAM_BYTES)?);
        }
        Some(permits)
    }

    /// Admits a login to this node. A connection's only login needs no room on the node, so that
    /// the guesses of others cannot lock it out.
    pub fn admit_login(&self, connection: Option<&Self>, bytes: usize) -> Option<Vec<Claim>> {
        let Some(Self { logins, .. }) = connection else {
            return Some(vec![self.logins.claim(bytes)?]);
        };
        let mut permits = vec![logins.claim(bytes)?];
        if bytes > SMALL_LOGIN || logins.claims() > 1 {
            permits.push(self.logins.claim(bytes)?);
        }
        Some(permits)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn streams_are_limited_by_their_connection_and_by_the_memory_of_the_node() {
        let admitted = |bytes| {
            let (node, connection) =
                (Loads::of_node(|_| Pool::fixed(bytes)), Loads::of_connection());
            Vec::from_iter(std::iter::from_fn(|| node.admit_stream(Some(&connection)))).len()
        };
        assert_eq!([0, 18 << 20, 1 << 30].map(admitted), [4096, 10_240, 16_384]);
    }

    #[test]
    fn a_flood_of_logins_leaves_each_connection_one() {
        let (node, connection) = (Loads::of_node(Pool::of), Loads::of_connection());
        let _flood: Vec<_> = std::iter::from_fn(|| node.admit_login(None, 10)).collect();
        let admit = |bytes| node.admit_login(Some(&connection), bytes);
        assert!(admit(SMALL_LOGIN + 1).is_none());
        let first = admit(10).unwrap();
        assert!(admit(10).is_none());
        drop(first);
        assert!(admit(10).is_some());
    }
}
