//! Counts this node's subscriptions by name and by subscriber. `PUBLISH` and `PUBSUB` answer for
//! the whole cluster, so each node [reports](crate::redis::pubsub::counts) these counts.

use std::collections::BTreeSet;
use std::collections::btree_map::Entry;

use super::{Name, Subscriptions};
use crate::kv::redis::state::subscribers::Topic;
use crate::users::channels::Subscriber;

/// A number that the node reports: the subscriptions to a name, in total or of one subscriber.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub struct Counter {
    pub name: Name,
    subscriber: Option<Subscriber>,
}

impl Counter {
    pub(super) fn total(name: Name) -> Self {
        Self { name, subscriber: None }
    }

    /// Its key in a report; `None` if it is not reported.
    pub fn key(&self) -> Option<Vec<u8>> {
        let Name(topic, text) = &self.name;
        match self.subscriber {
            Some(subscriber) => topic.subscriber_key(text, subscriber),
            None => Some(topic.total_key(text)),
        }
    }
}

impl Subscriptions {
    pub fn counters(&self) -> impl Iterator<Item = Counter> {
        let totals = self.names().cloned().map(Counter::total);
        totals.chain(self.by_subscriber.keys().cloned())
    }

    /// The number to report to the cluster.
    pub fn counted(&self, counter: &Counter) -> usize {
        if counter.subscriber.is_some() {
            return self.by_subscriber.get(counter).map_or(0, |count| count.0);
        }
        let counted =
            self.names.get(&counter.name).filter(|subscribed| subscribed.counted.is_some());
        counted.map_or(0, |subscribed| subscribed.subscribers.len())
    }

    pub fn take_changed(&mut self) -> BTreeSet<Counter> {
        std::mem::take(&mut self.changed)
    }

    /// Changes the databases of a subscription, and moves it to the counter for them. Without
    /// databases it is in no counter. Returns the old ones, if the subscription exists.
    pub(super) fn set_databases(
        &mut self,
        id: u64,
        name: &Name,
        change: impl FnOnce(u16) -> u16,
    ) -> Option<u16> {
        let client = self.clients.get(&id)?;
        let name = client.names.get(name)?;
        let principal = client.principal;
        let subscription = self.names.get_mut(name)?.subscribers.get_mut(&id)?;

        let old = subscription.databases;
        let new = change(old);
        if new == old {
            return Some(old);
        }
        self.edits += 1;
        subscription.databases = new;
        let counter = |databases| Counter {
            name: name.clone(),
            subscriber: Some(Subscriber { principal, databases }),
        };

        if std::mem::take(&mut subscription.is_counted)
            && let Entry::Occupied(mut entry) = self.by_subscriber.entry(counter(old))
        {
            let (count, _) = entry.get_mut();
            *count -= 1;
            if *count == 0 {
                entry.remove();
            }
            self.changed.insert(counter(old));
        }

        let count = match self.by_subscriber.entry(counter(new)) {
            Entry::Occupied(entry) => Some(entry.into_mut()),
            Entry::Vacant(place) => {
                let key = place.key().key().filter(|_| new != 0);
                let weight = key.map(|key| Topic::Channel.weight(key.len()));
                let room =
                    weight.and_then(|weight| self.countable.claim_for(principal.user(), weight));
                room.map(|room| place.insert((0, room)))
            }
        };
        if let Some((count, _)) = count {
            *count += 1;
            subscription.is_counted = true;
            self.changed.insert(counter(new));
        }
        Some(old)
    }
}
