//! The audit log, the backup permission, and clients' text in the log.

use std::fs;

use raftkv::client::Login;
use raftkv::kv::{Command, Maintenance, Op, Quota, Reply};
use raftkv::raft::NodeId;
use raftkv::users::Change;
use raftkv::wire::client::{Answer, Ask, Response};
use raftkv::wire::handshake::{Caller, Welcome};

use super::stale::{http, resp};
use super::{add, assert_done, assert_no, run, start};
use crate::common::native::{Raw, hello, opening};
use crate::common::processes::{Cluster, text};

fn log(cluster: &Cluster, id: NodeId) -> String {
    fs::read_to_string(cluster.log(id)).unwrap()
}

/// The audit records of all nodes that have each of these fields, separated by blanks. A field may
/// be only the start of one.
fn records(cluster: &Cluster, fields: &str) -> Vec<String> {
    let all: String = cluster.ids().iter().map(|id| log(cluster, *id)).collect();
    let lines = all.lines().filter_map(|it| it.split_once("raftkv::audit]"));
    let has_all = |line: &&str| fields.split(' ').all(|it| line.contains(&format!(" {it}")));
    let records = lines.map(|(_, record)| record).filter(has_all);
    records.map(String::from).collect()
}

#[track_caller]
fn assert_recorded(cluster: &Cluster, count: usize, fields: &str) {
    // An election may repeat a record, with this mark.
    let found = || {
        let mut found = records(cluster, fields);
        found.retain(|record| !record.contains("inherited=true"));
        found
    };
    cluster.await_that(fields, || found().len() >= count);
    assert_eq!(found().len(), count, "{fields}: {:#?}", found());
}

fn redis(cluster: &Cluster, id: NodeId, user: &str) -> resp::Client {
    let mut client = resp::Client::connect(cluster.address(id));
    client.wait_for(&format!("AUTH {user} {user}'s"), "+OK");
    client
}

fn native(cluster: &Cluster, user: &str, password: &str) -> (Raw, Welcome) {
    let (user, password) = (user.into(), password.into());
    let mut raw = Raw::connect(cluster.address(1));
    raw.write(&opening(&hello("", Caller::User(Login { user, password }))));
    let welcome = raw.receive();
    (raw, welcome)
}

fn submit(raw: &mut Raw, command: bytes::Bytes) -> Reply {
    raw.send(Ask::Submit(command));
    match raw.receive::<Response>().answer {
        Answer::Reply(reply) => Reply::decode(&reply).unwrap(),
        other => panic!("{other:?}"),
    }
}

fn metric(cluster: &Cluster, name: &str) -> u64 {
    let login = http::login("root");
    let page = http::ask(cluster.address(1), "GET /metrics", &[&login], "").text();
    let value = page.lines().find_map(|line| line.strip_prefix(name));
    value.expect(name).trim().parse().unwrap()
}

fn await_newest_version(cluster: &Cluster) {
    let is_raised = || log(cluster, 1).contains("the cluster version is now 11");
    cluster.await_that("cluster version 11", is_raised);
}

#[test]
fn the_audit_log_has_each_change_once_with_its_user_address_and_outcome() {
    let cluster = start(3);
    await_newest_version(&cluster);
    for words in ["user grant ann read b/", "quota 64MiB", "member demote 3", "del --all"] {
        // The leader refuses to demote until it has heard from all voters.
        cluster.await_that(words, || run(&cluster, "root", words).status.success());
    }
    assert_no(&run(&cluster, "root", "user remove bob"), "no user");
    for words in ["user remove root", "quota 1GiB", "member remove 2"] {
        assert_no(&run(&cluster, "ann", words), "is no administrator");
    }
    let from = "address=127.0.0.1: protocol=native";
    for fields in [
        "event=user outcome=ok user=(anonymous) action=add name=root rights=admin",
        "event=user outcome=ok user=root action=add name=ann rights=write:a/",
        "event=user outcome=ok user=root action=grant name=ann rights=read:b/",
        "event=user outcome=failed user=root action=remove name=bob",
        "event=user outcome=denied user=ann action=remove name=root",
        "event=quota outcome=ok user=root quota=67108864",
        "event=quota outcome=denied user=ann",
        "event=member outcome=ok user=root action=demote member=3",
        "event=member outcome=denied user=ann action=remove member=2",
        "event=flush outcome=ok user=root action=delete-range db=0",
    ] {
        assert_recorded(&cluster, 1, &format!("{fields} {from}"));
    }
    assert!(!records(&cluster, "event=").concat().contains("argon2"));
}

#[test]
fn the_audit_log_has_flushes_in_transactions_and_scripts_unless_they_are_undone() {
    let cluster = start(3);
    await_newest_version(&cluster);
    let leads = |id: &NodeId| log(&cluster, *id).contains("event=user");
    let follower = (1..=3).find(|id| !leads(id)).unwrap_or(1);
    let mut root = redis(&cluster, follower, "root");
    for line in ["FLUSHALL", "SELECT 1", "MULTI", "FLUSHDB", "EXEC", "SELECT 2"] {
        assert!(!root.ask(line).starts_with('-'), "{line}");
    }
    root.eval("for i = 1, 50 do redis.call('FLUSHDB') end", "0");
    assert_eq!(root.ask("CONFIG SET maxmemory 64mb"), "+OK\r\n");
    // The store refuses an empty key, and undoes the transaction.
    for line in ["SELECT 3", "MULTI", "FLUSHDB", "SET '' v"] {
        root.ask(line);
    }
    assert!(root.ask("EXEC").starts_with('-'));
    let mut ann = redis(&cluster, follower, "ann");
    assert!(ann.ask("FLUSHDB").starts_with("-NOPERM"));
    ann.eval("return redis.acl_check_cmd('FLUSHALL')", "0");
    for fields in [
        "event=flush outcome=ok user=root address=127.0.0.1: action=flushall",
        "event=flush outcome=ok user=root action=flushdb db=1",
        "event=flush outcome=ok user=root action=flushdb db=2",
        "event=flush outcome=denied user=ann address=127.0.0.1: action=flushdb db=0",
        "event=quota outcome=ok user=root address=127.0.0.1: maxmemory=67108864",
    ] {
        assert_recorded(&cluster, 1, &format!("{fields} protocol=redis"));
    }
    assert_recorded(&cluster, 4, "event=flush");
}

#[test]
fn the_audit_log_has_every_quota_change_of_a_long_transaction_and_a_denied_one() {
    let cluster = start(1);
    await_newest_version(&cluster);
    let mut root = redis(&cluster, 1, "root");
    let mut lines = vec!["MULTI", "SWAPDB 1 2", "SWAPDB 1 2"];
    lines.extend(["FLUSHDB"; 100]);
    lines.extend([
        "CONFIG SET maxmemory 64mb",
        "CONFIG SET maxmemory 128mb",
        "CONFIG SET maxmemory 64mb",
        "EXEC",
    ]);
    for line in lines {
        assert!(!root.ask(line).starts_with('-'), "{line}");
    }
    let mut ann = redis(&cluster, 1, "ann");
    assert!(ann.ask("CONFIG SET maxmemory 1gb").starts_with("-NOPERM"));
    for (count, fields) in [
        (1, "event=quota outcome=denied user=ann address=127.0.0.1:"),
        (2, "event=quota outcome=ok maxmemory=67108864"),
        (2, "action=swapdb"),
        (62, "action=flushdb"),
    ] {
        assert_recorded(&cluster, count, fields);
    }
}

#[test]
fn neither_a_retry_nor_a_replay_adds_an_audit_record_and_no_log_level_hides_one() {
    let mut cluster = start(1);
    cluster.kill([1]).unwrap();
    cluster.run_under(1, &["env", "RUST_LOG=off"]);
    cluster.launch([1]).unwrap();
    assert_done(&run(&cluster, "root", "put k v"));
    let (mut raw, _) = native(&cluster, "root", "root's");
    let Reply::Opened(session) = submit(&mut raw, Command::OpenSession.to_bytes()) else {
        panic!("no session");
    };
    let remove = Command::Execute {
        session,
        seq: 1,
        lowest_unanswered: 1,
        op: Op::ChangeUsers(Change::Remove { name: "ann".into() }),
    };
    for _ in 0..2 {
        assert_eq!(submit(&mut raw, remove.to_bytes()), Reply::Done);
        submit(&mut raw, Maintenance::Quota(Quota::Unlimited).to_bytes());
    }
    // Lines are written in order, so a repeated record would precede this one.
    assert_done(&add(&cluster, "bob", &[]));
    assert_recorded(&cluster, 1, "action=add name=bob");
    let all = records(&cluster, "event=");
    assert_eq!(all.len(), 5, "an audit record is repeated: {all:#?}");
}

#[test]
fn failed_logins_are_audited_on_every_protocol_without_passwords() {
    let cluster = start(1);
    let mut client = resp::Client::connect(cluster.address(1));
    assert_done(&add(&cluster, "bob", &[]));
    let mut change = super::as_user(cluster.cli(), "bob");
    change.env("RAFTKV_NEW_PASSWORD", "sesame");
    assert_done(&change.args(["user", "passwd"]).output().unwrap());
    assert_eq!(client.ask("AUTH bob sesame"), "+OK\r\n");
    // A known password, swapped fields, and a text that is no name.
    for login in ["ann guess", "sesame x", "swordfish ann", "pa$$word x"] {
        assert!(client.ask(&format!("AUTH {login}")).starts_with("-WRONG"));
    }
    for (user, password) in [("eve", "guess"), ("sesame", "x"), ("ann", "")] {
        let (_, welcome) = native(&cluster, user, password);
        assert!(matches!(welcome, Welcome::Denied(_)), "{welcome:?}");
    }
    let web = http::ask(cluster.address(1), "GET /user", &[&http::login("eve")], "");
    assert_eq!(web.status, 401);
    for (count, fields) in [
        (1, "user=ann protocol=redis method=password"),
        (3, "user=(withheld) protocol=redis"),
        (1, "user=eve protocol=native method=password"),
        (1, "user=(withheld) protocol=native"),
        (1, "user=ann protocol=native method=certificate"),
        (1, "user=eve protocol=http"),
    ] {
        let fields = format!("event=login outcome=failed address=127.0.0.1: {fields}");
        assert_recorded(&cluster, count, &fields);
    }
    for secret in ["guess", "sesame", "swordfish", "pa$$word", "eve's"] {
        assert!(!log(&cluster, 1).contains(secret), "{secret} is logged");
    }
    for (protocol, count) in [("redis", 4), ("native", 3), ("http", 1), ("tls", 0)] {
        let name = format!("raftkv_failed_logins_total{{protocol=\"{protocol}\"}}");
        assert_eq!(metric(&cluster, &name), count, "{protocol}");
    }
}

#[test]
fn a_flood_of_failed_logins_is_counted_and_leaves_few_audit_records() {
    let mut cluster = start(1);
    let mut client = redis(&cluster, 1, "ann");
    // An empty password is refused without a delay.
    (0..1000).for_each(|_| client.send("AUTH ann ''"));
    (0..1000).for_each(|_| assert!(client.answer().starts_with("-WRONGPASS")));
    assert_done(&run(&cluster, "root", "user remove ann"));
    assert_recorded(&cluster, 1, "event=user action=remove");
    let suppressed = metric(&cluster, "raftkv_audit_suppressed_total");
    assert!(suppressed >= 900, "{suppressed}");
    cluster.stop(1).unwrap();
    assert_recorded(&cluster, 1000 - suppressed as usize, "outcome=failed");
    assert!(!records(&cluster, "outcome=suppressed user=ann count=").is_empty());
}

#[test]
fn a_refused_client_certificate_is_a_failed_login_in_the_audit_log() {
    let (cluster, dir) = crate::processes::tls::start(1, &["--tls-client-auth"]);
    let mut command = cluster.cli();
    command.arg("--tls-ca").arg(dir.join("ca.pem"));
    command.args(["--timeout", "1s", "get", "k"]);
    cluster.await_that("a record", || {
        assert!(!command.output().unwrap().status.success());
        !records(&cluster, "event=login protocol=tls method=certificate").is_empty()
    });
}

#[test]
fn the_backup_permission_allows_backups_and_nothing_else() {
    let mut cluster = start(1);
    await_newest_version(&cluster);
    assert_done(&add(&cluster, "cron", &["--backup"]));
    let listed = run(&cluster, "cron", "user list");
    assert_eq!(text(&listed.stdout), "name=cron login=password backup\n");
    let backup = |cluster: &Cluster, user: &str, name: &str| {
        let file = cluster.dir().join(name);
        run(cluster, user, &format!("backup {}", file.display()))
    };
    assert_done(&backup(&cluster, "cron", "first"));
    assert_no(&backup(&cluster, "ann", "denied"), "backup permission");
    for fields in
        ["outcome=started user=cron", "outcome=ok user=cron bytes=", "outcome=denied user=ann"]
    {
        let fields = format!("event=backup address=127.0.0.1: {fields}");
        assert_recorded(&cluster, 1, &fields);
    }
    // The permission is also in the snapshot.
    cluster.kill([1]).unwrap();
    cluster.restart([1]).unwrap();
    for words in [
        "get k",
        "get backup",
        "put backup/k v",
        "user grant cron admin",
        "quota 1GiB",
        "member remove 1",
        "transfer",
    ] {
        let output = run(&cluster, "cron", words);
        let is_denied = text(&output.stderr).contains("user \"cron\"");
        assert!(is_denied, "a backup user may {words}: {output:?}");
    }
    assert_done(&backup(&cluster, "cron", "second"));
    let last = run(&cluster, "root", "user revoke root admin");
    assert_no(&last, "there must be an administrator");
    assert_done(&run(&cluster, "root", "user revoke cron backup"));
    assert_no(&backup(&cluster, "cron", "third"), "backup permission");
}

#[test]
fn control_characters_from_a_client_are_escaped_in_the_log() {
    let cluster = Cluster::start(1);
    cluster.leader();
    let mut raw = Raw::connect(cluster.address(1));
    let name = "x\x1b[31m\nforged\u{9b}\u{202e}é";
    raw.write(&opening(&hello(name, Caller::Client)));
    cluster.await_that("a line", || log(&cluster, 1).contains("forged"));
    let log = log(&cluster, 1);
    assert!(log.contains(r"x\u{1b}[31m\nforged\u{9b}\u{202e}é"), "{log}");
}

#[test]
fn a_lost_password_is_reset_from_the_nodes_settings() {
    let mut cluster = start(1);
    cluster.kill([1]).unwrap();
    let file = cluster.dir().join("password");
    std::fs::write(&file, "admin's").unwrap();
    let path = file.to_str().unwrap();
    cluster.give(1, &["--reset-admin-password", "--admin-password-file", path]);
    for action in ["add", "passwd"] {
        cluster.restart([1]).unwrap();
        assert_recorded(&cluster, 1, &format!("outcome=ok user=(node) action={action} name=admin"));
        assert!(run(&cluster, "admin", "user grant ann read b/").status.success());
        cluster.kill([1]).unwrap();
    }
}

#[test]
fn a_flush_names_its_first_entry_and_range_deletions_and_transfers_are_recorded() {
    let cluster = start(3);
    await_newest_version(&cluster);
    let mut client = redis(&cluster, 1, "root");
    let pairs: String = (0..25_000).map(|it| format!(" k{it} v")).collect();
    let line = format!("MSET a/1 v a/2 v{pairs}");
    assert_eq!(client.call(&Vec::from_iter(line.split(' '))), "+OK\r\n");
    assert!(run(&cluster, "root", "del --prefix a/").status.success());
    assert_recorded(&cluster, 1, "event=delete user=root start=a/ end=a0 keys=2 index=");
    assert_eq!(client.ask("FLUSHALL"), "+OK\r\n");
    assert_recorded(&cluster, 1, "event=flush index=");
    let record = records(&cluster, "event=flush outcome=ok").remove(0);
    let file = cluster.dir().join("earlier.backup");
    let mut backup = crate::common::processes::kvnode();
    backup.arg("backup").arg(cluster.data(1)).arg(&file);
    backup.args(["--before-index", record.rsplit_once("index=").unwrap().1]);
    let is_written = || backup.output().unwrap().status.success();
    cluster.await_that("node 1 has the entry", is_written);
    let mut count = crate::common::processes::kvcli();
    let count = count.arg("--backup").arg(&file).arg("count").output();
    assert_eq!(count.unwrap().stdout, b"25000\n");
    cluster.await_that("a transfer", || run(&cluster, "root", "transfer").status.success());
    assert!(!records(&cluster, "event=leader outcome=ok user=root action=transfer").is_empty());
}

#[test]
fn followers_stop_waiting_to_reset_a_password_once_its_user_changes() {
    let mut cluster = start(3);
    cluster.kill(1..=3).unwrap();
    let file = cluster.dir().join("password");
    std::fs::write(&file, "admin's").unwrap();
    let path = file.to_str().unwrap();
    (1..=3).for_each(|id| {
        cluster.give(id, &["--reset-admin-password", "--admin-password-file", path])
    });
    cluster.restart(1..=3).unwrap();
    cluster.await_that("every node watches the user", || {
        (1..=3).all(|id| log(&cluster, id).contains("will be reset"))
    });
    let have_ended = |cluster: &Cluster| {
        let logs = (1..=3).map(|id| log(cluster, id));
        logs.filter(|it| it.contains("is reset") || it.contains("will not reset")).count() == 3
    };
    // A follower may have caught up only after the reset, so the user must change once more.
    let mut prefix = 0;
    cluster.await_that("no node waits to reset it", || {
        // Each grant replaces the last one, because a user can have only 64.
        run(&cluster, "admin", &format!("user revoke admin read p{prefix}"));
        prefix += 1;
        let words = format!("user grant admin read p{prefix}");
        run(&cluster, "admin", &words).status.success() && have_ended(&cluster)
    });
}
