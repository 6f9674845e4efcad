//! Checks that a cluster logs no command before every member understands it. Real nodes go through
//! generated upgrades, restarts, rollbacks and snapshots.

use std::any::Any;
use std::collections::HashSet;

use super::*;
use crate::node::{Config, Handle, Node};
use crate::testkit::free_addresses;

const PATIENCE: Duration = Duration::from_secs(60);

#[derive(Clone, Default, Serialize, Deserialize)]
struct First {
    total: u64,
    seen: HashSet<u64>,
}

#[derive(Serialize, Deserialize)]
enum FirstCommand {
    Add { count: u64 },
}

impl State for First {
    const NAME: &str = "total";
    type Command = FirstCommand;
    type Reply = u64;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, at: At, FirstCommand::Add { count }: FirstCommand) -> u64 {
        self.seen.insert(at.index);
        self.total += count;
        self.total
    }

    fn query(&self, (): ()) {}
}

#[derive(Clone, Default, Serialize, Deserialize)]
struct Third {
    total: u64,
    seen: HashSet<u64>,
    #[serde(default)]
    upgrades: Vec<u32>,
    #[serde(default)]
    commands: Counted,
}

#[derive(Clone, Default, Serialize, Deserialize)]
enum Counted {
    #[default]
    NotYet,
    SinceUpgrade(u64),
}

#[derive(Serialize, Deserialize)]
enum ThirdCommand {
    Add {
        count: u64,
        #[serde(default)]
        dozens: u64,
    },
    Increment,
}

impl ThirdCommand {
    fn amount(&self) -> u64 {
        match self {
            Self::Add { count, dozens } => count + 12 * dozens,
            Self::Increment => 1,
        }
    }
}

impl State for Third {
    const NAME: &str = "total";
    const VERSION: u32 = 3;
    type Command = ThirdCommand;
    type Reply = u64;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, at: At, command: ThirdCommand) -> u64 {
        if let Counted::SinceUpgrade(commands) = &mut self.commands {
            *commands += 1;
        }
        self.seen.insert(at.index);
        self.total += command.amount();
        self.total
    }

    fn query(&self, (): ()) {}

    fn version_of(command: &ThirdCommand) -> u32 {
        match command {
            ThirdCommand::Add { dozens: 0, .. } => 1,
            ThirdCommand::Add { .. } => 2,
            ThirdCommand::Increment => 3,
        }
    }

    fn upgrade(&mut self, version: u32) {
        self.upgrades.push(version);
        self.commands = Counted::SinceUpgrade(0);
    }
}

#[test]
fn an_old_program_refuses_what_it_would_misread() {
    let old = Machine::<First>::default();
    let value = encoding::encode("", &ThirdCommand::Add { count: 1, dozens: 1 }).unwrap();
    let unmarked = encoding::command::<Third>(ticket(1), &value);
    assert_eq!(old.gate()(&unmarked), Ok(()));
    let marked = encoding::versioned(2, unmarked);
    assert!(old.gate()(&marked).is_err(), "a new field is dropped");

    let mut new = Machine::<Third>::default();
    assert!(!digests::differ(&new, &old.restore(&mut &new.stored()[..]).unwrap()));
    for version in [3, 2, 3] {
        new.next(&encoding::raise(version));
        new = new.restarted();
        assert_eq!(new.state().upgrades, [2, 3]);
    }
    let error = old.restore(&mut &new.stored()[..]).err().unwrap();
    assert!(error.to_string().contains("needs version 3"), "{error}");
}

/// A node of either program.
pub(super) trait Member: Any {
    fn wait_for(&self, index: u64);
    fn stop(&self, with_snapshot: bool);
}

impl<S: State> Member for Handle<Machine<S>> {
    fn wait_for(&self, index: u64) {
        assert!(self.wait_until_bootstrapped(PATIENCE));
        assert!(self.wait_until(PATIENCE, |raft| raft.applied_index() >= index));
    }

    fn stop(&self, with_snapshot: bool) {
        if with_snapshot && self.take_snapshot() {
            // The end of a snapshot wakes no waiter.
            let began = Instant::now();
            while self.status().snapshot_pending {
                assert!(began.elapsed() < PATIENCE, "the snapshot does not end");
                self.wait_until(Duration::from_millis(5), |_| false);
            }
        }
        assert_eq!(self.status().gauge("verify_mismatches"), Some(0));
        assert!(!self.is_stopping());
        self.shutdown();
    }
}

fn upgrade(seed: u64) {
    println!("seed {seed}");
    let mut dice = ChaCha8Rng::seed_from_u64(seed);
    let data = tempfile::tempdir().unwrap();
    let addresses = Vec::from_iter(free_addresses(3).unwrap().iter().map(|it| it.to_string()));
    let start = |node: usize, is_new: bool| -> Box<dyn Member> {
        let directory = data.path().join(node.to_string());
        let config = Config::new(node as u64 + 1, (1..).zip(addresses.clone()), directory);
        if is_new {
            Box::new(Node::start(config, Machine::<Third>::default()).unwrap())
        } else {
            Box::new(Node::start(config, Machine::<First>::default()).unwrap())
        }
    };
    let mut nodes = Vec::from_iter((0..3).map(|node| start(node, false)));
    nodes.iter().for_each(|node| node.wait_for(1));
    let options = Options { deadline: PATIENCE, ..Options::default() };
    let client = Client::<Third>::with_options(&addresses, options).unwrap();
    let synchronize = |nodes: &[Box<dyn Member>]| {
        let index = client.clerk().checkpoint().unwrap();
        nodes.iter().for_each(|node| node.wait_for(index));
    };
    let mut is_new = [false; 3];
    let mut total = 0;
    let mut rounds_after = 0;
    while rounds_after < 3 {
        let node = dice.next_u32() as usize % 3;
        is_new[node] = rounds_after > 0 || dice.next_u32() % 8 > 0;
        nodes.remove(node).stop(dice.next_u32() % 2 > 0);
        nodes.insert(node, start(node, is_new[node]));
        synchronize(&nodes);
        let is_upgraded = is_new == [true; 3];
        let is_raised = || {
            let mut statuses = addresses.iter().flat_map(|it| client.clerk().status_of(it));
            statuses.any(|status| status.cluster_version == 3)
        };
        let began = Instant::now();
        while is_upgraded && !is_raised() {
            assert!(began.elapsed() < PATIENCE, "the version does not rise");
            synchronize(&nodes);
        }
        rounds_after += u32::from(is_upgraded);
        let count = dice.next_u64() % 10;
        let additions = [0, 1].map(|dozens| ThirdCommand::Add { count, dozens });
        for command in additions.iter().chain([&ThirdCommand::Increment]) {
            let result = client.apply(command);
            if is_upgraded || Third::version_of(command) == 1 {
                total += command.amount();
                assert_eq!(result, Ok(total));
            } else {
                let error = result.unwrap_err();
                assert!(error.to_string().contains("version"), "{error}");
            }
        }
    }
    synchronize(&nodes);
    let digests = nodes.iter().map(|node| {
        let node: &dyn Any = &**node;
        let node = node.downcast_ref::<Handle<Machine<Third>>>().unwrap();
        node.with_machine(|machine| {
            assert_eq!(machine.state().total, total);
            assert_eq!(machine.state().upgrades, [2, 3]);
            machine.digest()
        })
    });
    assert_eq!(digests.collect::<HashSet<u64>>().len(), 1);
    drop(client);
    nodes.iter().for_each(|node| node.stop(false));
}

#[test]
fn a_rolling_upgrade_logs_nothing_that_a_member_does_not_understand() {
    (0..scaled(1, 6)).for_each(upgrade);
}
