//! Runs kvcli on a pseudo-terminal, through `script` of util-linux.

use std::io::{Read, Write};
use std::process::{Child, Stdio};
use std::thread;

use crossbeam::channel::{Receiver, bounded};
use raftkv::testkit::program;

use crate::common::PATIENCE;
use crate::common::processes::Cluster;

pub struct Terminal {
    script: Child,
    output: Receiver<u8>,
}

impl Terminal {
    /// Runs a shell command line in which `$KVCLI` is kvcli for this cluster.
    pub fn run(cluster: &Cluster, line: &str) -> Self {
        let mut command = program("script");
        command.args(["-qec", line, "/dev/null"]).current_dir(cluster.dir());
        command.env("RAFTKV_CLUSTER", cluster.addresses().join(",")).envs([
            ("KVCLI", env!("CARGO_BIN_EXE_kvcli")),
            ("RAFTKV_HISTORY", "history"),
            ("RAFTKV_TIMEOUT", "60s"),
            ("SHELL", "/bin/sh"),
            ("TERM", "xterm"),
        ]);
        let script = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn();
        let mut script = script.expect("`script` of util-linux is installed");
        let (mut stdout, (sender, output)) = (script.stdout.take().unwrap(), bounded(1 << 16));
        thread::spawn(move || {
            let mut byte = [0];
            while stdout.read_exact(&mut byte).is_ok() && sender.send(byte[0]).is_ok() {}
        });
        Self { script, output }
    }

    /// Waits until the terminal shows `shown`, then types `typed`. Returns what it showed.
    pub fn answer(&mut self, shown: &str, typed: &str) -> String {
        let mut seen = Vec::new();
        while !seen.ends_with(shown.as_bytes()) {
            match self.output.recv_timeout(PATIENCE) {
                Ok(byte) => seen.push(byte),
                Err(_) => panic!("the terminal never showed {shown:?}: {}", seen.escape_ascii()),
            }
        }
        let stdin = self.script.stdin.as_mut().unwrap();
        stdin.write_all(typed.as_bytes()).unwrap();
        String::from_utf8_lossy(&seen).into()
    }

    /// As [`answer`](Self::answer), but the program may end instead.
    pub fn answer_unless_ended(&mut self, shown: &str, typed: &str) {
        let mut seen = Vec::new();
        while let Ok(byte) = self.output.recv_timeout(PATIENCE) {
            seen.push(byte);
            if seen.ends_with(shown.as_bytes()) {
                return drop(self.answer("", typed));
            }
        }
    }

    pub fn exit_code(mut self) -> Option<i32> {
        while self.output.recv_timeout(PATIENCE).is_ok() {}
        self.script.wait().unwrap().code()
    }
}

impl Drop for Terminal {
    fn drop(&mut self) {
        let _ = self.script.kill();
        let _ = self.script.wait();
    }
}
