//! Nodes restart at generated addresses, with settings that are corrected or outdated.

mod copies;

use std::collections::BTreeMap;
use std::fs;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener};
use std::path::PathBuf;
use std::process::Command;

use raftkv::client::{Clerk, Options};
use raftkv::raft::NodeId;
use raftkv::testkit::{Cable, Process, Proxy, Quality, free_addresses, scaled};
use raftkv::tls::{Authority, Credentials, Settings};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use tempfile::TempDir;

use crate::common::processes::{Cluster, kvcli, kvnode, text};
use crate::common::{PATIENCE, wait_for};

/// Three nodes. With TLS, each certificate names only the node's current host.
struct Site {
    running: BTreeMap<NodeId, Process>,
    addresses: BTreeMap<NodeId, SocketAddr>,
    /// Nodes with higher ids have `--join`, so no other node's settings name them.
    founders: NodeId,
    authority: Option<Authority>,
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
        if id <= self.founders {
            let founders = self.addresses.range(..=self.founders);
            let list = Vec::from_iter(founders.map(|(id, at)| format!("{id}={at}")));
            command.args(["--cluster", &list.join(",")]);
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
    /// clients those addresses, and has finished its move.
    fn restart(&mut self, ids: &[NodeId]) {
        self.kill(ids);
        self.launch(ids);
        let expected = Vec::from_iter(self.addresses.iter().map(|(id, at)| (*id, at.to_string())));
        for (id, address) in &expected {
            let clerk = self.clerk(*id);
            wait_for(|| match clerk.status_of(address) {
                Ok(it)
                    if it.members == expected
                        && it.learners.is_empty()
                        && it.cluster_version > 1
                        && !self.data(*id).join("moving").exists() =>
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

    /// `doctor` also reads through each node, which checks where the node forwards requests.
    fn await_health(&self) {
        let mut doctor = kvcli();
        doctor.current_dir(self.dir.path());
        doctor.args(self.authority.as_ref().map(|_| "--tls-ca=ca.pem"));
        doctor.args(["--cluster", &self.addresses[&1].to_string(), "doctor"]);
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
fn a_cluster_returns_at_the_addresses_in_its_corrected_settings() {
    for seed in 0..scaled(1, 6) {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut site = Site::new(3 - seed % 3);
        site.authority = seed.is_multiple_of(2).then(|| Authority::make().unwrap());
        if let Some(authority) = &site.authority {
            let pem = authority.pair().unwrap().certificate;
            fs::write(site.dir.path().join("ca.pem"), pem).unwrap();
        }
        site.restart(&[1, 2, 3]);
        for round in 0..scaled(2, 4) {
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
            // No setting would link the moved nodes to the others, just as with copies. One of the
            // others therefore restarts, with its `--join` corrected.
            let are_cut_off = (1..=site.founders).all(|id| ids.contains(&id));
            // Two moved nodes elect no leader if neither names the other. The unmoved node then
            // restarts, which confirms the new addresses in its settings. A swap needs no restart.
            let need_confirmation =
                round != 1 && site.founders < 3 && ids.len() == 2 && !ids.contains(&1);
            if are_cut_off || need_confirmation {
                ids.extend((1..=3).find(|id| !ids.contains(id)));
            }
            site.restart(&ids);
            for id in 1..=3 {
                let value = site.clerk(id).get("round").unwrap();
                assert_eq!(value, Some(round.to_string().into()));
            }
            site.await_health();
        }
    }
}

#[test]
fn two_joined_nodes_that_swap_addresses_in_an_outage_need_no_confirmation() {
    let mut site = Site::new(1);
    site.restart(&[1, 2, 3]);
    site.clerk(1).put("key", "value").unwrap();
    site.kill(&[1, 2, 3]);
    site.addresses.extend([(2, site.addresses[&3]), (3, site.addresses[&2])]);
    site.restart(&[1, 2, 3]);
    for id in 1..=3 {
        assert_eq!(site.clerk(id).get("key").unwrap().unwrap(), "value");
    }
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
    let commit = cluster.status(cluster.leader()).commit;
    cluster.await_that("node 2 catches up", || cluster.status(2).applied >= commit);
    wait_for(|| {
        let said = cluster.doctor();
        let is_reported = said.contains(&moved) && said.contains("kvcli member move 2=");
        (is_reported && !said.contains("start it")).then_some(()).ok_or(said)
    });
    assert_eq!(cluster.status(1).members[1], (2, moved));
}

#[test]
fn a_follower_that_missed_the_move_of_its_leader_gets_the_address_from_a_peer() {
    let address = new_address(false);
    let to_learner = Cable::default();
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let link = Proxy::start(listener, address, &to_learner, 0).unwrap();
    // Node 2 never campaigns, and reaches node 1 whatever its recorded address is.
    let cluster = Cluster::start_as(2, |cluster| {
        cluster.give(1, &["--reach", &format!("3={}", link.address())]);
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
    let learner = Process::spawn(&mut command).unwrap();
    await_applied(0);
    // The leader opens its connection for entries on demand. After the move, that handshake would
    // give node 3 the address.
    to_learner.set(Quality { refused_permille: 1000, ..Quality::default() });
    cluster.change(&["move", &format!("1={}", cluster.address(1))]);
    learner.line(&format!("dialling it at {}", cluster.address(1)));
    await_applied(cluster.status(1).commit);
}
