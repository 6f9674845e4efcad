//! Each check rejects a trace with the one violation it targets, and accepts the trace without it.

use super::*;

fn dir(id: NodeId) -> MemberId {
    MemberId { id, dir: DirectoryId::from(id) * 100 }
}

/// The next directory of the same node.
fn later(id: NodeId) -> MemberId {
    MemberId { id, dir: DirectoryId::from(id) * 100 + 1 }
}

fn member(who: MemberId, role: MemberRole) -> Member {
    Member { id: who.id, dir: Some(who.dir), address: format!("node{}:7000", who.id), role }
}

fn all(ids: &[NodeId]) -> Vec<Member> {
    let voter = |id: &NodeId| member(dir(*id), MemberRole::Voter);
    ids.iter().map(voter).collect()
}

fn stable(ids: &[NodeId]) -> Configuration {
    Configuration::of(7, all(ids), Vec::new())
}

fn joint(ids: &[NodeId], outgoing: &[NodeId]) -> Configuration {
    Configuration::of(7, all(ids), all(outgoing))
}

fn logged(index: Index, configuration: Configuration) -> LoggedConfiguration {
    LoggedConfiguration { index, configuration }
}

fn entry(term: Term, index: Index, configuration: &Configuration) -> Entry {
    Entry {
        id: EntryId { term, index },
        time_ms: 0,
        payload: Payload::Configuration(Box::new(configuration.clone())),
    }
}

fn these(ids: &[NodeId]) -> BTreeSet<MemberId> {
    ids.iter().map(|id| dir(*id)).collect()
}

/// Entry 2 of term 1 has the voters 1 to 3, and entry 3 adds node 4 as a learner.
fn of_three() -> Members {
    let mut members = Members::default();
    members.committed(&entry(1, 2, &stable(&[1, 2, 3])), 1);
    members.committed(&entry(1, 3, &learning()), 1);
    members
}

fn learning() -> Configuration {
    let mut members = all(&[1, 2, 3]);
    members.push(member(dir(4), MemberRole::Joining));
    Configuration::of(7, members, Vec::new())
}

/// Node 1 is elected in term 2 with these votes, and with this configuration at entry 3.
fn election(votes: &[MemberId], configuration: Configuration) -> Result<(), Failure> {
    let mut members = of_three();
    let who = dir(1);
    votes.iter().for_each(|voter| members.voted(*voter, 2, who));
    let elected = Elected { who, term: 2, newest: &logged(3, configuration), last: None };
    members.elected(&elected, |_, _| true)
}

#[track_caller]
fn assert_fails(check: &str, result: Result<(), Failure>) {
    let failure = result.expect_err("the violation is detected");
    assert_eq!(failure.check, check, "{failure}");
}

#[test]
fn a_leader_has_the_votes_of_a_majority_of_each_half() {
    election(&[dir(1), dir(2)], learning()).expect("two of three");
    assert_fails(QUORUM, election(&[dir(1), dir(4)], learning()));
    assert_fails(QUORUM, election(&[dir(1), later(2)], learning()));
    let both = joint(&[1, 4, 5], &[1, 2, 3]);
    election(&[dir(1), dir(2), dir(4)], both.clone()).expect("two of each three");
    assert_fails(QUORUM, election(&[dir(1), dir(4)], both.clone()));
    assert_fails(QUORUM, election(&[dir(1), dir(2)], both));
}

#[test]
fn a_vote_for_another_directory_or_in_another_term_does_not_count() {
    let mut members = of_three();
    members.voted(dir(1), 2, dir(1));
    members.voted(dir(2), 2, later(1));
    members.voted(dir(3), 1, dir(1));
    let elected = Elected { who: dir(1), term: 2, newest: &logged(3, learning()), last: None };
    assert_fails(QUORUM, members.elected(&elected, |_, _| true));
}

#[test]
fn committed_entries_are_on_the_disks_of_a_majority_of_each_half() {
    let commit = |configuration: &Configuration, holders: &[NodeId]| {
        let commit = Commit {
            who: dir(1),
            entry: EntryId { term: 2, index: 9 },
            before: configuration,
            after: configuration,
        };
        of_three().commits(&commit, &these(holders))
    };
    commit(&stable(&[1, 2, 3]), &[1, 2]).expect("two of three");
    // A leader outside its configuration does not count towards the majority.
    assert_fails(QUORUM, commit(&stable(&[2, 3, 4]), &[1, 2]));
    let both = joint(&[1, 4, 5], &[1, 2, 3]);
    commit(&both, &[1, 2, 4]).expect("two of each three");
    assert_fails(QUORUM, commit(&both, &[1, 4, 5]));
    assert_fails(QUORUM, commit(&both, &[1, 2, 3]));
}

#[test]
fn an_election_quorum_includes_a_holder_of_the_last_committed_entry() {
    let mut members = of_three();
    let who = dir(1);
    [1, 2].iter().for_each(|id| members.voted(dir(*id), 2, who));
    let elected = Elected {
        who,
        term: 2,
        newest: &logged(3, learning()),
        last: Some(EntryId { term: 1, index: 8 }),
    };
    let second = |voter, _| voter == dir(2);
    members.elected(&elected, second).expect("node 2 has it");
    let third = |voter, _| voter == dir(3);
    assert_fails(DISJOINT, members.elected(&elected, third));
}

#[test]
fn a_leader_uses_the_configuration_committed_in_earlier_terms() {
    let mut members = of_three();
    let who = dir(1);
    [1, 2].iter().for_each(|id| members.voted(dir(*id), 2, who));
    let mut elected = Elected { who, term: 2, newest: &logged(2, stable(&[1, 2, 3])), last: None };
    assert_fails(FOLLOWED, members.elected(&elected, |_, _| true));
    let newest = logged(3, learning());
    elected.newest = &newest;
    members.elected(&elected, |_, _| true).expect("the newest");
}

/// A leader of term 2, which has committed entry 5 of its term, appends a configuration at index 6.
fn change(members: &mut Members, configuration: &Configuration) -> Result<(), Failure> {
    members.made(&AppendedConfiguration {
        id: EntryId { term: 2, index: 6 },
        configuration,
        commit: EntryId { term: 2, index: 5 },
        between: None,
    })
}

#[test]
fn only_an_existing_member_becomes_a_voter() {
    let to = |ids: &[NodeId]| joint(ids, &[1, 2, 3]);
    change(&mut of_three(), &to(&[1, 2, 3, 4])).expect("node 4 was a learner");
    assert_fails(FIRST_COMMITTED, change(&mut of_three(), &to(&[1, 2, 3, 5])));
    let mut lost = all(&[1, 2]);
    lost.push(member(later(3), MemberRole::Voter));
    let lost = Configuration::of(7, lost, all(&[1, 2, 3]));
    assert_fails(FIRST_COMMITTED, change(&mut of_three(), &lost));
}

#[test]
fn founders_vote_if_they_were_admitted() {
    let founders = stable(&[1, 2, 3]);
    let mut members = Members::default();
    [1, 2].iter().for_each(|id| members.admitted(dir(*id)));
    assert_fails(FIRST_COMMITTED, change(&mut members, &founders));
    members.admitted(dir(3));
    change(&mut members, &founders).expect("all are admitted");
}

#[test]
fn only_one_directory_per_node_counts_during_bootstrap() {
    let founding = Configuration::founding((1..=3).map(|id| (id, format!("node{id}:7000"))));
    let mut members = Members::default();
    let commit = |members: &mut Members, holders: [MemberId; 2]| {
        let commit = Commit {
            who: dir(1),
            entry: EntryId { term: 2, index: 9 },
            before: &founding,
            after: &founding,
        };
        members.commits(&commit, &BTreeSet::from(holders))
    };
    commit(&mut members, [dir(1), dir(2)]).expect("two of three");
    commit(&mut members, [dir(1), dir(3)]).expect("another two");
    assert_fails(FIRST_COMMITTED, commit(&mut members, [dir(1), later(2)]));
}

#[test]
fn a_change_follows_a_committed_one_and_an_entry_of_the_leaders_term() {
    let next = joint(&[1, 2, 3, 4], &[1, 2, 3]);
    let made = |between, term| {
        of_three().made(&AppendedConfiguration {
            id: EntryId { term: 2, index: 6 },
            configuration: &next,
            commit: EntryId { term, index: 5 },
            between,
        })
    };
    made(None, 2).expect("a valid change");
    assert_fails(ONE, made(Some(4), 2));
    assert_fails(ONE, made(None, 1));
}

#[test]
fn voters_change_only_through_joint_consensus() {
    assert_fails(ONE, change(&mut of_three(), &stable(&[1, 2, 3, 4])));
    assert_fails(ONE, change(&mut of_three(), &joint(&[1, 2, 3, 4], &[1, 2])));
    let mut members = of_three();
    let both = joint(&[1, 2, 3, 4], &[1, 2, 3]);
    members.committed(&entry(1, 4, &both), 1);
    assert_fails(ONE, change(&mut members, &joint(&[1, 2], &[1, 2, 3, 4])));
    change(&mut members, &both.left()).expect("leaving the joint configuration is valid");
}

#[test]
fn a_node_uses_the_last_configuration_in_its_log() {
    let members = of_three();
    let in_force = |newest: &LoggedConfiguration, commit, behind: Option<&Entry>| {
        members.in_force(0, newest, commit, behind)
    };
    let newest = logged(3, learning());
    in_force(&newest, 7, None).expect("the newest that is committed");
    assert_fails(IN_FORCE, in_force(&newest, 2, None));
    assert_fails(IN_FORCE, in_force(&logged(3, stable(&[1, 2, 3])), 7, None));
    let both = joint(&[1, 2, 3, 4], &[1, 2, 3]);
    let behind = entry(2, 9, &both);
    assert_fails(IN_FORCE, in_force(&newest, 7, Some(&behind)));
    in_force(&logged(9, both), 7, Some(&behind)).expect("it counts before it is committed");
}

#[test]
fn a_snapshot_has_the_members_that_were_committed_at_its_entry() {
    let members = of_three();
    let snapshot = |index, logged: LoggedConfiguration| {
        members.snapshot(0, EntryId { term: 1, index }, &logged)
    };
    snapshot(2, logged(2, stable(&[1, 2, 3]))).expect("those of entry 2");
    snapshot(8, logged(3, learning())).expect("those of entry 3");
    assert_fails(SNAPSHOT, snapshot(2, logged(3, learning())));
    let pending = joint(&[1, 2, 3, 4], &[1, 2, 3]);
    assert_fails(SNAPSHOT, snapshot(8, logged(9, pending)));
}
