//! A bank on three nodes, which survives the loss of its leader.

use std::collections::BTreeMap;
use std::error::Error;
use std::time::Duration;

use raftkv::embed::{Client, Machine, State};
use raftkv::machine::At;
use raftkv::node::{Config, Node};
use serde::{Deserialize, Serialize};

#[derive(Clone, Default, Serialize, Deserialize)]
struct Bank {
    balances: BTreeMap<String, u64>,
}

#[derive(Serialize, Deserialize)]
enum Command {
    Deposit(String, u32),
    Transfer(String, String, u32),
}

impl State for Bank {
    const NAME: &str = "bank";
    type Command = Command;
    type Reply = Result<(), String>;
    type Query = ();
    type Answer = BTreeMap<String, u64>;

    fn apply(&mut self, _: At, command: Command) -> Self::Reply {
        let (to, amount) = match command {
            Command::Deposit(to, amount) => (to, amount),
            Command::Transfer(from, to, amount) => {
                let balance = self.balances.get_mut(&from).ok_or("no such account")?;
                *balance = balance.checked_sub(amount.into()).ok_or("too little")?;
                (to, amount)
            }
        };
        *self.balances.entry(to).or_default() += u64::from(amount);
        Ok(())
    }

    fn query(&self, (): ()) -> Self::Answer {
        self.balances.clone()
    }
}

pub(crate) fn run(addresses: [String; 3]) -> Result<String, Box<dyn Error>> {
    let data = tempfile::tempdir()?;
    let mut nodes = BTreeMap::new();
    for (id, address) in (1..).zip(&addresses) {
        let members = (1..).zip(addresses.clone());
        let config = Config::new(id, members, data.path().join(id.to_string()));
        nodes.insert(address, Node::start(config, Machine::<Bank>::default())?);
    }
    for node in nodes.values() {
        assert!(node.wait_until_bootstrapped(Duration::from_secs(60)));
    }

    let bank = Client::<Bank>::connect(&addresses)?;
    bank.apply(&Command::Deposit("ann".into(), 100))??;
    let leader = bank.clerk().leader().ok_or("no leader")?;
    nodes[&leader].shutdown(); // To the others, this is a crash.
    bank.apply(&Command::Transfer("ann".into(), "bob".into(), 30))??;
    Ok(format!("{:?}", bank.query(&())?))
}

fn main() -> Result<(), Box<dyn Error>> {
    let addresses = [7101, 7102, 7103].map(|port| format!("127.0.0.1:{port}"));
    println!("{}", run(addresses)?);
    Ok(())
}
