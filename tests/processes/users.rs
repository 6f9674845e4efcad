//! Users and their rights, with the programs that people have.

mod audit;
mod joining;
mod logins;
mod reserved;
mod rotation;
mod sentinel;
mod stale;

use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::process::{Command, Output, Stdio};
use std::time::{Duration, Instant};

use raftkv::client::{Clerk, Options};
use raftkv::raft::NodeId;

use crate::common::processes::{Cluster, text};

/// `kvcli` as this user, whose password is `NAME's`.
fn as_user(mut command: Command, user: &str) -> Command {
    command.env("RAFTKV_USER", user);
    command.env("RAFTKV_PASSWORD", format!("{user}'s"));
    command
}

/// Runs `kvcli` with these words, separated by blanks.
fn run(cluster: &Cluster, user: &str, words: &str) -> Output {
    let mut command = as_user(cluster.cli(), user);
    command.args(words.split(' ')).output().unwrap()
}

#[track_caller]
fn assert_done(output: &Output) {
    assert!(output.status.success(), "{output:?}");
}

#[track_caller]
fn assert_no(output: &Output, why: &str) {
    let said = text(&output.stderr);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(said.contains(why), "{said}");
}

/// Adds a user as `root`, or without anybody if there is no user yet.
fn add(cluster: &Cluster, user: &str, rights: &[&str]) -> Output {
    let mut command = match user {
        "root" => cluster.cli(),
        _ => as_user(cluster.cli(), "root"),
    };
    command.env("RAFTKV_NEW_PASSWORD", format!("{user}'s"));
    let output = command.args(["user", "add", user]).args(rights);
    output.output().unwrap()
}

/// A cluster with the administrator `root` and with `ann`, who may write what begins with `a/`.
fn start(size: u64) -> Cluster {
    let cluster = Cluster::start(size);
    assert_done(&add(&cluster, "root", &["--admin"]));
    assert_done(&add(&cluster, "ann", &["--write", "a/"]));
    cluster
}

#[test]
fn the_first_user_is_an_administrator_and_ends_anonymous_access() {
    let cluster = Cluster::start(3);
    assert_done(&cluster.run(&["put", "a/1", "before"]));
    let listed = cluster.run(&["-o", "table", "user", "list"]);
    assert!(text(&listed.stdout).contains("anonymous clients have full access"));
    assert_no(&add(&cluster, "root", &["--write", ""]), "the first one must be an administrator");
    assert_no(&add(&cluster, "root", &["--admin", "--certificate"]), "locked out");
    let added = add(&cluster, "root", &["--admin"]);
    assert_done(&added);
    assert!(text(&added.stderr).contains("all clients must now log in"));
    for words in ["get a/1", "put a/1 x", "status", "user list", "member list", "bench"] {
        let words: Vec<_> = words.split(' ').collect();
        assert_no(&cluster.run(&words), "served here (hint: start kvcli with --user NAME");
    }
    assert_eq!(text(&run(&cluster, "root", "get a/1").stdout), "before");
    assert_done(&add(&cluster, "ann", &[]));
    assert_no(&add(&cluster, "ann", &[]), "user \"ann\" already exists");
}

#[test]
fn user_rights_are_enforced_whichever_node_is_asked_first() {
    let mut cluster = start(3);
    let by = |cluster: &Cluster, id: NodeId, words: &[&str]| {
        let mut command = as_user(cluster.cli_by(&[id]), "ann");
        command.args(words).output().unwrap()
    };
    let check = |cluster: &Cluster| {
        for id in cluster.ids() {
            assert_done(&by(cluster, id, &["put", "a/1", "x"]));
            let denied = by(cluster, id, &["put", "b/1", "x"]);
            assert_no(&denied, "user \"ann\" may not write \"b/1\"");
            let denied = by(cluster, id, &["scan"]);
            assert_no(&denied, "may not read");
            let denied = by(cluster, id, &["watch", "--prefix", "b/"]);
            assert_no(&denied, "may not read");
        }
        for words in ["transfer", "snapshot", "user remove root", "member remove 1"] {
            assert_no(&run(cluster, "ann", words), "is no administrator");
        }
        let listed = run(cluster, "ann", "user list");
        let line = "name=ann login=password write a/\n";
        assert_eq!(text(&listed.stdout), line);
        assert_done(&run(cluster, "ann", "status"));
    };
    check(&cluster);
    cluster.kill(1..=3).unwrap();
    cluster.restart(1..=3).unwrap();
    check(&cluster);
    assert_done(&run(&cluster, "root", "user grant ann write b/"));
    assert_done(&run(&cluster, "ann", "put b/1 x"));
    assert_done(&run(&cluster, "root", "user remove ann"));
    assert_no(&run(&cluster, "ann", "get a/1"), "there is no such user");
    let last = run(&cluster, "root", "user remove root");
    assert_no(&last, "the last user stays");
}

#[test]
fn a_revoked_right_applies_to_open_connections() {
    let cluster = start(3);
    let mut shell = as_user(cluster.cli(), "ann");
    let shell = shell.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut shell = shell.stderr(Stdio::piped()).spawn().unwrap();
    let (mut input, output) = (shell.stdin.take().unwrap(), shell.stdout.take().unwrap());
    let mut output = BufReader::new(output);
    let mut answer = |line: &str| {
        writeln!(input, "{line}").unwrap();
        let mut answer = String::new();
        output.read_line(&mut answer).unwrap();
        answer
    };
    assert_eq!(answer("put a/1 x"), "ok\n");
    assert_done(&run(&cluster, "root", "user revoke ann write a/"));
    assert_eq!(answer("put a/1 y"), "(error)\n");
    assert_done(&run(&cluster, "root", "user grant ann read a/"));
    assert_eq!(answer("get a/1"), "x\n");
    assert_eq!(answer("put a/1 y"), "(error)\n");
    drop(input);
    let said = shell.wait_with_output().unwrap();
    assert_no(&said, "line 2: ");
}

#[test]
fn users_change_their_own_passwords() {
    let cluster = start(3);
    let file = cluster.dir().join("password");
    fs::write(&file, "another one\n").unwrap();
    let file = file.to_str().unwrap();
    let change = format!("user passwd --new-password-file {file}");
    assert_done(&run(&cluster, "ann", &change));
    assert_no(&run(&cluster, "ann", "get a/1"), "the password is wrong");
    // The password stands in front of what the command reads.
    let mut command = cluster.cli();
    command.args(["--user", "ann", "--password-file", "-"]);
    command.args(["put", "a/1", "--file", "-"]);
    let mut put = command.stdin(Stdio::piped()).spawn().unwrap();
    let mut input = put.stdin.take().unwrap();
    input.write_all(b"another one\nvalue\n").unwrap();
    drop(input);
    assert!(put.wait().unwrap().success());
    assert_eq!(text(&run(&cluster, "root", "get a/1").stdout), "value\n");
    // An administrator gives her the former one again.
    let mut command = as_user(cluster.cli(), "root");
    command.env("RAFTKV_NEW_PASSWORD", "ann's");
    assert_done(&command.args(["user", "passwd", "ann"]).output().unwrap());
    assert_done(&run(&cluster, "ann", "get a/1"));
}

/// The file gives access to all of its contents: no password is required.
#[test]
fn a_backup_of_a_cluster_with_users_is_read_and_restored() {
    let cluster = start(1);
    assert_done(&run(&cluster, "ann", "put a/1 x"));
    let file = cluster.dir().join("backup");
    let file = file.to_str().unwrap();
    let denied = run(&cluster, "ann", &format!("backup {file}"));
    assert_no(&denied, "is no administrator");
    assert_done(&run(&cluster, "root", &format!("backup {file}")));
    let get = cluster.run(&["--backup", file, "get", "a/1"]);
    assert_eq!(text(&get.stdout), "x", "{get:?}");
    assert_done(&run(&cluster, "root", "delete a/1"));
    assert_done(&run(&cluster, "ann", &format!("restore {file} --prefix a/")));
    assert_eq!(text(&run(&cluster, "ann", "get a/1").stdout), "x");
}

/// A node lets those wait who guess. That must not look as if it were down, however often a person
/// types the wrong password, and the timeout of the command is a minute.
#[test]
fn a_wrong_password_is_reported_quickly_and_never_printed() {
    let cluster = start(3);
    for words in [
        "get a/1",
        "put a/1 x",
        "--stats status",
        "doctor",
        "member list",
        "bench --seconds 1",
        "watch a/1",
        "watch a/1 --from 1",
    ] {
        let mut command = cluster.cli();
        command.env("RAFTKV_USER", "ann").env("RAFTKV_PASSWORD", "guessed");
        let begun = Instant::now();
        let output = command.args(words.split(' ')).output().unwrap();
        let took = begun.elapsed();
        println!("{words}: {took:?}");
        assert_no(&output, "there is no such user, or the password is wrong");
        assert!(took < Duration::from_secs(20), "{words}: {took:?}");
        let said = [output.stdout, output.stderr].concat();
        assert!(!text(&said).contains("guessed"), "{words}");
    }
    let mut command = cluster.cli();
    command.env("RAFTKV_USER", "ann");
    let output = command.args(["get", "a/1"]).output().unwrap();
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    assert!(text(&output.stderr).contains("the password of ann is missing"));
}

/// `script` gives a program a terminal: util-linux is there wherever the scripts of this repository
/// run.
fn at_terminal(cli: &Command, words: &str, typed: &[(&str, &str)]) -> String {
    let all = std::iter::once(cli.get_program()).chain(cli.get_args());
    let all: Vec<_> = all.map(|word| word.to_string_lossy()).collect();
    let line = format!("{} {words}", all.join(" "));
    let mut terminal = Command::new("script");
    let terminal = terminal.args(["-qec", &line, "/dev/null"]);
    let terminal = terminal.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut terminal = terminal.spawn().unwrap();
    let mut input = terminal.stdin.take().unwrap();
    let mut output = terminal.stdout.take().unwrap();
    let mut seen = Vec::new();
    for (prompt, answer) in typed {
        while !String::from_utf8_lossy(&seen).contains(prompt) {
            let mut byte = [0];
            let count = output.read(&mut byte).unwrap();
            assert_eq!(count, 1, "{}", String::from_utf8_lossy(&seen));
            seen.push(byte[0]);
        }
        writeln!(input, "{answer}").unwrap();
    }
    output.read_to_end(&mut seen).unwrap();
    let seen = String::from_utf8_lossy(&seen).into_owned();
    assert!(terminal.wait().unwrap().success(), "{seen}");
    seen
}

#[test]
#[ignore = "needs script"]
fn passwords_are_prompted_for_at_a_terminal() {
    let cluster = Cluster::start(1);
    let typed = [("New password of root: ", "secret"), ("again: ", "secret")];
    let seen = at_terminal(&cluster.cli(), "user add root --admin", &typed);
    assert!(seen.contains("all clients must now log in"), "{seen}");
    let typed = [("Password of root: ", "secret")];
    let seen = at_terminal(&cluster.cli(), "--user root user list", &typed);
    assert!(seen.contains("administrator"), "{seen}");
}

#[test]
fn a_program_that_kvcli_runs_is_logged_in_as_well() {
    let cluster = start(1);
    let program = format!("{} put a/1 \"by $RAFTKV_USER\"", env!("CARGO_BIN_EXE_kvcli"));
    // A lock is made of keys.
    assert_done(&run(&cluster, "root", "user grant ann write lock/a/"));
    let mut command = as_user(cluster.cli(), "ann");
    command.args(["lock", "a", "--", "sh", "-c", &program]);
    assert_done(&command.output().unwrap());
    let options = Options {
        login: Some(raftkv::client::Login { user: "ann".into(), password: "ann's".into() }),
        ..Options::default()
    };
    let clerk = Clerk::with_options(cluster.addresses(), options).unwrap();
    assert_eq!(clerk.get("a/1").unwrap().as_deref(), Some(&b"by ann"[..]));
}

#[test]
fn deadlines_and_large_keys_are_imported_with_rights_in_one_database() {
    let cluster = start(1);
    assert_done(&add(&cluster, "bob", &["--db", "3", "--write", "b/"]));
    let file = cluster.dir().join("keys.jsonl");
    let element = "x".repeat(200_000);
    let line = serde_json::json!({
        "key": "b/1", "db": 3, "type": "list", "value": [element, element],
        "expires_at_ms": 9_000_000_000_000_u64,
    });
    fs::write(&file, line.to_string()).unwrap();
    assert_done(&run(&cluster, "bob", &format!("import {}", file.display())));
}

#[test]
fn a_dry_run_of_an_import_needs_the_right_to_write_and_changes_nothing() {
    let cluster = start(1);
    assert_done(&add(&cluster, "bob", &["--read", "a/"]));
    assert_done(&run(&cluster, "ann", "put a/1 old"));
    let file = cluster.dir().join("keys.jsonl");
    let lines = [1, 2].map(|number| format!("{{\"key\":\"a/{number}\",\"value\":\"new\"}}\n"));
    fs::write(&file, lines.concat()).unwrap();
    let before = run(&cluster, "root", "export").stdout;
    let dry_run = format!("import {} --dry-run", file.display());
    assert_done(&run(&cluster, "ann", &dry_run));
    assert_no(&run(&cluster, "bob", &dry_run), "bob");
    let library = r##"{"library":"#!lua name=a\nredis.register_function('f', function() end)"}"##;
    fs::write(&file, library).unwrap();
    assert_done(&run(&cluster, "root", &dry_run));
    assert_no(&run(&cluster, "ann", &dry_run), "needs an administrator");
    assert_eq!(run(&cluster, "root", "export").stdout, before);
}

#[test]
fn a_node_and_kvcli_read_the_same_password_from_a_file() {
    for contents in [&b"two words\r"[..], b"\xef\xbb\xbftwo words\r\n\xff"] {
        let mut cluster = Cluster::not_started(1);
        let file = cluster.dir().join("password");
        fs::write(&file, contents).unwrap();
        cluster.give(1, &["--admin-password-file", file.to_str().unwrap()]);
        cluster.restart([1]).unwrap();
        let login = ["--user", "admin", "--password-file", file.to_str().unwrap()];
        assert_done(&cluster.cli().args(login).args(["put", "k", "v"]).output().unwrap());
    }
}
