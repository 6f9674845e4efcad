//! Founders that are missing, late, or start with different data.

use std::fs;
use std::time::Duration;

use raftkv::client::Kind;
use raftkv::testkit::{Cable, Quality};

use crate::common::processes::{Cluster, text};
use crate::common::subject::{Subject, on_store_and_bank};

fn founders_with_different_data_form_no_cluster_and_report_their_origins<S: Subject>() {
    let mut cluster = Cluster::of::<S>(3, &[]);
    let older = cluster.back_up("older");
    cluster.client().put("k", "v").unwrap();
    let newer = cluster.back_up("newer");
    for others in ["started empty", "was restored from backup"] {
        cluster.kill(1..=3).unwrap();
        cluster.restore(&newer, [1]);
        cluster.restore(&older, [2, 3]);
        if others == "started empty" {
            (2..=3).for_each(|id| cluster.lose_data(id).unwrap());
        }
        cluster.restart(1..=3).unwrap();
        let client = cluster.client_over(cluster.clerk_for(Duration::from_secs(3)));
        let put = client.put("new", "v");
        assert_eq!(put.expect_err("unequal founders serve").kind(), Kind::Unavailable);
        for said in [cluster.node(1).line(&format!("node 2 {others}")), cluster.doctor()] {
            assert!(said.contains("node 1 was restored from backup"), "{said}");
            assert!(said.contains(&format!("node 2 {others}")), "{said}");
        }
    }
    // The advice works.
    cluster.kill(1..=3).unwrap();
    cluster.restore(&newer, 1..=3);
    cluster.restart(1..=3).unwrap();
    assert_eq!(cluster.client().get("k").unwrap().unwrap(), "v");
}
on_store_and_bank!(founders_with_different_data_form_no_cluster_and_report_their_origins);

#[test]
fn four_empty_founders_wait_beside_a_restored_one() {
    let mut cluster = Cluster::start_settled(5);
    cluster.clerk().put("k", "v").unwrap();
    let backup = cluster.back_up("backup");
    cluster.kill(1..=5).unwrap();
    cluster.restore(&backup, [1]);
    (2..=5).for_each(|id| cluster.lose_data(id).unwrap());
    cluster.restart([1]).unwrap();
    cluster.restart(2..=5).unwrap();
    let read = cluster.clerk_for(Duration::from_secs(3)).get("k");
    assert!(read.is_err(), "empty founders serve beside a restored one");
    assert!(cluster.doctor().contains("node 1 was restored from backup"));

    cluster.kill(2..=5).unwrap();
    cluster.restore(&backup, 2..=5);
    cluster.restart(2..=5).unwrap();
    assert_eq!(cluster.clerk().get("k").unwrap().unwrap(), "v");
}

fn a_restored_node_stays_out_of_a_running_cluster_and_doctor_names_it<S: Subject>() {
    let mut cluster = Cluster::of::<S>(3, &[]);
    let (backup, seat) = (cluster.back_up("backup"), cluster.dir_of(3, 1));
    cluster.kill([3]).unwrap();
    cluster.restore(&backup, [3]);
    cluster.restart([3]).unwrap();
    cluster.node(3).line("start it on an empty data directory");
    cluster.await_that("doctor names node 3", || {
        cluster.doctor().contains("node 3 has a different history")
    });
    assert_eq!(cluster.dir_of(3, 1), seat);
}
on_store_and_bank!(a_restored_node_stays_out_of_a_running_cluster_and_doctor_names_it);

fn four_restored_founders_ignore_an_old_fifth_node_and_admit_it_once_it_is_restored<S: Subject>() {
    let mut cluster = Cluster::of::<S>(5, &[]);
    let backup = cluster.back_up("backup");
    cluster.client().put("lost", "v").unwrap();
    cluster.kill(1..=4).unwrap();
    cluster.restore(&backup, 1..=4);
    cluster.restart(1..=4).unwrap();
    cluster.node(5).line("different initial data");
    cluster.kill([5]).unwrap();
    assert_eq!(cluster.client().get("lost").unwrap(), None);
    cluster.restore(&backup, [5]);
    cluster.restart([5]).unwrap();
    cluster.await_members(5, |now| now.voters().any(|it| it.id == 5 && it.dir.is_some()));
}
on_store_and_bank!(
    four_restored_founders_ignore_an_old_fifth_node_and_admit_it_once_it_is_restored
);

fn a_restored_founder_that_is_admitted_too_late_joins_by_itself<S: Subject>() {
    let mut cluster = Cluster::of::<S>(3, &[]);
    let backup = cluster.back_up("backup");
    cluster.kill(1..=3).unwrap();
    cluster.restore(&backup, 1..=3);
    // Node 1 reaches node 2 only. One witness is too few, so the others go on without it.
    let cable = Cable::default();
    cable.set(Quality::waiting());
    cluster.link(1, 3, &cable).unwrap();
    // Node 3 never campaigns, so the leader is one that node 1 can answer.
    cluster.give(3, &["--election-ms", "30000"]);
    cluster.restart(1..=3).unwrap();
    cluster.node(1).line("this node must join it");
    cable.set(Quality::default());
    cluster.await_members(2, |now| now.voters().any(|it| it.id == 1 && it.dir.is_some()));
}
on_store_and_bank!(a_restored_founder_that_is_admitted_too_late_joins_by_itself);

fn two_restores_of_one_backup_that_each_leave_out_a_node_stay_apart<S: Subject>() {
    let mut cluster = Cluster::of::<S>(5, &[]);
    let backup = cluster.back_up("backup");
    cluster.kill(1..=5).unwrap();
    cluster.restore(&backup, [1, 2, 3, 5]);
    cluster.restart([1, 2, 3, 5]).unwrap();
    cluster.client().put("k", "first restore").unwrap();
    cluster.await_members(3, |now| !now.is_founding());
    cluster.kill([1, 2, 3, 5]).unwrap();
    cluster.restore(&backup, [1, 2, 4, 5]);
    cluster.restart([3, 4]).unwrap();
    for id in [3, 4] {
        cluster.node(id).line("two restores of one backup");
    }
    cluster.restart([1, 2, 5]).unwrap();
    assert_eq!(cluster.client().get("k").unwrap(), None);
    assert_eq!(cluster.dir_of(3, 1), None);
}
on_store_and_bank!(two_restores_of_one_backup_that_each_leave_out_a_node_stay_apart);

#[test]
fn four_of_five_founders_serve_logins_and_all_commands() {
    let mut cluster = Cluster::not_started(5);
    let file = cluster.dir().join("password");
    fs::write(&file, "secret\n").unwrap();
    (1..=5).for_each(|id| cluster.give(id, &["--admin-password-file", file.to_str().unwrap()]));
    cluster.restart(1..=4).unwrap();
    for words in [&["incr", "n"][..], &["member", "remove", "5"]] {
        let mut cli = cluster.cli();
        cli.env("RAFTKV_USER", "admin").env("RAFTKV_PASSWORD", "secret");
        let output = cli.args(words).output().unwrap();
        assert!(output.status.success(), "{output:?}");
    }
}

#[test]
fn a_removed_node_is_added_again_after_a_restart() {
    let mut cluster = Cluster::start_settled(3);
    cluster.await_that("the members are stored", || cluster.data(3).join("members").exists());
    cluster.change(&["remove", "3"]);
    cluster.kill([3]).unwrap();
    // A leader still sends its commit index to a node that has just left.
    cluster.await_report(cluster.leader(), |report| report.members.iter().all(|it| it.id != 3));
    cluster.restart([3]).unwrap();
    cluster.change(&["add", &format!("3={}", cluster.address(3))]);
    cluster.kill([1]).unwrap();
    cluster.clerk().put("k", "v").unwrap();
}

#[test]
fn a_failed_write_of_the_members_file_is_retried() {
    let cluster = Cluster::start_settled(3);
    let (file, obstacle) = (cluster.data(1).join("members"), cluster.data(1).join("members.new"));
    cluster.await_that("the members are stored", || {
        file.exists() && fs::create_dir(&obstacle).is_ok()
    });
    let before = fs::read(&file).unwrap();
    cluster.change(&["remove", "3"]);
    cluster.await_that("a write fails", || {
        fs::read_to_string(cluster.log(1)).unwrap().contains("cannot record the members")
    });
    // Node 1 has applied the last configuration by the time it takes part in a verification.
    assert!(cluster.run(&["verify"]).status.success());
    fs::remove_dir(&obstacle).unwrap();
    cluster.await_that("the write is retried", || fs::read(&file).unwrap() != before);
}

#[test]
fn a_write_says_that_a_new_or_restored_cluster_needs_its_missing_founder() {
    let await_error = |cluster: &Cluster, advice: &str| {
        cluster.await_that(advice, || {
            let output = cluster.run(&["--timeout", "1s", "put", "k", "v"]);
            assert_eq!(output.status.code(), Some(3), "{output:?}");
            text(&output.stderr).contains(advice)
        });
    };

    let mut cluster = Cluster::not_started(3);
    cluster.restart(1..=2).unwrap();
    await_error(&cluster, "A new cluster needs all its initial members: kvcli status shows");

    cluster.restart([3]).unwrap();
    cluster.settle();
    let backup = cluster.back_up("backup");
    cluster.kill(1..=3).unwrap();
    cluster.restore(&backup, 1..=3);
    cluster.restart(1..=2).unwrap();
    await_error(&cluster, "A restored cluster needs all its initial members");
}
