//! Derives every local limit on memory from the limit of the process.
//!
//! The limits of the [pools](super::pool) are each as large as one application may need, and add
//! up to more than a node has. So the plan guarantees each pool a small part, and lets the pools
//! borrow the rest from the memory that the store does not use.

use super::pressure::{TIGHT, UNENFORCED};
use super::{MIB, replicated};

/// The program, its threads and the fixed buffers.
const PROCESS: u64 = 16 * MIB;

/// The bytes of entries that may wait for the leader's disk before clients' writes wait too.
pub(crate) const UNSYNCED_LOG: usize = 16 << 20;

/// Up to this limit, the largest legal requests alone can take a process past its limit.
const SMALL_NODE: u64 = 256 * MIB;

/// What a pool holds.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Purpose {
    /// Unread replies and partial requests, on every protocol.
    ConnectionBuffers,
    /// Writes that wait for the log.
    HeldWrites,
    /// Scripts that wait for their evaluation.
    QueuedScripts,
    /// Reads that wait for a quorum.
    Reads,
    /// Requests that wait for the node to confirm their rights.
    UnconfirmedRequests,
    NativeWatches,
    /// Parsed commands that wait for the cluster.
    RedisCommands,
    /// Requests that are uploaded in parts, or whose replies are streamed.
    RedisLargeRequests,
    /// Subscriptions and tracked prefixes.
    RedisSubscriptions,
    /// Subscriptions keep their memory when the store grows. In their pool, a worker could then
    /// never block.
    RedisBlockedCommands,
    /// Tracked keys fill any room that they get, and would leave none for subscriptions.
    RedisTrackedKeys,
    EtcdRequests,
    /// Large reads wait for a thread, and must not use up the room for other requests.
    EtcdLargeReads,
    /// Tokens that are being checked.
    EtcdTokens,
    /// Anyone can try to log in, so logins must not use up the room for requests.
    EtcdLogins,
    /// Contenders and observers, which can wait indefinitely.
    EtcdWaits,
    EtcdWatchRequests,
    /// The watch and keep-alive streams of connections that have thousands.
    EtcdStreams,
}

impl Purpose {
    /// Each purpose with its label in the metrics.
    pub const ALL: [(Self, &str); 18] = [
        (Self::ConnectionBuffers, "connection_buffers"),
        (Self::HeldWrites, "held_writes"),
        (Self::QueuedScripts, "queued_scripts"),
        (Self::Reads, "reads"),
        (Self::UnconfirmedRequests, "unconfirmed_requests"),
        (Self::NativeWatches, "native_watches"),
        (Self::RedisCommands, "redis_commands"),
        (Self::RedisLargeRequests, "redis_large_requests"),
        (Self::RedisSubscriptions, "redis_subscriptions"),
        (Self::RedisBlockedCommands, "redis_blocked_commands"),
        (Self::RedisTrackedKeys, "redis_tracked_keys"),
        (Self::EtcdRequests, "etcd_requests"),
        (Self::EtcdLargeReads, "etcd_large_reads"),
        (Self::EtcdTokens, "etcd_tokens"),
        (Self::EtcdLogins, "etcd_logins"),
        (Self::EtcdWaits, "etcd_waits"),
        (Self::EtcdWatchRequests, "etcd_watch_requests"),
        (Self::EtcdStreams, "etcd_streams"),
    ];
}

/// The limits of one node, in bytes. The default is for a process without a known limit.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Plan {
    memory: Option<u64>,
}

impl Plan {
    pub const fn new(memory: Option<u64>) -> Self {
        Self { memory }
    }

    pub fn memory(self) -> Option<u64> {
        self.memory
    }

    /// The limit of the process, if the resident memory can be kept below it.
    pub fn enforceable(self) -> Option<u64> {
        self.memory.filter(|limit| *limit > SMALL_NODE)
    }

    /// A fraction of the memory, within bounds in MiB.
    fn share(self, divisor: u64, least: u64, most: u64) -> usize {
        let share = self.memory.map_or(u64::MAX, |memory| memory / divisor);
        size(share.clamp(least * MIB, most.saturating_mul(MIB)))
    }

    /// The data of a running script, and all compiled scripts. A script's data grows with the
    /// store, as when a queue removes its old jobs.
    pub fn script(self) -> usize {
        self.memory.map_or(0, |_| self.share(16, 0, 1024)).max(self.reserved_for_script())
    }

    /// Only the leader needs more, rarely and for seconds, so the pools do not give way to that.
    pub fn reserved_for_script(self) -> usize {
        self.share(6, 16, 128)
    }

    /// One Redis command or transaction.
    pub fn redis_request(self) -> usize {
        self.share(16, 32, 256)
    }

    /// The applied entries that stay in memory for slow followers.
    pub fn applied_log(self) -> usize {
        self.share(32, 0, 32)
    }

    /// The entries that a start keeps in memory. It reads the others again to apply them.
    pub fn recovered_log(self) -> usize {
        self.share(10, 0, u64::MAX)
    }

    /// The most that a pool holds, however much memory is free.
    pub fn maximum(self, purpose: Purpose) -> usize {
        use Purpose::*;
        match purpose {
            // Even the smallest node must be able to send a few of the largest values.
            ConnectionBuffers => self.share(8, 64, u64::MAX),
            // These queues must hold all large requests that a node admits at a time.
            HeldWrites | QueuedScripts => 36 << 20,
            RedisCommands => 32_000_000,
            // A user gets half of a pool, and so two of the largest requests.
            RedisLargeRequests => 4 * self.redis_request(),
            RedisSubscriptions | RedisBlockedCommands => self.share(8, 32, 1024),
            RedisTrackedKeys => self.maximum(RedisSubscriptions) / 2,
            EtcdRequests | EtcdStreams => 256 << 20,
            EtcdWaits => 128 << 20,
            EtcdTokens => 16 << 20,
            EtcdLogins => 8 << 20,
            Reads | UnconfirmedRequests | NativeWatches | EtcdLargeReads | EtcdWatchRequests => {
                64 << 20
            }
        }
    }

    /// What a pool can hold whatever the store and the other pools hold.
    pub fn guaranteed(self, purpose: Purpose) -> usize {
        match purpose {
            // A shortage here closes connections, so the largest argument must always fit.
            Purpose::ConnectionBuffers => self.share(32, 40, 320),
            _ => self.share(512, 1, 8),
        }
    }

    /// The store at its automatic quota, with its history.
    fn full_store(memory: u64) -> u64 {
        replicated::quota(memory, replicated::HISTORY) + replicated::HISTORY
    }

    /// Everything that needs no room in [`spare`](Self::spare), except the store.
    fn reserved(self) -> u64 {
        let pools = Purpose::ALL.iter().map(|(purpose, _)| self.guaranteed(*purpose));
        let local =
            pools.sum::<usize>() + UNSYNCED_LOG + self.applied_log() + self.reserved_for_script();
        PROCESS + replicated::budget(self.memory) + local as u64
    }

    /// What the pools can borrow together beside a store of this size.
    ///
    /// A store above its automatic quota takes nothing more from the pools. Otherwise a raised
    /// quota would leave the clients nothing. A small node has a minimum for the same reason.
    pub fn spare(self, store: u64) -> usize {
        let Some(memory) = self.memory else {
            return usize::MAX;
        };
        let used = self.reserved() + store.min(Self::full_store(memory));
        let min_bytes = self.enforceable().map_or(128 * MIB, |_| 32 * MIB);
        size(memory.saturating_sub(used).max(min_bytes))
    }

    /// What a process with this many resident bytes can add before memory is tight.
    pub fn free(self, resident: u64) -> usize {
        let percent = self.enforceable().map(|limit| limit / 100);
        let percent = percent.filter(|percent| resident / UNENFORCED < *percent);
        percent.map_or(usize::MAX, |percent| size((TIGHT * percent).saturating_sub(resident)))
    }
}

fn size(bytes: u64) -> usize {
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::{Memory, Pool};

    /// From 512 MiB to 512 GiB, in steps of about 3%.
    fn node_sizes() -> impl Iterator<Item = u64> {
        std::iter::successors(Some(512 * MIB), |it| Some(it + it / 32)).take(226)
    }

    #[test]
    fn all_holders_together_stay_below_the_limit() {
        const CLAIM: usize = 256 << 10;
        for limit in node_sizes() {
            let full = Plan::full_store(limit);
            for store in [0, full / 2, full] {
                let memory = Memory::new(Plan::new(Some(limit)));
                memory.note_store(store);
                let pools = Purpose::ALL.map(|(purpose, _)| memory.pool(purpose));
                let fill = |pool: &Pool| {
                    let mut claim = pool.charge(0);
                    while claim.grow(CLAIM.max(pool.limit().saturating_sub(pool.used()) / 2)) {}
                    claim
                };
                let claims = pools.each_ref().map(fill);
                let plan = memory.plan();
                let clients: usize = claims.iter().map(|it| it.amount()).sum();
                let local =
                    clients + UNSYNCED_LOG + plan.applied_log() + plan.reserved_for_script();
                let sum = PROCESS + store + replicated::budget(Some(limit)) + local as u64;
                assert!(sum <= limit, "{sum} of {limit} beside a store of {store}");
            }
        }
    }

    #[test]
    fn a_pool_reaches_its_maximum_beside_a_store_at_the_quota_of_version_6() {
        for limit in node_sizes().filter(|it| *it >= 2048 * MIB) {
            let memory = Memory::new(Plan::new(Some(limit)));
            memory.note_store(replicated::quota_before_v7(limit, replicated::HISTORY));
            for (purpose, name) in Purpose::ALL {
                let maximum = memory.plan().maximum(purpose);
                assert!(memory.pool(purpose).limit() >= maximum / 4 * 3, "{name} of {limit}");
            }
        }
    }

    #[test]
    fn a_script_gets_more_memory_on_a_large_node_but_no_more_is_reserved() {
        let plans = [384, 768, 2048, 4096, 65_536].map(|mib| Plan::new(Some(mib * MIB)));
        assert_eq!(plans.map(|plan| plan.script() >> 20), [64, 128, 128, 256, 1024]);
        assert_eq!(plans.map(|plan| plan.reserved_for_script() >> 20), [64, 128, 128, 128, 128]);
        assert_eq!(Plan::default().script(), 128 << 20);
    }

    #[test]
    fn no_pool_is_guaranteed_more_than_its_maximum() {
        for memory in [None, Some(1), Some(64 * MIB), Some(u64::MAX)] {
            let plan = Plan::new(memory);
            for (purpose, name) in Purpose::ALL {
                assert!(plan.guaranteed(purpose) <= plan.maximum(purpose), "{name}");
            }
        }
    }
}
