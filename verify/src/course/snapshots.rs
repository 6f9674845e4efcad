//! The course's Raft tests, part D: snapshots.

use super::{Arena, Procedures, Scripted};
use crate::sim::lab::Every;

/// The course's snapshot interval, in entries.
const INTERVAL: u64 = 10;

/// The course's limit on the saved Raft state, in bytes.
const MAX_LOG_BYTES: usize = 2000;

/// The limit on disk is higher: the log is compacted in whole segments, here 8 KiB with a 4 KiB
/// header, and an entry that is written alone takes a 512-byte sector, ten times its size.
const MAX_LOG_FILE_BYTES: usize = 64 << 10;

/// The fault injected in each round.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    None,
    Disconnected,
    Crashed,
}

fn check_size(arena: &mut impl Arena) {
    arena.check_log_bytes(&[0, 1, 2], MAX_LOG_BYTES);
    for server in 0..3 {
        let bytes = arena.log_file_bytes(server);
        assert!(
            bytes.is_none_or(|bytes| bytes <= MAX_LOG_FILE_BYTES),
            "{bytes:?} bytes of log on disk"
        );
    }
}

/// The procedure shared by the course's snapshot tests.
fn rounds(arena: &mut impl Arena, fault: Fault, unreliable: bool) {
    arena.set_unreliable(unreliable);
    arena.snapshot(Every::Entries(INTERVAL));
    arena.agree(3);
    let mut leader = arena.check_one_leader();
    let rounds = arena.rounds(30);
    for round in 0..rounds {
        let next = arena.server_after(leader, 1);
        let (sender, victim) = match round % 3 {
            1 => (next, leader),
            _ => (leader, next),
        };
        inject(arena, fault, victim);
        for _ in 0..INTERVAL / 2 + arena.below(INTERVAL) {
            let command = arena.fresh();
            arena.submit(sender, command);
        }
        match fault {
            Fault::None => arena.agree(3),
            _ => arena.agree(2),
        };
        check_size(arena);
        match fault {
            Fault::None => continue,
            Fault::Disconnected => arena.connect(victim),
            Fault::Crashed => arena.start(victim),
        }
        arena.agree(3);
        leader = arena.check_one_leader();
    }
    arena.check_snapshots(true);
    // The test proves nothing if the victims caught up without snapshots.
    let installs = arena.installs();
    assert!(fault == Fault::None || installs >= rounds / 6, "only {installs} snapshots were sent");
}

fn inject(arena: &mut impl Arena, fault: Fault, victim: usize) {
    match fault {
        Fault::None => return,
        Fault::Disconnected => arena.disconnect(victim),
        Fault::Crashed => arena.crash(victim),
    }
    arena.agree(2);
}

/// The log stays short while commands are executed.
pub fn snapshot_basic(arena: &mut impl Arena) {
    rounds(arena, Fault::None, false);
}

/// A disconnected server catches up by snapshot.
pub fn snapshot_install(arena: &mut impl Arena) {
    rounds(arena, Fault::Disconnected, false);
}

/// Like [`snapshot_install`], with lost and delayed messages.
pub fn snapshot_install_unreliable(arena: &mut impl Arena) {
    rounds(arena, Fault::Disconnected, true);
}

/// A crashed server catches up by snapshot.
pub fn snapshot_install_crash(arena: &mut impl Arena) {
    rounds(arena, Fault::Crashed, false);
}

/// Like [`snapshot_install_crash`], with lost and delayed messages.
pub fn snapshot_install_un_crash(arena: &mut impl Arena) {
    rounds(arena, Fault::Crashed, true);
}

/// Commands survive a crash of all servers, whether or not a snapshot covers them. The network is
/// unreliable, as in the 2025 course.
pub fn snapshot_all_crash(arena: &mut impl Arena) {
    arena.set_unreliable(true);
    arena.snapshot(Every::Entries(INTERVAL));
    arena.agree(3);
    for _ in 0..5 {
        for _ in 0..INTERVAL / 2 + arena.below(INTERVAL) {
            arena.agree(3);
        }
        let before = arena.agree(3);
        arena.restart_all();
        let after = arena.agree(3);
        assert!(after > before, "{after} after {before}");
    }
    arena.check_snapshots(true);
    check_size(arena);
}

/// A server that starts from a snapshot and soon crashes can start from it again. The network is
/// unreliable, as in the 2025 course.
pub fn snapshot_init(arena: &mut impl Arena) {
    arena.set_unreliable(true);
    arena.snapshot(Every::Entries(INTERVAL));
    let mut last = (0..1 + INTERVAL + 1).map(|_| arena.agree(3)).last();
    for _ in 0..2 {
        arena.restart_all();
        // Only one command, so that no new snapshot is taken after the restart.
        let next = Some(arena.agree(3));
        assert!(next > last, "{next:?} after {last:?}");
        last = next;
    }
    arena.check_snapshots(true);
}
