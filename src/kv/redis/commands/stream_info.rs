//! `XINFO`, and how far a consumer group lags.

use super::groups::no_group_in;
use super::prelude::*;
use crate::kv::collection::stream::{Group, Id, incremented};
use crate::resp::packer::Map;

#[rustfmt::skip]
pub const ROWS: Rows = &[
    row("xinfo CONSUMERS|GROUPS|STREAM [key [argument ...]]", READ | SLOW, SECOND, xinfo,
        "Describes a stream, its groups or their consumers"),
];

/// Whether `XDEL` has removed an entry at or after `id` that would otherwise still be there.
fn has_gap_from(stream: &Collection, id: Id) -> bool {
    let deleted = stream.counters().max_deleted;
    stream.len() > 0 && deleted != Id::MIN && deleted >= id.max(stream.first_id())
}

/// The number of entries ever added up to `id`, if the stream's counters determine it.
fn count_up_to(stream: &Collection, id: Id) -> Option<u64> {
    let counters = stream.counters();
    let first = stream.first_id();
    if counters.added == 0 || id == counters.last || id < counters.last && stream.len() == 0 {
        return Some(counters.added);
    }
    let is_known = id <= first && id < counters.last && !has_gap_from(stream, Id::MIN);
    is_known.then(|| counters.added.saturating_sub(stream.len() as u64) + u64::from(id == first))
}

/// The state of a group after it has delivered its next entry, which has this id.
pub(super) fn advanced(stream: &Collection, group: Group, id: Id, is_v5_or_older: bool) -> Group {
    let last = group.last_delivered;
    // The group cannot count entries that were deleted or trimmed before it read them.
    let has_skipped = || {
        if is_v5_or_older {
            return has_gap_from(stream, id);
        }
        last < stream.first_id() || has_gap_from(stream, last)
    };
    let counted = group.read.filter(|_| !has_skipped()).map(incremented);
    Group { last_delivered: id, read: counted.or_else(|| count_up_to(stream, id)) }
}

/// The number of entries that a group has yet to deliver, if the counters determine it.
fn lag(stream: &Collection, group: Group, is_v5_or_older: bool) -> Option<u64> {
    let counters = stream.counters();
    let last = group.last_delivered;
    let is_all_unread = || last.max(counters.max_deleted) < stream.first_id();
    if !is_v5_or_older && (stream.len() == 0 || is_all_unread()) {
        return Some(stream.len() as u64);
    }
    let is_counted = |_: &u64| counters.added > 0 && !has_gap_from(stream, last);
    let read = group.read.filter(is_counted);
    let read = read.or_else(|| count_up_to(stream, last));
    read.map(|read| counters.added.wrapping_sub(read))
}

/// The fields that both forms of a group's description have.
fn progress(cx: &Context, stream: &Collection, group: Group) -> [(&'static str, Value); 3] {
    let number = |number: Option<i64>| number.map_or(Value::Null, Value::Int);
    [
        ("last-delivered-id", group.last_delivered.into()),
        ("entries-read", number(group.read.map(|read| read as i64))),
        ("lag", number(lag(stream, group, cx.is_v5_or_older()).map(|lag| lag as i64))),
    ]
}

fn pending_count(stream: &Collection, group: &[u8], consumer: Option<&[u8]>) -> Value {
    Value::count(stream.pending_ids(group, consumer, Id::MIN..=Id::MAX).len())
}

fn overview(stream: &Collection) -> [(&'static str, Value); 7] {
    let counters = stream.counters();
    // There is no radix tree. Redis would have about this many nodes.
    let nodes = stream.len().div_ceil(100);
    [
        ("length", Value::count(stream.len())),
        ("radix-tree-keys", Value::count(nodes)),
        ("radix-tree-nodes", Value::count(nodes + 1)),
        ("last-generated-id", counters.last.into()),
        ("max-deleted-entry-id", counters.max_deleted.into()),
        ("entries-added", Value::Int(counters.added as i64)),
        ("recorded-first-entry-id", stream.first_id().into()),
    ]
}

/// Up to `count` pending entries of a group, or of one of its consumers.
fn pending(
    room: &mut Room,
    stream: &Collection,
    group: &[u8],
    consumer: Option<&[u8]>,
    count: usize,
) -> Outcome {
    // The description around these lines.
    budget::allocate(1536);
    let lines = stream.pending_ids(group, consumer, Id::MIN..=Id::MAX).take(count).map(|id| {
        let pending = stream.pending(group, id).unwrap_or_default();
        let owner = consumer.is_none().then(|| Value::copied(&pending.consumer));
        let numbers =
            [pending.delivered_ms, pending.deliveries].map(|number| Value::Int(number as i64));
        Value::Array([id.into()].into_iter().chain(owner).chain(numbers).collect())
    });
    let lines = room.array(lines)?;
    room.take(lines.size() + 256 + group.len() + consumer.map_or(0, <[u8]>::len))?;
    Ok(lines)
}

fn full(cx: &Context, stream: &Collection, count: usize) -> Outcome {
    let mut room = cx.room;
    let entries = room.array(stream.entries(0..count))?;
    room.take(entries.size())?;

    let mut groups = Vec::new();
    for (group, state) in stream.groups() {
        let mut consumers = Vec::new();
        for (name, times) in stream.consumers(group) {
            let start =
                [("name", Value::copied(name)), ("seen-time", Value::Int(times.seen_ms as i64))];
            let active_ms = times.active_ms.map_or(-1, |time_ms| time_ms as i64);
            let active = (!cx.is_v5_or_older()).then_some(("active-time", Value::Int(active_ms)));
            consumers.push(Value::map(start.into_iter().chain(active).chain([
                ("pel-count", pending_count(stream, group, Some(name))),
                ("pending", pending(&mut room, stream, group, Some(name), count)?),
            ])));
        }

        let start = [("name", Value::copied(group))].into_iter().chain(progress(cx, stream, state));
        groups.push(Value::map(start.chain([
            ("pel-count", pending_count(stream, group, None)),
            ("pending", pending(&mut room, stream, group, None, count)?),
            ("consumers", Value::Array(consumers)),
        ])));
    }

    let rest = [("entries", entries), ("groups", Value::Array(groups))];
    Ok(Value::map(overview(stream).into_iter().chain(rest)))
}

fn describe(cx: &Context, stream: &Collection, words: Words) -> Outcome {
    match &words[3..] {
        [] => {
            let entry_at_end = |is_last| {
                stream
                    .entries(end_ranks(stream.len(), 1, is_last))
                    .next()
                    .map_or(Value::Null, Element::into_value)
            };
            let rest = [
                ("groups", Value::count(stream.groups().len())),
                ("first-entry", entry_at_end(false)),
                ("last-entry", entry_at_end(true)),
            ];
            let reply = Value::map(overview(stream).into_iter().chain(rest));
            { cx.room }.take_value(&reply).map(|()| reply)
        }
        [option] if is(option, "full") => full(cx, stream, 10),
        [option, name, count] if is(option, "full") && is(name, "count") => {
            let count = usize::try_from(integer_arg(count)?).unwrap_or(10);
            full(cx, stream, unlimited_if_zero(count))
        }
        _ => {
            let error = "ERR unknown subcommand or wrong number of arguments";
            Err(format!("{error} for '{}'. Try XINFO HELP.", text(words[1])).into())
        }
    }
}

fn xinfo(cx: &mut Context, words: Words) -> Outcome {
    let subject = text(words[1]).to_ascii_lowercase();
    if !matches!((&*subject, words.len()), ("stream", 3..) | ("groups", 3) | ("consumers", 4)) {
        return unknown_subcommand(cx, words);
    }

    let stream =
        &Some(cx.read(words[2], Kind::Stream)?).filter(Collection::exists).ok_or(NO_KEY)?;
    if subject == "stream" {
        return describe(cx, stream, words);
    }

    let Some(group) = words.get(3) else {
        let groups = stream.groups().map(|(name, state)| {
            let start = [
                ("name", Value::copied(name)),
                ("consumers", Value::count(stream.consumers(name).len())),
                ("pending", pending_count(stream, name, None)),
            ];
            Map(start.into_iter().chain(progress(cx, stream, state)))
        });
        return cx.room.array(groups);
    };

    stream.group(group).ok_or_else(|| no_group_in(words[2], group))?;
    let since = |time_ms: u64| cx.unix_ms.saturating_sub(time_ms as i64).max(0);
    let consumers = stream.consumers_with_pending(group).map(|(name, times, pending)| {
        let fields = [
            ("name", Value::copied(name)),
            ("pending", Value::count(pending)),
            ("idle", Value::Int(since(times.seen_ms))),
        ];
        let inactive = ("inactive", Value::Int(times.active_ms.map_or(-1, since)));
        Map(fields.into_iter().chain((!cx.is_v5_or_older()).then_some(inactive)))
    });
    cx.room.array(consumers)
}
