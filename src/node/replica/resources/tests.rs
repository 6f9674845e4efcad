//! A leader of the store whose followers say what the test wants.

mod small_disk;

use super::*;
use crate::kv::{Command, Kv, Limits, Op};
use crate::machine::At;
use crate::memory::pressure::Pressure;
use crate::node::replica::cluster_version::ClusterVersion;
use crate::node::{ApplyBudget, End, ReadyFilter};
use crate::raft::{Config, Configuration, HardState, MemberId, Payload, Raft, Term};
use crate::users::Principal;
use crate::wire::client::UnknownCause;

const GIB: u64 = 1 << 30;

struct Leader {
    replica: Replica<&'static str>,
    kv: Kv,
}

impl Leader {
    /// With 8 GiB, before its first commit.
    fn elected() -> Self {
        let kv = Kv::new(Limits::default()).with_memory_limit(Some(8 * GIB));
        let config = Config::new(1, Configuration::of_voters([1, 2, 3]), 1);
        let raft = Raft::new(config, HardState::default(), Vec::new());
        let versions = ClusterVersion::of(&kv);
        let replica = Replica::new(raft, 10, None).with_cluster_version(versions);
        let replica = replica.with_machine(&kv);
        let mut leader = Self { replica, kv };
        while leader.replica.raft().role() == RoleName::Follower {
            leader.replica.tick();
        }
        let (next_term, granted) = (1, true);
        leader.hears(2, 0, Message::PreVoteReply { next_term, granted });
        leader.hears(2, 1, Message::VoteReply { granted });
        leader
    }

    /// At the newest cluster version.
    fn new() -> Self {
        let mut leader = Self::elected();
        leader.commit();
        let max_version = leader.kv.newest_level();
        for id in [2, 3] {
            leader.hears(id, 1, Message::HeartbeatReply { round: 0, max_version });
        }
        leader.replica.tick();
        leader.commit();
        assert_eq!(leader.kv.level(), max_version);
        leader
    }

    fn hears(&mut self, from: NodeId, term: Term, message: Message) {
        self.replica.step(Envelope {
            from,
            from_dir: MemberId::plain(from).dir,
            to: 1,
            to_dir: Some(MemberId::plain(1).dir),
            term,
            message,
        });
    }

    fn is_told(&mut self, from: NodeId, space: Space, gib: u64) {
        let max_version = self.kv.newest_level() | Report::new(space, Some(gib * GIB)).pack();
        self.hears(from, 1, Message::HeartbeatReply { round: 0, max_version });
        self.replica.tick();
    }

    /// Commits and applies the log as it is now. Returns the waiters that get a reply.
    fn commit(&mut self) -> Vec<&'static str> {
        while let Some(write) = self.replica.output(ReadyFilter::WRITE).write {
            self.replica.durable(write.id);
        }
        let matched = self.replica.raft().last().index;
        self.hears(2, 1, Message::Accepted { matched });
        let work = ReadyFilter::work(ApplyBudget::EVERYTHING);
        let mut answered = Vec::new();
        for (entry, waiter) in self.replica.output(work).work.entries {
            let (index, time_ms) = (entry.id.index, entry.time_ms);
            if let Payload::Command(command) = &entry.payload {
                self.kv.apply(At { index, time_ms }, command);
            }
            answered.extend(waiter);
        }
        self.replica.set_cluster_version(self.kv.level());
        self.replica.applied(matched, None);
        self.replica.note_resources(self.kv.resources());
        answered
    }

    fn smallest_gib(&mut self) -> Option<u64> {
        self.commit();
        Some(self.kv.resources()?.smallest_memory_limit? / GIB)
    }

    /// Whether a put and a delete enter the log.
    fn takes(&mut self) -> [bool; 2] {
        let (key, value) = (Bytes::from("k"), Bytes::from("v"));
        let delete = Op::Delete { key: key.clone() };
        let taken = [Op::Put { key, value }, delete];
        let taken = taken.map(|op| self.replica.submit(numbered(1, op), 1000, "").is_some());
        self.commit();
        taken
    }
}

fn numbered(seq: u64, op: Op) -> Bytes {
    let command = Command::Execute { session: 9, seq, lowest_unanswered: 1, op };
    command.to_bytes()
}

#[test]
fn the_memory_limit_falls_at_once_and_rises_only_when_all_members_have_reported() {
    let mut leader = Leader::new();
    assert_eq!(leader.smallest_gib(), Some(8), "without waiting for a tick");
    leader.is_told(2, Space::Enough, 2);
    assert_eq!(leader.smallest_gib(), Some(2));
    leader.is_told(2, Space::Enough, 6);
    assert_eq!(leader.smallest_gib(), Some(2), "node 3 may have 2 GiB too");
    leader.is_told(3, Space::Enough, 4);
    assert_eq!(leader.smallest_gib(), Some(4));
    let last = leader.replica.raft().last();
    leader.is_told(3, Space::Enough, 4);
    assert_eq!(leader.replica.raft().last(), last);
    let versions = leader.replica.raft().member_progress();
    assert!(versions.iter().all(|it| it.max_version == Some(leader.kv.level())));
}

#[test]
fn nothing_is_reported_to_a_leader_that_may_run_an_older_release() {
    let mut kv = Kv::new(Limits::default()).with_memory_limit(Some(GIB));
    let mut reported_at = |cluster_version: u32| {
        let (index, time_ms) = (cluster_version.into(), 0);
        kv.apply(At { index, time_ms }, &Command::Raise { cluster_version }.to_bytes());
        let mut messages = [Envelope {
            from: 2,
            from_dir: MemberId::plain(2).dir,
            to: 1,
            to_dir: None,
            term: 1,
            message: Message::HeartbeatReply { round: 0, max_version: 4 },
        }];
        MemberResources::of(&kv).add_reports(&mut messages);
        messages[0].message != Message::HeartbeatReply { round: 0, max_version: 4 }
    };
    assert_eq!([2, 3, 4].map(&mut reported_at), [false, false, true]);
}

#[test]
fn only_deletes_are_taken_while_the_leader_or_a_quorum_lacks_disk_space() {
    let mut leader = Leader::new();
    leader.is_told(3, Space::Low, 8);
    assert_eq!(leader.takes(), [true, true]);
    leader.is_told(2, Space::Compacting, 8);
    assert_eq!(leader.takes(), [false, true]);
    assert_eq!(leader.replica.shortage(), (Space::Compacting, vec![2]));
    leader.is_told(2, Space::Low, 8);
    assert_eq!(leader.takes(), [false, true]);
    assert_eq!(leader.replica.shortage(), (Space::Low, vec![2, 3]));
    leader.replica.note_space(Space::Low);
    leader.is_told(2, Space::Enough, 8);
    assert_eq!(leader.takes(), [false, true]);
    assert_eq!(leader.replica.shortage(), (Space::Low, vec![1, 3]));

    leader.is_told(3, Space::Enough, 8);
    let messages = leader.replica.output(ReadyFilter::MESSAGES).messages;
    assert!(messages.iter().any(|it| it.message == Message::TimeoutNow));
}

#[test]
fn a_leader_that_is_low_on_disk_space_chooses_the_successor_with_the_longest_log() {
    for (ahead, lagging) in [(3, 2), (2, 3)] {
        let mut leader = Leader::new();
        let delete = numbered(1, Op::Delete { key: "k".into() });
        let entry = leader.replica.submit(delete, 1000, "delete");
        let matched = entry.unwrap().index;
        leader.hears(ahead, 1, Message::Accepted { matched });
        leader.replica.note_space(Space::Low);
        leader.is_told(lagging, Space::Enough, 8);
        let mut messages = leader.replica.output(ReadyFilter::MESSAGES).messages;
        messages.retain(|it| it.message == Message::TimeoutNow);
        let asked: Vec<_> = messages.iter().map(|it| it.to).collect();
        assert_eq!(asked, [ahead], "it waits for the voter that lags");
    }
}

#[test]
fn a_quorum_check_does_not_refuse_the_writes_that_wait_for_a_successor() {
    let mut leader = Leader::new();
    leader.replica.note_space(Space::Low);
    for _ in 0..3 * leader.replica.raft().election_ticks() {
        leader.is_told(2, Space::Enough, 8);
        leader.is_told(3, Space::Enough, 8);
        assert_eq!(leader.replica.resources.cluster_space, Space::Compacting);
    }
}

#[test]
fn a_write_is_held_during_compaction_but_not_beyond_its_deadline() {
    let mut leader = Leader::new();
    leader.replica.note_space(Space::Compacting);
    leader.replica.tick();
    for (seq, timeout, name) in [(1, 1, "hurried"), (2, 1000, "patient")] {
        let (key, value) = ("k".into(), "v".into());
        let put = numbered(seq, Op::Put { key, value });
        leader.replica.submit_or_hold(put, timeout, name);
    }
    leader.replica.tick();
    let ended = leader.replica.output(ReadyFilter::NOTHING).ended;
    assert_eq!(ended, [("hurried", End::NoSpace)]);
    assert!(leader.commit().is_empty());
    leader.replica.note_space(Space::Enough);
    leader.replica.tick();
    assert_eq!(leader.commit(), ["patient"]);
}

#[test]
fn a_retry_waits_for_the_entry_in_progress_unless_it_is_another_users() {
    let mut leader = Leader::new();
    leader.commit();
    let command = numbered(1, Op::Delete { key: "k".into() });
    let submit = |leader: &mut Leader, command: &Bytes, name| {
        let before = leader.replica.raft().last().index;
        leader.replica.submit_or_hold(command.clone(), 1000, name);
        leader.replica.raft().last().index - before
    };
    assert_eq!(submit(&mut leader, &command, "first"), 1);
    leader.replica.tick();
    leader.replica.tick();
    assert_eq!(submit(&mut leader, &command, "retry"), 0);
    let ended = leader.replica.output(ReadyFilter::NOTHING).ended;
    assert_eq!(ended, [("first", End::Unknown(UnknownCause::Timeout))]);

    let guessed = Principal::User(7).with_header(&command);
    assert_eq!(submit(&mut leader, &guessed, "other"), 1, "another user's");
    assert_eq!(leader.commit(), ["retry", "other"]);
    assert_eq!(submit(&mut leader, &command, "late"), 1);
    assert_eq!(leader.commit(), ["late"]);
}

impl Leader {
    /// Begins a snapshot while the process takes half of its memory.
    fn begin_snapshot(&mut self) {
        self.commit();
        self.replica.note_resident(4 * GIB);
        self.replica.want_snapshot();
        let (term, index) = (1, self.replica.raft().applied_index());
        self.replica.begin_snapshot(EntryId { term, index }, 0).unwrap();
    }

    fn grows_to(&mut self, percent: u64) {
        self.replica.note_resident(8 * GIB / 100 * percent);
        self.replica.tick();
    }
}

#[test]
fn writes_wait_while_a_snapshot_retains_too_much_memory() {
    let mut leader = Leader::new();
    leader.begin_snapshot();
    leader.grows_to(70);
    assert!(leader.replica.snapshot_is_late());
    assert_eq!(leader.takes(), [true, true]);
    leader.grows_to(85);
    assert_eq!(leader.takes(), [false, true]);
    leader.grows_to(93);
    let delete = numbered(2, Op::Delete { key: "k".into() });
    leader.replica.submit_or_hold(delete, 1000, "delete");
    assert!(leader.commit().is_empty());
    leader.replica.snapshot_failed();
    leader.replica.tick();
    assert_eq!(leader.commit(), ["delete"]);
    assert_eq!(leader.takes(), [true, true]);
}

#[test]
fn a_leader_tests_its_disk_with_a_write_while_clients_wait_for_a_snapshot() {
    for (space, percent, added) in
        [(Space::Enough, 70, 0), (Space::Enough, 93, 1), (Space::Compacting, 70, 1)]
    {
        let mut leader = Leader::new();
        leader.begin_snapshot();
        leader.replica.note_space(space);
        leader.grows_to(percent);
        let before = leader.replica.raft().last().index;
        for _ in 0..5 * leader.replica.raft().election_ticks() {
            leader.is_told(2, space, 8);
        }
        let after = leader.replica.raft().last().index;
        assert_eq!(after - before, added, "{space:?} at {percent} %");
    }
}

#[test]
fn writes_keep_pace_with_a_snapshot_by_their_memory_however_long_the_log_is() {
    let mut leader = Leader::new();
    leader
        .replica
        .note_resources(Some(Resources { snapshot_bytes: GIB, ..leader.kv.resources().unwrap() }));
    leader.begin_snapshot();
    let mut grows_after = |per_mille: u64, written: u64, ms: u64| {
        leader.replica.snapshot_policy.applied(2 * GIB as usize);
        leader.replica.note_resident(8 * GIB / 1000 * per_mille);
        leader.replica.note_snapshot_progress(written);
        (0..=ms / leader.replica.raft().tick_ms()).any(|_| {
            leader.is_told(2, Space::Enough, 8);
            leader.replica.shortage().0 == Space::Enough
        })
    };
    assert!(grows_after(500, 0, 0));
    assert!(!grows_after(700, 0, 0), "writes outrun the snapshot");
    assert!(grows_after(700, GIB, 0));
    assert!(!grows_after(918, GIB, 1000), "the memory has no bound");
}

#[test]
fn heavy_writes_wait_briefly_for_a_defragmentation_near_the_limit() {
    let mut leader = Leader::new();
    leader.grows_to(10);
    leader.grows_to(85);
    assert!(leader.replica.defragmentation_effort().is_some());
    assert_eq!(leader.replica.shortage().0, Space::Enough);
    leader.replica.snapshot_policy.applied(GIB as usize / 4);
    let waits = (0..100).take_while(|_| {
        leader.is_told(2, Space::Enough, 8);
        leader.replica.shortage().0 == Space::Compacting
    });
    assert!((1..50).contains(&waits.count()));
}

#[test]
fn a_follower_takes_no_entries_while_its_snapshot_retains_too_much_memory() {
    let mut node = Leader::new();
    node.begin_snapshot();
    let takes_entry = |node: &mut Leader| {
        let prev = node.replica.raft().last();
        let id = EntryId { term: 2, index: prev.index + 1 };
        let entries = vec![crate::raft::Entry { id, time_ms: 1000, payload: Payload::Empty }];
        node.hears(2, 2, Message::Append { prev, entries, commit: 0 });
        node.replica.raft().last() == id
    };
    assert!(takes_entry(&mut node));
    node.grows_to(93);
    assert!(!takes_entry(&mut node));
    node.replica.snapshot_failed();
    assert!(takes_entry(&mut node));
}

#[test]
fn a_copy_that_retains_almost_nothing_is_under_no_pressure_on_a_full_node() {
    let (mut replica, full, noise) = (Leader::new().replica, 8 * GIB / 100 * 96, 8 * GIB / 200);
    for (grown, expected) in [(noise - 1, Pressure::Low), (noise, Pressure::Critical)] {
        replica.note_resident(full + grown);
        assert_eq!(replica.copy_pressure(full), expected);
    }
}

impl Leader {
    /// The answer to a follower's request for a read index.
    fn read_index(&mut self) -> Option<u64> {
        let (id, max_version) = (1 << 62 | 7, self.kv.newest_level());
        self.hears(2, 1, Message::HeartbeatReply { round: id, max_version });
        let messages = self.replica.output(ReadyFilter::MESSAGES).messages;
        messages.iter().find_map(|it| match it.message {
            Message::Heartbeat { round, matched_by_all, .. } if round == id => Some(matched_by_all),
            _ => None,
        })
    }
}

#[test]
fn a_leader_gives_no_read_index_before_its_first_commit() {
    let mut leader = Leader::elected();
    // No message leaves before the term is durable.
    while let Some(write) = leader.replica.output(ReadyFilter::WRITE).write {
        leader.replica.durable(write.id);
    }
    assert_eq!(leader.read_index(), None, "it may miss writes of the last term");
    leader.commit();
    assert_eq!(leader.read_index(), Some(leader.replica.raft().commit()));
}

#[test]
fn a_leader_gives_no_read_index_before_its_fork_and_its_clock_or_after_it_has_stopped() {
    let mut leader = Leader::new();
    leader.replica.awaits_fork = true;
    assert_eq!(leader.read_index(), None, "before the fork");
    leader.replica.awaits_fork = false;
    assert!(leader.read_index().is_some());

    leader.replica.note_wall_clock(1_000_000, true);
    let (round, max_version) = (1 << 63 | 1_000_000_000, leader.kv.newest_level());
    leader.hears(2, 1, Message::HeartbeatReply { round, max_version });
    assert_eq!(leader.read_index(), None, "before the clock is set");
    leader.commit();
    assert!(leader.read_index().is_some());

    leader.replica.abandon();
    assert_eq!(leader.read_index(), None, "after the stop");
}

#[test]
fn near_the_memory_limit_growth_waits_for_a_defragmentation_and_is_then_refused() {
    let mut leader = Leader::new();
    let state = leader.kv.resources().map(|it| Resources { snapshot_bytes: 4 * GIB, ..it });
    let after = |leader: &mut Leader, percent: u64, ms: u64| {
        leader.replica.note_resources(state);
        for _ in 0..=ms / leader.replica.raft().tick_ms() {
            leader.replica.note_resident(8 * GIB / 100 * percent);
            leader.is_told(2, Space::Enough, 8);
        }
        leader.replica.shortage().0
    };
    assert_eq!(after(&mut leader, 91, 0), Space::Enough);
    assert_eq!(after(&mut leader, 93, 0), Space::Compacting);
    assert!(leader.replica.defragmentation_effort().is_some());
    leader.replica.end_defragmentation();
    assert_eq!(after(&mut leader, 93, 3000), Space::NoMemory);
    assert_eq!(leader.takes(), [false, true], "growth goes on at the limit");
    assert_eq!(after(&mut leader, 91, 0), Space::Enough);
}

#[test]
fn growth_is_refused_if_the_quorum_needs_a_node_without_memory() {
    let mut leader = Leader::new();
    leader.is_told(3, Space::NoMemory, 8);
    assert_eq!(leader.takes(), [true, true]);
    leader.is_told(2, Space::NoMemory, 8);
    assert_eq!(leader.takes(), [false, true]);
    assert_eq!(leader.replica.shortage(), (Space::NoMemory, vec![2, 3]));
}

#[test]
fn memory_that_only_a_write_can_free_refuses_no_write() {
    let Leader { mut replica, kv } = Leader::new();
    for (releasable_bytes, expected) in [(0, Space::Compacting), (GIB, Space::Enough)] {
        replica.note_resources(kv.resources().map(|it| Resources {
            snapshot_bytes: 4 * GIB,
            releasable_bytes,
            ..it
        }));
        replica.note_resident(8 * GIB / 100 * 93);
        assert_eq!(replica.memory_space(), expected);
    }
}

#[test]
fn one_short_member_lowers_the_eviction_threshold_and_only_all_members_raise_it() {
    // The seconds until the leader proposes a command, if the followers report this.
    let proposal_after = |headrooms: &[Headroom]| {
        let mut leader = Leader::new();
        leader.commit();
        let mut state = leader.kv.resources().unwrap();
        let caches = state.caches.as_mut().unwrap();
        caches.threshold = Some(GIB);
        caches.can_shrink = true;
        leader.replica.note_resources(Some(state));
        leader.replica.note_resident(GIB);
        let before = leader.replica.resources.proposed;
        let tick_ms = leader.replica.raft().tick_ms();
        let ticks = (1..70_000 / tick_ms).find(|_| {
            for (id, headroom) in (2..).zip(headrooms) {
                let mut report = Report::new(Space::Enough, Some(8 * GIB));
                report.headroom = *headroom;
                let max_version = leader.kv.level() | report.pack();
                leader.hears(id, 1, Message::HeartbeatReply { round: 0, max_version });
            }
            leader.replica.tick();
            leader.replica.resources.proposed != before
        });
        assert_eq!(leader.replica.raft().role(), RoleName::Leader);
        let versions = leader.replica.raft().member_progress();
        assert!(versions.iter().all(|it| it.max_version <= Some(leader.kv.level())));
        let lowers = leader.replica.threshold_command() == state.caches.map(|it| it.lower);
        ticks.map(|ticks| (ticks * tick_ms / 1000, lowers))
    };
    use Headroom::*;
    assert_eq!(proposal_after(&[Ample, Short]), Some((5, true)));
    assert_eq!(proposal_after(&[Ample, Ample]), Some((60, false)));
    assert_eq!(proposal_after(&[Ample, Adequate]), None);
    assert_eq!(proposal_after(&[Ample]), None, "node 3 may have no room");
}
