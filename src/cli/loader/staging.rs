//! Names the key under which a large value is built, and finds those that a killed load has left.

use std::hash::{BuildHasher, RandomState};

use bytes::Bytes;

use super::Key;
use crate::cli::migrate::pattern;
use crate::client::{Clerk, Error, transaction};
use crate::resp::Value;

/// Removes the staging key of a load that was killed and is not repeated. Each batch renews it.
pub(super) const STAGING_TTL_MS: i64 = 3_600_000;

/// The suffix of a key's name while the key is being built. Eight random digits follow it.
const STAGING: &str = "~load-";

/// Begins with the key, so that the same permissions apply.
pub fn staging_key(key: &[u8]) -> Bytes {
    let suffix = format!("{STAGING}{:08x}", RandomState::new().hash_one(0) as u32);
    [key, suffix.as_bytes()].concat().into()
}

pub fn is_staging_key(key: &[u8]) -> bool {
    key[..key.len().saturating_sub(8)].ends_with(STAGING.as_bytes())
}

/// The staging keys that other loads of `key` have built, each with its memory usage. A user who
/// may not read them finds none.
pub(super) fn leftovers(clerk: &Clerk, key: &Key) -> Result<Vec<(Bytes, u64)>, Error> {
    let run = |commands: Vec<Vec<Bytes>>| {
        let results = clerk.redis(vec![transaction(key.database, commands)]);
        match results.and_then(|mut results| results.remove(0)) {
            Err(Error::Denied { .. } | Error::No { .. }) => Ok(Vec::new()),
            replies => replies,
        }
    };

    let prefix = [&key.name, STAGING.as_bytes()].concat();
    let mut scan = Vec::from(["scan", "0", "count", "100", "match"].map(Bytes::from));
    scan.push(pattern(&prefix).into());
    let replies = run(vec![scan])?;
    let [Value::Array(page)] = &replies[..] else { return Ok(Vec::new()) };
    let [_, Value::Array(names)] = &page[..] else { return Ok(Vec::new()) };

    let mut found = Vec::new();
    for name in names {
        let Value::Bulk(name) = name else { continue };
        let digits = name.strip_prefix(&prefix[..]).unwrap_or_default();
        let usage = vec!["memory".into(), "usage".into(), name.clone()];
        // An application's key of such a name would hardly have this TTL too.
        if digits.len() == 8
            && digits.iter().all(u8::is_ascii_hexdigit)
            && let [Value::Int(bytes), Value::Int(0..=STAGING_TTL_MS)] =
                run(vec![usage, vec!["pttl".into(), name.clone()]])?[..]
        {
            found.push((name.clone(), bytes.unsigned_abs()));
        }
    }
    Ok(found)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_staging_key_ends_with_its_suffix_and_exactly_eight_digits() {
        assert!(is_staging_key(&staging_key(b"")) && is_staging_key(&staging_key(b"k")));
        for key in ["", "k", "~load-", "k~load-0000000", "k~load-000000000", "k-load-00000000"] {
            assert!(!is_staging_key(key.as_bytes()), "{key}");
        }
    }
}
