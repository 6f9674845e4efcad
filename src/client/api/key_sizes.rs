//! Merges the pages of the query for the sizes of keys into the report of `kvcli du` and `/du`.
//! Its memory depends on the limit, not on the number of keys or groups.

use std::collections::BTreeMap;

use bytes::Bytes;
use serde_json::{Value, json};

use crate::client::clerk::Clerk;
use crate::client::error::Error;
use crate::kv::Reply;
use crate::kv::key_sizes::{KeySize, SIZES_QUERY, Size, SizesPage, SizesQuery, WITH_TTLS, rank};
use crate::wire::{self, codec};

/// The keys of a database that are equal up to the first separator after the report's prefix.
#[derive(Debug)]
pub(crate) struct Group {
    pub database: u8,
    /// Follows the report's prefix. `None` for the keys that have no separator there.
    pub name: Option<Bytes>,
    pub size: Size,
}

/// A report, which is complete once [`add`](Self::add) says so.
#[derive(Debug)]
pub(crate) struct SizeReport {
    pub query: SizesQuery,
    pub total: Size,
    pub databases: BTreeMap<u8, Size>,
    /// The largest groups, largest first.
    pub groups: Vec<Group>,
    pub largest_keys: Vec<KeySize>,
    pub is_partial: bool,
    pub used_bytes: Option<u64>,
    /// False once a leader has refused to count the keys without a TTL.
    knows_ttls: bool,
    group_count: u64,
    /// The last group so far, and the database's keys without a separator. The next page can add to
    /// both, so they are not ranked yet.
    open: Option<Group>,
    ungrouped: Size,
}

impl SizeReport {
    /// The default and the maximum number of groups, and of keys.
    pub const ROWS: (u16, u16) = (20, SizesQuery::MAX_LIMIT);

    pub fn new(database: Option<u8>, prefix: Bytes, limit: u16) -> Self {
        let from = Default::default();
        Self {
            query: SizesQuery { database, prefix, limit, page_keys: u32::MAX, from },
            total: Size::default(),
            databases: BTreeMap::new(),
            groups: Vec::new(),
            largest_keys: Vec::new(),
            is_partial: false,
            used_bytes: None,
            knows_ttls: true,
            group_count: 0,
            open: None,
            ungrouped: Size::default(),
        }
    }

    /// The encoded query for the next page.
    pub fn next_query(&self) -> Bytes {
        let mut query = SIZES_QUERY.to_vec();
        codec::encode(&self.query, &mut query);
        query.extend(self.knows_ttls.then_some(WITH_TTLS));
        query.into()
    }

    /// Takes the result of [`next_query`](Self::next_query). Returns whether no page is left.
    pub fn add(&mut self, result: Result<Reply, Error>) -> Result<bool, Error> {
        if matches!(result, Err(Error::No { .. })) && std::mem::take(&mut self.knows_ttls) {
            return Ok(false);
        }
        let page = decode(result?, self.knows_ttls)?;
        let database = page.database;
        if page.total.keys > 0 {
            if !self.databases.contains_key(&database) {
                self.end_database();
            }
            *self.databases.entry(database).or_default() += page.total;
        }
        self.total += page.total;
        self.ungrouped += page.ungrouped;
        self.group_count += page.omitted_groups;
        self.is_partial |= page.is_partial;
        self.used_bytes = page.used_bytes;

        for (name, size) in page.groups {
            match &mut self.open {
                Some(open) if open.name.as_ref() == Some(&name) => open.size += size,
                _ => self.begin(Some(Group { database, name: Some(name), size })),
            }
        }
        for key in page.largest_keys {
            rank(&mut self.largest_keys, self.query.limit, |key| key.bytes, key.bytes, || key);
        }

        let Some(next) = page.next else {
            self.end_database();
            return Ok(true);
        };
        self.query.from = next;
        Ok(false)
    }

    /// Ranks the open group, and opens the next one.
    fn begin(&mut self, next: Option<Group>) {
        if let Some(group) = std::mem::replace(&mut self.open, next) {
            self.group_count += 1;
            let bytes = group.size.bytes;
            rank(&mut self.groups, self.query.limit, |group| group.size.bytes, bytes, || group);
        }
    }

    fn end_database(&mut self) {
        let size = std::mem::take(&mut self.ungrouped);
        if let Some((&database, _)) = self.databases.last_key_value().filter(|_| size.keys > 0) {
            self.begin(Some(Group { database, name: None, size }));
        }
        self.begin(None);
    }

    /// The number of the groups that are not listed, and their sum.
    pub fn rest(&self) -> (u64, Size) {
        let mut rest = self.total;
        for group in &self.groups {
            rest.keys -= group.size.keys;
            rest.bytes -= group.size.bytes;
            rest.without_ttl -= group.size.without_ttl;
        }
        (self.group_count - self.groups.len() as u64, rest)
    }

    /// How many of these keys have no TTL, if the leader has counted them.
    pub fn without_ttl(&self, size: Size) -> Option<u64> {
        self.knows_ttls.then_some(size.without_ttl)
    }

    /// The name of a group or a key with the report's prefix.
    pub fn whole(&self, name: &[u8]) -> Vec<u8> {
        [&self.query.prefix, name].concat()
    }

    pub fn json(&self) -> Value {
        let text = |name: &[u8]| wire::json::text(&self.whole(name));
        let sized = |size: Size, mut fields: Value| {
            fields["keys"] = json!(size.keys);
            fields["bytes"] = json!(size.bytes);
            fields["keys_without_ttl"] = json!(self.without_ttl(size));
            fields
        };
        let databases = self.databases.iter().map(|(db, size)| sized(*size, json!({"db": db})));
        let groups = self.groups.iter().map(|Group { database, name, size }| {
            sized(*size, json!({"db": database, "prefix": name.as_deref().map(text)}))
        });
        let largest_keys = self.largest_keys.iter().map(|key| {
            json!({
                "db": key.database, "key": text(&key.name), "truncated": key.is_cut,
                "type": key.kind, "length": key.length, "bytes": key.bytes,
            })
        });
        let (rest_groups, rest) = self.rest();
        let all = json!({
            "partial": self.is_partial,
            "used_bytes": self.used_bytes,
            "databases": databases.collect::<Value>(),
            "groups": groups.collect::<Value>(),
            "rest": sized(rest, json!({"groups": rest_groups})),
            "largest_keys": largest_keys.collect::<Value>(),
        });
        sized(self.total, all)
    }
}

fn decode(reply: Reply, has_ttls: bool) -> Result<SizesPage, Error> {
    let page = match &reply {
        Reply::Value(Some(encoded)) if has_ttls => {
            codec::decode::<(SizesPage, Vec<u64>)>(encoded).ok().map(|(mut page, counts)| {
                page.sizes().zip(counts).for_each(|(size, count)| size.without_ttl = count);
                page
            })
        }
        Reply::Value(Some(encoded)) => codec::decode(encoded).ok(),
        _ => None,
    };
    page.ok_or_else(|| Error::bad_answer(&reply, "the query for the sizes of keys"))
}

impl Clerk {
    /// Adds the next page to a report. Returns whether the report is complete.
    pub(crate) fn measure(&self, sizes: &mut SizeReport) -> Result<bool, Error> {
        sizes.add(self.shared.query(sizes.next_query()))
    }
}
