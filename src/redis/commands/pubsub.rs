//! `SUBSCRIBE`, `PSUBSCRIBE`, `UNSUBSCRIBE`, `PUNSUBSCRIBE` and `PUBSUB`.

use std::sync::Arc;

use bytes::Bytes;

use crate::client::{Error, RequestKind};
use crate::kv::{Query, Reply, Revision, Transaction};
use crate::redis::client::info::ClientInfo;
use crate::redis::client::responder::Responder;
use crate::redis::client::state::ClientState;
use crate::redis::errors::unexpected_reply;
use crate::redis::exec::batch::transacted;
use crate::redis::exec::plan::{Operation, Plan, Round};
use crate::redis::glob::Pattern;
use crate::redis::pubsub::notifier::Subscriptions;
use crate::redis::pubsub::subscriptions::Name;
use crate::redis::resp::value::{Strings, Value};
use crate::redis::server::Server;

/// `SUBSCRIBE channel...`
pub fn subscribe(client: &mut ClientState, args: &[Bytes]) -> Plan {
    begin(client, args, Name::Channel)
}

/// `PSUBSCRIBE pattern...`
pub fn psubscribe(client: &mut ClientState, args: &[Bytes]) -> Plan {
    begin(client, args, Name::Pattern)
}

/// `UNSUBSCRIBE [channel...]`
pub fn unsubscribe(client: &mut ClientState, args: &[Bytes]) -> Plan {
    end(client, args, Name::Channel)
}

/// `PUNSUBSCRIBE [pattern...]`
pub fn punsubscribe(client: &mut ClientState, args: &[Bytes]) -> Plan {
    end(client, args, Name::Pattern)
}

/// `PUBSUB CHANNELS [pattern]`, `PUBSUB NUMSUB [channel...]`, `PUBSUB NUMPAT`
pub fn pubsub(client: &mut ClientState, args: &[Bytes]) -> Plan {
    let (part, rest) = (args[1].to_ascii_uppercase(), args[2..].to_vec());
    let is_known = match &part[..] {
        b"CHANNELS" => rest.len() <= 1,
        b"NUMPAT" => rest.is_empty(),
        part => part == b"NUMSUB",
    };
    if !is_known {
        return Plan::UnknownSubcommand;
    }
    // Channel names reveal key names.
    if let Err(error) = client.check_admin() {
        return error.into();
    }
    on_notifier(client, move |subscriptions, _| {
        let names = subscriptions.names();
        vec![match &part[..] {
            b"CHANNELS" => {
                let pattern = rest.first().map_or(&b"*"[..], |text| text);
                channels(names, pattern).unwrap_or_else(|error| error)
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

/// The reply to `PUBSUB CHANNELS`.
fn channels<'a>(names: impl Iterator<Item = &'a Name>, pattern: &[u8]) -> Result<Value, Value> {
    let (pattern, mut found) = (Pattern::new(pattern)?, Strings::default());
    for name in names {
        match name {
            Name::Channel(text) if pattern.matches(text) => found.push(text),
            _ => {}
        }
    }
    Ok(Value::Strings(found))
}

/// Removes all of the client's subscriptions, then replies.
pub fn forget(client: &ClientState, answer: Value) -> Plan {
    on_notifier(client, move |subscriptions, id| {
        subscriptions.leave(id);
        vec![answer]
    })
}

/// Runs `change` with the client's id on the notifier thread, and sends its replies.
pub fn on_notifier(
    client: &ClientState,
    change: impl FnOnce(&mut Subscriptions, u64) -> Vec<Value> + Send + 'static,
) -> Plan {
    let (notifier, info) = (client.server.notifier.clone(), client.info.clone());
    Plan::Handoff(Box::new(move |responder| {
        notifier.submit(move |subscriptions, replies| {
            let answers = change(subscriptions, info.id);
            info.set_subscribed(subscriptions.count(info.id));
            responder.send(&answers, replies);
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

fn begin(client: &mut ClientState, args: &[Bytes], kind: fn(Bytes) -> Name) -> Plan {
    client.has_subscribed = true;
    let names = args[1..].iter().cloned().map(kind).collect();
    Subscribing::plan(client, |subscriptions, info, after| {
        subscriptions.subscribe((info.id, info), names, after)
    })
}

fn end(client: &mut ClientState, args: &[Bytes], kind: fn(Bytes) -> Name) -> Plan {
    let texts = args[1..].to_vec();
    on_notifier(client, move |subscriptions, id| {
        subscriptions.unsubscribe(id, kind, &texts)
    })
}

/// Reads the leader's revision before subscribing, so that even a lagging node delivers only later
/// changes.
pub struct Subscribing {
    server: Arc<Server>,
    info: Arc<ClientInfo>,
    begin: Option<Begin>,
}

/// Subscribes a client to changes after the given revision, and returns the replies.
type Begin = Box<dyn FnOnce(&mut Subscriptions, Arc<ClientInfo>, Revision) -> Vec<Value> + Send>;

impl Subscribing {
    pub fn plan<F>(client: &ClientState, begin: F) -> Plan
    where
        F: FnOnce(&mut Subscriptions, Arc<ClientInfo>, Revision) -> Vec<Value> + Send + 'static,
    {
        Plan::Operation(Box::new(Self {
            server: client.server.clone(),
            info: client.info.clone(),
            begin: Some(Box::new(begin)),
        }))
    }
}

impl Operation for Subscribing {
    fn next(&mut self, answer: Option<Result<Reply, Error>>) -> Round {
        let Some(answer) = answer else {
            return Round::Request(RequestKind::Read(Query::Transact(Transaction::default())));
        };
        match (transacted(answer), self.begin.take()) {
            (Err(error), _) => Round::Reply(vec![error]),
            (Ok(present), Some(begin)) => {
                let (server, info) = (self.server.clone(), self.info.clone());
                Round::Handoff(Box::new(move |responder| {
                    subscribe_at(server, info, begin, present.revision, responder);
                }))
            }
            (Ok(_), None) => Round::Reply(vec![unexpected_reply("duplicate reply")]),
        }
    }
}

fn subscribe_at(
    server: Arc<Server>,
    info: Arc<ClientInfo>,
    begin: Begin,
    revision: Revision,
    responder: Responder,
) {
    let notifier = server.notifier.clone();
    notifier.submit(move |subscriptions, replies| {
        // If the client has disconnected, its cleanup job may have run already.
        if server.is_connected(info.id) {
            let answers = begin(subscriptions, info.clone(), revision);
            info.set_subscribed(subscriptions.count(info.id));
            responder.send(&answers, replies);
        }
    });
}
