//! The scripts that run a cluster on one machine.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::os::unix::fs::symlink;
use std::path::Path;
use std::process::{Command, Stdio};

use raftkv::node::memory_limit;
use raftkv::testkit::program;
use serde_json::Value;
use tempfile::TempDir;

/// A checkout with its own `data/`, and with only the programs that an installation has.
fn checkout() -> TempDir {
    let root = tempfile::tempdir().unwrap();
    let scripts = concat!(env!("CARGO_MANIFEST_DIR"), "/scripts");
    symlink(scripts, root.path().join("scripts")).unwrap();
    symlink(env!("CARGO_BIN_EXE_kvnode"), root.path().join("kvnode")).unwrap();
    symlink(env!("CARGO_BIN_EXE_kvcli"), root.path().join("kvcli")).unwrap();
    root
}

fn script(root: &TempDir, line: &str) -> Command {
    let mut words = line.split(' ');
    let mut script = program(root.path().join("scripts").join(words.next().unwrap()));
    script.args(words).current_dir(root).env("RAFTKV_BIN_DIR", root.path());
    script
}

/// Returns both outputs.
fn expect_exit(command: &mut Command, code: i32) -> String {
    let output = command.output().unwrap();
    assert_eq!(output.status.code(), Some(code), "{command:?}: {output:?}");
    String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
}

#[test]
fn the_cluster_script_controls_the_nodes_of_the_run_script_unless_it_has_its_own() {
    let root = checkout();
    let cluster = |line, code| expect_exit(&mut script(&root, &format!("cluster.sh {line}")), code);
    let mut run = script(&root, "run.sh --ports 7501 -- --timeout 120s");
    let mut run = run.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();
    let mut answers = BufReader::new(run.stdout.take().unwrap()).lines();
    let mut ask = |line| {
        writeln!(run.stdin.as_ref().unwrap(), "{line}").unwrap();
        answers.next().unwrap().unwrap()
    };
    assert_eq!(ask("put k v"), "ok");

    // The tutorial's load joins the cluster and leaves it running.
    let tutorial = include_str!("../../docs/start/first-cluster.md");
    let (_, rest) = tutorial.split_once("\nscripts/run.sh bench ").unwrap();
    let (options, _) = rest.split_once(" --seconds ").unwrap();
    let load = format!("run.sh -- --timeout 120s bench {options} --count 5 --warm-up 0");
    assert!(expect_exit(&mut script(&root, &load), 0).contains("joining it"));

    // The second terminal does not have the variable.
    let mut kill = script(&root, "cluster.sh kill leader");
    let killed = expect_exit(kill.env_remove("RAFTKV_BIN_DIR"), 0);
    let id = killed.rsplit(' ').nth(1).unwrap();
    assert!(!cluster("running", 0).contains(id));
    assert_eq!(ask("get k"), "v");
    expect_exit(&mut script(&root, &format!("cluster.sh start {id}")), 0);
    assert!(!root.path().join("data/cluster").exists(), "start {id} made a second cluster");
    assert_eq!(cluster("--quiet running", 0), "1\n2\n3\n");

    let data = root.path().canonicalize().unwrap().join("data/run/node-1");
    let log = fs::read_to_string(data.with_extension("log")).unwrap();
    let (start, _) = log.split_once("only programs on this machine").unwrap();
    let addresses = cluster("addresses", 0);
    let (address, _) = addresses.split_once(',').unwrap();
    for fact in [env!("CARGO_PKG_VERSION"), address, data.to_str().unwrap()] {
        assert!(start.contains(fact), "the log does not begin with {fact}: {start}");
    }

    cluster("--ports 7591 start 1", 0);
    assert!(cluster("stop", 0).contains("for the cluster of run.sh"));
    cluster("wipe", 0);
    assert_eq!(ask("get k"), "v");
    cluster("stop", 0);
    cluster("wipe", 1);
    assert!(run.wait().unwrap().success());
    cluster("wipe", 1);
    assert!(cluster("restart 1", 1).contains("there is no cluster"));
    assert!(data.is_dir());
}

#[test]
fn the_cluster_script_starts_and_stops_one_node_and_prints_its_log() {
    let root = checkout();
    let cluster = |line, code| expect_exit(&mut script(&root, &format!("cluster.sh {line}")), code);
    scopeguard::defer!(drop(script(&root, "cluster.sh stop").output()));
    cluster("--ports 7801 start 3", 0);

    cluster("kill 2", 0);
    // An idle client prolongs the stop, which a second signal would cut short.
    let mut client = crate::common::resp::Client::connect(([127, 0, 0, 1], 7803).into());
    client.ask("PING");
    assert_eq!(cluster("stop 3", 0), "node 3 stopped\n");
    assert!(root.path().join("data/cluster/node-3/stopped").exists(), "the stop was not clean");
    assert_eq!(cluster("running", 0), "1\n");
    assert_eq!(cluster("start 3", 0), "node 3 started\n");
    assert_eq!(cluster("start 3", 0), "node 3 is already running\n");
    assert_eq!(cluster("running", 0), "1\n3\n");
    assert_eq!(cluster("start 2", 0), "node 2 started\n");

    let (killed, stopped) = (cluster("logs 2", 0), cluster("logs 3", 0));
    assert!(killed.contains("listens on 127.0.0.1:7802"), "{killed}");
    assert!(!killed.contains("signal 15") && stopped.contains("signal 15"), "{killed}{stopped}");

    cluster("pause 1", 0);
    assert!(cluster("start 1", 1).contains("resume 1"));

    // One node starts without a majority, and the cluster's size starts them all.
    cluster("stop", 0);
    cluster("start 2", 0);
    assert_eq!(cluster("running", 0), "2\n");
    cluster("stop 2", 0);
    assert!(cluster("start 3", 0).contains("3 of 3 nodes run"));
}

#[test]
fn the_scripts_explain_bad_input_and_never_advise_deleting_data() {
    let root = checkout();
    let run = |line, code| expect_exit(&mut script(&root, line), code);
    scopeguard::defer!(drop(script(&root, "cluster.sh stop").output()));
    let assert_refused = |line, code, reason| {
        let said = run(line, code);
        assert!(said.contains(reason) && !said.contains("wipe"), "{line}: {said}");
    };
    assert_refused("cluster.sh logs 1", 1, "there is no cluster");
    assert_refused("cluster.sh start 10", 2, "from 1 to 9");

    run("cluster.sh --ports 7851 start 1", 0);
    for (line, code, reason) in [
        ("cluster.sh start 2", 2, "has no node 2"),
        ("cluster.sh stop 2", 2, "has no node 2"),
        ("cluster.sh logs 2", 2, "has no node 2"),
        ("cluster.sh stop one", 2, "whole number"),
        // The id is empty, as from an unset variable.
        ("cluster.sh stop ", 2, "whole number"),
        ("cluster.sh stop 1 2", 2, "at most one"),
        ("cluster.sh logs", 2, "the id of one node"),
        ("cluster.sh stop --data other", 2, "options go before the command"),
        ("cluster.sh remove 1", 1, "the only one"),
    ] {
        assert_refused(line, code, reason);
        assert_eq!(run("cluster.sh running", 0), "1\n", "{line}");
    }

    run("cluster.sh stop", 0);
    assert_refused("run.sh --data data/cluster --nodes 2 count", 1, "leave out --nodes");
}

#[test]
fn the_cluster_script_refuses_tls_where_it_would_have_no_effect() {
    let said = expect_exit(&mut script(&checkout(), "cluster.sh --tls restart 1"), 2);
    assert!(said.contains("--tls start"), "{said}");
}

#[test]
fn the_run_script_prints_the_address_of_the_web_ui_on_every_node() {
    let root = checkout();
    let mut terminal = program("script");
    terminal.args(["-qec", "scripts/run.sh --ports 7701", "/dev/null"]);
    terminal.current_dir(&root).env("RAFTKV_BIN_DIR", root.path());
    terminal.env("HOME", root.path()).env("SHELL", "/bin/sh").env("TERM", "dumb");
    let mut terminal = terminal.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().unwrap();

    // The input stays open, so that only this line ends the shell.
    let mut input = terminal.stdin.take().unwrap();
    writeln!(input, "exit").unwrap();
    let output = terminal.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");

    let screen = String::from_utf8_lossy(&output.stdout);
    let addresses = expect_exit(&mut script(&root, "cluster.sh --data data/run addresses"), 0);
    let pages: Vec<String> =
        addresses.trim().split(',').map(|address| format!("http://{address}/")).collect();
    assert_eq!(pages.len(), 3);
    assert!(screen.contains(&format!("web UI: {}", pages.join(" "))), "{screen}");
}

#[test]
fn the_kill_script_states_its_duration_and_prints_every_kill() {
    let root = checkout();
    let said = expect_exit(&mut script(&root, "kill_restart.sh --ports 7751 5"), 0);

    let (before, _) = said.split_once(" s: killed ").expect(&said);
    assert!(before.contains("5 s of kills under load"), "{said}");

    let kills = said.lines().filter_map(|line| line.split_once(" s: killed "));
    let nodes: usize = kills.map(|(_, whom)| whom.matches(char::is_numeric).count()).sum();
    assert!(said.contains(&format!("\nkills {nodes} (")), "{said}");
}

#[test]
fn the_nodes_of_the_run_script_share_the_memory_unless_the_user_sets_a_limit() {
    let data = tempfile::tempdir().unwrap();
    let programs = Path::new(env!("CARGO_BIN_EXE_kvcli")).parent().unwrap();
    let half = memory_limit().unwrap() / 100 * 50;
    // The last run finds data that was written under another limit.
    for (own, expected) in [(None, half), (Some("1GiB"), 1 << 30), (None, half)] {
        let mut script = program(concat!(env!("CARGO_MANIFEST_DIR"), "/scripts/run.sh"));
        script.env("RAFTKV_BIN_DIR", programs);
        script.envs(own.map(|limit| ("RAFTKV_MEMORY_LIMIT", limit)));
        script.arg("--data").arg(data.path());
        script.args("--nodes 2 --ports 7401 status -o json".split(' '));
        let output = script.output().unwrap();
        assert!(output.status.success(), "{output:?}");
        let status: Value = serde_json::from_slice(&output.stdout).unwrap();
        for node in 0..2 {
            let limit = &status["nodes"][node]["gauges"]["memory_limit_bytes"];
            assert_eq!(limit.as_u64(), Some(expected), "{own:?}");
        }
    }
}

#[test]
fn the_scripts_ask_for_a_login_once_there_is_a_user_and_work_with_it() {
    let root = checkout();
    let with_login = |line, login: &[&str]| {
        let mut script = script(&root, line);
        script.envs(["RAFTKV_USER", "RAFTKV_PASSWORD"].into_iter().zip(login));
        script
    };
    let right = ["root", "a long password"];
    let mut add = script(&root, "run.sh --ports 7651 -- --timeout 120s user add root --admin");
    expect_exit(add.env("RAFTKV_NEW_PASSWORD", right[1]), 0);
    let assert_refused = |line| {
        for login in [&[][..], &["root"], &["root", "wrong"]] {
            let said = expect_exit(&mut with_login(line, login), 1);
            assert!(said.contains("set RAFTKV_USER and RAFTKV_PASSWORD"), "{line}: {said}");
        }
    };
    assert_refused("run.sh --ports 7651 count");
    expect_exit(&mut with_login("run.sh --ports 7651 -- --timeout 120s count", &right), 0);

    let _stop = scopeguard::guard((), |()| {
        drop(script(&root, "cluster.sh --data data/run stop").output());
    });
    expect_exit(&mut with_login("cluster.sh --data data/run start", &right), 0);
    let mut doctor = with_login("run.sh --ports 7651 doctor", &right);
    let findings = String::from_utf8(doctor.output().unwrap().stdout).unwrap();
    assert!(!findings.is_empty() && !findings.contains("no proof"), "{findings}");
    expect_exit(&mut with_login("cluster.sh --data data/run add", &right), 0);
    assert_refused("cluster.sh --data data/run kill leader");
    expect_exit(&mut with_login("cluster.sh --data data/run kill leader", &right), 0);
}

#[test]
fn replace_deletes_nothing_unless_the_other_nodes_are_a_running_majority() {
    let root = checkout();
    let cluster = |line, code| expect_exit(&mut script(&root, &format!("cluster.sh {line}")), code);
    scopeguard::defer!(drop(script(&root, "cluster.sh stop").output()));
    cluster("--ports 7601 start", 0);
    let identity = || fs::read(root.path().join("data/cluster/node-1/identity")).unwrap();
    let before = identity();
    let addresses = cluster("addresses", 0);
    let change = |verb: &str| {
        let mut kvcli = program(root.path().join("kvcli"));
        kvcli.args(["--cluster", addresses.trim(), "--timeout", "120s", "member", verb, "3"]);
        expect_exit(&mut kvcli, 0);
    };
    change("demote");
    assert!(cluster("replace 1", 1).contains("no majority"), "a learner counts as a voter");
    change("promote");
    for fault in ["pause 2", "kill 2", "stop"] {
        cluster(fault, 0);
        assert!(cluster("replace 1", 1).contains("no majority"), "{fault}");
        assert_eq!(identity(), before, "{fault}");
    }
}
