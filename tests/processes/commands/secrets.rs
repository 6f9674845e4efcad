//! A misplaced argument may be a secret. Unit tests cover the commands; these errors need a process.

use crate::common::processes::{Cluster, kvcli, kvnode, text};

#[test]
fn no_error_quotes_a_secret_of_one_line() {
    let cluster = Cluster::start(1);
    let password = [("RAFTKV_PASSWORD", "right"), ("RAFTKV_NEW_PASSWORD", "right")];
    let added = cluster.cli().envs(password).args(["user", "add", "ann", "--admin"]).output();
    assert!(added.unwrap().status.success());

    for line in [
        "--user ann:hidden count",
        "--user ann hidden count",
        "--user ann --password-file hidden count",
        "--user ann --password=hidden count",
        "--user ann -Zhidden count",
        "--user ann --hidden-7 count",
        "--stats=hidden count",
        "--tls-ca a --tls-cert b --tls-key hidden count",
        "bench hidden",
        "--user ann put k --file hidden",
        "--user ann user add bob --new-password-file hidden",
        "--user ann user passwd hidden",
        "--user ann user remove bob:hidden",
    ] {
        for variables in [&password[..], &[]] {
            let mut command = cluster.cli();
            let output = command.envs(variables.to_vec()).args(line.split(' ')).output().unwrap();
            assert!(!output.status.success(), "{line}: {output:?}");
            assert!(!text(&output.stderr).contains("hidden"), "{line}: {output:?}");
        }
    }

    let variables = ["RAFTKV_USER", "RAFTKV_PASSWORD_FILE", "RAFTKV_TLS_KEY", "RAFTKV_CLUSTER"];
    let help = kvcli().envs(variables.map(|name| (name, "hidden"))).arg("--help").output().unwrap();
    assert!(!text(&help.stdout).contains("hidden"));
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
