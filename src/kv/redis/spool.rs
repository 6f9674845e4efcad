//! Writes the elements of a reply while a command produces them, so that a reply of any size takes
//! little memory.
//!
//! A command collects its elements through a [`Room`](super::room::Room). While this thread
//! [diverts](divert) them, the room passes each to the spool instead, and the command returns an
//! empty collection. RESP needs the number of elements first, so the command runs twice on one copy
//! of the state: once to count, and once to write.

use std::cell::{Cell, RefCell};

use super::context::{Outcome, Stop};
use super::request::EncodedCall;
use super::room::MAX_REPLY;
use crate::kv::policy::budget;
use crate::resp::{Value, Version};

/// The most bytes of a streamed reply, besides its framing.
const MAX_STREAMED: usize = 1 << 30;
/// Output is sent in pieces of this many bytes.
const PIECE: usize = 256 << 10;

/// The reads whose reply is exactly the elements that they collect.
#[rustfmt::skip]
const STREAMED: [&str; 23] = [
    "hgetall", "hkeys", "hmget", "hvals", "keys", "lrange", "mget", "sdiff", "sinter", "smembers",
    "sunion", "xrange", "xread", "xrevrange", "zdiff", "zinter", "zrange", "zrangebylex",
    "zrangebyscore", "zrevrange", "zrevrangebylex", "zrevrangebyscore", "zunion",
];

/// Takes a piece of a reply, and may block. Returns false if the reply must end.
pub type Sender = Box<dyn FnMut(&[u8]) -> bool>;

#[derive(Default)]
struct Spool {
    version: Version,
    /// `None` while the reply is only measured.
    send: Option<Sender>,
    out: Vec<u8>,
    bytes: usize,
    /// The elements of the current command so far. A pair is two.
    elements: usize,
    /// Whether each pair is an array of its own.
    nests_pairs: bool,
}

thread_local! {
    static SPOOL: RefCell<Spool> = RefCell::default();
    static IS_DIVERTING: Cell<bool> = const { Cell::new(false) };
}

/// The reads whose reply is one string, which is built as a whole and sent in pieces.
const STRINGS: [&str; 4] = ["dump", "get", "getrange", "substr"];

fn is_among<B>(names: &[&str], call: &EncodedCall<B>) -> bool {
    call.spec.is_some_and(|spec| names.contains(&spec.name))
}

pub fn can_stream<B>(call: &EncodedCall<B>) -> bool {
    is_among(&STREAMED, call) || is_among(&STRINGS, call)
}

/// The most bytes that a streamed command may build as its reply.
pub(super) fn room_for<B>(call: &EncodedCall<B>) -> usize {
    if is_among(&STRINGS, call) { MAX_STREAMED } else { MAX_REPLY }
}

/// Whether this is the error of a read whose reply is too large to be built in memory.
pub fn needs_streaming(error: &str) -> bool {
    let starts = ["ERR the reply exceeds", "ERR the memory exceeds the budget"];
    starts.iter().any(|start| error.starts_with(start))
}

/// The start of a collection whose elements were diverted.
pub(super) struct Head {
    line: Vec<u8>,
    nests_pairs: bool,
}

impl Head {
    /// The head for `elements` diverted elements, with the type of `reply`. `None` unless `reply`
    /// is an empty collection.
    pub fn of(reply: &Value, elements: usize, version: Version) -> Option<Self> {
        let mut empty = Vec::new();
        reply.write(version, &mut empty);
        let [kind @ (b'*' | b'%' | b'~'), b'0', b'\r', b'\n'] = empty[..] else {
            return None;
        };

        let nests_pairs = matches!(
            (reply, version),
            (Value::Pairs(_), Version::Three) | (Value::Groups(_), Version::Two)
        );
        let len = elements / if nests_pairs || kind == b'%' { 2 } else { 1 };
        Some(Self { line: format!("{}{len}\r\n", char::from(kind)).into_bytes(), nests_pairs })
    }
}

impl Spool {
    fn add(&mut self, value: &Value) -> Outcome<()> {
        if self.send.is_some() {
            value.write(self.version, &mut self.out);
            return self.send_from(PIECE);
        }

        self.bytes += value.size();
        if self.bytes > MAX_STREAMED {
            return Err(Stop::Limit(format!(
                "ERR the reply exceeds {MAX_STREAMED} bytes; ask for less at once"
            )));
        }
        Ok(())
    }

    /// Sends the output if it has at least `len` bytes.
    fn send_from(&mut self, len: usize) -> Outcome<()> {
        if let Some(send) = self.send.as_mut().filter(|_| self.out.len() >= len) {
            if !self.out.chunks(2 * PIECE).all(send) {
                return Err(Stop::Limit("ERR the client does not read".into()));
            }
            self.out.clear();
        }
        Ok(())
    }
}

/// Runs a read and passes its encoded reply to `send` in pieces, so that a large reply is never in
/// memory as a whole. Without `send`, the function only measures the reply.
pub(super) fn run<T>(
    version: Version,
    send: Option<Sender>,
    pass: impl FnOnce() -> Outcome<T>,
) -> Outcome<T> {
    SPOOL.set(Spool { version, send, ..Spool::default() });
    let result = pass();
    let mut spool = SPOOL.take();
    result.and_then(|result| spool.send_from(1).map(|()| result))
}

/// Adds a whole value to the output.
pub(super) fn write(value: &Value) -> Outcome<()> {
    SPOOL.with_borrow_mut(|spool| spool.add(value))
}

/// Runs a command whose elements go to the output, after `head` if that is known. Also returns the
/// number of elements.
pub(super) fn divert<T>(head: Option<&Head>, command: impl FnOnce() -> T) -> (T, usize) {
    SPOOL.with_borrow_mut(|spool| {
        spool.out.extend(head.iter().flat_map(|head| &head.line));
        spool.nests_pairs = head.is_some_and(|head| head.nests_pairs);
        spool.elements = 0;
    });

    IS_DIVERTING.set(true);
    let result = command();
    IS_DIVERTING.set(false);
    (result, SPOOL.with_borrow(|spool| spool.elements))
}

#[inline]
pub(super) fn is_diverting() -> bool {
    IS_DIVERTING.get()
}

fn charge(value: &Value) -> Outcome<()> {
    budget::work(value.weight());
    // The value is dropped, so a copy of a string that was charged for it is free again.
    budget::free(value.weight());
    Ok(budget::check()?)
}

/// Takes a diverted element that is an array of `len` items, without building it.
pub(super) fn add_array(len: usize, mut items: impl Iterator<Item = Value>) -> Outcome<()> {
    add_element(&Value::Encoded(format!("*{len}\r\n").into()))?;
    items.try_for_each(|item| charge(&item).and_then(|()| write(&item)))
}

/// Takes a diverted element.
pub(super) fn add_element(value: &Value) -> Outcome<()> {
    charge(value)?;
    SPOOL.with_borrow_mut(|spool| {
        if spool.nests_pairs && spool.elements.is_multiple_of(2) {
            spool.out.extend_from_slice(b"*2\r\n");
        }
        spool.elements += 1;
        spool.add(value)
    })
}
