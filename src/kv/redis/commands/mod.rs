//! The commands, one file for each type. A file begins with the rows of its commands.
//!
//! A function checks everything before it changes anything, in the order in which Redis does, so
//! that a call with two mistakes gets the same error.
//!
//! Collections, strings and replies charge the [budget](crate::kv::policy::budget) themselves. A
//! function charges only what it computes or collects on its own.

mod arguments;
mod bitfields;
mod bits;
mod claims;
mod combinations;
mod conditions;
pub(super) mod expiry;
mod field_access;
mod field_expiry;
mod functions;
mod geo;
mod geo_search;
mod groups;
mod hashes;
mod hyperloglog;
mod keys;
pub(super) mod keyspace;
mod lcs;
mod lists;
mod maxmemory;
pub(crate) mod native;
mod pages;
mod payloads;
mod pubsub;
mod ranges;
mod scripting;
mod sets;
mod sort;
mod sorted_sets;
mod stream_info;
mod streams;
mod strings;
mod tools;

use super::table::{self, Handler, Row, Spec};
use crate::resp::binary::Words;
pub(crate) use arguments::database;

/// What every file of commands needs.
mod prelude {
    pub(super) use super::arguments::*;
    pub(super) use crate::kv::collection::{Collection, Kind};
    pub(super) use crate::kv::policy::budget;
    pub(super) use crate::kv::redis::context::{Context, Outcome, Stop, refusal};
    pub(super) use crate::kv::redis::room::Room;
    pub(super) use crate::kv::redis::table::*;
    pub(super) use crate::resp::binary::{Shape, Size};
    pub(super) use crate::resp::number::integer_arg;
    pub(super) use crate::resp::packer::{Array, Element, Packer};
    pub(super) use crate::resp::{SYNTAX, Value, wrong_arity};

    pub(super) type Rows = &'static [Row<Handler>];
    pub(super) type Words<'a> = &'a [&'a [u8]];
}

/// The read-only form of a call that could store its result, but does not.
#[inline]
pub(crate) fn read_only_form<'a>(
    spec: &Spec,
    words: impl FnOnce() -> Words<'a>,
) -> Option<(&'static Spec, Words<'a>)> {
    let (name, only_reads): (&[u8], fn(prelude::Words) -> bool) = match spec.name {
        "sort" => (b"sort_ro", sort::only_reads),
        "georadius" => (b"georadius_ro", geo_search::only_reads),
        "georadiusbymember" => (b"georadiusbymember_ro", geo_search::only_reads),
        _ => return None,
    };

    let mut words = Some(words()).filter(|words| only_reads(words))?;
    words[0] = name;
    Some((table::spec(name)?, words))
}

/// The rows, by the group that `COMMAND DOCS` reports.
pub(super) const GROUPS: &[(&str, &[Row<Handler>])] = &[
    ("string", strings::ROWS),
    ("string", conditions::ROWS),
    ("string", lcs::ROWS),
    ("bitmap", bits::ROWS),
    ("bitmap", bitfields::ROWS),
    ("generic", keys::ROWS),
    ("generic", expiry::ROWS),
    ("generic", keyspace::ROWS),
    ("generic", payloads::ROWS),
    ("generic", sort::ROWS),
    ("generic", tools::ROWS),
    ("generic", maxmemory::ROWS),
    ("native", native::ROWS),
    ("list", lists::ROWS),
    ("hash", hashes::ROWS),
    ("hash", field_expiry::ROWS),
    ("hash", field_access::ROWS),
    ("set", sets::ROWS),
    ("sorted-set", sorted_sets::ROWS),
    ("sorted-set", ranges::ROWS),
    ("sorted-set", combinations::ROWS),
    ("geo", geo::ROWS),
    ("geo", geo_search::ROWS),
    ("hyperloglog", hyperloglog::ROWS),
    ("stream", streams::ROWS),
    ("stream", groups::ROWS),
    ("stream", claims::ROWS),
    ("stream", stream_info::ROWS),
    ("pubsub", pubsub::ROWS),
    ("scripting", scripting::ROWS),
    ("scripting", functions::ROWS),
];
