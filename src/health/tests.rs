//! The verdict and the advice in the situations of `docs/operate/recovery.md` and
//! `docs/internals/failures.md`.

use super::*;

const LINEAGE: u64 = 7;

/// A voter of `1..=voters` that has its data and hears no leader.
fn survivor(id: NodeId, voters: u64) -> Status {
    let mut status = Status {
        id,
        cluster: "test".into(),
        role: RoleName::Follower,
        term: 5,
        leader: None,
        members: (1..=voters).map(|id| (id, format!("n{id}:1"))).collect(),
        learners: Vec::new(),
        active: Vec::new(),
        commit: 40,
        applied: 40,
        last_index: 40,
        first_index: 1,
        log_bytes: 0,
        snapshot_index: 0,
        snapshot_bytes: 0,
        snapshot_age_ms: 0,
        sending: Vec::new(),
        cluster_version: 5,
        max_version: 5,
        uptime_ms: 1000,
        gauges: Vec::new(),
        snapshot_pending: false,
        snapshot_written: 0,
        stages: Vec::new(),
        disk: Default::default(),
        access: Default::default(),
    };
    for voter in 1..=voters {
        status = status.with(&format!("{}{voter}", gauges::VOTER), 100 + voter);
    }
    status
        .with(gauge::LINEAGE, LINEAGE)
        .with(gauges::DIRECTORY, 100 + id)
        .with(gauges::LAST_TERM, 5)
        .with(gauges::ADMITTED, 1)
        .with(gauges::FOUNDING, 1)
}

/// A founder on a new directory that has met nobody yet.
fn empty(id: NodeId, voters: u64) -> Status {
    let mut status = survivor(id, voters).ending_at(0, 0);
    status.term = 0;
    for voter in 1..=voters {
        status = status.with(&format!("{}{voter}", gauges::VOTER), 0);
    }
    status.with(gauge::LINEAGE, 0).with(gauges::DIRECTORY, 200 + id).with(gauges::ADMITTED, 0)
}

/// An empty node that has learned that its cluster exists.
fn outsider(id: NodeId, voters: u64) -> Status {
    empty(id, voters).with(gauges::FOUNDING, 0)
}

fn restored(id: NodeId, origin: u64) -> Status {
    empty(id, 3).ending_at(1, 30).with(gauge::ORIGIN, origin)
}

fn follower(id: NodeId, voters: u64) -> Status {
    let mut status = survivor(id, voters).without_health_gauges();
    status.leader = Some(1);
    status
}

/// Node 1 as the leader.
fn leader(voters: u64, hears: &[NodeId]) -> Status {
    let mut status = follower(1, voters);
    (status.role, status.active) = (RoleName::Leader, hears.to_vec());
    status
}

trait Changes: Sized {
    fn with(self, gauge: &str, value: u64) -> Self;
    fn ending_at(self, term: u64, index: u64) -> Self;
    fn without_health_gauges(self) -> Self;
    fn with_full_disk(self) -> Self;
    /// With the verdict that the node reaches from these peers.
    fn having_asked(self, peers: &[Status]) -> Self;
}

impl Changes for Status {
    fn with(mut self, gauge: &str, value: u64) -> Self {
        self.gauges.retain(|(name, _)| name != gauge);
        self.gauges.push((gauge.into(), value));
        self
    }

    fn ending_at(mut self, term: u64, index: u64) -> Self {
        self.last_index = index;
        self.with(gauges::LAST_TERM, term)
    }

    fn without_health_gauges(mut self) -> Self {
        self.gauges.retain(|it| !it.0.starts_with(gauges::PREFIX));
        self
    }

    fn with_full_disk(mut self) -> Self {
        self.disk.no_space = Some("no space".into());
        self
    }

    fn having_asked(mut self, peers: &[Status]) -> Self {
        let all: Vec<&Status> = peers.iter().chain([&self]).collect();
        let health = assess(&all, Observer::Node);
        self.gauges.extend(gauges::of_cluster(&health));
        assert_eq!(Health::seen_by(&self), health, "the gauges lose something");
        self
    }
}

/// Checks the state, and that the summary and the advice contain `says`.
#[track_caller]
fn check(statuses: &[Status], state: State, says: &[&str]) -> Health {
    let mut statuses: Vec<&Status> = statuses.iter().collect();
    let health = assess(&statuses, Observer::Client);
    let advice = health.advice().unwrap_or_default();
    let text = format!("{}. {advice}", health.summary());
    assert_eq!(health.state, state, "{text}");
    for part in says {
        assert!(text.contains(part), "no \"{part}\" in: {text}");
    }
    assert_eq!(advice.contains("wait"), state == State::NoLeader, "{text}");
    assert_eq!(advice.is_empty(), state == State::Available, "{text}");
    statuses.reverse();
    assert_eq!(assess(&statuses, Observer::Client), health);
    health
}

#[test]
fn a_cluster_with_a_leader_and_a_quorum_is_available() {
    let old_copy = survivor(3, 3).ending_at(2, 10);
    let other_restore = restored(3, 9);
    let mut hung = follower(3, 3);
    hung.disk.write_ms = 60_000;
    for (third, heard, condition, spare) in [
        (Some(follower(3, 3)), 3, Condition::Working, 1),
        // It has crashed, or exits because of damage or a quarantine.
        (None, 2, Condition::Unreachable, 0),
        (Some(empty(3, 3)), 2, Condition::Empty, 0),
        (Some(outsider(3, 3).without_health_gauges()), 2, Condition::Empty, 0),
        // It is partitioned, or has a wrong secret or an expired certificate.
        (Some(survivor(3, 3)), 2, Condition::Unheard, 0),
        (Some(old_copy), 2, Condition::Unheard, 0),
        (Some(other_restore), 2, Condition::Foreign, 0),
        (Some(hung), 3, Condition::DiskBlocked, 1),
    ] {
        let mut statuses = vec![leader(3, &[1, 2, 3][..heard]), follower(2, 3)];
        statuses.extend(third);
        let health = check(&statuses, State::Available, &["leader 1"]);
        assert_eq!(health.condition(3), Some(condition));
        assert_eq!((health.spare, health.recover_from()), (spare, None));
    }
}

#[test]
fn a_lost_majority_names_the_only_copy_and_kvnode_recover() {
    let says = ["node 2 holds the only copy", "stop node 2, run kvnode recover"];
    let mut restarted = survivor(2, 3);
    (restarted.commit, restarted.applied) = (0, 0);
    let mut joiners = [outsider(1, 3), outsider(3, 3)];
    for joiner in &mut joiners {
        joiner.members.clear();
        joiner.gauges.retain(|it| !it.0.starts_with(gauges::VOTER));
    }
    let before_the_first_commit = survivor(2, 3).with(gauge::LINEAGE, 0);
    let once_restored = survivor(2, 3).with(gauge::ORIGIN, 9);
    for (survivor, [first, third]) in [
        (survivor(2, 3), [empty(1, 3), empty(3, 3)]),
        (restarted, [outsider(1, 3), outsider(3, 3)]),
        (survivor(2, 3), joiners),
        (before_the_first_commit, [empty(1, 3), empty(3, 3)]),
        (once_restored, [empty(1, 3), empty(3, 3)]),
        (
            survivor(2, 3).without_health_gauges(),
            [1, 3].map(|id| empty(id, 3).without_health_gauges()),
        ),
    ] {
        let health = check(&[first, survivor, third], State::LostMajority, &says);
        assert!(health.is_only_copy() && !health.has_quorum());
        assert_eq!(health.recover_from(), Some(2));
    }
}

#[test]
fn a_majority_is_lost_with_two_of_three_or_four_three_of_five_and_four_of_seven() {
    for (voters, fatal) in [(2, 1), (3, 2), (4, 2), (5, 3), (7, 4)] {
        for (lost, state) in [(fatal - 1, State::NoLeader), (fatal, State::LostMajority)] {
            let node = |id| {
                if id <= lost { empty(id, voters) } else { survivor(id, voters) }
            };
            check(&(1..=voters).map(node).collect::<Vec<_>>(), state, &[]);
        }
    }
}

#[test]
fn the_survivor_has_the_highest_last_term_and_not_the_longest_log() {
    let mut statuses = [3, 4, 5].map(|id| empty(id, 5)).to_vec();
    let mut deposed = survivor(2, 5).ending_at(4, 90);
    deposed.term = 9;
    statuses.extend([survivor(1, 5), deposed]);
    let says = ["node 1 holds the newest copy", "stop node 1"];
    assert_eq!(
        check(&statuses, State::LostMajority, &says).recover_from(),
        Some(1),
        "the longest log was chosen"
    );
    // Only one of them has applied the offset of an earlier restore.
    statuses[4] = survivor(2, 5).ending_at(5, 1039).with(gauge::INDEX_OFFSET, 1000);
    check(&statuses, State::LostMajority, &says);
    statuses[4] = survivor(2, 5).without_health_gauges();
    let says = ["only nodes 1 and 2 can hold a copy", "kvnode inspect"];
    assert_eq!(check(&statuses, State::LostMajority, &says).survivor, None);
    // The node that is down may have acknowledged more.
    let says = ["newest reachable copy", "stop nodes 1 and 2", "kvnode inspect"];
    let health = check(&statuses[..4], State::LostMajority, &says);
    assert!(!health.is_only_copy());
    assert_eq!(health.recover_from(), None);
}

#[test]
fn no_survivor_is_named_while_a_node_that_is_down_may_have_a_newer_log() {
    // Three of the four may be lost, and the fourth come back.
    let says = ["kvnode inspect", "ignoring directories created since"];
    check(&[survivor(1, 5)], State::NoQuorum, &says);
    let mut with_learner = survivor(1, 3);
    with_learner.members.push((4, "n4:1".into()));
    with_learner.learners.push(4);
    let says = ["kvnode inspect"];
    check(std::slice::from_ref(&with_learner), State::NoQuorum, &says);
    let statuses = [with_learner, empty(2, 3), empty(3, 3)];
    let health = check(&statuses, State::LostMajority, &["stop nodes 1 and 4"]);
    assert_eq!(health.recover_from(), None);
}

#[test]
fn kvnode_recover_is_not_advised_where_no_data_is_lost() {
    let mut joiner = outsider(4, 3).without_health_gauges();
    joiner.members.clear();
    let mut learner = follower(4, 3).ending_at(0, 0).without_health_gauges();
    learner.learners.push(4);
    let mut slow = follower(3, 3);
    (slow.applied, slow.last_index) = (1, 2);
    let old = |id| survivor(id, 3).without_health_gauges();
    let with_leader = |other| vec![leader(3, &[1, 2, 3]), follower(2, 3), other];
    for (statuses, state, says) in [
        // The first node of a new or a restored cluster.
        (vec![empty(1, 3)], State::NoQuorum, "start nodes 2 and 3"),
        (vec![restored(1, 9)], State::NoQuorum, "start nodes 2 and 3"),
        // The client reaches one node of a working cluster.
        (vec![leader(3, &[1, 2, 3])], State::NoQuorum, "had a leader"),
        (vec![follower(2, 3)], State::NoQuorum, "had a leader"),
        // A join, and a slow follower.
        (with_leader(joiner), State::Available, "leader 1"),
        (with_leader(learner), State::Available, "leader 1"),
        (with_leader(slow), State::Available, "leader 1"),
        // A rolling upgrade restarts the leader.
        (vec![old(2), survivor(3, 3)], State::NoLeader, "wait"),
        // The leader has not read the latest replies of its followers yet.
        (vec![leader(3, &[1]), follower(2, 3), follower(3, 3)], State::Available, "leader 1"),
        // A backup was restored on one node of a cluster that has its data.
        (vec![restored(1, 9), survivor(2, 3), survivor(3, 3)], State::NoLeader, "wait"),
    ] {
        let advice = check(&statuses, state, &[says]).advice();
        assert!(!advice.is_some_and(|it| it.contains("kvnode")), "{says}");
    }
    let statuses = [restored(1, 9), survivor(3, 3)];
    check(&statuses, State::NoQuorum, &["start node 2;"]);
}

#[test]
fn empty_founders_refound_a_cluster_that_had_grown() {
    let old = |id, voters| survivor(id, voters).with(gauge::LINEAGE, 8);
    let founders = [leader(3, &[1, 2, 3]), follower(2, 3), follower(3, 3)];
    let statuses = [&founders[..], &[old(4, 5).ending_at(5, 41), old(5, 5)]].concat();
    let health = check(&statuses, State::Refounded, &["stop node 4"]);
    assert_eq!(health.recover_from(), Some(4));
    // Node 5 is down, and may have a newer log.
    let health = check(&statuses[..4], State::Refounded, &["stop nodes 4 and 5"]);
    assert_eq!(health.recover_from(), None);
    // Four of seven elect a leader without a recovery.
    let statuses = [&founders[..], &[4, 5, 6, 7].map(|id| old(id, 7))].concat();
    check(&statuses, State::Available, &[]);
}

#[test]
fn a_directory_that_is_being_rebuilt_does_not_vote() {
    let rebuilt = survivor(3, 3).ending_at(4, 20).with(gauges::DIRECTORY, 203);
    let statuses = [survivor(1, 3), empty(2, 3), rebuilt];
    let health = check(&statuses, State::LostMajority, &["stop node 1"]);
    assert_eq!(health.condition(3), Some(Condition::Rejoining));
}

#[test]
fn nodes_that_are_down_or_damaged_are_not_called_lost() {
    let says = ["start nodes 2 and 3", "Only if", "stop node 1, run kvnode recover"];
    let health = check(&[survivor(1, 3)], State::NoQuorum, &says);
    assert_eq!((health.recover_from(), health.spare), (None, -1));
    // Also a founder that was absent during bootstrap, plus another failure.
    let says = ["node 3 has lost its data", "start node 2;"];
    check(&[survivor(1, 3), empty(3, 3)], State::NoQuorum, &says);
}

#[test]
fn without_a_reachable_survivor_the_advice_is_its_directory_or_a_backup() {
    let says = ["only node 1 can hold a copy", "stop node 1, run kvnode recover"];
    check(&[outsider(2, 3), empty(3, 3)], State::LostMajority, &says);
    let says = ["no node holds a copy", "log archive with kvnode backup", "kvnode restore"];
    check(&[1, 2, 3].map(|id| outsider(id, 3)), State::LostMajority, &says);
    // These two cannot know whether the cluster is new.
    let says = ["start node 1", "keep the data of node 1", "kvnode recover"];
    check(&[empty(2, 3), empty(3, 3)], State::Bootstrapping, &says);
    // No node answers a client with wrong addresses or certificates, although the cluster may be
    // healthy. The advice must not name a recovery, which would discard that cluster's writes.
    let health = check(&[], State::Unknown, &["TLS options", "logs the reason"]);
    assert!(!health.advice().unwrap().contains("kvnode"));
}

#[test]
fn a_new_or_restored_cluster_has_lost_nothing() {
    check(&[1, 2, 3].map(|id| empty(id, 3)), State::NoLeader, &[]);
    check(&[1, 2, 3].map(|id| restored(id, 9)), State::NoLeader, &[]);
    check(&[1, 2].map(|id| restored(id, 9)), State::Bootstrapping, &["start node 3"]);
    // The followers answered just before the first entry reached them.
    let statuses = [leader(3, &[1, 2, 3]), empty(2, 3), empty(3, 3)];
    assert!(!check(&statuses, State::NoQuorum, &[]).state.is_data_loss());
}

#[test]
fn founders_with_different_origins_must_be_restored_again() {
    let says = ["different initial data", "restore the same backup"];
    for others in [
        [empty(2, 3), empty(3, 3)],
        [restored(2, 8), restored(3, 8)],
        [restored(2, 9), survivor(3, 3)],
    ] {
        let statuses = [&[restored(1, 9)], &others[..]].concat();
        let health = check(&statuses, State::UnequalFounders, &says);
        // Only a node that has been part of a cluster can be newer than the backup.
        let is_old = others[1].gauge(gauge::LINEAGE) == Some(LINEAGE);
        let advice = health.advice().unwrap();
        assert_eq!(advice.contains("Node 3 has the data"), is_old, "{advice}");
        assert_eq!(health.recover_from(), None);
    }
}

#[test]
fn four_empty_founders_of_five_found_a_cluster_beside_the_only_copy() {
    let mut statuses = vec![leader(5, &[1, 2, 3, 4]), survivor(5, 5).with(gauge::LINEAGE, 8)];
    statuses.extend([2, 3, 4].map(|id| follower(id, 5)));
    let says = ["node 5 holds the only copy", "stop node 5, run kvnode recover"];
    let health = check(&statuses, State::Refounded, &says);
    assert_eq!(health.recover_from(), Some(5));
    // A restore or a recovery replaces the old cluster on purpose.
    statuses[0] = leader(5, &[1, 2, 3, 4]).with(gauge::INDEX_OFFSET, 1);
    check(&statuses, State::Available, &[]);
}

#[test]
fn a_recovered_node_is_available_beside_empty_and_old_nodes() {
    let recovered = leader(1, &[1]).with(gauge::LINEAGE, 9);
    let statuses = [recovered, outsider(2, 3), survivor(3, 3)];
    check(&statuses, State::Available, &["1 of 1 voters"]);
}

#[test]
fn the_newest_configuration_counts_and_not_the_founders_list() {
    // The cluster has grown to five. Two founders are empty, and all have restarted.
    let mut statuses = vec![outsider(2, 3), outsider(3, 3)];
    for id in [1, 4, 5] {
        let mut status = survivor(id, 5);
        status.members.truncate(3);
        statuses.push(status);
    }
    check(&statuses, State::NoLeader, &["5 of 5 voters"]);
}

#[test]
fn joint_consensus_needs_the_old_and_the_new_majority() {
    let joint = |id| {
        let old = |voter| format!("{}{voter}", gauges::OUTGOING);
        let status = survivor(id, 5).with(&old(1), 101);
        status.with(&old(2), 102).with(&old(3), 103)
    };
    check(&[1, 4, 5].map(joint), State::NoQuorum, &["start nodes 2 and 3"]);
    let statuses = [joint(1), empty(2, 3), empty(3, 3), joint(4), joint(5)];
    check(&statuses, State::LostMajority, &["newest copy"]);
}

#[test]
fn a_partition_is_told_from_an_election() {
    let all = [1, 2, 3].map(|id| survivor(id, 3));
    check(&all, State::NoLeader, &["3 of 3 voters answer, no leader"]);
    let isolated = all.map(|status| status.having_asked(&[]));
    check(&isolated, State::Partitioned, &["check the network"]);
    let statuses = [leader(3, &[1]), survivor(2, 3), survivor(3, 3)];
    check(&statuses, State::Partitioned, &["check the network"]);
}

#[test]
fn full_or_hung_disks_of_a_majority_block_writes() {
    let mut hung = follower(3, 3);
    hung.disk.write_ms = 60_000;
    let statuses = [leader(3, &[1, 2, 3]), follower(2, 3).with_full_disk(), hung];
    check(&statuses, State::DisksBlocked, &["nodes 2 and 3", "free disk space"]);
    let statuses = [1, 2, 3].map(|id| survivor(id, 3).with_full_disk());
    check(&statuses, State::DisksBlocked, &["free disk space"]);
}

#[test]
fn a_client_that_empty_nodes_refuse_uses_the_survivors_verdict() {
    let alone = survivor(1, 3).having_asked(&[empty(2, 3), empty(3, 3)]);
    let says = ["node 1 holds the only copy"];
    check(std::slice::from_ref(&alone), State::LostMajority, &says);
    assert_eq!(assess(&[&alone], Observer::Node).state, State::NoQuorum);
    // The directories are back, and the verdict is outdated.
    check(&[alone, survivor(2, 3), survivor(3, 3)], State::NoLeader, &[]);
}

#[test]
fn a_node_reports_what_it_can_know() {
    let seen = |status: Status| {
        let health = Health::seen_by(&status);
        (health.state, health.leader, health.spare)
    };
    assert_eq!(seen(leader(3, &[1, 2, 3])), (State::Available, Some(1), 1));
    assert_eq!(seen(leader(3, &[1, 2])), (State::Available, Some(1), 0));
    assert_eq!(seen(follower(2, 3)), (State::Available, Some(1), 0));
    assert_eq!(seen(survivor(2, 3)), (State::NoLeader, None, 0));
}
