//! The bytes of commands and queries. Sessions are opened and closed by the store's own commands,
//! and replies travel as its values, so that a Clerk can carry them.
//!
//! | request | bytes |
//! | --- | --- |
//! | command | 242, the CRC-32C of the state's name, session, number, lowest unanswered number, value |
//! | query | 242, that checksum, value |
//! | fork | 241, Unix time in milliseconds |
//! | checkpoint | the store's command that closes session 0 |
//! | command above version 1 | 239, version, command |
//! | raise of the cluster version | 239, version |
//!
//! Integers are little-endian and take eight bytes, except for the four of a checksum or a version.
//!
//! The client states a command's version, because an older leader would decode the command without
//! noticing a new field.

use std::io::{self, Cursor, ErrorKind};

use bytes::{Buf, BufMut, Bytes};
use serde::de::{DeserializeOwned, IgnoredAny};
use serde::{Deserialize, Serialize};

use super::lost_fields::{Codec, Origin};
use super::lost_somes::{ADVICE, NilSomes};
use super::panics::contain;
use super::{State, digest};
use crate::client::{Error, Ticket};
use crate::kv::{CommandOf, SessionId};
use crate::wire::embedded::{CHECKPOINT_SESSION, REFUSAL};

const TYPED: u8 = 242;
const FORK: u8 = 241;
const VERSIONED: u8 = 239;
/// Fills a reply that would arrive changed. No MessagePack value begins with this byte, so older
/// clients fail too.
const WITHHELD: u8 = 0xc1;

/// A command's session, number and lowest unanswered number.
const TICKET_BYTES: usize = 24;

/// The longest encoded command, query or reply.
const MAX_BYTES: usize = 8 << 20;
/// Decoding recurses, so deeper input could overflow a node's stack.
const MAX_DEPTH: usize = 128;

/// A logged command.
pub enum Logged<S: State> {
    Open,
    Checkpoint,
    Close(SessionId),
    Execute(Ticket, S::Command),
    Fork { unix_ms: u64 },
    Raise { version: u32 },
}

pub fn encode(what: &str, value: &impl Serialize) -> Result<Bytes, String> {
    let bytes = contain(what, || rmp_serde::to_vec_named(value))?;
    let bytes = bytes.map_err(|error| format!("the {what} cannot be encoded: {error}"))?;
    check_len(what, &bytes)?;
    Ok(bytes.into_boxed_slice().into())
}

/// As [`encode`], but refuses a value in which a `Some` would arrive as `None`.
pub fn encode_checked<T>(what: &str, value: &T) -> Result<Bytes, String>
where
    T: Serialize + DeserializeOwned,
{
    let bytes = encode(what, value)?;
    check_somes(what, value, &bytes)?;
    Ok(bytes)
}

fn check_somes<T>(what: &str, value: &T, bytes: &[u8]) -> Result<(), String>
where
    T: Serialize + DeserializeOwned,
{
    if bytes.contains(&digest::NIL)
        && let Some(somes) = NilSomes::of(value)
    {
        somes.check(what, &decode::<T>(what, bytes)?)?;
    }
    Ok(())
}

/// The reply to an executed command; `None` if it cannot be encoded.
///
/// A reply that would arrive changed is overwritten, but keeps its length. The size of a session's
/// replies decides whether its next command is executed, so it must be the same in every release.
pub fn encode_reply<T: Serialize + DeserializeOwned>(reply: &T) -> Option<Bytes> {
    let bytes = encode("reply", reply).ok()?;
    match check_somes("reply", reply, &bytes) {
        Ok(()) => Some(bytes),
        Err(_) => Some(vec![WITHHELD; bytes.len()].into()),
    }
}

/// Decodes the result of [`encode_reply`], or the answer to a query.
pub fn decode_reply<T: DeserializeOwned>(bytes: Option<&[u8]>) -> Result<T, Error> {
    let lost = match bytes {
        None => format!("cannot be encoded, or exceeds {MAX_BYTES} bytes"),
        Some([WITHHELD, ..]) => format!("would not arrive unchanged: {ADVICE}"),
        Some(bytes) => return decode("reply", bytes).map_err(Error::BadAnswer),
    };
    Err(Error::ReplyLost(lost))
}

/// Refuses a valid command that has a value in a field which this program lacks, unless a newer
/// program may have sent it at `cluster_version`.
pub fn check_fields<S: State>(command: &[u8], cluster_version: u32) -> Result<(), String> {
    let typed = split_version(command).1.strip_prefix(&header::<S>()[..]);
    let Some(value) = typed.and_then(|rest| rest.get(TICKET_BYTES..)) else {
        return Ok(());
    };
    let is_older = S::VERSION > cluster_version;
    decode_all::<S::Command>("command", value, Origin::Stored, is_older).map(drop)
}

/// As [`decode`], but fails if that skips a value. See [`Codec::decode_all`].
fn decode_all<T>(what: &str, bytes: &[u8], origin: Origin, is_older: bool) -> Result<T, String>
where
    T: Serialize + DeserializeOwned,
{
    let value = decode::<T>(what, bytes)?;
    if encode(what, &value).is_ok_and(|again| again == bytes) {
        return Ok(value);
    }
    drop(value);

    let codec = Codec::<T> {
        origin,
        decode: |input| rmp_serde::from_read(input).map_err(invalid),
        encode: |value, mut out| rmp_serde::encode::write_named(&mut out, value).map_err(invalid),
    };
    let decode = || codec.decode_all(&mut Cursor::new(bytes), |_| is_older);
    contain(what, decode)?.map_err(|error| error.to_string())
}

fn invalid(error: impl ToString) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, error.to_string())
}

pub fn decode<T: DeserializeOwned>(what: &str, bytes: &[u8]) -> Result<T, String> {
    check_len(what, bytes)?;

    // The decoder counts no depth within enums, so a pass without types checks it first.
    let mut untyped = rmp_serde::Deserializer::from_read_ref(bytes);
    untyped.set_max_depth(MAX_DEPTH + 1);
    let checked = IgnoredAny::deserialize(&mut untyped);

    let value = contain(what, || checked.and_then(|_| rmp_serde::from_slice(bytes)))?;
    value.map_err(|error| format!("the {what} cannot be decoded: {error}"))
}

fn check_len(what: &str, bytes: &[u8]) -> Result<(), String> {
    match bytes.len() {
        ..=MAX_BYTES => Ok(()),
        len => Err(format!("the {what} has {len} bytes; the limit is {MAX_BYTES}")),
    }
}

fn header<S: State>() -> Vec<u8> {
    let checksum = crc32c::crc32c(S::NAME.as_bytes());
    [&[TYPED][..], &checksum.to_le_bytes()].concat()
}

fn foreign<S: State>() -> String {
    format!("{REFUSAL} {:?}, and the request is for another state", S::NAME)
}

pub fn command<S: State>(ticket: Ticket, value: &[u8]) -> Bytes {
    let mut bytes = header::<S>();
    for number in [ticket.session, ticket.seq, ticket.lowest_unanswered] {
        bytes.put_u64_le(number);
    }
    [&bytes, value].concat().into()
}

/// Marks a command as needing `version`. Version 1 has no mark.
pub fn versioned(version: u32, command: Bytes) -> Bytes {
    if version <= 1 {
        return command;
    }
    [raise(version), command].concat().into()
}

pub fn raise(version: u32) -> Bytes {
    [&[VERSIONED][..], &version.to_le_bytes()].concat().into()
}

/// Splits a command into the cluster version that it needs and the remaining bytes. A command
/// without a version prefix needs version 1.
pub fn split_version(command: &[u8]) -> (u32, &[u8]) {
    let marked = command.strip_prefix(&[VERSIONED]);
    match marked.and_then(|rest| rest.split_first_chunk::<4>()) {
        Some((version, rest)) => (u32::from_le_bytes(*version), rest),
        None => (1, command),
    }
}

pub fn check_version<S: State>(what: &str, version: u32) -> Result<(), String> {
    if version > S::VERSION {
        return Err(format!(
            "the {what} needs version {version} of {:?}, and this node runs version {}: upgrade it",
            S::NAME,
            S::VERSION
        ));
    }
    Ok(())
}

pub fn query<S: State>(value: &[u8]) -> Bytes {
    [&header::<S>(), value].concat().into()
}

pub fn fork(unix_ms: u64) -> Bytes {
    [&[FORK][..], &unix_ms.to_le_bytes()].concat().into()
}

/// Queries state no version. So any field that this program lacks is refused: it may be a newer
/// client's filter.
pub fn decode_query<S: State>(bytes: &[u8]) -> Result<S::Query, String> {
    let value = bytes.strip_prefix(&header::<S>()[..]);
    decode_all("query", value.ok_or_else(foreign::<S>)?, Origin::Query, true)
}

impl<S: State> Logged<S> {
    pub fn decode(bytes: &[u8]) -> Result<Self, String> {
        let (version, bytes) = split_version(bytes);
        check_version::<S>("command", version)?;
        if version > 1 && bytes.is_empty() {
            return Ok(Self::Raise { version });
        }

        let number = |rest: &mut &[u8]| rest.try_get_u64_le().map_err(|_| foreign::<S>());
        if let Some(mut rest) = bytes.strip_prefix(&header::<S>()[..]) {
            let ticket = Ticket {
                session: number(&mut rest)?,
                seq: number(&mut rest)?,
                lowest_unanswered: number(&mut rest)?,
            };
            return Ok(Self::Execute(ticket, decode("command", rest)?));
        }

        if let Some(mut rest) = bytes.strip_prefix(&[FORK]) {
            let unix_ms = number(&mut rest)?;
            return Ok(Self::Fork { unix_ms });
        }

        match CommandOf::decode(bytes) {
            Ok(CommandOf::OpenSession) => Ok(Self::Open),
            Ok(CommandOf::CloseSession { session: CHECKPOINT_SESSION }) => Ok(Self::Checkpoint),
            Ok(CommandOf::CloseSession { session }) => Ok(Self::Close(session)),
            _ => Err(foreign::<S>()),
        }
    }
}
