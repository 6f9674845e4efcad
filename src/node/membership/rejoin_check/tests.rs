//! Tests of the decision whether a node with a damaged directory can begin again.

use super::*;
use crate::raft::{Configuration, Member, MemberRole, NodeId};
use crate::wire::members::MemberReport;

/// The lineage of the cluster, and the number of the damaged directory, which is that of node 3.
const LINEAGE: u64 = 7;
const DAMAGED: DirectoryId = 33;

fn voters(size: u64) -> Configuration {
    let voter = |id: NodeId| Member {
        id,
        dir: Some(DirectoryId::from(11 * id)),
        address: format!("host:{id}"),
        role: MemberRole::Voter,
    };
    Configuration::of(LINEAGE, (1..=size).map(voter).collect(), Vec::new())
}

/// What node 1 reports as the leader of `term`, which hears these others.
fn led(configuration: Configuration, term: u64, heard: &[NodeId]) -> Box<MembersReport> {
    let others = configuration.contacts().filter(|member| member.id != 1);
    let report = |member: &Member| MemberReport {
        id: member.id,
        dir: member.dir,
        matched: 5,
        silent_ms: if heard.contains(&member.id) { 20 } else { 9000 },
        snapshot: None,
        round: None,
        is_departing: false,
    };
    Box::new(MembersReport {
        id: 1,
        leader: Some(1),
        term,
        commit: 5,
        last_index: 5,
        members: others.map(report).collect(),
        configuration: LoggedConfiguration { index: 2, configuration },
        committed: 2,
        blocker: None,
    })
}

fn asking() -> RejoinCheck {
    RejoinCheck {
        config: Config::new(3, [], "in memory"),
        dir: DAMAGED,
        lineage: LINEAGE,
        addresses: BTreeSet::new(),
        mode: Mode::Recorded,
    }
}

/// What node `id` reports while it follows the leader of this report.
fn following(id: NodeId, leader: &MembersReport) -> Box<MembersReport> {
    Box::new(MembersReport { id, members: Vec::new(), ..leader.clone() })
}

fn decided_from(reports: &[Box<MembersReport>]) -> Verdict {
    let silent = ["no answer from host:2".into()];
    asking().decide(reports, &silent, Duration::from_millis(200))
}

/// The verdict if all followers of the reporting leaders answer too.
fn decided(reports: &[Box<MembersReport>]) -> Verdict {
    let mut all = reports.to_vec();
    for leader in reports.iter().filter(|it| it.leader == Some(it.id)) {
        all.extend(leader.members.iter().map(|it| following(it.id, leader)));
    }
    decided_from(&all)
}

/// Node 2 died while the leader's process was paused, so the leader has counted no silence.
#[test]
fn a_voter_counts_only_if_it_confirms_the_leader_to_the_damaged_node() {
    let leader = led(voters(3), 4, &[2]);
    let follower = following(2, &leader);
    let (mut earlier, mut leaderless) = (follower.clone(), follower.clone());
    (earlier.term, leaderless.leader) = (3, None);
    for second in [None, Some(earlier), Some(leaderless)] {
        let reports: Vec<_> = [leader.clone()].into_iter().chain(second).collect();
        let verdict = decided_from(&reports);
        let waits = matches!(verdict, Verdict::NotNow(_));
        assert!(waits, "the leader's word was enough: {verdict:?}");
    }
    assert_eq!(decided_from(&[leader, follower]), Verdict::Willing);
}

#[test]
fn rejoin_is_allowed_if_the_leader_has_a_quorum_without_the_damaged_node() {
    for (size, heard, is_willing) in [
        (3, &[2][..], true),
        (3, &[], false),
        // The damaged node itself does not help.
        (3, &[3], false),
        (4, &[2, 4], true),
        (4, &[2, 3], false),
        (5, &[2, 4], true),
        (5, &[2], false),
        (7, &[2, 4, 5], true),
        (7, &[2, 3, 4], false),
    ] {
        let verdict = decided(&[led(voters(size), 4, heard)]);
        assert_eq!(verdict == Verdict::Willing, is_willing, "{size}: {heard:?}");
        assert!(!matches!(verdict, Verdict::Never(_)), "{verdict:?}");
    }
}

/// The leader lost its quorum a moment ago and does not know yet.
#[test]
fn contact_from_before_the_check_began_does_not_count() {
    let mut report = led(voters(3), 4, &[2]);
    assert_eq!(decided(&[report.clone()]), Verdict::Willing);
    report.members[0].silent_ms = 200;
    assert!(matches!(decided(&[report]), Verdict::NotNow(_)));
}

#[test]
fn without_a_leader_rejoin_waits_and_names_the_silent_nodes() {
    let mut report = led(voters(5), 4, &[2, 4, 5]);
    report.leader = None;
    let Verdict::NotNow(message) = decided(&[report.clone(), report]) else {
        panic!("nobody leads");
    };
    assert!(message.contains("2 of the others answer"), "{message}");
    assert!(message.contains("host:2"), "{message}");
}

#[test]
fn the_leader_of_the_highest_term_decides() {
    let old = led(voters(5), 4, &[2, 4, 5]);
    let new = led(voters(5), 6, &[]);
    for reports in [[old.clone(), new.clone()], [new, old]] {
        assert!(matches!(decided(&reports), Verdict::NotNow(_)));
    }
}

#[test]
fn a_node_never_rejoins_after_removal_replacement_or_recreation_of_its_cluster() {
    let without = Configuration::of(LINEAGE, voters(5).members()[3..].to_vec(), Vec::new());
    let mut other = voters(5).members().to_vec();
    other[2].dir = Some(99);
    let other = Configuration::of(LINEAGE, other, Vec::new());
    let rejoin = Configuration::of(8, voters(5).members().to_vec(), Vec::new());
    for (configuration, says) in [
        (without, "no longer a member"),
        (other, "now has another data directory"),
        (rejoin, "another cluster of the same name"),
    ] {
        let Verdict::Never(message) = decided(&[led(configuration, 4, &[2, 4, 5])]) else {
            panic!("an operator has to decide: {says}");
        };
        assert!(message.contains(says), "{message}");
    }
}

#[test]
fn a_joint_configuration_needs_a_quorum_in_both_halves() {
    let outgoing = voters(3).members().to_vec();
    let members = voters(5).members().to_vec();
    let joint = Configuration::of(LINEAGE, members, outgoing);
    assert_eq!(decided(&[led(joint.clone(), 4, &[2, 4])]), Verdict::Willing);
    let one_half = decided(&[led(joint, 4, &[4, 5])]);
    assert!(matches!(one_half, Verdict::NotNow(_)), "{one_half:?}");
}

#[test]
fn peers_are_queried_at_the_addresses_from_the_directory_and_the_settings() {
    let members = [(3, "own:3".to_string()), (2, "told:2".to_string())];
    let mut config = Config::new(3, members, "in memory");
    config.join = vec!["join:1".to_string()];
    config.reach = [(1, "proxy:1".to_string())].into();
    let known = LoggedConfiguration { index: 2, configuration: voters(3) };
    let asked = |routes| Vec::from_iter(others_of(&config, &routes, &known));
    assert_eq!(asked(Routes::new(&config)), ["host:2", "join:1", "proxy:1", "told:2"]);
    let moved = Routes::after_change(&config, "own:3", config.members.clone());
    assert_eq!(asked(moved), ["proxy:1"], "a damaged copy asks its originals");
}

/// The directory is from a time when nodes 4 and 5 were no members yet, and node 5 leads.
#[test]
fn a_member_added_while_the_node_was_down_is_asked_once_another_one_names_it() {
    let mut asking = asking();
    asking.addresses = ["host:2".to_string()].into();
    let mut report = led(voters(5), 4, &[]);
    (report.id, report.leader) = (2, Some(5));
    let verdict = asking.decide(&[report], &[], Duration::from_millis(200));
    assert!(matches!(verdict, Verdict::NotNow(_)), "{verdict:?}");
    let asked: Vec<&String> = asking.addresses().iter().collect();
    assert_eq!(asked, ["host:1", "host:2", "host:4", "host:5"]);
}
