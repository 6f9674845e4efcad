//! `kvcli` and `kvnode` administer the nodes of an embedding program.

use std::net::SocketAddr;
use std::path::Path;
use std::process::Command;
use std::sync::Arc;

use raftkv::embed::{Client, Machine, State};
use raftkv::machine::At;
use raftkv::node::offline::{self, Options};
use raftkv::node::{Config, Handle, Node, StartError};
use raftkv::storage::{RealDisk, StorageError};
use raftkv::testkit::free_addresses;
use raftkv::tls::{Credentials, Settings};

use crate::common::PATIENCE;
use crate::common::processes::{Cluster, kvcli, kvnode, text};
use crate::common::subject::{Bank, BankMachine, serve_bank_if_asked};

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

fn run(mut program: Command, dir: &Path, line: &str) -> String {
    program.current_dir(dir).args(line.split(' '));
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
    let dir = temporary.path();
    let [first, second, third] = free_addresses(3).unwrap()[..].try_into().unwrap();
    let founder = start(Config::new(1, [(1, first.to_string())], dir.join("1")));
    assert!(founder.wait_until_bootstrapped(PATIENCE));
    assert_eq!(client(first).apply(&()), Ok(1));

    let mut config = Config::new(2, [], dir.join("2"));
    config.listen = Some(second.to_string());
    config.join = vec![first.to_string()];
    let _joined = start(config);
    let cli = |line: &str| run(kvcli(), dir, &format!("-c {first} -t 60s {line}"));
    cli(&format!("member add 2={second}"));
    assert_eq!(client(second).apply(&()), Ok(2));
    assert!(cli("-o table status").contains("2 of 2 voters answer"));
    cli("transfer 2");
    cli("snapshot");
    cli("backup counter.backup");
    assert_eq!(client(second).apply(&()), Ok(3));

    let restore = format!("restore counter.backup --data new --id 1 --cluster 1={third}");
    run(kvnode(), dir, &restore);
    let _restored = start(Config::new(1, [(1, third.to_string())], dir.join("new")));
    assert_eq!(client(third).query(&()), Ok(2));
    assert_eq!(client(third).apply(&()), Ok(3));
}

#[test]
fn an_embedded_node_admits_only_clients_with_a_certificate() {
    let temporary = tempfile::tempdir().unwrap();
    let (dir, address) = (temporary.path(), free_addresses(1).unwrap()[0]);
    let host = address.ip().to_string();
    run(kvcli(), dir, &format!("tls init . --hosts {host}"));
    let file = |name: &str| dir.join(format!("{name}.pem"));
    let credentials = |name: Option<&str>| {
        let settings = Settings {
            authority: file("ca"),
            own: name.map(|name| (file(name), file(&format!("{name}-key")))),
            asks_clients: true,
            ..Settings::default()
        };
        Some(Credentials::read(settings).unwrap())
    };
    let mut config = Config::new(1, [(1, address.to_string())], dir.join("1"));
    config.tls = credentials(Some(&host));
    let _node = start(config);
    let increment = |name, deadline| {
        let options =
            raftkv::client::Options { tls: credentials(name), deadline, ..Default::default() };
        Client::<Counter>::with_options([address.to_string()], options)?.apply(&())
    };
    assert_eq!(increment(Some("admin"), PATIENCE), Ok(1));
    assert!(increment(None, std::time::Duration::from_millis(500)).is_err());
    assert_eq!(increment(Some("admin"), PATIENCE), Ok(2));
}

fn deposit(bank: &Client<Bank>) -> u64 {
    bank.apply(&("ann".into(), "rent".into())).unwrap()
}

fn balance(cluster: &Cluster) -> u64 {
    let bank = Client::<Bank>::from(cluster.clerk());
    bank.query(&"ann".into()).unwrap().unwrap().balance
}

fn lead(cluster: &Cluster, id: u64) {
    cluster.await_that("the node leads", || {
        let _ = cluster.clerk().transfer(Some(id));
        cluster.leader() == id
    });
}

/// A bank with 21 deposits, of which a snapshot of node 1 has the first `in_snapshot`.
fn used_bank(size: u64, in_snapshot: u64) -> Cluster {
    let cluster = Cluster::of::<BankMachine>(size, &[]);
    let bank = Client::from(cluster.clerk());
    for count in 1..=21 {
        assert_eq!(deposit(&bank), count);
        if count == in_snapshot {
            assert!(cluster.run(&["snapshot", "1"]).status.success());
        }
    }
    // A new leader's own disk has the log of earlier terms.
    lead(&cluster, size);
    lead(&cluster, 1);
    cluster
}

/// Starts the recovered node 1, and checks that nodes which join it get the deposits.
fn assert_recovered(cluster: &mut Cluster) {
    cluster.restart([1]).unwrap();
    assert_eq!(deposit(&cluster.clerk().into()), 22);
    cluster.join_voter(2, 1);
    cluster.join_voter(3, 1);
    cluster.kill([1]).unwrap();
    assert_eq!(balance(cluster), 22);
    cluster.restart([1]).unwrap();
    lead(cluster, 1);
    assert_eq!(balance(cluster), 22);
}

#[test]
fn doctor_sends_no_redis_command_to_an_embedded_node() {
    serve_bank_if_asked();
    let cluster = used_bank(1, 0);
    let said = cluster.doctor();
    assert!(said.contains("one voter"), "{said}");
    let log = std::fs::read_to_string(cluster.log(1)).unwrap();
    assert!(log.contains("node 1") && !log.contains("PING"), "{log}");
}

#[test]
fn the_advice_for_a_lost_majority_works() {
    serve_bank_if_asked();
    let mut cluster = used_bank(3, 0);
    cluster.kill([2, 3]).unwrap();
    crate::common::wait_for(|| {
        let said = cluster.doctor();
        let is_advised = said.contains("recover") && said.contains("Config::join");
        is_advised.then_some(()).ok_or(said)
    });
    cluster.kill([1]).unwrap();
    run(kvnode(), cluster.dir(), "recover node-1/data --yes");
    assert_recovered(&mut cluster);
}

#[test]
fn kvnode_and_the_library_recover_a_survivor_wherever_its_snapshot_ends() {
    for (in_snapshot, by_library) in [(0, true), (7, true), (7, false), (21, false)] {
        let mut cluster = used_bank(3, in_snapshot);
        cluster.kill([1, 2, 3]).unwrap();
        if by_library {
            offline::recover(cluster.data(1), BankMachine::default(), &Options::default()).unwrap();
        } else {
            run(kvnode(), cluster.dir(), "recover node-1/data --yes");
        }
        assert_recovered(&mut cluster);
    }
}

#[test]
fn a_recovery_can_be_repeated_before_an_entry_of_the_copied_log() {
    let mut cluster = used_bank(1, 0);
    let next = cluster.status(1).commit + 1;
    assert_eq!(deposit(&cluster.clerk().into()), 22);
    cluster.kill([1]).unwrap();
    let recover = "recover node-1/data --yes";
    run(kvnode(), cluster.dir(), recover);
    cluster.restart([1]).unwrap();
    assert_eq!(balance(&cluster), 22);
    cluster.kill([1]).unwrap();
    run(kvnode(), cluster.dir(), &format!("{recover} --before-index {next}"));
    cluster.restart([1]).unwrap();
    assert_eq!(balance(&cluster), 21);
}

#[test]
fn an_offline_backup_has_every_write_or_says_what_it_lacks() {
    let mut cluster = used_bank(1, 1);
    cluster.kill([1]).unwrap();
    let data = cluster.data(1);
    let dir = cluster.dir().to_path_buf();
    let whole = dir.join("whole");
    let copied = kvnode().arg("backup").args([&data, &dir.join("first")]).output().unwrap();
    assert_eq!(copied.status.code(), Some(1), "{copied:?}");
    for part in ["the writes after the snapshot are left out", "offline::back_up"] {
        assert!(text(&copied.stderr).contains(part), "{copied:?}");
    }

    let mut options = Options::default();
    let other = offline::back_up(&data, &whole, Machine::<Counter>::default(), &options);
    assert!(matches!(other, Err(offline::Error::Config(_))), "{other:?}");
    offline::back_up(&data, &whole, BankMachine::default(), &options).unwrap();

    let log = data.join("log-00000000000000000001");
    let mut bytes = std::fs::read(&log).unwrap();
    let mut deposits = (0..).filter(|at: &usize| bytes[*at..].starts_with(b"rent"));
    let eleventh: usize = deposits.nth(10).unwrap();
    bytes[eleventh] ^= 1;
    std::fs::write(log, bytes).unwrap();
    let part = dir.join("part");
    let damaged = offline::back_up(&data, &part, BankMachine::default(), &options);
    assert!(matches!(damaged, Err(offline::Error::Incomplete(_))), "{damaged:?}");
    options.allows_incomplete = true;
    offline::back_up(&data, &part, BankMachine::default(), &options).unwrap();

    let config = Config::new(1, [(1, cluster.address(1).to_string())], data);
    for (file, expected) in [("whole", 21), ("first", 1), ("part", 10)] {
        cluster.lose_data(1).unwrap();
        offline::restore(dir.join(file), &config).unwrap();
        cluster.restart([1]).unwrap();
        assert_eq!(balance(&cluster), expected, "{file}");
        cluster.kill([1]).unwrap();
    }
}

#[test]
fn the_advice_for_a_command_that_panics_works() {
    let mut cluster = used_bank(1, 7);
    let client = cluster.client_over(cluster.clerk_for(std::time::Duration::from_secs(1)));
    crate::common::wait_until("the node survives", || {
        client.put("", "fatal").unwrap_err();
        cluster.ended(1).unwrap().is_some()
    });
    let advice = crate::common::wait_for(|| {
        cluster.launch([1]).unwrap();
        let mut lines = cluster.end(1).unwrap().lines.into_iter();
        lines.find(|it| it.contains("died while applying")).ok_or("no advice")
    });
    let commands: Vec<_> = advice.split('`').filter_map(|it| it.strip_prefix("kvnode ")).collect();
    assert!(!run(kvnode(), cluster.dir(), commands[0]).is_empty());
    run(kvnode(), cluster.dir(), &format!("{} --yes", commands[1]));
    cluster.restart([1]).unwrap();
    assert_eq!(balance(&cluster), 21);
}

#[test]
fn a_diverged_node_on_a_custom_disk_is_rebuilt_by_its_second_start() {
    let mut cluster = used_bank(3, 7);
    cluster.kill([3]).unwrap();
    std::fs::write(cluster.data(3).join("quarantine"), "diverged\nwhy\n").unwrap();
    let config = Config::new(3, (1..).zip(cluster.addresses()), cluster.data(3));
    let start = || {
        Node::start_with(config.clone(), BankMachine::default(), |path| {
            Ok(Arc::new(RealDisk::open(path)?))
        })
    };
    let error = start().err().unwrap().to_string();
    assert!(error.contains("Start the node again"), "{error}");
    let old = cluster.dir_of(3, 1);
    let _node = start().unwrap();
    // Repeated transfers to the old member would keep the leader from replacing it.
    cluster.await_members(1, |now| now.voters().any(|it| it.id == 3 && it.dir != old));
    lead(&cluster, 3);
    assert_eq!(balance(&cluster), 21);
}

#[test]
fn a_quarantined_directory_is_recovered_or_backed_up_only_on_request() {
    let mut cluster = used_bank(1, 7);
    cluster.kill([1]).unwrap();
    let data = cluster.data(1);
    std::fs::write(data.join("quarantine"), "rolled-back\nwhy\n").unwrap();
    let file = cluster.dir().join("backup");
    let mut options = Options::default();
    for result in [
        offline::back_up(&data, file, BankMachine::default(), &options),
        offline::recover(&data, BankMachine::default(), &options),
    ] {
        let Err(offline::Error::Incomplete(why)) = result else { panic!("{result:?}") };
        assert!(why.starts_with("it is quarantined ("), "{why}");
    }
    options.allows_incomplete = true;
    offline::recover(&data, BankMachine::default(), &options).unwrap();
    cluster.restart([1]).unwrap();
    assert_eq!(balance(&cluster), 21);
}

#[test]
fn damage_is_reported_as_such_while_the_program_holds_its_disk() {
    let dir = tempfile::tempdir().unwrap();
    let address = free_addresses(1).unwrap()[0].to_string();
    let config = Config::new(1, [(1, address)], dir.path().join("1"));
    let disk = Arc::new(RealDisk::open(&config.data).unwrap());
    let start = || Node::start_with(config.clone(), BankMachine::default(), |_| Ok(disk.clone()));
    drop(start().unwrap());
    std::fs::remove_file(config.data.join("vote")).unwrap();
    let error = start().err().unwrap();
    assert!(matches!(error, StartError::Storage(StorageError::Damaged { .. })), "{error}");
}

#[test]
fn invalid_settings_are_named_as_fields() {
    let dir = tempfile::tempdir().unwrap();
    let config = Config::new(1, [], dir.path().join("1"));
    let error = Node::start(config, BankMachine::default()).err().unwrap().to_string();
    assert!(error.contains("Config::join for kvnode's --join"), "{error}");
}
