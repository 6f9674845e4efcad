//! The state machine of blocked clients, on two nodes, against a model of the store.
//!
//! Requests, results and the feed are delayed independently. Leaders are lost, requests fail before
//! or after their execution, and feeds skip changes as after a snapshot.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use bytes::Bytes;
use raftkv::testkit::scaled;
use raftkv::testkit::waiters::{Change, Demand, Id, Outcome, Output, Wait, Waiters};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

/// How long after its timeout a client may wait for a request that reads its keys.
const GRACE: Duration = Duration::from_secs(4);
const LISTS: [&str; 3] = ["a", "b", "c"];
/// A stream with one group. Its readers are at the end of it when they arrive.
const STREAM: &str = "s";
/// The reply to `CLIENT UNBLOCK` and to readers. Elements count from 1.
const NO_ELEMENT: u64 = 0;

struct Client {
    node: usize,
    wait: Wait,
    deadline: Option<Duration>,
    /// For a reader, how many entries the stream had.
    position: u64,
    /// The clients of its node that were blocked when it arrived.
    ahead: Vec<Id>,
    is_blocked: bool,
    is_in_flight: bool,
    has_left: bool,
    taken: Option<u64>,
    is_in_doubt: bool,
    /// Whether a request of its own has read its keys.
    has_looked: bool,
}

#[derive(Default)]
struct Node {
    waiters: Waiters<u64>,
    has_leader: bool,
    /// Batches in flight. The flag marks a probe.
    requests: Vec<Vec<(Id, bool)>>,
    results: Vec<(Id, Outcome<u64>)>,
    /// How many changes the feed has delivered.
    delivered: usize,
}

#[derive(Default)]
struct Store {
    revision: u64,
    /// The elements of each list, and the entries that the group has not received.
    queues: BTreeMap<Bytes, VecDeque<u64>>,
    elements: u64,
    entries: u64,
    feed: Vec<(u64, Bytes, Change)>,
}

impl Store {
    fn len(&self, key: &Bytes) -> u64 {
        self.queues.get(key).map_or(0, |it| it.len() as u64)
    }

    fn push(&mut self, key: &Bytes) {
        self.elements += 1;
        let queue = self.queues.entry(key.clone()).or_default();
        queue.push_back(self.elements);
        let change = if key == STREAM {
            self.entries += 1;
            Change::Entry
        } else {
            Change::List(self.len(key))
        };
        self.feed.push((self.revision, key.clone(), change));
    }

    fn pop(&mut self, key: &Bytes) -> Option<u64> {
        let element = self.queues.get_mut(key)?.pop_front()?;
        if key != STREAM {
            let change = Change::List(self.len(key));
            self.feed.push((self.revision, key.clone(), change));
        }
        Some(element)
    }

    /// Whether the client's command would succeed.
    fn can_serve(&self, client: &Client) -> bool {
        match client.wait.demand {
            Demand::Entries => self.entries > client.position,
            _ => client.wait.keys.iter().any(|key| self.len(key) > 0),
        }
    }
}

struct World {
    random: ChaCha8Rng,
    now: Duration,
    store: Store,
    nodes: [Node; 2],
    clients: BTreeMap<Id, Client>,
    last_id: Id,
    received: BTreeSet<u64>,
    attempts: usize,
}

impl World {
    fn new(seed: u64) -> Self {
        let mut world = Self {
            random: ChaCha8Rng::seed_from_u64(seed),
            now: Duration::ZERO,
            store: Store::default(),
            nodes: Default::default(),
            clients: BTreeMap::new(),
            last_id: 0,
            received: BTreeSet::new(),
            attempts: 0,
        };
        world.settle();
        world
    }

    fn below(&mut self, limit: usize) -> usize {
        self.random.next_u32() as usize % limit
    }

    fn any_key(&mut self) -> Bytes {
        let place = self.below(LISTS.len() + 1);
        Bytes::from(*LISTS.get(place).unwrap_or(&STREAM))
    }

    /// A client makes its first attempt itself, unless others are blocked on its keys.
    fn arrive(&mut self, node: usize, wait: Wait, deadline: Option<Duration>) {
        self.last_id += 1;
        let competes = |other: &Client| {
            let shares_key = other.wait.keys.iter().any(|key| wait.keys.contains(key));
            other.node == node && other.is_blocked && other.wait.demand == wait.demand && shares_key
        };
        let ahead = self.clients.iter().filter(|(_, other)| competes(other));
        let client = Client {
            ahead: ahead.map(|(id, _)| *id).collect(),
            node,
            wait: wait.clone(),
            deadline,
            position: self.store.entries,
            is_blocked: false,
            is_in_flight: false,
            has_left: false,
            taken: None,
            is_in_doubt: false,
            has_looked: false,
        };
        let is_direct = client.ahead.is_empty() && !self.store.can_serve(&client);
        self.clients.insert(self.last_id, client);
        let mut unseen = None;
        if is_direct && self.nodes[node].has_leader {
            self.store.revision += 1;
            unseen = Some(self.store.revision);
            self.clients.get_mut(&self.last_id).unwrap().has_looked = true;
            // The feed may pass the client before it is queued.
            for _ in 0..self.below(2) {
                self.write();
                self.deliver(node, usize::MAX);
            }
        }
        self.nodes[node].waiters.block(self.last_id, wait, deadline, unseen);
    }

    fn arrive_at_random(&mut self, node: usize) {
        let mut keys = vec![self.any_key()];
        let demand = match self.below(3) {
            0 if keys[0] == STREAM => Demand::Entries,
            _ if keys[0] == STREAM => Demand::Group("group".into()),
            0 => {
                keys.push(LISTS[self.below(LISTS.len())].into());
                Demand::List
            }
            _ => Demand::List,
        };
        let timeout = Duration::from_millis(self.below(20) as u64);
        let deadline = (self.below(3) == 0).then_some(self.now + timeout);
        self.arrive(node, wait_for(keys, demand), deadline);
    }

    /// Other clients push or pop. They may share a log entry with the commands before.
    fn write(&mut self) {
        let key = self.any_key();
        for _ in 0..=self.below(3) {
            if self.below(4) == 0 {
                self.store.pop(&key);
            } else {
                self.store.push(&key);
            }
        }
    }

    fn attempt(&mut self, id: Id) -> Outcome<u64> {
        let (client, revision) = (&self.clients[&id], self.store.revision);
        let keys = client.wait.keys.clone();
        if !self.store.can_serve(client) {
            return Outcome::Empty(revision);
        }
        let (mut key, mut reply) = (keys[0].clone(), NO_ELEMENT);
        if client.wait.demand != Demand::Entries {
            self.check_order(id);
            key = keys.into_iter().find(|it| self.store.len(it) > 0).unwrap();
            reply = self.store.pop(&key).unwrap();
        }
        let earlier = self.clients.get_mut(&id).unwrap().taken.replace(reply);
        assert_eq!(earlier, None, "client {id} has taken two elements");
        Outcome::Served { revision, key, reply }
    }

    /// A client with several keys, or at its timeout, may take an element that arrives just then.
    fn check_order(&self, id: Id) {
        let client = &self.clients[&id];
        if client.wait.keys.len() > 1 || client.deadline.is_some_and(|at| at <= self.now) {
            return;
        }
        for ahead in &client.ahead {
            let is_waiting = self.clients.get(ahead).is_some_and(|it| it.taken.is_none());
            assert!(!is_waiting, "client {id} has overtaken client {ahead}");
        }
    }

    fn probe(&self, id: Id) -> Outcome<u64> {
        let keys = self.clients[&id].wait.keys.iter();
        let lists = keys.filter(|key| *key != STREAM);
        Outcome::Probed {
            unseen: self.store.revision,
            lengths: lists.map(|key| self.store.len(key)).collect(),
        }
    }

    /// Ends one of a node's requests. `fault` 1 loses the request, and 2 its response.
    fn execute(&mut self, node: usize, fault: usize) {
        if self.nodes[node].requests.is_empty() {
            return;
        }
        let place = self.below(self.nodes[node].requests.len());
        self.store.revision += 1;
        for (id, is_probe) in self.nodes[node].requests.remove(place) {
            let mut outcome = match fault {
                1 => Outcome::NotExecuted,
                _ if is_probe => self.probe(id),
                _ => self.attempt(id),
            };
            self.clients.get_mut(&id).unwrap().has_looked |= !matches!(fault, 1 | 2);
            if fault == 2 {
                self.clients.get_mut(&id).unwrap().is_in_doubt = !is_probe;
                outcome = Outcome::Unknown;
            }
            self.nodes[node].results.push((id, outcome));
        }
    }

    fn answer(&mut self, node: usize) {
        if !self.nodes[node].results.is_empty() {
            let place = self.below(self.nodes[node].results.len());
            let (id, outcome) = self.nodes[node].results.remove(place);
            self.clients.get_mut(&id).unwrap().is_in_flight = false;
            self.nodes[node].waiters.result(id, outcome);
        }
    }

    fn deliver(&mut self, node: usize, count: usize) {
        let node = &mut self.nodes[node];
        for (revision, key, change) in self.store.feed[node.delivered..].iter().take(count) {
            node.waiters.changed(*revision, 0, key, *change);
            node.delivered += 1;
        }
        // The feed has only complete log entries.
        self.store.revision += 1;
    }

    fn poll(&mut self, node: usize) {
        let mut batch = Vec::new();
        for output in self.nodes[node].waiters.poll() {
            match output {
                Output::Attempt { id, .. } => batch.push((id, false)),
                Output::Probe(id) => batch.push((id, true)),
                Output::Blocked(id) => self.clients.get_mut(&id).unwrap().is_blocked = true,
                Output::Reply(id, reply) => {
                    assert_eq!(self.end(id).taken.unwrap_or(NO_ELEMENT), reply);
                    assert!(reply == NO_ELEMENT || self.received.insert(reply));
                }
                Output::TimedOut(id) => {
                    let client = self.end(id);
                    assert!(client.deadline.is_some_and(|at| at <= self.now));
                    assert_eq!(client.taken, None, "client {id} has lost its element");
                    assert!(client.has_looked, "client {id} is told that unread keys are empty");
                }
                Output::Close(id) => {
                    let client = self.end(id);
                    let has_given_up = client.deadline.is_some_and(|at| at + GRACE <= self.now);
                    assert!(
                        client.is_in_doubt
                            || (client.has_left || has_given_up) && client.taken.is_none()
                    );
                }
                other => panic!("unexpected output: {other:?}"),
            }
        }
        for (id, is_probe) in &batch {
            let client = self.clients.get_mut(id).unwrap();
            assert!(!client.is_in_flight && !client.has_left);
            assert!(!client.is_in_doubt, "client {id} is in doubt");
            client.is_in_flight = true;
            self.attempts += usize::from(!is_probe);
        }
        if !batch.is_empty() {
            assert!(self.nodes[node].has_leader);
            self.nodes[node].requests.push(batch);
        }
        for (id, client) in self.clients.iter().filter(|(_, it)| it.node == node) {
            let grace = if client.is_blocked && client.has_looked && self.nodes[node].has_leader {
                Duration::ZERO
            } else {
                GRACE
            };
            let is_overdue = client.deadline.is_some_and(|at| at + grace <= self.now);
            assert!(client.is_in_flight || !is_overdue, "client {id} is overdue");
        }
    }

    fn end(&mut self, id: Id) -> Client {
        let client = self.clients.remove(&id).expect("a wait ends once");
        assert!(!client.is_in_flight, "client {id} has a request in flight");
        client
    }

    fn set_leader(&mut self, node: usize, has_leader: bool) {
        self.nodes[node].has_leader = has_leader;
        self.nodes[node].waiters.set_leader(has_leader);
    }

    fn interrupt(&mut self) {
        let id = self.last_id.saturating_sub(self.below(8) as u64);
        if let Some(client) = self.clients.get_mut(&id) {
            let waiters = &mut self.nodes[client.node].waiters;
            client.has_left |= id.is_multiple_of(2);
            if client.has_left {
                waiters.disconnect(id);
            } else {
                waiters.unblock(id, NO_ELEMENT);
            }
        }
    }

    fn step(&mut self) {
        let node = self.below(2);
        match self.below(40) {
            0..8 => self.arrive_at_random(node),
            8..12 => self.write(),
            12..19 => self.execute(node, 0),
            19 => {
                let fault = 1 + self.below(2);
                self.execute(node, fault);
            }
            20..30 => self.answer(node),
            30..35 => self.deliver(node, 2),
            35 => {
                self.store.revision += 1;
                self.nodes[node].delivered = self.store.feed.len();
                self.nodes[node].waiters.skip_to(self.store.revision);
            }
            36 => {
                let has_leader = self.below(3) > 0;
                self.set_leader(node, has_leader);
            }
            37 => self.interrupt(),
            38 if self.below(4) == 0 => self.now += Duration::from_secs(60),
            _ => self.now += Duration::from_millis(3),
        }
        if self.below(3) > 0 {
            self.nodes[node].waiters.time_out(self.now);
            self.poll(node);
        }
    }

    /// Runs without faults until nothing happens, and checks that no wake-up was lost.
    fn settle(&mut self) {
        for round in 0.. {
            assert!(round < 10_000, "the attempts do not end");
            for node in 0..2 {
                self.set_leader(node, true);
                self.execute(node, 0);
                self.answer(node);
                self.deliver(node, usize::MAX);
                self.nodes[node].waiters.time_out(self.now);
                self.poll(node);
            }
            let changes = self.store.feed.len();
            let is_idle = |it: &Node| {
                it.requests.is_empty() && it.results.is_empty() && it.delivered == changes
            };
            if self.nodes.iter().all(is_idle) {
                break;
            }
        }
        for (id, client) in &self.clients {
            assert!(!self.store.can_serve(client), "client {id} was not woken");
            assert!(client.is_blocked, "client {id} does not count as blocked");
        }
    }
}

fn wait_for(keys: Vec<Bytes>, demand: Demand) -> Wait {
    Wait { database: 0, keys, demand }
}

#[test]
fn waiters_lose_no_wake_up_and_are_served_once_and_in_order_under_faults() {
    let cases = std::env::var("RAFTKV_REDIS_CASES")
        .map_or(scaled(100, 500), |cases| cases.parse().unwrap());
    let mut received = 0;
    for seed in 0..cases {
        println!("seed {seed}");
        let mut world = World::new(seed);
        for _ in 0..8 {
            for _ in 0..world.below(60) {
                world.step();
            }
            world.settle();
        }
        received += world.received.len() as u64;
    }
    assert!(received > 10 * cases, "only {received} elements were served");
}

#[test]
fn one_element_costs_few_attempts_however_many_clients_wait() {
    let group = Demand::Group("group".into());
    for (key, demand, most) in [("a", Demand::List, 2), (STREAM, group, 3)] {
        let (mut world, key) = (World::new(0), Bytes::from(key));
        for client in 0..200 {
            world.arrive(client % 2, wait_for(vec![key.clone()], demand.clone()), None);
            world.settle();
        }
        for _ in 0..20 {
            world.attempts = 0;
            world.store.push(&key);
            world.settle();
            assert!((1..=most).contains(&world.attempts), "{}", world.attempts);
        }
    }
}
