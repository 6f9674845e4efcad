//! Data directories whose checksums hold, but from which no node may vote or serve.

use std::fs;
use std::io::{Read, Write};
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use raftkv::node::offline;
use raftkv::raft::{Entry, EntryId, NodeId, Payload};
use raftkv::storage::{Options, RealDisk, Storage};
use raftkv::wire::replica::gauge;

use super::inadmissible::{append_as_node_2, inspected};
use crate::common::STEADY;
use crate::common::processes::{Cluster, kvnode, text};
use crate::common::subject::{BankMachine, Subject, on_store_and_bank};

/// Writes the key `k`, and returns a committed index that is not before the write.
fn put(cluster: &Cluster, value: &str) -> u64 {
    cluster.client().put("k", value).unwrap();
    cluster.status(cluster.leader()).commit
}

/// Changes one value in a node's snapshot, under valid checksums, as bad memory would.
fn corrupt(cluster: &mut Cluster, id: NodeId) {
    let index = put(cluster, "right");
    cluster.await_that("the put is applied", || cluster.status(id).applied >= index);
    assert!(cluster.run(&["snapshot", &id.to_string()]).status.success());
    cluster.kill([id]).unwrap();
    let identity = inspected(&cluster.data(id)).identity;
    let snapshots = || {
        let disk = Arc::new(RealDisk::open(cluster.data(id)).unwrap());
        Storage::open(disk, &identity, Options::default()).unwrap().0.snapshots()
    };
    let (meta, mut state) = (snapshots().newest().unwrap().meta, Vec::new());
    snapshots().open(meta.last).unwrap().read_to_end(&mut state).unwrap();
    let at = state.windows(5).position(|bytes| bytes == b"right").unwrap();
    state[at..at + 5].copy_from_slice(b"wrong");
    let name = format!("snapshot-{:020}-{}", meta.last.index, meta.last.term);
    fs::remove_file(cluster.data(id).join(name)).unwrap();
    let mut writer = snapshots().create(meta).unwrap();
    writer.write_all(&state).unwrap();
    writer.finish().unwrap();
    cluster.restart([id]).unwrap();
}

fn make_leader(cluster: &Cluster, id: NodeId) {
    cluster.await_that("the node leads", || {
        let _ = cluster.clerk().transfer(Some(id));
        cluster.leader() == id
    });
}

fn await_rebuilt(cluster: &Cluster, id: NodeId, former: Option<u128>) {
    cluster.await_members(id % 3 + 1, |now| now.voters().any(|it| it.id == id && it.dir != former));
}

fn copy_data(cluster: &Cluster, id: NodeId, to: &Path) {
    let copied = Command::new("cp").arg("-a").arg(cluster.data(id)).arg(to).status();
    assert!(copied.unwrap().success());
}

fn grow_to_three(cluster: &mut Cluster) {
    for id in [2, 3] {
        cluster.join_voter(id, 1);
    }
}

#[track_caller]
fn verify(cluster: &Cluster, code: i32, verdict: &str) {
    let output = cluster.run(&["verify"]);
    assert!(text(&output.stdout).starts_with(verdict), "{output:?}");
    assert_eq!(output.status.code(), Some(code));
}

#[test]
fn verify_finds_a_diverged_leader_which_is_rebuilt_only_once_a_majority_agrees() {
    let mut cluster = Cluster::start_settled(3);
    let former = cluster.dir_of(3, 1);
    verify(&cluster, 0, "equal");
    corrupt(&mut cluster, 3);
    make_leader(&cluster, 3);
    // Node 2 has to catch up from the log later: a snapshot would copy the leader's wrong state.
    cluster.await_report(3, |it| it.members.iter().all(|member| member.matched == it.last_index));
    cluster.kill([2]).unwrap();
    verify(&cluster, 1, "different");
    cluster.await_that("doctor reports it", || cluster.doctor().contains("had different data"));
    assert_eq!(cluster.dir_of(3, 1), former);
    cluster.clerk().put("both", "still serve").unwrap();

    cluster.restart([2]).unwrap();
    await_rebuilt(&cluster, 3, former);
    verify(&cluster, 0, "equal");
    assert_eq!(cluster.clerk().get("k").unwrap().unwrap(), "right");
    cluster.kill([2]).unwrap();
    verify(&cluster, 3, "incomplete");
}

#[test]
fn a_diverged_leader_and_a_copy_of_its_snapshot_do_not_outvote_the_correct_replica() {
    let mut cluster = Cluster::start_settled(3);
    let correct = cluster.dir_of(1, 3);
    cluster.kill([2]).unwrap();
    corrupt(&mut cluster, 3);
    make_leader(&cluster, 3);
    cluster.restart([2]).unwrap();
    let clerk = cluster.clerk();
    let gauge_of = |id, name| {
        let status = clerk.status_of(&cluster.address(id).to_string());
        status.ok()?.gauge(name)
    };
    cluster.await_that("node 2 installs the snapshot", || {
        gauge_of(2, gauge::VERIFY_COPIED) == Some(1)
    });
    // A quarantined replica would not live to make the second comparison.
    for round in 1..=2 {
        clerk.checkpoint().unwrap();
        cluster.await_that("the correct replica goes on comparing", || {
            gauge_of(1, gauge::VERIFY_MISMATCHES) == Some(round)
                && gauge_of(1, gauge::VERIFY_DIFFERING) == Some(2)
        });
    }
    assert_eq!(cluster.dir_of(1, 3), correct);
    make_leader(&cluster, 1);
    assert_eq!(clerk.get("k").unwrap().unwrap(), "right");
}

#[test]
fn the_periodic_comparison_finds_a_diverged_replica_which_is_rebuilt() {
    let mut cluster = Cluster::start_with(3, &["--verify-interval", "2"]);
    cluster.settle();
    let former = cluster.dir_of(3, 1);
    corrupt(&mut cluster, 3);
    let said = cluster.node(3).line("is set aside");
    assert!(said.contains("keeps nothing"), "the wrong snapshot is kept: {said}");
    await_rebuilt(&cluster, 3, former);
    make_leader(&cluster, 3);
    assert_eq!(cluster.clerk().get("k").unwrap().unwrap(), "right");
}

#[test]
fn a_diverged_bank_is_reported_and_restored_from_a_chosen_replica() {
    let mut cluster = Cluster::of::<BankMachine>(3, &[]);
    corrupt(&mut cluster, 3);
    make_leader(&cluster, 3);
    // `doctor` runs first, because it could otherwise just repeat the result of `verify`.
    let said = cluster.doctor();
    assert!(said.contains("replicas had different data"), "{said}");
    assert!(said.contains("correct the program"), "{said}");
    verify(&cluster, 1, "different");
    assert_eq!(cluster.client().get("k").unwrap().unwrap(), "wrong");
    let file = cluster.dir().join("backup");
    let output = cluster.run(&["backup", file.to_str().unwrap(), "--node", "1"]);
    assert!(output.status.success(), "{output:?}");
    cluster.kill(1..=3).unwrap();
    cluster.restore(&file, 1..=3);
    cluster.restart(1..=3).unwrap();
    cluster.settle();
    assert_eq!(cluster.client().get("k").unwrap().unwrap(), "right");
    verify(&cluster, 0, "equal");
}

fn a_rolled_back_directory_never_votes_again<S: Subject>() {
    // Only the leader that holds the acknowledgement can notice, so it has to stay in office.
    let election = STEADY.as_millis().to_string();
    let mut cluster = Cluster::of::<S>(3, &["--election-ms", &election]);
    let leader = cluster.leader();
    let id = leader % 3 + 1;
    let (former, copy) = (cluster.dir_of(id, leader), cluster.dir().join("copy"));
    cluster.kill([id]).unwrap();
    copy_data(&cluster, id, &copy);
    cluster.restart([id]).unwrap();
    let index = put(&cluster, "v");
    cluster.await_report(leader, |report| report.members.iter().all(|it| it.matched >= index));
    cluster.kill([id]).unwrap();
    cluster.lose_data(id).unwrap();
    fs::rename(&copy, cluster.data(id)).unwrap();
    cluster.launch([id]).unwrap();
    assert_eq!(cluster.end(id).unwrap().status.code(), Some(4));
    assert!(cluster.data(id).join("quarantine").exists(), "nothing is recorded");

    cluster.kill([leader]).unwrap();
    let alone = cluster.command(id).arg("--no-rejoin").output().unwrap();
    assert_eq!(alone.status.code(), Some(4), "{alone:?}");
    cluster.restart([leader]).unwrap();
    assert_eq!(cluster.client().get("k").unwrap().unwrap(), "v");
    cluster.restart([id]).unwrap();
    await_rebuilt(&cluster, id, former);
}
on_store_and_bank!(a_rolled_back_directory_never_votes_again);

fn a_sole_founder_that_lost_its_directory_does_not_stay_a_second_cluster<S: Subject>() {
    let mut cluster = Cluster::of::<S>(1, &[]);
    cluster.client().put("k", "v").unwrap();
    grow_to_three(&mut cluster);
    let former = cluster.dir_of(1, 2);
    cluster.kill([1]).unwrap();
    cluster.lose_data(1).unwrap();
    cluster.launch([1]).unwrap();
    let end = cluster.end(1).expect("the second cluster goes on");
    assert_eq!(end.status.code(), Some(4));

    cluster.kill([2, 3]).unwrap();
    cluster.launch([1]).unwrap();
    cluster.node(1).line("start the node with --join");
    assert_eq!(cluster.end(1).unwrap().status.code(), Some(4));
    cluster.lay_out_joiner(1, &[2]).unwrap();
    cluster.choose_program(1);
    cluster.restart(1..=3).unwrap();
    await_rebuilt(&cluster, 1, former);
    assert_eq!(cluster.client().get("k").unwrap().unwrap(), "v");
}
on_store_and_bank!(a_sole_founder_that_lost_its_directory_does_not_stay_a_second_cluster);

fn a_sole_voter_on_an_older_copy_does_not_merge_with_the_cluster_that_grew_from_it<S: Subject>() {
    let mut cluster = Cluster::of::<S>(1, &[]);
    let copy = cluster.dir().join("copy");
    cluster.kill([1]).unwrap();
    copy_data(&cluster, 1, &copy);
    cluster.restart([1]).unwrap();
    cluster.client().put("k", "first").unwrap();
    grow_to_three(&mut cluster);
    cluster.await_members(2, |now| !now.is_joint() && now.voters().count() == 3);
    cluster.kill(1..=3).unwrap();

    // The second put gets the term and the index of the first.
    cluster.lose_data(1).unwrap();
    fs::rename(&copy, cluster.data(1)).unwrap();
    cluster.restart([1]).unwrap();
    cluster.client().put("k", "second").unwrap();
    cluster.restart([2, 3]).unwrap();
    let end = cluster.end(1).expect("the two logs are taken for equal");
    assert_eq!(end.status.code(), Some(4));
    assert_eq!(cluster.client().get("k").unwrap().unwrap(), "first");

    cluster.kill([2, 3]).unwrap();
    cluster.launch([1]).unwrap();
    cluster.node(1).line("save them with kvnode backup");
    assert_eq!(cluster.end(1).unwrap().status.code(), Some(4));

    let (data, file) = (cluster.data(1), cluster.dir().join("backup"));
    let output = kvnode().arg("backup").args([&data, &file]).output().unwrap();
    if S::IS_BANK {
        // kvnode cannot execute the bank's log, so the errors must lead the user to the library.
        assert!(text(&output.stderr).contains("offline::back_up"), "{output:?}");
        let mut options = offline::Options::default();
        let error = offline::back_up(&data, &file, S::empty(), &options).unwrap_err();
        assert!(error.to_string().contains("allows_incomplete"), "{error}");
        options.allows_incomplete = true;
        offline::back_up(&data, &file, S::empty(), &options).unwrap();
    }
    cluster.restore_as(&file, &[1], [1]);
    cluster.restart([1]).unwrap();
    assert_eq!(cluster.client().get("k").unwrap().unwrap(), "second");
}
on_store_and_bank!(a_sole_voter_on_an_older_copy_does_not_merge_with_the_cluster_that_grew_from_it);

fn doctor_reports_an_old_cluster_that_runs_beside_a_restored_node<S: Subject>() {
    let mut cluster = Cluster::of::<S>(1, &[]);
    let backup = cluster.back_up("backup");
    grow_to_three(&mut cluster);
    cluster.await_members(2, |now| !now.is_joint() && now.voters().count() == 3);
    cluster.kill([1]).unwrap();
    cluster.restore_as(&backup, &[1], [1]);
    cluster.restart([1]).unwrap();
    cluster.node(1).line("two clusters accept writes");
    cluster.await_that("doctor reports it", || {
        cluster.doctor().contains("the old cluster still runs")
    });
}
on_store_and_bank!(doctor_reports_an_old_cluster_that_runs_beside_a_restored_node);

fn a_node_whose_committed_log_is_contradicted_keeps_it_and_does_not_start_again<S: Subject>() {
    let mut cluster = Cluster::of::<S>(3, &[]);
    make_leader(&cluster, 1);
    let index = put(&cluster, "v");
    cluster.kill([2, 3]).unwrap();
    let prev = EntryId { term: 100, index };
    let next =
        Entry { id: EntryId { index: index + 1, ..prev }, time_ms: 0, payload: Payload::Empty };
    let _connection = append_as_node_2(&cluster, prev, next);
    let end = cluster.end(1).unwrap();
    assert_eq!(end.status.code(), Some(4), "nothing is recorded: {end:#?}");
    cluster.restart([2, 3]).unwrap();
    cluster.launch([1]).unwrap();
    cluster.node(1).line("is committed here");
    assert_eq!(cluster.end(1).unwrap().status.code(), Some(4));
}
on_store_and_bank!(a_node_whose_committed_log_is_contradicted_keeps_it_and_does_not_start_again);
