//! What real nodes refuse at their start, and that they start from what they write.

use std::net::IpAddr;
use std::path::Path;

use super::fields::{Last, Old, Renamed, Stored};
use super::versions::Member;
use super::*;
use crate::health::gauges::SNAPSHOT_UNREADABLE;
use crate::kv::Kv;
use crate::node::{Config, Handle, Node, NodeError, StartError, offline};
use crate::testkit::free_addresses;

fn sole_node(data: &Path) -> Config {
    Config::new(1, [(1, free_addresses(1).unwrap()[0].to_string())], data.join("node"))
}

fn start<S: State>(config: &Config) -> Result<(Handle<Machine<S>>, Client<S>), StartError> {
    let node = Node::start(config.clone(), Machine::default())?;
    let options = Options { deadline: Duration::from_secs(60), ..Options::default() };
    Ok((node, Client::with_options(config.members.values(), options).unwrap()))
}

/// The errors of a backup and of a recovery by the program `S`.
fn offline_errors<S: State>(config: &Config) -> [String; 2] {
    let (file, options) = (config.data.with_extension("backup"), offline::Options::default());
    let backed_up = offline::back_up(&config.data, &file, Machine::<S>::default(), &options);
    assert!(!file.exists(), "a backup was written");
    let recovered = offline::recover(&config.data, Machine::<S>::default(), &options);
    [backed_up, recovered].map(|result| result.unwrap_err().to_string())
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Extended {
    #[serde(rename = "total")]
    balance: u64,
    #[serde(default)]
    fee: u64,
}

fn write<T: Stored>(config: &Config, value: T, with_snapshot: bool) {
    let (node, client) = start::<Last<T, 1>>(config).unwrap();
    client.apply(&value).unwrap();
    drop(client);
    node.stop(with_snapshot);
}

#[test]
fn a_program_that_would_empty_a_field_neither_starts_nor_rewrites_the_data() {
    for with_snapshot in [false, true] {
        let data = tempfile::tempdir().unwrap();
        let config = sole_node(data.path());
        write(&config, Old { total: 7 }, with_snapshot);

        let error = start::<Last<Renamed, 2>>(&config).expect_err("the field is emptied");
        assert_eq!(matches!(error, StartError::Restore(_)), with_snapshot, "{error}");
        let [backup, recovery] = offline_errors::<Last<Renamed, 2>>(&config);
        for error in [error.to_string(), backup, recovery] {
            assert!(error.contains("#[serde(rename = \"total\")]"), "{error}");
        }

        let (_node, client) = start::<Last<Extended, 2>>(&config).unwrap();
        assert_eq!(client.query(&()).unwrap().balance, 7);
    }
}

#[test]
fn a_program_starts_on_fields_of_its_successor_although_only_the_log_has_its_version() {
    let data = tempfile::tempdir().unwrap();
    let config = sole_node(data.path());
    write(&config, Extended { balance: 7, fee: 1 }, true);

    let (node, client) = start::<Last<Extended, 2>>(&config).unwrap();
    while node.status().cluster_version < 2 {
        client.apply(&Extended { balance: 8, fee: 1 }).unwrap();
    }
    client.apply(&Extended { balance: 9, fee: 1 }).unwrap();
    drop(client);
    node.stop(false);
    drop(node);

    let (file, options) = (data.path().join("backup"), offline::Options::default());
    offline::back_up(&config.data, file, Machine::<Last<Old, 2>>::default(), &options).unwrap();
    let (_node, client) = start::<Last<Old, 2>>(&config).unwrap();
    assert_eq!(client.query(&()), Ok(Old { total: 9 }));
}

/// Starts a sole node of `Leader`, and a node of `Joiner` that needs its snapshot. Returns the
/// joiner's state once it votes, or else why it has stopped.
fn join<Leader, Joiner>(value: Leader::Command) -> Result<Joiner, String>
where
    Leader: State,
    Joiner: State,
{
    let data = tempfile::tempdir().unwrap();
    let config = sole_node(data.path());
    let (node, client) = start::<Leader>(&config).unwrap();
    (0..100).for_each(|_| _ = client.apply(&value).unwrap());
    drop(client);
    node.stop(true);
    drop(node);
    // After a restart, the log begins at the snapshot.
    let (leader, _client) = start::<Leader>(&config).unwrap();

    let mut joining = Config::new(2, [], data.path().join("joiner"));
    joining.listen = Some(free_addresses(1).unwrap()[0].to_string());
    joining.join = config.members.into_values().collect();
    let joiner = Node::start(joining, Machine::<Joiner>::default()).unwrap();
    let votes = || leader.with_raft(|raft| raft.configuration().configuration.voters().count() > 1);
    let has_state = || joiner.with_machine(|machine| machine.last.index > 0);
    let began = Instant::now();
    while !joiner.is_stopping() {
        if votes() && has_state() {
            assert!(joiner.status().snapshot_index > 0, "the joiner got entries");
            return Ok(joiner.with_machine(|machine| machine.state().clone()));
        }
        assert!(began.elapsed() < Duration::from_secs(60), "the joiner neither votes nor stops");
        joiner.wait_until(Duration::from_millis(5), |_| false);
    }

    let error = joiner.wait().unwrap_err();
    assert!(matches!(error, NodeError::Restore { .. }), "{error}");
    assert_eq!(joiner.status().snapshot_index, 0, "a refused snapshot is acknowledged");
    assert!(!votes(), "a node that has stopped is a voter");
    Err(error.to_string())
}

#[test]
fn a_joiner_that_would_empty_a_field_stops_before_it_votes() {
    let joined = join::<Last<Old, 1>, Last<Renamed, 2>>(Old { total: 7 });
    let error = joined.err().expect("the joiner empties the field");
    assert!(error.contains("#[serde(rename = \"total\")]"), "{error}");
}

#[test]
fn a_joiner_accepts_the_added_fields_of_a_newer_program() {
    let joined = join::<Last<Extended, 1>, Last<Old, 1>>(Extended { balance: 7, fee: 1 });
    assert_eq!(joined.unwrap().0, Old { total: 7 });
}

/// The command `None` makes it `Some(None)`.
#[derive(Clone, Default, Serialize, Deserialize)]
struct Previous(Option<Option<u8>>);

impl State for Previous {
    const NAME: &str = "previous";
    type Command = Option<u8>;
    type Reply = ();
    type Query = ();
    type Answer = bool;

    fn apply(&mut self, _: At, value: Option<u8>) {
        self.0 = Some(value);
    }

    fn query(&self, (): ()) -> bool {
        self.0.is_some()
    }
}

#[test]
fn a_snapshot_that_loses_a_some_does_not_replace_the_log_but_can_be_saved_offline() {
    let data = tempfile::tempdir().unwrap();
    let config = sole_node(data.path());
    let (node, client) = start::<Previous>(&config).unwrap();
    client.apply(&None).unwrap();
    drop(client);
    node.stop(true);
    assert_eq!(node.status().snapshot_index, 0, "a snapshot changes the state");
    assert_eq!(node.status().gauge(SNAPSHOT_UNREADABLE), Some(1));
    drop(node);

    let (node, client) = start::<Previous>(&config).unwrap();
    assert_eq!(client.query(&()), Ok(true));
    drop(client);
    drop(node);

    let (machine, options) = (Machine::<Previous>::default, offline::Options::default());
    offline::back_up(&config.data, data.path().join("backup"), machine(), &options).unwrap();
    offline::recover(&config.data, machine(), &options).unwrap();
}

/// serde buffers a tagged enum, and then expects the address as text.
#[derive(Clone, Default, Serialize, Deserialize)]
#[serde(tag = "status")]
enum Worker {
    #[default]
    Idle,
    At {
        address: IpAddr,
    },
}

impl State for Worker {
    const NAME: &str = "worker";
    type Command = Option<IpAddr>;
    type Reply = ();
    type Query = ();
    type Answer = bool;

    fn apply(&mut self, _: At, address: Option<IpAddr>) {
        *self = address.map_or(Self::Idle, |address| Self::At { address });
    }

    fn query(&self, (): ()) -> bool {
        matches!(self, Self::At { .. })
    }
}

#[test]
fn a_snapshot_that_cannot_be_decoded_does_not_replace_the_log() {
    let data = tempfile::tempdir().unwrap();
    let config = sole_node(data.path());
    let (node, client) = start::<Worker>(&config).unwrap();
    client.apply(&Some([127, 0, 0, 1].into())).unwrap();
    drop(client);
    node.stop(true);
    assert_eq!(node.status().snapshot_index, 0, "an unreadable snapshot is kept");
    assert_eq!(node.status().gauge(SNAPSHOT_UNREADABLE), Some(1));
    drop(node);

    for error in offline_errors::<Worker>(&config) {
        assert!(error.contains("no node could start"), "{error}");
    }

    let (node, client) = start::<Worker>(&config).unwrap();
    assert_eq!(client.query(&()), Ok(true));
    client.apply(&None).unwrap();
    drop(client);
    node.stop(true);
    assert!(node.status().snapshot_index > 0);
    assert_eq!(node.status().gauge(SNAPSHOT_UNREADABLE), None);
}

/// Why the settings are refused. The data directory is a file, so no start gets to listen.
fn refusal(machine: impl StateMachine, change: impl FnOnce(&mut Config)) -> Option<String> {
    let file = tempfile::NamedTempFile::new().unwrap();
    let mut config = Config::new(1, [(1, "127.0.0.1:1".into())], file.path());
    config.listen = Some("0.0.0.0:1".into());
    change(&mut config);
    match Node::start(config, machine).expect_err("a file is no directory") {
        StartError::Config(why) => Some(why),
        _ => None,
    }
}

#[test]
fn a_node_without_authentication_listens_beyond_loopback_only_if_allowed() {
    let words = Machine::<Words>::default;
    let why = refusal(words(), |_| {}).expect("the state is open to the network");
    assert!(why.contains("asks_clients") && why.contains("Config::allows_danger"), "{why}");
    assert!(!["login", "user", "password"].iter().any(|word| why.contains(word)), "{why}");
    assert_eq!(refusal(words(), |config| config.allows_danger = true), None);
    assert_eq!(refusal(words(), |config| config.listen = None), None);

    let store = || Kv::new(Limits::default());
    assert!(refusal(store(), |_| {}).unwrap().contains("Config::requires_login"));
    let why = refusal(store(), |config| config.requires_login = true).unwrap();
    assert!(why.contains("impersonate a node"), "{why}");
}

#[test]
fn a_port_for_http_is_refused_if_nothing_serves_it() {
    let why = refusal(Machine::<Words>::default(), |config| {
        (config.listen, config.admin_listen) = (None, Some("127.0.0.1:2".into()));
    });
    assert!(why.unwrap().contains("serves no HTTP"));
}
