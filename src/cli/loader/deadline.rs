//! Decides how long a loaded key or hash field has left.
//!
//! A file carries the Unix time at which a key ends. That is compared with the target's `TIME`,
//! which also ends the key there. The clock of the host that runs `kvcli` plays no part.

use bytes::Bytes;

use crate::client::{Clerk, Error, transaction};
use crate::kv::Life;
use crate::kv::collection::rows::RowType;
use crate::resp::Value;
use crate::resp::number::integer;

#[derive(Clone, Copy)]
pub struct Deadline {
    /// By the source's clock.
    unix_ms: u64,
    /// What was left when the key was saved. No more can be left now, so this limits the effect of
    /// a target whose clock is behind the source's.
    ttl_ms: u64,
}

impl Deadline {
    /// `None` unless the key has both a TTL and a time at which that ends.
    pub fn of_key(life: Life, end_ms: Option<u64>) -> Option<Self> {
        let Life::For(ttl_ms) = life else { return None };
        Some(Self { unix_ms: end_ms?, ttl_ms })
    }

    /// A field with a TTL is `[field, value, TTL]`, or `[field, value, TTL, Unix time]`.
    pub fn of_field(row_type: RowType, row: &[Bytes]) -> Option<Self> {
        let number = |word: &Bytes| str::from_utf8(word).ok()?.parse().ok();
        match (row_type, row) {
            (RowType::Hash, [_, _, ttl]) => Some(Self { unix_ms: u64::MAX, ttl_ms: number(ttl)? }),
            (RowType::Hash, [_, _, ttl, end]) => {
                Some(Self { unix_ms: number(end)?, ttl_ms: number(ttl)? })
            }
            _ => None,
        }
    }

    /// The TTL at the target's time `now_ms`; `None` if the deadline has passed.
    pub fn left_ms(self, now_ms: u64) -> Option<u64> {
        Some(self.unix_ms.saturating_sub(now_ms).min(self.ttl_ms)).filter(|ms| *ms > 0)
    }
}

/// Adds the Unix time to the row of a field whose TTL counts from `since_ms`.
pub fn add_field_deadline<W: AsRef<[u8]> + From<Vec<u8>>>(
    row_type: RowType,
    row: &mut Vec<W>,
    since_ms: Option<u64>,
) {
    if let (RowType::Hash, [_, _, ttl], Some(since_ms)) = (row_type, &row[..], since_ms)
        && let Some(ttl_ms) = integer(ttl.as_ref())
    {
        row.push(since_ms.saturating_add_signed(ttl_ms).to_string().into_bytes().into());
    }
}

/// The cluster's Unix time in milliseconds. It is 0 if no member has ever had a front end, as in a
/// program that embeds the store. Every key then gets the TTL that it had left.
pub fn cluster_time(clerk: &Clerk) -> Result<u64, Error> {
    let replies = clerk.redis(vec![transaction(0, [vec!["clock".into()]])])?.remove(0)?;
    let reply = replies.first().unwrap_or(&Value::Null);
    parse_time(reply).ok_or_else(|| Error::bad_answer(reply, "TIME"))
}

/// A reply to `TIME`, in milliseconds.
pub fn parse_time(reply: &Value) -> Option<u64> {
    let Value::Array(parts) = reply else { return None };
    let [Value::Bulk(seconds), Value::Bulk(micros)] = &parts[..] else { return None };
    u64::try_from(integer(seconds)?.checked_mul(1000)? + integer(micros)? / 1000).ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn row(words: &str) -> Vec<Bytes> {
        words.split(' ').map(|word| word.to_string().into()).collect()
    }

    #[test]
    fn a_key_or_a_field_ends_at_its_deadline_or_after_its_ttl_whichever_comes_first() {
        let key = Deadline::of_key(Life::For(100), Some(1000));
        for deadline in [key, Deadline::of_field(RowType::Hash, &row("f v 100 1000"))] {
            let left = |now_ms| deadline.unwrap().left_ms(now_ms);
            assert_eq!([0, 899, 900, 901].map(left), [100, 100, 100, 99].map(Some));
            assert_eq!([999, 1000, 1001].map(left), [Some(1), None, None]);
        }
        let undated = Deadline::of_field(RowType::Hash, &row("f v 100")).unwrap();
        assert_eq!(undated.left_ms(4_000_000_000_000), Some(100));
    }

    #[test]
    fn only_a_ttl_gets_a_deadline_and_only_from_a_known_time() {
        assert!(Deadline::of_key(Life::For(100), None).is_none());
        assert!(Deadline::of_key(Life::UntilDeleted, Some(1000)).is_none());
        assert!(Deadline::of_field(RowType::Hash, &row("f 100")).is_none());

        // The last word of a stream entry may look like a TTL.
        let stream = RowType::named(b"stream").unwrap();
        assert!(Deadline::of_field(stream, &row("1-1 f 100")).is_none());
        for (row_type, words, since_ms, expected) in [
            (RowType::Hash, "f v 100", Some(900), "f v 100 1000"),
            (RowType::Hash, "f v 100", None, "f v 100"),
            (RowType::Hash, "f 100", Some(900), "f 100"),
            (stream, "1-1 f 100", Some(900), "1-1 f 100"),
        ] {
            let mut words = row(words);
            add_field_deadline(row_type, &mut words, since_ms);
            assert_eq!(words, row(expected));
        }
    }
}
