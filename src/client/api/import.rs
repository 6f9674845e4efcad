//! The requests of `kvcli import` and `export`.

use crate::client::clerk::Clerk;
use crate::client::error::Error;
use crate::kv::etcd::import::{self, Step};
use crate::kv::{
    Administration, CHANGED_KEYS_QUERY, ChangedKeys, ChangedKeysQuery, FIRST_REVISION_QUERY,
    LATEST_TIME_QUERY, Position, Reply, Revision,
};
use crate::wire::codec;

impl Clerk {
    /// The lowest revision that a key can have. Needs an administrator.
    pub(crate) fn first_revision(&self) -> Result<Revision, Error> {
        self.query_decoded(FIRST_REVISION_QUERY, "the first revision")
    }

    /// The upper bound of the cluster's Unix time in milliseconds; 0 if it has no clock.
    pub(crate) fn latest_time(&self) -> Result<u64, Error> {
        self.query_decoded(LATEST_TIME_QUERY, "the latest time")
    }

    /// A page of the keys that any client has changed.
    pub(crate) fn changed_keys(
        &self,
        database: u8,
        from: Option<Position>,
    ) -> Result<ChangedKeys, Error> {
        let mut query = CHANGED_KEYS_QUERY.to_vec();
        codec::encode(&ChangedKeysQuery { database, from }, &mut query);
        self.query_decoded(query, "the query for changed keys")
    }

    /// Executes the steps atomically and exactly once.
    pub(crate) fn import(&self, steps: &[Step]) -> Result<(), Error> {
        let body = import::encode(steps);
        let reply = self.shared.execute_encoded(&|ticket| {
            Administration::Import(ticket.numbers(), body.clone()).to_bytes()
        });

        match reply? {
            Reply::Done => Ok(()),
            other => Err(Error::bad_answer(&other, "an import")),
        }
    }
}
