//! Bounds the requests in flight, for each connection and for the node.

use crate::memory::{Claim, Pool, Purpose};

/// No valid login is larger.
const SMALL_LOGIN: usize = 2 << 10;

/// The most large reads on a node.
pub(super) const MAX_READS: usize = 16_384;

/// The limits of a connection or of the node. [`Purpose`] says why each kind has a pool.
pub(super) struct Loads {
    pub requests: Pool,
    pub reads: Pool,
    /// The messages of these calls count as requests meanwhile.
    pub tokens: Pool,
    pub logins: Pool,
    pub waits: Pool,
}

impl Loads {
    pub fn of_node(pool: impl Fn(Purpose) -> Pool) -> Self {
        Self {
            requests: pool(Purpose::EtcdRequests).with_max_claims(32_768),
            reads: pool(Purpose::EtcdLargeReads).with_max_claims(MAX_READS),
            tokens: pool(Purpose::EtcdTokens).with_max_claims(32_768),
            logins: pool(Purpose::EtcdLogins).with_max_claims(4096),
            waits: pool(Purpose::EtcdWaits).with_max_claims(65_536),
        }
    }

    pub fn of_connection() -> Self {
        Self {
            requests: Pool::fixed(64 << 20).with_max_claims(4096),
            reads: Pool::fixed(32 << 20).with_max_claims(4096),
            tokens: Pool::fixed(4 << 20).with_max_claims(4096),
            logins: Pool::fixed(128 << 10).with_max_claims(64),
            waits: Pool::fixed(32 << 20).with_max_claims(4096),
        }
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
