//! Finding the leader: names that appear late or move, `--reach`, and Sentinel.

use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpListener, TcpStream};
use std::path::Path;
use std::process::Command;

use raftkv::testkit::{Process, free_addresses};

use crate::common::processes::{Cluster, kvnode};
use crate::common::{PATIENCE, connect, wait_for};

const SET: &str = "SET k v\r\n";
const PUT: &str = "PUT /keys/k HTTP/1.1\r\nhost: localhost\r\ncontent-length: 1\r\n\r\nv";
const GET: &str = "GET /keys/k HTTP/1.1\r\nhost: localhost\r\n\r\n";

/// Repeats a request until the first line of the reply is this.
fn await_reply(address: SocketAddr, request: &str, expected: &str) {
    let ask = || {
        let (mut socket, mut line) = (TcpStream::connect(address)?, String::new());
        socket.set_read_timeout(Some(PATIENCE))?;
        socket.write_all(request.as_bytes())?;
        BufReader::new(socket).read_line(&mut line).map(|_| line)
    };
    wait_for(|| match ask() {
        Ok(line) if line.trim_end() == expected => Ok(()),
        reply => Err(format!("{reply:?}")),
    });
}

fn await_service(address: SocketAddr) {
    await_reply(address, SET, "+OK");
    await_reply(address, GET, "HTTP/1.1 200 OK");
}

/// Starts a node that resolves names only by the file `hosts` in `dir`.
fn with_hosts(dir: &Path, id: &str, options: &[&str]) -> Process {
    fs::write(dir.join("nsswitch.conf"), "hosts: files\n").unwrap();
    let script = "mount --bind hosts /etc/hosts && mount --bind nsswitch.conf /etc/nsswitch.conf \
                  && exec \"$@\"";
    let mut command = Command::new("unshare");
    command.current_dir(dir);
    command.args(["-m", "sh", "-c", script, "sh"]);
    command.arg(kvnode().get_program());
    Process::spawn(command.args(["--id", id, "--data", id]).args(options)).unwrap()
}

#[test]
#[ignore = "needs mount unshare"]
fn a_node_waits_for_its_name_and_is_found_when_the_name_moves() {
    let dir = tempfile::tempdir().unwrap();
    let [first, learner] = free_addresses(2).unwrap()[..] else {
        unreachable!("two were asked for");
    };
    let name_at = |ip: IpAddr| fs::write(dir.path().join("hosts"), format!("{ip} kv.test\n"));
    fs::write(dir.path().join("hosts"), "").unwrap();
    let name = format!("kv.test:{}", first.port());
    let found = ["--cluster", &format!("1={name}")];
    let leader = with_hosts(dir.path(), "1", &found);
    leader.line("does not resolve");
    name_at(first.ip()).unwrap();
    leader.line("leader in term");
    let join = ["--learner", "--join", &name, "--listen", &learner.to_string()];
    let second = with_hosts(dir.path(), "2", &join);
    second.line("only programs on this machine");
    await_service(learner);

    leader.signal("KILL").unwrap();
    leader.end().unwrap();
    let IpAddr::V4(ip) = first.ip() else {
        unreachable!("tests listen on IPv4");
    };
    name_at(Ipv4Addr::from_bits(ip.to_bits() ^ 1 << 23).into()).unwrap();
    let _leader = with_hosts(dir.path(), "1", &found);
    await_service(learner);
}

#[test]
fn requests_are_forwarded_through_the_addresses_in_reach() {
    for request in [(SET, "+OK"), (PUT, "HTTP/1.1 204 No Content")] {
        // The protocols share a connection, which only the first request opens.
        let mut cables = Default::default();
        let cluster = Cluster::start_as(3, |cluster| cables = cluster.link_all().unwrap());
        cluster.settle();
        let leader = cluster.leader();
        let follower = leader % 3 + 1;
        let from_follower = || cables.iter().filter(|((from, _), _)| *from == follower);
        let count = || from_follower().map(|(_, it)| it.counts().connections).collect::<Vec<_>>();
        let before = count();
        await_reply(cluster.address(follower), request.0, request.1);
        assert_ne!(count(), before, "{request:?}");
    }
}

#[test]
fn sentinel_clients_are_notified_of_a_new_leader_and_a_dead_node() {
    let mut cluster = Cluster::start_with(3, &["--redis-role", "actual"]);
    cluster.settle();
    let old = cluster.leader();
    let mut socket = connect(cluster.address(old % 3 + 1));
    socket.write_all(b"SUBSCRIBE +switch-master\r\n").unwrap();
    let mut lines = BufReader::new(socket).lines().map(Result::unwrap);
    lines.find(|line| line == ":1").unwrap();
    // It may have changed meanwhile, which the subscriber is told as well.
    let old = cluster.leader();
    let new = (old + 1) % 3 + 1;
    cluster
        .await_that("a transfer", || cluster.run(&["transfer", &new.to_string()]).status.success());
    let at = cluster.address(new);
    let to_new = format!(" {} {}", at.ip(), at.port());
    let message = lines.find(|line| line.starts_with("mymaster ") && line.ends_with(&to_new));
    assert_eq!(message.unwrap().split(' ').count(), 5);

    cluster.kill([old]).unwrap();
    cluster.await_that("a dead node", || {
        let mut socket = TcpStream::connect(cluster.address(cluster.leader())).unwrap();
        let commands = b"SENTINEL REPLICAS mymaster\r\nCLUSTER NODES\r\nQUIT\r\n";
        socket.write_all(commands).unwrap();
        let text = std::io::read_to_string(socket).unwrap();
        ["s_down,slave", "slave,fail"].map(|flags| text.matches(flags).count()) == [1, 1]
    });
}

#[test]
fn lists_in_options_may_have_spaces_after_their_commas() {
    let hosts = ["--http-host", "one.invalid, two.invalid:443"];
    let cluster = Cluster::start_with(
        2,
        &[&hosts[..], &["--reach", "8=127.0.0.1:8, 9=127.0.0.1:9"]].concat(),
    );
    let mut client = crate::common::http::Client::connect(cluster.address(1));
    client.write(b"GET /status HTTP/1.1\r\nHost: two.invalid\r\n\r\n");
    assert_eq!(client.answer(true).status, 200);
    let mut command = crate::common::processes::kvcli();
    command.args(["--timeout=60s", "--cluster", &cluster.addresses().join(", "), "put", "k", "v"]);
    assert!(command.output().unwrap().status.success());
}

#[test]
fn an_http_host_that_cannot_match_is_refused_at_the_start() {
    let dir = tempfile::tempdir().unwrap();
    let mut command = kvnode();
    let cluster = format!("--cluster=1={}", free_addresses(1).unwrap()[0]);
    command.current_dir(dir.path()).args(["--id=1", "--data=1", &cluster]);
    let node = Process::spawn(command.arg("--http-host=kv.invalid,*.invalid")).unwrap();
    node.line("--http-host: \"*.invalid\" is not a host name");
    node.end().unwrap();
    assert!(!dir.path().join("1").exists());
}

#[test]
fn a_node_warns_if_its_host_name_makes_it_listen_on_loopback() {
    let address = free_addresses(1).unwrap()[0];
    let name = super::procedures::host_name(address);
    for (listen, warns) in
        [(None, true), (Some(address.to_string()), false), (Some("localhost:0".into()), false)]
    {
        let dir = tempfile::tempdir().unwrap();
        let mut command = kvnode();
        command.current_dir(dir.path()).args([
            "--id=1",
            "--data=1",
            &format!("--cluster=1={name}"),
        ]);
        let node = Process::spawn(command.args(listen.map(|at| format!("--listen={at}")))).unwrap();
        node.line("only programs on this machine");
        node.signal("KILL").unwrap();
        let log = node.end().unwrap().lines.concat();
        assert_eq!(log.contains("loopback address") && log.contains("--listen"), warns, "{log}");
    }
}

#[test]
fn the_listeners_of_the_image_and_the_chart_serve_ipv4_and_ipv6() {
    let packaged = |file: &str, setting: &str| {
        let path = format!("{}/packaging/{file}", env!("CARGO_MANIFEST_DIR"));
        let text = fs::read_to_string(path).unwrap();
        let address = text.lines().find_map(|line| line.split_once(setting)).unwrap().1;
        address.parse::<SocketAddr>().unwrap().ip()
    };
    let main = packaged("docker/Dockerfile", "ENV RAFTKV_LISTEN=");
    assert_eq!(packaged("helm/raftkv/templates/raftkv.yaml", "--metrics-listen="), main);

    // The kernel picks a port that is free on all addresses.
    let wildcard = SocketAddr::new(main, 0).to_string();
    let mut cluster = Cluster::not_started(1);
    cluster.give(1, &["--listen", &wildcard, "--insecure"]);
    cluster.launch([1]).unwrap();
    let line = cluster.node(1).line("listens on");
    let (_, listens) = line.split_once("listens on ").unwrap();
    let listens: SocketAddr = listens.split_once(',').unwrap().0.parse().unwrap();

    // A machine may lack IPv6.
    let ipv6 = TcpListener::bind("[::1]:0").map(|_| "[::1]");
    for host in ["127.0.0.1"].into_iter().chain(ipv6) {
        let mut socket = TcpStream::connect(format!("{host}:{}", listens.port())).unwrap();
        socket.write_all(b"CLIENT INFO\r\nQUIT\r\n").unwrap();
        let info = std::io::read_to_string(socket).unwrap();
        assert!(info.contains(&format!(" addr={host}:")), "{info}");
        assert!(info.contains(&format!(" laddr={host}:")), "{info}");
    }
}
