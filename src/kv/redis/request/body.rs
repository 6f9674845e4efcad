//! Decodes the body of a request. The calls stay encoded, and borrow from the body.

use bytes::Bytes;

use super::{DATABASES, EFFECTS, EncodedCall, Job, MAX_WORDS, Mode, Request, Step, Steps, Watched};
use crate::resp::binary::Reader;

/// The maximum total number of jobs, steps and watched keys in a request.
const MAX_PARTS: usize = 100_000;
/// An uploaded request may have one word, and one part, for this many bytes of the budget's memory.
const MEMORY_PER_WORD: u64 = 32;
const MEMORY_PER_PART: u64 = 100;
/// Few requests have more jobs.
const MANY_JOBS: usize = 8192;
const MIN_JOB_BYTES: usize = 2;

/// Returns a part of a body as `Bytes`.
type Own<'a> = &'a dyn Fn(&[u8]) -> Bytes;

/// A body whose jobs are not decoded yet.
pub struct Body<'a> {
    pub unix_us: u64,
    seed: u64,
    input: Reader<'a>,
    /// How many more the jobs may have. They are far larger in memory than in the input.
    words_left: usize,
    parts_left: usize,
}

impl<'a> Body<'a> {
    pub fn open(body: &'a [u8]) -> Option<Self> {
        let mut input = Reader(body.get(1..)?);
        let (unix_us, seed) = (input.number()?, input.number()?);
        Some(Self { unix_us, seed, input, words_left: MAX_WORDS, parts_left: MAX_PARTS })
    }

    /// Opens an uploaded body, whose decoded form may take about `memory` bytes.
    pub fn open_uploaded(body: &'a [u8], memory: u64) -> Option<Self> {
        Some(Self {
            words_left: usize::try_from(memory / MEMORY_PER_WORD).ok()?,
            parts_left: usize::try_from(memory / MEMORY_PER_PART).ok()?,
            ..Self::open(body)?
        })
    }

    /// `None` if a job is malformed. [`Request::traits`] checks the commands.
    pub fn decode(self) -> Option<Request<&'a [u8]>> {
        self.decode_with(&Bytes::copy_from_slice)
    }

    /// As [`decode`](Self::decode), for a body within `source`, which saves copying its effects.
    pub fn decode_in(self, source: &Bytes) -> Option<Request<&'a [u8]>> {
        self.decode_with(&|part| source.slice_ref(part))
    }

    fn decode_with(mut self, own: Own) -> Option<Request<&'a [u8]>> {
        let mut jobs = Vec::new();
        while !self.input.0.is_empty() {
            if jobs.len() == MANY_JOBS {
                // Doubling could take twice the memory that the limit on parts stands for.
                jobs.reserve_exact(self.parts_left.min(self.input.0.len() / MIN_JOB_BYTES));
            }
            jobs.push(self.job(own)?);
        }
        Some(Request { unix_us: self.unix_us, seed: self.seed, jobs })
    }

    fn count(&mut self) -> Option<usize> {
        let count = self.input.count()?;
        self.parts_left = self.parts_left.checked_sub(count.max(1))?;
        Some(count)
    }

    fn watched(&mut self) -> Option<Watched<&'a [u8]>> {
        Some(Watched {
            database: self.input.byte().filter(|number| *number < DATABASES)?,
            left_ms: (self.input.byte()? != 0).then_some(u64::MAX),
            key: self.input.string()?,
            revision: self.input.number()?,
        })
    }

    fn job(&mut self, own: Own) -> Option<Job<&'a [u8]>> {
        let mode = match self.input.byte()? {
            0 => Mode::Pipeline,
            1 => Mode::Blocking,
            2 => Mode::Transaction(
                (0..self.count()?).map(|_| self.watched()).collect::<Option<_>>()?,
            ),
            3 => Mode::Aborted(own(self.input.string()?)),
            4 => Mode::Woken,
            _ => return None,
        };

        let count = self.count()?;
        let mut steps = Steps::with_capacity(count);
        for _ in 0..count {
            steps.push(if let [EFFECTS, rest @ ..] = self.input.0 {
                self.input.0 = rest;
                Step::Effects(own(self.input.string()?))
            } else {
                let call = EncodedCall::decode(&mut self.input, self.words_left)?;
                self.words_left -= call.word_count();
                Step::Call(call)
            });
        }
        Some(Job { mode, steps })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_most_jobs_of_an_upload_take_about_its_memory() {
        for memory in [1_000_000, 1_700_000, 3_300_000] {
            let body = vec![0; 3 + MIN_JOB_BYTES * (memory / MEMORY_PER_PART) as usize];
            let jobs = Body::open_uploaded(&body, memory).unwrap().decode().unwrap().jobs;
            let taken = jobs.capacity() * size_of_val(&jobs[0]);
            assert!(taken as u64 <= memory + memory / 10, "{taken} bytes of {memory}");
        }
    }

    #[test]
    fn a_job_without_steps_counts_against_the_limit_on_parts() {
        let empty_jobs = |count| vec![0; 3 + MIN_JOB_BYTES * count];
        for (excess, is_valid) in [(0, true), (1, false)] {
            let body = empty_jobs(MAX_PARTS + excess);
            assert_eq!(Body::open(&body).unwrap().decode().is_some(), is_valid);
            let body = empty_jobs(10 + excess);
            let uploaded = Body::open_uploaded(&body, 11 * MEMORY_PER_PART - 1).unwrap();
            assert_eq!(uploaded.decode().is_some(), is_valid);
        }
    }
}
