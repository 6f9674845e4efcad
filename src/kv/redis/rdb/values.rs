//! Decodes a value of any type.

use std::io::Read;

use super::input::Input;
use super::packed::{Elements, Format};
use super::{Error, VALKEY_VERSION, Visitor, kind, streams};
use crate::kv::collection::rows::RowType;

/// A node of a list is one large element, or a listpack.
const PLAIN_NODE: u64 = 1;
const PACKED_NODE: u64 = 2;

/// Decodes the value behind its type byte, in the format of this version.
pub(super) fn decode(
    input: &mut Input<impl Read>,
    kind: u8,
    version: u16,
    visitor: &mut dyn Visitor,
) -> Result<(), Error> {
    use Format::{Intset, Ziplist};
    let (format, row_type) = match kind {
        kind::STRING => return visitor.string(input.string()?),
        kind::LIST_ZIPLIST => (Ziplist, RowType::List),
        kind::SET_INTSET => (Intset, RowType::Set),
        kind::SET_LISTPACK => (input.listpack, RowType::Set),
        kind::HASH_ZIPLIST => (Ziplist, RowType::Hash),
        kind::HASH_LISTPACK => (input.listpack, RowType::Hash),
        kind::SORTED_SET_ZIPLIST => (Ziplist, RowType::SortedSet),
        kind::SORTED_SET_LISTPACK => (input.listpack, RowType::SortedSet),
        // The range has the numbers of `LIST`, `SET`, `SORTED_SET_AS_TEXT`, `HASH` and
        // `SORTED_SET`.
        kind::LIST..=kind::SORTED_SET | kind::LIST_OF_ZIPLISTS | kind::LIST_OF_LISTPACKS => {
            return (0..input.number()?).try_for_each(|_| item(input, kind, visitor));
        }
        kind::VALKEY_HASH_WITH_TTLS if version >= VALKEY_VERSION => {
            return (0..input.number()?).try_for_each(|_| {
                let name = input.string()?;
                let value = input.string()?;
                let expires_ms = input.time()?;
                field(visitor, [&name, &value], u64::try_from(expires_ms).ok())
            });
        }
        kind::STREAM_1 | kind::STREAM_2 | kind::STREAM_3 => {
            return streams::decode(input, kind, visitor);
        }
        kind::MODULE => return module(input, visitor),
        // From here on, the two projects give the numbers different meanings.
        _ if version >= VALKEY_VERSION => return Err(unknown(kind)),
        kind::HASH_WITH_TTLS => return hash_with_ttls(input, visitor),
        kind::HASH_LISTPACK_WITH_TTLS => return packed_hash_with_ttls(input, visitor),
        kind::STREAM_4 | kind::STREAM_5 => return streams::decode(input, kind, visitor),
        kind::ARRAY => return array(input, visitor),
        _ => return Err(unknown(kind)),
    };
    packed(format, &input.string()?, row_type, visitor)
}

fn unknown(kind: u8) -> Error {
    Error::Unsupported(format!("the encoding {kind}"))
}

/// Decodes one of the items that follow their number.
fn item(input: &mut Input<impl Read>, kind: u8, visitor: &mut dyn Visitor) -> Result<(), Error> {
    let node = match kind {
        kind::LIST_OF_LISTPACKS => input.number()?,
        _ => PLAIN_NODE,
    };
    let first = input.string()?;

    match (kind, node) {
        (kind::LIST_OF_ZIPLISTS, _) => packed(Format::Ziplist, &first, RowType::List, visitor),
        (_, PACKED_NODE) => packed(input.listpack, &first, RowType::List, visitor),
        (kind::LIST | kind::LIST_OF_LISTPACKS, PLAIN_NODE) => visitor.row(RowType::List, &[&first]),
        (kind::SET, _) => visitor.row(RowType::Set, &[&first]),
        (kind::HASH, _) => visitor.row(RowType::Hash, &[&first, &input.string()?]),
        (kind::SORTED_SET, _) => {
            let score = format!("{:e}", f64::from_le_bytes(input.array()?));
            visitor.row(RowType::SortedSet, &[&first, score.as_bytes()])
        }
        (kind::SORTED_SET_AS_TEXT, _) => {
            // The first byte is the length of the score's text, or stands for a special score.
            let score = match input.byte()? {
                253 => b"nan".into(),
                254 => b"inf".into(),
                255 => b"-inf".into(),
                len => input.exactly(len.into())?,
            };
            visitor.row(RowType::SortedSet, &[&first, &score])
        }
        _ => Err(Error::Malformed("a list's node is invalid")),
    }
}

fn packed(
    format: Format,
    bytes: &[u8],
    row_type: RowType,
    visitor: &mut dyn Visitor,
) -> Result<(), Error> {
    let mut elements = Elements::of(format, bytes)?;
    while !elements.is_empty() {
        let first = elements.word()?;
        match row_type {
            RowType::List | RowType::Set => visitor.row(row_type, &[&first])?,
            _ => visitor.row(row_type, &[&first, &elements.word()?])?,
        }
    }
    Ok(())
}

fn field(
    visitor: &mut dyn Visitor,
    pair: [&[u8]; 2],
    expires_ms: Option<u64>,
) -> Result<(), Error> {
    match expires_ms.map(|expires_ms| expires_ms.to_string()) {
        Some(expires_ms) => visitor.row(RowType::Hash, &[pair[0], pair[1], expires_ms.as_bytes()]),
        None => visitor.row(RowType::Hash, &pair),
    }
}

fn hash_with_ttls(input: &mut Input<impl Read>, visitor: &mut dyn Visitor) -> Result<(), Error> {
    let earliest = input.time()?.cast_unsigned();
    (0..input.number()?).try_for_each(|_| {
        // 0 stands for no TTL, and 1 for the earliest time.
        let expires_ms = input.number()?.checked_sub(1).map(|later| earliest.saturating_add(later));
        field(visitor, [&input.string()?, &input.string()?], expires_ms)
    })
}

fn packed_hash_with_ttls(
    input: &mut Input<impl Read>,
    visitor: &mut dyn Visitor,
) -> Result<(), Error> {
    let _earliest = input.time()?;
    let bytes = input.string()?;
    let mut elements = Elements::of(input.listpack, &bytes)?;
    while !elements.is_empty() {
        let name = elements.word()?;
        let value = elements.word()?;
        let expires_ms = elements.integer()?;
        let expires_ms = (expires_ms != 0).then_some(expires_ms.max(0).cast_unsigned());
        field(visitor, [&name, &value], expires_ms)?;
    }
    Ok(())
}

fn module(input: &mut Input<impl Read>, visitor: &mut dyn Visitor) -> Result<(), Error> {
    const LETTERS: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789-_";
    // Nine letters of six bits, and ten bits for the module's version.
    let id = input.number()?;
    let name = (0..9).map(|place| char::from(LETTERS[(id >> (58 - 6 * place)) as usize & 63]));
    let name = String::from_iter(name);
    visitor.refuse(format!("the module type {name} is not supported"));
    input.skip_module_data()
}

fn array(input: &mut Input<impl Read>, visitor: &mut dyn Visitor) -> Result<(), Error> {
    visitor.refuse("the type array is not supported".into());
    let count = input.number()?;
    let has_cursor = input.number()? != 0;
    if has_cursor {
        input.number()?;
    }

    for _ in 0..count {
        let _index = input.number()?;
        let tag = input.number()?;
        match tag {
            // A string, or a small string.
            0 | 3 => _ = input.string()?,
            // An integer, or a double.
            1 | 2 => _ = input.array::<8>()?,
            _ => return Err(Error::Malformed("an array's element is invalid")),
        }
    }
    Ok(())
}
