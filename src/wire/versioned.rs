//! Encodes messages in the protocol version of a connection.

use serde::Serialize;

use super::client::Response;
use super::handshake::{self, Welcome};
use super::{frame, v3};
use crate::raft::Envelope;

/// The version that the other side of a connection speaks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Version {
    /// The current version.
    #[default]
    Present,
    /// The version of release 0.1.0: [`v3`](crate::wire::v3).
    V3,
}

impl Version {
    /// The number in a hello.
    pub fn number(self) -> u16 {
        match self {
            Self::Present => handshake::VERSION,
            Self::V3 => v3::VERSION,
        }
    }
}

/// A message whose encoding depends on the protocol version.
pub trait Spoken: Serialize + Sized {
    /// Appends the value to `out`, as a frame in this version.
    fn put(&self, version: Version, out: &mut Vec<u8>) {
        match version {
            Version::Present => frame::put(self, out),
            Version::V3 => self.put_v3(out),
        }
    }

    /// Appends the value to `out`, as a frame in version 3. By default it is the same there.
    fn put_v3(&self, out: &mut Vec<u8>) {
        frame::put(self, out);
    }
}

impl Spoken for Welcome {
    fn put_v3(&self, out: &mut Vec<u8>) {
        frame::put(&v3::welcome(self), out);
    }
}

impl Spoken for Envelope {
    fn put_v3(&self, out: &mut Vec<u8>) {
        v3::put_envelope(self, out);
    }
}

impl Spoken for Response {
    fn put_v3(&self, out: &mut Vec<u8>) {
        v3::put_response(self, out);
    }
}
