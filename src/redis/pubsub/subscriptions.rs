//! Maps key changes to subscribers. No I/O.
//!
//! Each change is published on two channels: `__keyspace@0__:KEY` carries the event, and
//! `__keyevent@0__:EVENT` carries the key.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;

use super::tracking::Tracking;
use crate::kv::{Change, Changed, Revision};
use crate::redis::glob::Pattern;
use crate::redis::resp::value::Value;
use crate::users::at_prefixes;

/// Byte limit on one client's channel names and patterns, including [`NAME_OVERHEAD`].
const MAX_NAMES: usize = 1 << 20;
/// Approximate bookkeeping bytes per subscription.
const NAME_OVERHEAD: usize = 128;

/// What a client subscribes to.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Name {
    Channel(Bytes),
    Pattern(Bytes),
}

/// All subscriptions on a node. `T` is the caller's handle to a client.
pub struct Registry<T> {
    clients: BTreeMap<u64, Client<T>>,
    /// Subscribers by client id, each with the revision after which its notifications start.
    names: BTreeMap<Name, BTreeMap<u64, Revision>>,
    /// The subscribed patterns by their literal prefix, so that a change is matched against few.
    patterns: BTreeMap<Bytes, BTreeMap<Name, Pattern>>,
    /// Tracking clients by id, each with the revision after which its invalidations start.
    trackers: BTreeMap<u64, (Revision, T, Arc<Tracking>)>,
}

struct Client<T> {
    handle: T,
    names: BTreeSet<Name>,
    /// Counted against [`MAX_NAMES`].
    bytes: usize,
}

impl Name {
    fn text(&self) -> &Bytes {
        match self {
            Self::Channel(text) | Self::Pattern(text) => text,
        }
    }

    fn copied(&self) -> Self {
        match self {
            Self::Channel(text) => Self::Channel(Bytes::copy_from_slice(text)),
            Self::Pattern(text) => Self::Pattern(Bytes::copy_from_slice(text)),
        }
    }

    /// The reply to a subscribe or unsubscribe. `left` is the client's subscription count.
    fn confirm(verb: &'static str, text: Value, left: usize) -> Value {
        Value::Push(vec![Value::text(verb), text, Value::Int(left as i64)])
    }
}

impl<T> Default for Registry<T> {
    fn default() -> Self {
        Self {
            clients: BTreeMap::new(),
            names: BTreeMap::new(),
            patterns: BTreeMap::new(),
            trackers: BTreeMap::new(),
        }
    }
}

impl<T> Registry<T> {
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

    /// The subscribed channels and patterns, sorted.
    pub fn names(&self) -> impl Iterator<Item = &Name> {
        self.names.keys()
    }

    pub fn subscribers(&self, name: &Name) -> usize {
        self.names.get(name).map_or(0, BTreeMap::len)
    }

    /// Subscribes a client to changes after revision `after`. Returns one reply per name.
    pub fn subscribe(
        &mut self,
        (id, handle): (u64, T),
        names: Vec<Name>,
        after: Revision,
    ) -> Vec<Value> {
        let weight = |name: &Name| name.text().len() + NAME_OVERHEAD;
        let present = self.clients.get(&id).map_or(0, |client| client.bytes);
        if present + names.iter().map(weight).sum::<usize>() > MAX_NAMES {
            let error = format!("ERR a client can subscribe to {MAX_NAMES} bytes of names at most");
            return vec![Value::error(error)];
        }
        // A slice would keep the whole input buffer alive.
        let names: Vec<Name> = names.iter().map(Name::copied).collect();
        if let Err(error) = self.add_patterns(&names) {
            return vec![error];
        }
        let client = self.clients.entry(id).or_insert_with(|| Client {
            handle,
            names: BTreeSet::new(),
            bytes: 0,
        });
        let confirm = |name: Name| {
            if client.names.insert(name.clone()) {
                client.bytes += weight(&name);
                let others = self.names.entry(name.clone()).or_default();
                others.insert(id, after);
            }
            let verb = match name {
                Name::Channel(_) => "subscribe",
                Name::Pattern(_) => "psubscribe",
            };
            Name::confirm(verb, Value::Bulk(name.text().clone()), client.names.len())
        };
        names.into_iter().map(confirm).collect()
    }

    /// Compiles the new patterns among `names`: all of them, or none if one is refused.
    fn add_patterns(&mut self, names: &[Name]) -> Result<(), Value> {
        let is_new = |name: &&Name| matches!(name, Name::Pattern(_)) && self.subscribers(name) == 0;
        let compile = |name: &Name| Ok((name.clone(), Pattern::new(name.text())?));
        let new: Result<Vec<_>, Value> = names.iter().filter(is_new).map(compile).collect();
        for (name, pattern) in new? {
            let alike = self.patterns.entry(pattern.prefix()).or_default();
            alike.insert(name, pattern);
        }
        Ok(())
    }

    fn remove_pattern(&mut self, name: &Name) {
        if let Name::Pattern(text) = name
            && let Ok(pattern) = Pattern::new(text)
            && let Entry::Occupied(mut alike) = self.patterns.entry(pattern.prefix())
        {
            alike.get_mut().remove(name);
            if alike.get().is_empty() {
                alike.remove();
            }
        }
    }

    /// The subscribed patterns that match a channel, sorted.
    fn matching(&self, channel: &[u8]) -> Vec<&Name> {
        let candidates = at_prefixes(&self.patterns, channel).flat_map(|(_, alike)| alike);
        let found = candidates.filter(|(_, pattern)| pattern.matches(channel));
        let mut names: Vec<&Name> = found.map(|(name, _)| name).collect();
        names.sort();
        names
    }

    /// Unsubscribes from `texts`, or from everything of that `kind` if empty. Returns the replies.
    pub fn unsubscribe(&mut self, id: u64, kind: fn(Bytes) -> Name, texts: &[Bytes]) -> Vec<Value> {
        let verb = match kind(Bytes::new()) {
            Name::Channel(_) => "unsubscribe",
            Name::Pattern(_) => "punsubscribe",
        };
        let mut names: Vec<Name> = texts.iter().cloned().map(kind).collect();
        if names.is_empty() {
            let client = self.clients.get(&id);
            let all = client.into_iter().flat_map(|client| &client.names);
            names.extend(
                all.filter(|name| kind(name.text().clone()) == **name)
                    .cloned(),
            );
        }
        if names.is_empty() {
            return vec![Name::confirm(verb, Value::Null, self.count(id))];
        }
        let end = |name: Name| {
            self.remove(id, &name);
            Name::confirm(verb, Value::Bulk(name.text().clone()), self.count(id))
        };
        names.into_iter().map(end).collect()
    }

    fn remove(&mut self, id: u64, name: &Name) {
        if let Some(client) = self.clients.get_mut(&id)
            && client.names.remove(name)
        {
            client.bytes -= name.text().len() + NAME_OVERHEAD;
            if client.names.is_empty() {
                self.clients.remove(&id);
            }
        }
        if let Some(others) = self.names.get_mut(name) {
            others.remove(&id);
            if others.is_empty() {
                self.names.remove(name);
                self.remove_pattern(name);
            }
        }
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
    pub fn track(&mut self, id: u64, handle: T, tracking: Arc<Tracking>, after: Revision) {
        // A client that is already tracking still needs its undelivered changes.
        let after = self.trackers.get(&id).map_or(after, |(first, ..)| *first);
        self.trackers.insert(id, (after, handle, tracking));
    }

    pub fn untrack(&mut self, id: u64) {
        self.trackers.remove(&id);
    }

    /// The tracking clients that need the changes of `revision`.
    pub fn trackers(&self, revision: Revision) -> impl Iterator<Item = (&T, &Tracking)> {
        let trackers = self.trackers.values();
        let notified = trackers.filter(move |(after, ..)| *after < revision);
        notified.map(|(_, handle, tracking)| (handle, &**tracking))
    }

    /// Ends all subscriptions, and returns the clients that had any.
    pub fn clear(&mut self) -> Vec<T> {
        let all = std::mem::take(self);
        let clients = all.clients.into_values().map(|client| client.handle);
        let trackers = all.trackers.into_values().map(|(_, handle, _)| handle);
        clients.chain(trackers).collect()
    }

    /// The clients that have subscribed to this very name.
    pub fn listeners(&self, name: &Name) -> impl Iterator<Item = &T> {
        let ids = self.names.get(name).into_iter().flat_map(BTreeMap::keys);
        ids.filter_map(|id| Some(&self.clients.get(id)?.handle))
    }

    /// Calls `deliver` with each matching subscriber and its message.
    pub fn publish(&self, change: &Change, mut deliver: impl FnMut(&T, &Value)) {
        let event = Bytes::from_static(match change.now {
            Changed::Put { .. } => b"set",
            Changed::Deleted => b"del",
            Changed::Expired => b"expired",
        });
        for (kind, of, content) in [
            (&b"__keyspace@0__:"[..], &change.key, &event),
            (&b"__keyevent@0__:"[..], &event, &change.key),
        ] {
            let channel = Bytes::from([kind, of].concat());
            let end = [Value::Bulk(channel.clone()), Value::Bulk(content.clone())];
            let name = Name::Channel(channel.clone());
            if let Some(clients) = self.names.get(&name) {
                let message = [Value::text("message")].into_iter().chain(end.clone());
                self.send(
                    clients,
                    change,
                    &Value::Push(message.collect()),
                    &mut deliver,
                );
            }
            for name in self.matching(&channel) {
                if let Some(clients) = self.names.get(name) {
                    let start = [Value::text("pmessage"), Value::Bulk(name.text().clone())];
                    let message = start.into_iter().chain(end.clone());
                    self.send(
                        clients,
                        change,
                        &Value::Push(message.collect()),
                        &mut deliver,
                    );
                }
            }
        }
    }

    fn send(
        &self,
        clients: &BTreeMap<u64, Revision>,
        change: &Change,
        message: &Value,
        deliver: &mut impl FnMut(&T, &Value),
    ) {
        let notified = clients
            .iter()
            .filter(|(_, after)| **after < change.revision);
        let notified = notified.filter_map(|(id, _)| self.clients.get(id));
        notified.for_each(|client| deliver(&client.handle, message));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn changed(key: &'static str, revision: Revision, now: Changed) -> Change {
        Change {
            revision,
            key: key.into(),
            now,
            previous: None,
        }
    }

    fn names(kind: fn(Bytes) -> Name, texts: &[&'static str]) -> Vec<Name> {
        texts.iter().map(|text| kind(Bytes::from(*text))).collect()
    }

    /// The messages that a change causes: one line for each, with the client that gets it.
    fn notified(channels: &Registry<&'static str>, change: &Change) -> Vec<String> {
        let mut lines = Vec::new();
        channels.publish(change, |client, message| {
            let Value::Push(args) = message else {
                panic!("{message:?}");
            };
            let args = args.iter().map(|arg| match arg {
                Value::Bulk(text) => String::from_utf8_lossy(text).into_owned(),
                other => panic!("{other:?}"),
            });
            lines.push(format!("{client}: {}", args.collect::<Vec<_>>().join(" ")));
        });
        lines
    }

    #[test]
    fn each_client_is_told_what_it_has_subscribed_to_from_then_on() {
        let mut channels = Registry::default();
        let of_keys = names(Name::Channel, &["__keyspace@0__:a", "__keyevent@0__:del"]);
        channels.subscribe((1, "ann"), of_keys, 5);
        channels.subscribe((2, "bob"), names(Name::Pattern, &["__keyspace*:?"]), 7);
        assert_eq!(channels.after(), Some(5));
        let put = |revision| {
            let value = Bytes::new();
            changed("a", revision, Changed::Put { value, version: 1 })
        };
        assert!(notified(&channels, &put(5)).is_empty());
        let for_ann = "ann: message __keyspace@0__:a set";
        assert_eq!(notified(&channels, &put(7)), [for_ann]);
        let for_bob = "bob: pmessage __keyspace*:? __keyspace@0__:a set";
        assert_eq!(notified(&channels, &put(8)), [for_ann, for_bob]);
        let deleted = changed("bc", 8, Changed::Deleted);
        assert_eq!(
            notified(&channels, &deleted),
            ["ann: message __keyevent@0__:del bc"]
        );
    }

    #[test]
    fn nothing_is_left_of_a_client_that_has_left() {
        let mut channels = Registry::default();
        for id in [1, 2] {
            let both = [
                names(Name::Channel, &["a", "b"]),
                names(Name::Pattern, &["a"]),
            ];
            channels.subscribe((id, "somebody"), both.concat(), 0);
        }
        channels.leave(1);
        assert_eq!((channels.count(1), channels.count(2)), (0, 3));
        channels.unsubscribe(2, Name::Channel, &[]);
        assert_eq!(channels.count(2), 1);
        channels.unsubscribe(2, Name::Pattern, &["a".into()]);
        assert!(channels.is_empty() && channels.clients.is_empty());
        assert!(channels.patterns.is_empty());
    }

    #[test]
    fn a_refused_pattern_subscribes_to_nothing() {
        let mut channels = Registry::default();
        let complex = format!("*{}*", "?".repeat(1000));
        let patterns = vec![Name::Pattern("*".into()), Name::Pattern(complex.into())];
        let replies = channels.subscribe((1, ""), patterns, 0);
        assert!(matches!(replies[..], [Value::Error(_)]));
        assert!(channels.is_empty() && channels.patterns.is_empty());
    }

    #[test]
    fn a_subscription_does_not_keep_its_input_buffer() {
        let (mut channels, input) = (Registry::default(), Bytes::from(vec![b'a'; 1000]));
        let names = vec![
            Name::Channel(input.slice(..1)),
            Name::Pattern(input.slice(..1)),
        ];
        channels.subscribe((1, ""), names, 0);
        assert!(input.is_unique());
    }

    #[test]
    fn the_names_of_a_client_take_no_more_memory_than_they_may() {
        let mut channels = Registry::default();
        let long = |letter: &str| vec![Name::Channel(letter.repeat(MAX_NAMES / 2).into())];
        let is_refused = |answers: Vec<Value>| matches!(answers[0], Value::Error(_));
        assert!(!is_refused(channels.subscribe((1, ""), long("a"), 0)));
        assert!(is_refused(channels.subscribe((1, ""), long("b"), 0)));
        channels.unsubscribe(1, Name::Channel, &[]);
        assert!(!is_refused(channels.subscribe((1, ""), long("b"), 0)));
    }
}
