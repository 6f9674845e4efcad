//! One command of a request.
//!
//! A client's command is [encoded](EncodedCall) once, by the parser, and keeps that form up to the
//! store. Its name is looked up where the command enters a process, and the result travels with it.

use bytes::Bytes;

use super::{DATABASES, MAX_WORDS};
use crate::kv::redis::commands::read_only_form;
use crate::kv::redis::table::{self, Flags, Spec, WRITE};
use crate::resp::binary::{Reader, Words, put_number, put_string, put_words};

/// A command that a node or a program composes.
#[derive(Clone, Debug)]
pub struct Call {
    pub database: u8,
    pub words: Vec<Bytes>,
}

/// A command as the log has it. `B` is `Bytes` at the sender, and `&[u8]` at the store.
#[derive(Clone, Debug)]
pub struct EncodedCall<B = Bytes> {
    pub database: u8,
    /// `None` if the command is unknown, or has the wrong number of arguments.
    pub spec: Option<&'static Spec>,
    /// 0 without a `spec`.
    pub flags: Flags,
    word_count: u32,
    size: usize,
    /// The number of words, and the words.
    encoded: B,
}

/// A known command with the right number of arguments, as the store executes it.
#[derive(Clone, Copy)]
pub struct CallRef<'a> {
    pub database: u8,
    pub spec: &'static Spec,
    pub words: &'a [&'a [u8]],
}

/// An upper bound on the size of a call's encoding. Charges depend on it, so it must not change.
fn size_of(words: &[impl AsRef<[u8]>]) -> usize {
    words.iter().map(|word| word.as_ref().len() + 4).sum::<usize>() + 4
}

fn look_up(name: &[u8], word_count: usize) -> Option<&'static Spec> {
    table::spec(name).filter(|spec| spec.accepts(word_count))
}

impl Call {
    /// The command's flags; `None` if it is unknown or has the wrong number of arguments.
    pub fn flags(&self) -> Option<Flags> {
        Some(look_up(self.words.first()?, self.words.len())?.flags_with(self.words.len()))
    }

    /// An upper bound on the size of its encoding.
    pub fn size(&self) -> usize {
        size_of(&self.words)
    }
}

impl CallRef<'_> {
    pub fn flags(self) -> Flags {
        self.spec.flags_with(self.words.len())
    }

    /// An upper bound on the size of its encoding.
    pub fn size(self) -> usize {
        size_of(self.words)
    }
}

impl From<Call> for EncodedCall {
    fn from(call: Call) -> Self {
        Self::new(call.database, &call.words)
    }
}

impl EncodedCall {
    pub fn new(database: u8, words: &[impl AsRef<[u8]>]) -> Self {
        let mut encoded = Vec::with_capacity(size_of(words));
        put_words(&mut encoded, words.iter().map(AsRef::as_ref));
        let spec = words.first().and_then(|name| look_up(name.as_ref(), words.len()));
        Self::of(database, spec, words.len(), size_of(words), encoded.into())
    }

    /// A call that the parser has encoded, and whose number of arguments `spec` accepts.
    pub fn parsed(database: u8, spec: &'static Spec, words: &[&[u8]], encoded: Bytes) -> Self {
        Self::of(database, Some(spec), words.len(), size_of(words), encoded)
    }

    /// Turns a `SORT` or `GEORADIUS` without `STORE` into a read, which needs no log entry.
    pub fn prefer_read(&mut self) {
        let form = self.spec.and_then(|spec| read_only_form(spec, || self.words()));
        if let Some(read) = form.map(|(_, words)| Self::new(self.database, &words)) {
            *self = read;
        }
    }
}

impl<B: AsRef<[u8]>> EncodedCall<B> {
    #[inline]
    fn of(
        database: u8,
        spec: Option<&'static Spec>,
        words: usize,
        size: usize,
        encoded: B,
    ) -> Self {
        let flags = spec.map_or(0, |spec| spec.flags_with(words));
        Self { database, spec, flags, word_count: words as u32, size, encoded }
    }

    /// Whether the command has all these flags.
    pub fn is(&self, flags: Flags) -> bool {
        self.flags & flags == flags
    }

    /// The number of its words, including the name.
    pub fn word_count(&self) -> usize {
        self.word_count as usize
    }

    /// As [`Call::size`].
    pub fn size(&self) -> usize {
        self.size
    }

    #[inline]
    pub fn words(&self) -> Words<'_> {
        Reader(self.encoded.as_ref()).collect_words()
    }

    /// The word after the name, which is mostly a key.
    #[inline]
    pub fn first_argument(&self) -> Option<&[u8]> {
        Reader(self.encoded.as_ref()).words().nth(1)
    }

    pub fn encode(&self, out: &mut Vec<u8>) {
        out.push(self.database);
        out.extend_from_slice(self.encoded.as_ref());
    }

    /// Whether it is a read, or runs a script that must not write.
    pub(crate) fn only_reads(&self) -> bool {
        self.spec.is_some_and(|spec| !spec.is(WRITE) || spec.name.ends_with("_ro"))
    }
}

impl<'a> EncodedCall<&'a [u8]> {
    /// Reads a call of at most `max_words` words.
    #[inline]
    pub(super) fn decode(input: &mut Reader<'a>, max_words: usize) -> Option<Self> {
        let database = input.byte().filter(|number| *number < DATABASES)?;
        let start = input.0;
        let count = input.count().filter(|count| (1..=max_words).contains(count))?;
        let name = input.string()?;
        let mut size = 4 + 4 * count + name.len();
        for _ in 1..count {
            size += input.string()?.len();
        }
        let encoded = &start[..start.len() - input.0.len()];
        Some(Self::of(database, look_up(name, count), count, size, encoded))
    }
}

/// The reply and the writes of a script, which are logged instead of the script.
pub struct Effects<'a> {
    /// The encoded reply. Only the node that asked decodes it.
    pub reply: &'a [u8],
    /// Its encoded writes.
    pub calls: &'a [u8],
}

impl<'a> Effects<'a> {
    /// Appends a write to the `calls` of [`encode`](Self::encode).
    pub fn add(calls: &mut Vec<u8>, number: u64, database: u8, words: &[&[u8]]) {
        put_number(calls, number);
        calls.push(database);
        put_words(calls, words.iter().copied());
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
        mut visit: impl FnMut(u64, &EncodedCall<&'a [u8]>) -> Option<()>,
    ) -> Option<()> {
        let mut input = Reader(self.calls);
        while !input.0.is_empty() {
            visit(input.number()?, &EncodedCall::decode(&mut input, MAX_WORDS)?)?;
        }
        Some(())
    }
}
