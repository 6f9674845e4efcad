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
//! A request beyond the limits of [`Body`] is [uploaded](super::upload) in parts.

mod body;
mod call;
mod job;

use bytes::Bytes;

use super::table::{Flags, GROW, SCRIPT, SINCE_V7, SLOW, WRITE};
use crate::kv::SessionSeq;
use crate::resp::binary::{Reader, put_number};
pub(crate) use crate::users::DATABASES;
use crate::users::Principal;
pub use body::Body;
pub use call::{Call, CallRef, Effects, EncodedCall};
pub use job::{Job, Mode, Request, Step, Steps, Tail, Watched, encode_body};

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
pub const CAPPED: u8 = 243;
/// The maximum number of words (command names and arguments) in a request, and at cluster version 5
/// in a script's effects. Each takes 16 bytes while its command runs.
pub const MAX_WORDS: usize = 1 << 20;
/// In the place of a call's database: the step is a script's [`Effects`].
const EFFECTS: u8 = 255;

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
        let numbers = SessionSeq::read(&mut input)?;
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
    /// Reads the numbers that follow the prefix of a Redis or an etcd command.
    #[inline]
    pub(in crate::kv) fn read(input: &mut Reader) -> Option<Self> {
        let (session, seq) = (input.number()?, input.number()?);
        Some(Self { session, seq, lowest_unanswered: input.number()? })
    }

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

/// The [capped](CAPPED) query with this body.
pub fn capped_query(body: &[u8]) -> Bytes {
    [&[CAPPED], body].concat().into()
}
