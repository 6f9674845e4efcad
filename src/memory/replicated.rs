//! The shares of the smallest member's memory that decide the results of commands. Changing one
//! needs a new cluster version.

use super::MIB;

/// The default size of the watch history.
pub(crate) const HISTORY: u64 = 16 * MIB;

/// The automatic quota of cluster versions 4 to 6: a third of what the process and the history
/// leave. Their nodes did not defragment, so freed memory could take twice the store's usage.
pub(crate) fn quota_before_v7(memory: u64, history: u64) -> u64 {
    let reserved = history.saturating_add(256 * MIB);
    memory.saturating_sub(reserved).max(memory / 2) / 3
}

/// The automatic quota from cluster version 7: 40% of 512 MiB, and 60% from 2 GiB. The fixed parts
/// of the [plan](super::plan) leave a smaller node less. A history above its default takes its
/// bytes from the quota.
///
/// The allocator rounds a value up by as much as a quarter, so a full store can take 75% of the
/// memory. A larger quota would leave no room for a snapshot's copy.
pub(crate) fn quota(memory: u64, history: u64) -> u64 {
    let between = |(from, low): (u64, u64), (to, high): (u64, u64)| {
        low + (high - low) * (memory.clamp(from, to) - from) / (to - from)
    };
    let per_mille = match memory / MIB {
        ..512 => between((256 * MIB, 160), (512 * MIB, 400)),
        _ => between((512 * MIB, 400), (2048 * MIB, 600)),
    };

    let share = (u128::from(memory) * u128::from(per_mille) / 1000) as u64;
    let quota = share.saturating_sub(history.saturating_sub(HISTORY));
    // An upgrade must not put a store above its quota.
    quota.max(quota_before_v7(memory, history))
}

/// The most bytes of unused quota that the history borrows: it may grow to a tenth of the memory,
/// or 512 MiB. Every snapshot and backup holds the history.
pub(crate) fn borrowed_history(memory: u64) -> u64 {
    (memory / 10).min(512 * MIB).saturating_sub(HISTORY)
}

/// The memory in the budget of a request. The largest request must work on the smallest node.
pub(crate) fn budget(memory: Option<u64>) -> u64 {
    memory.map_or(1024 * MIB, |bytes| (bytes / 8).max(64 * MIB))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_automatic_quota_has_the_documented_sizes() {
        let sizes = [256, 400, 512, 1024, 2048, 4096, 16_384];
        let quotas = sizes.map(|it| quota(it * MIB, HISTORY) / MIB);
        assert_eq!(quotas, [42, 118, 204, 477, 1228, 2457, 9830]);
        assert_eq!(quota(4096 * MIB, HISTORY + 400 * MIB) / MIB, 2057);
        assert!(quota(u64::MAX, HISTORY) > u64::MAX / 3);
    }

    #[test]
    fn neither_an_upgrade_nor_more_memory_lowers_the_quota() {
        for history in [MIB, HISTORY, 512 * MIB] {
            for memory in (1..5000).map(|it| it * MIB) {
                let now = quota(memory, history);
                assert!(now >= quota_before_v7(memory, history));
                assert!(now >= quota(memory - MIB, history));
            }
        }
    }
}
