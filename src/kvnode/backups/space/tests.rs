use proptest::prelude::*;

use super::NextBackup::{Blocked, Due, NotDue};
use super::*;

#[test]
fn space_goes_to_the_node_then_to_backups_then_to_the_latest_state() {
    // A backup takes 100 bytes, and 1 is pending.
    #[rustfmt::skip]
    let table = [
        // free, reserve, other nodes, tail, history; then: delete, if lasting, append, back up
        ("ample room",                   [900, 0, 0, 50, 70],   NotDue,  (0, 0, true, false)),
        ("less room than a backup",      [40, 0, 0, 50, 0],     NotDue,  (0, 0, true, false)),
        ("history in a backup's room",   [70, 0, 0, 50, 70],    NotDue,  (0, 35, true, false)),
        ("full, with history",           [0, 0, 0, 50, 70],     NotDue,  (1, 70, true, false)),
        ("full of current files",        [0, 0, 0, 150, 0],     NotDue,  (0, 150, false, false)),
        ("full of other files",          [0, 0, 0, 50, 0],      NotDue,  (0, 0, false, false)),
        ("a tail of half the room",      [290, 0, 0, 200, 0],   NotDue,  (0, 0, true, true)),
        ("a tail of half the limit",     [9000, 0, 0, 501, 0],  NotDue,  (0, 0, true, true)),
        ("a backup is due",              [40, 0, 0, 50, 20],    Due,     (20, 20, false, false)),
        ("a backup keeps failing",       [40, 0, 0, 50, 20],    Blocked, (60, 60, false, false)),
        ("a backup cannot fit",          [40, 0, 0, 50, 0],     Blocked, (0, 0, true, false)),
        ("another node's backup",        [100, 0, 2, 50, 0],    NotDue,  (0, 0, false, false)),
        ("the node has two reserves",    [190, 100, 0, 50, 70], NotDue,  (10, 70, true, false)),
        ("the node is near its reserve", [100, 100, 0, 50, 0],  NotDue,  (25, 25, false, false)),
    ];
    for (name, [free, reserve, other_nodes, tail, history], next_backup, expected) in table {
        let it = plan(Volume {
            free,
            reserve,
            other_nodes,
            backup: 100,
            next_backup,
            limit: 1000,
            log: tail + history,
            tail,
            current: tail,
            history,
            pending: 1,
            has_gap: false,
        });
        let found = (it.delete, it.delete_if_lasting, it.may_append, it.wants_backup);
        assert_eq!(found, expected, "{name}");
    }
}

fn volumes() -> impl Strategy<Value = Volume> {
    let sizes = prop::array::uniform7(prop_oneof![Just(0), 0..100_u64, 0..10_000_u64]);
    let next = prop::sample::select(vec![NotDue, Due, Blocked]);
    (sizes, 0..3_u64, next, any::<bool>()).prop_map(|(sizes, other_nodes, next_backup, has_gap)| {
        let [free, reserve, backup, tail, extra, history, pending] = sizes;
        Volume {
            free,
            reserve,
            other_nodes,
            backup,
            next_backup,
            limit: 15_000,
            log: tail + history,
            tail,
            current: tail + extra,
            history,
            pending,
            has_gap,
        }
    })
}

proptest! {
    #[test]
    fn a_plan_never_takes_the_reserve_or_deletes_current_files_in_vain(
        all in prop::collection::vec(volumes(), 100),
    ) {
        for it in all {
            let plan = plan(it);
            let held = it.current + it.history;
            let free = it.free + plan.delete;
            let appended = it.pending * u64::from(plan.may_append);
            let written = appended + it.backup * u64::from(plan.wants_backup);
            let is_absent = plan.delete == held && written == 0;
            prop_assert!(is_absent || free >= it.reserve + written, "{:?}", it);
            prop_assert!((plan.delete..=held).contains(&plan.delete_if_lasting), "{:?}", it);
            let is_hopeless = !plan.may_append && held == 0 && it.reserve > 0;
            prop_assert!(!is_hopeless || plan.wants_compaction, "{:?}", it);
            let is_node_short = it.free + it.history < 2 * it.reserve;
            if plan.delete_if_lasting > it.history && !is_node_short {
                prop_assert!(it.free + plan.delete_if_lasting >= it.backup, "{:?}", it);
                prop_assert!(plan.delete <= it.history || it.next_backup == Blocked, "{:?}", it);
            }
        }
    }

    #[test]
    fn the_archive_keeps_up_on_any_volume_with_room_for_a_backup_and_an_entry(
        backup in 1..1000_u64,
        slack in 50..3000_u64,
        entries in prop::collection::vec(1..=50_u64, 500),
    ) {
        let mut it = Volume { free: backup + slack, backup, limit: u64::MAX, ..Volume::default() };
        for entry in entries {
            it.pending = entry;
            // At worst: delete the current files, back up, append.
            for _ in 0..3 {
                let plan = plan(it);
                if plan.delete_if_lasting > it.history {
                    prop_assert!(slack < 2 * backup + 100, "a needless gap: {:?}", it);
                    it.history += std::mem::take(&mut it.current);
                    it.tail = 0;
                    it.has_gap = true;
                }
                it.history -= plan.delete_if_lasting;
                it.free += plan.delete_if_lasting;
                if plan.wants_backup {
                    it.free = it.free.checked_sub(backup).unwrap();
                    it.history += std::mem::replace(&mut it.current, backup);
                    it.tail = 0;
                    it.has_gap = false;
                }
                if plan.may_append {
                    it.free = it.free.checked_sub(it.pending).unwrap();
                    it.tail += it.pending;
                    it.current += std::mem::take(&mut it.pending);
                }
            }
            prop_assert!(it.pending == 0 && !it.has_gap, "{:?}", it);
        }
    }
}
