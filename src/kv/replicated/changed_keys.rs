//! Answers the [query for changed keys](crate::kv::api::changed_keys).

use bytes::Bytes;

use super::Kv;
use crate::kv::api::changed_keys::{ChangedKeys, ChangedKeysQuery};
use crate::kv::history::feed::{Effect, Notices};
use crate::kv::{Position, Reply};
use crate::resp::binary::Reader;
use crate::users::{DATABASES, Principal, Range, Right};
use crate::wire::codec;

/// One reply covers this many bytes of the feed, plus one notice.
const PAGE_BYTES: usize = 64 << 10;

impl Kv {
    /// Answers a query for changed keys; `None` if the reply needs more than `room`.
    pub(super) fn changed_keys(
        &self,
        principal: Principal,
        body: &[u8],
        room: usize,
    ) -> Option<Reply> {
        let query = codec::decode::<ChangedKeysQuery>(body).ok();
        let Some(query) = query.filter(|query| query.database < DATABASES) else {
            return Some(Reply::Refused("the query for changed keys is malformed".into()));
        };
        let database = Some(query.database);
        if let Err(why) = self.users.allow_in(database, principal, Right::Read, Range::ALL) {
            return Some(Reply::Denied(why));
        }

        let reply = codec::to_bytes(&self.page_of_changes(&query));
        (reply.len() <= room).then_some(Reply::Value(Some(reply)))
    }

    fn page_of_changes(&self, query: &ChangedKeysQuery) -> ChangedKeys {
        let mut page = ChangedKeys {
            keys: None,
            next: Position::before(self.last.index + 1),
            has_more: false,
            clock_offset_ms: self.keyspace.clock.offset_ms.unwrap_or(0),
        };

        let is_kept = |position: &Position| {
            position.revision > self.local.feed.forgotten() && *position <= page.next
        };
        let Some(from) = query.from.filter(is_kept) else {
            return page;
        };

        let mut keys = Vec::new();
        let mut bytes = 0;
        let mut position = Position::before(0);
        'page: for block in self.local.feed.blocks(from.revision) {
            // Each page would decode a large revision from its start.
            if block.len() > 16 * PAGE_BYTES {
                return page;
            }

            for notice in Notices(Reader(&block)) {
                position.skip += 1;
                if notice.revision != position.revision {
                    position = Position::before(notice.revision);
                }
                if position < from {
                    continue;
                }

                if bytes >= PAGE_BYTES {
                    page.next = position;
                    page.has_more = true;
                    break 'page;
                }
                bytes += notice.name.len() + 8;
                match notice.effect {
                    _ if notice.database != query.database => {}
                    Effect::Message(_) | Effect::Expired | Effect::Changed(_, _, b"hexpired") => {}
                    Effect::Swapped => return page,
                    _ => keys.push(Bytes::copy_from_slice(notice.name)),
                }
            }
        }

        page.keys = Some(keys);
        page
    }
}
