//! The core panics at its next input if its own state breaks an invariant. No input can cause that,
//! so these tests change the log directly.

use super::*;

#[test]
#[should_panic(expected = "the log is ahead of the term")]
fn no_entry_has_a_higher_term_than_the_node() {
    let mut raft = follower(3, 1, &[1]);
    raft.common.log.push(entry(2, 2));

    raft.tick();
}

#[test]
#[should_panic(expected = "node 2 has progress past the log")]
fn a_leader_never_deletes_an_entry_that_a_follower_has_acknowledged() {
    let mut raft = leader(3, 2, &[1]);
    let last = raft.propose("command".into()).unwrap().index;
    give(&mut raft, 2, 2, accepted(last));
    raft.common.log.truncate(last);

    raft.tick();
}
