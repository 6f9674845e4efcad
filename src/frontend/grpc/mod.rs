//! A gRPC server over HTTP/2, as a plug-in of the event loop. It knows no message types.
//! Browsers and scrapers negotiate HTTP/2 too, so it also carries their plain HTTP requests.
//!
//! [`session`] is the protocol without I/O. It builds on [`frame`], [`hpack`], [`head`],
//! [`message`] and [`response`]. [`connection`] feeds it from the event loop and calls the
//! [`Service`], which answers through a [`Call`] from any thread. Both share the session through
//! [`link`]. `kvcli import` uses the same frames and messages as a [`client`].

mod acceptor;
mod call;
pub(crate) mod client;
mod connection;
mod flood;
mod frame;
mod gzip;
mod head;
mod hpack;
mod huffman;
mod limits;
mod link;
mod message;
mod response;
mod session;
mod status;
#[cfg(any(test, feature = "unstable"))]
pub(crate) mod stepped;
#[cfg(test)]
mod tests;

use bytes::Bytes;

pub(crate) use acceptor::acceptor;
pub(crate) use call::Call;
pub(crate) use head::Head;
pub(crate) use limits::Limits;
pub(crate) use status::{Code, Status};

/// Serves the calls of one connection. Runs on the event loop and must not block.
///
/// Input that was already decoded may still arrive between the end of a call and its
/// [`close`](Self::close). On a disconnect the service is dropped without further callbacks.
pub(crate) trait Service: Send + 'static {
    /// A call begins.
    fn open(&mut self, call: Call, head: Head);

    /// One whole message has arrived. A plain HTTP request has exactly one: its body.
    fn message(&mut self, call: u32, message: Bytes);

    /// The client has sent its last message.
    fn half_close(&mut self, call: u32);

    /// The call has ended, for any reason. This is its last callback. If another thread ended
    /// the call, other than by [`Call::finish`], it may wait for the connection's next input.
    fn close(&mut self, call: u32);

    /// Output may have been sent, so work that waits for room can start.
    fn end_of_turn(&mut self) {}

    /// Called repeatedly during a planned stop, to end the calls that may last indefinitely.
    fn drain(&mut self) {}

    /// Whether the client has yet to authenticate. The handshake timeout then applies to its calls,
    /// and the connection takes no client slot.
    fn must_hurry(&self) -> bool {
        false
    }

    /// How many more bytes such a client may send. The service checks its credentials only once its
    /// request is complete.
    fn unauthenticated_allowance(&self) -> usize {
        0
    }
}
