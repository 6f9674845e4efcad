//! Command-line options.

use std::net::SocketAddr;
use std::time::Duration;

use bytes::Bytes;

use crate::Failure;

/// How long no address may take a connection before the load gives up, and how late an answer may
/// be without `timeout_ms`.
pub const PATIENCE: Duration = Duration::from_secs(10);

/// etcd itself takes requests of up to 1.5 MiB.
const MAX_VALUE: usize = 1 << 20;

/// How many keys a transaction writes.
pub const STEPS: u64 = 4;

/// What is asked of etcd.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// Linearizable reads of random keys.
    Get,
    /// Reads of all keys with their values, in one response.
    List,
    /// Writes of random keys.
    Put,
    /// Each key is written once, however long that takes.
    Fill,
    /// Writes of [`STEPS`] random keys in one transaction.
    Txn,
    /// Each client renews a lease of its own.
    Renew,
    /// All clients watch one key, which is put again once all have been notified.
    Watch,
    /// One client at the second address puts two keys, and waits for the event of the second.
    Event,
}

/// The load, as its options describe it.
#[derive(Debug)]
pub struct Plan {
    /// The servers, in the order in which they are tried.
    pub addresses: Vec<SocketAddr>,
    /// How many requests are in flight at once.
    pub clients: usize,
    /// How many connections the clients share; from 1 to `clients`.
    pub connections: usize,
    /// What the clients ask for.
    pub kind: Kind,
    /// How many keys there are.
    pub keys: u64,
    /// The load grants this many leases first, and attaches each written key to one of the leases.
    /// With 0, the keys have no lease and never expire.
    pub leases: u64,
    /// The value of every key.
    pub value: Bytes,
    /// How long the load is counted. Has no meaning for [`Kind::Fill`].
    pub seconds: f64,
    /// How many requests are due in a second, at fixed times; without it each client asks again as
    /// soon as it has an answer.
    pub rate: Option<f64>,
    /// How long the load runs before it is counted. Has no meaning for [`Kind::Fill`].
    pub warm_up: f64,
    /// An answer later than this counts as a failure of its connection.
    pub timeout: Duration,
    /// Whether the [minimal client](crate::minimal) sends the requests, instead of tonic.
    pub is_minimal: bool,
    /// Whether the connections are spread over all addresses, instead of going to the first.
    pub is_spread: bool,
}

impl Plan {
    /// Reads the words of the command line: the addresses, then `name=value` words.
    pub fn parse(mut words: impl Iterator<Item = String>) -> Result<Self, Failure> {
        let addresses = words.next().ok_or("expected HOST:PORT,...")?;
        let addresses: Result<_, _> = addresses.split(',').map(str::parse).collect();
        let mut plan = Plan {
            addresses: addresses?,
            clients: 1,
            connections: 0,
            kind: Kind::Put,
            keys: 10_000,
            leases: 0,
            value: value_of(128)?,
            seconds: 10.0,
            rate: None,
            warm_up: 1.0,
            timeout: PATIENCE,
            is_minimal: false,
            is_spread: false,
        };
        for word in words {
            let (name, value) = word.split_once('=').ok_or("options are name=value words")?;
            plan.set(name, value)?;
        }
        if plan.connections == 0 {
            plan.connections = plan.clients;
        }
        let is_time = |seconds: f64| (0.0..=1e6).contains(&seconds);
        let is_possible = plan.clients > 0
            && plan.connections <= plan.clients
            && plan.keys > 0
            && is_time(plan.seconds)
            && is_time(plan.warm_up)
            && plan.rate.is_none_or(|rate| (0.1..=1e7).contains(&rate));
        if !is_possible {
            return Err("an option is out of range".into());
        }
        let is_unary = matches!(plan.kind, Kind::Get | Kind::Put | Kind::Txn);
        if plan.is_minimal && (!is_unary || plan.rate.is_some()) {
            return Err("client=minimal runs get, put and txn, without a rate".into());
        }
        Ok(plan)
    }

    /// Chooses the node that a connection dials first, as an index into `addresses`. The benchmark
    /// lists the leader first, so index 1 is a follower.
    pub fn first_address(&self, connection: usize) -> usize {
        let index = match self.kind {
            Kind::Event => 1,
            _ if self.is_spread => connection,
            _ => 0,
        };
        index % self.addresses.len()
    }

    fn set(&mut self, name: &str, value: &str) -> Result<(), Failure> {
        match name {
            "clients" => self.clients = value.parse()?,
            "connections" => self.connections = value.parse()?,
            "client" if ["minimal", "tonic"].contains(&value) => {
                self.is_minimal = value == "minimal";
            }
            "spread" => self.is_spread = value.parse()?,
            "kind" => self.kind = kind(value)?,
            "keys" => self.keys = value.parse()?,
            "leases" => self.leases = value.parse()?,
            "value_size" => self.value = value_of(value.parse()?)?,
            "seconds" => self.seconds = value.parse()?,
            "rate" => self.rate = Some(value.parse()?),
            "warm_up" => self.warm_up = value.parse()?,
            "timeout_ms" => self.timeout = Duration::from_millis(value.parse()?),
            _ => return Err(format!("there is no option {name}").into()),
        }
        Ok(())
    }
}

fn value_of(size: usize) -> Result<Bytes, Failure> {
    if size > MAX_VALUE {
        return Err(format!("value_size {size} exceeds {MAX_VALUE}").into());
    }
    Ok(vec![b'x'; size].into())
}

fn kind(word: &str) -> Result<Kind, Failure> {
    match word {
        "get" => Ok(Kind::Get),
        "list" => Ok(Kind::List),
        "put" => Ok(Kind::Put),
        "fill" => Ok(Kind::Fill),
        "txn" => Ok(Kind::Txn),
        "renew" => Ok(Kind::Renew),
        "watch" => Ok(Kind::Watch),
        "event" => Ok(Kind::Event),
        _ => {
            let kinds = "get, list, put, fill, txn, renew, watch and event";
            Err(format!("{word} is none of {kinds}").into())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn parse(line: &str) -> Result<Plan, Failure> {
        Plan::parse(line.split(' ').map(str::to_owned))
    }

    #[test]
    fn options_change_what_they_name() {
        let plan = parse("127.0.0.1:1,127.0.0.1:2 kind=get clients=8 connections=2 timeout_ms=50");
        let plan = plan.expect("a command line");
        assert_eq!(plan.addresses.len(), 2);
        assert_eq!((plan.kind, plan.clients, plan.connections), (Kind::Get, 8, 2));
        assert_eq!(plan.timeout, Duration::from_millis(50));
    }

    #[test]
    fn each_client_has_a_connection_unless_told_otherwise() {
        assert_eq!(parse("127.0.0.1:1 clients=8").expect("a command line").connections, 8);
    }

    #[test]
    fn connections_go_to_the_first_address_unless_the_load_names_others() {
        for (options, expected) in
            [("kind=put", [0, 0, 0, 0]), ("spread=true", [0, 1, 2, 0]), ("kind=event", [1; 4])]
        {
            let plan = parse(&format!("127.0.0.1:1,127.0.0.1:2,127.0.0.1:3 {options}"));
            let plan = plan.expect("a command line");
            assert_eq!([0, 1, 2, 3].map(|number| plan.first_address(number)), expected);
        }
    }

    #[test]
    fn invalid_plans_are_refused() {
        for line in [
            "nowhere",
            "127.0.0.1:1 clients=0",
            "127.0.0.1:1 clients=2 connections=3",
            "127.0.0.1:1 kind=scan",
            "127.0.0.1:1 seconds=-1",
            "127.0.0.1:1 colour=red",
        ] {
            assert!(parse(line).is_err(), "{line}");
        }
    }
}
