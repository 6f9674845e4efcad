//! A misplaced argument may be a secret. Unit tests cover the commands; these errors need a process.

use crate::common::processes::{kvcli, kvnode, text};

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
