//! Reads from a blocking command what it would wait for, without the store. No I/O.
//!
//! A command that is queued behind others, or sent without a leader, waits before the store has
//! seen it. Anything that is not plainly valid goes to the store first, which produces the error.

use bytes::Bytes;

use super::waiters::{Demand, Wait};
use crate::kv::redis::request::{Call, Job, Mode};
use crate::resp::number::{float, integer};

/// The store refuses a timeout that overflows when it is added to the time of day.
const MAX_TIMEOUT_MS: u64 = 1 << 62;

/// A read of the pending entries after this id finds none, but resets the consumer's idle time.
const MAX_ID: &str = "18446744073709551615-18446744073709551615";

/// A command that waits if its keys have nothing.
pub struct Blocking {
    pub wait: Wait,
    /// 0: no limit.
    pub timeout_ms: u64,
}

fn is(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

fn seconds(word: &[u8]) -> Option<u64> {
    let seconds = float(word).filter(|seconds| *seconds >= 0.0)?;
    Some((seconds * 1000.0).ceil() as u64)
}

/// The keys in `numkeys key... side [COUNT count]`.
fn counted_keys<'a>(words: &'a [Bytes], sides: [&str; 2]) -> Option<&'a [Bytes]> {
    let (count, rest) = words.split_first()?;
    let (keys, rest) = rest.split_at_checked(usize::try_from(integer(count)?).ok()?)?;
    let (side, options) = rest.split_first()?;
    let has_valid_options = match options {
        [] => true,
        [name, count] => is(name, "count") && integer(count)? > 0,
        _ => false,
    };
    let has_side = sides.iter().any(|name| is(side, name));
    (!keys.is_empty() && has_side && has_valid_options).then_some(keys)
}

/// The arguments of `XREAD` and `XREADGROUP`.
#[derive(Default)]
struct StreamRead<'a> {
    timeout_ms: Option<u64>,
    /// The group and the consumer.
    reader: Option<[&'a Bytes; 2]>,
    keys: &'a [Bytes],
    ids: &'a [Bytes],
}

impl<'a> StreamRead<'a> {
    fn parse(words: &'a [Bytes]) -> Option<Self> {
        let mut read = Self::default();
        let mut rest = &words[1..];
        let in_group = is(&words[0], "xreadgroup");

        loop {
            rest = match rest {
                [name, streams @ ..] if is(name, "streams") => {
                    (read.keys, read.ids) = streams.split_at(streams.len() / 2);
                    let is_balanced = !streams.is_empty() && streams.len().is_multiple_of(2);
                    return (is_balanced && read.reader.is_some() == in_group).then_some(read);
                }
                [name, ms, rest @ ..] if is(name, "block") => {
                    read.timeout_ms = Some(u64::try_from(integer(ms)?).ok()?);
                    rest
                }
                [name, count, rest @ ..] if is(name, "count") => integer(count).map(|_| rest)?,
                [name, group, consumer, rest @ ..] if is(name, "group") => {
                    read.reader = Some([group, consumer]);
                    rest
                }
                [name, rest @ ..] if is(name, "noack") && in_group => rest,
                _ => return None,
            };
        }
    }

    fn demand(&self) -> Option<Demand> {
        match self.reader {
            None => Some(Demand::Entries),
            // Reading a consumer's pending entries never waits.
            Some(_) if self.ids.iter().any(|id| id != ">") => None,
            Some([group, _]) => Some(Demand::Group(Bytes::copy_from_slice(group))),
        }
    }
}

impl Blocking {
    /// Parses a blocking command. `None` if the command cannot wait, or is malformed. The keys are
    /// slices of the command.
    pub fn parse(database: u8, words: &[Bytes]) -> Option<Self> {
        let is_side = |word: &Bytes| is(word, "left") || is(word, "right");
        let (name, args) = words.split_first()?;
        let (demand, keys, timeout_ms) = match (&name.to_ascii_lowercase()[..], args) {
            (b"blpop" | b"brpop", [keys @ .., timeout]) => (Demand::List, keys, seconds(timeout)?),
            (b"bzpopmin" | b"bzpopmax", [keys @ .., timeout]) => {
                (Demand::SortedSet, keys, seconds(timeout)?)
            }
            (b"brpoplpush", [_, _, timeout]) => (Demand::List, &args[..1], seconds(timeout)?),
            (b"blmove", [_, _, from, to, timeout]) if is_side(from) && is_side(to) => {
                (Demand::List, &args[..1], seconds(timeout)?)
            }
            (b"blmpop", [timeout, rest @ ..]) => {
                let keys = counted_keys(rest, ["left", "right"])?;
                (Demand::List, keys, seconds(timeout)?)
            }
            (b"bzmpop", [timeout, rest @ ..]) => {
                let keys = counted_keys(rest, ["min", "max"])?;
                (Demand::SortedSet, keys, seconds(timeout)?)
            }
            (b"xread" | b"xreadgroup", _) => {
                let read = StreamRead::parse(words)?;
                (read.demand()?, read.keys, read.timeout_ms?)
            }
            _ => return None,
        };

        let wait = Wait { database, keys: keys.to_vec(), demand };
        (timeout_ms <= MAX_TIMEOUT_MS).then_some(Self { wait, timeout_ms })
    }
}

/// A job that fails where the command would, and takes nothing. For lists and sorted sets it is a
/// read of their lengths. It is a transaction, so that all of them belong to one revision.
pub fn probe(call: &Call, wait: &Wait) -> Job {
    let reader = StreamRead::parse(&call.words).and_then(|read| read.reader);
    let calls = wait.keys.iter().cloned().map(|key| Call {
        database: call.database,
        words: match (&wait.demand, reader) {
            (Demand::Group(_), Some([group, consumer])) => {
                let group = group.clone();
                let consumer = consumer.clone();
                vec![
                    "xreadgroup".into(),
                    "group".into(),
                    group,
                    consumer,
                    "streams".into(),
                    key,
                    MAX_ID.into(),
                ]
            }
            (Demand::SortedSet, _) => vec!["zcard".into(), key],
            _ => vec!["llen".into(), key],
        },
    });
    Job::of(Mode::Transaction(Vec::new()), calls)
}

#[cfg(test)]
mod tests;
