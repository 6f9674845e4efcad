//! Puts load on a Redis as programs with blocking clients do: each client is a thread with a
//! connection of its own. The counterpart of `kvcli bench --threads`; `redis-benchmark` serves many
//! connections with one thread.
//!
//! ```console
//! $ cargo run --release --example redis_threads -- HOST:PORT put CLIENTS SECONDS KEYS    # or get
//! ```
//!
//! Keys have 16 bytes, values 128. The result is a line of `name=value` words.

use std::error::Error;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::{Duration, Instant};

type Failure = Box<dyn Error + Send + Sync>;

const VALUE: usize = 128;

fn main() -> Result<(), Failure> {
    let words: Vec<String> = std::env::args().skip(1).collect();
    let [address, kind, clients, seconds, keys] = &words[..] else {
        return Err("usage: HOST:PORT put|get CLIENTS SECONDS KEYS".into());
    };
    let (clients, keys): (u64, u64) = (clients.parse()?, keys.parse()?);
    let length = Duration::try_from_secs_f64(seconds.parse()?)?;
    let until = Instant::now() + length;
    let mut times = Vec::new();
    thread::scope(|scope| {
        let client = |seed| scope.spawn(move || client(address, kind == "put", seed, keys, until));
        let threads: Vec<_> = (1..=clients).map(client).collect();
        for thread in threads {
            times.extend(thread.join().map_err(|_| "a client panicked")??);
        }
        Ok::<(), Failure>(())
    })?;
    times.sort_unstable();
    let at = |percent: usize| {
        times
            .get(times.len() * percent / 100)
            .map_or(0, Duration::as_micros)
    };
    let (requests, rate) = (times.len(), times.len() as f64 / length.as_secs_f64());
    let (p50, p99) = (at(50), at(99));
    println!("throughput={rate:.0} requests={requests} p50_us={p50} p99_us={p99}");
    Ok(())
}

/// Sends one request after the other, and returns how long each has taken.
fn client(
    address: &str,
    sets: bool,
    seed: u64,
    keys: u64,
    until: Instant,
) -> Result<Vec<Duration>, Failure> {
    let mut stream = TcpStream::connect(address)?;
    stream.set_nodelay(true)?;
    let mut answers = BufReader::new(stream.try_clone()?);
    let (value, mut line) = ("v".repeat(VALUE), String::new());
    let (mut random, mut times) = (seed, Vec::new());
    loop {
        // Knuth's generator of 64 bits: its upper ones are random enough to spread keys.
        random = random
            .wrapping_mul(6364136223846793005)
            .wrapping_add(1442695040888963407);
        let key = format!("b{:015}", (random >> 33) % keys);
        let request = if sets {
            format!("*3\r\n$3\r\nSET\r\n$16\r\n{key}\r\n${VALUE}\r\n{value}\r\n")
        } else {
            format!("*2\r\n$3\r\nGET\r\n$16\r\n{key}\r\n")
        };
        let begun = Instant::now();
        if begun >= until {
            return Ok(times);
        }
        stream.write_all(request.as_bytes())?;
        line.clear();
        answers.read_line(&mut line)?;
        match line.trim_end() {
            "+OK" | "$-1" => {}
            "$128" => answers.read_exact(&mut [0; VALUE + 2])?,
            other => return Err(format!("unexpected reply: {other:?}").into()),
        }
        times.push(begun.elapsed());
    }
}
