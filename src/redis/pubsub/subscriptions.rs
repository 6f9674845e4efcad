//! Keeps the subscriptions of a node's clients, within their limits. No I/O.
//!
//! [`publish`] finds the subscribers of a message, and [`counters`] counts them for the cluster.

mod counters;
mod publish;

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::access;
use super::keyspace_events::KeyspaceEvents;
use super::trackers::Trackers;
use crate::kv::Revision;
use crate::kv::redis::state::subscribers::{self, Topic};
use crate::memory::{Claim, Pool};
use crate::redis::client::info::ClientInfo;
use crate::redis::errors::no_memory;
use crate::resp::Value;
use crate::resp::glob::Pattern;
use crate::resp::glob::index::{Anchor, PatternIndex};
use crate::users::channels::Subscriber;
use crate::users::{Principal, Users};

pub use counters::Counter;

/// One client may subscribe to this many bytes of channel names and patterns. The node reports each
/// name through the log, so every replica stores it.
pub const MAX_NAMES: usize = 1 << 20;

/// The bytes of memory for each subscription, for each name besides its text, and for each pattern
/// in the index.
const SUBSCRIPTION_BYTES: usize = 128;
const NAME_BYTES: usize = 768;
const INDEX_BYTES: usize = 384;
/// One client's names may take this fraction of the memory, even in a cluster without users.
const CLIENT_SHARE: usize = 4;

/// A pattern is unselective if this many others have each of its literal parts. A channel that has
/// such a part is matched against all of them, so their number is limited.
const SELECTIVE: usize = 16;
const MAX_UNSELECTIVE: usize = 1024;

/// How the channels of keyspace notifications begin.
const KEYSPACE: &[u8] = b"__key";

/// What a client subscribes to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name(pub Topic, pub Bytes);

/// All subscriptions on a node.
pub struct Subscriptions {
    clients: BTreeMap<u64, Client>,
    names: BTreeMap<Name, Subscribed>,
    patterns: PatternIndex<Name>,
    /// How many of the names [ask for keyspace notifications](Name::is_for_events).
    event_names: usize,
    /// The names of each unconfirmed unsubscription, by client id and command.
    departing: BTreeMap<(u64, u64), Vec<Name>>,
    events: KeyspaceEvents,
    pub trackers: Trackers,
    /// The counters of single subscribers, each with its room in the replicated counts.
    by_subscriber: BTreeMap<Counter, (usize, Claim)>,
    /// The counters that have changed since the last report.
    changed: BTreeSet<Counter>,
    edits: u64,
    /// The users against which all present subscriptions have been checked.
    reviewed: Users,
    memory: Pool,
    /// The room for this node's names in the replicated counts.
    countable: Pool,
    unselective: Pool,
}

/// A name with subscribers. Its claims are those of its first subscriber's user.
struct Subscribed {
    /// By client id.
    subscribers: BTreeMap<u64, Subscription>,
    /// Likewise the clients that have unsubscribed. They get messages until their confirmation.
    departing: BTreeMap<u64, Departing>,
    pattern: Option<(Arc<Pattern>, Anchor)>,
    memory: Claim,
    /// `None` if the subscribers get messages, but the cluster does not count them.
    counted: Option<Claim>,
    unselective: Option<Claim>,
}

#[derive(Default)]
struct Subscription {
    /// The revision after which its notifications start.
    after: Revision,
    /// See [`Subscriber::databases`].
    databases: u16,
    /// Whether its subscriber's counter includes it.
    is_counted: bool,
}

struct Departing {
    info: Arc<ClientInfo>,
    subscription: Subscription,
    /// The number of the command that has ended the subscription.
    command: u64,
}

struct Client {
    info: Arc<ClientInfo>,
    /// The principal for whom its subscriptions are counted.
    principal: Principal,
    names: BTreeSet<Name>,
    /// How many of them are shard channels, which are counted apart.
    shards: usize,
    text_bytes: usize,
    /// The memory of its names, whoever has claimed it.
    name_bytes: usize,
    /// The memory of its subscriptions.
    memory: Claim,
}

impl Name {
    /// Its length plus the approximate overhead of a subscription, in bytes.
    pub fn weight(&self) -> usize {
        self.1.len() + 128
    }

    fn is_for_events(&self) -> bool {
        self.0 != Topic::Shard && self.1.starts_with(KEYSPACE)
    }
}

pub fn too_many_names() -> Value {
    Value::error(format!("ERR a client can subscribe to {MAX_NAMES} bytes of names at most"))
}

impl Subscriptions {
    pub fn new(memory: Pool, events: KeyspaceEvents) -> Self {
        Self {
            clients: BTreeMap::new(),
            names: BTreeMap::new(),
            patterns: PatternIndex::default(),
            event_names: 0,
            departing: BTreeMap::new(),
            events,
            trackers: Trackers::default(),
            by_subscriber: BTreeMap::new(),
            changed: BTreeSet::new(),
            edits: 0,
            reviewed: Users::default(),
            memory,
            countable: Pool::fixed(subscribers::MAX_BYTES),
            unselective: Pool::fixed(MAX_UNSELECTIVE),
        }
    }

    /// The oldest revision after which a client needs changes; `None` without subscribers.
    pub fn after(&self) -> Option<Revision> {
        let names = self.names.values().flat_map(|subscribed| {
            let departing = subscribed.departing.values().map(|departing| &departing.subscription);
            subscribed.subscribers.values().chain(departing)
        });
        names.map(|subscription| subscription.after).chain(self.trackers.after()).min()
    }

    pub fn is_empty(&self) -> bool {
        self.names.is_empty() && self.trackers.is_empty()
    }

    /// The client's subscription count.
    pub fn count(&self, id: u64) -> usize {
        self.clients.get(&id).map_or(0, |client| client.names.len())
    }

    pub fn names(&self) -> impl Iterator<Item = &Name> {
        self.names.keys()
    }

    pub fn has(&self, name: &Name) -> bool {
        self.names.contains_key(name)
    }

    /// How often a subscription has begun, changed or ended.
    pub fn edits(&self) -> u64 {
        self.edits
    }

    /// The reply to a subscribe or an unsubscribe.
    fn confirm(&self, id: u64, topic: Topic, verb: &str, text: Value) -> Value {
        let (all, shards) =
            self.clients.get(&id).map_or((0, 0), |client| (client.names.len(), client.shards));
        let (letter, left) = match topic {
            Topic::Channel => ("", all - shards),
            Topic::Pattern => ("p", all - shards),
            Topic::Shard => ("s", shards),
        };
        Value::Push(vec![Value::text(format!("{letter}{verb}")), text, Value::count(left)])
    }

    /// Subscribes a client to what happens after revision `after`. Returns one reply per name, or
    /// one error and no new subscription.
    pub fn subscribe(
        &mut self,
        info: &Arc<ClientInfo>,
        names: Vec<Name>,
        after: Revision,
    ) -> Vec<Value> {
        let present = self.clients.get(&info.id).map_or(0, |client| client.text_bytes);
        if present + names.iter().map(|name| name.1.len()).sum::<usize>() > MAX_NAMES {
            return vec![too_many_names()];
        }

        let mut added = Vec::new();
        let mut confirmations = Vec::new();
        for name in &names {
            match self.add(info, name, after) {
                Ok(new) => added.extend(new),
                Err(error) => {
                    added.iter().for_each(|name| _ = self.remove(info.id, name));
                    return vec![error];
                }
            }
            confirmations.push(self.confirm(
                info.id,
                name.0,
                "subscribe",
                Value::Bulk(name.1.clone()),
            ));
        }
        self.changed.extend(added.into_iter().map(Counter::total));

        // The connection runs no `SELECT` before it has the confirmations.
        let selected = info.subscriber().databases;
        for name in &names {
            self.set_databases(info.id, name, |databases| databases | selected);
        }
        confirmations
    }

    /// Counts and authorizes a client's subscriptions for another principal.
    pub fn change_user(&mut self, id: u64, principal: Principal, users: &Users) {
        let Some(client) = self.clients.get(&id).filter(|client| client.principal != principal)
        else {
            return;
        };

        // Moves the subscriptions from the old principal's counters to the new one's.
        let names = client.names.clone();
        let old_databases =
            Vec::from_iter(names.iter().map(|name| self.set_databases(id, name, |_| 0)));
        self.clients.entry(id).and_modify(|client| client.principal = principal);
        for (name, databases) in names.iter().zip(old_databases) {
            self.set_databases(id, name, |_| databases.unwrap_or(0));
        }

        self.close_if_forbidden(id, users);
    }

    /// Disconnects the clients that have lost the permission for a subscription, as Redis does.
    /// They get the error when they subscribe again.
    pub fn review(&mut self, users: &Users) {
        if !self.reviewed.is_same(users) {
            self.reviewed = users.clone();
            for id in Vec::from_iter(self.clients.keys().copied()) {
                self.close_if_forbidden(id, users);
            }
        }
    }

    fn close_if_forbidden(&mut self, id: u64, users: &Users) {
        let client = &self.clients[&id];
        let allowed = client.names.iter().try_for_each(|name| {
            let subscriber = Subscriber {
                principal: client.principal,
                databases: self.names[name].subscribers[&id].databases,
            };
            access::allow(users, subscriber, name.0, &name.1)
        });
        if let Err(why) = allowed {
            client.info.conn.cut(&format!("its subscription is no longer allowed: {why}"));
            self.leave(id);
        }
    }

    /// Adds one subscription. Returns its name if it is new.
    fn add(
        &mut self,
        info: &Arc<ClientInfo>,
        name: &Name,
        after: Revision,
    ) -> Result<Option<Name>, Value> {
        let client = self.clients.get(&info.id);
        let principal = info.principal();
        if client.is_some_and(|client| client.names.contains(name)) {
            return Ok(None);
        }

        let room = (self.memory.maximum() / CLIENT_SHARE)
            .saturating_sub(client.map_or(0, |client| client.name_bytes));
        // All subscribers share one copy of the text.
        let (name, mut subscribed) = match self.names.remove_entry(name) {
            Some(known) => known,
            None => (name.clone(), self.create(name, principal)?),
        };

        let name_bytes = subscribed.memory.amount();
        let client = (name_bytes <= room).then(|| self.admit(info)).flatten();
        let result = client.ok_or_else(no_memory).map(|client| {
            client.names.insert(name.clone());
            *info.attrs.lock().subscriptions_of(name.0) += 1;
            client.text_bytes += name.1.len();
            client.name_bytes += name_bytes;
            client.shards += usize::from(name.0 == Topic::Shard);
            // A client that returns still gets the messages that were counted before it left.
            let earlier = subscribed.departing.remove(&info.id);
            let after = earlier.map_or(after, |departing| departing.subscription.after);
            subscribed
                .subscribers
                .insert(info.id, Subscription { after, ..Subscription::default() });
            Some(name.clone())
        });

        if result.is_ok() && subscribed.counted.is_none() {
            // Every replica compiles the pattern too, which may take more than its weight.
            let compiled = subscribed.pattern.as_ref().map_or(0, |pattern| pattern.0.memory());
            let weight = name.0.weight(name.1.len()).max(compiled);
            subscribed.counted = self.countable.claim_for(principal.user(), weight);
        }

        self.put_back(name, subscribed);
        result
    }

    /// Claims the memory of one more subscription of a client.
    fn admit(&mut self, info: &Arc<ClientInfo>) -> Option<&mut Client> {
        match self.clients.entry(info.id) {
            Entry::Occupied(client) => {
                let client = client.into_mut();
                client.memory.grow(SUBSCRIPTION_BYTES).then_some(client)
            }
            Entry::Vacant(place) => Some(place.insert(Client {
                memory: self.memory.claim_for(info.principal().user(), SUBSCRIPTION_BYTES)?,
                info: info.clone(),
                principal: info.principal(),
                names: BTreeSet::new(),
                shards: 0,
                text_bytes: 0,
                name_bytes: 0,
            })),
        }
    }

    /// Claims and indexes a name that has no subscribers. The result must be
    /// [put back](Self::put_back).
    fn create(&mut self, name: &Name, principal: Principal) -> Result<Subscribed, Value> {
        let pattern = (name.0 == Topic::Pattern).then(|| Pattern::new(&name.1).map(Arc::new));
        let pattern = pattern.transpose()?;
        let compiled = pattern.as_ref().map_or(0, |pattern| INDEX_BYTES + pattern.memory());
        let memory = self.memory.claim_for(principal.user(), NAME_BYTES + name.1.len() + compiled);
        let mut subscribed = Subscribed {
            subscribers: BTreeMap::new(),
            departing: BTreeMap::new(),
            pattern: None,
            memory: memory.ok_or_else(no_memory)?,
            counted: None,
            unselective: None,
        };

        if let Some(pattern) = pattern {
            let anchor = self.patterns.insert(pattern.clone(), name.clone());
            if self.patterns.sharing(anchor) > SELECTIVE {
                subscribed.unselective = self.unselective.claim_for(principal.user(), 1);
                if subscribed.unselective.is_none() {
                    self.patterns.remove(&pattern, anchor);
                    return Err(Value::error(
                        "ERR too many patterns on this node have the same literal text, or none: \
                         use fewer patterns, or more specific ones",
                    ));
                }
            }
            subscribed.pattern = Some((pattern, anchor));
        }

        self.event_names += usize::from(name.is_for_events());
        Ok(subscribed)
    }

    /// Keeps a name if it has subscribers, and otherwise undoes [`create`](Self::create).
    fn put_back(&mut self, name: Name, subscribed: Subscribed) {
        if !subscribed.subscribers.is_empty() || !subscribed.departing.is_empty() {
            self.names.insert(name, subscribed);
            return;
        }

        if let Some((pattern, anchor)) = &subscribed.pattern {
            self.patterns.remove(pattern, *anchor);
        }
        self.event_names -= usize::from(name.is_for_events());
    }

    /// Unsubscribes from `texts`, or from everything of that topic if empty. Returns the replies.
    /// The subscriptions are no longer counted, but get messages until they [depart](Self::depart).
    pub fn unsubscribe(&mut self, id: u64, topic: Topic, texts: &[Bytes]) -> Vec<Value> {
        let mut names: Vec<Name> = texts.iter().map(|text| Name(topic, text.clone())).collect();
        if names.is_empty() {
            let all = self.clients.get(&id).into_iter().flat_map(|client| &client.names);
            names.extend(all.filter(|name| name.0 == topic).cloned());
        }
        if names.is_empty() {
            return vec![self.confirm(id, topic, "unsubscribe", Value::Null)];
        }

        let unsubscribe_from = |name: Name| {
            self.begin_departure(id, &name);
            let removed = self.remove(id, &name);
            self.changed.extend(removed.map(Counter::total));
            self.confirm(id, topic, "unsubscribe", Value::Bulk(name.1))
        };
        names.into_iter().map(unsubscribe_from).collect()
    }

    fn begin_departure(&mut self, id: u64, name: &Name) -> Option<()> {
        let client = self.clients.get(&id)?;
        let name = client.names.get(name)?;
        let subscribed = self.names.get_mut(name)?;
        let subscription = Subscription { is_counted: false, ..*subscribed.subscribers.get(&id)? };

        let info = client.info.clone();
        let command = info.unconfirmed.next_command();
        subscribed.departing.insert(id, Departing { info, subscription, command });
        self.departing.entry((id, command)).or_default().push(name.clone());
        Some(())
    }

    /// Whether this command of a client has ended subscriptions that still get messages.
    pub fn is_departing(&self, id: u64, command: u64) -> bool {
        self.departing.contains_key(&(id, command))
    }

    pub fn has_departing(&self) -> bool {
        !self.departing.is_empty()
    }

    /// Stops the messages for the subscriptions that this command of a client has ended.
    pub fn depart(&mut self, id: u64, command: u64) {
        for name in self.departing.remove(&(id, command)).into_iter().flatten() {
            if let Some((name, mut subscribed)) = self.names.remove_entry(&name) {
                if let Entry::Occupied(departing) = subscribed.departing.entry(id)
                    && departing.get().command == command
                {
                    departing.remove();
                }
                self.put_back(name, subscribed);
            }
        }
    }

    /// Ends one subscription. Returns its name if it existed.
    fn remove(&mut self, id: u64, name: &Name) -> Option<Name> {
        self.set_databases(id, name, |_| 0)?;
        let client = self.clients.get_mut(&id)?;
        client.names.take(name)?;
        let (name, mut subscribed) = self.names.remove_entry(name)?;

        *client.info.attrs.lock().subscriptions_of(name.0) -= 1;
        client.text_bytes -= name.1.len();
        client.name_bytes -= subscribed.memory.amount();
        client.shards -= usize::from(name.0 == Topic::Shard);
        drop(client.memory.split_off(SUBSCRIPTION_BYTES));
        if client.names.is_empty() {
            self.clients.remove(&id);
        }

        subscribed.subscribers.remove(&id);
        self.put_back(name.clone(), subscribed);
        Some(name)
    }

    /// Ends all subscriptions of a client, and its tracking.
    pub fn leave(&mut self, id: u64) {
        let names = self.clients.get(&id).map(|client| client.names.clone());
        for name in names.into_iter().flatten() {
            let removed = self.remove(id, &name);
            self.changed.extend(removed.map(Counter::total));
        }
        self.trackers.remove(id);
    }

    /// Disconnects the clients that have a subscription from before this revision.
    pub fn close_subscribers(&mut self, revision: Revision, why: &str) {
        let all = self.names.values().flat_map(|subscribed| &subscribed.subscribers);
        let older = all.filter(|(_, subscription)| subscription.after < revision);
        for id in older.map(|(id, _)| *id).collect::<BTreeSet<_>>() {
            self.clients[&id].info.conn.cut(why);
            self.leave(id);
        }

        let departing = self.names.values().flat_map(|subscribed| subscribed.departing.values());
        for departing in departing.filter(|departing| departing.subscription.after < revision) {
            departing.info.conn.cut(why);
        }
    }

    /// Disconnects the tracking clients.
    pub fn close_trackers(&mut self, why: &str) {
        for tracker in std::mem::take(&mut self.trackers).all() {
            tracker.close(why);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_channel_or_pattern_that_begins_with_the_prefix_of_events_asks_for_them() {
        for (text, expected) in [
            ("", false),
            ("*", false),
            ("__ke*", false),
            ("*__key*", false),
            ("__KEY*", false),
            ("__key", true),
            ("__key*__:*", true),
            ("__keyevent@0__:set", true),
        ] {
            let asks = |topic| Name(topic, text.into()).is_for_events();
            let topics = [Topic::Channel, Topic::Pattern, Topic::Shard];
            assert_eq!(topics.map(asks), [expected, expected, false], "{text}");
        }
    }

    #[test]
    fn a_client_subscribes_to_exactly_one_mib_of_names_and_an_unsubscription_makes_room() {
        let mut node = crate::testkit::RedisNode::new(crate::kv::Limits::default()).unwrap();
        let client = node.connect().unwrap();
        let mut accepts = |command: &str, name: &str| {
            let [command, name] =
                [command, name].map(|word| format!("${}\r\n{word}\r\n", word.len()));
            node.send(client, format!("*2\r\n{command}{name}").as_bytes());
            node.run();
            node.receive(client).unwrap().starts_with(b"*3\r\n")
        };
        // These leave room for 32 bytes.
        for number in 0..32 {
            assert!(accepts("SUBSCRIBE", &format!("{number:032767}")), "name {number}");
        }
        assert!(!accepts("SUBSCRIBE", &"a".repeat(33)));
        assert!(accepts("SUBSCRIBE", &"a".repeat(31)));
        assert!(accepts("SUBSCRIBE", "b"));
        assert!(!accepts("SUBSCRIBE", "c"));
        assert!(accepts("UNSUBSCRIBE", "b"));
        assert!(accepts("SUBSCRIBE", "c"));
    }
}
