//! What operators of etcd run: `etcdctl` for users and snapshots, probes, and scrapes.

use std::path::Path;
use std::process::{Command, Output};

use raftkv::testkit::free_addresses;
use serde_json::json;

use super::tls;
use crate::common::processes::{Cluster, kvcli, text};
use crate::common::{gateway, grpc, http};

fn etcdctl(cluster: &Cluster, line: &str) -> Output {
    let mut command = Command::new("etcdctl");
    command.current_dir(cluster.dir()).args(["--command-timeout", "60s"]);
    command.args(["--dial-timeout", "60s", "--endpoints", &cluster.address(1).to_string()]);
    command.args(line.split(' ')).output().unwrap()
}

#[track_caller]
fn succeeds(cluster: &Cluster, line: &str) -> String {
    let output = etcdctl(cluster, line);
    assert!(output.status.success(), "{line}: {output:?}");
    text(&output.stdout).into()
}

#[track_caller]
fn fails(cluster: &Cluster, line: &str, why: &str) {
    let output = etcdctl(cluster, line);
    let is_refused = !output.status.success() && text(&output.stderr).contains(why);
    assert!(is_refused, "{line}: {output:?}");
}

#[test]
#[ignore = "needs etcdctl"]
fn users_and_roles_from_etcdctl_are_in_its_snapshot() {
    let mut cluster = Cluster::start_newest(1, &[]);
    let setup = "user add root:pw; user add ann:hers; role add app; user grant-role ann app; \
                 role grant-permission app readwrite app/ --prefix; put secret s";
    setup.split("; ").for_each(|line| _ = succeeds(&cluster, line));
    for wider in ["read one-key", "read a c", "write app/ --prefix"] {
        fails(&cluster, &format!("role grant-permission app {wider}"), "raftkv: ");
    }
    succeeds(&cluster, "auth enable");
    succeeds(&cluster, "--user ann:hers put app/k v");
    fails(&cluster, "--user ann:hers snapshot save stolen.db", "permission denied");
    succeeds(&cluster, "--user root:pw snapshot save saved.db");

    cluster.kill([1]).unwrap();
    cluster.restore(&cluster.dir().join("saved.db"), [1]);
    cluster.restart([1]).unwrap();
    assert_eq!(succeeds(&cluster, "--user ann:hers get app/k"), "app/k\nv\n");
    fails(&cluster, "--user ann:hers get secret", "permission denied");
    assert!(succeeds(&cluster, "--user root:pw user get ann").contains("app"));
    succeeds(&cluster, "--user root:pw user revoke-role ann app");
    fails(&cluster, "--user ann:hers get app/k", "permission denied");
}

fn curl(dir: &Path, words: &[&str]) -> String {
    let mut command = Command::new("curl");
    command.current_dir(dir).args(["-sS", "--noproxy", "*", "--cacert", "ca.pem"]);
    let output = command.args(words).output().unwrap();
    assert!(output.status.success(), "{output:?}");
    text(&output.stdout).into()
}

#[test]
#[ignore = "needs curl"]
fn the_metrics_port_needs_no_certificate_and_serves_no_key() {
    let address = free_addresses(1).unwrap()[0];
    let options = ["--tls-client-auth", "--metrics-listen", &address.to_string()];
    let (cluster, dir) = tls::start(1, &options);
    cluster.await_that("it is ready", || http::get(address, "/readyz").status == 200);
    let (url, own) =
        (format!("https://{}", cluster.address(1)), "--cert admin.pem --key admin-key.pem");
    let put = format!("{own} -w %{{http_version}} -X PUT -d v {url}/keys/k");
    assert!(curl(&dir, &Vec::from_iter(put.split(' '))).ends_with('2'));
    let range = format!("{own} -d {{\"key\":\"aw==\"}} {url}/v3/kv/range");
    assert!(curl(&dir, &Vec::from_iter(range.split(' '))).contains("dg=="));

    for path in ["/livez", "/health?serializable=true", "/readyz/linearizable_read"] {
        assert_eq!(http::get(address, path).status, 200, "{path}");
    }
    let metrics = http::get(address, "/metrics").text();
    let handled = "grpc_server_handled_total{grpc_code=\"OK\",grpc_method=\"Range\",\
                   grpc_service=\"etcdserverpb.KV\",grpc_type=\"unary\"} 1\n";
    assert!(metrics.contains("\netcd_server_has_leader 1\n") && metrics.contains(handled));
    assert!(metrics.contains("\netcd_debugging_mvcc_keys_total 1\n"));
    for request in ["GET /keys/k", "GET /status", "GET /", "POST /v3/kv/range"] {
        let status = http::ask(address, request, &[], "").status;
        assert_eq!(status, 404, "the metrics port serves {request}");
    }
    let mut native = kvcli();
    native.args(["--cluster", &address.to_string(), "--timeout", "1s", "get", "k"]);
    assert!(!native.output().unwrap().status.success());
}

#[test]
#[ignore = "needs curl"]
fn http2_serves_many_requests_at_once_and_a_login_after_a_challenge() {
    let (cluster, dir) = tls::start(1, &["--memory-limit", "512MiB"]);
    tls::clerk(&cluster, &dir).put("large", vec![b'v'; 8_000_000]).unwrap();
    let mut add = cluster.cli();
    add.current_dir(&dir).env("RAFTKV_NEW_PASSWORD", "pw");
    add.args(["--tls-ca", "ca.pem", "user", "add", "root", "--admin"]);
    assert!(add.output().unwrap().status.success());
    std::fs::write(dir.join("value"), vec![b'v'; 1_000_000]).unwrap();
    let statuses = |options: &str, path: &str| {
        let line = format!(
            "-u root:pw -o /dev/null -w %{{http_code}} {options} https://{}/keys{path}",
            cluster.address(1)
        );
        curl(&dir, &Vec::from_iter(line.split(' ')))
    };
    assert_eq!(statuses("--anyauth -T value", "/k"), "204");
    assert_eq!(statuses("-Z --parallel-max 100", "?n=[1-200]"), "200".repeat(200));
    assert_eq!(statuses("-Z --parallel-max 20", "/large?n=[1-20]"), "200".repeat(20));
}

#[test]
fn without_a_quorum_only_serializable_reads_and_probes_succeed() {
    let mut cluster = Cluster::start_newest(3, &["--etcd-local-reads"]);
    let call = |cluster: &Cluster, path, body| {
        gateway::Client::connect(cluster.address(1), "").call(path, body)
    };
    cluster.clerk().put("k", "v").unwrap();
    assert_eq!(call(&cluster, "kv/range", json!({"key": "aw=="})).1["count"], "1");
    cluster.kill([2, 3]).unwrap();
    let status = |path| http::get(cluster.address(1), path).status;
    cluster.await_that("it has no leader", || status("/health") == 503);
    assert_eq!(status("/health?serializable=true"), 200);
    assert_eq!(status("/readyz?exclude=linearizable_read"), 200);
    let serializable = json!({"key": "aw==", "serializable": true});
    assert_eq!(call(&cluster, "kv/range", serializable).1["count"], "1");
    assert_ne!(call(&cluster, "kv/range", json!({"key": "aw=="})).0, 200);
}

#[test]
fn a_local_read_needs_a_login_and_so_any_host_name_is_accepted() {
    let cluster = Cluster::start_newest(1, &["--etcd-local-reads"]);
    let range = |headers: &str| {
        let (mut client, body) =
            (http::Client::connect(cluster.address(1)), r#"{"key":"aw==","serializable":true}"#);
        let head =
            format!("POST /v3/kv/range HTTP/1.1\r\n{headers}\r\ncontent-length: {}", body.len());
        client.write(format!("{head}\r\n\r\n{body}").as_bytes());
        client.answer(true).status
    };
    assert_eq!((range("host: localhost"), range("host: etcd:2379")), (200, 421));
    let mut add = cluster.cli();
    add.env("RAFTKV_NEW_PASSWORD", "root's").args(["user", "add", "root", "--admin"]);
    assert!(add.output().unwrap().status.success());
    assert_eq!((range("host: localhost"), range("host: etcd:2379")), (400, 400));
    assert_ne!(range("host: etcd:2379\r\norigin: http://etcd:2379"), 400);
}

#[test]
fn a_gzip_request_is_limited_by_its_decompressed_size() {
    let cluster = Cluster::start_newest(1, &[]);
    let mut client = grpc::Client::connect(cluster.address(1), "").with_gzip();
    let put = |len| [grpc::field(1, b"k"), grpc::field(2, &vec![b'v'; len])].concat();
    client.call("KV/Put", &put(1 << 20)).unwrap();
    let error = client.call("KV/Put", &put(10 << 20)).unwrap_err();
    assert!(error.contains("too large"), "{error}");
    assert_eq!(cluster.clerk().get("k").unwrap().unwrap().len(), 1 << 20);
}

#[test]
#[ignore = "needs etcdctl openssl"]
fn with_the_option_a_common_name_is_the_user() {
    let (cluster, dir) = tls::start(1, &["--tls-common-name-users"]);
    let run = |program: &mut Command, line: &str| {
        let output = program.current_dir(&dir).args(line.split(' ')).output().unwrap();
        assert!(output.status.success(), "{line}: {output:?}");
    };
    run(&mut kvcli(), "tls init . --users bob");
    let request = "req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -subj /CN=ann \
                   -CA ca.pem -CAkey ca-key.pem -addext basicConstraints=CA:FALSE \
                   -out user-ann.pem -keyout user-ann-key.pem";
    run(&mut Command::new("openssl"), request);
    let admin = "--tls-ca ca.pem --tls-cert admin.pem --tls-key admin-key.pem";
    run(&mut cluster.cli(), &format!("{admin} user add admin --admin --certificate"));
    for name in ["ann", "bob"] {
        let add = format!("{admin} --user admin user add {name} --certificate --write {name}/");
        run(&mut cluster.cli(), &add);
        let own = format!(
            "--cacert certs/ca.pem --cert certs/user-{name}.pem --key certs/user-{name}-key.pem"
        );
        succeeds(&cluster, &format!("{own} put {name}/k v"));
        fails(&cluster, &format!("{own} put other v"), "permission denied");
    }
}

#[test]
fn a_watcher_gets_transactions_with_the_longest_lists_over_grpc_and_json() {
    let cluster = Cluster::start_newest(1, &[]);
    let at = cluster.address(1);
    let mut watcher = gateway::Client::connect(at, "");
    watcher.stream("watch", r#"{"create_request":{"key":"AA==","range_end":"AA=="}}"#);
    assert_eq!(watcher.chunk().unwrap()["result"]["created"], true);
    // Four digits are also valid Base64, for another key.
    let keys = || (0..10_000).map(|number| format!("{number:04}"));
    let parts = keys().flat_map(|key| {
        let put = grpc::field(2, &grpc::field(1, key.as_bytes()));
        let is_missing = grpc::field(3, key.as_bytes());
        [grpc::field(1, &is_missing), grpc::field(2, &put), grpc::field(3, &put)].concat()
    });
    grpc::Client::connect(at, "").call("KV/Txn", &Vec::from_iter(parts)).unwrap();
    let compare = Vec::from_iter(keys().map(|key| json!({"key": key})));
    let puts = Vec::from_iter(keys().map(|key| json!({"request_put": {"key": key}})));
    let request = json!({"compare": compare, "success": puts, "failure": puts});
    let (_, reply) = gateway::Client::connect(at, "").call("kv/txn", request);
    assert_eq!(reply["succeeded"], true, "{}", reply["message"]);
    let mut events = 0;
    while events < 20_000 {
        events += watcher.chunk().unwrap()["result"]["events"].as_array().unwrap().len();
        assert_eq!(events % 10_000, 0, "a revision was split");
    }
}
