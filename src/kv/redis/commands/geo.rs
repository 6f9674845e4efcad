//! Members of a sorted set as [positions](crate::kv::redis::geohash). See also `geo_search`.

use super::prelude::*;
use super::sorted_sets::SORTED;
use crate::kv::redis::geohash::Position;

#[rustfmt::skip]
pub const ROWS: Rows = &[
    row("geoadd key [NX|XX] [CH] longitude latitude member [longitude latitude member ...]",
        GROW | SINCE_V6, ONE, geoadd, "Adds members or changes their positions"),
    row("geodist key member member [M|KM|FT|MI]", READ | SINCE_V6, ONE, geodist,
        "Returns the distance between two members"),
    row("geohash key [member ...]", READ | SINCE_V6, ONE, geohash,
        "Returns the positions of members as geohashes"),
    row("geopos key [member ...]", READ | SINCE_V6, ONE, geopos,
        "Returns the longitudes and latitudes of members"),
];

/// The work of converting a position to or from a score, and of measuring its distance.
pub(super) const POSITION_WORK: usize = 300;

pub(super) fn position(longitude: &[u8], latitude: &[u8]) -> Outcome<Position> {
    let (longitude, latitude) = (float_arg(longitude)?, float_arg(latitude)?);
    let invalid = || format!("ERR invalid longitude,latitude pair {longitude:.6},{latitude:.6}");
    Ok(Position::new(longitude, latitude).ok_or_else(invalid)?)
}

pub(super) fn position_of(set: &Collection, member: &[u8]) -> Option<Position> {
    budget::work(POSITION_WORK);
    set.score(member).map(Position::of_score)
}

/// The length of a unit, in metres.
pub(super) fn unit(word: &[u8]) -> Outcome<f64> {
    let units = [("m", 1.0), ("km", 1000.0), ("ft", 0.3048), ("mi", 1609.34)];
    let found = units.into_iter().find(|(name, _)| is(word, name));
    let error = "ERR unsupported unit provided. please use M, KM, FT, MI";
    Ok(found.ok_or(error)?.1)
}

pub(super) fn distance_reply(distance: f64) -> Value {
    budget::work(POSITION_WORK);
    Value::text(format!("{distance:.4}"))
}

pub(super) fn position_reply(position: Position) -> Value {
    let coordinates = [position.longitude, position.latitude];
    Value::Array(coordinates.map(Value::Double).into())
}

fn geoadd(cx: &mut Context, words: Words) -> Outcome {
    let mut options = Options(&words[2..]);
    let mut nx = false;
    let mut xx = false;
    let mut ch = false;
    loop {
        if options.flag("nx") {
            nx = true;
        } else if options.flag("xx") {
            xx = true;
        } else if options.flag("ch") {
            ch = true;
        } else {
            break;
        }
    }

    let (triples, rest) = options.0.as_chunks();
    if triples.is_empty() || !rest.is_empty() || nx && xx {
        return Err(SYNTAX.into());
    }

    let mut members = budget::vector::<_, 24>(triples.len())?;
    budget::work(POSITION_WORK * triples.len());
    for [longitude, latitude, member] in triples {
        members.push((*member, position(longitude, latitude)?.score()));
    }

    cx.update(words[1], SORTED, "zadd", |set| {
        let mut count = 0;
        for (member, score) in members {
            let old = set.score(member);
            let is_skipped = if old.is_some() { nx } else { xx };
            if !is_skipped {
                count += i64::from(old.is_none_or(|old| ch && old != score));
                set.set_score(member, old, score);
            }
        }
        Ok(Value::Int(count))
    })
}

fn geodist(cx: &mut Context, words: Words) -> Outcome {
    let unit = match &words[4..] {
        [] => 1.0,
        [word] => unit(word)?,
        _ => return Err(SYNTAX.into()),
    };
    let set = cx.read(words[1], SORTED)?;
    let ends = position_of(&set, words[2]).zip(position_of(&set, words[3]));
    Ok(ends.map_or(Value::Null, |(from, to)| distance_reply(from.distance(to) / unit)))
}

/// Replies with one value for each of the named members.
fn describe(cx: &Context, words: Words, reply: fn(Option<Position>) -> Value) -> Outcome {
    let set = cx.read(words[1], SORTED)?;
    let positions = words[2..].iter().map(|member| position_of(&set, member));
    cx.room.array(positions.map(reply))
}

fn geohash(cx: &mut Context, words: Words) -> Outcome {
    describe(cx, words, |position| {
        position.map_or(Value::Null, |position| Value::text(position.geohash()))
    })
}

fn geopos(cx: &mut Context, words: Words) -> Outcome {
    describe(cx, words, |position| position.map_or(Value::NullArray, position_reply))
}
