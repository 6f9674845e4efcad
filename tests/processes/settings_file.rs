//! Settings in a file: `kvnode --config`.

use std::fs;
use std::path::Path;
use std::process::Command;

use raftkv::testkit::End;

use super::settings::{message, refusal};
use crate::common::processes::{Cluster, kvnode, text};

/// What `kvnode` prints with the settings of this file, and these options and variables.
fn printed(file: &Path, options: &[&str], variables: &[(&str, &str)]) -> String {
    let mut command: Command = kvnode();
    command.arg("--config").arg(file).arg("--print-config");
    let output = command.args(options).envs(variables.iter().copied());
    let output = output.output().unwrap();
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).unwrap()
}

fn written(text: &str) -> tempfile::NamedTempFile {
    let file = tempfile::NamedTempFile::new().unwrap();
    fs::write(file.path(), text).unwrap();
    file
}

#[test]
fn a_flag_overrides_its_variable_which_overrides_the_file() {
    let file =
        written("id = 1\nheartbeat-ms = 20\nelection-ms = 200\nscrub = 60\nlearner = true\n");
    let options = ["--heartbeat-ms", "40"];
    let variables = [("RAFTKV_HEARTBEAT_MS", "30"), ("RAFTKV_ELECTION_MS", "300")];
    let text = printed(file.path(), &options, &variables);
    let lines: Vec<&str> = text.lines().collect();
    for line in [
        "id = 1",
        "heartbeat-ms = 40",
        "election-ms = 300",
        "scrub = 60",
        "learner = true",
        "# cluster-name = \"raftkv\"",
    ] {
        assert!(lines.contains(&line), "{line} is missing:\n{text}");
    }
    // What is printed is a file that gives the same settings.
    assert_eq!(printed(written(&text).path(), &[], &[]), text);
}

#[test]
fn an_invalid_setting_is_refused_with_its_line() {
    let end = |text: &str| -> End {
        let file = written(text);
        refusal(kvnode().arg("--config").arg(file.path()))
    };
    for (text, expected) in [
        (
            "id = 1\n\nhartbeat-ms = 5\n",
            "line 3: \"hartbeat-ms\" is not a setting; the settings are id,",
        ),
        ("id = 1\nconfig = \"x\"\n", "line 2: \"config\" is not a setting"),
        ("id = 1\nlearner = 3\n", "line 2: \"learner\" takes true or false"),
        ("id = 1.5\n", "line 1: \"id\" takes an integer or a string"),
        ("data = [\"a\", \"b\"]\n", "line 1: \"data\" takes an integer or a string"),
        ("tls-ca = \"a\"\ntls_ca = \"b\"\n", "is set twice"),
    ] {
        let end = end(text);
        assert_eq!(end.status.code(), Some(2), "{end:#?}");
        assert!(message(&end).contains(expected), "{end:#?}");
    }
    let end = end("id = \n");
    assert!(end.lines[0].contains("is not valid TOML"), "{end:#?}");
    // A value that the option does not take is refused in the words of the option.
    let end = self::refusal(kvnode().arg("--config").arg(written("id = \"one\"\n").path()));
    assert!(end.lines.concat().contains("invalid value 'one' for '--id <ID>'"), "{end:#?}");
}

#[test]
fn settings_are_checked_without_a_node() {
    let dir = tempfile::tempdir().unwrap();
    let data = dir.path().join("data");
    let check = |text: &str| {
        let text = format!("id = 1\ndata = {data:?}\n{text}");
        let file = written(&text);
        refusal(kvnode().arg("--check-config").arg("--config").arg(file.path()))
    };
    let good = check("cluster = [\"1=127.0.0.1:7001\", \"2=127.0.0.1:7002\"]\n");
    assert_eq!(good.status.code(), Some(0), "{good:#?}");
    let bad = check("cluster = \"1=127.0.0.1:7001\"\nheartbeat-ms = 500\n");
    assert_eq!(bad.status.code(), Some(2), "{bad:#?}");
    assert!(message(&bad).contains("election timeout"), "{bad:#?}");
    let both = check("cluster = \"1=127.0.0.1:7001\"\njoin = [\"127.0.0.1:7002\"]\n");
    assert!(message(&both).contains("cannot be used together"), "{both:#?}");
    assert!(!data.exists());
}

/// The sample in the repository is what the program prints with the one setting that we recommend.
#[test]
fn the_sample_has_all_settings_with_their_defaults() {
    let sample = Path::new(env!("CARGO_MANIFEST_DIR")).join("packaging/kvnode.toml");
    let flags = ["--print-config", "--redis-outage-errors", "standalone"];
    let output = kvnode().args(flags).output().unwrap();
    let printed = String::from_utf8(output.stdout).unwrap();
    if std::env::var_os("UPDATE_GOLDEN").is_some() {
        fs::write(&sample, &printed).unwrap();
    }
    let text = fs::read_to_string(&sample).unwrap();
    assert!(text == printed, "UPDATE_GOLDEN=1 cargo test regenerates it");
}

#[test]
fn the_json_log_has_one_object_per_line() {
    let cluster = Cluster::start_with(1, &["--log-format", "json"]);
    cluster.leader();
    let lines = cluster.node(1).lines();
    assert!(!lines.is_empty());
    for line in lines {
        let object: serde_json::Value = serde_json::from_str(&line).expect(&line);
        assert_eq!(object["node"], 1, "{line}");
        for name in ["time", "level", "target", "message"] {
            let text = object[name].as_str();
            assert!(text.is_some_and(|text| !text.is_empty()), "{line}");
        }
    }
}

#[test]
fn sizes_durations_and_booleans_accept_common_notations() {
    let file = written("history-bytes = \"32MiB\"\nscrub = \"7d\"\nelection-ms = \"1.5s\"\n");
    let variables = [("RAFTKV_INSECURE", "1"), ("RAFTKV_LEARNER", ""), ("RAFTKV_NO_REJOIN", "0")];
    let text = printed(file.path(), &[], &variables);
    for line in ["insecure = true", "# learner = false", "no-rejoin = false", "scrub = \"7d\""] {
        assert!(text.lines().any(|it| it == line), "{line}: {text}");
    }
}

#[test]
fn the_config_check_refuses_what_startup_would_refuse() {
    let dir = tempfile::tempdir().unwrap();
    let utf_16 = dir.path().join("password");
    fs::write(&utf_16, b"\xff\xfea\0b\0").unwrap();
    for (options, expected) in [
        (["--admin-password-file", "missing"], "cannot read the file of --admin-password-file"),
        (["--admin-password-file", utf_16.to_str().unwrap()], "UTF-16"),
        (["--listen", "7001"], "cannot listen on"),
        (["--admin-listen", "http://127.0.0.1:7001/"], "choose another port"),
        (["--heartbeat-ms", "1m30s"], "a heartbeat every 90s"),
    ] {
        let mut command = kvnode();
        command.args(["--check-config", "--id", "1", "--cluster", "1=http://127.0.0.1:7001,"]);
        let end = refusal(command.args(options).arg("--data").arg(dir.path().join("data")));
        assert_eq!(end.status.code(), Some(2), "{end:#?}");
        assert!(message(&end).contains(expected), "{end:#?}");
    }
}

/// Runs `--check-config` in a directory, with these settings besides an id.
fn check_in(dir: &Path, settings: &str, variables: &[(&str, &str)]) -> (Option<i32>, String) {
    let file = written(&format!("id = 1\n{settings}\n"));
    let mut command = kvnode();
    command.current_dir(dir).envs(variables.iter().copied());
    let output = command.args(["--check-config", "--config"]).arg(file.path()).output().unwrap();
    (output.status.code(), text(&output.stderr).into())
}

const FOUNDER: &str = "cluster = '1=127.0.0.1:7001'";

#[test]
fn a_path_that_a_shell_should_have_expanded_is_refused_unless_it_exists() {
    let dir = tempfile::tempdir().unwrap();
    let check = |settings: &str, variables: &[(&str, &str)]| {
        check_in(dir.path(), &format!("{FOUNDER}\n{settings}"), variables)
    };
    for path in ["~/store", "~ann/store", "$HOME/store", "${HOME}/store"] {
        let mut checks = vec![check("", &[("RAFTKV_DATA", path)])];
        checks.push(check(&format!("data = '{path}'"), &[]));
        for option in ["backup-dir", "tls-ca", "cluster-secret-file"] {
            checks.push(check(&format!("data = 'data'\n{option} = '{path}'"), &[]));
        }
        for (code, said) in checks {
            assert!(code == Some(2) && said.contains("absolute path"), "{path} is taken: {said}");
        }

        let mut restore = kvnode();
        restore.args(["restore", "file", "--id=1", "--cluster=1=127.0.0.1:7001", "--data", path]);
        assert!(message(&refusal(restore.current_dir(dir.path()))).contains("absolute path"));

        fs::create_dir_all(dir.path().join(path)).unwrap();
        assert_eq!(check(&format!("data = '{path}'"), &[]).0, Some(0), "{path}");
    }
    assert_eq!(check("data = 'a~/$b'\nbackup-dir = '/missing/mount'", &[]).0, Some(0));
}

#[test]
fn a_bootstrap_setting_that_cannot_work_is_refused_only_at_the_first_start() {
    let mut cluster = Cluster::start(1);
    cluster.kill([1]).unwrap();
    fs::create_dir(cluster.dir().join("empty")).unwrap();
    let listen = "listen = '127.0.0.1:7001'";
    for (settings, variables, advice) in [
        (format!("{FOUNDER}\nlearner = true"), &[][..], "use --learner with --join"),
        (format!("{listen}\njoin = '$SEED:7000'"), &[], "--join: write HOST:PORT"),
        (FOUNDER.into(), &[("RAFTKV_ADMIN_PASSWORD", "")], "give it a password"),
    ] {
        let check = |data: &Path| {
            check_in(cluster.dir(), &format!("data = {data:?}\n{settings}"), variables)
        };
        for new in ["missing", "empty"] {
            let (code, said) = check(Path::new(new));
            assert!(code == Some(2) && said.contains(advice), "{settings} in {new}: {said}");
        }
        let (code, said) = check(&cluster.data(1));
        assert_eq!(code, Some(0), "{settings}: {said}");
    }
}

#[test]
fn an_empty_password_variable_is_accepted_if_another_setting_requires_a_login() {
    let dir = tempfile::tempdir().unwrap();
    fs::write(dir.path().join("password"), "secret").unwrap();
    for setting in ["require-login = true", "admin-password-file = 'password'"] {
        let settings = format!("{FOUNDER}\ndata = 'new'\n{setting}");
        let (code, said) = check_in(dir.path(), &settings, &[("RAFTKV_ADMIN_PASSWORD", "")]);
        assert_eq!(code, Some(0), "{setting}: {said}");
    }
}

#[test]
fn no_error_and_no_help_quotes_a_misplaced_secret() {
    let dir = tempfile::tempdir().unwrap();
    for line in [
        "admin-password = hidden",
        "admin-password = 'hidden'",
        "admin-password = 'hidden",
        "admin-password = 99999999999999999999",
        "hidden",
        "admin-password-file = 'hidden'",
        "admin-password-file = '$hidden'",
        "cluster-secret-file = 'hidden'",
        "tls-key = 'hidden'",
        "address = 'redis://ann:hidden@127.0.0.1:7001'",
        "reach = '2=redis://ann:hidden@127.0.0.1'",
    ] {
        let (code, said) = check_in(dir.path(), &format!("data = 'a'\n{FOUNDER}\n{line}"), &[]);
        assert_eq!(code, Some(2), "{line}: {said}");
        assert!(!said.contains("hidden") && !said.contains("999"), "a secret is quoted: {said}");
    }

    let help = kvnode().arg("--help").env("RAFTKV_ADMIN_PASSWORD_FILE", "hidden").output().unwrap();
    assert!(!text(&help.stdout).contains("hidden"));
}
