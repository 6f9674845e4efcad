//! State versions 9 to 12: an [extension], followed by a complete state of version 8.
//!
//! `kvcli` reads snapshots itself, and may be older than the nodes. So whatever follows the
//! extension must stay a valid state 8, and later versions add their fields here too.
//!
//! | bytes | what |
//! | --- | --- |
//! | 8 | the state version |
//! | 8 | the eviction threshold, or 0 |
//! | 8, 8 | the cluster's quota without `maxmemory`; the room that the settings leave to the databases without a quota. All ones: unlimited |
//! | 16 × 8 | the limit of each database whose reservation is lowered, or all ones |
//! | 8, 8 | the bytes of the history's expired credit; number of closed periods of credit |
//! | 8, 8, 8 | for the open period, then each closed one: the time of its last change, its changes and its bytes |
//! | 8, 8, 8 | *from version 11 on:* the milliseconds of all outages, which the deadlines of keys and fields include; the highest offset of the Unix clock, or -2⁶³; the ceiling, or -2⁶³, but in version 11 only 1 if it is infinite, or 0 |
//! | 8 | *from version 11 on:* the revision up to which a compaction has erased values |
//! | 8 each | *from version 12 on, up to the end:* the [limits](crate::users::Users::limit_numbers) of each user who has any |

use std::io;

use super::{
    Reader, Snapshot, WITH_BOUNDS, WITH_CORRECTIONS, WITH_ISOLATION, WITH_OUTAGES, Writer, invalid,
    unknown_version,
};
use crate::kv::api::numbers::Revision;
use crate::kv::history::credit::{Credit, MAX_CLOSED, Period};
use crate::kv::keyspace::division::Division;
use crate::kv::keyspace::outages::Outages;
use crate::kv::policy::cluster_version::{V8_ISOLATION, V9_CORRECTIONS, V10_OUTAGES, V11_BOUNDS};
use crate::machine::At;
use crate::wire::codec::extension;

const BAD_LENGTH: &str = "its extension has the wrong length";
const BAD_ROOM: &str = "the credit of the history is malformed";

/// No count of credit is larger, so their sums cannot overflow.
const MAX_CREDIT: u64 = 1 << 56;

/// What cluster versions 8 to 11 add to the state.
pub(super) struct Extension {
    pub cluster_version: u32,
    pub eviction_threshold: Option<u64>,
    pub division: Division,
    credit: Credit,
    pub outages: Outages,
    pub erased: Revision,
    pub user_limits: Vec<u64>,
}

impl Extension {
    /// The credit of the history, in a state whose last command was at `last`.
    pub fn credit(&self, last: At) -> io::Result<Credit> {
        let is_valid = |period: &Period| {
            period.last_ms <= last.time_ms && period.changes.max(period.bytes) <= MAX_CREDIT
        };
        let credit = &self.credit;
        if is_valid(&credit.open) && credit.closed.iter().all(is_valid) {
            Ok(credit.clone())
        } else {
            Err(invalid(BAD_ROOM))
        }
    }
}

impl Writer<'_> {
    pub(super) fn extension(&mut self, state: &Snapshot) -> io::Result<()> {
        let threshold = state.maintenance.and_then(|maintenance| maintenance.eviction_threshold);
        let credit =
            state.keyspace.db0.details().and_then(|details| details.history.credit.as_ref());
        let version = match state.version {
            ..V9_CORRECTIONS => WITH_ISOLATION,
            V9_CORRECTIONS => WITH_CORRECTIONS,
            V10_OUTAGES => WITH_OUTAGES,
            V11_BOUNDS.. => WITH_BOUNDS,
        };
        let numbers = [version as u64, threshold.unwrap_or(0)]
            .into_iter()
            .chain(state.keyspace.division.iter().flat_map(Division::numbers))
            .chain(credit.into_iter().flat_map(Credit::numbers))
            .chain(
                state.keyspace.numbers_since_v10(state.version).filter(|_| version >= WITH_OUTAGES),
            )
            .chain(state.users.limit_numbers());
        let body: Vec<u8> = numbers.flat_map(u64::to_le_bytes).collect();
        self.bytes(&extension::frame(&body))
    }
}

impl Reader<'_> {
    /// Reads what follows the magic of an extension.
    pub(super) fn extension(&mut self) -> io::Result<Extension> {
        let body = extension::read_body(&mut self.input).map_err(|error| match error.kind() {
            io::ErrorKind::UnexpectedEof => invalid(super::TOO_SHORT),
            io::ErrorKind::InvalidData => invalid(BAD_LENGTH),
            _ => error,
        })?;
        let (numbers, rest) = body.as_chunks();
        let mut numbers = numbers.iter().copied().map(u64::from_le_bytes);
        let mut next = || numbers.next().ok_or_else(|| invalid(BAD_LENGTH));

        let version = next()?;
        let mut extension = Extension {
            cluster_version: match usize::try_from(version) {
                Ok(WITH_ISOLATION) => V8_ISOLATION,
                Ok(WITH_CORRECTIONS) => V9_CORRECTIONS,
                Ok(WITH_OUTAGES) => V10_OUTAGES,
                Ok(WITH_BOUNDS) => V11_BOUNDS,
                _ => return Err(unknown_version(version)),
            },
            eviction_threshold: Some(next()?).filter(|bytes| *bytes != 0),
            division: Division::from_numbers(&mut next)?,
            credit: credit(&mut next)?,
            outages: Outages::default(),
            erased: 0,
            user_limits: Vec::new(),
        };
        if extension.cluster_version >= V10_OUTAGES {
            let numbers = [next()?, next()?, next()?];
            let outages = Outages::from_numbers(numbers, extension.cluster_version);
            extension.outages = outages.ok_or_else(|| invalid("its outages are malformed"))?;
            extension.erased = next()?;
        }
        if extension.cluster_version >= V11_BOUNDS {
            extension.user_limits.extend(&mut numbers);
        }

        if numbers.next().is_some() || !rest.is_empty() {
            return Err(invalid(BAD_LENGTH));
        }
        Ok(extension)
    }
}

fn credit(mut next: impl FnMut() -> io::Result<u64>) -> io::Result<Credit> {
    let expired = next()?;
    let count = next()?;
    if expired > MAX_CREDIT || count > MAX_CLOSED as u64 {
        return Err(invalid(BAD_ROOM));
    }
    let mut period = || Ok(Period { last_ms: next()?, changes: next()?, bytes: next()? });
    Ok(Credit {
        expired,
        open: period()?,
        closed: (0..count).map(|_| period()).collect::<io::Result<_>>()?,
    })
}

/// Skips the extension of a later release. Only for tools that read keys: a replica that lost these
/// fields would diverge.
#[cfg(feature = "cli")]
pub(crate) fn without_newer_extension(mut state: impl io::Read) -> io::Result<impl io::Read> {
    let mut start = vec![0; extension::MAGIC.len()];
    state.read_exact(&mut start)?;
    if start == extension::MAGIC {
        let body = extension::read_body(&mut state)?;
        start = match body.first_chunk().copied().map(u64::from_le_bytes) {
            Some(version) if version > WITH_BOUNDS as u64 => Vec::new(),
            _ => extension::frame(&body),
        };
    }
    Ok(io::Read::chain(io::Cursor::new(start), state))
}
