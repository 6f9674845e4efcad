//! Under generated resource limits, a node either says that the limit is too low, or survives its
//! clients. Low limits on memory and file sizes do not keep it from serving small requests.

use std::net::{SocketAddr, TcpStream};
use std::ops::Range;
use std::{env, fs, thread};

use raftkv::testkit::{free_addresses, scaled};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use crate::common::processes::Cluster;
use crate::common::resp::Client;
use crate::common::wait_until;

const MIB: u64 = 1 << 20;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Outcome {
    Refused,
    Warned,
    Survived,
}

struct Limit {
    /// Its names in `prlimit` and in `ulimit`.
    name: &'static str,
    option: &'static str,
    /// The first value is too low, and the last is enough.
    values: Range<u64>,
    if_too_low: Outcome,
    fills_store: bool,
}

impl Limit {
    /// Tries both ends of the range, and bisects it at random points: faults are likeliest just
    /// above the lowest accepted value.
    fn check(&self) {
        let seed = env::var("RAFTKV_SEED").map_or(1, |it| it.parse().unwrap());
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut values = self.values.clone();
        assert_eq!(self.run(values.start, values.start), self.if_too_low);
        assert_eq!(self.run(values.start, values.end), Outcome::Survived);
        for _ in 0..scaled(1, 4) {
            let value = values.start + random.next_u64() % (values.end - values.start);
            match self.run(value, value) {
                Outcome::Survived => values.end = value,
                outcome => {
                    assert_eq!(outcome, self.if_too_low);
                    values.start = value;
                }
            }
        }
    }

    fn run(&self, soft: u64, hard: u64) -> Outcome {
        let setting = format!("--{}={soft}:{hard}", self.name);
        println!("prlimit {setting}");
        let mut cluster = Cluster::not_started(1);
        let mut ports = free_addresses(2).unwrap();
        cluster.give(1, &["--admin-listen", &ports[0].to_string()]);
        cluster.give(1, &["--metrics-listen", &ports[1].to_string()]);
        cluster.give(1, &["--snapshot-log-bytes", "8MB", "--memory-limit", "4GiB"]);
        ports.push(cluster.address(1));
        cluster.run_under(1, &["prlimit", "--core=0", &setting]);
        if cluster.restart([1]).is_err() {
            let end = cluster.end(1).unwrap();
            let message = end.lines.concat();
            assert_eq!(end.status.code(), Some(2), "{message}");
            assert!(message.contains(self.option), "{message}");
            return Outcome::Refused;
        }
        let log = cluster.log(1);
        scopeguard::defer!(println!("{}", fs::read_to_string(&log).unwrap()));
        let mut client = cluster.redis(1);
        if cluster.node(1).lines().concat().contains(&format!("Raise it with `{}", self.option)) {
            assert_eq!(client.ask("SET small value"), "+OK\r\n");
            return Outcome::Warned;
        }
        if self.fills_store {
            exhaust_memory(&mut client, cluster.address(1));
        }
        let addresses = ports.iter().flat_map(|port| [port; 130]);
        let _silent: Vec<_> = addresses.map(|it| TcpStream::connect(it).unwrap()).collect();
        // More than one file of the log holds.
        let value = "x".repeat(4 << 20);
        for _ in 0..5 {
            assert_eq!(client.call(&["SET", "large", &value]), "+OK\r\n");
        }
        cluster.node(1).line("snapshot up to");
        let end = cluster.stop(1).unwrap();
        assert!(end.status.success());
        assert!(!end.lines.concat().contains("os error"));
        Outcome::Survived
    }
}

/// Sends large requests to a full store, and empties it afterwards.
fn exhaust_memory(client: &mut Client, address: SocketAddr) {
    let mut replies = (0..200).map(|key| client.ask(&format!("SETRANGE {key} 4000000 x")));
    assert!(replies.any(|it| it.starts_with("-OOM")));
    let value = "x".repeat(7_000_000);
    thread::scope(|scope| {
        for _ in 0..4 {
            scope.spawn(|| {
                let mut client = Client::connect(address);
                client.call(&["MSET", "a", &value, "b", &value]);
                client.send("MGET 1 2 3 4 5 6 7 8");
                // A node that is short of memory may close the connection.
                let _ = client.read();
            });
        }
        let script = "local t = {} for i = 1, 99 do t[i] = ('x'):rep(9e6 + i) end";
        assert!(client.eval(script, "0").starts_with('-'));
    });
    wait_until("the store stays full", || client.ask("FLUSHALL") == "+OK\r\n");
}

#[test]
fn a_limit_on_open_files_is_refused_or_survived() {
    let limit = Limit {
        name: "nofile",
        option: "ulimit -n",
        values: 16..256,
        if_too_low: Outcome::Refused,
        fills_store: false,
    };
    limit.check();
}

#[test]
fn a_limit_on_file_size_is_reported_or_survived() {
    let limit = Limit {
        name: "fsize",
        option: "ulimit -f",
        values: 32 * MIB..100_000_000,
        if_too_low: Outcome::Warned,
        fills_store: false,
    };
    limit.check();
}

#[test]
fn a_limit_on_stack_size_is_refused_or_survived() {
    let limit = Limit {
        name: "stack",
        option: "ulimit -s",
        values: MIB / 8..2 * MIB,
        if_too_low: Outcome::Refused,
        fills_store: false,
    };
    limit.check();
}

#[test]
fn a_limit_on_memory_for_data_is_reported_or_survived() {
    let limit = Limit {
        name: "data",
        option: "ulimit -d",
        values: 256 * MIB..512 * MIB,
        if_too_low: Outcome::Warned,
        fills_store: true,
    };
    limit.check();
}

#[test]
fn a_limit_on_memory_addresses_is_reported_or_survived() {
    let limit = Limit {
        name: "as",
        option: "ulimit -v",
        values: 512 * MIB..900 * MIB,
        if_too_low: Outcome::Warned,
        fills_store: true,
    };
    limit.check();
}
