//! Maps messages and key changes to subscribers.
//!
//! Each change is published on two channels: `__keyspace@DB__:KEY` carries the event, and
//! `__keyevent@DB__:EVENT` carries the key.

use super::{Name, Subscriptions};
use crate::kv::Revision;
use crate::kv::history::feed::{Effect, Notice};
use crate::kv::redis::state::subscribers::Topic;
use crate::redis::client::info::ClientInfo;
use crate::redis::client::push::Message;
use crate::redis::pubsub::keyspace_events::Channel;
use crate::resp::Value;
use crate::users::channels::Subscriber;

/// The receiver of a message.
pub struct Listener<'a> {
    pub client: &'a ClientInfo,
    pub subscriber: Subscriber,
    /// The command whose confirmation must follow the message.
    pub leaves_at: Option<u64>,
}

impl Subscriptions {
    /// The clients that have subscribed to this very name before a revision.
    pub fn listeners<'a>(
        &'a self,
        name: &Name,
        revision: Revision,
    ) -> impl Iterator<Item = Listener<'a>> + use<'a> {
        let subscribed = self.names.get(name);
        let present = subscribed.into_iter().flat_map(|subscribed| &subscribed.subscribers);
        let present = present.filter_map(|(id, subscription)| {
            Some((&self.clients.get(id)?.info, subscription, None))
        });
        let departing = subscribed.into_iter().flat_map(|subscribed| subscribed.departing.values());
        let departing = departing
            .map(|departing| (&departing.info, &departing.subscription, Some(departing.command)));

        let notified = present.chain(departing).filter(move |(_, own, _)| own.after < revision);
        notified.map(|(client, subscription, leaves_at)| {
            let databases = subscription.databases;
            let subscriber = Subscriber { principal: client.principal(), databases };
            Listener { client, subscriber, leaves_at }
        })
    }

    /// Calls `deliver` with each subscriber whom a notice concerns, and its message.
    pub fn publish(&self, notice: &Notice, mut deliver: impl FnMut(Listener, &mut Message)) {
        // Unless the operator has turned events on, a pattern such as `*` learns no key's name.
        let is_public = matches!(notice.effect, Effect::Message(_)) || self.events.is_set();
        let mut send = |topic, channel: Vec<u8>, text: &[u8]| {
            let is_wanted = |name: &Name| is_public || name.is_for_events();
            self.send(Name(topic, channel.into()), text, notice.revision, is_wanted, &mut deliver)
        };
        match notice.effect {
            _ if self.names.is_empty() => return,
            Effect::Message(message) if message.is_sharded => {
                return send(Topic::Shard, notice.name.into(), message.text);
            }
            Effect::Message(message) => {
                return send(Topic::Channel, notice.name.into(), message.text);
            }
            _ if self.event_names == 0 && (!is_public || self.patterns.is_empty()) => return,
            _ => {}
        }

        self.events.each(notice, |channel, event| {
            let (kind, subject, text) = match channel {
                Channel::Keyspace => ("keyspace", notice.name, event),
                Channel::Keyevent => ("keyevent", event, notice.name),
            };
            send(
                Topic::Channel,
                [format!("__{kind}@{}__:", notice.database).as_bytes(), subject].concat(),
                text,
            );
        });
    }

    fn send(
        &self,
        channel: Name,
        text: &[u8],
        revision: Revision,
        is_wanted: impl Fn(&Name) -> bool,
        deliver: &mut impl FnMut(Listener, &mut Message),
    ) {
        let mut names = Vec::from_iter(self.has(&channel).then_some(&channel));
        if channel.0 == Topic::Channel {
            names.extend(self.patterns.matching(&channel.1));
        }
        names.retain(|name| is_wanted(name));
        if names.is_empty() {
            return;
        }

        names.sort();
        let text = Value::copied(text);
        for name in names {
            let start = match name.0 {
                Topic::Channel => vec![Value::text("message")],
                Topic::Shard => vec![Value::text("smessage")],
                Topic::Pattern => vec![Value::text("pmessage"), Value::Bulk(name.1.clone())],
            };
            let end = vec![Value::Bulk(channel.1.clone()), text.clone()];
            let mut message = Message::new([start, end].concat());
            self.listeners(name, revision).for_each(|listener| deliver(listener, &mut message));
        }
    }
}
