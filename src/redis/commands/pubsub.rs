//! `SUBSCRIBE`, `UNSUBSCRIBE` and their variants. Each replies only once the cluster
//! [counts](crate::redis::pubsub::counts) the change.

use bytes::Bytes;

use crate::kv::redis::state::subscribers::Topic;
use crate::net::Replies;
use crate::redis::client::state::ClientState;
use crate::redis::plan::Plan;
use crate::redis::pubsub::notifier::Listeners;
use crate::redis::pubsub::subscriptions::{MAX_NAMES, Name, Subscriptions, too_many_names};
use crate::resp::Value;

fn topic(command: &[u8]) -> Topic {
    match &command.to_ascii_lowercase()[..] {
        b"psubscribe" | b"punsubscribe" => Topic::Pattern,
        b"ssubscribe" | b"sunsubscribe" => Topic::Shard,
        _ => Topic::Channel,
    }
}

/// `SUBSCRIBE channel...`, `PSUBSCRIBE pattern...`, `SSUBSCRIBE channel...`
pub fn subscribe(client: &mut ClientState, args: &[Bytes]) -> Plan {
    let topic = topic(&args[0]);
    // A slice would keep the whole input buffer alive.
    let names: Vec<Name> = args[1..]
        .iter()
        .map(|text| Name(topic, Bytes::copy_from_slice(text)))
        .collect();
    if names.iter().map(Name::weight).sum::<usize>() > MAX_NAMES {
        return too_many_names().into();
    }
    client.has_subscribed = true;
    let (server, info) = (client.server.clone(), client.info.clone());
    Plan::handoff(move |responder| {
        server.notifier.clone().submit(move |listeners, _| {
            let new = listeners.subscriptions.new_among(info.id, &names);
            listeners.counts.report(
                new,
                move |listeners: &mut Listeners, revision, replies: &mut Replies| {
                    // If the client has disconnected, its cleanup job may have run already.
                    if server.is_connected(info.id) {
                        let all = &mut listeners.subscriptions;
                        let answers = revision.map(|after| all.subscribe(&info, names, after));
                        info.set_subscribed(all.count(info.id));
                        responder.send(&answers.unwrap_or_else(|error| vec![error]), replies);
                    }
                },
            );
        });
    })
}

/// `UNSUBSCRIBE [channel...]`, `PUNSUBSCRIBE [pattern...]`, `SUNSUBSCRIBE [channel...]`
pub fn unsubscribe(client: &mut ClientState, args: &[Bytes]) -> Plan {
    let (topic, texts) = (topic(&args[0]), args[1..].to_vec());
    on_notifier(client, move |subscriptions, id| {
        subscriptions.unsubscribe(id, topic, &texts)
    })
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
    Plan::handoff(move |responder| {
        notifier.submit(move |listeners, replies| {
            let before = listeners.subscriptions.count(info.id);
            let answers = change(&mut listeners.subscriptions, info.id);
            let after = listeners.subscriptions.count(info.id);
            info.set_subscribed(after);
            if before == after {
                return responder.send(&answers, replies);
            }
            // The subscription has ended here, even if the report fails.
            listeners.counts.report(
                Vec::new(),
                move |_: &mut Listeners, _, replies: &mut Replies| {
                    responder.send(&answers, replies)
                },
            );
        });
    })
}

/// The error for a command that is not allowed in RESP2 subscribed mode.
pub fn refused(command: &str) -> Value {
    Value::error(format!(
        "ERR Can't execute '{command}': only (P|S)SUBSCRIBE / (P|S)UNSUBSCRIBE / PING / QUIT / \
         RESET are allowed in this context"
    ))
}
