//! Finds a value that decoding skips, as after a field with `#[serde(default)]` is renamed.
//!
//! A wrapper around the deserializer would miss tagged enums and flattened structs, because serde
//! decodes those from a buffer of its own. So the check uses only the bytes:
//!
//! 1. It encodes the decoded value again, and counts the names on both sides. Usually none is lost.
//! 2. A lost name may still have been read, through an alias or a conversion. So the check decodes
//!    the data with a second entry of that name, whose value fits no type. Only a program that
//!    skips the name gets the same result.
//!
//! During an upgrade, an old program rightly skips the fields that a newer one has added. So a
//! skipped value counts only in data that is older than the program, or that lacks one of its
//! fields.
//!
//! A skipped zero or other empty value is usually no loss, because a renamed field has it as its
//! default. It counts if the same struct gains a field whose default is not empty. A zero is no
//! `None`, so it also counts if the struct gains a nil.

use std::collections::HashMap;
use std::io::{self, ErrorKind, Read, Seek, Write};

use xxhash_rust::xxh3::xxh3_64;

use super::panics::contain;
use super::scanner::{Field, MapHeader, Scanner};

/// Each probe decodes the data up to its field.
const MAX_PROBES: usize = 32;

/// A MessagePack extension, which no ordinary type accepts.
const UNFIT_VALUE: [u8; 3] = [0xd4, 0x7f, 0];

/// How a program reads and writes a `T`.
pub struct Codec<T> {
    pub origin: Origin,
    /// Fails with [`ErrorKind::InvalidData`], unless the input has failed.
    pub decode: fn(&mut dyn Read) -> io::Result<T>,
    pub encode: fn(&T, &mut dyn Write) -> io::Result<()>,
}

/// Where the data comes from, which decides what counts as a value.
#[derive(Clone, Copy)]
pub enum Origin {
    /// A snapshot or a command.
    Stored,
    /// Only nil is no value in a query, because a filter may ask for zero or `false`.
    Query,
}

impl Origin {
    fn has_value(self, field: &Field<'_>) -> bool {
        match self {
            Self::Stored => !field.is_empty,
            Self::Query => !field.is_nil,
        }
    }

    fn refusal(self, name: &[u8]) -> String {
        let name = String::from_utf8_lossy(name);
        match self {
            Self::Stored => format!(
                "it has a value in the field {name:?}, which this program would lose. Give a \
                 renamed field #[serde(rename = {name:?})], and put a removed one back. If a newer \
                 program has added the field, deploy that one. See \
                 \"Renaming or removing a field\" in docs/clients/rust.md"
            ),
            Self::Query => format!(
                "the query has a value in the field {name:?}, which this node's program lacks: \
                 upgrade the nodes, or leave that field None"
            ),
        }
    }
}

/// How many more fields the stored data has than its new encoding.
#[derive(Default)]
struct Surplus {
    all: i64,
    with_value: i64,
    nil: i64,
}

impl Surplus {
    fn add(&mut self, origin: Origin, field: &Field<'_>, step: i64) {
        self.all += step;
        self.with_value += if origin.has_value(field) { step } else { 0 };
        self.nil += if field.is_nil { step } else { 0 };
    }

    fn is_lost_value(&self) -> bool {
        self.all > 0 && self.with_value > 0
    }

    fn is_gained_value(&self) -> bool {
        self.all < 0 && self.with_value < 0
    }

    fn is_lost_non_nil(&self) -> bool {
        self.all > self.nil.max(0)
    }
}

/// Names are counted by a short hash, because the keys of the program's maps are among them.
fn bucket(name: &[u8]) -> u16 {
    xxh3_64(name) as u16
}

/// A stored field that the new encoding lacks.
struct Suspect {
    name: Vec<u8>,
    map: MapHeader,
}

/// The fields with one [path](Field::path).
#[derive(Default)]
struct Place {
    surplus: Surplus,
    parent: u64,
    /// The first stored field with a value, and the first without one.
    with_value: Option<Suspect>,
    empty: Option<Suspect>,
}

impl<T> Codec<T> {
    /// Decodes `input`, and fails with [`ErrorKind::InvalidData`] if that loses a value. `is_older`
    /// tells whether the data is known to be older than the program. At most one `T` is in memory.
    pub fn decode_all(
        &self,
        input: &mut (impl Read + Seek),
        is_older: impl FnOnce(&T) -> bool,
    ) -> io::Result<T> {
        let value = (self.decode)(input)?;

        let mut names = HashMap::<u16, Surplus>::new();
        let mut count = |field: Field<'_>, step: i64| {
            names.entry(bucket(field.name)).or_default().add(self.origin, &field, step);
        };
        scan(input, |field| count(field, 1))?;
        // The node reports a value that cannot be encoded when it takes a snapshot.
        let Some(len) = self.scan_encoding(&value, |field| count(field, -1)) else {
            return Ok(value);
        };

        let lacks_field = names.values().any(|surplus| surplus.all < 0);
        let gains_value = names.values().any(Surplus::is_gained_value);
        let may_become_nil = names.values().any(Surplus::is_lost_non_nil)
            && names.values().any(|surplus| surplus.all < 0 && surplus.nil < 0);
        names.retain(|_, surplus| {
            surplus.with_value > 0
                || gains_value && (surplus.all > 0 || surplus.is_gained_value())
                || may_become_nil && surplus.all != 0
        });
        if names.is_empty() || !(lacks_field || is_older(&value)) {
            return Ok(value);
        }

        let suspects = most_likely(self.suspects(input, &value, &names)?, &names);
        drop(value);
        for suspect in suspects {
            if self.skips(input, &suspect, len)? {
                let refusal = self.origin.refusal(&suspect.name);
                return Err(io::Error::new(ErrorKind::InvalidData, refusal));
            }
        }

        input.rewind()?;
        (self.decode)(input)
    }

    /// Returns the length of the encoding.
    fn scan_encoding(&self, value: &T, visit: impl FnMut(Field<'_>)) -> Option<u64> {
        let mut scanner = Scanner::new(visit);
        contain("value", || (self.encode)(value, &mut scanner)).ok()?.ok()?;
        Some(scanner.offset())
    }

    /// Finds where names are lost: another struct may still have a field of the same name.
    fn suspects(
        &self,
        input: &mut (impl Read + Seek),
        value: &T,
        names: &HashMap<u16, Surplus>,
    ) -> io::Result<Vec<Suspect>> {
        let mut places = HashMap::<u64, Place>::new();
        let mut count = |field: Field<'_>, step: i64| {
            if !names.contains_key(&bucket(field.name)) {
                return;
            }
            let has_value = self.origin.has_value(&field);
            let place = places.entry(field.path).or_default();
            place.parent = field.parent;
            place.surplus.add(self.origin, &field, step);
            if step > 0 {
                let first = if has_value { &mut place.with_value } else { &mut place.empty };
                first.get_or_insert_with(|| Suspect { name: field.name.into(), map: field.map });
            }
        };
        scan(input, |field| count(field, 1))?;
        self.scan_encoding(value, |field| count(field, -1));

        // How many values and nils each struct gains from defaults. An alias loses as many.
        let mut defaults = HashMap::<u64, i64>::new();
        let mut nils = HashMap::<u64, i64>::new();
        for Place { surplus, parent, .. } in places.values() {
            *defaults.entry(*parent).or_default() +=
                i64::from(surplus.is_gained_value()) - i64::from(surplus.is_lost_value());
            *nils.entry(*parent).or_default() -= surplus.nil;
        }

        let lost = places.into_values().filter(|place| place.surplus.all > 0);
        let suspect = |place: Place| {
            let becomes_nil = place.surplus.is_lost_non_nil() && nils[&place.parent] > 0;
            place.with_value.or(place.empty.filter(|_| becomes_nil || defaults[&place.parent] > 0))
        };
        Ok(lost.filter_map(suspect).collect())
    }

    /// Whether a further entry with the suspect's name leaves the new encoding at `len` bytes.
    fn skips(
        &self,
        input: &mut (impl Read + Seek),
        Suspect { name, map }: &Suspect,
        len: u64,
    ) -> io::Result<bool> {
        const MAP_32: u8 = 0xdf;
        const STR_8: u8 = 0xd9;
        let entries = (map.len as u32).saturating_add(1).to_be_bytes();
        let header = [&[MAP_32][..], &entries, &[STR_8, name.len() as u8], name, &UNFIT_VALUE];
        let header = header.concat();

        input.rewind()?;
        let mut probe = Spliced { input, offset: 0, map: *map, header: &header };
        match contain("value", || (self.decode)(&mut probe)) {
            // An untagged enum hides the error, and takes another variant.
            Ok(Ok(value)) => Ok(self.scan_encoding(&value, |_| {}) == Some(len)),
            Ok(Err(error)) if error.kind() != ErrorKind::InvalidData => Err(error),
            _ => Ok(false),
        }
    }
}

fn scan(input: &mut (impl Read + Seek), visit: impl FnMut(Field<'_>)) -> io::Result<()> {
    input.rewind()?;
    io::copy(input, &mut Scanner::new(visit)).map(drop)
}

/// Chooses the suspects to probe. Names that have become rarer come first, then outer fields. Each
/// name gets a probe before any gets another.
fn most_likely(mut suspects: Vec<Suspect>, names: &HashMap<u16, Surplus>) -> Vec<Suspect> {
    suspects.sort_by(|left, right| (left.map, &left.name).cmp(&(right.map, &right.name)));
    let mut turns = HashMap::<u16, usize>::new();
    let mut ranked = Vec::new();
    for suspect in suspects {
        let turn = turns.entry(bucket(&suspect.name)).or_default();
        *turn += 1;
        ranked.push(((names[&bucket(&suspect.name)].all <= 0, *turn), suspect));
    }
    ranked.sort_by_key(|(rank, _)| *rank);
    ranked.into_iter().take(MAX_PROBES).map(|(_, suspect)| suspect).collect()
}

/// Reads `input` with `header` in place of the header of `map`.
struct Spliced<'a, R> {
    input: &'a mut R,
    offset: u64,
    map: MapHeader,
    header: &'a [u8],
}

impl<R: Read> Read for Spliced<'_, R> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        if self.offset < self.map.start {
            let len = self.input.by_ref().take(self.map.start - self.offset).read(buffer)?;
            self.offset += len as u64;
            return Ok(len);
        }
        if self.offset < self.map.end {
            io::copy(&mut self.input.by_ref().take(self.map.end - self.offset), &mut io::sink())?;
            self.offset = self.map.end;
        }
        if self.header.is_empty() { self.input.read(buffer) } else { self.header.read(buffer) }
    }
}
