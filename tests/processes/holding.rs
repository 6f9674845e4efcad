//! `kvcli lock` and `kvcli watch` as processes that get signals and lose the cluster.

mod orphans;

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Stdio};
use std::time::{Duration, SystemTime};

use raftkv::testkit::signal;

use crate::common::processes::{Cluster, text};

const LOST: &str = "the lock l was deleted or could not be renewed, so sh was terminated";

/// Starts `kvcli` with these words, and waits for the first line that it prints, or that its
/// program does.
fn started(cluster: &Cluster, words: &[&str]) -> (Child, BufReader<std::process::ChildStdout>) {
    let mut command = cluster.cli();
    let streams = command.args(words).stdin(Stdio::null());
    let streams = streams.stdout(Stdio::piped()).stderr(Stdio::piped());
    let mut child = streams.spawn().unwrap();
    let mut output = BufReader::new(child.stdout.take().unwrap());
    let mut line = String::new();
    output.read_line(&mut line).unwrap();
    assert_eq!(line, "begins\n");
    (child, output)
}

#[test]
fn a_signal_is_forwarded_to_the_program_and_the_lock_is_released_when_it_exits() {
    let cluster = Cluster::start(3);
    for (name, code) in [("TERM", 9), ("INT", 8), ("HUP", 7)] {
        let script = "trap 'exit 9' TERM; trap 'exit 8' INT; trap 'exit 7' HUP; echo begins; \
                      for i in $(seq 1000); do sleep 0.02; done";
        let (child, _output) = started(&cluster, &["lock", "l", "--", "sh", "-c", script]);
        let holder = cluster.run(&["holder", "l"]);
        assert!(text(&holder.stdout).contains(&format!(":{} token=", child.id())));
        signal(child.id(), name).unwrap();
        let output = child.wait_with_output().unwrap();
        assert_eq!(output.status.code(), Some(code), "{name}: {output:?}");
        assert_eq!(text(&cluster.run(&["holder", "l"]).stdout), "(free)\n");
    }
}

#[test]
fn without_the_cluster_the_programs_processes_end_before_the_lock_expires() {
    let cluster = Cluster::start(3);
    // The program is killed with a twelfth of this left.
    let ttl = Duration::from_secs(12);
    let trace = cluster.dir().join("trace");
    let trace = trace.to_str().unwrap();
    // None of the processes obeys SIGTERM, and the one that writes was not started by kvcli itself.
    let script = format!(
        "trap '' TERM; sh -c 'for i in $(seq 1500); do echo >> {trace}; sleep 0.02; done' & \
         echo begins; wait"
    );
    let words = ["lock", "l", "--ttl", "12s", "--", "sh", "-c", &script];
    let (child, _output) = started(&cluster, &words);
    let frozen = SystemTime::now();
    for id in cluster.ids() {
        cluster.node(id).signal("STOP").unwrap();
    }
    let output = child.wait_with_output().unwrap();
    for id in cluster.ids() {
        cluster.node(id).signal("CONT").unwrap();
    }
    assert_eq!(output.status.code(), Some(4), "{output:?}");
    let error = text(&output.stderr);
    assert!(error.contains(LOST), "{error}");
    let last = fs::metadata(Path::new(trace)).unwrap().modified().unwrap();
    let went_on = last.duration_since(frozen).unwrap();
    assert!(went_on < ttl, "the program went on for {went_on:?}");
}

#[test]
fn a_program_is_terminated_when_the_key_of_its_lock_is_deleted() {
    let cluster = Cluster::start(1);
    let words = ["lock", "l", "--ttl", "4s", "--", "sh", "-c", "echo begins; exec sleep 60"];
    let (child, _output) = started(&cluster, &words);
    assert_eq!(cluster.clerk().delete_prefix("lock/l/").unwrap(), 1);
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(4), "the program ran without its lock: {output:?}");
    assert!(text(&output.stderr).contains(LOST), "{output:?}");
}

#[test]
fn ctrl_c_ends_a_watch() {
    let cluster = Cluster::start(1);
    cluster.clerk().put("k", "v").unwrap();
    let script = "echo begins; cat > /dev/null";
    let words = ["watch", "k", "--present", "--", "sh", "-c", script];
    let (child, _output) = started(&cluster, &words);
    signal(child.id(), "INT").unwrap();
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(130), "{output:?}");
}

#[test]
fn a_watch_reports_every_change_once_while_nodes_are_killed_in_turn() {
    let mut cluster = Cluster::start(3);
    let clerk = cluster.clerk();
    let from = (clerk.revision().unwrap() + 1).to_string();
    let mut command = cluster.cli();
    let command = command.args(["watch", "n", "--from", &from, "--limit", "60"]);
    let streams = command.stdin(Stdio::null()).stdout(Stdio::piped());
    let child = streams.stderr(Stdio::piped()).spawn().unwrap();
    for number in 1..=60 {
        clerk.put("n", number.to_string()).unwrap();
        if number % 20 == 0 {
            let node = [number / 20];
            cluster.kill(node).unwrap();
            cluster.restart(node).unwrap();
        }
    }
    let output = child.wait_with_output().unwrap();
    assert_eq!(output.status.code(), Some(0), "{output:?}");
    let values = text(&output.stdout).lines();
    let values: Vec<_> = values.map(|line| line.rsplit(' ').next().unwrap()).collect();
    let expected: Vec<_> = (1..=60).map(|number| number.to_string()).collect();
    assert_eq!(values, expected);
}

/// The words before a program, for each command that runs one. The key `k` must exist.
const RUNNERS: [&str; 3] = ["lock l", "elect l v", "watch k --present --limit 1"];

#[test]
fn a_program_gets_the_file_of_the_password_and_never_a_password_from_it() {
    let cluster = Cluster::start(1);
    fs::write(cluster.dir().join("password"), "hunter2\n").unwrap();
    assert!(cluster.run(&["put", "k", "v"]).status.success());
    let mut add = cluster.cli();
    add.args(["user", "add", "ann", "--admin"]).env("RAFTKV_NEW_PASSWORD", "hunter2");
    assert!(add.output().unwrap().status.success());

    // Prints the environment, and then the answer of a nested kvcli in another directory.
    let program = ["--", "sh", "-c", r#"env; cd /; "$0" get k"#, env!("CARGO_BIN_EXE_kvcli")];
    let run = |runner: &str, variable: &str, value: &str| {
        let mut command = cluster.cli();
        command.current_dir(cluster.dir()).env(variable, value);
        command.stdin(fs::File::open(cluster.dir().join("password")).unwrap());
        command.args(["--user", "ann"]).args(runner.split(' ')).args(program).output().unwrap()
    };
    for (runner, file, logs_in) in [
        (RUNNERS[0], "password", true),
        (RUNNERS[1], "password", true),
        (RUNNERS[2], "password", true),
        (RUNNERS[0], "/dev/stdin", false),
        (RUNNERS[2], "-", false),
    ] {
        let output = run(runner, "RAFTKV_PASSWORD_FILE", file);
        assert!(!text(&output.stdout).contains("hunter2"), "the program has the password");
        assert_eq!(output.status.success(), logs_in, "{runner}, {file}: {output:?}");
        assert!(logs_in || text(&output.stderr).contains("the password of ann is missing"));
    }
    assert!(run(RUNNERS[0], "RAFTKV_PASSWORD", "hunter2").status.success());
}

#[test]
fn a_program_has_the_huge_pages_of_the_process_that_started_kvcli() {
    let cluster = Cluster::start(1);
    assert!(cluster.run(&["put", "k", "v"]).status.success());
    // This process has the same allocator, and so begins without huge pages.
    for are_disabled in [false, true] {
        rustix::thread::disable_transparent_huge_pages(are_disabled).unwrap();
        let own = fs::read_to_string("/proc/self/status").unwrap();
        let own = own.lines().find(|line| line.starts_with("THP_enabled")).unwrap_or_default();
        for runner in RUNNERS {
            let program = ["--", "grep", "THP_enabled", "/proc/self/status"];
            let output = cluster.cli().args(runner.split(' ')).args(program).output().unwrap();
            assert_eq!(text(&output.stdout).trim_end(), own, "{runner}");
        }
    }
}

#[test]
fn a_watch_passes_no_collection_as_empty_and_no_value_of_an_outer_watch() {
    let cluster = Cluster::start(1);
    let lines = br#"{"key":"list","type":"list","value":["a"]}
        {"key":"empty","value":""}"#;
    assert!(super::migration::import(&cluster, &[], lines).status.success());
    for (words, code, printed, error) in [
        ("empty", 0, "<>\n", ""),
        ("list", 1, "", "add --value none"),
        ("list --value stdin", 1, "", "add --value none"),
        ("list --value none", 0, "<unset>\n", ""),
    ] {
        let mut command = cluster.cli();
        command.env("RAFTKV_VALUE", "outer").args(["watch", "--present", "--limit", "1"]);
        command.args(words.split(' ')).args([
            "--",
            "sh",
            "-c",
            r#"echo "<${RAFTKV_VALUE-unset}>""#,
        ]);
        let output = command.output().unwrap();
        assert_eq!((output.status.code(), text(&output.stdout)), (Some(code), printed), "{words}");
        assert!(text(&output.stderr).contains(error), "{output:?}");
    }
}
