//! Answers the [query for the sizes of keys](crate::kv::api::key_sizes).

use std::cmp::Reverse;

use bytes::Bytes;

use super::Kv;
use crate::kv::Reply;
use crate::kv::api::key_sizes::{
    KeySize, MAX_NAME, Size, SizesCursor, SizesPage, SizesQuery, WITH_TTLS, rank,
};
use crate::kv::data::key::MapKey;
use crate::kv::data::stamp::Until;
use crate::kv::data::value::Value;
use crate::kv::store::Store;
use crate::users::{DATABASES, Principal, prefix_end};
use crate::wire::codec;

/// What visiting a key weighs besides its name.
const KEY_WEIGHT: usize = 64;

/// A page ends at this weight, about 3,000 keys, because the `apply` thread does nothing else while
/// it reads the page.
const PAGE_WEIGHT: usize = 256 << 10;

/// The keys of a query that a user may read.
#[derive(Default)]
struct Scope {
    /// Databases with prefixes, ascending and without overlaps.
    parts: Vec<(u8, Bytes)>,
    is_partial: bool,
}

impl Kv {
    /// Answers a query for the sizes of keys. `None` if the reply or the visited keys weigh more
    /// than `room`, so that a full page takes its turn among the large reads.
    pub(super) fn key_sizes(
        &self,
        principal: Principal,
        body: &[u8],
        room: usize,
    ) -> Option<Reply> {
        let with_ttls = body.strip_suffix(&[WITH_TTLS]).and_then(|body| codec::decode(body).ok());
        let wants_ttls = with_ttls.is_some();
        let query = with_ttls.or_else(|| codec::decode::<SizesQuery>(body).ok()).filter(|query| {
            query.database.is_none_or(|number| number < DATABASES)
                && query.limit <= SizesQuery::MAX_LIMIT
                && query.page_keys > 0
        });
        let Some(query) = query else {
            return Some(Reply::Refused("the query for the sizes of keys is malformed".into()));
        };
        if !query.prefix.is_empty()
            && let Err(why) = self.limits.check_key(&query.prefix)
        {
            return Some(Reply::Refused(why));
        }
        let scope = match self.scope(principal, &query) {
            Ok(scope) => scope,
            Err(why) => return Some(Reply::Denied(why)),
        };

        let mut page = page_of(&query, self.keys_in(&scope, &query.from), room)?;
        page.is_partial = scope.is_partial;
        page.used_bytes = self.users.allow_all(principal).is_ok().then(|| self.keyspace.usage());
        let counts = Vec::from_iter(page.sizes().map(|size| size.without_ttl));
        let reply =
            if wants_ttls { codec::to_bytes(&(page, counts)) } else { codec::to_bytes(&page) };
        (reply.len() <= room).then_some(Reply::Value(Some(reply)))
    }

    fn scope(&self, principal: Principal, query: &SizesQuery) -> Result<Scope, String> {
        let mut scope = Scope::default();
        for database in query.database.map_or(0..DATABASES, |number| number..number + 1) {
            let prefixes = self.users.readable_within(principal, database, &query.prefix)?;
            scope.is_partial |= prefixes.first() != Some(&query.prefix);
            scope.parts.extend(prefixes.into_iter().map(|prefix| (database, prefix)));
        }

        if scope.parts.is_empty() {
            let prefix = if query.prefix.is_empty() { "" } else { " with this prefix" };
            let place = query.database.map(|number| format!(" in database {number}"));
            return Err(format!("this user may read no key{prefix}{}", place.unwrap_or_default()));
        }
        Ok(scope)
    }

    /// Includes overdue keys, which take memory until they are deleted.
    fn keys_in<'a>(
        &'a self,
        scope: &'a Scope,
        from: &'a SizesCursor,
    ) -> impl Iterator<Item = (&'a Store, MapKey, &'a Value)> {
        let parts = scope.parts.iter().filter(|(database, _)| *database >= from.database);
        let ranges = parts.filter_map(|(database, prefix)| {
            let store = self.keyspace.database(*database)?;
            let start = if *database == from.database { prefix.max(&from.key) } else { prefix };
            let range = store.map().range(&start[..], prefix_end(prefix).as_deref());
            Some(range.map(move |(key, value)| (store, key, value)))
        });
        ranges.flatten()
    }
}

fn page_of<'a>(
    query: &SizesQuery,
    keys: impl Iterator<Item = (&'a Store, MapKey, &'a Value)>,
    room: usize,
) -> Option<SizesPage> {
    let mut page = SizesPage::default();
    let mut weight = 0;
    for (store, key, value) in keys {
        let database = store.database();
        let is_full = weight >= PAGE_WEIGHT || page.total.keys == u64::from(query.page_keys);
        let begins_next_database = page.total.keys > 0 && database != page.database;
        if is_full || begins_next_database {
            page.next = Some(SizesCursor { database, key: Bytes::copy_from_slice(&key) });
            break;
        }

        let whole = &key[query.prefix.len()..];
        let name = &whole[..whole.len().min(MAX_NAME)];
        weight += KEY_WEIGHT + name.len();
        if weight > room {
            return None;
        }

        let bytes = store.usage_of_key(&key, value);
        page.database = database;
        let without_ttl = u64::from(value.until() == Until::Deleted);
        add_to_group(&mut page, name, Size { keys: 1, bytes, without_ttl });
        let describe = || {
            let collection = value.kind_and_len().map(|(kind, len)| (kind.name(), len));
            let (kind, length) = collection.unwrap_or_else(|| ("string", value.len()));
            KeySize {
                database,
                name: Bytes::copy_from_slice(name),
                is_cut: name.len() < whole.len(),
                kind: kind.into(),
                length: length as u64,
                bytes,
            }
        };
        rank(&mut page.largest_keys, query.limit, |key| key.bytes, bytes, describe);
    }

    omit_small_groups(&mut page, query.limit.into());
    Some(page)
}

/// Keeps the `limit` largest groups, and the first and the last, which may continue on other pages.
fn omit_small_groups(page: &mut SizesPage, limit: usize) {
    if let [_, inner @ .., _] = &mut page.groups[..]
        && let Some(omitted) = inner.len().checked_sub(limit)
    {
        inner.sort_by_key(|(_, size)| Reverse(size.bytes));
        page.groups.drain(1 + limit..1 + limit + omitted);
        page.omitted_groups = omitted as u64;
    }
}

fn add_to_group(page: &mut SizesPage, name: &[u8], size: Size) {
    page.total += size;
    if let Some((group, sum)) = page.groups.last_mut()
        && name.starts_with(group)
    {
        *sum += size;
    } else if let Some(end) = name.iter().position(|byte| matches!(byte, b'/' | b':')) {
        page.groups.push((Bytes::copy_from_slice(&name[..=end]), size));
    } else {
        page.ungrouped += size;
    }
}
