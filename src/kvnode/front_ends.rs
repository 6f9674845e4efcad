//! Starts the front ends of a node on one shared layer.

use std::io;

use crate::frontend::Frontend;
use crate::frontend::{etcd, http};
use crate::net::{NodeContext, ProtocolServer};
use crate::redis;

#[derive(Default)]
pub(crate) struct Options {
    pub redis: redis::Options,
    /// Whether etcd's serializable reads are answered from the node's own state.
    pub has_local_reads: bool,
    pub metrics_listen: Option<String>,
}

/// The first server that recognizes a client serves it, and HTTP and Redis would claim the preface
/// of HTTP/2. So etcd comes first.
pub(crate) fn start(
    context: NodeContext,
    options: &Options,
) -> io::Result<Vec<Box<dyn ProtocolServer>>> {
    Frontend::start(context, |frontend| {
        let (grpc, gateway) = etcd::serve(frontend, options.has_local_reads)?;
        let http = http::serve(frontend, Some(gateway))?;
        Ok(vec![grpc, http, redis::serve(frontend, options.redis)?])
    })
}
