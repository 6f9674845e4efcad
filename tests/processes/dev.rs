//! `kvnode --dev`. No test uses the default port, where a developer's own cluster may run.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Read};
use std::net::TcpListener;
use std::os::unix::fs::PermissionsExt;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

use raftkv::client::Clerk;
use raftkv::testkit::{Process, free_addresses, program};
use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::tempdir;

use super::settings::{message, refusal};
use crate::common::processes::{Cluster, kvcli, kvnode, text};

fn free() -> String {
    free_addresses(1).unwrap()[0].to_string()
}

/// Standard output goes to standard error, where `Process` reads.
fn dev(directory: &Path, listen: &str) -> Command {
    let mut command = program("sh");
    command.args(["-c", "exec \"$0\" \"$@\" >&2", env!("CARGO_BIN_EXE_kvnode")]);
    command.args(["--dev", "--listen", listen]).current_dir(directory);
    command
}

/// Runs `kvcli` as the node's banner says.
fn ask(node: &Process, words: &[&str]) -> String {
    let line = node.line("kvcli --cluster ");
    let options = line.split_whitespace().skip(2);
    let output = kvcli().args(options).args(["--timeout", "60s"]).args(words).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    text(&output.stdout).trim().to_string()
}

fn contents(directory: &Path) -> BTreeMap<PathBuf, Vec<u8>> {
    let paths = fs::read_dir(directory).unwrap().map(|it| it.unwrap().path());
    paths.map(|path| (path.clone(), fs::read(path).unwrap())).collect()
}

#[test]
fn bare_kvnode_points_to_dev_mode_which_listens_where_kvcli_looks_first() {
    let end = refusal(&mut kvnode());
    assert_eq!(end.status.code(), Some(2));
    assert!(end.lines.concat().contains("kvnode --dev"), "{end:#?}");
    let config = kvnode().args(["--dev", "--print-config"]).output().unwrap();
    assert!(text(&config.stdout).contains("\nlisten = \"127.0.0.1:7001\"\n"));
    let help = kvcli().arg("--help").output().unwrap();
    assert!(text(&help.stdout).contains(" 127.0.0.1:7001,"));
}

#[test]
fn dev_data_survives_a_kill_and_a_change_of_port() {
    let (directory, first) = (tempdir().unwrap(), free());
    for (listen, expected) in [(&first, "x"), (&first, "xx"), (&free(), "xxx")] {
        let node = Process::spawn(&mut dev(directory.path(), listen)).unwrap();
        ask(&node, &["append", "key", "x"]);
        assert_eq!(ask(&node, &["get", "key"]), expected);
        assert!(ask(&node, &["member", "list"]).contains(listen));
        assert!(node.line("Data: ").ends_with("/raftkv-dev"));
    }
}

#[test]
fn dev_mode_refuses_a_taken_port_and_a_directory_in_use() {
    let directory = tempdir().unwrap();
    let taken = TcpListener::bind("127.0.0.1:0").unwrap();
    let end = refusal(&mut dev(directory.path(), &taken.local_addr().unwrap().to_string()));
    assert_eq!(end.status.code(), Some(5), "{end:#?}");
    assert!(message(&end).contains("--listen"));
    assert!(contents(directory.path()).is_empty());

    let node = Process::spawn(&mut dev(directory.path(), &free())).unwrap();
    ask(&node, &["put", "key", "kept"]);
    let end = refusal(&mut dev(directory.path(), &free()));
    assert_eq!(end.status.code(), Some(3), "{end:#?}");
    assert_eq!(ask(&node, &["get", "key"]), "kept");
    node.signal("INT").unwrap();
    assert!(node.end().unwrap().status.success());
}

#[test]
fn dev_mode_leaves_real_data_and_other_files_untouched() {
    let mut cluster = Cluster::start(1);
    cluster.clerk().put("key", "real").unwrap();
    cluster.stop(1).unwrap();
    let other = tempdir().unwrap();
    fs::write(other.path().join("notes.new"), "mine").unwrap();
    for (data, why) in [(&*cluster.data(1), "cluster \"raftkv\""), (other.path(), "not empty")] {
        let before = contents(data);
        let end = refusal(dev(data, &free()).args(["--data", "."]));
        assert_eq!(end.status.code(), Some(4), "{end:#?}");
        assert!(message(&end).contains(why), "{end:#?}");
        assert!(contents(data) == before);
    }
}

#[test]
fn dev_mode_ignores_the_environment_of_a_real_node() {
    let directory = tempdir().unwrap();
    let names = ["CONFIG", "ID", "DATA", "CLUSTER_NAME", "ADMIN_PASSWORD"];
    let variables = names.map(|name| (format!("RAFTKV_{name}"), "production"));
    let node = Process::spawn(dev(directory.path(), &free()).envs(variables)).unwrap();
    let note = node.line("--dev ignores");
    assert!(names.iter().all(|name| note.contains(name)), "{note}");
    node.line("--cluster-name raftkv-dev");
    ask(&node, &["put", "key", "value"]);
    assert!(!directory.path().join("production").exists());
}

#[test]
fn dev_mode_refuses_cluster_options_and_an_unprotected_public_port() {
    for (option, expected) in [
        ("--id=2", "cannot be used with"),
        ("--cluster=1=127.0.0.1:1", "cannot be used with"),
        ("--cluster-name=raftkv", "cannot be used with"),
        ("--join=127.0.0.1:1", "cannot be used with"),
        ("--config=missing.toml", "cannot be used with"),
        ("--tls-optional", "cannot be used with"),
        ("--listen=0.0.0.0:7001", "--insecure"),
        ("--listen=7001", "--listen: "),
        ("--listen=127.0.0.1:0", "--listen: "),
    ] {
        let end = refusal(kvnode().args(["--dev", "--check-config", option]));
        assert_eq!(end.status.code(), Some(2), "{end:#?}");
        assert!(end.lines[0].contains(expected), "{end:#?}");
    }
}

/// A node with `--temporary` that has printed its address.
struct Temporary {
    child: Child,
    address: String,
    data: PathBuf,
}

impl Temporary {
    fn start(options: &[&str]) -> Self {
        let mut command = kvnode();
        command.args(["--dev", "--temporary"]).args(options).process_group(0);
        let mut child = command.stdout(Stdio::piped()).stderr(Stdio::piped()).spawn().unwrap();

        let mut address = String::new();
        BufReader::new(child.stdout.as_mut().unwrap()).read_line(&mut address).unwrap();
        let log = BufReader::new(child.stderr.as_mut().unwrap()).lines().map(Result::unwrap);
        let mut paths = log.filter_map(|line| {
            Some(PathBuf::from(line.split_once("the data in ")?.1.split_once(" is deleted")?.0))
        });
        let data = paths.next().unwrap();
        Self { child, address: address.trim_end().to_string(), data }
    }

    fn signal(&self, signal: Signal) {
        kill_process_group(Pid::from_child(&self.child), signal).unwrap();
    }
}

impl Drop for Temporary {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}

#[test]
fn temporary_nodes_are_separate_and_delete_their_data_before_they_exit() {
    let given = free();
    let options: [&[&str]; 4] = [&[], &[], &["--listen=127.0.0.1:0"], &["--listen", &given]];
    let mut nodes = options.map(Temporary::start);
    assert_eq!(nodes[3].address, given);
    for node in &nodes {
        let clerk = Clerk::connect([&node.address]).unwrap();
        clerk.append("key", "x").unwrap();
        assert_eq!(clerk.get("key").unwrap().unwrap(), "x");
        assert!(node.data.join("identity").exists());
        assert_eq!(node.data.metadata().unwrap().permissions().mode() & 0o777, 0o700);
    }

    for (node, signal) in nodes.iter_mut().zip([Signal::TERM, Signal::INT].into_iter().cycle()) {
        node.signal(signal);
        assert!(node.child.wait().unwrap().success());
        assert!(!node.data.exists(), "the directory outlasts the node");
        let mut rest = String::new();
        node.child.stdout.take().unwrap().read_to_string(&mut rest).unwrap();
        assert_eq!(rest, "");
    }
}

#[test]
fn a_killed_temporary_node_leaves_no_directory() {
    let mut node = Temporary::start(&[]);
    assert!(node.data.exists());
    node.signal(Signal::KILL);
    // The process that deletes the directory shares this pipe.
    node.child.stderr.take().unwrap().read_to_end(&mut Vec::new()).unwrap();
    assert!(!node.data.exists(), "the directory outlasts the node");
}

#[test]
fn a_temporary_node_needs_dev_mode_and_takes_no_directory() {
    let directory = tempdir().unwrap();
    let member = "id = 1\ncluster = \"1=127.0.0.1:1\"\ndata = \".\"\n";
    fs::write(directory.path().join("node.toml"), member).unwrap();
    for (options, expected) in [
        (&["--dev", "--data=."][..], "cannot be used with"),
        (&["--dev", "--backup-dir=."], "cannot be used with"),
        (&["--dev", "--listen=0.0.0.0:0"], "--insecure"),
        (&["--config=node.toml", "--check-config"], "--temporary needs --dev"),
        (&["--id=1", "--cluster=1=127.0.0.1:1"], "--temporary needs --dev"),
        (&[], "--temporary needs --dev"),
    ] {
        let end = refusal(kvnode().arg("--temporary").args(options).current_dir(&directory));
        assert_eq!(end.status.code(), Some(2), "a member may lose its data: {end:#?}");
        assert!(end.lines.concat().contains(expected), "{end:#?}");
        assert_eq!(contents(directory.path()).len(), 1);
    }
}
