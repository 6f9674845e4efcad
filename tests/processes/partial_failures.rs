//! One machine's link loses some packets. Proxies cannot show how TCP reacts to that, so each node
//! and the client get a network namespace on a private bridge.

use std::fs;
use std::process::{Command, Output};

use raftkv::testkit::{Process, program};
use tempfile::TempDir;

use crate::common::processes::{kvcli, kvnode, text};
use crate::common::{wait_for, wait_until};

const SWITCH: usize = 0;
const LEADER: usize = 1;
const CLIENT: usize = 4;

struct Network {
    nodes: Vec<Process>,
    /// The processes that hold the namespaces: the switch, three nodes, and the client.
    machines: Vec<Process>,
    directory: TempDir,
}

impl Network {
    fn start() -> Self {
        let machine = |_| {
            let script = "echo ready >&2 && exec sleep 600";
            let holder =
                Process::spawn(program("unshare").args(["-n", "sh", "-c", script])).unwrap();
            holder.line("ready");
            holder
        };
        let mut network = Self {
            nodes: Vec::new(),
            machines: (SWITCH..=CLIENT).map(machine).collect(),
            directory: TempDir::new().unwrap(),
        };
        network.run(SWITCH, "ip link add br0 up type bridge");
        for id in LEADER..=CLIENT {
            let pid = network.machines[id].pid();
            network.run(
                SWITCH,
                &format!("ip link add port{id} up master br0 type veth peer eth0 netns {pid}"),
            );
            network.run(id, &format!("ip addr add 10.0.0.{id}/24 dev eth0"));
            network.run(id, "ip link set eth0 gso_max_segs 1 up");
            network.run(id, "ip link set lo up");
        }
        for id in 1..=3 {
            let mut command = network.on(id);
            command.arg(kvnode().get_program()).args(["--insecure", "--election-ms=2000"]);
            command.arg("--cluster=1=10.0.0.1:7000,2=10.0.0.2:7000,3=10.0.0.3:7000");
            command.args([format!("--id={id}"), format!("--data={id}")]);
            network.nodes.push(Process::spawn(&mut command).unwrap());
        }
        network.put(CLIENT, 1);
        wait_until("node 1 does not lead", || {
            network.ask(CLIENT, &["transfer", "1"]).status.success()
        });
        network.put(CLIENT, 100_000);
        network
    }

    fn on(&self, machine: usize) -> Command {
        let mut command = program("nsenter");
        command.current_dir(self.directory.path());
        command.args(["-n", "-t", &self.machines[machine].pid().to_string()]);
        command
    }

    fn run(&self, machine: usize, line: &str) {
        let output = self.on(machine).args(line.split(' ')).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
    }

    fn cli(&self, machine: usize) -> Command {
        let mut command = self.on(machine);
        command.arg(kvcli().get_program());
        command.args(["--cluster=10.0.0.1:7000,10.0.0.2:7000,10.0.0.3:7000", "--timeout=60s"]);
        command
    }

    fn ask(&self, machine: usize, words: &[&str]) -> Output {
        self.cli(machine).args(words).output().unwrap()
    }

    fn put(&self, machine: usize, bytes: usize) {
        let output = self.ask(machine, &["put", "key", &"x".repeat(bytes)]);
        assert!(output.status.success(), "{output:?}");
    }

    fn await_finding(&self, finding: &str) {
        wait_for(|| {
            let output = self.ask(CLIENT, &["doctor"]);
            text(&output.stdout).contains(finding).then_some(()).ok_or(format!("{output:?}"))
        });
    }

    /// Drops the full-size packets at a machine's port, except those that `spared` machines send.
    fn drop_large_packets(&self, machine: usize, spared: &[usize]) {
        for id in spared {
            self.run(*id, "ip route replace 10.0.0.0/24 dev eth0 mtu lock 1400 advmss 1460");
        }
        self.run(SWITCH, &format!("ip link set port{machine} mtu 1400"));
    }

    /// Sends the packets between two machines to a hardware address that nobody has.
    fn cut(&self, one: usize, other: usize) {
        for (from, to) in [(one, other), (other, one)] {
            self.run(from, &format!("ip neigh replace 10.0.0.{to} lladdr 2:0:0:0:0:1 dev eth0"));
        }
    }
}

#[test]
#[ignore = "needs mount unshare nsenter ip"]
fn a_leader_whose_large_packets_are_lost_commits_again() {
    for spared in [&[][..], &[2, 3, CLIENT]] {
        let network = Network::start();
        network.drop_large_packets(LEADER, spared);
        network.put(LEADER, 100_000);
        network.put(CLIENT, 1);
        network.nodes[0].line("the connection for entries to node");
    }
}

#[test]
#[ignore = "needs mount unshare nsenter ip"]
fn a_follower_that_loses_large_packets_is_reported_and_completes_a_quorum() {
    let network = Network::start();
    network.drop_large_packets(2, &[2]);
    network.await_finding("node 2 answers small requests, but none of");
    // On that machine, only its own node answers large requests.
    let local = network.ask(2, &["doctor"]);
    assert!(text(&local.stdout).contains("reaches nodes 1 and 3"), "{local:?}");
    assert!(!text(&local.stdout).contains("answers small requests"), "{local:?}");
    network.nodes[2].signal("KILL").unwrap();
    network.put(CLIENT, 100_000);
}

#[test]
#[ignore = "needs mount unshare nsenter ip"]
fn a_lock_is_kept_while_only_its_peers_reach_the_leader() {
    let network = Network::start();
    // After the cut, the program outlasts the lock's TTL.
    let script = "echo locked >&2; until [ -e cut ]; do sleep 0.1; done; sleep 16";
    let words = ["lock", "name", "--ttl", "15s", "--", "sh", "-c", script];
    let lock = Process::spawn(network.cli(CLIENT).args(words)).unwrap();
    lock.line("locked");
    network.cut(CLIENT, LEADER);
    fs::write(network.directory.path().join("cut"), "").unwrap();
    let end = lock.end().unwrap();
    assert!(end.status.success(), "{:?}", end.lines);
}

#[test]
#[ignore = "needs mount unshare nsenter ip"]
fn doctor_reports_two_followers_that_do_not_reach_each_other() {
    let network = Network::start();
    network.cut(2, 3);
    network.await_finding("node 2 cannot reach node 3");
}
