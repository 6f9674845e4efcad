//! Names from before 0.2.0 that still compile.

use raftkv::raft::{Config, HardState, Membership, Raft, membership};

#[test]
fn a_core_is_still_configured_with_a_membership() {
    let config = Config::new(1, Membership::of_voters([1, 2, 3]), 7);
    let raft = Raft::new(config, HardState::default(), Vec::new());
    assert!(raft.membership().contains(3) && !raft.membership().contains(4));
    assert!(raft.transfers().is_empty());

    let joint = membership::Membership::joint([1, 2, 3], [3, 4, 5], [6]);
    assert_eq!(joint.len(), 6);
    assert!(joint.has_quorum(|member| [1, 3, 4].contains(&member.id)));
    assert!(!joint.has_quorum(|member| [1, 2, 4, 6].contains(&member.id)));
}
