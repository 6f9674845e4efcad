//! What cluster version 7 adds to a snapshot: the grants and settings of single databases, the keys
//! for tokens, the users' compactions and roles, and the records for `WATCH`.

use std::io;
use std::sync::Arc;

use bytes::Bytes;

use super::{MAX_USERS_BYTES, Reader, Snapshot, Writer, invalid};
use crate::kv::Revision;
use crate::kv::keyspace::eviction::Eviction;
use crate::kv::keyspace::unstamped::Unstamped;
use crate::users::roles::Roles;
use crate::users::{DATABASES, DatabaseGrant, Principal, TokenKey, UserId};
use crate::wire::codec;

type OfUsers = (Vec<(UserId, Vec<DatabaseGrant>)>, Vec<TokenKey>, Vec<(UserId, Revision)>, Roles);

impl Snapshot {
    /// The grants, the keys for tokens, the compactions and the roles.
    pub(in crate::kv) fn encode_of_users(&self) -> Bytes {
        let all: OfUsers = (
            self.users.told_database_grants(Principal::Node),
            self.users.token_keys().to_vec(),
            self.compactions.iter().map(|compaction| (*compaction.0, *compaction.1)).collect(),
            self.users.roles().clone(),
        );
        codec::to_bytes(&all)
    }
}

impl Writer<'_> {
    pub(super) fn databases(&mut self, state: &Snapshot) -> io::Result<()> {
        self.with_len(&state.encode_of_users())?;
        self.numbers(state.keyspace.numbers_since_v7())
    }
}

impl Reader<'_> {
    pub(super) fn databases(&mut self, state: &mut Snapshot) -> io::Result<()> {
        let len = self.u32()?;
        if len > MAX_USERS_BYTES {
            return Err(invalid("it has more grants than there can be"));
        }
        let bytes = self.long(len)?;
        let (grants, keys, compactions, roles): OfUsers =
            codec::decode(&bytes).map_err(|error| invalid(format!("the grants: {error}")))?;

        for (user, grants) in grants {
            state.users.set_database_grants(user, grants).map_err(invalid)?;
        }
        state.users.restore_roles(roles, state.last.index).map_err(invalid)?;
        for key in keys {
            state.users.add_token_key(key);
        }

        if compactions.iter().any(|(_, at)| *at > state.last.index) {
            return Err(invalid("a user's last compaction lies in the future"));
        }
        state.compactions = Arc::new(compactions.into_iter().collect());
        if state.encode_of_users() != bytes {
            return Err(invalid("the grants are not in the form in which the store writes them"));
        }

        state.keyspace.settled_ms = self.u64()?;
        if state.keyspace.settled_ms > state.last.time_ms {
            return Err(invalid("the time of the last expiry lies in the future"));
        }

        let mut previous = None;
        for _ in 0..self.u64()? {
            let database = self.u64()?;
            let is_next =
                database < DATABASES.into() && previous.replace(database) < Some(database);
            let settings = Eviction::from_numbers(|| self.u64())?.filter(|_| is_next);
            let settings =
                settings.ok_or_else(|| invalid("a database's settings are malformed"))?;
            state.keyspace.settings.insert(database as u8, settings);
        }

        let unstamped = Unstamped::from_numbers(|| self.u64())?;
        let unstamped = unstamped.ok_or_else(|| invalid("the recent deletions are malformed"))?;
        state.keyspace.watch_records.unstamped = Some(unstamped);
        Ok(())
    }
}
