//! Histories of mixed pipelines and blocking pops at every node, while links fail and leaders
//! change. The simulator does not run the connections and batches of the Redis front end.
//!
//! Random pipelines of commands, transactions and scripts go to three real nodes, each of which
//! also has workers in `BLPOP` and `BLMOVE`. Some of them time out and reconnect. Meanwhile the
//! leader is isolated and re-elected, loses its replies, or transfers leadership.
//!
//! Each step must take effect once, in real-time order and in the order of its connection. Each
//! element must be delivered once, first in, first out. A run continues until every fault and every
//! kind of step has occurred.
//!
//! `RAFTKV_SEED` draws the pipelines, and `RAFTKV_HISTORY_SEEDS=n` runs more seeds. The timing of
//! threads differs between runs.

mod check;
mod clients;

use std::cell::RefCell;
use std::net::TcpListener;
use std::thread;
use std::time::Duration;

use raftkv::raft::{EntryId, Raft};
use raftkv::testkit::{Cable, Proxy, Quality, Way, free_addresses};

use crate::common::resp::strings;
use crate::common::{Nodes, wait_for, wait_until};
use clients::{KINDS, LARGE, Producer, STOP};

const NODES: usize = 3;
/// Each node has a worker for each of these. One with a socket timeout reconnects after it, and
/// leaves in `moved` what it has missed.
const POPS: [(&str, Option<Duration>); 3] = [
    ("BLPOP queue 0", None),
    ("BLPOP queue 0.2", None),
    ("BLMOVE queue moved LEFT RIGHT 0", Some(Duration::from_millis(150))),
];
/// The producers at each node.
const PRODUCERS: usize = 2;
/// The pipelines of each producer in a round.
const PIPELINES: usize = 3;
/// How often each fault must hit the requests of a run.
const HITS: usize = 2;
/// A run fails if it has not met every situation after this many rounds.
const MAX_ROUNDS: usize = 60;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Fault {
    /// The leader's traffic is lost until it is replaced. It is then elected again.
    Isolated,
    /// Likewise, but its traffic arrives in the end, after the retries of the same requests.
    Delayed,
    /// The leader executes forwarded requests, but its replies are lost.
    RepliesLost,
    /// The leadership is transferred.
    Transfer,
}

const FAULTS: [Fault; 4] = [Fault::Isolated, Fault::RepliesLost, Fault::Delayed, Fault::Transfer];

/// The connections that one node opens to another.
struct Link {
    from: usize,
    to: usize,
    cable: Cable,
    _proxy: Proxy,
}

struct Cluster {
    nodes: Nodes,
    links: Vec<Link>,
}

impl Cluster {
    fn start() -> Self {
        let links = RefCell::new(Vec::new());
        let nodes = Nodes::start_with(NODES, |config| {
            let own = config.id;
            for (id, address) in config.members.iter().filter(|(id, _)| **id != own) {
                let listener = TcpListener::bind(free_addresses(1).unwrap()[0]).unwrap();
                let cable = Cable::default();
                let proxy = Proxy::start(listener, address.parse().unwrap(), &cable, 0).unwrap();
                config.reach.insert(*id, proxy.address().to_string());
                links.borrow_mut().push(Link {
                    from: own as usize - 1,
                    to: *id as usize - 1,
                    cable,
                    _proxy: proxy,
                });
            }
        });
        let links = links.into_inner();
        Self { nodes, links }
    }

    fn last(&self, place: usize) -> EntryId {
        self.nodes.nodes[place].with_raft(Raft::last)
    }

    fn lost_chunks(&self) -> u64 {
        self.links.iter().map(|it| it.cable.counts().lost).sum()
    }

    fn disturb(&self, fault: Fault, leader: usize) {
        for link in self.links.iter().filter(|it| [it.from, it.to].contains(&leader)) {
            match fault {
                Fault::Isolated => link.cable.set(Quality::vanishing()),
                Fault::Delayed => link.cable.set(Quality::waiting()),
                Fault::RepliesLost if link.to == leader => {
                    link.cable.set_way(Way::Back, Quality::vanishing())
                }
                Fault::RepliesLost | Fault::Transfer => {}
            }
        }
    }

    /// Runs the producers during a fault. Returns whether the fault has hit their requests, which
    /// an unplanned election or a slow thread can prevent.
    fn round(&self, fault: Fault, producers: &mut [Producer]) -> bool {
        let leader = self.nodes.leader();
        let next = (leader + 1) % NODES;
        let lost_before = self.lost_chunks();
        self.disturb(fault, leader);
        let before = self.last(leader);
        thread::scope(|scope| {
            let threads = producers.iter_mut().map(|producer| {
                scope.spawn(move || (0..PIPELINES).for_each(|_| producer.run_pipeline()))
            });
            let threads: Vec<_> = threads.collect();
            let have_ended = || threads.iter().all(|it| it.is_finished());
            let has_hit = match fault {
                Fault::Isolated | Fault::Delayed => {
                    self.ask(next, "INCR other");
                    // No other node has received the entries since the cut, so they never commit.
                    self.last(leader) != before
                }
                Fault::RepliesLost => {
                    let is_lost = || self.lost_chunks() > lost_before;
                    wait_until("no reply is lost", || is_lost() || have_ended());
                    is_lost()
                }
                Fault::Transfer => {
                    let has_begun = || self.last(leader) != before;
                    wait_until("nothing is logged", || has_begun() || have_ended());
                    let is_busy = !have_ended();
                    self.nodes.make_leader(next);
                    is_busy
                }
            };
            for link in &self.links {
                link.cable.set(Quality::default());
            }
            if fault != Fault::Transfer {
                self.nodes.make_leader(leader);
            }
            has_hit
        })
    }

    /// Runs rounds until each fault has hit often enough, and each kind of step has succeeded.
    fn run_rounds(&self, producers: &mut [Producer]) {
        let mut hits = [0; FAULTS.len()];
        for fault in (0..FAULTS.len()).cycle().take(MAX_ROUNDS) {
            hits[fault] += usize::from(self.round(FAULTS[fault], producers));
            let has_succeeded = |kind: usize| producers.iter().any(|it| it.succeeded[kind] > 0);
            if hits.iter().all(|it| *it >= HITS) && (0..KINDS.len()).all(has_succeeded) {
                return;
            }
        }
        let succeeded: Vec<_> = producers.iter().map(|it| it.succeeded).collect();
        panic!("{FAULTS:?} hit {hits:?} times; successes by kind: {succeeded:?}");
    }

    /// Repeats a command until it gets no error.
    fn ask(&self, place: usize, command: &str) -> Vec<String> {
        let mut client = self.nodes.client(place);
        wait_for(|| match client.ask(command) {
            error if error.starts_with('-') => Err(error),
            reply => Ok(strings(&reply)),
        })
    }
}

fn run(seed: u64) {
    let cluster = Cluster::start();
    cluster.ask(0, "RPUSH journal first");
    cluster.ask(0, &format!("SETRANGE large {} x", LARGE - 1));
    let mut workers = Vec::new();
    let mut producers = Vec::new();
    for place in 0..NODES {
        let address = cluster.nodes.address(place);
        for (command, timeout) in POPS {
            workers.push(thread::spawn(move || clients::work(address, command, timeout)));
        }
        for _ in 0..PRODUCERS {
            let number = producers.len();
            let seed = seed.wrapping_mul(100).wrapping_add(number as u64);
            producers.push(Producer::new(cluster.nodes.client(place), number, seed));
        }
    }
    cluster.run_rounds(&mut producers);
    // A further push would wake a worker that has missed an element.
    wait_until("an element stays in the queue", || cluster.ask(0, "LLEN queue") == ["0"]);
    wait_until("a worker stays blocked", || {
        cluster.ask(0, &format!("RPUSH queue {STOP}"));
        workers.iter().all(|it| it.is_finished())
    });
    let pops: Vec<_> = workers.into_iter().flat_map(|it| it.join().unwrap()).collect();
    let steps: Vec<_> = producers.into_iter().flat_map(|it| it.steps).collect();
    let in_doubt = pops.iter().filter(|it| it.element.is_none()).count();
    println!("{} steps; {} pops, {in_doubt} of them in doubt", steps.len(), pops.len());
    check::journal(&steps, &cluster.ask(0, "LRANGE journal 0 -1"));
    check::queue(&steps, &pops, &cluster.ask(0, "LRANGE moved 0 -1"));
}

#[test]
fn pipelines_and_blocking_pops_keep_their_order_while_links_and_leaders_fail() {
    let variable = |name| std::env::var(name).map_or(1, |it| it.parse::<u64>().unwrap());
    for seed in (variable("RAFTKV_SEED")..).take(variable("RAFTKV_HISTORY_SEEDS") as usize) {
        println!("RAFTKV_SEED={seed}");
        run(seed);
    }
}

#[test]
fn idle_workers_that_reconnect_while_commits_pause_lose_no_job() {
    let cluster = Cluster::start();
    for place in 0..NODES {
        let queue = format!("jobs-{place}");
        cluster.ask(place, "INCR other");
        let mut producer = cluster.nodes.client(place);
        let workers = [(); 3].map(|()| {
            let mut worker = cluster.nodes.client(place);
            worker.send(&format!("BRPOP {queue} 0"));
            worker
        });
        producer.wait_for("INFO clients", "blocked_clients:3\r");
        for link in &cluster.links {
            link.cable.set(Quality::waiting());
        }
        producer.send(&format!("LPUSH {queue} a b c"));
        wait_until("the node still has a leader", || {
            !cluster.nodes.nodes[place].with_raft(Raft::hears_leader)
        });
        // As at a socket timeout. A pop in flight would keep the node from closing its side.
        for worker in workers {
            worker.finish();
            assert_eq!(worker.rest(), "");
        }
        for link in &cluster.links {
            link.cable.set(Quality::default());
        }
        assert_eq!(producer.answer(), ":3\r\n");
        for job in ["a", "b", "c"] {
            assert_eq!(cluster.ask(place, &format!("BRPOP {queue} 0")), [&queue, job]);
        }
    }
}
