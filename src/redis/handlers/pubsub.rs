//! `SUBSCRIBE`, `UNSUBSCRIBE` and their variants.
//!
//! They take effect at once, and do not pause their connection: some clients, such as Celery, rely
//! on a subscription without waiting for its confirmation. That is sent only once the cluster
//! [counts](crate::redis::pubsub::counts) the change, and messages wait behind it.

use bytes::Bytes;

use crate::redis::client::state::ClientState;
use crate::redis::plan::Plan;
use crate::redis::pubsub::access::{self, topic};
use crate::redis::pubsub::subscriptions::{MAX_NAMES, Name, Subscriptions, too_many_names};

use crate::resp::Value;

fn denied(why: &str) -> Value {
    Value::error(format!("NOPERM {why}"))
}

/// `SUBSCRIBE channel...`, `PSUBSCRIBE pattern...`, `SSUBSCRIBE channel...`
pub fn subscribe(client: &mut ClientState, args: &[Bytes]) -> Plan {
    let topic = topic(&args[0]);
    // A slice would keep the whole input buffer alive.
    let names: Vec<Name> =
        args[1..].iter().map(|text| Name(topic, Bytes::copy_from_slice(text))).collect();
    if names.iter().map(|name| name.1.len()).sum::<usize>() > MAX_NAMES {
        return too_many_names().into();
    }

    let users = client.server.context.api.users();
    let subscriber = client.info.subscriber();
    if let Err(why) = access::allow_command(&users, subscriber, args) {
        return denied(&why).into();
    }

    client.has_subscribed = true;
    client.info.conn.keep_order_with_others();
    let server = client.server.clone();
    let info = client.info.clone();
    // No message may be older than a reply that this node has sent. Before a client's first
    // subscription, its connection has made a read.
    let after = server.router.last_revision();
    Plan::Subscriptions(Box::new(move |listeners| {
        // If the client has disconnected, its cleanup job may have run already.
        if !server.is_connected(info.id) {
            return Vec::new();
        }

        // A grant may have been revoked while this job waited. The node then checked only the
        // existing subscriptions, so the new ones need their own check.
        let current = server.context.api.users();
        let allow = |name: &Name| access::allow(&current, subscriber, name.0, &name.1);
        if !current.is_same(&users)
            && let Err(why) = names.iter().try_for_each(allow)
        {
            return vec![denied(&why)];
        }

        listeners.subscriptions.subscribe(&info, names, after)
    }))
}

/// Transfers the client's subscriptions to the user that it has just logged in as.
pub fn logged_in(client: &ClientState) {
    if client.info.has_subscribed() {
        let api = client.server.context.api.clone();
        let id = client.info.id;
        let principal = client.info.principal();
        client.server.notifier.submit(move |listeners, _| {
            listeners.subscriptions.change_user(id, principal, &api.users());
        });
    }
}

/// `UNSUBSCRIBE [channel...]`, `PUNSUBSCRIBE [pattern...]`, `SUNSUBSCRIBE [channel...]`
pub fn unsubscribe(client: &mut ClientState, args: &[Bytes]) -> Plan {
    let id = client.info.id;
    let topic = topic(&args[0]);
    let texts = args[1..].to_vec();
    Plan::Subscriptions(Box::new(move |listeners| {
        listeners.subscriptions.unsubscribe(id, topic, &texts)
    }))
}

/// Removes all of the client's subscriptions, then replies.
pub fn forget(client: &ClientState, answer: Value) -> Plan {
    on_notifier(client, move |subscriptions, id| {
        subscriptions.leave(id);
        vec![answer]
    })
}

/// Reads no command until the client's subscription commands have their replies.
pub fn await_confirmations(client: &ClientState) -> Plan {
    on_notifier(client, |_, _| Vec::new())
}

/// Runs `change` with the client's id on the notifier thread. Sends its replies after all earlier
/// confirmations, and reads no command until then.
pub fn on_notifier(
    client: &ClientState,
    change: impl FnOnce(&mut Subscriptions, u64) -> Vec<Value> + Send + 'static,
) -> Plan {
    let notifier = client.server.notifier.clone();
    let info = client.info.clone();
    Plan::handoff(move |responder| {
        notifier.submit(move |listeners, replies| {
            let before = listeners.subscriptions.count(info.id);
            let answers = change(&mut listeners.subscriptions, info.id);
            let after = listeners.subscriptions.count(info.id);
            info.set_subscribed(after);

            if before == after && info.unconfirmed.weight() == 0 {
                return responder.send(&answers, replies);
            }
            listeners.counts.report(move |_, replies| responder.send(&answers, replies));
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
