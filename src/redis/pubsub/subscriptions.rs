//! Maps messages and key changes to subscribers. No I/O.
//!
//! Each change is published on two channels: `__keyspace@DB__:KEY` carries the event, and
//! `__keyevent@DB__:EVENT` carries the key.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::tracking::Tracking;
use crate::kv::Revision;
use crate::kv::feed::{Effect, Notice};
use crate::kv::redis::state::subscribers::Topic;
use crate::redis::client::info::ClientInfo;
use crate::resp::Value;
use crate::resp::glob::Pattern;
use crate::users::at_prefixes;

/// Limit on the [weight](Name::weight) of one client's channel names and patterns.
pub const MAX_NAMES: usize = 1 << 20;

/// What a client subscribes to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Name(pub Topic, pub Bytes);

/// All subscriptions on a node.
#[derive(Default)]
pub struct Subscriptions {
    clients: BTreeMap<u64, Client>,
    /// Subscribers by client id, each with the revision after which its notifications start.
    names: BTreeMap<Name, BTreeMap<u64, Revision>>,
    /// The subscribed patterns by their literal prefix, so that a channel is matched against few.
    patterns: BTreeMap<Bytes, BTreeMap<Name, Pattern>>,
    /// Tracking clients by id, each with the revision after which its invalidations start.
    trackers: BTreeMap<u64, (Revision, Arc<ClientInfo>, Arc<Tracking>)>,
    /// The names whose number of subscribers has changed since the last report.
    changed: BTreeSet<Name>,
}

struct Client {
    info: Arc<ClientInfo>,
    names: BTreeSet<Name>,
    /// How many of them are shard channels, which are counted apart.
    shards: usize,
    weight: usize,
}

impl Name {
    /// Its length plus the approximate overhead of a subscription, in bytes.
    pub fn weight(&self) -> usize {
        self.1.len() + 128
    }
}

pub fn too_many_names() -> Value {
    Value::error(format!(
        "ERR a client can subscribe to {MAX_NAMES} bytes of names at most"
    ))
}

impl Subscriptions {
    /// The oldest revision after which a client needs changes; `None` without subscribers.
    pub fn after(&self) -> Option<Revision> {
        let names = self.names.values().flat_map(BTreeMap::values);
        let trackers = self.trackers.values().map(|(after, ..)| after);
        names.chain(trackers).min().copied()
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

    pub fn subscribers(&self, name: &Name) -> usize {
        self.names.get(name).map_or(0, BTreeMap::len)
    }

    pub fn take_changed(&mut self) -> BTreeSet<Name> {
        std::mem::take(&mut self.changed)
    }

    /// The reply to a subscribe or an unsubscribe.
    fn confirm(&self, id: u64, (topic, verb): (Topic, &str), text: Value) -> Value {
        let (all, shards) = self
            .clients
            .get(&id)
            .map_or((0, 0), |it| (it.names.len(), it.shards));
        let (letter, left) = match topic {
            Topic::Channel => ("", all - shards),
            Topic::Pattern => ("p", all - shards),
            Topic::Shard => ("s", shards),
        };
        Value::Push(vec![
            Value::text(format!("{letter}{verb}")),
            text,
            Value::count(left),
        ])
    }

    /// Subscribes a client to what happens after revision `after`. Returns one reply per name.
    pub fn subscribe(
        &mut self,
        info: &Arc<ClientInfo>,
        names: Vec<Name>,
        after: Revision,
    ) -> Vec<Value> {
        let present = self.clients.get(&info.id).map_or(0, |client| client.weight);
        if present + names.iter().map(Name::weight).sum::<usize>() > MAX_NAMES {
            return vec![too_many_names()];
        }
        if let Err(error) = self.add_patterns(&names) {
            return vec![error];
        }
        let add = |name: Name| {
            let new = || Client {
                info: info.clone(),
                names: BTreeSet::new(),
                shards: 0,
                weight: 0,
            };
            let client = self.clients.entry(info.id).or_insert_with(new);
            if client.names.insert(name.clone()) {
                client.weight += name.weight();
                client.shards += usize::from(name.0 == Topic::Shard);
                self.names
                    .entry(name.clone())
                    .or_default()
                    .insert(info.id, after);
                self.changed.insert(name.clone());
            }
            self.confirm(info.id, (name.0, "subscribe"), Value::Bulk(name.1))
        };
        names.into_iter().map(add).collect()
    }

    /// Compiles the new patterns among `names`: all of them, or none if one is refused.
    fn add_patterns(&mut self, names: &[Name]) -> Result<(), Value> {
        let is_new = |name: &&Name| name.0 == Topic::Pattern && self.subscribers(name) == 0;
        let compile = |name: &Name| Ok((name.clone(), Pattern::new(&name.1)?));
        let new: Result<Vec<_>, Value> = names.iter().filter(is_new).map(compile).collect();
        for (name, pattern) in new? {
            self.patterns
                .entry(pattern.prefix())
                .or_default()
                .insert(name, pattern);
        }
        Ok(())
    }

    fn remove_pattern(&mut self, name: &Name) {
        if name.0 == Topic::Pattern
            && let Ok(pattern) = Pattern::new(&name.1)
            && let Entry::Occupied(mut alike) = self.patterns.entry(pattern.prefix())
        {
            alike.get_mut().remove(name);
            if alike.get().is_empty() {
                alike.remove();
            }
        }
    }

    /// Unsubscribes from `texts`, or from everything of that topic if empty. Returns the replies.
    pub fn unsubscribe(&mut self, id: u64, topic: Topic, texts: &[Bytes]) -> Vec<Value> {
        let mut names: Vec<Name> = texts.iter().map(|text| Name(topic, text.clone())).collect();
        if names.is_empty() {
            let all = self
                .clients
                .get(&id)
                .into_iter()
                .flat_map(|client| &client.names);
            names.extend(all.filter(|name| name.0 == topic).cloned());
        }
        if names.is_empty() {
            return vec![self.confirm(id, (topic, "unsubscribe"), Value::Null)];
        }
        let end = |name: Name| {
            self.remove(id, &name);
            self.confirm(id, (topic, "unsubscribe"), Value::Bulk(name.1))
        };
        names.into_iter().map(end).collect()
    }

    fn remove(&mut self, id: u64, name: &Name) {
        let Some(client) = self.clients.get_mut(&id) else {
            return;
        };
        let Some(name) = client.names.take(name) else {
            return;
        };
        client.weight -= name.weight();
        client.shards -= usize::from(name.0 == Topic::Shard);
        if client.names.is_empty() {
            self.clients.remove(&id);
        }
        if let Some(others) = self.names.get_mut(&name) {
            others.remove(&id);
            if others.is_empty() {
                self.names.remove(&name);
                self.remove_pattern(&name);
            }
        }
        self.changed.insert(name);
    }

    /// Ends all subscriptions of a client.
    pub fn leave(&mut self, id: u64) {
        let names = self.clients.get(&id).map(|client| client.names.clone());
        for name in names.into_iter().flatten() {
            self.remove(id, &name);
        }
        self.untrack(id);
    }

    /// Sends the client invalidations for changes after revision `after`.
    pub fn track(&mut self, info: Arc<ClientInfo>, tracking: Arc<Tracking>, after: Revision) {
        // A client that is already tracking still needs its undelivered changes.
        let after = self
            .trackers
            .get(&info.id)
            .map_or(after, |(first, ..)| *first);
        self.trackers.insert(info.id, (after, info, tracking));
    }

    pub fn untrack(&mut self, id: u64) {
        self.trackers.remove(&id);
    }

    /// The tracking clients that need the changes of `revision`.
    pub fn trackers(&self, revision: Revision) -> impl Iterator<Item = (&ClientInfo, &Tracking)> {
        let notified = self
            .trackers
            .values()
            .filter(move |(after, ..)| *after < revision);
        notified.map(|(_, info, tracking)| (&**info, &**tracking))
    }

    /// Ends all subscriptions, and returns the clients that had any.
    pub fn clear(&mut self) -> Vec<Arc<ClientInfo>> {
        let all = std::mem::take(self);
        self.changed = all
            .changed
            .into_iter()
            .chain(all.names.into_keys())
            .collect();
        let trackers = all.trackers.into_values().map(|(_, info, _)| info);
        all.clients
            .into_values()
            .map(|client| client.info)
            .chain(trackers)
            .collect()
    }

    /// The clients that have subscribed to this very name before a revision.
    pub fn listeners(
        &self,
        name: &Name,
        revision: Revision,
    ) -> impl Iterator<Item = &ClientInfo> + use<'_> {
        let all = self.names.get(name).into_iter().flatten();
        let notified = all.filter(move |(_, after)| **after < revision);
        notified.filter_map(|(id, _)| Some(&*self.clients.get(id)?.info))
    }

    /// Calls `deliver` with each subscriber whom a notice concerns, and its message.
    pub fn publish(&self, notice: &Notice, mut deliver: impl FnMut(&ClientInfo, &Value)) {
        let mut send = |topic, channel: Vec<u8>, text| {
            self.send(
                Name(topic, channel.into()),
                text,
                notice.revision,
                &mut deliver,
            )
        };
        let event: &[u8] = match notice.effect {
            _ if self.names.is_empty() => return,
            Effect::Message(text) => return send(Topic::Channel, notice.name.into(), text),
            Effect::ShardMessage(text) => return send(Topic::Shard, notice.name.into(), text),
            Effect::Ttl => return,
            Effect::Set => b"set",
            Effect::Deleted => b"del",
            Effect::Expired => b"expired",
            Effect::Changed(_, _, event) => event,
        };
        for (kind, of, text) in [
            ("keyspace", notice.name, event),
            ("keyevent", event, notice.name),
        ] {
            send(
                Topic::Channel,
                [format!("__{kind}@{}__:", notice.database).as_bytes(), of].concat(),
                text,
            );
        }
    }

    fn send(
        &self,
        channel: Name,
        text: &[u8],
        revision: Revision,
        deliver: &mut impl FnMut(&ClientInfo, &Value),
    ) {
        let patterns = at_prefixes(&self.patterns, &channel.1).flat_map(|(_, alike)| alike);
        let patterns =
            patterns.filter(|(_, it)| channel.0 == Topic::Channel && it.matches(&channel.1));
        let mut names: Vec<&Name> = patterns.map(|(name, _)| name).collect();
        names.extend(self.names.contains_key(&channel).then_some(&channel));
        names.sort();
        let text = if names.is_empty() {
            Value::Null
        } else {
            Value::copied(text)
        };
        for name in names {
            let start = match name.0 {
                Topic::Channel => vec![Value::text("message")],
                Topic::Shard => vec![Value::text("smessage")],
                Topic::Pattern => vec![Value::text("pmessage"), Value::Bulk(name.1.clone())],
            };
            let message =
                Value::Push([start, vec![Value::Bulk(channel.1.clone()), text.clone()]].concat());
            self.listeners(name, revision)
                .for_each(|client| deliver(client, &message));
        }
    }
}
