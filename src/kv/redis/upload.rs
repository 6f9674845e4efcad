//! The encoding of a request that is too large for one log entry, from cluster version 6.
//!
//! The sender cuts the request's body into *parts*, each of which is a log entry that only stores
//! its bytes in [`Uploads`](super::state::uploads::Uploads). One more entry executes the stored
//! body, so the request is as atomic as any other.
//!
//! Both kinds of entry begin like a [body](super::request), with 5 (a part) or 6 (execute) in place
//! of the first job's mode. The upload's [`Name`] follows, and then a part's number and bytes.

use super::request::Traits;
use super::table::{GROW, SINCE_V6, SLOW, WRITE};
use crate::resp::binary::{Reader, put_number};

/// The bytes of each part except the last.
pub const PART: usize = 1 << 20;

const STORE: u8 = 5;
const EXECUTE: u8 = 6;

/// Identifies an upload among those of one user.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Name {
    pub id: u64,
    /// The length of the whole body.
    pub len: usize,
    /// Distinguishes a body from the one that the leader's evaluation has put in its place.
    pub checksum: u32,
}

pub enum Upload<'a> {
    Part { name: Name, number: usize, bytes: &'a [u8] },
    Execute(Name),
}

impl Name {
    pub fn of(id: u64, body: &[u8]) -> Self {
        Self { id, len: body.len(), checksum: crc32c::crc32c(body) }
    }

    /// The length of a part; `None` if the upload has no such part.
    pub fn part_len(self, number: usize) -> Option<usize> {
        let left = self.len.checked_sub(number.checked_mul(PART)?)?;
        (left > 0).then(|| left.min(PART))
    }

    pub fn encode(self, out: &mut Vec<u8>) {
        for number in [self.id, self.len as u64, self.checksum.into()] {
            put_number(out, number);
        }
    }

    pub fn decode(input: &mut Reader) -> Option<Self> {
        Some(Self {
            id: input.number()?,
            len: u32::try_from(input.number()?).ok()? as usize,
            checksum: input.number()?.try_into().ok()?,
        })
    }

    fn entry(self, traits: Traits, kind: u8, body: &[u8]) -> Vec<u8> {
        let mut out = vec![traits.0];
        put_number(&mut out, Reader(&body[1..]).number().unwrap_or(0));
        out.extend([0, kind]);
        self.encode(&mut out);
        out
    }

    /// The bodies of the entries that store `body`.
    pub fn parts(self, body: &[u8]) -> impl Iterator<Item = Vec<u8>> {
        // A full disk must refuse the parts of a request that it would refuse.
        let grows = if Traits(body[0]).are(GROW) { GROW } else { 0 };
        let traits = Traits::of(WRITE | SINCE_V6 | grows);
        (0..).zip(body.chunks(PART)).map(move |(number, bytes)| {
            let mut out = self.entry(traits, STORE, body);
            put_number(&mut out, number);
            [&out, bytes].concat()
        })
    }

    /// The body of the entry that executes `body`.
    pub fn execution(self, body: &[u8]) -> Vec<u8> {
        self.entry(execution_traits(Traits(body[0])), EXECUTE, body)
    }
}

/// The traits of the entry that executes a body with these traits.
pub fn execution_traits(body: Traits) -> Traits {
    Traits(body.of_commands().0 | Traits::of(WRITE | SLOW | SINCE_V6).0)
}

impl<'a> Upload<'a> {
    /// Decodes a step of an upload; `None` for an ordinary body, and for a malformed one.
    pub fn open(body: &'a [u8]) -> Option<Self> {
        let mut input = Reader(body);
        let traits = Traits(input.byte()?);
        if !traits.are(WRITE | SINCE_V6) {
            return None;
        }

        let _unix_us = input.number()?;
        let _seed = input.number()?;
        match input.byte()? {
            STORE => {
                let name = Name::decode(&mut input)?;
                let number = usize::try_from(input.number()?).ok()?;
                let bytes = input.0;
                (name.part_len(number)? == bytes.len()).then_some(Self::Part {
                    name,
                    number,
                    bytes,
                })
            }
            EXECUTE => {
                let name = Name::decode(&mut input)?;
                (input.0.is_empty() && traits.are(SLOW)).then_some(Self::Execute(name))
            }
            _ => None,
        }
    }
}
