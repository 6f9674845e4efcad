//! Clients at their limit lock out neither members, nor administrators, nor health probes.

use std::fs::{self, Permissions};
use std::io::Write;
use std::net::{SocketAddr, TcpStream};
use std::os::unix::fs::PermissionsExt;

use raftkv::raft::NodeId;
use raftkv::testkit::free_addresses;
use raftkv::wire::handshake::{Caller, Welcome};

use super::stale::{http, resp};
use super::{add, as_user, assert_done, run};
use crate::common::native::{Raw, hello, opening};
use crate::common::processes::{Cluster, text};
use crate::processes::tls;

/// The client limit that follows from [`limit_files`].
const LIMIT: usize = 64;
const FULL: &str = "-ERR max number of clients reached\r\n";

fn limit_files(cluster: &mut Cluster) {
    for id in cluster.ids() {
        cluster.run_under(id, &["bash", "-c", "ulimit -n 256; exec \"$0\" \"$@\""]);
    }
}

/// Opens Redis connections with this first command until the node refuses one.
fn fill(address: SocketAddr, first: &str) -> Vec<resp::Client> {
    let connect = |_| {
        let mut client = resp::Client::connect(address);
        (client.ask(first) != FULL).then_some(client)
    };
    (0..=LIMIT).map_while(connect).collect()
}

/// A follower, to which no member has a client connection yet, and another node.
fn followers(cluster: &Cluster) -> (NodeId, NodeId) {
    let leader = cluster.leader();
    (leader % 3 + 1, (leader + 1) % 3 + 1)
}

/// Makes a full node the leader. `login` is the first command of Redis clients.
fn assert_full_leader_serves(
    cluster: &Cluster,
    (full, other): (NodeId, NodeId),
    login: &str,
    kvcli: impl Fn(&str) -> std::process::Output,
) {
    let mut clients = fill(cluster.address(full), login);
    cluster.await_that("the node is full", || {
        clients.extend(fill(cluster.address(full), login));
        clients.len() >= LIMIT
    });
    assert_eq!(clients.len(), LIMIT);
    // A transfer is abandoned after an election timeout, which one slow sync can exceed.
    cluster.await_that("the full node leads", || {
        assert_done(&kvcli(&format!("transfer {full}")));
        clients[0].ask("INFO raft").contains("raft_role:leader")
    });

    let mut healthy = resp::Client::connect(cluster.address(other));
    healthy.ask(login);
    assert_eq!(healthy.ask("SET a/1 x"), "+OK\r\n", "a member is refused");
    clients[1].send("BLPOP a/queue 0");
    assert_eq!(healthy.ask("RPUSH a/queue job"), ":1\r\n");
    assert!(clients[1].answer().ends_with("job\r\n"));
    for id in [full, other] {
        let is_ready = || http::get(cluster.address(id), "/readyz").status == 200;
        cluster.await_that("readiness", is_ready);
    }
    assert_eq!(http::get(cluster.address(full), "/keys/a/1").status, 503);
    let doctor = kvcli("doctor");
    let finding = format!("node {full} has {LIMIT} of at most {LIMIT} clients");
    assert!(text(&doctor.stdout).contains(&finding), "{doctor:?}");
    assert_done(&kvcli(&format!("transfer {other}")));
}

#[test]
fn a_leader_at_its_client_limit_serves_members_operators_and_probes() {
    let cluster = Cluster::start_as(3, limit_files);
    assert_full_leader_serves(&cluster, followers(&cluster), "PING", |words| {
        cluster.run(&words.split(' ').collect::<Vec<_>>())
    });
}

#[test]
fn a_full_leader_with_users_and_a_secret_serves_members_and_administrators() {
    let cluster = Cluster::start_as(3, |cluster| {
        limit_files(cluster);
        let file = cluster.dir().join("secret");
        fs::write(&file, "kM0xJbO4Zr5dQm1cY7s0Wv3u8nTf2hLq").unwrap();
        fs::set_permissions(&file, Permissions::from_mode(0o600)).unwrap();
        (1..=3).for_each(|id| cluster.give(id, &["--cluster-secret-file", file.to_str().unwrap()]));
    });
    let nodes = followers(&cluster);
    assert_done(&add(&cluster, "root", &["--admin"]));
    assert_done(&add(&cluster, "ann", &["--write", "a/"]));
    let kvcli = |words: &str| run(&cluster, "root", words);
    assert_full_leader_serves(&cluster, nodes, "AUTH ann ann's", kvcli);
}

#[test]
fn clients_that_log_in_late_or_are_no_administrators_get_no_reserved_connection() {
    let cluster = Cluster::start_as(1, limit_files);
    assert_done(&add(&cluster, "root", &["--admin"]));
    assert_done(&add(&cluster, "ann", &["--write", "a/"]));
    let mut clients = fill(cluster.address(1), "AUTH ann ann's");
    clients.pop().unwrap().ask("QUIT");
    // Both connect while one slot is free.
    let mut late = [(); 2].map(|()| resp::Client::connect(cluster.address(1)));
    for client in &mut late {
        assert!(client.ask("PING").starts_with("-NOAUTH"));
    }
    let logins = late.each_mut().map(|it| it.ask("AUTH ann ann's"));
    assert_eq!(logins, ["+OK\r\n", FULL], "the limit is exceeded");

    let mut status = as_user(cluster.cli(), "ann");
    let refused = status.args(["--timeout", "3s", "status"]).output().unwrap();
    let said = [refused.stdout, refused.stderr].concat();
    assert!(text(&said).contains("only administrators"), "{}", text(&said));
    assert_done(&run(&cluster, "root", "user remove ann"));
}

#[test]
fn the_reserved_connections_of_a_tls_node_cannot_be_monopolized() {
    let (cluster, dir) = tls::start(1, &["--max-clients", "2"]);
    let clerks = [(); 2].map(|()| tls::clerk(&cluster, &dir));
    clerks.iter().for_each(|it| it.put("k", "v").unwrap());
    let kvcli = |words: &[&str]| {
        let mut command = cluster.cli();
        command.arg("--tls-ca").arg(dir.join("ca.pem"));
        command.args(words).output().unwrap()
    };
    let refused = kvcli(&["--timeout", "3s", "get", "k"]);
    assert!(text(&refused.stderr).contains("--max-clients"), "{refused:?}");

    let options = clerks[0].options();
    let operator = |_| {
        let tcp = raftkv::client::Tcp::new("").speaking(options.tls.clone());
        let tcp = std::sync::Arc::new(tcp.for_operator());
        let clerk = raftkv::client::Clerk::over(tcp, cluster.addresses(), options.clone());
        clerk.inspect(|it| drop(it.members().unwrap())).unwrap()
    };
    // More than there are slots of any kind.
    let _idle: Vec<_> = (0..140).map(operator).collect();
    assert_done(&kvcli(&["status"]));
    clerks.iter().for_each(|it| it.put("k", "v").unwrap());
}

#[test]
fn the_client_limit_is_set_reported_and_leaves_room_for_probes_on_both_ports() {
    let admin = free_addresses(1).unwrap()[0];
    let options = ["--max-clients", "3", "--admin-listen", &admin.to_string()];
    let cluster = Cluster::start_with(1, &options);
    let mut clients = fill(cluster.address(1), "PING");
    assert_eq!(clients.len(), 3);
    assert!(clients[0].ask("CONFIG GET maxclients").ends_with("\n3\r\n"));
    assert!(clients[0].ask("INFO clients").contains("maxclients:3\r\n"));
    assert_eq!(clients[0].ask("CONFIG SET maxclients 3"), "+OK\r\n");
    assert!(clients[0].ask("CONFIG SET maxclients 4").contains("--max-clients"));
    let mut native = Raw::connect(cluster.address(1));
    native.write(&opening(&hello("", Caller::Client)));
    assert!(matches!(native.receive(), Welcome::Refused(_)));

    let keep_alive = |_| {
        let mut socket = TcpStream::connect(admin).unwrap();
        let request = b"GET /livez HTTP/1.1\r\nHost: localhost\r\n\r\n";
        socket.write_all(request).unwrap();
        socket.peek(&mut [0]).unwrap();
        socket
    };
    let _held: Vec<_> = (0..150).map(keep_alive).collect();
    assert_eq!(http::get(admin, "/keys/k").status, 503);
    let metrics = http::get(admin, "/metrics");
    assert!(metrics.text().contains("\nraftkv_max_clients 3\n"));
}
