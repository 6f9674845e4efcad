//! Programs that connect with `Clerk::from_env`. Each test runs itself again as that program.

use std::process::Command;
use std::{env, fs};

use raftkv::client::{Clerk, Kind};
use raftkv::testkit::program;

use super::tls;
use crate::common::processes::{Cluster, kvcli, text};

const AS_PROGRAM: &str = "RUN_AS_PROGRAM";

#[path = "../../examples/follow_config.rs"]
mod example;

fn this_test(name: &str) -> Command {
    let mut command = program(env::current_exe().unwrap());
    command.args([&format!("processes::from_env::{name}"), "--exact", "--nocapture"]);
    command.env(AS_PROGRAM, "1");
    command
}

/// A node with TLS, the user `admin` and the key `config/a`, and the variables that reach it.
fn secured() -> (Cluster, Vec<(&'static str, String)>) {
    let (cluster, dir) = tls::start(1, &[]);
    let file = |name: &str| dir.join(name).display().to_string();
    fs::write(file("password"), "hidden\r\n").unwrap();
    let variables = vec![
        ("RAFTKV_CLUSTER", cluster.address(1).to_string()),
        ("RAFTKV_TIMEOUT", "60s".into()),
        ("RAFTKV_TLS_CA", file("ca.pem")),
        ("RAFTKV_USER", "admin".into()),
        ("RAFTKV_PASSWORD_FILE", file("password")),
    ];

    let mut add = kvcli();
    add.envs(variables[..3].to_vec()).env("RAFTKV_NEW_PASSWORD", "hidden");
    assert!(add.args(["user", "add", "admin", "--admin"]).status().unwrap().success());
    let put = kvcli().envs(variables.clone()).args(["put", "config/a", "1"]).output().unwrap();
    assert!(put.status.success(), "{put:?}");
    (cluster, variables)
}

#[test]
fn the_example_follows_its_configuration_over_tls_and_through_a_restart() {
    if env::var_os(AS_PROGRAM).is_some() {
        return example::main();
    }
    let (mut cluster, variables) = secured();
    let run = |words: &[&str]| {
        assert!(kvcli().envs(variables.clone()).args(words).output().unwrap().status.success());
    };
    let mut service =
        this_test("the_example_follows_its_configuration_over_tls_and_through_a_restart");
    let output = cluster.dir().join("service.out");
    service.envs(variables.clone()).stdout(fs::File::create(&output).unwrap());
    let _service = scopeguard::guard(service.spawn().unwrap(), |mut it| drop(it.kill()));
    let uses = |cluster: &Cluster, config: &str| {
        let last_line = format!("now using {config}\n");
        cluster.await_that(config, || fs::read_to_string(&output).unwrap().ends_with(&last_line));
    };

    uses(&cluster, r#"{b"config/a": b"1"}"#);
    run(&["put", "config/b", "2"]);
    uses(&cluster, r#"{b"config/a": b"1", b"config/b": b"2"}"#);
    cluster.kill([1]).unwrap();
    cluster.restart([1]).unwrap();
    run(&["delete", "config/a"]);
    uses(&cluster, r#"{b"config/b": b"2"}"#);
}

#[test]
fn a_program_and_kvcli_agree_on_every_variable() {
    if env::var_os(AS_PROGRAM).is_some() {
        let Err(error) = Clerk::from_env().and_then(|clerk| clerk.get("config/a")) else { return };
        eprintln!("{error}");
        std::process::exit(match error.kind() {
            Kind::No => 1,
            Kind::Usage => 2,
            _ => 3,
        });
    }
    let (cluster, variables) = secured();
    let address = cluster.address(1);
    let file = |name: &str| cluster.dir().join("certs").join(name).display().to_string();
    let (certificate, key) = (file("admin.pem"), file("admin-key.pem"));

    // The variables that differ, without their prefix, and the exit code. `-` unsets one.
    for (changes, code) in [
        (String::new(), 0),
        (format!("CLUSTER=https://{address}/,"), 0),
        (format!("CLUSTER=https://{address} TLS_CA=-"), 2),
        (format!("CLUSTER=admin:hidden@{address}"), 2),
        ("CLUSTER=".into(), 2),
        ("CLUSTER_NAME=".into(), 0),
        ("CLUSTER_NAME=other TIMEOUT=0.3".into(), 3),
        ("TIMEOUT=".into(), 2),
        ("TIMEOUT=25h".into(), 2),
        ("TLS_CA=".into(), 2),
        ("TLS_CA=missing".into(), 2),
        (format!("TLS_CERT={certificate}"), 2),
        (format!("TLS_KEY={key}"), 2),
        (format!("TLS_CERT={certificate} TLS_KEY={key}"), 0),
        (format!("TLS_CERT={certificate} TLS_KEY={key} TLS_CA=-"), 2),
        (format!("TLS_CERT={certificate} TLS_KEY=hidden"), 2),
        ("USER=".into(), 1),
        ("USER=admin:hidden PASSWORD_FILE=-".into(), 2),
        ("PASSWORD=wrong".into(), 0),
        ("PASSWORD=hidden PASSWORD_FILE=-".into(), 0),
        ("PASSWORD=wrong PASSWORD_FILE=-".into(), 1),
        ("PASSWORD_FILE=hidden".into(), 2),
        ("PASSWORD_FILE=".into(), 2),
    ] {
        let mut get = kvcli();
        get.args(["get", "config/a"]);
        let outputs =
            [get, this_test("a_program_and_kvcli_agree_on_every_variable")].map(|mut it| {
                it.envs(variables.clone());
                for (name, value) in changes.split(' ').filter_map(|change| change.split_once('='))
                {
                    let name = format!("RAFTKV_{name}");
                    if value == "-" {
                        it.env_remove(name)
                    } else {
                        it.env(name, value)
                    };
                }
                it.output().unwrap()
            });

        for output in &outputs {
            assert_eq!(output.status.code(), Some(code), "{changes}: {output:?}");
            assert!(!text(&output.stderr).contains("hidden"), "{changes}: {output:?}");
        }
        let said = text(&outputs[1].stderr);
        assert!(!said.contains(" --"), "{changes}: a program has no such option: {said}");
    }
}
