//! The stored parts of [large requests](crate::kv::redis::upload) that are not executed yet.
//!
//! Uploads do not count against the quota, because a full store must accept a large `DEL`. The
//! memory of the [budget](crate::kv::policy::budget) bounds their sum instead.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use crate::kv::data::digest::Digest;
use crate::kv::redis::upload::{Name, PART};
use crate::kv::refusals::{UPLOAD_LOST, UPLOADS_FULL};
use crate::resp::binary::{Reader, put_number};
use crate::users::UserId;

/// An upload without a new part for this long is dropped, because its sender has failed.
const IDLE_MS: u64 = 60_000;

#[derive(Clone)]
struct Stored {
    name: Name,
    /// The cluster time of the latest part.
    time_ms: u64,
    parts: Vec<Bytes>,
}

/// The uploads by owner and id. A clone takes O(1).
#[derive(Clone, Default)]
pub(in crate::kv) struct Uploads(Arc<BTreeMap<(UserId, u64), Stored>>);

/// The room for the uploads of the nodes, whose owner is 0, or for those of all users. A user can
/// begin an upload and never finish it, which must not stop the large requests of Redis clients.
fn share(owner: UserId, room: u64) -> u64 {
    if owner == 0 { room } else { room / 2 }
}

impl Uploads {
    /// The bytes that the uploads take once they are complete. Each counts as at least one part,
    /// which bounds their number.
    pub fn reserved(&self) -> u64 {
        self.0.values().map(|stored| stored.name.len.max(PART) as u64).sum()
    }

    /// The bytes that a new upload of this owner may have. `room` limits all uploads together.
    pub fn free(&self, owner: UserId, room: u64) -> u64 {
        let peers = self.0.iter().filter(|((holder, _), _)| (*holder == 0) == (owner == 0));
        let held: u64 = peers.map(|(_, stored)| stored.name.len.max(PART) as u64).sum();
        let free = room.saturating_sub(self.reserved());
        free.min(share(owner, room).saturating_sub(held))
    }

    /// Stores a part. A repeated part is ignored. `room` limits all uploads together.
    pub fn add(
        &mut self,
        owner: UserId,
        name: Name,
        number: usize,
        bytes: &[u8],
        time_ms: u64,
        room: u64,
    ) -> Result<(), String> {
        let key = (owner, name.id);
        if number == 0 && self.0.get(&key).is_none_or(|stored| stored.name != name) {
            Arc::make_mut(&mut self.0).remove(&key);

            let max_bytes = share(owner, room);
            if name.len as u64 > max_bytes {
                return Err(format!(
                    "the request has {} bytes, which exceeds the budget of a request, {max_bytes} \
                     bytes; split it, or give the smallest node more memory",
                    name.len
                ));
            }
            if name.len.max(PART) as u64 > self.free(owner, room) {
                return Err(UPLOADS_FULL.into());
            }

            let stored = Stored { name, time_ms, parts: Vec::new() };
            Arc::make_mut(&mut self.0).insert(key, stored);
        }

        let stored = Arc::make_mut(&mut self.0).get_mut(&key);
        let stored = stored.filter(|stored| stored.name == name && number <= stored.parts.len());
        let stored = stored.ok_or(UPLOAD_LOST)?;
        if number == stored.parts.len() {
            stored.parts.push(Bytes::copy_from_slice(bytes));
            stored.time_ms = time_ms;
        }
        Ok(())
    }

    /// Removes an upload. Returns its body if it is complete.
    pub fn take(&mut self, owner: UserId, name: Name) -> Option<Bytes> {
        let key = (owner, name.id);
        self.0.get(&key).filter(|stored| stored.name == name)?;
        let parts = Arc::make_mut(&mut self.0).remove(&key)?.parts;
        let is_complete = name.part_len(parts.len()).is_none();
        is_complete.then(|| parts.concat().into())
    }

    pub fn expire(&mut self, time_ms: u64) {
        let is_idle = |stored: &Stored| time_ms.saturating_sub(stored.time_ms) > IDLE_MS;
        if self.0.values().any(is_idle) {
            Arc::make_mut(&mut self.0).retain(|_, stored| !is_idle(stored));
        }
    }

    /// Encodes everything except the parts' bytes.
    pub fn directory(&self) -> Vec<u8> {
        let mut out = Vec::new();
        for ((owner, _), stored) in self.0.iter() {
            stored.name.encode(&mut out);
            for number in [*owner, stored.time_ms, stored.parts.len() as u64] {
                put_number(&mut out, number);
            }
        }
        out
    }

    /// All parts, in the order of the [`directory`](Self::directory).
    pub fn parts(&self) -> impl Iterator<Item = &Bytes> {
        self.0.values().flat_map(|stored| &stored.parts)
    }

    /// The uploads of a [`directory`](Self::directory). `read` returns the next part, which has
    /// this many bytes. `None` if `read` fails or the directory is malformed.
    pub fn decode(directory: &[u8], mut read: impl FnMut(usize) -> Option<Bytes>) -> Option<Self> {
        let mut input = Reader(directory);
        let mut all = BTreeMap::new();
        while !input.0.is_empty() {
            let name = Name::decode(&mut input)?;
            let owner = input.number()?;
            let time_ms = input.number()?;
            let count = input.number()?;
            let parts = (0..count).map(|number| read(name.part_len(number as usize)?));
            let stored = Stored { name, time_ms, parts: parts.collect::<Option<_>>()? };
            all.insert((owner, name.id), stored);
        }
        Some(Self(Arc::new(all))).filter(|uploads| uploads.directory() == directory)
    }

    pub fn digest(&self, digest: &mut Digest) {
        if !self.0.is_empty() {
            digest.bytes(&self.directory());
            for part in self.parts() {
                digest.bytes(part);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unfinished_uploads_of_users_leave_half_of_the_room_to_the_nodes() {
        let mut uploads = Uploads::default();
        let mut begin = |owner, id, parts: usize| {
            let (len, checksum) = (parts * PART, 0);
            let name = Name { id, len, checksum };
            uploads.add(owner, name, 0, b"", 0, 64 * PART as u64)
        };
        assert!(begin(7, 1, 64).is_err());
        assert_eq!(begin(7, 1, 32), Ok(()));
        assert_eq!(begin(8, 2, 1), Err(UPLOADS_FULL.into()));
        assert_eq!(begin(0, 3, 32), Ok(()));
        assert_eq!(begin(0, 4, 1), Err(UPLOADS_FULL.into()));
    }
}
