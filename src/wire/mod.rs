//! The bytes on a connection: the messages of a [`client`], those about [`members`] and the state
//! of a [`replica`], and the [`codec`] that encodes them.
//!
//! `docs/internals/formats.md` specifies them to the byte, with frames and the handshake. Nothing
//! in this module reads or writes a socket.

pub mod client;
pub mod codec;
pub(crate) mod embedded;
#[cfg(any(test, feature = "unstable"))]
pub mod frame;
#[cfg(not(any(test, feature = "unstable")))]
pub(crate) mod frame;
#[cfg(any(test, feature = "unstable"))]
pub mod handshake;
#[cfg(not(any(test, feature = "unstable")))]
pub(crate) mod handshake;
#[cfg(feature = "cli")]
pub(crate) mod json;
pub mod members;
#[cfg(feature = "server")]
pub(crate) mod replay;
pub mod replica;
pub(crate) mod routing;
#[cfg(feature = "server")]
pub(crate) mod split_response;
pub(crate) mod usage;
