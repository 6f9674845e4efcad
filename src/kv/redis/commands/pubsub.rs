//! Publishing, and counting subscribers. A message is a write that changes no key: each node finds
//! it in its [feed](crate::kv::history::feed), in order with the changes. The
//! [permissions](crate::users::channels) decide who gets it.

use std::collections::BTreeSet;

use super::prelude::*;
use crate::kv::history::feed::{Effect, Published};
use crate::kv::policy::cluster_version::V8_ISOLATION;
use crate::kv::redis::context::{denied, permission_work};
use crate::kv::redis::state::subscribers::Topic;
use crate::resp::number::integer;
use crate::users::Right;
use crate::users::channels::Origin;

#[rustfmt::skip]
pub const ROWS: Rows = &[
    row("publish channel message", WRITE, NONE, publish, "Sends a message to a channel"),
    row("pubsub CHANNELS|NUMPAT|NUMSUB|SHARDCHANNELS|SHARDNUMSUB [argument ...]", READ | SLOW,
        NONE, pubsub, "Lists the subscriptions of the cluster"),
    row("spublish channel message", WRITE, NONE, publish, "Sends a message to a shard channel"),
    row("subscribers node report is-first [name count ...]", WRITE | SLOW | INTERNAL, NONE, report,
        "Records a node's subscriptions"),
];

/// `PUBLISH` is applied on the event loop, so it gets a twentieth of the budget.
const MAX_MATCHING_WORK: usize = 200_000_000;

/// Requires a right on a channel.
fn allow(cx: &Context, right: Right, channel: &[u8]) -> Outcome<Origin> {
    if !cx.has_full_access {
        budget::work(cx.permission_work);
    }
    cx.users.allow_channel(cx.database, cx.principal, right, channel).map_err(denied)
}

/// How many subscriptions get a message. Below cluster version 8, all of them count.
fn receivers(
    cx: &Context,
    topic: Topic,
    channel: &[u8],
    has_patterns: bool,
    origin: Origin,
) -> Value {
    let subscribers = &cx.state.subscribers;
    let now_ms = cx.at.time_ms;
    let mut sum = 0;
    if cx.version < V8_ISOLATION || cx.users.is_empty() {
        sum += subscribers.count(topic, channel, now_ms);
        if has_patterns {
            sum += subscribers.count_matching(channel, now_ms);
        }
    } else {
        for (subscriber, count) in subscribers.audience(topic, channel, has_patterns, now_ms) {
            budget::work(200 + permission_work(cx.users, subscriber.principal));
            if cx.users.hears(subscriber, channel, origin) {
                sum += count;
            }
        }
    }
    Value::Int(sum as i64)
}

fn publish(cx: &mut Context, words: Words) -> Outcome {
    let channel = words[1];
    let message = words[2];
    let at = cx.at;
    let origin = allow(cx, Right::Write, channel)?;
    cx.limits.check_value("the message", channel.len() + message.len()).map_err(refusal)?;

    let subscribers = &cx.state.subscribers;
    let is_sharded = is(words[0], "spublish");
    let count = if is_sharded {
        receivers(cx, Topic::Shard, channel, false, origin)
    } else {
        let patterns = subscribers.name_count(Topic::Pattern, at.time_ms);
        cx.charge_v5(patterns * (1 + channel.len() / 64))?;
        let work = subscribers.matching_work(channel, at.time_ms);
        if !cx.is_v5_or_older() && work > MAX_MATCHING_WORK {
            let error = format!("ERR the channel name is too long to match {patterns} patterns");
            return Err(Stop::Limit(error));
        }
        budget::work(work);
        receivers(cx, Topic::Channel, channel, true, origin)
    };

    let published = Published { text: message, is_sharded, origin };
    cx.keyspace.db0.notify(at, channel, Effect::Message(published));
    Ok(count)
}

fn names<'a>(cx: &'a Context, topic: Topic) -> Outcome<BTreeSet<&'a [u8]>> {
    // Channel names reveal key names.
    cx.allow_admin()?;
    let names = cx.state.subscribers.names(topic, cx.at.time_ms);
    names
        .map(|name| {
            budget::allocate(32);
            budget::search(1 << 16, name.len());
            budget::check()?;
            cx.charge_v5(1 + name.len() / 64).map(|()| name)
        })
        .collect()
}

fn pubsub(cx: &mut Context, words: Words) -> Outcome {
    let name = text(words[1]).to_ascii_lowercase();
    let unsharded = name.strip_prefix("shard");
    let topic = unsharded.map_or(Topic::Channel, |_| Topic::Shard);
    match (unsharded.unwrap_or(&name), &words[2..]) {
        ("channels", [] | [_]) => {
            let pattern = pattern(words.get(2).copied().unwrap_or(b"*"))?;
            let found = names(cx, topic)?.into_iter().filter(|name| matches(&pattern, name));
            cx.room.array(found)
        }
        ("numpat", []) if unsharded.is_none() => Ok(Value::count(names(cx, Topic::Pattern)?.len())),
        ("numsub", channels) => {
            let origins = channels.iter().map(|name| allow(cx, Right::Read, name));
            let origins = origins.collect::<Outcome<Vec<_>>>()?;
            let pairs = channels.iter().zip(origins).flat_map(|(name, origin)| {
                [Value::copied(name), receivers(cx, topic, name, false, origin)]
            });
            cx.room.array(pairs)
        }
        _ => unknown_subcommand(cx, words),
    }
}

fn report(cx: &mut Context, words: Words) -> Outcome {
    cx.allow_admin()?;
    let (node, report) = two_integers(words[1], words[2])?;
    let counts = words[4..].as_chunks::<2>().0.iter();
    let counts = counts.map(|[name, count]| (*name, integer(count).unwrap_or(0).max(0) as u64));
    let is_first = words[3] == b"1";
    let subscribers = &mut cx.state.subscribers;
    Ok(Value::flag(subscribers.report(node as u64, report as u64, is_first, counts, cx.at.time_ms)))
}
