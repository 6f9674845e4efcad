//! A leader whose follower, node 3, stores nothing of the snapshot that it is sent.

use super::*;
use crate::machine::Resources;
use crate::raft::MemberId;

/// More ticks than a transfer needs to count as stalled.
const STALL: u32 = 13_000;

struct Leader(Replica<&'static str>);

impl Leader {
    /// It has just begun to send a snapshot of 1,000 bytes, and has applied a later entry.
    fn sending() -> Self {
        let mut config = Config::new(1, Configuration::of_voters([1, 2, 3]), 1);
        config.trailing_bytes = 0;
        let raft = Raft::new(config, HardState::default(), Vec::new());
        let mut leader = Self(Replica::new(raft, 10, None));
        while leader.0.raft().role() == RoleName::Follower {
            leader.0.tick();
        }
        let (next_term, granted) = (1, true);
        leader.hears(2, 0, Message::PreVoteReply { next_term, granted });
        leader.hears(2, 1, Message::VoteReply { granted });
        write(&mut leader.0);
        leader.set_size(1000);
        let applied = leader.apply_a_command();
        assert!(leader.0.want_snapshot());
        let meta = leader.0.begin_snapshot(applied, 0).unwrap();
        leader.0.snapshot_taken(StoredSnapshot { meta, bytes: 1000 });
        leader.apply_a_command();
        leader
    }

    fn hears(&mut self, from: NodeId, term: u64, message: Message) {
        self.0.step(Envelope {
            from,
            from_dir: MemberId::plain(from).dir,
            to: 1,
            to_dir: Some(MemberId::plain(1).dir),
            term,
            message,
        });
    }

    fn apply_a_command(&mut self) -> EntryId {
        // Larger than the snapshot, so that compaction does not keep it for node 3.
        self.0.propose_internal(vec![0; 2000].into()).unwrap();
        write(&mut self.0);
        let last = self.0.raft().last();
        let matched = last.index;
        self.hears(2, 1, Message::Accepted { matched });
        let _ = self.0.output(ReadyFilter::work(ApplyBudget::EVERYTHING));
        self.0.applied(matched, None);
        last
    }

    fn set_size(&mut self, snapshot_bytes: u64) {
        self.0.note_resources(Some(Resources { snapshot_bytes, ..Resources::default() }));
    }

    /// Whether a snapshot is due after this many ticks.
    fn wants_a_snapshot_after(&mut self, ticks: u32) -> bool {
        for _ in 0..ticks {
            for id in [2, 3] {
                self.hears(id, 1, Message::HeartbeatReply { round: 0, max_version: 0 });
            }
            self.0.tick();
            let _ = self.0.output(ReadyFilter::MESSAGES);
        }
        self.0.snapshot_pending()
    }
}

#[test]
fn a_stalled_transfer_gets_a_new_snapshot_once_the_state_has_shrunk() {
    let mut leader = Leader::sending();
    leader.set_size(900);
    assert!(!leader.wants_a_snapshot_after(STALL), "it would not help");
    assert!(leader.0.raft().has_stalled_transfer());
    leader.set_size(899);
    assert!(leader.wants_a_snapshot_after(1), "the follower stays out");
    leader.0.begin_snapshot(leader.0.raft().last(), 0).unwrap();
    leader.0.snapshot_failed();
    assert!(!leader.wants_a_snapshot_after(1), "a failure is repeated");
}

#[test]
fn deletions_cause_no_snapshot_until_a_transfer_is_stalled() {
    let mut leader = Leader::sending();
    // As after the installation of a snapshot, the size differs from that of the last own one.
    leader.set_size(5000);
    leader.set_size(4000);
    assert!(!leader.wants_a_snapshot_after(STALL / 2));
    assert!(leader.wants_a_snapshot_after(STALL / 2));
}
