//! Hashes a state so that all replicas of a correct program agree. Their snapshots need not.
//!
//! - The order of a `Vec`, a `VecDeque` and any sequence in [`State::ordered`] counts. That of maps
//!   and other sequences does not, because they may be a `HashSet` or a `BinaryHeap`.
//! - An empty field counts as absent, so most upgrades that add a field keep the digest. For the
//!   others, the [`Layout`] shows that two digests cannot be compared.
//! - Remembered replies count by their numbers only, because an upgrade may add a field to them.

use std::any::{type_name, type_name_of_val};
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::io::{self, ErrorKind};

use serde::{Serialize, Serializer, ser};
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::panics::contain;
use super::{Machine, State};
use crate::kv::Limits;
use crate::wire::embedded::{Layout, Summary};

/// Deeper values are left out, so that hashing cannot overflow the stack.
const MAX_DEPTH: usize = 256;
/// Collections that nest deeper than this in one field share an entry of the [`Layout`], which a
/// recursive type would otherwise grow with its data.
const MAX_NESTING: u8 = 4;
/// How many values are hashed between two calls of `pace`.
const PACE_EVERY: u64 = 256;
/// Raise this when an unchanged state gets another digest. It is part of the [`Layout`], so nodes
/// of two releases do not report a false difference. Release 0.10.0 has revision 0.
const REVISION: u64 = 1;

/// MessagePack's encoding of `None` and `()`.
pub const NIL: u8 = 0xc0;

type Pace<'a> = &'a mut dyn FnMut() -> io::Result<()>;
type Outcome<T = Hashed> = Result<T, Error>;

/// Fails with an error of `pace`, or with [`ErrorKind::InvalidData`] if the program's code fails.
pub fn summarize<S: State>(machine: &Machine<S>, pace: Pace) -> io::Result<Summary> {
    let mut walk = Walk::new(pace);
    let state = contain("state", || walk.state(machine.state()));
    let state = state.unwrap_or_else(|panic| Err(ser::Error::custom(panic)));
    let digest = mix(state.map_err(|error| error.0)?, sessions(machine));

    let mut layout = Layout::default();
    for (position, fields) in walk.structs {
        let all = layout.0.entry(position).or_default();
        *all = all.wrapping_add(fields as u32);
    }
    Ok(Summary { digest, layout })
}

/// How many `Some`s in `value` are encoded as nil, like `None`, by the name of their innermost field
/// or variant. The name is empty outside of any.
pub fn count_nil_somes(value: &impl Serialize) -> BTreeMap<&'static str, usize> {
    let mut pace = || Ok(());
    let mut walk = Walk { nil_somes: Some(BTreeMap::new()), ..Walk::new(&mut pace) };
    // The encoder reports a value that cannot be serialized.
    let _ = contain("value", || walk.value(Place::root(0), value));
    walk.nil_somes.unwrap_or_default()
}

fn is_nil<T: Serialize + ?Sized>(value: &T) -> bool {
    // Any longer encoding fails at its second byte.
    let mut first = [0];
    rmp_serde::encode::write_named(&mut &mut first[..], value).is_ok() && first == [NIL]
}

/// Whether `I` is a `Vec` or a `VecDeque` of the program. Only its name can tell, because `TypeId`
/// needs a `'static` type.
fn is_list<I: IntoIterator>() -> bool {
    fn path<T>() -> &'static str {
        let name = type_name::<T>().trim_start_matches('&');
        name.split_once('<').map_or(name, |(path, _)| path)
    }
    // Within some tagged and flattened enums, serde copies every sequence into a `Vec` of its own.
    let is_buffer =
        || matches!(path::<I::Item>().split_once("::"), Some(("serde" | "serde_core", _)));
    [path::<Vec<()>>(), path::<VecDeque<()>>()].contains(&path::<I>()) && !is_buffer()
}

fn sessions<S: State>(machine: &Machine<S>) -> u64 {
    let ttl_ms = Limits::default().session_ttl_ms;
    let mut hash = mix(machine.session_time().index, machine.version.into());
    for (id, session) in machine.sessions.live(machine.last.time_ms, ttl_ms) {
        let numbers = [id, session.last_used.index, session.lowest_unanswered()];
        let replies = session.replies().map(|(seq, _)| *seq);
        hash = numbers.into_iter().chain(replies).fold(hash, mix);
    }
    hash
}

fn mix(first: u64, second: u64) -> u64 {
    xxh3_64([first.to_le_bytes(), second.to_le_bytes()].as_flattened())
}

fn name(text: &str) -> u64 {
    xxh3_64(text.as_bytes())
}

#[derive(Debug, thiserror::Error)]
#[error(transparent)]
struct Error(io::Error);

impl ser::Error for Error {
    fn custom<T: std::fmt::Display>(message: T) -> Self {
        Self(io::Error::new(ErrorKind::InvalidData, message.to_string()))
    }
}

/// The numbers are part of the digest, which must be the same in every release.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Nil = 0,
    Bool = 1,
    Integer = 2,
    Float = 3,
    Bytes = 4,
    Some = 5,
    Sequence = 6,
    Map = 7,
    Tuple = 8,
    Struct = 9,
}

struct Hashed {
    hash: u64,
    /// True for 0, `false`, `None`, an empty collection, and a struct of such values. A struct's
    /// hash omits empty fields, so an upgrade that adds one does not look like divergence.
    is_empty: bool,
}

impl Hashed {
    fn of(kind: Kind, bytes: &[u8], is_empty: bool) -> Self {
        let hash = xxh3_64_with_seed(bytes, kind as u64);
        Self { hash, is_empty }
    }

    fn tagged(self, tag: u64) -> Self {
        Self { hash: mix(tag, self.hash), is_empty: false }
    }
}

/// Where a value is within its type. Names of types do not count, because an upgrade may change them.
#[derive(Clone, Copy)]
struct Place {
    /// The innermost field or variant.
    name: &'static str,
    /// The hash of that name.
    position: u64,
    /// How many collections and tuples enclose the value within its field. Without it, a `Vec` of
    /// sets would have another [`Layout`] while it is empty, and replicas would not be comparable.
    nesting: u8,
}

impl Place {
    fn root(position: u64) -> Self {
        Self { name: "", position, nesting: 0 }
    }

    fn named(field: &'static str) -> Self {
        Self { name: field, position: name(field), nesting: 0 }
    }

    fn of_element(self) -> Self {
        Self { nesting: MAX_NESTING.min(self.nesting + 1), ..self }
    }
}

/// A serializer whose output is a hash.
struct Walk<'a> {
    pace: Pace<'a>,
    values: u64,
    depth: usize,
    place: Place,
    /// Whether the order of every sequence counts.
    keeps_order: bool,
    /// The [`Layout`] so far: positions, each with a hash of the fields that were found there.
    structs: BTreeSet<(u32, u64)>,
    /// Set only for [`count_nil_somes`].
    nil_somes: Option<BTreeMap<&'static str, usize>>,
}

impl<'a> Walk<'a> {
    fn new(pace: Pace<'a>) -> Self {
        Self {
            pace,
            values: 0,
            depth: 0,
            place: Place::root(0),
            keeps_order: false,
            structs: BTreeSet::new(),
            nil_somes: None,
        }
    }

    fn state<S: State>(&mut self, state: &S) -> Outcome<u64> {
        let unordered = self.value(Place::root(0), state)?;

        let parts = S::ordered(state);
        // An upgrade may select other parts.
        self.note_fields(1, name(type_name_of_val(&parts)).wrapping_add(REVISION));
        self.keeps_order = true;
        Ok(mix(unordered.hash, self.value(Place::root(2), &parts)?.hash))
    }

    fn value<T: Serialize + ?Sized>(&mut self, place: Place, value: &T) -> Outcome {
        self.values += 1;
        if self.values.is_multiple_of(PACE_EVERY) {
            (self.pace)().map_err(Error)?;
        }
        if self.depth == MAX_DEPTH {
            return Ok(Hashed::of(Kind::Nil, &[], true));
        }

        self.place = place;
        self.depth += 1;
        let hashed = value.serialize(&mut *self);
        self.depth -= 1;
        hashed
    }

    fn note_fields(&mut self, position: u64, fields: u64) {
        self.structs.insert((position as u32, fields));
    }

    fn begin_sequence(&mut self, is_list: bool) -> Compound<'_, 'a> {
        // An upgrade may replace a `Vec` by another collection, which changes the digest. The
        // elements may be structs or collections, so each level needs a position of its own.
        let level = mix(Kind::Sequence as u64, self.place.nesting.into());
        self.note_fields(mix(self.place.position, level), 1 + u64::from(is_list));
        let is_ordered = is_list || self.keeps_order;
        Compound { is_ordered, ..self.begin(Kind::Sequence, None) }
    }

    fn begin(&mut self, kind: Kind, variant: Option<&'static str>) -> Compound<'_, 'a> {
        Compound {
            place: variant.map_or(self.place, Place::named),
            walk: self,
            kind,
            is_variant: variant.is_some(),
            has_fields: matches!(kind, Kind::Tuple | Kind::Struct),
            is_ordered: kind == Kind::Tuple,
            key: 0,
            keys: 0,
            sum: 0,
            is_empty: true,
        }
    }
}

macro_rules! integers {
    ($($method:ident: $type:ty),*) => {$(
        fn $method(self, value: $type) -> Outcome {
            self.serialize_i128(value.into())
        }
    )*};
}

impl<'w, 'a> Serializer for &'w mut Walk<'a> {
    type Ok = Hashed;
    type Error = Error;
    type SerializeSeq = Compound<'w, 'a>;
    type SerializeTuple = Compound<'w, 'a>;
    type SerializeTupleStruct = Compound<'w, 'a>;
    type SerializeTupleVariant = Compound<'w, 'a>;
    type SerializeMap = Compound<'w, 'a>;
    type SerializeStruct = Compound<'w, 'a>;
    type SerializeStructVariant = Compound<'w, 'a>;

    integers!(serialize_i8: i8, serialize_i16: i16, serialize_i32: i32, serialize_i64: i64);
    integers!(serialize_u8: u8, serialize_u16: u16, serialize_u32: u32, serialize_u64: u64);

    fn is_human_readable(&self) -> bool {
        false
    }

    fn serialize_bool(self, value: bool) -> Outcome {
        Ok(Hashed::of(Kind::Bool, &[value.into()], !value))
    }

    fn serialize_i128(self, value: i128) -> Outcome {
        self.serialize_u128(value.cast_unsigned())
    }

    fn serialize_u128(self, value: u128) -> Outcome {
        Ok(Hashed::of(Kind::Integer, &value.to_le_bytes(), value == 0))
    }

    fn serialize_f32(self, value: f32) -> Outcome {
        self.serialize_f64(value.into())
    }

    fn serialize_f64(self, value: f64) -> Outcome {
        // The bits of a NaN depend on the CPU.
        let bits = if value.is_nan() { u64::MAX } else { value.to_bits() };
        Ok(Hashed::of(Kind::Float, &bits.to_le_bytes(), bits == 0))
    }

    fn serialize_char(self, value: char) -> Outcome {
        self.serialize_str(value.encode_utf8(&mut [0; 4]))
    }

    fn serialize_str(self, value: &str) -> Outcome {
        self.serialize_bytes(value.as_bytes())
    }

    fn serialize_bytes(self, value: &[u8]) -> Outcome {
        Ok(Hashed::of(Kind::Bytes, value, value.is_empty()))
    }

    fn serialize_none(self) -> Outcome {
        self.serialize_unit()
    }

    fn serialize_some<T: Serialize + ?Sized>(self, value: &T) -> Outcome {
        if let Some(counts) = &mut self.nil_somes
            && is_nil(value)
        {
            *counts.entry(self.place.name).or_default() += 1;
        }
        Ok(self.value(self.place, value)?.tagged(Kind::Some as u64))
    }

    fn serialize_unit(self) -> Outcome {
        Ok(Hashed::of(Kind::Nil, &[], true))
    }

    fn serialize_unit_struct(self, _: &str) -> Outcome {
        self.serialize_unit()
    }

    fn serialize_unit_variant(self, _: &str, _: u32, variant: &str) -> Outcome {
        self.serialize_str(variant)
    }

    fn serialize_newtype_struct<T: Serialize + ?Sized>(self, _: &str, value: &T) -> Outcome {
        value.serialize(self)
    }

    fn serialize_newtype_variant<T: Serialize + ?Sized>(
        self,
        _: &str,
        _: u32,
        variant: &'static str,
        value: &T,
    ) -> Outcome {
        let variant = Place::named(variant);
        Ok(self.value(variant, value)?.tagged(variant.position))
    }

    fn serialize_seq(self, _: Option<usize>) -> Outcome<Compound<'w, 'a>> {
        Ok(self.begin_sequence(false))
    }

    fn collect_seq<I: IntoIterator<Item: Serialize>>(self, elements: I) -> Outcome {
        let mut sequence = self.begin_sequence(is_list::<I>());
        elements.into_iter().try_for_each(|element| sequence.element(&element))?;
        Ok(sequence.finish())
    }

    fn serialize_tuple(self, _: usize) -> Outcome<Compound<'w, 'a>> {
        Ok(self.begin(Kind::Tuple, None))
    }

    fn serialize_tuple_struct(self, _: &str, _: usize) -> Outcome<Compound<'w, 'a>> {
        Ok(self.begin(Kind::Tuple, None))
    }

    fn serialize_tuple_variant(
        self,
        _: &str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Outcome<Compound<'w, 'a>> {
        Ok(self.begin(Kind::Tuple, Some(variant)))
    }

    fn serialize_map(self, len: Option<usize>) -> Outcome<Compound<'w, 'a>> {
        // serde writes a struct with a flattened field as a map of unknown length.
        let kind = if len.is_some() { Kind::Map } else { Kind::Struct };
        Ok(self.begin(kind, None))
    }

    fn serialize_struct(self, _: &str, _: usize) -> Outcome<Compound<'w, 'a>> {
        Ok(self.begin(Kind::Struct, None))
    }

    fn serialize_struct_variant(
        self,
        _: &str,
        _: u32,
        variant: &'static str,
        _: usize,
    ) -> Outcome<Compound<'w, 'a>> {
        Ok(self.begin(Kind::Struct, Some(variant)))
    }
}

/// A value with parts. Its hash is a sum over pairs of a key and a part, and so has no order.
struct Compound<'w, 'a> {
    walk: &'w mut Walk<'a>,
    kind: Kind,
    place: Place,
    is_variant: bool,
    /// Whether the keys belong to the type, and not to the data.
    has_fields: bool,
    /// Whether the order of the elements counts.
    is_ordered: bool,
    /// The current part's hashed name or key, or its number if the order counts.
    key: u64,
    /// The sum of all keys.
    keys: u64,
    sum: u64,
    is_empty: bool,
}

impl Compound<'_, '_> {
    fn set_key(&mut self, key: u64) {
        self.key = key;
        self.keys = self.keys.wrapping_add(key);
    }

    fn part<T: Serialize + ?Sized>(&mut self, place: Place, value: &T) -> Outcome<()> {
        let part = self.walk.value(place, value)?;
        if !(self.has_fields && part.is_empty) {
            self.sum = self.sum.wrapping_add(mix(self.key, part.hash));
            self.is_empty = false;
        }
        Ok(())
    }

    fn element<T: Serialize + ?Sized>(&mut self, value: &T) -> Outcome<()> {
        if self.is_ordered {
            self.set_key(self.key + 1);
        }
        self.part(self.place.of_element(), value)
    }

    fn finish(self) -> Hashed {
        if self.has_fields {
            self.walk.note_fields(self.place.position, self.keys);
        }
        let hashed = Hashed::of(self.kind, &self.sum.to_le_bytes(), self.is_empty);
        if self.is_variant { hashed.tagged(self.place.position) } else { hashed }
    }
}

macro_rules! with_elements {
    ($($name:ident: $method:ident),*) => {$(
        impl ser::$name for Compound<'_, '_> {
            type Ok = Hashed;
            type Error = Error;

            fn $method<T: Serialize + ?Sized>(&mut self, value: &T) -> Outcome<()> {
                self.element(value)
            }

            fn end(self) -> Outcome {
                Ok(self.finish())
            }
        }
    )*};
}

with_elements!(SerializeSeq: serialize_element, SerializeTuple: serialize_element);
with_elements!(SerializeTupleStruct: serialize_field, SerializeTupleVariant: serialize_field);

macro_rules! with_fields {
    ($($name:ident),*) => {$(
        impl ser::$name for Compound<'_, '_> {
            type Ok = Hashed;
            type Error = Error;

            fn serialize_field<T>(&mut self, field: &'static str, value: &T) -> Outcome<()>
            where
                T: Serialize + ?Sized,
            {
                let place = Place::named(field);
                self.set_key(place.position);
                self.part(place, value)
            }

            fn skip_field(&mut self, field: &str) -> Outcome<()> {
                self.set_key(name(field));
                Ok(())
            }

            fn end(self) -> Outcome {
                Ok(self.finish())
            }
        }
    )*};
}

with_fields!(SerializeStruct, SerializeStructVariant);

impl ser::SerializeMap for Compound<'_, '_> {
    type Ok = Hashed;
    type Error = Error;

    fn serialize_key<T: Serialize + ?Sized>(&mut self, key: &T) -> Outcome<()> {
        let key = self.walk.value(self.place.of_element(), key)?;
        self.set_key(key.hash);
        Ok(())
    }

    fn serialize_value<T: Serialize + ?Sized>(&mut self, value: &T) -> Outcome<()> {
        self.part(self.place.of_element(), value)
    }

    fn end(self) -> Outcome {
        Ok(self.finish())
    }
}
