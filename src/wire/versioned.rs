//! Encodes and decodes messages in the protocol version of a connection.

use serde::Serialize;

use super::client::Response;
use super::handshake::{Hello, HelloError, VERSION, Welcome};
pub use super::version::Version;
use super::{codec, frame, v3};
use crate::raft::Envelope;

/// A message whose encoding depends on the protocol version.
pub trait Encode: Serialize + Sized {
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

impl Encode for Welcome {
    fn put_v3(&self, out: &mut Vec<u8>) {
        frame::put(&v3::welcome(self), out);
    }
}

impl Encode for Envelope {
    fn put_v3(&self, out: &mut Vec<u8>) {
        v3::put_envelope(self, out);
    }
}

impl Encode for Response {
    fn put_v3(&self, out: &mut Vec<u8>) {
        v3::put_response(self, out);
    }
}

impl Hello {
    /// The version in which the caller is answered.
    pub fn speaks(&self) -> Version {
        match self.version {
            v3::VERSION => Version::V3,
            _ => Version::Present,
        }
    }

    /// Decodes a hello, beginning with its version.
    ///
    /// # Errors
    /// [`HelloError::Version`] if this node does not speak the version, whatever bytes follow;
    /// [`HelloError::Malformed`] if the bytes are not a hello.
    pub fn decode(payload: &[u8]) -> Result<Self, HelloError> {
        match codec::decode_prefix::<u16>(payload)? {
            VERSION => Ok(codec::decode(payload)?),
            v3::VERSION => Ok(v3::read_hello(payload)?),
            theirs => Err(HelloError::Version { theirs }),
        }
    }
}

// The name in 0.2.0.
#[doc(hidden)]
pub use Encode as Spoken;
