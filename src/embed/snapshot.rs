//! A [`Machine`] as a sequence of MessagePack values: a header, each session, and the state.
//!
//! Above version 1, the cluster version comes first. It is no field of the header, because a
//! program that predates that field would ignore it, and open the snapshot without the new parts of
//! the state.

use std::io::{self, BufRead, BufReader, BufWriter, ErrorKind, Read, Seek, Write};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::thread;

use rmp_serde::{decode, encode};
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::lost_fields::{Codec, Origin};
use super::lost_somes::NilSomes;
use super::panics::contain;
use super::{Machine, State, encoding};
use crate::kv::sessions::Sessions;
use crate::kv::sessions::session::SessionState;
use crate::kv::{Limits, Reply, SessionId};
use crate::machine::{At, SnapshotComparison};

/// The first byte of a map with up to 15 entries, such as the header.
const SHORT_MAP: RangeInclusive<u8> = 0x80..=0x8f;

/// Decoding a deep state takes more stack than encoding it, and an overflow would end every node.
const TRIAL_STACK_BYTES: usize = 32 << 20;

#[derive(Serialize, Deserialize)]
struct Header {
    index: u64,
    time_ms: u64,
    forked: u64,
    offset: u64,
    duplicates: u64,
    sessions: usize,
}

#[derive(Serialize, Deserialize)]
struct Session {
    id: SessionId,
    index: u64,
    time_ms: u64,
    lowest_unanswered: u64,
    replies: Vec<(u64, Reply)>,
}

pub fn write<S: State>(machine: &Machine<S>, out: &mut dyn Write) -> io::Result<()> {
    let At { index, time_ms } = machine.last;
    let live = || machine.sessions.live(time_ms, Limits::default().session_ttl_ms);
    let mut out = BufWriter::new(out);

    if machine.version > 1 {
        put(&mut out, &machine.version)?;
    }
    let header = Header {
        index,
        time_ms,
        forked: machine.forked,
        offset: machine.offset,
        duplicates: machine.sessions.duplicates(),
        sessions: live().count(),
    };
    put(&mut out, &header)?;

    for (id, session) in live() {
        let session = Session {
            id,
            index: session.last_used.index,
            time_ms: session.last_used.time_ms,
            lowest_unanswered: session.lowest_unanswered(),
            replies: session.replies().cloned().collect(),
        };
        put(&mut out, &session)?;
    }

    put(&mut out, &*machine.state)?;
    out.flush()
}

pub fn read<S: State>(input: &mut dyn Read) -> io::Result<Machine<S>> {
    let mut input = BufReader::new(input);
    let first = input.fill_buf()?.first().copied();
    let version =
        if first.is_some_and(|byte| SHORT_MAP.contains(&byte)) { 1 } else { take(&mut input)? };
    encoding::check_version::<S>("snapshot", version).map_err(invalid)?;

    let header: Header = take(&mut input)?;
    let mut machine = Machine {
        sessions: Sessions::with_duplicates(header.duplicates),
        last: At { index: header.index, time_ms: header.time_ms },
        forked: header.forked,
        offset: header.offset,
        version,
        ..Machine::default()
    };

    for _ in 0..header.sessions {
        add_session(&mut machine, take(&mut input)?).map_err(invalid)?;
    }

    machine.state = Arc::new(take(&mut input)?);
    match input.fill_buf()? {
        [] => Ok(machine),
        _ => Err(invalid("bytes follow the state")),
    }
}

/// As [`read`], but fails if a stored value would be lost. The log reaches `cluster_version`.
pub fn read_all<S: State>(
    input: &mut (impl Read + Seek),
    cluster_version: u32,
) -> io::Result<Machine<S>> {
    let codec = Codec { origin: Origin::Stored, decode: read::<S>, encode: write::<S> };
    codec.decode_all(input, |machine| S::VERSION > cluster_version.max(machine.version))
}

/// Checks that [`read_all`] accepts the leader's snapshot. That snapshot is ahead of this node's
/// log, so it has the highest cluster version itself.
pub fn check_received<S: State>(input: &mut (impl Read + Seek + Send)) -> io::Result<()> {
    on_trial_thread(|| read_all::<S>(input, 1).map(drop))
}

/// Checks that [`read`] accepts `input`.
pub fn trial<S: State>(input: &mut (dyn Read + Send)) -> io::Result<()> {
    on_trial_thread(|| read::<S>(input).map(drop))
}

/// Returns a check that the snapshot of `machine` keeps every `Some`, if one is at risk.
pub fn comparison<S: State>(machine: &Machine<S>) -> Option<SnapshotComparison> {
    let somes = NilSomes::of(machine.state())?;
    Some(Box::new(move |input| {
        on_trial_thread(|| somes.check("state", read::<S>(input)?.state()).map_err(invalid))
    }))
}

/// Runs `check` on a large stack, and reports a panic as invalid data.
fn on_trial_thread(check: impl FnOnce() -> io::Result<()> + Send) -> io::Result<()> {
    let decode = || contain("snapshot", check).map_err(invalid)?;
    thread::scope(|scope| {
        let builder = thread::Builder::new().name("trial".into()).stack_size(TRIAL_STACK_BYTES);
        builder.spawn_scoped(scope, decode)?.join().expect("the panic was contained")
    })
}

fn add_session<S: State>(machine: &mut Machine<S>, stored: Session) -> Result<(), String> {
    let limits = Limits::default();
    let last_used = At { index: stored.index, time_ms: stored.time_ms };
    let mut session = SessionState::restored(0, last_used, stored.lowest_unanswered)?;
    for (seq, reply) in stored.replies {
        session.restore(seq, reply, &limits, true)?;
    }

    let last = machine.session_time();
    machine.sessions.restore(stored.id, session, last, &limits)
}

/// This and [`take`] pass I/O errors on unchanged, so that the node tells them from invalid data.
fn put(out: &mut impl Write, value: &impl Serialize) -> io::Result<()> {
    encode::write_named(out, value).map_err(|error| match error {
        encode::Error::InvalidValueWrite(error) => error.into(),
        other => invalid(format!("the state cannot be encoded: {other}")),
    })
}

fn take<T: DeserializeOwned>(input: &mut impl Read) -> io::Result<T> {
    let mut input = decode::Deserializer::new(input);
    // Writing has no limit on depth, and what was written must be readable.
    input.set_max_depth(u16::MAX.into());
    T::deserialize(&mut input).map_err(|error| match error {
        decode::Error::InvalidMarkerRead(error) | decode::Error::InvalidDataRead(error)
            if error.kind() != ErrorKind::UnexpectedEof =>
        {
            error
        }
        other => invalid(format!("the state cannot be decoded: {other}")),
    })
}

fn invalid(why: impl Into<String>) -> io::Error {
    io::Error::new(ErrorKind::InvalidData, why.into())
}
