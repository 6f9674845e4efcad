//! The `member` commands on a cluster of real nodes within this process.

use std::sync::Arc;

use crate::cli::dispatch::Session;
use crate::cli::error::exit;
use crate::cli::interrupt::Interrupt;
use crate::cli::output::{Printer, Style};
use crate::cli::parse::invocation::Invocation;
use crate::cli::parse::request::Format;
use crate::raft::MemberRole;
use crate::testkit::Cluster;

/// Runs one command, which must succeed. Returns its output.
fn run(cluster: &Cluster, line: &str) -> String {
    let clerk = cluster.clerk_over(cluster.transport(), [1], Default::default());
    let interrupt = Arc::new(Interrupt::that_ends());
    let mut session = Session::new(clerk, interrupt, Format::Table, false);
    let mut out = Vec::new();
    let mut printer = Printer::new(&mut out, Style::Single { terminal: false }, Format::Table);
    let request = Invocation::parse_line(line.as_bytes()).unwrap().unwrap();
    let outcome = session.invoke(&request, &mut printer);
    match outcome {
        Ok(outcome) => assert_eq!(outcome.code, exit::DONE, "{line}"),
        Err(failure) => panic!("{line}: {failure}"),
    }
    String::from_utf8(out).unwrap().trim_end().to_string()
}

#[test]
fn members_are_added_promoted_demoted_removed_and_listed() {
    let cluster = Cluster::of_stores(3);
    cluster.add(4, MemberRole::Learner);
    cluster.wait_for_members(&[1, 2, 3], &[4]);
    for (line, answer) in [
        ("member add 4=node-4:1 --learner", "node 4 is a learner, at node-4:1"),
        ("member promote 4", "node 4 is a voter, at node-4:1"),
        ("member promote 4", "node 4 is a voter, at node-4:1"),
        ("member demote 2", "node 2 is a learner, at node-2:1"),
        ("member remove 2", "node 2 is not a member"),
        ("member remove 2", "node 2 is not a member"),
    ] {
        assert_eq!(run(&cluster, line), answer, "{line}");
    }
    let list = run(&cluster, "member list");
    assert!(list.contains("3 of 3 voters answer, a quorum needs 2: 1 may still fail"), "{list}");
    assert!(list.contains("no change is in progress"), "{list}");
}

#[test]
fn the_leader_is_removed_by_a_client_that_knows_only_one_node() {
    let cluster = Cluster::of_stores(3);
    // A voter that is slow to start counts as unreachable, and the removal would be refused.
    let leader = cluster.wait_for("all founders to answer the leader", |cluster| {
        let leader = cluster.leader()?;
        let report = cluster.node(leader).members();
        let members = report.configuration.configuration.members();
        let have_answered = members.iter().all(|member| member.dir.is_some());
        have_answered.then_some(leader)
    });
    let removed = run(&cluster, &format!("member remove {leader}"));
    assert_eq!(removed, format!("node {leader} is not a member"));
    let left: Vec<_> = (1..=3).filter(|id| *id != leader).collect();
    cluster.wait_for_members(&left, &[]);
}
