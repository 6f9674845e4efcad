//! Finds the descendants of this process in `/proc`, and signals them.

use std::collections::HashMap;
use std::fs;
use std::path::Path;

use rustix::process::{self, Pid, Signal};

/// Whether `/proc` is mounted and belongs to this process's PID namespace.
pub fn is_visible() -> bool {
    let own = std::process::id().to_string();
    fs::read_link("/proc/self").is_ok_and(|link| link == Path::new(&own))
}

/// All descendants, parents first, without the `excluded` processes and their descendants.
pub fn descendants(excluded: &[Pid]) -> Vec<Pid> {
    let mut children: HashMap<Pid, Vec<Pid>> = HashMap::new();
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    for (pid, parent) in entries.filter_map(|entry| with_parent(entry.file_name().to_str()?)) {
        if !excluded.contains(&pid) {
            children.entry(parent).or_default().push(pid);
        }
    }

    let mut found = children.remove(&process::getpid()).unwrap_or_default();
    let mut next = 0;
    while let Some(&pid) = found.get(next) {
        found.extend(children.remove(&pid).unwrap_or_default());
        next += 1;
    }
    found
}

fn with_parent(name: &str) -> Option<(Pid, Pid)> {
    let pid = Pid::from_raw(name.parse().ok()?)?;
    let stat = fs::read(format!("/proc/{name}/stat")).ok()?;
    // "PID (NAME) STATE PARENT ...", where NAME may hold any bytes.
    let stat = String::from_utf8_lossy(&stat);
    let parent = stat.rsplit_once(") ")?.1.split(' ').nth(1)?;
    Some((pid, Pid::from_raw(parent.parse().ok()?)?))
}

/// Sends SIGKILL to each process.
pub fn kill(pids: &[Pid]) {
    for pid in pids {
        // It fails if the process has ended, or belongs to another user.
        let _ = process::kill_process(*pid, Signal::KILL);
    }
}

/// Signals a child that has not been reaped yet, so that no other process has its id.
pub fn signal_program(pid: Pid, at_terminal: bool, signal: Signal) {
    let _ = if at_terminal {
        process::kill_process(pid, signal)
    } else {
        process::kill_process_group(pid, signal)
    };
}
