//! How the founders' directory ids enter the log.

use super::*;

/// The members' directory ids, as the leader has committed them; nothing before the first commit.
fn dirs(cluster: &Cluster) -> Vec<Option<DirectoryId>> {
    let leader = cluster.leader().map(|id| &cluster.nodes[&id].raft);
    let Some(logged) = leader.map(Raft::committed_configuration) else {
        return Vec::new();
    };
    let members = logged.configuration.members().iter();
    match logged.configuration.is_founding() {
        true => Vec::new(),
        false => members.map(|member| member.dir).collect(),
    }
}

#[test]
fn the_first_leader_logs_the_directory_ids_of_all_founders() {
    for size in [1, 2, 3, 5] {
        let mut cluster = Cluster::founded(size, |_| {});
        let leader = cluster.elect();
        let all: Vec<_> = (1..=size).map(|id| Some(DirectoryId::from(id))).collect();
        cluster.until("the directories are in the log", |cluster| dirs(cluster) == all);
        let raft = cluster.node(leader);
        assert_eq!(raft.committed_configuration().index, 2, "one entry of {size}");
        let configuration = raft.committed_configuration().configuration.clone();
        assert_ne!(configuration.lineage(), 0);
        // From here on members change as in any other cluster, and the lineage stays.
        cluster.add(9);
        let change = newcomer(&cluster, 9, MemberRole::Learner);
        cluster.change(&change);
        (0..20).for_each(|_| cluster.tick());
        let after = &cluster.nodes[&9].raft.configuration().configuration;
        assert_eq!(after.lineage(), configuration.lineage());
    }
}

#[test]
fn a_late_founders_seat_is_left_empty_only_if_a_membership_change_was_requested() {
    let mut cluster = Cluster::founded(3, |_| {});
    cluster.crash(3);
    cluster.elect();
    (0..200).for_each(|_| cluster.tick());
    let none: [Option<DirectoryId>; 0] = [];
    assert_eq!(dirs(&cluster), none, "one more failure would stop it");
    cluster.add(9);
    let change = newcomer(&cluster, 9, MemberRole::Learner);
    cluster.change(&change);
    let without = [Some(1), Some(2), None, Some(9)];
    cluster.until("the others are there", |all| dirs(all) == without);
    cluster.restart(3);
    let with = [Some(1), Some(2), Some(3), Some(9)];
    cluster.until("it is there too", |all| dirs(all) == with);
}

#[test]
fn a_change_that_needs_a_late_founder_is_refused_only_after_an_election_timeout() {
    let mut cluster = Cluster::founded(3, |_| {});
    cluster.crash(3);
    let leader = cluster.elect();
    let change = Change::Remove(3 - leader);
    let attempt = |cluster: &mut Cluster| cluster.node(leader).change(&change, false);
    assert_eq!(attempt(&mut cluster), Err(ChangeError::Busy));
    let without = [Some(1), Some(2), None];
    cluster.until("the others are logged", |all| dirs(all) == without);
    assert_eq!(attempt(&mut cluster), Err(ChangeError::Busy));
    (0..40).for_each(|_| cluster.tick());
    let refused = ChangeError::NoLiveMajority { voters: 2, live: 1 };
    assert_eq!(attempt(&mut cluster), Err(refused));
    cluster.restart(3);
    let with = [Some(1), Some(2), Some(3)];
    cluster.until("it is logged too", |all| dirs(all) == with);
    cluster.change(&change);
    cluster.until_voters(&[leader, 3]);
}

/// Some never come, with the directories that were admitted or with any.
#[test]
fn the_first_leader_waits_a_bounded_time_for_the_founders() {
    for (size, absent) in [(3, 1), (4, 1), (5, 2), (7, 3)] {
        let mut cluster = Cluster::founded(size, |_| {});
        let present = size - absent;
        (present + 1..=size).for_each(|id| cluster.crash(id));
        cluster.elect();
        let seat = |id: NodeId| (id <= present).then_some(DirectoryId::from(id));
        let without: Vec<_> = (1..=size).map(seat).collect();
        let mut ticks = 0;
        while dirs(&cluster).is_empty() && ticks < 4000 {
            cluster.tick();
            ticks += 1;
        }
        assert_eq!(dirs(&cluster), without, "{size} founders");
        assert!(ticks > 2000, "after {ticks} ticks");
        // One comes with its old directory, and another one would be let in with a new one.
        cluster.restart(size);
        cluster.until("its seat is taken", |all| {
            dirs(all).last() == Some(&Some(DirectoryId::from(size)))
        });
        cluster.wipe(present + 1);
        let change = replacement(&cluster, present + 1);
        if absent > 1 {
            cluster.change(&change);
            let all: Vec<NodeId> = (1..=size).collect();
            cluster.until("it has the empty seat", |cluster| {
                cluster.voters().is_some_and(|voters| voters == all)
                    && dirs(cluster)[present as usize].is_some()
            });
        }
    }
}

#[test]
fn an_unadmitted_directory_takes_an_empty_seat_only_by_a_membership_change() {
    let mut cluster = Cluster::founded(3, |_| {});
    cluster.wipe(3);
    let leader = cluster.elect();
    let change = replacement(&cluster, 3);
    let refused = cluster.node(leader).change(&change, false);
    assert_eq!(refused, Err(ChangeError::Busy));
    let without = [Some(1), Some(2), None];
    cluster.until("the others are there", |all| dirs(all) == without);
    (0..100).for_each(|_| cluster.tick());
    assert_eq!(dirs(&cluster), without);
    cluster.change(&change);
    cluster.until_voters(&[1, 2, 3]);
    assert_eq!(dirs(&cluster), [Some(1), Some(2), Some(1003)]);
}

#[test]
fn uncommitted_directory_ids_may_be_logged_differently_by_the_next_leader() {
    let mut cluster = Cluster::founded(3, |_| {});
    // What the first leader enters stays with it.
    let holds = |envelope: &Envelope| match &envelope.message {
        Message::Append { entries, .. } => {
            let is_one = |entry: &Entry| matches!(entry.payload, Payload::Configuration(_));
            !entries.iter().any(is_one)
        }
        _ => true,
    };
    let entered = |cluster: &Cluster| {
        let leader = cluster.leader()?;
        let index = cluster.nodes[&leader].raft.configuration().index;
        (index > 0).then_some(leader)
    };
    while entered(&cluster).is_none() {
        (1..=3).for_each(|id| cluster.node(id).tick());
        cluster.settle_for(holds);
    }
    let first = entered(&cluster).expect("just seen");
    assert_eq!(dirs(&cluster), []);
    cluster.isolate(first);
    cluster.until("another one leads", |cluster| {
        let leader = cluster.leader().filter(|leader| *leader != first);
        if let Some(leader) = leader
            && dirs(cluster).is_empty()
        {
            let refused = cluster.node(leader).change(&Change::Demote(first), false);
            assert!(refused.is_err(), "{refused:?}");
        }
        leader.is_some() && !dirs(cluster).is_empty()
    });
    let expected: Vec<_> =
        (1..=3).map(|id| (id != first).then_some(DirectoryId::from(id))).collect();
    assert_eq!(dirs(&cluster), expected);
    cluster.heal();
    let all = [Some(1), Some(2), Some(3)];
    cluster.until("the former leader is entered", |cluster| dirs(cluster) == all);
}
