//! The pending entries of a consumer group.

use super::groups::{check_name, no_group, pending_size};
use super::pages::Page;
use super::prelude::*;
use super::streams::{id, ids, interval, start_id};
use crate::kv::collection::stream::{Group, Id, Pending, incremented};
use crate::resp::number::integer;

#[rustfmt::skip]
pub const ROWS: Rows = &[
    row("xack key group id [id ...]", WRITE, ONE, xack, "Acknowledges pending entries"),
    row("xautoclaim key group consumer min-idle-time start [COUNT count] [JUSTID]", WRITE | SLOW,
        ONE, xautoclaim, "Gives idle pending entries to a consumer"),
    row("xclaim key group consumer min-idle-time id [id ...] [IDLE ms] [TIME unix-time-ms] \
        [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID id]", WRITE | SLOW, ONE, xclaim,
        "Gives pending entries to a consumer"),
    row("xpending key group [[IDLE ms] start end count [consumer]]", READ | SLOW, ONE, xpending,
        "Lists pending entries"),
];

fn xack(cx: &mut Context, words: Words) -> Outcome {
    let group = words[2];
    cx.update(words[1], Kind::Stream, "", |stream| {
        let ids = if stream.group(group).is_some() { ids(&words[3..])? } else { Vec::new() };
        Ok(Value::count(ids.into_iter().filter(|id| stream.acknowledge(group, *id)).count()))
    })
}

/// The stream of `words[1]`, which must have the group `words[2]`.
fn stream_with_group(cx: &Context, words: Words) -> Outcome<(Collection, Group)> {
    let stream = cx.read(words[1], Kind::Stream)?;
    let group = stream.group(words[2]).ok_or_else(|| no_group(words[1], words[2]))?;
    Ok((stream, group))
}

fn summary(cx: &Context, stream: &Collection, group: &[u8]) -> Outcome {
    let all = || stream.pending_ids(group, None, Id::MIN..=Id::MAX);
    cx.charge_v5(4 * stream.consumers(group).len())?;
    let consumers = stream.consumers_with_pending(group).filter(|(.., count)| *count > 0);
    let consumers = consumers.map(|(name, _, count)| (name, Value::text(count.to_string())));
    let consumers = cx.room.array(consumers)?;

    Ok(Value::Array(vec![
        Value::count(all().len()),
        all().next().map_or(Value::Null, Value::from),
        all().next_back().map_or(Value::Null, Value::from),
        if consumers == Value::empty(Shape::Array) { Value::NullArray } else { consumers },
    ]))
}

fn xpending(cx: &mut Context, words: Words) -> Outcome {
    let group = words[2];
    let mut options = Options(&words[3..]);
    match words.len() {
        3 => return summary(cx, &stream_with_group(cx, words)?.0, group),
        6..=9 => {}
        _ => return Err(SYNTAX.into()),
    }

    let min_idle = options.value("idle").map_or(Ok(0), integer_arg)?;
    let [start, end, count, consumer @ ..] = options.0 else {
        return Err(SYNTAX.into());
    };
    let count = integer_arg(count)?.max(0) as usize;
    let ids = interval(start, end)?;

    let (stream, _) = stream_with_group(cx, words)?;
    let mut found = Packer::default();
    let mut room = cx.room;
    let mut lookup = stream.pending_lookup(group);
    for id in stream.pending_ids(group, consumer.first().copied(), ids) {
        if found.len() == count {
            break;
        }
        cx.charge_v5(2)?;
        let pending = lookup(id).unwrap_or_default();
        let idle = idle_ms(&pending, cx.unix_ms);
        if idle >= min_idle {
            let consumer = Value::copied(&pending.consumer);
            let deliveries = pending.deliveries as i64;
            let line =
                Value::Array(vec![id.into(), consumer, Value::Int(idle), Value::Int(deliveries)]);
            room.push(&mut found, line)?;
        }
    }
    Ok(found.finish(Shape::Array))
}

fn idle_ms(pending: &Pending, now_ms: i64) -> i64 {
    now_ms.saturating_sub(pending.delivered_ms as i64).max(0)
}

/// Claims entries on a copy of a stream, so that a reply that proves too large changes nothing.
struct Claim<'a> {
    stream: Collection,
    size_before: usize,
    group: &'a [u8],
    consumer: &'a [u8],
    now_ms: i64,
    min_idle: i64,
    delivered_ms: i64,
    deliveries: Option<u64>,
    force: bool,
    just_id: bool,
    room: Room,
    page: Page,
    claimed: Packer,
    deleted: Packer,
}

impl<'a> Claim<'a> {
    fn new(cx: &Context, words: Words<'a>, stream: Collection, min_idle: i64) -> Outcome<Self> {
        check_name(words[3])?;
        Ok(Self {
            size_before: stream.size(),
            stream,
            group: words[2],
            consumer: words[3],
            now_ms: cx.unix_ms,
            min_idle,
            delivered_ms: cx.unix_ms,
            deliveries: None,
            force: false,
            just_id: false,
            room: cx.room,
            page: Page::new(cx),
            claimed: Packer::default(),
            deleted: Packer::default(),
        })
    }

    /// Claims an entry if it qualifies. Returns false, and changes nothing, if the reply has no
    /// room for the entry.
    fn take(&mut self, cx: &Context, id: Id) -> Outcome<bool> {
        budget::check()?;
        cx.charge_v5(10 + pending_size(self.group, self.consumer) / 64)?;

        let Some(fields) = self.stream.entry(id) else {
            if self.stream.acknowledge(self.group, id) {
                self.room.push(&mut self.deleted, id)?;
            }
            return Ok(true);
        };
        let before = match self.stream.pending(self.group, id) {
            Some(old) if idle_ms(&old, self.now_ms) >= self.min_idle => old.deliveries,
            None if self.force => 1,
            _ => return Ok(true),
        };

        if !self.page.admits_entry((!self.just_id).then_some(fields)) {
            return Ok(false);
        }
        if self.just_id {
            self.room.push(&mut self.claimed, id)?;
        } else {
            self.room.push(&mut self.claimed, (id, fields))?;
        }

        let pending = Pending {
            consumer: self.consumer.into(),
            delivered_ms: self.delivered_ms as u64,
            deliveries: self.deliveries.unwrap_or(if self.just_id {
                before
            } else {
                incremented(before)
            }),
        };
        self.stream.touch_consumer(self.group, self.consumer, self.now_ms as u64);
        self.stream.set_pending(self.group, id, &pending);
        cx.check_growth(self.stream.size().saturating_sub(self.size_before))?;
        Ok(true)
    }

    /// Stores the copy. Returns the claimed entries and the ids of deleted ones.
    fn finish(mut self, cx: &mut Context, key: &[u8]) -> Outcome<[Value; 2]> {
        if !cx.is_v5_or_older() {
            let now_ms = self.now_ms as u64;
            self.stream.see_consumer(self.group, self.consumer, now_ms);
            cx.check_growth(self.stream.size().saturating_sub(self.size_before))?;
        }

        let is_new = cx.update(key, Kind::Stream, "", |stream| {
            let existed = stream.has_consumer(self.group, self.consumer);
            *stream = self.stream;
            Ok(!existed && stream.has_consumer(self.group, self.consumer))
        })?;
        if is_new {
            cx.stream_event("xgroup-createconsumer", key);
        }
        Ok([self.claimed, self.deleted].map(|all| all.finish(Shape::Array)))
    }
}

fn xclaim(cx: &mut Context, words: Words) -> Outcome {
    let (stream, mut group) = stream_with_group(cx, words)?;
    let min_idle = integer(words[4]).ok_or("ERR Invalid min-idle-time argument for XCLAIM")?;
    let mut claim = Claim::new(cx, words, stream, min_idle)?;

    // The ids end at the first word that is not one, and the options follow.
    let ids: Vec<Id> = words[5..].iter().map_while(|word| id(word).ok()).collect();
    let mut options = Options(&words[5 + ids.len()..]);
    let number = |word, name| {
        integer(word).ok_or_else(|| format!("ERR Invalid {name} option argument for XCLAIM"))
    };
    while let Some(word) = options.0.first() {
        if options.flag("force") {
            claim.force = true;
        } else if options.flag("justid") {
            claim.just_id = true;
        } else if let Some(value) = options.value("idle") {
            claim.delivered_ms = cx.unix_ms.saturating_sub(number(value, "IDLE")?);
        } else if let Some(value) = options.value("time") {
            claim.delivered_ms = number(value, "TIME")?;
        } else if let Some(value) = options.value("retrycount") {
            claim.deliveries = u64::try_from(number(value, "RETRYCOUNT")?).ok();
        } else if let Some(value) = options.value("lastid") {
            group.last_delivered = group.last_delivered.max(id(value)?);
        } else {
            return Err(format!("ERR Unrecognized XCLAIM option '{}'", text(word)).into());
        }
    }

    if !(0..=cx.unix_ms).contains(&claim.delivered_ms) {
        claim.delivered_ms = cx.unix_ms;
    }

    claim.stream.set_group(claim.group, group);
    for id in ids {
        if !claim.take(cx, id)? {
            break;
        }
    }
    claim.finish(cx, words[1]).map(|[claimed, _]| claimed)
}

fn xautoclaim(cx: &mut Context, words: Words) -> Outcome {
    /// As in Redis, at most this many times `COUNT` pending entries are examined.
    const ATTEMPTS: usize = 10;

    let min_idle = integer(words[4]).ok_or("ERR Invalid min-idle-time argument for XAUTOCLAIM")?;
    let start = start_id(words[5])?;
    let mut options = Options(&words[6..]);
    let mut count = 100;
    let mut just_id = false;
    while options.remain() {
        if options.flag("justid") {
            just_id = true;
        } else {
            let number = integer(options.value("count").ok_or(SYNTAX)?);
            count = number
                .filter(|count| (1..=i64::MAX / 16).contains(count))
                .ok_or("ERR COUNT must be > 0")? as usize;
        }
    }

    let (stream, _) = stream_with_group(cx, words)?;
    let mut claim = Claim { just_id, ..Claim::new(cx, words, stream.clone(), min_idle)? };
    let mut next = Id::MIN;
    for (tried, id) in stream.pending_ids(words[2], None, start..=Id::MAX).enumerate() {
        let is_done =
            tried == ATTEMPTS * count || claim.claimed.len() + claim.deleted.len() == count;
        if is_done || !claim.take(cx, id)? {
            next = id;
            break;
        }
    }

    let [claimed, deleted] = claim.finish(cx, words[1])?;
    Ok(Value::Array(vec![next.into(), claimed, deleted]))
}
