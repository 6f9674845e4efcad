//! Strings as bitmaps. Bit 0 is the highest bit of the first byte.

use std::iter;
use std::ops::Range;

use super::prelude::*;
use super::strings::span;
use crate::kv::data::stamp::Until;
use crate::kv::data::value;
use crate::resp::number::integer;

/// In bytes; see [`covering`].
const FIRST_BLOCK: usize = 256;
/// Only a long string reaches this size, so the charges of cluster version 6 are unaffected.
const LAST_BLOCK: usize = 8 << 20;

#[rustfmt::skip]
pub const ROWS: Rows = &[
    row("bitcount key [start end [BYTE|BIT]]", READ | SLOW, ONE, bitcount, "Counts the set bits"),
    row("bitop AND|OR|XOR|NOT destination key [key ...]", DERIVE, Keys::Range(2, -1, 1), bitop,
        "Combines bitmaps"),
    row("bitpos key bit [start [end [BYTE|BIT]]]", READ | SLOW, ONE, bitpos,
        "Finds the first set or clear bit"),
    row("getbit key offset", READ, ONE, getbit, "Returns a bit"),
    row("setbit key offset bit", GROW | SLOW, ONE, setbit, "Sets a bit and returns the old one"),
];

/// A bit's offset, which is `factor` times the number in `word`.
pub(super) fn offset(word: &[u8], factor: i64) -> Outcome<usize> {
    let offset = integer(word).and_then(|number| u32::try_from(number.checked_mul(factor)?).ok());
    Ok(offset.ok_or("ERR bit offset is not an integer or out of range")? as usize)
}

pub(super) fn bit(bytes: &[u8], offset: usize) -> bool {
    bytes.get(offset / 8).is_some_and(|byte| byte & 0x80 >> (offset % 8) != 0)
}

pub(super) fn set_bit(bytes: &mut [u8], offset: usize, is_set: bool) {
    let byte = &mut bytes[offset / 8];
    let mask = 0x80 >> (offset % 8);
    *byte = if is_set { *byte | mask } else { *byte & !mask };
}

/// The byte that holds a bit; 0 beyond the end of the string.
fn byte_at(cx: &Context, key: &[u8], offset: usize) -> Outcome<[u8; 1]> {
    let bytes = cx.string(key)?.map(|string| string.read(offset / 8..offset / 8 + 1));
    Ok([bytes.and_then(|mut bytes| bytes.pop()).unwrap_or(0)])
}

fn getbit(cx: &mut Context, words: Words) -> Outcome {
    let offset = offset(words[2], 1)?;
    Ok(Value::flag(bit(&byte_at(cx, words[1], offset)?, offset % 8)))
}

fn setbit(cx: &mut Context, words: Words) -> Outcome {
    let key = words[1];
    let offset = offset(words[2], 1)?;
    let is_set = match words[3] {
        b"0" | b"1" => words[3] == b"1",
        _ => return Err("ERR bit is not an integer or out of range".into()),
    };

    let len = cx.padded_length(key, offset / 8 + 1)?;
    let mut byte = byte_at(cx, key, offset)?;
    let was_set = bit(&byte, offset % 8);
    if was_set != is_set || cx.string(key)?.is_none_or(|old| old.len() < len) {
        set_bit(&mut byte, offset % 8, is_set);
        cx.overwrite("setbit", key, len, &[(offset / 8, &byte)])?;
    }
    Ok(Value::flag(was_set))
}

/// The bits from `start` to `end`, which count bytes unless `unit` is `BIT`.
fn bit_range(bounds: (i64, i64), unit: Option<&&[u8]>, len: usize) -> Outcome<Range<usize>> {
    match unit {
        Some(unit) if is(unit, "bit") => Ok(span(bounds, 8 * len)),
        Some(unit) if !is(unit, "byte") => Err(SYNTAX.into()),
        _ => Ok(span(bounds, len)).map(|bytes| 8 * bytes.start..8 * bytes.end),
    }
}

/// Returns a key's string without copying it. Cluster version 5 charges for the whole string, and
/// its logs must replay with the same refusals.
fn bitmap<'a>(cx: &'a Context, key: &[u8]) -> Outcome<Option<&'a value::Value>> {
    let string = cx.string(key)?;
    cx.charge_v5(string.map_or(0, value::Value::len) / 64)?;
    Ok(string)
}

/// The bytes that cover a range of bits, in pieces with their offsets. Ends early if the budget is
/// exceeded. The budget is charged in blocks that double in length, so that a search costs about as
/// much as the distance to its result.
fn covering(string: &value::Value, bits: Range<usize>) -> impl Iterator<Item = (usize, &[u8])> {
    let (first, end) = (bits.start / 8, bits.end.div_ceil(8));
    let next = move |start: usize| end.min(start + (start - first).clamp(FIRST_BLOCK, LAST_BLOCK));
    let starts = iter::successors(Some(first), move |start| Some(next(*start)));
    let blocks = starts.take_while(move |start| *start < end).map_while(move |start| {
        let pieces = string.pieces_in(start..next(start));
        budget::work(2 * (next(start) - start));
        budget::check().ok().map(|()| pieces)
    });
    blocks.flatten().scan(first, |offset, piece| {
        *offset += piece.len();
        Some((*offset - piece.len(), piece))
    })
}

/// The set bits of a piece at `offset` that lie outside a range which the piece helps to cover.
fn count_outside(bits: &Range<usize>, offset: usize, piece: &[u8]) -> usize {
    let outside = (8 * offset..bits.start).chain(bits.end..8 * (offset + piece.len()));
    outside.filter(|place| bit(piece, place - 8 * offset)).count()
}

fn count_ones(bytes: &[u8]) -> usize {
    let (words, rest) = bytes.as_chunks();
    let words = words.iter().map(|word| u64::from_ne_bytes(*word).count_ones() as usize);
    words.sum::<usize>() + rest.iter().map(|byte| byte.count_ones() as usize).sum::<usize>()
}

/// The first of these bits that lies in a piece at `offset` and equals `wanted`.
fn find_bit(bits: &Range<usize>, wanted: bool, offset: usize, piece: &[u8]) -> Option<usize> {
    const STEP: usize = 64;
    let unwanted = if wanted { 0 } else { 0xff };
    // Unlike a search that ends early, this loop is vectorized.
    let has_wanted = |bytes: &[u8]| bytes.iter().fold(0, |any, byte| any | byte ^ unwanted) != 0;

    let steps = (offset..).step_by(STEP).zip(piece.chunks(STEP));
    let bytes =
        steps.filter(|(_, step)| has_wanted(step)).flat_map(|(start, step)| (start..).zip(step));
    let places =
        bytes.filter(|(_, byte)| **byte != unwanted).flat_map(|(at, _)| 8 * at..8 * at + 8);
    places
        .filter(|place| bits.contains(place))
        .find(|place| bit(piece, place - 8 * offset) == wanted)
}

/// Checks `start end [BYTE|BIT]` of `BITCOUNT`.
fn check_count_range(words: Words) -> Outcome<()> {
    match words {
        [] => Ok(()),
        [start, end] | [start, end, _] => {
            bit_range(two_integers(start, end)?, words.get(2), 0).map(drop)
        }
        _ => Err(SYNTAX.into()),
    }
}

fn bitcount(cx: &mut Context, words: Words) -> Outcome {
    // At cluster version 5, the key's type and absence take precedence over the arguments.
    if !cx.is_v5_or_older() {
        check_count_range(&words[2..])?;
    }

    let Some(string) = bitmap(cx, words[1])? else {
        return Ok(Value::Int(0));
    };
    let bits = match &words[2..] {
        [] => 0..8 * string.len(),
        [start, end] | [start, end, _] => match two_integers(start, end)? {
            (start, end) if start < 0 && end < 0 && start > end => 0..0,
            bounds => bit_range(bounds, words.get(4), string.len())?,
        },
        _ => return Err(SYNTAX.into()),
    };

    let count = |(offset, piece)| count_ones(piece) - count_outside(&bits, offset, piece);
    Ok(Value::count(covering(string, bits.clone()).map(count).sum()))
}

/// Parses `[start [end [BYTE|BIT]]]` of `BITPOS`.
fn search_bounds(words: Words) -> Outcome<(i64, i64)> {
    if words.len() > 3 {
        return Err(SYNTAX.into());
    }
    let start = words.first().map_or(Ok(0), |word| integer_arg(word))?;
    bit_range((0, 0), words.get(2), 0)?;
    let end = words.get(1).map_or(Ok(-1), |word| integer_arg(word))?;
    Ok((start, end))
}

fn bitpos(cx: &mut Context, words: Words) -> Outcome {
    let wants_set = match integer_arg(words[2])? {
        bit @ (0 | 1) => bit == 1,
        _ => return Err("ERR The bit argument must be 1 or 0.".into()),
    };

    // As in `bitcount`.
    if !cx.is_v5_or_older() {
        search_bounds(&words[3..])?;
    }

    let Some(string) = bitmap(cx, words[1])? else {
        return Ok(Value::Int(-i64::from(wants_set)));
    };
    let bits = bit_range(search_bounds(&words[3..])?, words.get(5), string.len())?;

    let mut pieces = covering(string, bits.clone());
    let found = pieces.find_map(|(offset, piece)| find_bit(&bits, wants_set, offset, piece));
    // Without an end, the value counts as followed by zeros.
    let beyond = (!wants_set && words.len() < 5 && !bits.is_empty()).then_some(bits.end);
    Ok(found.or(beyond).map_or(Value::Int(-1), Value::count))
}

fn zip_with(result: &mut [u8], other: &[u8], combine: impl Fn(u8, u8) -> u8) {
    for (byte, other) in result.iter_mut().zip(other) {
        *byte = combine(*byte, *other);
    }
}

fn bitop(cx: &mut Context, words: Words) -> Outcome {
    let combine: fn(&mut [u8], &[u8]) = match &text(words[1]).to_ascii_lowercase()[..] {
        "and" => |result, other| zip_with(result, other, |a, b| a & b),
        "or" => |result, other| zip_with(result, other, |a, b| a | b),
        "xor" => |result, other| zip_with(result, other, |a, b| a ^ b),
        "not" if words.len() == 4 => |result, other| zip_with(result, other, |_, b| !b),
        "not" => return Err("ERR BITOP NOT must be called with a single source key.".into()),
        _ => return Err(SYNTAX.into()),
    };

    let mut result = Vec::from(cx.bytes(words[3])?);
    for key in &words[if is(words[1], "not") { 3 } else { 4 }..] {
        let other = cx.string(key)?;
        let len = other.map_or(0, |other| other.len());
        cx.charge_v5(len / 64)?;
        cx.check_copy(len.saturating_sub(result.len()))?;
        budget::allocate(2 * len.saturating_sub(result.len()));
        result.resize(result.len().max(len), 0);
        cx.charge_v5(result.len() / 64)?;
        budget::work(result.len() / 4);

        let mut start = 0;
        for piece in other.into_iter().flat_map(|other| other.pieces()) {
            combine(&mut result[start..], piece);
            start += piece.len();
        }
        // A shorter string counts as padded with zeros, which only AND notices.
        if is(words[1], "and") {
            result[len..].fill(0);
        }
    }

    if result.is_empty() {
        cx.delete(words[2])?;
    } else {
        cx.set_string(words[2], &result, Some(Until::Deleted))?;
    }
    Ok(Value::count(result.len()))
}

#[cfg(test)]
mod tests {
    use super::{count_ones, count_outside, find_bit};

    #[test]
    fn a_lone_bit_is_found_and_counted_only_inside_the_range_wherever_it_lies_in_a_piece() {
        const OFFSET: usize = 3;
        // Counts go by words of 8 bytes, and searches by steps of 64.
        for place in [0, 7, 8, 63, 64, 511, 512, 1023, 1024, 1039] {
            let mut piece = [0; 130];
            piece[place / 8] = 0x80 >> (place % 8);
            let inverted = piece.map(|byte: u8| !byte);
            let (first, at, end) = (8 * OFFSET, 8 * OFFSET + place, 8 * (OFFSET + piece.len()));

            for bits in [first..at, first..at + 1, at..end, at + 1..end] {
                let expected = bits.contains(&at).then_some(at);
                assert_eq!(find_bit(&bits, true, OFFSET, &piece), expected, "{at} in {bits:?}");
                assert_eq!(find_bit(&bits, false, OFFSET, &inverted), expected, "{at} in {bits:?}");
                let count = count_ones(&piece) - count_outside(&bits, OFFSET, &piece);
                assert_eq!(count, usize::from(expected.is_some()), "{at} in {bits:?}");
            }
        }
    }
}
