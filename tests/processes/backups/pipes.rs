//! Every command that reads or writes a backup, with every kind of pipe.

use std::fs;
use std::process::Command;

use super::{refused, said};
use crate::common::processes::{Cluster, kvcli, kvnode};

const WRITERS: [&str; 2] = ["kvcli backup", "kvnode backup \"$DATA\""];

/// Each prints `green` if it has read the backup FILE.
const READERS: [&str; 4] = [
    "kvcli --backup FILE get colour",
    "kvcli delete colour >&2; kvcli restore FILE colour >&2 && kvcli get colour",
    "kvnode inspect FILE >&2 && echo green",
    "kvnode restore FILE --data new --id 1 --cluster 1=127.0.0.1:1 >&2 &&
     kvcli --backup new/snapshot-* get colour && rm -r new",
];

fn started() -> Cluster {
    let cluster = Cluster::start_newest(1, &[]);
    cluster.clerk().put("colour", "green").unwrap();
    fs::create_dir(cluster.dir().join("tmp")).unwrap();
    cluster.back_up("sound");
    cluster
}

/// Runs a line of bash in the cluster's directory. `$DATA` is the data directory of node 1.
pub(super) fn shell(cluster: &Cluster, line: &str) -> Command {
    let programs = r#"kvcli() { "$KVCLI" -c "$NODE" -t 60s "$@"; }; kvnode() { "$KVNODE" "$@"; }"#;
    let mut command = Command::new("bash");
    command.args(["-o", "pipefail", "-c", &format!("{programs}; {line}")]);
    command.current_dir(cluster.dir());
    command.env("KVCLI", kvcli().get_program());
    command.env("KVNODE", kvnode().get_program());
    command.env("NODE", cluster.address(1).to_string());
    command.env("DATA", cluster.data(1));
    command.env("TMPDIR", cluster.dir().join("tmp"));
    command
}

#[test]
fn every_command_writes_and_reads_a_backup_through_every_kind_of_pipe() {
    let cluster = started();
    let check =
        |line: String| assert_eq!(said(&mut shell(&cluster, &line)).trim(), "green", "{line}");
    for writer in WRITERS {
        for target in ["- | cat >copy", "/dev/stdout >copy", ">(cat >copy) >&2 && wait $!"] {
            check(format!("{writer} {target} && kvcli --backup copy get colour && rm copy"));
        }
    }
    for reader in READERS {
        check(reader.replace("FILE", "<(cat sound)"));
        for name in ["-", "/dev/stdin"] {
            check(format!("cat sound | ({})", reader.replace("FILE", name)));
        }
    }
    check("TMPDIR=missing kvcli --backup /dev/stdin get colour <sound".into());
    assert!(!cluster.dir().join("-").exists());
    assert_eq!(fs::read_dir(cluster.dir().join("tmp")).unwrap().count(), 0);
}

#[test]
fn a_pipe_without_a_whole_backup_is_an_error_and_changes_nothing() {
    let cluster = started();
    let fails = |line: String, message: &str| {
        let output = shell(&cluster, &format!("! ({line})")).output().unwrap();
        refused(&output, 0, message);
    };
    for reader in READERS.map(|it| it.replace("FILE", "-")) {
        for (source, message) in [
            ("true", "it is empty"),
            ("head -c -1 sound", "standard input is damaged"),
            (r"printf '\37\213'", "it is compressed"),
        ] {
            fails(format!("{source} | ({reader})"), message);
        }
    }
    for writer in WRITERS {
        fails(format!("exec 3> >(true); wait $!; {writer} - >&3"), "Broken pipe");
        fails(format!("TMPDIR=missing {writer} -"), "Set TMPDIR");
    }
    for line in ["echo backup - | kvcli", "echo restore - | kvcli", "kvcli --backup - <sound"] {
        fails(line.into(), "cannot share standard input");
    }
    assert_eq!(cluster.clerk().get("colour"), Ok(None));
    assert!(!cluster.dir().join("new").exists());
}
