//! Backups that kvcli makes of a running cluster, over the network.

mod archive;
mod check;
mod offline;
mod pipes;
pub mod scheduled;
mod undo;

use std::fs;
use std::process::{Command, Output};
use std::thread;

use crate::common::processes::{Cluster, kvcli, kvnode, text};

fn said(command: &mut Command) -> String {
    let output = command.output().unwrap();
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    text(&output.stdout).to_string()
}

fn refused(output: &Output, code: i32, message: &str) {
    assert_eq!(output.status.code(), Some(code), "{output:?}");
    assert!(text(&output.stderr).contains(message), "{output:?}");
}

#[test]
fn a_backup_over_the_network_has_every_write_acknowledged_before_it() {
    let cluster = Cluster::start(3);
    let clerk = cluster.clerk();
    let value = "x".repeat(10_000);
    for key in 0..500 {
        clerk.put(format!("large/{key:03}"), value.clone()).unwrap();
    }
    // The first backup may precede the first addition.
    clerk.put("count", "0").unwrap();
    thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let clerk = cluster.clerk();
            (1..=300).for_each(|sum| assert_eq!(clerk.add("count", 1), Ok(sum)));
        });
        let mut number = 0;
        while !writer.is_finished() {
            number += 1;
            let file = cluster.dir().join(format!("backup-{number}"));
            let before = clerk.get("count").unwrap().map_or(0, |it| parsed(&it));
            said(cluster.cli().arg("backup").arg(&file));
            let after = clerk.get("count").unwrap().map_or(0, |it| parsed(&it));
            let there = said(kvcli().arg("--backup").arg(&file).args(["get", "count"]));
            let there = there.trim().parse().unwrap_or(0);
            assert!((before..=after).contains(&there), "{before} {there} {after}");
            let all = said(kvcli().arg("--backup").arg(&file).args(["scan", "large/499"]));
            assert_eq!(all.trim(), format!("large/499 {value}"));
            fs::remove_file(file).unwrap();
        }
    });
}

fn parsed(bytes: &[u8]) -> u64 {
    text(bytes).parse().unwrap()
}

#[test]
fn a_backup_can_be_read_and_its_keys_restored_to_the_cluster() {
    let cluster = Cluster::start(3);
    for words in ["put a 1", "put b/1 x --ttl 1h", "put b/2 y", "lease grant 1h"] {
        said(cluster.cli().args(words.split(' ')));
    }
    let lease = said(cluster.cli().args(["lease", "list"]));
    let lease = lease.split(['=', ' ']).nth(1).unwrap();
    said(cluster.cli().args(["put", "owner", "me", "--lease", lease]));
    let file = cluster.dir().join("backup");
    let made = said(cluster.cli().arg("backup").arg(&file).args(["--node", "2"]));
    assert!(made.ends_with(" node=2\n"), "{made}");
    let again = cluster.cli().arg("backup").arg(&file).output().unwrap();
    refused(&again, 2, "it already exists");

    let backup = |words: &str| {
        let mut command = kvcli();
        command.arg("--backup").arg(&file).args(words.split(' '));
        command
    };
    assert_eq!(said(&mut backup("scan")), "a 1\nb/1 x\nb/2 y\nowner me\n");
    let write = backup("put a 2").output().unwrap();
    refused(&write, 1, "a backup is read-only");

    said(cluster.cli().args(["put", "a", "2"]));
    said(cluster.cli().args(["delete", "b/1", "b/2", "owner"]));
    let restore = |words: &[&str]| {
        let mut command = cluster.cli();
        said(command.arg("restore").arg(&file).args(words))
    };
    assert_eq!(restore(&["b/2"]), "restored=1 leased=0\n");
    assert_eq!(restore(&["--prefix", "b/"]), "restored=2 leased=0\n");
    let present = |words: &str| said(cluster.cli().args(words.split(' ')));
    assert_eq!(present("scan"), "a 2\nb/1 x\nb/2 y\n");
    assert!(present("ttl b/1").starts_with("35"), "{}", present("ttl b/1"));
    assert_eq!(restore(&[]), "restored=3 leased=1\n");
    assert_eq!(present("scan"), "a 1\nb/1 x\nb/2 y\n");
}

#[test]
fn a_restore_of_the_missing_keys_changes_no_other_key_and_is_audited() {
    let cluster = Cluster::start(1);
    let (mut client, element) = (cluster.redis(1), "x".repeat(200_000));
    let mut each = |commands: &[&str]| {
        let replies = commands.iter().map(|it| client.ask(it));
        replies.collect::<String>().replace("\r\n", " ")
    };
    for name in ["lost", "saved"] {
        let large = format!("rpush {name}:large {element} {element} {element}");
        each(&[&format!("set {name}:string old"), &format!("sadd {name}:set old"), &large]);
        each(&[&format!("expire {name}:set 5000")]);
    }
    let file = cluster.back_up("backup");
    each(&["del lost:string lost:set lost:large", "set saved:string new", "sadd saved:set new"]);
    each(&["lpop saved:large"]);
    // There is room for the lost list, but not for a second copy of the kept one.
    said(cluster.cli().args(["quota", "1200000"]));
    let restore = |more: &[&str]| said(cluster.cli().arg("restore").arg(&file).args(more));
    let plan = "valid=3 leased=0 overwritten=0 databases=0 existing=3\n";
    assert_eq!(restore(&["--missing", "--dry-run"]), plan);
    assert_eq!(restore(&["--missing"]), "restored=3 leased=0 existing=3\n");
    let lost = each(&["get lost:string", "scard lost:set", "llen lost:large", "persist lost:set"]);
    assert_eq!(lost, "$3 old :1 :3 :1 ");
    let kept = each(&["get saved:string", "scard saved:set", "llen saved:large", "dbsize"]);
    assert_eq!(kept, "$3 new :2 :2 :6 ");
    cluster.await_that("one audit record", || {
        let log = fs::read_to_string(cluster.log(1)).unwrap();
        let is_restore = |line: &&str| line.contains("event=restore outcome=started");
        let records = Vec::from_iter(log.lines().filter(is_restore));
        matches!(records[..], [it] if it.contains("action=keys keys=6") && it.contains(" index="))
    });
}

#[test]
fn a_new_cluster_is_created_from_a_network_backup() {
    let old = Cluster::start(3);
    old.clerk().put("k", "v").unwrap();
    let file = old.dir().join("backup");
    said(old.cli().arg("backup").arg(&file));
    let new = Cluster::start_as(1, |new| {
        let member = format!("1={}", new.address(1));
        let mut command = kvnode();
        command.arg("restore").arg(&file).arg("--data");
        said(command.arg(new.data(1)).args(["--id", "1", "--cluster", &member]));
    });
    assert_eq!(new.clerk().get("k"), Ok(Some("v".into())));
}

#[test]
fn a_backup_that_cannot_be_made_leaves_no_file() {
    let mut cluster = Cluster::start(3);
    cluster.clerk().put("k", "v").unwrap();
    let file = cluster.dir().join("backup");
    let backup = |cluster: &Cluster, words: &[&str]| {
        let mut command = cluster.cli();
        command.args(["--timeout", "3s", "backup"]).arg(&file);
        command.args(words).output().unwrap()
    };
    refused(&backup(&cluster, &["--node", "9"]), 3, "no answer from node 9 with all changes");
    let leader = cluster.leader();
    let others = cluster.ids().into_iter().filter(|id| *id != leader);
    cluster.kill(others.collect::<Vec<_>>()).unwrap();
    assert_eq!(backup(&cluster, &[]).status.code(), Some(3));
    assert!(!file.exists() && !file.with_extension("new").exists());
    let missing = kvcli().args(["--backup", "/nowhere/backup", "get", "k"]).output();
    refused(&missing.unwrap(), 2, "cannot open /nowhere/backup: No such file");
}
