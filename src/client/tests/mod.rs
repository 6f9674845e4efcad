//! Tests of the whole Clerk: over a simulated cluster that loses requests, and over real sockets.

mod cluster;
mod exactly_once;
mod half_sent;
mod locks;
mod member_reports;
mod members;
mod multiplexer;
mod replaced;
mod server;
mod sockets;
mod watches;
