//! TLS for peer and client connections: 1.3, and optionally 1.2 for clients.
//!
//! - [`Credentials`] hold a certificate and the trusted CAs, and can be reloaded at run time.
//! - [`Settings`] name their PEM files.
//! - An [`Authority`] issues certificates. Nodes can also derive them from a [`ClusterSecret`].
//!   Both need the feature `server`.
//!
//! A node uses one certificate as server and as client. A connecting peer must present a server
//! certificate for the address that it claims, so a client certificate cannot impersonate a node.
//!
//! Session resumption is disabled: it would let a client reconnect after its CA was removed.

// A `Session` encrypts buffers without I/O, so one thread can read a socket while others write.
// A `Stream` is a blocking socket with an optional session.

mod alpn;
#[cfg(feature = "server")]
mod authority;
mod common_name;
mod credentials;
pub(crate) mod error;
#[cfg(feature = "cli")]
pub(crate) mod foreign;
pub(crate) mod pem;
#[cfg(feature = "cli")]
pub(crate) mod renewal;
mod revocation;
#[cfg(feature = "server")]
mod secret;
mod session;
mod source;
mod stream;
#[cfg(test)]
pub(crate) mod tests;
mod trust;
#[cfg(feature = "server")]
pub(crate) mod unverified;

#[cfg(feature = "server")]
pub use authority::{Authority, Pair};
pub use credentials::{Credentials, MinVersion, Settings};
#[cfg(feature = "server")]
pub use secret::ClusterSecret;
pub(crate) use session::Session;
pub(crate) use stream::Stream;

/// The first byte of a TLS connection: the handshake record type.
pub(crate) const FIRST_BYTE: u8 = 0x16;

/// Whether `bytes` begin with a whole record. Fails if they do not begin with a record's header.
pub(crate) fn has_first_record(bytes: &[u8]) -> Result<bool, String> {
    const MAX_RECORD: usize = 16 << 10;
    let Some((&[_, major, _, high, low], body)) = bytes.split_first_chunk() else {
        return Ok(false);
    };
    let len = usize::from(u16::from_be_bytes([high, low]));
    if major != 3 || len > MAX_RECORD {
        return Err("its first bytes are not a TLS record".into());
    }
    Ok(body.len() >= len)
}

/// The error for a connection that closes during the handshake.
pub(crate) const HUNG_UP: &str =
    "it hung up in the middle of the TLS handshake: it may not use TLS";
