//! A client's command, in the form that it keeps from the parser to the store.

use std::ops::Deref;

use bytes::Bytes;

use crate::kv::redis::request::EncodedCall;
use crate::kv::redis::table::Spec;
use crate::resp::binary::{Reader, Words};

/// A command's name or argument: borrowed while the command is admitted, `Bytes` in its handler.
pub trait Word: Deref<Target = [u8]> + AsRef<[u8]> {}

impl Word for Bytes {}
impl Word for &[u8] {}

/// A command's name and arguments, [encoded](crate::resp::binary::put_words) as the log has them.
#[derive(Clone)]
pub struct Args(Bytes);

impl Args {
    /// Stands for the subscription commands whose replies a connection waits for.
    pub const SUBSCRIBE: Self = Self(Bytes::from_static(b"\x01\x09subscribe"));

    pub fn encoded(bytes: Bytes) -> Self {
        Self(bytes)
    }

    pub fn name(&self) -> &[u8] {
        Reader(&self.0).words().next().expect("a command has a name")
    }

    pub fn words(&self) -> Words<'_> {
        Reader(&self.0).collect_words()
    }

    pub fn first_words(&self, count: usize) -> Words<'_> {
        Reader(&self.0).words().take(count).collect()
    }

    /// The words for a handler. They share this buffer.
    pub fn to_vec(&self) -> Vec<Bytes> {
        Reader(&self.0).words().map(|word| self.0.slice_ref(word)).collect()
    }

    /// A copy that does not keep the other commands of its pipeline in memory.
    pub fn detached(&self) -> Self {
        Self(Bytes::copy_from_slice(&self.0))
    }

    /// The call of a command of the store. `words` are these, and `spec` accepts their number.
    pub fn into_call(self, database: u8, spec: &'static Spec, words: &[&[u8]]) -> EncodedCall {
        EncodedCall::parsed(database, spec, words, self.0)
    }
}
