//! Starts the front ends of a node on one shared layer.

use std::io;

use crate::frontend::Frontend;
use crate::net::{NodeContext, ProtocolServer};
use crate::{etcd, http, redis};

/// The first server that recognizes a client serves it, and HTTP and Redis would claim the preface
/// of HTTP/2. So etcd comes first.
pub(crate) fn start(
    context: NodeContext,
    redis_options: redis::Options,
) -> io::Result<Vec<Box<dyn ProtocolServer>>> {
    Frontend::start(context, |frontend| {
        let (grpc, gateway) = etcd::serve(frontend)?;
        let http = http::serve(frontend, Some(gateway))?;
        Ok(vec![grpc, http, redis::serve(frontend, redis_options)?])
    })
}
