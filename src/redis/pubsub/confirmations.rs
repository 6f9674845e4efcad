//! Holds back the confirmations of subscription commands, and the messages behind them, until the
//! cluster has counted the change. That of an unsubscription follows the messages that `PUBLISH`
//! has counted for it.

use super::notifier::Change;
use crate::redis::client::state::{ClientState, ReplyMode};
use crate::resp::Value;

/// The bytes of a client's unconfirmed commands at which its connection pauses.
pub const MAX_UNCONFIRMED: usize = 1 << 20;

/// Runs the change of a command with this many bytes. Its replies follow all earlier ones.
pub fn submit(client: &ClientState, bytes: usize, change: Change) {
    let info = client.info.clone();
    let version = client.version;
    let weight = bytes + 256;
    let is_muted = client.reply_mode != ReplyMode::All;
    info.unconfirmed.add(weight);

    client.server.notifier.submit(move |listeners, replies| {
        let before = listeners.subscriptions.edits();
        let mut part = Vec::new();
        // A confirmation is a message, which `CLIENT REPLY OFF` does not mute.
        let is_sent = |value: &Value| !is_muted || matches!(value, Value::Push(_));
        change(listeners)
            .into_iter()
            .filter(is_sent)
            .for_each(|value| value.write(version, &mut part));
        let after = listeners.subscriptions.edits();
        info.set_subscribed(listeners.subscriptions.count(info.id));

        let command = info.unconfirmed.next_command();
        let ends_subscriptions = listeners.subscriptions.is_departing(info.id, command);
        if info.unconfirmed.hold(part, ends_subscriptions) && before == after {
            return info.confirm(weight, replies);
        }
        listeners.counts.report(move |listeners, replies| {
            listeners.subscriptions.depart(info.id, command);
            info.confirm(weight, replies);
        });
    });
}
