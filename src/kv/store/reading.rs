//! Reading ranges of the store.

use bytes::Bytes;

use super::Store;
use super::overdue::MAX_SKIPPED;
use crate::kv::api::command::Lease;
use crate::kv::api::scan::{Item, Page, Scan};
use crate::kv::policy::limits::Limits;

use crate::kv::api::numbers::LeaseId;
use crate::kv::api::transaction::Failure;
use crate::kv::data::value::Value;

/// How many leases one answer lists at most.
const MOST_LEASES: usize = 1000;

impl Store {
    /// Reads one page, or gives up and returns `None` as soon as the page would weigh more than
    /// `max_weight`.
    ///
    /// Each page makes progress: it holds its first item even if that alone is above the limit on
    /// bytes, or it has skipped many overdue keys.
    pub fn scan_within(
        &self,
        scan: &Scan,
        settled_ms: u64,
        limits: &Limits,
        max_weight: usize,
    ) -> Option<Page> {
        let mut page = Page::default();
        let mut weight = 0;
        let mut items = PageBuilder::default();
        let max_items = at_most(scan.limit, limits.max_scan_items);
        let mut room = at_most(scan.limit_bytes, limits.max_scan_bytes);
        let hides_any = self.hides_any(settled_ms);
        let mut skipped = 0;

        for (key, value) in self.map.range(&scan.start[..], scan.end.as_deref()) {
            let is_hidden = hides_any && self.hides(value, settled_ms);
            if is_hidden && skipped < MAX_SKIPPED {
                skipped += 1;
                weight += Item::OVERHEAD;
                if weight > max_weight {
                    return None;
                }
                continue;
            }

            let value = Some(value).filter(|value| !scan.keys_only && !value.is_redis_only());
            let value_len = value.map_or(0, Value::len);
            let fits = items.parts.len() < max_items && key.len() + value_len <= room;
            if is_hidden || !fits && !items.parts.is_empty() {
                page.next = Some(Bytes::copy_from_slice(&key));
                break;
            }

            room = room.saturating_sub(key.len() + value_len);
            weight += Item::OVERHEAD + key.len() + value_len;
            if weight > max_weight {
                return None;
            }
            items.push(&key, value);
        }

        page.items = items.finish();
        Some(page)
    }

    /// Leases from the id `from` on, at most `limit` of them, or as many as the server allows.
    pub fn leases(&self, now_ms: u64, from: LeaseId, limit: u32) -> Vec<Lease> {
        let leases = self.deadlines().into_iter().flat_map(|all| all.leases_from(from));
        let listed = leases.map(|(id, lease)| Lease {
            id,
            ttl_ms: lease.ttl_ms,
            left_ms: lease.ends_ms.saturating_sub(now_ms),
            keys: lease.keys.len() as u64,
        });
        listed.take(at_most(limit, MOST_LEASES)).collect()
    }

    /// One page of the keys of a lease, without their values: as many as there is room for, but at
    /// least one.
    pub fn lease_keys(&self, id: LeaseId, start: &[u8], mut room: usize) -> Result<Page, Failure> {
        let lease = self.lease(id).ok_or(Failure::NoLease(id))?;

        let mut page = Page::default();
        for (key, ()) in lease.keys.range(start, None) {
            if !page.items.is_empty() && key.len() > room {
                page.next = Some(Bytes::copy_from_slice(key));
                break;
            }
            room = room.saturating_sub(Item::OVERHEAD + key.len());
            page.items.push(Item { key: Bytes::copy_from_slice(key), value: Bytes::new() });
        }
        Ok(page)
    }
}

/// A page that is being read. Its keys and small values are copied one after the other into one
/// buffer, whose memory the items then share. A page has up to 10,000 items; allocating each key
/// and value apart would take longer than everything else that a scan does.
#[derive(Default)]
struct PageBuilder {
    bytes: Vec<u8>,
    /// For each item, in the order of the keys: how many bytes of the buffer are its key, and where
    /// its value is.
    parts: Vec<(usize, ValuePart)>,
}

enum ValuePart {
    /// The value is in the buffer, right after its key, and has this many bytes.
    Copied(usize),
    /// The value is not in the buffer: a large value in one piece is shared instead of copied.
    Shared(Bytes),
}

impl PageBuilder {
    fn push(&mut self, key: &[u8], value: Option<&Value>) {
        self.bytes.extend_from_slice(key);
        let before = self.bytes.len();
        let value = match value.map(|value| (value, value.shared())) {
            None => ValuePart::Copied(0),
            Some((_, Some(shared))) => ValuePart::Shared(shared.clone()),
            Some((value, None)) => {
                value.pieces().for_each(|piece| self.bytes.extend_from_slice(piece));
                ValuePart::Copied(self.bytes.len() - before)
            }
        };
        self.parts.push((key.len(), value));
    }

    fn finish(self) -> Vec<Item> {
        let mut bytes = Bytes::from(self.bytes);
        let parts = self.parts.into_iter();
        let items = parts.map(|(key, value)| Item {
            key: bytes.split_to(key),
            value: match value {
                ValuePart::Copied(len) => bytes.split_to(len),
                ValuePart::Shared(value) => value,
            },
        });
        items.collect()
    }
}

/// The client's limit, capped by the server's. Zero means that the client has none.
pub(super) fn at_most(requested: u32, limit: usize) -> usize {
    match requested as usize {
        0 => limit,
        requested => requested.min(limit),
    }
}
