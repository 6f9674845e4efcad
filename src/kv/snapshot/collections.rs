//! What cluster version 5 adds to a snapshot: collections, databases and the other Redis state.

use std::io;

use super::{Reader, Writer, invalid};
use crate::kv::Snapshot;
use crate::kv::collection::field_ttls::FieldTtls;
use crate::kv::collection::packed::{Builder, Entries, Packed, encode};
use crate::kv::collection::{Collection, Kind};
use crate::kv::keyspace::Keyspace;
use crate::kv::keyspace::clock::Clock;
use crate::kv::keyspace::eviction::Eviction;
use crate::kv::policy::cluster_version;
use crate::kv::redis::request::DATABASES;
use crate::kv::redis::state::RedisState;
use crate::kv::redis::state::uploads::Uploads;
use crate::machine::At;
use crate::resp::binary;

/// The length of a value that is a collection.
pub(super) const COLLECTION: usize = u32::MAX as usize;
/// In place of the type, from cluster version 6: a hash whose fields have TTLs.
const EXPIRING_HASH: u8 = 0x80 | Kind::Hash as u8;
/// How many bytes of entries are read at a time, unless one entry has more.
const PIECE: usize = 64 << 10;
/// More than any entry has.
const MAX_ENTRY: usize = 64 << 20;

impl Writer<'_> {
    pub(super) fn collection(&mut self, collection: &Collection) -> io::Result<()> {
        let ttls = collection.ttls.as_ref();
        self.bytes(&[ttls.map_or(collection.kind as u8, |_| EXPIRING_HASH)])?;
        for sequence in collection.sequences() {
            let mut length = Vec::new();
            binary::put_number(&mut length, sequence.bytes() as u64);
            self.bytes(&length)?;
            sequence.pieces().try_for_each(|piece| self.bytes(piece))?;
        }
        Ok(())
    }

    pub(super) fn redis_state(&mut self, state: &Snapshot) -> io::Result<()> {
        for (number, store) in state.keyspace.others() {
            self.bytes(&[*number])?;
            let details = store.details().expect("every database has details");
            self.detailed_store(store, details, false, None)?;
        }
        self.bytes(&[0])?;

        if state.version >= cluster_version::V6_BUDGET {
            self.bytes(&state.keyspace.clock.encode())?;
        }
        let rest = state.redis.encode(&state.keyspace, state.version);
        self.u64(rest.len() as u64)?;
        self.bytes(&rest)?;
        if state.version >= cluster_version::V6_BUDGET {
            self.with_len(&state.redis.uploads.directory())?;
            state.redis.uploads.parts().try_for_each(|part| self.bytes(part))?;
            self.numbers(state.keyspace.eviction.numbers())?;
        }
        Ok(())
    }
}

impl Reader<'_> {
    pub(super) fn collection(&mut self) -> io::Result<Collection> {
        let [kind] = self.array()?;
        let has_ttls = kind == EXPIRING_HASH && self.is_v6_or_newer();
        let kind = Kind::from_number(kind).or(has_ttls.then_some(Kind::Hash));
        let kind = kind.ok_or_else(|| invalid("a key has an unknown type"))?;

        let mut collection = Collection::of(kind, self.sequence()?, self.sequence()?);
        if has_ttls {
            collection.ttls = Some(Box::new(FieldTtls::of(self.sequence()?, self.sequence()?)));
        }
        if !collection.is_valid() {
            return Err(invalid(format!("a {} is inconsistent", kind.name())));
        }
        Ok(collection)
    }

    fn length(&mut self) -> io::Result<usize> {
        let mut bytes = Vec::new();
        let mut canonical = Vec::new();
        while bytes.len() < 10 && bytes.last().is_none_or(|byte| *byte >= 0x80) {
            bytes.extend(self.array::<1>()?);
        }
        let length = binary::Reader(&bytes).number().unwrap_or(0);
        binary::put_number(&mut canonical, length);
        if canonical != bytes {
            return Err(invalid("a length is malformed"));
        }
        Ok(length as usize)
    }

    fn sequence(&mut self) -> io::Result<Packed> {
        let mut left = self.length()?;
        let mut builder = Builder::default();
        let mut bytes = Vec::new();
        let mut canonical = Vec::new();

        while left > 0 && bytes.len() < MAX_ENTRY {
            let start = bytes.len();
            let len = left.min(PIECE.max(bytes.len()));
            bytes.resize(start + len, 0);
            self.fill(&mut bytes[start..])?;
            left -= len;

            canonical.clear();
            for entry in Entries(binary::Reader(&bytes)) {
                builder.push(entry);
                encode(entry, &mut canonical);
            }
            if !bytes.starts_with(&canonical) {
                break;
            }
            bytes.drain(..canonical.len());
        }

        if !bytes.is_empty() {
            return Err(invalid("the entries of a collection are malformed"));
        }
        Ok(builder.finish())
    }

    /// The number of the next database, which is above `previous`; `None` after the last.
    pub(super) fn next_database(&mut self, previous: u8) -> io::Result<Option<u8>> {
        match self.array()? {
            [0] => Ok(None),
            [number] if number > previous && number < DATABASES => {
                self.database = number;
                Ok(Some(number))
            }
            _ => Err(invalid("the databases are not in order")),
        }
    }

    pub(super) fn redis_state(
        &mut self,
        keyspace: &mut Keyspace,
        last: At,
    ) -> io::Result<RedisState> {
        let mut previous = 0;
        while let Some(number) = self.next_database(previous)? {
            *keyspace.database_mut(number) = self.detailed_store(last, false)?.numbered(number);
            previous = number;
        }

        let clock = self.is_v6_or_newer().then(|| self.array()).transpose()?;
        let len = self.u64()?;
        let state = RedisState::decode(&self.long(len as usize)?, keyspace, self.cluster_version);
        let mut state =
            state.ok_or_else(|| invalid("the scripts or the subscribers are malformed"))?;
        keyspace.clock = clock.map(Clock::decode).unwrap_or_default();

        if self.is_v6_or_newer() {
            state.uploads = self.uploads()?;
            let eviction = Eviction::from_numbers(|| self.u64())?;
            keyspace.eviction =
                eviction.ok_or_else(|| invalid("the eviction state is malformed"))?;
        }
        Ok(state)
    }

    fn uploads(&mut self) -> io::Result<Uploads> {
        let len = self.u32()?;
        let directory = self.long(len)?;
        let mut failure = None;
        let uploads = Uploads::decode(&directory, |len| {
            let part = self.long(len).map_err(|error| failure = Some(error));
            part.ok().map(Into::into)
        });
        uploads.ok_or_else(|| failure.unwrap_or_else(|| invalid("the uploads are malformed")))
    }
}
