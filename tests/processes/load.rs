//! Clients that append without a pause, and know what must be there in the end.

use std::net::SocketAddr;
use std::os::unix::fs::FileExt;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread::{self, JoinHandle};
use std::time::Duration;

use parking_lot::Mutex;
use raftkv::client::Clerk;

use crate::common::native::clerk_at;
use crate::common::processes::Cluster;
use crate::common::{PATIENCE, wait_for_count};

/// Stalls are measured in rounds of a thread that pauses for this long and then syncs a file. A
/// machine that withholds its disk or its CPUs from the nodes delays that thread as well.
const ROUND: Duration = Duration::from_millis(50);
/// Three seconds on an idle machine. `verify/tests/virtual/availability.rs` has tighter limits.
const STALL_ROUNDS: u64 = 60;

/// Each client appends the numbers from 1 on to a key of its own, the next one when the last one
/// is acknowledged.
pub struct Load {
    shared: Arc<SharedLoad>,
    clients: Vec<JoinHandle<u64>>,
}

#[derive(Default)]
struct SharedLoad {
    enough: AtomicBool,
    round: AtomicU64,
    /// The round of each acknowledgement.
    acknowledged: Mutex<Vec<u64>>,
}

impl Load {
    pub fn start(cluster: &Cluster, clients: usize) -> Self {
        Self::start_with(clients, || cluster.clerk())
    }

    /// Clients that know the cluster by these addresses.
    pub fn start_at(clients: usize, addresses: &[SocketAddr]) -> Self {
        let addresses: Vec<_> = addresses.iter().map(SocketAddr::to_string).collect();
        Self::start_with(clients, || clerk_at(addresses.clone(), PATIENCE))
    }

    fn start_with(clients: usize, clerk: impl Fn() -> Clerk) -> Self {
        let shared = Arc::new(SharedLoad::default());
        let clock = shared.clone();
        thread::spawn(move || clock.count_rounds());
        let clients = (0..clients)
            .map(|client| {
                let (clerk, shared) = (clerk(), shared.clone());
                thread::spawn(move || shared.append(&clerk, &key(client)))
            })
            .collect();
        Self { shared, clients }
    }

    /// Waits until so many more writes are acknowledged.
    pub fn await_more(&self, writes: usize) {
        let count = || self.shared.acknowledged.lock().len() as u64;
        wait_for_count("acknowledged writes", count() + writes as u64, count);
    }

    /// Lets each client end the write at hand. Returns what they have acknowledged.
    pub fn stop(mut self) -> Expected {
        self.shared.enough.store(true, Ordering::SeqCst);
        let clients = self.clients.drain(..);
        let written = clients.map(|client| client.join().unwrap()).collect();
        let rounds = std::mem::take(&mut *self.shared.acknowledged.lock());
        Expected { written, rounds }
    }
}

/// The threads of a failed test must not burden the other tests.
impl Drop for Load {
    fn drop(&mut self) {
        self.shared.enough.store(true, Ordering::SeqCst);
    }
}

impl SharedLoad {
    fn count_rounds(&self) {
        let file = tempfile::tempfile().unwrap();
        while !self.enough.load(Ordering::SeqCst) {
            thread::park_timeout(ROUND);
            file.write_all_at(b"x", 0).unwrap();
            file.sync_all().unwrap();
            self.round.fetch_add(1, Ordering::SeqCst);
        }
    }

    fn append(&self, clerk: &Clerk, key: &str) -> u64 {
        let mut number = 0;
        while !self.enough.load(Ordering::SeqCst) {
            number += 1;
            let result = clerk.append(key, format!("{number};"));
            result.unwrap_or_else(|error| panic!("{number} of {key}: {error}"));
            self.acknowledged.lock().push(self.round.load(Ordering::SeqCst));
        }
        number
    }
}

fn key(client: usize) -> String {
    format!("key-{client}")
}

/// What the clients have written.
pub struct Expected {
    /// How many numbers each client has appended; all are acknowledged.
    written: Vec<u64>,
    /// The round of each acknowledgement.
    rounds: Vec<u64>,
}

impl Expected {
    /// Every acknowledged number is there once, in its order, and no other.
    pub fn check(&self, clerk: &Clerk) {
        for (client, written) in self.written.iter().enumerate() {
            let expected: String = (1..=*written).map(|number| format!("{number};")).collect();
            let value = clerk.get(key(client)).unwrap().unwrap_or_default();
            assert_eq!(std::str::from_utf8(&value), Ok(&*expected), "{client}");
        }
    }

    /// Acknowledgements never paused for [`STALL_ROUNDS`].
    #[track_caller]
    pub fn check_no_stall(&self) {
        let gaps = self.rounds.windows(2).map(|pair| pair[1] - pair[0]);
        let gap = gaps.max().unwrap();
        println!("{} writes, longest gap {gap} rounds", self.rounds.len());
        assert!(gap < STALL_ROUNDS, "writes stalled for {gap} rounds");
    }
}
