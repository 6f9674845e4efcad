//! The options of `kvcli bench` and their validation.

use std::path::PathBuf;
use std::time::Duration;

use clap::{Parser, ValueEnum};

use super::load::{Kind, Mix};
use crate::client::WINDOW;

/// The most connections to each server that the option allows: a node accepts no more connections.
const MAX_CONNECTIONS: usize = 4096;
/// The most clients that the option allows. Each client has a session. This is half of the sessions
/// that a cluster keeps, so that other clients have room.
const MAX_CLIENTS: usize = 32_768;
/// How many requests all clients together may have in flight at most.
const MAX_IN_FLIGHT: usize = 65_536;
const MAX_VALUE: usize = 16 << 20;
const MAX_KEY: usize = 64 << 10;
const MAX_KEYS: u64 = 1_000_000_000;
const MAX_RATE: f64 = 10_000_000.0;

/// Generate load and measure throughput and latency.
///
/// By default, each client sends a request as soon as it has an answer: this finds the highest
/// throughput. With --rate, latency counts from when a request was due, so a pause of the cluster
/// shows in every request that it delays. Clients retry until --timeout, like those of the library.
///
/// The benchmark does not remove the keys that it writes.
#[derive(Clone, Debug, Parser)]
#[command(name = "kvcli bench", after_help = AFTER_HELP)]
pub struct Args {
    /// Number of clients, each with its own session
    #[arg(short, long, value_name = "N", default_value_t = 1)]
    pub clients: usize,

    /// Connections per server, shared by the clients [default: one per client]
    #[arg(short = 'C', long, value_name = "N")]
    pub connections: Option<usize>,

    /// Give each client its own blocking thread and connection, which costs more CPU
    #[arg(long, conflicts_with_all = ["connections", "in_flight"])]
    pub threads: bool,

    /// Requests in flight per client
    #[arg(short = 'P', long, visible_alias = "pipeline", value_name = "N", default_value_t = 1)]
    pub in_flight: usize,

    /// Weights of the requests: put, append, get, delete, txn (four puts at once)
    #[arg(short, long, value_name = "KIND=WEIGHT,...", default_value = "put")]
    pub mix: Mix,

    /// Value size; also 4k, 1m
    #[arg(short, long, value_name = "BYTES", default_value = "128", value_parser = size)]
    pub value_size: usize,

    /// Key size
    #[arg(long, value_name = "BYTES", default_value = "16", value_parser = size)]
    pub key_size: usize,

    /// Number of keys; also 10k, 1m
    #[arg(short, long, value_name = "N", default_value = "10000", value_parser = count)]
    pub keys: u64,

    /// Key distribution
    #[arg(short, long, value_enum, value_name = "NAME", default_value = "uniform")]
    pub distribution: Distribution,

    /// Skew of the zipfian distribution, from 0 (uniform) to below 1
    #[arg(long, value_name = "THETA", default_value_t = 0.99, requires = "distribution")]
    pub theta: f64,

    /// Key prefix
    #[arg(long, value_name = "TEXT", default_value = "b")]
    pub prefix: String,

    /// How long to measure
    #[arg(short, long, value_name = "SECONDS", default_value = "10", value_parser = seconds)]
    pub seconds: Duration,

    /// How many requests to measure, instead of --seconds
    #[arg(short = 'n', long, value_name = "N", conflicts_with = "seconds", value_parser = count)]
    pub count: Option<u64>,

    /// Warm-up time before measuring
    #[arg(short, long, value_name = "SECONDS", default_value = "1", value_parser = seconds_or_none)]
    pub warm_up: Duration,

    /// Open loop: requests per second
    #[arg(short, long, value_name = "PER_SECOND")]
    pub rate: Option<f64>,

    /// Put every key once before measuring
    #[arg(long)]
    pub prefill: bool,

    /// Random seed for requests, keys and values
    #[arg(long, value_name = "N", default_value_t = 1)]
    pub seed: u64,

    /// Write the report as JSON; - replaces the text on standard output
    #[arg(long, value_name = "FILE")]
    pub json: Option<PathBuf>,

    /// Draw latency over time and by percentile into an SVG file
    #[arg(long, value_name = "FILE")]
    pub svg: Option<PathBuf>,
}

const AFTER_HELP: &str = "\
--cluster, --timeout and -o come before the word bench. With -o raw, the report is one line of
name=value words.

  kvcli bench -c 64 -m put=50,get=50 -k 1m --prefill

The longest gap is the longest time between two successes, of one client and of all: the pause that
a failing leader causes. Appends keep growing the values, so use enough keys.

Exit codes: 0 measured; 2 wrong usage; 3 no request succeeded; 130 Ctrl-C, after which the report is
still written.";

/// The key distribution.
#[derive(Clone, Copy, Debug, PartialEq, Eq, ValueEnum)]
pub enum Distribution {
    /// All keys are equally frequent.
    Uniform,
    /// A few keys are very frequent, most keys are rare.
    Zipfian,
}

impl Args {
    /// How many connections to each server the clients share: as many as asked for, but at most one
    /// for each client.
    pub fn lanes(&self) -> usize {
        self.connections.unwrap_or(MAX_CONNECTIONS).min(self.clients)
    }

    /// Checks that the options fit together.
    ///
    /// # Errors
    /// A message that names the options which contradict each other, or the limit that an option
    /// breaks.
    pub fn check(&self) -> Result<(), String> {
        let within = |name: &str, number: usize, most: usize| match number {
            0 => Err(format!("--{name} is at least 1")),
            number if number > most => Err(format!("--{name} is at most {most}")),
            _ => Ok(()),
        };
        within("clients", self.clients, MAX_CLIENTS)?;
        within("in-flight", self.in_flight, WINDOW as usize)?;
        within("connections", self.connections.unwrap_or(1), MAX_CONNECTIONS)?;
        if self.threads {
            within("clients with --threads", self.clients, MAX_CONNECTIONS)?;
        }

        let in_flight = self.clients * self.in_flight;
        if in_flight > MAX_IN_FLIGHT {
            return Err(format!(
                "{in_flight} requests would be in flight at once, and {MAX_IN_FLIGHT} is the most: \
                 --clients times --in-flight"
            ));
        }
        if in_flight.div_ceil(self.lanes()) > MAX_CONNECTIONS {
            return Err(format!(
                "one connection carries at most {MAX_CONNECTIONS} requests at once: use more \
                 --connections"
            ));
        }

        self.check_keys()?;
        match self.rate {
            Some(rate) if !(0.001..=MAX_RATE).contains(&rate) => {
                Err(format!("--rate is from 0.001 to {MAX_RATE} requests a second"))
            }
            _ => Ok(()),
        }
    }

    fn check_keys(&self) -> Result<(), String> {
        if self.value_size > MAX_VALUE {
            return Err(format!("--value-size is at most {MAX_VALUE} bytes"));
        }
        if self.key_size > MAX_KEY {
            return Err(format!("--key-size is at most {MAX_KEY} bytes"));
        }
        if self.keys == 0 || self.keys > MAX_KEYS {
            return Err(format!("--keys is from 1 to {MAX_KEYS}"));
        }

        let needed = self.prefix.len() + (self.keys - 1).max(1).ilog10() as usize + 1;
        if self.key_size < needed {
            return Err(format!(
                "{} keys that begin with {:?} need --key-size {needed} at least",
                self.keys, self.prefix
            ));
        }

        if self.distribution == Distribution::Zipfian && !(0.0..=0.9999).contains(&self.theta) {
            return Err("--theta is from 0 to 0.9999".into());
        }
        if self.count == Some(0) {
            return Err("--count is at least 1".into());
        }
        Ok(())
    }

    /// The options of the benchmark as JSON, for the report.
    pub fn describe(&self) -> serde_json::Value {
        let mix: Vec<String> = Kind::ALL
            .iter()
            .filter(|kind| self.mix.weight(**kind) > 0)
            .map(|kind| format!("{kind}={}", self.mix.weight(*kind)))
            .collect();
        serde_json::json!({
            "clients": self.clients,
            "connections": self.lanes(),
            "threads": self.threads,
            "in_flight": self.in_flight,
            "mix": mix.join(","),
            "value_size": self.value_size,
            "key_size": self.key_size,
            "keys": self.keys,
            "distribution": match self.distribution {
                Distribution::Uniform => "uniform".to_string(),
                Distribution::Zipfian => format!("zipfian {}", self.theta),
            },
            "seconds": self.count.is_none().then_some(self.seconds.as_secs_f64()),
            "count": self.count,
            "warm_up": self.warm_up.as_secs_f64(),
            "rate": self.rate,
            "seed": self.seed,
        })
    }
}

/// Reads a number with an optional suffix k, m or g, which multiplies it by the first, second or
/// third power of `base`: 1000 for counts, 1024 for bytes.
fn scaled(text: &str, base: u64) -> Result<u64, String> {
    let wrong = || format!("{text:?} is not a number: write 500, 10k or 1m");
    let (digits, power) = match text.chars().last() {
        Some('k' | 'K') => (&text[..text.len() - 1], 1),
        Some('m' | 'M') => (&text[..text.len() - 1], 2),
        Some('g' | 'G') => (&text[..text.len() - 1], 3),
        _ => (text, 0),
    };

    let number: u64 = digits.parse().map_err(|_| wrong())?;
    number.checked_mul(base.pow(power)).ok_or_else(wrong)
}

fn count(text: &str) -> Result<u64, String> {
    scaled(text, 1000)
}

fn size(text: &str) -> Result<usize, String> {
    let bytes = scaled(text, 1024).or_else(|why| parse_size::parse_size(text).map_err(|_| why))?;
    usize::try_from(bytes).map_err(|error| error.to_string())
}

fn seconds_or_none(text: &str) -> Result<Duration, String> {
    /// Bounds the memory of the time series, in seconds.
    const LONGEST: f64 = 24.0 * 3600.0;
    let with_unit = crate::util::input::duration(text, Duration::from_secs(1));
    let number = text.strip_suffix('s').unwrap_or(text).parse::<f64>();
    let number = number.or_else(|error| with_unit.map(|time| time.as_secs_f64()).ok_or(error));
    match number {
        Ok(number) if (0.0..=LONGEST).contains(&number) => Ok(Duration::from_secs_f64(number)),
        _ => Err(format!("{text:?} is not a number of seconds from 0 to {LONGEST}")),
    }
}

fn seconds(text: &str) -> Result<Duration, String> {
    match seconds_or_none(text)? {
        shortest if shortest < Duration::from_millis(1) => Err("at least 0.001 s".into()),
        seconds => Ok(seconds),
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    fn parsed(words: &[&str]) -> Result<Args, String> {
        let args = Args::try_parse_from([&["bench"], words].concat());
        let args = args.map_err(|error| error.to_string())?;
        args.check().map(|()| args)
    }

    #[test]
    fn the_option_definitions_are_consistent() {
        Args::command().debug_assert();
    }

    #[test]
    fn invalid_options_are_refused_with_the_reason() {
        for (words, part) in [
            (&["-c", "0"][..], "--clients is at least 1"),
            (&["-C", "0"], "--connections is at least 1"),
            (&["-P", "0"], "--in-flight is at least 1"),
            (&["-P", "513"], "--in-flight is at most 512"),
            (&["-c", "32768", "-P", "512"], "--clients times --in-flight"),
            (&["-c", "8192", "-C", "1"], "use more --connections"),
            (&["-c", "8192", "--threads"], "with --threads is at most"),
            (&["-c", "8", "-C", "1", "--threads"], "cannot be used with"),
            (&["-P", "8", "--threads"], "cannot be used with"),
            (&["-m", "put=0,get=0"], "sum to 0"),
            (&["-m", "scan"], "is not one of"),
            (&["-m", "put=-1"], "whole number"),
            (&["-k", "0"], "--keys is from 1"),
            (&["-k", "1m", "--key-size", "6"], "--key-size 7"),
            (&["-d", "zipfian", "--theta", "1"], "--theta"),
            (&["-s", "0"], "at least"),
            (&["-s", "1", "-n", "1"], "cannot be used with"),
            (&["-n", "0"], "--count is at least 1"),
            (&["--rate", "0"], "--rate"),
            (&["--rate", "NaN"], "--rate"),
            (&["-v", "1x"], "not a number"),
            (&["-v", "17m"], "--value-size is at most"),
        ] {
            let error = parsed(words).expect_err("nonsense");
            assert!(error.contains(part), "{words:?}: {error}");
        }
    }

    #[test]
    fn size_suffixes_are_binary_and_count_suffixes_are_decimal() {
        let args = parsed(&["-v", "4k", "-k", "10k", "-c", "3"]).unwrap();
        assert_eq!((args.value_size, args.keys), (4096, 10_000));
        assert_eq!(args.lanes(), 3);
        assert_eq!(parsed(&["-c", "3", "-C", "9"]).unwrap().lanes(), 3);
    }
}
