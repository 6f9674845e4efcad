//! Random grants, subscriptions and messages on three nodes, against a model of who hears whom.

use std::collections::{BTreeMap, BTreeSet};

use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use crate::common::processes::{Cluster, text};
use crate::common::resp::{Client, strings};
use crate::common::scaled;

const USERS: [&str; 3] = ["ann", "bob", "eve"];
const DATABASES: [u8; 2] = [0, 15];
/// The names of channels and of keys.
const NAMES: [&str; 3] = ["a", "ab", "b"];

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Grant {
    user: &'static str,
    right: &'static str,
    prefix: &'static str,
    database: Option<u8>,
}

/// The letter before `subscribe`, and the channel or pattern.
type Subscription = (&'static str, &'static str);

struct Connection {
    client: Client,
    user: &'static str,
    database: u8,
    /// The databases in which each subscription was made.
    subscriptions: BTreeMap<Subscription, BTreeSet<u8>>,
    inbox: Vec<Vec<String>>,
}

impl Connection {
    fn open(cluster: &Cluster, place: usize) -> Self {
        let user = USERS[place / 2];
        let mut client = Client::connect(cluster.address(place as u64 % 3 + 1));
        client.wait_for(&format!("HELLO 3 AUTH {user} secret"), "proto");
        assert!(client.ask("SSUBSCRIBE sync").starts_with('>'));
        Self { client, user, database: 0, subscriptions: BTreeMap::new(), inbox: Vec::new() }
    }

    /// Reads a reply, or puts a message into the inbox.
    fn read(&mut self) -> Option<String> {
        let reply = self.client.answer();
        if !reply.contains("message\r\n") {
            return Some(reply);
        }
        self.inbox.push(strings(&reply.replacen('>', "*", 1)));
        None
    }

    fn ask(&mut self, line: &str) -> String {
        self.client.send(line);
        loop {
            if let Some(reply) = self.read() {
                return reply;
            }
        }
    }
}

fn matches((_, name): Subscription, channel: &str) -> bool {
    name.strip_suffix('*').map_or(name == channel, |start| channel.starts_with(start))
}

fn message((kind, name): Subscription, channel: &str, text: &str) -> Vec<String> {
    let mut words = vec![format!("{kind}message")];
    words.extend((kind == "p").then(|| name.to_string()));
    words.extend([channel, text].map(String::from));
    words
}

/// The channels and texts of the notifications of a `SET`.
fn events(database: u8, key: &'static str) -> [(String, &'static str); 2] {
    [
        (format!("__keyspace@{database}__:{key}"), "set"),
        (format!("__keyevent@{database}__:set"), key),
    ]
}

fn administer(cluster: &Cluster, line: &str) {
    let mut command = cluster.cli();
    command.env("RAFTKV_NEW_PASSWORD", "secret");
    if !line.contains("add root") {
        command.envs([("RAFTKV_USER", "root"), ("RAFTKV_PASSWORD", "secret")]);
    }
    let output = command.args(line.split(' ')).output().unwrap();
    let error = text(&output.stderr);
    // Random grants overlap, so a revoked one can leave its access in place.
    assert!(
        output.status.success() || error.contains("the grant is revoked, but"),
        "{line}: {error}"
    );
}

struct World {
    cluster: Cluster,
    root: Client,
    random: ChaCha8Rng,
    grants: BTreeSet<Grant>,
    connections: Vec<Connection>,
    /// The messages that are due, each with the place of its connection.
    due: Vec<(usize, Vec<String>)>,
}

impl World {
    fn pick<T: Copy>(&mut self, choices: &[T]) -> T {
        choices[self.random.next_u32() as usize % choices.len()]
    }

    /// Whether one grant covers the name in all of these databases.
    fn may(&self, user: &str, right: &str, name: &str, databases: &[u8]) -> bool {
        self.grants.iter().any(|it| {
            it.user == user
                && [right, "write"].contains(&it.right)
                && name.starts_with(it.prefix)
                && databases.iter().all(|at| it.database.is_none_or(|own| own == *at))
        })
    }

    fn can_receive(&self, user: &str, subscription: Subscription, database: u8) -> bool {
        // Every user may read the channel and the keys `sync`.
        ["*", "__keyspace@15__:*", "__keyevent@15__:set"].contains(&subscription.1)
            || NAMES.into_iter().any(|name| {
                let is_notified = |at: u8| {
                    self.may(user, "read", name, &[at])
                        && events(at, name).iter().any(|it| matches(subscription, &it.0))
                };
                matches(subscription, name) && self.may(user, "read", name, &[database])
                    || DATABASES.into_iter().any(is_notified)
            })
    }

    /// The subscriptions that a connection reaches with a right on a channel.
    fn reached(&self, from: usize, right: &str, channel: &str) -> Vec<(usize, Subscription)> {
        let sender = &self.connections[from];
        let mut reached = Vec::new();
        for (place, receiver) in self.connections.iter().enumerate() {
            let passes = |database: &u8| {
                let both = [sender.database, *database];
                self.may(sender.user, right, channel, &both)
                    && self.may(receiver.user, "read", channel, &both)
            };
            for (subscription, databases) in &receiver.subscriptions {
                if matches(*subscription, channel) && databases.iter().any(passes) {
                    reached.push((place, *subscription));
                }
            }
        }
        reached
    }

    fn toggle(&mut self, grant: Grant) {
        let verb = if self.grants.insert(grant) {
            "grant"
        } else {
            self.grants.remove(&grant);
            "revoke"
        };
        let Grant { user, right, prefix, database } = grant;
        let option = database.map_or(String::new(), |it| format!(" --db {it}"));
        administer(&self.cluster, &format!("user {verb} {user} {right} {prefix}{option}"));
    }

    fn random_grant(&mut self) -> Grant {
        Grant {
            user: self.pick(&USERS),
            right: self.pick(&["read", "write", "write"]),
            prefix: self.pick(&["", "a", "a", "ab", "b"]),
            database: self.pick(&[None, Some(0), Some(15)]),
        }
    }

    /// Expects the end of the connections with a forbidden subscription, and waits until the
    /// cluster has the new counts.
    fn settle(&mut self) {
        for place in 0..self.connections.len() {
            let Connection { user, subscriptions, .. } = &self.connections[place];
            let is_allowed = subscriptions.iter().all(|(subscription, databases)| {
                databases.iter().all(|at| self.can_receive(user, *subscription, *at))
            });
            if !is_allowed {
                let new = Connection::open(&self.cluster, place);
                let old = std::mem::replace(&mut self.connections[place], new);
                assert_eq!(old.client.rest(), "");
            }
            self.connections[place].ask("SUNSUBSCRIBE sync");
            self.connections[place].ask("SSUBSCRIBE sync");
        }
    }

    fn subscribe(&mut self, place: usize) {
        let kind = self.pick(&["", "p", "s"]);
        let name = match kind {
            "p" => self.pick(&["*", "a*", "ab*", "b", "__keyspace@15__:*", "__keyspace@0__:a*"]),
            "s" => self.pick(&NAMES),
            _ => self.pick(&["a", "ab", "b", "__keyspace@0__:b", "__keyevent@15__:set"]),
        };
        let Connection { user, database, .. } = self.connections[place];
        let is_allowed = self.can_receive(user, (kind, name), database);
        let is_ending = self.pick(&[false, false, false, true]);
        let connection = &mut self.connections[place];
        if is_ending {
            connection.ask(&format!("{kind}unsubscribe {name}"));
            connection.subscriptions.remove(&(kind, name));
            return;
        }
        let reply = connection.ask(&format!("{kind}subscribe {name}"));
        let expected = if is_allowed { ">" } else { "-NOPERM" };
        assert!(reply.starts_with(expected), "{user} in {database}, {name}: {reply}");
        if is_allowed {
            connection.subscriptions.entry((kind, name)).or_default().insert(database);
        }
    }

    fn publish(&mut self, place: usize) {
        let kind = self.pick(&["", "", "s"]);
        let channel = self.pick(&NAMES);
        let way = self.pick(&["plain", "script", "transaction", "count"]);
        let right = if way == "count" { "read" } else { "write" };
        let mut reached = self.reached(place, right, channel);
        reached.retain(|(_, it)| it.0 == kind || it.0 == "p" && kind.is_empty() && way != "count");
        let sender = &mut self.connections[place];
        let line = format!("{kind}publish {channel} hello");
        let reply = match way {
            "plain" => sender.ask(&line),
            "script" => sender.ask(&format!("EVAL return(redis.call(unpack(ARGV))) 0 {line}")),
            "transaction" => {
                sender.ask("MULTI");
                sender.ask(&line);
                sender.ask("EXEC")
            }
            _ => sender.ask(&format!("PUBSUB {}numsub {channel}", kind.replace('s', "shard"))),
        };
        let Connection { user, database, .. } = *sender;
        let expected = if self.may(user, right, channel, &[database]) {
            format!(":{}\r\n", reached.len())
        } else {
            "NOPERM".into()
        };
        assert!(
            reply.contains(&expected),
            "{user} in {database}, {way} {line}: {reply}, not {expected}"
        );
        if way != "count" {
            self.due.extend(reached.iter().map(|(at, it)| (*at, message(*it, channel, "hello"))));
        }
    }

    fn set_key(&mut self) {
        let database = self.pick(&DATABASES);
        let key = self.pick(&NAMES);
        self.root.ask(&format!("SELECT {database}"));
        assert_eq!(self.root.ask(&format!("SET {key} v")), "+OK\r\n");
        for (place, receiver) in self.connections.iter().enumerate() {
            if !self.may(receiver.user, "read", key, &[database]) {
                continue;
            }
            for (channel, text) in events(database, key) {
                let for_events =
                    receiver.subscriptions.keys().filter(|it| it.1.starts_with("__key"));
                let matching = for_events.filter(|it| matches(**it, &channel));
                self.due.extend(matching.map(|it| (place, message(*it, &channel, text))));
            }
        }
    }

    /// Messages keep their order, so all earlier ones arrive before one on `sync`. Returns their
    /// number.
    fn check_messages(&mut self) -> usize {
        self.root.ask("SPUBLISH sync now");
        let mut received = Vec::new();
        for (place, connection) in self.connections.iter_mut().enumerate() {
            while connection.inbox.pop_if(|it| it[1] == "sync").is_none() {
                assert_eq!(connection.read(), None);
            }
            received.extend(connection.inbox.drain(..).map(|it| (place, it)));
        }
        self.due.sort_by_key(|(place, _)| *place);
        assert_eq!(received, std::mem::take(&mut self.due), "{:?}", self.grants);
        received.len()
    }

    /// Returns the number of delivered messages.
    fn round(&mut self) -> usize {
        let places = Vec::from_iter(0..self.connections.len());
        for step in 0..60 {
            let place = self.pick(&places);
            let database = self.pick(&DATABASES);
            self.connections[place].ask(&format!("SELECT {database}"));
            self.connections[place].database = database;
            match step {
                ..30 => self.subscribe(place),
                30..55 => self.publish(place),
                _ => self.set_key(),
            }
        }
        let delivered = self.check_messages();
        let held = Vec::from_iter(self.grants.iter().copied());
        for grant in [self.pick(&held), self.random_grant()] {
            self.toggle(grant);
            self.settle();
        }
        let place = self.pick(&places);
        let user = self.pick(&USERS);
        let connection = &mut self.connections[place];
        connection.user = user;
        connection.client.send(&format!("AUTH {user} secret"));
        // The connection may be closed before the reply.
        drop(connection.client.try_answer());
        self.settle();
        delivered
    }
}

#[test]
fn messages_and_counts_follow_the_grants_of_publisher_and_subscriber() {
    for seed in 0..scaled(1, 2) {
        println!("seed {seed}");
        let cluster = Cluster::start_newest(3, &[]);
        administer(&cluster, "user add root --admin");
        for user in USERS {
            administer(&cluster, &format!("user add {user} --read sync"));
        }
        let mut root = Client::connect(cluster.address(1));
        root.wait_for("AUTH root secret", "+OK");
        let mut world = World {
            connections: (0..6).map(|place| Connection::open(&cluster, place)).collect(),
            cluster,
            root,
            random: ChaCha8Rng::seed_from_u64(seed),
            grants: BTreeSet::new(),
            due: Vec::new(),
        };
        while world.grants.len() < 8 {
            let grant = world.random_grant();
            world.toggle(grant);
        }
        let delivered: usize = (0..scaled(2, 7)).map(|_| world.round()).sum();
        assert!(delivered > 10, "only {delivered} messages were delivered");
    }
}
