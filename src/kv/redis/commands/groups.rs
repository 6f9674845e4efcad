//! Reading streams from a position, alone or in a consumer group.

use bytes::Bytes;

use super::pages::Page;
use super::prelude::*;
use super::stream_info::advanced;
use super::streams::{id, id_or_end};
use crate::kv::collection::rows;
use crate::kv::collection::stream::{Fields, Group, Id, Pending, incremented};
use crate::kv::policy::cluster_version::V11_BOUNDS;
use crate::kv::redis::context::Caller;
use crate::kv::redis::spool;
use crate::resp::number::integer;

#[rustfmt::skip]
pub const ROWS: Rows = &[
    row("xgroup CREATE|CREATECONSUMER|DELCONSUMER|DESTROY|SETID [key group [argument ...]]",
        GROW | SLOW, SECOND, xgroup, "Manages consumer groups"),
    row("xread [COUNT count] [BLOCK ms] STREAMS key [key ...] id [id ...]", READ | SLOW | BLOCK,
        Keys::Streams, xread, "Returns the entries after an id, or waits for one"),
    row("xreadgroup GROUP group consumer [COUNT count] [BLOCK ms] [NOACK] STREAMS key [key ...] \
        id [id ...]", WRITE | POP | SLOW | BLOCK, Keys::Streams, xreadgroup,
        "Delivers entries to a consumer, or waits for one"),
];

pub(super) fn check_name(name: &[u8]) -> Outcome<()> {
    rows::name(name).map(drop).map_err(|why| format!("ERR {why}").into())
}

/// An upper bound on what a pending entry counts against the quota.
pub(super) fn pending_size(group: &[u8], consumer: &[u8]) -> usize {
    3 * (group.len() + consumer.len()) + 96
}

pub(super) fn no_group(key: &[u8], group: &[u8]) -> String {
    format!("NOGROUP No such key '{}' or consumer group '{}'", text(key), text(group))
}

pub(super) fn no_group_in(key: &[u8], group: &[u8]) -> String {
    format!("NOGROUP No such consumer group '{}' for key name '{}'", text(group), text(key))
}

/// The arguments of `XREAD` and `XREADGROUP`.
#[derive(Default)]
struct Read<'a> {
    count: usize,
    timeout_ms: Option<u64>,
    /// The group and the consumer.
    reader: Option<[&'a [u8]; 2]>,
    no_ack: bool,
    keys: Words<'a>,
    ids: Words<'a>,
}

impl<'a> Read<'a> {
    fn parse(cx: &Context, words: Words<'a>, in_group: bool) -> Outcome<Self> {
        let mut options = Options(&words[1..]);
        let mut read = Self::default();
        let only_in_group = |name| {
            if in_group {
                return Ok(());
            }
            Err(format!(
                "ERR The {name} option is only supported by XREADGROUP. You called XREAD instead."
            ))
        };

        while options.0.len() < 2 || !options.flag("streams") {
            if let Some(value) = options.value("block") {
                if cx.caller == Caller::Script && cx.is_v5_or_older() {
                    let command = text(words[0]);
                    return Err(format!(
                        "ERR {command} command is not allowed with BLOCK option from scripts"
                    )
                    .into());
                }
                let ms = integer(value).ok_or("ERR timeout is not an integer or out of range")?;
                read.timeout_ms = Some(timeout_ms(cx, ms)?);
            } else if let Some(value) = options.value("count") {
                read.count = integer_arg(value)?.max(0) as usize;
            } else if let Some(reader) = options.take("group") {
                only_in_group("GROUP")?;
                read.reader = Some(reader);
            } else if options.flag("noack") {
                only_in_group("NOACK")?;
                read.no_ack = true;
            } else {
                return Err(SYNTAX.into());
            }
        }

        if options.0.len() % 2 == 1 {
            return Err(unbalanced(cx, in_group).into());
        }
        (read.keys, read.ids) = options.0.split_at(options.0.len() / 2);
        read.count = unlimited_if_zero(read.count);
        Ok(read)
    }

    fn reply(&self, cx: &Context, found: Vec<(Value, Value)>) -> Outcome {
        match self.timeout_ms {
            _ if !found.is_empty() => Ok(Value::Groups(found)),
            Some(timeout) => cx.block(Kind::Stream, self.keys, timeout, Value::NullArray),
            None => Ok(Value::NullArray),
        }
    }
}

fn unbalanced(cx: &Context, in_group: bool) -> String {
    let (command, ids) = if cx.is_v5_or_older() {
        ("XREAD", "ID or '$'")
    } else if in_group {
        ("'xreadgroup'", "ID or '>'")
    } else {
        ("'xread'", "ID, '+', or '$'")
    };
    format!(
        "ERR Unbalanced {command} list of streams: for each stream key an {ids} must be specified."
    )
}

/// The position from which the next entry is the stream's last one.
fn before_last(stream: &Collection) -> Id {
    let last = stream.entries(end_ranks(stream.len(), 1, true)).next();
    last.and_then(|(id, _)| id.previous()).unwrap_or(Id::MIN)
}

/// Up to `count` entries after an id.
fn after(stream: &Collection, id: Id, count: usize) -> std::ops::Range<usize> {
    let ranks = id.next().map_or(0..0, |next| stream.ranks_of(next..=Id::MAX));
    ranks.start..ranks.start + count.min(ranks.len())
}

fn xread(cx: &mut Context, words: Words) -> Outcome {
    let read = Read::parse(cx, words, false)?;

    let mut positions = Vec::new();
    for (key, word) in read.keys.iter().zip(read.ids) {
        let stream = cx.read_awaited(key, Kind::Stream)?;
        let position = match *word {
            b"$" => stream.counters().last,
            b"+" if !cx.is_v5_or_older() => before_last(&stream),
            b">" => {
                return Err(
                    "ERR The > ID can be specified only when calling XREADGROUP using the \
                                GROUP <group> <consumer> option."
                        .into(),
                );
            }
            _ => id(word)?,
        };
        positions.push((stream, position));
    }

    let mut found = Vec::new();
    let mut room = cx.room;
    let mut is_diverted = false;
    // A read that can wait is not streamed, so an error would stop its consumer permanently.
    let is_paged = read.timeout_ms.is_some() && cx.caller.can_wait() || cx.version < V11_BOUNDS;
    let mut page = is_paged.then(|| Page::new(cx));
    for (key, (stream, position)) in read.keys.iter().zip(&positions) {
        let mut ranks = after(stream, *position, read.count);
        if let Some(page) = &mut page {
            let count = page.count_entries(stream.entries(ranks).map(|(_, fields)| Some(fields)));
            ranks = after(stream, *position, count);
        }

        let count = ranks.len();
        let entries = stream.entries(ranks);
        if count > 0 && spool::is_diverting() {
            spool::add_element(&Value::copied(key))?;
            spool::add_array(count, entries.map(Element::into_value))?;
            is_diverted = true;
            continue;
        }
        let entries = room.array(entries)?;
        if count > 0 {
            let pair = (Value::copied(key), entries);
            room.take(pair.0.size() + pair.1.size())?;
            found.push(pair);
        }
    }
    if is_diverted {
        return Ok(Value::Groups(found));
    }

    // A blocked read is repeated with the resolved ids, so that `$` and `+` do not move.
    read.reply(cx, found).map_err(|mut stop| {
        if let Stop::Blocked(wait) = &mut stop {
            let kept = words[..words.len() - read.ids.len()]
                .iter()
                .map(|word| Bytes::copy_from_slice(word));
            wait.words =
                kept.chain(positions.iter().map(|(_, id)| id.to_string().into())).collect();
        }
        stop
    })
}

/// The entries that one stream delivers to a consumer.
struct Delivery {
    ids: Vec<Id>,
    /// Whether these are the consumer's pending entries, and not new ones.
    is_repeated: bool,
}

/// The consumer of an `XREADGROUP`.
#[derive(Clone, Copy)]
struct Reader<'a> {
    group: &'a [u8],
    consumer: &'a [u8],
    no_ack: bool,
    now_ms: u64,
    is_v5_or_older: bool,
}

impl Delivery {
    fn record(&self, stream: &mut Collection, reader: Reader) {
        let Reader { group: name, consumer, no_ack, now_ms, is_v5_or_older } = reader;
        let mut group = stream.group(name).unwrap_or_default();
        if is_v5_or_older || !self.is_repeated && !no_ack && !self.ids.is_empty() {
            stream.touch_consumer(name, consumer, now_ms);
        } else {
            stream.see_consumer(name, consumer, now_ms);
        }

        for id in self.ids.iter().copied().take_while(|_| budget::check().is_ok()) {
            let mut deliveries = 1;
            if self.is_repeated {
                let Some(old) = stream.entry(id).and(stream.pending(name, id)) else {
                    continue;
                };
                deliveries = incremented(old.deliveries);
            } else {
                group = advanced(stream, group, id, is_v5_or_older);
            }

            if self.is_repeated || !no_ack {
                let pending =
                    Pending { consumer: consumer.into(), delivered_ms: now_ms, deliveries };
                stream.set_pending(name, id, &pending);
            }
        }

        stream.set_group(name, group);
    }
}

/// Up to `max_ids` ids that fit the page: for `>` those after `last`, else the consumer's pending
/// ones after `word`.
fn to_deliver(
    stream: &Collection,
    [group, consumer]: [&[u8]; 2],
    word: &[u8],
    last: Id,
    max_ids: usize,
    page: &mut Page,
) -> Outcome<Vec<Id>> {
    Ok(match word {
        b">" => {
            let entries = stream.entries(after(stream, last, max_ids));
            let fitting = entries.take_while(|(_, fields)| page.admits_entry(Some(*fields)));
            budget::collect::<_, 16>(fitting.map(|(id, _)| id))?
        }
        _ => {
            let start = id(word)?.next().unwrap_or(Id::MAX);
            let ids = stream.pending_ids(group, Some(consumer), start..=Id::MAX);
            let fitting = ids.take(max_ids).take_while(|id| page.admits_entry(stream.entry(*id)));
            budget::collect::<_, 16>(fitting)?
        }
    })
}

fn xreadgroup(cx: &mut Context, words: Words) -> Outcome {
    let read = Read::parse(cx, words, true)?;
    let [name, consumer] = read.reader.ok_or("ERR Missing GROUP option for XREADGROUP")?;
    check_name(consumer)?;

    let mut found = Vec::new();
    let mut deliveries = Vec::new();
    let mut room = cx.room;
    // If a key is listed twice, the second read continues after the entries of the first.
    let mut reached = std::collections::BTreeMap::new();
    let mut page = Page::new(cx);
    let mut growth = 0;
    let pending_size = pending_size(name, consumer);

    for (key, word) in read.keys.iter().zip(read.ids) {
        cx.writing(key)?;
        let stream = cx.read(key, Kind::Stream)?;
        let missing = || format!("{} in XREADGROUP with GROUP option", no_group(key, name));
        let last =
            reached.entry(key).or_insert(stream.group(name).ok_or_else(missing)?.last_delivered);
        check_group_id(cx, word)?;
        let is_repeated = *word != b">";
        if is_repeated {
            page.begin_stream();
        }

        let adds_pending = !is_repeated && !read.no_ack;
        let mut max_ids = read.count.min(room.bytes / 16 + 1);
        if adds_pending {
            // Near the quota, deliver what fits. One slot is for a new consumer.
            let slots = cx.growth_left().saturating_sub(growth) / pending_size;
            max_ids = max_ids.min(slots.saturating_sub(1).max(1));
        }
        let ids = to_deliver(&stream, [name, consumer], word, *last, max_ids, &mut page)?;
        cx.charge_v5((10 + pending_size / 64) * ids.len())?;

        // An empty list says that nothing is pending, so a stream without room is left out.
        let lacks_room = page.is_cut() && cx.version >= V11_BOUNDS;
        let is_listed = is_repeated && !lacks_room || !ids.is_empty();
        // From cluster version 6, a consumer is also recorded if it gets nothing.
        let is_recorded = is_listed || !cx.is_v5_or_older();
        let is_new = !stream.has_consumer(name, consumer) && is_recorded;
        growth += pending_size * (usize::from(adds_pending) * ids.len() + usize::from(is_new));
        cx.check_growth(growth)?;

        if !is_repeated && let Some(id) = ids.last() {
            *last = *id;
        }
        if is_listed {
            let entries = ids.iter().map(|id| (*id, Delivered(stream.entry(*id))));
            let pair = (Value::copied(key), room.array(entries)?);
            room.take(pair.0.size() + pair.1.size())?;
            found.push(pair);
        }
        if is_recorded {
            deliveries.push((*key, Delivery { ids, is_repeated }));
        }
    }

    record_all(cx, deliveries, [name, consumer], read.no_ack)?;
    read.reply(cx, found)
}

/// Records the deliveries of an `XREADGROUP`, each in the stream of its key.
fn record_all(
    cx: &mut Context,
    deliveries: Vec<(&[u8], Delivery)>,
    [group, consumer]: [&[u8]; 2],
    no_ack: bool,
) -> Outcome<()> {
    let reader = Reader {
        group,
        consumer,
        no_ack,
        now_ms: cx.unix_ms as u64,
        is_v5_or_older: cx.is_v5_or_older(),
    };

    for (key, delivery) in deliveries {
        let is_new = cx.update(key, Kind::Stream, "", |stream| {
            let is_new = !stream.has_consumer(group, consumer);
            delivery.record(stream, reader);
            Ok(is_new)
        })?;
        if is_new {
            cx.stream_event("xgroup-createconsumer", key);
        }
    }
    Ok(())
}

/// A pending entry may have been deleted.
struct Delivered<'a>(Option<Fields<'a>>);

impl Element for Delivered<'_> {
    fn encode(self, out: &mut Vec<u8>) -> Size {
        match self.0 {
            Some(fields) => fields.encode(out),
            None => Value::NullArray.encode(out),
        }
    }
}

/// Refuses the special ids of `XREAD`.
fn check_group_id(cx: &Context, word: &[u8]) -> Outcome<()> {
    let id = match word {
        b"$" => '$',
        b"+" if !cx.is_v5_or_older() => '+',
        _ => return Ok(()),
    };
    Err(format!(
        "ERR The {id} ID is meaningless in the context of XREADGROUP: you want to read the history \
         of this consumer by specifying a proper ID, or use the > ID to get new messages. The {id} \
         ID would just return an empty result set."
    )
    .into())
}

/// The options of `XGROUP CREATE` and `XGROUP SETID`: `MKSTREAM` and `ENTRIESREAD`.
fn group_options(words: Words, is_new: bool) -> Outcome<(bool, Option<u64>)> {
    let mut options = Options(&words[5..]);
    let mut creates = false;
    let mut read = None;
    while options.remain() {
        if is_new && options.flag("mkstream") {
            creates = true;
        } else if let Some(value) = options.value("entriesread") {
            read = match integer_arg(value)? {
                ..-1 => return Err("ERR value for ENTRIESREAD must be positive or -1".into()),
                count => u64::try_from(count).ok(),
            };
        } else {
            let name = text(words[1]);
            let error = "ERR unknown subcommand or wrong number of arguments";
            return Err(format!("{error} for '{name}'. Try XGROUP HELP.").into());
        }
    }
    Ok((creates, read))
}

const NO_STREAM: &str = "ERR The XGROUP subcommand requires the key to exist. Note that for CREATE \
    you may want to use the MKSTREAM option to create an empty stream automatically.";

/// The event of an `XGROUP` subcommand; `None` unless the subcommand has its arguments.
fn group_event(words: Words) -> Option<&'static str> {
    Some(match (&*text(words[1]).to_ascii_lowercase(), words.len()) {
        ("create", 5..) => "xgroup-create",
        ("setid", 5..) => "xgroup-setid",
        ("destroy", 4) => "xgroup-destroy",
        ("createconsumer", 5) => "xgroup-createconsumer",
        ("delconsumer", 5) => "xgroup-delconsumer",
        _ => return None,
    })
}

fn xgroup(cx: &mut Context, words: Words) -> Outcome {
    let Some(event) = group_event(words) else {
        return unknown_subcommand(cx, words);
    };

    let key = words[2];
    let name = words[3];
    let is_new = event == "xgroup-create";
    let (creates, read) =
        if words.len() > 5 { group_options(words, is_new)? } else { (false, None) };
    words[3..].iter().try_for_each(|name| check_name(name))?;

    let now_ms = cx.unix_ms as u64;
    let is_v5_or_older = cx.is_v5_or_older();
    cx.update(key, Kind::Stream, event, |stream| {
        if !stream.exists() && !creates {
            return Err(NO_STREAM.into());
        }

        let exists = stream.group(name).is_some();
        let counters = stream.counters();
        let reply = match event {
            "xgroup-destroy" if !stream.remove_group(name) => return Ok(Value::Int(0)),
            "xgroup-destroy" => Value::Int(1),
            _ if !exists && !is_new => return Err(no_group_in(key, name).into()),
            "xgroup-createconsumer" if stream.has_consumer(name, words[4]) => {
                return Ok(Value::Int(0));
            }
            "xgroup-createconsumer" if is_v5_or_older => {
                stream.touch_consumer(name, words[4], now_ms);
                Value::Int(1)
            }
            "xgroup-createconsumer" => Value::flag(stream.see_consumer(name, words[4], now_ms)),
            "xgroup-delconsumer" if !is_v5_or_older && !stream.has_consumer(name, words[4]) => {
                return Ok(Value::Int(0));
            }
            "xgroup-delconsumer" => Value::count(stream.remove_consumer(name, words[4])),
            _ => {
                let last_delivered = match words[4] {
                    b"$" => counters.last,
                    word if is_new => id(word)?,
                    word => id_or_end(word, 0)?,
                };
                if exists && is_new {
                    return Err("BUSYGROUP Consumer Group name already exists".into());
                }
                stream.set_group(name, Group { last_delivered, read });
                Value::OK
            }
        };

        // This creates the stream, and wakes the consumers of a group that is gone or has moved.
        stream.set_counters(counters);
        Ok(reply)
    })
}
