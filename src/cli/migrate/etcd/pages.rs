//! Reads a range of etcd in pages that cost the server little memory and time.
//!
//! etcd builds a whole reply in memory, cannot limit it by bytes, and loads the values even to list
//! keys. So a page has few keys. etcd also counts the rest of the range for every page, which would
//! make many pages take quadratic time. So a request covers only a prefix with few keys.

use bytes::Bytes;

use super::client::{Client, Error};
use super::server::{KeyValue, revision_of};
use crate::frontend::etcd::pb::{RangeRequest, RangeResponse};
use crate::users::prefix_end;

/// The size that a page has if its values are like those of the previous one.
const PAGE_BYTES: usize = 2 << 20;
/// The most keys of a page. This bounds a page of large values that follows one of small values.
const MAX_LIMIT: usize = 128;
/// With more keys left under a prefix, the next request takes a longer one.
const MAX_COUNTED: i64 = 4096;

/// A zero byte is etcd's lowest key, and as an end it means that there is none.
pub const OPEN: Bytes = Bytes::from_static(b"\0");

/// A linearizable request for the keys with this prefix.
pub fn range(prefix: &[u8]) -> RangeRequest {
    RangeRequest {
        key: Bytes::copy_from_slice(prefix).max(OPEN),
        range_end: prefix_end(prefix).unwrap_or(OPEN),
        ..RangeRequest::default()
    }
}

pub struct Pages {
    /// All keys before this one have been read; `None` after the last page.
    pub start: Option<Bytes>,
    /// The revision that is read. 0 reads the latest, and is then replaced by it.
    pub revision: u64,
    /// The prefix of the next request. Its first `prefix_len` bytes are those of the whole range.
    scope: Vec<u8>,
    prefix_len: usize,
    limit: usize,
}

impl Pages {
    pub fn new(prefix: &[u8]) -> Self {
        Self {
            start: Some(range(prefix).key),
            revision: 0,
            scope: prefix.to_vec(),
            prefix_len: prefix.len(),
            limit: 1,
        }
    }

    /// The next keys, ascending, which may be none; `None` after the last page.
    pub fn read(&mut self, etcd: &mut Client) -> Result<Option<Vec<KeyValue>>, Error> {
        self.read_with(|request| etcd.range(request))
    }

    fn read_with(
        &mut self,
        mut call: impl FnMut(&RangeRequest) -> Result<RangeResponse, Error>,
    ) -> Result<Option<Vec<KeyValue>>, Error> {
        let Some(key) = self.start.clone() else {
            return Ok(None);
        };

        let mut request =
            RangeRequest { key, revision: self.revision as i64, ..range(&self.scope) };
        let page = loop {
            request.limit = self.limit as i64;
            match call(&request) {
                Err(Error::TooLarge) if self.limit > 1 => self.limit = 1,
                Err(Error::TooLarge) if !request.keys_only => request.keys_only = true,
                other => break other?,
            }
        };

        if self.revision == 0 {
            self.revision = revision_of(&page)?;
        }
        let largest = page.kvs.iter().map(|entry| entry.key.len() + entry.value.len()).max();
        if let Some(bytes) = largest {
            self.limit = (PAGE_BYTES / bytes.max(1)).clamp(1, MAX_LIMIT.min(self.limit * 2));
        }

        match page.kvs.last() {
            _ if !page.more => self.leave_scope(),
            Some(last) if last.key >= request.key => {
                self.start = Some([&last.key[..], b"\0"].concat().into());
                if page.count > MAX_COUNTED {
                    let next_byte = last.key.get(self.scope.len());
                    self.scope.extend(next_byte);
                }
            }
            // The import would read the same pages forever.
            _ => return Err(Error::Malformed),
        }

        let keys = page.kvs.into_iter().map(|entry| KeyValue::of(entry, !request.keys_only));
        Ok(Some(keys.collect()))
    }

    /// Continues after the current scope, in the longest shorter one that extends that far.
    fn leave_scope(&mut self) {
        let end = prefix_end(&self.scope);
        self.start = end.filter(|end| end.len() > self.prefix_len);
        if let Some(start) = &self.start {
            self.scope.truncate(start.len() - 1);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::frontend::etcd::pb;

    /// Reads these sorted keys. Returns the largest page in bytes, and how many keys etcd counted.
    fn cost(keys: &[Bytes], prefix: &[u8], value: &Bytes) -> (usize, usize) {
        let mut largest = 0;
        let mut counted = 0;
        let mut call = |request: &RangeRequest| -> Result<RangeResponse, Error> {
            let end = &request.range_end;
            let rest = &keys[keys.partition_point(|it| *it < request.key)..];
            let rest = &rest[..rest.partition_point(|it| *end == OPEN || it < end)];
            let page = &rest[..rest.len().min(request.limit as usize)];
            largest = usize::max(largest, page.len() * value.len());
            counted += rest.len();
            let entry = |key: &Bytes| pb::KeyValue {
                key: key.clone(),
                value: value.clone(),
                ..Default::default()
            };
            Ok(RangeResponse {
                header: Some(Default::default()),
                kvs: page.iter().map(entry).collect(),
                more: page.len() < rest.len(),
                count: rest.len() as i64,
            })
        };
        let mut pages = Pages::new(prefix);
        let mut read = Vec::new();
        while let Some(page) = pages.read_with(&mut call).unwrap() {
            read.extend(page.into_iter().map(|it| it.key));
        }
        assert!(read.iter().eq(keys.iter().filter(|it| it.starts_with(prefix))));
        (largest, counted)
    }

    /// Appends `key` with each suffix of up to `more` bytes to `keys`, sorted as in etcd. The
    /// suffixes include the lowest and highest byte, the edge cases of a range's end.
    fn generate(key: &[u8], more: u32, keys: &mut Vec<Bytes>) {
        for byte in [0, b'a', 0xfe, 0xff] {
            let longer = Bytes::from([key, &[byte]].concat());
            keys.push(longer.clone());
            if more > 1 {
                generate(&longer, more - 1, keys);
            }
        }
    }

    #[test]
    fn each_key_is_read_once_in_small_pages_and_in_linear_time() {
        let mut keys = Vec::new();
        generate(b"", 8, &mut keys);
        for prefix in [&b""[..], b"a", b"a\xff", b"\xff", b"b"] {
            let (_, counted) = cost(&keys, prefix, &Bytes::new());
            assert!(counted < 32 * keys.len(), "{counted}");
        }
        let (largest, _) = cost(&keys[..300], b"", &vec![0; 500_000].into());
        assert!(largest <= PAGE_BYTES, "{largest}");
    }
}
