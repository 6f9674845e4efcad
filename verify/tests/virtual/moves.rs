//! Members and their copies at other addresses. `RAFTKV_MOVE_SEEDS=FIRST..END` chooses the seeds.

use raftkv_verify::sim::moves;

fn check(scenario: fn(u64) -> Result<(), String>, quick_seeds: u64) {
    let seeds = match std::env::var("RAFTKV_MOVE_SEEDS") {
        Ok(range) => {
            let (first, end) = range.split_once("..").expect("FIRST..END");
            first.parse().unwrap()..end.parse().unwrap()
        }
        Err(_) => 0..if cfg!(debug_assertions) { quick_seeds } else { 500 },
    };
    for seed in seeds {
        scenario(seed).unwrap_or_else(|rule| panic!("seed {seed}: {rule}"));
    }
}

#[test]
fn no_write_is_lost_at_unconfirmed_addresses_and_the_cluster_serves_once_they_are_confirmed() {
    check(moves::return_elsewhere, 24);
}

#[test]
fn copies_with_a_list_of_new_addresses_form_a_cluster_apart_from_their_originals() {
    check(moves::clone_cluster, 16);
}

#[test]
fn a_copy_from_a_later_term_replaces_no_write_of_the_earlier_copies() {
    check(moves::add_later_copy, 6);
}

#[test]
fn members_that_have_missed_a_move_form_a_quorum_with_the_moved_member() {
    check(moves::miss_move, 6);
}
