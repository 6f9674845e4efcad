//! Sorted sets: single members, and pops. See also `ranges` and `combinations`.

use super::lists::length;
use super::prelude::*;
use crate::resp::number::{ShortText, format_float, format_shortest};

#[rustfmt::skip]
pub const ROWS: Rows = &[
    row("bzmpop timeout numkeys key [key ...] MIN|MAX [COUNT count]", WRITE | POP | SLOW | BLOCK,
        Keys::Counted(2), bzmpop, "As ZMPOP, but waits for a member"),
    row("bzpopmax key [key ...] timeout", WRITE | POP | BLOCK, ALL_BUT_LAST,
        |cx, words| blocking_pop(cx, words, true), "Pops a highest member, or waits for one"),
    row("bzpopmin key [key ...] timeout", WRITE | POP | BLOCK, ALL_BUT_LAST,
        |cx, words| blocking_pop(cx, words, false), "Pops a lowest member, or waits for one"),
    row("zadd key [NX|XX] [GT|LT] [CH] [INCR] score member [score member ...]", GROW, ONE, zadd,
        "Adds members or changes their scores"),
    row("zcard key", READ, ONE, |cx, words| length(cx, words, SORTED), "Counts the members"),
    row("zincrby key amount member", GROW, ONE, zadd, "Adds to a member's score"),
    row("zmpop numkeys key [key ...] MIN|MAX [COUNT count]", WRITE | POP | SLOW, Keys::Counted(1),
        zmpop, "Pops members from the first sorted set that has any"),
    row("zmscore key member [member ...]", READ, ONE, zmscore, "Returns the scores of members"),
    row("zpopmax key [count]", WRITE | POP | COUNTED, ONE, |cx, words| pop(cx, words, true),
        "Removes and returns the highest members"),
    row("zpopmin key [count]", WRITE | POP | COUNTED, ONE, |cx, words| pop(cx, words, false),
        "Removes and returns the lowest members"),
    row("zrandmember key [count [WITHSCORES]]", READ | COUNTED, ONE, zrandmember,
        "Returns random members"),
    row("zrank key member [WITHSCORE]", READ | OPTION_SINCE_V6, ONE,
        |cx, words| rank(cx, words, false), "Returns a member's rank, from the lowest"),
    row("zrem key member [member ...]", WRITE, ONE, zrem, "Removes members"),
    row("zrevrank key member [WITHSCORE]", READ | OPTION_SINCE_V6, ONE,
        |cx, words| rank(cx, words, true), "Returns a member's rank, from the highest"),
    row("zscan key cursor [MATCH pattern] [COUNT count]", READ | SLOW, ONE, zscan,
        "Returns some members, and a cursor"),
    row("zscore key member", READ, ONE, zscore, "Returns a member's score"),
];

pub(super) const SORTED: Kind = Kind::SortedSet;

/// The work of printing a score.
const FLOAT_WORK: usize = 2000;

fn pair((member, score): (&[u8], f64)) -> (&[u8], Value) {
    (member, Value::Double(score))
}

/// The reply that lists members.
pub(super) fn listing<'a>(
    room: Room,
    members: impl Iterator<Item = (&'a [u8], f64)>,
    with_scores: bool,
) -> Outcome {
    if with_scores {
        room.pairs(Shape::Pairs, members.map(pair))
    } else {
        room.array(members.map(|(member, _)| member))
    }
}

/// The options of `ZADD`.
struct ZaddOptions {
    /// Only add members.
    nx: bool,
    /// Only update members.
    xx: bool,
    /// Only raise, or only lower, the score of an existing member. New members are still added.
    gt: bool,
    lt: bool,
    /// Count changed members besides new ones.
    ch: bool,
    /// Add to the score, and reply with the sum. `ZINCRBY` is `ZADD` with this option.
    incr: bool,
}

impl ZaddOptions {
    /// Also returns the words after the options: pairs of a score and a member.
    fn parse<'a>(words: Words<'a>) -> Outcome<(Self, Words<'a>)> {
        let mut flags = [false, false, false, false, false, is(words[0], "zincrby")];
        let mut rest = &words[2..];
        while let Some(word) = rest.first()
            && let Some(place) =
                ["nx", "xx", "gt", "lt", "ch", "incr"].iter().position(|name| is(word, name))
        {
            flags[place] = true;
            rest = &rest[1..];
        }

        let [nx, xx, gt, lt, ch, incr] = flags;
        if rest.is_empty() || rest.len() % 2 == 1 {
            return Err(SYNTAX.into());
        }
        if nx && xx {
            return Err("ERR XX and NX options at the same time are not compatible".into());
        }
        if (nx && (gt || lt)) || (gt && lt) {
            return Err("ERR GT, LT, and/or NX options at the same time are not compatible".into());
        }
        if incr && rest.len() > 2 {
            return Err("ERR INCR option supports a single increment-element pair".into());
        }
        Ok((Self { nx, xx, gt, lt, ch, incr }, rest))
    }
}

fn zadd(cx: &mut Context, words: Words) -> Outcome {
    let (ZaddOptions { nx, xx, gt, lt, ch, incr }, rest) = ZaddOptions::parse(words)?;
    let pairs = rest.chunks(2).map(|pair| Ok((float_arg(pair[0])?, pair[1])));
    budget::allocate(36 * rest.len());
    let pairs = pairs.collect::<Outcome<Vec<_>>>()?;

    cx.update(words[1], SORTED, if incr { "zincr" } else { "zadd" }, |set| {
        let mut count = 0;
        let mut last = Value::Null;
        for (given, member) in pairs {
            let old = set.score(member);
            if (nx && old.is_some()) || (xx && old.is_none()) {
                continue;
            }

            let new = match old {
                Some(old) if incr => old + given,
                _ => given,
            };
            if new.is_nan() {
                return Err("ERR resulting score is not a number (NaN)".into());
            }
            let fails_gt = gt && old.is_some_and(|old| new <= old);
            let fails_lt = lt && old.is_some_and(|old| new >= old);
            if fails_gt || fails_lt {
                continue;
            }

            let is_counted = old.is_none() || (ch && old != Some(new));
            count += i64::from(is_counted);
            set.set_score(member, old, new);
            last = Value::Double(new);
        }
        Ok(if incr { last } else { Value::Int(count) })
    })
}

fn zrem(cx: &mut Context, words: Words) -> Outcome {
    cx.update(words[1], SORTED, "zrem", |set| {
        let remove = |member: &&[u8]| set.rank(member).map(|rank| set.remove_ranks(rank..rank + 1));
        Ok(Value::count(words[2..].iter().filter_map(remove).count()))
    })
}

fn zscore(cx: &mut Context, words: Words) -> Outcome {
    Ok(cx.read(words[1], SORTED)?.score(words[2]).map_or(Value::Null, Value::Double))
}

fn zmscore(cx: &mut Context, words: Words) -> Outcome {
    let set = cx.read(words[1], SORTED)?;
    let scores =
        words[2..].iter().map(|member| set.score(member).map_or(Value::Null, Value::Double));
    cx.room.array(scores)
}

fn rank(cx: &mut Context, words: Words, is_reversed: bool) -> Outcome {
    let with_score = match &words[3..] {
        [] => false,
        [option] if is(option, "withscore") => true,
        [_] => return Err(SYNTAX.into()),
        _ => return Err(wrong_arity(if is_reversed { "zrevrank" } else { "zrank" }).into()),
    };

    let set = cx.read(words[1], SORTED)?;
    let rank = set.rank(words[2]).map(|rank| if is_reversed { set.len() - 1 - rank } else { rank });
    if !with_score {
        return Ok(rank.map_or(Value::Null, Value::count));
    }
    let found = rank.zip(set.score(words[2]));
    Ok(found.map_or(Value::NullArray, |(rank, score)| {
        Value::Array(vec![Value::count(rank), Value::Double(score)])
    }))
}

/// Removes up to `count` members, and returns them with their scores.
fn take(cx: &mut Context, key: &[u8], count: usize, is_max: bool, shape: Shape) -> Outcome {
    let room = cx.room;
    cx.update(key, SORTED, if is_max { "zpopmax" } else { "zpopmin" }, |set| {
        let ranks = end_ranks(set.len(), count, is_max);
        let taken = room.pairs(shape, directed(set.scored(ranks.clone()), is_max).map(pair))?;
        set.remove_ranks(ranks);
        Ok(taken)
    })
}

/// As [`take`], for a reply that arranges the members and scores otherwise.
fn take_pairs(
    cx: &mut Context,
    key: &[u8],
    count: usize,
    is_max: bool,
) -> Outcome<Vec<(Value, Value)>> {
    match take(cx, key, count, is_max, Shape::Pairs)?.unpacked() {
        Value::Pairs(pairs) => Ok(pairs),
        _ => unreachable!("unpacking keeps the shape"),
    }
}

fn pop(cx: &mut Context, words: Words, is_max: bool) -> Outcome {
    match &words[2..] {
        [] => take(cx, words[1], 1, is_max, Shape::Array),
        [count] => take(cx, words[1], at_least(count, 0, NOT_POSITIVE)?, is_max, Shape::Pairs),
        _ => Err(SYNTAX.into()),
    }
}

fn blocking_pop(cx: &mut Context, words: Words, is_max: bool) -> Outcome {
    let keys = &words[1..words.len() - 1];
    let timeout = timeout(cx, words[words.len() - 1])?;
    for key in keys {
        if !cx.skips(key, SORTED)?
            && let Some((member, score)) = take_pairs(cx, key, 1, is_max)?.pop()
        {
            return Ok(Value::Array(vec![Value::copied(key), member, score]));
        }
    }
    cx.block(SORTED, keys, timeout, Value::NullArray)
}

fn pop_first(cx: &mut Context, pop: &MultiPop) -> Outcome<Option<Value>> {
    for key in pop.keys {
        if cx.skips(key, SORTED)? {
            continue;
        }
        let taken = take_pairs(cx, key, pop.count, pop.is_back)?.into_iter();
        if taken.len() > 0 {
            budget::allocate(128 * taken.len());
            budget::check()?;
            let pairs = taken.map(|(member, score)| Value::Array(vec![member, score]));
            return Ok(Some(Value::Array(vec![Value::copied(key), Value::Array(pairs.collect())])));
        }
    }
    Ok(None)
}

fn zmpop(cx: &mut Context, words: Words) -> Outcome {
    let pop = MultiPop::parse(&words[1..], ["min", "max"])?;
    Ok(pop_first(cx, &pop)?.unwrap_or(Value::NullArray))
}

fn bzmpop(cx: &mut Context, words: Words) -> Outcome {
    let pop = MultiPop::parse(&words[2..], ["min", "max"])?;
    let timeout = timeout(cx, words[1])?;
    pop_first(cx, &pop)?.map_or_else(|| cx.block(SORTED, pop.keys, timeout, Value::NullArray), Ok)
}

fn zrandmember(cx: &mut Context, words: Words) -> Outcome {
    let has_count = words.len() > 2;
    let (count, with_scores) =
        if has_count { random_count(&words[2..], "withscores")? } else { (-1, false) };
    let set = cx.read(words[1], SORTED)?;
    let ranks = random_ranks(cx, set.len(), count)?;
    let members = ranks.into_iter().map_while(|rank| set.scored(rank..rank + 1).next());
    if has_count {
        return listing(cx.room, members, with_scores);
    }
    cx.room.single(members.map(|(member, _)| Value::copied(member)))
}

fn zscan(cx: &mut Context, words: Words) -> Outcome {
    let cursor = cursor(words[2])?;
    let set = cx.read(words[1], SORTED)?;
    if !set.exists() {
        return Ok(Scan::reply(0, Value::empty(Shape::Array)));
    }

    let scan = Scan::parse(&words[3..], false)?;
    let count = super::pages::Page::new(cx).count_scanned(&set, cursor, scan.count);
    let (page, next): (Vec<_>, _) = match set.scan_scores(cursor, count) {
        Some((page, next)) => (page.collect(), next),
        None => (set.scored(0..set.len()).collect(), 0),
    };

    cx.charge_v5(page.iter().map(|(member, _)| 1 + member.len() / 64).sum())?;
    let found = page.into_iter().filter(|(member, _)| scan.matches(member));
    let words = found.flat_map(|(member, score)| {
        budget::work(FLOAT_WORK);
        let score = if cx.is_v5_or_older() {
            ShortText::of(&[format_float(score, 17).as_bytes()])
        } else {
            format_shortest(score)
        };
        [Scanned::Member(member), Scanned::Score(score)]
    });
    Ok(Scan::reply(next, cx.room.array(words)?))
}

/// An element of the reply to `ZSCAN`, whose scores are strings even in RESP3.
enum Scanned<'a> {
    Member(&'a [u8]),
    Score(ShortText),
}

impl Element for Scanned<'_> {
    fn encode(self, out: &mut Vec<u8>) -> Size {
        match self {
            Self::Member(member) => member.encode(out),
            Self::Score(score) => score.as_ref().encode(out),
        }
    }
}
