//! Requests that kill a node: it names the entry at its next start, the operator gets past the
//! entry, and no other node forwards such a request to the next leader.

use std::path::Path;
use std::sync::Arc;
use std::{env, fs, io};

use bytes::Bytes;
use crossbeam::channel::never;
use raftkv::machine::{At, Gate, StateMachine};
use raftkv::node::{Config, Node};
use raftkv::raft::RoleName;
use raftkv::testkit::{Process, free_addresses, program};
use rustix::process::{Signal, getpid, kill_process};

use super::point_in_time::{listed, offline};
use crate::common::processes::{Cluster, text};
use crate::common::resp::encoded;
use crate::common::{PATIENCE, wait_until};

const DIED: &str = "this node died while applying entry ";

/// Dies as its commands say.
struct Fragile;

impl StateMachine for Fragile {
    type Reply = ();
    type Snapshot = ();
    type Events = ();

    fn apply(&mut self, _: At, command: &Bytes) {
        match &command[..] {
            b"kill" => kill_process(getpid(), Signal::KILL).unwrap(),
            b"panic" => panic!("as the command says"),
            b"hang" => never().recv().unwrap(),
            _ => {}
        }
    }

    fn describe(command: &[u8]) -> String {
        command.escape_ascii().to_string()
    }

    fn identity(&self) -> String {
        "fragile".into()
    }

    fn gate(&self) -> Gate {
        Arc::new(|_| Ok(()))
    }

    fn query(&self, _: u64, _: &Bytes) {}
    fn encode_reply((): &(), _: &mut Vec<u8>) {}
    fn snapshot(&self) {}
    fn events(&self) {}

    fn write_snapshot((): &(), _: &mut dyn io::Write) -> io::Result<()> {
        Ok(())
    }

    fn restore(&self, _: &mut dyn io::Read) -> io::Result<Self> {
        Ok(Self)
    }

    fn digest(&self) -> u64 {
        0
    }

    fn gauges(&self) -> Vec<(&'static str, u64)> {
        Vec::new()
    }
}

/// The child process of [`spawn`]: submits a command between two harmless ones.
fn serve(data: &str, command: String) {
    env_logger::init();
    let address = free_addresses(1).unwrap()[0].to_string();
    let mut config = Config::new(1, [(1, address.clone())], data);
    config.listen = Some(address);
    let node = Node::start(config, Fragile).unwrap();
    node.wait_until(PATIENCE, |raft| raft.role() == RoleName::Leader);
    let commands = ["harmless".into(), command, "harmless".into()];
    let pending = commands.map(|command| node.start(command, PATIENCE));
    for pending in pending.into_iter().flatten() {
        pending.wait(PATIENCE);
    }
    eprintln!("all commands have ended");
    let _ = node.wait();
}

fn spawn(data: &Path, command: &str) -> Process {
    let test = "processes::fatal_requests::a_node_names_the_entry_on_which_it_died_and_no_other";
    let mut child = program(env::current_exe().unwrap());
    child.args([test, "--exact", "--nocapture"]);
    child.env("FRAGILE_DATA", data).env("RUST_LOG", "info");
    Process::spawn(child.env("FRAGILE_COMMAND", command)).unwrap()
}

fn report(lines: &[String]) -> Option<&String> {
    lines.iter().find(|line| line.contains(DIED))
}

#[test]
fn a_node_names_the_entry_on_which_it_died_and_no_other() {
    if let Ok(data) = env::var("FRAGILE_DATA") {
        return serve(&data, env::var("FRAGILE_COMMAND").unwrap());
    }
    let dir = tempfile::tempdir().unwrap();
    let data = |name| dir.path().join(name);
    let run = |name, command| spawn(&data(name), command).end().unwrap().lines;

    run("panic", "panic");
    let lines = run("panic", "harmless");
    let line = report(&lines).expect("a panic names its entry");
    assert!(line.contains("user anonymous, command panic)"), "{line}");
    assert!(line.contains("may be a coincidence"), "{line}");

    // The first death leaves no time for a mark. The replays mark each entry.
    run("kill", "kill");
    run("kill", "harmless");
    run("kill", "harmless");
    let lines = run("kill", "harmless");
    let line = report(&lines).expect("a crash loop names its entry");
    assert!(line.contains("command kill)"), "{line}");
    assert!(line.contains("probably the cause"), "{line}");

    let hanging = spawn(&data("hang"), "hang");
    let is_marked =
        |name| text(&offline("inspect", &data(name), &[]).stdout).contains("\napplying ");
    wait_until("a slow entry is never marked", || is_marked("hang"));
    drop(hanging);
    spawn(&data("hang"), "harmless").line(DIED);

    // The second run is killed while it still marks each entry.
    for _ in 0..3 {
        let idle = spawn(&data("idle"), "harmless");
        idle.line("all commands have ended");
        assert_eq!(report(&idle.lines()), None, "an idle node blames an entry");
        wait_until("an applied entry stays marked", || !is_marked("idle"));
    }
}

#[test]
fn a_node_that_runs_out_of_memory_on_an_entry_is_recovered_before_it() {
    let mut cluster = Cluster::start(1);
    let mut redis = cluster.redis(1);
    assert_eq!(redis.ask("SET kept value"), "+OK\r\n");
    for key in 0..52 {
        assert_eq!(redis.ask(&format!("SETRANGE k{key} 8000000 x")), ":8000001\r\n");
    }
    cluster.kill([1]).unwrap();
    cluster.run_under(1, &["sh", "-c", "ulimit -c 0; ulimit -d 409600; exec \"$@\"", "sh"]);
    let mut run = || {
        cluster.launch([1]).unwrap();
        cluster.end(1).unwrap().lines
    };
    let (first, second) = (run(), run());
    let line = report(&second).unwrap_or_else(|| panic!("{first:#?} {second:#?}"));
    let index = line.split(DIED).nth(1).unwrap().split(' ').next().unwrap();
    for part in
        ["(time 20", "user anonymous, command setrange \"k", &format!("--before-index {index}`")]
    {
        assert!(line.contains(part), "{part}: {line}");
    }
    let entry = listed(&cluster, &["--from", index, "--to", index]);
    let key = entry.split('"').nth(1).unwrap();
    let done = offline("recover", &cluster.data(1), &["--yes", "--before-index", index]);
    assert!(done.status.success(), "{done:?}");
    cluster.run_under(1, &[]);
    cluster.restart([1]).unwrap();
    let mut redis = cluster.redis(1);
    assert_eq!(redis.ask("EXISTS kept"), ":1\r\n");
    assert_eq!(redis.ask(&format!("EXISTS {key}")), ":0\r\n", "the fatal entry was applied");
    assert_eq!(report(&cluster.node(1).lines()), None);
}

/// The user-mode CPU time of a node's thread for scripts, in clock ticks.
fn script_ticks(pid: u32) -> u64 {
    let threads = fs::read_dir(format!("/proc/{pid}/task")).unwrap().flatten();
    let mut stats = threads.flat_map(|it| fs::read_to_string(it.path().join("stat")));
    crate::common::user_ticks(&stats.find(|it| it.contains("(evaluate)")).unwrap())
}

#[test]
fn a_script_whose_leader_dies_while_running_it_does_not_reach_the_next_leader() {
    let mut cluster = Cluster::steady(3, &["--script-time-limit", "3000"]);
    cluster.settle();
    let mut clients = [1, 2, 3].map(|id| cluster.redis(id));
    let leader = cluster.leader();
    let redis = &mut clients[leader as usize % 3];
    let pid = cluster.node(leader).pid();
    let idle = script_ticks(pid);
    let script = "redis.call('INCR', 'runs') while true do end";
    redis.write(&encoded(&["EVAL", script, "0"]));
    cluster.await_that("the script runs", || script_ticks(pid) > idle + 1);
    cluster.kill([leader]).unwrap();
    let reply = redis.answer();
    assert!(
        reply.starts_with("-ERR the leader died"),
        "the script reached the next leader: {reply}"
    );
    assert!(reply.ends_with("was not executed\r\n"), "{reply}");
    assert_eq!(redis.ask("INCR runs"), ":1\r\n");
}

#[test]
fn a_blocking_read_whose_leader_dies_with_it_gets_no_error() {
    let mut cluster = Cluster::start_settled(3);
    let leader = cluster.leader();
    let [mut reader, mut other] = [(); 2].map(|()| cluster.redis(leader % 3 + 1));
    cluster.node(leader).signal("STOP").unwrap();
    reader.send("XREAD BLOCK 1 STREAMS stream $");
    // The second reply comes after the round of the event loop that forwards the read.
    assert_eq!([other.ask("PING"), other.ask("PING")], ["+PONG\r\n"; 2]);
    cluster.kill([leader]).unwrap();
    match reader.try_answer() {
        Ok(reply) => assert_eq!(reply, "*-1\r\n"),
        Err(error) => assert_eq!(error.kind(), std::io::ErrorKind::UnexpectedEof),
    }
}
