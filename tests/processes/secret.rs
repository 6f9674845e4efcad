//! Clusters whose nodes know each other by a secret.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Output;
use std::time::Duration;

use raftkv::raft::NodeId;
use raftkv::testkit::{Cable, free_addresses};
use serde_json::json;

use super::settings::refusal;
use crate::common::processes::{Cluster, kvnode, text};
use crate::common::{gateway, installed};

const SECRET: &str = "kM0xJbO4Zr5dQm1cY7s0Wv3u8nTf2hLq";

/// Writes a secret into the directory of the cluster. Returns the setting that names the file.
fn secret(cluster: &Cluster, name: &str, text: &str) -> String {
    let path = cluster.dir().join(name);
    fs::write(&path, text).unwrap();
    fs::set_permissions(&path, Permissions::from_mode(0o600)).unwrap();
    format!("cluster-secret-file = \"{}\"\n", path.display())
}

/// A cluster that does not run yet. Each node has a file of settings, which is empty.
fn with_files(size: u64) -> Cluster {
    let mut cluster = Cluster::not_started(size);
    for id in 1..=size {
        set(&cluster, id, "");
        let file = settings_of(&cluster, id);
        cluster.give(id, &["--config", file.to_str().unwrap()]);
    }
    cluster
}

fn settings_of(cluster: &Cluster, id: NodeId) -> PathBuf {
    cluster.dir().join(format!("{id}.toml"))
}

/// Sets what a node reads from its next start on.
fn set(cluster: &Cluster, id: NodeId, text: &str) {
    fs::write(settings_of(cluster, id), text).unwrap();
}

/// A cluster that knows this secret and runs.
fn started(size: u64) -> Cluster {
    let mut cluster = with_files(size);
    let secret = secret(&cluster, "secret", SECRET);
    (1..=size).for_each(|id| set(&cluster, id, &secret));
    cluster.restart(1..=size).unwrap();
    cluster
}

/// `redis-cli` for one node.
fn redis(cluster: &Cluster, id: NodeId, words: &[&str]) -> Output {
    let (host, port) = (cluster.address(id).ip(), cluster.address(id).port());
    let mut command = installed::redis("cli");
    command.args(["-h", &host.to_string(), "-p", &port.to_string()]);
    command.args(words).output().unwrap()
}

/// An eavesdropper between the nodes sees the requests of Redis clients, unless the nodes
/// have a secret: those that do not lead ask the leader.
#[test]
#[ignore = "needs redis-cli"]
fn peer_traffic_is_encrypted_and_clients_need_no_tls() {
    for has_secret in [false, true] {
        let cable = Cable::default();
        let mut ways = Vec::new();
        let mut cluster = with_files(3);
        let secret = secret(&cluster, "secret", SECRET);
        for id in 1..=3 {
            let way = cluster.proxy(id, &cable).unwrap();
            cluster.announce(id, way.address());
            ways.push(way);
            set(&cluster, id, if has_secret { &secret } else { "" });
        }
        cluster.restart(1..=3).unwrap();
        cable.listen();
        for id in cluster.ids() {
            let set = redis(&cluster, id, &["set", "needle", "v"]);
            assert_eq!(text(&set.stdout), "OK\n", "{set:?}");
        }
        let heard = cable.listen();
        let is_seen = heard.windows(6).any(|bytes| bytes == b"needle");
        assert_eq!(is_seen, !has_secret, "{} bytes were heard", heard.len());
        let get = cluster.run(&["get", "needle"]);
        assert_eq!(text(&get.stdout), "v", "{get:?}");
    }
}

#[test]
fn a_node_with_a_wrong_or_missing_secret_is_refused_and_both_sides_log_why() {
    let mut cluster = with_files(3);
    let right = secret(&cluster, "right", SECRET);
    let wrong = secret(&cluster, "wrong", "another secret, which nobody knows");
    (1..=3).for_each(|id| set(&cluster, id, &right));
    cluster.restart(1..=3).unwrap();
    cluster.settle();
    for (other, it_says, others_say) in [
        ("", "peers must authenticate", "may not use TLS"),
        (&wrong, "have the same secret", "have the same secret"),
    ] {
        cluster.stop(3).unwrap();
        set(&cluster, 3, other);
        cluster.restart([3]).unwrap();
        cluster.node(3).line(it_says);
        cluster.node(1).line(others_say);
        // Two of three nodes run, and only one of them belongs to the cluster.
        cluster.stop(2).unwrap();
        let late = cluster.clerk_for(Duration::from_secs(2)).get("k");
        assert!(late.is_err(), "{late:?}");
        cluster.restart([2]).unwrap();
        cluster.clerk().put("k", "v").unwrap();
    }
    cluster.stop(3).unwrap();
    set(&cluster, 3, &right);
    cluster.restart([3]).unwrap();
    cluster.stop(2).unwrap();
    cluster.clerk().put("k", "w").unwrap();
    for id in [1, 3] {
        let log = fs::read_to_string(cluster.log(id)).unwrap();
        assert!(!log.contains(SECRET), "{log}");
    }
}

#[test]
fn a_new_node_joins_with_the_secret_only() {
    let mut cluster = started(3);
    cluster.settle();
    cluster.lay_out_joiner(4, &[1, 2]).unwrap();
    cluster.restart([4]).unwrap();
    let address = cluster.address(4).to_string();
    let add = ["member", "add", &format!("4={address}")];
    let refused = cluster.run(&add);
    assert!(!refused.status.success(), "{refused:?}");
    assert!(text(&refused.stderr).contains("not use TLS"), "{refused:?}");
    cluster.stop(4).unwrap();
    let file = settings_of(&cluster, 1);
    cluster.give(4, &["--config", file.to_str().unwrap()]);
    cluster.restart([4]).unwrap();
    cluster.change(&add[1..]);
    // It votes: without it, two of four are left.
    cluster.kill([1]).unwrap();
    cluster.clerk().put("k", "v").unwrap();
    cluster.change(&["remove", "1"]);
}

/// As docs/operate/tls.md has it: each node is restarted twice, and the cluster never stops.
#[test]
fn etcd_clients_can_use_the_listed_urls_of_a_cluster_with_a_secret() {
    let cluster = started(1);
    cluster.settle();
    let mut client = gateway::Client::connect(cluster.address(1), "");
    let (_, list) = client.call("cluster/member/list", json!({}));
    let urls = &list["members"][0]["clientURLs"];
    assert_eq!(*urls, json!([format!("http://{}", cluster.address(1))]), "{list}");
}

#[test]
fn a_running_cluster_gets_a_secret() {
    let mut cluster = with_files(3);
    let secret = secret(&cluster, "secret", SECRET);
    cluster.restart(1..=3).unwrap();
    cluster.settle();
    for optional in [true, false] {
        for id in 1..=3 {
            cluster.stop(id).unwrap();
            set(&cluster, id, &format!("{secret}tls-optional = {optional}\n"));
            cluster.restart([id]).unwrap();
            cluster.clerk().put("k", "v").unwrap();
        }
    }
    // All three belong to it: each two of them are enough.
    for id in 1..=3 {
        cluster.stop(id).unwrap();
        cluster.clerk().put("k", "v").unwrap();
        cluster.restart([id]).unwrap();
    }
}

#[test]
fn a_secret_is_reloaded_and_never_printed() {
    let cluster = started(1);
    secret(&cluster, "secret", "short");
    cluster.node(1).signal("HUP").unwrap();
    let line = cluster.node(1).line("remain in use");
    assert!(line.contains("urandom") && !line.contains("short:"), "{line}");
    secret(&cluster, "secret", &format!("{SECRET}\nand another one for the time after"));
    cluster.node(1).signal("HUP").unwrap();
    cluster.node(1).line("cluster secrets were reloaded");
    let printed = cluster.command(1).arg("--print-config").output().unwrap();
    let printed = text(&printed.stdout);
    assert!(printed.contains("/secret\"") && !printed.contains(SECRET), "{printed}");
}

#[test]
fn a_secret_replaces_certificates() {
    let at = free_addresses(1).unwrap()[0].to_string();
    for more in ["--tls-ca=ca.pem", "--tls-client-auth"] {
        let mut command = kvnode();
        command.args(["--id", "1", "--data", "data", "--listen", &at, more]);
        let end = refusal(command.args(["--cluster-secret-file", "/dev/null"]));
        let last = end.lines.last().unwrap();
        assert!(last.contains("cannot be used with --tls-cert"), "{last}");
    }
}

#[test]
fn a_byte_order_mark_is_not_part_of_a_secret() {
    let mut cluster = with_files(2);
    set(&cluster, 1, &secret(&cluster, "plain", SECRET));
    let marked = secret(&cluster, "marked", &format!("\u{feff}{SECRET}\r\n"));
    set(&cluster, 2, &format!("\u{feff}{marked}"));
    cluster.restart(1..=2).unwrap();
    cluster.clerk().put("k", "v").unwrap();
}
