//! A leader whose followers say what the test wants.

use super::*;
use crate::node::replica::disk_health::DiskState;
use crate::node::{ApplyBudget, ReadyFilter};
use crate::raft::{
    Config, Configuration, Envelope, HardState, Index, Member, MemberId, MemberRole, Message,
    Payload, Raft, Term,
};

/// Three voters, of which this node is the first one, and a learner.
fn members() -> Configuration {
    let member = |id| Member {
        id,
        dir: Some(MemberId::plain(id).dir),
        address: String::new(),
        role: match id {
            4 => MemberRole::Learner,
            _ => MemberRole::Voter,
        },
    };
    Configuration::of(1, (1..=4).map(member).collect(), Vec::new())
}

const OTHERS: [NodeId; 3] = [2, 3, 4];

/// The levels of a machine whose commands begin with their cluster version, and which knows this
/// one.
fn versions(newest: u32) -> ClusterVersion {
    ClusterVersion {
        newest,
        required_version: |command| command.first().map_or(1, |first| (*first).into()),
        raise: |cluster_version| Some(vec![cluster_version as u8, b'!'].into()),
        revision_query: || Some("revision".into()),
        ..ClusterVersion::default()
    }
}

struct Leader(Replica<&'static str>);

impl Leader {
    /// A leader whose first entry is not committed yet.
    fn new(newest: u32) -> Self {
        Self::of(versions(newest))
    }

    /// A leader at version 1 that serves from version 3, and has applied its first entry.
    fn below_minimum(newest: u32) -> Self {
        let mut leader = Self::of(ClusterVersion { min: 3, ..versions(newest) });
        leader.commit();
        leader
    }

    fn of(version: ClusterVersion) -> Self {
        let config = Config { keeps_matched: true, ..Config::new(1, members(), 1) };
        let raft = Raft::new(config, HardState::default(), Vec::new());
        let mut leader = Self(Replica::new(raft, 10, None).with_cluster_version(version));
        while leader.0.raft().role() == RoleName::Follower {
            leader.0.tick();
        }
        let (next_term, granted) = (1, true);
        leader.says(2, 0, Message::PreVoteReply { next_term, granted });
        leader.says(2, 1, Message::VoteReply { granted });
        leader.write();
        assert_eq!(leader.0.raft().role(), RoleName::Leader);
        leader
    }

    /// The only voter among these members. It has applied its first entry, and proposed no other.
    fn sole_voter(ids: &[NodeId], version: ClusterVersion) -> Self {
        let mut members = members().members().to_vec();
        members.retain(|member| ids.contains(&member.id));
        let config = Config::new(1, Configuration::of(1, members, Vec::new()), 1);
        let raft = Raft::new(config, HardState::default(), Vec::new());
        let mut leader = Self(Replica::new(raft, 10, None).with_cluster_version(version));
        while leader.0.raft().role() != RoleName::Leader {
            assert!(!leader.0.awaits_own_version(), "only a leader raises it");
            leader.0.tick();
            leader.write();
        }
        leader.apply();
        leader
    }

    fn says(&mut self, from: NodeId, term: Term, message: Message) {
        self.0.step(Envelope {
            from,
            from_dir: MemberId::plain(from).dir,
            to: 1,
            to_dir: Some(MemberId::plain(1).dir),
            term,
            message,
        });
    }

    fn write(&mut self) {
        while let Some(write) = self.0.output(ReadyFilter::WRITE).write {
            self.0.durable(write.id);
        }
    }

    /// These nodes can execute the commands up to these levels.
    fn hears(&mut self, newest: &[(NodeId, u32)]) {
        for &(from, max_version) in newest {
            self.says(from, 1, Message::HeartbeatReply { round: 0, max_version });
        }
    }

    /// All followers have the whole log, and it is executed here.
    fn commit(&mut self) {
        self.write();
        let matched = self.0.raft().last().index;
        for id in OTHERS {
            self.says(id, 1, Message::Accepted { matched });
        }
        self.apply();
    }

    /// Executes what is committed, and returns the number of reads that are answered with it.
    fn apply(&mut self) -> usize {
        let work = self.0.output(ReadyFilter::work(ApplyBudget::EVERYTHING)).work;
        for (entry, _) in work.entries {
            if let Payload::Command(command) = &entry.payload
                && command.ends_with(b"!")
            {
                self.0.set_cluster_version(command[0].into());
            }
            self.0.applied(entry.id.index, None);
        }
        work.reads.into_waiters().count()
    }

    /// Begins a query and the confirmation of a login, and returns whether they are answered now.
    fn answers_reads(&mut self) -> bool {
        self.0.query(Bytes::new(), 1000, "reader");
        self.0.poll_login_index(1);
        let has_work = self.0.output(ReadyFilter::MESSAGES).left.work;

        let is_answered = self.apply() > 0;
        assert_eq!(has_work, is_answered, "the apply loop would spin, or sleep");
        assert_eq!(self.0.poll_login_index(1).is_some(), is_answered, "the login differs");
        is_answered
    }

    /// Begins a read that a quorum confirms, and returns how many reads are answered then.
    fn read(&mut self, query: Bytes) -> usize {
        self.0.query(query, 1000, "reader");
        for envelope in self.0.output(ReadyFilter::MESSAGES).messages {
            if let Message::Heartbeat { round, .. } = envelope.message {
                self.says(envelope.to, 1, Message::HeartbeatReply { round, max_version: 3 });
            }
        }
        self.apply()
    }

    /// The indexes and levels of the commands that raise the cluster version.
    fn raises(&self) -> Vec<(Index, u8)> {
        let raft = self.0.raft();
        let entries = (1..=raft.last().index).filter_map(|index| raft.entry(index));
        let raises = entries.filter_map(|entry| match &entry.payload {
            Payload::Command(command) if command.ends_with(b"!") => {
                Some((entry.id.index, command[0]))
            }
            _ => None,
        });
        raises.collect()
    }

    /// How a client's command of this cluster version ends; `None` if it enters the log.
    fn submit(&mut self, cluster_version: u8) -> Option<End> {
        let entered = self.0.submit(vec![cluster_version].into(), 1000, "client");
        let ended = self.0.output(ReadyFilter::NOTHING).ended.pop();
        assert_eq!(entered.is_none(), ended.is_some());
        ended.map(|(_, end)| end)
    }
}

#[test]
fn the_cluster_version_is_raised_once_when_all_members_support_it() {
    let mut leader = Leader::new(3);
    leader.hears(&[(2, 2), (3, 3), (4, 2)]);
    leader.0.tick();
    assert_eq!(leader.raises(), [], "it does not know the cluster version in force");
    leader.commit();
    leader.hears(&[(4, 1)]);
    leader.0.tick();
    assert_eq!(leader.raises(), [], "the learner would execute it, too");
    leader.hears(&[(4, 2)]);
    leader.0.tick();
    leader.0.tick();
    assert_eq!(leader.raises(), [(2, 2)], "as high as all can");
    assert_eq!(leader.submit(2), Some(End::Busy), "it is on its way");
    leader.commit();
    assert_eq!((leader.0.cluster_version(), leader.submit(2)), (2, None));
    leader.0.tick();
    assert_eq!(leader.raises().len(), 1);
}

#[test]
fn a_silent_member_is_assumed_to_run_an_older_release() {
    let mut leader = Leader::new(2);
    leader.commit();
    for _ in 0..100 {
        leader.hears(&[(2, 2), (4, 2)]);
        leader.0.tick();
    }
    assert_eq!(leader.raises(), []);
    assert_eq!(leader.submit(2), Some(End::NotYet { cluster_version: 2 }));
    let lacking = leader.0.lacking(2);
    assert_eq!((&lacking.older[..], &lacking.silent[..]), (&[][..], &[3][..]));
    leader.hears(&[(3, 2)]);
    leader.0.tick();
    assert_eq!(leader.raises().len(), 1);
}

#[test]
fn a_failed_founder_does_not_hold_back_the_cluster_version_of_a_restored_cluster() {
    let mut leader = Leader::new(3);
    leader.0.awaits_fork = true;
    leader.commit();
    for _ in 0..100 {
        leader.hears(&[(2, 3), (4, 3)]);
        leader.0.tick();
    }
    assert_eq!(leader.raises(), [(2, 3)]);
}

#[test]
fn an_early_request_is_told_which_nodes_are_awaited_or_is_retried() {
    let mut leader = Leader::new(2);
    leader.hears(&[(2, 1), (3, 1), (4, 2)]);
    assert_eq!(leader.submit(2), Some(End::Busy), "the cluster version is not known");
    assert_eq!(leader.submit(1), None);
    leader.commit();
    assert_eq!(leader.submit(2), Some(End::NotYet { cluster_version: 2 }));
    let message = leader.0.lacking(2).message().expect("two are older");
    assert!(message.starts_with("not before all nodes run a version that"));
    assert!(message.ends_with(": nodes 2, 3 run an older one"), "{message}");
}

#[test]
fn a_node_that_cannot_execute_the_log_may_not_join() {
    let mut leader = Leader::new(2);
    assert_eq!(leader.0.check_new_member(2), Ok(()));
    assert_eq!(leader.0.check_new_member(1), Err(TooOld::NotKnownYet));
    leader.commit();
    assert_eq!(leader.0.check_new_member(1), Ok(()), "no command is above it");
    leader.hears(&[(2, 2), (3, 2), (4, 2)]);
    leader.0.tick();
    let refused = Err(TooOld::Older { needed: 2 });
    assert_eq!(leader.0.check_new_member(1), refused, "it is being raised");
    leader.commit();
    assert_eq!(leader.0.check_new_member(1), refused);
}

#[test]
fn the_reads_of_a_sole_member_wait_until_it_has_applied_its_cluster_version() {
    let mut leader = Leader::sole_voter(&[1], versions(2));
    assert!(!leader.answers_reads(), "the version is not proposed yet");

    leader.0.tick();
    assert_eq!(leader.raises(), [(2, 2)]);
    assert!(!leader.answers_reads(), "the version is not committed yet");

    leader.write();
    assert_eq!(leader.apply() + leader.apply(), 2, "both queries have waited");
    assert!(leader.answers_reads());
}

#[test]
fn reads_do_not_wait_for_a_cluster_version_that_may_never_come() {
    assert!(Leader::sole_voter(&[1], versions(1)).answers_reads(), "it is the newest");
    assert!(Leader::sole_voter(&[1, 4], versions(2)).answers_reads(), "the learner may be older");

    let fixed = ClusterVersion { raise: |_| None, ..versions(2) };
    assert!(Leader::sole_voter(&[1], fixed).answers_reads(), "no command raises it");

    let mut full = Leader::sole_voter(&[1], versions(2));
    full.0.note_disk(DiskState { is_full: true, write: None });
    assert!(full.answers_reads(), "the disk is full");

    let ineffective = ClusterVersion { raise: |_| Some("ignored".into()), ..versions(2) };
    let mut ignored = Leader::sole_voter(&[1], ineffective);
    ignored.0.tick();
    ignored.commit();
    assert!(ignored.answers_reads(), "the command has had no effect");
}

#[test]
fn writes_wait_until_the_minimum_version_is_applied() {
    let mut leader = Leader::below_minimum(3);
    leader.0.submit_or_hold(vec![1].into(), 1000, "remote");
    assert_eq!(leader.submit(1), Some(End::Busy), "a write is logged below the minimum");

    assert_eq!(leader.raises(), [(2, 3)], "the raise waits for a tick");
    leader.0.tick();
    assert_eq!(leader.0.raft().last().index, 2, "the raise is not applied yet");

    leader.commit();
    leader.0.tick();
    assert_eq!(leader.0.waiting(), (1, 0), "the held write is logged");
}

#[test]
fn below_the_minimum_version_only_the_revision_is_read() {
    let mut leader = Leader::below_minimum(3);
    assert_eq!(leader.read("data".into()), 0, "data is read below the minimum");
    assert!(!leader.0.output(ReadyFilter::MESSAGES).left.work, "the apply loop would spin");
    for principal in [Principal::Anonymous, Principal::Node] {
        assert_eq!(leader.read(principal.with_header(&"revision".into())), 1, "a login waits");
    }

    leader.commit();
    assert_eq!(leader.apply(), 1, "the read has waited");
}

#[test]
fn reads_do_not_wait_for_a_minimum_version_that_cannot_be_logged() {
    let mut leader = Leader::below_minimum(3);
    leader.0.note_disk(DiskState { is_full: true, write: None });
    assert_eq!(leader.read("data".into()), 1);
}

#[test]
fn a_silent_member_holds_back_only_the_versions_above_the_minimum() {
    // Node 3 has reported nothing, or an old release before its link was dropped.
    for reported in [&[][..], &[(3, 2)]] {
        let mut leader = Leader::below_minimum(4);
        leader.hears(reported);
        leader.hears(&[(2, 4)]);
        leader.0.tick();
        assert_eq!(leader.raises(), [], "node 4 is not silent yet");

        for _ in 0..100 {
            leader.hears(&[(2, 4), (4, 4)]);
            leader.0.tick();
        }
        assert_eq!(leader.raises(), [(2, 3)], "a dead member stops the service");

        leader.commit();
        leader.hears(&[(2, 4), (3, 4), (4, 4)]);
        leader.0.tick();
        assert_eq!(leader.raises(), [(2, 3), (3, 4)]);
    }
}

#[test]
fn a_new_cluster_rises_once() {
    let mut leader = Leader::below_minimum(4);
    leader.hears(&[(2, 4), (3, 4)]);
    leader.0.tick();
    leader.hears(&[(4, 4)]);
    leader.0.tick();
    assert_eq!(leader.raises(), [(2, 4)]);
}

#[test]
fn no_version_is_raised_while_a_member_that_answers_lacks_the_minimum() {
    let mut leader = Leader::below_minimum(3);
    leader.hears(&[(2, 3), (3, 3), (4, 2)]);
    leader.0.tick();
    assert_eq!(leader.raises(), []);
    assert_eq!(leader.0.check_new_member(2), Err(TooOld::Older { needed: 3 }));
}

#[test]
fn a_peer_or_a_new_member_needs_the_minimum_version_and_no_higher_one() {
    let leader = Leader::below_minimum(4);
    for (newest, is_accepted) in [(2, false), (3, true), (4, true), (5, true)] {
        assert_eq!(leader.0.check_peer(newest).is_ok(), is_accepted, "{newest}");
        assert_eq!(leader.0.check_new_member(newest).is_ok(), is_accepted, "{newest}");
    }
    assert_eq!(Leader::new(4).0.check_peer(1), Ok(()), "this machine has no minimum");
}

#[test]
fn the_minimum_version_waits_for_an_unknown_member_for_exactly_one_heartbeat() {
    let heartbeat_ticks = Config::new(1, members(), 1).heartbeat_ticks;
    let mut leader = Leader::below_minimum(4);
    for ticks in 1..=heartbeat_ticks + 1 {
        leader.hears(&[(2, 4), (4, 4)]);
        leader.0.tick();
        assert_eq!(leader.raises().len(), usize::from(ticks >= heartbeat_ticks), "tick {ticks}");
    }
}

#[test]
fn a_report_of_support_counts_for_exactly_one_election_timeout() {
    let election_ticks = Config::new(1, members(), 1).election_ticks;
    for silent_ticks in election_ticks - 1..=election_ticks + 1 {
        let mut leader = Leader::new(2);
        leader.commit();
        leader.hears(&[(3, 2)]);
        for ticks in 1..=silent_ticks {
            // The learner is upgraded just before the last tick.
            leader.hears(&[(2, 2), (4, if ticks == silent_ticks { 2 } else { 1 })]);
            leader.0.tick();
        }
        let is_raised = !leader.raises().is_empty();
        assert_eq!(is_raised, silent_ticks < election_ticks, "after {silent_ticks} ticks");
    }
}

#[test]
fn a_raise_is_expected_until_it_is_applied_unless_a_member_prevents_it() {
    let mut leader = Leader::new(2);
    assert!(leader.0.may_have_unapplied_raise(), "an earlier leader may have logged one");
    assert!(!Leader::new(1).0.may_have_unapplied_raise(), "there is no higher version");
    leader.commit();
    assert!(!leader.0.may_have_unapplied_raise());
    assert!(leader.0.expects_raise(), "no member has reported yet");

    leader.hears(&[(2, 2), (3, 2), (4, 1)]);
    assert!(!leader.0.expects_raise());
    leader.hears(&[(4, 2)]);
    assert!(leader.0.expects_raise());

    leader.0.tick();
    leader.hears(&[(4, 1)]);
    assert!(leader.0.expects_raise(), "a downgrade does not undo the entry");
    leader.commit();
    assert!(!leader.0.expects_raise());
}
