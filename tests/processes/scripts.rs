//! Scripts that are meant to hurt a node, or its other users.

use std::fs;
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use crate::common::add_users;
use crate::common::processes::Cluster;
use crate::common::resp::{Client, encoded};

/// Waits until the cluster has collections, and node 1 runs scripts.
fn ready(cluster: &Cluster) -> Client {
    let mut redis = cluster.redis(1);
    redis.wait_for("EVAL return(1) 0", ":1\r\n");
    redis
}

/// A chain of 900 comparisons on each of so many levels of parentheses.
fn nested_chains(levels: usize) -> String {
    let chains = format!("{})", "<a".repeat(900)).repeat(levels);
    format!("local a = #ARGV return {}a{chains}", "(".repeat(levels))
}

#[test]
fn scripts_that_exhaust_the_compiler_are_refused_without_harming_the_node() {
    let cluster = Cluster::start(1);
    let mut redis = ready(&cluster);
    let before = cluster.peak_mib(1);
    let joins: String = (0..60_000).map(|it| format!("t=a..a..'{it}' ")).collect();
    // The last statement is refused, but only after the others have been compiled.
    let (long, sum) = ("x".repeat(2000), "a<".repeat(400));
    let folded = format!("local a = '{long}' local t {joins} return {sum}t");
    for text in [nested_chains(8), nested_chains(90), folded] {
        for command in [&["EVAL", &text, "0"][..], &["SCRIPT", "LOAD", &text]] {
            let reply = redis.call(command);
            assert!(reply.starts_with("-ERR Error compiling"), "{reply}");
        }
        let next = format!("return {}", text.len());
        cluster.await_that("the next script", || redis.eval(&next, "0").starts_with(':'));
    }
    let grown = cluster.peak_mib(1) - before;
    assert!(grown < 32, "compiling took {grown} MiB of the node");
}

#[test]
fn scripts_compile_in_a_child_process_after_the_executable_was_replaced() {
    let mut cluster = Cluster::not_started(1);
    let program = cluster.dir().join("kvnode");
    // A file that this process had written could still be open in another test's child.
    let mut copy = std::process::Command::new("cp");
    copy.arg(env!("CARGO_BIN_EXE_kvnode")).arg(&program);
    assert!(copy.status().unwrap().success());
    (*cluster).run(1, &program);
    cluster.restart([1]).unwrap();
    fs::remove_file(&program).unwrap();
    fs::write(&program, "another release").unwrap();

    let mut redis = ready(&cluster);
    let node = cluster.node(1).pid().to_string();
    let children = || -> Vec<u32> {
        let child = |entry: fs::DirEntry| {
            let stat = fs::read_to_string(entry.path().join("stat")).ok()?;
            let parent = stat.rsplit_once(") ")?.1.split(' ').nth(1)?;
            entry.file_name().to_str()?.parse().ok().filter(|_| parent == node)
        };
        fs::read_dir("/proc").unwrap().flatten().filter_map(child).collect()
    };
    let first = children();
    assert_eq!(first.len(), 1, "the compiler is no process of its own");
    raftkv::testkit::signal(first[0], "KILL").unwrap();
    cluster.await_that("a new compiler", || redis.eval("return 2", "0") == ":2\r\n");
    assert!(children().len() == 1 && children() != first);
}

#[test]
fn conversions_do_not_copy_beyond_the_memory_limit() {
    let cluster = Cluster::start_with(1, &["--script-time-limit", "2000"]);
    let mut redis = ready(&cluster);
    let before = cluster.peak_mib(1);
    for script in [
        "return cjson.encode(('\\1'):rep(40e6))",
        "return {err = ('\\255'):rep(60e6)}",
        "pcall(error, ('\\255'):rep(60e6), 0) error('done')",
        "local t = {false} for i = 1, 30 do t = {t, t} end return t",
    ] {
        let reply = redis.eval(script, "0");
        assert!(reply.starts_with("-ERR"), "{script}: {reply}");
        let grown = cluster.peak_mib(1) - before;
        assert!(grown < 256, "{script} took {grown} MiB");
    }
}

fn under_ulimit(mib: u64) -> Cluster {
    let mut cluster = Cluster::not_started(1);
    let limited = format!("ulimit -v {}; exec \"$0\" \"$@\"", mib << 10);
    cluster.run_under(1, &["bash", "-c", &limited]);
    cluster
}

#[test]
fn under_a_limit_on_address_space_a_full_store_still_runs_the_largest_script() {
    let mut cluster = under_ulimit(768);
    cluster.give(1, &["--script-time-limit", "2000"]);
    cluster.restart([1]).unwrap();
    let mut redis = ready(&cluster);
    let mut grow = |key: u32| redis.call(&["SETRANGE", &key.to_string(), "4000000", "x"]);
    let refusal = (0..100).map(&mut grow).find(|it| !it.starts_with(':'));
    assert!(refusal.unwrap().starts_with("-OOM"));
    let reply = redis.eval("local t = {} for i = 1, 99 do t[i] = ('x'):rep(9e6 + i) end", "0");
    assert!(reply.contains("exceeds its"), "{reply}");

    let mut cluster = under_ulimit(1536);
    cluster.restart([1]).unwrap();
    assert_eq!(ready(&cluster).eval("return 2", "0"), ":2\r\n");
}

#[test]
fn a_small_node_gives_scripts_less_memory() {
    let mut cluster = Cluster::not_started(1);
    cluster.give(1, &["--memory-limit", "96MiB"]);
    cluster.restart([1]).unwrap();
    let mut redis = ready(&cluster);
    let reply = redis.eval("return #('x'):rep(120e6)", "0");
    assert!(reply.contains("exceeds its memory limit"), "{reply}");
    let square = "local a, b = {}, {} for i = 1, 1400 do a[i], b[i] = 1, a end return b";
    let reply = redis.eval(square, "0");
    assert!(reply.contains("exceeds"), "{}", &reply[..reply.len().min(99)]);
    assert_eq!(redis.eval("return #('x'):rep(1e6)", "0"), ":1000000\r\n");
}

#[test]
fn endless_scripts_of_one_user_fail_no_command_of_another() {
    const ENDLESS: &str = "while true do end";
    let cluster = Cluster::start_with(3, &["--script-time-limit", "500"]);
    ready(&cluster);
    add_users(cluster.address(1));
    let logged_in = |id, user: &str| {
        let mut redis = Client::connect(cluster.address(id));
        assert_eq!(redis.call(&["AUTH", user, &format!("{user}'s")]), "+OK\r\n");
        redis
    };
    let guests: Vec<_> = (0..18).map(|it| logged_in(it % 3 + 1, "eve")).collect();
    let others: Vec<_> = (1..=3).map(|id| logged_in(id, "ann")).collect();
    let (has_begun, is_over) = (AtomicBool::new(false), AtomicBool::new(false));
    thread::scope(|scope| {
        let sockets: Vec<_> = guests.iter().map(|it| it.socket().try_clone()).collect();
        let _end = scopeguard::guard((), |()| {
            is_over.store(true, Ordering::SeqCst);
            let close = |it: TcpStream| drop(it.shutdown(std::net::Shutdown::Read));
            sockets.into_iter().flatten().for_each(close);
        });
        for (id, mut guest) in (1..=3).cycle().zip(guests) {
            // Scripts that reach a node together would share one request.
            guest.write(&encoded(&["EVAL", ENDLESS, "0"]));
            Client::connect(cluster.address(id)).call(&["PING"]);
            let (has_begun, is_over) = (&has_begun, &is_over);
            scope.spawn(move || {
                while guest.read().is_ok() && !is_over.load(Ordering::SeqCst) {
                    has_begun.store(true, Ordering::SeqCst);
                    guest.write(&encoded(&["EVAL", ENDLESS, "0"]));
                }
            });
        }
        cluster.await_that("an endless script", || has_begun.load(Ordering::SeqCst));
        for (round, mut other) in (1..).zip(others) {
            let reply = other.eval("return redis.call('INCR', 'a/n')", "0");
            assert_eq!(reply, format!(":{}\r\n", 2 * round - 1));
            assert_eq!(other.call(&["INCR", "a/n"]), format!(":{}\r\n", 2 * round));
        }
    });
}
