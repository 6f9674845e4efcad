//! An application that writes generated keys to its own database.

use std::sync::LazyLock;

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use crate::common::processes::Cluster;
use crate::common::resp::{Client, encoded};

/// Ways to build the key `K` from values `V`. Most applications store strings.
const BUILDS: &[&str] = &[
    "SET K V",
    "SET K V",
    "SET K V",
    "SET K V EX 90000",
    "APPEND K V;APPEND K V;APPEND K x",
    "SETRANGE K 10 V;SETBIT K 9 1",
    "SET source V;COPY source K",
    "EVAL return(redis.call('set',KEYS[1],ARGV[1])) 1 K V",
    "RPUSH K V V",
    "HSET K a V b 1",
    "HSET K a V;HEXPIRE K 90000 FIELDS 1 a",
    "SADD K V",
    "ZADD K 1 V",
    "XADD K * a V",
];

/// The allocator rounds 4,100 and 16,400 bytes up the most. From 64 KiB, strings can have pages.
const SIZES: &[usize] = &[1, 30, 260, 1100, 4100, 16_400, 17_900, 66_000, 270_000];

/// Values are parts of this, so that snapshots cannot compress them.
static NOISE: LazyLock<Vec<u8>> = LazyLock::new(|| {
    let mut bytes = vec![0; 1 << 20];
    ChaCha8Rng::seed_from_u64(0).fill_bytes(&mut bytes);
    bytes
});

pub fn pick<T: Copy>(random: &mut ChaCha8Rng, choices: &[T]) -> T {
    choices[random.next_u32() as usize % choices.len()]
}

#[derive(Clone, Copy, Debug)]
pub struct Shape {
    pub build: &'static str,
    pub value_bytes: usize,
}

impl Shape {
    pub fn draw(random: &mut ChaCha8Rng, least_bytes: usize) -> Self {
        let sizes = &SIZES[SIZES.partition_point(|it| *it < least_bytes)..];
        Self { build: pick(random, BUILDS), value_bytes: pick(random, sizes) }
    }
}

pub struct Application {
    pub database: u64,
    pub client: Client,
    /// The number of the next new key.
    pub keys: usize,
    prefix: String,
    noise_at: usize,
}

impl Application {
    pub fn connect(cluster: &Cluster, database: u64, key_bytes: usize) -> Self {
        let mut client = cluster.redis(1);
        assert_eq!(client.ask(&format!("SELECT {database}")), "+OK\r\n");
        Self { database, client, keys: 0, prefix: "k".repeat(key_bytes), noise_at: 0 }
    }

    /// Whether the next keys are the first of database 0. They should be strings, because the
    /// history shares no other values.
    pub fn starts_history(&self) -> bool {
        self.database == 0 && self.keys == 0
    }

    /// Adds up to `most` keys, or about half a megabyte. Returns a refusal, if there was one.
    pub fn add(&mut self, shape: Shape, has_ttl: bool, most: usize) -> Option<String> {
        let first = self.keys;
        self.keys += (500_000 / (shape.value_bytes + self.prefix.len())).min(most);
        let ttl = if has_ttl { ";EXPIRE K 90000" } else { "" };
        let recipe = format!("{}{ttl}", shape.build);
        self.run(&recipe, shape.value_bytes, first..self.keys)
    }

    /// Runs commands for each of the keys. Returns a refusal, if there was one.
    pub fn run(
        &mut self,
        recipe: &str,
        value_bytes: usize,
        keys: impl Iterator<Item = usize>,
    ) -> Option<String> {
        let commands = recipe.split(';').map(|it| Vec::from_iter(it.split(' ')));
        let commands = Vec::from_iter(commands);
        let mut refusal = None;
        for batch in Vec::from_iter(keys).chunks(1000) {
            let mut pipeline = Vec::new();
            for number in batch {
                let key = format!("{}{number}", self.prefix);
                self.noise_at = (self.noise_at + value_bytes) % (NOISE.len() - value_bytes);
                for command in &commands {
                    let words = command.iter().map(|word| match *word {
                        "K" => key.as_bytes(),
                        "V" => &NOISE[self.noise_at..][..value_bytes],
                        other => other.as_bytes(),
                    });
                    pipeline.extend_from_slice(&encoded(&Vec::from_iter(words)));
                }
            }
            self.client.write(&pipeline);
            for _ in 0..batch.len() * commands.len() {
                let reply = self.client.answer();
                if reply.starts_with('-') {
                    let is_at_quota = reply.contains("OOM") && !reply.contains("resident");
                    assert!(is_at_quota, "the cluster stops {recipe}: {reply}");
                    refusal = Some(reply);
                }
            }
        }
        refusal
    }
}
