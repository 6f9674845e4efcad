//! The data directory of a program that embeds a released library through `raftkv::embed`. It
//! has a snapshot with an open session, and commands after it.

use std::collections::BTreeMap;
use std::io::Read;
use std::path::{Path, PathBuf};
use std::{env, fs};

use raftkv::embed::{Client, Machine, State};
use raftkv::machine::{At, StateMachine};
use raftkv::node::{Config, Handle, Node};
use raftkv::storage::open_backup;
use raftkv::testkit::free_addresses;
use serde::{Deserialize, Serialize};
use tempfile::TempDir;

use super::{inspected, unpack_directory};
use crate::common::{PATIENCE, wait_for};

/// The fixture depends on the names in this type and in [`Command`].
#[derive(Clone, Default, Serialize, Deserialize)]
struct Stock<const VERSION: u32> {
    items: BTreeMap<String, u64>,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Add(String, u64),
    Remove { item: String },
    Double,
}

impl<const VERSION: u32> State for Stock<VERSION> {
    const NAME: &str = "stock";
    const VERSION: u32 = VERSION;
    type Command = Command;
    type Reply = u64;
    type Query = ();
    type Answer = BTreeMap<String, u64>;

    fn apply(&mut self, _: At, command: Command) -> u64 {
        match command {
            Command::Add(item, count) => *self.items.entry(item).or_default() += count,
            Command::Remove { item } => _ = self.items.remove(&item),
            Command::Double => self.items.values_mut().for_each(|count| *count *= 2),
        }
        self.items.values().sum()
    }

    fn query(&self, (): ()) -> Self::Answer {
        self.items.clone()
    }
}

fn start<const VERSION: u32>(data: &Path) -> (Handle<Machine<Stock<VERSION>>>, String) {
    let address = free_addresses(1).unwrap()[0].to_string();
    let mut config = Config::new(1, [(1, address.clone())], data);
    config.listen = Some(address.clone());
    let node = Node::start(config, Machine::default()).unwrap();
    assert!(node.wait_until(PATIENCE, |raft| {
        raft.leader().is_some() && raft.applied_index() == raft.last().index
    }));
    (node, address)
}

fn record<const VERSION: u32>(to: &Path) {
    let data = TempDir::new().unwrap();
    let (node, address) = start::<VERSION>(data.path());
    let client = Client::<Stock<VERSION>>::connect([address]).unwrap();
    client.apply(&Command::Add("bolt".into(), 3)).unwrap();
    client.apply(&Command::Add("nut".into(), 500)).unwrap();
    node.take_snapshot();
    wait_for(|| {
        (node.status().snapshot_index > 0).then_some(()).ok_or(String::from("no snapshot"))
    });
    client.apply(&Command::Remove { item: "nut".into() }).unwrap();
    client.apply(&Command::Double).unwrap();
    client.apply(&Command::Add("pin".into(), 1)).unwrap();
    node.shutdown();
    fs::create_dir_all(to).unwrap();
    for file in fs::read_dir(data.path()).unwrap() {
        let name = file.unwrap().file_name().into_string().unwrap();
        if name != "lock" && !name.ends_with(".new") {
            let bytes = fs::read(data.path().join(&name)).unwrap();
            let packed = lz4_flex::block::compress_prepend_size(&bytes);
            fs::write(to.join(name + ".lz4"), packed).unwrap();
        }
    }
}

/// With `RAFTKV_RECORD`, first writes the fixture if it is missing.
fn unpack_into<const VERSION: u32>(directory: &Path, release: &str) -> PathBuf {
    let root = Path::new(env!("CARGO_MANIFEST_DIR"));
    let fixture = root.join(format!("tests/upgrade/{release}/embedded"));
    if env::var_os("RAFTKV_RECORD").is_some() && !fixture.exists() {
        record::<VERSION>(&fixture);
    }
    let data = directory.join("data");
    unpack_directory(&fixture, &data);
    data
}

fn assert_opens<const VERSION: u32>(release: &str) {
    let directory = TempDir::new().unwrap();
    let data = unpack_into::<VERSION>(directory.path(), release);

    let (_, mut snapshot) = open_backup(&data.join(&inspected(&data).snapshots[0].name)).unwrap();
    let mut recorded = Vec::new();
    snapshot.read_to_end(&mut recorded).unwrap();
    let machine = Machine::<Stock<VERSION>>::default().restore(&mut &recorded[..]).unwrap();
    assert_eq!(machine.state().items, [("bolt".into(), 3), ("nut".into(), 500)].into());
    assert_eq!(machine.level(), VERSION);
    let mut written = Vec::new();
    Machine::<Stock<VERSION>>::write_snapshot(&machine.snapshot(), &mut written).unwrap();
    assert_eq!(written, recorded);

    let (node, _) = start::<VERSION>(&data);
    let items = node.with_machine(|machine| machine.state().items.clone());
    node.shutdown();
    assert_eq!(items, [("bolt".into(), 6), ("pin".into(), 1)].into());
}

#[test]
fn an_embedded_state_of_0_5_0_keeps_its_snapshot_bytes_and_replays_its_log() {
    assert_opens::<1>("0.5.0");
}

#[test]
fn a_versioned_embedded_state_of_0_6_0_keeps_its_snapshot_bytes_and_replays_its_log() {
    assert_opens::<2>("0.6.0");
}

#[test]
fn a_versioned_embedded_state_of_0_7_0_keeps_its_snapshot_bytes_and_replays_its_log() {
    assert_opens::<2>("0.7.0");
}

#[test]
fn a_versioned_embedded_state_of_0_10_0_keeps_its_snapshot_bytes_and_replays_its_log() {
    assert_opens::<2>("0.10.0");
}

#[test]
fn a_versioned_embedded_state_of_0_12_0_keeps_its_snapshot_bytes_and_replays_its_log() {
    assert_opens::<2>("0.12.0");
}
