//! Draws the next request and its key from a seed, so that a run can be repeated.

use std::fmt;
use std::str::FromStr;

use bytes::Bytes;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::args::{Args, Distribution};
use crate::kv::{Life, Op, Step, Transaction};

/// How many different values the writes have. All values are slices of one buffer of random bytes,
/// and each begins one byte after the one before. So the buffer is longer than a value by this many
/// bytes.
const VARIETY: usize = 4096;

/// How many steps a transaction has.
const STEPS: usize = 4;

/// The kinds of requests that the benchmark sends.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Put,
    Append,
    /// Reads a value, without an entry in the log.
    Get,
    Delete,
    /// Sets the values of [`STEPS`] keys in one transaction.
    Txn,
}

impl Kind {
    /// All kinds of requests, in the order of their numbers. An array with a value for each kind is
    /// indexed by this number.
    pub const ALL: [Kind; 5] = [Kind::Put, Kind::Append, Kind::Get, Kind::Delete, Kind::Txn];
}

impl fmt::Display for Kind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Kind::Put => "put",
            Kind::Append => "append",
            Kind::Get => "get",
            Kind::Delete => "delete",
            Kind::Txn => "txn",
        })
    }
}

/// The mix of requests: a weight for each kind, in proportion to how often it is drawn.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Mix([u32; Kind::ALL.len()]);

impl Mix {
    /// How often one kind of request is drawn, relative to the weights of the other kinds.
    pub fn weight(&self, kind: Kind) -> u32 {
        self.0[kind as usize]
    }

    fn total(&self) -> u64 {
        self.0.iter().map(|weight| u64::from(*weight)).sum()
    }

    fn draw(&self, random: &mut ChaCha8Rng) -> Kind {
        let mut left = below(random, self.total());
        let drawn = Kind::ALL.into_iter().find(|kind| {
            let weight = u64::from(self.weight(*kind));
            let found = left < weight;
            left = left.saturating_sub(weight);
            found
        });
        drawn.unwrap_or(Kind::Put)
    }
}

impl FromStr for Mix {
    type Err = String;

    /// Reads a mix such as `put=50,get=50`. A kind without a weight has the weight 1.
    fn from_str(text: &str) -> Result<Self, String> {
        let mut weights = [0; Kind::ALL.len()];
        for part in text.split(',') {
            let (name, weight) = part.trim().split_once('=').unwrap_or((part.trim(), "1"));
            let kind = Kind::ALL.into_iter().find(|kind| kind.to_string() == name);
            let kind = kind.ok_or_else(|| {
                format!("{name:?} is not one of put, append, get, delete and txn")
            })?;
            let weight = weight.parse::<u32>().ok().filter(|weight| *weight <= 1_000_000);
            weights[kind as usize] = weight
                .ok_or_else(|| format!("the weight of {name} is a whole number up to 1000000"))?;
        }

        let mix = Mix(weights);
        match mix.total() {
            0 => Err("the weights sum to 0: no request would be sent".into()),
            _ => Ok(mix),
        }
    }
}

/// A random number in `0..bound`; `bound` is not zero. Low numbers are slightly more frequent,
/// which does not matter here.
fn below(random: &mut ChaCha8Rng, bound: u64) -> u64 {
    ((u128::from(random.next_u64()) * u128::from(bound)) >> 64) as u64
}

/// Draws requests with random keys and values.
#[derive(Debug)]
pub struct Load {
    random: ChaCha8Rng,
    mix: Mix,
    keys: u64,
    zipf: Option<Zipf>,
    /// The text of a key. Its last digits are replaced for each request.
    key: Vec<u8>,
    prefix_len: usize,
    values: Bytes,
    value_size: usize,
    /// The number of the next key that [`Load::next_in_turn`] puts.
    turn: u64,
}

impl Load {
    pub fn new(args: &Args) -> Self {
        let mut random = ChaCha8Rng::seed_from_u64(args.seed);
        let mut values = vec![0; args.value_size + VARIETY];
        random.fill_bytes(&mut values);

        let mut key = vec![b'0'; args.key_size];
        key[..args.prefix.len()].copy_from_slice(args.prefix.as_bytes());

        Load {
            random,
            mix: args.mix,
            keys: args.keys,
            zipf: (args.distribution == Distribution::Zipfian)
                .then(|| Zipf::new(args.keys, args.theta)),
            key,
            prefix_len: args.prefix.len(),
            values: values.into(),
            value_size: args.value_size,
            turn: 0,
        }
    }

    /// Draws a request of a random kind for a random key. A get is meant as a read, without an
    /// entry in the log.
    pub fn next(&mut self) -> (Kind, Op) {
        let kind = self.mix.draw(&mut self.random);
        let key = match &self.zipf {
            Some(zipf) => zipf.draw(&mut self.random),
            None => below(&mut self.random, self.keys),
        };
        (kind, self.request(kind, key))
    }

    /// Creates a put of the next key that has not been put, in ascending order; `None` after the
    /// last key.
    pub fn next_in_turn(&mut self) -> Option<(Kind, Op)> {
        let key = self.turn;
        if key >= self.keys {
            return None;
        }
        self.turn += 1;
        Some((Kind::Put, self.request(Kind::Put, key)))
    }

    fn request(&mut self, kind: Kind, key: u64) -> Op {
        let key = self.key(key);
        match kind {
            Kind::Get => Op::Get { key },
            Kind::Delete => Op::Delete { key },
            Kind::Put => Op::Put { key, value: self.value() },
            Kind::Append => Op::Append { key, value: self.value() },
            Kind::Txn => {
                let others = (1..STEPS).map(|_| below(&mut self.random, self.keys));
                let others: Vec<u64> = others.collect();
                let others = others.into_iter().map(|other| self.key(other));
                let keys: Vec<Bytes> = std::iter::once(key).chain(others).collect();
                let puts = keys.into_iter().map(|key| Step::Put {
                    key,
                    value: self.value(),
                    life: Life::UntilDeleted,
                });
                Op::Transact(Transaction { then: puts.collect(), ..Transaction::default() })
            }
        }
    }

    fn key(&mut self, mut number: u64) -> Bytes {
        for digit in self.key[self.prefix_len..].iter_mut().rev() {
            *digit = b'0' + (number % 10) as u8;
            number /= 10;
        }
        Bytes::copy_from_slice(&self.key)
    }

    fn value(&mut self) -> Bytes {
        let start = below(&mut self.random, VARIETY as u64) as usize;
        self.values.slice(start..start + self.value_size)
    }
}

/// Draws numbers below `keys` from the zipfian distribution: the number of rank r is drawn about
/// r^-theta times as often as the one of rank 1. This is the generator of Gray et al., "Quickly
/// Generating Billion-Record Synthetic Databases".
#[derive(Debug)]
struct Zipf {
    keys: u64,
    theta: f64,
    alpha: f64,
    zeta: f64,
    eta: f64,
    /// The number of a key is its rank times this stride, modulo `keys`. The stride is coprime to
    /// `keys`, so every rank gets a different key, and frequent keys are not neighbours.
    stride: u64,
}

impl Zipf {
    fn new(keys: u64, theta: f64) -> Self {
        let zeta = |count: u64| -> f64 {
            // Add up at most this many terms. The rest of the sum is approximated by an integral.
            let exact = count.min(10_000_000);
            let sum: f64 = (1..=exact).map(|rank| (rank as f64).powf(-theta)).sum();
            let power = 1.0 - theta;
            sum + ((count as f64).powf(power) - (exact as f64).powf(power)) / power
        };
        let total = zeta(keys);
        let eta = (1.0 - (2.0 / keys as f64).powf(1.0 - theta)) / (1.0 - zeta(2) / total);

        let mut stride = (keys as f64 * 0.618_033_988_749) as u64 | 1;
        while gcd(stride, keys) != 1 {
            stride += 2;
        }
        Zipf { keys, theta, alpha: 1.0 / (1.0 - theta), zeta: total, eta, stride }
    }

    fn draw(&self, random: &mut ChaCha8Rng) -> u64 {
        let uniform = (random.next_u64() >> 11) as f64 / (1u64 << 53) as f64;
        let scaled = uniform * self.zeta;
        let rank = if scaled < 1.0 {
            0
        } else if scaled < 1.0 + 0.5f64.powf(self.theta) {
            1
        } else {
            let base = self.eta * uniform - self.eta + 1.0;
            (self.keys as f64 * base.powf(self.alpha)) as u64
        };

        let rank = u128::from(rank.min(self.keys - 1));
        ((rank * u128::from(self.stride)) % u128::from(self.keys)) as u64
    }
}

fn gcd(a: u64, b: u64) -> u64 {
    match b {
        0 => a,
        b => gcd(b, a % b),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    fn load(failures: &[&str]) -> Load {
        Load::new(&Args::parse_from([&["bench"], failures].concat()))
    }

    fn key_of(op: &Op) -> Bytes {
        match op {
            Op::Get { key } | Op::Put { key, .. } | Op::Append { key, .. } | Op::Delete { key } => {
                key.clone()
            }
            other => panic!("{other:?}"),
        }
    }

    #[test]
    fn the_same_seed_gives_the_same_requests() {
        let failures = ["-m", "put=3,append=2,get=4,delete=1", "-d", "zipfian"];
        let run = |seed: &str| {
            let mut load = load(&[&failures[..], &["--seed", seed]].concat());
            let drawn: Vec<_> = (0..50).map(|_| format!("{:?}", load.next())).collect();
            drawn
        };
        assert_eq!(run("7"), run("7"));
        assert_ne!(run("7"), run("8"));
    }

    #[test]
    fn operation_frequencies_match_their_weights() {
        let mut load = load(&["-m", "put=3,get=1"]);
        let gets = (0..10_000).filter(|_| load.next().0 == Kind::Get).count();
        assert!((2300..2700).contains(&gets), "{gets}");
    }

    #[test]
    fn keys_have_the_given_size_and_prefill_writes_each_once() {
        let mut load = load(&["-k", "250", "--key-size", "9", "--prefix", "k/"]);
        let mut keys = Vec::new();
        while let Some((Kind::Put, op)) = load.next_in_turn() {
            keys.push(key_of(&op));
        }
        assert_eq!((keys.len(), &keys[249][..]), (250, &b"k/0000249"[..]));
        keys.dedup();
        assert_eq!(keys.len(), 250);
    }

    fn counts(failures: &[&str]) -> Vec<usize> {
        let mut load = load(failures);
        let mut counts = vec![0; 100];
        for _ in 0..50_000 {
            let key = key_of(&load.next().1);
            let number = std::str::from_utf8(&key[1..]).unwrap().parse::<usize>();
            counts[number.unwrap()] += 1;
        }
        counts.sort_unstable_by(|a, b| b.cmp(a));
        counts
    }

    #[test]
    fn uniform_keys_are_equally_frequent() {
        let counts = counts(&["-k", "100"]);
        assert!(counts[0] < 2 * counts[99], "{counts:?}");
    }

    #[test]
    fn zipfian_key_frequencies_match_their_rank() {
        let counts = counts(&["-k", "100", "-d", "zipfian", "--theta", "0.99"]);
        // The sum of r^-0.99 over 100 ranks is 5.3, so the key of rank 1 gets 19 % of all requests.
        assert!((8500..10_500).contains(&counts[0]), "{counts:?}");
        let half = counts[0] as f64 / counts[1] as f64;
        assert!((1.8..2.2).contains(&half), "{counts:?}");
        assert!(counts[99] > 0, "{counts:?}");
    }

    #[test]
    fn the_distribution_works_with_few_keys() {
        for keys in ["1", "2", "3"] {
            let mut load = load(&["-k", keys, "-d", "zipfian"]);
            for _ in 0..100 {
                let key = key_of(&load.next().1);
                assert!(key[15] < b'0' + keys.parse::<u8>().unwrap(), "{key:?}");
            }
        }
    }
}
