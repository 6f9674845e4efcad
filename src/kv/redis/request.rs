//! The encoding of Redis requests, on the way to the leader and in the log.
//!
//! A query is [`PREFIX`] and a body. A command has a session's id, a sequence number and the lowest
//! unanswered number between the two. Numbers and strings are those of
//! [`binary`](crate::resp::binary).
//!
//! | part | content |
//! | --- | --- |
//! | body | the [`Traits`], the sender's wall clock in microseconds, a random seed, jobs |
//! | job | its [`Mode`]: 0 pipeline, 1 blocking, 2 transaction and its watched keys, 3 aborted and its reply, 4 woken; the number of steps; the steps |
//! | step | a call, or 255 and a script's [`Effects`] as a string |
//! | call | the database, the number of words, the words |
//!
//! A larger request than these limits allow is [uploaded](super::upload) in parts.

use bytes::Bytes;

use super::commands::read_only_form;
use super::table::{self, Flags, GROW, SCRIPT, SINCE_V6, SINCE_V7, SLOW, WRITE};
use crate::kv::{Revision, SessionSeq};
use crate::resp::binary::{Reader, put_number, put_string};
pub(crate) use crate::users::DATABASES;
use crate::users::Principal;

/// The first byte. No variant of `Command` or `Query` has this number.
pub const PREFIX: u8 = 248;
/// The first byte of a command whose scripts the leader has evaluated, from cluster version 7. The
/// cluster time of the evaluation follows, then the command from its [`PREFIX`] on.
pub const EVALUATED: u8 = 244;
/// Before the [`PREFIX`] of a command with scripts, from cluster version 8: no earlier copy of it
/// can be executed, and the sender makes no later one if it gets the answer to this one.
///
/// Only such a command may be answered without a log entry. Its session does not record that
/// answer, so another copy could run on a later state, and write.
pub const SOLE: u8 = 240;
/// In the place of [`PREFIX`]: a query that leaves out expensive commands. Their sender runs those
/// on its own copy of the state. Only nodes that support cluster version 7 know it.
pub const BRIEF: u8 = 243;
/// The maximum number of words (command names and arguments) in a request, and at cluster version 5
/// in a script's effects. Each takes 16 bytes once decoded.
pub const MAX_WORDS: usize = 1 << 20;
/// The maximum total number of jobs, steps and watched keys in a request.
const MAX_PARTS: usize = 100_000;
/// An uploaded request may have one word, and one part, for this many bytes of the budget's memory.
const MEMORY_PER_WORD: u64 = 32;
const MEMORY_PER_PART: u64 = 100;
/// A request with more words is slow, whatever its commands.
const MANY_WORDS: usize = 8192;
const EFFECTS: u8 = 255;

/// A command with its database. `B` is `Bytes` at the sender, and `&[u8]` at the store.
#[derive(Clone, Debug)]
pub struct Call<B> {
    pub database: u8,
    pub words: Vec<B>,
}

#[derive(Clone, Debug)]
pub enum Step<B> {
    Call(Call<B>),
    /// Encoded [`Effects`], which the leader has put in the place of a script.
    Effects(Bytes),
}

/// The reply and the writes of a script, which are logged instead of the script.
pub struct Effects<'a> {
    /// The encoded reply. Only the node that asked decodes it.
    pub reply: &'a [u8],
    /// Its encoded writes.
    pub calls: &'a [u8],
}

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
    pub steps: Vec<Step<B>>,
}

/// A batch of jobs from clients that are logged in as the same user.
#[derive(Clone, Debug)]
pub struct Request<B = Bytes> {
    pub unix_us: u64,
    pub seed: u64,
    pub jobs: Vec<Job<B>>,
}

/// The last calls of a long transaction. Encoded, they take a fifth of the memory of [`Call`]s.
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
    pub fn push<B: AsRef<[u8]>>(&mut self, database: u8, words: &[B]) {
        let spec = table::spec(words[0].as_ref());
        self.tally.flags |= spec.map_or(0, |spec| spec.flags_with(words.len()));
        self.tally.words += words.len();
        self.count += 1;

        self.piece(16).push(database);
        put_number(self.piece(16), words.len() as u64);
        for word in words.iter().map(B::as_ref) {
            put_string(self.piece(word.len() + 8), word);
        }
    }

    /// The place after the calls so far, for [`insert`](Self::insert). `None` if there are none.
    pub fn mark(&mut self) -> Option<usize> {
        self.closed = self.pieces.len();
        self.closed.checked_sub(1)
    }

    /// Adds a call of a known command at a mark, after the calls that were inserted there before.
    pub fn insert(&mut self, mark: usize, call: &Call<Bytes>) {
        self.tally.flags |= call.flags().unwrap_or(0);
        self.tally.words += call.words.len();
        self.count += 1;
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

/// The [`Flags`] of a request's commands that the node needs before it applies them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Traits(pub u8);

impl Traits {
    /// Set by the leader, from cluster version 6, if evaluating the request has shown that it is
    /// slow on the current data, although its commands are not [`SLOW`].
    const COSTLY: u8 = 1 << 4;

    pub fn mark_costly(body: &mut [u8]) {
        body[0] |= Self::COSTLY;
    }

    pub fn is_costly(self) -> bool {
        self.0 & Self::COSTLY != 0
    }

    /// The traits that follow from the commands alone.
    pub fn of_commands(self) -> Self {
        Self(self.0 & !Self::COSTLY)
    }

    pub fn of(flags: Flags) -> Self {
        Self((flags & (WRITE | GROW | SLOW | SCRIPT | SINCE_V7)) as u8)
    }

    pub fn are(self, flags: Flags) -> bool {
        Flags::from(self.0) & flags == flags
    }
}

/// A command whose body is not decoded yet.
pub struct Envelope<'a> {
    pub principal: Principal,
    pub numbers: SessionSeq,
    pub traits: Traits,
    pub body: &'a [u8],
    /// See [`EVALUATED`].
    pub evaluated_ms: Option<u64>,
    /// See [`SOLE`].
    pub is_sole: bool,
}

impl<'a> Envelope<'a> {
    /// Splits a Redis command into its parts; `None` for a command of another kind.
    pub fn open(command: &'a [u8]) -> Option<Self> {
        let (principal, command) = Principal::read(command).ok()?;
        let after_mark = command.strip_prefix(&[SOLE]);
        let mut input = Reader(after_mark.unwrap_or(command));
        let mut evaluated_ms = None;
        if let Some(rest) = command.strip_prefix(&[EVALUATED]) {
            input = Reader(rest);
            evaluated_ms = Some(input.number()?);
        }

        let mut input = Reader(input.0.strip_prefix(&[PREFIX])?);
        let session = input.number()?;
        let seq = input.number()?;
        let lowest_unanswered = input.number()?;
        let numbers = SessionSeq { session, seq, lowest_unanswered };
        Some(Self {
            principal,
            numbers,
            traits: Traits(*input.0.first()?),
            body: input.0,
            evaluated_ms,
            is_sole: after_mark.is_some(),
        })
    }
}

impl SessionSeq {
    /// The command with this body.
    pub fn command(self, body: &[u8]) -> Bytes {
        self.command_after(Vec::new(), body)
    }

    /// The [sole copy](SOLE) of the command with this body.
    pub(crate) fn sole_copy(self, body: &[u8]) -> Bytes {
        self.command_after(vec![SOLE], body)
    }

    /// The command with a body that was evaluated at this cluster time.
    pub(in crate::kv) fn evaluated(self, time_ms: u64, body: &[u8]) -> Bytes {
        let mut head = vec![EVALUATED];
        put_number(&mut head, time_ms);
        self.command_after(head, body)
    }

    fn command_after(self, mut head: Vec<u8>, body: &[u8]) -> Bytes {
        head.reserve(32);
        head.push(PREFIX);
        for number in [self.session, self.seq, self.lowest_unanswered] {
            put_number(&mut head, number);
        }
        [&head, body].concat().into()
    }
}

/// The query with this body.
pub fn query(body: &[u8]) -> Bytes {
    [&[PREFIX], body].concat().into()
}

/// The [brief](BRIEF) query with this body.
pub fn brief_query(body: &[u8]) -> Bytes {
    [&[BRIEF], body].concat().into()
}

impl<B: AsRef<[u8]>> Call<B> {
    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.database);
        put_number(out, self.words.len() as u64);
        self.words.iter().for_each(|word| put_string(out, word.as_ref()));
    }

    /// The command's flags; `None` if it is unknown or has the wrong number of arguments.
    pub fn flags(&self) -> Option<Flags> {
        let spec = table::spec(self.words.first()?.as_ref())?;
        spec.accepts(self.words.len()).then(|| spec.flags_with(self.words.len()))
    }

    /// Whether it is a read, or runs a script that must not write.
    pub(crate) fn only_reads(&self) -> bool {
        let spec = self.words.first().and_then(|name| table::spec(name.as_ref()));
        spec.is_some_and(|spec| !spec.is(WRITE) || spec.name.ends_with("_ro"))
    }

    /// Turns a `SORT` or `GEORADIUS` without `STORE` into a read, which needs no log entry.
    pub fn prefer_read(&mut self, word: impl FnOnce(&'static [u8]) -> B) {
        if let Some(name) = read_only_form(&self.words) {
            self.words[0] = word(name);
        }
    }

    /// An upper bound on the size of its encoding.
    pub fn size(&self) -> usize {
        self.words.iter().map(|word| word.as_ref().len() + 4).sum::<usize>() + 4
    }
}

impl Job {
    pub fn of(mode: Mode<Bytes>, calls: impl IntoIterator<Item = Call<Bytes>>) -> Self {
        Self { mode, steps: calls.into_iter().map(Step::Call).collect() }
    }

    /// A job of one command.
    pub fn single(database: u8, words: Vec<Bytes>) -> Self {
        Self::of(Mode::Pipeline, [Call { database, words }])
    }
}

impl<B: AsRef<[u8]>> Job<B> {
    pub fn empty() -> Self {
        Self { mode: Mode::Pipeline, steps: Vec::new() }
    }

    /// The steps that are not effects.
    pub fn calls(&self) -> impl Iterator<Item = &Call<B>> {
        self.steps.iter().filter_map(|step| match step {
            Step::Call(call) => Some(call),
            Step::Effects(_) => None,
        })
    }

    /// An upper bound on the size of its encoding, without effects.
    pub fn size(&self) -> usize {
        let watched = match &self.mode {
            Mode::Transaction(all) => {
                all.iter().map(|watched| watched.key.as_ref().len() + 16).sum()
            }
            _ => 0,
        };
        8 + watched + self.calls().map(Call::size).sum::<usize>()
    }

    /// The caller appends `more` steps.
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

    fn add_call<B: AsRef<[u8]>>(&mut self, call: &Call<B>) -> Option<()> {
        self.flags |= call.flags()?;
        self.words += call.words.len();
        Some(())
    }

    fn traits(&self) -> Traits {
        Traits::of(self.flags | if self.words > MANY_WORDS { SLOW } else { 0 })
    }
}

impl<B: AsRef<[u8]>> Request<B> {
    /// The traits of all jobs together; `None` if a command is unknown or has the wrong number of
    /// arguments.
    pub fn traits(&self) -> Option<Traits> {
        self.traits_after(Tally::default())
    }

    fn traits_after(&self, mut tally: Tally) -> Option<Traits> {
        self.jobs.iter().try_for_each(|job| tally.add(job))?;
        Some(tally.traits())
    }

    /// Encodes the body.
    pub fn encode(&self) -> Vec<u8> {
        self.encode_with(&Tail::default())
    }

    /// Encodes the body, in which `tail` continues the last job.
    pub fn encode_with(&self, tail: &Tail) -> Vec<u8> {
        let size = self.jobs.iter().map(Job::size).sum::<usize>() + tail.size();
        let steps = self.jobs.iter().flat_map(|job| &job.steps);
        let effects = steps.map(|step| match step {
            Step::Effects(effects) => effects.len() + 8,
            Step::Call(_) => 0,
        });
        let mut out = Vec::with_capacity(24 + size + effects.sum::<usize>());

        out.push(self.traits_after(tail.tally).unwrap_or_default().0);
        put_number(&mut out, self.unix_us);
        put_number(&mut out, self.seed);

        for (number, job) in (1..).zip(&self.jobs) {
            let more = if number == self.jobs.len() { tail.count } else { 0 };
            job.encode(more, &mut out);
        }
        for piece in &tail.pieces {
            out.extend_from_slice(piece);
        }
        out
    }
}

/// Reads a body. It limits the numbers of items, which are far larger in memory than in the input.
struct Decoder<'a> {
    input: Reader<'a>,
    words: usize,
    parts: usize,
}

impl<'a> Decoder<'a> {
    fn new(bytes: &'a [u8]) -> Self {
        Self { input: Reader(bytes), words: MAX_WORDS, parts: MAX_PARTS }
    }

    fn database(&mut self) -> Option<u8> {
        self.input.byte().filter(|number| *number < DATABASES)
    }

    fn count(&mut self) -> Option<usize> {
        let count = self.input.count()?;
        self.parts = self.parts.checked_sub(count.max(1))?;
        Some(count)
    }

    /// `words` is a buffer to reuse.
    fn call(&mut self, mut words: Vec<&'a [u8]>) -> Option<Call<&'a [u8]>> {
        let database = self.database()?;
        let count = self.input.count().filter(|count| *count > 0)?;
        self.words = self.words.checked_sub(count)?;

        words.clear();
        words.reserve(count);
        for _ in 0..count {
            words.push(self.input.string()?);
        }
        Some(Call { database, words })
    }

    fn watched(&mut self) -> Option<Watched<&'a [u8]>> {
        Some(Watched {
            database: self.database()?,
            left_ms: (self.input.byte()? != 0).then_some(u64::MAX),
            key: self.input.string()?,
            revision: self.input.number()?,
        })
    }

    /// Overwrites `job`, and reuses its buffers.
    fn job(&mut self, job: &mut Job<&'a [u8]>, own: Own) -> Option<()> {
        job.mode = match self.input.byte()? {
            0 => Mode::Pipeline,
            1 => Mode::Blocking,
            2 => Mode::Transaction(
                (0..self.count()?).map(|_| self.watched()).collect::<Option<_>>()?,
            ),
            3 => Mode::Aborted(own(self.input.string()?)),
            4 => Mode::Woken,
            _ => return None,
        };

        job.steps.resize_with(self.count()?, || Step::Effects(Bytes::new()));
        for step in &mut job.steps {
            *step = match (self.input.0, &mut *step) {
                ([EFFECTS, rest @ ..], _) => {
                    self.input.0 = rest;
                    Step::Effects(own(self.input.string()?))
                }
                (_, Step::Call(old)) => Step::Call(self.call(std::mem::take(&mut old.words))?),
                (_, Step::Effects(_)) => Step::Call(self.call(Vec::new())?),
            };
        }
        Some(())
    }
}

/// Returns a part of a body as `Bytes`.
type Own<'a> = &'a dyn Fn(&[u8]) -> Bytes;

/// A request whose jobs are decoded one at a time, which saves two allocations for each.
pub struct Body<'a> {
    pub unix_us: u64,
    pub seed: u64,
    jobs: &'a [u8],
    max_words: usize,
    max_parts: usize,
}

impl<'a> Body<'a> {
    pub fn open(body: &'a [u8]) -> Option<Self> {
        let mut input = Reader(body.get(1..)?);
        Some(Self {
            unix_us: input.number()?,
            seed: input.number()?,
            jobs: input.0,
            max_words: MAX_WORDS,
            max_parts: MAX_PARTS,
        })
    }

    /// Opens an uploaded body, whose decoded form may take about `memory` bytes.
    pub fn open_uploaded(body: &'a [u8], memory: u64) -> Option<Self> {
        Some(Self {
            max_words: usize::try_from(memory / MEMORY_PER_WORD).ok()?,
            max_parts: usize::try_from(memory / MEMORY_PER_PART).ok()?,
            ..Self::open(body)?
        })
    }

    /// Decodes the jobs in order and calls `visit` with each. The jobs share one buffer, so `visit`
    /// must clone a job to keep it. Stops and returns `None` if a job is malformed or `visit`
    /// returns `None`.
    pub fn for_each(
        &self,
        own: Own,
        mut visit: impl FnMut(&mut Job<&'a [u8]>) -> Option<()>,
    ) -> Option<()> {
        self.for_each_group(own, 1, |jobs| visit(&mut jobs[0]))
    }

    /// As [`for_each`](Self::for_each), with as many jobs at a time as have `steps` steps together.
    pub fn for_each_group(
        &self,
        own: Own,
        steps: usize,
        mut visit: impl FnMut(&mut [Job<&'a [u8]>]) -> Option<()>,
    ) -> Option<()> {
        let mut decoder =
            Decoder { input: Reader(self.jobs), words: self.max_words, parts: self.max_parts };
        let mut jobs = Vec::with_capacity(steps);

        while !decoder.input.0.is_empty() {
            let mut count = 0;
            let mut decoded = 0;
            while decoded < steps && !decoder.input.0.is_empty() {
                if count == jobs.len() {
                    jobs.push(Job::empty());
                }
                decoder.job(&mut jobs[count], own)?;
                decoded += jobs[count].steps.len().max(1);
                count += 1;
            }
            visit(&mut jobs[..count])?;
        }
        Some(())
    }

    /// Computes the traits of all jobs together. `None` if the body is malformed, or a command is
    /// unknown or has the wrong number of arguments.
    pub fn traits(&self) -> Option<Traits> {
        let mut tally = Tally::default();
        self.for_each(&Bytes::copy_from_slice, |job| tally.add(job))?;
        Some(tally.traits())
    }
}

impl<'a> Request<&'a [u8]> {
    pub fn decode(body: &Body<'a>, own: Own) -> Option<Self> {
        let mut jobs = Vec::new();
        body.for_each(own, |job| {
            jobs.push(std::mem::replace(job, Job::empty()));
            Some(())
        })?;
        Some(Self { unix_us: body.unix_us, seed: body.seed, jobs })
    }
}

impl<'a> Effects<'a> {
    /// Appends a write to the `calls` of [`encode`](Self::encode).
    pub fn add(calls: &mut Vec<u8>, number: u64, call: &Call<&[u8]>) {
        put_number(calls, number);
        call.encode(calls);
    }

    pub fn encode(reply: &[u8], calls: &[u8]) -> Bytes {
        let mut out = Vec::with_capacity(4 + reply.len() + calls.len());
        put_string(&mut out, reply);
        out.extend_from_slice(calls);
        out.into()
    }

    pub fn decode(bytes: &'a [u8]) -> Option<Self> {
        let mut input = Reader(bytes);
        Some(Self { reply: input.string()?, calls: input.0 })
    }

    /// Visits the writes, each with its number among all the script's calls, which seeds its random
    /// numbers. Stops and returns `None` if a write is malformed or `visit` returns `None`.
    pub fn for_each(
        &self,
        mut visit: impl FnMut(u64, &Call<&'a [u8]>) -> Option<()>,
    ) -> Option<()> {
        let mut input = Reader(self.calls);
        // Enough for most commands, so that the buffer does not grow in steps.
        let mut buffer = Vec::with_capacity(self.calls.len().min(16));
        while !input.0.is_empty() {
            let number = input.number()?;
            let mut decoder = Decoder::new(input.0);
            let call = decoder.call(buffer)?;
            visit(number, &call)?;
            input = decoder.input;
            buffer = call.words;
        }
        Some(())
    }
}
