//! The client's decisions, without clocks, sockets or threads.
//!
//! `call` retries one request over the servers in `routes`, and `session` numbers writes. The
//! blocking Clerk drives them one call per thread; `dispatcher` drives many calls for an event
//! loop. `fence` keeps a forwarding node within its own history, and `reroute` moves its requests
//! to a new leader. `poison` keeps a request that may have killed one leader from the next.

pub(crate) mod call;
#[cfg(feature = "server")]
pub(crate) mod dispatcher;
#[cfg(feature = "server")]
pub(crate) mod fence;
pub(crate) mod poison;
#[cfg(feature = "server")]
pub(crate) mod reroute;
pub(crate) mod routes;
pub(crate) mod session;
