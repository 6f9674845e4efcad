//! A misplaced argument may be a secret. Unit tests cover the commands; these errors need a process.

use crate::common::processes::{Cluster, kvcli, kvnode, text};

#[test]
fn the_key_at_which_a_scan_continues_is_not_cut() {
    let cluster = Cluster::start(1);
    let clerk = cluster.clerk();
    let prefix = "first\nsecond/";
    // Only one of these fits into a page.
    for name in ["a", "b"] {
        clerk.put(format!("{prefix}{name}"), "v".repeat(5 << 20)).unwrap();
    }

    let address = cluster.address(1).to_string();
    let output = kvcli().args(["--cluster", &address, "scan", prefix]).output().unwrap();
    assert!(text(&output.stderr).contains("second/"), "{}", text(&output.stderr));
}

#[test]
fn an_error_about_an_option_quotes_only_its_first_line() {
    for secret in ["-----BEGIN KEY-----\nhidden\n-----END KEY-----", "first\nhidden"] {
        for (mut program, words) in [
            (kvcli(), &["--timeout"][..]),
            (kvcli(), &["bench"]),
            (kvcli(), &["bench", "--clients"]),
            (kvnode(), &[]),
            (kvnode(), &["--id"]),
            (kvnode(), &["--print-config"]),
            (kvnode(), &["inspect", "directory"]),
        ] {
            let output = program.args(words).arg(secret).output().unwrap();
            let said = text(&output.stderr);
            assert_eq!(output.status.code(), Some(2), "{words:?}: {said}");
            assert!(said.matches("error: ").count() == 1 && !said.contains("hidden"), "{said}");
        }
    }
}
