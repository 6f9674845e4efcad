//! Ranges of a sorted set: by rank, by score, or by member among equal scores.

use std::ops::Range;

use super::prelude::*;
use super::sorted_sets::{SORTED, listing};
use crate::resp::number::lenient_float;

#[rustfmt::skip]
pub const ROWS: Rows = &[
    row("zcount key min max", READ, ONE, |cx, words| count(cx, words, By::Score),
        "Counts the members in a range of scores"),
    row("zlexcount key min max", READ, ONE, |cx, words| count(cx, words, By::Member),
        "Counts the members in a lexicographic range"),
    row("zrange key start stop [BYSCORE|BYLEX] [REV] [LIMIT offset count] [WITHSCORES]",
        READ | SLOW, ONE, |cx, words| range(cx, words, None), "Returns a range of members"),
    row("zrangebylex key min max [LIMIT offset count]", READ | SLOW, ONE,
        |cx, words| range(cx, words, Some((By::Member, false))), "As ZRANGE BYLEX"),
    row("zrangebyscore key min max [WITHSCORES] [LIMIT offset count]", READ | SLOW, ONE,
        |cx, words| range(cx, words, Some((By::Score, false))), "As ZRANGE BYSCORE"),
    row("zrangestore destination source min max [BYSCORE|BYLEX] [REV] [LIMIT offset count]",
        DERIVE, TWO, zrangestore, "Stores a range of members"),
    row("zremrangebylex key min max", WRITE | SLOW, ONE,
        |cx, words| remove(cx, words, By::Member), "Removes a lexicographic range"),
    row("zremrangebyrank key start stop", WRITE | SLOW, ONE,
        |cx, words| remove(cx, words, By::Rank), "Removes a range of ranks"),
    row("zremrangebyscore key min max", WRITE | SLOW, ONE,
        |cx, words| remove(cx, words, By::Score), "Removes a range of scores"),
    row("zrevrange key start stop [WITHSCORES]", READ | SLOW, ONE,
        |cx, words| range(cx, words, Some((By::Rank, true))), "As ZRANGE REV"),
    row("zrevrangebylex key max min [LIMIT offset count]", READ | SLOW, ONE,
        |cx, words| range(cx, words, Some((By::Member, true))), "As ZRANGE BYLEX REV"),
    row("zrevrangebyscore key max min [WITHSCORES] [LIMIT offset count]", READ | SLOW, ONE,
        |cx, words| range(cx, words, Some((By::Score, true))), "As ZRANGE BYSCORE REV"),
];

#[derive(Clone, Copy, PartialEq)]
enum By {
    Rank,
    Score,
    Member,
}

/// A position between members: before those that are equal to its value, or after them.
enum Bound<'a> {
    Start,
    End,
    Score(f64, bool),
    Member(&'a [u8], bool),
}

enum Interval<'a> {
    Ranks((i64, i64)),
    Between(Bound<'a>, Bound<'a>),
}

impl<'a> Bound<'a> {
    fn parse(word: &'a [u8], by: By, is_upper: bool) -> Outcome<Self> {
        let exclusive = word.strip_prefix(b"(");
        let is_after = exclusive.is_some() != is_upper;
        Ok(match word {
            _ if by == By::Score => {
                let score = lenient_float(exclusive.unwrap_or(word));
                Self::Score(score.ok_or("ERR min or max is not a float")?, is_after)
            }
            b"-" => Self::Start,
            b"+" => Self::End,
            [b'(' | b'[', member @ ..] => Self::Member(member, is_after),
            _ => return Err("ERR min or max not valid string range item".into()),
        })
    }

    /// The number of members before it.
    fn rank(&self, set: &Collection) -> usize {
        let (bound, is_after) = match *self {
            Self::Start => return 0,
            Self::End => return set.len(),
            Self::Score(score, is_after) => return set.count_below(score, is_after),
            Self::Member(bound, is_after) => (bound, is_after),
        };

        let mut unknown = 0..set.len();
        while !unknown.is_empty() {
            let middle = unknown.start.midpoint(unknown.end);
            let mut probe = set.scored(middle..middle + 1);
            if probe.any(|(member, _)| member < bound || is_after && member == bound) {
                unknown.start = middle + 1;
            } else {
                unknown.end = middle;
            }
        }
        unknown.start
    }
}

impl<'a> Interval<'a> {
    fn parse(min: &'a [u8], max: &'a [u8], by: By) -> Outcome<Self> {
        Ok(match by {
            By::Rank => Self::Ranks(two_integers(min, max)?),
            _ => Self::Between(Bound::parse(min, by, false)?, Bound::parse(max, by, true)?),
        })
    }

    fn ranks(&self, set: &Collection) -> Range<usize> {
        match self {
            Self::Ranks(bounds) => ranks(*bounds, set.len()),
            Self::Between(min, max) => {
                let start = min.rank(set);
                start..max.rank(set).max(start)
            }
        }
    }
}

fn count(cx: &mut Context, words: Words, by: By) -> Outcome {
    let interval = Interval::parse(words[2], words[3], by)?;
    Ok(Value::count(interval.ranks(&cx.read(words[1], SORTED)?).len()))
}

fn remove(cx: &mut Context, words: Words, by: By) -> Outcome {
    let interval = Interval::parse(words[2], words[3], by)?;
    let ranks = interval.ranks(&cx.read(words[1], SORTED)?);
    cx.charge_v5(ranks.len())?;
    let event = match by {
        By::Rank => "zremrangebyrank",
        By::Score => "zremrangebyscore",
        By::Member => "zremrangebylex",
    };
    cx.update(words[1], SORTED, event, |set| {
        set.remove_ranks(ranks.clone());
        Ok(Value::count(ranks.len()))
    })
}

/// What `ZRANGE` or a relative has selected.
struct Selection {
    set: Collection,
    ranks: Range<usize>,
    is_reversed: bool,
    with_scores: bool,
}

/// `words` begin with the key. `fixed` is the kind of range and the direction, if the command's
/// name gives them.
fn select(
    cx: &Context,
    words: Words,
    fixed: Option<(By, bool)>,
    is_stored: bool,
) -> Outcome<Selection> {
    let (mut by, mut is_reversed) = fixed.unzip();
    let mut options = Options(&words[3..]);
    let mut with_scores = false;
    let mut limit = (0, -1);
    while options.remain() {
        if !is_stored && options.flag("withscores") {
            with_scores = true;
        } else if let Some([offset, count]) = options.take("limit") {
            limit = two_integers(offset, count)?;
        } else if is_reversed.is_none() && options.flag("rev") {
            is_reversed = Some(true);
        } else if by.is_none() && options.flag("bylex") {
            by = Some(By::Member);
        } else if by.is_none() && options.flag("byscore") {
            by = Some(By::Score);
        } else {
            return Err(SYNTAX.into());
        }
    }

    let by = by.unwrap_or(By::Rank);
    let is_reversed = is_reversed.unwrap_or(false);
    if limit.1 != -1 && by == By::Rank {
        return Err(
            "ERR syntax error, LIMIT is only supported in combination with either BYSCORE or \
                    BYLEX"
                .into(),
        );
    }
    if with_scores && by == By::Member {
        return Err("ERR syntax error, WITHSCORES not supported in combination with BYLEX".into());
    }

    let is_swapped = is_reversed && by != By::Rank;
    let (min, max) = if is_swapped { (words[2], words[1]) } else { (words[1], words[2]) };
    let interval = Interval::parse(min, max, by)?;
    let set = cx.read(words[0], SORTED)?;
    let all = interval.ranks(&set);

    // Negative numbers become huge: such an offset skips all, and such a count takes all.
    let (offset, count) = ((limit.0 as usize).min(all.len()), limit.1 as usize);
    let count = count.min(all.len() - offset);
    let ranks = match (by, is_reversed) {
        (By::Rank, false) => all,
        (By::Rank, true) => set.len() - all.end..set.len() - all.start,
        (_, false) => all.start + offset..all.start + offset + count,
        (_, true) => all.end - offset - count..all.end - offset,
    };
    Ok(Selection { set, ranks, is_reversed, with_scores })
}

fn range(cx: &mut Context, words: Words, fixed: Option<(By, bool)>) -> Outcome {
    let Selection { set, ranks, is_reversed, with_scores } = select(cx, &words[1..], fixed, false)?;
    listing(cx.room, directed(set.scored(ranks), is_reversed), with_scores)
}

fn zrangestore(cx: &mut Context, words: Words) -> Outcome {
    let Selection { set, ranks, .. } = select(cx, &words[2..], None, true)?;
    for (member, _) in set.scored(ranks.clone()) {
        cx.charge_v5(4 + member.len() / 32)?;
    }
    let result = Collection::of_scored(budget::collect::<_, 24>(set.scored(ranks))?)?;
    cx.save(words[1], result, "zrangestore")
}
