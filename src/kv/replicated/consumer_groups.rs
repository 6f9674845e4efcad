//! What a node needs to know about consumer groups for its blocked clients.

use super::Kv;
use crate::kv::Revision;
use crate::kv::collection::Kind;
use crate::kv::collection::stream::Id;

impl Kv {
    /// The current revision, if the group exists and has received all entries of its stream.
    pub(crate) fn group_drained_at(
        &self,
        database: u8,
        key: &[u8],
        group: &[u8],
    ) -> Option<Revision> {
        let value = self.keyspace.database(database)?.value(key)?;
        let stream = value.collection().filter(|collection| collection.kind == Kind::Stream)?;
        let next = stream.group(group)?.last_delivered.next()?;
        stream.ranks_of(next..=Id::MAX).is_empty().then_some(self.last.index)
    }
}
