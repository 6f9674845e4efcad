//! `kvcli restore`: selecting keys, the dry run, the question, limits and function libraries.

use raftkv::kv::{Life, MAX_STEPS};

use super::terminal::Terminal;
use super::{DONE, NO};
use crate::common::processes::{Cluster, text};
use crate::processes::migration::{check, import};

#[test]
fn restore_names_a_key_beyond_the_limits_and_restores_the_others() {
    let source = Cluster::start(1);
    let clerk = source.clerk();
    let txn = (0..MAX_STEPS).fold(clerk.txn(), |txn, n| txn.put(n.to_string(), "v"));
    txn.commit().unwrap();
    clerk.put("5 large", [b'x'; 2000]).unwrap();
    clerk.put_with("longest ttl", "v", Life::For(u64::MAX)).unwrap();
    let file = source.dir().join("backup");
    let file = file.to_str().unwrap();
    assert_eq!(source.run(&["backup", file]).status.code(), DONE);

    let target = Cluster::start_with(1, &["--max-value-bytes", "1000"]);
    let output = target.run(&["restore", file]);
    assert_eq!(output.status.code(), NO, "{output:?}");
    let error = text(&output.stderr);
    assert!(error.contains("\"5 large\"") && error.contains("max_value_bytes"), "{error}");
    assert_eq!(target.clerk().delete_prefix(""), Ok(MAX_STEPS as u64 + 1));
}

/// Sets `config/mode` in the databases 0 and 3.
fn set_modes(cluster: &Cluster, value: &str) {
    let line = |db| format!("{{\"key\":\"config/mode\",\"db\":{db},\"value\":\"{value}\"}}\n");
    let lines = line(0) + &line(3);
    assert!(import(cluster, &[], lines.as_bytes()).status.success());
}

fn modes(cluster: &Cluster) -> [String; 2] {
    ["0", "3"].map(|db| {
        let output = cluster.run(&["get", "config/mode", "--db", db]);
        text(&output.stdout).trim_end().to_owned()
    })
}

/// Both modes are `old` in the backup, and `new` in the cluster.
fn changed_after_backup() -> (Cluster, String) {
    let cluster = Cluster::start(1);
    set_modes(&cluster, "old");
    let file = cluster.back_up("backup").to_str().unwrap().to_owned();
    set_modes(&cluster, "new");
    (cluster, file)
}

#[test]
fn restore_with_db_leaves_the_other_databases_and_a_dry_run_all() {
    let (cluster, file) = changed_after_backup();
    let restore = |words: &[&str]| cluster.run(&[&["restore", &file], words].concat());
    let plan = "valid=2 leased=0 overwritten=2 databases=0,3";
    check(&restore(&["--prefix=config/", "--dry-run"]), 0, plan, &[]);
    for (words, error) in [
        (&["--prefix=confog/"][..], "no key with the prefix confog/"),
        (&["config"], "no key config."),
        (&["--db=2"], "no key in database 2, only in databases 0, 3"),
    ] {
        check(&restore(words), 1, "", &[error]);
    }
    assert_eq!(modes(&cluster), ["new", "new"]);
    let one = restore(&["--prefix=config/", "--db=0"]);
    check(&one, 0, "restored=1 leased=0", &[]);
    assert_eq!(modes(&cluster), ["old", "new"]);
}

#[test]
#[ignore = "needs script"]
fn restore_asks_at_a_terminal_before_it_overwrites_keys() {
    let (cluster, file) = changed_after_backup();
    let restore = format!("exec \"$KVCLI\" restore {file}");
    for (typed, code, mode) in [("\n", NO, "new"), ("y\n", DONE, "old")] {
        let mut terminal = Terminal::run(&cluster, &restore);
        terminal.answer("[y/N] ", typed);
        assert_eq!(terminal.exit_code(), code);
        assert_eq!(modes(&cluster), [mode, mode]);
    }
    cluster.clerk().delete("config/mode").unwrap();
    for unasked in ["--db 0", "--yes", "</dev/null"] {
        let line = format!("{restore} {unasked}");
        assert_eq!(Terminal::run(&cluster, &line).exit_code(), DONE, "{line}");
    }
}

#[test]
fn a_restore_over_the_quota_writes_nothing() {
    let cluster = Cluster::start(1);
    let clerk = cluster.clerk();
    let fill = |prefix: &str| {
        for number in 0..6 {
            clerk.put(format!("{prefix}{number}"), vec![b'v'; 100_000]).unwrap();
        }
    };
    fill("a");
    let file = cluster.back_up("backup");
    let restore = ["restore", file.to_str().unwrap()];
    assert!(cluster.run(&["quota", "1MiB"]).status.success());
    // Keys that are overwritten free their memory.
    check(&cluster.run(&restore), 0, "restored=6 leased=0", &[]);
    clerk.delete_prefix("a").unwrap();
    fill("b");
    check(&cluster.run(&restore), 1, "", &["Nothing was written"]);
    assert_eq!(clerk.get("a0"), Ok(None));
}

/// The line of a library in an export.
fn library(name: &str, function: &str) -> String {
    let code = format!("#!lua name={name}\nredis.register_function('{function}', function() end)");
    format!("{{\"library\":{code:?}}}\n")
}

#[test]
fn only_a_whole_restore_restores_function_libraries() {
    let cluster = Cluster::start(1);
    let load = |lines: &str| import(&cluster, &[], lines.as_bytes()).status.success();
    let key = "{\"key\":\"x\",\"value\":\"v\"}\n";
    let exported = || text(&cluster.run(&["export"]).stdout).replace(key, "");
    cluster.clerk().put("x", "v").unwrap();
    let saved = [library("a", "f"), library("b", "g")].concat();
    assert!(load(&saved));
    let file = cluster.back_up("backup");
    let file = file.to_str().unwrap();
    // Function f moves to library b, so a cannot be restored before b.
    let added = library("c", "i");
    let changed = [library("a", "h"), library("b", "f"), added.clone()].concat();
    assert!(load(&changed));

    let one = "restored=1 leased=0";
    for part in ["x", "--prefix=x", "--db=0"] {
        check(&cluster.run(&["restore", file, part]), 0, one, &[]);
        assert_eq!(exported(), changed);
    }
    check(&cluster.run(&["restore", file]), 0, one, &[]);
    assert_eq!(exported(), [saved, added].concat());

    // Function g now belongs to a library that the backup lacks.
    let conflicting = [library("a", "h"), library("b", "j"), library("c", "g")].concat();
    assert!(load(&conflicting));
    let error = "restoring the function libraries failed";
    check(&cluster.run(&["restore", file]), 1, "", &[error]);
    assert_eq!(exported(), conflicting);
}
