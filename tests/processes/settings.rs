//! Options that cannot work: one sentence that says what to do, exit code 2, nothing touched.

use std::os::unix::fs::PermissionsExt;
use std::process::Command;

use raftkv::testkit::{End, Process, free_addresses};

use crate::common::processes::{Cluster, kvcli, kvnode, text};

/// Runs `kvnode` to its end.
pub fn refusal(command: &mut Command) -> End {
    Process::spawn(command).unwrap().end().unwrap()
}

/// The single sentence with which `kvnode` or the bank ended.
pub fn message(end: &End) -> &str {
    // This warning describes the test machine.
    let is_about_files = |line: &&String| line.contains("files open, so the node serves at most");
    let lines: Vec<_> = end.lines.iter().skip_while(is_about_files).collect();
    match &lines[..] {
        [line] if line.starts_with("kvnode: ") => line,
        [hint, line] if hint.contains("embedded.md") && line.starts_with("bank: ") => line,
        lines => panic!("not one sentence: {lines:#?}"),
    }
}

#[test]
fn an_invalid_cluster_list_is_refused_and_no_directory_is_created() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let cases = [
        ("2=h:1,3=h:2", "lists the nodes 2, 3 but not this one, --id 1"),
        ("1=h:1,2=h:2,1=h:3", "node 1 is listed twice"),
        ("1=h:1,2=h:1", "the address h:1 is listed twice"),
        ("1=h:1,banana", "\"banana\" is not of the form ID=HOST:PORT"),
        ("1=h:1,two=h:2", "\"two\" in \"two=h:2\" is not a node id"),
        ("1=h", "has no port"),
        ("1=h:70000", "a port from 1 to 65535"),
        ("", "the list is empty"),
    ];
    for (list, expected) in cases {
        let arguments = ["--id", "1", "--cluster", list, "--data"];
        let end = refusal(kvnode().args(arguments).arg(&data));
        assert_eq!(end.status.code(), Some(2), "{list}: {end:#?}");
        assert!(message(&end).contains(expected), "{list}: {end:#?}");
    }
    assert!(!data.exists());
}

#[test]
fn a_non_loopback_listen_address_requires_authentication() {
    let dir = tempfile::tempdir().unwrap();
    let secret = dir.path().join("secret");
    std::fs::write(&secret, "a secret that is long enough").unwrap();
    let own = std::fs::Permissions::from_mode(0o600);
    std::fs::set_permissions(&secret, own).unwrap();
    let secret = ["--cluster-secret-file", secret.to_str().unwrap()];
    let everybody = Some("anyone who reaches this port has full access");
    let nodes = Some("could impersonate a node");
    for (listen, options, danger) in [
        ("127.0.0.1:7001", &[][..], None),
        ("0.0.0.0:7001", &[], everybody),
        ("0.0.0.0:7001", &["--insecure"], None),
        ("127.0.0.1:7001", &["--admin-listen", "0.0.0.0:7002"], everybody),
        ("0.0.0.0:7001", &secret, everybody),
        ("0.0.0.0:7001", &["--require-login"], nodes),
        ("0.0.0.0:7001", &[&secret[..], &["--require-login"]].concat(), None),
        ("0.0.0.0:7001", &[&secret[..], &["--require-login", "--tls-optional"]].concat(), nodes),
    ] {
        let arguments = ["--check-config", "--id", "1", "--cluster", "1=10.0.0.1:7001"];
        let mut command = kvnode();
        command.args(arguments).args(["--listen", listen]);
        let end = refusal(command.args(["--data", "data"]).args(options));
        let told = end.lines.concat();
        match danger {
            None => assert_eq!(end.status.code(), Some(0), "{listen} {options:?}: {told}"),
            Some(danger) => assert!(told.contains(danger), "{listen} {options:?}: {told}"),
        }
    }
}

#[test]
fn conflicting_settings_are_refused_with_the_option_names() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let list = format!("1={}", free_addresses(1).unwrap()[0]);
    let cases = [
        (["--heartbeat-ms", "500"], "election timeout of 250ms"),
        (["--heartbeat-ms", "0"], "choose at least 10ms"),
        (["--max-value-bytes", "99999999"], "lower max_value_bytes"),
        (["--listen", "no port"], "cannot listen on \"no port\""),
        (["--listen", "127.0.0.1:1,127.0.0.1:2"], "--listen takes one HOST:PORT"),
        (["--reach", "2=far"], "--reach: \"far\" has no port"),
    ];
    for (options, expected) in cases {
        let arguments = ["--id", "1", "--cluster", &list, "--data"];
        let end = refusal(kvnode().args(options).args(arguments).arg(&data));
        assert_eq!(end.status.code(), Some(2), "{options:?}: {end:#?}");
        assert!(message(&end).contains(expected), "{end:#?}");
    }
    assert!(!data.exists());
}

#[test]
fn unknown_and_missing_options_are_named() {
    let cases: [(&[&str], &str); 4] = [
        (&["--frob"], "--frob"),
        (&["--id", "one"], "invalid value 'one' for '--id <ID>'"),
        (&["--id", "1"], "--data"),
        (&["--id", "1", "--cluster", "1=h:1", "--join", "h:2"], "cannot be used with"),
    ];
    for (arguments, expected) in cases {
        let end = refusal(kvnode().args(arguments));
        assert_eq!(end.status.code(), Some(2), "{arguments:?}: {end:#?}");
        assert!(end.lines[0].starts_with("error: "), "{end:#?}");
        assert!(end.lines.concat().contains(expected), "{end:#?}");
    }
}

/// A node that is neither told to found a cluster nor to join one does not make up its mind.
#[test]
fn a_new_directory_is_not_created_until_its_purpose_is_given() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let cases: [(&[&str], &str); 5] = [
        (&["--listen", "127.0.0.1:7"], "with --cluster, or name nodes"),
        (&[], "with --cluster, or name nodes"),
        (&["--join", "127.0.0.1:7"], "name it with --listen"),
        (
            &["--join", "127.0.0.1:7", "--listen", "0.0.0.0:7000", "--insecure"],
            "with --address HOST:PORT",
        ),
        (&["--join", "nowhere"], "--join: \"nowhere\" has no port"),
    ];
    for (options, expected) in cases {
        let end = refusal(
            kvnode()
                .env("RUST_LOG", "error")
                .args(["--id", "1", "--data"])
                .arg(&data)
                .args(options),
        );
        assert_eq!(end.status.code(), Some(2), "{options:?}: {end:#?}");
        assert!(message(&end).contains(expected), "{end:#?}");
    }
    assert!(!data.exists());
}

#[test]
fn kvcli_reports_usage_errors_without_contacting_a_node() {
    let cases: [(&[&str], &str); 6] = [
        (&["--frob"], "--frob"),
        (&["frobnicate", "key"], "unknown command"),
        (&["put", "key"], "usage: put KEY VALUE"),
        (&["-o", "xml", "get", "key"], "xml"),
        (&["--cluster", "nowhere", "get", "key"], "\"nowhere\""),
        (&["--cluster", "h:port", "get", "key"], "h:port"),
    ];
    for (arguments, expected) in cases {
        let output = kvcli().args(arguments).output().unwrap();
        assert_eq!(output.status.code(), Some(2), "{arguments:?}: {output:?}");
        assert_eq!(text(&output.stdout), "");
        let error = text(&output.stderr);
        assert!(error.contains(expected), "{arguments:?}: {error}");
    }
}

#[test]
fn kvcli_reports_an_unreachable_cluster() {
    let addresses = free_addresses(2).unwrap();
    let addresses = format!("{},{}", addresses[0], addresses[1]);
    let timeout = ["--timeout", "500ms", "--cluster", &addresses];
    for words in [["get", "key"], ["delete", "key"]] {
        let output = kvcli().args(timeout).args(words).output().unwrap();
        assert_eq!(output.status.code(), Some(3), "{output:?}");
        let error = text(&output.stderr);
        assert!(error.contains("not executed") && error.contains("None of 2 servers answers"));
    }
}

#[test]
fn kvcli_takes_urls_and_names_its_equivalent_of_other_stores_commands() {
    let cluster = Cluster::start(1);
    cluster.clerk().put("a/1", "v").unwrap();
    let url = format!(" http://{}/ ,", cluster.address(1));
    let run = |url: &str, words: &[&str]| {
        let mut command = kvcli();
        command.current_dir(cluster.dir()).args(["--endpoints", url]);
        command.args(words).output().unwrap()
    };
    let scanned = run(&url, &["scan", "--prefix", "a/"]);
    assert_eq!(text(&scanned.stdout), "a/1 v\n", "{scanned:?}");
    for (url, words, expected) in [
        (&url, &["get", "--prefix", "a/"][..], "use scan PREFIX"),
        (&url, &["keys", "*"], "use scan"),
        (&url, &["snapshot", "save", "file"], "use backup FILE"),
        (&url.replace("http", "https"), &["get", "a"], "--tls-ca"),
    ] {
        let output = run(url, words);
        assert_eq!(output.status.code(), Some(2), "{output:?}");
        assert!(text(&output.stderr).contains(expected), "{output:?}");
    }
}
