//! `kvcli` and `kvnode restore` administer the nodes of an embedding program.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;

use raftkv::embed::{Client, Machine, State};
use raftkv::machine::At;
use raftkv::node::{Config, Handle, Node};
use raftkv::testkit::free_addresses;
use raftkv::tls::{Credentials, Settings};

use crate::common::PATIENCE;
use crate::common::processes::{kvcli, kvnode, text};

#[derive(Clone, Default, serde::Serialize, serde::Deserialize)]
struct Counter(u64);

impl State for Counter {
    const NAME: &str = "counter";
    type Command = ();
    type Reply = u64;
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, _: At, (): ()) -> u64 {
        self.0 += 1;
        self.0
    }

    fn query(&self, (): ()) -> u64 {
        self.0
    }
}

fn run(mut program: Command, folder: &Path, line: &str) -> String {
    program.current_dir(folder).args(line.split(' '));
    let output = program.output().unwrap();
    assert!(output.status.success(), "{line}: {output:?}");
    text(&output.stdout).into()
}

fn start(config: Config) -> Handle<Machine<Counter>> {
    Node::start(config, Machine::default()).unwrap()
}

fn client(address: SocketAddr) -> Client<Counter> {
    Client::connect([address.to_string()]).unwrap()
}

#[test]
fn an_embedded_cluster_grows_and_is_restored_from_a_backup() {
    let temporary = tempfile::tempdir().unwrap();
    let folder = temporary.path();
    let [first, second, third] = free_addresses(3).unwrap()[..].try_into().unwrap();
    let founder = start(Config::new(1, [(1, first.to_string())], folder.join("1")));
    assert!(founder.wait_until_bootstrapped(PATIENCE));
    assert_eq!(client(first).apply(&()), Ok(1));

    let mut config = Config::new(2, [], folder.join("2"));
    config.listen = Some(second.to_string());
    config.join = vec![first.to_string()];
    let _joined = start(config);
    let cli = |line: &str| run(kvcli(), folder, &format!("-c {first} -t 60s {line}"));
    cli(&format!("member add 2={second}"));
    assert_eq!(client(second).apply(&()), Ok(2));
    assert!(cli("-o table status").contains("2 of 2 voters answer"));
    cli("transfer 2");
    cli("snapshot");
    cli("backup counter.backup");
    assert_eq!(client(second).apply(&()), Ok(3));

    let restore = format!("restore counter.backup --data new --id 1 --cluster 1={third}");
    run(kvnode(), folder, &restore);
    let _restored = start(Config::new(1, [(1, third.to_string())], folder.join("new")));
    assert_eq!(client(third).query(&()), Ok(2));
    assert_eq!(client(third).apply(&()), Ok(3));
}

#[test]
fn an_embedded_node_admits_only_clients_with_a_certificate() {
    let temporary = tempfile::tempdir().unwrap();
    let (folder, address) = (temporary.path(), free_addresses(1).unwrap()[0]);
    let host = address.ip().to_string();
    run(kvcli(), folder, &format!("tls init . --hosts {host}"));
    let file = |name: &str| folder.join(format!("{name}.pem"));
    let credentials = |name: Option<&str>| {
        let settings = Settings {
            authority: file("ca"),
            own: name.map(|name| (file(name), file(&format!("{name}-key")))),
            asks_clients: true,
            ..Settings::default()
        };
        Some(Credentials::read(settings).unwrap())
    };
    let mut config = Config::new(1, [(1, address.to_string())], folder.join("1"));
    config.tls = credentials(Some(&host));
    let _node = start(config);
    let increment = |name, deadline| {
        let options = raftkv::client::Options {
            tls: credentials(name),
            deadline,
            ..Default::default()
        };
        Client::<Counter>::with_options([address.to_string()], options)?.apply(&())
    };
    assert_eq!(increment(Some("admin"), PATIENCE), Ok(1));
    assert!(increment(None, std::time::Duration::from_millis(500)).is_err());
    assert_eq!(increment(Some("admin"), PATIENCE), Ok(2));
}
