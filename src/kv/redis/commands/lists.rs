//! Lists. The left end is the front.

use super::prelude::*;

#[rustfmt::skip]
pub const ROWS: Rows = &[
    row("blmove source destination LEFT|RIGHT LEFT|RIGHT timeout", GROW | POP | BLOCK, TWO, lmove,
        "As LMOVE, but waits for an element"),
    row("blmpop timeout numkeys key [key ...] LEFT|RIGHT [COUNT count]", WRITE | POP | SLOW | BLOCK,
        Keys::Counted(2), blmpop, "As LMPOP, but waits for an element"),
    row("blpop key [key ...] timeout", WRITE | POP | BLOCK, ALL_BUT_LAST,
        |cx, words| blocking_pop(cx, words, LEFT), "Pops a first element, or waits for one"),
    row("brpop key [key ...] timeout", WRITE | POP | BLOCK, ALL_BUT_LAST,
        |cx, words| blocking_pop(cx, words, RIGHT), "Pops a last element, or waits for one"),
    row("brpoplpush source destination timeout", GROW | POP | BLOCK, TWO, rpoplpush,
        "As RPOPLPUSH, but waits for an element"),
    row("lindex key index", READ, ONE, lindex, "Returns an element"),
    row("linsert key BEFORE|AFTER pivot element", GROW | SLOW, ONE, linsert,
        "Inserts an element beside another"),
    row("llen key", READ, ONE, |cx, words| length(cx, words, Kind::List), "Returns the length"),
    row("lmove source destination LEFT|RIGHT LEFT|RIGHT", GROW | POP, TWO, lmove,
        "Moves an element from the end of a list to the end of another"),
    row("lmpop numkeys key [key ...] LEFT|RIGHT [COUNT count]", WRITE | POP | SLOW, Keys::Counted(1),
        lmpop, "Pops elements from the first list that has any"),
    row("lpop key [count]", WRITE | POP | COUNTED, ONE, |cx, words| pop(cx, words, LEFT),
        "Removes and returns the first elements"),
    row("lpos key element [RANK rank] [COUNT count] [MAXLEN length]", READ | SLOW, ONE, lpos,
        "Finds an element"),
    row("lpush key element [element ...]", GROW, ONE, |cx, words| push(cx, words, LEFT),
        "Prepends elements"),
    row("lpushx key element [element ...]", GROW, ONE, |cx, words| pushx(cx, words, LEFT),
        "Prepends elements to a list that exists"),
    row("lrange key start stop", READ | SLOW, ONE, lrange, "Returns a range of elements"),
    row("lrem key count element", WRITE | SLOW, ONE, lrem, "Removes equal elements"),
    row("lset key index element", GROW, ONE, lset, "Replaces an element"),
    row("ltrim key start stop", WRITE, ONE, ltrim, "Keeps only a range of elements"),
    row("rpop key [count]", WRITE | POP | COUNTED, ONE, |cx, words| pop(cx, words, RIGHT),
        "Removes and returns the last elements"),
    row("rpoplpush source destination", GROW | POP, TWO, rpoplpush,
        "Moves the last element of a list to the front of another"),
    row("rpush key element [element ...]", GROW, ONE, |cx, words| push(cx, words, RIGHT),
        "Appends elements"),
    row("rpushx key element [element ...]", GROW, ONE, |cx, words| pushx(cx, words, RIGHT),
        "Appends elements to a list that exists"),
];

/// The values of `is_right`.
const LEFT: bool = false;
const RIGHT: bool = true;

/// The length of a collection of any type.
pub(super) fn length(cx: &mut Context, words: Words, kind: Kind) -> Outcome {
    Ok(Value::count(cx.read(words[1], kind)?.len()))
}

fn push_all(cx: &mut Context, key: &[u8], elements: Words, is_right: bool) -> Outcome {
    cx.update(key, Kind::List, if is_right { "rpush" } else { "lpush" }, |list| {
        for element in elements {
            list.splice(end_ranks(list.len(), 0, is_right), Some(element));
        }
        Ok(Value::count(list.len()))
    })
}

fn push(cx: &mut Context, words: Words, is_right: bool) -> Outcome {
    push_all(cx, words[1], &words[2..], is_right)
}

fn pushx(cx: &mut Context, words: Words, is_right: bool) -> Outcome {
    if cx.exists(words[1])? { push(cx, words, is_right) } else { Ok(Value::Int(0)) }
}

/// Removes up to `count` elements, and returns an array of them. Without a count, removes and
/// returns one. `None` if the key is missing.
fn take(
    cx: &mut Context,
    key: &[u8],
    count: Option<usize>,
    is_right: bool,
) -> Outcome<Option<Value>> {
    let room = cx.room;
    cx.update(key, Kind::List, if is_right { "rpop" } else { "lpop" }, |list| {
        let ranks = end_ranks(list.len(), count.unwrap_or(1), is_right);
        let exists = list.exists();
        let elements = directed(list.elements(ranks.clone()), is_right);
        let taken = match count {
            Some(_) => room.array(elements)?,
            None => room.single(elements.map(Value::copied))?,
        };
        list.splice(ranks, None);
        Ok(exists.then_some(taken))
    })
}

fn pop(cx: &mut Context, words: Words, is_right: bool) -> Outcome {
    let (count, nothing) = match &words[2..] {
        [] => (None, Value::Null),
        [count] => (Some(at_least(count, 0, NOT_POSITIVE)?), Value::NullArray),
        _ => return Err(wrong_arity(if is_right { "rpop" } else { "lpop" }).into()),
    };
    Ok(take(cx, words[1], count, is_right)?.unwrap_or(nothing))
}

fn blocking_pop(cx: &mut Context, words: Words, is_right: bool) -> Outcome {
    let keys = &words[1..words.len() - 1];
    let timeout = timeout(cx, words[words.len() - 1])?;
    for key in keys {
        if !cx.skips(key, Kind::List)?
            && let Some(element) = take(cx, key, None, is_right)?
        {
            return Ok(Value::Array(vec![Value::copied(key), element]));
        }
    }
    cx.block(Kind::List, keys, timeout, Value::NullArray)
}

fn pop_first(cx: &mut Context, pop: &MultiPop) -> Outcome<Option<Value>> {
    for key in pop.keys {
        if !cx.skips(key, Kind::List)?
            && let Some(taken) = take(cx, key, Some(pop.count), pop.is_back)?
        {
            return Ok(Some(Value::Array(vec![Value::copied(key), taken])));
        }
    }
    Ok(None)
}

fn lmpop(cx: &mut Context, words: Words) -> Outcome {
    let pop = MultiPop::parse(&words[1..], ["left", "right"])?;
    Ok(pop_first(cx, &pop)?.unwrap_or(Value::NullArray))
}

fn blmpop(cx: &mut Context, words: Words) -> Outcome {
    let pop = MultiPop::parse(&words[2..], ["left", "right"])?;
    let timeout = timeout(cx, words[1])?;
    pop_first(cx, &pop)?
        .map_or_else(|| cx.block(Kind::List, pop.keys, timeout, Value::NullArray), Ok)
}

/// Moves an element between the keys `words[1]` and `words[2]`.
fn transfer(cx: &mut Context, words: Words, from: bool, to: bool, wait: Option<&&[u8]>) -> Outcome {
    let timeout = wait.map(|word| timeout(cx, word)).transpose()?;
    let (source, destination) = (words[1], words[2]);
    let list = cx.read_awaited(source, Kind::List)?;
    let end = list.elements(end_ranks(list.len(), 1, from));
    let element = cx.room.single(end.map(Value::copied))?;
    // While this clone exists, the changes below would have to copy shared tree nodes.
    drop(list);

    let Value::Bulk(element) = element else {
        return timeout.map_or(Ok(Value::Null), |timeout| {
            cx.block(Kind::List, &[source], timeout, Value::Null)
        });
    };

    // The push comes first: it may fail, and a list that rotates must keep its TTL.
    push_all(cx, destination, &[&element], to)?;
    take(cx, source, None, from).map(|_| Value::Bulk(element))
}

fn lmove(cx: &mut Context, words: Words) -> Outcome {
    let side = |word| ["left", "right"].iter().position(|name| is(word, name)).ok_or(SYNTAX);
    transfer(cx, words, side(words[3])? == 1, side(words[4])? == 1, words.get(5))
}

fn rpoplpush(cx: &mut Context, words: Words) -> Outcome {
    transfer(cx, words, RIGHT, LEFT, words.get(3))
}

/// The rank of an index, which counts from the end if it is negative.
fn rank_of(index: &[u8], len: usize) -> Outcome<Option<usize>> {
    let index = integer_arg(index)?;
    let rank = usize::try_from(if index < 0 { index + len as i64 } else { index });
    Ok(rank.ok().filter(|rank| *rank < len))
}

fn lindex(cx: &mut Context, words: Words) -> Outcome {
    let list = cx.read(words[1], Kind::List)?;
    let rank = if list.exists() { rank_of(words[2], list.len())? } else { None };
    let element = list.elements(rank.map_or(0..0, |rank| rank..rank + 1));
    cx.room.single(element.map(Value::copied))
}

fn lset(cx: &mut Context, words: Words) -> Outcome {
    cx.update(words[1], Kind::List, "lset", |list| {
        if !list.exists() {
            return Err(NO_KEY.into());
        }
        let rank = rank_of(words[2], list.len())?.ok_or("ERR index out of range")?;
        list.splice(rank..rank + 1, Some(words[3]));
        Ok(Value::OK)
    })
}

fn lrange(cx: &mut Context, words: Words) -> Outcome {
    let bounds = two_integers(words[2], words[3])?;
    let list = cx.read(words[1], Kind::List)?;
    cx.room.array(list.elements(ranks(bounds, list.len())))
}

fn ltrim(cx: &mut Context, words: Words) -> Outcome {
    let bounds = two_integers(words[2], words[3])?;
    cx.update(words[1], Kind::List, "ltrim", |list| {
        let kept = ranks(bounds, list.len());
        list.splice(kept.end..list.len(), None);
        list.splice(0..kept.start, None);
        // As in Redis, it counts as a change even if it removes nothing.
        list.is_changed = true;
        Ok(Value::OK)
    })
}

/// The ranks of elements equal to `wanted`, among the first or last `within` elements.
fn positions<'a>(
    cx: &'a Context,
    list: &'a Collection,
    wanted: &'a [u8],
    within: usize,
    is_right: bool,
) -> impl Iterator<Item = Outcome<usize>> + 'a {
    let ranks = end_ranks(list.len(), within, is_right);
    let elements = directed(ranks.clone(), is_right).zip(directed(list.elements(ranks), is_right));
    elements.filter_map(move |(rank, element)| {
        let cost = 1 + if element.len() == wanted.len() { wanted.len() / 64 } else { 0 };
        cx.charge_v5(cost).map(|()| (element == wanted).then_some(rank)).transpose()
    })
}

fn linsert(cx: &mut Context, words: Words) -> Outcome {
    let after = ["before", "after"].iter().position(|name| is(words[2], name)).ok_or(SYNTAX)?;
    let list = cx.read(words[1], Kind::List)?;
    let Some(pivot) = positions(cx, &list, words[3], usize::MAX, LEFT).next().transpose()? else {
        return Ok(Value::Int(-i64::from(list.exists())));
    };
    drop(list);

    cx.update(words[1], Kind::List, "linsert", |list| {
        list.splice(pivot + after..pivot + after, Some(words[4]));
        Ok(Value::count(list.len()))
    })
}

fn lrem(cx: &mut Context, words: Words) -> Outcome {
    let count = integer_arg(words[2])?;
    let list = cx.read(words[1], Kind::List)?;
    let found = positions(cx, &list, words[3], usize::MAX, count < 0);
    let found = found.take(unlimited_if_zero(count.unsigned_abs() as usize));

    let mut runs = Vec::<std::ops::Range<usize>>::new();
    for rank in found {
        match (rank?, runs.last_mut()) {
            (rank, Some(run)) if rank == run.end => run.end += 1,
            (rank, Some(run)) if rank + 1 == run.start => run.start -= 1,
            (rank, _) => budget::push::<_, 16>(&mut runs, rank..rank + 1),
        }
    }
    drop(list);

    cx.update(words[1], Kind::List, "lrem", |list| {
        let before = list.len();
        // From the last run on, so that the other ranks stay valid.
        for run in directed(runs.into_iter(), count >= 0) {
            budget::check()?;
            list.splice(run, None);
        }
        Ok(Value::count(before - list.len()))
    })
}

fn lpos(cx: &mut Context, words: Words) -> Outcome {
    let mut options = Options(&words[3..]);
    let mut rank = 1;
    let mut count = None;
    let mut within = 0;
    while options.remain() {
        if let Some(value) = options.value("rank") {
            rank = if cx.is_v5_or_older() { integer_arg(value)? } else { negatable(value)? };
            if rank == 0 {
                return Err(
                    "ERR RANK can't be zero: use 1 to start from the first match, 2 from the \
                            second ... or use negative to start from the end of the list"
                        .into(),
                );
            }
        } else if let Some(value) = options.value("count") {
            count = Some(at_least(value, 0, "ERR COUNT can't be negative")?);
        } else {
            let value = options.value("maxlen").ok_or(SYNTAX)?;
            within = at_least(value, 0, "ERR MAXLEN can't be negative")?;
        }
    }

    let list = cx.read(words[1], Kind::List)?;
    let skip = rank.unsigned_abs() as usize - 1;
    let found = positions(cx, &list, words[2], unlimited_if_zero(within), rank < 0);
    let found = found.take(skip.saturating_add(count.map_or(1, unlimited_if_zero)));

    let mut room = cx.room;
    let mut reply = Ok(Packer::default());
    let mut last = None;
    for (number, rank) in found.enumerate() {
        let rank = rank?;
        // The search goes on after an error: at cluster version 5, too much work takes precedence.
        if number >= skip
            && let Ok(ranks) = &mut reply
        {
            last = Some(rank);
            if let Err(stop) = room.push(ranks, Value::count(rank)) {
                reply = Err(stop);
            }
        }
    }

    let all = reply?;
    Ok(if count.is_some() {
        all.finish(Shape::Array)
    } else {
        last.map_or(Value::Null, Value::count)
    })
}
