//! Fills real nodes to their automatic quota with generated data, beside a watcher, backups,
//! verifications and changes of the settings. A seed draws the types, sizes and TTLs of keys, and
//! the quotas and policies of three databases. Whatever it draws:
//!
//! - the peak resident memory stays below the limit, also in a restart;
//! - a database within its reservation is never refused or evicted;
//! - a cache evicts, and never stops the cluster;
//! - a small store has small snapshots.
//!
//! | variable | default | meaning |
//! | --- | --- | --- |
//! | `RAFTKV_SEED` | 1 | the first of three seeds; the gate runs only that one |
//! | `RAFTKV_MEMORY_MIB` | 260 | each node's limit |
//! | `RAFTKV_MEMORY_NODES` | 1 | the number of nodes |
//! | `RAFTKV_BIN_DIR` | the test's build | the directory of `kvnode` |
//!
//! Other limits can draw millions of small keys, so use an optimised node for them. The release
//! tier runs three nodes of 512 MiB and one of 2 GiB. The gate's node has too small a quota to
//! reach its limit, so `cargo test --test fuzz sharing::` counts the allocations of a
//! defragmentation and of a loaded snapshot.

mod load;

use std::path::Path;
use std::{env, fs, io, thread};

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use crate::common::processes::{Cluster, text};
use crate::common::{STEADY, connect, scaled};
use load::{Application, Shape, pick};

const MIB: u64 = 1 << 20;
const SMALL_NODE_MIB: u64 = 260;

const ALL_KEYS: &[&str] = &["allkeys-lru", "allkeys-lfu", "allkeys-random"];
const VOLATILE: &[&str] = &["volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl"];

/// The size of the values in the database that stays within its reservation.
const PAGE: usize = 20_000;

fn variable(name: &str, default: u64) -> u64 {
    env::var(name).map_or(default, |it| it.parse().expect(name))
}

struct Nodes {
    cluster: Cluster,
    limit_mib: u64,
}

impl Nodes {
    fn start() -> Self {
        let limit_mib = variable("RAFTKV_MEMORY_MIB", SMALL_NODE_MIB);
        let cluster = Cluster::start_as(variable("RAFTKV_MEMORY_NODES", 1), |cluster| {
            for id in cluster.ids() {
                let options = format!(
                    "--memory-limit {limit_mib}MiB --verify-interval 23 --backup-interval 37 \
                     --backup-keep 1 --backup-archive-size 0 --election-ms {} --backup-dir",
                    STEADY.as_millis()
                );
                let backups = cluster.dir().join(format!("backups-{id}"));
                let options = options.split(' ').chain(backups.to_str());
                cluster.give(id, &Vec::from_iter(options));
                if let Some(directory) = env::var_os("RAFTKV_BIN_DIR") {
                    (**cluster).run(id, Path::new(&directory).join("kvnode"));
                }
            }
        });
        cluster.await_that("the automatic quota of the newest version", || {
            let status = cluster.status(1);
            status.cluster_version == status.max_version && status.gauge("quota_bytes") > Some(0)
        });
        Self { cluster, limit_mib }
    }

    fn gauge(&self, name: &str) -> u64 {
        self.cluster.status(1).gauge(name).unwrap_or(0)
    }

    /// Runs `kvcli`. The error is its message.
    fn cli(&self, line: &str) -> Result<(), String> {
        let output = self.cluster.run(&Vec::from_iter(line.split(' ')));
        println!("kvcli {line}: {}", output.status);
        let result = output.status.success().then_some(());
        result.ok_or_else(|| text(&output.stderr).to_string())
    }

    /// Reads all changes of database 0, until the node ends the watch or stops.
    fn watch(&self) {
        let address = self.cluster.address(1);
        let mut socket = connect(address);
        let request = format!("GET /watch?prefix=k HTTP/1.1\r\nHost: {address}\r\n\r\n");
        io::Write::write_all(&mut socket, request.as_bytes()).unwrap();
        let mut status = [0; 12];
        io::Read::read_exact(&mut socket, &mut status).unwrap();
        assert_eq!(text(&status), "HTTP/1.1 200");
        socket.set_read_timeout(None).unwrap();
        thread::spawn(move || io::copy(&mut socket, &mut io::sink()));
    }

    fn check_peaks(&self, after: &str) {
        let used = self.gauge("used_bytes") / MIB;
        let passes = self.gauge("defragmentations");
        for id in self.cluster.ids() {
            let peak = self.cluster.peak_mib(id);
            println!("{after}: {used} MiB used, {passes} passes, node {id} peaked at {peak} MiB");
            assert!(peak < self.limit_mib, "node {id} exceeds its memory limit");
        }
    }

    fn restart_last(&mut self) {
        let id = *self.cluster.ids().last().unwrap();
        let applied = self.cluster.status(1).applied;
        self.cluster.kill([id]).unwrap();
        self.cluster.restart([id]).unwrap();
        let has_caught_up = || self.cluster.status(id).applied >= applied;
        self.cluster.await_that("the node catches up", has_caught_up);
        self.check_peaks("a restart");
    }
}

/// Three applications, whose quotas add up to the automatic one.
struct Run<'a> {
    nodes: &'a Nodes,
    random: ChaCha8Rng,
    quota: u64,
    /// Stays within its reservation.
    steady: Application,
    /// Has no policy, and writes until it is refused.
    full: Application,
    cache: Application,
    /// `None` if the cache takes what the reservations leave.
    cache_quota: Option<u64>,
    cache_policies: &'static [&'static str],
}

impl<'a> Run<'a> {
    fn new(nodes: &'a Nodes, seed: u64) -> Self {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        // Only database 0 has a history, so three consecutive seeds give it to each application.
        let [steady, cache, full] = [0, 1, 2].map(|place| {
            let key_bytes = pick(&mut random, &[4, 80, 1000]);
            Application::connect(&nodes.cluster, (seed + place) % 3, key_bytes)
        });
        let quota = nodes.gauge("quota_bytes");
        let part = quota / 16;
        let cache_parts = match (full.database, cache.database) {
            (0, _) => 3,
            (_, 0) => 14,
            _ => pick(&mut random, &[7, 14]),
        };
        let cache_quota = pick(&mut random, &[None, Some(cache_parts * part)]);
        let cache_policies = pick(&mut random, &[ALL_KEYS, VOLATILE]);
        for (database, bytes, policies) in [
            (steady.database, Some(part), &["noeviction", "allkeys-lru"][..]),
            (full.database, Some((15 - cache_parts) * part), &["noeviction"][..]),
            (cache.database, cache_quota, cache_policies),
        ] {
            let size = bytes.map_or("off".to_string(), |it| it.to_string());
            let policy = pick(&mut random, policies);
            let line = format!("quota --db {database} {size} --policy {policy}");
            nodes.cli(&line).unwrap();
        }
        Self { nodes, random, quota, steady, full, cache, cache_quota, cache_policies }
    }

    /// The shape of most keys in a phase. Only an optimised node can be filled with small values.
    fn main_shape(&mut self, is_string: bool) -> Shape {
        let has_few_keys = scaled(true, self.nodes.limit_mib == SMALL_NODE_MIB);
        let mut shape = Shape::draw(&mut self.random, if has_few_keys { 16_000 } else { 0 });
        if is_string {
            shape.build = "SET K V";
        }
        println!("{shape:?}");
        shape
    }

    /// The shape of the next keys, and their greatest number.
    fn next_batch(&mut self, main: Shape) -> (Shape, usize) {
        match self.random.next_u32() % 8 {
            0 => (Shape::draw(&mut self.random, 0), 20),
            _ => (main, 2000),
        }
    }

    fn fill_steady(&mut self) {
        self.steady.keys = (self.quota / 16 * 9 / 10) as usize / (PAGE + 1200);
        assert_eq!(self.steady.run("SET K V", PAGE, 0..self.steady.keys), None);
    }

    fn check_steady(&mut self) {
        let keys = self.steady.keys;
        let refusal = self.steady.run("SET K V;DEL K", PAGE, keys..=keys);
        assert_eq!(refusal, None, "a database within its reservation is refused");
        let left = self.steady.client.ask("DBSIZE");
        assert_eq!(left, format!(":{keys}\r\n"), "a reservation is evicted");
    }

    fn fill_full(&mut self) {
        let main = self.main_shape(self.full.starts_history());
        let has_ttl = pick(&mut self.random, &[false, true]);
        loop {
            let (shape, most) = self.next_batch(main);
            if self.full.add(shape, has_ttl, most).is_some() {
                break;
            }
            self.check_steady();
            assert!(self.nodes.gauge("used_bytes") < 2 * self.quota);
        }
        self.nodes.check_peaks("a full database");
    }

    /// Writes until so many batches have caused evictions.
    fn fill_cache(&mut self, mut batches: u64) {
        let main = self.main_shape(self.cache.starts_history());
        let has_ttl = self.cache_policies == VOLATILE || pick(&mut self.random, &[false, true]);
        let gauge = format!("db{}_evicted_keys", self.cache.database);
        while batches > 0 {
            let before = self.nodes.cluster.status(1);
            assert!(before.gauge("used_bytes") < Some(2 * self.quota));
            let (shape, most) = self.next_batch(main);
            assert_eq!(self.cache.add(shape, has_ttl, most), None, "a cache is refused");
            self.check_steady();
            batches -= u64::from(self.nodes.gauge(&gauge) > before.gauge(&gauge).unwrap());
        }
        self.nodes.check_peaks("a full cache");
    }

    /// The cluster may refuse a setting. One that it accepts must keep the reservations.
    fn change_setting(&mut self) {
        let random = &mut self.random;
        let cache = self.cache.database;
        let quota = self.quota / 32 * pick(random, &[31, 32]);
        let history = pick(random, &[MIB, 16 * MIB + self.quota / 32]);
        let line = match random.next_u32() % 8 {
            0 => format!("quota {quota}"),
            1 => "quota auto".to_string(),
            2 => format!("quota --policy {}", pick(random, ALL_KEYS)),
            3 => format!("quota --db {cache} --policy {}", pick(random, self.cache_policies)),
            4 => {
                let most = self.cache_quota.unwrap_or(self.quota / 4);
                format!("quota --db {cache} {}", most / pick(random, &[1, 2]))
            }
            5 => format!("history {history}"),
            6 => "history default".to_string(),
            _ => {
                let line = format!("CONFIG SET maxmemory {}", pick(random, &[0, quota]));
                print!("{line}: {}", self.cache.client.ask(&line));
                return;
            }
        };
        if let Err(why) = self.nodes.cli(&line) {
            assert!(why.contains("quota"), "{why}");
        }
    }

    /// Refills the full database with keys whose usage a TTL doubles, and gives each a TTL.
    fn give_ttls_to_long_names(&mut self) {
        assert_eq!(self.full.client.ask("FLUSHDB"), "+OK\r\n");
        self.full = Application::connect(&self.nodes.cluster, self.full.database, 8000);
        let shape = Shape { build: "SET K V", value_bytes: 1 };
        while self.full.add(shape, false, 2000).is_none() {
            assert!(self.nodes.gauge("used_bytes") < 2 * self.quota);
        }
        self.full.run("EXPIRE K 80000", 0, 0..self.full.keys);
        self.check_steady();
        self.fill_cache(1);
    }

    fn play(mut self) {
        let batches = self.quota / (8 * MIB);
        if pick(&mut self.random, &[false, true]) {
            self.nodes.watch();
        }
        self.fill_steady();
        self.fill_full();
        self.fill_cache(batches);
        // TTLs may be refused here, but must not take the room of another database.
        self.full.run("EXPIRE K 80000", 0, 0..self.full.keys);
        self.check_steady();
        // Scattered deletions leave gaps that other sizes cannot use, so the node defragments.
        let step = pick(&mut self.random, &[2, 3, 8]);
        self.full.run("DEL K", 0, (0..self.full.keys).step_by(step));
        self.fill_full();
        if scaled(false, true) {
            self.nodes.cluster.back_up("full");
        }
        for _ in 0..scaled(1, 4) {
            self.change_setting();
            self.change_setting();
            self.fill_cache(batches);
        }
        // One seed in three, which keeps the gate's seed short.
        if self.steady.database == 0 {
            self.give_ttls_to_long_names();
        }
    }
}

#[test]
fn full_nodes_stay_within_their_memory_and_keep_every_reservation() {
    let first = variable("RAFTKV_SEED", 1);
    for seed in first..first + scaled(1, 3) {
        println!("RAFTKV_SEED={seed}");
        let mut nodes = Nodes::start();
        Run::new(&nodes, seed).play();
        nodes.restart_last();
    }
}

#[test]
fn a_small_store_has_small_snapshots_however_much_redis_clients_write() {
    let mut random = ChaCha8Rng::seed_from_u64(variable("RAFTKV_SEED", 1));
    let nodes = Nodes::start();
    let clerk = nodes.cluster.clerk();
    let mut pages = Application::connect(&nodes.cluster, 0, 4);
    let value_bytes = pick(&mut random, &[17_900, 66_000, 270_000]);
    let recipe = pick(&mut random, &["SET K V", "SET K V;EXPIRE K 900", "DEL K;APPEND K V"]);
    // Each round writes a megabyte, and the history may take a tenth of the memory.
    for round in 0..nodes.limit_mib / 8 {
        if round % 16 == 0 {
            clerk.put("leader", "a").unwrap();
        }
        assert_eq!(pages.run(recipe, value_bytes, 0..MIB as usize / value_bytes), None);
    }
    let bytes = fs::metadata(nodes.cluster.back_up("small")).unwrap().len();
    // The default history takes 16 MiB.
    assert!(bytes < 20 * MIB, "1 MiB of data has a snapshot of {bytes} bytes");
    nodes.check_peaks("a small store");
}
