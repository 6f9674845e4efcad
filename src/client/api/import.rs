//! The requests of an [import from etcd](crate::kv::etcd::import).

use bytes::Bytes;

use crate::client::clerk::Clerk;
use crate::client::error::Error;
use crate::kv::etcd::import::{self, Step};
use crate::kv::{Administration, FIRST_REVISION_QUERY, Numbers, Reply, Revision};
use crate::wire::codec;

impl Clerk {
    /// The lowest revision that a key can have. Needs an administrator and cluster version 7.
    pub(crate) fn first_revision(&self) -> Result<Revision, Error> {
        let reply = self
            .shared
            .query(Bytes::from_static(FIRST_REVISION_QUERY))?;
        let revision = match &reply {
            Reply::Value(Some(encoded)) => codec::decode(encoded).ok(),
            _ => None,
        };
        revision.ok_or_else(|| Error::bad_answer(&reply, "the first revision"))
    }

    /// Executes the steps atomically and exactly once.
    pub(crate) fn import(&self, steps: &[Step]) -> Result<(), Error> {
        let body = import::encode(steps);
        let reply = self.shared.execute_encoded(&|ticket| {
            let numbers = Numbers {
                session: ticket.session,
                seq: ticket.seq,
                lowest_unanswered: ticket.lowest_unanswered,
            };
            Administration::Import(numbers, body.clone()).to_bytes()
        });
        match reply? {
            Reply::Done => Ok(()),
            other => Err(Error::bad_answer(&other, "an import")),
        }
    }
}
