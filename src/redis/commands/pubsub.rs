//! `SUBSCRIBE`, `PSUBSCRIBE`, `UNSUBSCRIBE`, `PUNSUBSCRIBE` and `PUBSUB`.

use std::sync::Arc;

use bytes::Bytes;

use crate::client::{Error, Wish};
use crate::kv::{Query, Reply, Revision, Transaction};
use crate::redis::client::info::Profile;
use crate::redis::client::responder::Back;
use crate::redis::client::state::Talk;
use crate::redis::errors::unexpected_reply;
use crate::redis::exec::batch::transacted;
use crate::redis::exec::plan::{Journey, Plan, Round};
use crate::redis::glob;
use crate::redis::pubsub::notifier::Subscriptions;
use crate::redis::pubsub::subscriptions::Name;
use crate::redis::resp::value::Value;
use crate::redis::server::Door;

/// `SUBSCRIBE channel...`
pub fn subscribe(talk: &mut Talk, words: &[Bytes]) -> Plan {
    begin(talk, words, Name::Channel)
}

/// `PSUBSCRIBE pattern...`
pub fn psubscribe(talk: &mut Talk, words: &[Bytes]) -> Plan {
    begin(talk, words, Name::Pattern)
}

/// `UNSUBSCRIBE [channel...]`
pub fn unsubscribe(talk: &mut Talk, words: &[Bytes]) -> Plan {
    end(talk, words, Name::Channel)
}

/// `PUNSUBSCRIBE [pattern...]`
pub fn punsubscribe(talk: &mut Talk, words: &[Bytes]) -> Plan {
    end(talk, words, Name::Pattern)
}

/// `PUBSUB CHANNELS [pattern]`, `PUBSUB NUMSUB [channel...]`, `PUBSUB NUMPAT`
pub fn pubsub(talk: &mut Talk, words: &[Bytes]) -> Plan {
    let (part, rest) = (words[1].to_ascii_uppercase(), words[2..].to_vec());
    let is_known = match &part[..] {
        b"CHANNELS" => rest.len() <= 1,
        b"NUMPAT" => rest.is_empty(),
        part => part == b"NUMSUB",
    };
    if !is_known {
        return Plan::UnknownSubcommand;
    }
    // Channel names reveal key names.
    if let Err(error) = talk.check_admin() {
        return error.into();
    }
    order(talk, move |subscriptions, _| {
        let names = subscriptions.names();
        vec![match &part[..] {
            b"CHANNELS" => {
                let is_wanted = |text: &Bytes| rest.iter().all(|it| glob::matches(it, text));
                let channels = names.filter_map(|name| match name {
                    Name::Channel(text) if is_wanted(text) => Some(Value::Bulk(text.clone())),
                    _ => None,
                });
                Value::Array(channels.collect())
            }
            b"NUMPAT" => {
                let patterns = names.filter(|name| matches!(name, Name::Pattern(_)));
                Value::Int(patterns.count() as i64)
            }
            _ => {
                let count = |text: Bytes| {
                    let clients = subscriptions.subscribers(&Name::Channel(text.clone()));
                    [Value::Bulk(text), Value::Int(clients as i64)]
                };
                Value::Array(rest.into_iter().flat_map(count).collect())
            }
        }]
    })
}

/// Removes all of the client's subscriptions, then replies.
pub fn forget(talk: &Talk, answer: Value) -> Plan {
    order(talk, move |subscriptions, id| {
        subscriptions.leave(id);
        vec![answer]
    })
}

/// Runs `change` with the client's id on the notifier thread, and sends its replies.
pub fn order(
    talk: &Talk,
    change: impl FnOnce(&mut Subscriptions, u64) -> Vec<Value> + Send + 'static,
) -> Plan {
    let (feed, profile) = (talk.door.feed.clone(), talk.profile.clone());
    Plan::Pass(Box::new(move |back| {
        feed.order(move |subscriptions, replies| {
            let answers = change(subscriptions, profile.id);
            profile.set_subscribed(subscriptions.count(profile.id));
            back.tell(&answers, replies);
        });
    }))
}

/// The error for a command that is not allowed in RESP2 subscribed mode.
pub fn refused(command: &str) -> Value {
    Value::error(format!(
        "ERR Can't execute '{command}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / \
         RESET are allowed in this context"
    ))
}

fn begin(talk: &mut Talk, words: &[Bytes], kind: fn(Bytes) -> Name) -> Plan {
    talk.has_subscribed = true;
    let names = words[1..].iter().cloned().map(kind).collect();
    Subscribing::plan(talk, |subscriptions, profile, after| {
        subscriptions.subscribe((profile.id, profile), names, after)
    })
}

fn end(talk: &mut Talk, words: &[Bytes], kind: fn(Bytes) -> Name) -> Plan {
    let texts = words[1..].to_vec();
    order(talk, move |subscriptions, id| {
        subscriptions.unsubscribe(id, kind, &texts)
    })
}

/// Reads the leader's revision before subscribing, so that even a lagging node delivers only later
/// changes.
pub struct Subscribing {
    door: Arc<Door>,
    profile: Arc<Profile>,
    begin: Option<Begin>,
}

/// Subscribes a client to changes after the given revision, and returns the replies.
type Begin = Box<dyn FnOnce(&mut Subscriptions, Arc<Profile>, Revision) -> Vec<Value> + Send>;

impl Subscribing {
    pub fn plan<F>(talk: &Talk, begin: F) -> Plan
    where
        F: FnOnce(&mut Subscriptions, Arc<Profile>, Revision) -> Vec<Value> + Send + 'static,
    {
        Plan::Journey(Box::new(Self {
            door: talk.door.clone(),
            profile: talk.profile.clone(),
            begin: Some(Box::new(begin)),
        }))
    }
}

impl Journey for Subscribing {
    fn next(&mut self, answer: Option<Result<Reply, Error>>) -> Round {
        let Some(answer) = answer else {
            return Round::Ask(Wish::Read(Query::Transact(Transaction::default())));
        };
        match (transacted(answer), self.begin.take()) {
            (Err(error), _) => Round::Tell(vec![error]),
            (Ok(present), Some(begin)) => {
                let (door, profile) = (self.door.clone(), self.profile.clone());
                Round::Pass(Box::new(move |back| {
                    subscribe_at(door, profile, begin, present.revision, back);
                }))
            }
            (Ok(_), None) => Round::Tell(vec![unexpected_reply("duplicate reply")]),
        }
    }
}

fn subscribe_at(
    door: Arc<Door>,
    profile: Arc<Profile>,
    begin: Begin,
    revision: Revision,
    back: Back,
) {
    let feed = door.feed.clone();
    feed.order(move |subscriptions, replies| {
        // If the client has disconnected, its cleanup job may have run already.
        if door.has(profile.id) {
            let answers = begin(subscriptions, profile.clone(), revision);
            profile.set_subscribed(subscriptions.count(profile.id));
            back.tell(&answers, replies);
        }
    });
}
