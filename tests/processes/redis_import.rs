//! `kvcli import` of RDB files, and of a Redis that clients write to.

use std::fs;
use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener};
use std::path::PathBuf;
use std::process::{Child, Output, Stdio};
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

use raftkv::testkit::signal;

use super::migration::{check, import};
use crate::common::processes::{Cluster, text};
use crate::common::resp::Client;
use crate::common::{connect, user_ticks, wait_for, wait_for_count};
use crate::redis::oracle::Redis;
use crate::redis::since_8::{contents, fill};

/// Each server has run the commands in `keys.txt` beside these files, and then `SAVE`.
fn file(server: &str) -> String {
    format!("{}/tests/redis/rdb/{server}.rdb", env!("CARGO_MANIFEST_DIR"))
}

#[test]
fn the_rdb_files_of_redis_and_valkey_are_imported() {
    let cluster = Cluster::start_newest(1, &[]);
    let mut redis = cluster.redis(1);
    fill(&mut redis);
    let expected = contents(&mut redis);
    let summary = format!("imported={} skipped=0", expected.len() + 1);
    let servers = [("redis-6.2", 0), ("redis-7.0", 0), ("redis-8.8", 2), ("valkey-9.1", 2)];
    for (server, expiring_fields) in servers {
        redis.ask("FLUSHALL");
        check(&cluster.run(&["import", &file(server)]), 0, &summary, &[]);
        assert_eq!(contents(&mut redis), expected, "{server}");
        let ttls = redis.ask("HTTL fields:long FIELDS 3 a b c");
        assert_eq!(ttls.matches(":-1").count(), 3 - expiring_fields, "{server}");
        assert_eq!(text(&cluster.run(&["--db", "3", "get", "text"]).stdout), "other");
    }
}

#[test]
fn a_damaged_rdb_file_writes_nothing() {
    let (cluster, mut bytes) =
        (Cluster::start_newest(1, &[]), fs::read(file("redis-7.0")).unwrap());
    let truncated = import(&cluster, &[], &bytes[..bytes.len() - 1]);
    check(&truncated, 2, "", &["it is truncated"]);
    *bytes.last_mut().unwrap() ^= 1;
    check(&import(&cluster, &[], &bytes), 2, "", &["its checksum is wrong"]);
    assert_eq!(cluster.redis(1).ask("DBSIZE"), ":0\r\n");
}

/// Imports through a relay, which runs `meanwhile` before it passes on the import's `SCAN`.
fn import_during(from: &Cluster, to: &Cluster, meanwhile: impl Fn() + Send + 'static) -> Output {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("redis://{}", listener.local_addr().unwrap());
    let source = from.address(1);
    thread::spawn(move || {
        for mut client in listener.incoming().flatten() {
            let server = connect(source);
            let mut replies = client.try_clone().unwrap();
            thread::scope(|scope| {
                scope.spawn(|| io::copy(&mut &server, &mut replies));
                let mut request = [0; 4096];
                while let Ok(len @ 1..) = client.read(&mut request) {
                    if text(&request[..len]).contains("\nSCAN\r") {
                        meanwhile();
                    }
                    (&server).write_all(&request[..len]).unwrap();
                }
                server.shutdown(Shutdown::Both).unwrap();
            });
        }
    });
    to.run(&["import", &url])
}

#[test]
fn a_raftkv_source_has_changed_only_if_a_client_has_written() {
    let [from, to] = [(); 2].map(|()| Cluster::start_newest(1, &[]));
    from.redis(1).ask("SET k old");
    let source = from.address(1);
    let during = |line| import_during(&from, &to, move || drop(Client::connect(source).ask(line)));
    // Like the entries that carry the time, a message is logged and changes no key.
    check(&during("PUBLISH news 1"), 0, "imported=1 skipped=0", &[]);
    check(&during("SET k new"), 1, "imported=1 skipped=0", &["the source changed"]);
}

/// `kvcli import --follow`, with its messages in a file.
pub struct Follower(Child, PathBuf);

impl Follower {
    /// Returns once the copy is compared.
    pub fn start(cluster: &Cluster, url: &str) -> Self {
        let (mut command, log) = (cluster.cli(), cluster.dir().join("import.log"));
        command.args(["import", url, "--follow"]).stdout(Stdio::piped());
        let child = command.stderr(fs::File::create(&log).unwrap()).spawn().unwrap();
        let follower = Self(child, log);
        let is_ready = || follower.messages().contains("ready to switch");
        let stat = format!("/proc/{}/stat", follower.0.id());
        // The comparison reports no progress, so its limit is CPU time, which load does not change.
        for seconds in 1..=60 {
            wait_for(|| {
                let has_run = user_ticks(&fs::read_to_string(&stat).unwrap()) >= 100 * seconds;
                (has_run || is_ready()).then_some(()).ok_or_else(|| follower.messages())
            });
        }
        assert!(is_ready(), "{}", follower.messages());
        follower
    }

    fn messages(&self) -> String {
        fs::read_to_string(&self.1).unwrap()
    }

    /// Returns the exit code, and the messages followed by the summary.
    pub fn finish(mut self) -> (i32, String) {
        signal(self.0.id(), "TERM").unwrap();
        let summary = io::read_to_string(self.0.stdout.take().unwrap()).unwrap();
        (self.0.wait().unwrap().code().unwrap(), self.messages() + &summary)
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// Runs `during` while a client moves jobs between two lists and counts them.
fn with_worker<T>(server: &Redis, during: impl FnOnce() -> T) -> T {
    let (stop, moves) = (AtomicBool::new(false), AtomicU64::new(0));
    let mut worker = Client::connect(server.address);
    worker.eval("for i = 1, 20000 do redis.call('rpush', 'jobs', i) end", "0");
    thread::scope(|scope| {
        scopeguard::defer!(stop.store(true, Ordering::SeqCst));
        scope.spawn(|| {
            while !stop.load(Ordering::SeqCst) {
                let script = "redis.call('lmove', 'jobs', 'jobs', 'left', 'right') \
                              redis.call('set', 'lock', redis.call('incr', 'done'), 'ex', 900)";
                worker.eval(script, "0");
                moves.fetch_add(1, Ordering::SeqCst);
            }
        });
        wait_for_count("moved jobs", 300, || moves.load(Ordering::SeqCst));
        during()
    })
}

#[test]
#[ignore = "needs redis-server"]
fn an_import_says_that_its_source_has_changed() {
    let (cluster, server) = (Cluster::start_newest(1, &[]), Redis::start());
    let url = format!("redis://{}", server.address);
    let output = with_worker(&server, || cluster.run(&["import", &url]));
    check(&output, 1, "imported=3 skipped=0", &["the copy is inconsistent"]);
    check(&cluster.run(&["import", &url]), 0, "imported=3 skipped=0", &[]);
}

#[test]
#[ignore = "needs redis-server"]
fn a_quiet_tenant_of_a_busy_redis_is_imported_and_a_busy_one_is_not() {
    let (cluster, server) = (Cluster::start_newest(1, &[]), Redis::start());
    let mut tenant = Client::connect(server.address);
    tenant.ask("SET quiet:a 1 EX 900");
    tenant.ask("SELECT 1");
    fill(&mut tenant);
    tenant.eval("for i = 1, 300 do redis.call('set', 'brief' .. i, i, 'px', 10 * i) end", "0");

    let url = format!("redis://{}", server.address);
    with_worker(&server, || {
        let quiet = cluster.run(&["import", &format!("{url}/1")]);
        assert!(quiet.status.success(), "{quiet:?}");
        let other = "database 1 has keys too";
        let prefixed = cluster.run(&["import", &url, "--prefix", "quiet:"]);
        check(&prefixed, 0, "imported=1 skipped=0", &[other]);
        let busy = cluster.run(&["import", &url, "--prefix", "done"]);
        check(&busy, 1, "imported=1 skipped=0", &[other, "use --follow, or import an RDB file"]);
    });
}

#[test]
#[ignore = "needs redis-server"]
fn following_redis_is_never_ready_for_a_switch_that_must_fail() {
    let cluster = Cluster::start_newest(1, &["--max-key-bytes", "100"]);
    let server = Redis::start();
    let mut source = Client::connect(server.address);
    source.ask("CONFIG SET repl-diskless-sync-delay 0");
    source.ask("SET shared new");
    let url = format!("redis://{}", server.address);
    let follow = |more: &[&str]| {
        cluster.run(&[&["import", &url, "--follow", "--until-idle", "1s"], more].concat())
    };

    cluster.redis(1).ask("MSET shared old own 1");
    for more in [&["--dry-run"][..], &[]] {
        check(&follow(more), 2, "", &["key own exists only in raftkv"]);
    }
    assert_eq!(cluster.clerk().get("shared").unwrap().unwrap(), "old");
    assert!(follow(&["--db", "1", "--dry-run"]).status.success());
    cluster.redis(1).ask("DEL own");
    assert!(follow(&[]).status.success());

    source.ask(&format!("SET {} 1", "k".repeat(101)));
    let output = follow(&[]);
    assert_eq!(output.status.code(), Some(1), "{output:?}");
    assert!(!text(&output.stderr).contains("ready to switch"), "{output:?}");
}

#[test]
#[ignore = "needs redis-server"]
fn following_redis_names_the_keys_that_differ() {
    let (cluster, server) = (Cluster::start_newest(1, &[]), Redis::start());
    let mut source = Client::connect(server.address);
    source.ask("CONFIG SET repl-diskless-sync-delay 0");
    fill(&mut source);
    let follower = Follower::start(&cluster, &format!("redis://{}", server.address));
    let mut copy = cluster.redis(1);
    for line in ["DEL text", "SET extra 1", "LSET list:long 3 x", "EXPIRE padded 900"] {
        copy.ask(line);
    }
    let (code, output) = follower.finish();
    assert!(code == 1 && output.ends_with("differing=4 equal=false\n"), "{output}");
    for line in ["text is missing", "extra exists only", "list:long has another value"] {
        assert!(output.contains(line), "{output}");
    }
}

#[test]
#[ignore = "needs redis-server"]
fn the_switch_from_redis_reads_only_the_keys_that_have_changed() {
    let cluster = Cluster::start_newest(1, &[]);
    let server = Redis::start();
    let mut source = Client::connect(server.address);
    source.ask("CONFIG SET repl-diskless-sync-delay 0");
    source.eval("for i = 1, 1000 do redis.call('set', i, i) end", "0");
    let follower = Follower::start(&cluster, &format!("redis://{}", server.address));
    source.ask("CONFIG RESETSTAT");
    source.ask("SET 7 changed");
    let (code, output) = follower.finish();
    assert_eq!(code, 0, "{output}");
    let calls = source.ask("INFO commandstats");
    assert!(calls.contains("cmdstat_get:calls=1,"), "{calls}");
}

#[test]
fn a_refused_password_with_a_percent_sign_gets_a_hint_that_works() {
    let [source, target] = [(); 2].map(|()| Cluster::start(1));
    source.clerk().put("k", "v").unwrap();
    let mut add = source.cli();
    add.env("RAFTKV_NEW_PASSWORD", "a%41").args(["user", "add", "ann", "--admin"]);
    assert!(add.output().unwrap().status.success());
    target.await_newest_version();
    for (password, code, has_hint) in [("a%41", 2, true), ("b", 2, false), ("a%2541", 0, false)] {
        let output =
            target.run(&["import", &format!("redis://ann:{password}@{}", source.address(1))]);
        let said = (output.status.code(), text(&output.stderr).contains("%25"));
        assert_eq!(said, (Some(code), has_hint), "{output:?}");
    }
}
