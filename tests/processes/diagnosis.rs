//! What `kvcli doctor` and `status` say for combinations of servers and of the client's options.

use std::fs;
use std::io::{Read, Write};
use std::net::{SocketAddr, TcpListener, TcpStream};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Stdio};
use std::sync::Arc;
use std::thread;

use raftkv::testkit::{free_addresses, scaled};
use raftkv::tls::Authority;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};
use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
use serde_json::Value;

use super::renewal::shorten;
use super::tls::{options, start, start_as};
use crate::common::processes::{Cluster, kvcli, kvnode, text};
use crate::common::wait_for;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Server {
    Down,
    Silent,
    Http,
    Plain,
    AdminPort,
    Secret,
    OtherName,
    Expired,
    Mutual,
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Client {
    NoCa,
    WrongCa,
    NoCertificate,
    ForeignCertificate,
}

/// A part of the right advice; `None` if the server gives a status, or is a mock of TLS only.
fn remedy(server: Server, client: Client) -> Option<&'static str> {
    use {Client::*, Server::*};
    Some(match (server, client) {
        (Down, _) => "start it again",
        (Silent, _) => "is silent",
        (Http, _) => "another program",
        (Plain | Secret | Expired, NoCa) => return None,
        (AdminPort, NoCa) => "main port",
        (Plain | AdminPort, _) => "omit --tls-ca",
        (Secret, _) => "cluster secret",
        (Expired, _) => "kvcli tls renew",
        (_, NoCa) => "pass the CA certificate",
        (_, WrongCa) => "the CA that signed",
        (OtherName, _) => "a host that its certificate names",
        (Mutual, NoCertificate) => "pass a client certificate",
        (Mutual, ForeignCertificate) => "a CA that the node trusts",
    })
}

/// A server that calls `greet` for each connection, and then waits for the client to close it.
fn mock(greet: impl Fn(&mut TcpStream) + Send + 'static) -> String {
    let address = free_addresses(1).unwrap()[0];
    let listener = TcpListener::bind(address).unwrap();
    thread::spawn(move || {
        for mut socket in listener.incoming().map_while(Result::ok) {
            greet(&mut socket);
            let _ = socket.read_to_end(&mut Vec::new());
        }
    });
    address.to_string()
}

/// A node does not start with an expired certificate, so a mock presents it.
fn expired_server(dir: &Path, host: &str) -> String {
    fs::copy(dir.join("node-key.pem"), dir.join("old-key.pem")).unwrap();
    shorten(dir, "old", host, 0);
    let chain = vec![CertificateDer::from_pem_file(dir.join("old.pem")).unwrap()];
    let key = PrivateKeyDer::from_pem_file(dir.join("old-key.pem")).unwrap();
    #[expect(deprecated, reason = "the provider that the nodes use")]
    let provider = rustls::crypto::ring::default_provider();
    let config = rustls::ServerConfig::builder_with_provider(provider.into());
    let config = config.with_protocol_versions(&[&rustls::version::TLS13]);
    let config = config.unwrap().with_no_client_auth();
    let config = Arc::new(config.with_single_cert(chain, key).unwrap());
    mock(move |socket| {
        let mut session = rustls::ServerConnection::new(config.clone()).unwrap();
        let _ = session.complete_io(socket);
    })
}

/// Checks the advice about each address, and that only a node that is down is to be started. A
/// busy machine can make any server look silent, so the check is repeated until it holds.
fn expect_advice(mut kvcli: Command, expected: &[(&str, &str)]) {
    kvcli.args(["--timeout", "3s", "-o", "json", "doctor"]);
    let has_responded = expected.iter().any(|it| !["start it again", "is silent"].contains(&it.1));
    wait_for(|| {
        let output = kvcli.output().unwrap();
        let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let findings = report["findings"].as_array().into_iter().flatten();
        let findings = Vec::from_iter(findings.map(Value::to_string));
        let is_advised = expected.iter().all(|(address, remedy)| {
            let mut about = findings.iter().filter(|it| it.contains(&format!("{address} ")));
            about.next().is_some_and(|it| it.contains(remedy)) && about.next().is_none()
        });
        let is_drastic = findings.iter().any(|it| {
            let words = ["start ", "kvnode recover", "member replace"];
            !it.contains("connection refused") && words.iter().any(|word| it.contains(word))
        });
        let is_right = is_advised && !(has_responded && is_drastic);
        is_right.then_some(()).ok_or(format!("{kvcli:?}: expected {expected:?}: {output:?}"))
    });
}

/// Writes a client's files from another CA, and `both.pem`, which trusts both CAs.
fn write_foreign_files(dir: &Path) {
    let foreign = Authority::make().unwrap();
    let authority = foreign.pair().unwrap().certificate;
    let pair = foreign.client("admin").unwrap();
    let both = fs::read_to_string(dir.join("ca.pem")).unwrap() + &authority;
    fs::write(dir.join("both.pem"), both).unwrap();
    fs::write(dir.join("wrong.pem"), authority).unwrap();
    fs::write(dir.join("foreign.pem"), pair.certificate).unwrap();
    fs::write(dir.join("foreign.key"), pair.key).unwrap();
}

#[test]
fn doctor_advises_by_the_cause_for_each_server_without_a_status() {
    let (mutual, dir) = start(1, &["--tls-client-auth"]);
    write_foreign_files(&dir);
    let free = Vec::from_iter(free_addresses(2).unwrap().iter().map(ToString::to_string));
    let plain = Cluster::start_with(1, &["--admin-listen", &free[0]]);
    shorten(&dir, "admin", "elsewhere.test", 100);
    let misnamed = options(&dir, "admin");
    let misnamed = Cluster::start_with(1, &Vec::from_iter(misnamed.iter().map(String::as_str)));
    let file = dir.join("secret");
    fs::write(&file, "Zm9yIHRoaXMgdGVzdCBvbmx5LCAzMiBieXRlcyBsb25n\n").unwrap();
    fs::set_permissions(&file, fs::Permissions::from_mode(0o600)).unwrap();
    let secret = Cluster::start_with(1, &["--cluster-secret-file", file.to_str().unwrap()]);
    let host = mutual.address(1).ip().to_string();
    let servers = [
        (Server::Down, free[1].clone()),
        (Server::Http, mock(|it| drop(it.write_all(b"HTTP/1.1 400 Bad Request\r\n\r\n")))),
        (Server::Plain, plain.address(1).to_string()),
        (Server::AdminPort, free[0].clone()),
        (Server::Secret, secret.address(1).to_string()),
        (Server::OtherName, misnamed.address(1).to_string()),
        (Server::Expired, expired_server(&dir, &host)),
        (Server::Mutual, mutual.address(1).to_string()),
        (Server::Silent, mock(|_| {})),
    ];
    let clients = [
        (Client::NoCa, ""),
        (Client::WrongCa, "--tls-ca=wrong.pem"),
        (Client::NoCertificate, "--tls-ca=ca.pem"),
        (
            Client::ForeignCertificate,
            "--tls-ca=both.pem --tls-cert=foreign.pem --tls-key=foreign.key",
        ),
    ];
    let mut random = ChaCha8Rng::seed_from_u64(1);
    for round in 0..scaled(1, 3) {
        for (client, flags) in clients {
            // The first round has every server, and the later ones have subsets.
            let chosen = servers.iter().filter(|_| round == 0 || random.next_u32() % 3 == 1);
            let expected = chosen.filter_map(|(it, at)| Some((at.as_str(), remedy(*it, client)?)));
            let expected = Vec::from_iter(expected);
            if expected.is_empty() {
                continue;
            }
            let list = Vec::from_iter(expected.iter().map(|it| it.0)).join(",");
            let mut command = kvcli();
            command.current_dir(&dir).args(["--cluster", &list]).args(flags.split_whitespace());
            expect_advice(command, &expected);
        }
    }
}

#[test]
fn a_majority_that_rejects_the_client_is_not_called_down() {
    let (cluster, dir) = start_as(3, &[], |cluster| {
        (2..=3).for_each(|id| cluster.give(id, &["--tls-client-auth"]));
    });
    let kvcli = |words: usize| {
        let mut command = cluster.cli();
        command.args(&options(&dir, "admin")[..words]);
        command
    };
    assert!(kvcli(6).args(["put", "k", "v"]).output().unwrap().status.success());
    let addresses = cluster.addresses();
    let expected = [1, 2].map(|at| (addresses[at].as_str(), "pass a client certificate"));
    expect_advice(kvcli(2), &expected);

    let add = ["user", "add", "admin", "--admin", "--certificate"];
    assert!(kvcli(6).args(add).output().unwrap().status.success());
    let mut doctor = kvcli(6);
    doctor.env("RAFTKV_PASSWORD", "wrong").args(["--user", "admin", "doctor"]);
    let output = doctor.output().unwrap();
    let said = [text(&output.stdout), text(&output.stderr)].concat();
    assert!(said.contains("password") && !said.contains("start "), "{said}");
}

#[test]
fn doctor_names_the_new_nodes_that_wait_after_a_recovery_and_its_advice_adds_them() {
    let mut cluster = Cluster::start_settled(3);
    cluster.kill(1..=3).unwrap();
    (1..=2).for_each(|id| cluster.lose_data(id).unwrap());
    let recovered = kvnode().arg("recover").arg(cluster.data(3)).arg("--yes").output().unwrap();
    assert!(recovered.status.success(), "{recovered:?}");
    cluster.restart([3]).unwrap();
    assert_eq!(cluster.leader(), 3);
    cluster.restart(1..=2).unwrap();

    let members = [1, 2].map(|id| format!("{id}={}", cluster.address(id)));
    cluster.await_that("doctor names both nodes", || {
        let findings = cluster.doctor();
        members.iter().all(|member| findings.contains(&format!("kvcli member add {member}")))
    });
    members.iter().for_each(|member| cluster.change(&["add", member]));
    assert!(cluster.run(&["status", "--wait"]).status.success());
}

#[test]
fn a_dead_node_is_listed_once_although_its_address_is_spelled_differently() {
    let mut cluster = Cluster::start_settled(3);
    cluster.kill([3]).unwrap();
    // The resolver reads an IPv4 address also as one number.
    let SocketAddr::V4(dead) = cluster.address(3) else { panic!("not IPv4") };
    let servers = format!("{},{}:{}", cluster.address(1), dead.ip().to_bits(), dead.port());

    let output = kvcli().args(["--cluster", &servers, "-o", "json", "status"]).output().unwrap();
    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    let ids = report["nodes"].as_array().unwrap().iter().map(|node| node["id"].as_u64());
    assert_eq!(Vec::from_iter(ids), [1, 2, 3].map(Some), "{report}");
}

#[test]
fn status_waits_for_a_stopped_member_and_then_shows_the_release_of_each() {
    let mut cluster = Cluster::start_settled(3);
    cluster.kill([3]).unwrap();
    cluster.clerk().put("missed", "by node 3").unwrap();
    cluster.await_that("the wait names node 3", || {
        let output = cluster.run(&["--timeout", "500ms", "status", "--wait"]);
        assert_eq!(output.status.code(), Some(3), "{output:?}");
        text(&output.stderr).contains("not ready within --timeout: node 3 does not answer")
    });

    let (release, written) = (env!("CARGO_PKG_VERSION"), cluster.status(cluster.leader()).commit);
    let mut waiting = cluster.cli();
    waiting.args(["-o", "json", "status", "--wait", "--release", release]);
    let waiting = waiting.stdout(Stdio::piped()).spawn().unwrap();
    cluster.restart([3]).unwrap();
    let output = waiting.wait_with_output().unwrap();
    assert!(output.status.success(), "{output:?}");

    let report: Value = serde_json::from_slice(&output.stdout).unwrap();
    for node in 0..3 {
        assert_eq!(report["nodes"][node]["release"], release);
        assert!(report["nodes"][node]["applied"].as_u64() >= Some(written), "{report}");
    }
}
