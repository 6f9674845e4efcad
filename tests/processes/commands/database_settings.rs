//! Grants, quotas and eviction policies of single databases, as an operator sets and sees them.

use std::io::Write;

use serde_json::{Value, json};

use super::{DONE, NO, USAGE};
use crate::common::processes::{Cluster, text};
use crate::common::{gateway, http, resp};

fn cluster() -> Cluster {
    let cluster = Cluster::start(1);
    assert!(cluster.run(&["--db", "9", "quota", "auto"]).status.success());
    cluster
}

/// Runs kvcli as root once that user exists. Returns the exit code and all output.
fn run(cluster: &Cluster, line: &str) -> (Option<i32>, String) {
    let mut command = cluster.cli();
    command.env("RAFTKV_NEW_PASSWORD", "secret");
    if !cluster.run(&["count"]).status.success() {
        command.envs([("RAFTKV_USER", "root"), ("RAFTKV_PASSWORD", "secret")]);
    }
    let words = line.split(' ').map(|word| word.trim_matches('\''));
    let output = command.args(words).output().unwrap();
    let all = [text(&output.stdout), text(&output.stderr)].concat();
    (output.status.code(), all)
}

fn fill(cluster: &Cluster, database: u8) {
    let mut client = cluster.redis(1);
    client.ask(&format!("SELECT {database}"));
    for key in 0..200 {
        client.ask(&format!("SET {key} {}", "v".repeat(1000)));
    }
}

#[test]
fn a_full_cache_shows_everywhere_and_leaves_etcd_healthy() {
    let cluster = cluster();
    run(&cluster, "put app setting");
    run(&cluster, "quota 101KiB");
    let (code, said) = run(&cluster, "--db 1 quota 100KiB --policy allkeys-lru");
    assert_eq!(code, DONE, "{said}");
    fill(&cluster, 1);

    let usage: Value = serde_json::from_str(&run(&cluster, "quota -o json").1).unwrap();
    let (first, cache) = (&usage["databases"][0], &usage["databases"][1]);
    assert_eq!((&first["keys"], &first["quota"]), (&json!(1), &Value::Null));
    assert_eq!((&cache["quota"], &cache["policy"]), (&json!(102_400), &json!("allkeys-lru")));
    assert!(cache["evicted"].as_u64() > Some(100), "{usage}");
    assert!(run(&cluster, "quota --db 1").1.contains("quota=102400 automatic=none"));

    let at = cluster.address(1);
    let metrics = http::get(at, "/metrics").text();
    assert!(metrics.contains("raftkv_database_quota_bytes{db=\"1\"} 102400\n"));
    assert!(metrics.contains("raftkv_shared_quota_bytes 1024\n"));
    let status: Value = serde_json::from_str(&http::get(at, "/status").text()).unwrap();
    assert_eq!(status["databases"][1]["policy"], "allkeys-lru");
    assert_eq!(status["near_quota"], false);
    let (_, etcd) = gateway::Client::connect(at, "").call("maintenance/status", json!({}));
    assert_eq!(etcd["errors"], Value::Null, "etcd clients see an alarm");
    assert!(!cluster.doctor().contains("quota"), "{}", cluster.doctor());

    let mut client = cluster.redis(1);
    for (database, policy) in [(0, "noeviction"), (1, "allkeys-lru")] {
        client.ask(&format!("SELECT {database}"));
        assert!(client.ask("INFO memory").contains(&format!("maxmemory_policy:{policy}")));
    }
}

#[test]
fn doctor_names_a_full_database_and_a_policy_that_reaches_other_applications() {
    let cluster = cluster();
    run(&cluster, "put app setting");
    run(&cluster, "--db 2 quota 64KiB");
    fill(&cluster, 1);
    fill(&cluster, 2);
    let (code, said) = run(&cluster, &format!("--db 2 put large {}", "v".repeat(2000)));
    assert!(code == NO && said.contains("Database 2 would take"), "{said}");
    run(&cluster, "quota --policy allkeys-lru");
    let findings = cluster.doctor();
    assert!(findings.contains("kvcli --db 2 quota SIZE"), "{findings}");
    assert!(findings.contains("evict keys of the databases 0, 1"), "{findings}");

    run(&cluster, "--db 0 quota --policy noeviction");
    let findings = cluster.doctor();
    assert!(findings.contains("evict keys of database 1"), "{findings}");
    run(&cluster, "--db 0 quota 1MiB");
    run(&cluster, "user add root --admin");
    run(&cluster, "--db 1 user add cache --write cache:");
    assert!(!run(&cluster, "doctor").1.contains("evict"));
    run(&cluster, "user add queue --write bull:");
    let findings = run(&cluster, "doctor").1;
    assert!(findings.contains("database 1, where cache and queue"), "{findings}");
}

#[test]
fn a_user_of_one_database_is_listed_and_kept_there() {
    let cluster = cluster();
    run(&cluster, "user add root --admin");
    assert_eq!(run(&cluster, "--db 1 user add cache --write ''").0, DONE);
    assert_eq!(run(&cluster, "user grant cache read shared/ --db 0").0, DONE);
    let listed = run(&cluster, "user list").1;
    assert!(listed.contains("read shared/ db=0 write \"\" db=1"), "{listed}");

    let [mut root, mut cache, mut listener] = ["root", "cache", "cache"].map(|user| {
        let mut client = resp::Client::connect(cluster.address(1));
        assert_eq!(client.ask(&format!("AUTH {user} secret")), "+OK\r\n");
        client
    });
    assert!(root.ask("ACL LIST").contains("(~* &* db=1 +@all -@admin)"));
    assert!(root.ask("ACL DRYRUN cache SET k v").contains("in database 0"));
    assert_eq!(root.ask("ACL DRYRUN cache COPY shared/k k DB 1"), "+OK\r\n");
    cache.ask("SELECT 1");
    assert!(cache.ask("FLUSHALL").starts_with("-NOPERM"));
    assert_eq!(cache.ask("FLUSHDB"), "+OK\r\n");
    let script = "redis.call('SELECT', 0) return redis.call('SET', 'k', 'v')";
    assert!(cache.eval(script, "0").contains("in database 0"));

    for foreign in ["SUBSCRIBE __keyevent@2__:set", "PSUBSCRIBE __keyspace@2__:*"] {
        assert!(cache.ask(foreign).starts_with("-NOPERM"), "{foreign}");
    }
    for channel in ["+switch-master", "__redis__:invalidate"] {
        assert!(listener.ask(&format!("SUBSCRIBE {channel}")).starts_with('*'), "{channel}");
    }
    root.ask("CONFIG SET notify-keyspace-events EA");
    listener.ask("PSUBSCRIBE *");
    root.ask("SET hidden v");
    root.ask("PUBLISH news hidden");
    cache.ask("SET own v");
    let first = listener.answer();
    assert!(first.contains("own"), "another application's event arrives: {first}");
}

#[test]
fn no_command_silently_ignores_the_database() {
    let cluster = cluster();
    for (line, reason) in [
        ("user add root --admin --db 1", "cover all databases"),
        ("--db 1 user add root --admin", "cover all databases"),
        ("--db 1 user add ann --read r --backup", "cover all databases"),
        ("--db 1 user grant ann admin", "cover all databases"),
        ("--db 1 history 8MiB", "only database 0"),
        ("user grant ann backup --db 0", "cover all databases"),
        ("user remove ann --db 1", "access to all databases"),
    ] {
        let (code, said) = run(&cluster, line);
        assert!(code == USAGE && said.contains(reason), "{line}: {said}");
    }
    let (code, said) = run(&cluster, "--db 1 status");
    assert!(code == DONE && said.contains("--db 1 has no effect"), "{said}");
    assert_eq!(run(&cluster, "--db 1 put k v"), (DONE, "ok\n".into()));
}

#[test]
fn a_script_that_passes_its_database_to_every_command_can_end_access() {
    let cluster = cluster();
    for line in [
        "user add root --admin",
        "user add bob --certificate --backup",
        "user add ann --certificate --write both/ --write all/ --write kept/",
    ] {
        assert_eq!(run(&cluster, line).0, DONE, "{line}");
    }
    let script = "\
        user revoke bob backup\n user remove bob\n user grant ann write both/\n\
        user grant ann write zero/ --db 0\n select 0\n user revoke ann write zero/\n\
        select 1\n user revoke ann write all/\n user revoke ann write both/\n\
        user revoke ann write kept/ --db 1\n user list\n";
    let (input, mut writer) = std::io::pipe().unwrap();
    writer.write_all(script.as_bytes()).unwrap();
    drop(writer);
    let mut command = cluster.cli();
    command.envs([("RAFTKV_USER", "root"), ("RAFTKV_PASSWORD", "secret")]);
    let output = command.args(["--db", "1"]).stdin(input).output().unwrap();
    let expected = "ok\n".repeat(8)
        + "(error)\n(error)\nname=root login=password admin \
           name=ann login=certificate write both/ write kept/\n";
    let errors = text(&output.stderr);
    assert_eq!(text(&output.stdout), expected, "{errors}");
    for warning in ["database 1 is selected", "keeps this access", "lost it in all"] {
        assert!(errors.contains(warning), "{errors}");
    }
}

#[test]
fn a_pipe_does_not_ignore_the_database_either() {
    let cluster = cluster();
    let piped = |options: &[&str], lines: &str| {
        let (input, mut writer) = std::io::pipe().unwrap();
        writer.write_all(lines.as_bytes()).unwrap();
        drop(writer);
        let output = cluster.cli().args(options).stdin(input).output().unwrap();
        [text(&output.stdout), text(&output.stderr)].concat()
    };
    assert!(piped(&["--db", "1"], "history\n").contains("has no effect"));
    assert!(piped(&[], "user remove ann --db 1\n").contains("user revoke"));
    assert!(!piped(&[], "select 1\nhistory\n").contains("has no effect"));
    assert!(piped(&[], "select 1\nselect 0\nquota 1GiB\n").contains("add --db 0"));
}

#[test]
fn a_refused_quota_leaves_the_policy_as_it_was() {
    let cluster = cluster();
    run(&cluster, "--db 1 quota 8MiB");
    for former in ["noeviction", "volatile-lru"] {
        run(&cluster, &format!("quota --policy {former}"));
        assert_eq!(run(&cluster, "quota 4MiB --policy allkeys-lru").0, NO);
        let said = run(&cluster, "quota").1;
        assert!(said.contains(&format!(" policy={former} ")), "{said}");
    }
}

#[test]
fn a_restore_is_checked_against_the_quota_of_each_database() {
    let cluster = cluster();
    fill(&cluster, 1);
    let file = cluster.back_up("all").display().to_string();
    cluster.redis(1).ask("FLUSHALL");
    let restore = || run(&cluster, &format!("restore {file}"));
    run(&cluster, "--db 1 quota 100KiB");
    let (code, said) = restore();
    assert!(code == NO && said.contains("in database 1"), "{said}");
    assert_eq!(run(&cluster, "--db 1 count").1, "0\n");

    run(&cluster, "--db 1 quota --policy allkeys-lru");
    let (code, said) = restore();
    assert!(code == DONE && said.contains("will evict"), "{said}");
}

#[test]
fn a_restore_counts_on_the_room_that_all_caches_can_make() {
    let cluster = cluster();
    let mut client = cluster.redis(1);
    let mut write = |database: u8, keys: u32| {
        client.ask(&format!("SELECT {database}"));
        for key in 0..keys {
            assert_eq!(client.ask(&format!("SETRANGE k{key} 50000 v")), ":50001\r\n");
        }
    };
    write(0, 70);
    let file = cluster.back_up("all").display().to_string();
    cluster.redis(1).ask("FLUSHALL");
    assert_eq!(run(&cluster, "quota 5MB").0, DONE);
    let set_policy = |policy: &str| {
        for database in [1, 2] {
            run(&cluster, &format!("--db {database} quota --policy {policy}"));
        }
    };
    // The restore needs more room than either cache can make alone.
    write(1, 45);
    write(2, 45);
    set_policy("volatile-lru");
    let (code, said) = run(&cluster, &format!("restore {file}"));
    assert!(code != DONE && said.contains("Nothing was written"), "no key has a TTL: {said}");
    // The evictable keys are few, but take nearly all the memory.
    for database in [1, 2] {
        client.ask(&format!("SELECT {database}"));
        let small: String = (0..500).map(|key| format!(" small{key} v")).collect();
        client.ask(&format!("MSET{small}"));
        (0..45).for_each(|key| drop(client.ask(&format!("EXPIRE k{key} 9000"))));
    }
    let (code, said) = run(&cluster, &format!("restore {file}"));
    assert!(code == DONE && said.contains("will evict"), "{said}");
    assert_eq!(run(&cluster, "count").1, "70\n");
}

#[test]
fn a_revocation_exits_with_1_and_names_the_grant_if_another_one_gives_the_same_access() {
    let cluster = cluster();
    run(&cluster, "user add root --admin");
    for (revoked, other, keeps_access) in [
        ("read a/b --db 1", "read a/b", true),
        ("read a/b", "read a/b --db 2", true),
        ("read a/b --db 1", "write a/ --db 1", true),
        ("write a/b", "admin", true),
        ("backup", "admin", true),
        ("read a/b --db 1", "read a/b --db 2", false),
        ("write a/", "read a/", false),
        ("read a/", "read a/b", false),
        ("admin", "backup", false),
    ] {
        run(&cluster, "user add ann --certificate");
        for grant in [revoked, other] {
            assert_eq!(run(&cluster, &format!("user grant ann {grant}")).0, DONE);
        }

        let (code, said) = run(&cluster, &format!("user revoke ann {revoked}"));
        let advice = format!("user revoke ann {other}");
        let expected = if keeps_access { NO } else { DONE };
        assert_eq!(code, expected, "{revoked} beside {other}: {said}");
        assert_eq!(said.trim_end().ends_with(&advice), keeps_access, "{said}");
        assert_eq!(run(&cluster, &advice).0, DONE);
        assert_eq!(run(&cluster, "user remove ann").0, DONE);
    }
}

#[test]
fn a_name_may_have_a_colon_unless_the_password_follows_it() {
    let cluster = cluster();
    run(&cluster, "user add root --admin");
    for name in ["ann:secret", "system:ann:secret"] {
        assert_eq!(run(&cluster, &format!("user add {name}")).0, Some(2));
    }
    assert_eq!(run(&cluster, "user add system:master").0, DONE);
    assert!(!run(&cluster, "user list").1.contains("secret"));
}

#[test]
fn a_policy_for_all_keys_warns_if_it_covers_database_0_without_naming_it() {
    let cluster = cluster();
    for (line, warns) in [
        ("quota --policy volatile-lru", false),
        ("quota --policy allkeys-lru", true),
        ("quota", false),
        ("quota --db 1 1MiB --policy allkeys-lru", false),
        ("quota 64MiB --policy allkeys-random", true),
        ("quota --db 0 1MiB", false),
        ("quota --policy allkeys-lfu", false),
        ("--db 0 quota --policy allkeys-lfu", false),
    ] {
        let output = cluster.run(&Vec::from_iter(line.split(' ')));
        let said = (output.status.code(), text(&output.stderr).contains("database 0"));
        assert_eq!(said, (DONE, warns), "{line}: {output:?}");
    }
}

#[test]
fn the_advice_for_refused_users_grants_no_more_than_was_asked() {
    let cluster = cluster();
    assert!(run(&cluster, "user add ann --read a").1.contains("user add admin --admin"));
    run(&cluster, "user add root --admin");
    let (_, said) = run(&cluster, "user add ann --db 1 --write '' --backup");
    assert!(said.contains("user grant") && !said.contains("omit"), "{said}");
    for line in
        ["user add ann --db 1 --write ''", "user grant ann backup", "--user ann --db 1 put k v"]
    {
        assert_eq!(run(&cluster, line).0, DONE, "{line}");
    }
    assert_ne!(run(&cluster, "--user ann put k v").0, DONE);
}

#[test]
fn a_restore_of_missing_keys_names_collections_first_and_counts_the_rest() {
    let cluster = cluster();
    let write = |value| {
        let mut client = cluster.redis(1);
        client.ask(&(0..600).fold("MSET".to_string(), |line, key| format!("{line} {key} {value}")));
        client.ask("RPUSH jobs 1");
    };
    write("old");
    let backup = cluster.back_up("earlier");
    write("new");
    for option in ["--dry-run", "--yes"] {
        let output = cluster.run(&["restore", backup.to_str().unwrap(), "--missing", option]);
        let lines = Vec::from_iter(text(&output.stderr).lines());
        assert_eq!(lines.len(), 101, "{output:?}");
        assert!(lines[0].contains("jobs") && lines[100].contains("501 more"), "{lines:?}");
    }
}
