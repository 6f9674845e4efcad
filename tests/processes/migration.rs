//! `kvcli export` and `import`, also from a real Redis and a real etcd.

use std::fs;
use std::io::{Read, Write};
use std::process::{Command, Output, Stdio};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use raftkv::kv::{Expiry, Life};
use raftkv::testkit::{Process, free_addresses};

use crate::common::installed;
use crate::common::processes::{Cluster, kvcli, kvnode, text};

const HOUR: Duration = Duration::from_secs(3600);

fn with_input(command: &mut Command, input: &[u8]) -> Output {
    let command = command.stdin(Stdio::piped()).stdout(Stdio::piped());
    let mut child = command.stderr(Stdio::piped()).spawn().unwrap();
    let mut stdin = child.stdin.take().unwrap();
    thread::scope(|scope| {
        // It may refuse the input before the end.
        scope.spawn(move || stdin.write_all(input));
        child.wait_with_output().unwrap()
    })
}

pub fn import(cluster: &Cluster, options: &[&str], input: &[u8]) -> Output {
    with_input(cluster.cli().args(["import", "-"]).args(options), input)
}

#[track_caller]
pub fn check(output: &Output, code: i32, summary: &str, errors: &[&str]) {
    let printed = (output.status.code(), text(&output.stdout).trim_end());
    assert_eq!(printed, (Some(code), summary), "{output:?}");
    let lines: Vec<_> = text(&output.stderr).lines().collect();
    assert_eq!(lines.len(), errors.len(), "{lines:#?}");
    for error in errors {
        assert!(lines.iter().any(|it| it.contains(error)), "{lines:#?}");
    }
}

#[track_caller]
fn check_ttl(cluster: &Cluster, key: &str) {
    let expiry = cluster.clerk().expiry(key).unwrap();
    let is_kept = matches!(expiry, Some(Expiry::In(3_000_000..=3_600_000)));
    assert!(is_kept, "{expiry:?}");
}

/// More keys than a page has.
fn many() -> String {
    let line = |number| format!("{{\"key\":\"m/{number:05}\",\"value\":\"{number}\"}}\n");
    (0..12_000).map(line).collect()
}

#[test]
fn an_export_is_imported_with_its_bytes_and_ttls() {
    let (from, to) = (Cluster::start(1), Cluster::start(1));
    let clerk = from.clerk();
    let bytes: Vec<u8> = (0..=255).collect();
    clerk.put(&bytes, &bytes).unwrap();
    clerk.put("line\n\"break\"", "").unwrap();
    clerk.put_with("ttl", "v", HOUR).unwrap();
    let lease = Life::Lease(clerk.grant(HOUR).unwrap());
    clerk.put_with("leased", "v", lease).unwrap();
    for (more, imported) in [("\n".to_string(), 3), (many(), 12_003)] {
        assert!(import(&from, &[], more.as_bytes()).status.success());
        let exported = from.run(&["export"]).stdout;
        let (summary, leased) = (format!("={imported} skipped=1"), ["key leased: it has a"]);
        let dry = import(&to, &["--dry-run"], &exported);
        check(&dry, 1, &format!("valid{summary}"), &leased);
        assert_eq!(to.clerk().get("ttl").unwrap(), None);
        let real = import(&to, &[], &exported);
        check(&real, 1, &format!("imported{summary}"), &leased);
        check_ttl(&to, "ttl");
        assert_eq!(to.clerk().get(&bytes).unwrap().unwrap(), bytes);
        assert_eq!(to.clerk().get("line\n\"break\"").unwrap().unwrap(), "");
        let options = ["--prefix", "lea", "--leased-ttl", "1h"];
        let leased = import(&to, &options, &exported);
        check(&leased, 0, "imported=1 skipped=0", &[]);
        check_ttl(&to, "leased");
        to.clerk().delete("ttl").unwrap();
    }

    let file = to.dir().join("keys.jsonl");
    let neighbour = file.with_added_extension("new");
    fs::write(&neighbour, "").unwrap();
    let words = ["export", file.to_str().unwrap(), "--prefix", "m/"];
    assert!(text(&to.run(&words).stdout).starts_with("exported=12000 revision="));
    assert_eq!(to.run(&words).status.code(), Some(2), "it exists");
    assert!(fs::read_to_string(&file).unwrap() == many());
    assert!(neighbour.exists());
    let mut of_backup = kvcli();
    of_backup.arg("--backup").arg(to.back_up("backup"));
    let of_backup = of_backup.args(["export", "--prefix", "m/"]).output();
    assert!(text(&of_backup.unwrap().stdout) == many());
}

#[test]
fn an_export_that_is_killed_leaves_no_file() {
    // It keeps the export waiting, after that has created its file.
    let server = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
    let dir = tempfile::tempdir().unwrap();
    let mut export = kvcli();
    export.args(["--cluster", &server.local_addr().unwrap().to_string(), "export", "keys.jsonl"]);
    let mut export = export.current_dir(&dir).spawn().unwrap();
    let _connection = server.accept().unwrap();
    export.kill().unwrap();
    export.wait().unwrap();
    assert_eq!(fs::read_dir(&dir).unwrap().count(), 0);
}

#[test]
fn an_export_that_is_killed_fails_its_import() {
    let cluster = Cluster::start(1);
    assert!(import(&cluster, &[], many().as_bytes()).status.success());
    // The pipe holds less than the rest, so the export cannot finish.
    for read_bytes in [1, 5_000, 70_000, 200_000] {
        let mut export = cluster.cli().arg("export").stdout(Stdio::piped()).spawn().unwrap();
        let mut stdout = export.stdout.take().unwrap();
        let mut file = vec![0; read_bytes];
        stdout.read_exact(&mut file).unwrap();
        export.kill().unwrap();
        export.wait().unwrap();
        stdout.read_to_end(&mut file).unwrap();

        let output = import(&cluster, &["--dry-run"], &file);
        let is_noticed = text(&output.stderr).contains("the input ends inside it");
        assert!(is_noticed && !output.status.success(), "a cut export looks whole: {output:?}");
    }
}

#[test]
#[ignore = "needs faketime"]
fn a_wrong_clock_of_kvcli_moves_no_deadline() {
    let (from, to) = (Cluster::start(1), Cluster::start(1));
    let (mut source, mut target) = (from.redis(1), to.redis(1));
    // A stream with a consumer is exported from a snapshot.
    for command in
        ["SET k v EX 3600", "XGROUP CREATE s g 0 MKSTREAM", "XGROUP CREATECONSUMER s g c"]
    {
        source.ask(command);
    }
    let end_ms = |reply: String| reply[1..].trim().parse::<i64>().unwrap();
    let expected = end_ms(source.ask("PEXPIRETIME k"));
    let backup = from.back_up("backup");

    for offset in ["+2h", "-2h"] {
        let run = |cluster: &Cluster, words: &[&str], input: &[u8]| {
            let mut command = Command::new("faketime");
            command.env("FAKETIME_DONT_FAKE_MONOTONIC", "1").args(["-m", "-f", offset]);
            command.current_dir(cluster.dir());
            command.arg(kvcli().get_program()).args(["--timeout", "60s", "--cluster"]);
            let output = with_input(command.arg(&cluster.clerk().servers()[0]).args(words), input);
            assert!(output.status.success(), "{output:?}");
            output.stdout
        };
        for carrier in ["jsonl", "rdb", "backup", "undo"] {
            target.ask("FLUSHALL");
            if carrier == "undo" {
                run(&to, &["undo", &super::undo::last_id(&to), "--yes"], b"");
            } else if carrier == "backup" {
                run(&to, &["restore", backup.to_str().unwrap()], b"");
            } else {
                run(&to, &["import", "-"], &run(&from, &["export", "--format", carrier], b""));
            }
            // Each leader corrects its cluster's clock now and then.
            let error_ms = end_ms(target.ask("PEXPIRETIME k")) - expected;
            assert!(error_ms.abs() < 600_000, "{carrier}, {offset}: off by {error_ms} ms");
        }
    }
}

#[test]
fn an_export_under_writes_has_one_revision() {
    let cluster = Cluster::start(1);
    assert!(import(&cluster, &[], many().as_bytes()).status.success());
    let (clerk, stop) = (cluster.clerk(), AtomicBool::new(false));
    let count = || clerk.txn().add("a", 1).add("z", 1).commit().unwrap();
    count();
    thread::scope(|scope| {
        scopeguard::defer!(stop.store(true, Ordering::Relaxed));
        scope.spawn(|| {
            while !stop.load(Ordering::Relaxed) {
                count();
            }
        });
        let exported = cluster.run(&["export"]).stdout;
        let lines: Vec<_> = text(&exported).lines().collect();
        assert_eq!(lines.len(), 12_002);
        assert_eq!(lines[0].replacen("\"a\"", "\"z\"", 1), lines[12_001]);
    });
}

#[test]
fn an_import_names_each_line_and_key_that_it_skips() {
    let cluster = Cluster::start_with(1, &["--max-value-bytes", "1KiB"]);
    let long = "v".repeat(2000);
    let lines = [
        "\u{feff}{\"key\":\"a\",\"value\":\"1\"}",
        "",
        r#"{"key":"b","value":"1","ttl":5}"#,
        r#"{"key":"c","value":7}"#,
        r#"{"key":"d","value":{"base64":"!"}}"#,
        &format!(r#"{{"key":"e","value":"{long}"}}"#),
        r#"{"key":"a","value":"2"}"#,
        r#"{"key":"f","val"#,
    ];
    let errors = [
        "line 3: unknown field `ttl`",
        "line 4: value must be a string",
        "line 5: value is not valid base64",
        "key e: ",
        "line 8: the input ends inside it",
    ];
    let output = import(&cluster, &[], lines.join("\r\n").as_bytes());
    check(&output, 1, "imported=2 skipped=5", &errors);
    assert_eq!(cluster.clerk().get("a").unwrap().unwrap(), "2");

    check(&import(&cluster, &[], b""), 2, "", &["it is empty"]);
    let utf16 = import(&cluster, &[], b"\xff\xfe{\0");
    check(&utf16, 2, "", &["UTF-16"]);
    let backup = fs::read(cluster.back_up("backup")).unwrap();
    check(&import(&cluster, &[], &backup), 2, "", &["kvcli restore"]);
    let csv = import(&cluster, &[], "k,v\n".repeat(1000).as_bytes());
    assert_eq!(text(&csv.stderr).lines().count(), 11);
}

#[test]
fn an_import_into_one_database_names_keys_that_would_be_merged() {
    let cluster = Cluster::start(1);
    let lines = br#"{"key":"k","value":"first"}
        {"key":"k","db":3,"type":"list","value":["second"]}
        {"key":"other","db":3,"value":"v"}"#;
    let errors = ["key k in database 3: with --db it would overwrite"];
    let dry = import(&cluster, &["--db", "0", "--dry-run"], lines);
    check(&dry, 1, "valid=2 skipped=1", &errors);
    let output = import(&cluster, &["--db", "0"], lines);
    check(&output, 1, "imported=2 skipped=1", &errors);
    assert_eq!(cluster.clerk().get("k").unwrap().unwrap(), "first");
}

#[test]
fn etcd_output_without_values_empties_no_key() {
    let cluster = Cluster::start(1);
    cluster.clerk().put("a", "kept").unwrap();
    let value = || cluster.clerk().get("a").unwrap().unwrap();
    let keys_only = br#"{"header":{},"kvs":[{"key":"YQ=="},{"key":"Yg=="}],"count":2}"#;
    check(&import(&cluster, &[], keys_only), 2, "", &["--keys-only"]);
    let count_only = br#"{"header":{},"count":2}"#;
    check(&import(&cluster, &[], count_only), 2, "", &["--count-only"]);
    assert_eq!(value(), "kept");

    let both = "imported=2 skipped=0";
    let one_empty = br#"{"kvs":[{"key":"YQ=="},{"key":"Yg==","value":"dg=="}]}"#;
    check(&import(&cluster, &[], one_empty), 0, both, &[]);
    assert_eq!(value(), "");
    let allowed = import(&cluster, &["--empty-values"], keys_only);
    check(&allowed, 0, both, &[]);
}

#[test]
fn etcd_output_without_values_creates_no_empty_keys() {
    let cluster = Cluster::start(1);
    let input = br#"{"header":{},"kvs":[{"key":"YQ=="},{"key":"Yg=="}],"count":2}"#;
    check(&import(&cluster, &[], input), 2, "", &["--empty-values"]);
    assert_eq!(cluster.clerk().get("a").unwrap(), None);
}

#[test]
fn a_mistyped_source_is_not_quoted_if_it_may_hold_a_secret() {
    let cluster = Cluster::start(1);
    let url = format!("rediss://{}", cluster.address(1));
    let certificates = cluster.dir().join("certs");
    let mut init = kvcli();
    init.args(["tls", "init"]).arg(&certificates).args(["--hosts", "127.0.0.1"]);
    assert!(init.output().unwrap().status.success());
    let [ca, own] = ["ca.pem", "admin.pem"].map(|it| format!("{}/{it}", certificates.display()));

    for words in [
        &["ann:hidden@127.0.0.1:1"][..],
        &["redis:/:hidden@127.0.0.1:1"],
        &["redis://127.0.0.1?password=hidden"],
        &["etcd://127.0.0.1;password=hidden"],
        &[&url, "--redis-ca", &ca, "--redis-cert", &own, "--redis-key", "hidden"],
    ] {
        let output = cluster.run(&[&["import"], words].concat());
        assert_eq!(output.status.code(), Some(2), "{output:?}");
        assert!(!text(&output.stderr).contains("hidden"), "{output:?}");
    }
    check(&cluster.run(&["import", "missing.jsonl"]), 2, "", &["missing.jsonl"]);
}

#[test]
fn an_import_over_the_quota_writes_nothing() {
    let (from, to) = (Cluster::start(1), Cluster::start(1));
    let value = "v".repeat(100_000);
    let line = |number| format!("{{\"key\":\"k{number}\",\"value\":\"{value}\"}}\n");
    // More than is kept in memory for a pipe.
    let lines: String = (0..50).map(line).collect();
    let all = "imported=50 skipped=0";
    check(&import(&from, &[], lines.as_bytes()), 0, all, &[]);
    let file = to.dir().join("keys.jsonl");
    fs::write(&file, &lines).unwrap();
    let file = file.to_str().unwrap();
    let url = format!("redis://{}", from.address(1));

    assert!(to.run(&["quota", "3MiB"]).status.success());
    for output in [
        import(&to, &[], lines.as_bytes()),
        import(&to, &["--dry-run"], lines.as_bytes()),
        to.run(&["import", file]),
        to.run(&["import", &url]),
    ] {
        check(&output, 1, "", &["Nothing was written"]);
    }
    assert_eq!(to.clerk().delete_prefix(""), Ok(0));

    assert!(to.run(&["quota", "6MiB"]).status.success());
    check(&to.run(&["import", file]), 0, all, &[]);
    // Keys that are overwritten free their memory. A pipe works without a temporary file.
    let mut command = to.cli();
    command.args(["import", "-"]).env("TMPDIR", file);
    let output = with_input(&mut command, lines.as_bytes());
    check(&output, 0, all, &["only the first 4"]);
}

#[test]
fn the_quota_check_counts_the_ttls_of_overwritten_keys_as_freed() {
    let cluster = Cluster::start(1);
    assert!(cluster.run(&["quota", "1MiB"]).status.success());
    // A TTL counts the key's name again, so both sets of keys take about 800 KB.
    let (name, value) = ("k".repeat(900), "v".repeat(900));
    for (value, ttl) in [("", ",\"ttl_ms\":3600000"), (&value[..], "")] {
        let line = |n| format!("{{\"key\":\"{name}{n}\",\"value\":\"{value}\"{ttl}}}\n");
        let lines: String = (0..420).map(line).collect();
        let output = import(&cluster, &[], lines.as_bytes());
        check(&output, 0, "imported=420 skipped=0", &[]);
    }
}

/// Both kinds of restore, and an import that cannot read it, say what to do with another store's
/// snapshot.
fn check_advice(cluster: &Cluster, file: &str, what: &str) {
    let mut offline = kvnode();
    offline.args(["restore", file, "--id", "1", "--cluster", "1=127.0.0.1:1"]);
    let offline = offline.arg("--data").arg(cluster.dir().join("new"));
    let mut outputs = vec![offline.output().unwrap(), cluster.run(&["restore", file])];
    outputs.extend((!file.ends_with(".rdb")).then(|| cluster.run(&["import", file])));
    for output in outputs {
        let error = text(&output.stderr);
        assert!(!output.status.success() && error.contains(what), "{error}");
        assert!(error.contains("kvcli import") && !error.contains("damaged"));
    }
}

#[test]
#[ignore = "needs redis-server redis-cli"]
fn the_strings_of_a_running_redis_are_imported() {
    let cluster = Cluster::start_newest(1, &[]);
    let at = free_addresses(1).unwrap()[0];
    let (host, port) = (at.ip().to_string(), at.port().to_string());
    let mut server = installed::redis("server");
    server.args(["--bind", &host, "--port", &port, "--requirepass", "p@ss"]);
    let _server = Process::spawn(server.current_dir(cluster.dir())).unwrap();
    let redis = |commands: &str| {
        let mut client = installed::redis("cli");
        client.args(["-h", &host, "-p", &port, "-a", "p@ss"]);
        with_input(&mut client, commands.as_bytes()).stdout
    };
    cluster.await_that("Redis", || redis("PING") == b"PONG\n");
    let many: String = (0..1200).map(|it| format!(" m/{it} {it}")).collect();
    redis(&format!(
        "SET other v\nSELECT 2\nMSET{many}\nSET \"\\xff*\" \"\\x00\\r\\n\"\nSET ttl v EX 3600\n\
         HSET hash f v\nSETRANGE large 9000000 v\nSETRANGE huge 20000000 v\nSET m* v\nSAVE\n"
    ));
    let url = format!("redis://:p%40ss@{at}/2");
    let errors = ["database 0 has keys too"];
    let by_prefix = cluster.run(&["import", &url, "--prefix", "m*"]);
    check(&by_prefix, 0, "imported=1 skipped=0", &errors);
    let output = cluster.run(&["import", &url, "--db", "0"]);
    check(&output, 0, "imported=1206 skipped=0", &errors);
    assert_eq!(cluster.redis(1).ask("STRLEN huge"), ":20000001\r\n");
    check_ttl(&cluster, "ttl");
    assert_eq!(cluster.clerk().get(b"\xff*").unwrap().unwrap(), "\0\r\n");
    assert_eq!(cluster.clerk().expiry("m/7").unwrap(), Some(Expiry::Never));

    let anonymous = cluster.run(&["import", &format!("redis://{at}")]);
    check(&anonymous, 2, "", &["NOAUTH"]);
    let file = cluster.dir().join("dump.rdb");
    check_advice(&cluster, file.to_str().unwrap(), "a Redis RDB file");
}

#[test]
#[ignore = "needs redis-server redis-cli"]
fn function_libraries_are_imported_from_redis_and_exported() {
    let (first, second) = (Cluster::start(1), Cluster::start(1));
    let at = free_addresses(1).unwrap()[0];
    let (host, port) = (at.ip().to_string(), at.port().to_string());
    let mut server = installed::redis("server");
    server.args(["--bind", &host, "--port", &port]);
    let _server = Process::spawn(server.current_dir(first.dir())).unwrap();
    let redis = |words: &[&str]| {
        let mut client = installed::redis("cli");
        let client = client.args(["-h", &host, "-p", &port]).args(words);
        client.output().unwrap().stdout
    };
    first.await_that("Redis", || redis(&["PING"]) == b"PONG\n");
    let mut expected = String::new();
    for name in ["a", "b"] {
        let code = format!("#!lua name={name}\nredis.register_function('{name}', function() end)");
        redis(&["FUNCTION", "LOAD", &code]);
        expected += &format!("{{\"library\":{code:?}}}\n");
    }
    let (url, none) = (format!("redis://{at}"), "imported=0 skipped=0");
    check(&first.run(&["import", &url, "--prefix", "k"]), 0, none, &[]);
    let notes = ["library a imported", "library b imported"];
    check(&first.run(&["import", &url]), 0, none, &notes);
    assert_eq!(text(&first.run(&["export"]).stdout), expected);
    assert_eq!(text(&first.run(&["export", "--prefix", "k"]).stdout), "");

    let dry = import(&second, &["--dry-run"], expected.as_bytes());
    check(&dry, 0, "valid=0 skipped=0", &["a would be", "b would be"]);
    assert_eq!(text(&second.run(&["export"]).stdout), "");
    let input = format!("{{\"library\":\"#!lua name=c\\n(\"}}\n{expected}");
    let errors = [notes[0], notes[1], "skipped library c: Error compiling"];
    let output = import(&second, &[], input.as_bytes());
    check(&output, 1, "imported=0 skipped=1", &errors);
    assert_eq!(text(&second.run(&["export"]).stdout), expected);
}

#[test]
#[ignore = "needs etcd etcdctl"]
fn the_output_of_etcdctl_is_imported() {
    let cluster = Cluster::start(1);
    let addresses = free_addresses(2).unwrap();
    let [clients, peers] = [0, 1].map(|place| format!("http://{}", addresses[place]));
    let mut server = Command::new("etcd");
    server.args(["--listen-client-urls", &clients]);
    server.args(["--advertise-client-urls", &clients]);
    server.args(["--listen-peer-urls", &peers]);
    let _server = Process::spawn(server.current_dir(cluster.dir())).unwrap();
    let etcd = |words: &[&str], input: &[u8]| {
        let mut client = Command::new("etcdctl");
        with_input(client.args(["--endpoints", &clients]).args(words), input)
    };
    cluster.await_that("etcd", || etcd(&["put", "empty", ""], b"").status.success());
    etcd(&["put", "binary"], b"\0\xff\n");
    let granted = etcd(&["lease", "grant", "3600"], b"").stdout;
    let lease = text(&granted).split(' ').nth(1).unwrap();
    etcd(&["put", "leased", "v", "--lease", lease], b"");
    let get = |more: &[&str]| {
        let words = [&["get", "", "--prefix", "-w", "json"], more].concat();
        etcd(&words, b"").stdout
    };

    let all = get(&[]);
    let output = import(&cluster, &[], &all);
    check(&output, 1, "imported=2 skipped=1", &["key leased"]);
    assert_eq!(cluster.clerk().get("empty").unwrap().unwrap(), "");
    let binary = cluster.clerk().get("binary").unwrap().unwrap();
    assert_eq!(binary, b"\0\xff\n"[..]);
    let sorted: serde_json::Value = serde_json::from_slice(&all).unwrap();
    let sorted = import(&cluster, &[], format!("{sorted:#}").as_bytes());
    check(&sorted, 1, "imported=2 skipped=1", &["key leased"]);
    let limited = import(&cluster, &[], &get(&["--limit", "1"]));
    check(&limited, 1, "imported=1 skipped=1", &["--limit"]);
    let cut = import(&cluster, &["--leased-ttl", "1h"], &all[..all.len() - 20]);
    check(&cut, 2, "", &["not the whole output"]);

    let file = cluster.dir().join("etcd.db");
    let file = file.to_str().unwrap();
    assert!(etcd(&["snapshot", "save", file], b"").status.success());
    check_advice(&cluster, file, "an etcd snapshot");
}
