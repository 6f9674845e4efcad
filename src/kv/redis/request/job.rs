//! The jobs of a request, and their encoding.

use bytes::Bytes;
use smallvec::SmallVec;

use super::{Call, EFFECTS, Effects, EncodedCall, MAX_WORDS, Traits};
use crate::kv::Revision;
use crate::kv::redis::table::{Flags, SINCE_V6, SLOW, WRITE};
use crate::resp::binary::{put_number, put_string};

/// A request with more words is slow, whatever its commands.
const MANY_WORDS: usize = 8192;

#[derive(Clone, Debug)]
pub enum Step<B = Bytes> {
    Call(EncodedCall<B>),
    /// Encoded [`Effects`], which the leader has put in the place of a script.
    Effects(Bytes),
}

/// A client that does not pipeline has one step, which needs no allocation.
pub type Steps<B = Bytes> = SmallVec<Step<B>, 1>;

/// A key that must not have changed after a revision.
#[derive(Clone, Debug)]
pub struct Watched<B> {
    pub database: u8,
    pub key: B,
    pub revision: Revision,
    /// The key's TTL at that revision: `None` if it was missing, [`u64::MAX`] if it had no TTL.
    /// Only its existence is encoded, which matters for a `WATCH` from before cluster version 5.
    pub left_ms: Option<u64>,
}

#[derive(Clone, Debug)]
pub enum Mode<B> {
    /// Independent commands. The store may leave the last ones for another request.
    Pipeline,
    /// One command, whose client can wait.
    Blocking,
    /// The retry of a blocking command after one of its keys has changed. A key of the wrong type
    /// counts as empty, so that the client keeps waiting for its other keys.
    Woken,
    Transaction(Vec<Watched<B>>),
    /// A transaction that the leader has aborted, with its encoded reply.
    Aborted(Bytes),
}

/// One client's commands.
#[derive(Clone, Debug)]
pub struct Job<B = Bytes> {
    pub mode: Mode<B>,
    pub steps: Steps<B>,
}

/// A batch of jobs from clients that are logged in as the same user.
#[derive(Clone, Debug)]
pub struct Request<B = Bytes> {
    pub unix_us: u64,
    pub seed: u64,
    pub jobs: Vec<Job<B>>,
}

/// The last calls of a long transaction. They take less memory here than as [`Step`]s.
#[derive(Default)]
pub struct Tail {
    /// Several buffers, because growing a single one would copy it on the event loop.
    pieces: Vec<Vec<u8>>,
    /// The number of pieces before the last [mark](Self::mark). `push` does not append to them.
    closed: usize,
    count: usize,
    tally: Tally,
}

impl Tail {
    const PIECE: usize = 256 << 10;

    /// Adds a call of a known command.
    pub fn push(&mut self, call: &EncodedCall) {
        self.count += 1;
        self.tally.add_call(call);
        call.encode(self.piece(call.size()));
    }

    /// The place after the calls so far, for [`insert`](Self::insert). `None` if there are none.
    pub fn mark(&mut self) -> Option<usize> {
        self.closed = self.pieces.len();
        self.closed.checked_sub(1)
    }

    /// Adds a call of a known command at a mark, after the calls that were inserted there before.
    pub fn insert(&mut self, mark: usize, call: &EncodedCall) {
        self.count += 1;
        self.tally.add_call(call);
        call.encode(&mut self.pieces[mark]);
    }

    /// A buffer with room for this many bytes.
    fn piece(&mut self, len: usize) -> &mut Vec<u8> {
        let open = self.pieces[self.closed..].last();
        if open.is_none_or(|piece| piece.capacity() - piece.len() < len) {
            if let Some(full) = self.pieces.last_mut() {
                full.shrink_to_fit();
            }
            self.pieces.push(Vec::with_capacity(len.max(Self::PIECE)));
        }
        self.pieces.last_mut().expect("a piece was just added")
    }

    pub fn count(&self) -> usize {
        self.count
    }

    /// The size of its encoding.
    pub fn size(&self) -> usize {
        self.pieces.iter().map(Vec::len).sum()
    }

    pub fn writes(&self) -> bool {
        self.tally.flags & WRITE != 0
    }
}

impl<B> Step<B> {
    pub fn call(&self) -> Option<&EncodedCall<B>> {
        match self {
            Self::Call(call) => Some(call),
            Self::Effects(_) => None,
        }
    }
}

impl Job {
    pub fn of(mode: Mode<Bytes>, calls: impl IntoIterator<Item = Call>) -> Self {
        Self { mode, steps: calls.into_iter().map(|call| Step::Call(call.into())).collect() }
    }

    /// A job of one command.
    pub fn single(database: u8, words: Vec<Bytes>) -> Self {
        Self::of(Mode::Pipeline, [Call { database, words }])
    }
}

impl<B: AsRef<[u8]>> Job<B> {
    pub fn empty() -> Self {
        Self { mode: Mode::Pipeline, steps: Steps::new() }
    }

    /// The steps that are not effects.
    pub fn calls(&self) -> impl Iterator<Item = &EncodedCall<B>> + Clone {
        self.steps.iter().filter_map(Step::call)
    }

    /// An upper bound on the size of its encoding.
    pub fn size(&self) -> usize {
        let watched = match &self.mode {
            Mode::Transaction(all) => {
                all.iter().map(|watched| watched.key.as_ref().len() + 16).sum()
            }
            _ => 0,
        };
        let steps = self.steps.iter().map(|step| match step {
            Step::Call(call) => call.size(),
            Step::Effects(effects) => effects.len() + 8,
        });
        8 + watched + steps.sum::<usize>()
    }

    /// Encodes the job with a step count that includes `more` steps, which the caller appends.
    fn encode(&self, more: usize, out: &mut Vec<u8>) {
        match &self.mode {
            Mode::Pipeline => out.push(0),
            Mode::Blocking => out.push(1),
            Mode::Woken => out.push(4),
            Mode::Transaction(all) => {
                out.push(2);
                put_number(out, all.len() as u64);
                for watched in all {
                    out.extend([watched.database, watched.left_ms.is_some().into()]);
                    put_string(out, watched.key.as_ref());
                    put_number(out, watched.revision);
                }
            }
            Mode::Aborted(reply) => {
                out.push(3);
                put_string(out, reply);
            }
        }

        put_number(out, (self.steps.len() + more) as u64);
        for step in &self.steps {
            match step {
                Step::Call(call) => call.encode(out),
                Step::Effects(effects) => {
                    out.push(EFFECTS);
                    put_string(out, effects);
                }
            }
        }
    }
}

/// Sums up the [`Traits`] of jobs.
#[derive(Clone, Copy, Default)]
struct Tally {
    flags: Flags,
    words: usize,
}

impl Tally {
    /// Adds the flags and the words of a job. `None` if a command is unknown or has the wrong
    /// number of arguments.
    fn add<B: AsRef<[u8]>>(&mut self, job: &Job<B>) -> Option<()> {
        if let Mode::Transaction(watched) = &job.mode {
            self.words += watched.len();
        }
        job.steps.iter().try_for_each(|step| match step {
            Step::Call(call) => self.add_call(call),
            Step::Effects(effects) => {
                self.flags |= WRITE;
                let before = self.words;
                Effects::decode(effects)?.for_each(|_, call| self.add_call(call))?;
                if self.words - before > MAX_WORDS {
                    self.flags |= SINCE_V6;
                }
                Some(())
            }
        })
    }

    fn add_call<B: AsRef<[u8]>>(&mut self, call: &EncodedCall<B>) -> Option<()> {
        self.flags |= call.flags;
        self.words += call.word_count();
        call.spec.map(drop)
    }

    /// The traits after adding these jobs.
    fn traits_with<'a, B: AsRef<[u8]> + 'a>(
        mut self,
        mut jobs: impl Iterator<Item = &'a Job<B>>,
    ) -> Option<Traits> {
        jobs.try_for_each(|job| self.add(job))?;
        Some(Traits::of(self.flags | if self.words > MANY_WORDS { SLOW } else { 0 }))
    }
}

impl<B: AsRef<[u8]>> Request<B> {
    /// The traits of all jobs together; `None` if a command is unknown or has the wrong number of
    /// arguments.
    pub fn traits(&self) -> Option<Traits> {
        Tally::default().traits_with(self.jobs.iter())
    }

    /// Encodes the body.
    pub fn encode(&self) -> Vec<u8> {
        encode_body(self.unix_us, self.seed, self.jobs.iter(), &Tail::default())
    }
}

/// Encodes the body of a [`Request`], in which `tail` continues the last job.
pub fn encode_body<'a, B: AsRef<[u8]> + 'a>(
    unix_us: u64,
    seed: u64,
    jobs: impl Iterator<Item = &'a Job<B>> + Clone,
    tail: &Tail,
) -> Vec<u8> {
    let mut out = Vec::with_capacity(24 + jobs.clone().map(Job::size).sum::<usize>() + tail.size());
    out.push(tail.tally.traits_with(jobs.clone()).unwrap_or_default().0);
    put_number(&mut out, unix_us);
    put_number(&mut out, seed);

    let mut jobs = jobs.peekable();
    while let Some(job) = jobs.next() {
        job.encode(if jobs.peek().is_none() { tail.count } else { 0 }, &mut out);
    }
    for piece in &tail.pieces {
        out.extend_from_slice(piece);
    }
    out
}
