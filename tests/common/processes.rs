//! A cluster of the `kvnode` under test, with clients for it.

use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::process::{Command, Output};
use std::time::Duration;

use raftkv::client::Clerk;
use raftkv::kv::{Kv, Limits};
use raftkv::machine::StateMachine;
use raftkv::raft::{Configuration, DirectoryId, Member, NodeId};
use raftkv::testkit::{ProcessCluster, program};
use raftkv::wire::client::{Answer, Ask, Response, Status};
use raftkv::wire::members::MembersReport;
use tempfile::TempDir;

use super::native::{Raw, clerk_at};
use super::subject::{BANK_SCRIPT, Client, Subject};
use super::{PATIENCE, STEADY, raise_file_limit, resp, wait_for, wait_until};

pub struct Cluster {
    processes: ProcessCluster,
    is_bank: bool,
}

pub fn kvnode() -> Command {
    program(env!("CARGO_BIN_EXE_kvnode"))
}

pub fn kvcli() -> Command {
    program(env!("CARGO_BIN_EXE_kvcli"))
}

impl Cluster {
    /// Starts a cluster of so many nodes.
    pub fn start(size: u64) -> Self {
        Self::start_with(size, &[])
    }

    /// Starts a cluster whose nodes get these options as well.
    pub fn start_with(size: u64, options: &[&str]) -> Self {
        Self::start_as(size, |cluster| {
            (1..=size).for_each(|id| cluster.give(id, options));
        })
    }

    /// As [`start_with`](Self::start_with), with the [`STEADY`] election timeout.
    pub fn steady(size: u64, options: &[&str]) -> Self {
        let election = STEADY.as_millis().to_string();
        Self::start_with(size, &[options, &["--election-ms", &election]].concat())
    }

    /// Starts a cluster that is prepared first.
    pub fn start_as(size: u64, prepare: impl FnOnce(&mut Self)) -> Self {
        let mut cluster = Self::not_started(size);
        prepare(&mut cluster);
        cluster.restart(1..=size).unwrap();
        cluster
    }

    /// A cluster of which no node runs yet.
    pub fn not_started(size: u64) -> Self {
        raise_file_limit();
        let (kvnode, dir) = (env!("CARGO_BIN_EXE_kvnode"), TempDir::new().unwrap());
        Self { processes: ProcessCluster::new(kvnode, dir, size).unwrap(), is_bank: false }
    }

    /// If `RAFTKV_BIN_DIR` is set, nodes start from the `kvnode` in that directory. Long tests can
    /// then use an optimised build, where the debug build would exceed their time limit.
    pub fn use_prebuilt_nodes(&mut self) {
        if let Some(programs) = std::env::var_os("RAFTKV_BIN_DIR") {
            let kvnode = Path::new(&programs).join("kvnode");
            self.ids().into_iter().for_each(|id| self.processes.run(id, &kvnode));
        }
    }

    /// As [`not_started`](Self::not_started), for the store or the bank.
    pub fn prepare<S: Subject>(size: u64) -> Self {
        let mut cluster = Self::not_started(size);
        cluster.is_bank = S::IS_BANK;
        (1..=size).for_each(|id| cluster.choose_program(id));
        cluster
    }

    /// As [`start_with`](Self::start_with) and [`settle`](Self::settle), for the store or the bank.
    pub fn of<S: Subject>(size: u64, options: &[&str]) -> Self {
        let mut cluster = Self::prepare::<S>(size);
        (1..=size).for_each(|id| cluster.give(id, options));
        cluster.restart(1..=size).unwrap();
        cluster.settle();
        cluster
    }

    /// Starts a node on an empty directory, and waits until it has joined through `by` and votes.
    pub fn join_voter(&mut self, id: NodeId, by: NodeId) {
        self.lay_out_joiner(id, &[by]).unwrap();
        self.choose_program(id);
        self.restart([id]).unwrap();
        self.await_members(id, |now| now.voters().any(|it| it.id == id));
    }

    /// Lets a node that was laid out again run the bank, if the others do.
    pub fn choose_program(&mut self, id: NodeId) {
        if self.is_bank {
            let program = std::env::current_exe().unwrap();
            self.run_under(id, &["sh", "-c", BANK_SCRIPT, program.to_str().unwrap()]);
        }
    }

    /// As [`clerk`](Self::clerk), for the store or the bank.
    pub fn client(&self) -> Client {
        self.client_over(self.clerk())
    }

    pub fn client_over(&self, clerk: Clerk) -> Client {
        Client::new(clerk, self.is_bank)
    }

    /// A client that is as patient as the tests.
    pub fn clerk(&self) -> Clerk {
        self.clerk_for(PATIENCE)
    }

    /// A client whose calls end within `deadline`.
    pub fn clerk_for(&self, deadline: Duration) -> Clerk {
        clerk_at(self.addresses(), deadline)
    }

    /// The leader, once there is one that a quorum confirms.
    pub fn leader(&self) -> NodeId {
        let client = self.client();
        let clerk = client.clerk();
        // A status request has only one attempt.
        let status = wait_for(|| {
            client.get("any").unwrap();
            clerk.status_of(&clerk.leader().unwrap())
        });
        status.id
    }

    /// A node's status, once it answers.
    pub fn status(&self, id: NodeId) -> Status {
        let clerk = self.clerk();
        wait_for(|| clerk.status_of(&self.address(id).to_string()))
    }

    /// A Redis client of a node, once the cluster version allows collections.
    pub fn redis(&self, id: NodeId) -> resp::Client {
        let mut client = resp::Client::connect(self.address(id));
        client.wait_for("LPUSHX none x", ":0\r\n");
        client
    }

    /// Sends SIGSTOP to a node, and waits until all its threads have stopped.
    pub fn freeze(&self, id: NodeId) {
        self.node(id).signal("STOP").unwrap();
    }

    /// Starts a cluster of so many nodes, and waits until each of them knows that the log names the
    /// members with their directories.
    pub fn start_settled(size: u64) -> Self {
        let cluster = Self::start(size);
        cluster.settle();
        cluster
    }

    /// Starts a cluster, and waits until each node has applied the newest cluster version.
    pub fn start_newest(size: u64, options: &[&str]) -> Self {
        let cluster = Self::start_with(size, options);
        cluster.settle();
        cluster.await_newest_version();
        cluster
    }

    /// Waits until each node has applied the newest cluster version. A new cluster raises its
    /// version after it starts, so a test that does not wait races with that change.
    pub fn await_newest_version(&self) {
        let newest = Kv::new(Limits::default()).newest_level();
        let is_newest = |id| self.status(id).cluster_version == newest;
        self.await_that("the newest version", || self.ids().into_iter().all(is_newest));
    }

    /// Waits until each node knows that the log names the members with their directories.
    pub fn settle(&self) {
        let is_full = |member: &Member| member.dir.is_some();
        for id in self.ids() {
            self.await_members(id, |now| !now.is_founding() && now.members().iter().all(is_full));
        }
    }

    /// What a node knows of the members.
    pub fn members(&self, id: NodeId) -> MembersReport {
        let mut raw = Raw::open(self.address(id));
        raw.send(Ask::Members);
        match raw.receive::<Response>().answer {
            Answer::Members(report) => *report,
            other => panic!("node {id} answers {other:?}"),
        }
    }

    /// Waits until a node knows that members are committed for which this holds.
    pub fn await_members(&self, id: NodeId, holds: impl Fn(&Configuration) -> bool) {
        self.await_report(id, |report| {
            let now = &report.configuration;
            let is_done = report.committed == now.index && !now.configuration.is_joint();
            is_done && holds(&now.configuration)
        });
    }

    /// Waits until this holds of what a node knows of the members.
    pub fn await_report(&self, id: NodeId, holds: impl Fn(&MembersReport) -> bool) {
        wait_for(|| match self.members(id) {
            report if holds(&report) => Ok(()),
            report => Err(format!("node {id}: {report:#?}")),
        });
    }

    /// As [`wait_until`], where `what` describes the condition.
    #[track_caller]
    pub fn await_that(&self, what: &str, holds: impl FnMut() -> bool) {
        wait_until(&format!("never: {what}"), holds);
    }

    /// Writes a backup with `kvcli backup`.
    pub fn back_up(&self, name: &str) -> PathBuf {
        let file = self.dir().join(name);
        let output = self.cli().arg("backup").arg(&file).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        file
    }

    /// Replaces the data directories of stopped nodes by restored ones.
    pub fn restore(&mut self, file: &Path, ids: impl IntoIterator<Item = NodeId>) {
        self.restore_as(file, &self.ids(), ids);
    }

    /// Like [`restore`](Self::restore), for a new cluster of these `founders`.
    pub fn restore_as(
        &mut self,
        file: &Path,
        founders: &[NodeId],
        ids: impl IntoIterator<Item = NodeId>,
    ) {
        let member = |id: &NodeId| format!("{id}={}", self.address(*id));
        let members = founders.iter().map(member).collect::<Vec<_>>().join(",");
        for id in ids {
            self.lose_data(id).unwrap();
            let mut command = kvnode();
            command.arg("restore").arg(file).arg("--data").arg(self.data(id));
            command.args(["--id", &id.to_string(), "--cluster", &members]);
            let output = command.output().unwrap();
            assert!(output.status.success(), "{output:?}");
        }
    }

    /// What `kvcli doctor` prints.
    pub fn doctor(&self) -> String {
        text(&self.run(&["--timeout", "2s", "doctor"]).stdout).to_string()
    }

    /// Waits until the leader has not heard a node for far longer than two election timeouts.
    pub fn await_silence(&self, id: NodeId) {
        self.await_that("the leader misses the node", || {
            let report = self.members(self.leader());
            let mut others = report.members.iter();
            others.any(|other| other.id == id && other.silent_ms > 1500)
        });
    }

    /// The directory of a member as a node knows it.
    pub fn dir_of(&self, member: NodeId, by: NodeId) -> Option<DirectoryId> {
        let known = self.members(by).configuration.configuration;
        known.contact(member).and_then(|member| member.dir)
    }

    /// Has `kvcli member` change the members, and waits until it says that this is done.
    pub fn change(&self, words: &[&str]) {
        self.await_that("the leader hears from the remaining voters", || {
            let output = self.cli().arg("member").args(words).output().unwrap();
            // A new leader may not have heard from every follower yet.
            let is_early = text(&output.stderr).contains("voters are reachable");
            assert!(is_early || output.status.success(), "member {words:?}: {output:?}");
            !is_early
        });
    }

    /// `kvcli` for this cluster.
    pub fn cli(&self) -> Command {
        self.cli_by(&self.ids())
    }

    /// `kvcli` that knows only these nodes at first.
    pub fn cli_by(&self, ids: &[NodeId]) -> Command {
        let addresses: Vec<_> = ids.iter().map(|id| self.address(*id).to_string()).collect();
        let mut command = kvcli();
        command.args(["--cluster", &addresses.join(",")]);
        // An undo saves a file in its directory.
        command.env("RAFTKV_TIMEOUT", "60s").current_dir(self.dir());
        command
    }

    /// Runs `kvcli` with these words.
    pub fn run(&self, words: &[&str]) -> Output {
        self.cli().args(words).output().unwrap()
    }
}

/// Shows the end of each node's log if the test fails.
impl Drop for Cluster {
    fn drop(&mut self) {
        if !std::thread::panicking() {
            return;
        }
        for id in self.ids() {
            let log = std::fs::read_to_string(self.log(id)).unwrap_or_default();
            let lines: Vec<_> = log.lines().collect();
            let last = lines[lines.len().saturating_sub(30)..].join("\n");
            eprintln!("node {id}:\n{last}");
        }
    }
}

impl Deref for Cluster {
    type Target = ProcessCluster;

    fn deref(&self) -> &ProcessCluster {
        &self.processes
    }
}

impl DerefMut for Cluster {
    fn deref_mut(&mut self) -> &mut ProcessCluster {
        &mut self.processes
    }
}

/// Text of a program's output.
pub fn text(bytes: &[u8]) -> &str {
    std::str::from_utf8(bytes).unwrap()
}

impl Cluster {
    /// The most resident memory that a node has had since its start.
    pub fn peak_mib(&self, id: NodeId) -> u64 {
        let status =
            std::fs::read_to_string(format!("/proc/{}/status", self.node(id).pid())).unwrap();
        let kib = status.split_once("VmHWM:").unwrap().1.split_whitespace().next();
        kib.unwrap().parse::<u64>().unwrap() >> 10
    }
}
