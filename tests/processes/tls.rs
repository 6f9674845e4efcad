//! A cluster that speaks TLS, with the certificates that `kvcli tls init` makes, and the programs
//! that people have.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output, Stdio};
use std::thread;
use std::time::{Duration, Instant};

use raftkv::client::{Clerk, Options};
use raftkv::raft::NodeId;
use raftkv::testkit::free_addresses;
use raftkv::tls::{Authority, Credentials, Pair, Settings};
use raftkv::wire::handshake::Caller;

use crate::common::PATIENCE;
use crate::common::installed;
use crate::common::native::{hello, opening};
use crate::common::processes::{Cluster, kvcli, kvnode, text};

/// Makes the certificates for the nodes of a cluster, in its directory.
pub fn certificates(cluster: &Cluster, name: &str) -> PathBuf {
    let dir = cluster.dir().join(name);
    let host = cluster.address(1).ip().to_string();
    let made =
        kvcli().args(["tls", "init", dir.to_str().unwrap(), "--hosts", &host]).output().unwrap();
    assert!(made.status.success(), "{made:?}");
    for end in [".pem", "-key.pem"] {
        let file = |name: &str| dir.join(format!("{name}{end}"));
        fs::rename(file(&host), file("node")).unwrap();
    }
    dir
}

/// The options of a node or of `kvcli` with these certificates.
pub fn options(dir: &Path, name: &str) -> Vec<String> {
    let file = |name: String| dir.join(name).display().to_string();
    let files = [
        ("--tls-ca", "ca.pem".to_string()),
        ("--tls-cert", format!("{name}.pem")),
        ("--tls-key", format!("{name}-key.pem")),
    ];
    let options = files.map(|(option, name)| [option.to_string(), file(name)]);
    options.concat()
}

/// A cluster that speaks TLS, and the directory with its certificates.
pub fn start(size: u64, more: &[&str]) -> (Cluster, PathBuf) {
    start_as(size, more, |_| {})
}

/// As [`start`], for a cluster that is prepared first.
pub fn start_as(size: u64, more: &[&str], prepare: fn(&mut Cluster)) -> (Cluster, PathBuf) {
    let mut cluster = Cluster::not_started(size);
    prepare(&mut cluster);
    let dir = certificates(&cluster, "certs");
    let mut options = options(&dir, "node");
    options.extend(more.iter().map(|option| option.to_string()));
    let options: Vec<&str> = options.iter().map(|option| &**option).collect();
    (1..=size).for_each(|id| cluster.give(id, &options));
    cluster.restart(1..=size).unwrap();
    (cluster, dir)
}

/// A client of such a cluster.
pub fn clerk(cluster: &Cluster, dir: &Path) -> Clerk {
    let settings = Settings { authority: dir.join("ca.pem"), ..Settings::default() };
    let options = Options {
        deadline: PATIENCE,
        tls: Some(Credentials::read(settings).unwrap()),
        ..Options::default()
    };
    Clerk::with_options(cluster.addresses(), options).unwrap()
}

fn run(command: &mut Command) -> Output {
    command.stdin(Stdio::null()).output().unwrap()
}

/// `redis-cli` or `openssl` for a node.
fn tool(words: &[&str], authority: &Path) -> Output {
    let mut command = Command::new(words[0]);
    run(command.args(&words[1..]).arg(authority))
}

#[test]
#[ignore = "needs redis-cli curl openssl"]
fn a_cluster_with_generated_certificates_serves_only_tls_clients() {
    let (cluster, dir) = start(3, &[]);
    let authority = dir.join("ca.pem");
    let put = run(cluster.cli().arg("--tls-ca").arg(&authority).args(["put", "k", "v"]));
    assert_eq!(text(&put.stdout), "ok\n", "{put:?}");
    // Whichever node is asked: those that do not lead ask the leader, in TLS, too.
    for id in cluster.ids() {
        let (host, port) = (cluster.address(id).ip(), cluster.address(id).port());
        let (host, port) = (host.to_string(), port.to_string());
        let get = installed::redis("cli")
            .args(["--tls", "-h", &host, "-p", &port, "--cacert"])
            .arg(&authority)
            .args(["get", "k"])
            .output()
            .unwrap();
        assert_eq!(text(&get.stdout), "v\n", "{get:?}");
        let plain = run(installed::redis("cli").args(["-h", &host, "-p", &port, "get", "k"]));
        let said = text(&plain.stdout);
        assert!(said.contains("encrypted connections only"), "{plain:?}");
    }
    let address = cluster.address(1).to_string();
    let url = format!("http://{address}/livez");
    let plain = run(Command::new("curl").args(["-sS", "-w", " %{http_code}", &url]));
    let said = text(&plain.stdout);
    assert!(said.contains("https://") && said.ends_with(" 421"), "{plain:?}");
    let greet = ["openssl", "s_client", "-connect", &address, "-verify_return_error"];
    let verified = tool(&[&greet[..], &["-CAfile"]].concat(), &authority);
    let said = text(&verified.stdout).to_string();
    assert!(said.contains("TLSv1.3") && said.contains("Verify return code: 0"), "{said}");
    let older = tool(&[&greet[..], &["-tls1_2", "-CAfile"]].concat(), &authority);
    assert!(!older.status.success(), "{older:?}");
    let plain = run(cluster.cli().env("RAFTKV_TIMEOUT", "1s").args(["get", "k"]));
    assert_eq!(plain.status.code(), Some(3));
    assert!(text(&plain.stderr).contains("encrypted connections only"), "{plain:?}");
}

/// Sends `bytes` over TLS 1.2 with the node's own certificate, and returns the first response.
fn ask_in_tls12(cluster: &Cluster, dir: &Path, bytes: &[u8]) -> std::io::Result<String> {
    use rustls::pki_types::{CertificateDer, PrivateKeyDer, pem::PemObject};
    use std::io::{Read, Write};

    let certificate = |name| CertificateDer::from_pem_file(dir.join(name)).unwrap();
    let key = PrivateKeyDer::from_pem_file(dir.join("node-key.pem")).unwrap();
    let mut roots = rustls::RootCertStore::empty();
    roots.add(certificate("ca.pem")).unwrap();
    #[expect(deprecated, reason = "the provider that the nodes use")]
    let provider = rustls::crypto::ring::default_provider();
    let config = rustls::ClientConfig::builder_with_provider(provider.into());
    let config = config.with_protocol_versions(&[&rustls::version::TLS12]);
    let config = config.unwrap().with_root_certificates(roots);
    let config = config.with_client_auth_cert(vec![certificate("node.pem")], key).unwrap();
    let address = cluster.address(1);
    let session = rustls::ClientConnection::new(config.into(), address.ip().into()).unwrap();
    let socket = std::net::TcpStream::connect(address)?;
    socket.set_read_timeout(Some(PATIENCE))?;
    let (mut stream, mut response) = (rustls::StreamOwned::new(session, socket), [0; 1024]);
    stream.write_all(bytes)?;
    let len = stream.read(&mut response)?;
    Ok(String::from_utf8_lossy(&response[..len]).into())
}

#[test]
fn tls_12_is_for_clients_only_and_off_by_default() {
    let (cluster, dir) = start(1, &[]);
    assert!(ask_in_tls12(&cluster, &dir, b"PING\r\n").is_err());

    let (cluster, dir) = start(1, &["--tls-min-version", "1.2"]);
    assert_eq!(ask_in_tls12(&cluster, &dir, b"PING\r\n").unwrap(), "+PONG\r\n");
    let address = cluster.address(1).to_string();
    let node = opening(&hello("raftkv", Caller::Node { address }));
    let response = ask_in_tls12(&cluster, &dir, &node).unwrap();
    assert!(response.contains("TLS 1.2"), "a node may use TLS 1.2: {response:?}");
}

#[test]
fn the_minimum_version_is_a_number_in_the_config_file_and_needs_certificates() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("kvnode.toml");
    let settings = "id = 1\ncluster = '1=127.0.0.1:1'\ndata = 'data'\ntls-min-version = 1.2\n";
    fs::write(&file, settings).unwrap();
    let checked = run(kvnode().arg("--check-config").arg("--config").arg(&file));
    assert!(text(&checked.stderr).contains("1.2 requires --tls-cert"), "{checked:?}");
}

#[test]
fn with_client_auth_a_client_needs_a_certificate() {
    let (cluster, dir) = start(1, &["--tls-client-auth"]);
    let put = |options: &[String], timeout: &str| {
        let mut command = cluster.cli();
        run(command.env("RAFTKV_TIMEOUT", timeout).args(options).args(["put", "k", "v"]))
    };
    let admin = put(&options(&dir, "admin"), "60s");
    assert_eq!(text(&admin.stdout), "ok\n", "{admin:?}");
    let nobody = put(&options(&dir, "admin")[..2], "3s");
    assert_eq!(nobody.status.code(), Some(3), "{nobody:?}");
    let said = text(&nobody.stderr);
    assert!(said.contains("wants a certificate"), "{said}");
    assert!(said.contains("the TLS options"), "{said}");
}

#[test]
fn a_user_without_a_password_logs_in_with_a_certificate_for_that_name() {
    let (cluster, dir) = start(1, &[]);
    let run = |user: &str, certificate: bool, words: &[&str]| {
        let mut command = cluster.cli();
        let options = options(&dir, "admin");
        let shown = if certificate { 6 } else { 2 };
        command.args(&options[..shown]).env("RAFTKV_USER", user);
        run(command.env("RAFTKV_PASSWORD", "").args(words))
    };
    let add = ["user", "add", "admin", "--admin", "--certificate"];
    let added = run("", true, &add);
    assert!(added.status.success(), "{added:?}");
    let put = run("admin", true, &["put", "k", "v"]);
    assert_eq!(text(&put.stdout), "ok\n", "{put:?}");
    let add = ["user", "add", "ann", "--admin", "--certificate"];
    assert!(run("admin", true, &add).status.success());
    let another = run("ann", true, &["get", "k"]);
    assert_eq!(another.status.code(), Some(1), "{another:?}");
    let nothing = run("admin", false, &["get", "k"]);
    let said = text(&nothing.stderr);
    assert!(said.contains("the password of admin is missing"), "{said}");
}

#[test]
fn a_signal_reloads_certificates_and_invalid_ones_are_ignored() {
    let (cluster, dir) = start(1, &[]);
    let put = |dir: &Path| {
        let mut command = cluster.cli();
        command.arg("--tls-ca").arg(dir.join("ca.pem"));
        run(command.args(["put", "k", "v"])).status.success()
    };
    let node = cluster.node(1);
    let good = fs::read(dir.join("node.pem")).unwrap();
    fs::write(dir.join("node.pem"), "nonsense").unwrap();
    node.signal("HUP").unwrap();
    let line = node.line("remain in use");
    assert!(line.contains("node.pem"), "{line}");
    fs::write(dir.join("node.pem"), good).unwrap();
    assert!(put(&dir));
    // All files are those of another authority now.
    let new = certificates(&cluster, "new");
    for name in ["ca.pem", "node.pem", "node-key.pem"] {
        fs::copy(new.join(name), dir.join(name)).unwrap();
    }
    node.signal("HUP").unwrap();
    node.line("were reloaded");
    assert!(put(&new));
}

#[test]
fn a_client_notices_that_a_node_has_closed_an_idle_connection() {
    let (mut cluster, dir) = start(1, &[]);
    // An attempt that times out on a busy machine would be in doubt too.
    let options = Options { attempt_timeout: PATIENCE, ..clerk(&cluster, &dir).options().clone() };
    let clerk = Clerk::with_options(cluster.addresses(), options).unwrap();
    clerk.put("k", "1").unwrap();
    let used = Instant::now();
    cluster.stop(1).unwrap();
    cluster.restart([1]).unwrap();
    // Only a connection that was not used for a tenth of a second is looked at.
    while used.elapsed() < Duration::from_millis(150) {
        thread::yield_now();
    }
    clerk.put("k", "2").unwrap();
    assert_eq!(clerk.stats().repeats_in_doubt, 0);
}

/// As docs/operate/tls.md has it: each node is restarted twice, and the cluster never stops.
#[test]
fn a_running_cluster_switches_to_tls() {
    let mut cluster = Cluster::not_started(3);
    let dir = certificates(&cluster, "certs");
    let settings = |cluster: &Cluster, id: NodeId| cluster.dir().join(format!("{id}.toml"));
    for id in 1..=3 {
        let path = settings(&cluster, id);
        fs::write(&path, "").unwrap();
        cluster.give(id, &["--config", path.to_str().unwrap()]);
    }
    cluster.restart(1..=3).unwrap();
    cluster.settle();
    let file = |name: &str| dir.join(name).display().to_string();
    let tls = format!(
        "tls-ca = \"{}\"\ntls-cert = \"{}\"\ntls-key = \"{}\"\n",
        file("ca.pem"),
        file("node.pem"),
        file("node-key.pem")
    );
    let put = |cluster: &Cluster, options: &[&str]| {
        let output = run(cluster.cli().args(options).args(["incr", "n"]));
        assert!(output.status.success(), "{output:?}");
    };
    let authority = file("ca.pem");
    for (optional, client) in [(true, &[][..]), (false, &["--tls-ca", &authority])] {
        for id in 1..=3 {
            cluster.stop(id).unwrap();
            let text = format!("{tls}tls-optional = {optional}\n");
            fs::write(settings(&cluster, id), text).unwrap();
            cluster.restart([id]).unwrap();
            put(&cluster, client);
        }
    }
    let plain = run(cluster.cli().env("RAFTKV_TIMEOUT", "1s").args(["get", "n"]));
    assert_eq!(plain.status.code(), Some(3), "{plain:?}");
}

#[test]
#[ignore = "needs curl"]
fn a_separate_http_address_also_uses_tls() {
    let admin = free_addresses(1).unwrap()[0].to_string();
    let (cluster, dir) = start(1, &["--admin-listen", &admin]);
    let authority = dir.join("ca.pem");
    let ask = |scheme: &str, address: &str| {
        let url = format!("{scheme}://{address}/livez");
        let words = ["curl", "-sS", "-w", "%{http_code}", &url, "--cacert"];
        let output = tool(&words, &authority);
        text(&output.stdout).to_string()
    };
    assert_eq!(ask("https", &admin), "ok\n200");
    assert!(ask("http", &admin).contains("encrypted connections only"));
    let own = cluster.address(1).to_string();
    assert!(ask("https", &own).contains("--admin-listen"));
    // The certificate has told a browser whom it asks, so that the name need not do it.
    let url = format!("https://{admin}/status");
    let words = ["curl", "-sSf", &url, "-H", "host: any.example", "--cacert"];
    let output = tool(&words, &authority);
    assert!(text(&output.stdout).starts_with('{'), "{output:?}");
}

#[test]
fn changed_files_are_loaded_without_a_signal_unless_peers_would_reject_them() {
    let (cluster, dir) = start(1, &[]);
    let (node, host) = (cluster.node(1), cluster.address(1).ip().to_string());
    clerk(&cluster, &dir).put("k", "v").unwrap();
    let install = |authority: &Authority, pair: Pair| {
        // With byte-order marks, as an editor on Windows saves them.
        let ca = authority.pair().unwrap().certificate;
        for (name, text) in [("ca", ca), ("node", pair.certificate), ("node-key", pair.key)] {
            fs::write(dir.join(format!("{name}.pem")), format!("\u{feff}{text}")).unwrap();
        }
    };
    let authority = Authority::make().unwrap();
    install(&authority, authority.node(&["elsewhere".into()]).unwrap());
    node.line("is for another name");
    install(&authority, authority.client(&host).unwrap());
    node.line("wrong key usage");

    let list = format!("1={host}:1,2={host}:2");
    let check = || {
        let mut command = kvnode();
        command.args(["--check-config", "--id", "1", "--cluster", &list, "--data", "unused"]);
        run(command.args(options(&dir, "node")))
    };
    assert!(text(&check().stderr).contains("wrong key usage"));
    assert_eq!(check().status.code(), Some(2));

    install(&authority, authority.node(std::slice::from_ref(&host)).unwrap());
    node.line("were reloaded");
    clerk(&cluster, &dir).put("k", "w").unwrap();
    assert!(check().status.success());
    let key = fs::read_to_string(dir.join("node-key.pem")).unwrap();
    let encrypted = key.replace("PRIVATE", "ENCRYPTED PRIVATE");
    fs::write(dir.join("node-key.pem"), encrypted).unwrap();
    assert!(text(&check().stderr).contains("the key is encrypted"));
}

#[test]
fn init_fails_for_each_name_that_a_kept_certificate_lacks() {
    let dir = tempfile::tempdir().unwrap();
    let warnings = |hosts| {
        let mut init = crate::common::processes::kvcli();
        let output = init.args(["tls", "init", "--hosts", hosts]).arg(dir.path()).output().unwrap();
        let code = i32::from(!output.stderr.is_empty());
        assert_eq!(output.status.code(), Some(code), "{output:?}");
        String::from_utf8(output.stderr).unwrap()
    };
    assert_eq!(warnings("db1+10.0.0.1,::1"), "");
    assert_eq!(warnings("db1,::1"), "");
    let more = "db1+10.0.0.1+lb.example+10.0.0.2";
    let said = warnings(more);
    assert!(
        said.lines().count() == 2 && said.contains("lb.example") && said.contains("10.0.0.2"),
        "{said}"
    );
    for file in ["db1.pem", "db1-key.pem"] {
        std::fs::remove_file(dir.path().join(file)).unwrap();
    }
    assert_eq!(warnings(more), "");
}
