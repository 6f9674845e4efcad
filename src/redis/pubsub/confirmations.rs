//! Holds back the confirmations of subscription commands, and the messages behind them, until the
//! cluster has counted the change.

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

        let is_ready = info.unconfirmed.hold(part) && before == after;
        if is_ready {
            info.confirm(weight, replies)
        } else {
            listeners.counts.report(move |replies| info.confirm(weight, replies))
        }
    });
}
