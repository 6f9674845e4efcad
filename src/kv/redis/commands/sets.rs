//! Sets.

use super::hashes::{contains, random, remove, scan};
use super::lists::length;
use super::prelude::*;
use crate::resp::number::integer;

#[rustfmt::skip]
pub const ROWS: Rows = &[
    row("sadd key member [member ...]", GROW, ONE, sadd, "Adds members"),
    row("scard key", READ, ONE, |cx, words| length(cx, words, Kind::Set), "Counts the members"),
    row("sdiff key [key ...]", READ | SLOW, ALL, |cx, words| show(cx, words, difference),
        "Returns the members of the first set that no other has"),
    row("sdiffstore destination key [key ...]", DERIVE, ALL,
        |cx, words| store(cx, words, difference, "sdiffstore"), "Stores a difference"),
    row("sinter key [key ...]", READ | SLOW, ALL, |cx, words| show(cx, words, intersection),
        "Returns the members that all sets have"),
    row("sintercard numkeys key [key ...] [LIMIT limit]", READ | SLOW, Keys::Counted(1),
        sintercard, "Counts the members that all sets have"),
    row("sinterstore destination key [key ...]", DERIVE, ALL,
        |cx, words| store(cx, words, intersection, "sinterstore"), "Stores an intersection"),
    row("sismember key member", READ, ONE, |cx, words| contains(cx, words, Kind::Set),
        "Tells whether a set has a member"),
    row("smembers key", READ | SLOW, ONE, smembers, "Returns all members"),
    row("smismember key member [member ...]", READ, ONE, smismember, "As SISMEMBER, for several"),
    row("smove source destination member", GROW, TWO, smove, "Moves a member to another set"),
    row("spop key [count]", WRITE | POP | COUNTED, ONE, spop, "Removes and returns random members"),
    row("srandmember key [count]", READ | COUNTED, ONE, srandmember, "Returns random members"),
    row("srem key member [member ...]", WRITE, ONE, |cx, words| remove(cx, words, Kind::Set),
        "Removes members"),
    row("sscan key cursor [MATCH pattern] [COUNT count]", READ | SLOW, ONE,
        |cx, words| scan(cx, words, Kind::Set), "Returns some members, and a cursor"),
    row("sunion key [key ...]", READ | SLOW, ALL, |cx, words| show(cx, words, union),
        "Returns the members that any set has"),
    row("sunionstore destination key [key ...]", DERIVE, ALL,
        |cx, words| store(cx, words, union, "sunionstore"), "Stores a union"),
];

/// The members of a small set of integers in ascending order, as Redis returns them.
pub(super) fn integers(set: &Collection) -> Option<Vec<&[u8]>> {
    let members = (set.len() <= 512).then(|| set.fields())?;
    budget::work(100 * set.len());
    let mut all =
        members.map(|(member, _)| Some((integer(member)?, member))).collect::<Option<Vec<_>>>()?;
    all.sort_unstable();
    Some(all.into_iter().map(|(_, member)| member).collect())
}

pub(super) fn members(set: &Collection) -> impl Iterator<Item = &[u8]> {
    let sorted = integers(set).unwrap_or_default();
    let unsorted = set.fields().take(set.len() - sorted.len());
    sorted.into_iter().chain(unsorted.map(|(member, _)| member))
}

fn sadd(cx: &mut Context, words: Words) -> Outcome {
    cx.update(words[1], Kind::Set, "sadd", |set| {
        Ok(Value::count(words[2..].iter().filter(|member| set.add_member(member)).count()))
    })
}

fn smembers(cx: &mut Context, words: Words) -> Outcome {
    let set = cx.read(words[1], Kind::Set)?;
    cx.room.list(Shape::Set, members(&set))
}

fn smismember(cx: &mut Context, words: Words) -> Outcome {
    let set = cx.read(words[1], Kind::Set)?;
    cx.room.array(words[2..].iter().map(|member| Value::flag(set.field(member).is_some())))
}

fn smove(cx: &mut Context, words: Words) -> Outcome {
    let (source, destination) = (words[1], words[2]);
    let member = words[3];
    if !cx.exists(source)? {
        return Ok(Value::Int(0));
    }
    let is_member = cx.read(source, Kind::Set)?.field(member).is_some();
    cx.read(destination, Kind::Set)?;
    if is_member && source != destination {
        cx.update(source, Kind::Set, "srem", |set| Ok(set.remove_field(member)))?;
        cx.update(destination, Kind::Set, "sadd", |set| Ok(set.add_member(member)))?;
    }
    Ok(Value::flag(is_member))
}

fn spop(cx: &mut Context, words: Words) -> Outcome {
    let count = match &words[2..] {
        [] => None,
        [count] => Some(at_least(count, 0, NOT_POSITIVE)?),
        _ => return Err(SYNTAX.into()),
    };

    let len = cx.read(words[1], Kind::Set)?.len();
    let ranks = random_ranks(cx, len, count.unwrap_or(1) as i64)?;
    let room = cx.room;
    cx.update(words[1], Kind::Set, "spop", |set| {
        let chosen = ranks.iter().filter_map(|rank| Some(set.nth_field(*rank)?.0));
        let reply = match count {
            Some(_) => room.list(Shape::Set, chosen)?.unpacked(),
            None => room.single(chosen.map(Value::copied))?,
        };

        let taken = if let Value::Set(all) = &reply { all } else { std::slice::from_ref(&reply) };
        for member in taken {
            budget::check()?;
            if let Value::Bulk(member) = member {
                set.remove_field(member);
            }
        }
        Ok(reply)
    })
}

fn srandmember(cx: &mut Context, words: Words) -> Outcome {
    if words.len() > 3 { Err(SYNTAX.into()) } else { random(cx, words, Kind::Set) }
}

type Combine = fn(&Context, &mut [Collection]) -> Outcome<Collection>;

/// Calls `consume` with the members of the first set that all others have, or that none has.
fn filter<'a, T>(
    cx: &Context,
    sets: &'a [Collection],
    in_others: bool,
    consume: impl FnOnce(&mut dyn Iterator<Item = &'a [u8]>) -> T,
) -> Outcome<T> {
    let mut charged = Ok(());
    let members = sets[0].fields().map_while(|(member, _)| {
        charged = cx.charge_v5((sets.len() + 1) * (1 + member.len() / 64));
        charged.is_ok().then_some(member)
    });
    let mut others = Vec::from_iter(sets[1..].iter().map(Collection::membership));
    let is_kept = |member: &&[u8]| {
        let mut others = others.iter_mut().take_while(|_| budget::check().is_ok());
        others.all(|contains| contains(member) == in_others)
    };

    let result = consume(&mut members.filter(is_kept).fuse());
    charged.map(|()| result)
}

fn intersection(cx: &Context, sets: &mut [Collection]) -> Outcome<Collection> {
    sets.sort_by_key(Collection::len);
    filter(cx, sets, true, |members| sets[0].subset(members))
}

fn difference(cx: &Context, sets: &mut [Collection]) -> Outcome<Collection> {
    filter(cx, sets, false, |members| sets[0].subset(members))
}

fn union(cx: &Context, sets: &mut [Collection]) -> Outcome<Collection> {
    sets.iter().chain(&*sets).try_for_each(|set| cx.charge_pass_v5(set))?;
    Ok(Collection::union(sets)?)
}

fn read_all(cx: &Context, keys: Words) -> Outcome<Vec<Collection>> {
    keys.iter().map(|key| cx.read(key, Kind::Set)).collect()
}

fn combined(cx: &Context, keys: Words, combine: Combine) -> Outcome<Collection> {
    combine(cx, &mut read_all(cx, keys)?)
}

fn show(cx: &mut Context, words: Words, combine: Combine) -> Outcome {
    cx.room.list(Shape::Set, members(&combined(cx, &words[1..], combine)?))
}

fn store(cx: &mut Context, words: Words, combine: Combine, event: &'static str) -> Outcome {
    cx.save(words[1], combined(cx, &words[2..], combine)?, event)
}

fn sintercard(cx: &mut Context, words: Words) -> Outcome {
    let keys = at_least(words[1], 1, "ERR numkeys should be greater than 0")?;
    let error = "ERR Number of keys can't be greater than number of args";
    let (keys, rest) = words[2..].split_at_checked(keys).ok_or(error)?;
    let mut options = Options(rest);
    let mut limit = 0;
    while options.remain() {
        limit = at_least(options.value("limit").ok_or(SYNTAX)?, 0, "ERR LIMIT can't be negative")?;
    }

    let mut sets = read_all(cx, keys)?;
    sets.sort_by_key(Collection::len);
    let limit = unlimited_if_zero(limit);
    filter(cx, &sets, true, |members| Value::count(members.take(limit).count()))
}
