//! The store's answer to a Redis [request](super::request). It travels and is kept as the value of
//! a [`Reply::Value`], because released clients could not decode a new variant.
//!
//! The encoding is the revision, then for each job: its replies, a zero byte, how the job ended,
//! and its keyspace hits and misses.

use bytes::Bytes;

use crate::kv::collection::Kind;
use crate::kv::{Reply, Revision};
use crate::resp::binary::{Reader, put_number, put_string};
use crate::resp::{Value, Values};

/// What a blocking command waits for.
#[derive(Clone, Debug, PartialEq)]
pub struct Wait {
    pub kind: Kind,
    pub keys: Vec<Bytes>,
    /// 0: no limit.
    pub timeout_ms: u64,
    /// The command to repeat, if it differs from the first: `XREAD` has resolved its `$`.
    pub words: Vec<Bytes>,
}

impl Wait {
    /// An upper bound on the size of its encoding.
    pub(super) fn size(&self) -> usize {
        let words = self.keys.iter().chain(&self.words);
        32 + words.map(|word| word.len() + 4).sum::<usize>()
    }
}

/// How a job ended.
#[derive(Clone, Debug, PartialEq)]
pub enum End {
    /// If replies are missing, their commands did not run: send them again.
    Stopped,
    /// The next command of a query did not run. It would change the store, or it found an expired
    /// key that is not deleted yet, which only a write can delete.
    NeedsLog,
    /// The command found nothing, and did nothing.
    Blocked(Box<Wait>),
    /// The transaction has run.
    Committed,
    /// The transaction has changed nothing. The last reply is that of `EXEC`.
    Aborted,
}

/// `R` is [`Values`] while the replies are encoded.
#[derive(Clone, Debug, PartialEq)]
pub struct JobResult<R = Vec<Value>> {
    pub revision: Revision,
    pub replies: R,
    pub end: End,
    /// The job's keyspace hits and misses.
    pub lookups: (u64, u64),
}

impl JobResult<Values> {
    pub fn of(revision: Revision, replies: &[Value], end: End) -> Self {
        Self { revision, replies: Values::of(replies), end, lookups: (0, 0) }
    }

    pub fn decode(self) -> JobResult {
        let Self { revision, replies, end, lookups } = self;
        JobResult { revision, replies: replies.decode(), end, lookups }
    }
}

impl End {
    /// Ends the replies of a job.
    pub(super) fn encode(&self, (hits, misses): (u64, u64), out: &mut Vec<u8>) {
        let tag = match self {
            Self::Stopped => 0,
            Self::NeedsLog => 1,
            Self::Blocked(_) => 2,
            Self::Committed => 3,
            Self::Aborted => 4,
        };
        out.extend([0, tag]);

        if let Self::Blocked(wait) = self {
            out.push(wait.kind as u8);
            put_number(out, wait.timeout_ms);
            for list in [&wait.keys, &wait.words] {
                put_number(out, list.len() as u64);
                list.iter().for_each(|word| put_string(out, word));
            }
        }

        put_number(out, hits);
        put_number(out, misses);
    }

    fn decode(input: &mut Reader) -> Option<Self> {
        let list = |input: &mut Reader| {
            let words = (0..input.count()?).map(|_| input.string().map(Bytes::copy_from_slice));
            words.collect::<Option<Vec<_>>>()
        };

        Some(match input.take(2)? {
            [0, 0] => Self::Stopped,
            [0, 1] => Self::NeedsLog,
            [0, 2] => Self::Blocked(Box::new(Wait {
                kind: Kind::from_number(input.byte()?)?,
                timeout_ms: input.number()?,
                keys: list(input)?,
                words: list(input)?,
            })),
            [0, 3] => Self::Committed,
            [0, 4] => Self::Aborted,
            _ => return None,
        })
    }
}

/// The response to a request of this many empty jobs.
pub(in crate::kv) fn unexecuted(revision: Revision, jobs: usize) -> Vec<u8> {
    let mut out = Vec::new();
    put_number(&mut out, revision);
    (0..jobs).for_each(|_| End::Stopped.encode((0, 0), &mut out));
    out
}

/// Replaces the revision of a response.
pub(in crate::kv) fn with_revision(mut response: Vec<u8>, revision: Revision) -> Bytes {
    let mut rest = Reader(&response);
    rest.number().expect("a response begins with its revision");
    let len = response.len() - rest.0.len();
    response.splice(..len, unexecuted(revision, 0));
    response.into()
}

/// The result of each job; `None` if the reply is of another kind.
pub fn decode(reply: &Reply) -> Option<Vec<JobResult>> {
    Some(split(reply)?.into_iter().map(JobResult::decode).collect())
}

/// As [`decode`], but the replies stay encoded.
pub fn split(reply: &Reply) -> Option<Vec<JobResult<Values>>> {
    let Reply::Value(Some(bytes)) = reply else {
        return None;
    };

    let mut input = Reader(bytes);
    let revision = input.number()?;
    let mut results = Vec::new();
    while !input.0.is_empty() {
        results.push(JobResult {
            revision,
            replies: Values::read(&mut input, bytes)?,
            end: End::decode(&mut input)?,
            lookups: (input.number()?, input.number()?),
        });
    }
    Some(results)
}
