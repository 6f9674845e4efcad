//! An operator follows the manual's procedures in a generated order. Afterwards `doctor` must have
//! no finding, and every majority must serve all acknowledged writes.
//!
//! The check starts three real nodes, or grows them from one. A seed then draws five procedures
//! among rename, move, replace, recover and restart. After each, `doctor` must pass, if necessary
//! after the `--reach` and the `member move` that it advises.
//!
//! The nodes dial each other directly, because the `--reach` of testkit's links would hide a wrong
//! address. A node keeps its settings until a procedure changes them, so most are outdated.
//!
//! `RAFTKV_SEED` is the first seed, `RAFTKV_PROCEDURE_SEEDS` their number, and `RAFTKV_BIN_DIR`
//! chooses other programs.

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Command;
use std::{env, fs, thread};

use raftkv::client::Clerk;
use raftkv::raft::NodeId;
use raftkv::testkit::{Process, free_addresses, program};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use tempfile::TempDir;

use crate::common::native::clerk_at;
use crate::common::processes::{kvcli, kvnode, text};
use crate::common::{PATIENCE, wait_for};

const ALL: [NodeId; 3] = [1, 2, 3];

/// A second name of a host that needs no DNS: the resolver reads an IPv4 address as one number too.
pub(super) fn host_name(address: SocketAddr) -> String {
    let IpAddr::V4(ip) = address.ip() else {
        unreachable!("tests listen on IPv4");
    };
    format!("{}:{}", ip.to_bits(), address.port())
}

/// The same program from `RAFTKV_BIN_DIR`, if that is set.
fn chosen(own: Command) -> Command {
    let name = Path::new(own.get_program()).file_name().unwrap();
    match env::var_os("RAFTKV_BIN_DIR") {
        Some(directory) => program(Path::new(&directory).join(name)),
        None => own,
    }
}

struct Node {
    socket: SocketAddr,
    is_named: bool,
    /// Whether it has `--join` instead of `--cluster`.
    joins: bool,
    settings: Vec<String>,
    process: Option<Process>,
}

struct Site {
    nodes: BTreeMap<NodeId, Node>,
    acknowledged: String,
    directory: TempDir,
}

impl Site {
    fn start(grows_from_one: bool) -> Self {
        let node = || Node {
            socket: free_addresses(1).unwrap()[0],
            is_named: false,
            joins: false,
            settings: Vec::new(),
            process: None,
        };
        let mut site = Self {
            nodes: ALL.map(|id| (id, node())).into(),
            acknowledged: String::new(),
            directory: TempDir::new().unwrap(),
        };
        if grows_from_one {
            site.node(1).settings = vec![format!("--cluster=1={}", site.address(1))];
            site.restart(&[1]);
            site.grow_from(1);
        } else {
            site.reconfigure(&ALL);
        }
        site.await_voters();
        site
    }

    fn node(&mut self, id: NodeId) -> &mut Node {
        self.nodes.get_mut(&id).unwrap()
    }

    fn address(&self, id: NodeId) -> String {
        let node = &self.nodes[&id];
        if node.is_named { host_name(node.socket) } else { node.socket.to_string() }
    }

    fn data(&self, id: NodeId) -> PathBuf {
        self.directory.path().join(id.to_string())
    }

    fn clerk(&self) -> Clerk {
        clerk_at(ALL.map(|id| self.address(id)).into(), PATIENCE)
    }

    fn cli(&self, words: &[&str]) -> String {
        let cluster = ALL.map(|id| self.address(id)).join(",");
        let output = chosen(kvcli()).args(["--cluster", &cluster]).args(words).output().unwrap();
        [text(&output.stdout), text(&output.stderr)].concat()
    }

    fn kill(&mut self, ids: &[NodeId]) {
        for process in ids.iter().filter_map(|id| self.node(*id).process.take()) {
            process.signal("KILL").unwrap();
            process.end().unwrap();
        }
    }

    fn restart(&mut self, ids: &[NodeId]) {
        self.kill(ids);
        for &id in ids {
            let mut command = chosen(kvnode());
            command.arg(format!("--id={id}")).arg("--data").arg(self.data(id));
            command.args(&self.nodes[&id].settings);
            self.node(id).process = Some(Process::spawn(&mut command).unwrap());
        }
    }

    /// Restarts nodes with the current addresses in their settings.
    fn reconfigure(&mut self, ids: &[NodeId]) {
        for &id in ids {
            self.node(id).settings = if self.nodes[&id].joins {
                let members = others(id).map(|other| self.address(other)).join(",");
                vec![format!("--listen={}", self.address(id)), format!("--join={members}")]
            } else {
                let members = ALL.map(|id| format!("{id}={}", self.address(id)));
                vec![format!("--cluster={}", members.join(","))]
            };
        }
        self.restart(ids);
    }

    fn grow_from(&mut self, first: NodeId) {
        for id in others(first) {
            self.node(id).joins = true;
            self.reconfigure(&[id]);
        }
    }

    fn change_machine(&mut self, id: NodeId) {
        self.kill(&[id]);
        self.node(id).socket = free_addresses(1).unwrap()[0];
    }

    fn wipe(&mut self, id: NodeId) {
        self.kill(&[id]);
        fs::remove_dir_all(self.data(id)).unwrap();
    }

    /// Switches between IP addresses and host names, in a rolling restart.
    fn rename(&mut self, ids: &[NodeId]) {
        ids.iter().for_each(|id| self.node(*id).is_named ^= true);
        for &id in ids {
            self.reconfigure(&[id]);
            self.confirm_moves();
            self.await_voters();
        }
    }

    /// Loses the other nodes, and recovers the survivor's directory.
    fn recover(&mut self, survivor: NodeId, options: &[&str]) {
        self.kill(&ALL);
        others(survivor).into_iter().for_each(|id| self.wipe(id));
        let data = self.data(survivor);
        let output =
            chosen(kvnode()).args(["recover", "--yes"]).arg(&data).args(options).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        fs::remove_dir_all(data.join("before-recover")).unwrap();
    }

    fn run_procedure(&mut self, random: &mut ChaCha8Rng) {
        let mut below = |bound| random.next_u64() % bound;
        let procedure = ["rename", "move", "replace", "recover", "restart"][below(5) as usize];
        let id = 1 + below(3);
        let ids = [vec![id], others(id).into(), ALL.into()][below(3) as usize].clone();
        let is_elsewhere = below(2) == 0;
        eprintln!("{procedure}: node {id} or nodes {ids:?}, elsewhere: {is_elsewhere}");
        match procedure {
            "rename" => self.rename(&ids),
            "move" => {
                ids.iter().for_each(|id| self.change_machine(*id));
                self.reconfigure(&ids);
                self.confirm_moves();
            }
            "replace" => {
                self.wipe(id);
                if is_elsewhere {
                    self.change_machine(id);
                }
                self.node(id).joins = true;
                self.reconfigure(&[id]);
            }
            "recover" => {
                self.recover(id, &[]);
                if is_elsewhere {
                    self.change_machine(id);
                    self.reconfigure(&[id]);
                } else {
                    self.restart(&[id]);
                }
                self.grow_from(id);
            }
            _ => self.restart(&ids),
        }
    }

    /// Checks all earlier writes, and adds one.
    fn write(&mut self) {
        let clerk = self.clerk();
        assert_eq!(clerk.get("log").unwrap().unwrap_or_default(), self.acknowledged);
        let item = format!("{} ", self.acknowledged.len());
        clerk.append("log", &item).unwrap();
        self.acknowledged += &item;
    }

    /// Writes, and waits until all three nodes vote and have stored the whole log.
    fn await_voters(&mut self) {
        self.write();
        let clerk = self.clerk();
        wait_for(|| {
            let report = clerk.members().map_err(|error| error.to_string())?;
            let members = &report.configuration.configuration;
            let current = report.members.iter().filter(|it| it.matched == report.last_index);
            let is_stable = !members.is_joint() && !members.is_founding();
            if is_stable && members.voters().count() == 3 && current.count() == 2 {
                Ok(())
            } else {
                Err(format!("not all nodes vote: {report:?}"))
            }
        });
    }

    /// Follows the advice of `doctor` on addresses, until all nodes answer and none needs a step.
    fn confirm_moves(&mut self) {
        let mut settings = None;
        wait_for(|| {
            let clerk = self.clerk();
            for id in ALL {
                clerk.status_of(&self.address(id)).map_err(|error| error.to_string())?;
            }
            let said = self.cli(&["--timeout=2s", "doctor"]);
            let reach = said.split_once("with --reach ").and_then(|(_, rest)| rest.split_once(' '));
            if let Some((reach, _)) = reach.filter(|_| settings.is_none()) {
                settings = Some(ALL.map(|id| self.nodes[&id].settings.clone()));
                ALL.iter().for_each(|id| self.node(*id).settings.push(format!("--reach={reach}")));
                self.restart(&ALL);
            }
            let commands = said.split("kvcli member move ").skip(1);
            for command in commands.filter(|command| !command[1..].starts_with("=HOST")) {
                let words = command.split([';', '"']).next().unwrap().split(' ');
                self.cli(&Vec::from_iter(["member", "move"].into_iter().chain(words)));
            }
            if said.contains("member move") { Err(said) } else { Ok(()) }
        });

        if let Some(settings) = settings {
            self.await_voters();
            ALL.into_iter().zip(settings).for_each(|(id, own)| self.node(id).settings = own);
            self.restart(&ALL);
        }
    }

    /// Runs `doctor` until it has no finding.
    fn follow_doctor(&self) {
        wait_for(|| {
            let said = self.cli(&["doctor"]);
            // The speed and the free space of the disk depend on the machine.
            let is_harmless = |line: &str| {
                line == "ok" || line.contains("slow disk") || line.contains("on disk space")
            };
            if !said.is_empty() && said.lines().all(is_harmless) { Ok(()) } else { Err(said) }
        });
    }

    fn assert_each_majority_serves(&mut self) {
        for absent in ALL {
            eprintln!("without node {absent}");
            self.kill(&ALL);
            self.restart(&others(absent));
            self.write();
        }
    }
}

impl Drop for Site {
    fn drop(&mut self) {
        if thread::panicking() {
            for (id, node) in &self.nodes {
                let lines = node.process.as_ref().map(Process::lines).unwrap_or_default();
                eprintln!("node {id}, {:?}:\n{}", node.settings, lines.join("\n"));
            }
        }
    }
}

fn others(id: NodeId) -> [NodeId; 2] {
    [id % 3 + 1, (id + 1) % 3 + 1]
}

#[test]
fn each_majority_serves_after_any_sequence_of_procedures() {
    let number = |name, default| env::var(name).map_or(default, |it| it.parse::<u64>().unwrap());
    let first = number("RAFTKV_SEED", 1);
    for seed in first..first + number("RAFTKV_PROCEDURE_SEEDS", 3) {
        eprintln!("RAFTKV_SEED={seed}");
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut site = Site::start(seed % 2 == 1);
        for _ in 0..5 {
            site.run_procedure(&mut random);
            site.await_voters();
            site.follow_doctor();
        }
        site.assert_each_majority_serves();
    }
}

#[test]
fn a_rolling_restart_replaces_ip_addresses_by_host_names() {
    let mut site = Site::start(false);
    site.rename(&ALL);
    site.follow_doctor();
    site.wipe(3);
    site.restart(&[3]);
    site.await_voters();
    site.assert_each_majority_serves();
}

#[test]
fn nodes_join_a_recovered_node_at_the_address_that_was_given_last() {
    let mut site = Site::start(false);
    for (has_file, is_elsewhere) in [(true, true), (false, false), (false, true), (true, false)] {
        if !has_file {
            fs::remove_file(site.data(3).join("address")).unwrap();
        }
        let mut expected = host_name(site.nodes[&3].socket);
        site.recover(3, &["--address", &expected]);
        if is_elsewhere {
            site.change_machine(3);
            expected = site.address(3);
        }
        site.reconfigure(&[3]);
        site.grow_from(3);
        site.await_voters();
        let members = site.clerk().members().unwrap().configuration.configuration;
        assert_eq!(members.contact(3).unwrap().address, expected);
        site.follow_doctor();
    }
}
