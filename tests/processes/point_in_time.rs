//! `kvnode inspect` lists the log, and `backup` and `recover` stop before one of its entries.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::Output;

use super::data_dirs::contents;
use crate::common::processes::{Cluster, kvcli, kvnode, text};

pub fn offline(command: &str, data: &Path, words: &[&str]) -> Output {
    let mut kvnode = kvnode();
    kvnode.arg(command).arg(data).args(words).output().unwrap()
}

/// The log of node 1.
pub fn listed(cluster: &Cluster, words: &[&str]) -> String {
    let output = offline("inspect", &cluster.data(1), words);
    assert!(output.status.success(), "{output:?}");
    text(&output.stdout).into()
}

/// The index and the time of the first entry with this command.
fn find(cluster: &Cluster, command: &str) -> (String, String) {
    let log = listed(cluster, &["--entries"]);
    let line = log.lines().find(|line| line.contains(command));
    let columns: Vec<_> = line.expect(&log).split_whitespace().collect();
    (columns[0].into(), columns[2].into())
}

fn backup(cluster: &Cluster, point: [&str; 2]) -> Result<PathBuf, String> {
    let file = cluster.dir().join("backup");
    let _ = fs::remove_file(&file);
    let words = [file.to_str().unwrap(), point[0], point[1]];
    let output = offline("backup", &cluster.data(1), &words);
    assert_eq!(file.exists(), output.status.success(), "{output:?}");
    match output.status.code() {
        Some(0) => Ok(file),
        Some(2) => Err(text(&output.stderr).into()),
        _ => panic!("{output:?}"),
    }
}

fn keys(file: &Path) -> Vec<String> {
    let output = kvcli().arg("--backup").arg(file).arg("scan").output();
    let key = |line: &str| line.split_whitespace().next().unwrap().to_string();
    text(&output.unwrap().stdout).lines().map(key).collect()
}

fn snapshot(cluster: &Cluster) {
    let output = cluster.run(&["snapshot"]);
    assert!(output.status.success(), "{output:?}");
}

fn now_ms() -> i64 {
    jiff::Timestamp::now().as_millisecond()
}

#[test]
fn the_log_is_listed_with_users_and_commands_and_without_values() {
    let cluster = Cluster::start(1);
    let mut redis = cluster.redis(1);
    let mut add = cluster.cli();
    add.args(["user", "add", "root", "--admin"]);
    let added = add.env("RAFTKV_NEW_PASSWORD", "secret-password").output();
    assert!(added.unwrap().status.success());
    cluster.await_that("the login", || redis.ask("AUTH root secret-password") == "+OK\r\n");
    for command in [
        "SELECT 3",
        r#"EVAL "return redis.call('SET', 'scripted', 'secret')" 0"#,
        "MULTI",
        r#"SET "a\x1b[2J\n" secret"#,
        "FLUSHALL",
        "EXEC",
    ] {
        redis.write(format!("{command}\r\n").as_bytes());
        assert!(!redis.answer().starts_with('-'), "{command}");
    }
    let log = listed(&cluster, &["--entries"]);
    assert!(!log.contains("secret") && !log.contains("argon"), "{log}");
    let (index, _) = find(&cluster, "flushall");
    let one = listed(&cluster, &["--to", &index, "--tail", "1"]);
    let rest = |line: &str| line.split_whitespace().skip(3).collect::<Vec<_>>().join(" ");
    assert_eq!(
        one.lines().skip(1).map(rest).collect::<Vec<_>>(),
        [r#""root" set "a\x1b[2J\n" in database 3"#, r#""root" flushall in database 3"#]
    );
    assert_eq!(listed(&cluster, &["--from", &index, "--to", &index]), one);
    let scripted = r#"set "scripted" in database 3 by a script"#;
    assert!(log.contains(scripted), "{log}");
}

#[test]
fn a_flushall_is_undone_from_the_older_snapshot_and_a_wrong_point_changes_nothing() {
    let mut cluster = Cluster::start(1);
    let mut redis = cluster.redis(1);
    assert_eq!(redis.ask("SET a 1"), "+OK\r\n");
    snapshot(&cluster);
    assert_eq!(redis.ask("SET b 2"), "+OK\r\n");
    let written = now_ms();
    cluster.await_that("the next millisecond", || now_ms() > written);
    assert_eq!(redis.ask("FLUSHALL"), "+OK\r\n");
    assert_eq!(redis.ask("SET c 3"), "+OK\r\n");
    snapshot(&cluster);
    assert_eq!(listed(&cluster, &[]).matches("\nsnapshot ").count(), 2);
    let (index, time) = find(&cluster, "flushall");
    for point in [["--before-index", &index], ["--before-time", &time]] {
        assert_eq!(keys(&backup(&cluster, point).unwrap()), ["a", "b"]);
    }

    cluster.kill([1]).unwrap();
    let (data, before) = (cluster.data(1), contents(&cluster.data(1)));
    for (point, problem) in [
        (["--before-index", "1"], "the earliest point is before entry"),
        (["--before-index", "99999"], "it has no entry 99999"),
        (["--before-time", "2001-01-01T00:00Z"], "the earliest point"),
        (["--before-time", "2999-01-01T00:00Z"], "no entry is from"),
        (["--before-time", "2001-01-01 00:00"], "with a zone"),
    ] {
        let refused = offline("recover", &data, &["--yes", point[0], point[1]]);
        assert_eq!(refused.status.code(), Some(2), "{refused:?}");
        assert!(text(&refused.stderr).contains(problem), "{refused:?}");
        assert!(contents(&data) == before, "{point:?} changed the directory");
    }
    let done = offline("recover", &data, &["--yes", "--before-index", &index]);
    let cut = format!("first cut  entry {index}, time {time}, user anonymous: flushall");
    assert!(text(&done.stdout).contains(&cut), "{done:?}");
    assert!(contents(&data.join("before-recover")) == before);
    cluster.restart([1]).unwrap();
    let clerk = cluster.clerk();
    assert_eq!(clerk.get("b"), Ok(Some("2".into())));
    assert_eq!(clerk.get("c"), Ok(None));

    // The old files lead to a later point.
    cluster.kill([1]).unwrap();
    let later = cluster.dir().join("later.backup");
    let later = later.to_str().unwrap();
    assert!(offline("backup", &data.join("before-recover"), &[later]).status.success());
    let lost = Cluster::not_started(2);
    let unused = [1, 2].map(|id| lost.address(id));
    let members = format!("1={},2={},3={}", cluster.address(1), unused[0], unused[1]);
    let settings =
        ["--replace", "--data", data.to_str().unwrap(), "--id", "1", "--cluster", &members];
    assert!(offline("restore", later.as_ref(), &settings).status.success());
    assert!(offline("recover", &data, &["--yes"]).status.success());
    cluster.restart([1]).unwrap();
    assert_eq!(cluster.clerk().get("c"), Ok(Some("3".into())));
}

#[test]
fn a_point_before_the_log_is_refused_with_the_earliest_one() {
    let mut cluster = Cluster::start(1);
    cluster.clerk().put("old", "value").unwrap();
    // A restored directory has a snapshot, and no log before it.
    let file = cluster.back_up("whole");
    cluster.kill([1]).unwrap();
    cluster.restore(&file, [1]);
    cluster.restart([1]).unwrap();
    cluster.clerk().put("new", "value").unwrap();
    let (first, _) = find(&cluster, "the start of a term");
    let refused = backup(&cluster, ["--before-index", "2"]).unwrap_err();
    let earliest = format!("the earliest point is before entry {first}.");
    assert!(refused.contains(&earliest), "{refused}");
    let file = backup(&cluster, ["--before-index", &first]).unwrap();
    assert_eq!(keys(&file), ["old"]);
}

/// Native writes carry no wall clock, and cluster time stands still while the node is down.
#[test]
fn the_times_of_native_writes_follow_the_wall_clock_across_a_restart() {
    let mut cluster = Cluster::start(1);
    let mut times = Vec::new();
    for key in ["a", "b"] {
        let (clerk, began) = (cluster.clerk(), now_ms());
        clerk.put(key, "value").unwrap();
        let command = format!("put \"{key}\"");
        cluster.await_that("the write is listed with its time", || {
            let time = find(&cluster, &command).1.parse::<jiff::Timestamp>();
            time.is_ok_and(|time| (began - 10..now_ms()).contains(&time.as_millisecond()))
        });
        cluster.stop(1).unwrap();
        times.push(find(&cluster, &command).1);
        cluster.restart([1]).unwrap();
    }
    let point = ["--before-time", &times[1]];
    assert_eq!(keys(&backup(&cluster, point).unwrap()), ["a"]);

    // The cluster's clock is in the log.
    cluster.stop(1).unwrap();
    fs::remove_file(cluster.data(1).join("clock")).unwrap();
    assert_eq!(keys(&backup(&cluster, point).unwrap()), ["a"]);
}
