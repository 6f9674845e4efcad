//! Ten thousand unauthenticated connections at once: they send nothing, or begin a TLS handshake
//! and stop, or send a byte each second. Existing clients are served, new clients get in, and the
//! node's memory is bounded.
//!
//! With `--nocapture` the test prints latency and memory for each case. Latency depends on what
//! else the machine runs, so a test in `net` checks the order of service instead.

use std::fs;
use std::io::{ErrorKind, Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use crossbeam::channel::after;
use raftkv::client::Clerk;

use super::tls;
use crate::common::processes::Cluster;
use crate::common::{PATIENCE, is_optimised, require_sockets};

/// How many connections the flood keeps open.
const FLOOD_CONNECTIONS: usize = 10_000;

/// For how long clients are measured.
const SPAN: Duration = Duration::from_secs(4);

/// How long the flood waits before it services its connections again. It does not wait when the
/// table is measured; in a run of all tests it must leave CPU time for the others.
fn pause() -> Duration {
    if is_optimised() { Duration::ZERO } else { Duration::from_secs(1) }
}

/// What the flooding connections do.
#[derive(Clone, Copy, Debug)]
enum Manner {
    Nothing,
    Greeting,
    Drip,
}

/// The beginning of a greeting in TLS: the header of a record of 512 bytes, and some of them.
const GREETING: [u8; 12] = [22, 3, 1, 2, 0, 1, 0, 1, 252, 3, 3, 7];

/// Keeps the connections open until it is told to stop: one that the node has closed is reopened.
fn pester(address: SocketAddr, manner: Manner, open: &AtomicUsize, stop: &AtomicBool) {
    let connect = || {
        let mut socket = TcpStream::connect(address).ok()?;
        socket.set_nonblocking(true).ok()?;
        if matches!(manner, Manner::Greeting) {
            socket.write_all(&GREETING).ok()?;
        }
        Some(socket)
    };
    let mut sockets: Vec<Option<TcpStream>> = Vec::new();
    sockets.resize_with(FLOOD_CONNECTIONS, || None);
    let mut next_byte = Instant::now();
    while !stop.load(Ordering::Relaxed) {
        let drips = matches!(manner, Manner::Drip) && next_byte <= Instant::now();
        if drips {
            next_byte += Duration::from_secs(1);
        }
        for socket in &mut sockets {
            if stop.load(Ordering::Relaxed) {
                return;
            }
            let is_open = socket.as_mut().is_some_and(|socket| {
                let is_open = match socket.read(&mut [0; 64]) {
                    Ok(0) => false,
                    Ok(_) => true,
                    Err(error) => error.kind() == ErrorKind::WouldBlock,
                };
                is_open && (!drips || socket.write_all(&GREETING[..1]).is_ok())
            });
            if !is_open {
                *socket = connect();
            }
        }
        open.store(sockets.iter().flatten().count(), Ordering::Relaxed);
        let _ = after(pause()).recv();
    }
}

/// How long clients waited, in milliseconds, and the memory of the node, in MiB.
struct Measured {
    /// One that is connected: the median, the 99th percentile, the longest.
    served: [f64; 3],
    /// A new one each time, until it has its answer.
    new: [f64; 3],
    memory: f64,
}

fn memory(cluster: &Cluster) -> f64 {
    let path = format!("/proc/{}/status", cluster.node(1).pid());
    let status = fs::read_to_string(path).unwrap();
    let line = status.lines().find(|line| line.starts_with("VmRSS:"));
    let kib = line.and_then(|line| line.split_whitespace().nth(1));
    kib.unwrap().parse::<f64>().unwrap() / 1024.0
}

fn summary(mut all: Vec<f64>) -> [f64; 3] {
    all.sort_by(f64::total_cmp);
    let at = |share: f64| all[((all.len() - 1) as f64 * share) as usize];
    [at(0.5), at(0.99), at(1.0)]
}

fn measure(cluster: &Cluster, served: &Clerk, new: impl Fn() -> Clerk) -> Measured {
    let timed = |call: &dyn Fn()| {
        let began = Instant::now();
        call();
        began.elapsed().as_secs_f64() * 1e3
    };
    let (mut of_served, mut of_new, mut most) = (Vec::new(), Vec::new(), 0.0_f64);
    let end = Instant::now() + SPAN;
    while Instant::now() < end {
        for _ in 0..20 {
            of_served.push(timed(&|| served.put("k", "v").unwrap()));
        }
        of_new.push(timed(&|| drop(new().get("k").unwrap())));
        most = most.max(memory(cluster));
    }
    Measured { served: summary(of_served), new: summary(of_new), memory: most }
}

fn print(what: &str, measured: &Measured) {
    let times =
        |[median, most, longest]: [f64; 3]| format!("{median:.1} / {most:.1} / {longest:.0}");
    println!(
        "| {what} | {} | {} | {:.0} |",
        times(measured.served),
        times(measured.new),
        measured.memory
    );
}

#[test]
fn ten_thousand_unauthenticated_connections_do_not_block_clients() {
    let (cluster, dir) = tls::start(1, &[]);
    require_sockets(FLOOD_CONNECTIONS);
    let clerk = || tls::clerk(&cluster, &dir);
    let served = clerk();
    served.put("k", "v").unwrap();
    println!(
        "| flooding connections | a connected client puts | a new client gets | memory, MiB |"
    );
    let alone = measure(&cluster, &served, clerk);
    print("none", &alone);
    for manner in [Manner::Nothing, Manner::Greeting, Manner::Drip] {
        let (open, stop) = (AtomicUsize::new(0), AtomicBool::new(false));
        thread::scope(|scope| {
            scopeguard::defer!(stop.store(true, Ordering::Relaxed));
            scope.spawn(|| pester(cluster.address(1), manner, &open, &stop));
            let deadline = Instant::now() + PATIENCE;
            while open.load(Ordering::Relaxed) < FLOOD_CONNECTIONS * 9 / 10
                && Instant::now() < deadline
            {
                thread::yield_now();
            }
            let beside = measure(&cluster, &served, clerk);
            print(&format!("{manner:?}"), &beside);
            // A TLS session for each would take 70 MiB.
            assert!(beside.memory < alone.memory + 45.0, "{} MiB", beside.memory);
        });
    }
}

/// The log goes on in new files meanwhile, and snapshots are written. A node that cannot open the
/// next file of its log would have to stop.
#[test]
fn connections_do_not_exhaust_the_file_descriptors_that_the_log_needs() {
    const FILES: usize = 100;
    const VALUE: usize = 4 << 20;
    let cluster = Cluster::start_as(1, |cluster| {
        cluster.give(1, &["--snapshot-log-bytes", "1000000"]);
        let limited = format!("ulimit -n {FILES}; exec \"$0\" \"$@\"");
        cluster.run_under(1, &["bash", "-c", &limited]);
    });
    let clerk = cluster.clerk();
    clerk.put("k", "v").unwrap();
    let connect = |_| TcpStream::connect(cluster.address(1)).unwrap();
    let flood: Vec<TcpStream> = (0..2 * FILES).map(connect).collect();
    for number in 0..12 {
        clerk.put("large", vec![number; VALUE]).unwrap();
    }
    let lines = cluster.node(1).lines();
    let lacks = lines.iter().find(|line| line.contains("Too many open files"));
    assert_eq!(lacks, None);
    assert!(cluster.node(1).line("serves at most").contains("ulimit -n"));
    drop(flood);
}
