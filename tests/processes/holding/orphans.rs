//! No process of a locked program survives kvcli.

use std::fs;
use std::io::{Read, Write};
use std::os::unix::process::CommandExt;
use std::process::{Child, Stdio};
use std::time::{Duration, Instant};

use crossbeam::channel::after;
use raftkv::testkit::signal;
use rustix::process::{Pid, Signal, kill_process_group};

use crate::common::PATIENCE;
use crate::common::processes::{Cluster, text};
use crate::processes::commands::terminal::Terminal;

/// Starts a child that ignores signals and a daemon in another session, and records all ids.
const PROGRAM: &str = "echo $PPID > parent; echo $$ > pids
    (trap '' HUP INT TERM QUIT; sleep 200 & echo $! >> pids)
    (setsid sleep 200 & echo $! >> pids)
    echo begins; exec sleep 200";

fn start(cluster: &Cluster, name: &str, ttl: &str) -> Child {
    let mut command = cluster.cli();
    command.args(["lock", name, "--ttl", ttl, "--", "sh", "-c", PROGRAM]);
    command.current_dir(cluster.dir()).process_group(0);
    command.stdin(Stdio::null()).stderr(Stdio::null());
    let mut child = command.stdout(Stdio::piped()).spawn().unwrap();
    child.stdout.as_mut().unwrap().read_exact(&mut [0; 7]).unwrap();
    assert_eq!(running(cluster).len(), 3);
    child
}

fn pids(cluster: &Cluster, file: &str) -> Vec<u32> {
    let text = fs::read_to_string(cluster.dir().join(file)).unwrap();
    text.lines().map(|pid| pid.parse().unwrap()).collect()
}

fn running(cluster: &Cluster) -> Vec<u32> {
    let mut pids = pids(cluster, "pids");
    pids.retain(|pid| {
        fs::read_to_string(format!("/proc/{pid}/stat")).is_ok_and(|stat| !stat.contains(") Z "))
    });
    pids
}

fn assert_all_end(cluster: &Cluster, within: Duration, cause: &str) {
    let deadline = Instant::now() + within;
    while !running(cluster).is_empty() && Instant::now() < deadline {
        let _ = after(Duration::from_millis(10)).recv();
    }
    let survivors = running(cluster);
    for pid in &survivors {
        let _ = signal(*pid, "KILL");
    }
    assert!(survivors.is_empty(), "the program survived {cause}");
}

#[test]
fn the_program_and_its_descendants_end_however_kvcli_is_killed() {
    let cluster = Cluster::start(1);
    for signal in [Signal::KILL, Signal::USR1, Signal::HUP, Signal::TERM] {
        let name = format!("{signal:?}");
        let mut kvcli = start(&cluster, &name, "1h");
        kill_process_group(Pid::from_child(&kvcli), signal).unwrap();
        // After a signal that kvcli handles, it releases the lock, so nothing may run by then.
        let is_handled = kvcli.wait().unwrap().code().is_some();
        let within = if is_handled { Duration::ZERO } else { PATIENCE };
        assert_all_end(&cluster, within, &name);
    }
}

#[test]
fn the_program_ends_while_kvcli_is_stopped() {
    let cluster = Cluster::start(1);
    let mut kvcli = start(&cluster, "l", "12s");
    signal(kvcli.id(), "STOP").unwrap();
    let ended = std::panic::AssertUnwindSafe(|| assert_all_end(&cluster, PATIENCE, "a stop"));
    let ended = std::panic::catch_unwind(ended);
    signal(kvcli.id(), "CONT").unwrap();
    assert_eq!(kvcli.wait().unwrap().code(), Some(4));
    ended.unwrap();
}

#[test]
fn the_program_ends_when_its_guard_is_killed() {
    let cluster = Cluster::start(1);
    let mut kvcli = start(&cluster, "l", "1h");
    signal(pids(&cluster, "parent")[0], "KILL").unwrap();
    let status = kvcli.wait().unwrap();
    assert_all_end(&cluster, Duration::ZERO, "its guard");
    assert_eq!(status.code(), Some(137));
}

#[test]
#[ignore = "needs script"]
fn a_program_reads_the_terminal_and_ends_with_its_descendants_on_ctrl_c() {
    let cluster = Cluster::start(1);
    let script = format!("echo name:; read name; echo hello $name; {PROGRAM}");
    fs::write(cluster.dir().join("program"), script).unwrap();
    let mut terminal = Terminal::run(&cluster, "exec \"$KVCLI\" lock l --ttl 1h -- sh program");
    terminal.answer("name:", "ann\n");
    terminal.answer("hello ann\r\nbegins", "\x03");
    assert_eq!(terminal.exit_code(), Some(130));
    assert_all_end(&cluster, Duration::ZERO, "Ctrl-C");
}

#[test]
fn an_undisturbed_program_keeps_its_input_its_exit_code_and_its_daemon() {
    let cluster = Cluster::start(1);
    // It runs for longer than the TTL, so the guard's deadline has to be extended. A renewal may
    // take five twelfths of the TTL.
    let script = "sleep 200 >/dev/null & echo $! > pids; sleep 13; cat; exit 7";
    let mut command = cluster.cli();
    command.args(["lock", "l", "--ttl", "12s", "--", "sh", "-c", script]);
    command.current_dir(cluster.dir()).stdin(Stdio::piped());
    let mut kvcli = command.stdout(Stdio::piped()).spawn().unwrap();
    kvcli.stdin.take().unwrap().write_all(b"input").unwrap();
    let output = kvcli.wait_with_output().unwrap();
    signal(*running(&cluster).first().expect("the daemon runs"), "KILL").unwrap();
    assert_eq!((output.status.code(), text(&output.stdout)), (Some(7), "input"));

    let output = cluster.run(&["lock", "l", "--", "/no/such/program"]);
    assert_eq!(output.status.code(), Some(2), "{output:?}");
    assert!(text(&output.stderr).contains("cannot start /no/such/program: No such file"));
    assert_eq!(text(&cluster.run(&["holder", "l"]).stdout), "(free)\n");
}
