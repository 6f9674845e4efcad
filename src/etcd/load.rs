//! Bounds the requests in flight, for each connection and for the node.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// No valid login is larger.
const SMALL_LOGIN: usize = 2 << 10;

/// The most large reads on a node.
pub(super) const MAX_READS: usize = 16_384;

/// The limits of a connection or of the node.
pub(super) struct Loads {
    pub requests: Arc<Load>,
    /// Large reads, which wait for a thread and must not use up the room for other requests.
    pub reads: Arc<Load>,
    /// Calls whose token is being checked. Their messages count as requests meanwhile.
    pub tokens: Arc<Load>,
    /// Anyone can try to log in, so logins must not use up the room for requests.
    pub logins: Arc<Load>,
    /// Contenders and observers, which can wait for ever.
    pub waits: Arc<Load>,
}

impl Loads {
    pub fn of_node() -> Self {
        Self {
            requests: Load::new(32_768, 256 << 20),
            reads: Load::new(MAX_READS, 64 << 20),
            tokens: Load::new(32_768, 16 << 20),
            logins: Load::new(4096, 8 << 20),
            waits: Load::new(65_536, 128 << 20),
        }
    }

    pub fn of_connection() -> Self {
        Self {
            requests: Load::new(4096, 64 << 20),
            reads: Load::new(4096, 32 << 20),
            tokens: Load::new(4096, 4 << 20),
            logins: Load::new(64, 128 << 10),
            waits: Load::new(4096, 32 << 20),
        }
    }

    /// Admits a login to this node. A connection's only login needs no room on the node, so that
    /// the guesses of others cannot lock it out.
    pub fn admit_login(&self, connection: Option<&Self>, bytes: usize) -> Option<Vec<Permit>> {
        let Some(Self { logins, .. }) = connection else {
            return Some(vec![self.logins.admit(bytes)?]);
        };
        let mut permits = vec![logins.admit(bytes)?];
        if bytes > SMALL_LOGIN || logins.count.load(Ordering::Relaxed) > 1 {
            permits.push(self.logins.admit(bytes)?);
        }
        Some(permits)
    }
}

pub(super) struct Load {
    count: AtomicUsize,
    bytes: AtomicUsize,
    max_count: usize,
    max_bytes: usize,
}

/// Counts one request until it is dropped.
pub(super) struct Permit {
    load: Arc<Load>,
    bytes: usize,
}

impl Load {
    fn new(max_count: usize, max_bytes: usize) -> Arc<Self> {
        Arc::new(Self {
            count: AtomicUsize::new(0),
            bytes: AtomicUsize::new(0),
            max_count,
            max_bytes,
        })
    }

    /// `None` at a limit.
    pub fn admit(self: &Arc<Self>, bytes: usize) -> Option<Permit> {
        let count = self.count.fetch_add(1, Ordering::Relaxed) + 1;
        let total = self.bytes.fetch_add(bytes, Ordering::Relaxed) + bytes;
        let load = self.clone();
        Some(Permit { load, bytes }).filter(|_| count <= self.max_count && total <= self.max_bytes)
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        self.load.count.fetch_sub(1, Ordering::Relaxed);
        self.load.bytes.fetch_sub(self.bytes, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_refused_or_finished_request_takes_no_room() {
        let load = Load::new(2, 10);
        let first = load.admit(6).unwrap();
        assert!(load.admit(5).is_none());
        let _second = load.admit(4).unwrap();
        assert!(load.admit(0).is_none());
        drop(first);
        assert!(load.admit(6).is_some());
    }

    #[test]
    fn a_flood_of_logins_leaves_each_connection_one() {
        let (node, connection) = (Loads::of_node(), Loads::of_connection());
        let _flood: Vec<_> = std::iter::from_fn(|| node.admit_login(None, 10)).collect();
        let admit = |bytes| node.admit_login(Some(&connection), bytes);
        assert!(admit(SMALL_LOGIN + 1).is_none());
        let first = admit(10).unwrap();
        assert!(admit(10).is_none());
        drop(first);
        assert!(admit(10).is_some());
    }
}
