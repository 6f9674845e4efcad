//! Applies the [permissions on channels](crate::users::channels) to subscription commands.

use crate::kv::redis::state::subscribers::Topic;
use crate::redis::args::Word;
use crate::resp::glob::literal_prefix;
use crate::users::channels::{Channels, Subscriber};
use crate::users::{DATABASES, Users};

/// What a command subscribes to, or unsubscribes from.
pub fn topic(command: &[u8]) -> Topic {
    match &command.to_ascii_lowercase()[..] {
        b"psubscribe" | b"punsubscribe" => Topic::Pattern,
        b"ssubscribe" | b"sunsubscribe" => Topic::Shard,
        _ => Topic::Channel,
    }
}

/// Authorizes `SUBSCRIBE` or one of its variants. The error is the reason for the denial.
pub fn allow_command(
    users: &Users,
    subscriber: Subscriber,
    args: &[impl Word],
) -> Result<(), String> {
    let topic = topic(&args[0]);
    args[1..].iter().try_for_each(|text| allow(users, subscriber, topic, text))
}

/// Authorizes one subscription in each of the subscriber's databases.
pub fn allow(
    users: &Users,
    subscriber: Subscriber,
    topic: Topic,
    text: &[u8],
) -> Result<(), String> {
    let literal = (topic == Topic::Pattern).then(|| literal_prefix(text));
    let channels = match &literal {
        Some((start, rest)) => Channels { start, is_prefix: !rest.is_empty() },
        None => Channels { start: text, is_prefix: false },
    };

    (0..DATABASES)
        .filter(|number| subscriber.databases & (1 << *number) != 0)
        .try_for_each(|number| users.allow_subscription(number, subscriber.principal, channels))
}
