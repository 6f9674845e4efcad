//! Members that return at a new address.

use raftkv_verify::sim::moves;

#[test]
fn a_stale_copy_at_a_new_address_forms_no_quorum_and_a_real_move_succeeds() {
    for seed in 1..=if cfg!(debug_assertions) { 12 } else { 500 } {
        moves::run(seed).unwrap_or_else(|rule| panic!("seed {seed}: {rule}"));
    }
}

#[test]
fn a_follower_does_not_take_a_stale_copy_for_the_leader_that_it_has_just_heard() {
    for seed in 1..=if cfg!(debug_assertions) { 12 } else { 500 } {
        moves::replace_leader(seed).unwrap_or_else(|rule| panic!("seed {seed}: {rule}"));
    }
}

#[test]
fn a_moved_majority_serves_unconfirmed_only_after_a_swap_and_loses_no_write() {
    for seed in 1..=if cfg!(debug_assertions) { 45 } else { 1500 } {
        moves::move_majority(seed).unwrap_or_else(|rule| panic!("seed {seed}: {rule}"));
    }
}
