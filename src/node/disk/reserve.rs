//! Keeps enough disk space free for the next snapshot and for deletes, so that a store which has
//! filled its disk can still be backed up and emptied.
//!
//! While the reserve is not free, growing commands are refused and the I/O worker compacts: it
//! removes spare segments, waits for a log archive on the same disk to shrink, removes the older
//! snapshot with its log, then older snapshots that are being sent, and then asks for a new one.

use crate::machine::StateMachine;
use crate::node::backup::BackupStatus;
use crate::node::replica::resources::Space;
use crate::node::shared::Shared;
use crate::node::snapshot::reader::keep_sent_files;

/// The most that is reserved for the log: writes in flight, deletes and two segments.
const LOG_RESERVE: u64 = 256 << 20;

/// Compares the free space with the reserve, and takes the next step of compaction.
pub(in crate::node) fn check<S: StateMachine>(shared: &Shared<S>) {
    let files = &shared.files;
    // Read before the free space, which then includes whatever an empty archive has freed.
    let archive = shared.backup_status.lock().and_then(BackupStatus::responsive_archive);
    files.note_free_bytes();
    let outlook = shared.replica().snapshot_outlook();
    let (Some(free), Some(outlook)) = (files.free_bytes(), outlook) else {
        return;
    };

    // A snapshot in progress is the one that the reserve is for.
    let free = free + files.snapshots.unfinished_bytes();
    let snapshots: u64 = files.snapshots.list().iter().map(|info| info.bytes).sum();
    let replaced = snapshots + files.log_bytes();
    let for_log = LOG_RESERVE.min((free + replaced) / 4);
    // A snapshot can be larger than the files that it replaces, for example by the watch history.
    // There must still be room for the next snapshot after it.
    let reserve = outlook.bytes + outlook.bytes.saturating_sub(replaced) + for_log;
    files.note_reserve(reserve);

    if free >= reserve {
        // Backups stop above the reserve, so an idle node could leave them without room for ever.
        let is_wanted = archive.is_some_and(|archive| archive.wants_compaction);
        // A log that grew into the reserve would make writes wait for a whole snapshot.
        let is_log_too_long = free - reserve < outlook.bytes / 4
            && outlook.frees >= (outlook.bytes / 8).max(LOG_RESERVE / 4);
        if is_wanted || is_log_too_long {
            let is_worthwhile = is_log_too_long || outlook.frees >= outlook.bytes.max(for_log / 4);
            if files.spares.release_surplus() {
                files.want_space_check();
            } else if !files.is_cutting() && !give_up_fallback(shared) && is_worthwhile {
                shared.update(|replica| replica.snapshot_pending() || replica.want_snapshot());
            }
        }
        return set_space(shared, Space::Enough);
    }

    if shared.replica().own_space() == Space::Enough {
        set_space(shared, Space::Compacting);
    }
    if files.spares.release_surplus() {
        files.want_space_check();
        return;
    }

    let is_worthwhile = outlook.frees >= for_log / 4 && free >= outlook.bytes;
    let is_compacting = archive.is_some_and(|archive| archive.can_free_space)
        || files.is_cutting()
        || give_up_fallback(shared)
        || shared.replica().snapshot_pending()
        || is_worthwhile && shared.update(|replica| replica.want_snapshot());
    set_space(shared, if is_compacting { Space::Compacting } else { Space::Low });
}

/// Frees spare segments and the older snapshot if the next one would not fit. The next [`check`]
/// would come too late for a backup that directly follows another backup.
pub(crate) fn make_room_for_snapshot<S: StateMachine>(shared: &Shared<S>) {
    let outlook = shared.replica().snapshot_outlook();
    let lacks_room = || {
        let sizes = shared.files.snapshots.free_bytes().zip(outlook);
        sizes.is_some_and(|(free, outlook)| free < outlook.bytes)
    };
    while lacks_room() && shared.files.spares.release_surplus() {}
    if lacks_room() {
        give_up_fallback(shared);
    }
}

/// Frees what a snapshot from the leader is about to replace. The reserve may not suffice for it,
/// because it is sized for this node's own, older state.
pub(super) fn make_room_to_receive<S: StateMachine>(shared: &Shared<S>) {
    while shared.files.spares.release_surplus() {}
    give_up_fallback(shared);
}

/// Removes what is kept only in case the newest snapshot is corrupt. Returns whether it did.
fn give_up_fallback<S: StateMachine>(shared: &Shared<S>) -> bool {
    keep_sent_files(shared);
    match shared.files.snapshots.keep_only_newest() {
        Ok(false) => false,
        Ok(true) => {
            log::warn!("disk space is low: keeping only the newest snapshot and the log after it");
            shared.compact_log();
            true
        }
        Err(error) => {
            log::warn!("cannot free disk space: {error}");
            // Another thread may have removed the file first.
            shared.compact_log();
            false
        }
    }
}

fn set_space<S: StateMachine>(shared: &Shared<S>, space: Space) {
    let before = shared.update(|replica| {
        let before = replica.own_space();
        replica.note_space(space);
        before
    });
    if space == Space::Low && before != space {
        log::warn!(
            "only the reserve is left on the disk: writes that add data may be refused. Delete \
             keys or enlarge the disk"
        );
    }
}
