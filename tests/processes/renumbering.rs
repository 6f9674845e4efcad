//! Nodes restart at generated addresses, with settings that are corrected or outdated.

mod copies;

use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::PathBuf;
use std::process::Command;

use raftkv::client::{Clerk, Options};
use raftkv::raft::NodeId;
use raftkv::testkit::{Cable, Process, free_addresses, scaled};
use raftkv::tls::{Authority, Credentials, Settings};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use tempfile::TempDir;

use crate::common::native::clerk_at;
use crate::common::processes::{Cluster, kvcli, kvnode, text};
use crate::common::{PATIENCE, http, wait_for};

/// Three nodes. With TLS, each certificate names only the node's current host.
struct Site {
    running: BTreeMap<NodeId, Process>,
    addresses: BTreeMap<NodeId, SocketAddr>,
    /// Nodes with higher ids have `--join`, so no other node's settings name them.
    founders: NodeId,
    authority: Option<Authority>,
    /// Whether each node has `--reach` with all current addresses.
    has_reach: bool,
    dir: TempDir,
}

/// A free address on one of two loopback hosts.
fn new_address(is_second_host: bool) -> SocketAddr {
    let mut address = free_addresses(1).unwrap()[0];
    if is_second_host && let IpAddr::V4(ip) = address.ip() {
        address.set_ip(Ipv4Addr::from_bits(ip.to_bits() ^ 1 << 23).into());
    }
    address
}

impl Site {
    /// No node runs yet.
    fn new(founders: NodeId) -> Self {
        Self {
            running: BTreeMap::new(),
            addresses: (1..=3).map(|id| (id, new_address(false))).collect(),
            founders,
            authority: None,
            has_reach: false,
            dir: TempDir::new().unwrap(),
        }
    }

    fn data(&self, id: NodeId) -> PathBuf {
        self.dir.path().join(id.to_string())
    }

    fn kill(&mut self, ids: &[NodeId]) {
        for node in ids.iter().filter_map(|id| self.running.remove(id)) {
            node.signal("KILL").unwrap();
            node.end().unwrap();
        }
    }

    fn launch(&mut self, ids: &[NodeId]) {
        for &id in ids {
            let node = Process::spawn(&mut self.command(id)).unwrap();
            self.running.insert(id, node);
        }
    }

    fn command(&self, id: NodeId) -> Command {
        let mut command = kvnode();
        command.current_dir(self.dir.path());
        command.args([format!("--id={id}"), format!("--data={id}")]);
        // Only with this role do Redis clients learn all addresses.
        command.arg("--redis-role=actual");
        let list = |last: NodeId| {
            let members = self.addresses.range(..=last);
            Vec::from_iter(members.map(|(id, at)| format!("{id}={at}"))).join(",")
        };
        command.args(self.has_reach.then(|| format!("--reach={}", list(NodeId::MAX))));
        if id <= self.founders {
            command.args(["--cluster", &list(self.founders)]);
        } else {
            command.arg(format!("--join={}", self.addresses[&1]));
            command.arg(format!("--listen={}", self.addresses[&id]));
        }
        if let Some(authority) = &self.authority {
            let pair = authority.node(&[self.addresses[&id].ip().to_string()]).unwrap();
            for (kind, pem) in [("cert", pair.certificate), ("key", pair.key)] {
                fs::write(self.dir.path().join(format!("{id}.{kind}")), pem).unwrap();
                command.arg(format!("--tls-{kind}={id}.{kind}"));
            }
            command.arg("--tls-ca=ca.pem");
        }
        command
    }

    /// Kills these nodes, starts them with the current addresses, and waits until every node gives
    /// clients those addresses, and has saved its own.
    fn restart(&mut self, ids: &[NodeId]) {
        self.kill(ids);
        self.launch(ids);
        let expected = Vec::from_iter(self.addresses.iter().map(|(id, at)| (*id, at.to_string())));
        for (id, address) in &expected {
            let clerk = self.clerk(*id);
            let saved = || fs::read_to_string(self.data(*id).join("address")).unwrap_or_default();
            wait_for(|| match clerk.status_of(address) {
                Ok(it)
                    if it.members == expected
                        && it.learners.is_empty()
                        && it.cluster_version > 1
                        && saved().trim() == address =>
                {
                    Ok(())
                }
                _ => Err(format!("node {id}: {:#?}", self.running[id].lines())),
            });
        }
    }

    /// A client that knows only one node.
    fn clerk(&self, id: NodeId) -> Clerk {
        let settings = self
            .authority
            .as_ref()
            .map(|_| Settings { authority: self.dir.path().join("ca.pem"), ..Settings::default() });
        let options = Options {
            deadline: PATIENCE,
            tls: settings.map(|it| Credentials::read(it).unwrap()),
            ..Options::default()
        };
        Clerk::with_options([self.addresses[&id].to_string()], options).unwrap()
    }

    /// `kvcli` with the addresses of these nodes.
    fn kvcli(&self, ids: &[NodeId]) -> Command {
        let mut command = kvcli();
        command.current_dir(self.dir.path());
        command.args(self.authority.as_ref().map(|_| "--tls-ca=ca.pem"));
        let addresses = Vec::from_iter(ids.iter().map(|id| self.addresses[id].to_string()));
        command.args(["--cluster", &addresses.join(",")]);
        command
    }

    /// Runs the command that a moved node has logged.
    fn confirm(&self, id: NodeId) {
        let line = self.running[&id].line("kvcli member move");
        let command = line.split_once("kvcli ").unwrap().1.split_once(". If").unwrap().0;
        let ids = Vec::from_iter(self.running.keys().copied());
        wait_for(|| {
            let output = self.kvcli(&ids).args(command.split(' ')).output().unwrap();
            output.status.success().then_some(()).ok_or(format!("{output:?}"))
        });
    }

    /// `doctor` also reads through each node, which checks where the node forwards requests.
    fn await_health(&self) {
        let mut doctor = self.kvcli(&[1]);
        doctor.arg("doctor");
        wait_for(|| {
            let output = doctor.output().unwrap();
            let said = text(&output.stdout);
            // The speed and the free space of the disk depend on the machine.
            let is_well = said.lines().all(|it| it == "ok" || it.contains(" disk"));
            (is_well && !said.is_empty()).then_some(()).ok_or(format!("{output:?}"))
        });
    }
}

#[test]
fn a_cluster_returns_at_new_addresses_after_the_documented_step() {
    for seed in 0..scaled(1, 6) {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut site = Site::new(3 - seed % 3);
        site.authority = seed.is_multiple_of(2).then(|| Authority::make().unwrap());
        if let Some(authority) = &site.authority {
            let pem = authority.pair().unwrap().certificate;
            fs::write(site.dir.path().join("ca.pem"), pem).unwrap();
        }
        site.restart(&[1, 2, 3]);
        for round in 0..scaled(3, 4) {
            site.clerk(1).put("round", round.to_string()).unwrap();
            let mut ids = vec![1, 2, 3];
            ids.rotate_left(random.next_u32() as usize % 3);
            let choice = random.next_u32() as usize % 2;
            let addresses = match round {
                // All nodes move to the other host.
                0 => Vec::from_iter(ids.iter().map(|_| new_address(true))),
                // Two or three nodes take each other's addresses.
                1 => {
                    ids.truncate(2 + choice);
                    let mut taken = Vec::from_iter(ids.iter().map(|id| site.addresses[id]));
                    taken.rotate_left(1);
                    taken
                }
                // One or two nodes move, and the others keep running with outdated settings.
                2 => {
                    ids.truncate(1 + choice);
                    Vec::from_iter(ids.iter().map(|_| new_address(false)))
                }
                // All nodes restart in place, with earlier addresses in their logs.
                _ => Vec::new(),
            };
            eprintln!("seed {seed}, round {round}: nodes {ids:?} restart at {addresses:?}");
            site.addresses.extend(ids.iter().copied().zip(addresses));
            site.kill(&ids);
            if round == 0 {
                site.founders = 3;
            } else if round < 3 && ids.len() == 1 {
                site.launch(&ids);
                site.confirm(ids[0]);
                ids.clear();
            } else if round < 3 {
                site.kill(&[1, 2, 3]);
                site.has_reach = true;
                site.launch(&[1, 2, 3]);
                ids.iter().for_each(|id| site.confirm(*id));
                site.restart(&[]);
                (site.has_reach, ids) = (false, vec![1, 2, 3]);
            }
            site.restart(&ids);
            site.founders = 3 - seed % 3;
            for id in 1..=3 {
                let value = site.clerk(id).get("round").unwrap();
                assert_eq!(value, Some(round.to_string().into()));
            }
            site.await_health();
        }
    }
}

#[test]
fn a_moved_node_serves_nothing_until_the_command_that_its_log_and_doctor_print() {
    let mut site = Site::new(1);
    site.restart(&[1, 2, 3]);
    site.clerk(1).put("key", "value").unwrap();
    site.kill(&[1]);
    site.addresses.insert(1, new_address(false));
    site.launch(&[1]);
    let command = format!("kvcli member move 1={}", site.addresses[&1]);
    site.running[&1].line(&command);

    let all = site.addresses.values().map(ToString::to_string).collect();
    assert_eq!(clerk_at(all, PATIENCE).get("key").unwrap().unwrap(), "value");
    assert_eq!(http::get(site.addresses[&1], "/readyz").status, 503);
    let said = text(&site.kvcli(&[1, 2]).arg("doctor").output().unwrap().stdout).to_string();
    let findings = Vec::from_iter(said.lines().filter(|line| !line.contains(" disk")));
    assert!(matches!(findings[..], [line] if line.contains(&command)), "{said}");

    site.confirm(1);
    site.restart(&[]);
    site.await_health();
}

#[test]
fn a_moved_sole_voter_beside_a_learner_leads_but_serves_no_data_and_adds_no_member() {
    let mut site = Site::new(1);
    site.addresses.remove(&3);
    site.restart(&[1, 2]);
    site.clerk(1).put("key", "value").unwrap();
    assert!(site.kvcli(&[1]).args(["member", "demote", "2"]).output().unwrap().status.success());
    site.kill(&[1]);
    site.addresses.extend([1, 3].map(|id| (id, new_address(false))));
    site.launch(&[1, 3]);
    site.running[&3].line("the leader says: this node has a new address");
    for words in [&["get", "key"][..], &["put", "key", "other"]] {
        let output = site.kvcli(&[1]).arg("--timeout=1s").args(words).output().unwrap();
        assert_eq!(output.status.code(), Some(3), "a node that may be a copy serves data");
    }

    site.confirm(1);
    assert_eq!(site.clerk(2).get("key").unwrap().unwrap(), "value");
}

#[test]
fn outdated_settings_do_not_undo_a_move_while_the_recorded_address_is_down() {
    let mut cluster = Cluster::start_settled(3);
    let proxy = cluster.proxy(2, &Cable::default()).unwrap();
    let moved = proxy.address().to_string();
    cluster.change(&["move", &format!("2={moved}")]);
    cluster.await_members(2, |it| it.contact(2).unwrap().address == moved);
    cluster.kill([2]).unwrap();
    drop(proxy);
    cluster.restart([2]).unwrap();

    cluster.clerk().put("k", "v").unwrap();
    wait_for(|| {
        let said = cluster.doctor();
        let is_reported = said.contains(&moved) && said.contains("kvcli member move 2=");
        (is_reported && !said.contains("start it")).then_some(()).ok_or(said)
    });
    assert_eq!(cluster.status(1).members[1], (2, moved));
}

#[test]
fn a_follower_that_missed_the_move_of_its_leader_gets_the_address_from_its_next_hello() {
    let address = new_address(false);
    // Node 2 never campaigns, and reaches node 1 whatever its recorded address is.
    let cluster = Cluster::start_as(2, |cluster| {
        cluster.give(2, &["--election-ms", "30000"]);
        cluster.link(2, 1, &Cable::default()).unwrap();
    });
    cluster.settle();
    let proxy = cluster.proxy(1, &Cable::default()).unwrap();
    cluster.change(&["move", &format!("1={}", proxy.address())]);

    // The settings of node 3 do not name the leader.
    let address = address.to_string();
    let mut command = kvnode();
    command.current_dir(cluster.dir());
    command.args(["--id=3", "--data=learner", "--learner", "--listen", &address]);
    command.arg(format!("--join={}", cluster.address(2)));
    let clerk = cluster.clerk();
    let await_applied = |index| {
        wait_for(|| match clerk.status_of(&address) {
            Ok(it) if it.leader == Some(1) && it.applied >= index => Ok(()),
            status => Err(format!("{status:?}")),
        });
    };
    let learner = Process::spawn(&mut command).unwrap();
    cluster.await_members(1, |it| it.contact(3).is_some());
    await_applied(cluster.status(1).commit);
    learner.signal("KILL").unwrap();
    learner.end().unwrap();

    // After a missed entry, node 3 gets no later one until the leader has its response.
    clerk.put("k", "v").unwrap();
    cluster.await_silence(3);
    drop(proxy);
    let _learner = Process::spawn(&mut command).unwrap();
    await_applied(0);
    cluster.change(&["move", &format!("1={}", cluster.address(1))]);
    await_applied(cluster.status(1).commit);
}
