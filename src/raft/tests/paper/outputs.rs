//! What an output reports besides the paper's messages and writes.

use super::*;
use crate::raft::tests::harness::envelope;
use crate::raft::{ConfigurationEvent, Fault};

#[test]
fn the_first_output_names_the_peers_and_the_next_does_not_repeat_them() {
    let mut raft = follower(3, 1, &[]);

    let membership_update =
        raft.output(Capacity::NOTHING).membership_update.expect("the first output has news");
    let peers: Vec<NodeId> = membership_update.contacts.iter().map(|contact| contact.id).collect();
    assert_eq!(peers, [2, 3]);

    assert!(raft.output(Capacity::NOTHING).membership_update.is_none());
}

#[test]
fn after_a_fault_an_output_has_the_fault_and_the_events_but_no_work() {
    let mut raft = follower(3, 1, &[]);
    let first = append(EntryId::ZERO, entries(1, &[1]), 1);
    give(&mut raft, 2, 1, first.clone());
    // The rejection of this append waits for no write.
    give(&mut raft, 2, 1, append(id(5, 1), vec![], 1));
    raft.step(Envelope { to_dir: Some(1001), ..envelope(3, 1, 1, first.clone()) });

    give(&mut raft, 3, 1, first);

    let output = raft.output(Capacity::EVERYTHING);
    assert_eq!(output.fault, Some(Fault::TwoLeaders { known: 2, other: 3, term: 1 }));
    assert_eq!(output.events.last().map(|event| event.leader), Some(Some(2)));
    assert!(output.configuration_events.contains(&ConfigurationEvent::WrongDirectory { from: 3 }));
    assert!(output.messages.is_empty() && output.write.is_none() && output.entries.is_empty());
}
