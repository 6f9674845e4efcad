//! Runs one test on the store and on an embedded state, a bank.

use std::collections::BTreeMap;
use std::env;
use std::process::exit;
use std::time::Duration;

use bytes::Bytes;
use raftkv::client::{Clerk, Error};
use raftkv::embed::{self, Machine, State};
use raftkv::kv::{Kv, Limits};
use raftkv::machine::{At, StateMachine};
use raftkv::node::{Config, Node, parse_members};
use serde::{Deserialize, Serialize};

/// Declares the tests `NAME::store` and `NAME::bank` for a function that takes a [`Subject`].
macro_rules! on_store_and_bank {
    ($name:ident) => {
        mod $name {
            #[test]
            fn store() {
                super::$name::<raftkv::kv::Kv>();
            }

            #[test]
            fn bank() {
                super::$name::<$crate::common::subject::BankMachine>();
            }
        }
    };
}
pub(crate) use on_store_and_bank;

/// A command deposits one coin, with a reference.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Bank(BTreeMap<String, Account>);

#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Account {
    pub balance: u64,
    last_reference: Bytes,
}

pub type BankMachine = Machine<Bank>;

impl State for Bank {
    const NAME: &str = "bank";
    type Command = (String, Bytes);
    type Reply = u64;
    type Query = String;
    type Answer = Option<Account>;

    fn apply(&mut self, _: At, (name, reference): Self::Command) -> u64 {
        assert!(!name.is_empty(), "an account needs a name");
        let account = self.0.entry(name).or_default();
        account.balance += 1;
        account.last_reference = reference;
        account.balance
    }

    fn query(&self, name: String) -> Self::Answer {
        self.0.get(&name).cloned()
    }
}

pub trait Subject: StateMachine + Sized {
    const IS_BANK: bool;
    fn empty() -> Self;
}

impl Subject for Kv {
    const IS_BANK: bool = false;
    fn empty() -> Self {
        Kv::new(Limits::default())
    }
}

impl Subject for BankMachine {
    const IS_BANK: bool = true;
    fn empty() -> Self {
        Self::default()
    }
}

/// Writes and reads the keys of the store, or the references of the bank's accounts.
pub struct Client {
    bank: embed::Client<Bank>,
    is_bank: bool,
}

impl Client {
    pub fn new(clerk: Clerk, is_bank: bool) -> Self {
        let bank = clerk.into();
        Self { bank, is_bank }
    }

    pub fn clerk(&self) -> &Clerk {
        self.bank.clerk()
    }

    pub fn put(&self, key: impl Into<String>, value: impl AsRef<[u8]>) -> Result<(), Error> {
        let key: String = key.into();
        if !self.is_bank {
            return self.clerk().put(key, value);
        }
        let reference = Bytes::copy_from_slice(value.as_ref());
        self.bank.apply(&(key, reference)).map(drop)
    }

    pub fn get(&self, key: impl Into<String>) -> Result<Option<Bytes>, Error> {
        let key: String = key.into();
        if !self.is_bank {
            return self.clerk().get(key);
        }
        Ok(self.bank.query(&key)?.map(|it| it.last_reference))
    }
}

/// A script that runs this program as a node of the bank. It gets this program, then the command
/// line of a `kvnode`. The test that it names calls [`serve_bank_if_asked`].
pub const BANK_SCRIPT: &str = "shift; BANK_OPTIONS=$(printf '%s\\n' \"$@\") exec \"$0\" --nocapture \
    --exact processes::embedding::the_advice_for_a_lost_majority_works >/dev/null";

/// Under [`BANK_SCRIPT`], runs a node on the public API. Exits with 4 if it fails.
pub fn serve_bank_if_asked() {
    let Ok(options) = env::var("BANK_OPTIONS") else {
        return;
    };
    env_logger::init();
    // By default a limit on file sizes kills the process, instead of failing the write.
    signal_hook::flag::register(signal_hook::consts::SIGXFSZ, std::sync::Arc::default()).unwrap();
    let mut config = Config::new(0, [], "");
    let mut words = options.lines();
    while let Some(option) = words.next() {
        let mut value = || words.next().unwrap();
        match option {
            "--id" => config.id = value().parse().unwrap(),
            "--cluster" => config.members = parse_members(value()).unwrap(),
            "--data" => config.data = value().into(),
            "--election-ms" => {
                config.timing.election = Duration::from_millis(value().parse().unwrap())
            }
            "--reach" => config.reach = parse_members(value()).unwrap(),
            "--join" => config.join = value().split(',').map(String::from).collect(),
            "--listen" => config.listen = Some(value().into()),
            "--no-rejoin" => config.rejoins = false,
            "--scrub" => config.scrub = Some(Duration::from_secs(value().parse().unwrap())),
            other => panic!("the bank has no option {other}"),
        }
    }
    let node = Node::start(config, BankMachine::default()).unwrap_or_else(|error| {
        eprintln!("bank: {error}");
        exit(4)
    });
    let node = std::sync::Arc::new(node);
    let stopped = node.clone();
    let mut signals = signal_hook::iterator::Signals::new([signal_hook::consts::SIGTERM]).unwrap();
    std::thread::spawn(move || signals.forever().for_each(|_| stopped.shutdown()));
    if let Err(error) = node.wait() {
        eprintln!("bank: {error}");
        exit(4);
    }
    exit(0);
}
