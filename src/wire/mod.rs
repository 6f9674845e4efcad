//! The bytes on a connection: the codec, frames, the handshake, and the messages of clients.
//!
//! `docs/internals/formats.md` specifies all of it to the byte. Nothing in this module reads or
//! writes a socket.

pub mod client;
pub mod codec;
pub(crate) mod embedded;
#[doc(hidden)]
pub mod frame;
#[doc(hidden)]
pub mod handshake;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod json;
pub mod members;
pub mod replica;
pub(crate) mod routing;
pub(crate) mod split_response;
pub(crate) mod usage;
#[doc(hidden)]
pub mod v3;
mod version;
#[doc(hidden)]
pub mod versioned;

// The name in 0.2.0.
#[doc(hidden)]
pub use versioned as spoken;
