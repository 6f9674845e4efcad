//! Decodes a stream: its entries in nodes of one listpack each, its counters, and its groups.

use std::borrow::Cow;
use std::collections::BTreeMap;
use std::io::Read;

use super::input::{Input, charge};
use super::packed::Elements;
use super::{Error, Visitor, kind};
use crate::kv::collection::rows::RowType;
use crate::kv::collection::stream::Id;

/// The flags of an entry.
const DELETED: i64 = 1;
pub(super) const SAME_FIELDS: i64 = 2;

/// The memory of a word or a pending entry while its row is incomplete.
const ITEM: usize = 64;

const INVALID: Error = Error::Malformed("a stream is invalid");

fn text(value: impl ToString) -> Vec<u8> {
    value.to_string().into_bytes()
}

fn id(input: &mut Input<impl Read>) -> Result<Id, Error> {
    Ok(Id(input.number()?, input.number()?))
}

fn fixed_id(bytes: [u8; 16]) -> Id {
    let id = u128::from_be_bytes(bytes);
    Id((id >> 64) as u64, id as u64)
}

pub(super) fn decode(
    input: &mut Input<impl Read>,
    kind: u8,
    visitor: &mut dyn Visitor,
) -> Result<(), Error> {
    for _ in 0..input.number()? {
        let base = fixed_id(input.string()?.try_into().or(Err(INVALID))?);
        let bytes = input.string()?;
        node(base, Elements::of(input.listpack, &bytes)?, visitor)?;
    }

    let len = input.number()?;
    let last = id(input)?;
    let mut max_deleted = Id(0, 0);
    let mut added = len;
    if kind >= kind::STREAM_2 {
        let _first = id(input)?;
        max_deleted = id(input)?;
        added = input.number()?;
    }
    visitor.row(RowType::Counters, &[&text(last), &text(max_deleted), &text(added)])?;

    for _ in 0..input.number()? {
        group(input, kind, visitor)?;
    }
    if kind >= kind::STREAM_4 {
        skip_producers(input, visitor)?;
    }
    Ok(())
}

/// A node begins with field names, which its entries can share. Their ids are relative to `base`.
fn node(base: Id, mut elements: Elements, visitor: &mut dyn Visitor) -> Result<(), Error> {
    let _live = elements.integer()?;
    let _deleted = elements.integer()?;
    let count = elements.integer()?;
    let names = words(&mut elements, count)?;
    let _end = elements.integer()?;

    while !elements.is_empty() {
        let flags = elements.integer()?;
        let ms = base.0.wrapping_add_signed(elements.integer()?);
        let id = text(Id(ms, base.1.wrapping_add_signed(elements.integer()?)));

        let shares_names = flags & SAME_FIELDS != 0;
        let count = if shares_names { count } else { elements.integer()?.saturating_mul(2) };
        let own = words(&mut elements, count)?;
        let _length = elements.integer()?;

        let mut row = vec![&id[..]];
        for (place, word) in own.iter().enumerate() {
            row.extend(shares_names.then(|| &names[place][..]));
            row.push(word);
        }
        if flags & DELETED == 0 {
            visitor.row(RowType::Stream, &row)?;
        }
    }
    Ok(())
}

fn words<'a>(elements: &mut Elements<'a>, count: i64) -> Result<Vec<Cow<'a, [u8]>>, Error> {
    let words = (0..count).map(|place| {
        charge(0, 2 * ITEM * place as usize)?;
        elements.word()
    });
    words.collect()
}

fn group(input: &mut Input<impl Read>, kind: u8, visitor: &mut dyn Visitor) -> Result<(), Error> {
    let name = input.string()?;
    let last = text(id(input)?);
    let read = (kind >= kind::STREAM_2).then(|| input.number()).transpose()?;
    // Redis writes -1 if the number is unknown.
    let read = read.and_then(|count| i64::try_from(count).ok()).map(text);
    visitor.row(RowType::Group, &[&name, &last, &read.unwrap_or_default()])?;

    // The group lists its pending entries first, and each consumer then names its own.
    let mut pending = BTreeMap::new();
    for _ in 0..input.number()? {
        charge(200, ITEM * pending.len())?;
        pending.insert(input.array()?, (input.time()?.max(0), input.number()?));
    }
    let mut claim = |visitor: &mut dyn Visitor, id: [u8; 16], consumer: &[u8]| {
        let (time, deliveries) = pending.remove(&id).ok_or(INVALID)?;
        let id = text(fixed_id(id));
        let deliveries = text(deliveries.min(i64::MAX as u64));
        visitor.row(RowType::Pending, &[&name, &id, consumer, &text(time), &deliveries])
    };

    for _ in 0..input.number()? {
        let consumer = input.string()?;
        let seen_ms = input.time()?.max(0);
        let active_ms = if kind >= kind::STREAM_3 { input.time()? } else { seen_ms };
        if active_ms == seen_ms {
            visitor.row(RowType::Consumer, &[&name, &consumer, &text(seen_ms)])?;
        } else {
            let active = if active_ms < 0 { Vec::new() } else { text(active_ms) };
            visitor.row(RowType::IdleConsumer, &[&name, &consumer, &text(seen_ms), &active])?;
        }
        for _ in 0..input.number()? {
            claim(visitor, input.array()?, &consumer)?;
        }
    }

    if kind >= kind::STREAM_5 {
        // `XNACK` has released these. A consumer without a name keeps them claimable.
        for _ in 0..input.number()? {
            claim(visitor, input.array()?, b"")?;
        }
    }
    if !pending.is_empty() {
        return Err(INVALID);
    }
    Ok(())
}

fn skip_producers(input: &mut Input<impl Read>, visitor: &mut dyn Visitor) -> Result<(), Error> {
    let _duration = input.number()?;
    let _max_size = input.number()?;
    let producers = input.number()?;
    for _ in 0..producers {
        input.string()?;
        for _ in 0..input.number()? {
            input.string()?;
            id(input)?;
        }
    }

    let _added = input.number()?;
    let _duplicates = input.number()?;
    if producers > 0 {
        visitor.omit("the ids by which XADD IDMP recognizes duplicates");
    }
    Ok(())
}
