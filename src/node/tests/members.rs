//! Membership changes on an in-memory network.

use std::sync::Arc;
use std::sync::mpsc::{SyncSender, sync_channel};
use std::time::Duration;

use super::{Machine, PATIENCE};
use crate::node::peers::handshake_rules::Exclusion;
use crate::node::replica::output::Members;
use crate::node::startup::data_dir::open;
use crate::node::startup::launch;
use crate::node::{Config, NodeError, Transport};
use crate::raft::{
    Configuration, DirectoryId, Entry, EntryId, Envelope, HardState, Index, LoggedConfiguration,
    Member, MemberRole, NodeId, Payload, RoleName, Write,
};
use crate::storage::{Disk, SimDisk};
use crate::testkit::{Cluster, address};
use crate::wire::client::{Answer, Ask};
use crate::wire::members::{ChangeRequest, JoinRequest, MembersReport};

/// Asks the leader, retrying transient refusals.
fn ask_leader(cluster: &Cluster, ask: &Ask) -> Answer {
    cluster.wait_for("an answer of the leader", |cluster| {
        let answer = cluster.node(cluster.leader()?).ask(ask, PATIENCE);
        let is_for_now = match &answer {
            Answer::Busy | Answer::NotLeader(_) => true,
            // The directories of the founders are being entered into the log.
            Answer::Invalid(message) => message.contains("is in progress since"),
            _ => false,
        };
        (!is_for_now).then_some(answer)
    })
}

fn asked(cluster: &Cluster, change: ChangeRequest) -> Answer {
    let force = false;
    ask_leader(cluster, &Ask::Change { change, force })
}

/// The message with which the leader refuses a change.
fn refusal(cluster: &Cluster, change: ChangeRequest) -> String {
    match asked(cluster, change) {
        Answer::Invalid(message) => message,
        other => panic!("{other:?}"),
    }
}

fn add(id: NodeId, address: &str) -> ChangeRequest {
    ChangeRequest::Add { id, address: address.to_string(), role: MemberRole::Joining }
}

/// The addresses of these nodes.
fn list(ids: &[NodeId]) -> Vec<(NodeId, String)> {
    ids.iter().map(|id| (*id, address(*id))).collect()
}

fn leader_report(cluster: &Cluster) -> Option<MembersReport> {
    let report = cluster.node(cluster.leader()?).members();
    (!report.members.is_empty()).then_some(report)
}

#[test]
fn an_empty_node_joins_becomes_a_voter_and_is_listed_by_every_node() {
    let cluster = Cluster::of_stores(3);
    let clerk = cluster.clerk();
    clerk.put("key", "value").unwrap();
    cluster.add(4, MemberRole::Joining);
    cluster.wait_for_members(&[1, 2, 3, 4], &[]);
    cluster.wait_for("every status to show it", |cluster| {
        let shows = |id| cluster.node(id).status().members == list(&[1, 2, 3, 4]);
        cluster.ids().all(shows).then_some(())
    });
    // Of four voters three are needed: with one of the founders gone, the new one is.
    let leader = cluster.wait_for_leader();
    let other = (1..=3).find(|id| *id != leader).unwrap();
    cluster.crash(other);
    clerk.append("key", "s").unwrap();
    assert_eq!(clerk.get("key").unwrap().as_deref(), Some(&b"values"[..]));
}

#[test]
fn a_learner_can_be_promoted_and_demoted_again() {
    let cluster = Cluster::of_stores(3);
    cluster.add(4, MemberRole::Learner);
    cluster.wait_for_members(&[1, 2, 3], &[4]);
    cluster.wait_for("the learner to be shown as one", |cluster| {
        let shows = |id| cluster.node(id).status().learners == [4];
        cluster.ids().all(shows).then_some(())
    });
    cluster.change(&ChangeRequest::Promote(4));
    cluster.wait_for_members(&[1, 2, 3, 4], &[]);
    cluster.change(&ChangeRequest::Demote(4));
    cluster.wait_for_members(&[1, 2, 3], &[4]);
}

#[test]
fn a_removed_leader_steps_down_and_redirects_clients() {
    let cluster = Cluster::of_stores(3);
    let clerk = cluster.clerk();
    let removed = cluster.wait_for_leader();
    cluster.change(&ChangeRequest::Remove(removed));
    let left: Vec<NodeId> = (1..=3).filter(|id| *id != removed).collect();
    cluster.wait_for_members(&left, &[]);
    clerk.put("key", "value").unwrap();
    // It goes on, and sends clients to the others.
    let node = cluster.node(removed);
    assert!(
        node.wait_until(PATIENCE, |raft| {
            raft.is_removed() && raft.role() == RoleName::Follower
        })
    );
    assert_eq!(node.status().members, list(&left));
    let answer = node.ask(&Ask::Submit("".into()), PATIENCE);
    assert!(matches!(answer, Answer::NotLeader(_) | Answer::Invalid(_)), "{answer:?}");
}

#[test]
fn a_node_that_lost_its_directory_rejoins_automatically() {
    let cluster = Cluster::of_stores(3);
    let clerk = cluster.clerk();
    clerk.put("key", "value").unwrap();
    let leader = cluster.wait_for_leader();
    let lost = (1..=3).find(|id| *id != leader).unwrap();
    let before = cluster.node(lost).introduction().dir;
    // The founders' directories must be in the log: otherwise the former member is unknown.
    cluster.wait_for("the directories to be settled", |cluster| {
        let report = leader_report(cluster)?;
        let configuration = &report.configuration.configuration;
        let member = configuration.contact(lost)?;
        (member.dir == Some(before)).then_some(())
    });
    cluster.wipe(lost);
    let after = cluster.node(lost).introduction().dir;
    assert_ne!(before, after);
    cluster.wait_for_members(&[1, 2, 3], &[]);
    cluster.wait_for("the new directory to have the place", |cluster| {
        let report = leader_report(cluster)?;
        let member = report.configuration.configuration.contact(lost)?;
        (member.dir == Some(after) && member.role == MemberRole::Voter).then_some(())
    });
    // It counts: with another one gone it is one of the two that are needed.
    let third = (1..=3).find(|id| ![leader, lost].contains(id)).unwrap();
    cluster.crash(third);
    clerk.append("key", "s").unwrap();
    assert_eq!(clerk.get("key").unwrap().as_deref(), Some(&b"values"[..]));
}

#[test]
fn a_node_that_answers_cannot_be_replaced() {
    let cluster = Cluster::of_stores(3);
    let leader = cluster.wait_for_leader();
    let other = (1..=3).find(|id| *id != leader).unwrap();
    let request = JoinRequest {
        id: other,
        dir: 12345,
        address: "elsewhere:1".to_string(),
        role: MemberRole::Joining,
        only_back: true,
    };
    let Answer::Invalid(message) = ask_leader(&cluster, &Ask::Join(request)) else {
        panic!("it took the place");
    };
    for address in [address(other), "elsewhere:1".to_string()] {
        assert!(message.contains(&address), "{message}");
    }
    assert!(message.contains("stop one of the two"), "{message}");
}

#[test]
fn a_removed_node_cannot_rejoin_automatically() {
    let cluster = Cluster::of_stores(3);
    let leader = cluster.wait_for_leader();
    let removed = (1..=3).find(|id| *id != leader).unwrap();
    cluster.change(&ChangeRequest::Remove(removed));
    let left: Vec<NodeId> = (1..=3).filter(|id| *id != removed).collect();
    cluster.wait_for_members(&left, &[]);
    let request = JoinRequest {
        id: removed,
        dir: cluster.node(removed).introduction().dir,
        address: address(removed),
        role: MemberRole::Joining,
        only_back: true,
    };
    let answer = ask_leader(&cluster, &Ask::Join(request));
    let Answer::Invalid(message) = answer else {
        panic!("{answer:?}");
    };
    let advice = format!("kvcli member add {removed}={}", address(removed));
    assert!(message.contains(&advice), "{message}");
    assert!(message.contains("was removed"), "{message}");
}

#[test]
fn a_member_can_move_to_a_new_address() {
    let cluster = Cluster::of_stores(3);
    // The second address of the same node.
    let address = format!("{}2", address(2));
    let change = ChangeRequest::Move { id: 2, address: address.clone() };
    cluster.change(&change);
    cluster.wait_for("every status to show it", |cluster| {
        let shows = |id| cluster.node(id).status().members[1] == (2, address.clone());
        cluster.ids().all(shows).then_some(())
    });
    let again = asked(&cluster, change);
    assert!(matches!(again, Answer::Changed { is_new: false, .. }), "{again:?}");
}

#[test]
fn an_address_with_the_wrong_node_or_no_node_is_refused() {
    let cluster = Cluster::of_stores(3);
    let moved = |id, address: &str| ChangeRequest::Move { id, address: address.to_string() };
    let cases = [
        (add(4, "node-4:1"), "no answer from node-4:1"),
        (add(4, "node-2:17"), "at node-2:17 is node 2 of cluster"),
        (add(4, "node-2:1"), "is the address of node 2"),
        (add(2, "node-5:1"), "node 2 is a member already"),
        (moved(2, "node-9:1"), "no answer from node-9:1"),
        (moved(2, "node-3:17"), "at node-3:17 is node 3 of cluster"),
        (moved(7, "node-7:1"), "node 7 is not a member"),
        (ChangeRequest::Promote(7), "node 7 is not a member"),
        (add(0, "node-4:1"), "0 is not a node id"),
        (add(4, "node-4"), "\"node-4\" has no port"),
    ];
    for (change, says) in cases {
        let message = refusal(&cluster, change);
        assert!(message.contains(says), "{message}");
    }
    let report = cluster.wait_for("a leader", leader_report);
    assert_eq!(report.configuration.configuration.members().len(), 3);
}

#[test]
fn a_repeated_membership_request_is_idempotent() {
    let cluster = Cluster::of_stores(3);
    cluster.add(4, MemberRole::Joining);
    cluster.wait_for_members(&[1, 2, 3, 4], &[]);
    let replace = ChangeRequest::Replace { id: 3, address: None };
    for change in [add(4, &address(4)), ChangeRequest::Promote(4), replace] {
        let answer = asked(&cluster, change);
        assert!(matches!(answer, Answer::Changed { is_new: false, .. }), "{answer:?}");
    }
    cluster.change(&ChangeRequest::Remove(4));
    let again = asked(&cluster, ChangeRequest::Remove(4));
    assert!(matches!(again, Answer::Changed { is_new: false, .. }), "{again:?}");
}

#[test]
fn the_report_shows_member_progress_and_what_blocks_a_change() {
    let cluster = Cluster::of_stores(3);
    let clerk = cluster.clerk();
    clerk.put("key", "value").unwrap();
    cluster.network().set_filter(|message| message.to != 4);
    cluster.add(4, MemberRole::Joining);
    let report = cluster.wait_for("the leader to wait for node 4", |cluster| {
        leader_report(cluster).filter(|report| {
            let blocker = report.blocker.as_deref();
            blocker.is_some_and(|blocker| blocker.contains("does not answer"))
        })
    });
    let its = |id| report.members.iter().find(|member| member.id == id);
    let new = its(4).expect("it is followed");
    assert_eq!((new.matched, new.is_departing), (0, false));
    assert!(new.silent_ms >= 1000);
    let follower = report.members.iter().find(|member| member.id != 4);
    assert!(follower.is_some_and(|member| member.matched > 0));
    let member = report.configuration.configuration.contact(4);
    assert_eq!(member.map(|m| m.role), Some(MemberRole::Joining));

    cluster.network().clear_filter();
    cluster.wait_for_members(&[1, 2, 3, 4], &[]);
    let report = cluster.wait_for("a leader", leader_report);
    assert_eq!(report.blocker, None);
    assert_eq!(report.configuration.index, report.committed);
}

fn estranged(
    configuration: Index,
    known: Option<(Option<DirectoryId>, String)>,
    was_member: bool,
) -> Exclusion {
    Exclusion { by: (2, address(2)), configuration, known, was_member }
}

/// Waits until the log has the directories of the founders.
fn settled(cluster: &Cluster) -> MembersReport {
    cluster.wait_for("the directories to be settled", |cluster| {
        leader_report(cluster).filter(|report| report.committed > 0)
    })
}

#[test]
fn a_node_whose_directory_was_replaced_stops_with_advice() {
    let cluster = Cluster::of_stores(3);
    let report = settled(&cluster);
    let node = cluster.node((1..=3).find(|id| *id != report.id).unwrap());
    let own = node.introduction().dir;
    let elsewhere = |dir| Some((dir, "elsewhere:1".to_string()));
    // It continues if it was removed and not replaced, or only a seat without a directory is left.
    for known in [None, elsewhere(None)] {
        node.shared.estranged(&estranged(report.committed + 1, known, true));
    }
    assert!(!node.shared.is_stopping());
    let replaced = estranged(report.committed + 1, elsewhere(Some(own + 1)), true);
    node.shared.estranged(&replaced);
    let end = node.wait();
    let Err(error @ NodeError::Replaced { .. }) = end else {
        panic!("{end:?}");
    };
    let message = error.to_string();
    assert!(message.contains("elsewhere:1"), "{message}");
    assert!(message.contains("--join"), "{message}");
}

/// A transport on which requests to an address come out at the other end of a channel.
struct Asked(SyncSender<(String, Ask)>);

impl Transport for Asked {
    fn send(&self, _: Vec<Envelope>) {}

    fn ask(&self, address: &str, ask: &Ask, _: Duration) -> Result<Answer, String> {
        // The test has seen enough if it does not listen any more.
        let _ = self.0.try_send((address.to_string(), ask.clone()));
        Err("nobody answers".to_string())
    }
}

#[test]
fn a_founder_with_a_new_directory_asks_to_rejoin_once_it_knows_the_cluster_exists() {
    let (sender, asked) = sync_channel(1);
    let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(1));
    let mut config = Config::new(1, list(&[1, 2]), "in memory");
    config.timing = super::config().timing;
    let machine = Machine(Box::new(|| {}), |_| Ok(()));
    let mut opened = open(&config, &disk, &machine).expect("a new directory opens");
    opened.admitted = false;
    let dir = opened.storage.own_dir();
    let transport = Arc::new(Asked(sender));
    let node = launch(config, machine, opened, transport, None, Box::new(|| {}));
    let node = node.expect("the node starts");
    assert!(node.introduction().is_blank);
    let known = Some((Some(dir + 1), address(1)));
    node.shared.estranged(&estranged(7, known, false));
    assert!(asked.try_recv().is_err(), "it may still found the cluster");
    node.shared.stop_founding();
    let (whom, ask) = asked.recv_timeout(PATIENCE).expect("it asks");
    assert_eq!(whom, address(2));
    let request =
        JoinRequest { id: 1, dir, address: address(1), role: MemberRole::Joining, only_back: true };
    assert_eq!(ask, Ask::Join(request));
}

#[test]
fn a_joining_node_asks_again_after_a_restart_even_if_its_log_has_members() {
    let disk: Arc<dyn Disk> = Arc::new(SimDisk::new(1));
    let machine = || Machine(Box::new(|| {}), |_| Ok(()));
    let start = |join: &[&str]| {
        let (sender, asked) = sync_channel(1);
        let mut config = Config::new(4, [], "in memory");
        config.timing = super::config().timing;
        config.address = Some(address(4));
        config.join = join.iter().map(ToString::to_string).collect();
        let opened = open(&config, &disk, &machine()).expect("the directory opens");
        let transport = Arc::new(Asked(sender));
        let node = launch(config, machine(), opened, transport, None, Box::new(|| {}));
        (node.expect("the node starts"), asked)
    };
    let (node, asked) = start(&["node-9:1"]);
    let (whom, _) = asked.recv_timeout(PATIENCE).expect("it asks");
    assert_eq!(whom, "node-9:1");
    let dir = node.introduction().dir;
    node.shutdown();
    node.wait().expect("it stops");
    drop(node);
    // The leader has entered it into the log, and was deposed before that was committed.
    let config = Config::new(4, [], "in memory");
    let mut opened = open(&config, &disk, &machine()).expect("the directory opens");
    let voter = |id| Member {
        id,
        dir: Some(DirectoryId::from(id)),
        address: address(id),
        role: MemberRole::Voter,
    };
    let mut members: Vec<Member> = (1..=4).map(voter).collect();
    members[3].dir = Some(dir);
    let configuration = Configuration::of(7, members, Vec::new());
    let written = opened.storage.write(&Write {
        id: 1,
        hard_state: Some(HardState { term: 1, vote: None }),
        entries: vec![Entry {
            id: EntryId { term: 1, index: 1 },
            time_ms: 0,
            payload: Payload::Configuration(Box::new(configuration)),
        }],
        restart: None,
    });
    written.expect("the disk is sound");
    drop(opened);
    let (_node, asked) = start(&[]);
    let (_, ask) = asked.recv_timeout(PATIENCE).expect("it asks again");
    // Without `--join`, an operator decides if the node turns out not to be a member.
    assert!(matches!(ask, Ask::Join(JoinRequest { id: 4, .. })), "{ask:?}");
}

#[test]
fn a_late_membership_update_does_not_replace_a_newer_one() {
    let machine = Machine(Box::new(|| {}), |_| Ok(()));
    let node = super::leader(machine, Box::new(|| {}));
    let membership_update = |number, address: &str| {
        let configuration = Configuration::founding([(2, address.to_string())]);
        let newest = LoggedConfiguration { index: 0, configuration };
        let members = Members { number, contacts: Vec::new(), committed: newest.clone(), newest };
        node.shared.publish_membership(Some(members.into()));
    };
    membership_update(1002, "new:1");
    membership_update(1001, "old:1");
    assert_eq!(node.shared.membership.address_of(2).as_deref(), Some("new:1"));
}
